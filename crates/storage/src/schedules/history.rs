//! The writes of each key as its client saw them, and the reads that they allow.

// Not shuttle's lock: bookkeeping must not add thread switches, and none happens while it is held.
use std::sync::Mutex;

use quorate_record::{Key, NodeId, Record, Timestamp, Version, Writer};

use super::{random::below, runner::check};
use crate::ReadError;

pub(super) const KEYS: usize = 8;

/// The id of one write for each key, or 0 for its initial absence.
pub(super) type Cut = [u64; KEYS];

/// A key has one write in progress at a time. Writes have ascending ids, which are also their timestamps.
#[derive(Default)]
pub(super) struct History(Mutex<State>);

#[derive(Default)]
struct State {
    last_id: u64,
    /// The id and the result of each write, by key. `None` is a removal.
    writes: [Vec<(u64, Option<Record>)>; KEYS],
    acknowledged: Cut,
    durable: Cut,
}

impl History {
    pub(super) fn next_id(&self) -> u64 {
        let mut state = self.0.lock().unwrap();
        state.last_id += 1;
        state.last_id
    }

    /// Records the start of a write, and returns its id and its record.
    pub(super) fn begin_put(&self, key: usize) -> (u64, Record) {
        let id = self.next_id();
        let record = Record::live(version(id), id.to_le_bytes().repeat(1 + below(24)));
        self.0.lock().unwrap().writes[key].push((id, Some(record.clone())));
        (id, record)
    }

    /// Records the start of a removal, and returns its id.
    pub(super) fn begin_removal(&self, key: usize) -> u64 {
        let id = self.next_id();
        self.0.lock().unwrap().writes[key].push((id, None));
        id
    }

    pub(super) fn acknowledge(&self, key: usize, id: u64, is_durable: bool) {
        let mut state = self.0.lock().unwrap();
        state.acknowledged[key] = id;
        if is_durable {
            state.durable[key] = id;
        }
    }

    /// Runs `sync`, which must make all acknowledged writes durable.
    pub(super) fn sync_with(&self, sync: impl FnOnce()) {
        let synced = self.acknowledged();
        sync();
        for (durable, synced) in self.0.lock().unwrap().durable.iter_mut().zip(synced) {
            *durable = synced.max(*durable);
        }
    }

    pub(super) fn acknowledged(&self) -> Cut {
        self.0.lock().unwrap().acknowledged
    }

    pub(super) fn durable(&self) -> Cut {
        self.0.lock().unwrap().durable
    }

    /// Returns the results allowed for an observation that began at `since` and has just ended.
    pub(super) fn allowed(&self, since: Cut) -> Allowed {
        let state = self.0.lock().unwrap();
        Allowed(std::array::from_fn(|key| {
            let writes = [&(0, None)].into_iter().chain(&state.writes[key]);
            writes.filter(|(id, _)| *id >= since[key]).map(|(_, record)| record.clone()).collect()
        }))
    }
}

/// The records that each key may have. `None` is absence or a tombstone.
pub(super) struct Allowed([Vec<Option<Record>>; KEYS]);

impl Allowed {
    pub(super) fn check(
        &self,
        observer: &str,
        key: usize,
        found: Result<Option<Record>, ReadError>,
    ) {
        let found = found.map(|record| record.filter(|record| !record.is_tombstone()));
        check(found.as_ref().is_ok_and(|found| self.0[key].contains(found)), || {
            let id =
                |record: &Option<Record>| record.as_ref().map(|it| it.version.timestamp.bits());
            let found = found.as_ref().map(id);
            let allowed = Vec::from_iter(self.0[key].iter().map(id));
            format!("{observer} finds {found:?} for key {key}, but may find only {allowed:?}")
        });
    }
}

pub(super) fn key(number: usize) -> Key {
    Key::new(vec![b'a' + u8::try_from(number).unwrap()]).unwrap()
}

pub(super) fn node() -> NodeId {
    NodeId::new("n1").unwrap()
}

pub(super) fn version(id: u64) -> Version {
    Version { timestamp: Timestamp::from_bits(id), writer: Writer { node: node(), incarnation: 1 } }
}
