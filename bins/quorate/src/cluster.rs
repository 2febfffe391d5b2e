mod change;
mod layout;
mod members;
mod output;
mod process;
mod ready;

use std::{
    env,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use anyhow::{Result, bail};
use quorate_server::config::ClusterConfig;
use tokio::{
    runtime,
    signal::unix::{Signal, SignalKind, signal},
};
use tracing_subscriber::filter::LevelFilter;

pub(crate) use self::members::resized;
use self::{
    layout::Layout,
    members::{Member, Members},
    output::{Output, Screen, log_path},
    process::{Entry, Node},
};
use crate::{
    args::{ClusterArgs, ClusterCommand},
    nodes::usual_config,
};

/// How long nodes may take to stop before they are killed.
const STOP_GRACE: Duration = Duration::from_secs(10);
/// How often `members.json` is checked for added and removed nodes.
const LOOK_EVERY: Duration = Duration::from_millis(300);
/// If startup takes longer than this, the location of the logs is printed.
const SLOW_START: Duration = Duration::from_secs(5);

/// Runs `quorate cluster`: supervises the nodes as child processes until a signal arrives or all of them have exited.
pub(crate) fn run(args: &ClusterArgs, log: LevelFilter) -> Result<ExitCode> {
    match &args.command {
        Some(ClusterCommand::Add(args)) => return change::add(args),
        Some(ClusterCommand::Remove(args)) => return change::remove(args),
        None => {}
    }
    let mut layout = Layout::choose(args)?;
    layout.check(&args.data_dir)?;
    layout.write()?;
    let screen = Screen::new()?;
    let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
    let outcome = runtime.block_on(supervise(&layout, args, log, &screen));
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
    let ids: Vec<_> = members.iter().map(|member| member.id).collect();
    let outputs = Output::of_nodes(&ids, &args.data_dir, args.show_logs, screen);
    let mut nodes = Vec::new();
    let entry = if layout.is_new(&args.data_dir) { Entry::NewCluster } else { Entry::Restart };
    for (member, output) in members.iter().zip(outputs) {
        nodes.push(Node::start(member, &layout.path, args, entry, log, output)?);
    }
    let outcome = tokio::select! {
        () = signals.next() => Ok(()),
        outcome = watch(&mut nodes, &members, layout, (args, log), screen) => outcome,
    };
    stop(&mut nodes, &mut signals).await;
    outcome.map(|()| ExitCode::SUCCESS)
}

/// Waits until all nodes are ready, then supervises them. Returns only with an error: a node failed to start, or all
/// nodes have exited.
async fn watch(
    nodes: &mut Vec<Node>,
    members: &[Member],
    layout: &Layout,
    (args, log): (&ClusterArgs, LevelFilter),
    screen: &Screen,
) -> Result<()> {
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
    while nodes.iter().any(Node::is_running) {
        let (id, status) = tokio::select! {
            ended = process::first_to_end(nodes) => ended,
            () = tokio::time::sleep(LOOK_EVERY) => {
                follow(nodes, layout, (args, log), screen)?;
                continue;
            }
        };
        if nodes.iter().any(|node| node.id == id && node.has_left) {
            continue;
        }
        let (config, data_dir) = (layout.path.display(), args.data_dir.join(id.as_str()));
        let again = format!("serve --id {id} --config {config} --data-dir {}", data_dir.display());
        let present =
            Members::read(&args.data_dir).map(|it| it.of(&layout.config)).unwrap_or_default();
        let joined = present.iter().find(|member| member.id == id && member.has_joined);
        let join_as =
            joined.map(|member| format!(" --join-as {}", member.addr)).unwrap_or_default();
        let insecure = if args.trust.insecure { " --insecure" } else { "" };
        screen.say(&format!(
            "{id} has exited ({status}); start it again with: {} {again}{join_as}{insecure}",
            program().display()
        ));
    }
    bail!("all nodes have exited");
}

/// Applies changes in `members.json`: starts added nodes and stops removed ones.
fn follow(
    nodes: &mut Vec<Node>,
    layout: &Layout,
    (args, log): (&ClusterArgs, LevelFilter),
    screen: &Screen,
) -> Result<()> {
    // If the file cannot be read at the moment, retry at the next poll.
    let Ok(members) = Members::read(&args.data_dir) else { return Ok(()) };
    let members = members.of(&layout.config);
    for member in &members {
        if nodes.iter().any(|node| node.id == member.id) {
            continue;
        }
        let output = Output::of_nodes(&[member.id], &args.data_dir, args.show_logs, screen);
        let output = output.into_iter().next().expect("there is one output per node");
        let runs =
            |other: &&Member| nodes.iter().any(|node| node.id == other.id && node.is_running());
        let addr = members.iter().find(runs).map(|other| other.operated_at(&layout.config));
        let entry = addr.as_deref().map_or(Entry::Restart, Entry::JoinAt);
        nodes.push(Node::start(member, &layout.path, args, entry, log, output)?);
    }
    let has_left = |node: &&mut Node| members.iter().all(|member| member.id != node.id);
    for node in nodes.iter_mut().filter(has_left).filter(|node| !node.has_left) {
        node.has_left = true;
        node.terminate();
    }
    Ok(())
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
