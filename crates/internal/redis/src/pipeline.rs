//! The commands of one connection between their arrival and their replies.

mod announcements;
pub(crate) mod blocked;
mod deadline;
mod lanes;
mod progress;
pub(crate) mod reads;
mod resend;
pub(crate) mod retries;
pub(crate) mod transactions;

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
    sync::Arc,
    time::Instant,
};

use bytes::Bytes;
use quorate_record::Key;
use smallvec::SmallVec;

use self::{
    announcements::{Announcements, Role},
    blocked::Blocked,
    lanes::{Lane, Lanes},
    progress::Progress,
    reads::KeyRead,
    resend::{Delivery, Effects},
    retries::Retries,
    transactions::{Transactions, is_too_large_for_one_key},
};
use crate::{
    Command, Completion, Database, Operation, Plan, Protocol, Reply,
    multi_operation::{MultiOperation, Scope},
    plan::AcrossKeys,
    split::{Cause, Next, after_operations},
};

/// The number of keys that have an operation running.
const MAX_RUNNING: usize = 64;
/// The number of commands that have no reply yet, or whose reply waits for an earlier one.
const MAX_COMMANDS: usize = 1024;
/// An idle pipeline keeps room for this many commands.
const KEPT_COMMANDS: usize = 32;
/// The size of those commands and replies above which only one operation runs at a time.
const MAX_BYTES: usize = 8 << 20;
/// The size of the operations of one key that are merged.
const MAX_BATCH_BYTES: usize = 64 << 10;
/// The approximate memory for an operation's lane, its place in the queue and its plan.
const OPERATION_STATE_BYTES: usize = 700;

/// Decides which operations of a connection run when, and returns the replies in order.
///
/// The operations of one key run in order, and those that are waiting are merged into one. Different
/// keys run concurrently, except that a transaction applies its keys in the order of their last write. Additions to
/// lists, streams, sets and sorted sets, and scripts, also wait for earlier writes of strings and hashes,
/// and for transactions that write. They fail if the store fails one of those.
///
/// `T` is a label that is returned with each reply.
#[derive(Debug)]
pub struct Pipeline<T> {
    slots: VecDeque<Slot<T>>,
    /// The number of the first slot.
    first: u64,
    lanes: Lanes,
    /// The next operation of each key that has none running.
    ready: VecDeque<Ready>,
    running: usize,
    max_running: usize,
    /// For each transaction by its slot, the stages that wait for the running one.
    stages: BTreeMap<u64, Stages>,
    transactions: Transactions,
    announcements: Announcements,
    retries: Retries,
    /// The blocking command, which has the only slot.
    blocked: Option<Box<Blocked>>,
    split_count: u64,
    bytes: usize,
    is_ordered: bool,
    /// In an ordered pipeline, the key of the newest plan, if it has only one.
    last_key: Option<Bytes>,
    discards_replies: bool,
    /// The slot of the first command of the client's current pipeline.
    start: Option<u64>,
    has_more_input: bool,
    effects: Effects,
    /// The slot of the last read that has run key by key, and the start of its time limit.
    timed_read: Option<(u64, Instant)>,
}

#[derive(Debug)]
enum Ready {
    Operation(Lane, Part),
    Read(KeyRead),
}

impl Ready {
    const fn slot(&self) -> u64 {
        match self {
            Self::Operation(_, part) => part.slot,
            Self::Read(read) => read.slot(),
        }
    }
}

/// Operations with their [stage](Plan::stages), in ascending order.
type Stages = VecDeque<(usize, Key, Part)>;

/// An operation that the caller executes, and then passes to [`Pipeline::complete`].
#[derive(Debug)]
pub struct Batch {
    /// The stored key.
    pub key: Key,
    /// The operation.
    pub operation: Arc<Operation>,
    /// The hash of the key's [`Lane`], which is kept so that it is computed only once.
    hash: u64,
    parts: Parts,
}

type Parts = SmallVec<Part, 1>;

/// One operation of a plan.
#[derive(Debug)]
struct Part {
    slot: u64,
    index: usize,
    operation: Arc<Operation>,
    may_merge: bool,
}

#[derive(Debug)]
struct Slot<T> {
    label: T,
    protocol: Protocol,
    bytes: usize,
    state: State,
}

impl<T> Slot<T> {
    /// Whether the command has operations that have not ended.
    const fn is_incomplete(&self) -> bool {
        matches!(&self.state, State::Running(progress) if progress.remaining > 0)
    }
}

#[derive(Debug)]
enum State {
    Done(Reply),
    Running(Progress),
    /// A blocking command of this size, between its attempts.
    Blocked {
        bytes: usize,
    },
}

impl<T> Default for Pipeline<T> {
    fn default() -> Self {
        Self::new(false)
    }
}

impl<T> Pipeline<T> {
    /// With `is_ordered`, commands take effect strictly in order, provided that the caller obeys [`must_wait`](Self::must_wait).
    #[must_use]
    pub fn new(is_ordered: bool) -> Self {
        Self {
            slots: VecDeque::new(),
            first: 0,
            lanes: Lanes::default(),
            ready: VecDeque::new(),
            running: 0,
            max_running: MAX_RUNNING,
            stages: BTreeMap::new(),
            transactions: Transactions::default(),
            announcements: Announcements::default(),
            retries: Retries::default(),
            blocked: None,
            split_count: 0,
            bytes: 0,
            is_ordered,
            last_key: None,
            discards_replies: false,
            start: None,
            has_more_input: false,
            effects: Effects::default(),
            timed_read: None,
        }
    }

    /// Whether `command` could overtake an earlier one in an ordered pipeline. Consecutive commands on one key need not wait,
    /// so they are still merged.
    #[must_use]
    pub fn must_wait(&self, command: &Command) -> bool {
        self.is_ordered
            && !self.lanes.is_empty()
            && self.last_key.as_ref().is_none_or(|key| !command.keys().eq([key]))
    }

    /// Stops keeping the results of operations, because the client cannot receive them. Writes still run, and reads are skipped.
    /// The caller must go on taking the replies, which are meaningless.
    pub fn discard_replies(&mut self) {
        self.discards_replies = true;
        for slot in &mut self.slots {
            match &mut slot.state {
                State::Done(reply) if reply.publishes() => {}
                State::Done(reply) => *reply = Reply::Null,
                State::Running(progress) => progress.discard_replies(),
                State::Blocked { .. } => {}
            }
            slot.bytes = slot.state.memory_bytes();
        }
        self.bytes = self.slots.iter().map(|slot| slot.bytes).sum();
    }

    /// Whether all replies have been taken.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// The number of commands whose replies have not been taken.
    #[must_use]
    pub fn command_count(&self) -> usize {
        self.slots.len()
    }

    /// Whether another command may be added.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.slots.len() < MAX_COMMANDS
            && self.bytes < MAX_BYTES
            && self.stages.is_empty()
            && self.blocked.is_none()
            && self.transactions.held_count() == 0
    }

    /// The approximate size of the commands and replies.
    #[must_use]
    pub const fn size_bytes(&self) -> usize {
        self.bytes
    }

    /// The part of [`size_bytes`](Self::size_bytes) that the client has sent. This takes a pass over the commands.
    #[must_use]
    pub fn request_bytes(&self) -> usize {
        let of_slot = |slot: &Slot<T>| match &slot.state {
            State::Running(progress) => progress.command_bytes(),
            State::Done(Reply::Deferred(_)) | State::Blocked { .. } => slot.bytes,
            State::Done(_) => 0,
        };
        self.slots.iter().map(of_slot).sum()
    }

    /// The size of the per-key state of split commands. It is not included in [`size_bytes`](Self::size_bytes).
    #[must_use]
    pub fn split_bytes(&self) -> usize {
        let staged: usize = self.stages.values().map(VecDeque::len).sum();
        let operations = self.lanes.operation_count() + self.transactions.held_count() + staged;
        operations.saturating_sub(self.slots.len()) * OPERATION_STATE_BYTES
    }

    /// The number of operations that are running, and the number that would be without [a limit](Self::limit_running).
    #[must_use]
    pub fn running_and_wanted(&self) -> (usize, usize) {
        (self.running, MAX_RUNNING.min(self.running + self.ready.len()))
    }

    /// Starts no operation while this many are running.
    pub const fn limit_running(&mut self, count: usize) {
        self.max_running = count;
    }

    /// Adds a command that has its reply already.
    pub fn push_reply(&mut self, reply: Reply, protocol: Protocol, label: T) {
        let cancellation = if reply.publishes() { self.cancellation() } else { None };
        self.push(State::Done(cancellation.unwrap_or(reply)), protocol, label);
    }

    /// Adds the plan of an [`Action::Run`](crate::Action::Run).
    pub fn push_plan(&mut self, database: Database, plan: Plan, protocol: Protocol, label: T) {
        let slot = self.next_slot();
        let mut role = Role::of(&plan);
        if role.announces
            && let Some(error) = self.cancellation()
        {
            return self.push(State::Done(error), protocol, label);
        }
        let mut progress = self.start(slot, database, plan);
        role.writes_data |= self.transactions.has_queued_write(slot);
        progress.role = role;
        self.push(State::Running(progress), protocol, label);
    }

    /// Queues the transaction or the operations of the newest command.
    #[inline]
    fn start(&mut self, slot: u64, database: Database, mut plan: Plan) -> Progress {
        let mut is_barrier = false;
        let operations = mem::take(&mut plan.operations);
        let stages = mem::take(&mut plan.stages);
        let stored = |it: &Operation| database.stored_key(it.key()).expect("it was checked");
        let transaction = match &plan.across_keys {
            None => None,
            Some(AcrossKeys::Atomic(operation)) => Some(operation.clone()),
            Some(AcrossKeys::OnDemand(scope)) => {
                let scope = Scope::clone(scope);
                let only = &operations[0];
                let is_needed = self.script_needs_transaction(only);
                is_barrier = is_needed.is_none();
                (is_needed == Some(true))
                    .then(|| MultiOperation::of_operation(scope, &stored(only), only).into())
            }
        };
        if let Some(operation) = transaction {
            let progress = Progress::of_transaction(plan, &operation, self.discards_replies);
            self.last_key = None;
            self.push_transaction(slot, operation);
            return progress;
        }
        let progress = Progress::new(plan, &operations, self.discards_replies);
        self.last_key = match &operations[..] {
            [only] if self.is_ordered => Some(only.key().clone()),
            _ => None,
        };
        let is_held = !self.transactions.is_idle() && self.must_hold(operations.iter().map(stored));
        if is_barrier {
            self.set_barrier(slot);
        }
        self.start_plan(slot, database, operations, stages, is_held);
        progress
    }

    /// Queues the first stage of a plan, and keeps the others.
    fn start_plan(
        &mut self,
        slot: u64,
        database: Database,
        operations: Vec<Operation>,
        stages: Vec<usize>,
        is_held: bool,
    ) {
        self.split_count += u64::from(operations.len() > 1);
        let first_stage = stages.iter().min();
        let mut later = Vec::new();
        for (index, operation) in operations.into_iter().enumerate() {
            let key = database.stored_key(operation.key()).expect("the session has checked it");
            let may_merge = operation.watch.is_none() && !operation.forbids_writes;
            let part = Part { slot, index, operation: Arc::new(operation), may_merge };
            if stages.get(index) != first_stage {
                later.push((stages[index], key, part));
            } else if is_held {
                self.transactions.hold(key, part);
            } else {
                self.enqueue(key, part);
            }
        }
        if !later.is_empty() {
            later.sort_by_key(|(stage, ..)| *stage);
            self.stages.insert(slot, later.into());
        }
    }

    /// The next operation to start, if there is one that may.
    pub fn next_batch(&mut self) -> Option<Batch> {
        while self.may_run() {
            self.prefer_oldest();
            let (lane, first) = match self.ready.pop_front()? {
                Ready::Operation(lane, part) => (lane, part),
                Ready::Read(read) => read.into_operation(),
            };
            let parts = self.take_parts(&lane, first);
            let operation = match &parts[..] {
                [] => {
                    match self.lanes.pop_front(&lane) {
                        Some(announcement) => self.announcements.wait(lane, announcement),
                        None => self.lanes.close(&lane),
                    }
                    continue;
                }
                [part] => Arc::clone(&part.operation),
                [first, ..] => {
                    let mut merged = Operation::empty(first.operation.key().clone());
                    let commands = parts.iter().flat_map(|part| part.operation.commands());
                    merged.commands.extend(commands.cloned());
                    Arc::new(merged)
                }
            };
            self.running += 1;
            return Some(Batch { key: lane.key, hash: lane.hash, operation, parts });
        }
        None
    }

    /// Records how a batch has ended. `rejection` is the cause if it was rejected. Merged operations are retried one by one if they were
    /// aborted, or rejected for lack of space.
    pub fn complete(
        &mut self,
        Batch { key, hash, parts, .. }: Batch,
        completion: Completion,
        rejection: Cause,
    ) {
        let lane = Lane { hash, key };
        self.running -= 1;
        let lane = match &parts[..] {
            [only] if matches!(completion, Completion::Aborted(ref it) if is_too_large_for_one_key(it)) => {
                self.rerun_oversized(only, lane)
            }
            [only] => self.note_script(only, lane, &completion),
            _ => Some(lane),
        };
        let Some(lane) = lane else { return };
        match completion {
            Completion::Applied(replies) if parts.len() > 1 => {
                let mut replies = replies.into_iter();
                for part in parts {
                    let own = replies.by_ref().take(part.operation.commands().len());
                    self.finish(&part, Some(Completion::Applied(own.collect())));
                }
            }
            _ if parts.len() > 1
                && after_operations(&completion, rejection) == Next::RetryAlone =>
            {
                for part in parts.into_iter().rev() {
                    self.lanes.push_front(&lane, Part { may_merge: false, ..part });
                }
            }
            completion => {
                let (last, others) = parts.split_last().expect("a batch has an operation");
                others.iter().for_each(|part| self.finish(part, Some(completion.clone())));
                self.finish(last, Some(completion));
            }
        }
        self.release(lane);
    }

    /// Takes back a batch that has not started. It is still the next of its key.
    pub fn postpone(&mut self, Batch { key, hash, parts, .. }: Batch) {
        let lane = Lane { hash, key };
        self.running -= 1;
        parts.into_iter().rev().for_each(|part| self.lanes.push_front(&lane, part));
        self.release(lane);
    }

    /// Whether the oldest command has completed. [`next_batch`](Self::next_batch) can complete one that has failed, by dropping
    /// its remaining operations.
    #[must_use]
    pub fn has_reply(&self) -> bool {
        self.delivery().is_some_and(|it| it != Delivery::Delayed)
    }

    /// Takes the reply to the oldest command, if it has completed. `execute` is that of [`Plan::reply`].
    pub fn pop_reply(
        &mut self,
        execute: impl FnMut(&Command) -> Reply,
    ) -> Option<(Reply, Protocol, T)> {
        let delivery = self.delivery().filter(|it| *it != Delivery::Delayed)?;
        let Slot { label, protocol, bytes, state } = self.slots.pop_front()?;
        self.first += 1;
        self.bytes -= bytes;
        self.release_capacity();
        let reply = match state {
            State::Done(reply) => reply,
            State::Running(progress) => {
                self.effects.may_have_written |= progress.may_have_written;
                progress.reply(execute)
            }
            State::Blocked { .. } => unreachable!("it has completed"),
        };
        Some((delivery.apply(reply), protocol, label))
    }

    /// Frees the room that a long pipeline or a command with many keys has needed. No limit counts it, and every connection could keep it.
    #[inline]
    fn release_capacity(&mut self) {
        if self.slots.capacity() > KEPT_COMMANDS.max(3 * self.slots.len()) {
            self.slots.shrink_to(KEPT_COMMANDS);
        }
        if self.ready.capacity() > MAX_RUNNING.max(3 * self.lanes.operation_count()) {
            self.ready.shrink_to(MAX_RUNNING.max(self.lanes.operation_count()));
            self.lanes.shrink_to(MAX_RUNNING);
        }
    }

    /// While replies pile up, the oldest command runs next, because no reply can be sent before its own.
    #[inline]
    fn prefer_oldest(&mut self) {
        if self.bytes >= MAX_BYTES
            && self.ready.front().is_some_and(|it| it.slot() > self.first)
            && let Some(place) = (0..self.ready.len()).min_by_key(|it| self.ready[*it].slot())
        {
            self.ready.rotate_left(place);
        }
    }

    #[inline]
    fn may_run(&self) -> bool {
        let max_running = if self.bytes < MAX_BYTES { self.max_running } else { 1 };
        self.running < max_running && !self.is_abandoned()
    }

    fn next_slot(&self) -> u64 {
        self.first + self.slots.len() as u64
    }

    fn push(&mut self, state: State, protocol: Protocol, label: T) {
        let bytes = state.memory_bytes();
        self.bytes += bytes;
        self.slots.push_back(Slot { label, protocol, bytes, state });
    }

    fn enqueue(&mut self, key: Key, part: Part) {
        let mut part = Some(part);
        let lane = self.lanes.open(key, || part.take().expect("it is called once"));
        self.ready.extend(lane.zip(part).map(|(lane, part)| Ready::Operation(lane, part)));
    }

    /// Makes a key that has no batch running ready again, or forgets it.
    fn release(&mut self, lane: Lane) {
        match self.lanes.pop_front(&lane) {
            Some(part) => self.ready.push_back(Ready::Operation(lane, part)),
            None => self.lanes.close(&lane),
        }
    }

    /// Collects `part` and the following operations of its lane that can be merged with it. Skips those that are no longer needed.
    /// Returns none if the lane is then empty, or begins with an announcement that has to wait.
    fn take_parts(&mut self, lane: &Lane, mut part: Part) -> Parts {
        let mut parts = Parts::new();
        let mut bytes = part.operation.size_bytes();
        loop {
            let progress = self.progress(part.slot);
            let is_needed = progress.needs(!part.operation.is_read_only());
            if progress.role.announces && is_needed && self.awaits_data(part.slot, &parts) {
                self.lanes.push_front(lane, part);
                return parts;
            }
            if is_needed {
                parts.push(part)
            } else {
                self.finish(&part, None)
            }
            let Some(next) = self.lanes.front(lane) else { return parts };
            bytes += next.operation.size_bytes();
            let may_merge =
                |last: &Part| last.may_merge && next.may_merge && bytes <= MAX_BATCH_BYTES;
            if !parts.last().is_none_or(may_merge) {
                return parts;
            }
            part = self.lanes.pop_front(lane).expect("it has a front");
        }
    }

    /// Records the end of an operation; `None` if it was not started.
    fn finish(&mut self, part: &Part, completion: Option<Completion>) {
        let is_write = !part.operation.is_read_only();
        self.note_completion(part.slot, completion.as_ref());
        self.update(part.slot, |progress| progress.finish(part.index, is_write, completion));
    }

    /// Lets `finish` record the end of one of a command's operations.
    fn update(&mut self, slot: u64, finish: impl FnOnce(&mut Progress)) {
        let index = self.index_of(slot);
        let Slot { state: State::Running(progress), bytes, .. } = &mut self.slots[index] else {
            unreachable!("a command with operations is running");
        };
        finish(progress);
        let remaining = progress.remaining;
        let new_bytes = progress.memory_bytes();
        self.bytes = self.bytes - mem::replace(bytes, new_bytes) + new_bytes;
        if self.stages.get(&slot).is_some_and(|later| later.len() == remaining) {
            self.start_next_stage(slot);
        }
        if remaining == 0 && !self.transactions.is_idle() {
            self.release_held();
        }
        if remaining == 0 && self.announcements.has_waiting() {
            self.release_announcements();
        }
    }

    fn start_next_stage(&mut self, slot: u64) {
        let mut later = self.stages.remove(&slot).expect("the transaction has another stage");
        let count = later.partition_point(|(stage, ..)| *stage == later[0].0);
        later.drain(..count).for_each(|(_, key, part)| self.enqueue(key, part));
        if !later.is_empty() {
            self.stages.insert(slot, later);
        }
    }

    fn progress(&self, slot: u64) -> &Progress {
        match &self.slots[self.index_of(slot)].state {
            State::Running(progress) => progress,
            _ => unreachable!("a command with operations is running"),
        }
    }

    fn index_of(&self, slot: u64) -> usize {
        usize::try_from(slot - self.first).expect("there are few slots")
    }
}

impl State {
    fn memory_bytes(&self) -> usize {
        match self {
            Self::Done(reply) => reply.memory_bytes(),
            Self::Running(progress) => progress.memory_bytes(),
            Self::Blocked { bytes } => *bytes,
        }
    }
}

/// Removes the selected items from a queue, and returns them.
fn extract<I>(queue: &mut VecDeque<I>, is_selected: impl Fn(&I) -> bool) -> VecDeque<I> {
    let (selected, kept) = mem::take(queue).into_iter().partition(is_selected);
    *queue = kept;
    selected
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_pipeline_frees_its_room_before_it_is_empty() {
        let mut pipeline = Pipeline::default();
        for key in 0..MAX_COMMANDS {
            let get = Command::new(vec!["GET".into(), key.to_string().into()]).unwrap();
            pipeline.push_plan(Database::default(), Plan::new(get).unwrap(), Protocol::Resp2, ());
        }
        while pipeline.command_count() > 1 {
            let batch = pipeline.next_batch().unwrap();
            pipeline.complete(batch, Completion::Applied(vec![Reply::Null]), Cause::Other);
            pipeline.pop_reply(|_| unreachable!()).unwrap();
        }
        assert!(pipeline.slots.capacity() <= KEPT_COMMANDS);
        assert!(pipeline.ready.capacity() <= MAX_RUNNING);
    }
}
