//! The messages that nodes exchange.

mod standing;

use std::{ops::RangeInclusive, time::Duration};

use bytes::Bytes;
use quorate_antientropy::{GroupSketch, Overview};
use quorate_layout::{EpochAnswer, Letter, Question};
use quorate_quorum::{Condition, internal::Ticket};
use quorate_record::{
    Digest, Key, NodeId, Record, Stamp, Timestamp, Version,
    internal::{Delta, Lock},
};

pub use self::standing::Standing;
pub use self::standing::incarnations_digest;
use crate::{
    CommitProposal, Delegation, DelegationEnd, Forward, KeyListEntry, Level, LogChanges, LogRead,
    Lookup, LookupResults, OperationOutcome, PutOutcome, Refusal, SiblingOverflow, SiblingWrite,
    Usage, operation::KeepResult,
};

/// The maximum size of the records in a [`PeerRequest::Merge`] or [`PeerResponse::Fetched`], unless there is only one.
pub const MAX_BATCH_BYTES: usize = 1024 * 1024;

/// The maximum number of token ranges in a [`PeerRequest::Digests`].
pub const MAX_SPANS: usize = quorate_antientropy::MAX_SPANS;

/// The maximum number of groups in a [`PeerRequest::Sketches`].
pub const MAX_GROUPS: usize = quorate_antientropy::MAX_GROUPS;

/// The maximum number of buckets in a [`PeerRequest::Sketches`] or [`PeerResponse::Overview`]: the whole token space.
pub const MAX_BUCKETS: usize = quorate_antientropy::BUCKETS;

/// The maximum number of cells in one sketch of a [`PeerResponse::Sketches`].
pub const MAX_CELLS: usize = quorate_antientropy::SKETCH_CELLS;

/// The maximum length of a list of tokens, stamps or records.
pub const MAX_ITEMS: usize = 1024;

/// A request from one node to another, or its response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerMessage {
    /// A request. It gets one response, unless its connection is lost.
    Request {
        /// Chosen by the sender, and unique among its open requests.
        id: u64,
        /// How long the sender will wait. A request that arrives too late is rejected.
        time_left: Duration,
        /// The requested operation.
        body: PeerRequest,
    },
    /// A response.
    Response {
        /// The id of the request.
        id: u64,
        /// A counter of how often the sender has persisted incarnation numbers of its peers; see
        /// [`Standing::notes`].
        ///
        /// A coordinator counts the response toward a quorum only after it has seen a status with
        /// this counter value, because the sender may have learned that a node has lost data.
        fence: u32,
        /// The [format](PeerRequest::format) of the request. The response is encoded in the same one.
        format: WireFormat,
        /// The result.
        body: PeerResponse,
    },
}

/// The encoding of a message. It decides which peers can read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WireFormat {
    /// The fixed set of messages that every release can read.
    Base,
    /// The extensible format of all messages that were added later. A peer announces support for it
    /// in its handshake, and rejects message tags that it does not know.
    Tagged,
}

/// A request to a replica. A node sends the same requests to itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerRequest {
    /// Checks that the node is up. The response is [`PeerResponse::Pong`].
    Ping {
        /// The sender's wall clock, in milliseconds since the Unix epoch.
        wall_ms: u64,
    },
    /// Requests the node's status. [`PeerResponse::Status`] is sent once the sender's incarnation is persisted.
    Status {
        /// The sender's wall clock, in milliseconds since the Unix epoch.
        wall_ms: u64,
        /// The sender's incarnation.
        incarnation: u64,
        /// The sequence number of the last durable frame in the sender's log.
        progress: u64,
    },
    /// Raises the write floor (the minimum timestamp of new writes) to the node's clock minus the
    /// write grace period. The response is [`PeerResponse::Floor`].
    RaiseFloor,
    /// Stores a client's write. The response is [`PeerResponse::Put`].
    Put {
        /// The key.
        key: Key,
        /// The record to store.
        record: Record,
        /// Keep the record as a hint for this replica instead of storing it.
        hint_for: Option<NodeId>,
    },
    /// Reads a key. The response is [`PeerResponse::Found`], or [`PeerResponse::Version`] if the node holds `known`.
    Get {
        /// The key.
        key: Key,
        /// Search the hints for other replicas instead of the node's own records.
        from_hints: bool,
        /// A record that the sender already has, so that it need not be read or sent.
        known: Option<Stamp>,
    },
    /// Reads only the version of a key. The response is [`PeerResponse::Version`].
    Version {
        /// The key.
        key: Key,
    },
    /// Merges records from another owner or from a hint holder. The response is [`PeerResponse::Merged`].
    Merge {
        /// About [`MAX_BATCH_BYTES`] at most, or a single record.
        records: Vec<(Key, Record)>,
    },
    /// Requests a digest of each token range, covering the records that both nodes own. The
    /// response is [`PeerResponse::Digests`].
    Digests {
        /// At most [`MAX_SPANS`] token ranges.
        spans: Vec<RangeInclusive<u64>>,
    },
    /// Requests a digest of each bucket of the token space, covering the records that both nodes
    /// own. The response is [`PeerResponse::Overview`].
    Overview {
        /// The salt of the short digests.
        salt: u64,
        /// The sender's digest of all buckets. If the receiver's is equal, the response lists no buckets.
        whole: Digest,
    },
    /// Requests an anti-entropy sketch of each group of buckets, covering the records that both
    /// nodes own. The response is [`PeerResponse::Sketches`].
    Sketches {
        /// At most [`MAX_GROUPS`] groups with [`MAX_BUCKETS`] buckets in total.
        groups: Vec<Vec<u16>>,
    },
    /// Lists the version and content hash of each record in a token range, covering the records
    /// that both nodes own. The response is [`PeerResponse::Stamps`].
    ListStamps {
        /// The first and the last token.
        span: RangeInclusive<u64>,
    },
    /// Reads the records with these tokens, if both nodes own them. The response is [`PeerResponse::Fetched`].
    Fetch {
        /// At most [`MAX_ITEMS`] tokens.
        tokens: Vec<u64>,
    },
    /// Announces that the cluster has been upgraded to a new feature level. [`PeerResponse::Level`]
    /// is sent once it is durable.
    RaiseLevel {
        /// The new feature level.
        level: Level,
    },
    /// Requests a Paxos promise even if the receiver's promise table is full. An owner sends this
    /// to resolve an unfinished conditional write, which lets it drop the promise that it made to
    /// that write.
    PromiseToSettle {
        /// The key.
        key: Key,
        /// The version to promise.
        version: Version,
    },
    /// Stores a record that an atomic read has found. The response is [`PeerResponse::Put`].
    WriteBack {
        /// The key.
        key: Key,
        /// The record.
        record: Record,
    },
    /// Lists the promises that the node has made to conditional writes, so that a new or rebuilt
    /// owner can copy them. The response is [`PeerResponse::Promises`].
    ListPromises {
        /// Continue after this token.
        after: Option<u64>,
    },
    /// A step of the vote on layout changes. The response is [`PeerResponse::Layout`].
    Layout(Box<Letter<Question>>),
    /// Lists the node's keys, including deleted ones. The response is [`PeerResponse::Keys`].
    ListKeys {
        /// The prefix of the keys.
        prefix: Bytes,
        /// Continue after this key, in byte order.
        after: Option<Key>,
        /// The maximum number of keys.
        limit: usize,
    },
    /// Waits until the node stores a record of a key. The response is [`PeerResponse::Changed`], also after a timeout.
    Watch {
        /// The key.
        key: Key,
        /// The node responds at once if it holds a newer version than this.
        above: Option<Version>,
        /// How long to wait.
        timeout: Duration,
    },
    /// Reads the node's log, for a prefix watch. The response is [`PeerResponse::Log`].
    ReadLog(Box<LogRead>),
    /// Adds a write with a context to the node's sibling set of a key. The response is [`PeerResponse::Issued`] or
    /// [`PeerResponse::TooManySiblings`], or [`PeerResponse::Found`] with the root of a large collection, which cannot
    /// be a sibling. The request is not idempotent.
    Issue(Box<SiblingWrite>),
    /// Requests the node's disk usage. The response is [`PeerResponse::Usage`].
    Usage {
        /// The sender's own usage, if it is waiting to join.
        own: Option<Usage>,
    },
    /// Asks the preferred coordinator of a key to execute a client's operation. It must not be
    /// delivered twice. The response is [`PeerResponse::Forwarded`], or else
    /// [`PeerResponse::Declined`] or [`PeerResponse::Refused`] if the operation has no effect.
    Forward(Box<Forward>),
    /// The Paxos prepare step of a round: asks the node to promise to reject records of a key that are older than a version. The response is
    /// [`PeerResponse::Promised`], [`PeerResponse::Known`], [`PeerResponse::ConditionFailed`], [`PeerResponse::Below`] or [`PeerResponse::Taken`].
    #[doc(hidden)]
    Prepare(Box<Prepare>),
    /// Stores the record of a round, and asks for a promise of `next` for the next round of its writer. The response is
    /// [`PeerResponse::Known`] if both succeed, and otherwise [`PeerResponse::Put`].
    #[doc(hidden)]
    PutAndPromise { key: Key, record: Record, next: Timestamp },
    /// Stores the record of a round, given as a delta. The response is [`PeerResponse::BaseMissing`], or as to the request with
    /// the whole record.
    #[doc(hidden)]
    PutDelta(Box<PutDelta>),
    /// Releases promises of [`PutAndPromise`](Self::PutAndPromise) that the sender will never use. The response is
    /// [`PeerResponse::Released`].
    #[doc(hidden)]
    Release { promises: Vec<(Key, Version)> },
    /// The first step of an atomic write. The response is [`PeerResponse::Contended`], or as to [`Version`](Self::Version). The node then
    /// rejects promises up to the `timestamp` of the write.
    #[doc(hidden)]
    Announce { key: Key, timestamp: Timestamp },
    /// Like [`Forward`](Self::Forward), for an operation that its sender may retry elsewhere. [`PeerResponse::Below`] asks for it
    /// to be sent again, valid after that timestamp.
    #[doc(hidden)]
    ForwardWithTicket(Box<Forward>, Ticket<Timestamp, Version>),
    /// Reports that the sender's rounds of a key up to `timestamp` have ended, and that no operation needs their results. The
    /// response is [`PeerResponse::Released`].
    #[doc(hidden)]
    LeaveRounds { key: Key, timestamp: Timestamp },
    /// Continues the pub/sub stream to the node. The response is [`PeerResponse::Relayed`].
    #[doc(hidden)]
    Relay(Box<super::pubsub::RelayBatch>),
    /// Requests a monitoring report. The response is [`PeerResponse::Report`].
    #[doc(hidden)]
    Report { kind: u8 },
    /// Changes the scripts in the node's memory. The response is [`PeerResponse::ScriptsChanged`].
    #[doc(hidden)]
    ChangeScripts(ScriptChange),
    /// Reads up to [`MAX_BATCHED_READS`](crate::MAX_BATCHED_READS) keys. The response is [`PeerResponse::ReadBatch`].
    #[doc(hidden)]
    ReadBatch(Vec<Lookup>),
    /// Asks whether the attempt that holds the lock of a key is running. If `older_waits`, the attempt yields the lock while it waits
    /// for others. The response is [`PeerResponse::LockChecked`].
    #[doc(hidden)]
    CheckLock { key: Key, lock: Box<Lock>, older_waits: bool },
    /// Asks the node to run a transaction. The response is [`PeerResponse::Delegated`] or [`PeerResponse::Declined`].
    #[doc(hidden)]
    Delegate(Box<Delegation>),
    /// Asks the sender of a transaction for permission to commit it. The response is [`PeerResponse::CommitAllowed`] or
    /// [`PeerResponse::Declined`].
    #[doc(hidden)]
    ProposeCommit(Box<CommitProposal>),
    /// Gives the sender of a forwarded operation a result that does not fit in the key's record. The response is
    /// [`PeerResponse::CommitAllowed`] or [`PeerResponse::Declined`].
    #[doc(hidden)]
    KeepResult(Box<KeepResult>),
    /// Asks which of these records the replica has, in this version or a later one, and to sync them whatever its policy is. The
    /// response is [`PeerResponse::Synced`].
    #[doc(hidden)]
    Sync(Vec<(Key, Version)>),
    /// A request of a follower. The response is [`PeerResponse::History`].
    #[doc(hidden)]
    History(Box<crate::HistoryRequest>),
    /// A request from a later release. The response is [`PeerResponse::Unsupported`].
    Unknown,
}

/// A request for a promise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prepare {
    /// The key.
    pub key: Key,
    /// The version to promise.
    pub version: Version,
    /// If the node's record does not meet this, the node makes no promise.
    pub condition: Option<Condition<Version>>,
    /// A record that the sender already has, so that it need not be sent.
    pub known: Option<Stamp>,
    /// Whether the node should reject the request if another coordinator is using the key.
    pub gives_way: bool,
}

/// A write whose record is given as a delta.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PutDelta {
    /// The key.
    pub key: Key,
    /// The record.
    pub delta: Delta,
    /// The timestamp to promise for the writer's next round.
    pub next: Option<Timestamp>,
}

/// The response to a [`PeerRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerResponse {
    /// The node is up.
    Pong {
        /// Its clock, in milliseconds since the Unix epoch.
        wall_ms: u64,
    },
    /// The node's status.
    Status {
        /// Its clock, in milliseconds since the Unix epoch.
        wall_ms: u64,
        /// The status.
        standing: Box<Standing>,
    },
    /// The node accepts no new version below this timestamp, and holds no hint below it.
    Floor(Timestamp),
    /// The response of a node that is recovering or disputed. It does not count toward a quorum.
    Uncounted(Box<PeerResponse>),
    /// The result of a write.
    Put(PutOutcome),
    /// The node's record, which may be a tombstone. If the node has no record of the key but may
    /// have purged its tombstone, this is the synthetic tombstone [`Record::buried`].
    Found(Option<Record>),
    /// The version of the node's record. If the node has no record of the key but may have purged
    /// its tombstone, this is the synthetic version [`Version::buried`].
    Version(Option<Version>),
    /// One result for each merged record, in order.
    Merged(Vec<PutOutcome>),
    /// One digest for each span, in order.
    Digests(Vec<Digest>),
    /// The digests of all buckets.
    Overview(Overview),
    /// One sketch for each group, in order.
    Sketches(Vec<GroupSketch>),
    /// The records in a span.
    Stamps {
        /// The token and stamp of each record, in token order.
        items: Vec<(u64, Stamp)>,
        /// `false` if more records follow the last token.
        complete: bool,
    },
    /// As many of the requested records as fit in a batch, without damaged ones. Empty only if none can be read.
    Fetched(Vec<(Key, Record)>),
    /// The node has persisted this feature level.
    Level(Level),
    /// The node has durably promised to reject older writes of the key. Contains the node's record,
    /// as in [`Self::Found`].
    Promised(Option<Record>),
    /// The node's record does not meet the condition, so nothing was promised.
    ConditionFailed(Option<Record>),
    /// The node made no promise, because the requested version is too old. Contains the timestamp
    /// of the record, earlier promise or write floor that prevents the promise.
    Below(Timestamp),
    /// A page of promises.
    Promises {
        /// Keys and versions, in token order.
        promises: Vec<(Key, Version)>,
        /// The token to continue after; `None` on the last page.
        next: Option<u64>,
    },
    /// The node's part in the vote on layout changes.
    Layout(Box<Letter<EpochAnswer>>),
    /// A page of keys.
    Keys {
        /// The keys, in byte order.
        keys: Vec<KeyListEntry>,
        /// Whether more keys follow.
        has_more: bool,
        /// The node's purge horizon: older versions of keys that it does not list were deleted.
        horizon: Timestamp,
    },
    /// The watched key may have changed.
    Changed,
    /// A part of the node's log.
    Log(Box<LogChanges>),
    /// The node has durably stored this sibling set. Its version is the dot of the write.
    Issued(Record),
    /// The write was rejected, because the sibling set would exceed a limit.
    TooManySiblings(SiblingOverflow),
    /// The node's disk usage.
    Usage(Usage),
    /// The outcome of a forwarded operation.
    Forwarded(Box<OperationOutcome>),
    /// The sender of a forwarded operation should coordinate it: it is a write of a key that is no
    /// longer contended, a read of a large value, or an operation that the receiver cannot execute.
    Declined,
    /// The key has recently had conditional writes or updates, so an atomic write should join their
    /// queue.
    Contended,
    /// The node holds the record that the request has named or carried. Without a promise, that record fails the condition.
    #[doc(hidden)]
    Known { has_promised: bool },
    /// The node made no promise, because another coordinator has a recent one with this timestamp.
    #[doc(hidden)]
    Taken(Timestamp),
    /// The node has received a [`PeerRequest::Release`] or a [`PeerRequest::LeaveRounds`].
    #[doc(hidden)]
    Released,
    /// The node cannot apply a [`PeerRequest::PutDelta`], and needs the whole record.
    #[doc(hidden)]
    BaseMissing,
    /// A monitoring report.
    #[doc(hidden)]
    Report(Bytes),
    /// The node has received a [`PeerRequest::ChangeScripts`].
    #[doc(hidden)]
    ScriptsChanged,
    /// The node has received a [`PeerRequest::Relay`].
    #[doc(hidden)]
    Relayed(super::pubsub::RelayAck),
    /// The results of a [`PeerRequest::ReadBatch`].
    #[doc(hidden)]
    ReadBatch(LookupResults),
    /// The node has received a [`PeerRequest::CheckLock`].
    #[doc(hidden)]
    LockChecked { is_running: bool },
    /// The end of a [`PeerRequest::Delegate`].
    #[doc(hidden)]
    Delegated(Box<DelegationEnd>),
    /// The node has accepted a [`PeerRequest::ProposeCommit`] or a [`PeerRequest::KeepResult`].
    #[doc(hidden)]
    CommitAllowed,
    /// The response to a [`PeerRequest::Sync`].
    #[doc(hidden)]
    Synced {
        /// For each record, whether it or a later one is on the replica's disk.
        held: Vec<bool>,
        /// Whether the replica acknowledges writes before it syncs them, so that a power failure can undo some.
        was_needed: bool,
    },
    /// The response to a [`PeerRequest::History`].
    #[doc(hidden)]
    History(Box<crate::HistoryResponse>),
    /// The node rejected the request and will not execute it.
    Refused(Refusal),
    /// The node does not know the request.
    Unsupported,
    /// A response from a later release.
    Unknown,
}

impl PeerMessage {
    /// The encoding of this message.
    #[must_use]
    pub fn format(&self) -> WireFormat {
        match self {
            Self::Request { body, .. } => body.format(),
            Self::Response { format, .. } => *format,
        }
    }

    /// The total size of the values in this message.
    #[must_use]
    pub fn value_bytes(&self) -> usize {
        match self {
            Self::Request { body, .. } => body.value_bytes(),
            Self::Response { body, .. } => body.value_bytes(),
        }
    }

    /// Returns a short rejection to send instead of this response if the connection's queue has no
    /// room for it, so that the peer need not wait for its timeout.
    ///
    /// Returns `None` if this may be the response to a write, because the coordinator would take a
    /// rejection to mean that the record is not stored (`docs/design/ring-and-quorums.md`).
    #[must_use]
    pub fn overload_substitute(&self) -> Option<Self> {
        let Self::Response { id, format, body, .. } = self else { return None };
        let may_be_write = matches!(
            body.counted(),
            PeerResponse::Put(_)
                | PeerResponse::Known { .. }
                | PeerResponse::Issued(_)
                | PeerResponse::Forwarded(_)
                | PeerResponse::Refused(_)
        );
        let body = PeerResponse::Refused(Refusal::Overloaded);
        (!may_be_write).then_some(Self::Response { id: *id, fence: 0, format: *format, body })
    }
}

impl PeerRequest {
    /// The request that stores the record of a round, and asks for a promise of `next` if that is set.
    pub const fn of_round(key: Key, record: Record, next: Option<Timestamp>) -> Self {
        match next {
            Some(next) => Self::PutAndPromise { key, record, next },
            None => Self::Put { key, record, hint_for: None },
        }
    }

    /// The encoding of this request and of its response.
    #[must_use]
    pub fn format(&self) -> WireFormat {
        match self {
            Self::Ping { .. }
            | Self::Status { .. }
            | Self::RaiseFloor
            | Self::Put { .. }
            | Self::Get { .. }
            | Self::Version { .. }
            | Self::Merge { .. }
            | Self::Digests { .. }
            | Self::Overview { .. }
            | Self::Sketches { .. }
            | Self::ListStamps { .. }
            | Self::Fetch { .. } => WireFormat::Base,
            _ => WireFormat::Tagged,
        }
    }

    /// Whether this is a replica's part in a plain read or write.
    pub fn is_read_or_write(&self) -> bool {
        matches!(
            self,
            Self::Put { .. }
                | Self::Get { .. }
                | Self::Version { .. }
                | Self::ReadBatch(_)
                | Self::Announce { .. }
                | Self::PutAndPromise { .. }
                | Self::PutDelta(_)
        )
    }

    /// Whether this is a replica's part in any client request.
    pub fn is_for_client(&self) -> bool {
        self.is_read_or_write()
            || matches!(
                self,
                Self::Prepare(_)
                    | Self::PromiseToSettle { .. }
                    | Self::WriteBack { .. }
                    | Self::Issue(_)
                    | Self::ListKeys { .. }
                    | Self::CheckLock { .. }
            )
    }

    /// The size of the values that it carries.
    pub fn value_bytes(&self) -> usize {
        match self {
            Self::Put { record, .. }
            | Self::PutAndPromise { record, .. }
            | Self::WriteBack { record, .. } => value_bytes(record),
            // Both sides hold the whole value until the response, so their limits must count it.
            Self::PutDelta(put) => put.delta.value_bytes(),
            Self::Merge { records } => all_value_bytes(records),
            Self::KeepResult(keep) => keep.attempt.result.value_bytes(),
            Self::Delegate(delegation) => delegation.body.script_bytes(),
            Self::Issue(write) => write.value.as_ref().map_or(0, Bytes::len),
            Self::ChangeScripts(ScriptChange::Add(body)) => body.len(),
            Self::Forward(forward) | Self::ForwardWithTicket(forward, _) => {
                forward.operation.value_bytes()
            }
            _ => 0,
        }
    }

    /// Whether the records can be sent. A merge of large sibling sets may be too large.
    pub fn is_within_limit(&self) -> bool {
        let fits = |record: &Record| !record.is_sibling_set() || record.is_within_limit();
        match self {
            Self::Put { record, .. } | Self::WriteBack { record, .. } => fits(record),
            Self::Merge { records } => records.iter().all(|(_, record)| fits(record)),
            _ => true,
        }
    }
}

impl PeerResponse {
    /// This response without an [`Uncounted`](Self::Uncounted) wrapper.
    pub fn counted(&self) -> &Self {
        match self {
            Self::Uncounted(response) => response,
            response => response,
        }
    }

    /// Marks this response as [`Uncounted`](Self::Uncounted) if it could count toward a quorum.
    pub fn uncounted(self) -> Self {
        match self {
            Self::Put(_)
            | Self::Found(_)
            | Self::Version(_)
            | Self::ReadBatch(_)
            | Self::Promised(_)
            | Self::Known { .. }
            | Self::ConditionFailed(_) => Self::Uncounted(Box::new(self)),
            response => response,
        }
    }

    fn value_bytes(&self) -> usize {
        match self.counted() {
            Self::Found(Some(record))
            | Self::Promised(Some(record))
            | Self::Issued(record)
            | Self::ConditionFailed(Some(record)) => value_bytes(record),
            Self::Fetched(records) => all_value_bytes(records),
            Self::ReadBatch(batch) => batch.value_bytes(),
            Self::Forwarded(outcome) => outcome.value_bytes(),
            Self::History(response) => response.record_bytes(),
            _ => 0,
        }
    }
}

/// The size of a record's value, which is zero for a tombstone.
pub fn value_bytes(record: &Record) -> usize {
    record.value.as_ref().map_or(0, |value| value.len())
}

/// The total size of the values of these records.
pub fn all_value_bytes(records: &[(Key, Record)]) -> usize {
    records.iter().map(|(_, record)| value_bytes(record)).sum()
}

/// A change of the scripts that all nodes have in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScriptChange {
    /// Adds the script with this text.
    Add(Bytes),
    /// Removes all scripts.
    Flush,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::record;

    fn response(format: WireFormat, body: PeerResponse) -> PeerMessage {
        PeerMessage::Response { id: 7, fence: 0, format, body }
    }

    #[test]
    fn a_read_that_does_not_fit_is_refused_in_the_format_of_its_request() {
        let refused = || PeerResponse::Refused(Refusal::Overloaded);
        for (format, body) in [
            (WireFormat::Base, PeerResponse::Found(Some(record(1)))),
            (WireFormat::Tagged, PeerResponse::Promised(Some(record(1)))),
        ] {
            let substitute = response(format, body).overload_substitute();
            assert_eq!(substitute, Some(response(format, refused())));
        }
    }

    #[test]
    fn the_response_to_a_write_is_never_replaced_by_a_refusal() {
        let stored = || PeerResponse::Put(PutOutcome::Stored);
        for body in [stored(), stored().uncounted(), PeerResponse::Refused(Refusal::LogFailed)] {
            assert_eq!(response(WireFormat::Base, body).overload_substitute(), None);
        }
    }
}
