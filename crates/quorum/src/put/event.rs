//! The events and actions of a write.

use std::time::Instant;

use crate::error::PutError;
use crate::receipt::PutReceipt;

/// A phase of a write. Each phase sends the record, or a version query, to the replicas. Responses
/// to earlier phases are ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Round {
    /// The first phase of an atomic write, which asks the replicas for their current versions.
    Asking,
    /// The first attempt, with the write's initial version.
    First,
    /// An attempt with a version above all those reported in the first phase or the version query.
    /// If a replica holds an even newer record, that record comes from a concurrent write.
    Second,
    /// A retry with a version above the write floors (minimum accepted versions) that replicas
    /// reported in the second phase.
    Third,
    /// The fourth and last attempt, with a version above those that replicas reported in the third
    /// phase.
    Fourth,
}

impl Round {
    /// The next phase, or `None` if this is the last one.
    pub(super) const fn next(self) -> Option<Self> {
        match self {
            Self::Asking | Self::First => Some(Self::Second),
            Self::Second => Some(Self::Third),
            Self::Third => Some(Self::Fourth),
            Self::Fourth => None,
        }
    }
}

/// How a request to a node failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Failure {
    /// The node has definitely not stored the record and never will: it rejected the request, or
    /// the request was never sent.
    Refused,
    /// The node may have stored the record: the request was sent, but no response arrived.
    Unknown,
}

/// An event that the caller reports to a running [`Put`](crate::Put).
///
/// Further variants may be added.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PutEvent<I, V> {
    /// `from` has durably stored the record, either as a replica or as a hint.
    Stored {
        /// The node that responded.
        from: I,
        /// The phase of the [`PutAction::Send`].
        round: Round,
    },
    /// `from` already holds a newer version of the key.
    Superseded {
        /// The node that responded.
        from: I,
        /// The phase of the [`PutAction::Send`].
        round: Round,
        /// The newer version.
        by: V,
    },
    /// `from` rejected the record because its version is below the node's write floor, the minimum
    /// version that the node accepts. Unlike [`Superseded`](Self::Superseded), this never counts as
    /// an ack, because the node holds no newer record.
    Below {
        /// The node that responded.
        from: I,
        /// The phase of the [`PutAction::Send`].
        round: Round,
        /// The node's write floor (minimum accepted version), which the next version must exceed.
        by: V,
    },
    /// `from` has durably stored the record, but does not count toward the quorum because it is
    /// recovering from data loss.
    Uncounted {
        /// The node that responded.
        from: I,
        /// The phase of the [`PutAction::Send`].
        round: Round,
    },
    /// `from` has lost its data since the request was sent, so its earlier responses no longer
    /// count.
    Void {
        /// The node that lost its data.
        from: I,
    },
    /// The response to the version query of an atomic write ([`Round::Asking`]).
    Told {
        /// The node that responded.
        from: I,
        /// The version that the node has durably stored, or `None` if it has no record of the key.
        holds: Option<V>,
    },
    /// The request to `from` failed.
    Failed {
        /// The node that the request was sent to.
        from: I,
        /// The phase of the [`PutAction::Send`].
        round: Round,
        /// Whether the node may have stored the record.
        failure: Failure,
    },
    /// The driver has given the record a new version, as requested by [`PutAction::Restamp`].
    Restamped {
        /// The new version.
        version: V,
    },
    /// The clock cannot issue the version requested by [`PutAction::Restamp`]. The write can still
    /// succeed if `w` replicas store the record in the current phase.
    RestampFailed,
    /// The coordinator has durably stored the hint requested by [`PutAction::KeepHint`].
    HintKept {
        /// The replica that the hint is for.
        replica: I,
        /// The phase of the [`PutAction::KeepHint`].
        round: Round,
    },
    /// The coordinator cannot store the hint. Anti-entropy will repair the replica.
    HintRefused {
        /// The replica that the hint is for.
        replica: I,
        /// The phase of the [`PutAction::KeepHint`].
        round: Round,
    },
    /// The timer set by [`PutAction::SetTimer`] has fired.
    TimerFired,
}

/// An I/O action that a [`Put`](crate::Put) asks its caller (the driver) to execute. Actions must
/// be executed in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PutAction<I, V> {
    /// Send the record to `to`, with the version for `round`. Report the result as
    /// [`PutEvent::Stored`], [`PutEvent::Superseded`], [`PutEvent::Below`], [`PutEvent::Uncounted`]
    /// or [`PutEvent::Failed`].
    ///
    /// In [`Round::Asking`], send a version query instead, and report [`PutEvent::Told`] or
    /// [`PutEvent::Failed`].
    Send {
        /// The node to send the request to.
        to: I,
        /// If `to` is a fallback, the replica for which it should store a hint. `None` if `to` is a
        /// replica.
        hint_for: Option<I>,
        /// The current phase, to be passed back with the result.
        round: Round,
    },
    /// Issue a version greater than `above` for the next phase. Report the result as
    /// [`PutEvent::Restamped`] or [`PutEvent::RestampFailed`].
    Restamp {
        /// The greatest version that any node reported.
        above: V,
    },
    /// Store the record on the coordinator as a hint for `replica`, with the version for `round`.
    /// Report the result as [`PutEvent::HintKept`] or [`PutEvent::HintRefused`].
    KeepHint {
        /// The replica that the hint is for.
        replica: I,
        /// The current phase, to be passed back with the result.
        round: Round,
    },
    /// Report [`PutEvent::TimerFired`] at or after `at`. This replaces any earlier timer.
    SetTimer {
        /// When the timer should fire.
        at: Instant,
    },
    /// Send the result to the client. Emitted exactly once. The write may continue afterward.
    Reply(Result<PutReceipt<I, V>, PutError>),
}
