//! Buffers entries and sorts them by token before they are imported.
//!
//! The ledger, which records what was imported, is partitioned by token, and a batch must read and
//! write every part in which it has a key. In file order, each batch could touch all parts. The
//! buffer therefore collects many batches' worth of entries and emits them in ascending sweeps over
//! the tokens, like the runs of an external sort.

use std::{
    collections::{BTreeMap, btree_map},
    ops::Bound,
};

use crate::{Entry, ledger::Id};

/// The buffer's memory limit.
const BUFFER_BYTES: usize = 128 << 20;
/// The maximum number of entries, and of bytes, written between two ledger updates.
pub(crate) const BATCH_ENTRIES: usize = 16 * 1024;
pub(crate) const BATCH_BYTES: usize = 16 << 20;

/// Entries waiting to be written. Only the newest entry for each key is kept.
#[derive(Default)]
pub(crate) struct Buffer {
    entries: BTreeMap<Id, Entry>,
    bytes: usize,
    /// Where the last batch ended; `None` at the beginning of a sweep.
    position: Option<Id>,
}

impl Buffer {
    /// Adds an entry. If the buffer already has one for the same key, keeps the newer of the two
    /// and returns `false`.
    pub(crate) fn insert(&mut self, entry: Entry) -> bool {
        match self.entries.entry(Id::of(&entry.key)) {
            btree_map::Entry::Vacant(place) => {
                self.bytes += memory(place.insert(entry));
                true
            }
            btree_map::Entry::Occupied(mut place) => {
                if entry.rank() > place.get().rank() {
                    self.bytes += memory(&entry);
                    self.bytes -= memory(&place.insert(entry));
                }
                false
            }
        }
    }

    pub(crate) const fn is_full(&self) -> bool {
        self.bytes >= BUFFER_BYTES
    }

    /// The estimated memory use of the entries.
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn take_all(&mut self) -> BTreeMap<Id, Entry> {
        std::mem::take(self).entries
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Removes and returns the next batch in token order, wrapping around to the start at the end
    /// of a sweep.
    pub(crate) fn take_batch(&mut self) -> Vec<(Id, Entry)> {
        let last = self.entries.last_key_value().map(|(id, _)| *id);
        let position = self.position.filter(|position| Some(*position) < last);
        let start = position.map_or(Bound::Unbounded, Bound::Excluded);
        let mut ids = Vec::new();
        let mut bytes = 0;
        for (id, entry) in self.entries.range((start, Bound::Unbounded)).take(BATCH_ENTRIES) {
            ids.push(*id);
            bytes += memory(entry);
            if bytes >= BATCH_BYTES {
                break;
            }
        }
        self.bytes -= bytes;
        // A short batch ends the sweep. Otherwise, input in ascending order could prolong the sweep
        // with batches of a single entry.
        let is_short = ids.len() < BATCH_ENTRIES && bytes < BATCH_BYTES;
        self.position = ids.last().copied().filter(|_| !is_short);
        ids.iter().filter_map(|id| self.entries.remove_entry(id)).collect()
    }
}

/// Estimates an entry's memory use in the buffer, assuming that B-tree nodes are two-thirds full.
pub(crate) fn memory(entry: &Entry) -> usize {
    let value = entry.value_bytes();
    let media_type = entry.media_type.as_ref().map_or(0, |it| it.as_str().len());
    let fixed = size_of::<(Id, Entry)>() * 3 / 2 + size_of_val(&entry.older[..]);
    // This keeps few of them in temporary files, and in one batch.
    let collection = if entry.collection.is_some() { BATCH_BYTES / 4 } else { 0 };
    fixed + collection + entry.key.as_bytes().len() + value + media_type
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use bytes::Bytes;
    use quorate_record::{Key, Timestamp};

    use super::*;

    fn entry(number: usize, value: &Bytes, at: u64) -> Entry {
        let key = Key::new(Bytes::from(number.to_string())).unwrap();
        Entry::new(key, Some(value.clone()), Timestamp::from_bits(at))
    }

    #[test]
    fn each_entry_is_taken_once_and_a_part_of_the_ledger_is_needed_once_in_a_sweep() {
        // The buffer holds 8,000 of these, and a batch 1,000.
        let value = Bytes::from(vec![0; 16 << 10]);
        let count = 32_000;
        let mut buffer = Buffer::default();
        let mut batches = Vec::new();
        for number in 0..count {
            assert!(buffer.insert(entry(number, &value, 1)));
            while buffer.is_full() {
                batches.push(buffer.take_batch());
            }
        }
        while !buffer.is_empty() {
            batches.push(buffer.take_batch());
        }
        assert_eq!(buffer.bytes, 0);
        let ids: Vec<_> = batches.iter().flatten().map(|(id, _)| *id).collect();
        assert_eq!((ids.len(), BTreeSet::from_iter(&ids).len()), (count, count));
        let parts = |batch: &Vec<(Id, Entry)>| {
            batch.iter().map(|(id, _)| id.part()).collect::<BTreeSet<_>>().len()
        };
        // In arrival order, the batches would touch 20,000 parts.
        let needed: usize = batches.iter().map(parts).sum();
        assert!(needed <= 4 * 1024, "{needed}");
    }

    #[test]
    fn the_first_of_the_newest_entries_of_a_key_is_kept() {
        let short = Bytes::from("short");
        let long = Bytes::from("a longer one");
        let mut buffer = Buffer::default();
        assert!(buffer.insert(entry(0, &short, 2)));
        assert!(!buffer.insert(entry(0, &long, 3)));
        assert!(!buffer.insert(entry(0, &short, 1)));
        assert!(!buffer.insert(entry(0, &short, 3)));
        let [(_, kept)] = buffer.take_batch().try_into().unwrap();
        assert_eq!(kept, entry(0, &long, 3));
        assert_eq!(buffer.bytes, 0);
    }

    #[test]
    fn a_live_entry_is_preferred_to_an_expired_one_of_the_same_age() {
        let mut buffer = Buffer::default();
        let live = entry(0, &Bytes::new(), 0);
        buffer.insert(Entry { expires_ms: Some(1), ..live.clone() });
        buffer.insert(live.clone());
        assert_eq!(buffer.take_batch()[0].1, live);
    }
}
