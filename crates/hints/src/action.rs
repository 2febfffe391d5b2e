//! The actions that a `HintBook` emits, and the results that they carry.

use std::fmt;

use quorate_record::{Hint, HintPlace, Key, NodeId, Record, Version};

/// An I/O action that a [`HintBook`](crate::HintBook) asks its caller (the driver) to execute.
/// Actions on the on-disk hint queue must be executed in the order in which they are emitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HintAction {
    /// Look up the hint for this target and key in the durable queue, and pass the result to
    /// [`looked_up`](crate::HintBook::looked_up).
    LookUp {
        /// The request id to pass back with the result.
        id: u64,
        /// The replica that the hint is for.
        target: NodeId,
        /// The key of the hint.
        key: Key,
    },
    /// The outcome of a call to [`offer`](crate::HintBook::offer). Emitted exactly once per offer.
    Answer {
        /// The id that [`offer`](crate::HintBook::offer) returned.
        offer: u64,
        /// Whether the hint was accepted, and when it may be acknowledged.
        answer: Offer,
    },
    /// Write `hint` to the durable queue, replacing any hint for the same target and key, and then
    /// call [`persisted`](crate::HintBook::persisted).
    Persist {
        /// The request id to pass back with the result.
        id: u64,
        /// The hint to write. Its kind (required or best-effort) may differ from that of the
        /// offered hint, because the offered hint is merged with any that is already stored.
        hint: Hint,
    },
    /// Read a batch of hints for `target` from the durable queue, starting after `after` and
    /// wrapping around at the end. Pass the result to [`read`](crate::HintBook::read), or call
    /// [`postponed`](crate::HintBook::postponed) if there is more urgent work.
    Read {
        /// The replica whose hints to read.
        target: NodeId,
        /// The batch id to pass back with the result.
        batch: u64,
        /// The position after which to start reading, or `None` to start at the beginning.
        after: Option<HintPlace>,
        /// The maximum number of hints to read.
        max_hints: usize,
        /// The maximum total size of the batch, in bytes. A batch of one hint may exceed it.
        max_bytes: u64,
    },
    /// Read old best-effort hints from the durable queue, as candidates for expiry or eviction, and
    /// pass the result to [`swept`](crate::HintBook::swept).
    Sweep {
        /// The position after which to start reading, or `None` to start at the beginning.
        after: Option<HintPlace>,
        /// Read only hints added at or before this time, in milliseconds since the Unix epoch.
        added_until_ms: u64,
        /// The maximum number of hints to read.
        max_hints: usize,
    },
    /// Send a batch of records to `target`, which merges them into its store. Report the result
    /// with [`delivered`](crate::HintBook::delivered),
    /// [`target_busy`](crate::HintBook::target_busy) or
    /// [`delivery_failed`](crate::HintBook::delivery_failed).
    Deliver {
        /// The replica to send the records to.
        target: NodeId,
        /// The batch id to pass back with the result.
        batch: u64,
        /// The records to send. There is at least one, and their keys are distinct.
        hints: Vec<(Key, Record)>,
    },
    /// Remove the hint for this target and key from the durable queue, unless it is newer than
    /// `version`. No result is reported. If a crash undoes the removal, the hint is delivered
    /// again, which is harmless.
    Forget {
        /// The replica that the hint is for.
        target: NodeId,
        /// The key of the hint.
        key: Key,
        /// The newest version that may be removed.
        version: Version,
    },
    /// A notification that a best-effort hint was dropped, so anti-entropy must repair this key on
    /// `target` instead. It follows the [`Forget`](Self::Forget) action that removes the hint.
    Dropped {
        /// The replica that the hint was for.
        target: NodeId,
        /// The key of the hint.
        key: Key,
        /// Why the hint was dropped.
        why: DropReason,
    },
}

/// Why a best-effort hint was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DropReason {
    /// The hint's time to live elapsed.
    Expired,
    /// The hint was evicted to make room for a required hint.
    NoSpace,
}

/// The outcome of offering a hint to a [`HintBook`](crate::HintBook).
///
/// If the outcome contains a request id (`id` or `after`), do not acknowledge the hint until the
/// [`HintAction::Persist`] with that id has succeeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Offer {
    /// The hint is being written to disk, either as a new hint or to upgrade a stored best-effort
    /// hint (which may expire) to a required one (which may not).
    Keep {
        /// The id of the [`HintAction::Persist`] that makes the hint durable.
        id: u64,
    },
    /// A hint with the same record is already stored.
    AlreadyHeld {
        /// The id of the [`HintAction::Persist`] to wait for, or `None` if the stored hint is
        /// already durable.
        after: Option<u64>,
    },
    /// A hint with a newer record is already stored.
    Superseded {
        /// The version of the newer record.
        by: Version,
        /// The id of the [`HintAction::Persist`] to wait for, or `None` if the newer hint is
        /// already durable.
        after: Option<u64>,
    },
    /// The hint was rejected and is not stored.
    Refused(HintRefusal),
}

/// The reason why an offered hint was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum HintRefusal {
    /// The hint queue has reached its size limit.
    Full,
    /// Best-effort hints are disabled.
    SwitchedOff,
    /// The stored hint for the target and key cannot be read.
    Unreadable,
}

impl fmt::Display for HintRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Full => "the space for hints is used up",
            Self::SwitchedOff => "best-effort hints are disabled",
            Self::Unreadable => "the stored hint cannot be read",
        })
    }
}

/// A target replica's response to one delivered record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Handed {
    /// The target has durably stored this record or a newer one.
    Taken,
    /// The target rejected the record. Delivery will be retried.
    Refused,
    /// The target has permanently rejected the record as too old, so the hint is discarded instead
    /// of retried.
    ///
    /// The record is older than the target's purge horizon, the time before which tombstones have
    /// been purged. Such a record was either deleted or never acknowledged, and storing it could
    /// bring a deleted key back.
    Dead,
}
