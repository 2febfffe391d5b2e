//! `GET`, `MGET` and `EXISTS` without a plan and operations, which would cost more than the reads (`docs/design/ring-and-quorums.md`).
//!
//! A read becomes an ordinary operation if another command of the pipeline uses its key, so that the two are ordered and merged.

use std::sync::Arc;

use bytes::Bytes;
use quorate_record::Key;

use super::{Part, Pipeline, Ready, State, lanes::Lane, progress::Progress};
use crate::{
    Command, CommandSpec, Database, Operation, Protocol, Reply, Value, ValueType, error,
    plan::combine,
};

/// A command whose reply follows from the values of its keys alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlainRead {
    /// `GET`
    Get,
    /// `MGET`
    MultiGet,
    /// `EXISTS`
    Exists,
}

/// A key that the caller reads atomically, and then passes to [`Pipeline::complete_read`].
#[derive(Debug)]
pub struct KeyRead {
    lane: Lane,
    source: Source,
}

/// The command that a key belongs to.
#[derive(Clone, Copy, Debug)]
struct Source {
    slot: u64,
    /// The position among the command's keys.
    index: usize,
    kind: PlainRead,
    spec: &'static CommandSpec,
}

impl PlainRead {
    pub(crate) fn of(command: &Command) -> Option<Self> {
        match command.spec().name() {
            "get" => Some(Self::Get),
            "mget" => Some(Self::MultiGet),
            "exists" => Some(Self::Exists),
            _ => None,
        }
    }

    /// The reply for one key.
    fn reply(self, value: Option<Value>) -> Reply {
        match (self, value) {
            (Self::Exists, value) => Reply::flag(value.is_some()),
            (_, Some(value)) if value.value_type() == ValueType::String => Reply::Bulk(value.bytes),
            (Self::Get, Some(_)) => error::WRONG_TYPE,
            _ => Reply::Null,
        }
    }

    /// The reply for the client, given those for its keys.
    pub(super) fn combine(self, replies: impl ExactSizeIterator<Item = Reply>) -> Reply {
        if self != Self::MultiGet {
            return replies.reduce(combine).expect("the command has a key");
        }
        let mut items = Vec::with_capacity(replies.len());
        for reply in replies {
            match reply {
                // The key was read by an operation.
                Reply::Array(item) => items.extend(item),
                item => items.push(item),
            }
        }
        Reply::Array(items)
    }
}

impl Source {
    /// The equivalent operation. `name` is the key as the client has sent it.
    fn part(self, name: Bytes) -> Part {
        let mut operation = Operation::empty(name.clone());
        operation.commands = [Command::with_args(self.spec, [name])].into();
        Part { slot: self.slot, index: self.index, operation: Arc::new(operation), may_merge: true }
    }
}

impl KeyRead {
    /// The stored key.
    #[must_use]
    pub const fn key(&self) -> &Key {
        &self.lane.key
    }

    /// The client's command.
    #[must_use]
    pub const fn spec(&self) -> &'static CommandSpec {
        self.source.spec
    }

    pub(super) const fn slot(&self) -> u64 {
        self.source.slot
    }

    pub(super) fn into_operation(self) -> (Lane, Part) {
        let (_, name) = Database::of_stored(&self.lane.key).expect("a client has named the key");
        let part = self.source.part(Bytes::copy_from_slice(name));
        (self.lane, part)
    }
}

impl<T> Pipeline<T> {
    /// Adds a command that [`Session::plain_read`](crate::Session::plain_read) has accepted.
    pub fn push_read(
        &mut self,
        (database, kind): (Database, PlainRead),
        command: Command,
        protocol: Protocol,
        label: T,
    ) {
        let slot = self.next_slot();
        let spec = command.spec();
        let count = command.args().len() - 1;
        let mut progress =
            Progress::of_read(kind, count, command.size_bytes() + count * size_of::<Ready>());
        if self.discards_replies {
            progress.discard_replies();
        }
        self.last_key = (self.is_ordered && count == 1).then(|| command.args()[1].clone());
        self.split_count += u64::from(count > 1 && command.has_different_keys());
        let stored = |name| database.stored_key(name).expect("the session has checked it");
        let names = &command.args()[1..];
        let is_held = !self.transactions.is_idle() && self.must_hold(names.iter().map(stored));
        for (index, name) in names.iter().enumerate() {
            let key = stored(name);
            let source = Source { slot, index, kind, spec };
            if is_held {
                self.transactions.hold(key, source.part(name.clone()));
            } else if let Some(lane) = self.lanes.open(key, || source.part(name.clone())) {
                self.ready.push_back(Ready::Read(KeyRead { lane, source }));
            }
        }
        self.push(State::Running(progress), protocol, label);
    }

    /// The next key to read, unless [`next_batch`](Self::next_batch) comes first.
    pub fn next_read(&mut self) -> Option<KeyRead> {
        if !self.may_run() {
            return None;
        }
        self.prefer_oldest();
        let Some(Ready::Read(read)) = self.ready.front() else { return None };
        if self.lanes.front(&read.lane).is_some() || !self.progress(read.source.slot).needs(false) {
            return None;
        }
        let Some(Ready::Read(read)) = self.ready.pop_front() else { return None };
        self.running += 1;
        Some(read)
    }

    /// Like [`postpone`](Self::postpone), for a read.
    pub fn postpone_read(&mut self, read: KeyRead) {
        self.running -= 1;
        self.ready.push_back(Ready::Read(read));
    }

    /// Records the value of a key, or the error with which its read has failed.
    pub fn complete_read(&mut self, read: KeyRead, value: Result<Option<Value>, Reply>) {
        let Source { slot, index, kind, .. } = read.source;
        self.running -= 1;
        self.update(slot, |progress| progress.finish_read(index, value.map(|it| kind.reply(it))));
        self.release(read.lane);
    }
}
