//! The known violations of the invariants `available` and `bounded`.
//!
//! Each is a fault of the product that is not fixed yet. A run counts it in its coverage instead of failing. Remove an exception
//! together with its cause, and do not widen one to silence a seed.

use quorate_node::Refusal;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exception {
    /// Requests race on a key that has rounds, and one loses or cannot learn its outcome.
    Race,
    /// An atomic request waits for an owner that is faulty: as its coordinator, or because the others disagree.
    FaultyOwner,
    /// A write with a context is sent to one owner, and cannot be sent to another if that one is faulty.
    FaultyIssuer,
    /// The latency between zones is taken for overload.
    DistanceAsLoad,
    /// Anti-entropy copies expired values back to owners that have purged them.
    ExpiredValuesRepaired,
    /// Anti-entropy sends tombstones to an owner that has purged them since it last reported its horizon.
    PurgedTombstonesSent,
    /// While a node is down, nothing is purged, and its hints pile up.
    PurgeWaitsForAllNodes,
}

impl Exception {
    /// The name under which [`Coverage`](crate::Coverage) counts it.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Race => "exception: race on a key with rounds",
            Self::FaultyOwner => "exception: atomic request with a faulty owner",
            Self::FaultyIssuer => "exception: write with a context and a faulty owner",
            Self::DistanceAsLoad => "exception: distance taken for load",
            Self::ExpiredValuesRepaired => "exception: expired values repaired",
            Self::PurgedTombstonesSent => "exception: purged tombstones sent",
            Self::PurgeWaitsForAllNodes => "exception: no purge while a node is down",
        }
    }
}

/// The circumstances of a request that has failed although it had a healthy quorum.
#[derive(Debug)]
pub(crate) struct FailedRequest {
    pub(crate) refusal: Option<Refusal>,
    pub(crate) is_atomic: bool,
    pub(crate) has_context: bool,
    /// Whether an owner has ever made a promise for the key.
    pub(crate) has_rounds: bool,
    /// Whether another request for the key was open at the same time.
    pub(crate) has_raced: bool,
    /// Whether one of the key's owners, or a link between them, had a fault.
    pub(crate) has_faulty_owner: bool,
    pub(crate) has_distance: bool,
}

impl FailedRequest {
    pub(crate) fn exception(&self) -> Option<Exception> {
        Some(match self {
            Self { refusal: Some(Refusal::Overloaded), has_distance: true, .. } => {
                Exception::DistanceAsLoad
            }
            Self { has_context: true, has_faulty_owner: true, .. } => Exception::FaultyIssuer,
            Self { is_atomic: true, has_faulty_owner: true, .. } => Exception::FaultyOwner,
            Self { has_rounds: true, has_raced: true, .. } => Exception::Race,
            _ => return None,
        })
    }
}

/// A quantity that must level off under steady traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Quantity {
    Records,
    Hints,
    Promises,
    RecordsCopied,
}

/// The circumstances in which a quantity has exceeded its bound.
#[derive(Debug)]
pub(crate) struct Growth {
    pub(crate) quantity: Quantity,
    pub(crate) has_expiry: bool,
    pub(crate) has_node_down: bool,
}

impl Growth {
    pub(crate) fn exception(&self) -> Option<Exception> {
        Some(match self {
            Self { quantity: Quantity::Records | Quantity::Hints, has_node_down: true, .. } => {
                Exception::PurgeWaitsForAllNodes
            }
            Self { quantity: Quantity::RecordsCopied, has_expiry: false, has_node_down: false } => {
                Exception::PurgedTombstonesSent
            }
            Self { quantity: Quantity::RecordsCopied, has_expiry: true, has_node_down: false } => {
                Exception::ExpiredValuesRepaired
            }
            _ => return None,
        })
    }
}
