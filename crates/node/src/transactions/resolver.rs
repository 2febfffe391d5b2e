//! Watches the locks for which operations wait on this node, and releases those whose holder is gone.
//!
//! Releasing a lock is safe at any time, because its journal is closed first. A wrong suspicion only makes an attempt run again.
//! [`verdict()`] decides whether that is worthwhile. This file gathers the facts for it, and carries it out.

mod verdict;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::{Duration, Instant},
};

use quorate_planted::buggify;
use quorate_record::{
    Key, NodeId, Record, Timestamp,
    internal::{Lock, LockHolder},
};

use self::verdict::{
    Activity, History, Holder, Link, Oldest, Progress, Situation, Verdict, Waiters, verdict,
};
use super::{
    Event,
    decisions::{Decision, Decisions, Release},
};
use crate::{
    PeerRequest, PeerResponse, StuckLock,
    api::step::{Step, StepOutcome, StepReply, StepResult, journal_of},
    context::{
        Context,
        ids::IdMap,
        waiters::{TransactionsCall, TransactionsTimer},
    },
    request::{
        TimeoutScale,
        steps::{OpenStep, Steps},
    },
    rounds::{
        forwarder::{Preference, usual_rtt},
        proposer::Proposer,
    },
    timing::TAKEOVER_PATIENCE,
};

/// For this long after a node has not responded, its other locks are released without asking it, unless it sends something.
const UNRESPONSIVE_FOR: Duration = Duration::from_millis(250);
/// How long a node counts as cut off after it has locked a key again.
const CUT_OFF_FOR: Duration = Duration::from_secs(1);
/// Sweeps watch this many locks of an attempt at once. It may still be running, or the sweep of its journal may be releasing them.
const MAX_SWEPT_LOCKS: usize = 32;
/// The limit for the locks that an attempt has left without a write, which nothing else releases.
const MAX_SWEPT_ABANDONED_LOCKS: usize = 256;
/// The number of released locks that are remembered.
const RECENT_RELEASES: usize = 64;
/// A lock is reported to operators if releasing it has failed, and it is this old.
const STUCK_AFTER: Duration = Duration::from_secs(5);
/// The number of the latest waits whose keys are kept for operators.
const RECENT_WAITS: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct Resolver {
    checks: IdMap<Check>,
    by_key: BTreeMap<Key, u64>,
    by_holder: BTreeSet<(LockHolder, u64)>,
    decisions: Decisions,
    /// The holders that have not responded, and when that was noticed.
    unresponsive: BTreeMap<NodeId, Instant>,
    /// The latest locks that this node has released, newest first.
    released: VecDeque<(Key, Lock)>,
    /// The latest attempts that have held a lock for too long, newest first.
    overdue: VecDeque<LockHolder>,
    /// The holders that have locked a key again after this node released it, and when. They are running, even if this node cannot
    /// reach them.
    relocked: BTreeMap<NodeId, Instant>,
    steps: Steps<Purpose>,
    events: VecDeque<Event>,
    waits: u64,
    /// The keys of the latest waits, newest first.
    recent_waits: VecDeque<Key>,
    resolved: u64,
}

/// What a step is for.
#[derive(Clone, Copy, Debug)]
enum Purpose {
    /// It belongs to the check with this id.
    Check(u64),
    /// It closes or reads a journal, for all locks of this attempt.
    Load(LockHolder),
}

/// The lock of one key.
#[derive(Debug)]
struct Check {
    key: Key,
    lock: Lock,
    since: Instant,
    /// When the next [`PeerRequest::CheckLock`] is sent to the holder.
    ask_at: Instant,
    /// Set if no request or step of this check is open.
    timer: Option<Instant>,
    /// When its open read of the key was sent.
    read_sent: Option<Instant>,
    waiters: Waiters,
    oldest: Oldest,
    lifetime: Lifetime,
    if_locked: IfLocked,
    progress: Progress,
    /// Whether this replica had a root above the largest value when the check began.
    had_large_root: bool,
}

/// How long a lock is watched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lifetime {
    WhileAwaited,
    /// A sweep has found it, so it is released even if nothing waits for it.
    UntilReleased,
}

/// What follows a read that finds the lock still there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum IfLocked {
    KeepWatching,
    Release,
}

impl Resolver {
    /// Watches a lock for which operations wait.
    pub(crate) fn watch(&mut self, key: Key, lock: Lock, older_waits: bool, cx: &mut Context<'_>) {
        let now = cx.now.instant;
        let is_gone = self.is_gone(lock.holder.journal.node, cx);
        if self.by_key.get(&key).is_none_or(|id| self.checks[id].lock != lock) {
            self.count_wait(&key);
            self.note_relock(&key, lock, now);
        }
        let (id, check) = self.check_of(key, lock, cx);
        if is_gone || (older_waits && check.oldest == Oldest::Holder) {
            check.ask_at = now;
        }
        if older_waits {
            check.oldest = Oldest::Waiter;
        }
        if check.waiters == Waiters::None {
            check.waiters = Waiters::Operations;
        }
        if check.timer.is_some() {
            check.pause(id, cx);
        }
    }

    /// Releases a lock that a sweep has found, unless its holder is still running.
    pub(super) fn adopt(&mut self, key: Key, lock: Lock, cx: &mut Context<'_>) {
        self.check_of(key, lock, cx).1.lifetime = Lifetime::UntilReleased;
    }

    /// Whether a sweep should read a locked key, beside its `open_reads` for the same attempt. If not, a later sweep finds it again.
    pub(super) fn may_adopt(&self, key: &Key, holder: LockHolder, open_reads: usize) -> bool {
        let limit = if self.decisions.has_no_write(holder, key) {
            MAX_SWEPT_ABANDONED_LOCKS
        } else {
            MAX_SWEPT_LOCKS
        };
        open_reads + self.by_holder.range((holder, 0)..=(holder, u64::MAX)).take(limit).count()
            < limit
    }

    /// Whether more locks of an attempt are watched than sweeps account for, so that it is a large one.
    fn watches_many_locks_of(&self, holder: LockHolder) -> bool {
        self.by_holder.range((holder, 0)..=(holder, u64::MAX)).nth(MAX_SWEPT_LOCKS).is_some()
    }

    /// Frees the journals that have been read for earlier releases.
    pub(super) fn forget_unused(&mut self, now: Instant) {
        self.decisions.forget_unused(now);
    }

    /// The check of a lock. It replaces that of an earlier lock of the key.
    fn check_of(&mut self, key: Key, lock: Lock, cx: &mut Context<'_>) -> (u64, &mut Check) {
        let id = match self.by_key.get(&key).copied() {
            Some(id) if self.checks[&id].lock == lock => id,
            earlier => {
                earlier.into_iter().for_each(|id| self.end(id, cx));
                let id = cx.fresh_id();
                let now = cx.now.instant;
                let mut check = Check {
                    key: key.clone(),
                    lock,
                    since: now,
                    ask_at: now + TAKEOVER_PATIENCE,
                    timer: None,
                    read_sent: None,
                    waiters: Waiters::None,
                    oldest: Oldest::Holder,
                    lifetime: Lifetime::WhileAwaited,
                    if_locked: IfLocked::KeepWatching,
                    progress: Progress::NoFailure,
                    had_large_root: cx.stored_large_root(&key).is_some(),
                };
                check.pause(id, cx);
                self.by_key.insert(key, id);
                self.by_holder.insert((lock.holder, id));
                self.checks.insert(id, check);
                id
            }
        };
        (id, self.checks.get_mut(&id).expect("it exists"))
    }

    fn count_wait(&mut self, key: &Key) {
        self.waits += 1;
        self.recent_waits.truncate(RECENT_WAITS - 1);
        // A copy, so that the buffer of the request is freed.
        self.recent_waits.push_front(Key::new(key.as_bytes().to_vec()).expect("it is a key"));
    }

    fn note_relock(&mut self, key: &Key, lock: Lock, now: Instant) {
        let holder = lock.holder.journal.node;
        let follows = |(released, earlier): &(Key, Lock)| {
            released == key
                && earlier.holder.journal.node == holder
                && earlier.version < lock.version
        };
        if self.released.iter().any(follows) {
            self.relocked.retain(|_, since| now < *since + CUT_OFF_FOR);
            self.relocked.insert(holder, now);
        }
    }

    /// Gathers the facts for a verdict.
    fn situation(&self, check: &Check, cx: &Context<'_>) -> Situation {
        let node = check.lock.holder.journal.node;
        let is_cut_off = self.relocked.get(&node).is_some_and(|it| check.since < *it + CUT_OFF_FOR);
        Situation {
            waiters: check.waiters,
            oldest: check.oldest,
            history: self.history_of(check.lock.holder, cx),
            activity: activity_of(node, cx),
            link: if is_cut_off { Link::CutOff } else { Link::Ordinary },
            progress: check.progress,
            since: check.since,
            now: cx.now.instant,
            patience: self.patience_with(check, cx),
            attempt_duration: attempt_duration(node, cx),
        }
    }

    fn history_of(&self, holder: LockHolder, cx: &Context<'_>) -> History {
        let released = || self.released.iter().map(|(_, lock)| lock.holder);
        let age_ms = cx.clock().agreed_ms(cx.now).saturating_sub(holder.age.wall_ms());
        if released().any(|it| it == holder) {
            History::AttemptClosed
        } else if cx.is_busy(holder.journal.node) {
            History::Busy
        } else if Duration::from_millis(age_ms) > cx.requests.timeout
            && released().any(|it| is_same_transaction(it, holder))
        {
            History::LongRunning
        } else {
            History::Ordinary
        }
    }

    /// The [patience](verdict::patience) with a lock's holder, given how often its transaction has come back.
    fn patience_with(&self, check: &Check, cx: &Context<'_>) -> Duration {
        let holder = check.lock.holder;
        let of_key = self
            .released
            .iter()
            .filter(|(key, lock)| *key == check.key && is_same_transaction(lock.holder, holder));
        // Each attempt of a large transaction may be awaited at other keys.
        let overdue =
            self.overdue.iter().filter(|it| is_same_transaction(**it, holder) && **it != holder);
        let usual = verdict::patience(cx.requests.timeout, of_key.count().max(overdue.count()));
        if cx.is_busy(holder.journal.node) {
            return usual.max(TimeoutScale::MAX.timeout(cx.requests.timeout));
        }
        usual
    }

    /// Ends a check. The rounds of its key find out for themselves whether the lock is still there.
    fn end(&mut self, id: u64, cx: &mut Context<'_>) {
        let Some(mut check) = self.checks.remove(&id) else { return };
        check.stop_timer(id, cx);
        self.by_key.remove(&check.key);
        self.by_holder.remove(&(check.lock.holder, id));
        self.events.push_back(Event::Unlocked { key: check.key, lock: check.lock.version });
    }

    /// Reads a key whose record has changed on this replica. Its unlock may have gone through another coordinator.
    pub(crate) fn key_changed(&mut self, key: &Key, cx: &mut Context<'_>) {
        let Some(&id) = self.by_key.get(key) else { return };
        if self.checks[&id].has_large_unlock(cx) {
            return self.end(id, cx);
        }
        if let Some(check) = self.checks.get_mut(&id).filter(|it| it.timer.is_some()) {
            check.stop_timer(id, cx);
            check.read(id, &mut self.steps, cx);
        }
    }

    pub(super) fn timer_fired(
        &mut self,
        id: u64,
        proposer: &Proposer,
        preference: &Preference,
        cx: &mut Context<'_>,
    ) {
        let Some(check) = self.checks.get(&id) else { return };
        let now = cx.now.instant;
        let holder = check.lock.holder;
        let node = holder.journal.node;
        let waiters = self.waiters_of(check, proposer);
        if waiters == Waiters::None && check.lifetime == Lifetime::WhileAwaited {
            return self.end(id, cx);
        }
        // A late response is no reason to abort an attempt that delays nobody.
        let is_gone = if waiters == Waiters::None {
            is_down(node, cx)
        } else {
            self.is_gone(node, cx) || preference.is_unresponsive(node)
        };
        let limit = verdict::hold_limit(waiters, self.patience_with(check, cx));
        let is_overdue = now >= check.since + limit;
        let check = self.checks.get_mut(&id).expect("it exists");
        check.timer = None;
        check.waiters = waiters;
        check.ask_at = now + verdict::check_interval(waiters);
        if is_overdue && !self.overdue.contains(&holder) {
            self.overdue.truncate(RECENT_RELEASES - 1);
            self.overdue.push_front(holder);
        }
        let state = if is_gone {
            Holder::Gone
        } else if is_overdue {
            Holder::Overdue
        } else {
            Holder::NotAsked
        };
        self.decide(id, state, cx);
    }

    fn waiters_of(&self, check: &Check, proposer: &Proposer) -> Waiters {
        if !proposer.may_wait_for(&check.key, check.lock.version) {
            return Waiters::None;
        }
        // A conflict stays wide while the holder releases its locks, and fewer are watched.
        let is_large =
            check.waiters == Waiters::WideConflict || self.watches_many_locks_of(check.lock.holder);
        if is_large && proposer.only_attempts_wait_for(&check.key) {
            Waiters::WideConflict
        } else {
            Waiters::Operations
        }
    }

    /// Handles the response of a lock's holder, or its absence.
    pub(crate) fn holder_responded(
        &mut self,
        id: u64,
        holder: NodeId,
        response: Option<PeerResponse>,
        cx: &mut Context<'_>,
    ) {
        let state = match response {
            Some(PeerResponse::LockChecked { is_running: true }) => Holder::Running,
            Some(PeerResponse::LockChecked { is_running: false }) => Holder::Ended,
            _ => Holder::NoResponse,
        };
        let is_only_swept = self.checks.get(&id).is_some_and(|it| it.waiters == Waiters::None);
        if state == Holder::NoResponse && !is_only_swept {
            let now = cx.now.instant;
            self.unresponsive.retain(|_, since| now < *since + UNRESPONSIVE_FOR);
            self.unresponsive.insert(holder, now);
            self.events.push_back(Event::Unresponsive(holder));
        }
        self.decide(id, state, cx);
    }

    /// Carries out the verdict on a lock, unless its check has ended meanwhile.
    fn decide(&mut self, id: u64, holder: Holder, cx: &mut Context<'_>) {
        let Some(check) = self.checks.get(&id) else { return };
        if check.has_large_unlock(cx) {
            return self.end(id, cx);
        }
        let situation = self.situation(check, cx);
        let check = self.checks.get_mut(&id).expect("it exists");
        match verdict(holder, &situation) {
            Verdict::AskHolder => check.ask_holder(id, cx),
            Verdict::Wait => check.pause(id, cx),
            Verdict::SpareUntil(until) => {
                check.ask_at = until;
                check.pause(id, cx);
            }
            Verdict::Read => {
                check.if_locked = IfLocked::KeepWatching;
                check.read(id, &mut self.steps, cx);
            }
            Verdict::ResolveIfLocked => {
                check.if_locked = IfLocked::Release;
                check.read(id, &mut self.steps, cx);
            }
            Verdict::Resolve => {
                check.if_locked = IfLocked::Release;
                self.close_or_unlock(id, cx);
            }
        }
    }

    /// Sends the next step of a release. The unlock comes only after a close has fixed the outcome of the attempt.
    fn close_or_unlock(&mut self, id: u64, cx: &mut Context<'_>) {
        let Some(check) = self.checks.get(&id) else { return };
        let release = self.decisions.release(id, &check.key, check.lock, cx.now.instant);
        let ((key, step), purpose) = match release {
            Release::Close => (check.close(), Purpose::Check(id)),
            Release::Load => (check.close(), Purpose::Load(check.lock.holder)),
            Release::Wait => return,
            Release::Unlock(unlock) => ((check.key.clone(), *unlock), Purpose::Check(id)),
        };
        self.steps.send(key, step, purpose, cx);
    }

    pub(super) fn step_ended(&mut self, id: u64, outcome: StepOutcome, cx: &mut Context<'_>) {
        let Some(OpenStep { step, purpose, .. }) = self.steps.end(id) else { return };
        match purpose {
            Purpose::Check(check) => {
                if matches!((&step, &outcome), (Step::Read, Err(it)) if it.reason.is_none()) {
                    self.report_unreachable_key(check);
                }
                if let (Step::Close { lock, .. }, Err(failure)) = (step, &outcome) {
                    self.decisions.close_failed(lock.holder);
                    if failure.reason.is_none() {
                        self.report_unreachable_journal(check, cx);
                    }
                }
                self.check_step_ended(check, outcome, cx);
            }
            Purpose::Load(holder) => self.load_step_ended(holder, outcome, cx),
        }
    }

    /// Resumes the rounds of a key that cannot be read, so that its operations fail or move to another node.
    fn report_unreachable_key(&mut self, id: u64) {
        if let Some(Check { key, lock, .. }) = self.checks.get(&id) {
            self.events.push_back(Event::Unlocked { key: key.clone(), lock: lock.version });
        }
    }

    /// Has no effect while a holder that does reach the journal may be about to unlock the key.
    fn report_unreachable_journal(&mut self, id: u64, cx: &Context<'_>) {
        if let Some(Check { lock, since, .. }) = self.checks.get(&id)
            && *since + attempt_duration(lock.holder.journal.node, cx) <= cx.now.instant
        {
            self.events.push_back(Event::JournalUnreachable(lock.holder));
        }
    }

    fn load_step_ended(&mut self, holder: LockHolder, outcome: StepOutcome, cx: &mut Context<'_>) {
        let is_unreachable = outcome.as_ref().is_err_and(|it| it.reason.is_none());
        let journal = match outcome {
            // A close returns only one of the writes.
            Ok(StepReply::Applied(StepResult::Journal(it))) if it.committed == holder.attempt => {
                return self.steps.send(
                    holder.journal.key(),
                    Step::Read,
                    Purpose::Load(holder),
                    cx,
                );
            }
            Ok(StepReply::Applied(StepResult::Journal(journal))) => Some(journal),
            Ok(StepReply::Found(Some(record))) => {
                journal_of(&record).filter(|it| it.closed >= holder.attempt)
            }
            _ => None,
        };
        let is_loaded = journal.is_some();
        for id in self.decisions.loaded(holder, journal.map(|it| Decision::new(it, holder.attempt)))
        {
            if is_unreachable {
                self.report_unreachable_journal(id, cx);
            }
            if is_loaded {
                self.close_or_unlock(id, cx);
            } else if let Some(check) = self.checks.get_mut(&id) {
                check.retry(id, cx);
            }
        }
    }

    fn check_step_ended(&mut self, id: u64, outcome: StepOutcome, cx: &mut Context<'_>) {
        let Some(check) = self.checks.get_mut(&id) else { return };
        check.read_sent = None;
        match outcome {
            Ok(StepReply::Found(found))
                if found.as_ref().and_then(Record::lock) != Some(check.lock) =>
            {
                self.end(id, cx);
            }
            Ok(StepReply::Found(_)) if check.if_locked == IfLocked::Release => {
                self.close_or_unlock(id, cx)
            }
            Ok(StepReply::Found(_)) => check.pause(id, cx),
            Ok(StepReply::Applied(StepResult::Journal(mut journal))) => {
                let has_committed = journal.committed == check.lock.holder.attempt;
                let above = if has_committed { journal.greatest } else { Timestamp::ZERO };
                let write = journal.writes.pop().map(|it| it.record);
                let unlock = Step::Unlock { lock: check.lock.version, above, write };
                self.steps.send(check.key.clone(), unlock, Purpose::Check(id), cx);
            }
            Ok(StepReply::Applied(_)) => {
                self.resolved += 1;
                self.released.truncate(RECENT_RELEASES - 1);
                self.released.push_front((check.key.clone(), check.lock));
                self.end(id, cx);
            }
            Err(_) => check.retry(id, cx),
        }
    }

    pub(super) fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front().or_else(|| self.steps.poll().map(Event::Step))
    }

    /// The lock of a key, if this node is watching it.
    pub(super) fn lock_of(&self, key: &Key) -> Option<Lock> {
        self.by_key.get(key).map(|id| self.checks[id].lock)
    }

    /// Whether a busy node has kept the lock of a key for longer than an ordinary holder may. Its small transactions do not.
    pub(super) fn has_lasting_busy_lock(&self, key: &Key, cx: &Context<'_>) -> bool {
        self.by_key.get(key).map(|id| &self.checks[id]).is_some_and(|check| {
            cx.is_busy(check.lock.holder.journal.node)
                && cx.now.instant >= check.since + verdict::patience(cx.requests.timeout, 0)
        })
    }

    /// When the open read of a locked key was sent.
    pub(crate) fn read_sent(&self, key: &Key) -> Option<Instant> {
        self.checks[self.by_key.get(key)?].read_sent
    }

    pub(super) fn has_step(&self, id: u64) -> bool {
        self.steps.contains(id)
    }

    /// Whether a node is down, unresponsive or not a member, so that its locks are released without contacting it.
    fn is_gone(&self, node: NodeId, cx: &Context<'_>) -> bool {
        let now = cx.now.instant;
        let is_unresponsive = self.unresponsive.get(&node).is_some_and(|since| {
            let heard = cx.peers.evidence(node, now).and_then(|it| it.last_spoke);
            now < *since + UNRESPONSIVE_FOR && heard <= Some(*since)
        });
        (node != cx.id && is_unresponsive) || is_down(node, cx) || buggify!(HolderSuspected)
    }

    /// The number of lock waits, and the number of locks that this node has released.
    pub(super) const fn counts(&self) -> (u64, u64) {
        (self.waits, self.resolved)
    }

    pub(crate) fn recent_waits(&self) -> impl Iterator<Item = &Key> {
        self.recent_waits.iter()
    }

    /// The locks that this node cannot release, in the order of their keys.
    pub(crate) fn stuck(&self, now: Instant) -> impl Iterator<Item = StuckLock> {
        let checks = self.by_key.values().map(|id| &self.checks[id]);
        checks
            .filter(move |it| it.progress == Progress::StepFailed && it.since + STUCK_AFTER <= now)
            .map(move |it| {
                let journal = it.lock.holder.journal;
                let key = it.key.clone();
                let age = now - it.since;
                StuckLock { key, holder: journal.node, journal: journal.key(), age }
            })
    }
}

fn activity_of(node: NodeId, cx: &Context<'_>) -> Activity {
    let now = cx.now.instant;
    let heard = cx.peers.evidence(node, now).and_then(|it| it.last_spoke);
    // A large record holds up the messages behind it.
    let silence = if cx.is_busy(node) { cx.requests.timeout } else { cx.requests.timeout / 4 };
    let has_sent = heard.is_some_and(|at| now < at + silence);
    if node == cx.id || (has_sent && !is_down(node, cx)) {
        Activity::Sending
    } else {
        Activity::Quiet
    }
}

fn attempt_duration(node: NodeId, cx: &Context<'_>) -> Duration {
    verdict::attempt_duration(usual_rtt(node, cx), cx.requests.timeout)
}

fn is_same_transaction(one: LockHolder, other: LockHolder) -> bool {
    (one.journal.node, one.age) == (other.journal.node, other.age)
}

/// Whether a peer is marked down, or is not a member.
fn is_down(node: NodeId, cx: &Context<'_>) -> bool {
    node != cx.id && (cx.is_marked_down(node) || cx.peers.state(node).is_none())
}

impl Check {
    /// Whether a large root has reached this replica since the check began. That is almost certainly the unlock of a busy holder, and
    /// reading the key would move the root only to confirm it. If the lock is still there, the next check resolves it as usual.
    fn has_large_unlock(&self, cx: &Context<'_>) -> bool {
        !self.had_large_root
            && cx.is_busy(self.lock.holder.journal.node)
            && cx.stored_large_root(&self.key).is_some()
    }

    fn ask_holder(&self, id: u64, cx: &mut Context<'_>) {
        let node = self.lock.holder.journal.node;
        let body = PeerRequest::CheckLock {
            key: self.key.clone(),
            lock: Box::new(self.lock),
            older_waits: self.oldest == Oldest::Waiter,
        };
        let within = TAKEOVER_PATIENCE + 2 * usual_rtt(node, cx);
        cx.call_within(within, node, body, TransactionsCall::LockCheck { id });
    }

    /// Waits until the holder is asked next.
    fn pause(&mut self, id: u64, cx: &mut Context<'_>) {
        cx.replace_timer(&mut self.timer, self.ask_at, TransactionsTimer::LockCheck(id));
    }

    fn read(&mut self, id: u64, steps: &mut Steps<Purpose>, cx: &mut Context<'_>) {
        self.read_sent = Some(cx.now.instant);
        steps.send(self.key.clone(), Step::Read, Purpose::Check(id), cx);
    }

    fn retry(&mut self, id: u64, cx: &mut Context<'_>) {
        self.progress = Progress::StepFailed;
        self.pause(id, cx);
    }

    fn stop_timer(&mut self, id: u64, cx: &mut Context<'_>) {
        if let Some(at) = self.timer.take() {
            cx.clear_timer(at, TransactionsTimer::LockCheck(id));
        }
    }

    fn close(&self) -> (Key, Step) {
        (self.lock.holder.journal.key(), Step::Close { key: self.key.clone(), lock: self.lock })
    }
}

#[cfg(test)]
mod tests {
    use quorate_record::internal::JournalId;

    use super::*;
    use crate::{
        Refusal, RequestFailure,
        request::steps::without_majority,
        testing::{Surroundings, id, key, version},
    };

    #[test]
    fn the_rounds_of_a_locked_key_resume_if_its_owners_cannot_be_reached() {
        for (reason, resumes) in [(None, true), (Some(Refusal::Overloaded), false)] {
            let mut node = Surroundings::new(3);
            let mut resolver = Resolver::default();
            let cx = &mut node.context();
            let journal = JournalId { node: id("n2"), number: 0 };
            let holder = LockHolder { age: Timestamp::ZERO, journal, attempt: 1 };
            let lock = Lock { version: version(1), holder };
            resolver.watch(key("cat"), lock, false, cx);
            resolver.key_changed(&key("cat"), cx);
            let Some(Event::Step(read)) = resolver.poll_event() else { panic!("no read") };
            let failure = RequestFailure::new(without_majority(cx), reason, false);
            resolver.step_ended(read.header.request, Err(failure), cx);
            assert_eq!(matches!(resolver.poll_event(), Some(Event::Unlocked { .. })), resumes);
            assert_eq!(resolver.lock_of(&key("cat")), Some(lock));
        }
    }

    #[test]
    fn an_unreachable_journal_is_reported_for_all_locks_that_share_a_read_of_it() {
        const LOCKS: usize = 12;
        let mut node = Surroundings::new(3);
        let mut resolver = Resolver::default();
        let journal = JournalId { node: id("n2"), number: 0 };
        let holder = LockHolder { age: Timestamp::ZERO, journal, attempt: 1 };
        for key in (0..LOCKS).map(|it| key(&it.to_string())) {
            let cx = &mut node.context();
            resolver.watch(key.clone(), Lock { version: version(1), holder }, false, cx);
            resolver.decide(resolver.by_key[&key], Holder::Gone, cx);
        }
        node.pass(2 * TAKEOVER_PATIENCE);
        let cx = &mut node.context();
        let mut reported = 0;
        while let Some(event) = resolver.poll_event() {
            reported += usize::from(matches!(event, Event::JournalUnreachable { .. }));
            if let Event::Step(close) = event {
                let failure = RequestFailure::new(without_majority(cx), None, false);
                resolver.step_ended(close.header.request, Err(failure), cx);
            }
        }
        assert_eq!(reported, LOCKS);
    }

    #[test]
    fn a_large_root_ends_the_check_of_a_busy_holder_without_a_read_unless_it_was_there_before() {
        for (earlier_mib, ends) in [(0, true), (32, false)] {
            let mut node = Surroundings::new(3);
            let stored = node.enable_index();
            node.announce_busy("n2");
            let journal = JournalId { node: id("n2"), number: 0 };
            let holder = LockHolder { age: Timestamp::ZERO, journal, attempt: 1 };
            let mut resolver = Resolver::default();
            let cx = &mut node.context();
            stored.set_mib(earlier_mib);
            resolver.watch(key("queue"), Lock { version: version(1), holder }, false, cx);
            stored.set_mib(32);
            resolver.key_changed(&key("queue"), cx);
            assert_eq!(matches!(resolver.poll_event().unwrap(), Event::Unlocked { .. }), ends);
            assert!(resolver.poll_event().is_none());
        }
    }
}
