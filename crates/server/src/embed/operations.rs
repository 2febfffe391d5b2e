//! The operator's view of an embedded node, for `quorate-kv`. These methods need neither a port nor credentials, and return
//! `None` if the node is not running.

use std::{io, time::Duration};

use quorate_admin::ServedNode;
use quorate_client::{
    Client, ClientOptions, Token,
    internal::{LayoutPlan, LayoutView, from_json},
};
use quorate_http::{NodeApi, NodeChanges, metrics_text};
use quorate_layout::LayoutChange;
use quorate_listener::{Operation, Outcome};
use quorate_node::internal::ReadyFor;

use super::EmbeddedHandle;

/// The capacity of an in-process connection, in each direction.
const PIPE_BYTES: usize = 256 << 10;

#[doc(hidden)]
impl EmbeddedHandle {
    /// The result of `GET /ready`.
    pub fn readiness(&self, requests: ReadyFor) -> Option<Result<(), String>> {
        self.with_served(|node| node.ready(requests))
    }

    /// The rules by which the node resolves commands now.
    #[must_use]
    pub fn rules(&self) -> Option<quorate_node::RequestRules> {
        self.with_served(ServedNode::rules)
    }

    /// The body of `GET /metrics`.
    #[must_use]
    pub fn metrics(&self) -> Option<String> {
        Some(metrics_text(&self.with_served(ServedNode::metrics)?))
    }

    /// Adds a request of the application to the latency histograms.
    pub fn record_request(&self, operation: Operation, outcome: Outcome, took: Duration) {
        self.with_served(|node| node.clients().map(|it| it.times.of(operation, outcome).add(took)));
    }

    /// The body of `GET /admin/layout`.
    #[must_use]
    pub fn layout(&self) -> Option<LayoutView> {
        from_json(&self.with_served(ServedNode::layout)?).ok()
    }

    /// Validates a layout change like `POST /admin/layout`. Returns its plan, and the change to submit to the node.
    pub fn plan_layout_change(
        &self,
        changes: &NodeChanges,
    ) -> Option<Result<(LayoutPlan, LayoutChange), String>> {
        self.with_served(|node| node.plan(changes))
    }

    /// A client whose connections to this node stay within the process. It sends the token from
    /// [`ClusterConfig::add_own_token`](quorate_config::ClusterConfig::add_own_token).
    #[must_use]
    pub fn client(&self) -> Option<Client> {
        let token = self.with_served(ServedNode::access)?.own_token.as_deref().and_then(Token::new);
        let options = ClientOptions { operator_token: token.clone(), token, ..Default::default() };
        let running = self.running.clone();
        let open_pipe = move || {
            let (near, far) = tokio::io::duplex(PIPE_BYTES);
            let sent = running.borrow().as_ref().and_then(|running| running.pipes.send(far).ok());
            sent.map(|()| near).ok_or_else(|| io::Error::other("the node is not running"))
        };
        Some(Client::in_process(open_pipe, options))
    }

    fn with_served<T>(&self, call: impl FnOnce(&ServedNode) -> T) -> Option<T> {
        // A restart waits for this borrow before it reopens the files.
        let running = self.running.borrow();
        let served = running.as_ref()?.served.upgrade()?;
        Some(call(&served))
    }
}
