//! The known violations of the invariant `available`.
//!
//! Each is a fault of the product that is not fixed yet. A run counts it in its coverage instead of failing. Remove an exception
//! together with its cause, and do not widen one to silence a seed.

use quorate_node::Refusal;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exception {
    /// Below level 5, an atomic request races on a key with rounds, or depends on a faulty owner.
    BelowLevel5,
    /// The coordinator of an operation fails while an atomic write replaces the record with its result.
    FailureBesideWrite,
    /// A round races with a write that cannot join it: one that is not atomic, or that waits for more than a majority.
    RaceOutsideRounds,
    /// A write with a context is sent to one owner, and cannot be sent to another if that one is faulty.
    FaultyIssuer,
    /// A node has restarted during a partition. When that ends, outdated reports of its previous process make it look duplicated.
    OutdatedDispute,
}

impl Exception {
    /// The name under which [`Coverage`](crate::Coverage) counts it.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::BelowLevel5 => "exception: atomic request below level 5",
            Self::FailureBesideWrite => "exception: coordinator fails beside an atomic write",
            Self::RaceOutsideRounds => "exception: round races with a write that cannot join it",
            Self::FaultyIssuer => "exception: write with a context and a faulty owner",
            Self::OutdatedDispute => "exception: restarted node looks duplicated",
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
    /// Whether a write that cannot join a round was open at the same time, or is this request.
    pub(crate) has_raced_outside_rounds: bool,
    /// Whether an owner has received the record of an atomic write meanwhile.
    pub(crate) is_beside_write: bool,
    pub(crate) is_below_level_5: bool,
    /// Whether one of the key's owners, or a link between them, had a fault.
    pub(crate) has_faulty_owner: bool,
    /// Whether the node or an owner was taken to have two processes.
    pub(crate) has_dispute: bool,
}

impl FailedRequest {
    pub(crate) fn exception(&self) -> Option<Exception> {
        Some(match self {
            Self { has_dispute: true, .. } => Exception::OutdatedDispute,
            Self { has_context: true, has_faulty_owner: true, .. } => Exception::FaultyIssuer,
            Self { is_below_level_5: true, is_atomic: true, has_faulty_owner: true, .. }
            | Self { is_below_level_5: true, has_rounds: true, has_raced: true, .. } => {
                Exception::BelowLevel5
            }
            // This refusal stands for concurrent writes.
            Self {
                refusal: Some(Refusal::TooLate),
                has_faulty_owner: true,
                is_beside_write: true,
                ..
            } => Exception::FailureBesideWrite,
            Self { has_rounds: true, has_raced_outside_rounds: true, .. } => {
                Exception::RaceOutsideRounds
            }
            _ => return None,
        })
    }
}
