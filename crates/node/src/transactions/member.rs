//! A transaction of one of this node's clients, from its admission to its reply.

use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use quorate_planted::planted;
use quorate_quorum::{Outcome, PutError, Quorum};
use quorate_record::{Key, Timestamp};

use super::{program::placeholder_key, runner::reservation_bytes};
use crate::{
    ItemError, MAX_TRANSACTION_BYTES, Refusal, Rejection, Reply, RequestFailure,
    api::{delegation::Body, step::StepFailure, tree_keys::TREE_PREFIX},
    context::{Context, memory::Share, waiters::TransactionsTimer},
    request::{
        Action, KeyRequest, TimeoutScale,
        header::Mode,
        participants::{majorities, sees_majority},
        program::Program,
        timeout::take_commit_time,
    },
    timing::MAX_REQUEST_DURATION,
    transactions::program::KeyUse,
};

/// After this many runs that find new keys, `TIME` stops advancing, because the script may derive the keys from it. With a lower
/// limit, the time could go backward between ordinary scripts that write the same key.
const DISCOVERIES_UNTIL_TIME_STOPS: u32 = 3;

/// A commit of more than this size needs a quarter of its timeout.
const MAX_QUICK_COMMIT_BYTES: usize = 4 << 20;
/// Reading more keys than this needs a quarter of their default timeout.
const MAX_QUICK_READ_KEYS: usize = 256;

/// A transaction whose client waits for the reply.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) program: Arc<Program>,
    /// The keys that it has declared, or has used in a run.
    pub(super) keys: BTreeMap<Key, KeyUse>,
    /// Orders the transactions of the cluster by their arrival. It is unique on this node.
    pub(super) age: Timestamp,
    pub(super) arrived: Instant,
    pub(super) timeout: Duration,
    pub(super) deadline: Instant,
    scale: TimeoutScale,
    pub(super) place: Place,
    /// The keys that it locks even if it only reads them, because they change too often.
    pub(super) contended: BTreeSet<Key>,
    /// The number of passes in which its attempt without a journal has found changes.
    pub(super) passes_with_changes: u32,
    /// Whether it needs an attempt of its own, because a shared one has read too much.
    pub(super) runs_alone: bool,
    /// Whether it waits for flushes to shrink its keys: until the next review, or until they are paged out.
    pub(super) is_paused: bool,
    /// The pages that its earlier attempts have found to be deleted.
    pub(super) deleted_pages: Vec<quorate_tree::PageAddress>,
    /// The last failure of a step that it needs.
    pub(super) failure: Option<StepFailure>,
    /// Whether a step of one of its attempts has met a concurrent lock or write.
    pub(super) has_conflict: bool,
    /// Whether its client has given up during its commit. It does not run again if that is aborted.
    pub(super) is_abandoned: bool,
    /// How often it has been sent to a delegate.
    pub(super) delegations: u8,
    /// The number of its runs that have found new keys.
    discoveries: u32,
    read_copies: OnceCell<usize>,
}

#[derive(Debug)]
pub(super) enum Place {
    Waiting,
    /// It only reads, and waits for memory.
    Queued,
    /// It reads its keys as a snapshot, with the steps from this id on.
    Reading {
        first_step: u64,
    },
    /// Its attempt is locking or reading.
    Running {
        attempt: u64,
    },
    /// Another node runs it, as the delegation with this id.
    Delegated {
        id: u64,
    },
    /// It has run, and this is its reply if the commit succeeds.
    Committing {
        reply: Reply,
        has_written: bool,
    },
    Committed(Reply),
}

impl Member {
    pub(super) fn new(
        program: Program,
        age: Timestamp,
        timeout: Duration,
        scale: TimeoutScale,
        now: Instant,
    ) -> Self {
        Self {
            keys: program.keys(),
            scale,
            program: Arc::new(program),
            age,
            arrived: now,
            timeout,
            deadline: now + timeout,
            place: Place::Waiting,
            contended: BTreeSet::new(),
            passes_with_changes: 0,
            runs_alone: false,
            is_paused: false,
            deleted_pages: Vec::new(),
            failure: None,
            has_conflict: false,
            is_abandoned: false,
            delegations: 0,
            discoveries: 0,
            read_copies: OnceCell::new(),
        }
    }

    pub(super) fn needs_locks(&self) -> bool {
        self.keys.values().any(|it| it.writes)
    }

    /// The memory that it needs for each byte that it reads. Computing that visits all commands, and each step asks for it.
    pub(super) fn read_copies(&self) -> usize {
        *self.read_copies.get_or_init(|| self.program.read_copies())
    }

    /// The most that it may keep in memory.
    pub(super) fn max_read_bytes(&self, cx: &Context<'_>) -> usize {
        match self.program.redis() {
            Some(_) => cx.transaction_limits().read_bytes(),
            None => crate::MAX_TRANSACTION_READ_BYTES,
        }
    }

    /// Counts its rejection, if this reply is one for its size.
    pub(super) fn note_if_oversized(&self, reply: &Reply, cx: &mut Context<'_>) {
        if let (Reply::Redis(reply), Some(operation)) = (reply, self.program.redis())
            && reply.completion.exceeds_transaction_limits()
        {
            cx.note_oversized(operation, false);
        }
    }

    /// The expected size of its writes, up to the whole write budget. A larger transaction thus waits until it is the only one.
    pub(super) fn write_bytes(&self) -> usize {
        self.program.write_bytes().min(MAX_TRANSACTION_BYTES)
    }

    /// Notes the size of its writes in a run that had no room to commit.
    pub(super) fn expect_writes(&mut self, bytes: usize) {
        Arc::make_mut(&mut self.program).run_bytes = bytes;
    }

    /// Continues with only its marker, if it has one and this is another key. Returns whether it does. An earlier copy may have
    /// succeeded, and a later one must not.
    pub(super) fn continue_with_marker(&mut self, key: &Key, error: ItemError) -> bool {
        let Some(index) = self.program.marked_item(key) else { return false };
        Arc::make_mut(&mut self.program).failed_item = Some((index, error));
        self.keys = self.program.keys();
        true
    }

    /// Notes a run that has found new keys, and the results of `TIME` in it.
    pub(super) fn note_discovery(&mut self, times_us: &[u64]) {
        self.discoveries += 1;
        if self.discoveries >= DISCOVERIES_UNTIL_TIME_STOPS && !times_us.is_empty() {
            Arc::make_mut(&mut self.program).fixed_times_us = times_us.to_vec();
        }
    }

    /// Extends a default timeout for keys or values that were not known when it started.
    pub(super) fn extend_timeout(
        &mut self,
        request: u64,
        needed: TimeoutScale,
        cx: &mut Context<'_>,
    ) {
        if needed <= self.scale {
            return;
        }
        let added = self.scale.raise(needed, cx.requests.timeout);
        self.add_time(request, added, cx);
    }

    /// Extends the timeout toward the deadline of its Redis command. Returns whether that has added time.
    pub(super) fn use_commit_time(&mut self, request: u64, cx: &mut Context<'_>) -> bool {
        if self.program.commit_time.is_zero() || self.is_abandoned {
            return false;
        }
        let commit_time = &mut Arc::make_mut(&mut self.program).commit_time;
        let added = take_commit_time(commit_time, Duration::ZERO, cx.requests);
        // The timeout of its steps must not grow with each extension.
        let timeout = self.timeout.max(added);
        self.add_time(request, added, cx);
        self.timeout = timeout;
        true
    }

    /// Truncates a batch of [pipelined reads](Program::pipelined_reads) before the first command that uses a selected key.
    pub(super) fn cut_reads(&mut self, is_selected: impl Fn(&Key) -> bool) {
        let rest =
            self.program.pipelined_reads().expect("it is such a batch").before_key(is_selected);
        Arc::make_mut(&mut self.program).body = Body::Redis(rest.into());
        self.keys = self.program.keys();
    }

    /// Keeps a Redis transaction from timing out before the run of its attempt has ended, within the deadline of its command. Half a
    /// timeout stays reserved for learning the outcome of the commit.
    pub(super) fn outlast_run(&mut self, request: u64, cx: &mut Context<'_>) {
        let timeout = cx.requests.timeout;
        let wanted = (cx.now.instant + timeout).saturating_duration_since(self.deadline);
        let added = wanted.min(self.program.commit_time.saturating_sub(timeout / 2));
        if !added.is_zero() {
            Arc::make_mut(&mut self.program).commit_time -= added;
            self.add_time(request, added, cx);
        }
    }

    fn add_time(&mut self, request: u64, added: Duration, cx: &mut Context<'_>) {
        cx.clear_timer(self.deadline, TransactionsTimer::Transaction(request));
        self.timeout += added;
        self.deadline += added;
        cx.set_timer(self.deadline, TransactionsTimer::Transaction(request));
    }

    /// Starts a default timeout again if half of it is used, because the transaction has made progress. Load decides how long
    /// thousands of steps take, and a retry would only add to it.
    pub(super) fn renew_timeout(&mut self, request: u64, cx: &mut Context<'_>) {
        let now = cx.now.instant;
        let timeout = self.scale.timeout(cx.requests.timeout);
        if self.scale != TimeoutScale::FIXED && self.deadline < now + timeout / 2 {
            cx.clear_timer(self.deadline, TransactionsTimer::Transaction(request));
            let latest = self.arrived + MAX_REQUEST_DURATION;
            self.deadline = (now + timeout).min(latest).max(self.deadline);
            cx.set_timer(self.deadline, TransactionsTimer::Transaction(request));
        }
    }

    /// Whether a commit of this size may start. One that times out would have an unknown outcome.
    pub(super) fn has_time_to_commit(
        &self,
        bytes: usize,
        default_timeout: Duration,
        now: Instant,
    ) -> bool {
        let needed =
            || self.timeout.min(TimeoutScale::for_bytes(bytes).timeout(default_timeout)) / 4;
        bytes <= MAX_QUICK_COMMIT_BYTES || now + needed() <= self.deadline
    }

    /// Whether its reads may start after a wait. Under overload, a queue would otherwise start each reader just before its deadline, and
    /// none would finish.
    pub(super) fn has_time_to_read(&self, default_timeout: Duration, now: Instant) -> bool {
        let keys = self.keys.len();
        let needed = TimeoutScale::for_keys(keys).timeout(default_timeout) / 4;
        keys <= MAX_QUICK_READ_KEYS || now + needed.min(self.timeout / 2) <= self.deadline
    }

    /// Notes the keys that a run has used, and whether it has written each. Returns whether it has used a new key, or
    /// written one that it had only read.
    pub(super) fn note_used(&mut self, used: &[(Key, bool)], max_keys: usize) -> bool {
        let new_keys = used.iter().filter(|(key, _)| !self.keys.contains_key(key)).count();
        // Some keys were used only by runs that were discarded.
        if self.keys.len() + new_keys > max_keys {
            self.keys = self.program.keys();
        }
        let mut has_new_write = false;
        for (key, writes) in used {
            planted!(
                FoundKeyNotRead,
                if !writes && !self.keys.contains_key(key) {
                    continue;
                }
            );
            let usage = self.keys.entry(key.clone()).or_default();
            has_new_write |= *writes && !usage.writes;
            usage.writes |= writes;
            // A rename changes a part of a home.
            usage.reads_value |= key.as_bytes().starts_with(TREE_PREFIX);
        }
        has_new_write || new_keys > 0
    }

    /// The request with which it starts again, in the time that it has left.
    pub(super) fn into_request(self, cx: &Context<'_>) -> KeyRequest {
        let key = self.keys.into_keys().next().unwrap_or_else(placeholder_key);
        let program = Arc::unwrap_or_clone(self.program);
        let time_left = self.deadline.saturating_duration_since(cx.now.instant);
        KeyRequest::new(
            key,
            Action::Transaction(Box::new(program)),
            majorities(cx),
            Mode::Atomic,
            time_left,
            self.scale,
        )
    }

    /// The reply at the deadline.
    pub(super) fn into_late_reply(self, is_overloaded: bool, cx: &Context<'_>) -> Reply {
        // With enough replicas and no other cause, it has either met a conflict or had too much work.
        let is_delayed =
            matches!(self.place, Place::Waiting | Place::Running { .. } | Place::Delegated { .. })
                && self.failure.as_ref().is_none_or(RequestFailure::is_contended)
                && self.keys.keys().all(|key| sees_majority(key, cx));
        // A small transaction has a reserve, so it waits for the keys of a large one, and not for its memory.
        let lacks_memory =
            !cx.memory.has_room(Share::Attempts, reservation_bytes(self.keys.len(), cx));
        let mut outcome = match self.place {
            Place::Committed(reply) => return reply,
            Place::Queued => return Rejection::NoMemory.into(),
            Place::Waiting if self.failure.is_none() && lacks_memory => {
                return Rejection::NoMemory.into();
            }
            Place::Waiting if self.failure.is_none() && is_overloaded => {
                return Refusal::Overloaded.into();
            }
            Place::Committing { has_written: true, .. } => Outcome::Indeterminate,
            _ => Outcome::Rejected,
        };
        planted!(LateCommitRejected, outcome = Outcome::Rejected);
        let needed = Quorum::majority(cx.ring.owners());
        let error =
            PutError::TimedOut { needed, acked: if is_delayed { needed } else { 0 }, outcome };
        let reason = self.failure.and_then(|it| it.reason);
        failure_reply(RequestFailure::new(error, reason, is_delayed && self.has_conflict), outcome)
    }
}

/// The reply for a failed transaction. `outcome` replaces that of the failed step.
pub(super) fn failure_reply(mut failure: StepFailure, outcome: Outcome) -> Reply {
    failure.error = failure.error.with_outcome(outcome);
    Reply::WriteFailed { failure, version: None, is_conditional: true }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{MS, Surroundings, key};

    #[test]
    fn only_a_large_commit_needs_a_part_of_its_timeout() {
        let start = Surroundings::new(1).now.instant;
        let program = Program::new(Body::Items(Vec::new()));
        let member = Member::new(program, Timestamp::ZERO, MS * 60_000, TimeoutScale::FIXED, start);
        let may_commit = [(1, 59_999), (8, 58_000), (8, 58_001)]
            .map(|(mib, ms)| member.has_time_to_commit(mib << 20, MS * 800, start + MS * ms));
        assert_eq!(may_commit, [true, true, false]);
    }

    #[test]
    fn a_reader_of_many_keys_does_not_start_just_before_its_deadline() {
        let start = Surroundings::new(1).now.instant;
        for (keys, timeout_ms, waited_ms, expected) in [
            (256, 800, 799, true),
            (10_240, 8_000, 6_000, true),
            (10_240, 8_000, 6_001, false),
            (10_240, 1_000, 500, true),
            (10_240, 1_000, 501, false),
        ] {
            let program = Program::new(Body::Items(Vec::new()));
            let mut member =
                Member::new(program, Timestamp::ZERO, MS * timeout_ms, TimeoutScale::FIXED, start);
            member.keys.extend((0..keys).map(|it| (key(&format!("k{it}")), KeyUse::default())));
            assert_eq!(member.has_time_to_read(MS * 800, start + MS * waited_ms), expected);
        }
    }
}
