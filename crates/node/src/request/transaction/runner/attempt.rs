//! Locks and reads the keys of an attempt, and runs its transactions.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use bytes::Bytes;
use quorate_planted::planted;
use quorate_quorum::{
    Outcome, Quorum,
    internal::{Attempt, AttemptAction, AttemptEvent, Observation, RunVerdict},
};
use quorate_record::{
    Key, Record, Timestamp, Version,
    internal::{JournalId, LockHolder},
};

use super::{Purpose, Runner};
use crate::{
    ItemError, MAX_TRANSACTION_BYTES, Refusal, Reply,
    api::{
        peer::value_bytes,
        step::{Step, StepResult},
    },
    context::Context,
    request::{
        participants::sees_majority,
        transaction::{
            member::{Member, Place, failure_reply},
            program::KeyUse,
            steps::{OpenStep, StepFailure, StepOutcome, StepReply},
            values::{Values, Writes},
        },
    },
};

/// The size of the values that an attempt keeps in memory.
const MAX_READ_BYTES: usize = 2 * MAX_TRANSACTION_BYTES;

/// An attempt that is locking or reading.
#[derive(Debug)]
pub(super) struct Running {
    /// Its transactions, in the order in which they run.
    pub(super) requests: Vec<u64>,
    /// `None` if it only reads.
    pub(super) holder: Option<LockHolder>,
    /// The keys that its transactions use.
    pub(super) keys: BTreeMap<Key, KeyUse>,
    pub(super) machine: Attempt<Key, Version, KeyState>,
    /// The values that were read last.
    values: BTreeMap<Key, Record>,
    read_bytes: usize,
    /// The timestamp of the newest record that it has read.
    greatest: Timestamp,
    began: Instant,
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

/// The result of running the transactions of an attempt.
#[derive(Debug, Default)]
pub(super) struct Run {
    pub(super) replies: Vec<(u64, Reply)>,
    /// The transactions for whose writes the journal has no room.
    pub(super) deferred: Vec<u64>,
    pub(super) writes: Writes,
    pub(super) greatest: Timestamp,
}

impl Runner {
    /// Starts an attempt, with the number of its journal and its number there if it needs locks.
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
        let declared = members().flat_map(|member| {
            member.keys.iter().map(|(key, it)| (key.clone(), it.writes || member.locks_all))
        });
        let running = Running {
            holder,
            keys: keys_of(members()),
            machine: Attempt::start(declared, holder.is_some()),
            values: BTreeMap::new(),
            read_bytes: 0,
            greatest: Timestamp::ZERO,
            began: cx.now.instant,
            timeout: members().map(|it| it.timeout).max().unwrap_or_default(),
            requests,
        };
        for request in &running.requests {
            self.members.get_mut(request).expect("it is open").place =
                Place::Running { attempt: id };
        }
        self.running.insert(id, running);
        self.locking.extend(journal.map(|(number, _)| (number, id)));
        self.counters.attempts += 1;
        self.carry_out_actions(id, cx);
    }

    fn carry_out_actions(&mut self, id: u64, cx: &mut Context<'_>) {
        while let Some(running) = self.running.get_mut(&id)
            && let Some(action) = running.machine.poll_action()
        {
            let (key, step) = match action {
                AttemptAction::Lock(key) => {
                    (key, Step::Lock(running.holder.expect("it has a journal")))
                }
                AttemptAction::Read(key) => (key, Step::Read),
                AttemptAction::Yield(key, lock) => {
                    self.counters.yields += 1;
                    (key, Step::Unlock { lock, above: Timestamp::ZERO, write: None })
                }
                AttemptAction::Run => {
                    self.run(id, cx);
                    continue;
                }
            };
            let timeout = running.timeout;
            self.send(timeout, key, step, Purpose::Prepare(id), cx);
        }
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
        let event = match outcome {
            Ok(StepReply::Applied(StepResult::Locked(lock))) => AttemptEvent::Locked(lock),
            Ok(StepReply::Applied(StepResult::Unlocked)) => AttemptEvent::Yielded,
            Ok(StepReply::Found(found)) if !found.as_ref().is_some_and(Record::is_sibling_set) => {
                AttemptEvent::Read(self.note_read(id, &key, found, cx))
            }
            Ok(_) => {
                self.fail_users(
                    id,
                    &key,
                    |it| it.program.failure_at(&key, ItemError::Siblings),
                    cx,
                );
                AttemptEvent::Abandoned
            }
            Err(failure) if self.should_repeat(id, &step, &failure, cx) => {
                return self.repeat(step, cx);
            }
            Err(_) => AttemptEvent::Abandoned,
        };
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
        };
        let Some(running) = self.running.get_mut(&id) else { return observation };
        running.keep(key, found);
        if running.read_bytes <= MAX_READ_BYTES {
            return observation;
        }
        if let [_] = running.requests[..] {
            let error = ItemError::TooLarge { limit_bytes: MAX_READ_BYTES };
            self.fail_users(id, key, |it| it.program.failure_at(key, error), cx);
            return observation;
        }
        for request in running.requests.clone() {
            self.members.get_mut(&request).expect("it is open").runs_alone = true;
            self.wait(request, cx);
        }
        self.members_left(id, cx);
        observation
    }

    /// Whether a transaction still needs a step that has failed. Those that need it fail now if another try would not help.
    fn should_repeat(
        &mut self,
        id: u64,
        step: &OpenStep<Purpose>,
        failure: &StepFailure,
        cx: &mut Context<'_>,
    ) -> bool {
        let key = &step.key;
        let is_lasting = matches!(
            failure.reason,
            Some(Refusal::DiskFull | Refusal::ClockAhead | Refusal::TooFarAhead)
        );
        if is_lasting || !sees_majority(key, cx) {
            self.fail_users(id, key, |_| failure_reply(failure.clone(), Outcome::Rejected), cx);
            // A yield that is abandoned could release the lock after the attempt has got it again.
            return matches!(step.step, Step::Unlock { .. }) && self.running.contains_key(&id);
        }
        let mut users = self.running.get(&id).map(|it| it.requests.clone()).unwrap_or_default();
        if self.waiting.stuck.contains(key) {
            users.extend(self.waiting.requests());
        }
        let mut is_needed =
            matches!(step.step, Step::Unlock { .. }) && self.running.contains_key(&id);
        for request in users {
            if let Some(member) =
                self.members.get_mut(&request).filter(|it| it.keys.contains_key(key))
            {
                (member.failure, is_needed) = (Some(failure.clone()), true);
            }
        }
        is_needed
    }

    /// Ends the transactions of an attempt that use a key. The others continue.
    fn fail_users(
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
        running.keys = keys_of(running.requests.iter().map(|it| &self.members[it]));
        running.machine.retain(|key| running.keys.contains_key(key));
        self.carry_out_actions(id, cx);
    }

    /// Returns the transactions that wait for a slow key to the queue, so that they do not hold the other keys back. With all
    /// peers up, a key can only be contended, and waiting is the fastest way to get it.
    pub(super) fn leave_stuck_keys(&mut self, id: u64, cx: &mut Context<'_>) {
        let Some(running) = self.running.get(&id) else { return };
        let members = || running.requests.iter().map(|it| (*it, &self.members[it]));
        let patience = members().map(|(_, it)| it.timeout / 3).min().unwrap_or_default();
        if cx.now.instant < running.began + patience
            || cx.peers.iter().all(|(peer, _)| cx.peers.is_up(peer) || cx.is_suspended(peer))
        {
            return;
        }
        let is_stuck = |key: &&Key| running.machine.waits_for(key);
        if running.keys.keys().all(|key| is_stuck(&key)) {
            return;
        }
        self.waiting.stuck.extend(running.keys.keys().filter(is_stuck).cloned());
        let delayed = members().filter(|(_, it)| it.keys.keys().any(|key| is_stuck(&key)));
        for request in delayed.map(|(request, _)| request).collect::<Vec<_>>() {
            self.wait(request, cx);
        }
        self.members_left(id, cx);
    }

    /// Runs the transactions after a pass, and commits them if it has confirmed all keys.
    fn run(&mut self, id: u64, cx: &mut Context<'_>) {
        let Some(running) = self.running.get_mut(&id) else { return };
        let run = running.run(|request| &self.members[&request], cx);
        let used = running.keys.keys().map(|key| (key.clone(), run.writes.contains_key(key)));
        match running.machine.ran(used) {
            RunVerdict::Valid => self.finish(id, run, cx),
            RunVerdict::Again => {}
            RunVerdict::NeedsLocks => {
                let locks_all = running.machine.locks_all_keys();
                for request in running.requests.clone() {
                    self.members.get_mut(&request).expect("it is open").locks_all |= locks_all;
                    self.wait(request, cx);
                }
                self.members_left(id, cx);
            }
        }
    }
}

impl Running {
    fn keep(&mut self, key: &Key, found: Option<Record>) {
        self.read_bytes -= self.values.remove(key).as_ref().map_or(0, value_bytes);
        let Some(mut record) = found else { return };
        self.greatest = self.greatest.max(record.version.timestamp);
        planted!(VersionIgnoresReads, self.greatest = record.version.timestamp);
        let Some(usage) = self.keys.get(key).filter(|_| !record.is_absent()) else { return };
        if !usage.reads_value {
            record = Record { value: Some(Bytes::new()), ..record.as_written() };
        }
        self.read_bytes += value_bytes(&record);
        self.values.insert(key.clone(), record);
    }

    /// Runs the transactions in order, on the values of the last pass.
    fn run<'a>(&self, member: impl Fn(u64) -> &'a Member, cx: &Context<'_>) -> Run {
        let time = cx.unix_time(Quorum::majority(cx.ring.owners()));
        let mut values = Values::new(&self.values, self.greatest, cx.clock().writer(), time);
        // The atomic read has judged the expiry of a key without a lock.
        let has_expired = |key: &Key| {
            let locked = self.values.get(key).filter(|_| self.machine.lock(key).is_some());
            time.has_expired(locked.and_then(Record::visible_expiry_ms))
        };
        // Otherwise a node whose clock is behind would return the value again.
        let expired = self.keys.keys().filter(|key| has_expired(key) == Some(true));
        let deleted = Record::tombstone(values.next_version());
        let deletes: Writes = expired.map(|key| (key.clone(), deleted.clone())).collect();
        let has_deleted = !deletes.is_empty();
        values.write(deletes);

        let mut run = Run::default();
        for &request in &self.requests {
            let Member { program, keys, .. } = member(request);
            let (reply, writes) = match keys.keys().all(|key| has_expired(key).is_some()) {
                true => program.run(&values),
                false => (Refusal::ClockAhead.into(), Writes::new()),
            };
            match values.write(writes) {
                true => run.replies.push((request, reply)),
                false => run.deferred.push(request),
            }
        }
        (run.writes, run.greatest) = values.into_writes();
        planted!(ExpiredLeftByCommit, run.writes.retain(|_, it| *it != deleted || !has_deleted));
        run
    }
}

fn keys_of<'a>(members: impl Iterator<Item = &'a Member>) -> BTreeMap<Key, KeyUse> {
    let mut keys = BTreeMap::<Key, KeyUse>::new();
    for (key, usage) in members.flat_map(|it| &it.keys) {
        keys.entry(key.clone()).or_default().add(*usage);
    }
    keys
}
