//! A cluster whose `nodes.json` has names, while the addresses behind them change.
#![expect(clippy::unwrap_used, reason = "a test that fails panics")]

use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    path::Path,
    sync::{Arc, Mutex, mpsc},
    thread::{self, JoinHandle},
    time::Duration,
};

use quorate_client::{Client, ClientOptions, GetOptions, PutOptions, Replicas};
use quorate_record::NodeId;
use quorate_server::{Ended, ServeConfig, ServeError, config::ClusterConfig, run};
use quorate_transport::{Resolver, Resolving};
use tokio::{sync::oneshot, time::Instant};

const PATIENCE: Duration = Duration::from_mins(2);

/// A name server: where each name leads at present.
#[derive(Default)]
struct Names(Mutex<BTreeMap<String, SocketAddr>>);

impl Resolver for Names {
    fn resolve<'a>(&'a self, name: &'a str, _: u16) -> Resolving<'a> {
        let addr = self.0.lock().unwrap().get(name).copied();
        let missing = || io::Error::other("no such name");
        Box::pin(async move { addr.map(|addr| vec![addr]).ok_or_else(missing) })
    }
}

struct Node {
    stop: oneshot::Sender<()>,
    thread: JoinHandle<Result<Ended, ServeError>>,
}

impl Node {
    /// Runs a node on any free port, and has its name lead there.
    fn start(config: &ClusterConfig, id: &str, folder: &Path, names: &Arc<Names>) -> Self {
        let (listening, addr) = mpsc::channel();
        let (stop, stopped) = oneshot::channel();
        let mut options =
            ServeConfig::new(config.clone(), NodeId::new(id).unwrap(), folder.join(id));
        options.listen = Some(([127, 0, 0, 1], 0).into());
        options.resolver = Arc::clone(names) as _;
        options.on_listening = Box::new(move |addr| listening.send(addr).unwrap());
        let thread = thread::spawn(|| run(options, async { drop(stopped.await) }));
        let addr = addr.recv_timeout(PATIENCE).unwrap();
        names.0.lock().unwrap().insert(format!("db-{id}"), addr);
        Self { stop, thread }
    }

    fn stop(self) {
        drop(self.stop);
        assert_eq!(self.thread.join().unwrap().unwrap(), Ended::Stopped);
    }
}

/// Writes and reads through the first node, with all three as replicas.
async fn all_replicas_answer(names: &Names, value: &'static str) {
    let addrs: Vec<_> = names.0.lock().unwrap().values().copied().collect();
    let client = Client::new(addrs, ClientOptions::default()).unwrap();
    let all = Some(Replicas::All);
    let put = PutOptions { w: all, sloppy: Some(false), ..PutOptions::default() };
    let until = Instant::now() + PATIENCE;
    while let Err(error) = client.put(b"cat", value, &put).await {
        assert!(Instant::now() < until, "{error}");
    }
    let get = GetOptions { r: all, sloppy: Some(false), ..GetOptions::default() };
    assert_eq!(client.get(b"cat", &get).await.unwrap().unwrap().value, value);
}

#[tokio::test]
async fn a_cluster_by_names_continues_when_its_nodes_change_their_addresses() {
    let nodes = ["n1", "n2", "n3"];
    let listed = nodes.map(|id| format!(r#"{{"id": "{id}", "addr": "db-{id}:9001"}}"#)).join(",");
    let secret = "0123456789abcdef0123456789abcdef";
    let text = format!(r#"{{"nodes": [{listed}], "cluster_secret": "{secret}"}}"#);
    let config = ClusterConfig::parse(&text).unwrap();
    let folder = tempfile::tempdir().unwrap();
    let names = Arc::default();
    let start = |id| Node::start(&config, id, folder.path(), &names);

    // The names of the later nodes do not resolve when the first one starts.
    let running = nodes.map(start);
    all_replicas_answer(&names, "meow").await;
    let before = names.0.lock().unwrap().clone();
    let running = running.into_iter().zip(nodes).map(|(node, id)| {
        // The old port stays taken, so that the node comes back with another one.
        node.stop();
        let old = std::net::TcpListener::bind(before[&format!("db-{id}")]);
        let node = start(id);
        drop(old);
        node
    });
    let running: Vec<_> = running.collect();
    assert!(names.0.lock().unwrap().iter().all(|(name, addr)| before[name] != *addr));
    all_replicas_answer(&names, "purr").await;
    running.into_iter().for_each(Node::stop);
}
