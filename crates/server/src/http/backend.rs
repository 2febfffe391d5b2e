use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use hyper::{Method, Request, StatusCode, body::Incoming};
use quorate_layout::Placement;
use quorate_node::{
    ClientReply, ClientRequest, Condition, ConditionalReply, KeyList, Level, ListRequest, Refusal,
    TraceId, UpgradeError, WaitRequest, WriteDetails,
};
use quorate_quorum::Quorum;
use quorate_record::{Key, NodeId, Record, Version};
use serde_json::Value;
use tokio::sync::oneshot;

use super::{Access, Answer, HttpSettings};

/// A page of the keys of a node.
#[derive(Clone, Debug)]
pub struct KeysPage {
    /// The keys and what is held under them, perhaps without the values.
    pub records: Vec<(Key, Record)>,
    /// Whether there may be more behind them.
    pub may_go_on: bool,
}

/// What the HTTP service asks of the node behind it.
///
/// No call may block. A sender that is dropped without an answer reads as a node that is stopping.
pub trait Backend: Send + Sync + 'static {
    /// Coordinates a client's request.
    fn client(&self, request: ClientRequest) -> oneshot::Receiver<ClientReply>;

    /// The same for a request of this trace, whose id goes into the log lines of all nodes that take part.
    fn client_in_trace(
        &self,
        request: ClientRequest,
        _trace: TraceId,
    ) -> oneshot::Receiver<ClientReply> {
        self.client(request)
    }

    /// Whether the cluster is at a level with [conditional writes](Self::client_if).
    fn has_conditions(&self) -> bool {
        false
    }

    /// Coordinates a client's write that takes effect only if a condition holds.
    fn client_if(
        &self,
        request: ClientRequest,
        condition: Condition<Version>,
    ) -> oneshot::Receiver<ConditionalReply> {
        let _ = (request, condition);
        oneshot::channel().1
    }

    /// Whether the cluster is at a level with values that expire or have a type.
    fn has_expiry(&self) -> bool {
        false
    }

    /// The time by which the node expires values, in milliseconds since the Unix epoch.
    ///
    /// A backend that returns `Some` gets a TTL as [`WriteDetails::ttl_ms`]. For others the service uses its wall clock, and
    /// turns a TTL into [`WriteDetails::expires_ms`].
    fn unix_ms(&self) -> Option<u64> {
        None
    }

    /// Coordinates a client's write with details.
    fn write_with(
        &self,
        request: ClientRequest,
        details: WriteDetails,
        trace: Option<TraceId>,
    ) -> oneshot::Receiver<ConditionalReply> {
        let _ = trace;
        match details.condition {
            Some(condition) => self.client_if(request, condition),
            None => oneshot::channel().1,
        }
    }

    /// Coordinates a client's read. The record that is found has its [attributes](Record::attributes).
    fn read(
        &self,
        request: ClientRequest,
        trace: Option<TraceId>,
    ) -> oneshot::Receiver<ClientReply> {
        match trace {
            Some(trace) => self.client_in_trace(request, trace),
            None => self.client(request),
        }
    }

    /// Completes when something may have changed for a key, or the time is over.
    fn wait_for_change(&self, request: WaitRequest) -> oneshot::Receiver<()> {
        let _ = request;
        oneshot::channel().1
    }

    /// Lists keys that begin with a prefix.
    fn list_keys(&self, request: ListRequest) -> oneshot::Receiver<KeyList> {
        let _ = request;
        oneshot::channel().1
    }

    /// Does one replica's part on this node alone.
    fn local(&self, request: quorate_node::Request) -> oneshot::Receiver<quorate_node::Response>;

    /// The first `limit` keys of this node after `after`, or fewer, in token order, tombstones
    /// included. The values are not used and may be left empty.
    ///
    /// # Errors
    /// A [`Refusal`] if the node cannot list them now.
    fn keys(&self, after: Option<Key>, limit: usize) -> Result<KeysPage, Refusal>;

    /// The present state of one part, as a JSON object.
    fn debug(&self, page: DebugPage) -> Value;

    /// What clients may know of the cluster: its nodes, where `key` belongs if one is named, and with `ring` which
    /// arcs of the ring belong to which nodes.
    fn cluster(&self, _key: Option<&Key>, _ring: bool) -> Value {
        Value::Null
    }

    /// What operators see at a glance: the nodes in numbers, and the requests of the last minutes.
    fn overview(&self) -> Value {
        Value::Null
    }

    /// Tells that a client's request was answered, and how long that took.
    fn answered(&self, _method: &Method, _status: StatusCode, _took: Duration) {}

    /// Whether requests should be sent here.
    ///
    /// # Errors
    /// The reason why not, for people.
    fn ready(&self) -> Result<(), String>;

    /// All metrics in Prometheus' text format.
    fn metrics(&self) -> String;

    /// Writes a snapshot; the answer names its path and size, the error is for people.
    fn snapshot(&self) -> oneshot::Receiver<Result<Value, String>>;

    /// Writes a backup of this name; the answer names its path, files and bytes.
    fn backup(&self, name: String) -> oneshot::Receiver<Result<Value, NoBackup>>;

    /// Notes that a node is gone for good. Whether it is one of the others is for the service to check.
    fn declare_gone(&self, node: NodeId);

    /// Has this node compare its records with those of all replicas soon, and tells with how many nodes.
    fn compare_replicas(&self) -> usize {
        0
    }

    /// Notes that versions have reached this time, in milliseconds since the Unix epoch, and that the cluster is to go on
    /// from there.
    fn declare_time(&self, time_ms: u64) {
        let _ = time_ms;
    }

    /// Has all nodes rise to the newest level, so that earlier versions of the program cannot come back.
    fn finish_upgrade(&self) -> oneshot::Receiver<Result<Level, UpgradeError>> {
        let (sender, receiver) = oneshot::channel();
        let _ = sender.send(Err(UpgradeError::Unsupported)); // the receiver is here
        receiver
    }

    /// Where clients are served, if this node is not in the cluster.
    fn elsewhere(&self) -> Option<Elsewhere> {
        None
    }

    /// The nodes of the cluster, and how a change of them is going.
    fn layout(&self) -> Value {
        Value::Null
    }

    /// Has the nodes tell how much room and data they have, so that a plan and the progress of a change have it.
    fn ask_usage(&self) -> oneshot::Receiver<()> {
        oneshot::channel().1
    }

    /// Changes the nodes of the cluster. Returns the plan.
    ///
    /// # Errors
    /// Why nothing was begun, for operators.
    fn change_layout(&self, _changes: &NodeChanges) -> Result<Value, String> {
        Err("this program cannot change the nodes of a cluster".to_owned())
    }

    /// Aborts the change of this epoch.
    ///
    /// # Errors
    /// Why not, for operators.
    fn abort_layout_change(&self, _on_epoch: u64) -> Result<(), String> {
        Err("no change is in progress".to_owned())
    }

    /// Whether the cluster has this node.
    fn has_node(&self, node: NodeId) -> bool {
        self.settings().nodes.contains(&node)
    }

    /// Answers a peer's `Upgrade` to the stream, `101` if it is let in.
    fn accept_stream(&self, request: Request<Incoming>) -> Answer;

    /// The settings, which do not change.
    fn settings(&self) -> &HttpSettings;

    /// The quorum of requests that name none, if the layout of the cluster has changed since the start.
    fn quorum(&self) -> Quorum {
        self.settings().quorum
    }

    /// The owners before and after the change of the layout that is in progress, for receipts. The reference lasts as long as
    /// that change.
    fn layout_change(&self) -> Option<Weak<Placement>> {
        None
    }

    /// The tokens that let callers in at present, if they are not those of the
    /// [`settings`](Self::settings).
    fn access(&self) -> Option<Arc<Access>> {
        None
    }

    /// Whether the node will stop soon: then `/ready` answers `503`, and every connection ends with its
    /// next answer, so that load balancers send requests elsewhere before the listener closes.
    fn is_stopping(&self) -> bool {
        false
    }
}

/// Where clients are served instead of at a node that has left the cluster, or has not joined it yet.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Elsewhere {
    /// Why requests fail here, and where to send them, for people.
    pub detail: String,
    /// The addresses of the members.
    pub members: Vec<String>,
}

impl Elsewhere {
    /// The members at these addresses.
    #[must_use]
    pub const fn new(detail: String, members: Vec<String>) -> Self {
        Self { detail, members }
    }
}

/// What to change of the nodes of a cluster.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NodeChanges {
    /// The epoch for which the changes were planned; `None` for the present one.
    pub on_epoch: Option<u64>,
    /// Nodes that join.
    pub add: Vec<NodeId>,
    /// Nodes that leave.
    pub remove: Vec<NodeId>,
    /// Nodes that leave and whose data is permanently lost.
    pub lost: Vec<NodeId>,
    /// New weights of nodes.
    pub weights: Vec<(NodeId, f64)>,
    /// New zones of nodes; an empty text for none.
    pub zones: Vec<(NodeId, String)>,
    /// How many nodes are to own each key.
    pub n: Option<usize>,
    /// How many of them a read needs; a majority if only `n` changes.
    pub r: Option<usize>,
    /// The same for a write.
    pub w: Option<usize>,
    /// The lost nodes are so many that the others have no majority.
    pub is_forced: bool,
    /// Only say what would move.
    pub is_plan: bool,
}

/// Why there is no backup, with a message for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoBackup {
    /// There is a backup or a file of that name.
    Exists(String),
    /// It could not be written.
    Failed(String),
}

/// One of the pages that show a node's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DebugPage {
    /// `/debug/hints`: what is kept for whom.
    Hints,
    /// `/debug/ae`: the rounds of anti-entropy.
    AntiEntropy,
    /// `/debug/persist`: the log and its snapshots.
    Persist,
    /// `/debug/ring`: the shares of the nodes, or the preference list of one key.
    Ring {
        /// The key, if one was given.
        key: Option<Key>,
    },
    /// `/debug/peers`: what is known of each peer.
    Peers,
    /// `/admin/status`: this node and its peers in one page.
    Status,
    /// `/admin/convergence`: which owned ranges agree with which peer.
    Convergence,
}
