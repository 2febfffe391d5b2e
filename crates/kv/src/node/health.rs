//! The node's readiness and metrics, for the application's own endpoints.

use std::time::Duration;

use quorate_node::{Command, Consistency, internal::ReadyFor};
use quorate_transfer::Retry;
use tokio::time::sleep;

use super::{
    Node, NodeError,
    execute::{NOT_RUNNING, RETRY_INTERVAL, unavailable},
};

/// Why a node should get no requests. Its message says what the node is waiting for.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct NotReady(String);

impl Node {
    /// Checks whether a load balancer should send requests to this instance of the application, like the node's `GET /ready`. It
    /// sends no request.
    ///
    /// A node is ready if it is a member of its cluster, is not being rebuilt, and reaches a quorum for at least half of the keys at
    /// the consistency level of its [`Config`](crate::Config).
    ///
    /// # Errors
    /// [`NotReady`] has the reason.
    pub fn readiness(&self) -> Result<(), NotReady> {
        let requests = match self.consistency {
            Some(Consistency::Atomic) => ReadyFor::AtomicRequests,
            Some(Consistency::Local) => ReadyFor::LocalRequests,
            _ => ReadyFor::Requests,
        };
        self.node.readiness(requests).unwrap_or_else(|| Err(NOT_RUNNING.into())).map_err(NotReady)
    }

    /// Waits until the node is [ready](Self::readiness).
    ///
    /// # Errors
    /// [`NotReady`] if it is still not ready after `timeout`.
    pub async fn wait_until_ready(&self, timeout: Duration) -> Result<(), NotReady> {
        poll(timeout, || self.readiness()).await
    }

    /// Returns the node's metrics in the Prometheus text format 0.0.4, like its `GET /metrics`. They include the requests of this
    /// application. Their names start with `quorate_` or `process_`.
    ///
    /// # Errors
    /// [`NodeError::Unavailable`] if the node has failed or is restarting.
    pub async fn metrics(&self) -> Result<String, NodeError> {
        if self.layout().is_ok_and(|layout| layout.next_nodes.is_some()) {
            self.operate(Command::CollectUsage).await; // for the bytes still to be moved
        }
        self.node.metrics().ok_or_else(|| unavailable(NOT_RUNNING))
    }
}

/// Repeats `check` until it succeeds or `timeout` has passed, and returns its last result.
pub(super) async fn poll<T, E>(
    timeout: Duration,
    check: impl Fn() -> Result<T, E>,
) -> Result<T, E> {
    let retry = Retry::start(timeout, RETRY_INTERVAL);
    loop {
        let time_left = retry.time_left();
        match check() {
            Err(_) if !time_left.is_zero() => {}
            result => return result,
        }
        sleep(time_left.min(RETRY_INTERVAL)).await;
    }
}
