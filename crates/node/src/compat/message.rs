//! The legacy peer messages of the first release.

use std::{ops::RangeInclusive, time::Duration};

use quorate_antientropy::{GroupSketch, Overview};
use quorate_record::{Digest, Key, NodeId, Record, Stamp, Timestamp, Version};

use crate::{
    PutOutcome, Refusal, Standing,
    api::peer::{all_value_bytes, value_bytes},
};

/// A request from one node to another, or its response.
#[derive(Clone, Debug, PartialEq, Eq)]
#[deprecated = "use `PeerMessage`"]
pub enum Message {
    /// A request. It gets exactly one response, unless its connection is lost.
    Request {
        /// The request id. The sender chooses it, and it is unique among the sender's pending
        /// requests.
        id: u64,
        /// How much longer the sender will wait for the response. A request that arrives too late
        /// is not executed.
        time_left: Duration,
        /// The request.
        body: Request,
    },
    /// The response to a request.
    Response {
        /// The request's id.
        id: u64,
        /// A counter of how often the sender has persisted incarnation numbers of its peers; see
        /// [`Standing::notes`].
        ///
        /// Until a coordinator has seen a status with this counter value, it may be counting
        /// responses from a node that the sender knows to have lost data.
        notes: u32,
        /// The response.
        body: Response,
    },
}

/// A request to a replica. A node sends the same requests to itself.
#[derive(Clone, Debug, PartialEq, Eq)]
#[deprecated = "use `PeerRequest`"]
pub enum Request {
    /// Checks that the node is up. The response is [`Response::Pong`].
    Ping {
        /// The sender's wall clock, in milliseconds since the Unix epoch.
        wall_ms: u64,
    },
    /// Requests the node's status. [`Response::Met`] is sent once the node has persisted the
    /// sender's incarnation number.
    Meet {
        /// The sender's wall clock, in milliseconds since the Unix epoch.
        wall_ms: u64,
        /// The sender's incarnation number.
        incarnation: u64,
        /// The sequence number of the last durable frame in the sender's log.
        progress: u64,
    },
    /// Raises the node's write floor (the minimum timestamp of new writes) to its clock minus the
    /// write grace period. The response is [`Response::Reported`], with a timestamp below which the
    /// node accepts no new versions and holds no hints.
    Report,
    /// Stores a client's write. The response is [`Response::Put`].
    Put {
        /// The key.
        key: Key,
        /// The record to store.
        record: Record,
        /// If set, the node stores the record as a hint for this replica instead of as its own.
        hint_for: Option<NodeId>,
    },
    /// Reads a key for a client. The response is [`Response::Found`], or just [`Response::Version`]
    /// if the node holds the record in `known`.
    Get {
        /// The key.
        key: Key,
        /// Whether to search the hints for other replicas instead of the node's own records.
        from_hints: bool,
        /// A record that the sender already has. A replica that holds the same record need not read
        /// or send it.
        known: Option<Stamp>,
    },
    /// Reads only the version of a key, so that an atomic write can choose a newer one. The
    /// response is [`Response::Version`].
    Version {
        /// The key.
        key: Key,
    },
    /// Merges records from another owner or from a node that held them as hints. The response is
    /// [`Response::Merged`].
    Merge {
        /// The records. Their total size is at most about
        /// [`MAX_BATCH_BYTES`](crate::MAX_BATCH_BYTES), unless there is only one.
        records: Vec<(Key, Record)>,
    },
    /// Requests a digest of each token range, covering the records that both nodes own. The
    /// response is [`Response::Digests`].
    Digests {
        /// The token ranges; at most [`MAX_SPANS`](crate::MAX_SPANS).
        spans: Vec<RangeInclusive<u64>>,
    },
    /// Requests a digest of each bucket of the token space, covering the records that both nodes
    /// own. The response is [`Response::Overview`].
    Overview {
        /// The hash salt for the shortened digests in the response.
        salt: u64,
        /// The sender's digest of all buckets. If the receiver's is equal, the response lists no
        /// buckets.
        whole: Digest,
    },
    /// Requests an anti-entropy sketch of each group of buckets, covering the records that both
    /// nodes own. The response is [`Response::Sketches`].
    Sketches {
        /// At most [`MAX_GROUPS`](crate::MAX_GROUPS) groups, with at most
        /// [`MAX_BUCKETS`](crate::MAX_BUCKETS) buckets in total.
        groups: Vec<Vec<u16>>,
    },
    /// Lists the version and content hash of each record in a token range, covering the records
    /// that both nodes own. The response is [`Response::Listed`].
    List {
        /// The token range.
        span: RangeInclusive<u64>,
    },
    /// Reads the records whose keys have these tokens, if both nodes own them. The response is
    /// [`Response::Fetched`].
    Fetch {
        /// The tokens; at most [`MAX_ITEMS`](crate::MAX_ITEMS).
        tokens: Vec<u64>,
    },
}

/// The response to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[deprecated = "use `PeerResponse`"]
pub enum Response {
    /// The response to [`Request::Ping`].
    Pong {
        /// The responding node's wall clock, in milliseconds since the Unix epoch.
        wall_ms: u64,
    },
    /// The response to [`Request::Meet`].
    Met {
        /// The responding node's wall clock, in milliseconds since the Unix epoch.
        wall_ms: u64,
        /// The responding node's status.
        standing: Box<Standing>,
    },
    /// The response to [`Request::Report`]: the node accepts no new version below this timestamp,
    /// and holds no hint below it.
    Reported(Timestamp),
    /// The response of a recovering node to a coordinator. It does not count toward a quorum.
    Uncounted(Box<Response>),
    /// The response to [`Request::Put`].
    Put(PutOutcome),
    /// The response to [`Request::Get`]: the node's record, which may be a tombstone. If the node
    /// has no record of the key but may have purged its tombstone, this is the synthetic tombstone
    /// [`Record::buried`].
    Found(Option<Record>),
    /// The response to [`Request::Version`]: the version of the node's record, which may be that of
    /// a tombstone or the synthetic [`Version::buried`]. As a response to [`Request::Get`], it
    /// means that the node holds the record that the sender already has.
    Version(Option<Version>),
    /// The response to [`Request::Merge`]: one outcome per record, in request order.
    Merged(Vec<PutOutcome>),
    /// The response to [`Request::Digests`]: one digest per token range, in request order.
    Digests(Vec<Digest>),
    /// The response to [`Request::Overview`].
    Overview(Overview),
    /// The response to [`Request::Sketches`]: one sketch per group, in request order.
    Sketches(Vec<GroupSketch>),
    /// The response to [`Request::List`].
    Listed {
        /// Token and stamp of each record, in token order.
        items: Vec<(u64, Stamp)>,
        /// Whether the list is complete. If not, more records follow the last token.
        complete: bool,
    },
    /// The response to [`Request::Fetch`]: as many of the requested records as fit in a batch, in
    /// request order and without damaged ones. Empty only if none can be read.
    Fetched(Vec<(Key, Record)>),
    /// The node rejected the request and will not execute it.
    Refused(Refusal),
}

impl Message {
    /// The total size of the values in this message, in bytes.
    #[must_use]
    pub fn value_bytes(&self) -> usize {
        match self {
            Self::Request { body, .. } => body.value_bytes(),
            Self::Response { body: Response::Found(Some(record)), .. } => value_bytes(record),
            Self::Response { body: Response::Fetched(records), .. } => all_value_bytes(records),
            Self::Response { .. } => 0,
        }
    }
}

impl Request {
    /// The total size of the values in this message, in bytes.
    pub(crate) fn value_bytes(&self) -> usize {
        match self {
            Self::Put { record, .. } => value_bytes(record),
            Self::Merge { records } => all_value_bytes(records),
            _ => 0,
        }
    }
}
