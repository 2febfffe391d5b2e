//! Runs a node inside an application, which can send it commands in-process.

mod operations;

use std::{
    io,
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, Weak},
    thread,
};

use quorate_admin::ServedNode;
use quorate_config::ClusterConfig;
use quorate_node::{Command, Node};
use quorate_record::NodeId;
use quorate_runtime::{Handle, PendingReply, Principal, WeakHandle};
use tokio::{
    io::DuplexStream,
    sync::{mpsc, oneshot, watch},
};

use crate::{
    ServeConfig,
    run::{Ended, ServeError, run_with_handle},
};

/// A node that runs in this process. It has its own thread and tokio runtime, so it responds to its peers even while the
/// application is busy.
///
/// Peers and HTTP clients connect to an embedded node as they would to any other node. Dropping the
/// `EmbeddedNode` stops the node in the background.
pub struct EmbeddedNode {
    stop: watch::Sender<bool>,
    pub(crate) running: watch::Receiver<Option<Running>>,
    ended: oneshot::Receiver<Result<(), ServeError>>,
}

/// Sends commands to an [`EmbeddedNode`] without keeping it running, for tasks that may outlive it.
#[derive(Clone)]
pub struct EmbeddedHandle {
    running: watch::Receiver<Option<Running>>,
}

pub(crate) struct Running {
    /// `None` if the main port is closed.
    addr: Option<SocketAddr>,
    /// A handle to the running node. It is weak, so that the files are closed when the node ends.
    handle: WeakHandle,
    served: Weak<ServedNode>,
    /// Passes in-process connections to the HTTP service.
    pipes: mpsc::UnboundedSender<DuplexStream>,
}

impl Running {
    pub(crate) fn new(
        addr: Option<SocketAddr>,
        handle: &Handle,
        served: &Arc<ServedNode>,
        pipes: mpsc::UnboundedSender<DuplexStream>,
    ) -> Self {
        let handle = handle.downgrade();
        let served = Arc::downgrade(served);
        Self { addr, handle, served, pipes }
    }
}

impl EmbeddedNode {
    /// Starts the node `id` of a cluster, and waits until it accepts requests. The node stores its
    /// files in `data_dir`. `listen` overrides the node's address in `config`.
    ///
    /// # Errors
    /// [`ServeError`] if it cannot start.
    pub async fn start(
        config: ClusterConfig,
        id: NodeId,
        data_dir: PathBuf,
        listen: Option<SocketAddr>,
    ) -> Result<Self, ServeError> {
        Self::start_with(move || ServeConfig {
            listen,
            ..ServeConfig::new(config.clone(), id, &data_dir)
        })
        .await
    }

    /// Starts a node like [`start`](Self::start), but with full control over its options. The
    /// `options` closure is called at startup, and again whenever the node restarts itself with a
    /// new incarnation number.
    ///
    /// # Errors
    /// [`ServeError`] if it cannot start.
    pub async fn start_with(
        options: impl Fn() -> ServeConfig + Send + 'static,
    ) -> Result<Self, ServeError> {
        let (stop, stopped) = watch::channel(false);
        let (started, running) = watch::channel(None);
        let (ending, ended) = oneshot::channel();
        let run = move || {
            let outcome = run_until_stopped(options, &stopped, &started);
            let _ = ending.send(outcome); // the application may have dropped the node
        };
        thread::Builder::new()
            .name("quorate-node".into())
            .spawn(run)
            .map_err(ServeError::Runtime)?;

        let mut node = Self { stop, running, ended };
        if node.running.wait_for(Option::is_some).await.is_err() {
            node.ended().await?;
        }
        Ok(node)
    }

    /// Returns the address that the node listens on, or `None` if the node is not running.
    #[must_use]
    pub fn addr(&self) -> Option<SocketAddr> {
        self.running.borrow().as_ref()?.addr
    }

    /// Starts executing a command on behalf of `principal`, and returns a future for the reply.
    /// Returns `None` without executing the command if the node has stopped or is restarting.
    pub fn execute(&self, principal: &Principal, command: Command) -> Option<PendingReply> {
        self.handle().execute(principal, command)
    }

    /// Returns a handle that can be cloned and moved into other tasks.
    #[must_use]
    pub fn handle(&self) -> EmbeddedHandle {
        EmbeddedHandle { running: self.running.clone() }
    }

    /// Calls `inspect` with the node's state and returns the result, or `None` if the node is not
    /// running. See [`Handle::inspect`].
    pub fn inspect<T>(&self, inspect: impl FnOnce(&Node) -> T) -> Option<T> {
        self.handle().with_handle(|handle| handle.inspect(inspect))
    }

    /// Waits for the requests in progress to finish, and then stops the node.
    ///
    /// # Errors
    /// [`ServeError`] if the node had already failed, or did not shut down cleanly.
    pub async fn stop(mut self) -> Result<(), ServeError> {
        self.stop.send_replace(true);
        self.ended().await
    }

    async fn ended(&mut self) -> Result<(), ServeError> {
        let panicked = || io::Error::other("the node's thread has panicked");
        (&mut self.ended).await.unwrap_or_else(|_| Err(ServeError::Runtime(panicked())))
    }
}

impl EmbeddedHandle {
    /// Starts executing a command, like [`EmbeddedNode::execute`].
    pub fn execute(&self, principal: &Principal, command: Command) -> Option<PendingReply> {
        self.with_handle(|handle| handle.execute(principal, command))
    }

    fn with_handle<T>(&self, call: impl FnOnce(&Handle) -> T) -> Option<T> {
        // Hold the borrow for as long as the handle: a restart waits for it before reopening the
        // files.
        let running = self.running.borrow();
        let handle = running.as_ref()?.handle.upgrade()?;
        Some(call(&handle))
    }
}

/// Runs a node, and restarts it whenever it needs a new incarnation.
fn run_until_stopped(
    options: impl Fn() -> ServeConfig,
    stopped: &watch::Receiver<bool>,
    started: &watch::Sender<Option<Running>>,
) -> Result<(), ServeError> {
    loop {
        let mut stopped = stopped.clone();
        // `wait_for` fails if the application has dropped the node, which also means shutdown.
        let shutdown = async move { drop(stopped.wait_for(|is_stopped| *is_stopped).await) };
        let ended = run_with_handle(options(), Box::pin(shutdown), &|running| {
            started.send_replace(Some(running));
        });
        started.send_replace(None);
        match ended? {
            Ended::Stopped => return Ok(()),
            Ended::ToBeginAnew(why) => tracing::warn!("the node starts a new incarnation: {why}"),
        }
    }
}
