//! The messages with which a follower reads the logs of all nodes, to archive every change (`docs/design/archives.md`).

mod codec;

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use quorate_record::{NodeId, Timestamp};

pub use self::codec::{HistoryRecords, put_history_record};
use crate::LogCursor;

/// The longest time for which a node keeps its log for a follower that has stopped reading.
pub const MAX_LOG_HOLD: Duration = Duration::from_hours(1);

/// The hold of a single backup. A longer one shows that the cluster has an archive.
pub const BACKUP_LOG_HOLD: Duration = Duration::from_mins(1);

/// A request of a follower to one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HistoryRequest {
    /// Requests the node's [`LogStatus`].
    Status {
        /// Whether the node first raises its write floor.
        raises_floor: bool,
    },
    /// Requests a [`RecordPage`].
    Records(RecordsRequest),
}

/// The response to a [`HistoryRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HistoryResponse {
    /// See [`HistoryRequest::Status`].
    Status(LogStatus),
    /// See [`HistoryRequest::Records`].
    Records(RecordPage),
}

impl HistoryResponse {
    /// The size of the records in the response.
    pub const fn record_bytes(&self) -> usize {
        match self {
            Self::Status(_) => 0,
            Self::Records(page) => page.records.len(),
        }
    }
}

/// A position in the log of one incarnation of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryCursor {
    /// The incarnation.
    pub incarnation: u64,
    /// The last frame that was read.
    pub mark: LogCursor,
}

/// Where a follower continues in a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HistoryStart {
    /// At the end. The page has no records.
    End,
    /// At the first frame that the node has ever written.
    Beginning,
    /// Before the first current record that the request asks for. This is a gap, because it can miss overwritten ones.
    Since,
    /// After a cursor. If the log does not have it, this is like [`Since`](Self::Since).
    After(HistoryCursor),
}

/// A request for the next records of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordsRequest {
    /// Where to start.
    pub start: HistoryStart,
    /// Records with an earlier version are left out, apart from journals: a commit that uses a held promise can be older than its locks.
    pub since: Timestamp,
    /// Identifies the follower.
    pub follower: u64,
    /// The cursor from which the follower would continue after a restart. The node keeps its log from there.
    pub saved: Option<HistoryCursor>,
    /// How long the node keeps it, up to [`MAX_LOG_HOLD`].
    pub hold: Duration,
}

/// A part of a node's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordPage {
    /// The id of the node's cluster.
    pub cluster: u64,
    /// The records, for [`HistoryRecords`]. They have their locks, but no stored results.
    pub records: Bytes,
    /// Where to continue.
    pub next: HistoryCursor,
    /// Whether all writes that completed before the request have been read.
    pub is_end: bool,
    /// Whether frames before `next` were skipped or lost.
    pub has_gap: bool,
    /// See [`LogStatus::newest`].
    pub newest: Timestamp,
}

/// The facts from which a follower concludes up to which version it has all records of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogStatus {
    /// The cluster, as the node knew it when the request arrived.
    pub members: Members,
    /// The node accepts no new version below this.
    pub floor: Timestamp,
    /// The version of the oldest lock in its store.
    pub oldest_lock: Option<Timestamp>,
    /// Lower bounds for the hints that it holds, or that its running writes may leave. A target can appear more than once.
    pub oldest_hints: Vec<(NodeId, Timestamp)>,
    /// The node has issued and stored no version above this, unless the others reject that as too far ahead.
    pub newest: Timestamp,
    /// How far the time in versions is ahead of Unix time.
    pub ahead_ms: i64,
}

/// The nodes of one epoch of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Members {
    /// The id of the cluster.
    pub cluster: u64,
    /// The number of the epoch.
    pub epoch: u64,
    /// The least number of nodes that hold an atomic write, or one with the default quorum.
    pub copies: usize,
    /// The members, in the order of their ids.
    pub nodes: Vec<(NodeId, MemberRole)>,
    /// The failure domain of each node that shares one. A domain has at most one of the `copies` (`docs/design/hosts.md`).
    pub domains: BTreeMap<NodeId, String>,
}

/// The part that a member has in the writes of an epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberRole {
    /// It may hold one of the copies that a write needs.
    Active,
    /// A layout change removes it. Each write of this epoch has enough copies on the other members.
    Leaving,
    /// It takes no part in requests.
    Suspended,
}

/// Asks a store to keep its log for a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogHold {
    /// Identifies the follower.
    pub follower: u64,
    /// The last frame that the follower no longer needs; `None` if it has saved no position in this log.
    pub saved_seq: Option<u64>,
    /// When the hold ends, by the node's wall clock.
    pub until_ms: u64,
}

/// The result of `StoreOp::ListOpenWork`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OpenWork {
    /// The token and the version of each lock.
    pub locks: Vec<(u64, Timestamp)>,
    /// A lower bound for the durable hints of each target.
    pub oldest_hints: Vec<(NodeId, Timestamp)>,
}
