//! How a replica responds to a write, and why a node rejects a request.

use quorate_record::{Timestamp, Version};

/// The result of storing one record on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PutOutcome {
    /// The node has durably stored exactly this record.
    Stored,
    /// The node durably holds a newer record, with this version.
    Superseded(Version),
    /// The node rejected the record because it is older than this write floor or purge horizon.
    Below(Timestamp),
    /// The node rejected the record for another reason.
    Refused(Refusal),
}

impl PutOutcome {
    /// The result of a write that can only succeed or be refused, such as that of a hint or of the node's own state.
    pub fn into_result(self) -> Result<(), Refusal> {
        match self {
            Self::Refused(why) => Err(why),
            Self::Stored | Self::Superseded(_) | Self::Below(_) => Ok(()),
        }
    }
}

impl From<Result<(), Refusal>> for PutOutcome {
    fn from(result: Result<(), Refusal>) -> Self {
        result.map_or_else(Self::Refused, |()| Self::Stored)
    }
}

/// Why a node rejected a request. Nothing was changed, except possibly with [`LogFailed`](Self::LogFailed).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The disk is full.
    #[error("the disk is full")]
    DiskFull,
    /// Writing to the log failed, so the record may or may not be found later. After a device error the node is not ready, and
    /// its log rejects writes until it is restarted.
    #[error(
        "the log has failed to store it; a node that is not ready takes no writes until it is restarted"
    )]
    LogFailed,
    /// A queue or a memory budget is full.
    #[error("overloaded")]
    Overloaded,
    /// The hint queue is full, or hints are disabled.
    #[error("no room for hints")]
    NoHintRoom,
    /// The node does not own the key.
    #[error("not an owner of the key")]
    NotOwner,
    /// The version is ahead of the node's clock by more than the allowed clock skew.
    #[error("the version is too far ahead of this node's clock")]
    TooFarAhead,
    /// Clock skew prevents the request, in one of two ways:
    ///
    /// - The node's versions are too far ahead of its peers' clocks. Too few peers would accept the write, so only this node
    ///   would hold it.
    /// - The result depends on whether a value has expired, and no majority of clocks agrees on the time.
    #[error(
        "versions of this node are too far ahead of its peers' clocks, or too few clocks agree to tell when a value \
         expires; see GET /ready and `clock` in GET /admin/status"
    )]
    ClockAhead,
    /// The request timed out before the node started it.
    #[error("the deadline had passed")]
    TooLate,
    /// The request exceeds a limit or is inconsistent.
    #[error("malformed request")]
    Malformed,
    /// The node cannot read the requested record. The key must not be treated as absent: another replica may have it.
    #[error("damaged here")]
    Damaged,
}

impl Refusal {
    /// Whether the cause is a disagreement between clocks.
    pub const fn is_about_clocks(&self) -> bool {
        matches!(self, Self::ClockAhead | Self::TooFarAhead)
    }
}
