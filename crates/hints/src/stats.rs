//! The statistics of a `HintBook`.

use quorate_record::NodeId;

use crate::HandoffState;

/// Statistics for all hints of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HintStats {
    /// The number of durable hints.
    pub count: u64,
    /// The total size of the durable hints, as measured by [`hint_bytes`](crate::hint_bytes).
    pub bytes: u64,
    /// The total size of the hints that are not durable yet.
    pub pending_bytes: u64,
    /// An upper bound on the age of the oldest durable hint, in milliseconds, or 0 if there are no
    /// hints.
    pub oldest_age_ms: u64,
    /// The number of delivered records.
    pub delivered: u64,
    /// The number of hints that were discarded as obsolete: their target [permanently
    /// rejected](crate::Handed::Dead) them as too old, because storing them could have brought a
    /// deleted key back.
    pub dead: u64,
    /// The number of hints that were lost because they were corrupt in the durable queue.
    pub damaged: u64,
    /// The number of expired best-effort hints.
    pub expired: u64,
    /// The number of best-effort hints that were evicted to free space.
    pub evicted: u64,
    /// The number of offered hints that were rejected.
    pub refused: u64,
}

/// Statistics for the hints of one target replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TargetStats {
    /// The replica that the hints are for.
    pub target: NodeId,
    /// The number of durable hints.
    pub count: u64,
    /// The total size of the durable hints, as measured by [`hint_bytes`](crate::hint_bytes).
    pub bytes: u64,
    /// An upper bound on the age of the oldest durable hint, in milliseconds, or 0 if there are no
    /// hints.
    pub oldest_age_ms: u64,
    /// The state of delivery to this target.
    pub state: HandoffState,
    /// The maximum number of records in the next batch.
    pub window: usize,
    /// The error of the last failed delivery, if any.
    pub last_error: Option<String>,
}
