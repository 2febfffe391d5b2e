use std::collections::BTreeMap;

use crate::{Key, NodeId, Record, Timestamp};

/// A write that is stored on behalf of a replica that missed it, for later delivery (hinted
/// handoff, Dynamo §4.6).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hint {
    /// The replica that the hint will be delivered to.
    pub target: NodeId,
    /// The record's key.
    pub key: Key,
    /// The record.
    pub record: Record,
    /// Whether the hint is required or best-effort.
    pub kind: HintKind,
    /// The time at which the hint was accepted, in milliseconds since the Unix epoch, according to
    /// the clock of the node that stores it.
    pub added_ms: u64,
}

/// Whether a hint is *required* (a write quorum may depend on it) or *best-effort*.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum HintKind {
    /// A best-effort hint, stored by a coordinator for a replica that missed a write. It did not
    /// count toward a quorum, so it may expire or be evicted. Anti-entropy then repairs the
    /// replica.
    Courtesy,
    /// A required hint, stored by a fallback node whose acknowledgement may have counted toward a
    /// write quorum. It never expires and is never evicted.
    Owed,
}

impl HintKind {
    /// A hint that may expire or be evicted. This is the preferred name for
    /// [`Courtesy`](Self::Courtesy).
    pub const BEST_EFFORT: Self = Self::Courtesy;
    /// A hint that must be kept until it is delivered. This is the preferred name for
    /// [`Owed`](Self::Owed).
    pub const REQUIRED: Self = Self::Owed;
}

/// The position of a hint in the on-disk hint queue. Positions are ordered by the time at which the
/// hints were written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HintPlace {
    /// The number of the segment file.
    pub segment: u64,
    /// The offset in the file, in bytes.
    pub offset: u64,
}

/// Summary statistics for the on-disk hint queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HintSummary {
    /// Statistics for each target replica that has hints.
    pub targets: BTreeMap<NodeId, HintsHeld>,
    /// A lower bound on the version timestamps of all queued hints, or `None` if the queue is
    /// empty.
    pub oldest_version: Option<Timestamp>,
    /// A lower bound on the time at which the oldest best-effort hint was accepted, in milliseconds
    /// since the Unix epoch, or `None` if there are no best-effort hints.
    pub courtesies_from_ms: Option<u64>,
}

/// Statistics for the queued hints of one target replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HintsHeld {
    /// The number of hints.
    pub count: u64,
    /// The total size of the hints in the queue, in bytes.
    pub bytes: u64,
    /// A lower bound on the time at which the oldest hint was accepted, in milliseconds since the
    /// Unix epoch.
    pub oldest_added_ms: u64,
}

/// The result of reading a batch of hints from the on-disk hint queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HintsFound {
    /// The hints, in queue order.
    pub hints: Vec<Hint>,
    /// The position after which the next read should continue, or `None` if there are no more
    /// hints.
    pub last: Option<HintPlace>,
    /// The target and size in bytes of each hint that was found to be corrupt since the previous
    /// read. These hints are lost.
    pub lost: Vec<(NodeId, u64)>,
    /// A summary of the whole queue at the time of the read.
    pub held: HintSummary,
}
