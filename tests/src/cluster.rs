use std::{
    fs, io,
    net::SocketAddr,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::ExitStatus,
};

use rustix::process::Signal;
use serde_json::{Map, Value, json};
use tempfile::TempDir;

use crate::{Node, PATIENCE, eventually, eventually_some, free_ports, separate};

/// How many times to try starting a cluster if other processes take its ports first.
const PORT_CONFLICTS: usize = 5;

/// A cluster of real processes on loopback. Dropping it kills them and removes their data.
#[derive(Debug)]
pub struct Cluster {
    nodes: Vec<Node>,
    folder: TempDir,
    has_redis: bool,
}

/// The configuration of a [`Cluster`].
#[derive(Clone, Debug)]
pub struct Builder {
    nodes: usize,
    nodes_per_process: usize,
    fields: Map<String, Value>,
    options: Vec<String>,
    secret: Option<String>,
    addrs: Option<Vec<SocketAddr>>,
    folder: Option<PathBuf>,
    has_separate_addrs: bool,
    has_redis: bool,
}

impl Cluster {
    /// Configures a cluster of `nodes` nodes named n1, n2 and so on, with default settings except
    /// for a long request timeout.
    #[must_use]
    pub fn of(nodes: usize) -> Builder {
        let fields = Map::new();
        let options = Vec::new();
        let builder = Builder {
            nodes,
            nodes_per_process: 1,
            fields,
            options,
            secret: None,
            addrs: None,
            folder: None,
            has_separate_addrs: separate::is_default(),
            has_redis: false,
        };
        // Avoid spurious timeouts on a busy machine. Tests of timeouts override this.
        builder.field("timeout_ms", 10_000)
    }

    /// The node `id`.
    ///
    /// # Panics
    /// If there is no such node.
    #[must_use]
    #[track_caller]
    pub fn node(&self, id: &str) -> &Node {
        self.nodes.iter().find(|node| node.id() == id).unwrap_or_else(|| panic!("no node {id}"))
    }

    /// All nodes.
    #[must_use]
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// The nodes that have a live process.
    pub fn running(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.is_running())
    }

    /// The directory that holds `nodes.json`, the logs and the data directories.
    #[must_use]
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Kills a node, as `kill -9` does.
    pub fn kill(&mut self, id: &str) {
        self.node_mut(id).kill();
    }

    /// Kills all nodes at the same time.
    pub fn kill_all(&mut self) {
        for node in self.nodes.iter().filter(|node| node.is_running()) {
            assert!(node.signal(Signal::KILL), "{} runs", node.id());
        }
        self.nodes.iter_mut().for_each(Node::kill);
    }

    /// Stops a node with SIGTERM.
    ///
    /// # Panics
    /// If it does not stop, or exits with an error.
    pub fn stop(&mut self, id: &str) {
        let status = self.node_mut(id).stop();
        assert!(status.success(), "{id} ended with {status}");
    }

    /// Starts a node that is down, and waits until it is ready.
    ///
    /// # Panics
    /// If it does not become ready.
    pub fn start(&mut self, id: &str) {
        self.node_mut(id).spawn();
        self.wait_until_ready(id).expect("the node starts");
    }

    /// Starts a node that is down, without waiting.
    pub fn spawn(&mut self, id: &str) {
        self.node_mut(id).spawn();
    }

    /// Starts a new node with `--join-as`, a free port and an empty data directory, and waits until
    /// it responds. The node is not in `nodes.json`, so it waits to be added to the cluster.
    pub fn start_to_join(&mut self, id: &str) {
        let addr = SocketAddr::from(([127, 0, 0, 1], free_ports(1)[0]));
        let mut node = Node::new(id, addr, self.folder.path(), &[]);
        let mut options = vec!["--join-as".to_owned(), addr.to_string()];
        options
            .extend(self.has_redis.then(|| format!("--redis-addr={}", node.choose_redis_addr())));
        node.give_options(&options);
        self.add(node);
    }

    /// Starts a new node with an empty configuration and `--join` pointing at the node `member`,
    /// from which it learns the cluster's nodes. Waits until it responds.
    ///
    /// # Panics
    /// If the node does not respond in time.
    pub fn start_to_join_at(&mut self, id: &str, member: &str) {
        let addr = SocketAddr::from(([127, 0, 0, 1], free_ports(1)[0]));
        let mut node = Node::new(id, addr, self.folder.path(), &[]);
        let config = self.folder().join(format!("{id}.json"));
        fs::write(&config, "{}").expect("a configuration can be written");
        node.configure(config);
        let member = self.node(member).admin_addr();
        node.give_options(&[format!("--join={member}"), format!("--listen={addr}")]);
        self.add(node);
    }

    /// Adds a node with its own configuration, in the file `ID.json`, without starting it.
    ///
    /// # Panics
    /// If the file cannot be written.
    pub fn lay_out_node(&mut self, id: &str, addr: SocketAddr, config: &Value) {
        let mut node = Node::new(id, addr, self.folder.path(), &[]);
        let path = self.folder().join(format!("{id}.json"));
        fs::write(&path, config.to_string()).expect("a configuration can be written");
        node.configure(path);
        self.nodes.push(node);
    }

    fn add(&mut self, mut node: Node) {
        node.spawn();
        eventually(&format!("{} answers", node.id()), PATIENCE, || node.answers());
        self.nodes.push(node);
    }

    /// Starts all nodes that are down, and waits until they are ready.
    ///
    /// # Panics
    /// If one does not become ready.
    pub fn start_all(&mut self) {
        self.try_start_all().expect("all nodes start");
    }

    /// Sets the cluster secret for a node's next start. To pass two secrets, separate them with a
    /// space.
    pub fn give_secret(&mut self, id: &str, secret: &str) {
        self.node_mut(id).give_secret(secret);
    }

    /// Sets this node's extra command-line options for its next start, replacing any set earlier.
    pub fn give_options(&mut self, id: &str, options: &[String]) {
        self.node_mut(id).give_options(options);
    }

    /// Omits a [flag](Builder::flag) from a node's future starts.
    pub fn drop_flag(&mut self, id: &str, flag: &str) {
        self.node_mut(id).drop_flag(flag);
    }

    /// Sets the address on which a node listens after its next start.
    pub fn move_to(&mut self, id: &str, addr: SocketAddr) {
        self.give_options(id, &["--listen".to_owned(), addr.to_string()]);
        self.node_mut(id).move_to(addr);
    }

    /// Sets a wrapper command for the node's future starts. The node's command line is appended to
    /// it as arguments.
    pub fn launch_by(&mut self, id: &str, launcher: Vec<String>) {
        self.node_mut(id).launch_by(launcher);
    }

    /// Sets the peer addresses that a node uses from its next start, for example to route its
    /// traffic through proxies. `to` maps a peer's id to its address.
    ///
    /// # Panics
    /// If the cluster's `nodes.json` cannot be read, or the node's own copy cannot be written.
    pub fn route(&mut self, id: &str, to: impl Fn(&str) -> SocketAddr) {
        let text = fs::read(self.folder().join("nodes.json")).expect("nodes.json can be read");
        let mut config: Value = serde_json::from_slice(&text).expect("this harness wrote it");
        for place in config["nodes"].as_array_mut().expect("it lists nodes") {
            let peer = place["id"].as_str().expect("nodes have ids").to_owned();
            if peer != id {
                place["addr"] = to(&peer).to_string().into();
            }
        }
        let path = self.folder().join(format!("nodes-of-{id}.json"));
        fs::write(&path, format!("{config:#}\n")).expect("a nodes.json can be written");
        self.node_mut(id).configure(path);
    }

    /// The node's exit status, if its process has exited on its own.
    pub fn ended(&mut self, id: &str) -> Option<ExitStatus> {
        self.node_mut(id).ended()
    }

    /// Suspends a node's process (SIGSTOP).
    ///
    /// # Panics
    /// If the node is not running.
    pub fn pause(&self, id: &str) {
        assert!(self.node(id).signal(Signal::STOP), "{id} runs");
    }

    /// Resumes a suspended node (SIGCONT).
    ///
    /// # Panics
    /// If the node is not running.
    pub fn resume(&self, id: &str) {
        assert!(self.node(id).signal(Signal::CONT), "{id} runs");
    }

    /// The number of hints on all running nodes.
    #[must_use]
    #[track_caller]
    pub fn hints(&self) -> u64 {
        self.running().map(Node::hints).sum()
    }

    fn node_mut(&mut self, id: &str) -> &mut Node {
        self.nodes.iter_mut().find(|node| node.id() == id).expect("the node exists")
    }

    fn try_start_all(&mut self) -> io::Result<()> {
        let down = self.nodes.iter_mut().filter(|it| it.has_own_process() && !it.is_running());
        down.for_each(Node::spawn);
        let ids: Vec<_> = self.nodes.iter().map(|node| node.id().to_owned()).collect();
        ids.iter().try_for_each(|id| self.wait_until_ready(id))
    }

    /// Waits until a node is ready.
    ///
    /// # Errors
    /// If the node exits instead. The error kind is `AddrInUse` if another process has its port.
    fn wait_until_ready(&mut self, id: &str) -> io::Result<()> {
        let node = self.node_mut(id);
        eventually_some(&format!("{id} is ready"), PATIENCE, || match node.ended() {
            Some(_) if node.log().contains("in use") => Ok(Err(io::ErrorKind::AddrInUse.into())),
            Some(status) => {
                Ok(Err(io::Error::other(format!("ended with {status}: {}", node.log()))))
            }
            None if node.is_ready() => Ok(Ok(())),
            None => Err("not ready"),
        })
    }
}

impl Builder {
    /// Sets a field of nodes.json.
    #[must_use]
    pub fn field(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.fields.insert(name.to_owned(), value.into());
        self
    }

    /// Adds a command-line option for all nodes.
    #[must_use]
    pub fn option(mut self, name: &str, value: &str) -> Self {
        self.options.extend([name.to_owned(), value.to_owned()]);
        self
    }

    /// Adds a command-line option without a value for all nodes.
    #[must_use]
    pub fn flag(mut self, name: &str) -> Self {
        self.options.push(name.to_owned());
        self
    }

    /// Sets the cluster secret of all nodes.
    #[must_use]
    pub fn secret(mut self, secret: &str) -> Self {
        self.secret = Some(secret.to_owned());
        self
    }

    /// Sets the addresses of the nodes. By default they use free ports on loopback.
    #[must_use]
    pub fn addrs(mut self, addrs: Vec<SocketAddr>) -> Self {
        self.addrs = Some(addrs);
        self
    }

    /// Gives each node a `peer_addr` and an `admin_addr` on free ports.
    #[must_use]
    pub fn separate_addrs(mut self) -> Self {
        self.has_separate_addrs = true;
        self
    }

    /// Shortens the timeout, because a follower and `backup --all` wait for four times as long.
    #[must_use]
    pub fn brief_write_grace(self) -> Self {
        self.field("timeout_ms", 3_000)
    }

    /// Runs `count` consecutive nodes in each process. The first of them stands for the process: it is started and stopped, and
    /// has the log. Several processes are zones, and the nodes at the same position in them form a replica group.
    #[must_use]
    pub fn nodes_per_process(mut self, count: usize) -> Self {
        self.nodes_per_process = count;
        self
    }

    /// Gives each node a `redis_addr` on a free port.
    #[must_use]
    pub fn redis(mut self) -> Self {
        self.has_redis = true;
        self
    }

    /// Creates the cluster's directory inside `folder` instead of the system's temporary directory.
    #[must_use]
    pub fn folder(mut self, folder: &Path) -> Self {
        self.folder = Some(folder.to_owned());
        self
    }

    /// Starts the cluster and waits until all its nodes are ready.
    ///
    /// # Panics
    /// If they do not become ready.
    #[must_use]
    pub fn start(self) -> Cluster {
        for _ in 0..PORT_CONFLICTS {
            let mut cluster = self.lay_out();
            match cluster.try_start_all() {
                Ok(()) => return cluster,
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
                Err(error) => panic!("{error}"),
            }
        }
        panic!("other programs took the ports of {PORT_CONFLICTS} clusters");
    }

    /// Writes the cluster's nodes.json without starting the nodes.
    ///
    /// # Panics
    /// If it cannot be written.
    #[must_use]
    pub fn lay_out(&self) -> Cluster {
        let folder = match &self.folder {
            Some(folder) => tempfile::tempdir_in(folder),
            None => tempfile::tempdir(),
        };
        let folder = folder.expect("a temporary folder can be created");
        // A node rejects a configuration with credentials that other users can read.
        let private = fs::Permissions::from_mode(0o700);
        fs::set_permissions(folder.path(), private).expect("this process owns the directory");
        let free = || free_ports(self.nodes).into_iter().map(|port| ([127, 0, 0, 1], port).into());
        let addrs = self.addrs.clone().unwrap_or_else(|| free().collect());
        let mut nodes = Vec::new();
        for (i, addr) in addrs.into_iter().enumerate() {
            let id = format!("n{}", i + 1);
            let mut node = Node::new(&id, addr, folder.path(), &self.options);
            if let Some(secret) = &self.secret {
                node.give_secret(secret);
            }
            if self.has_separate_addrs {
                let ports = free_ports(2);
                node.set_separate_addrs([0, 1].map(|at| SocketAddr::new(addr.ip(), ports[at])));
                separate::register(addr, folder.path().join("nodes.json"));
            }
            nodes.push(node);
        }
        let per_process = self.nodes_per_process;
        for (first, others) in nodes.chunks_mut(per_process).filter_map(<[_]>::split_first_mut) {
            others.iter_mut().for_each(|other| first.host(other));
        }
        let listed = nodes.iter_mut().enumerate().map(|(i, node)| {
            let mut listed = json!({ "id": node.id(), "addr": node.addr().to_string() });
            if self.has_separate_addrs {
                listed["peer_addr"] = node.peer_addr().to_string().into();
                listed["admin_addr"] = node.admin_addr().to_string().into();
            }
            if self.has_redis {
                listed["redis_addr"] = node.choose_redis_addr().to_string().into();
            }
            if (2..self.nodes).contains(&per_process) {
                listed["zone"] = format!("host{}", i / per_process + 1).into();
                listed["group"] = format!("g{}", i % per_process + 1).into();
            }
            listed
        });
        let mut config = self.fields.clone();
        config.insert("nodes".to_owned(), listed.collect());
        let text = format!("{:#}\n", Value::Object(config));
        fs::write(folder.path().join("nodes.json"), text).expect("nodes.json can be written");
        Cluster { nodes, folder, has_redis: self.has_redis }
    }
}
