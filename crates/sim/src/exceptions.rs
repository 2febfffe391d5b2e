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
    /// An owner responds after a write with a context has arrived, gets that write, and then has a fault. No other owner may get it.
    IssuerFailsAfterResponse,
}

impl Exception {
    /// The name under which [`Coverage`](crate::Coverage) counts it.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::BelowLevel5 => "exception: atomic request below level 5",
            Self::FailureBesideWrite => "exception: coordinator fails beside an atomic write",
            Self::IssuerFailsAfterResponse => "exception: issuer fails after it has responded",
        }
    }
}

/// The circumstances of a request that has failed although it had a healthy quorum.
#[derive(Debug)]
pub(crate) struct FailedRequest {
    pub(crate) refusal: Option<Refusal>,
    pub(crate) is_atomic: bool,
    /// Whether it was sent to an issuer that had responded since it began, and that issuer or its link has had a fault since.
    pub(crate) has_lost_issuer: bool,
    /// Whether an owner has ever made a promise for the key.
    pub(crate) has_rounds: bool,
    /// Whether another request for the key was open at the same time.
    pub(crate) has_raced: bool,
    /// Whether an owner has received the record of an atomic write since its round began.
    pub(crate) is_beside_write: bool,
    pub(crate) is_below_level_5: bool,
    /// Whether one of the key's owners, or a link between them, had a fault.
    pub(crate) has_faulty_owner: bool,
    /// Whether owners that were made to forget a round, as in a restart, have just let a write replace its record.
    pub(crate) has_overlooked_round: bool,
}

impl FailedRequest {
    pub(crate) fn exception(&self) -> Option<Exception> {
        Some(match self {
            Self { has_lost_issuer: true, .. } => Exception::IssuerFailsAfterResponse,
            Self { is_below_level_5: true, is_atomic: true, has_faulty_owner: true, .. }
            | Self { is_below_level_5: true, has_rounds: true, has_raced: true, .. } => {
                Exception::BelowLevel5
            }
            // This refusal stands for concurrent writes.
            Self {
                refusal: Some(Refusal::TooLate),
                is_beside_write: true,
                has_faulty_owner: true,
                ..
            }
            | Self { refusal: Some(Refusal::TooLate), has_overlooked_round: true, .. } => {
                Exception::FailureBesideWrite
            }
            _ => return None,
        })
    }
}
