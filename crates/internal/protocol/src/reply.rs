//! The replies to commands.

use std::fmt;

use bytes::Bytes;
use quorate_layout::{ChangeError, Placement};
use quorate_quorum::{GetError, GetReceipt, PutError, PutReceipt};
use quorate_record::{CausalContext, Key, MediaType, NodeId, Record, Sibling, SiblingSet, Version};
use quorate_redis::{Completion, Reply as RedisError, is_root};

use crate::{
    ChangeBatch, ItemError, ItemResult, KeyList, Level, NoSpace, PeerResponse, Refusal,
    SiblingOverflow, UpgradeError,
};

/// The reply to a [`Command`](crate::Command).
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// A read or a long poll has succeeded.
    Read(ReadReply),
    /// A read did not reach its quorum.
    ReadFailed(RequestFailure<GetError>),
    /// A write has succeeded.
    Written(WriteReply),
    /// An update has succeeded.
    Updated(UpdateReply),
    /// The result of an [`Update::Redis`](crate::Update::Redis) whose round has succeeded.
    Redis(RedisReply),
    /// An update does not apply to the current value, and nothing was written.
    NotUpdated(UpdateError),
    /// The condition of a write did not hold, and nothing was written.
    ConditionFailed {
        /// The version of the current value; `None` if the key is absent.
        current: Option<Version>,
    },
    /// A write or a transaction did not reach its quorum. [`PutError::outcome`] tells whether it may still have taken effect.
    WriteFailed {
        /// What the coordinator observed.
        failure: RequestFailure<PutError>,
        /// For a conditional write or an update: the version that its value has if it did take effect.
        version: Option<Version>,
        /// Whether the write had a condition, or was an update.
        is_conditional: bool,
    },
    /// A transaction has succeeded. There is one result for each item.
    Committed(Vec<ItemResult>),
    /// An item has failed its transaction, and nothing was written.
    ItemFailed {
        /// The position of the item, from 0.
        index: usize,
        /// The cause.
        error: ItemError,
    },
    /// A page of keys.
    Listed(KeyList),
    /// The next changes of a prefix watch.
    Changes(ChangeBatch),
    /// The response of this replica.
    Replica(PeerResponse),
    /// The result of finishing an upgrade: the feature level that all nodes have reached.
    Upgrade(Result<Level, UpgradeError>),
    /// Whether a layout change, or its abort, was started. Whether the cluster adopted it becomes
    /// visible in the next layout epoch.
    Layout(Result<(), ChangeError>),
    /// Anti-entropy is about to run with this many peers.
    Comparing(usize),
    /// The command has succeeded, and has no result.
    Done,
    /// The command was not started, and had no effect.
    Rejected(Rejection),
    /// The reply for a client of pub/sub.
    #[doc(hidden)]
    PubSub(quorate_redis::Reply),
    /// The reports of the nodes that have responded.
    #[doc(hidden)]
    Reports(Vec<(NodeId, Bytes)>),
    /// The nodes that have responded have changed their scripts. `is_supported` is `false` if one runs a release that cannot.
    #[doc(hidden)]
    ScriptsChanged { is_supported: bool },
    /// A request of a pipeline has not started, because its connection holds many replies. The pipeline submits it again in turn.
    /// Also the reply to a command that goes back to a neighbor (`Node::mark_for_neighbor`).
    #[doc(hidden)]
    Postponed,
    /// The end of a [`Command::Wait`](crate::Command::Wait).
    #[doc(hidden)]
    Waited(quorate_redis::Waited),
    /// The reply that an earlier command with the same idempotency key has had. This one has changed nothing.
    #[doc(hidden)]
    Replayed(Box<Reply>),
}

/// The result of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadReply {
    /// The record that was read, which may be a tombstone, and the replicas that responded. The
    /// record is in its client-visible form, without attributes. Of several values, it is the newest.
    pub receipt: GetReceipt<NodeId, Record>,
    /// The media type of the value.
    pub media_type: Option<MediaType>,
    /// The number of values if the key has more than one, and otherwise 0.
    pub sibling_count: usize,
    /// All values, if the command has [asked for them](crate::ReadCommand::siblings).
    pub siblings: Option<Box<Siblings>>,
    /// The key's old and new owners, if a layout change is currently moving the key.
    pub changing_owners: Option<Box<ChangingOwners>>,
    /// Whether the quorum in the receipt is that of the coordinator's zone.
    pub is_local: bool,
    /// The key, if the record may be a root. The node needs it to start the read again, and removes it before it replies.
    pub key: Option<Key>,
}

/// The concurrent values of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Siblings {
    /// The values, newest first. There are none if the key is absent.
    pub values: Vec<Sibling>,
    /// The [context](crate::WriteCommand::context) with which a write replaces these values.
    pub context: CausalContext,
}

/// The result of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteReply {
    /// The new version, and the replicas that acknowledged it.
    pub receipt: PutReceipt<NodeId, Version>,
    /// When the value expires, in milliseconds since the Unix epoch.
    pub expires_ms: Option<u64>,
    /// The key's old and new owners, if a layout change is currently moving the key.
    pub changing_owners: Option<Box<ChangingOwners>>,
    /// Whether the quorum in the receipt is that of the coordinator's zone.
    pub is_local: bool,
}

/// The result of an update.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpdateReply {
    /// The new version and expiry, and the replicas that acknowledged the write.
    pub written: WriteReply,
    /// The new value, if the update has computed one. After [`Update::Add`](crate::Update::Add) it is a decimal integer.
    pub value: Option<Bytes>,
}

/// The result of an [`Update::Redis`](crate::Update::Redis).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RedisReply {
    /// The replies, or why the operation was not applied.
    pub completion: quorate_redis::Completion,
    /// The version that it has written, if it has changed the key.
    pub written: Option<Version>,
}

/// Why an update does not apply to the current value of its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UpdateError {
    /// The update needs a value, and the key has none.
    #[error("no value under this key")]
    NotFound,
    /// The value is not the shortest decimal form of a signed 64-bit integer.
    #[error("the value is not a decimal 64-bit integer")]
    NotAnInteger,
    /// The sum does not fit in a signed 64-bit integer.
    #[error("the sum would overflow a signed 64-bit integer")]
    Overflow,
    /// The key has several concurrent values.
    #[error("the key has several values; resolve its siblings first")]
    Siblings,
    /// The sum is less than the minimum of a [`BoundedAdd`](crate::BoundedAdd).
    #[error("the sum would be below the minimum")]
    BelowMinimum,
    /// The sum is greater than its maximum.
    #[error("the sum would be above the maximum")]
    AboveMaximum,
}

impl UpdateError {
    /// The index is the code.
    const BY_CODE: [Self; 6] = [
        Self::NotFound,
        Self::NotAnInteger,
        Self::Overflow,
        Self::Siblings,
        Self::BelowMinimum,
        Self::AboveMaximum,
    ];

    /// The error's code in peer messages, stored results and markers (`docs/format.md`).
    #[doc(hidden)]
    #[must_use]
    pub fn code(self) -> u8 {
        let known = (0..).zip(Self::BY_CODE).find(|(_, known)| *known == self);
        known.expect("every error has a code").0
    }

    /// The error with this [`code`](Self::code).
    #[doc(hidden)]
    #[must_use]
    pub fn from_code(code: u8) -> Option<Self> {
        Self::BY_CODE.get(usize::from(code)).copied()
    }
}

/// The owners of a key in both layouts of a change. A request needs a quorum in each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangingOwners {
    /// The owners before the change.
    pub before: Vec<NodeId>,
    /// The owners after the change.
    pub after: Vec<NodeId>,
}

/// Why a command was not started.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// An option is out of range or contradicts another one. A retry fails in the same way.
    #[error("{reason}")]
    Invalid {
        /// The name of the option, as in the HTTP API.
        option: &'static str,
        /// What is wrong with it.
        reason: String,
    },
    /// The value is larger than the cluster allows.
    #[error("the value has {bytes} bytes, and the limit is {limit_bytes}")]
    ValueTooLarge {
        /// The size of the value.
        bytes: usize,
        /// The limit.
        limit_bytes: usize,
    },
    /// A write with a context would leave too many values in the key, or too many bytes of them.
    #[error(transparent)]
    TooManySiblings(SiblingOverflow),
    /// The sender may not execute this command. Only drivers report this.
    #[error("this token does not allow that; it may be limited to reading, or to other keys")]
    Forbidden,
    /// The node has left the cluster, or has not joined it yet.
    #[error("this node is not a member of the cluster")]
    NotAMember,
    /// Too few replicas have been up since the node started. See
    /// [`RequestOptions::needs_ready_cluster`](crate::RequestOptions::needs_ready_cluster).
    #[error("fewer than {needed} replicas of some keys are up and voting")]
    NotReady {
        /// The size of the request's quorum.
        needed: usize,
    },
    /// The limit of concurrent long polls is reached.
    #[error("too many long polls are open")]
    TooManyPolls,
    /// The limit of concurrent prefix watches is reached.
    #[error("too many watches are open")]
    TooManyWatches,
    /// A prefix watch cannot read the logs of enough nodes. Its position stays valid.
    #[error(
        "fewer than {needed} replicas of some keys are up and run a release that supports watches"
    )]
    TooFewLogs {
        /// The number of owners of each key that a watch needs.
        needed: usize,
    },
    /// Changes after the position of a prefix watch are no longer stored.
    #[error(
        "changes after this position are no longer stored; start a new watch and list the keys again"
    )]
    PositionGone,
    /// A long poll or a watch was ended because the node is stopping.
    #[error("this node is stopping; retry on another one")]
    Stopping,
    /// A long poll, a watch or a read-only transaction was cancelled (`Input::Cancel`).
    #[error("the request was cancelled")]
    Cancelled,
    /// The node cannot execute the command now.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The owners of the key have no room for the write. Deletes still work.
    #[error("{0}")]
    NoSpace(NoSpace),
    /// The request has large values, and other requests held the memory for those until it was too late to start.
    #[error("overloaded: the node's memory for large values did not become free in time")]
    NoMemory,
    /// The key has the lock of a transaction, which cannot be released until more nodes are up.
    #[error(
        "the key is locked by a transaction whose journal has no majority; start the nodes that are down"
    )]
    StuckLock,
    /// The request would not fit in the node's memory even if it ran alone.
    #[error(
        "the request needs {needed_bytes} bytes of memory, and max_memory_bytes leaves {available_bytes} beside the keys; \
         split the request or add memory"
    )]
    ExceedsMemory {
        /// The size of its values and of their copies.
        needed_bytes: usize,
        /// The node's memory for all requests.
        available_bytes: usize,
    },
    /// The key has a Redis collection that is too large to be read as one value, or to become a sibling.
    #[error(
        "the key has a large Redis collection; read it in parts with a Redis client, or replace or delete it \
         without a context"
    )]
    LargeCollection(Box<crate::LargeCollection>),
    /// The memory for the blocking commands of Redis clients is full.
    #[doc(hidden)]
    #[error("overloaded: the node's memory for blocked clients is full")]
    TooManyWaiters,
    /// The Redis collection under this key has lost a part of its elements.
    #[error(
        "a page of '{0}' is lost or damaged; save the rest with `quorate export`, or restore or delete the key"
    )]
    LostPage(Key),
    /// An earlier request with other contents had the same idempotency key.
    #[error("this idempotency key was used for a different request")]
    IdempotencyKeyReused,
    /// The results of a transaction with an idempotency key are too large to be stored for its retries.
    #[error(
        "with an idempotency key, the results can have at most {limit_bytes} bytes; read large values in another request"
    )]
    ResponseTooLarge {
        /// The limit.
        limit_bytes: usize,
    },
    /// The node has not run for so long that the request may be a copy whose idempotency key has expired meanwhile.
    #[error("this node has just resumed after a long pause; retry on another one")]
    JustResumed,
}

impl Reply {
    /// The size of the values in this reply.
    pub fn value_bytes(&self) -> usize {
        let of_item = |result: &ItemResult| match result {
            ItemResult::Found { value, .. } => value.len(),
            _ => 0,
        };
        match self {
            Self::Read(read) => read.receipt.found.as_ref().map_or(0, super::peer::value_bytes),
            Self::Committed(results) => results.iter().map(of_item).sum(),
            Self::Replayed(first) => first.value_bytes(),
            Self::Redis(RedisReply {
                completion: quorate_redis::Completion::Applied(replies),
                ..
            }) => replies.iter().map(quorate_redis::Reply::size_bytes).sum(),
            _ => 0,
        }
    }
}

impl Rejection {
    /// Rejects the value of an option.
    pub fn invalid(option: &'static str, reason: impl Into<String>) -> Self {
        Self::Invalid { option, reason: reason.into() }
    }
}

impl From<Rejection> for Reply {
    fn from(rejection: Rejection) -> Self {
        Self::Rejected(rejection)
    }
}

impl From<Refusal> for Reply {
    fn from(refusal: Refusal) -> Self {
        Self::Rejected(refusal.into())
    }
}

impl ReadReply {
    /// The reply to a read that has found the record in `receipt`.
    #[must_use]
    pub const fn new(receipt: GetReceipt<NodeId, Record>) -> Self {
        Self {
            receipt,
            media_type: None,
            sibling_count: 0,
            siblings: None,
            changing_owners: None,
            is_local: false,
            key: None,
        }
    }

    /// Like [`new`](Self::new), for a record in its stored form.
    pub fn of_key(key: &Key, receipt: GetReceipt<NodeId, Record>) -> Self {
        // Only a record with attributes has a media type.
        let may_be_root = receipt.found.as_ref().is_some_and(|it| it.expires_ms.is_some());
        Self { key: may_be_root.then(|| key.clone()), ..Self::new(receipt) }
    }

    /// Whether the value is the root of a collection, once its attributes are decoded.
    pub fn is_root(&self) -> bool {
        let value = self.receipt.found.as_ref().and_then(|it| it.value.as_ref());
        value.is_some_and(|it| is_root(it, self.media_type.as_ref()))
    }

    /// Converts the stored record to its client-visible form by stripping its attributes, and sets
    /// `media_type` from them. Of a sibling set, it keeps the newest value.
    pub fn decode_attributes(&mut self) {
        if let Some(stored) = self.receipt.found.take_if(|record| record.expires_ms.is_some()) {
            self.sibling_count = stored.sibling_count();
            let (written, media_type) = stored.into_written();
            // A key that had no record keeps the purge horizon as its version while it is locked.
            self.receipt.found = Some(written).filter(|it| !it.version.is_buried());
            self.media_type = media_type.or(self.media_type.take());
        }
    }

    /// Sets `siblings` from the record of `key`, which must still be in its stored form.
    pub fn list_siblings(&mut self, key: &Key) {
        let set = self.receipt.found.as_ref().map(SiblingSet::from).unwrap_or_default();
        // A race can put a root among the siblings. Unless it is the newest, it counts as overwritten.
        let is_listed = |(position, it): &(usize, Sibling)| {
            *position == 0 || !is_root(&it.value, it.media_type.as_ref())
        };
        let values = set.siblings().enumerate().filter(is_listed).map(|(_, it)| it).collect();
        let context = set.context(key);
        self.siblings = Some(Box::new(Siblings { values, context }));
    }
}

impl RedisReply {
    /// The reply for commands that have written nothing.
    pub const fn unwritten(completion: quorate_redis::Completion) -> Reply {
        Reply::Redis(Self { completion, written: None })
    }
}

impl WriteReply {
    /// The reply to a write of a value that does not expire.
    #[must_use]
    pub const fn new(receipt: PutReceipt<NodeId, Version>) -> Self {
        Self { receipt, expires_ms: None, changing_owners: None, is_local: false }
    }
}

impl ChangingOwners {
    /// The owners before and after a change.
    #[must_use]
    pub const fn new(before: Vec<NodeId>, after: Vec<NodeId>) -> Self {
        Self { before, after }
    }

    /// The owners of a token during a change; `None` if it keeps its owners.
    #[must_use]
    pub fn of(placement: &Placement, token: u64) -> Option<Box<Self>> {
        let rings = [placement.before(), placement.after().filter(|_| placement.moves(token))?];
        let [before, after] = rings.map(|ring| ring.owners_of(token).copied().collect());
        Some(Box::new(Self { before, after }))
    }
}

/// Why a request did not reach its quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestFailure<E> {
    /// What the coordinator observed.
    pub error: E,
    /// The reason for the most recent rejection by a replica, if there was one.
    /// [`Refusal::TooLate`] means that the request lost to concurrent writes of the key; see
    /// [`is_contended`](Self::is_contended).
    pub reason: Option<Refusal>,
}

impl<E> RequestFailure<E> {
    /// The failure of a request. `refusal` is the last one from a replica.
    pub fn new(error: E, refusal: Option<Refusal>, is_contended: bool) -> Self {
        // A replica that reports a passed deadline adds nothing to the error. That frees `TooLate` to mean contention, for which the
        // exhaustive public types cannot gain a variant.
        let refusal = refusal.filter(|refusal| *refusal != Refusal::TooLate);
        Self { error, reason: if is_contended { Some(Refusal::TooLate) } else { refusal } }
    }

    /// Whether the request failed because of concurrent writes of its key, although enough replicas were reachable.
    #[must_use]
    pub fn is_contended(&self) -> bool {
        self.reason == Some(Refusal::TooLate)
    }
}

impl RequestFailure<PutError> {
    /// The end of an atomic write that has been overwritten before it learned its version. It needs no further acknowledgement.
    pub fn without_version(acked: usize) -> Self {
        Self::new(
            PutError::TooFewReplicas {
                needed: 0,
                acked,
                outcome: quorate_quorum::Outcome::Indeterminate,
            },
            None,
            true,
        )
    }

    /// Whether this is a success for a client that gets no version.
    pub fn lacks_only_version(&self) -> bool {
        self.is_contended() && matches!(self.error, PutError::TooFewReplicas { needed: 0, .. })
    }
}

impl<E: fmt::Display> fmt::Display for RequestFailure<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.reason {
            _ if self.is_contended() => {
                f.write_str("concurrent writes of the key kept this request from being decided")
            }
            Some(Refusal::DiskFull) => {
                f.write_str("the disk is full on a replica, and too few others have succeeded")
            }
            Some(reason) => write!(f, "a replica refused: {reason}; {}", self.error),
            None => self.error.fmt(f),
        }
    }
}

/// The reply to Redis commands that cannot be applied, and have had no effect.
pub const fn aborted(error: RedisError) -> Reply {
    Reply::Redis(RedisReply { completion: Completion::Aborted(error), written: None })
}
