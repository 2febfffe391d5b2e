//! Serves the HTTP API on top of a node that the application implements.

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
use quorate_record::{Key, NodeId, Version};
use serde_json::Value;
use tokio::sync::oneshot;

use super::backend_adapter::BackendAdapter;
use crate::{
    Access, Answer, DebugPage, Elsewhere, HttpSettings, KeysPage, Listeners, NoBackup, NodeChanges,
};

/// The node implementation that [`serve`] passes requests to.
///
/// Methods must not block. If the sender of a returned channel is dropped without a reply, the node
/// is assumed to be stopping.
#[deprecated = "use `run`, or build a front end on `quorate_runtime::Handle`"]
pub trait Backend: Send + Sync + 'static {
    /// Coordinates a client's request.
    fn client(&self, request: ClientRequest) -> oneshot::Receiver<ClientReply>;

    /// Coordinates a client's request like [`client`](Self::client), and attaches a trace id that
    /// appears in the logs of all nodes involved. The default implementation ignores the id.
    fn client_in_trace(
        &self,
        request: ClientRequest,
        _trace: TraceId,
    ) -> oneshot::Receiver<ClientReply> {
        self.client(request)
    }

    /// Whether the cluster has been upgraded to a feature level that supports [conditional
    /// writes](Self::client_if).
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

    /// Whether the cluster has been upgraded to a feature level that supports values with an expiry
    /// time or a media type.
    fn has_expiry(&self) -> bool {
        false
    }

    /// Coordinates a client's write that has a condition, an expiry or a media type.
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

    /// Coordinates a client's read. The returned record must include its
    /// [attributes](quorate_record::Record::attributes).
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

    /// Starts a long poll. The returned channel receives a value when the key may have changed, or
    /// when the request times out.
    fn wait_for_change(&self, request: WaitRequest) -> oneshot::Receiver<()> {
        let _ = request;
        oneshot::channel().1
    }

    /// Lists keys that begin with a prefix.
    fn list_keys(&self, request: ListRequest) -> oneshot::Receiver<KeyList> {
        let _ = request;
        oneshot::channel().1
    }

    /// Executes a replica request on this node only, without coordinating a quorum.
    fn local(&self, request: quorate_node::Request) -> oneshot::Receiver<quorate_node::Response>;

    /// Returns up to `limit` of this node's keys after `after`, in token order and including
    /// tombstones. The implementation may leave the values empty, because the caller ignores them.
    ///
    /// # Errors
    /// A [`Refusal`] if the node cannot list its keys at the moment.
    fn keys(&self, after: Option<Key>, limit: usize) -> Result<KeysPage, Refusal>;

    /// Returns the given status page as a JSON object.
    fn debug(&self, page: DebugPage) -> Value;

    /// The body of `GET /cluster`: the cluster's nodes, the owners of `key` if one is given, and
    /// the owners of each arc of the ring if `ring` is set.
    fn cluster(&self, _key: Option<&Key>, _ring: bool) -> Value {
        Value::Null
    }

    /// The body of `GET /admin/overview`: statistics for the nodes, and for the requests of the
    /// last few minutes.
    fn overview(&self) -> Value {
        Value::Null
    }

    /// Called after each client request with its status and latency.
    fn answered(&self, _method: &Method, _status: StatusCode, _took: Duration) {}

    /// Whether the node is ready to serve requests, for `GET /ready`.
    ///
    /// # Errors
    /// A human-readable reason why it is not ready.
    fn ready(&self) -> Result<(), String>;

    /// All metrics in Prometheus' text format.
    fn metrics(&self) -> String;

    /// Writes a snapshot. The reply has its path and size, or a human-readable error.
    fn snapshot(&self) -> oneshot::Receiver<Result<Value, String>>;

    /// Writes a backup with this name. The reply has its path, number of files and size.
    fn backup(&self, name: String) -> oneshot::Receiver<Result<Value, NoBackup>>;

    /// Declares that a node is permanently lost. The caller has already checked that `node` is
    /// another node of the cluster.
    fn declare_gone(&self, node: NodeId);

    /// Schedules anti-entropy (comparison and repair of records) with all other replicas, and
    /// returns the number of those replicas.
    fn compare_replicas(&self) -> usize {
        0
    }

    /// Tells the node that version timestamps in the cluster have reached `time_ms` (milliseconds
    /// since the Unix epoch), so that new versions continue from that time. Operators use this to
    /// recover from clocks that were far ahead.
    fn declare_time(&self, time_ms: u64) {
        let _ = time_ms;
    }

    /// Finishes a rolling upgrade by raising all nodes to the newest feature level. Nodes that run
    /// an older release cannot rejoin afterward.
    fn finish_upgrade(&self) -> oneshot::Receiver<Result<Level, UpgradeError>> {
        let (sender, receiver) = oneshot::channel();
        let _ = sender.send(Err(UpgradeError::Unsupported)); // cannot fail: the receiver is still alive
        receiver
    }

    /// If this node is not a member of the cluster, returns the members that clients should use
    /// instead. Returns `None` otherwise.
    fn elsewhere(&self) -> Option<Elsewhere> {
        None
    }

    /// The body of `GET /admin/layout`: the cluster's nodes, and the progress of any layout change.
    fn layout(&self) -> Value {
        Value::Null
    }

    /// Collects the data size and free disk space of every node, for layout plans and progress
    /// reports.
    fn ask_usage(&self) -> oneshot::Receiver<()> {
        oneshot::channel().1
    }

    /// Starts a layout change, and returns its plan.
    ///
    /// # Errors
    /// A message for the operator if the change was not started.
    fn change_layout(&self, _changes: &NodeChanges) -> Result<Value, String> {
        Err("this application does not support layout changes".to_owned())
    }

    /// Aborts the membership change with the given epoch number.
    ///
    /// # Errors
    /// A message for the operator if the change cannot be aborted.
    fn abort_layout_change(&self, _on_epoch: u64) -> Result<(), String> {
        Err("no change is in progress".to_owned())
    }

    /// Whether `node` belongs to the cluster.
    fn has_node(&self, node: NodeId) -> bool {
        self.settings().nodes.contains(&node)
    }

    /// Responds to a peer's request to upgrade its connection to a stream, with `101` if it is
    /// accepted.
    fn accept_stream(&self, request: Request<Incoming>) -> Answer;

    /// The HTTP settings. They must not change while the server runs.
    fn settings(&self) -> &HttpSettings;

    /// The current default quorum. It differs from the one in the settings if the layout has
    /// changed since startup.
    fn quorum(&self) -> Quorum {
        self.settings().quorum
    }

    /// Returns the old and new owners of keys during a membership change, or `None` if no change is
    /// in progress. The server uses them to describe a request's quorum in its response. The weak
    /// reference stays valid until the change ends.
    fn layout_change(&self) -> Option<Weak<Placement>> {
        None
    }

    /// Returns the access tokens that are currently valid, or `None` if the server should use those
    /// in the [`settings`](Self::settings).
    fn access(&self) -> Option<Arc<Access>> {
        None
    }

    /// Whether the node is about to stop. During that time, `/ready` returns `503` and every
    /// connection closes after its next response, so that load balancers move traffic away before
    /// the listener closes.
    fn is_stopping(&self) -> bool {
        false
    }
}

/// Serves the HTTP API for `backend` until `shutdown` completes.
///
/// On shutdown, the listeners are closed, and each connection may send one last request. An idle
/// connection has 50 ms to do so, and a new one has until 5 s after it was opened. The function
/// returns when all requests have completed or [`drain`](crate::HttpLimits::drain) has
/// elapsed, without waiting for streams that were passed to [`Backend::accept_stream`].
///
/// Requires a tokio runtime with the time and I/O drivers enabled.
#[deprecated = "use `run`"]
pub async fn serve(
    listeners: impl Into<Listeners> + Send,
    backend: Arc<dyn Backend>,
    shutdown: impl Future<Output = ()> + Send,
) {
    let listeners: Listeners = listeners.into();
    crate::serve_node(listeners, Arc::new(BackendAdapter::new(backend)), shutdown).await;
}
