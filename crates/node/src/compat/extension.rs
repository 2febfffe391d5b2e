//! The legacy types for messages and actions that were added after [`Message`](crate::Message) and
//! [`Action`](crate::Action).
//!
//! Those enums cannot grow, because applications match them exhaustively and their wire format is
//! frozen. A node emits extension actions only if its driver has opted in with
//! [`Node::extend`](crate::Node::extend). A peer receives extension messages only if it has
//! announced support for them in the handshake.

use std::{ops::RangeInclusive, sync::Arc, time::Duration};

use bytes::Bytes;
use quorate_layout::{Epoch, EpochAnswer, Letter, Question};
use quorate_quorum::Condition;
use quorate_record::{Key, NodeId, Record, Timestamp, Version};

use crate::{
    ConditionalReply, KeyList, KeyListEntry, Level, Levels, PromiseTable, PutOutcome, Refusal,
    UpgradeError, Usage, api::peer::value_bytes,
};

/// A peer message of a kind that was added after [`Message`](crate::Message). Both kinds share the
/// same connections.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
#[deprecated = "use `PeerMessage`"]
pub enum ExtensionMessage {
    /// A request. It gets exactly one response, unless its connection is lost.
    Request {
        /// The request id. The sender chooses it, and it is unique among all of the sender's
        /// pending requests, including those that are not extension messages.
        id: u64,
        /// How much longer the sender will wait for the response.
        time_left: Duration,
        /// The request.
        body: ExtensionRequest,
    },
    /// The response to a request.
    Response {
        /// The request's id.
        id: u64,
        /// A counter of how often the sender has persisted incarnation numbers of its peers; see
        /// [`Message::Response`](crate::Message::Response).
        notes: u32,
        /// The response.
        body: ExtensionResponse,
    },
}

/// A request to a replica. A node sends the same requests to itself.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
#[deprecated = "use `PeerRequest`"]
pub enum ExtensionRequest {
    /// Announces that the cluster has been upgraded to this feature level.
    /// [`ExtensionResponse::Level`] is sent once the level is persisted.
    RaiseLevel {
        /// The new feature level.
        level: Level,
    },
    /// The Paxos prepare step of a conditional write: asks the node to promise to reject records of
    /// a key that are older than a version. The response is [`ExtensionResponse::Promised`],
    /// [`ExtensionResponse::Holds`] or [`ExtensionResponse::Below`].
    Promise {
        /// The key.
        key: Key,
        /// The version.
        version: Version,
        /// The write's condition. If the node's record does not meet it, the node only reports that
        /// record, and makes no promise.
        condition: Option<Condition<Version>>,
    },
    /// Stores a record that an atomic read has found. The response is [`ExtensionResponse::Put`].
    WriteBack {
        /// The key.
        key: Key,
        /// The record.
        record: Record,
    },
    /// Lists the promises that the node has made to conditional writes, so that a node that has
    /// lost its own can copy them. The response is [`ExtensionResponse::Promises`].
    ListPromises {
        /// Continue after this token.
        after: Option<u64>,
    },
    /// A step of the vote on layout changes. The response is [`ExtensionResponse::Layout`].
    Layout(Box<Letter<Question>>),
    /// Lists the node's keys, including deleted ones. The response is [`ExtensionResponse::Keys`].
    ListKeys {
        /// The prefix of the keys.
        prefix: Bytes,
        /// Continue after this key, in byte order.
        after: Option<Key>,
        /// The maximum number of keys.
        limit: usize,
    },
    /// Waits until the node stores a record of a key. The response is
    /// [`ExtensionResponse::Stored`], which is also sent after a timeout.
    Watch {
        /// The key.
        key: Key,
        /// The node responds immediately if it holds a newer version than this.
        above: Option<Version>,
        /// How long to wait.
        timeout: Duration,
    },
    /// Requests the node's data size and free disk space. The response is
    /// [`ExtensionResponse::Usage`].
    Usage {
        /// The sender's own disk usage, if it is waiting to join.
        own: Option<Usage>,
    },
    /// A request from a later release. The response is [`ExtensionResponse::Unsupported`].
    Unknown,
    /// Like [`Self::Promise`] without a condition, but granted even if the promise table is full.
    /// An owner sends this to resolve an unfinished conditional write, which lets it drop the
    /// promise that it made to that write.
    PromiseToSettle {
        /// The key.
        key: Key,
        /// The version.
        version: Version,
    },
}

/// The response to an [`ExtensionRequest`].
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
#[deprecated = "use `PeerResponse`"]
pub enum ExtensionResponse {
    /// The node has persisted this feature level.
    Level(Level),
    /// The node has durably granted an [`ExtensionRequest::Promise`]. Contains the node's record,
    /// as in [`Response::Found`](crate::Response::Found).
    Promised(Option<Record>),
    /// The condition of an [`ExtensionRequest::Promise`] *failed*, so the node made no promise.
    /// Contains the record that the node holds.
    Holds(Option<Record>),
    /// The version in an [`ExtensionRequest::Promise`] is too old, so the node made no promise.
    /// Contains the timestamp of the record, earlier promise or write floor that prevents the
    /// promise.
    Below(Timestamp),
    /// The response to [`ExtensionRequest::WriteBack`].
    Put(PutOutcome),
    /// The response to [`ExtensionRequest::ListPromises`].
    Promises {
        /// Keys and versions, in the order of the keys' tokens.
        promises: Vec<(Key, Version)>,
        /// The token to continue after; `None` on the last page.
        next: Option<u64>,
    },
    /// The response of a recovering node to a coordinator. It does not count toward a quorum.
    Uncounted(Box<ExtensionResponse>),
    /// The response to [`ExtensionRequest::Layout`].
    Layout(Box<Letter<EpochAnswer>>),
    /// The response to [`ExtensionRequest::ListKeys`].
    Keys {
        /// The keys with the metadata of their records, in byte order.
        keys: Vec<KeyListEntry>,
        /// Whether more keys follow.
        has_more: bool,
        /// The node's purge horizon. For a key that the node does not list, every version older
        /// than this was deleted.
        horizon: Timestamp,
    },
    /// The response to [`ExtensionRequest::Watch`]: the node has stored a record of the key, or the
    /// request has timed out.
    Stored,
    /// The response to [`ExtensionRequest::Usage`].
    Usage(Usage),
    /// The node does not support the request.
    Unsupported,
    /// The node rejected the request and will not execute it.
    Refused(Refusal),
    /// A response from a later release.
    Unknown,
}

/// An action that the driver must execute, for features that [`Action`](crate::Action) does not
/// cover.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq)]
#[deprecated = "use `Output`"]
pub enum ExtensionAction {
    /// Send a request to a peer. If it cannot be queued immediately, report
    /// [`ExtensionEvent::Unsent`] or [`ExtensionEvent::Unsupported`].
    Send {
        /// The peer.
        to: NodeId,
        /// The request.
        message: ExtensionMessage,
    },
    /// Send a response over the connection of its request, or drop it if that connection has ended.
    Respond {
        /// The connection.
        via: u64,
        /// The response.
        message: ExtensionMessage,
    },
    /// Execute a request on the local store, and report its result as [`ExtensionEvent::Stored`].
    Store {
        /// The id to report with the result.
        id: u64,
        /// The request for the store.
        request: ExtensionStoreRequest,
    },
    /// Send the reply to a conditional write. Each call to
    /// [`Node::write_if`](crate::Node::write_if) results in either this action or an
    /// [`Action::Reply`](crate::Action::Reply).
    Reply {
        /// The id of the client's request.
        request: u64,
        /// The reply.
        reply: ConditionalReply,
    },
    /// Notify a waiting caller. For a client that [waits for a
    /// change](crate::Node::wait_for_change), the key may have changed. For an operator's [disk
    /// usage request](crate::Node::ask_usage), the reports have been collected.
    Woken {
        /// The id of the client's request.
        request: u64,
    },
    /// Send the reply to a client's [key listing](crate::Node::list_keys).
    Listed {
        /// The id of the client's request.
        request: u64,
        /// The page of keys.
        list: KeyList,
    },
    /// The node has adopted a new layout. The driver must connect to all of its members, and label
    /// all later messages with its epoch; see [`Node::epoch`](crate::Node::epoch).
    EpochAdopted(Arc<Epoch>),
    /// Send the reply to an operator's request to [finish an upgrade](crate::Node::finish_upgrade).
    UpgradeEnded {
        /// The id of the operator's request.
        request: u64,
        /// The feature level that all nodes have reached, or the reason why the upgrade failed.
        outcome: Result<Level, UpgradeError>,
    },
}

/// An event that the driver reports to the node, for features that [`Event`](crate::Event) does not
/// cover.
#[non_exhaustive]
#[derive(Clone, Debug)]
#[deprecated = "use `Input`"]
pub enum ExtensionEvent {
    /// A message from a peer has arrived.
    Received {
        /// The peer.
        from: NodeId,
        /// The connection that the message came over; see [`Event::Received`](crate::Event::Received).
        via: u64,
        /// The message.
        message: ExtensionMessage,
    },
    /// A request to a peer could not be sent. No part of it has left this node.
    Unsent {
        /// The peer.
        to: NodeId,
        /// The request's id.
        id: u64,
    },
    /// A request to a peer was not sent, because the peer does not know extension messages.
    Unsupported {
        /// The peer.
        to: NodeId,
        /// The request's id.
        id: u64,
    },
    /// The local store has completed an [`ExtensionAction::Store`].
    Stored {
        /// The id from the `Store` action.
        id: u64,
        /// The result.
        reply: ExtensionStoreReply,
    },
}

/// A request from a node to its local store, for features that
/// [`StoreRequest`](crate::StoreRequest) does not cover.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
#[deprecated = "use `StoreOp`"]
pub enum ExtensionStoreRequest {
    /// Persists the feature levels, which track rolling upgrades, in a separate file. The result is
    /// [`ExtensionStoreReply::Persisted`].
    KeepLevels {
        /// The new feature levels, which replace the previous ones.
        levels: Levels,
    },
    /// Records a promise, for a conditional write, to reject records of a key that are older than
    /// `version`. It fails if the key already has a record or promise that is at least as new. The
    /// result is [`ExtensionStoreReply::Applied`], once the promise is durable and all earlier
    /// writes can be read.
    Promise {
        /// The key.
        key: Key,
        /// The version.
        version: Version,
        /// The write floor, which the version must also exceed.
        floor: Timestamp,
    },
    /// Stores a conditional-write promise from another node, regardless of the key's record and
    /// even if the promise table is full. The result is [`ExtensionStoreReply::Applied`].
    AdoptPromise {
        /// The key.
        key: Key,
        /// The version.
        version: Version,
    },
    /// Merges a record that an atomic read has found. The write floor applies only if the key
    /// already has a newer record. The result is [`ExtensionStoreReply::Applied`].
    WriteBack {
        /// The key.
        key: Key,
        /// The record.
        record: Record,
        /// The write floor. A record older than this is rejected instead of reported as superseded,
        /// because a conditional write may have ignored it.
        floor: Timestamp,
        /// The purge horizon. If the key is absent, a record older than this is rejected.
        horizon: Timestamp,
    },
    /// Lists the promises made to conditional writes, in token order. The result is
    /// [`ExtensionStoreReply::Promises`].
    ListPromises {
        /// Continue after this token.
        after: Option<u64>,
        /// The approximate number of promises to return.
        limit: usize,
    },
    /// Drops the conditional-write promises that the write floor has made unnecessary, and
    /// summarizes the rest. The result is [`ExtensionStoreReply::PromiseTable`].
    ///
    /// A store may instead list only the [blocking](PromiseTable::blocking) ones, in
    /// [`ExtensionStoreReply::Promises`]. The node then assumes no limit on promises, and never
    /// sends [`Self::Purge`].
    TendPromises {
        /// The durable write floor.
        floor: Timestamp,
    },
    /// Persists the node's view of the layout in a separate file, replacing the previous state. The
    /// result is [`ExtensionStoreReply::Persisted`].
    KeepLayout {
        /// The output of [`EpochState::encode`](quorate_layout::EpochState::encode).
        state: Vec<u8>,
    },
    /// Counts the items that are waiting to be purged: tombstones and conditional-write promises,
    /// plus one if any value has expired. The result is [`ExtensionStoreReply::Counted`].
    CountPurgeable {
        /// The time to judge expiry by, in milliseconds since the Unix epoch.
        at_ms: u64,
    },
    /// Drops a batch of tombstones and expired values whose versions are below the durable purge
    /// horizon. The result is [`ExtensionStoreReply::Purged`].
    Purge {
        /// The token to continue at; `None` for the first batch.
        from: Option<u64>,
        /// The time to judge expiry by, in milliseconds since the Unix epoch.
        at_ms: u64,
    },
    /// Lists the stored keys, which may take a long time. The result is
    /// [`ExtensionStoreReply::Keys`].
    ListKeys {
        /// The prefix of the keys.
        prefix: Bytes,
        /// Continue after this key, in byte order.
        after: Option<Key>,
        /// The maximum number of keys.
        limit: usize,
    },
    /// Removes up to `limit` records that the node does not own. The result is
    /// [`ExtensionStoreReply::Forgotten`].
    Forget {
        /// The token ranges of the records, which must be sorted and disjoint.
        ranges: Vec<RangeInclusive<u64>>,
        /// The maximum number of records.
        limit: usize,
    },
}

/// The result of an [`ExtensionStoreRequest`].
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
#[deprecated = "use `StoreResult`"]
pub enum ExtensionStoreReply {
    /// The result of [`ExtensionStoreRequest::KeepLevels`].
    Persisted(Result<(), Refusal>),
    /// The result of [`ExtensionStoreRequest::Promise`], [`ExtensionStoreRequest::AdoptPromise`]
    /// and [`ExtensionStoreRequest::WriteBack`].
    Applied(PutOutcome),
    /// The result of [`ExtensionStoreRequest::ListPromises`] and
    /// [`ExtensionStoreRequest::TendPromises`]: tokens, keys and versions.
    Promises(Vec<(u64, Key, Version)>),
    /// The result of [`ExtensionStoreRequest::ListKeys`]: the keys, and whether there are more.
    Keys(Result<(Vec<KeyListEntry>, bool), Refusal>),
    /// The result of [`ExtensionStoreRequest::CountPurgeable`].
    Counted(u64),
    /// The result of [`ExtensionStoreRequest::Purge`].
    Purged {
        /// The token at which the next batch begins; `None` if this was the last.
        next: Option<u64>,
    },
    /// The result of [`ExtensionStoreRequest::Forget`]: `true` if all records in the ranges are
    /// gone, and stay gone after a crash.
    Forgotten(Result<bool, Refusal>),
    /// The result of [`ExtensionStoreRequest::TendPromises`].
    PromiseTable(Box<PromiseTable>),
}

impl ExtensionMessage {
    /// The total size of the values in this message, in bytes.
    #[must_use]
    pub fn value_bytes(&self) -> usize {
        match self {
            Self::Request { body, .. } => body.value_bytes(),
            Self::Response { body, .. } => body.value_bytes(),
        }
    }
}

impl ExtensionRequest {
    /// The total size of the values in this message, in bytes.
    pub(crate) fn value_bytes(&self) -> usize {
        match self {
            Self::WriteBack { record, .. } => value_bytes(record),
            _ => 0,
        }
    }
}

impl ExtensionResponse {
    fn value_bytes(&self) -> usize {
        match self {
            Self::Promised(Some(record)) | Self::Holds(Some(record)) => value_bytes(record),
            Self::Uncounted(response) => response.value_bytes(),
            _ => 0,
        }
    }
}
