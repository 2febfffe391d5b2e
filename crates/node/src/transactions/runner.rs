//! Runs the transactions of this node's clients, in attempts that several of them share.

mod attempt;
mod commit;
mod conflicts;
mod delegation;
mod large;
mod memory;
mod remote;
mod run;
mod snapshot;
mod stuck_locks;

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use quorate_planted::{buggify, planted};
use quorate_quorum::Outcome;
use quorate_record::{Key, NodeId, Timestamp, internal::Lock};
use quorate_redis::Completion;

use self::{
    attempt::Running, commit::Finishing, delegation::Delegated, remote::Remote, snapshot::Snapshot,
};
pub(super) use self::{memory::reservation_bytes, snapshot::never_written};
use super::{
    StepReads,
    contended_keys::ContendedKeys,
    journals::{Choice, Journals},
    member::{Member, Place, failure_reply},
    resolver::Resolver,
    waiting::{Room, Waiting, counted_bytes, is_large, is_wide, room_beside},
    written_keys::WrittenKeys,
};
use crate::{
    RedisReply, Rejection, Reply, RequestFailure, TransactionCounters,
    api::{
        memory::Sender,
        step::{Step, StepOutcome},
    },
    context::{Context, ids::IdMap, memory::Share, waiters::TransactionsTimer},
    request::{
        TimeoutScale,
        header::ClientOperation,
        program::Program,
        report::{Report, Reports},
        steps::{OpenStep, Steps, without_majority},
    },
    rounds::forwarder::Preference,
    timing::TAKEOVER_CHECK_INTERVAL,
};

/// The number of attempts with locks that run at once. Further transactions wait, and then share an attempt.
const MAX_ATTEMPTS: usize = 16;
/// The scripts of one token leave some attempts to others.
const MAX_SCRIPT_ATTEMPTS: usize = MAX_ATTEMPTS * 3 / 4;
/// The interval at which [`Runner::review`] runs while there is anything to review.
const REVIEW_INTERVAL: Duration = Duration::from_millis(50);

/// The transactions of this node's clients.
#[derive(Debug, Default)]
pub(crate) struct Runner {
    /// By the id of the request.
    members: IdMap<Member>,
    waiting: Waiting,
    /// By the id of their first step.
    snapshots: BTreeMap<u64, Snapshot>,
    /// The reads of snapshots that have not started.
    reads: Vec<StepReads>,
    /// The attempts that are locking or reading.
    running: IdMap<Running>,
    /// The ids of the running attempts that have a journal, by journal number.
    locking: BTreeMap<u16, u64>,
    /// The attempts that are committing or unlocking.
    finishing: BTreeMap<u64, Finishing>,
    journals: Journals,
    contended: ContendedKeys,
    written_keys: WrittenKeys,
    /// The peer that gets the transactions of contended keys, as of the last review.
    delegate: Option<NodeId>,
    /// The members that are at a delegate, by the id of their delegation. Those ids count from `seed`.
    delegated: BTreeMap<u64, Delegated>,
    seed: u64,
    /// The members that peers have delegated to this node, by the id of the request.
    remote: BTreeMap<u64, Remote>,
    steps: Steps<Purpose>,
    last_age: Timestamp,
    review_at: Option<Instant>,
    counters: TransactionCounters,
    reports: Reports,
}

/// What a step is for.
#[derive(Clone, Copy, Debug)]
enum Purpose {
    /// It locks, reads or yields a key of the attempt with this id.
    Prepare(u64),
    /// It commits the attempt with this id, or unlocks one of its keys.
    Finish(u64),
    /// It takes the journal with this number, or finishes a write that was found there.
    Take(u16),
    /// It reads who has the lock for which the attempt with this id waits.
    Inspect(u64),
    /// It recovers the outcome of the delegation with this id.
    Recover(u64),
    /// Nothing waits for it, and a sweep does its work if it fails.
    Cleanup,
}

impl Runner {
    pub(super) fn new(seed: u64) -> Self {
        Self { seed, ..Self::default() }
    }

    /// Starts a transaction that was admitted.
    pub(crate) fn start(
        &mut self,
        request: u64,
        program: Program,
        timeout: Duration,
        scale: TimeoutScale,
        cx: &mut Context<'_>,
    ) {
        let member = self.add_member(request, program, timeout, scale, cx);
        if member.needs_locks() {
            let age = member.age;
            self.wait(request, cx);
            self.start_attempt(age, cx);
        } else {
            self.start_reader(request, cx);
        }
    }

    fn add_member(
        &mut self,
        request: u64,
        program: Program,
        timeout: Duration,
        scale: TimeoutScale,
        cx: &mut Context<'_>,
    ) -> &mut Member {
        let age = self.last_age.next().max(Timestamp::from_wall_ms(cx.clock().agreed_ms(cx.now)));
        self.last_age = age;
        let mut member = Member::new(program, age, timeout, scale, cx.now.instant);
        self.written_keys.predict(&member.program, &mut member.keys);
        if member
            .program
            .redis()
            .is_some_and(|it| cx.memory.transactions.counts_replaced_values(it))
        {
            member.keys.values_mut().for_each(|it| it.reads_value = true);
        }
        cx.set_timer(member.deadline, TransactionsTimer::Transaction(request));
        member.place = Place::Queued;
        self.members.entry(request).insert_entry(member).into_mut()
    }

    /// Extends the default timeout of a transaction, and that of its attempt's further steps.
    fn extend_timeout(&mut self, request: u64, needed: TimeoutScale, cx: &mut Context<'_>) {
        let Some(member) = self.members.get_mut(&request) else { return };
        member.extend_timeout(request, needed, cx);
        if let Place::Running { attempt } = member.place
            && let Some(running) = self.running.get_mut(&attempt)
        {
            running.timeout = running.timeout.max(member.timeout);
        }
    }

    /// Adds a transaction to the queue, at the place of its age, or sends it to the delegate.
    fn wait(&mut self, request: u64, cx: &mut Context<'_>) {
        if let Some(member) = self.members.get_mut(&request) {
            member.place = Place::Waiting;
            if member.is_abandoned {
                return self.end(request, Rejection::Cancelled.into(), cx);
            }
            let mut releases_memory = true;
            planted!(ReservationKept, releases_memory = false);
            if releases_memory {
                cx.memory.release((Share::Readers, request));
            }
            self.waiting.insert(request, member);
            self.try_to_delegate(request, cx);
            self.schedule_review(cx);
        }
    }

    /// Starts an attempt if one is possible, after keys or a journal have become free.
    fn dispatch(&mut self, cx: &mut Context<'_>) {
        self.waiting.first_token = self.waiting.overtaking_token(&self.members);
        if self.waiting.first_token.is_some() {
            self.search_whole_queue(cx);
        }
        self.search_whole_queue(cx);
    }

    fn search_whole_queue(&mut self, cx: &mut Context<'_>) {
        let running = self.locking.values().map(|id| &self.running[id].keys);
        let running = running.filter(|keys| !is_large(keys.len())).flat_map(BTreeMap::keys);
        let committing =
            self.finishing.values().filter(|it| !it.is_large).flat_map(|it| it.busy_keys().keys());
        self.waiting.reset(running.chain(committing));
        self.start_attempt(Timestamp::ZERO, cx);
    }

    /// Starts an attempt for waiting transactions from the age `from` on.
    fn start_attempt(&mut self, from: Timestamp, cx: &mut Context<'_>) {
        let running = self.locking.values().map(|id| &self.running[id].keys);
        let running: Vec<_> = running.filter(|keys| is_large(keys.len())).collect();
        let committing: Vec<_> = self.finishing.values().filter(|it| it.is_large).collect();
        let is_in_large_attempt = |key: &Key| {
            running.iter().any(|keys| keys.contains_key(key))
                || committing.iter().any(|it| it.busy_keys().contains_key(key))
        };
        let max_keys = memory::max_keys_in_reserve(cx);
        let room =
            Room { bytes: room_beside(self.open_bytes()), keys: max_keys.unwrap_or(usize::MAX) };
        let may_start_script = |token| {
            let tokens = self.locking.values().map(|id| self.running[id].script_token);
            tokens.filter(|it| *it == Some(token)).count() < MAX_SCRIPT_ATTEMPTS
        };
        let wide_room = |token| {
            let locking = self.locking.values().flat_map(|id| &self.running[id].requests);
            let open = locking.chain(self.finishing.values().flat_map(|it| &it.requests));
            let own = open
                .filter(|it| Sender::of(**it).token() == token)
                .filter_map(|it| self.members.get(it));
            let open_keys = own.map(|it| it.keys.len()).filter(|it| is_wide(*it)).sum();
            memory::max_wide_keys(cx).saturating_sub(open_keys)
        };
        let requests = self.waiting.next_attempt(
            from,
            room,
            &self.members,
            is_in_large_attempt,
            may_start_script,
            wide_room,
        );
        if requests.is_empty()
            || self.locking.len() + self.awaited().count() >= MAX_ATTEMPTS
            || (max_keys.is_none() && !self.has_memory_for(&requests, cx))
        {
            return;
        }
        match self.journals.choose(cx) {
            Choice::Ready { number, attempt } => {
                requests.iter().for_each(|it| self.waiting.remove(*it, &self.members[it]));
                self.begin(requests, Some((number, attempt)), cx);
                if self.waiting.has_skipped {
                    self.dispatch(cx);
                }
            }
            Choice::Take { number, key } => {
                self.steps.send(key, Step::Take, Purpose::Take(number), cx)
            }
            Choice::Wait => {}
            Choice::Unavailable => {
                let failure = RequestFailure::new(without_majority(cx), None, false);
                for request in self.waiting.requests().collect::<Vec<_>>() {
                    self.end(request, failure_reply(failure.clone(), Outcome::Rejected), cx);
                }
            }
        }
    }

    /// The finishing attempts that count toward the limits. One whose clients have timed out may be unable to finish.
    fn awaited(&self) -> impl Iterator<Item = &Finishing> {
        self.finishing
            .values()
            .filter(|it| it.requests.iter().any(|it| self.members.contains_key(it)))
    }

    fn open_bytes(&self) -> usize {
        let locking = self.locking.values().map(|id| self.running[id].write_bytes);
        locking.chain(self.awaited().map(|it| it.write_bytes)).map(counted_bytes).sum()
    }

    /// Replies to a transaction, unless it has timed out. The caller removes it from its attempt.
    fn end(&mut self, request: u64, reply: Reply, cx: &mut Context<'_>) {
        if let Some(member) = self.remove(request, cx) {
            self.reply_to_member(request, &member, reply, cx);
        }
    }

    /// Replies to a transaction that was removed, and counts a rejection for its size.
    fn reply_to_member(
        &mut self,
        request: u64,
        member: &Member,
        reply: Reply,
        cx: &mut Context<'_>,
    ) {
        // The sender of a delegated transaction counts it.
        if !self.remote.contains_key(&request) {
            member.note_if_oversized(&reply, cx);
        }
        self.reply(request, reply, cx);
    }

    fn remove(&mut self, request: u64, cx: &mut Context<'_>) -> Option<Member> {
        let mut member = self.members.remove(&request)?;
        if let Place::Delegated { id } = member.place {
            member.place = self.forget_delegation(id, cx);
        }
        cx.clear_timer(member.deadline, TransactionsTimer::Transaction(request));
        self.waiting.remove(request, &member);
        if matches!(member.place, Place::Queued | Place::Reading { .. } | Place::Running { .. }) {
            cx.memory.release((Share::Readers, request));
        }
        Some(member)
    }

    /// Counts and sends a reply. The latency is not reported to the limiter, because waiting for a lock is not load.
    fn reply(&mut self, request: u64, reply: Reply, cx: &mut Context<'_>) {
        if let Some(remote) = self.remote.remove(&request) {
            return remote.reply(&reply, cx);
        }
        let result = if let Reply::Replayed(first) = &reply { &**first } else { &reply };
        *match result {
            Reply::Committed(_)
            | Reply::Redis(RedisReply { completion: Completion::Applied(_), .. }) => {
                &mut self.counters.committed
            }
            Reply::ItemFailed { .. } | Reply::Redis(_) => &mut self.counters.item_failed,
            _ => &mut self.counters.failed,
        } += 1;
        self.reports.reply(request, reply, cx);
    }

    /// Replies to a transaction at its deadline. Its attempt continues without it, unless that has already run it.
    pub(super) fn timed_out(&mut self, request: u64, resolver: &Resolver, cx: &mut Context<'_>) {
        if self.waits_for_late_commit(request, cx)
            || self.waits_for_large_work(request, resolver, cx)
        {
            return;
        }
        self.end_late(request, resolver, cx);
    }

    /// Replies to a transaction that gets no more time.
    fn end_late(&mut self, request: u64, resolver: &Resolver, cx: &mut Context<'_>) {
        let Some(mut member) = self.remove(request, cx) else { return };
        if let Place::Running { attempt } = member.place {
            member.has_conflict |= self.is_blocked(attempt, &member, resolver, cx);
        }
        self.leave_place(&member.place, cx);
        let is_overloaded = self.waiting.is_backlogged()
            || self.locking.len() + self.awaited().count() >= MAX_SCRIPT_ATTEMPTS;
        self.reply(request, member.into_late_reply(is_overloaded, cx), cx);
    }

    /// Extends the default timeout of a Redis transaction whose outcome would otherwise be unknown, and returns whether it has time
    /// left. Its connection cannot retry it, and a worker would lose the job that it has popped (`docs/design/redis.md`).
    fn waits_for_late_commit(&mut self, request: u64, cx: &mut Context<'_>) -> bool {
        let Some(member) = self.members.get_mut(&request) else { return false };
        let is_committing = match member.place {
            Place::Committing { has_written, .. } => has_written,
            Place::Delegated { id } => self.delegated[&id].may_commit(),
            _ => false,
        };
        is_committing && member.use_commit_time(request, cx)
    }

    /// Ends a transaction whose client has given up, unless it may be committing.
    pub(crate) fn abandon(&mut self, request: u64, cx: &mut Context<'_>) {
        let Some(member) = self.members.get_mut(&request) else { return };
        member.is_abandoned = true;
        match member.place {
            Place::Committing { .. } | Place::Committed(_) => return,
            Place::Delegated { id } if self.delegated[&id].may_commit() => return,
            Place::Delegated { id } => self.withdraw(id, cx),
            Place::Waiting | Place::Queued | Place::Reading { .. } | Place::Running { .. } => {}
        }
        let member = self.remove(request, cx).expect("it is open");
        self.leave_place(&member.place, cx);
        self.reply(request, Rejection::Cancelled.into(), cx);
    }

    /// Ends the reads of a transaction that was removed.
    fn leave_place(&mut self, place: &Place, cx: &mut Context<'_>) {
        match *place {
            Place::Running { attempt } => self.members_left(attempt, cx),
            Place::Reading { first_step } => drop(self.snapshots.remove(&first_step)),
            _ => {}
        }
    }

    pub(super) fn step_ended(&mut self, id: u64, outcome: StepOutcome, cx: &mut Context<'_>) {
        let Some(step) = self.steps.end(id) else { return };
        match step.purpose {
            Purpose::Prepare(attempt) => self.prepare_step_ended(attempt, step, outcome, cx),
            Purpose::Finish(attempt) => self.finish_step_ended(attempt, step, outcome, cx),
            Purpose::Take(number) => self.take_step_ended(number, step, outcome, cx),
            Purpose::Inspect(attempt) => self.inspection_ended(attempt, &step.key, outcome, cx),
            Purpose::Recover(id) => self.recovery_step_ended(id, step, outcome, cx),
            Purpose::Cleanup => {}
        }
    }

    /// Sends a step of an attempt.
    fn send(
        &mut self,
        timeout: Duration,
        key: Key,
        step: Step,
        purpose: Purpose,
        cx: &mut Context<'_>,
    ) {
        self.steps.send_within(timeout, key, step, purpose, cx);
        if buggify!(StepIsLate) {
            self.steps.delay_last(Purpose::Cleanup, cx);
        }
    }

    /// Repeats a step that has failed. A node that has left the cluster leaves its work to the members.
    fn repeat(&mut self, step: OpenStep<Purpose>, cx: &mut Context<'_>) {
        if cx.epoch.is_member || !self.members.is_empty() {
            self.steps.repeat(step, cx);
        }
    }

    pub(super) fn repeat_step(&mut self, id: u64, cx: &Context<'_>) {
        self.steps.start(id, cx);
    }

    /// Returns whether the attempt that holds a lock is running. If an older attempt waits for the lock, the holder may yield it.
    pub(crate) fn check_lock(
        &mut self,
        key: &Key,
        lock: &Lock,
        older_waits: bool,
        cx: &mut Context<'_>,
    ) -> bool {
        planted!(
            YieldAfterPass,
            if older_waits {
                let unlock =
                    Step::Unlock { lock: lock.version, above: Timestamp::ZERO, write: None };
                self.steps.send(key.clone(), unlock, Purpose::Cleanup, cx);
            }
        );
        let id = self.locking.get(&lock.holder.journal.number).copied();
        let Some(id) = id.filter(|id| self.running[id].holder == Some(lock.holder)) else {
            return self.finishing.values().any(|it| it.holder == lock.holder);
        };
        if older_waits {
            self.demand(id, key, lock.version, cx);
        }
        true
    }

    fn schedule_review(&mut self, cx: &mut Context<'_>) {
        let interval =
            if self.delegated.is_empty() { REVIEW_INTERVAL } else { TAKEOVER_CHECK_INTERVAL };
        let at = cx.now.instant + interval;
        if self.review_at.is_none_or(|planned| at < planned) {
            cx.replace_timer(&mut self.review_at, at, TransactionsTimer::Attempts);
        }
    }

    /// Clears idle journals, and keeps keys and journals that do not respond from holding other transactions back.
    pub(crate) fn review(&mut self, preference: &Preference, cx: &mut Context<'_>) {
        if let Some(planned) = self.review_at.take() {
            self.discount_delay(cx.now.instant.saturating_duration_since(planned), cx.now.instant);
        }
        for (key, attempt) in self.journals.take_due(cx.now.instant) {
            self.steps.send(key, Step::Clear(attempt), Purpose::Cleanup, cx);
        }
        self.review_delegations(preference, cx);
        self.review_remote_members(preference, cx);
        self.reject_behind_commits(cx);
        for id in self.locking.values().copied().collect::<Vec<_>>() {
            self.review_long_run(id, cx);
            self.leave_stuck_keys(id, cx);
            self.look_for_competitor(id, cx);
        }
        for request in self.waiting.requests() {
            let member = self.members.get_mut(&request).expect("it is open");
            let is_paging_out = |key| member.keys.contains_key(key);
            member.is_paused = member.is_paused && cx.pages.paging_out.iter().any(is_paging_out);
        }
        self.dispatch(cx);
        let is_shared =
            !(self.contended.is_empty() && self.delegated.is_empty() && self.remote.is_empty());
        if is_shared
            || !self.waiting.is_empty()
            || !self.locking.is_empty()
            || self.journals.has_uncleared()
        {
            self.schedule_review(cx);
        }
    }

    pub(super) fn poll_step(&mut self) -> Option<Box<ClientOperation>> {
        self.steps.poll()
    }

    pub(super) fn poll_reads(&mut self) -> Option<StepReads> {
        self.reads.pop()
    }

    pub(crate) fn poll_report(&mut self) -> Option<Report> {
        self.reports.poll()
    }
}

/// Queries.
impl Runner {
    pub(super) fn has_step(&self, id: u64) -> bool {
        self.steps.contains(id)
    }

    pub(super) fn uses_journal(&self, key: &Key) -> bool {
        self.journals.is_in_use(key)
    }

    pub(super) const fn counters(&self) -> TransactionCounters {
        self.counters
    }

    /// When the oldest transaction arrived that a delegate may have committed. Only its journal then tells the outcome.
    pub(crate) fn oldest_delegation(&self) -> Option<Instant> {
        self.delegated.values().filter_map(Delegated::open_since).min()
    }

    /// The ids of the open requests, in no particular order.
    pub(crate) fn requests(&self) -> impl ExactSizeIterator<Item = u64> {
        self.members.keys().copied()
    }

    /// Checks that each transaction is in the place that it names, and that each running attempt has one.
    pub(crate) fn verify(&self) {
        let is_in_place = |(request, member): (&u64, &Member)| match member.place {
            Place::Waiting => self.waiting.requests().any(|it| it == *request),
            Place::Reading { first_step } => self.snapshots.contains_key(&first_step),
            Place::Delegated { id } => self.delegated.contains_key(&id),
            Place::Queued => true, // the ledger has its place
            Place::Running { attempt } => self.running[&attempt].requests.contains(request),
            Place::Committing { .. } | Place::Committed(_) => {
                self.finishing.values().any(|it| it.requests.contains(request))
            }
        };
        assert!(self.members.iter().all(is_in_place), "a transaction is not in its place");
        assert!(self.running.values().all(|it| !it.requests.is_empty()), "an attempt is empty");
    }
}
