//! The failures that the invariant `available` accepts although the request had a healthy quorum.
//!
//! A run counts each in its coverage instead of failing. Remove a known fault together with its cause, and do not widen an
//! exception to silence a seed.

pub(crate) mod streams;

use quorate_node::Refusal;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exception {
    // Known faults of the product.
    /// Below level 5, an atomic request races on a key with rounds, or depends on a faulty owner.
    BelowLevel5,
    /// The coordinator of an operation fails while an atomic write replaces the record with its result.
    FailureBesideWrite,
    /// An owner responds after a write with a context has arrived, gets that write, and then has a fault. No other owner may get it.
    IssuerFailsAfterResponse,

    // Stated limits, which many runs set far below those of a server.
    /// Clocks have differed by more than half of `max_clock_skew_ms`.
    ClockSkew,
    /// A node on its own cannot judge an expiry while it waits for the clock of a peer (decision 40).
    NoPeerClock,
    /// A write floor has overtaken a version of the key, because the grace period is shorter than a server would derive it.
    WriteFloor,
    /// A slow script has held up the queue of its key.
    SlowScript,
    /// An owner has reached `max_promises`.
    FullPromiseTable,
    /// An owner that is cut off from the others rejects promises at half of `max_promises` (decision 39).
    CrowdedPromiseTable,

    /// An injection site has made the request's node act as if it were overloaded.
    InjectedOverload,
}

impl Exception {
    /// The name under which [`Coverage`](crate::Coverage) counts it.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::BelowLevel5 => "exception: atomic request below level 5",
            Self::FailureBesideWrite => "exception: coordinator fails beside an atomic write",
            Self::IssuerFailsAfterResponse => "exception: issuer fails after it has responded",
            Self::ClockSkew => "exception: clock skew",
            Self::NoPeerClock => "exception: no clock of a peer",
            Self::WriteFloor => "exception: write floor within a short grace period",
            Self::SlowScript => "exception: slow script",
            Self::FullPromiseTable => "exception: full promise table",
            Self::CrowdedPromiseTable => "exception: crowded promise table of a cut-off owner",
            Self::InjectedOverload => "exception: injected overload",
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
    pub(crate) has_clock_skew: bool,
    /// Whether its node has had no healthy peer.
    pub(crate) is_alone: bool,
    /// Whether the grace period is short, and an owner has received a version of the key below its write floor.
    pub(crate) is_below_floor: bool,
    /// Whether it has timed out, and the scripts of one node were delayed for more than half of its time.
    pub(crate) has_waited_for_scripts: bool,
    pub(crate) has_full_table: bool,
    pub(crate) has_crowded_table: bool,
    /// Whether a site has rejected or queued a request at its node while it, or one that was open when it began, was open.
    pub(crate) has_injected_overload: bool,
}

impl FailedRequest {
    pub(crate) fn exception(&self) -> Option<Exception> {
        use Refusal::{ClockAhead, Overloaded, TooFarAhead, TooLate};
        Some(match self {
            Self { refusal: Some(ClockAhead | TooFarAhead), has_clock_skew: true, .. } => {
                Exception::ClockSkew
            }
            Self { refusal: Some(ClockAhead), is_alone: true, .. } => Exception::NoPeerClock,
            Self { refusal: Some(TooLate), is_below_floor: true, .. } => Exception::WriteFloor,
            Self { has_waited_for_scripts: true, is_atomic: true, .. } => Exception::SlowScript,
            Self { refusal: Some(Overloaded), has_full_table: true, .. } => {
                Exception::FullPromiseTable
            }
            Self {
                refusal: Some(Overloaded), has_crowded_table: true, is_atomic: true, ..
            } => Exception::CrowdedPromiseTable,
            Self { refusal: Some(Overloaded), has_injected_overload: true, .. } => {
                Exception::InjectedOverload
            }
            Self { has_lost_issuer: true, .. } => Exception::IssuerFailsAfterResponse,
            Self { is_below_level_5: true, is_atomic: true, has_faulty_owner: true, .. }
            | Self { is_below_level_5: true, has_rounds: true, has_raced: true, .. } => {
                Exception::BelowLevel5
            }
            // This refusal stands for concurrent writes.
            Self {
                refusal: Some(TooLate), is_beside_write: true, has_faulty_owner: true, ..
            }
            | Self { refusal: Some(TooLate), has_overlooked_round: true, .. } => {
                Exception::FailureBesideWrite
            }
            _ => return None,
        })
    }
}
