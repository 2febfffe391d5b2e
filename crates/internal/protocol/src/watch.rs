//! The reads of a node's log, and the changes that a prefix watch reports.

use std::time::Duration;

use bytes::Bytes;
use quorate_record::{Key, Timestamp, Version};

use crate::{KeyListEntry, watch_position::WatchPosition};

/// The last frame of a node's log that a watch has read. Only the store interprets it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogCursor {
    /// The frame's sequence number.
    pub seq: u64,
    /// The frame's offset in its segment, or 0 if it is not known.
    pub offset: u32,
    /// The frame's checksum.
    pub checksum: u32,
}

/// Where a read of a node's log starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogStart {
    /// At the end, for a new watch.
    End,
    /// After a cursor. If the log does not contain it, the read starts like [`Self::Since`].
    After(LogCursor),
    /// Before the first record whose timestamp is at least that of the request.
    Since,
}

/// A coordinator's request for the next changes in a node's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogRead {
    /// The prefix of the keys.
    pub prefix: Bytes,
    /// Where to start.
    pub start: LogStart,
    /// The low 32 bits of the incarnation to which the cursor in `start` belongs.
    pub incarnation: u32,
    /// The watch has reported all changes with an earlier timestamp.
    pub since: Timestamp,
    /// How long to wait for a change at the end of the log.
    pub wait: Duration,
}

/// A part of a node's log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogPage {
    /// The records with the requested prefix, in the order of the log.
    pub records: Vec<KeyListEntry>,
    /// Where to continue.
    pub next: LogCursor,
    /// Whether all writes that completed before the read began have been read.
    pub is_end: bool,
    /// Whether frames were skipped. That omits the last record of a key only if it was purged.
    pub has_skipped: bool,
    /// Whether frames were lost, because the log is damaged or is not the one that the cursor belongs to.
    pub has_lost: bool,
}

/// The response to a [`LogRead`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogChanges {
    /// The changes.
    pub page: LogPage,
    /// The low 32 bits of the node's incarnation.
    pub incarnation: u32,
    /// The node expects no more writes below this timestamp, and holds no hint below it.
    pub floor: Timestamp,
    /// The node's purge horizon.
    pub horizon: Timestamp,
}

impl LogRead {
    /// A read that does not wait.
    #[must_use]
    pub const fn new(prefix: Bytes, start: LogStart, since: Timestamp) -> Self {
        Self { prefix, start, incarnation: 0, since, wait: Duration::ZERO }
    }
}

impl LogPage {
    /// An empty page that ends at `next`.
    #[must_use]
    pub fn new(next: LogCursor) -> Self {
        Self { next, ..Self::default() }
    }
}

impl LogChanges {
    /// Creates a response from its fields.
    #[must_use]
    pub const fn new(
        page: LogPage,
        incarnation: u32,
        floor: Timestamp,
        horizon: Timestamp,
    ) -> Self {
        Self { page, incarnation, floor, horizon }
    }
}

/// The reply to a [`WatchCommand`](crate::WatchCommand).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeBatch {
    /// The changes. They may repeat earlier ones, and those of a key may be out of order.
    pub changes: Vec<KeyChange>,
    /// The position after these changes.
    pub position: WatchPosition,
    /// Identifies the state that this node keeps for the watch.
    pub stream: u64,
}

/// A write or a delete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyChange {
    /// The key.
    pub key: Key,
    /// The version that clients see.
    pub version: Version,
    /// Orders the changes of the key. It is later than `version` if the value was stored again, which may undo a failed write.
    /// If it [is a dot](Version::is_dot), a later change with the same `order` is not a duplicate.
    pub order: Version,
    /// Whether the key was deleted.
    pub is_deleted: bool,
    /// When the value expires, in milliseconds since the Unix epoch. Expiry itself is not reported.
    pub expires_ms: Option<u64>,
}
