//! Locks and reads the keys of an attempt.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use quorate_planted::planted;
use quorate_quorum::{
    Outcome, Quorum,
    internal::{Attempt, AttemptAction, AttemptEvent, Observation},
};
use quorate_record::{
    Key, Record, Timestamp, Version,
    internal::{JournalId, LockHolder},
};

use super::{
    Purpose, Runner,
    memory::{StepWindow, reservation_bytes},
    snapshot::never_written,
};
use crate::{
    ItemError, MAX_TRANSACTION_READ_BYTES, Refusal, Reply,
    api::{
        memory::Sender,
        peer::value_bytes,
        step::{Step, StepFailure, StepOutcome, StepReply, StepResult},
    },
    context::{Context, clock::UnixTime, ids::IdMap, memory::Share},
    request::{participants::sees_majority, steps::OpenStep},
    transactions::{
        member::{Member, Place, failure_reply},
        pass::Run,
        program::KeyUse,
        waiting::is_large,
    },
};

/// An attempt that is locking or reading.
#[derive(Debug)]
pub(super) struct Running {
    /// Its transactions, in the order in which they run.
    pub(super) requests: Vec<u64>,
    /// `None` if it only reads.
    pub(super) holder: Option<LockHolder>,
    /// The token whose scripts it runs, if it has any.
    pub(super) script_token: Option<u32>,
    /// The expected size of its writes.
    pub(super) write_bytes: usize,
    /// The keys that its transactions use.
    pub(super) keys: BTreeMap<Key, KeyUse>,
    pub(super) machine: Attempt<Key, Version, KeyState>,
    /// The values that were read last.
    pub(super) values: Arc<BTreeMap<Key, Record>>,
    read_bytes: usize,
    /// Bytes transferred for values that no command reads. They extend the timeout, but do not count toward the read limit.
    pub(super) unread_bytes: usize,
    /// The timestamp of the newest record that it has read.
    pub(super) greatest: Timestamp,
    pub(super) window: StepWindow,
    /// When its latest reads were sent. It takes effect at the start of a pass, so values that expire during the pass are alive.
    pub(super) read_time: Option<UnixTime>,
    pub(super) began: Instant,
    /// Whether it has an open read that [looks for a competitor](Runner::look_for_competitor).
    pub(super) is_inspecting: bool,
    /// When its transactions were passed to the driver, until their result arrives. A hang of the node moves it forward.
    pub(super) evaluating_since: Option<Instant>,
    /// When it began, or when a lock or a read has last succeeded.
    progressed: Instant,
    /// The longest timeout of its transactions.
    pub(super) timeout: Duration,
}

/// Tells whether a key has been written between two reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct KeyState {
    /// The version that clients see. For a key without a record it is the purge horizon, which has risen if a value came and went.
    version: Option<Version>,
    /// New owners have horizons of their own.
    epoch: u64,
}

impl Runner {
    /// Starts an attempt. If it needs locks, `journal` has the number of its journal and its attempt number in that journal.
    pub(super) fn begin(
        &mut self,
        requests: Vec<u64>,
        journal: Option<(u16, u64)>,
        cx: &mut Context<'_>,
    ) {
        let id = cx.fresh_id();
        let members = || requests.iter().map(|it| &self.members[it]);
        let holder = journal.map(|(number, attempt)| LockHolder {
            age: members().map(|it| it.age).min().unwrap_or_default(),
            journal: JournalId { node: cx.id, number },
            attempt,
        });
        let keys = keys_of(members());
        let declared = keys.iter().map(|(key, it)| (key.clone(), it.writes));
        let contended: BTreeSet<&Key> = members().flat_map(|it| &it.contended).collect();
        let passes = members().map(|it| it.passes_with_changes).max().unwrap_or(0);
        let machine =
            Attempt::resume(declared, holder.is_some(), |key| contended.contains(key), passes);
        let running = Running {
            holder,
            script_token: members()
                .any(|it| it.program.has_script())
                .then(|| Sender::of(requests[0]).token()),
            write_bytes: members().map(Member::write_bytes).sum(),
            keys,
            machine,
            values: Arc::default(),
            window: StepWindow::default(),
            read_bytes: 0,
            unread_bytes: 0,
            greatest: Timestamp::ZERO,
            read_time: None,
            began: cx.now.instant,
            is_inspecting: false,
            evaluating_since: None,
            progressed: cx.now.instant,
            timeout: members().map(|it| it.timeout).max().unwrap_or_default(),
            requests,
        };
        for request in &running.requests {
            self.members.get_mut(request).expect("it is open").place =
                Place::Running { attempt: id };
        }
        if holder.is_some() {
            cx.memory.set((Share::Attempts, id), reservation_bytes(running.keys.len(), cx));
        }
        self.running.insert(id, running);
        debug_assert!(
            journal.is_none_or(|(number, _)| !self.locking.contains_key(&number)),
            "a journal serves one attempt at a time"
        );
        self.locking.extend(journal.map(|(number, _)| (number, id)));
        self.counters.attempts += 1;
        self.carry_out_actions(id, cx);
    }

    pub(super) fn carry_out_actions(&mut self, id: u64, cx: &mut Context<'_>) {
        let mut time = None;
        while let Some(running) = self.running.get_mut(&id)
            && let Some(action) = running.machine.poll_action()
        {
            match action {
                AttemptAction::Lock(key) => {
                    running.window.push(key, Step::Lock(running.holder.expect("it has a journal")));
                }
                AttemptAction::Read(key) => {
                    time = time.or_else(|| Some(cx.unix_time(Quorum::majority(cx.ring.owners()))));
                    running.read_time = time;
                    running.window.push(key, Step::Read);
                }
                // The open steps may be waiting for the attempt that wants this lock, so it must not wait for them.
                AttemptAction::Yield(key, lock) => {
                    self.counters.yields += 1;
                    let timeout = running.timeout;
                    let unlock = Step::Unlock { lock, above: Timestamp::ZERO, write: None };
                    self.note_conflict(id);
                    self.send_waiting_steps(id, cx);
                    self.send(timeout, key, unlock, Purpose::Prepare(id), cx);
                }
                AttemptAction::Run => self.run(id, cx),
            }
        }
        self.send_waiting_steps(id, cx);
    }

    fn handle(
        &mut self,
        id: u64,
        key: &Key,
        event: AttemptEvent<Version, KeyState>,
        cx: &mut Context<'_>,
    ) {
        if let Some(running) = self.running.get_mut(&id) {
            running.machine.handle(key, event);
            self.carry_out_actions(id, cx);
        } else if let AttemptEvent::Locked(lock) = event {
            let unlock = Step::Unlock { lock, above: Timestamp::ZERO, write: None };
            self.steps.send(key.clone(), unlock, Purpose::Cleanup, cx);
        }
    }

    /// Notes that an older attempt waits for a lock.
    pub(super) fn demand(&mut self, id: u64, key: &Key, lock: Version, cx: &mut Context<'_>) {
        self.handle(id, key, AttemptEvent::OlderWaits(lock), cx);
    }

    pub(super) fn prepare_step_ended(
        &mut self,
        id: u64,
        step: OpenStep<Purpose>,
        outcome: StepOutcome,
        cx: &mut Context<'_>,
    ) {
        let key = step.key.clone();
        planted!(
            YieldNotAwaited,
            if let Step::Unlock { .. } = step.step {
                return self.handle(id, &key, AttemptEvent::Yielded, cx);
            }
        );
        if matches!(step.step, Step::Read)
            && outcome.as_ref().is_err_and(|it| it.reason == Some(Refusal::Overloaded))
            && self.running.get_mut(&id).is_some_and(|it| it.window.note_size(&key, cx))
        {
            self.reserve_large_values(id, cx);
        }
        let event = match outcome {
            Ok(StepReply::Applied(StepResult::Locked(lock))) => {
                self.note_unread_value(id, &key, cx.large_bytes(&key), cx);
                AttemptEvent::Locked(lock)
            }
            Ok(StepReply::Applied(StepResult::Unlocked)) => AttemptEvent::Yielded,
            Ok(StepReply::Found(found)) => {
                if found.as_ref().is_some_and(Record::is_sibling_set) {
                    self.fail_items_of(
                        id,
                        &key,
                        ItemError::Siblings,
                        |it| it.program.redis().is_none(),
                        cx,
                    );
                }
                self.note_unread_value(id, &key, found.as_ref().map_or(0, value_bytes), cx);
                AttemptEvent::Read(self.note_read(id, &key, found, cx))
            }
            Ok(StepReply::Applied(other)) => {
                unreachable!("no step of an attempt ends in {other:?}")
            }
            Err(failure) if self.should_repeat(id, &step, &failure, cx) => {
                return self.repeat(step, cx);
            }
            Err(_) => AttemptEvent::Abandoned,
        };
        if let Some(running) =
            self.running.get_mut(&id).filter(|_| !matches!(step.step, Step::Unlock { .. }))
        {
            running.window.step_ended(&key);
            if !matches!(event, AttemptEvent::Abandoned) {
                running.progressed = cx.now.instant;
                if (is_large(running.keys.len())
                    || running.unread_bytes > MAX_TRANSACTION_READ_BYTES)
                    && let [request] = running.requests[..]
                    && let Some(member) = self.members.get_mut(&request)
                {
                    member.renew_timeout(request, cx);
                }
            }
        }
        self.handle(id, &key, event, cx);

        if self.waiting.stuck.remove(&key) {
            self.dispatch(cx);
        }
    }

    /// Keeps the value of a read, if the attempt needs it.
    fn note_read(
        &mut self,
        id: u64,
        key: &Key,
        found: Option<Record>,
        cx: &mut Context<'_>,
    ) -> Observation<Version, KeyState> {
        let mut version = found.as_ref().map(Record::name);
        planted!(PassIgnoresHorizon, version.take_if(|it| it.is_buried()));
        let observation = Observation {
            lock: found.as_ref().and_then(Record::lock).map(|it| it.version),
            state: KeyState { version, epoch: cx.epoch.number },
            has_plain_write: found.as_ref().is_some_and(has_plain_write),

            is_busy: found.as_ref().is_some_and(|it| is_busy(it, cx)),
        };
        if found.as_ref().is_some_and(|it| self.shows_conflict(id, key, it, cx)) {
            self.note_conflict(id);
        }
        let Some(running) = self.running.get_mut(&id) else { return observation };
        // The journal is closed, so this attempt cannot commit. Until its commit showed that, it would wait for the lock in vain. A
        // large one would also keep losing locks before its next pass, because other nodes give more time only to a later attempt.
        let own = running.machine.lock(key);
        let mut is_aborted = own.zip(found.as_ref()).is_some_and(|(own, it)| is_released(own, it));
        planted!(PassAcceptsAnyLock | PassTrustsLock, is_aborted = false);
        if is_aborted {
            self.counters.aborted += 1;
            self.requeue(id, |_| {}, cx);
            return observation;
        }
        let is_unexpected = cx.learn_size(key, found.as_ref().map_or(0, value_bytes));
        running.keep(key, found);
        let read_bytes = running.read_bytes;
        let max_bytes = match running.requests[..] {
            [request] => self.members.get(&request).map(|it| it.max_read_bytes(cx)),
            _ => None,
        };
        if read_bytes <= max_bytes.unwrap_or(MAX_TRANSACTION_READ_BYTES) {
            match running.requests[..] {
                [request] => _ = self.hold_total(request, read_bytes, cx),
                _ if is_unexpected => self.reserve_large_values(id, cx),
                _ => {}
            }
            return observation;
        }
        if let [request] = running.requests[..] {
            let keys = running.holder.map(|_| running.keys.keys().cloned().collect());
            if self.page_out(id, request, keys.unwrap_or_default(), cx) {
                self.requeue(id, |_| {}, cx);
                return observation;
            }
            let error = ItemError::TooLarge { limit_bytes: MAX_TRANSACTION_READ_BYTES };
            self.fail_items_of(id, key, error, |_| true, cx);
            return observation;
        }
        self.requeue(id, |member| member.runs_alone = true, cx);
        observation
    }

    /// Abandons an attempt, applies `change` to each of its transactions, and returns them to the queue.
    pub(super) fn requeue(&mut self, id: u64, change: impl Fn(&mut Member), cx: &mut Context<'_>) {
        for request in self.running[&id].requests.clone() {
            change(self.members.get_mut(&request).expect("it is open"));
            self.wait(request, cx);
        }
        self.members_left(id, cx);
    }

    /// Whether to retry a failed step. If a retry would not help, this fails the transactions that use the step's key.
    fn should_repeat(
        &mut self,
        id: u64,
        step: &OpenStep<Purpose>,
        failure: &StepFailure,
        cx: &mut Context<'_>,
    ) -> bool {
        let key = &step.key;
        let is_persistent = matches!(
            failure.reason,
            Some(Refusal::DiskFull | Refusal::ClockAhead | Refusal::TooFarAhead)
        );
        if is_persistent || !sees_majority(key, cx) {
            self.fail_transactions_using(
                id,
                key,
                |_| failure_reply(failure.clone(), Outcome::Rejected),
                cx,
            );
            // A yield that is abandoned could release the lock after the attempt has got it again.
            return matches!(step.step, Step::Unlock { .. }) && self.running.contains_key(&id);
        }
        let mut requests = self.running.get(&id).map(|it| it.requests.clone()).unwrap_or_default();
        if self.waiting.stuck.contains(key) {
            requests.extend(self.waiting.requests());
        }
        let mut is_needed =
            matches!(step.step, Step::Unlock { .. }) && self.running.contains_key(&id);
        for request in requests {
            if let Some(member) =
                self.members.get_mut(&request).filter(|it| it.keys.contains_key(key))
            {
                member.failure = Some(failure.clone());
                is_needed = true;
            }
        }
        is_needed
    }

    /// Fails the selected transactions of an attempt if they use a key, because of its value.
    fn fail_items_of(
        &mut self,
        id: u64,
        key: &Key,
        error: ItemError,
        is_selected: impl Fn(&Member) -> bool,
        cx: &mut Context<'_>,
    ) {
        let mut has_failed = false;
        for request in self.running.get(&id).map(|it| it.requests.clone()).unwrap_or_default() {
            let member = self.members.get_mut(&request);
            let Some(member) = member.filter(|it| it.keys.contains_key(key) && is_selected(it))
            else {
                continue;
            };
            has_failed = true;
            if member.continue_with_marker(key, error) {
                self.wait(request, cx);
            } else {
                let reply = member.program.failure_at(key, error);
                self.end(request, reply, cx);
            }
        }
        if has_failed {
            self.members_left(id, cx);
        }
    }

    /// Ends the transactions of an attempt that use a key. The others continue.
    pub(super) fn fail_transactions_using(
        &mut self,
        id: u64,
        key: &Key,
        reply: impl Fn(&Member) -> Reply,
        cx: &mut Context<'_>,
    ) {
        let Some(running) = self.running.get(&id) else { return };
        for request in running.requests.clone() {
            if let Some(member) = self.members.get(&request).filter(|it| it.keys.contains_key(key))
            {
                self.end(request, reply(member), cx);
            }
        }
        self.members_left(id, cx);
    }

    /// Continues an attempt without the transactions that have ended or are waiting again.
    pub(super) fn members_left(&mut self, id: u64, cx: &mut Context<'_>) {
        let Some(running) = self.running.get_mut(&id) else { return };
        running.requests.retain(|request| {
            matches!(self.members.get(request), Some(Member { place: Place::Running { .. }, .. }))
        });
        if running.requests.is_empty() {
            return self.finish(id, Run::default(), cx);
        }
        running.update_keys(&self.members);
        self.carry_out_actions(id, cx);
    }

    /// Returns the transactions that wait for a slow key to the queue, so that they do not hold the other keys back. While all
    /// keys and journals have a majority, a key can only be contended, and waiting is the fastest way to get it.
    pub(super) fn leave_stuck_keys(&mut self, id: u64, cx: &mut Context<'_>) {
        let Some(running) = self.running.get(&id) else { return };
        let members = || running.requests.iter().map(|it| (*it, &self.members[it]));
        let patience = members().map(|(_, it)| it.timeout / 3).min().unwrap_or_default();
        // An attempt with many keys or with distant owners has open steps for a long time, although none of them is stuck.
        if cx.now.instant < running.progressed + patience || !may_lack_majority(cx) {
            return;
        }
        let unsent: BTreeSet<&Key> = running.window.waiting_keys().collect();
        let is_stuck = |key: &&Key| running.machine.waits_for(key) && !unsent.contains(*key);
        if running.keys.keys().all(|key| running.machine.waits_for(key)) {
            return;
        }
        self.waiting.stuck.extend(running.keys.keys().filter(is_stuck).cloned());
        let delayed = members().filter(|(_, it)| it.keys.keys().any(|key| is_stuck(&key)));
        for request in delayed.map(|(request, _)| request).collect::<Vec<_>>() {
            self.wait(request, cx);
        }
        self.members_left(id, cx);
    }
}

/// Whether so many peers are down that some key may have no majority.
fn may_lack_majority(cx: &Context<'_>) -> bool {
    let down = || cx.peers.iter().map(|(peer, _)| peer).filter(|it| !cx.peers.is_up(*it));
    down().any(|it| !cx.is_suspended(it))
        && cx.rings().any(|it| {
            it.count_domains(down()) + Quorum::majority(cx.ring.owners()) > cx.ring.owners()
        })
}

impl Running {
    fn keep(&mut self, key: &Key, found: Option<Record>) {
        let mut record = found.unwrap_or_else(never_written);
        self.greatest = self.greatest.max(record.version.timestamp);
        planted!(VersionIgnoresReads, self.greatest = record.version.timestamp);
        planted!(CommitBelowReads, {
            let locks = self.machine.locks().map(|(_, lock)| lock.timestamp);
            self.greatest = locks.max().unwrap_or(self.greatest);
        });
        if record.is_absent() {
            record = record.to_bare_tombstone();
        } else if !self.keys.get(key).is_some_and(|it| it.reads_value) {
            record = Record { value: Some(Bytes::new()), ..record.as_written() };
        }
        self.read_bytes += value_bytes(&record);
        let replaced = Arc::make_mut(&mut self.values).insert(key.clone(), record);
        self.read_bytes -= replaced.as_ref().map_or(0, value_bytes);
    }

    /// Stops using the keys that its transactions no longer need, and adds those that they have found.
    pub(super) fn update_keys(&mut self, members: &IdMap<Member>) {
        self.keys = keys_of(self.requests.iter().map(|it| &members[it]));
        self.machine.retain(|key| self.keys.get(key).map(|it| it.writes));
        Arc::make_mut(&mut self.values).retain(|key, _| self.keys.contains_key(key));
        self.read_bytes = self.values.values().map(value_bytes).sum();
    }
}

fn has_plain_write(record: &Record) -> bool {
    let name = record.name();
    !(record.is_locked() || name.is_buried() || name.is_atomic())
}

/// Whether another node has released the lock `own`, rather than an unconditional write erasing it.
fn is_released(own: Version, found: &Record) -> bool {
    match found.lock() {
        Some(lock) => lock.version != own,
        None => found.name() < own || found.name().is_of_transaction() || found.has_results(),
    }
}

/// Whether a transaction has locked this record, or has written its value recently.
fn is_busy(record: &Record, cx: &Context<'_>) -> bool {
    record.is_locked() || has_recent_commit(record, cx)
}

/// Whether a transaction has written the value of this record recently.
pub(super) fn has_recent_commit(record: &Record, cx: &Context<'_>) -> bool {
    let name = record.name();
    name.is_of_transaction() && is_recent(name, cx)
}

/// Whether a version is from the last few seconds.
fn is_recent(version: Version, cx: &Context<'_>) -> bool {
    let age_ms = cx.clock().now_ms(cx.now).saturating_sub(version.timestamp.wall_ms());
    Duration::from_millis(age_ms) < cx.recent_rounds.min_retention()
}

fn keys_of<'a>(mut members: impl Iterator<Item = &'a Member> + Clone) -> BTreeMap<Key, KeyUse> {
    let has_script = members.clone().any(|it| it.program.has_script());
    let mut keys = members.next().map(|it| it.keys.clone()).unwrap_or_default();
    for (key, usage) in members.flat_map(|it| &it.keys) {
        keys.entry(key.clone()).or_default().add(*usage);
    }
    // A script can read any key of the attempt.
    keys.values_mut().for_each(|it| it.reads_value |= has_script);
    keys
}
