//! The values of an attempt's keys, while its transactions run on them.

use std::collections::BTreeMap;

use quorate_record::{Key, Record, Timestamp, Version, Writer};

use crate::{
    api::{peer::value_bytes, step::LockedWrite},
    context::{absent_deletes::DeleteRecorder, clock::UnixTime},
};

/// The writes of one transaction or of several, each with the version that clients see.
pub(super) type Writes = BTreeMap<Key, Record>;

/// The state of the keys after the transactions that have run so far.
#[derive(Debug)]
pub(super) struct Values<'a> {
    /// The result of the pass. An absent key has a tombstone.
    read: &'a BTreeMap<Key, Record>,
    writes: Writes,
    /// The size of `writes` in a journal.
    write_bytes: usize,
    pub(super) time: UnixTime,
    pub(super) deletes: &'a DeleteRecorder,
    writer: Writer,
    /// At least the timestamp of every record that was read or written.
    greatest: Timestamp,
}

impl<'a> Values<'a> {
    /// `greatest` is at least the timestamp of the newest record that the attempt has read or locked.
    pub(super) const fn new(
        read: &'a BTreeMap<Key, Record>,
        greatest: Timestamp,
        writer: Writer,
        time: UnixTime,
        deletes: &'a DeleteRecorder,
    ) -> Self {
        Self { read, writes: Writes::new(), write_bytes: 0, time, deletes, writer, greatest }
    }

    pub(super) fn get(&self, key: &Key) -> Option<&Record> {
        self.writes.get(key).or_else(|| self.read.get(key))
    }

    /// The version for the writes of the next transaction.
    ///
    /// It is the lowest that is possible, and not the current time. The promises that came with the locks are then high
    /// enough for the unlocks.
    pub(super) const fn next_version(&self) -> Version {
        Version::of_transaction(self.greatest.next(), self.writer)
    }

    /// Adds the writes of the next transaction. Returns `false`, and adds none, if the journal would exceed `max_bytes`.
    pub(super) fn write(&mut self, writes: Writes, max_bytes: usize) -> bool {
        let replaced = writes.keys().filter_map(|key| self.writes.get_key_value(key));
        let write_bytes = self.write_bytes + size_bytes(writes.iter()) - size_bytes(replaced);
        if write_bytes > max_bytes {
            return false;
        }
        if !writes.is_empty() {
            self.greatest = self.greatest.next();
        }
        self.write_bytes = write_bytes;
        self.writes.extend(writes);
        true
    }

    /// The size of the writes so far.
    pub(super) const fn write_bytes(&self) -> usize {
        self.write_bytes
    }

    /// All writes, and the greatest timestamp among them.
    pub(super) fn into_writes(self) -> (Writes, Timestamp) {
        (self.writes, self.greatest)
    }
}

/// The size of writes in a journal.
pub(super) fn size_bytes<'a>(writes: impl Iterator<Item = (&'a Key, &'a Record)>) -> usize {
    writes.map(|(key, record)| LockedWrite::size_bytes(key, value_bytes(record))).sum()
}
