//! Turns signals into requests to stop the nodes or to reload their configuration.

use std::{
    io::{self, Read},
    process::exit,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicIsize, Ordering::SeqCst},
    },
    thread,
    time::Duration,
};

use quorate_cli::{flush_log, signal};
use tokio::{
    runtime,
    signal::unix::{Signal, SignalKind},
    sync::{Notify, watch},
};

/// How long a node may take to stop after its parent process has exited.
const ORPHAN_GRACE: Duration = Duration::from_secs(15);

/// Stop and reload requests for the process, from signals or from the exit of its parent.
///
/// The handlers stay installed for the life of the process, whether the node is starting, running or restarting. This
/// way no signal is lost, and none kills the process through its default action.
#[derive(Clone)]
pub(crate) struct Signals {
    shared: Arc<Shared>,
    /// The position of the node that uses this clone.
    node: usize,
}

struct Shared {
    /// The reason for stopping, once a stop has been requested.
    stop: watch::Sender<Option<&'static str>>,
    /// Whether to skip the shutdown delay that gives load balancers time to react.
    hurry: watch::Sender<bool>,
    nodes: Vec<NodeSignals>,
}

#[derive(Default)]
struct NodeSignals {
    hung_up: Notify,
    is_serving: AtomicBool,
    hung_checks: AtomicIsize,
}

impl Signals {
    /// Installs handlers for SIGTERM, SIGINT and SIGHUP, in a process with this many nodes.
    pub(crate) fn handle(nodes: usize) -> io::Result<Self> {
        let (stop, _) = watch::channel(None);
        let (hurry, _) = watch::channel(false);
        let nodes = (0..nodes).map(|_| NodeSignals::default()).collect();
        let signals = Self { shared: Arc::new(Shared { stop, hurry, nodes }), node: 0 };
        // Use a separate runtime: the node's runtime is replaced on restart, and cannot handle signals while it opens
        // files.
        let runtime = runtime::Builder::new_current_thread().enable_io().build()?;
        let [terminated, interrupted, hung_up] = {
            let _inside = runtime.enter();
            [
                signal(SignalKind::terminate())?,
                signal(SignalKind::interrupt())?,
                signal(SignalKind::hangup())?,
            ]
        };
        let there = signals.clone();
        let listen = move || runtime.block_on(there.listen(terminated, interrupted, hung_up));
        thread::Builder::new().name("signals".into()).spawn(listen)?;
        Ok(signals)
    }

    /// The signals for the node at this position.
    pub(crate) fn of_node(&self, node: usize) -> Self {
        Self { node, ..self.clone() }
    }

    /// Stops all nodes when stdin is closed. A pipe from the parent process closes even if the parent is killed.
    pub(crate) fn stop_with_stdin(&self) -> io::Result<()> {
        let signals = self.clone();
        let wait = move || {
            let mut buffer = [0; 64];
            while !matches!(io::stdin().read(&mut buffer), Ok(0) | Err(_)) {}
            signals.hurry("the parent process has exited");
            thread::sleep(ORPHAN_GRACE);
            exit(1);
        };
        thread::Builder::new().name("stdin".into()).spawn(wait).map(drop)
    }

    /// Completes when a stop is requested, or immediately if one already was.
    pub(crate) async fn stopped(&self) {
        // This cannot fail, because `self` holds the sender.
        let _ = self.shared.stop.subscribe().wait_for(Option::is_some).await;
    }

    /// Completes when the node should skip the shutdown delay: after Ctrl-C, or after a second stop request.
    pub(crate) async fn hurried(&self) {
        let _ = self.shared.hurry.subscribe().wait_for(|hurry| *hurry).await;
    }

    /// Completes when a SIGHUP has arrived since the previous call.
    pub(crate) async fn hung_up(&self) {
        self.own().hung_up.notified().await;
    }

    /// Records that the node is serving requests. From now on, a stop request causes a graceful shutdown instead of
    /// an immediate exit. Returns whether all nodes are serving.
    pub(crate) fn serving(&self) -> bool {
        self.own().is_serving.store(true, SeqCst);
        self.shared.nodes.iter().all(|it| it.is_serving.load(SeqCst))
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.shared.stop.borrow().is_some()
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.own().is_serving.load(SeqCst)
    }

    /// Notes that a check of the node's disk has begun to hang, or that such a check has finished.
    pub(crate) fn note_hung_check(&self, hangs: bool) {
        self.own().hung_checks.fetch_add(if hangs { 1 } else { -1 }, SeqCst);
    }

    /// Whether each node has either stopped or a hung disk.
    pub(crate) fn waits_only_for_hung_disks(&self) -> bool {
        let mut serving = self.shared.nodes.iter().filter(|it| it.is_serving.load(SeqCst));
        serving.all(|it| it.hung_checks.load(SeqCst) > 0)
    }

    pub(crate) fn is_any_serving(&self) -> bool {
        self.shared.nodes.iter().any(|it| it.is_serving.load(SeqCst))
    }

    /// Records that the node has failed, and stops the others without the shutdown delay.
    pub(crate) fn failed(&self) {
        self.own().is_serving.store(false, SeqCst);
        self.shared.hurry.send_replace(true);
        self.shared.stop.send_replace(Some("a node has failed"));
    }

    /// Records that the node has closed its files. Returns whether it may restart, that is, whether no stop was
    /// requested.
    pub(crate) fn may_restart(&self) -> bool {
        // The order matters: a signal between these two lines sees that no node is serving, and exits the process.
        self.own().is_serving.store(false, SeqCst);
        self.shared.stop.borrow().is_none()
    }

    fn own(&self) -> &NodeSignals {
        &self.shared.nodes[self.node]
    }

    async fn listen(&self, mut terminated: Signal, mut interrupted: Signal, mut hung_up: Signal) {
        loop {
            tokio::select! {
                _ = terminated.recv() => self.stop("SIGTERM"),
                _ = interrupted.recv() => self.hurry("SIGINT"),
                _ = hung_up.recv() => self.shared.nodes.iter().for_each(|it| it.hung_up.notify_one()),
            }
        }
    }

    fn hurry(&self, why: &'static str) {
        self.shared.hurry.send_replace(true);
        self.stop(why);
    }

    fn stop(&self, why: &'static str) {
        let is_first = self.shared.stop.send_replace(Some(why)).is_none();
        if is_first {
            tracing::info!("stopping: {why}");
        } else {
            self.shared.hurry.send_replace(true);
        }
        if !self.is_any_serving() {
            // Exit immediately: opening the files can take minutes, it is safe to interrupt, and no request has been
            // acknowledged yet.
            flush_log();
            exit(0);
        }
    }
}
