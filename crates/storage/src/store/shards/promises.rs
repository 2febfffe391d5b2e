//! Promises: for each key, the version below which records are rejected.
//!
//! Conditional writes rely on them. They are written as log frames, so when a promise is durable, every write
//! submitted before it is in the index.

use std::collections::HashMap;

use quorate_record::{Key, Timestamp, Version, decode_version, encode_version_with_length};

use crate::{
    log::queue::LogAddress,
    store::index::{BuildPositionHasher, Entry, Position, Writers},
};

/// A commitment, made for a conditional write, to reject records of one key that are older than a
/// version.
#[derive(Clone, Debug)]
pub(crate) struct Promise {
    /// The promised version and the key's position.
    pub(crate) entry: Entry,
    pub(crate) key: Key,
    /// The key's newest durable promise, and its log address. It is older than `entry` while that is being written, or
    /// if its write has failed. Snapshots and compaction must keep it until then, because it has been acknowledged.
    pub(crate) durable: Option<(Entry, LogAddress)>,
    /// Whether the promise has blocked a record that another replica has stored.
    pub(crate) is_in_the_way: bool,
    pub(crate) kind: PromiseKind,
}

/// Whether a promise can end without a write. This is not persisted: after a restart, every promise is ordinary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PromiseKind {
    Ordinary,
    /// Its writer has requested it together with the record that has this timestamp, and it stands in for no other open promise.
    Ahead {
        record: Timestamp,
    },
}

impl Promise {
    pub(crate) const fn new(entry: Entry, key: Key, kind: PromiseKind) -> Self {
        Self { entry, key, durable: None, is_in_the_way: false, kind }
    }

    /// Whether `held`, the durable record of the key, has at least the promised version.
    pub(crate) fn is_fulfilled_by(&self, held: Option<&Entry>, writers: &Writers) -> bool {
        held.is_some_and(|held| !held.is_older(&self.entry, writers))
    }
}

/// The conditional-write promises of one shard.
#[derive(Default)]
pub(crate) struct Promises(HashMap<Position, Promise, BuildPositionHasher>);

impl Promises {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn get(&self, position: Position) -> Option<&Promise> {
        if self.0.is_empty() { None } else { self.0.get(&position) }
    }

    /// Returns the promised timestamp if `entry` is older than the promise for its key.
    pub(crate) fn forbids(&self, entry: &Entry, writers: &Writers) -> Option<Timestamp> {
        let promise = self.get(entry.position())?.entry;
        entry.is_older(&promise, writers).then(|| promise.timestamp())
    }

    pub(crate) fn get_in_the_way(&mut self, position: Position) {
        if let Some(promise) = self.0.get_mut(&position) {
            promise.is_in_the_way = true;
        }
    }

    pub(crate) fn set_kind(&mut self, position: Position, kind: PromiseKind) {
        if let Some(promise) = self.0.get_mut(&position) {
            promise.kind = kind;
        }
    }

    /// Lowers the promise of a key to the version of `record`.
    pub(crate) fn lower_to(&mut self, record: Entry) {
        if let Some(promise) = self.0.get_mut(&record.position()) {
            promise.entry = record;
            promise.kind = PromiseKind::Ordinary;
            promise.durable = promise.durable.map(|(_, place)| (record, place));
        }
    }

    /// Stores a promise, unless the key has a newer one.
    pub(crate) fn take_in(&mut self, promise: Promise, writers: &Writers) {
        let position = promise.entry.position();
        let known = self.0.get(&position);
        if known.is_none_or(|known| !promise.entry.is_older(&known.entry, writers)) {
            let durable = promise.durable.or(known.and_then(|known| known.durable));
            self.0.insert(position, Promise { durable, ..promise });
        }
    }

    /// Records the log address of a promise that has become durable, unless a newer one is durable already.
    pub(crate) fn written(&mut self, entry: &Entry, place: LogAddress, writers: &Writers) {
        if let Some(promise) = self.0.get_mut(&entry.position())
            && promise.durable.is_none_or(|(durable, _)| !entry.is_older(&durable, writers))
        {
            promise.durable = Some((*entry, place));
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Promise> {
        self.0.values()
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Promise> {
        self.0.values_mut()
    }

    pub(crate) fn retain(&mut self, keep: impl Fn(&Promise) -> bool) {
        self.0.retain(|_, promise| keep(promise));
        // Free excess capacity: after a crash, the table held every promise since the last snapshot.
        self.0.shrink_to(4 * self.0.len());
    }
}

/// Appends the payload of a promise frame to `out`.
pub(crate) fn encode_promise(key: &[u8], version: &Version, out: &mut Vec<u8>) {
    encode_version_with_length(version, out);
    out.extend_from_slice(key);
}

/// Decodes the payload of a promise frame.
pub(crate) fn decode_promise(payload: &[u8]) -> Option<(Key, Version)> {
    let (&len, rest) = payload.split_first()?;
    let (version, key) = rest.split_at_checked(usize::from(len))?;
    Some((Key::new(key.to_vec()).ok()?, decode_version(version).ok()?))
}
