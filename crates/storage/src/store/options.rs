//! The options of a store.

use crate::log::LogOptions;

/// Options for a [`Store`](crate::Store).
#[derive(Clone, Debug)]
pub struct StoreOptions {
    /// The hash function that maps a key to its token. It must be the same every time the store is opened.
    pub token_of: fn(&[u8]) -> u64,
    /// Options for the underlying log. The store overrides [`LogOptions::next_seq_at_least`] and
    /// [`LogOptions::replay_after`]. If the log runs background threads, the store also runs one that
    /// [compacts](crate::Store::compact).
    pub log: LogOptions,
    /// The snapshot threshold, in bytes. A new snapshot is [due](crate::Store::snapshot_due) when
    /// the amount of data logged since the last one exceeds both this value and the size of a
    /// snapshot.
    pub snapshot_after_bytes: u64,
    /// The compaction threshold: the amount of obsolete data in the log, as a percentage of the
    /// live data. A higher value copies less data, but uses more disk space.
    ///
    /// Background compaction starts at this threshold, or at one sixth of it while there are no
    /// writes, provided that there is enough obsolete data to fill a segment. It normally pauses
    /// between steps, but runs at full speed once the threshold is exceeded by a sixth.
    pub compact_at_percent: u64,
    /// The size in bytes of the cache for recently read records. Only records of up to 32 KiB are
    /// cached, and each has 128 bytes of overhead.
    ///
    /// Unlike a hit in the operating system's page cache, a hit here avoids the read system call. The memory is split
    /// evenly over 256 shards, so less than 1 MiB has little effect. The default is 0, because a system call is cheap
    /// compared with a network request.
    pub cache_bytes: u64,
    /// The size, in cells, of the precomputed sketches: summaries of records that replicas compare
    /// to find their differences. The store keeps one sketch for each of the
    /// [`BUCKETS`](crate::BUCKETS) that has more than half as many records as a sketch has cells.
    /// Each cell takes 32 bytes.
    ///
    /// Precomputed sketches bound the cost of [`Store::sketches`](crate::Store::sketches)
    /// regardless of the number of records, and add 0.2 µs to each write. The default is 0, which
    /// computes sketches on demand.
    pub sketch_cells: usize,
    /// The secret key of the hash function that the index uses. It must stay secret, because
    /// clients that know it can construct hash collisions. If `None` (the default), the store uses
    /// a random key, which it saves in snapshots.
    pub secret: Option<[u8; 16]>,
}

impl StoreOptions {
    /// Returns the default options, with `token_of` as the function that maps keys to tokens.
    #[must_use]
    pub fn new(token_of: fn(&[u8]) -> u64) -> Self {
        Self {
            token_of,
            log: LogOptions::default(),
            snapshot_after_bytes: 64 << 20,
            compact_at_percent: 75,
            cache_bytes: 0,
            sketch_cells: 0,
            secret: None,
        }
    }
}
