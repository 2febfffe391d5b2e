//! How a store behaves.

use crate::log::LogOptions;

/// How a store behaves.
#[derive(Clone, Debug)]
pub struct StoreOptions {
    /// Places a key in the token space. It must be the same at every opening.
    pub token_of: fn(&[u8]) -> u64,
    /// How its log behaves; [`LogOptions::next_seq_at_least`] and [`LogOptions::replay_after`] are set by the store
    /// itself. If the log has threads, so has the store: one that [compacts](crate::Store::compact).
    pub log: LogOptions,
    /// A snapshot is [due](crate::Store::snapshot_due) when so many bytes, and as many as a snapshot has, were logged
    /// since the last one.
    pub snapshot_after_bytes: u64,
    /// Dead bytes in the log, in percent of the live ones, from which segments are compacted while there are writes. At
    /// a sixth more compaction does not pause any more; without writes it begins at a sixth. A greater value means less
    /// copying, and more space on the disk. The store's own thread also waits until the dead bytes would fill a segment.
    pub compact_at_percent: u64,
    /// Memory for a cache of small records that were read recently, with 128 bytes of overhead for each. A hit saves
    /// the system call that reads the file, which the page cache of the system does not. Each of 256 parts of the token
    /// space has an equal share, so less than 1 MiB has little effect. Records above 32 KiB are not cached. 0 by
    /// default: next to the cost of a request over the network, a system call is small.
    pub cache_bytes: u64,
    /// Cells of the sketch that is maintained for each of the [`BUCKETS`](crate::BUCKETS), 32 bytes each once a bucket
    /// has more than half as many records. With them the cost of [`Store::sketches`](crate::Store::sketches) has a bound for any
    /// number of records, and a write costs 0.2 µs more. 0 by default: sketches are computed when they are asked for.
    pub sketch_cells: usize,
    /// The key of the hash that tells keys apart in memory. It must be secret, so that clients cannot construct
    /// collisions. Random by default, and then kept in snapshots.
    pub secret: Option<[u8; 16]>,
}

impl StoreOptions {
    /// The default options for keys that are placed by `token_of`.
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
