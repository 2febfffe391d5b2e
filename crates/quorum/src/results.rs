//! The results of recent operations, which each round copies from the record that it replaces (`docs/design/rounds.md`).
//!
//! The list tells a round whether an operation has been applied before. It is complete after the timestamp `since`, so no rule
//! here depends on a clock. A *cutoff* in the list raises that timestamp for one session.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use quorate_planted::planted;

use crate::ticket::{OperationId, Ticket};

/// The number that marks an entry as a cutoff: its session's results up to its round may be missing. No operation has this number.
const CUTOFF: u32 = u32::MAX;

/// The results in the record of a key. `V` is a version, `T` its timestamp, and `R` a reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResultList<T, V, R> {
    /// Every operation that has written after this is listed, unless it is known to have ended, or its session has a later cutoff.
    pub since: T,
    /// The version at `since`, if an unconditional write has replaced the record then.
    pub write: Option<V>,
    /// The results, oldest first.
    pub results: Vec<StoredResult<T, R>>,
}

/// The result of one operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredResult<T, R> {
    /// The operation.
    pub id: OperationId,
    /// The [hop](Ticket::hop) in which it was applied. Together with `round`, this identifies the attempt.
    pub hop: u16,
    /// The timestamp of its round.
    pub round: T,
    /// `None` if only the coordinator of that round knows the reply.
    pub reply: Option<R>,
}

/// The treatment of an operation in a round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict<T, R> {
    /// It has not taken effect, and is applied now.
    Apply,
    /// It waits for a round with a greater version.
    Wait,
    /// It has taken effect with this result.
    Applied(StoredResult<T, R>),
    /// The sender may have given up on this copy and completed the operation elsewhere, which the list would no longer show. If
    /// the sender is still waiting, it can send the operation again, valid after `since`.
    Resend {
        /// The start of the list.
        since: T,
    },
    /// An atomic write counts as applied before a concurrent one, but its version is unknown.
    Overwritten,
    /// The list does not reach back to the operation's first attempt.
    Unknown,
}

impl<T: Copy + Ord, V: Copy + Ord, R: Clone> ResultList<T, V, R> {
    /// The list on top of a record that has none, or of an absent key.
    pub const fn new(since: T, write: Option<V>) -> Self {
        Self { since, write, results: Vec::new() }
    }

    /// Decides how the round with the timestamp `round` treats an operation. `applied` has the ids of those before it that
    /// the round applies.
    pub fn judge(&self, ticket: &Ticket<T, V>, applied: &[OperationId], round: T) -> Verdict<T, R> {
        let mut is_second_copy = applied.contains(&ticket.id);
        planted!(CopiesShareRound, is_second_copy = false);
        let mut stored = self.results.iter().find(|it| it.id == ticket.id);
        planted!(StoredResultIgnored, stored = None);
        // Versions decide between two writes, which often have the same timestamp.
        let is_overwritten =
            ticket.atomic_write.zip(self.write).map(|(own, listed)| own.version <= listed);
        let mut doubt = ticket.doubt.filter(|_| is_overwritten.is_none());
        planted!(IncompleteResultsTrusted, doubt = None);
        let since = self.since_of(ticket.id.session);
        let is_out_of_reach = |timestamp: T| timestamp <= since;
        if round < ticket.from || is_second_copy {
            Verdict::Wait
        } else if let Some(stored) = stored {
            Verdict::Applied(stored.clone())
        } else if is_overwritten == Some(true)
            && ticket.atomic_write.and_then(|it| it.round_doubt).is_some_and(is_out_of_reach)
        {
            // A round may have stored it, and a client read it, under a version that is no longer known.
            Verdict::Overwritten
        } else if let Some(round) = ticket.doubt.filter(|_| is_overwritten == Some(true)) {
            // The write was stored, or can be ordered just before a concurrent one.
            Verdict::Applied(StoredResult { id: ticket.id, hop: 0, round, reply: None })
        } else if doubt.is_some_and(is_out_of_reach) {
            Verdict::Unknown
        } else if ticket.is_forwarded() && is_out_of_reach(ticket.from) {
            Verdict::Resend { since }
        } else {
            Verdict::Apply
        }
    }

    /// The timestamp after which the list is complete for one session.
    fn since_of(&self, session: u64) -> T {
        let id = OperationId { session, number: CUTOFF };
        let cutoff = self.results.iter().rfind(|it| it.id == id);
        cutoff.map_or(self.since, |it| it.round.max(self.since))
    }

    /// Drops the results of the operations that these tickets declare to have ended. The list stays complete for all others.
    pub fn drop_ended(&mut self, tickets: impl IntoIterator<Item = Ticket<T, V>>) {
        if self.results.is_empty() {
            return;
        }
        let mut sessions: Vec<(u64, u32)> = Vec::new();
        for ticket in tickets {
            match sessions.iter_mut().find(|(session, _)| *session == ticket.id.session) {
                Some((_, below)) => *below = ticket.ended_below.max(*below),
                None => sessions.push((ticket.id.session, ticket.ended_below)),
            }
        }
        self.results.retain(|StoredResult { id, .. }| {
            !sessions.iter().any(|(session, below)| id.session == *session && id.number < *below)
        });
    }

    /// Adds the result of an operation that the round with the timestamp `round` has applied.
    pub fn add(&mut self, ticket: &Ticket<T, V>, round: T, reply: Option<R>) {
        self.results.push(StoredResult { id: ticket.id, hop: ticket.hop, round, reply });
    }

    /// Shortens the list toward `limit` at the expense of the processes that have a result among the newest `limit / 2`, which stay.
    ///
    /// Those processes have been in touch since their older results, and so have probably got them. One that is cut off has not, and
    /// [`trim`](Self::trim) alone would drop its results first, because they are the oldest.
    pub fn trim_active_sessions(&mut self, limit: usize) {
        let mut excess = self.results.len().saturating_sub(limit);
        if excess == 0 {
            return;
        }
        let (older, newest) = self.results.split_at(self.results.len() - limit / 2);
        let active: BTreeSet<u64> = newest.iter().map(|it| it.id.process()).collect();
        // For each session, the place of its last dropped result. Its cutoff takes that place, so the first one makes no room.
        let mut cutoffs = BTreeMap::new();
        for (place, result) in older.iter().enumerate() {
            if excess > 0 && active.contains(&result.id.process()) {
                excess -= usize::from(cutoffs.insert(result.id.session, place).is_some());
            }
        }
        let mut places = 0..;
        self.results.retain_mut(|result| {
            let place = places.next();
            let cutoff = cutoffs.get(&result.id.session).copied();
            if place == cutoff {
                result.id.number = CUTOFF;
                result.reply = None;
            }
            place >= cutoff
        });
        // The write may no longer be followed by all later results.
        self.write = None;
    }

    /// Drops the results of rounds before `oldest`, and the oldest ones beyond `limit`.
    pub fn trim(&mut self, oldest: T, limit: usize) {
        let old = self.results.partition_point(|it| it.round < oldest);
        let count = old.max(self.results.len().saturating_sub(limit));
        if let Some(dropped) = self.results.drain(..count).next_back() {
            planted!(TrimmedResultsLookComplete, return);
            self.since = self.since.max(dropped.round);
            self.write = None;
        }
    }
}
