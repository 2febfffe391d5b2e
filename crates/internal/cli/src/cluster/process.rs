use std::{
    env,
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
    time::Duration,
};

use anyhow::{Context, Result};
use quorate_record::NodeId;
use quorate_storage::{LockError, lock_dir_unchanged};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use tokio::{
    process::{Child, ChildStdin, Command},
    sync::watch,
    task::JoinHandle,
    time::{sleep, timeout},
};
use tracing_subscriber::filter::LevelFilter;

use super::{
    layout::Layout,
    members::Member,
    output::{Output, Stream},
};
use crate::args::ClusterArgs;

/// The options of `serve` that differ between nodes, as they appear in variable names. Nodes must not inherit them.
const PER_NODE_OPTIONS: [&str; 8] = [
    "JOIN",
    "JOIN_AS",
    "LISTEN",
    "NEW_CLUSTER",
    "PEER_ADDR",
    "ADMIN_ADDR",
    "CLIENT_ADDR",
    "REDIS_ADDR",
];
/// How long to wait for a killed process that is not our child to release its data directory.
const RELEASED_WITHIN: Duration = Duration::from_secs(10);
const CHECK_EVERY: Duration = Duration::from_millis(20);

/// A child process that runs one node.
pub(super) struct Node {
    pub(super) id: NodeId,
    pub(super) output: Output,
    child: Child,
    /// The node's stdin. It closes when this process exits, even if it is killed, and the node then stops too.
    _lifeline: Option<ChildStdin>,
    status: watch::Sender<Option<ExitStatus>>,
    /// Whether the node has been removed from the cluster and signaled to stop.
    pub(super) has_left: bool,
    forwarding: Vec<JoinHandle<()>>,
}

/// How a starting node enters the cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Entry<'a> {
    NewCluster,
    Restart,
    /// Join through the member at this address, because all nodes in the configuration may have left.
    JoinAt(&'a str),
}

impl Node {
    /// Starts a node of the cluster that `layout` describes.
    pub(super) fn start(
        member: &Member,
        layout: &Layout,
        args: &ClusterArgs,
        entry: Entry<'_>,
        log: LevelFilter,
        output: Output,
    ) -> Result<Self> {
        let program =
            env::current_exe().context("cannot determine the path of the quorate binary")?;
        let mut command = Command::new(program);
        // Pass the secret in the environment, because other users can see command lines.
        if let Some(secret) = &args.trust.secret.cluster_secret {
            command.env("QUORATE_CLUSTER_SECRET", secret.reveal());
        }
        if args.trust.insecure {
            command.env("QUORATE_INSECURE", "true");
        }
        for option in PER_NODE_OPTIONS {
            command.env_remove(format!("QUORATE_{option}"));
            command.env_remove(format!("QUORATE_SERVE_{option}"));
        }
        // An added node for which no port is left runs without the listener; the supervisor reports that.
        if let Ok(Some(addr)) = layout.redis(args).assigned(member) {
            command.env("QUORATE_SERVE_REDIS_ADDR", addr.to_string());
        }
        let id = member.id;
        let join_as = member.has_joined.then_some(["--join-as", &member.addr]);
        let entry: &[&str] = match entry {
            Entry::NewCluster => &["--new-cluster"],
            Entry::Restart => &[],
            Entry::JoinAt(addr) => &["--join", addr],
        };
        let mut child = command
            .args([
                "serve",
                "--log",
                &log.to_string(),
                "--exit-with-stdin",
                "--id",
                id.as_str(),
                "--config",
            ])
            .arg(&layout.path)
            .arg("--data-dir")
            .arg(args.data_dir.join(id.as_str()))
            .args(entry)
            .args(join_as.into_iter().flatten())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            // Ctrl-C signals the terminal's whole process group. Use a separate group, so that only the supervisor
            // stops nodes.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("cannot start {id}"))?;
        let stdout = child.stdout.take().expect("stdout is piped");
        let stderr = child.stderr.take().expect("stderr is piped");
        let forwarding = vec![
            tokio::spawn(output.clone().forward(stdout, Stream::Stdout)),
            tokio::spawn(output.clone().forward(stderr, Stream::Stderr)),
        ];
        let lifeline = child.stdin.take();
        Ok(Self {
            id,
            output,
            child,
            _lifeline: lifeline,
            status: watch::Sender::new(None),
            has_left: false,
            forwarding,
        })
    }

    pub(super) fn is_running(&self) -> bool {
        self.status.borrow().is_none()
    }

    /// Returns a future that completes when the supervisor has seen this process exit.
    pub(super) fn exit(&self) -> impl Future<Output = ExitStatus> + use<> {
        let mut status = self.status.subscribe();
        async move {
            let status = status.wait_for(Option::is_some).await.ok().and_then(|status| *status);
            match status {
                Some(status) => status,
                None => std::future::pending().await,
            }
        }
    }

    /// Sends SIGINT, which makes the node shut down without waiting for `shutdown_delay_s`.
    pub(super) fn terminate(&mut self) {
        let pid = self.child.id().and_then(|pid| Pid::from_raw(i32::try_from(pid).ok()?));
        if let Some(pid) = pid {
            // This fails if the node has just exited, which is fine.
            let _ = kill_process(pid, Signal::INT);
        }
    }

    /// Kills the node with SIGKILL, and waits until it has exited.
    pub(super) async fn kill(&mut self) {
        // This fails only if the node has already exited.
        drop(self.child.start_kill());
        self.ended().await;
    }

    /// Waits until all of the node's output has been forwarded.
    pub(super) async fn output_taken(&mut self) {
        for task in self.forwarding.drain(..) {
            drop(task.await);
        }
    }

    async fn ended(&mut self) -> ExitStatus {
        let status =
            self.child.wait().await.expect("waiting for our own child process cannot fail");
        self.output_taken().await;
        self.status.send_replace(Some(status)); // set last, so that this future is safe to cancel
        status
    }
}

/// The process that has locked a node's data directory. It need not be a child of this process.
pub(super) struct Owner {
    pid: Pid,
    data_dir: PathBuf,
}

impl Owner {
    /// Returns the process that runs the node in `data_dir`, if there is one. A pid in a `LOCK` file that is not locked
    /// is stale, and is ignored.
    pub(super) fn of(data_dir: &Path) -> Option<Self> {
        let Err(LockError::Held { holder, .. }) = lock_dir_unchanged(data_dir) else { return None };
        // Pid 1 belongs to a node in a container, and means another process here.
        let pid = holder.strip_prefix("process ")?.parse().ok().filter(|pid| *pid > 1)?;
        Some(Self { pid: Pid::from_raw(pid)?, data_dir: data_dir.to_owned() })
    }

    /// Whether the process still exists, even if it has released the directory.
    pub(super) fn exists(&self) -> bool {
        test_kill_process(self.pid) != Err(rustix::io::Errno::SRCH)
    }

    /// Sends SIGKILL, and waits until the directory is released.
    pub(super) async fn kill(self) -> Result<()> {
        kill_process(self.pid, Signal::KILL)?;
        let released = async {
            while Self::of(&self.data_dir).is_some() {
                sleep(CHECK_EVERY).await;
            }
        };
        timeout(RELEASED_WITHIN, released).await.context("its data directory is still locked")
    }
}

/// Waits for the next running node to exit. Never completes if no node is running.
pub(super) async fn first_to_end(nodes: &mut [Node]) -> (NodeId, ExitStatus) {
    let mut waiting: Vec<_> = nodes
        .iter_mut()
        .filter(|node| node.is_running())
        .map(|node| {
            let id = node.id;
            Box::pin(async move { (id, node.ended().await) })
        })
        .collect();
    std::future::poll_fn(|context| {
        let ended = waiting.iter_mut().map(|node| node.as_mut().poll(context));
        ended.into_iter().find(std::task::Poll::is_ready).unwrap_or(std::task::Poll::Pending)
    })
    .await
}
