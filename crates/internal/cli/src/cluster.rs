mod change;
mod control;
mod layout;
mod members;
mod output;
mod process;
mod ready;
mod redis;
mod supervisor;

use std::{
    env,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use anyhow::{Result, bail};
use quorate_server::config::ClusterConfig;
use tokio::signal::unix::{Signal, SignalKind};
use tracing_subscriber::filter::LevelFilter;

pub(crate) use self::members::resized;
use self::{
    control::{Listener, Request},
    layout::Layout,
    members::{Member, Members},
    output::{Screen, log_path},
    process::Node,
    supervisor::Supervisor,
};
use crate::{
    args::{ClusterArgs, ClusterCommand},
    nodes::{block_on, usual_config},
    signals::signal,
};

/// How long nodes may take to stop before they are killed.
const STOP_GRACE: Duration = Duration::from_secs(10);
/// If startup takes longer than this, the location of the logs is printed.
const SLOW_START: Duration = Duration::from_secs(5);

/// Runs `quorate cluster`: supervises the nodes as child processes until a signal arrives or all of them have exited.
pub(crate) fn run(args: &ClusterArgs, log: LevelFilter) -> Result<ExitCode> {
    match &args.command {
        Some(ClusterCommand::Add(args)) => return change::add(args),
        Some(ClusterCommand::Remove(args)) => return change::remove(args),
        Some(ClusterCommand::Kill(args)) => {
            return control::send(&args.data_dir, Request::Kill(args.id));
        }
        Some(ClusterCommand::Start(args)) => {
            return control::send(&args.data_dir, Request::Start(args.id));
        }
        None => {}
    }
    let mut layout = Layout::choose(args)?;
    layout.check(&args.data_dir)?;
    layout.redis(args).check(&Members::read(&args.data_dir)?.of(&layout.config))?;
    layout.write()?;
    let screen = Screen::new()?;
    let outcome = block_on(supervise(&layout, args, log, &screen));
    screen.flush();
    outcome
}

async fn supervise(
    layout: &Layout,
    args: &ClusterArgs,
    log: LevelFilter,
    screen: &Screen,
) -> Result<ExitCode> {
    let mut signals = Signals::new()?;
    let members = Members::read(&args.data_dir)?.of(&layout.config);
    let control = Listener::bind(&args.data_dir).inspect_err(|error| {
        tracing::warn!("`quorate cluster kill` and `start` cannot reach this cluster: {error:#}");
    });
    let mut supervisor = Supervisor::start(&members, layout, args, log, screen)?;
    let outcome = tokio::select! {
        () = signals.next() => Ok(()),
        outcome = watch(&mut supervisor, &members, control.ok()) => outcome,
    };
    stop(&mut supervisor.nodes, &mut signals).await;
    outcome.map(|()| ExitCode::SUCCESS)
}

/// Waits until all nodes are ready, then supervises them. Returns only with an error: a node failed to start, or all
/// nodes have exited.
async fn watch(
    supervisor: &mut Supervisor<'_>,
    members: &[Member],
    control: Option<Listener>,
) -> Result<()> {
    let Supervisor { layout, args, screen, nodes, .. } = supervisor;
    let slow = async {
        tokio::time::sleep(SLOW_START).await;
        let logs = log_path(&args.data_dir, "*");
        screen.say(&format!("waiting for the nodes; their logs are in {}", logs.display()));
        std::future::pending::<()>().await;
    };
    tokio::select! {
        ready = ready::wait_for_all(&layout.config, members) => ready?,
        () = slow => {}
        (id, status) = process::first_to_end(nodes) => {
            if let Some(node) = nodes.iter().find(|node| node.id == id) {
                node.output.show_last_lines();
            }
            bail!("{id} could not start ({status}); see its log lines above. All nodes are stopped");
        }
    }
    introduce(layout, members, &args.data_dir, screen);
    for line in layout.redis(args).introduction(members) {
        screen.say(&line);
    }
    supervisor.run(control.as_ref()).await
}

/// Signals all nodes to stop. Kills those that are still running after [`STOP_GRACE`], or when a second signal
/// arrives.
async fn stop(nodes: &mut [Node], signals: &mut Signals) {
    for node in nodes.iter_mut() {
        node.terminate();
    }
    let ended = async {
        while nodes.iter().any(Node::is_running) {
            process::first_to_end(nodes).await;
        }
    };
    let in_time = tokio::select! {
        () = ended => true,
        () = tokio::time::sleep(STOP_GRACE) => false,
        () = signals.next() => false,
    };
    if !in_time {
        for node in nodes.iter_mut() {
            node.kill().await;
        }
    }
    for node in nodes {
        node.output_taken().await;
    }
}

/// Prints the nodes' addresses, the data directory, and example commands that a new user can copy.
fn introduce(layout: &Layout, members: &[Member], data_dir: &Path, screen: &Screen) {
    let ClusterConfig { tls, .. } = &layout.config;
    let scheme = if tls.is_some() { "https" } else { "http" };
    let addrs = members.iter().map(|node| format!("{scheme}://{}", node.addr));
    // Omit `--config` if the commands find this file by default.
    let config = match usual_config() {
        Some(path) if path == layout.path => String::new(),
        _ => format!(" --config {}", layout.path.display()),
    };
    let program = program();
    let command = |what: &str| format!("{} {what}{config}", program.display());
    screen.say(&format!("all {} nodes are ready; Ctrl-C stops them", members.len()));
    screen.say(&addrs.collect::<Vec<_>>().join(" "));
    let data_dir = data_dir.canonicalize().unwrap_or_else(|_| data_dir.to_owned());
    screen.say(&format!("data and logs: {}", data_dir.display()));
    screen.say(&["put cat meow", "get cat", "status"].map(command).join(" && "));
}

/// Returns the path that this binary was invoked with.
fn program() -> PathBuf {
    env::args_os().next().unwrap_or_else(|| "quorate".into()).into()
}

/// The signals that stop the cluster.
struct Signals {
    terminated: Signal,
    interrupted: Signal,
    hung_up: Signal,
}

impl Signals {
    fn new() -> Result<Self> {
        Ok(Self {
            terminated: signal(SignalKind::terminate())?,
            interrupted: signal(SignalKind::interrupt())?,
            hung_up: signal(SignalKind::hangup())?,
        })
    }

    async fn next(&mut self) {
        tokio::select! {
            _ = self.terminated.recv() => {}
            _ = self.interrupted.recv() => {}
            _ = self.hung_up.recv() => {}
        }
    }
}
