//! The data directory of a node: [`start`] opens it and builds the node, and [`DataDir`] executes the node's store operations.
//!
//! The server runs this on real files, and the simulator on simulated ones.

mod backup;
mod changes;
mod data_dir;
mod disk_fault;
mod disk_id;
mod disk_read;
mod execute;
mod history;
mod layout_file;
mod level_file;
mod log_holds;
mod migration;
mod open;
mod pinned_fs;
mod pins;
mod purges;
mod read_batch;
mod replaced;
mod space;
mod start;

pub use self::{backup::cluster_of, disk_fault::DiskFault, replaced::renew_if_replaced};
pub use backup::{RestoreError, RestoredNode, restore};
pub use data_dir::{DataDir, Lane};
pub use disk_read::DiskRead;
pub use migration::awaits_migration;
pub use open::{HINTS_DIR, LocalOptions, OpenError, Opened};
use quorate_record::MAX_NODE_ID_BYTES;
use quorate_ring::MAX_NODES;
use quorate_storage::{HintLog, MAX_NOTES_BYTES, Store};
pub use start::{StartConfig, StartError, Started, start};

/// The records and the hint queue of a node.
pub struct Local {
    /// The records that the node holds as a replica.
    pub store: Store,
    /// The hints that the node holds for other replicas.
    pub hints: HintLog,
}

// A node's notes list the incarnation of every other node, and must fit even for the largest
// cluster.
const _: () = assert!(256 + MAX_NODES * (1 + MAX_NODE_ID_BYTES + 8) <= MAX_NOTES_BYTES);

// Anti-entropy compares the store's buckets directly, so both must use the same number.
const _: () = assert!(quorate_storage::BUCKETS == quorate_antientropy::BUCKETS);
