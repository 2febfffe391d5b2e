//! The expected sizes of values, with which requests reserve memory before they read.
//!
//! The store's index has the size of each local record. For other keys, the node remembers the large values that it has recently seen.
//! A wrong size only costs time: a request that finds more than it has reserved starts again.

use std::{
    collections::BTreeMap,
    fmt, mem,
    panic::AssertUnwindSafe,
    time::{Duration, Instant},
};

use quorate_record::{Key, MAX_VALUE_BYTES};

use crate::api::read_batch::MAX_BATCHED_RECORD_BYTES;

/// Values of up to this fraction of the ledger are counted by the slots of their requests: 4,096 of them take a quarter of it.
const SMALL_DIVISOR: usize = 16_384;
/// The maximum number of cached sizes. When the cache is full, its older half is evicted.
const MAX_REMEMBERED: usize = 32_768;
/// A size is remembered for this long, because this node does not see when the value shrinks.
const REMEMBERED_FOR: Duration = Duration::from_secs(10);

/// A view of the store's index.
pub struct RecordSizes {
    /// Returns the size of a key's record, or 0. It must not block.
    pub of_key: Box<dyn Fn(&Key) -> usize + Send + Sync>,
    /// The size of the largest record so far.
    pub largest_bytes: usize,
}

/// Nothing is large until the driver has [provided](Self::enable) the index.
#[derive(Debug)]
pub(crate) struct Sizes {
    index: Option<AssertUnwindSafe<RecordSizes>>,
    max_small_bytes: usize,
    /// Whether any large value has been seen. Until then, no request looks up a size.
    has_large_values: bool,
    /// The size of the largest value that this node has stored.
    largest_bytes: usize,
    /// The sizes that the index lacks, by the token of their key. The newer half is first.
    remembered: [BTreeMap<u64, Remembered>; 2],
    latest: Option<Remembered>,
}

#[derive(Clone, Copy, Debug)]
struct Remembered {
    bytes: usize,
    until: Instant,
}

impl Default for Sizes {
    fn default() -> Self {
        Self {
            index: None,
            max_small_bytes: usize::MAX,
            has_large_values: false,
            largest_bytes: 0,
            remembered: Default::default(),
            latest: None,
        }
    }
}

impl Sizes {
    pub(crate) fn enable(&mut self, index: RecordSizes, capacity_bytes: usize) {
        self.max_small_bytes = (capacity_bytes / SMALL_DIVISOR).min(MAX_BATCHED_RECORD_BYTES);
        self.note_stored(index.largest_bytes);
        self.index = Some(AssertUnwindSafe(index));
    }

    pub(crate) const fn max_small_bytes(&self) -> usize {
        self.max_small_bytes
    }

    pub(crate) const fn is_large(&self, bytes: usize) -> bool {
        bytes > self.max_small_bytes
    }

    pub(crate) const fn has_large_values(&self) -> bool {
        self.has_large_values
    }

    pub(crate) fn note_stored(&mut self, bytes: usize) {
        if self.is_large(bytes) {
            self.has_large_values = true;
            // Larger journals and roots last only until their flush, and must not take memory from replies and pages for good.
            self.largest_bytes = self.largest_bytes.max(bytes.min(MAX_VALUE_BYTES));
        }
    }

    pub(super) const fn largest_bytes(&self) -> usize {
        self.largest_bytes
    }

    /// The size of the local record of a key, or 0.
    pub(crate) fn stored_bytes(&self, key: &Key) -> usize {
        self.index.as_ref().map_or(0, |index| (index.of_key)(key))
    }

    #[inline]
    pub(crate) fn large_bytes(&self, key: &Key, now: Instant) -> usize {
        if self.has_large_values { self.look_up(key, now) } else { 0 }
    }

    fn look_up(&self, key: &Key, now: Instant) -> usize {
        let stored = Some(self.stored_bytes(key)).filter(|it| self.is_large(*it));
        let remembered = self.latest.filter(|it| now < it.until).and_then(|_| {
            let token = quorate_ring::token(key.as_bytes());
            self.remembered.iter().find_map(|half| half.get(&token)).filter(|it| now < it.until)
        });
        stored.max(remembered.map(|it| it.bytes)).unwrap_or(0)
    }

    pub(super) fn learn(&mut self, key: &Key, bytes: usize, now: Instant) -> bool {
        self.has_large_values = true;
        if bytes <= self.stored_bytes(key) {
            return false;
        }
        let is_unexpected = bytes > 2 * self.look_up(key, now);
        let size = Remembered { bytes, until: now + REMEMBERED_FOR };
        self.latest = Some(size);
        self.remember(key, size);
        is_unexpected
    }

    /// Assumes that an unknown value is as large as the last one that arrived, which has probably filled the replica's queue.
    pub(super) fn guess(&mut self, key: &Key, now: Instant) -> Option<usize> {
        if let bytes @ 1.. = self.large_bytes(key, now) {
            return Some(bytes);
        }
        let latest = self.latest.filter(|it| now < it.until && self.stored_bytes(key) == 0)?;
        self.remember(key, latest);
        Some(latest.bytes)
    }

    fn remember(&mut self, key: &Key, size: Remembered) {
        let [newer, older] = &mut self.remembered;
        if newer.len() >= MAX_REMEMBERED / 2 {
            *older = mem::take(newer);
        }
        newer.insert(quorate_ring::token(key.as_bytes()), size);
    }
}

impl fmt::Debug for RecordSizes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RecordSizes").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{key, origin};

    #[test]
    fn a_large_journal_counts_only_as_the_largest_value() {
        let mut sizes = Sizes::default();
        sizes.enable(RecordSizes { of_key: Box::new(|_| 0), largest_bytes: 0 }, 1 << 30);
        sizes.note_stored(32 << 20);
        assert_eq!(sizes.largest_bytes(), MAX_VALUE_BYTES);
    }

    #[test]
    fn sizes_come_from_the_index_or_from_recent_responses() {
        let mut sizes = Sizes::default();
        let now = origin();
        let of_key = Box::new(|it: &Key| if *it == key("own") { 500 } else { 0 });
        sizes.enable(RecordSizes { of_key, largest_bytes: 500 }, 100 * SMALL_DIVISOR);
        assert_eq!(["own", "far"].map(|it| sizes.large_bytes(&key(it), now)), [500, 0]);
        assert_eq!(sizes.guess(&key("far"), now), None);

        assert!(sizes.learn(&key("far"), 700, now) && !sizes.learn(&key("far"), 900, now));
        assert_eq!(sizes.guess(&key("other"), now), Some(900));
        let later = now + REMEMBERED_FOR;
        assert_eq!([now, later].map(|at| sizes.large_bytes(&key("far"), at)), [900, 0]);
    }
}
