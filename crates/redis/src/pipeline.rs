//! The commands of one connection between their arrival and their replies.

use std::{
    collections::{BTreeMap, VecDeque, btree_map::Entry},
    mem,
    sync::Arc,
};

use quorate_record::Key;
use smallvec::{SmallVec, smallvec};

use crate::{Command, Completion, Database, Operation, Plan, Protocol, Reply, error};

/// The number of keys that have an operation running.
const MAX_RUNNING: usize = 64;
/// The number of commands that have no reply yet, or whose reply waits for an earlier one.
const MAX_COMMANDS: usize = 1024;
/// The size of those commands and replies above which only one operation runs at a time.
const MAX_BYTES: usize = 8 << 20;
/// The size of the operations of one key that are merged.
const MAX_BATCH_BYTES: usize = 64 << 10;
/// The size of the reply to one command with several keys.
const MAX_REPLY_BYTES: usize = 64 << 20;

/// Decides which operations of a connection run when, and returns the replies in order.
///
/// The operations of one key run in order, and those that are waiting are merged into one. Different
/// keys run concurrently, except that a transaction runs one key after the other.
///
/// `T` is a label that is returned with each reply.
#[derive(Debug)]
pub struct Pipeline<T> {
    slots: VecDeque<Slot<T>>,
    /// The number of the first slot.
    first: u64,
    /// For each key, the operations that are queued after its running or ready one.
    lanes: BTreeMap<Key, VecDeque<Part>>,
    /// The next operation of each key that has none running.
    ready: VecDeque<(Key, Part)>,
    running: usize,
    /// The operations of a transaction that wait for the one before them.
    sequence: VecDeque<(Key, Part)>,
    bytes: usize,
}

/// An operation that the caller executes, and then passes to [`Pipeline::complete`].
#[derive(Debug)]
pub struct Batch {
    /// The stored key.
    pub key: Key,
    /// The operation.
    pub operation: Arc<Operation>,
    parts: Parts,
}

type Parts = SmallVec<[Part; 1]>;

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

#[derive(Debug)]
enum State {
    Done(Reply),
    Running(Progress),
}

#[derive(Debug)]
struct Progress {
    plan: Plan,
    replies: SmallVec<[Vec<Reply>; 1]>,
    remaining: usize,
    /// The reply that replaces those of the operations.
    failure: Option<Reply>,
    may_have_written: bool,
}

impl<T> Default for Pipeline<T> {
    fn default() -> Self {
        let (slots, lanes, ready, sequence) = Default::default();
        Self { slots, first: 0, lanes, ready, running: 0, sequence, bytes: 0 }
    }
}

impl<T> Pipeline<T> {
    /// Whether all replies have been taken.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Whether another command may be added.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.slots.len() < MAX_COMMANDS && self.bytes < MAX_BYTES && self.sequence.is_empty()
    }

    /// The approximate size of the commands and replies.
    #[must_use]
    pub const fn size_bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a command that has its reply already.
    pub fn push_reply(&mut self, reply: Reply, protocol: Protocol, label: T) {
        self.push(Slot { label, protocol, bytes: reply.size_bytes(), state: State::Done(reply) });
    }

    /// Adds the plan of an [`Action::Run`](crate::Action::Run).
    pub fn push_plan(&mut self, database: Database, mut plan: Plan, protocol: Protocol, label: T) {
        let slot = self.first + self.slots.len() as u64;
        let operations = mem::take(&mut plan.operations);
        let bytes = operations.iter().map(Operation::size_bytes).sum();
        let (remaining, replies) = (operations.len(), smallvec![Vec::new(); operations.len()]);
        for (index, operation) in operations.into_iter().enumerate() {
            let key = database.stored_key(operation.key()).expect("the session has checked it");
            let may_merge = operation.watch.is_none() && !operation.forbids_writes;
            let part = Part { slot, index, operation: Arc::new(operation), may_merge };
            if plan.is_transaction && index > 0 {
                self.sequence.push_back((key, part));
            } else {
                self.enqueue(key, part);
            }
        }
        let progress =
            Progress { plan, replies, remaining, failure: None, may_have_written: false };
        self.push(Slot { label, protocol, bytes, state: State::Running(progress) });
    }

    /// The next operation to start, if there is one that may.
    pub fn next_batch(&mut self) -> Option<Batch> {
        while self.running < if self.bytes < MAX_BYTES { MAX_RUNNING } else { 1 } {
            let (key, first) = self.ready.pop_front()?;
            let parts = self.take_parts(&key, first);
            let operation = match &parts[..] {
                [] => {
                    self.release(key);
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
            return Some(Batch { key, operation, parts });
        }
        None
    }

    /// Records how a batch has ended.
    pub fn complete(&mut self, Batch { key, parts, .. }: Batch, completion: Completion) {
        self.running -= 1;
        match completion {
            Completion::Applied(replies) if parts.len() > 1 => {
                let mut replies = replies.into_iter();
                for part in parts {
                    let own = replies.by_ref().take(part.operation.commands().len());
                    self.finish(&part, Some(Completion::Applied(own.collect())));
                }
            }
            // Each operation may succeed on its own.
            Completion::Aborted(_) if parts.len() > 1 => {
                let lane = self.lanes.get_mut(&key).expect("its batch was running");
                for part in parts.into_iter().rev() {
                    lane.push_front(Part { may_merge: false, ..part });
                }
            }
            completion => {
                let (last, others) = parts.split_last().expect("a batch has an operation");
                others.iter().for_each(|part| self.finish(part, Some(completion.clone())));
                self.finish(last, Some(completion));
            }
        }
        self.release(key);
    }

    /// Whether the oldest command has completed. [`next_batch`](Self::next_batch) can complete one that has failed, by dropping
    /// its remaining operations.
    #[must_use]
    pub fn has_reply(&self) -> bool {
        let is_running =
            |slot: &Slot<T>| matches!(slot.state, State::Running(Progress { remaining: 1.., .. }));
        self.slots.front().is_some_and(|slot| !is_running(slot))
    }

    /// Takes the reply to the oldest command, if it has completed. `execute` is that of [`Plan::reply`].
    pub fn pop_reply(
        &mut self,
        execute: impl FnMut(&Command) -> Reply,
    ) -> Option<(Reply, Protocol, T)> {
        if !self.has_reply() {
            return None;
        }
        let Slot { label, protocol, bytes, state } = self.slots.pop_front()?;
        self.first += 1;
        self.bytes -= bytes;
        let reply = match state {
            State::Done(reply) => reply,
            State::Running(progress) => progress.reply(execute),
        };
        Some((reply, protocol, label))
    }

    fn push(&mut self, slot: Slot<T>) {
        self.bytes += slot.bytes;
        self.slots.push_back(slot);
    }

    fn enqueue(&mut self, key: Key, part: Part) {
        match self.lanes.entry(key) {
            Entry::Occupied(lane) => lane.into_mut().push_back(part),
            Entry::Vacant(lane) => {
                self.ready.push_back((lane.key().clone(), part));
                lane.insert(VecDeque::new());
            }
        }
    }

    /// Makes a key that has no batch running ready again, or forgets it.
    fn release(&mut self, key: Key) {
        if let Entry::Occupied(mut lane) = self.lanes.entry(key) {
            match lane.get_mut().pop_front() {
                Some(part) => self.ready.push_back((lane.key().clone(), part)),
                None => _ = lane.remove(),
            }
        }
    }

    /// Collects `part` and the following operations on `key` that can be merged with it. Skips the operations of failed commands.
    fn take_parts(&mut self, key: &Key, mut part: Part) -> Parts {
        let (mut parts, mut bytes) = (Parts::new(), part.operation.size_bytes());
        loop {
            match self.slot(&part).state {
                State::Running(Progress { failure: None, .. }) => parts.push(part),
                _ => self.finish(&part, None),
            }
            let lane = self.lanes.get_mut(key).expect("it was ready");
            let Some(next) = lane.front() else { return parts };
            bytes += next.operation.size_bytes();
            let may_merge =
                |last: &Part| last.may_merge && next.may_merge && bytes <= MAX_BATCH_BYTES;
            if !parts.last().is_none_or(may_merge) {
                return parts;
            }
            part = lane.pop_front().expect("it has a front");
        }
    }

    /// Records the end of an operation; `None` if it was not started.
    fn finish(&mut self, part: &Part, completion: Option<Completion>) {
        let Slot { state: State::Running(progress), bytes, .. } = self.slot(part) else {
            unreachable!("a command with operations has a plan");
        };
        progress.remaining -= 1;
        let added = completion.map_or(0, |it| progress.add(part, it, *bytes));
        *bytes += added;
        self.bytes += added;
        if let Some((_, next)) = self.sequence.front()
            && next.slot == part.slot
            && let Some((key, next)) = self.sequence.pop_front()
        {
            self.enqueue(key, next);
        }
    }

    fn slot(&mut self, part: &Part) -> &mut Slot<T> {
        let index = usize::try_from(part.slot - self.first).expect("there are few slots");
        &mut self.slots[index]
    }
}

impl Progress {
    /// Returns the size of the replies that it keeps.
    fn add(&mut self, part: &Part, completion: Completion, bytes_so_far: usize) -> usize {
        let is_write = !part.operation.is_read_only();
        let failure = match completion {
            Completion::Applied(replies) => {
                self.may_have_written |= is_write;
                let bytes = replies.iter().map(Reply::size_bytes).sum();
                if bytes_so_far + bytes <= MAX_REPLY_BYTES {
                    self.replies[part.index] = replies;
                    return bytes;
                }
                error::fixed("ERR the reply exceeds 64 MiB; read fewer keys at once")
            }
            Completion::WatchFailed => Reply::NullArray,
            Completion::Aborted(reply) | Completion::Rejected(reply) => reply,
            // A read may have been merged with a write.
            Completion::Unknown(cause) if !is_write => Reply::error("TRYAGAIN", cause),
            Completion::Unknown(cause) => {
                self.may_have_written = true;
                Reply::indeterminate(cause)
            }
        };
        self.failure.get_or_insert(failure);
        0
    }

    fn reply(self, execute: impl FnMut(&Command) -> Reply) -> Reply {
        match self.failure {
            None => self.plan.reply(self.replies, execute),
            Some(failure) if self.may_have_written => failure.after_partial_write(),
            Some(failure) => failure,
        }
    }
}
