//! The interface through which the HTTP service calls its node.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use hyper::{Method, Request, StatusCode, body::Incoming};
use prometheus_client::registry::Registry;
use quorate_client::internal::FollowerReport;
use quorate_listener::ClientContext;
use quorate_node::{Command, Refusal, Rejection, RequestRules, internal::ReadyFor};
use quorate_record::{Key, NodeId, Record};
use quorate_runtime::{Access, Handle, PendingReply, Principal};
use serde_json::Value;
use tokio::sync::oneshot;

use super::{Answer, HttpSettings};

/// A node's commands and status pages. No method blocks, and errors of type `String` are messages for operators.
pub trait NodeApi: Send + Sync + 'static {
    /// Starts a command, if the principal may run it.
    fn execute(&self, principal: &Principal, command: Box<Command>) -> PendingReply;

    /// Checks a command without running it.
    fn check(&self, command: &Command) -> Result<(), Rejection>;

    /// The defaults and limits of requests.
    fn rules(&self) -> RequestRules;

    /// The number of locks and pending commits that the node stores.
    fn unfinished_records(&self) -> usize;

    /// Up to `limit` of this replica's keys after `after`, in token order and including tombstones.
    fn keys(&self, after: Option<Key>, limit: usize) -> Result<KeysPage, Refusal>;

    /// The content of a status page.
    fn debug(&self, page: DebugPage) -> Value;

    /// The nodes of the cluster; optionally with the owners of `key`, and with up to `max_arcs` arcs of the ring.
    fn cluster(&self, key: Option<&Key>, max_arcs: usize) -> Value;

    /// The state of the whole cluster, for the console and `quorate status`.
    fn overview(&self) -> BoxFuture<'_, Value>;

    /// `None` for the fake node of the tests, which has no monitoring.
    fn clients(&self) -> Option<&ClientContext>;

    /// `None` for the fake node of the tests, which has no memory ledger.
    fn handle(&self) -> Option<&Handle>;

    /// The busiest keys and clients.
    fn top(&self) -> BoxFuture<'_, quorate_client::internal::Top>;

    /// Notes that a backup of the whole cluster has succeeded.
    fn note_cluster_backup(&self);

    /// Notes the report of a follower, or `None` if the follower has been retired. Without a name, that retires all archives.
    fn note_archive(
        &self,
        name: Option<&str>,
        report: Option<FollowerReport>,
    ) -> Result<(), String>;

    /// The current layout, and the progress of its change.
    fn layout(&self) -> Value;

    /// The cluster's description for a joining node; `Null` if joining is not supported.
    fn join_info(&self) -> Value;

    /// This node's description for a node that looks for its cluster; `Null` if that is not supported.
    fn description(&self, caller: Option<NodeId>) -> Value;

    /// The current values of all metrics.
    fn metrics(&self) -> Registry;

    /// Whether the node can serve these requests, or why not.
    fn ready(&self, requests: ReadyFor) -> Result<(), String>;

    /// Where clients should go instead, if this node is not a member.
    fn elsewhere(&self) -> Option<Elsewhere>;

    /// Whether a layout change is under way.
    fn is_changing_layout(&self) -> bool;

    /// Whether the layout has this node.
    fn has_node(&self, node: NodeId) -> bool;

    /// Writes a snapshot of the store.
    fn snapshot(&self) -> oneshot::Receiver<Result<Value, String>>;

    /// Makes a node backup with this name.
    fn backup(&self, name: String) -> oneshot::Receiver<Result<Value, NoBackup>>;

    /// Plans a layout change, starts it unless only the plan is wanted, and returns the plan.
    fn change_layout<'a>(
        &'a self,
        changes: &'a NodeChanges,
    ) -> BoxFuture<'a, Result<Value, String>>;

    /// Aborts the layout change that began in this epoch.
    fn abort_layout_change(&self, on_epoch: u64) -> BoxFuture<'_, Result<(), String>>;

    /// Responds to a peer's request to upgrade its connection to a stream.
    fn accept_stream(&self, request: Request<Incoming>) -> Answer;

    /// Records the status and latency of a client's request.
    fn answered(&self, method: &Method, status: StatusCode, took: Duration);

    /// The settings of the HTTP service.
    fn settings(&self) -> &HttpSettings;

    /// The tokens that are valid now.
    fn access(&self) -> Arc<Access>;

    /// Completes when the tokens are next replaced, if the node can tell.
    fn access_replaced(&self) -> BoxFuture<'_, ()>;

    /// Begins shutdown: `/ready` fails, long polls end, and every connection closes after its next
    /// response.
    fn announce_stop(&self);

    /// Whether the node has begun to shut down.
    fn is_stopping(&self) -> bool;
}

/// One page of the keys that a node stores.
#[derive(Clone, Debug)]
pub struct KeysPage {
    /// The keys and their records. The values may be left out.
    pub records: Vec<(Key, Record)>,
    /// Whether more keys may follow.
    pub may_go_on: bool,
}

/// The information that a node gives its clients when it is not a member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Elsewhere {
    /// A message that explains why requests fail on this node, and where to send them instead.
    pub detail: String,
    /// The addresses of the members.
    pub members: Vec<String>,
}

impl Elsewhere {
    /// Creates the redirect information from an explanatory message and the addresses of the
    /// members.
    #[must_use]
    pub const fn new(detail: String, members: Vec<String>) -> Self {
        Self { detail, members }
    }
}

/// A layout change requested by an operator.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NodeChanges {
    /// The epoch (version number) of the layout that the change was planned against, or `None` for
    /// the current layout.
    pub on_epoch: Option<u64>,
    /// The nodes to add.
    pub add: Vec<NodeId>,
    /// The nodes to remove.
    pub remove: Vec<NodeId>,
    /// The nodes to remove whose data is permanently lost.
    pub lost: Vec<NodeId>,
    /// Whether a node in `lost` may still respond. Otherwise such a change is rejected.
    pub accepts_running_node: bool,
    /// The new weight of each node whose weight changes.
    pub weights: Vec<(NodeId, f64)>,
    /// The new zone of each node whose zone changes. An empty string clears the zone.
    pub zones: Vec<(NodeId, String)>,
    /// Whether to spread the replicas of each key evenly over the zones. `None` leaves it unchanged.
    pub spread_zones: Option<bool>,
    /// Whether the new layout has replica groups. `None` leaves it unchanged, unless `groups` lists nodes.
    pub has_groups: Option<bool>,
    /// The replica groups of these nodes. Those of the other nodes are chosen automatically.
    pub groups: Vec<(NodeId, String)>,
    /// The new replication factor: the number of nodes that own each key. `None` leaves it
    /// unchanged, unless every node has all keys: then it rises with the number of nodes, up to 3.
    pub n: Option<usize>,
    /// The new read quorum. Defaults to a majority if only `n` changes.
    pub r: Option<usize>,
    /// The new write quorum. Defaults to a majority if only `n` changes.
    pub w: Option<usize>,
    /// Whether to apply the change even if the remaining nodes are not a majority.
    pub is_forced: bool,
    /// Whether this is a dry run, which only reports the data that would move.
    pub is_plan: bool,
}

/// Why a backup failed, with a message for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoBackup {
    /// A backup or file with that name already exists.
    Exists(String),
    /// The backup could not be written.
    Failed(String),
}

/// One of the pages that show a node's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DebugPage {
    /// `/debug/hints`: the hints that this node holds for each peer.
    Hints,
    /// `/debug/ae`: anti-entropy activity.
    AntiEntropy,
    /// `/debug/persist`: the log and its snapshots.
    Persist,
    /// `/debug/ring`: each node's share of the ring, or the preference list of one key.
    Ring {
        /// The key, if one was given.
        key: Option<Key>,
    },
    /// `/debug/peers`: the state of each peer.
    Peers,
    /// `/admin/status`: the status of this node and its peers.
    Status,
    /// `/admin/convergence`: which of this node's ranges are in sync with each peer.
    Convergence,
}
