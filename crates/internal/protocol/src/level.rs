//! The levels of formats and messages, and the errors of finishing an upgrade.

use std::fmt;

use quorate_record::NodeId;

use crate::Refusal;

/// A set of formats and messages. Each level includes those below it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Level(u32);

/// The levels of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Levels {
    /// The level that the cluster has reached.
    pub reached: Level,
    /// The newest level of the release that created the node's data directory.
    pub founded: Level,
    /// The newest level of the release that runs the node.
    pub newest: Level,
}

/// Why an upgrade cannot be finished yet.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UpgradeError {
    /// These nodes are down, or have not reported their version yet.
    #[error("{} not up: start {}, and try again", list(.0), if .0.len() == 1 { "it" } else { "them" })]
    NotUp(Vec<NodeId>),
    /// These nodes run an earlier release.
    #[error("{} still run an earlier version: upgrade them first", list(.0))]
    Older(Vec<NodeId>),
    /// These nodes have not confirmed the new level. They will learn it from their peers.
    #[error("the upgrade is finished, but not confirmed by {} yet", list(.0))]
    Unconfirmed(Vec<NodeId>),
    /// The level could not be written to the disk.
    #[error("the new level could not be persisted: {0}")]
    Refused(Refusal),
    /// The driver does not support levels.
    #[error("this program does not support it")]
    Unsupported,
}

fn list(nodes: &[NodeId]) -> String {
    let names: Vec<_> = nodes.iter().map(NodeId::as_str).collect();
    names.join(", ")
}

impl Level {
    /// The level of the first release.
    pub const OLDEST: Self = Self(1);
    /// The first level with conditional writes.
    pub const PROMISES: Self = Self(2);
    /// The first level with expiring values and media types.
    pub const EXPIRY: Self = Self(3);
    /// The first level with layout changes.
    pub const LAYOUTS: Self = Self(3);
    /// The first level with writes that keep concurrent values as siblings.
    pub const SIBLINGS: Self = Self(4);
    /// The first level at which a coordinator forwards writes to another one.
    pub const FORWARDING: Self = Self(4);
    /// The first level at which records store the results of recent operations, so that any node can retry an update.
    pub const STORED_RESULTS: Self = Self(5);
    /// The first level at which members can be suspended, and expired values are stripped of their contents.
    pub const SUSPENSION: Self = Self(5);
    /// The first level with local quorums, and with layouts that spread replicas evenly over zones.
    pub const REGIONS: Self = Self(5);
    /// The first level at which a key that gets only unconditional writes leaves its rounds.
    pub const LEAVING_ROUNDS: Self = Self(6);
    /// The first level at which a round may send its record as a delta.
    pub const DELTAS: Self = Self(6);
    /// The first level at which one message reads many keys.
    pub const BATCHED_READS: Self = Self(6);
    /// The first level with transactions over several keys.
    pub const TRANSACTIONS: Self = Self(6);
    /// The first level at which default requests are atomic, and a write without a majority is kept until one has decided on it.
    pub const PENDING_WRITES: Self = Self(7);
    /// The first level with replica groups.
    pub const GROUPS: Self = Self(7);
    /// The first level at which a round that stores a value again replaces no siblings.
    pub const MARKED_ROUNDS: Self = Self(8);
    /// The first level at which a journal shows which of its writes belong together.
    pub const WRITE_GROUPS: Self = Self(8);
    /// The first level at which publishers wait for the subscribers of other nodes.
    pub const PAUSED_TOPICS: Self = Self(8);
    /// The first level at which a condition can require that an absent key has not changed.
    pub const ABSENT_SINCE: Self = Self(8);
    /// The first level at which a usage identifies its disk.
    pub const DISK_IDS: Self = Self(8);
    /// The first level at which a collection can be a tree of pages.
    pub const TREES: Self = Self(8);
    /// The first level at which journals, roots and pages may exceed the largest value.
    pub const LARGE_RECORDS: Self = Self(9);
    /// The first level at which every node honors idempotency keys, and hides their markers.
    pub const MARKERS: Self = Self(9);
    /// The newest level that this release supports.
    pub const NEWEST: Self = Self(9);

    /// The level with this number, at least [`OLDEST`](Self::OLDEST).
    #[must_use]
    pub const fn new(number: u32) -> Self {
        if number < Self::OLDEST.0 { Self::OLDEST } else { Self(number) }
    }

    /// The level as a number.
    #[must_use]
    pub const fn number(self) -> u32 {
        self.0
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Levels {
    /// The levels of a node that runs this release, given those that its data directory has recorded.
    #[must_use]
    pub const fn new(reached: Level, founded: Level) -> Self {
        Self { reached, founded, newest: Level::NEWEST }
    }

    /// The levels of a node with a new data directory.
    #[must_use]
    pub const fn of_new_folder() -> Self {
        Self::new(Level::OLDEST, Level::NEWEST)
    }
}
