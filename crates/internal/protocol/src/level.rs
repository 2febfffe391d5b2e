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
}

fn list(nodes: &[NodeId]) -> String {
    let names: Vec<_> = nodes.iter().map(NodeId::as_str).collect();
    names.join(", ")
}

impl Level {
    /// The lowest level at which a node runs. A data directory with a lower one is migrated when it opens.
    pub const OLDEST: Self = Self(10);
    /// The newest level that this release supports.
    pub const NEWEST: Self = Self(10);

    /// The level with this number.
    #[must_use]
    pub const fn new(number: u32) -> Self {
        Self(number)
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
    pub const fn of_new_directory() -> Self {
        Self::new(Level::OLDEST, Level::NEWEST)
    }
}
