//! What nodes tell each other of the processes that run them.

use std::{fmt, net::SocketAddr, time::Duration};

use quorate_record::NodeId;

use crate::{ClusterId, Levels, TraceId};

/// A number that a process draws at random when it starts. It stays when the process starts its node anew.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instance(u64);

/// A process that runs a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process {
    pub(super) instance: Instance,
    addr: Option<SocketAddr>,
}

/// What a node tells a peer beside the messages: before each status request and each answer to one, and when a
/// connection begins. Peers of older versions neither send nor get it, and skip what they do not know in it.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// Grows with each that a process sends: facts that come over two connections may overtake each other.
    pub number: u64,
    /// The id of the cluster, as far as the sender knows it.
    pub cluster: Option<ClusterId>,
    /// The processes that the sender has accepted, or is about to; `None` if these are what it has told before.
    pub claims: Option<Vec<Claim>>,
    /// Another process runs as the receiver, so this connection is refused.
    pub rival: Option<Process>,
    /// The levels that the sender knows of; `None` from older versions.
    pub levels: Option<Levels>,
    /// The epoch to which the messages that follow over the same connection belong; 0 before it is told.
    pub epoch: Option<u64>,
    /// The digest of the incarnations that the receiver has told in its latest status, 0 if there is none. The receiver need not tell
    /// them again in the next one.
    pub known: Option<u64>,
    /// Before the response to a status request: the sender's wall clock, in milliseconds since the Unix epoch. The response
    /// itself has the version time, which may be ahead. `None` from older versions.
    pub wall_ms: Option<u64>,
    /// The next message is part of a request of this trace. Such facts say nothing else, and are not for the node.
    pub trace: Option<TraceId>,
}

impl Facts {
    /// What is sent before a message that is part of a request of this trace.
    #[must_use]
    pub fn of_trace(trace: TraceId) -> Self {
        Self { trace: Some(trace), ..Self::default() }
    }
}

/// That a node has accepted a process of another one.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The node that the process runs.
    pub node: NodeId,
    /// The process.
    pub process: Process,
    /// Whether it waits for its verdict.
    pub is_pending: bool,
    /// How long ago the latest ping was sent that it has answered.
    pub answered_ago: Option<Duration>,
}

/// What is to be done with a connection.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It may be used.
    Accepted {
        /// Its number.
        connection: u64,
    },
    /// It is to be ended, and the peer told why.
    Refused {
        /// Its number.
        connection: u64,
        /// The process that runs the same node and answers.
        rival: Process,
    },
    /// It was accepted and is to be ended: its process does not answer, and another one was accepted.
    Replaced {
        /// Its number.
        connection: u64,
        /// The process that was accepted.
        by: Process,
    },
}

impl Instance {
    /// The instance with this number.
    #[must_use]
    pub const fn new(number: u64) -> Self {
        Self(number)
    }

    /// The number that was drawn.
    #[must_use]
    pub const fn number(self) -> u64 {
        self.0
    }
}

/// 16 hexadecimal digits.
impl fmt::Display for Instance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl Process {
    /// A process that says that it listens at `addr`.
    #[must_use]
    pub const fn new(instance: Instance, addr: Option<SocketAddr>) -> Self {
        Self { instance, addr }
    }

    /// Its number.
    #[must_use]
    pub const fn instance(&self) -> Instance {
        self.instance
    }

    /// Where it listens, as it says.
    #[must_use]
    pub const fn addr(&self) -> Option<SocketAddr> {
        self.addr
    }
}

/// For logs: where it is, and its instance.
impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.addr {
            Some(addr) => write!(f, "{addr} (instance {})", self.instance),
            None => write!(f, "an unknown address (instance {})", self.instance),
        }
    }
}

impl Claim {
    /// That `process` of `node` is accepted.
    #[must_use]
    pub const fn new(node: NodeId, process: Process) -> Self {
        Self { node, process, is_pending: false, answered_ago: None }
    }

    /// What has to change before peers are told again.
    pub(super) fn summary(&self) -> (NodeId, Instance, bool) {
        (self.node, self.process.instance, self.is_pending)
    }
}
