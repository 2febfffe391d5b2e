//! How much disk and memory a node uses, and why it has no room for a write.

use std::{fmt, num::NonZeroU32};

use quorate_record::NodeId;

use crate::Archival;

/// How much of a node's disk or memory is in use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fullness {
    /// There is enough room.
    #[default]
    Ample,
    /// About a fifth of the room is left, or less.
    Low,
    /// Only the reserve is left. Coordinators reject the writes that would use it.
    Full,
    /// The reserve is running out too. The node itself rejects such writes.
    Exhausted,
}

/// How full a node is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Shortage {
    /// The file system of its data directory.
    pub disk: Fullness,
    /// Its memory for keys.
    pub memory: Fullness,
    /// Whether one of them is at least halfway from [`Fullness::Full`] to [`Fullness::Exhausted`].
    #[doc(hidden)]
    pub is_reserve_low: bool,
}

impl Shortage {
    /// The state of a node with this disk and memory.
    #[must_use]
    pub const fn new(disk: Fullness, memory: Fullness) -> Self {
        Self { disk, memory, is_reserve_low: false }
    }
}

/// Why there is no room for a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NoSpace {
    /// An owner of the key that is full.
    pub node: NodeId,
    /// Whether it lacks memory, as opposed to disk space.
    pub is_memory: bool,
    /// A member without which deleted keys cannot be purged.
    pub purge_waits_for: Option<NodeId>,
}

impl fmt::Display for NoSpace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = self.node;
        if !self.is_memory {
            return write!(f, "the disk is full on {node}; delete keys or add disk space");
        }
        write!(f, "{node} is out of memory for new keys; delete keys or raise max_memory_bytes")?;
        self.purge_waits_for.map_or(Ok(()), |absent| {
            write!(f, ". Deletes free no memory until {absent} is back, or after `quorate layout suspend {absent}`")
        })
    }
}

/// The disk usage of a node, and the data that it has received in a layout change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The disk space that is available to the node, in bytes.
    pub free_bytes: u64,
    /// The size of the node's records, in bytes.
    pub held_bytes: u64,
    /// The bytes of records that the node has received for the current change, since the change began or the node started.
    pub received_bytes: u64,
    /// The period that `received_bytes` covers, in milliseconds.
    pub since_ms: u64,
    /// The node's statistics; `None` if its driver reports none.
    pub activity: Option<Activity>,
    /// The memory that the node's keys and hints take, in bytes.
    pub key_memory_bytes: u64,
    /// The limit on `key_memory_bytes`; `None` if it is unlimited.
    pub max_key_memory_bytes: Option<u64>,
    /// How full the node is. This is not sent to peers; use `Node::shortage` to get a peer's.
    pub shortage: Shortage,
    /// Identifies the file system, so that a shared disk is counted once; `None` if unknown.
    #[doc(hidden)]
    pub disk_id: Option<NonZeroU32>,
    /// Whether the node's log is being archived. Peers receive this in the node's facts, not in its usage.
    #[doc(hidden)]
    pub archival: Archival,
}

/// A node's statistics for monitoring. The node only passes them on to its peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Activity {
    /// The number of keys that the node stores, including tombstones.
    pub keys: u64,
    /// How many of those keys are tombstones.
    pub tombstones: u64,
    /// The number of hints that the node holds for other nodes.
    pub hints: u64,
    /// The time since the process started, in milliseconds.
    pub uptime_ms: u64,
    /// The length of the interval that the request statistics cover, in milliseconds.
    pub interval_ms: u32,
    /// The number of client requests in the interval.
    pub requests: u32,
    /// How many of those requests failed.
    pub failed: u32,
    /// The median latency in the interval, in microseconds.
    pub p50_us: u32,
    /// The 99th percentile of the latency in the interval, in microseconds.
    pub p99_us: u32,
    /// The major, minor and patch version of the node's release.
    pub release: [u32; 3],
}

impl Usage {
    /// The usage of a node that has received nothing in a layout change.
    #[must_use]
    pub const fn new(free_bytes: u64, held_bytes: u64) -> Self {
        Self {
            free_bytes,
            held_bytes,
            received_bytes: 0,
            since_ms: 0,
            activity: None,
            key_memory_bytes: 0,
            max_key_memory_bytes: None,
            shortage: Shortage::new(Fullness::Ample, Fullness::Ample),
            disk_id: None,
            archival: Archival::Never,
        }
    }

    /// Adds the bytes that the node has received for the current change in the last `since_ms` milliseconds.
    #[must_use]
    pub const fn with_received(self, received_bytes: u64, since_ms: u64) -> Self {
        Self { received_bytes, since_ms, ..self }
    }

    /// Sets the node's statistics.
    #[must_use]
    pub const fn with_activity(self, activity: Option<Activity>) -> Self {
        Self { activity, ..self }
    }
}
