//! A node inside another program, which talks to it without a socket.

use std::{
    io,
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, Weak},
    thread,
};

use quorate_node::{ClientReply, ClientRequest};
use quorate_record::NodeId;
use tokio::sync::{oneshot, watch};

use crate::{
    ServeConfig,
    config::ClusterConfig,
    driver::Driver,
    run::{Ended, ServeError, run_driven},
};

/// A node that runs in this process, on a thread and a runtime of its own: a program that is busy does not keep it from
/// answering its peers.
///
/// Peers and other clients reach it at its address, like any node. Dropping it stops it in the background.
pub struct EmbeddedNode {
    stop: watch::Sender<bool>,
    running: watch::Receiver<Option<Running>>,
    ended: oneshot::Receiver<Result<(), ServeError>>,
}

struct Running {
    addr: SocketAddr,
    /// Weak, so that the files are closed when the node ends.
    driver: Weak<Driver>,
}

impl EmbeddedNode {
    /// Starts the node `id` of a cluster on the folder `data_dir`, and waits until it takes requests. It listens at
    /// `listen`, or else at its address in `config`.
    ///
    /// # Errors
    /// [`ServeError`] if it cannot start.
    pub async fn start(
        config: ClusterConfig,
        id: NodeId,
        data_dir: PathBuf,
        listen: Option<SocketAddr>,
    ) -> Result<Self, ServeError> {
        let (stop, stopped) = watch::channel(false);
        let (started, running) = watch::channel(None);
        let (ending, ended) = oneshot::channel();
        let run = move || {
            let options = || {
                let options = ServeConfig::new(config.clone(), id, &data_dir);
                ServeConfig { listen, ..options }
            };
            let outcome = run_until_stopped(options, &stopped, &started);
            // The program may have dropped the node.
            let _ = ending.send(outcome);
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

    /// Where it listens.
    #[must_use]
    pub fn addr(&self) -> Option<SocketAddr> {
        self.running.borrow().as_ref().map(|running| running.addr)
    }

    /// Whether `replicas` of every key are up and voting, so that many can take part in a request.
    #[must_use]
    pub fn has_replicas(&self, replicas: usize) -> bool {
        self.with_driver(|driver| driver.look(|node| node.can_read(replicas))).unwrap_or(false)
    }

    /// Has the node coordinate a request.
    ///
    /// `None` if it does not run, or not yet again in a new incarnation: nothing was begun. If it stops before it has
    /// answered, the receiver fails, and a write may have happened.
    #[must_use]
    pub fn request(&self, request: ClientRequest) -> Option<oneshot::Receiver<ClientReply>> {
        self.with_driver(|driver| driver.embedded_client(request))
    }

    /// `None` if the node does not run.
    fn with_driver<T>(&self, call: impl FnOnce(&Driver) -> T) -> Option<T> {
        // Borrowed until the driver is given back: the node waits for that before it opens its files again.
        let running = self.running.borrow();
        let driver = running.as_ref()?.driver.upgrade()?;
        Some(call(&driver))
    }

    /// Lets open requests end, and stops the node.
    ///
    /// # Errors
    /// [`ServeError`] if it has ended before, and why.
    pub async fn stop(mut self) -> Result<(), ServeError> {
        self.stop.send_replace(true);
        self.ended().await
    }

    async fn ended(&mut self) -> Result<(), ServeError> {
        let panicked = || io::Error::other("the thread of the node has panicked");
        (&mut self.ended).await.unwrap_or_else(|_| Err(ServeError::Runtime(panicked())))
    }
}

/// Runs a node, again and again as long as it ends to start a new incarnation.
fn run_until_stopped(
    options: impl Fn() -> ServeConfig,
    stopped: &watch::Receiver<bool>,
    started: &watch::Sender<Option<Running>>,
) -> Result<(), ServeError> {
    loop {
        let mut stopped = stopped.clone();
        // Fails if the program has dropped the node, which means the same.
        let shutdown = async move { drop(stopped.wait_for(|is_stopped| *is_stopped).await) };
        let ended = run_driven(options(), shutdown, |addr, driver| {
            started.send_replace(Some(Running { addr, driver: Arc::downgrade(driver) }));
        });
        started.send_replace(None);
        match ended? {
            Ended::Stopped => return Ok(()),
            Ended::ToBeginAnew(why) => tracing::warn!("starts a new incarnation: {why}"),
        }
    }
}
