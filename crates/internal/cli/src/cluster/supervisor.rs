//! The child processes of a local cluster, and the changes to them while it runs.

use std::{path::PathBuf, process::ExitStatus, slice, time::Duration};

use anyhow::{Context, Result, anyhow, bail};
use quorate_record::NodeId;
use tracing_subscriber::filter::LevelFilter;

use super::{
    control::{Caller, Listener, Request},
    layout::Layout,
    members::{Member, Members},
    output::{Output, Screen},
    process::{self, Entry, Node, Owner},
    program, ready,
};
use crate::args::ClusterArgs;

/// How often `members.json` is checked for added and removed nodes.
const LOOK_EVERY: Duration = Duration::from_millis(300);
/// How long `cluster start` waits for a responding node to become ready.
const READY_WITHIN: Duration = Duration::from_secs(30);
/// The same limit while other nodes are down, which may keep the node from becoming ready at all.
const READY_WITHIN_IF_DEGRADED: Duration = Duration::from_secs(3);

/// Runs the nodes of a local cluster.
pub(super) struct Supervisor<'a> {
    pub(super) layout: &'a Layout,
    pub(super) args: &'a ClusterArgs,
    pub(super) screen: &'a Screen,
    pub(super) nodes: Vec<Node>,
    log: LevelFilter,
    /// Whether `cluster kill` has been used. The supervisor then keeps running without any node, so that `cluster
    /// start` still works.
    has_killed: bool,
}

impl<'a> Supervisor<'a> {
    /// Starts a process for each of `members`.
    pub(super) fn start(
        members: &[Member],
        layout: &'a Layout,
        args: &'a ClusterArgs,
        log: LevelFilter,
        screen: &'a Screen,
    ) -> Result<Self> {
        let ids: Vec<_> = members.iter().map(|member| member.id).collect();
        let outputs = Output::of_nodes(&ids, &args.data_dir, args.show_logs, screen);
        let entry = if layout.is_new(&args.data_dir) { Entry::NewCluster } else { Entry::Restart };
        let start = |(member, output)| Node::start(member, layout, args, entry, log, output);
        let nodes = members.iter().zip(outputs).map(start).collect::<Result<_>>()?;
        Ok(Self { layout, args, screen, nodes, log, has_killed: false })
    }

    /// Reports nodes that exit, follows `members.json`, and serves requests from `control`. Returns only with an error,
    /// for example when all nodes have exited.
    pub(super) async fn run(&mut self, control: Option<&Listener>) -> Result<()> {
        while self.has_killed || self.nodes.iter().any(Node::is_running) {
            let caller = async {
                match control {
                    Some(control) => control.accept().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                // Handle exits first, so that a request sees which nodes are running.
                biased;
                (id, status) = process::first_to_end(&mut self.nodes) => self.report_exit(id, status),
                caller = caller => {
                    self.follow()?;
                    self.serve(caller).await;
                }
                () = tokio::time::sleep(LOOK_EVERY) => self.follow()?,
            }
        }
        bail!("all nodes have exited");
    }

    fn report_exit(&self, id: NodeId, status: ExitStatus) {
        if self.nodes.iter().any(|node| node.id == id && node.has_left) {
            return;
        }
        let config = self.layout.path.display();
        let data_dir = self.data_dir_of(id);
        let serve = format!("serve --id {id} --config {config} --data-dir {}", data_dir.display());
        let member = self.member(id).ok();
        let redis =
            member.as_ref().and_then(|it| self.layout.redis(self.args).assigned(it).ok()?);
        let redis = redis.map(|addr| format!(" --redis-addr {addr}")).unwrap_or_default();
        let joined = member.filter(|member| member.has_joined);
        let join_as =
            joined.map(|member| format!(" --join-as {}", member.addr)).unwrap_or_default();
        let insecure = if self.args.trust.insecure { " --insecure" } else { "" };
        self.screen.say(&format!(
            "{id} has exited ({status}); run `{}`, or start it again with: {} {serve}{join_as}{redis}{insecure}",
            self.start_command(id),
            program().display()
        ));
    }

    /// Applies changes in `members.json`: starts added nodes and stops removed ones.
    fn follow(&mut self) -> Result<()> {
        // If the file cannot be read at the moment, retry at the next poll.
        let Ok(members) = self.members() else { return Ok(()) };
        // Forget removed nodes, because the id of a node whose `cluster add` failed is used again.
        self.nodes.retain(|node| node.is_running() || !node.has_left);
        for member in &members {
            if self.nodes.iter().all(|node| node.id != member.id) {
                let Self { args, screen, .. } = self;
                let output = Output::of_nodes(&[member.id], &args.data_dir, args.show_logs, screen);
                let output = output.into_iter().next().expect("there is one output per node");
                self.report_redis_addr(member);
                let node = self.spawn(member, &members, output)?;
                self.nodes.push(node);
            }
        }
        let has_left = |node: &&mut Node| members.iter().all(|member| member.id != node.id);
        for node in self.nodes.iter_mut().filter(has_left).filter(|node| !node.has_left) {
            node.has_left = true;
            node.terminate();
        }
        Ok(())
    }

    /// Prints the Redis address of a node that is about to be added, or the reason why it cannot be used.
    fn report_redis_addr(&self, member: &Member) {
        let redis = self.layout.redis(self.args);
        match redis.check(slice::from_ref(member)).and_then(|()| redis.assigned(member)) {
            Ok(Some(addr)) => {
                self.screen.say(&format!("{} will serve Redis clients on {addr}", member.id))
            }
            Ok(None) => {}
            Err(error) => self.screen.say(&format!("{error:#}")),
        }
    }

    async fn serve(&mut self, mut caller: Caller) {
        match caller.request().await {
            Some(Request::Kill(id)) => caller.respond(self.kill(id).await).await,
            Some(Request::Start(id)) => match self.restart(id) {
                // Keep supervising while the node starts.
                Ok(started) => drop(tokio::spawn(async { caller.respond(started.await).await })),
                Err(error) => caller.respond(Err(error)).await,
            },
            None => {}
        }
    }

    /// Kills a node with SIGKILL, even if it was restarted by hand, and waits until it has exited.
    async fn kill(&mut self, id: NodeId) -> Result<String> {
        self.member(id)?;
        match self.nodes.iter_mut().find(|node| node.id == id && node.is_running()) {
            Some(node) => node.kill().await,
            None => {
                let owner = Owner::of(&self.data_dir_of(id));
                let owner = owner.with_context(|| format!("{id} is not running"))?;
                owner.kill().await.with_context(|| format!("cannot kill {id}"))?;
            }
        }
        self.has_killed = true;
        let message = format!("{id} was killed; `{}` restarts it", self.start_command(id));
        self.screen.say(&message);
        Ok(message)
    }

    /// Starts a node unless it is running. The returned future waits until the node is ready or has exited.
    fn restart(&mut self, id: NodeId) -> Result<impl Future<Output = Result<String>> + use<>> {
        let member = self.member(id)?;
        let members = self.members()?;
        let at = self.nodes.iter().position(|node| node.id == id);
        let at = at.with_context(|| format!("{id} is still being added"))?;
        let was_running = self.is_running(id);
        if !was_running {
            let output = self.nodes[at].output.reopened();
            self.nodes[at] = self.spawn(&member, &members, output)?;
            self.screen.say(&format!("{id} is starting"));
        }
        let exit = self.nodes[at].exit();
        let output = self.nodes[at].output.clone();
        let is_degraded = members.iter().any(|other| !self.is_running(other.id));
        let limit = if is_degraded { READY_WITHIN_IF_DEGRADED } else { READY_WITHIN };
        let client = ready::client(&self.layout.config, &members)?;
        Ok(async move {
            let addr = &member.addr;
            if was_running {
                return Ok(format!("{id} is already running at {addr}"));
            }
            tokio::select! {
                readiness = ready::wait_for_one(&client, addr, limit) => Ok(match readiness {
                    Ok(()) => format!("{id} is ready at {addr}"),
                    Err(why) => format!("{id} is running at {addr}, but is not ready yet: {why}"),
                }),
                status = exit => Err(anyhow!("{id} could not start ({status})\n{}", output.last_lines())),
            }
        })
    }

    /// Starts a process for `member` while the cluster runs.
    fn spawn(&self, member: &Member, members: &[Member], output: Output) -> Result<Node> {
        // An added node without data must contact a member.
        let peer = members.iter().find(|other| member.has_joined && self.is_running(other.id));
        let peer = peer.filter(|_| !self.data_dir_of(member.id).join("meta").exists());
        let addr = peer.map(|peer| peer.operated_at(&self.layout.config));
        let entry = addr.as_deref().map_or(Entry::Restart, Entry::JoinAt);
        Node::start(member, self.layout, self.args, entry, self.log, output)
    }

    /// Whether a node runs, as a child process or because it was restarted by hand.
    fn is_running(&self, id: NodeId) -> bool {
        self.nodes.iter().any(|node| node.id == id && node.is_running())
            || Owner::of(&self.data_dir_of(id)).is_some()
    }

    fn members(&self) -> Result<Vec<Member>> {
        Ok(Members::read(&self.args.data_dir)?.of(&self.layout.config))
    }

    fn member(&self, id: NodeId) -> Result<Member> {
        Members::read(&self.args.data_dir)?.find(id, &self.layout.config)
    }

    fn data_dir_of(&self, id: NodeId) -> PathBuf {
        self.args.data_dir.join(id.as_str())
    }

    /// Returns the command that restarts a node.
    fn start_command(&self, id: NodeId) -> String {
        let data_dir = match &self.args.data_dir {
            dir if dir.as_os_str() == "data" => String::new(),
            dir => format!(" --data-dir {}", dir.display()),
        };
        format!("{} cluster start {id}{data_dir}", program().display())
    }
}
