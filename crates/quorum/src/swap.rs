//! The state machine of a conditional write (compare-and-swap).
//!
//! The protocol is CASPaxos (Rystsov 2018), with versions as ballots. The coordinator picks a new
//! version and asks all owners to *promise* to reject anything older. Once a majority has promised,
//! the newest record in their responses is the current one. The new record is a function of it, and
//! is sent to all owners with the promised version. The write succeeds when a majority has stored it.
//!
//! A write that fails to reach a majority may still be stored on some owners. It is therefore never
//! resent without first reading the current record. If that record does not show whether the
//! earlier attempt took effect, the outcome is indeterminate.

mod decision;
mod event;
mod replaced;
mod resend;
mod round;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use quorate_planted::planted;

use crate::error::{Outcome, PutError};
use crate::owners::Owners;
use crate::quorum::{InLayout, Layouts, Quorum, Quorums, are_distinct};
pub use event::{
    Condition, Goal, ReplicaRecord, SwapAction, SwapError, SwapEvent, SwapOutcome, SwapReceipt,
    SwapRecord,
};

/// The state machine of a conditional write (compare-and-swap), using the CASPaxos protocol. It can
/// also run a linearizable read, or apply any function to the current record; see [`Goal`].
#[derive(Debug)]
pub struct Swap<I, V, P> {
    owners: Vec<(I, Layouts)>,
    quorums: Quorums,
    /// The write floor of the new owners, set when the owners change. An attempt with a version
    /// below this may have taken effect and then been deleted and purged, leaving no trace.
    floor: Option<V>,
    goal: Goal<V>,
    merge: Merge<V, P>,
    step: Step<V, P>,
    /// The number of the current round of requests. Responses carry the number of their round, so
    /// that stale ones can be ignored.
    round: u32,
    tries: u32,
    /// The most recently issued version.
    version: Option<V>,
    /// The smallest of the versions that were reserved together with `version`.
    first_reserved: Option<V>,
    /// The next version must be greater than this.
    above: Option<V>,
    /// Earlier attempts that may have been stored on some owner, as pairs of (record version,
    /// client-visible version). Such an attempt can still take effect until a majority holds a
    /// newer record.
    perhaps: Vec<(V, V)>,
    /// Earlier attempts that every owner rejected, as pairs of (record version, client-visible
    /// version). They are remembered so that one is recognized if it was stored anyway.
    refused: Vec<(V, V)>,
    waiting: Vec<I>,
    /// Owners whose request in the current phase has failed.
    failed: Vec<I>,
    /// When that request is [sent again](resend).
    resend_at: Option<Instant>,
    /// Owners that are not sent requests because they are down. The remaining owners always form a
    /// majority.
    skipped: Vec<I>,
    /// Whether the latest attempt failed because of concurrent writes.
    is_contended: bool,
    answers: Vec<(I, bool, Answer<V, P>)>,
    /// Whether an owner may have stored the record of this round.
    may_be_stored: bool,
    /// Whether the current record must be written back even if a majority already holds it.
    must_write: bool,
    /// Whether the current attempt uses a promise from the previous round.
    is_promise_held: bool,
    /// Whether the operation fails if the current attempt does.
    is_last_attempt: bool,
    /// For [`Goal::Settle`], the number of voting owners that is sure to include one with each acknowledged write.
    enough_voters: Option<usize>,
    /// The round trip to the farthest owner.
    distance: Duration,
    jitter: u64,
    /// When the current attempt began.
    tried_at: Instant,
    wake_at: Option<Instant>,
    deadline: Instant,
    end: Instant,
    replied: bool,
    closed: bool,
    actions: VecDeque<SwapAction<I, V, P>>,
}

type Merge<V, P> = fn(&ReplicaRecord<V, P>, &ReplicaRecord<V, P>) -> Option<ReplicaRecord<V, P>>;

#[derive(Clone, Debug)]
enum Step<V, P> {
    /// A version is being issued.
    Issuing,
    /// Backing off before the next attempt, so that competing coordinators do not livelock.
    Pausing,
    Promising,
    /// The caller is applying the function of an update.
    Evaluating(Current<V, P>),
    Writing {
        record: SwapRecord<V, P>,
        then: SwapOutcome<V, P>,
    },
}

/// The current record of the key, according to a majority that has promised.
#[derive(Clone, Debug)]
struct Current<V, P> {
    found: Option<ReplicaRecord<V, P>>,
    /// Whether a majority holds it, so that no other record can appear in its place.
    is_agreed: bool,
}

#[derive(Clone, Debug)]
enum Answer<V, P> {
    Promised(Option<ReplicaRecord<V, P>>),
    /// The condition failed on this owner, so it reported its record without promising to reject
    /// older writes.
    Holds(Option<ReplicaRecord<V, P>>),
    Stored,
    Below,
}

impl<I: Clone + Ord, V: Clone + Ord, P: Clone> Swap<I, V, P> {
    /// Starts a conditional write or a read on all `owners` of a key. If `above` is set, the
    /// operation uses only versions greater than it. `jitter` is an arbitrary seed for the retry
    /// delays, which keeps competing coordinators from retrying in lockstep.
    ///
    /// The operation fails if it has not finished after `timeout`. Owners that have not stored the
    /// record after twice that time are reported with [`SwapAction::Lacking`].
    ///
    /// # Panics
    /// If `owners` contains a duplicate, whose responses would count twice.
    #[must_use]
    pub fn start(
        owners: &[I],
        goal: Goal<V>,
        above: Option<V>,
        jitter: u64,
        timeout: Duration,
        now: Instant,
    ) -> Self {
        let size = owners.len().max(1);
        let majority = Quorum::majority(size);
        let quorum = Quorum::new(size, majority, majority, false).expect("a majority is a quorum");
        Self::start_in(Owners::of_one(owners, quorum), goal, above, jitter, timeout, now)
    }

    /// Starts a conditional write or a read like [`start`](Self::start), with support for
    /// membership changes.
    ///
    /// If `owners` covers both an old and a new layout, the operation needs a majority in each, and
    /// a node that owns the key in both counts toward both. Fallbacks are not used.
    ///
    /// # Panics
    /// If `owners` contains a duplicate.
    #[must_use]
    pub fn start_in(
        owners: Owners<I>,
        goal: Goal<V>,
        above: Option<V>,
        jitter: u64,
        timeout: Duration,
        now: Instant,
    ) -> Self {
        let Owners { owners, quorums, .. } = owners;
        let ids: Vec<&I> = owners.iter().map(|(owner, _)| owner).collect();
        assert!(are_distinct(&ids), "the owners repeat a node");
        let mut swap = Self {
            owners,
            quorums,
            floor: None,
            goal,
            step: Step::Issuing,
            round: 0,
            tries: 0,
            version: None,
            first_reserved: None,
            above: above.clone(),
            perhaps: Vec::new(),
            refused: Vec::new(),
            waiting: Vec::new(),
            failed: Vec::new(),
            resend_at: None,
            skipped: Vec::new(),
            is_contended: false,
            answers: Vec::new(),
            may_be_stored: false,
            must_write: false,
            is_promise_held: false,
            is_last_attempt: false,
            enough_voters: None,
            distance: Duration::ZERO,
            jitter,
            tried_at: now,
            wake_at: None,
            deadline: now + timeout,
            end: now + timeout + timeout,
            merge: |_, _| None,
            replied: false,
            closed: false,
            actions: VecDeque::new(),
        };
        if !swap.has_enough_owners() {
            swap.fail(false);
        } else {
            swap.actions.push_back(SwapAction::Issue { above });
            swap.arm();
        }
        swap
    }

    /// Redirects the operation to new owners after the cluster layout has changed.
    ///
    /// Pending requests are abandoned. A record that was already sent may have been stored, so the
    /// operation restarts from its prepare phase with a new version, and reads the current record
    /// again.
    ///
    /// `floor` is the minimum version that the new owners accept. The outcome of an earlier attempt
    /// with a lower version cannot always be determined, because its record may have been stored,
    /// deleted and purged since.
    ///
    /// # Panics
    /// If `owners` contains a duplicate.
    pub fn relocate(&mut self, owners: Owners<I>, floor: V) {
        let Owners { owners, quorums, .. } = owners;
        let ids: Vec<&I> = owners.iter().map(|(owner, _)| owner).collect();
        assert!(are_distinct(&ids), "the owners repeat a node");
        self.owners = owners;
        self.quorums = quorums;
        self.floor = self.floor.take().max(Some(floor));
        self.waiting.clear();
        self.skipped.clear();
        if self.replied {
            self.closed = true; // anti-entropy delivers the record to replicas that lack it
            return;
        }
        let is_open = !matches!(self.step, Step::Issuing | Step::Pausing);
        if let (Step::Writing { then: SwapOutcome::Written { name }, .. }, Some(version)) =
            (&self.step, &self.version)
        {
            self.perhaps.push((version.clone(), name.clone()));
            planted!(RelocatedBlindly, self.perhaps.pop());
        }
        if !self.has_enough_owners() {
            self.step = Step::Pausing;
            return self.fail(false);
        }
        if is_open {
            self.tries = self.tries.saturating_sub(1);
            self.issue();
        }
        self.arm();
    }

    /// Handles an event. Late, duplicate and unexpected events are ignored.
    pub fn handle(&mut self, event: SwapEvent<I, V, P>, now: Instant) {
        match event {
            SwapEvent::Issued { version } => return self.reserved(version.clone(), version, now),
            SwapEvent::Reserved { first, last } => return self.reserved(first, last, now),
            SwapEvent::Evaluated { round, is_changed } => {
                if let Step::Evaluating(current) = &self.step
                    && round == self.round
                    && !self.replied
                {
                    self.conclude(current.clone(), is_changed);
                }
            }
            SwapEvent::NotIssued => {
                if matches!(self.step, Step::Issuing) {
                    self.fail(false);
                }
                return;
            }
            SwapEvent::Promised { from, round, votes, found } => {
                self.answered(from, round, votes, Answer::Promised(found));
            }
            SwapEvent::Holds { from, round, votes, found } => {
                self.answered(from, round, votes, Answer::Holds(found));
            }
            SwapEvent::Stored { from, round, votes } => {
                self.may_be_stored |= round == self.round;
                self.answered(from, round, votes, Answer::Stored);
            }
            SwapEvent::Below { from, round, by } => {
                self.exceed(by);
                self.answered(from, round, true, Answer::Below);
            }
            SwapEvent::Failed { from, round, is_certain } => {
                if self.remove_waiting(&from, round) {
                    self.may_be_stored |= !is_certain;
                    self.failed.push(from);
                }
            }
            SwapEvent::Void { from } => self.answers.retain(|(node, ..)| *node != from),
            SwapEvent::TimerFired => self.tick(now),
        }
        self.settle(now);
    }

    /// Tells the state machine which owners are down. If the remaining owners form a majority,
    /// those that are down get no further requests and are no longer waited for. Otherwise they are
    /// treated like any other owner, because the failure detector may be wrong.
    ///
    /// Without this call, a round that one owner has rejected may wait until the deadline for
    /// another that does not respond.
    pub fn set_down(&mut self, is_down: impl Fn(&I) -> bool, now: Instant) {
        let owners = self.owners.iter().map(|(owner, _)| owner);
        let down: Vec<I> = owners.clone().filter(|owner| is_down(owner)).cloned().collect();
        let can_skip =
            !down.is_empty() && self.is_majority(owners.filter(|owner| !down.contains(owner)));
        self.skipped = if can_skip { down } else { Vec::new() };
        if self.waiting.iter().any(|owner| self.skipped.contains(owner)) {
            self.waiting.retain(|owner| !self.skipped.contains(owner));
            self.may_be_stored = true; // the request was sent
            self.settle(now);
        }
    }

    /// Whether the last attempt failed because of concurrent writes to the key, as opposed to
    /// unreachable owners. Use this to find the cause of a [`SwapError`].
    #[must_use]
    pub const fn is_contended(&self) -> bool {
        self.is_contended
    }

    /// Forces the key's current record to be written back to the owners before the client gets its
    /// reply, even if the owners already agree on it.
    ///
    /// Call this if you have altered a record before reporting it in an event, for example by
    /// treating an expired value as deleted. The altered record is the one that is written back.
    /// Otherwise other requests could still see the unaltered one.
    pub fn write_in_any_case(&mut self) {
        self.must_write = true;
    }

    /// Lets [`Goal::Settle`] count the promises of recovering owners once this many voting owners have promised. Any such set must
    /// include an owner with each acknowledged write.
    #[doc(hidden)]
    pub const fn set_enough_voters(&mut self, enough: Option<usize>) {
        self.enough_voters = enough;
    }

    /// Moves the deadline to `deadline`, unless it is later already.
    pub fn extend_deadline(&mut self, deadline: Instant) {
        self.end += deadline.saturating_duration_since(self.deadline);
        self.deadline = self.deadline.max(deadline);
    }

    /// The error that the operation would end in if it timed out now. Use it for a client that
    /// stops waiting for an update before the others do.
    #[must_use]
    pub fn timeout_error(&self) -> SwapError<V> {
        self.error(true)
    }

    /// Returns the next action for the caller to execute, or `None` if no action is pending.
    pub fn poll_action(&mut self) -> Option<SwapAction<I, V, P>> {
        self.actions.pop_front()
    }

    /// Whether the operation has replied to the client and needs no more events.
    #[must_use]
    pub const fn is_done(&self) -> bool {
        self.replied && self.closed
    }

    /// Makes the swap merge records that do not replace each other, instead of choosing the one
    /// with the greatest version. `merge` returns `None` for two records whose merge is that one.
    #[must_use]
    pub fn merging(self, merge: Merge<V, P>) -> Self {
        Self { merge, ..self }
    }

    fn reserved(&mut self, first: V, last: V, now: Instant) {
        if matches!(self.step, Step::Issuing) && !self.replied {
            self.first_reserved = Some(first);
            self.version = Some(last);
            // Start timing the attempt now: the wait for a version is no measure of how long
            // competing coordinators take.
            self.tried_at = now;
            self.ask();
        }
    }

    fn answered(&mut self, from: I, round: u32, votes: bool, answer: Answer<V, P>) {
        if self.remove_waiting(&from, round) {
            if let Answer::Promised(Some(found)) | Answer::Holds(Some(found)) = &answer {
                self.exceed(found.version.clone());
            }
            self.answers.push((from, votes, answer));
        }
    }

    fn remove_waiting(&mut self, from: &I, round: u32) -> bool {
        let place = self.waiting.iter().position(|node| node == from && round == self.round);
        place.map(|place| self.waiting.remove(place)).is_some()
    }

    fn exceed(&mut self, version: V) {
        self.above = self.above.take().max(Some(version));
    }

    fn tick(&mut self, now: Instant) {
        if now >= self.deadline && !self.replied {
            self.fail(true);
        }
        if now >= self.end {
            self.waiting.clear();
        }
        if self.wake_at.take_if(|at| *at <= now).is_some() && !self.replied {
            match self.step {
                Step::Pausing => self.issue(),
                _ => self.skip_silent_owners(),
            }
        }
        self.resend_if_due(now);
    }

    fn issue(&mut self) {
        self.step = Step::Issuing;
        self.wake_at = None;
        self.is_promise_held = false;
        self.actions.push_back(SwapAction::Issue { above: self.above.clone() });
    }

    /// Begins a round of requests to all owners that are not skipped.
    fn begin_round(&mut self) -> u32 {
        self.round += 1;
        self.wake_at = None;
        self.may_be_stored = false;
        self.answers.clear();
        self.failed.clear();
        self.resend_at = None;
        let owners = self.owners.iter().map(|(owner, _)| owner);
        self.waiting = owners.filter(|owner| !self.skipped.contains(owner)).cloned().collect();
        self.round
    }

    /// Runs the Paxos prepare phase: asks the owners to promise to reject older writes. The first
    /// attempt includes the condition, so that a replica on which it fails makes no promise.
    /// Retries omit it: the record may already be stored, and the condition could then fail because
    /// of this write's own value.
    fn ask(&mut self) {
        self.tries += 1;
        self.is_contended = false;
        self.step = Step::Promising;
        self.begin_round();
        self.send_requests(self.waiting.clone());
    }

    fn write(&mut self, record: SwapRecord<V, P>, then: SwapOutcome<V, P>) {
        self.step = Step::Writing { record, then };
        self.begin_round();
        self.send_requests(self.waiting.clone());
    }

    /// Sends the request of the current phase to these owners.
    fn send_requests(&mut self, owners: Vec<I>) {
        let Some(version) = &self.version else { return };
        let round = self.round;
        let mut is_first = self.tries == 1 && self.perhaps.is_empty();
        planted!(ConditionNamedAgain, is_first = self.tries == 1);
        for to in owners {
            self.actions.push_back(match &self.step {
                Step::Writing { record, .. } => {
                    SwapAction::Write { to, round, record: record.clone() }
                }
                _ => SwapAction::Ask { to, round, version: version.clone(), is_first },
            });
        }
    }

    /// Whether enough owners are left for the operation to succeed. If not, its promises would only block their recovery.
    fn has_enough_owners(&self) -> bool {
        !self.owners.is_empty() && self.is_majority(self.owners.iter().map(|(owner, _)| owner))
    }

    /// Whether `nodes` include a majority of the owners in every layout.
    ///
    /// If a layout has permanently lost that majority, [`Goal::Settle`] needs all of its remaining owners instead. They have
    /// everything that is left, and a promise would otherwise keep new owners from ever receiving it.
    fn is_majority<'a>(&'a self, nodes: impl Iterator<Item = &'a I> + Clone) -> bool {
        let has_majority = |(layout, quorum): (InLayout, Quorum)| {
            let owns =
                |node: &&I| self.owners.iter().any(|(owner, of)| owner == *node && of.has(layout));
            let mut needed = Quorum::majority(quorum.n());
            if matches!(self.goal, Goal::Settle) {
                needed = needed.min(self.owners.iter().filter(|(_, of)| of.has(layout)).count());
            }
            nodes.clone().filter(owns).count() >= needed
        };
        planted!(PromisedByUnion, {
            if matches!(self.step, Step::Promising) {
                return nodes.count() >= Quorum::majority(self.owners.len());
            }
        });
        planted!(PromisedByEarlierOwners, {
            if matches!(self.step, Step::Promising) {
                return self.quorums.iter().take(1).all(has_majority);
            }
        });
        planted!(PromisedByLaterOwners, {
            if matches!(self.step, Step::Promising) {
                return self.quorums.iter().last().is_some_and(has_majority);
            }
        });
        planted!(SwappedByEarlierOwners, {
            if matches!(self.step, Step::Writing { .. }) {
                return self.quorums.iter().take(1).all(has_majority);
            }
        });
        planted!(SwappedByLaterOwners, {
            if matches!(self.step, Step::Writing { .. }) {
                return self.quorums.iter().last().is_some_and(has_majority);
            }
        });
        self.quorums.iter().all(has_majority)
    }

    /// Returns the size of a majority and the number of owners. During a membership change, both
    /// refer to the old layout.
    const fn sizes(&self) -> (usize, usize) {
        let n = self.quorums.first().n();
        (Quorum::majority(n), n)
    }

    /// The responses that count toward a majority.
    fn counted(&self) -> impl Iterator<Item = &(I, bool, Answer<V, P>)> + Clone {
        let mut counts_all = self.counts_recovering_owners();
        planted!(SettledByVotersOnly, counts_all = false);
        self.answers.iter().filter(move |(_, votes, _)| *votes || counts_all)
    }

    /// Whether the responses of owners that do not vote count too. Only [`Goal::Settle`] allows that, because a promise that an
    /// unfinished conditional write has left would otherwise block the rebuild of those owners forever.
    ///
    /// In the first phase, the responses must include the newest record that is left. They do if enough voting owners have
    /// reported theirs, or if all owners have. An owner that rejects the version does not report its record. The second phase
    /// acknowledges nothing to a client, so any majority ends it.
    fn counts_recovering_owners(&self) -> bool {
        if !matches!(self.goal, Goal::Settle) {
            return false;
        }
        let voting = self.answers.iter().filter(|(_, votes, _)| *votes);
        let promised = voting.clone().filter(|(.., it)| matches!(it, Answer::Promised(_)));
        let has_all = self.answers.len() == self.owners.len()
            && !self.is_outbid()
            && !self.is_majority(voting.map(|(node, ..)| node));
        matches!(self.step, Step::Writing { .. })
            || self.enough_voters.is_some_and(|enough| promised.count() >= enough)
            || has_all
    }

    /// Whether any owner rejected the version of this round.
    fn is_outbid(&self) -> bool {
        self.answers.iter().any(|(.., answer)| matches!(answer, Answer::Below))
    }

    /// Whether `nodes` and the owners that have yet to respond form a majority together.
    fn may_reach<'a>(&'a self, nodes: impl Iterator<Item = &'a I> + Clone) -> bool {
        self.is_majority(nodes.chain(&self.waiting))
    }

    fn settle(&mut self, now: Instant) {
        if !self.replied {
            match self.step {
                Step::Issuing | Step::Pausing | Step::Evaluating(_) => {}
                Step::Promising => self.decide_on_promises(now),
                Step::Writing { .. } => self.decide_on_write(now),
            }
            self.limit_wait_for_silent_owners(now);
        }
        self.schedule_resend(now);
        if self.replied && !self.closed && self.waiting.is_empty() {
            self.closed = true;
            if let Step::Writing { .. } = self.step {
                let stored =
                    |(_, _, answer): &&(I, bool, Answer<V, P>)| matches!(answer, Answer::Stored);
                let stored = self.answers.iter().filter(stored).map(|(node, ..)| node);
                if self.is_majority(stored.clone()) {
                    let owners = self.owners.iter().map(|(owner, _)| owner);
                    let lacking = owners.filter(|owner| !stored.clone().any(|it| it == *owner));
                    let lacking: Vec<I> = lacking.cloned().collect();
                    self.actions
                        .extend(lacking.into_iter().map(|node| SwapAction::Lacking { node }));
                }
            }
        }
        self.arm();
    }

    fn succeed(&mut self, outcome: SwapOutcome<V, P>, acks: Vec<I>) {
        let (needed, n) = self.sizes();
        let receipt = SwapReceipt { outcome, acks, needed, n };
        self.reply(Ok(receipt));
    }

    /// Returns the size of a majority and the number of owners that accepted the last request, in
    /// the layout that is furthest from a majority.
    fn shortfall(&self) -> (usize, usize) {
        let has_accepted = |owner: &I| {
            let mut answers = self.answers.iter();
            answers.any(|(node, votes, answer)| {
                node == owner && *votes && matches!(answer, Answer::Promised(_) | Answer::Stored)
            })
        };
        let counts = self.quorums.iter().map(|(layout, quorum)| {
            let acks =
                self.owners.iter().filter(|(owner, of)| of.has(layout) && has_accepted(owner));
            let needed = Quorum::majority(quorum.n());
            (needed, acks.count().min(needed))
        });
        counts.max_by_key(|(needed, acked)| needed - acked).expect("there is always a layout")
    }

    fn fail(&mut self, is_late: bool) {
        self.reply(Err(self.error(is_late)));
        self.waiting.clear();
        self.closed = true;
    }

    fn error(&self, is_late: bool) -> SwapError<V> {
        let (needed, acked) = self.shortfall();
        let may_be_stored = self.may_be_stored || !self.waiting.is_empty();
        let sent = match &self.step {
            Step::Writing { then: SwapOutcome::Written { name }, .. } if may_be_stored => {
                Some(name)
            }
            _ => None,
        };
        let mut names: Vec<V> =
            self.perhaps.iter().map(|(_, name)| name).chain(sent).cloned().collect();
        names.dedup();
        let outcome = if names.is_empty() { Outcome::Rejected } else { Outcome::Indeterminate };
        let name = names.pop().filter(|_| names.is_empty());
        let error = if is_late {
            PutError::TimedOut { needed, acked, outcome }
        } else {
            PutError::TooFewReplicas { needed, acked, outcome }
        };
        SwapError { error, name }
    }

    fn reply(&mut self, result: Result<SwapReceipt<I, V, P>, SwapError<V>>) {
        if !self.replied {
            self.replied = true;
            self.actions.push_back(SwapAction::Reply(result));
            if !matches!(self.step, Step::Writing { .. }) {
                self.waiting.clear();
            }
        }
    }

    fn arm(&mut self) {
        if self.is_done() {
            return;
        }
        let at = if self.replied { self.end } else { self.deadline };
        let at = self.wake_at.map_or(at, |wake_at| wake_at.min(at));
        let at = self.resend_at.map_or(at, |resend_at| resend_at.min(at));
        self.actions.push_back(SwapAction::SetTimer { at });
    }
}
