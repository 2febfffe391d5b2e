//! Finds the locks and the journals with writes that have been in this node's store for a second, and resolves them.
//!
//! Otherwise the keys of a dead node's transactions would never expire, and plain reads would never see their writes.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    mem,
    time::{Duration, Instant},
};

use quorate_planted::planted;
use quorate_record::{
    Key, NodeId, Record, Stamp, Timestamp, Version,
    internal::{Lock, LockHolder},
};

use super::{journals::belongs_to, resolver::Resolver, runner::Runner};
use crate::{
    PeerResponse, StoreOp,
    api::step::{Step, StepOutcome, StepReply, journal_of},
    context::{
        Context,
        waiters::{StoreWaiter, TransactionsTimer},
    },
    request::{
        header::ClientOperation,
        steps::{MAX_RECOVERY_UNLOCKS, OpenStep, Steps},
    },
};

const INTERVAL: Duration = Duration::from_secs(1);
/// The number of records that one sweep reads. The next one continues after them.
const MAX_RECORDS: usize = 256;
/// The owners of a journal above this size take turns, so that they do not repeat the same unlocks.
const SMALL_JOURNAL_BYTES: usize = 16 << 10;
/// How long an owner has a large journal to itself. The next one then joins it, in case it cannot finish.
const TURN: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Sweeper {
    has_started: bool,
    /// The tokens and stamps that the last sweep has listed, sorted.
    listed: Vec<(u64, Stamp)>,
    last_token: u64,
    /// The peers that were down at the last sweep.
    down: BTreeSet<NodeId>,
    /// The tokens whose records had changed at the last sweep, with the timestamps of their previous unfinished records. Only a lock
    /// that is no newer than that, or whose node is down, is due. A round can store the same lock again under a new version.
    changed: BTreeMap<u64, Option<Timestamp>>,
    /// The tokens of the journals that the last sweep's locks name. The next sweep reads them however many locks come before them.
    journal_tokens: BTreeSet<u64>,
    large_journals: BTreeMap<Key, LargeJournal>,
    /// The keys with an open read, and the journals whose writes are being finished.
    open: BTreeMap<Key, OpenSweep>,
    /// The purpose of a step is the key of its sweep.
    steps: Steps<Key>,
}

#[derive(Debug, Default)]
struct OpenSweep {
    steps: usize,
    /// The holder of the key's lock, according to this replica.
    holder: Option<LockHolder>,
    /// The attempt whose writes can be cleared once all steps have succeeded.
    clears: Option<u64>,
    /// The unlocks that wait until fewer are open.
    unsent: VecDeque<(Key, Step)>,
}

/// A large journal in this node's store.
#[derive(Debug)]
struct LargeJournal {
    /// The version of its record.
    version: Version,
    /// When a sweep first found that record.
    since: Instant,
    /// The locks that sweeps have released. After a failure, only the others are retried.
    released: BTreeSet<(Key, Version)>,
}

impl Sweeper {
    pub(crate) const fn has_started(&self) -> bool {
        self.has_started
    }

    /// Sweeps from now on. The store must support transactions.
    pub(crate) fn start(&mut self, cx: &mut Context<'_>) {
        self.has_started = true;
        cx.set_timer(cx.now.instant + INTERVAL, TransactionsTimer::Sweep);
    }

    pub(super) fn timer_fired(&mut self, cx: &mut Context<'_>) {
        if cx.epoch.is_member {
            cx.store(StoreOp::ListUnfinished, StoreWaiter::Sweep);
        }
        self.start(cx);
    }

    /// Handles the list of unfinished records, or one of those records.
    pub(super) fn store_read(
        &mut self,
        response: PeerResponse,
        runner: &Runner,
        resolver: &Resolver,
        cx: &mut Context<'_>,
    ) {
        match response {
            PeerResponse::Stamps { items, .. } => self.fetch_lasting(items, cx),
            // This replica's record may never take effect, so only an atomic read counts.
            PeerResponse::Fetched(records) => {
                for (key, record) in records.into_iter().filter(|(_, it)| it.is_unfinished()) {
                    let is_orphan =
                        record.lock().is_some_and(|it| self.down.contains(&it.holder.journal.node));
                    let is_new = self.changed.get(&token_of(&key)).is_some_and(|previous| {
                        record.lock().is_none_or(|it| Some(it.version.timestamp) > *previous)
                    });
                    let is_due = match record.lock() {
                        _ if is_new && !is_orphan => false,
                        Some(Lock { holder, .. }) => {
                            self.journal_tokens.insert(token_of(&holder.journal.key()));
                            let open_reads =
                                self.open.values().filter(|it| it.holder == Some(holder));
                            resolver.may_adopt(&key, holder, open_reads.count())
                        }
                        None => self.has_turn(&key, &record, runner, cx),
                    };
                    if is_due && !self.open.contains_key(&key) {
                        let key = key.detached();
                        self.open.entry(key.clone()).or_default().holder =
                            record.lock().map(|it| it.holder);
                        self.send(&key, key.clone(), Step::Read, cx);
                    }
                }
            }
            _ => {}
        }
    }

    /// Whether this node should finish a journal now.
    fn has_turn(&mut self, key: &Key, record: &Record, runner: &Runner, cx: &Context<'_>) -> bool {
        if record.journal_content().is_none_or(|it| it.len() <= SMALL_JOURNAL_BYTES) {
            self.large_journals.remove(key);
            return true;
        }
        let now = cx.now.instant;
        let version = record.version;
        if self.large_journals.get(key).is_none_or(|it| it.version != version) {
            let new = LargeJournal { version, since: now, released: BTreeSet::new() };
            self.large_journals.insert(key.detached(), new);
        }
        // Only the journal's own node knows whether the attempt is still unlocking, so it goes first, or last if it is.
        let mut owners: Vec<_> = cx.ring.owners_of_key(key.as_bytes()).copied().collect();
        owners.retain(|it| *it == cx.id || !cx.is_marked_down(*it));
        owners.sort_by_key(|it| !belongs_to(key, *it));
        let earlier = owners.iter().take_while(|it| **it != cx.id || runner.uses_journal(key));
        now >= earlier.fold(self.large_journals[key].since, |at, _| at + TURN)
    }

    /// Reads the records whose keys were also unfinished at the previous sweep, or all if a peer has just gone down.
    fn fetch_lasting(&mut self, mut listed: Vec<(u64, Stamp)>, cx: &mut Context<'_>) {
        listed.sort_unstable();
        let peers = cx.peers.iter().map(|(peer, _)| peer);
        let earlier =
            mem::replace(&mut self.down, peers.filter(|it| cx.is_marked_down(*it)).collect());
        let has_lost_peer = !self.down.is_subset(&earlier);
        let previous = |token: u64| {
            let index = self.listed.binary_search_by_key(&token, |it| it.0).ok()?;
            Some(self.listed[index].1.version.timestamp)
        };
        let due = listed.iter().filter(|it| has_lost_peer || previous(it.0).is_some());
        let changed = due.clone().filter(|it| self.listed.binary_search(it).is_err());
        self.changed = changed.map(|(token, _)| (*token, previous(*token))).collect();
        let mut tokens: Vec<u64> = due.map(|(token, _)| *token).collect();
        let next = tokens.partition_point(|token| *token <= self.last_token);
        tokens.rotate_left(next);
        let (first, later) = tokens.split_at(tokens.len().min(MAX_RECORDS));
        let journals = mem::take(&mut self.journal_tokens);
        for &token in later.iter().filter(|it| journals.contains(it)).chain(first) {
            let max_bytes = crate::MAX_BATCH_BYTES;
            cx.store(StoreOp::Fetch { tokens: vec![token], max_bytes }, StoreWaiter::Sweep);
            self.last_token = token;
        }
        self.large_journals
            .retain(|key, _| listed.binary_search_by_key(&token_of(key), |it| it.0).is_ok());
        self.listed = listed;
    }

    fn send(&mut self, swept: &Key, key: Key, step: Step, cx: &mut Context<'_>) {
        self.open.entry(swept.clone()).or_default().steps += 1;
        self.steps.send(key, step, swept.clone(), cx);
    }

    /// Sends the unlocks of a journal for which there is room.
    fn send_unlocks(&mut self, swept: &Key, cx: &mut Context<'_>) {
        while let Some(sweep) =
            self.open.get_mut(swept).filter(|it| it.steps < MAX_RECOVERY_UNLOCKS)
            && let Some((key, unlock)) = sweep.unsent.pop_front()
        {
            self.send(swept, key, unlock, cx);
        }
    }

    /// Returns a lock that must be released. After a failure, a later sweep starts again.
    pub(super) fn step_ended(
        &mut self,
        id: u64,
        outcome: StepOutcome,
        cx: &mut Context<'_>,
    ) -> Option<(Key, Lock)> {
        let OpenStep { key, step, purpose: swept, .. } = self.steps.end(id)?;
        let sweep = self.open.get_mut(&swept)?;
        sweep.steps -= 1;
        sweep.clears = sweep.clears.filter(|_| outcome.is_ok());
        if let (Step::Unlock { lock, .. }, Ok(_)) = (step, &outcome)
            && let Some(large) = self.large_journals.get_mut(&swept)
        {
            large.released.insert((key.detached(), lock));
        }
        let mut found = match outcome {
            Ok(StepReply::Found(found)) => found.filter(Record::is_unfinished),
            _ => None,
        };
        planted!(JournalsNotSwept, found.take_if(|it| it.is_journal()));
        planted!(LocksNotSwept, found.take_if(|it| it.is_locked()));
        if let Some(mut journal) = found.as_ref().and_then(journal_of) {
            if let Some(large) = self.large_journals.get(&swept) {
                journal.writes.retain(|it| !large.released.contains(&(it.key.clone(), it.lock)));
            }
            sweep.clears = Some(journal.committed);
            sweep
                .unsent
                .extend(journal.writes.into_iter().map(|it| it.into_unlock(journal.greatest)));
        }
        self.send_unlocks(&swept, cx);
        if self.open[&swept].steps == 0
            && let Some(attempt) = self.open.remove(&swept)?.clears
        {
            self.send(&swept, swept.clone(), Step::Clear(attempt), cx);
        }
        Some((swept, found?.lock()?))
    }

    pub(super) fn poll_step(&mut self) -> Option<Box<ClientOperation>> {
        self.steps.poll()
    }
}

fn token_of(key: &Key) -> u64 {
    quorate_ring::token(key.as_bytes())
}

#[cfg(test)]
mod tests {
    use quorate_record::internal::JournalId;

    use super::*;
    use crate::testing::{Surroundings, id, key, record, version};

    #[test]
    fn a_lock_that_outlasts_a_sweep_is_due_even_if_its_record_was_stored_again() {
        let journal = JournalId { node: id("n1"), number: 0 };
        let holder = LockHolder { age: Timestamp::ZERO, journal, attempt: 1 };
        let locked = |lock_ms, stored_ms| {
            record(1)
                .rewritten(version(stored_ms), Some(&Lock { version: version(lock_ms), holder }))
        };
        for (later, is_due) in [(locked(2, 2), true), (locked(2, 3), true), (locked(3, 3), false)] {
            let mut surroundings = Surroundings::new(3);
            let mut sweeper = Sweeper::default();
            for (stored, fetches) in [(&locked(2, 2), 0), (&later, 1)] {
                let listed = vec![(token_of(&key("k")), stored.stamp())];
                sweeper.fetch_lasting(listed, &mut surroundings.context());
                let requests = surroundings.store_requests();
                assert_eq!(
                    requests.iter().filter(|it| matches!(it, StoreOp::Fetch { .. })).count(),
                    fetches
                );
            }
            let fetched = PeerResponse::Fetched(vec![(key("k"), later)]);
            let cx = &mut surroundings.context();
            sweeper.store_read(fetched, &Runner::default(), &Resolver::default(), cx);
            assert_eq!(sweeper.poll_step().is_some(), is_due);
        }
    }
}
