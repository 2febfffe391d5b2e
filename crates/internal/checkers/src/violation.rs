use std::fmt;

use quorate_record::{Key, NodeId, Version};

use super::history::OpId;

/// A violated guarantee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The key.
    pub key: Key,
    /// The operations that show the violation. Each [`ViolationKind`] documents their order.
    pub ops: Vec<OpId>,
    /// The kind of violation. It is boxed because it is large and rare.
    pub fault: Box<ViolationKind>,
}

/// The kind of a violation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ViolationKind {
    /// A read returned a value that was never written. Operations: the read.
    #[error("the read found {value}, which was never written")]
    Invented {
        /// The value.
        value: u64,
    },
    /// A read returned a value of another key. Operations: the read, the write.
    #[error("the read found {value}, which was written for the key {written_for}")]
    OtherKey {
        /// The value.
        value: u64,
        /// The key of its write.
        written_for: Key,
    },
    /// A read returned the value of a rejected write. Operations: the read, the write.
    #[error("the read found the value of a rejected write")]
    RejectedSeen,
    /// A read returned a value before its write began. Operations: the read, the write.
    #[error("the read returned before the write of its value began")]
    FromTheFuture,
    /// A read returned a value that had been overwritten. Operations: the read, the write it found, the later write.
    #[error(
        "the read found a value that was replaced by a write acknowledged before the read began"
    )]
    Overridden,
    /// A read found no value after an acknowledged put. Operations: the read, the write.
    #[error(
        "the read found no value, although a put was acknowledged before it began and no delete explains this"
    )]
    MissedPut,

    /// Two values were each observed after the other. Operations: for each value, the one that returned first and the
    /// one that began last.
    #[error(
        "no order of the operations explains both values, because each was read after the other one"
    )]
    ZonesOverlap,
    /// A value was observed within an interval in which the key must have held another value. Operations: for the other
    /// value and then for the observed one, the operation that returned first and the one that began last.
    #[error("a value was read while the key had another value all the time")]
    ZoneWithin,
    /// A tombstone has the version of a write that did not delete this key. Operations: the read, that write.
    #[error("the read found a tombstone under {version}, which is not a delete of this key")]
    NoSuchDelete {
        /// The version.
        version: Version,
    },
    /// No delete can have written a tombstone that was read. Operations: a read of the tombstone.
    #[error("no delete explains the tombstone {version}")]
    UnexplainedTombstone {
        /// The version.
        version: Version,
    },

    /// Two different writes or records share a version. Operations: the two, in the order of their start.
    #[error("two contents share the version {version}")]
    SharedVersion {
        /// The version.
        version: Version,
    },
    /// A later write did not get a greater version. Operations: the earlier write, the later write.
    #[error(
        "a write got the version {later}, which is not above {earlier} of a write acknowledged before it began"
    )]
    WriteOrder {
        /// The version of the earlier write.
        earlier: Version,
        /// The version of the later write.
        later: Version,
    },
    /// A read returned an older version than an acknowledged write had. Operations: the write, the read.
    #[error("a read found {}, which is below {acked} of a write acknowledged before it began", shown(.seen.as_ref()))]
    StaleVersion {
        /// The version of the write.
        acked: Version,
        /// The version that the read found.
        seen: Option<Version>,
    },
    /// A read returned an older version than an earlier read. Operations: the earlier read, the later read.
    #[error("a read found {}, after an earlier read had found {earlier}", shown(.later.as_ref()))]
    ReadOrder {
        /// The version that the earlier read found.
        earlier: Version,
        /// The version that the later read found.
        later: Option<Version>,
    },

    /// An acknowledged write was lost. Operations: the write.
    #[error("an acknowledged write is lost: it had the version {acked}, and the final one is {}", shown(.last.as_ref()))]
    Lost {
        /// The greatest acknowledged version.
        acked: Version,
        /// The final version.
        last: Option<Version>,
    },
    /// The final record has the version of an acknowledged write, but different content. Operations: that write, and
    /// the write of the final value if there is one.
    #[error(
        "the final record has the version {version} of an acknowledged write, but another content"
    )]
    Altered {
        /// The version.
        version: Version,
    },
    /// No write of this key explains its final value. Operations: the write of that value, if there is one.
    #[error("the final value is {value}, which no write of this key explains")]
    InventedEnd {
        /// The value.
        value: u64,
    },
    /// A deleted value reappeared. Operations: the delete, the read (if a read shows the violation), the write of the
    /// value.
    #[error("a value reappeared after its key was deleted, and was not written again")]
    Resurrected,
    /// An unacknowledged write won over an acknowledged write that began much later. Operations: the unacknowledged
    /// write, the acknowledged write, and the read (if a read shows the violation).
    #[error(
        "an unacknowledged write won over an acknowledged one that began {later_us} µs later, limit {bound_us}"
    )]
    LateGhost {
        /// The time between their starts.
        later_us: u64,
        /// The greatest allowed time.
        bound_us: u64,
    },

    /// A replica replaced a version with an older one. No operations are listed.
    #[error("{node} in its incarnation {incarnation:x} replaced {before} by {after}")]
    WentBack {
        /// The replica.
        node: NodeId,
        /// Its incarnation.
        incarnation: u64,
        /// The version that it had.
        before: Version,
        /// The older version that replaced it.
        after: Version,
    },
    /// Two owners have different records of the key. No operations are listed.
    #[error("the owners {one} and {other} have different records")]
    Diverged {
        /// An owner.
        one: NodeId,
        /// Another owner.
        other: NodeId,
    },
    /// An owner lacks a record that another owner has. No operations are listed.
    #[error("the owner {node} lacks the record of {holder}")]
    Missing {
        /// The owner that lacks the record.
        node: NodeId,
        /// An owner that has the record.
        holder: NodeId,
    },
    /// A node has a record of a key that it does not own. No operations are listed.
    #[error("{node} has a record of a key that it does not own")]
    Stray {
        /// The node with the record.
        node: NodeId,
    },

    /// A request got more than one response. Operations: the request.
    #[error("the request was answered {answers} times")]
    AnsweredAgain {
        /// The number of responses.
        answers: usize,
    },
    /// A request got no response. Operations: the request.
    #[error("the request was not answered, although client and coordinator were up")]
    Unanswered,
    /// A read got the response of a write, or the reverse. Operations: the request.
    #[error("the answer is of the wrong kind for the request")]
    WrongAnswer,
    /// A request succeeded with fewer nodes than its quorum requires. Operations: the request.
    #[error("success with {counted} of {needed} required nodes")]
    TooFew {
        /// The number of distinct nodes in the receipt.
        counted: usize,
        /// The required number.
        needed: usize,
    },
    /// A receipt lists a node twice. Operations: the request.
    #[error("the receipt names {node} twice")]
    CountedTwice {
        /// The node.
        node: NodeId,
    },
    /// A receipt counts a node that had to be an owner of the key, but is not. Operations: the request.
    #[error("the receipt counts {node}, which does not own the key")]
    NotAnOwner {
        /// The node.
        node: NodeId,
    },
    /// A request for a strict quorum counted a fallback. Operations: the request.
    #[error("the request excluded fallbacks, but the receipt has one")]
    Sloppy,
}

impl Violation {
    pub(crate) fn new(key: &Key, ops: impl Into<Vec<OpId>>, fault: ViolationKind) -> Self {
        Self { key: key.clone(), ops: ops.into(), fault: Box::new(fault) }
    }
}

impl ViolationKind {
    /// The name of the checker that reports this kind. Some invalid reads are also reported by a second checker.
    #[must_use]
    pub const fn checker(&self) -> &'static str {
        match self {
            Self::Invented { .. }
            | Self::OtherKey { .. }
            | Self::RejectedSeen
            | Self::FromTheFuture
            | Self::Overridden
            | Self::MissedPut => "regular",
            Self::ZonesOverlap
            | Self::ZoneWithin
            | Self::NoSuchDelete { .. }
            | Self::UnexplainedTombstone { .. } => "atomic",
            Self::SharedVersion { .. } | Self::WriteOrder { .. } | Self::StaleVersion { .. } => {
                "order"
            }
            Self::ReadOrder { .. } => "read_order",
            Self::Lost { .. } | Self::Altered { .. } | Self::InventedEnd { .. } => "durable",
            Self::Resurrected => "resurrection",
            Self::LateGhost { .. } => "ghosts",
            Self::WentBack { .. } => "monotonic",
            Self::Diverged { .. } | Self::Missing { .. } | Self::Stray { .. } => "converged",
            Self::AnsweredAgain { .. }
            | Self::Unanswered
            | Self::WrongAnswer
            | Self::TooFew { .. }
            | Self::CountedTwice { .. }
            | Self::NotAnOwner { .. }
            | Self::Sloppy => "honest",
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "key {}: {}", self.key, self.fault)?;
        let mut before = " (";
        for op in &self.ops {
            write!(f, "{before}{op}")?;
            before = ", ";
        }
        f.write_str(if self.ops.is_empty() { "" } else { ")" })
    }
}

fn shown(version: Option<&Version>) -> String {
    version.map_or_else(|| "nothing".to_owned(), Version::to_string)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_violation_shows_the_key_and_the_fault() {
        let key = Key::new("cat").unwrap();
        let fault = ViolationKind::TooFew { counted: 1, needed: 2 };
        assert_eq!(
            Violation::new(&key, [], fault).to_string(),
            "key cat: success with 1 of 2 required nodes"
        );
    }
}
