//! The events and actions of a conditional write.

use std::{iter, time::Instant};

use crate::error::PutError;

/// The operation that a [`Swap`](crate::Swap) performs.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Goal<V> {
    /// Write a new record if the key's current value meets the condition.
    Write {
        /// The condition that the key's current value must meet.
        condition: Condition<V>,
    },
    /// Read the current record, and make sure that a majority of the owners holds it.
    Read,
    /// Resolve an unfinished conditional write by writing the key's current record back under a
    /// newer version.
    ///
    /// The unfinished write may have left a promise (as in Paxos) on some owners, which makes those
    /// owners reject the current record at its existing version. If too many owners are recovering
    /// for the rest to form a majority, the operation can still succeed once all owners have
    /// responded.
    Settle,
    /// Apply a function to the current record. The caller evaluates it; see
    /// [`SwapAction::Evaluate`].
    ///
    /// The outcome is [`SwapOutcome::Written`] with the `version` of the evaluation that took
    /// effect, or [`SwapOutcome::Read`] if the last evaluation changed nothing. It is
    /// [`SwapOutcome::Refused`] only if the caller has reported [`SwapEvent::Holds`].
    Update,
    /// Like [`Update`](Self::Update), but every attempt is evaluated: the caller finds the results
    /// of earlier attempts in the record.
    #[doc(hidden)]
    Round,
}

/// The precondition of a conditional write.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition<V> {
    /// The key has no value.
    Absent,
    /// The key has a value.
    Present,
    /// The key has a value whose client-visible version is one of these.
    AnyOf(Vec<V>),
    /// The key has no value, and has not changed after this version. [`holds`](Self::holds) checks only the first part, so this
    /// needs a caller that evaluates the record itself.
    #[doc(hidden)]
    AbsentSince(V),
}

impl<V: PartialEq> Condition<V> {
    /// Whether the key's current value meets the condition. Pass the value's client-visible version
    /// as `name`, or `None` if the key has no value.
    #[must_use]
    pub fn holds(&self, name: Option<&V>) -> bool {
        match (self, name) {
            (Self::Absent | Self::AbsentSince(_), name) => name.is_none(),
            (Self::Present, name) => name.is_some(),
            (Self::AnyOf(versions), Some(name)) => versions.contains(name),
            (Self::AnyOf(_), None) => false,
        }
    }
}

/// The record that a replica reported for a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaRecord<V, P> {
    /// The version that orders this record among the records of the key.
    pub version: V,
    /// The client-visible version, or `None` if the record has no value. It is the version that the
    /// client's write was given, and stays the same when the cluster writes the value back under a
    /// newer `version`.
    pub name: Option<V>,
    /// The recent versions that this record replaces, newest first. Each version in the list
    /// directly replaced the one that follows it. The list contains only versions that the writer
    /// knew for certain.
    pub over: Vec<V>,
    /// Whether the replica actually stores this record. If not, the replica has no record of the
    /// key, and `version` is its purge horizon (the time before which tombstones have been purged).
    pub is_held: bool,
    /// The record.
    pub payload: P,
}

impl<V, P> ReplicaRecord<V, P> {
    /// Returns the versions that a new record replaces if it overwrites this one: this record's
    /// version, followed by the versions in [`over`](Self::over).
    pub fn replaced(self) -> impl Iterator<Item = V> {
        iter::once(self.version).chain(self.over)
    }
}

/// The record that a [`SwapAction::Write`] sends to an owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SwapRecord<V, P> {
    /// The new record that the client asked to write.
    New {
        /// The version to store the record with.
        version: V,
        /// The recent versions that the record replaces, newest first.
        over: Vec<V>,
    },
    /// The key's current record, written back unchanged under a newer version. Its client-visible
    /// version stays the same.
    Again {
        /// The version to store the record with.
        version: V,
        /// The record to write back. If `None`, write a tombstone.
        found: Option<ReplicaRecord<V, P>>,
    },
}

/// An event that the caller reports to a running [`Swap`](crate::Swap).
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SwapEvent<I, V, P> {
    /// The driver has issued the version requested by [`SwapAction::Issue`].
    Issued {
        /// The new version, which must be greater than the `above` in the request.
        version: V,
    },
    /// Like [`Issued`](Self::Issued), for an update that combines several writes and needs a version
    /// for each. The record is promised and stored under `last`.
    Reserved {
        /// The smallest version, which must be greater than the `above` in the request.
        first: V,
        /// The greatest version.
        last: V,
    },
    /// The caller has finished a [`SwapAction::Evaluate`].
    Evaluated {
        /// The round number from the action.
        round: u32,
        /// Whether the function has produced a new record.
        is_changed: bool,
    },
    /// The clock cannot issue the version requested by [`SwapAction::Issue`].
    NotIssued,
    /// `from` has promised to reject writes of this key that are older than the requested version.
    Promised {
        /// The owner that responded.
        from: I,
        /// The round number from the [`SwapAction::Ask`].
        round: u32,
        /// Whether the owner counts toward quorums. This is false while it is recovering from data
        /// loss.
        votes: bool,
        /// The owner's current record for the key, if any.
        found: Option<ReplicaRecord<V, P>>,
    },
    /// The write's condition is not met on the replica `from`, so that replica only reports its
    /// current record and makes no Paxos promise. Despite the variant's name, the condition does
    /// *not* hold.
    Holds {
        /// The owner that responded.
        from: I,
        /// The round number from the [`SwapAction::Ask`].
        round: u32,
        /// Whether the owner counts toward quorums. This is false while it is recovering from data
        /// loss.
        votes: bool,
        /// The owner's current record for the key, if any.
        found: Option<ReplicaRecord<V, P>>,
    },
    /// `from` has durably stored the record.
    Stored {
        /// The owner that responded.
        from: I,
        /// The round number from the [`SwapAction::Write`].
        round: u32,
        /// Whether the owner counts toward quorums. This is false while it is recovering from data
        /// loss.
        votes: bool,
    },
    /// `from` rejected the version as too old: it has a newer record, has promised a newer version
    /// to another write, or has a higher write floor (minimum accepted version). This never counts
    /// as an ack.
    Below {
        /// The owner that responded.
        from: I,
        /// The round number from the request.
        round: u32,
        /// The version that a retry must exceed for this owner to accept it.
        by: V,
    },
    /// The request to `from` failed.
    Failed {
        /// The owner that the request was sent to.
        from: I,
        /// The round number from the request.
        round: u32,
        /// Whether it is certain that the owner did not execute the request.
        is_certain: bool,
    },
    /// `from` has lost its data since the request was sent, so its earlier responses no longer
    /// count.
    Void {
        /// The owner that lost its data.
        from: I,
    },
    /// The timer set by [`SwapAction::SetTimer`] has fired.
    TimerFired,
}

/// An I/O action that a [`Swap`](crate::Swap) asks its caller (the driver) to execute. Actions must
/// be executed in order.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SwapAction<I, V, P> {
    /// Issue a version greater than `above`. Report the result as [`SwapEvent::Issued`] or
    /// [`SwapEvent::NotIssued`].
    Issue {
        /// The greatest version that any owner reported, or `None` if there is no lower bound.
        above: Option<V>,
    },
    /// Ask an owner to promise to reject writes of this key that are older than `version`. Report
    /// the result as [`SwapEvent::Promised`], [`SwapEvent::Holds`], [`SwapEvent::Below`] or
    /// [`SwapEvent::Failed`].
    Ask {
        /// The owner to send the request to.
        to: I,
        /// The number of the current protocol round, to be passed back with the result.
        round: u32,
        /// The proposed version. The owner is asked to reject writes that are older than this.
        version: V,
        /// Whether to include the write's condition in the request. If so, an owner on which the
        /// condition fails only reports its record, and does not promise to reject older writes.
        is_first: bool,
    },
    /// Apply the function of a [`Goal::Update`] to the current record, and report
    /// [`SwapEvent::Evaluated`], now or later. Keep the new record for [`SwapRecord::New`], and
    /// reveal no result before [`SwapAction::Reply`].
    ///
    /// The action is repeated only if no earlier evaluation has taken effect so far. An earlier one
    /// can still be the one that the reply names, so keep the results of each.
    Evaluate {
        /// The number of the current protocol round, to be passed back with the result.
        round: u32,
        /// The version of the new record. It also identifies this evaluation.
        version: V,
        /// The current record. It is older than all reserved versions.
        found: Option<ReplicaRecord<V, P>>,
    },
    /// Send a record to an owner for storing. Report the result as [`SwapEvent::Stored`],
    /// [`SwapEvent::Below`] or [`SwapEvent::Failed`]. If the owner holds a newer record, that is
    /// not an ack and must be reported as `Below`.
    Write {
        /// The owner to send the record to.
        to: I,
        /// The number of the current protocol round, to be passed back with the result.
        round: u32,
        /// The record to store.
        record: SwapRecord<V, P>,
    },
    /// A notification that a majority has stored the record but this owner has not confirmed it, so
    /// the driver can store a hint for the owner.
    Lacking {
        /// The owner that missed the record.
        node: I,
    },
    /// Report [`SwapEvent::TimerFired`] at or after `at`. This replaces any earlier timer.
    SetTimer {
        /// When the timer should fire.
        at: Instant,
    },
    /// Send the result to the client. Emitted exactly once. The write may continue afterward.
    Reply(Result<SwapReceipt<I, V, P>, SwapError<V>>),
}

/// The result of a [`Swap`](crate::Swap) that reached a majority.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SwapReceipt<I, V, P> {
    /// The outcome: either the write took effect, or this holds the key's current record.
    pub outcome: SwapOutcome<V, P>,
    /// The owners whose responses formed the majority.
    pub acks: Vec<I>,
    /// The number of owners needed for a majority.
    pub needed: usize,
    /// The number of owners of the key.
    pub n: usize,
}

/// The outcome of a [`Swap`](crate::Swap) that reached a majority.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SwapOutcome<V, P> {
    /// The write has taken effect.
    Written {
        /// The client-visible version of the new value. Clients use it in the conditions of later
        /// writes.
        name: V,
    },
    /// The condition failed, and the client's record was not written. Contains the key's current
    /// record, if any.
    Refused(Option<ReplicaRecord<V, P>>),
    /// The key's current record, if any. This is the outcome of [`Goal::Read`], of
    /// [`Goal::Settle`], and of a [`Goal::Update`] that changed nothing.
    Read(Option<ReplicaRecord<V, P>>),
}

/// The error of a conditional write that failed or whose outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{error}")]
pub struct SwapError<V> {
    /// The cause of the failure, and whether the write may still take effect.
    pub error: PutError,
    /// The client-visible version that the new value has if the write took effect despite the
    /// error. `None` if the write cannot have taken effect, or if the version is unknown because
    /// there were several attempts.
    pub name: Option<V>,
}
