//! Everything that a node asks its driver to do.

use std::sync::Arc;

use quorate_layout::Epoch;
use quorate_record::NodeId;

use crate::{Envelope, Reply, StoreOp, Verdict, jobs::EvaluationJob};

/// An action that the driver gets from [`Node::poll_output`](crate::Node::poll_output) and executes in order.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq)]
pub enum Output {
    /// Send a request to a peer. If it cannot be queued at once, report [`Input::Unsent`](crate::Input::Unsent) or
    /// [`Input::Unsupported`](crate::Input::Unsupported).
    Send {
        /// The peer.
        to: NodeId,
        /// The request.
        envelope: Envelope,
    },
    /// Send a response over the connection of its request, or drop it if that connection has ended.
    Respond {
        /// The connection.
        via: u64,
        /// The response.
        envelope: Envelope,
    },
    /// Execute an operation on the store, and report its result as [`Input::Stored`](crate::Input::Stored).
    Store {
        /// The id to report with the result; 0 if the operation has none.
        id: u64,
        /// The operation.
        op: StoreOp,
    },
    /// [Run](EvaluationJob::run) a job that may take long, and report its result as
    /// [`Input::Evaluated`](crate::Input::Evaluated). Only the operations of Redis clients cause this.
    Evaluate(Box<EvaluationJob>),
    /// Deliver the reply to a command.
    Reply {
        /// The id of the command.
        request: u64,
        /// The reply.
        reply: Box<Reply>,
    },
    /// Accept or close a connection that was [opened](crate::Input::ConnectionOpened).
    Verdict(Verdict),
    /// The node has adopted a new layout. Connect to all of its members.
    EpochAdopted(Arc<Epoch>),
    /// Restart the node in a new incarnation, because its data is older than its peers remember. It does not count toward
    /// quorums until then.
    Renew {
        /// The new incarnation must exceed both this and the current one.
        above: u64,
        /// The reason, for the log.
        why: String,
    },
    /// Pass an event to the connections of these subscribers. Only pub/sub commands cause this.
    #[doc(hidden)]
    Deliver { subscribers: Vec<u64>, delivery: super::pubsub::Delivery },
    /// The buffer with this id may grow to this size. Only [`Input::Memory`](crate::Input::Memory) causes this.
    #[doc(hidden)]
    MemoryGranted { id: u64, bytes: usize },
}
