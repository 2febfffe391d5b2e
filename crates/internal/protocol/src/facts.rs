//! The data that nodes exchange about the processes that run them.

use std::{fmt, net::SocketAddr, num::NonZeroU32, time::Duration};

use quorate_record::NodeId;

use crate::{ClusterId, Levels, Shortage, TraceId};

/// A random number that identifies a process. It does not change when the process restarts its node in a new incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instance(u64);

/// A process that runs a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process {
    /// The number that distinguishes it from other processes of its node.
    pub instance: Instance,
    addr: Option<SocketAddr>,
}

/// Metadata that a node sends in addition to its messages: when a connection opens, and before each status request or response.
///
/// Peers of the first release neither send nor receive facts. Later ones skip the fields that they do not know.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// A sequence number per process, because facts that are sent over two connections may be reordered.
    pub number: u64,
    /// The id of the cluster, as far as the sender knows it.
    pub cluster: Option<ClusterId>,
    /// The processes that the sender has accepted or is about to accept; `None` if they are unchanged since its last facts.
    pub claims: Option<Vec<Claim>>,
    /// Another process that runs as the receiving node. If it is set, the sender rejects this connection.
    pub rival: Option<Process>,
    /// The sender's levels.
    pub levels: Option<Levels>,
    /// The epoch of the messages that follow on this connection. It is 0 until the first facts set it.
    pub epoch: Option<u64>,
    /// The digest of the incarnations in the receiver's latest status, or 0 if there was none. The receiver may omit them from
    /// its next status if they are unchanged.
    pub known: Option<u64>,
    /// The sender's wall clock, in milliseconds since the Unix epoch.
    ///
    /// It precedes a status response. The response itself has the version time, which may be ahead.
    pub wall_ms: Option<u64>,
    /// The addresses of nodes, in the driver's own format. Such facts have no other fields, and are not passed to the node.
    pub addresses: Option<String>,
    /// The trace that the next message belongs to. Such facts have no other fields, and are not passed to the node.
    pub trace: Option<TraceId>,
    /// How full the sender is. It is valid if `levels` is set.
    pub shortage: Shortage,
    /// The sender's round trip to a majority of the nodes. It is valid if `levels` is set.
    pub to_majority: Duration,
    /// The faults of the sender's disk and links; `None` if they are healthy.
    #[doc(hidden)]
    pub health: Option<Box<HealthReport>>,
    /// What the sender knows for the sweeps of large collections.
    #[doc(hidden)]
    pub era: Option<Box<EraReport>>,
    /// The sender's `max_transaction_bytes`.
    #[doc(hidden)]
    pub max_transaction_bytes: Option<NonZeroU32>,
    /// How much longer the sender expects to work on a large transaction. Waiters leave it its locks for that time.
    #[doc(hidden)]
    pub busy_ms: u16,
    /// The age of the sender's oldest write that has no outcome yet, and may need its stored result. It is valid if `levels` is set.
    #[doc(hidden)]
    pub oldest_open_ms: u16,
    /// Whether the sender's log is being archived. Ignored unless `levels` is set.
    #[doc(hidden)]
    pub archival: crate::Archival,
}

/// The facts about the era of trees that each node passes on, so that all learn them even while some are down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EraReport {
    /// The latest start of any node, in milliseconds since the Unix epoch by that node's clock.
    pub latest_start_ms: u64,
    /// Whether any node has seen a tree since it started.
    pub has_seen_trees: bool,
}

impl Facts {
    /// The facts that announce these addresses.
    #[must_use]
    pub fn of_addresses(addresses: String) -> Self {
        Self { addresses: Some(addresses), ..Self::default() }
    }

    /// The facts that precede a message of this trace.
    #[must_use]
    pub fn of_trace(trace: TraceId) -> Self {
        Self { trace: Some(trace), ..Self::default() }
    }
}

/// A node's statement that it has accepted a process of another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The node that the process runs.
    pub node: NodeId,
    /// The process.
    pub process: Process,
    /// Whether the process still waits for its verdict.
    pub is_pending: bool,
    /// The age of the latest ping that the process has responded to.
    pub answered_ago: Option<Duration>,
}

/// The node's decision on a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The connection may be used.
    Accepted {
        /// The number of the connection.
        connection: u64,
    },
    /// The driver must close the connection, and tell the peer why.
    Refused {
        /// The number of the connection.
        connection: u64,
        /// The process that already runs the same node, and is responding.
        rival: Process,
    },
    /// The driver must close a connection that was accepted earlier: its process is unresponsive, and another one has replaced
    /// it.
    Replaced {
        /// The number of the connection.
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

    /// The random number.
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
    /// A process that claims to listen at `addr`.
    #[must_use]
    pub const fn new(instance: Instance, addr: Option<SocketAddr>) -> Self {
        Self { instance, addr }
    }

    /// The random number that identifies the process.
    #[must_use]
    pub const fn instance(&self) -> Instance {
        self.instance
    }

    /// The address at which the process claims to listen.
    #[must_use]
    pub const fn addr(&self) -> Option<SocketAddr> {
        self.addr
    }
}

/// The address and the instance, for logs.
impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.addr {
            Some(addr) => write!(f, "{addr} (instance {})", self.instance),
            None => write!(f, "an unknown address (instance {})", self.instance),
        }
    }
}

impl Claim {
    /// The claim that `process` is accepted as `node`.
    #[must_use]
    pub const fn new(node: NodeId, process: Process) -> Self {
        Self { node, process, is_pending: false, answered_ago: None }
    }

    /// The fields whose change makes the node send its claims again.
    pub fn summary(&self) -> (NodeId, Instance, bool) {
        (self.node, self.process.instance, self.is_pending)
    }
}

/// The health of a node, as it sends it with its pings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HealthReport {
    /// The age of its oldest unfinished disk operation; zero unless the disk has stalled. A failed disk counts as stalled.
    pub disk_stall: Duration,
    /// Whether it has recently been cut off from a node that others reach.
    pub has_faulty_link: bool,
    /// The peers that are not up for it.
    pub unreachable: Vec<NodeId>,
    /// The peers that have recently failed to respond during its transactions. That shows much sooner, but can be a mistake.
    pub unresponsive: Vec<NodeId>,
}
