//! How much memory and disk a store takes.

use std::sync::atomic::Ordering;

use super::{BUCKETS, Store, index::ENTRY_BYTES, snapshot::EXPIRY_BYTES};

/// An entry with its share of a leaf that is three quarters full.
pub(crate) const KEY_MEMORY_BYTES: u64 = 62;
const EXPIRY_MEMORY_BYTES: u64 = 10;
/// A promise with a key of typical length, and its share of a hash table.
pub(crate) const PROMISE_MEMORY_BYTES: u64 = 256;
const SKETCH_CELL_BYTES: u64 = 32;
/// A restart may load this much beyond the index, or a quarter of the index if that is more.
const MAX_RELOADED_BYTES: u64 = 32 << 20;

/// The sizes of a store's parts, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Footprint {
    /// The memory of the index, computed from the number of keys. Unlike the resident size, it falls when keys are purged.
    pub index_bytes: u64,
    /// The size that a new snapshot would have.
    pub snapshot_bytes: u64,
    /// The used part of the log, including released segments whose files are still being removed.
    pub log_bytes: u64,
    /// Space that the file system counts as used, and that new frames can still take.
    pub preallocated_bytes: u64,
    /// The size of a segment, which is the most that compaction copies before it frees anything.
    pub segment_bytes: u64,
}

impl Store {
    /// Computes the store's sizes. It locks each shard briefly, and does no I/O.
    #[doc(hidden)]
    #[must_use]
    pub fn footprint(&self) -> Footprint {
        let core = &self.core;
        let keys = core.shards.counts().entries;
        let expiring = core.shards.expiring();
        // A bucket gets a sketch when it has half as many keys as that has cells.
        let cells = ((BUCKETS * core.options.sketch_cells) as u64).min(2 * keys);
        // One value that expires gives its whole leaf an array of times.
        let times = keys.min(expiring.saturating_mul(64));
        Footprint {
            index_bytes: keys * KEY_MEMORY_BYTES
                + times * EXPIRY_MEMORY_BYTES
                + cells * SKETCH_CELL_BYTES,
            snapshot_bytes: keys * ENTRY_BYTES as u64 + expiring * EXPIRY_BYTES as u64,
            log_bytes: core.log.stats().bytes + core.log.leaving_bytes.load(Ordering::SeqCst),
            preallocated_bytes: core.log.space.unused_bytes(),
            segment_bytes: core.options.log.segment_bytes,
        }
    }

    pub(super) fn restart_needs_much_memory(&self) -> bool {
        let reloaded_bytes = self.core.shards.reloaded_bytes.load(Ordering::Relaxed);
        reloaded_bytes > MAX_RELOADED_BYTES && reloaded_bytes > self.footprint().index_bytes / 4
    }
}
