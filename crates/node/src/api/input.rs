//! Everything that a driver reports to a node.

use std::time::{Duration, Instant};

use quorate_record::{Key, NodeId};

use super::memory::{Buffer, BufferChange};
use crate::{
    Activity, Command, Facts, PeerMessage, Process, RequestOptions, StoreResult, Usage,
    jobs::Evaluated,
};

/// The driver's clocks at the time of an input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// Monotonic time, for timeouts and deadlines.
    pub instant: Instant,
    /// Milliseconds since the Unix epoch, for versions and expiry. It may jump.
    pub wall_ms: u64,
}

/// An event that the driver reports with [`Node::handle_input`](crate::Node::handle_input).
#[non_exhaustive]
#[derive(Clone, Debug)]
pub enum Input {
    /// A client or an operator has sent a command. It gets exactly one [`Output::Reply`](crate::Output::Reply).
    Command {
        /// Chosen by the driver, and unique among its open commands.
        request: u64,
        /// The command. It is boxed because it is large, and is moved several times.
        command: Box<Command>,
    },
    /// The sender of a command no longer waits for the reply. A long poll or a read-only transaction ends early. Other commands are not
    /// affected.
    Cancel {
        /// The id of the command.
        request: u64,
    },
    /// The client of a command has timed out and left, and may send it again elsewhere. The command does not start to commit any more, and
    /// stops asking for its outcome. It still gets a reply.
    #[doc(hidden)]
    Abandon {
        /// The id of the command.
        request: u64,
    },
    /// The sender of a [`Command::Wait`] that has ended in a release has submitted its attempt. Later waiters may depend on this.
    #[doc(hidden)]
    AttemptStarted { request: u64 },
    /// A message from a peer has arrived.
    ///
    /// Messages may be lost, late or reordered. However, a
    /// [`PeerRequest::Put`](crate::PeerRequest::Put) must never be duplicated, because its
    /// coordinator takes a rejection to mean that the record is not stored. A stream guarantees
    /// this.
    Received {
        /// The peer.
        from: NodeId,
        /// The number of the connection that a request arrived on; ignored for a response. Numbers
        /// must never be reused, or a restarted peer could match a response to the wrong request.
        via: u64,
        /// The [epoch](crate::Envelope::epoch) in which the peer sent the message.
        epoch: u64,
        /// The message.
        message: PeerMessage,
    },
    /// A peer has sent cluster metadata (`Facts`), either over an accepted connection or to reject
    /// a connection that this node opened.
    Facts {
        /// The peer.
        from: NodeId,
        /// The facts.
        facts: Facts,
    },
    /// A request could not be sent. No part of it has left this node.
    Unsent {
        /// The peer.
        to: NodeId,
        /// The id of the request.
        id: u64,
    },
    /// A request was not sent because the peer's release cannot read it.
    Unsupported {
        /// The peer.
        to: NodeId,
        /// The id of the request.
        id: u64,
    },
    /// A connection to a peer has completed its handshake. The driver must not use it until the
    /// node has accepted it with an [`Output::Verdict`](crate::Output::Verdict).
    ConnectionOpened {
        /// A number that is never reused.
        connection: u64,
        /// The peer.
        peer: NodeId,
        /// The process at the other end.
        process: Process,
        /// Whether this node opened the connection, to the address at which it expects the peer.
        is_dialled: bool,
    },
    /// A connection that was reported with [`ConnectionOpened`](Self::ConnectionOpened) has ended.
    ConnectionClosed {
        /// Its number.
        connection: u64,
    },
    /// Requests can now be sent to a peer.
    Connected {
        /// The peer.
        peer: NodeId,
        /// The peer's incarnation.
        incarnation: u64,
    },
    /// The connection for requests to a peer has ended or could not be opened. The peer may or may
    /// not have executed the pending requests.
    Lost {
        /// The peer.
        peer: NodeId,
    },
    /// The store has completed an [`Output::Store`](crate::Output::Store).
    Stored {
        /// The id of the operation.
        id: u64,
        /// Its result.
        result: StoreResult,
    },
    /// The driver has run the job of an [`Output::Evaluate`](crate::Output::Evaluate).
    Evaluated(Box<Evaluated>),
    /// The store cannot read some records. The driver repeats this for as long as they stay damaged.
    Damaged {
        /// The tokens of their keys.
        tokens: Vec<u64>,
    },
    /// The node's current disk usage, which is used to plan layout changes. The driver reports it
    /// periodically.
    Usage(Usage),
    /// The node's current statistics, which peers receive with its [`Usage`].
    Activity(Activity),
    /// The time returned by [`Node::next_wake`](crate::Node::next_wake) has come.
    Woken,
    /// A measurement of the scheduling delay in the driver's event loop. The driver reports this
    /// about every 10 ms while the node is [busy](crate::Node::is_busy), and the node admits fewer
    /// requests when the delay is high.
    Lagged {
        /// How long a ready task waited.
        by: Duration,
    },
    /// The process will stop soon. Long polls end, so that their clients can continue on another node, and operations that
    /// peers forward are rejected.
    Stopping,
    /// Reads with the same options, each with its request id. This is equivalent to one [`Command::Read`] for each, but cheaper.
    #[doc(hidden)]
    Reads { reads: Vec<(u64, Key)>, options: Box<RequestOptions> },
    /// A front end holds or needs memory for a client. The upper half of `id` is the client's `Sender`.
    #[doc(hidden)]
    Memory { buffer: Buffer, id: u64, change: BufferChange },
}

quorate_protocol::name_variants! {
    Input: Command, Cancel, Abandon, AttemptStarted, Received, Facts, Unsent, Unsupported, ConnectionOpened, ConnectionClosed, Connected, Lost, Stored,
    Evaluated, Damaged, Usage, Activity, Woken, Lagged, Stopping, Reads, Memory,
}
