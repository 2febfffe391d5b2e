//! A simulated process: a running node and its open files.

use std::collections::VecDeque;

use quorate_local::{DataDir, LocalOptions, Started};
use quorate_node::{MAX_CELLS, Node, NodeOptions, Verdict};
use quorate_record::Hint;
use quorate_storage::{
    Drive, HintLog, HintLogOptions, LogOptions, Store, StoreOptions, SyncPolicy,
};

/// The path of the data directory on every machine.
pub(crate) const DATA_DIR: &str = "/data";

/// The options of a node's files. Sizes are small, so that rare events such as compaction happen in every run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileOptions {
    /// When writes are synced, relative to their acknowledgement.
    pub sync: SyncPolicy,
    /// The size of a log segment. The largest record must fit into one.
    pub segment_bytes: u64,
    /// Size of the largest record, at most 160 KiB.
    pub max_payload_bytes: u64,
    /// A snapshot is taken after this many bytes have been logged since the previous one.
    pub snapshot_after_bytes: u64,
}

impl Default for FileOptions {
    fn default() -> Self {
        Self {
            sync: SyncPolicy::Always,
            segment_bytes: 256 << 10,
            max_payload_bytes: 160 << 10,
            snapshot_after_bytes: 256 << 10,
        }
    }
}

impl FileOptions {
    pub(crate) fn local(&self) -> LocalOptions {
        let mut store = StoreOptions::new(quorate_ring::token);
        store.log = self.log();
        store.snapshot_after_bytes = self.snapshot_after_bytes;
        store.compact_at_percent = 50;
        // Small enough that each shard of the store caches only a few records.
        store.cache_bytes = 512 << 10;
        store.sketch_cells = MAX_CELLS;
        store.secret = Some(*b"the same one ago");
        let hints =
            HintLogOptions { log: self.log(), dead_bytes_at_least: self.snapshot_after_bytes };
        LocalOptions { store, hints }
    }

    fn log(&self) -> LogOptions {
        LogOptions {
            sync: self.sync,
            drive: Drive::Manual,
            segment_bytes: self.segment_bytes,
            max_payload_bytes: self.max_payload_bytes,
            queue_bytes: 1 << 20,
            prepare_ahead_bytes: 16 << 10,
            prepare_chunk_bytes: 16 << 10,
            max_spares: 2,
            ..LogOptions::default()
        }
    }
}

/// A running node, with its files open.
pub(crate) struct Process {
    pub(crate) node: Node,
    pub(crate) data_dir: DataDir,
    /// The node's decisions to accept, reject or replace connections that have not been executed yet.
    pub(crate) verdicts: VecDeque<Verdict>,
    /// Set once the node has requested a new incarnation, whose number must be greater than this value.
    pub(crate) renewal: Option<u64>,
    /// The time of the node's next scheduled wake-up, if any.
    pub(crate) wake_us: Option<u64>,
    /// Whether a write-and-sync is scheduled for the store's log and for the hint log.
    pub(crate) turns: [bool; 2],
    /// The limit on the total size of hints. It is the configured limit, unless the node started with a larger queue;
    /// then it follows that queue down as it drains.
    pub(crate) max_hint_bytes: u64,
}

/// One of a node's two logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Which {
    Store,
    Hints,
}

impl Process {
    pub(crate) fn new(Started { node, data_dir, .. }: Started, options: &NodeOptions) -> Self {
        Self {
            max_hint_bytes: options.hint_max_bytes.max(node.hints().used_bytes()),
            node,
            data_dir,
            verdicts: VecDeque::new(),
            renewal: None,
            wake_us: None,
            turns: [false; 2],
        }
    }

    pub(crate) fn store(&self) -> &Store {
        self.data_dir.store()
    }

    pub(crate) fn hint_log(&self) -> &HintLog {
        self.data_dir.hints()
    }

    /// The hints in the queue; `None` if the disk fails.
    pub(crate) fn hints(&self) -> Option<Vec<Hint>> {
        let mut hints = Vec::new();
        let mut after = None;
        loop {
            let page = self.hint_log().page(after, usize::MAX).ok()?;
            hints.extend(page.hints);
            after = page.last;
            if after.is_none() {
                return Some(hints);
            }
        }
    }
}
