//! The HTTP service over real sockets, with a node that returns prepared replies.

mod batches;
mod bodies;
mod clients;
mod connections;
pub(super) mod fake;
mod heads;
mod lists;
mod peers;
mod snapshots;
mod tokens;
mod transactions;
mod usual;
mod wire;

use std::sync::Arc;

use fake::Fake;
use quorate_quorum::Quorum;
use quorate_record::NodeId;
use tokio::{net::TcpListener, sync::oneshot, task::JoinHandle};
use wire::{Reply, Wire};

use super::{HttpSettings, Listeners, serve_node};

struct Server {
    port: u16,
    /// Where peers and operators are served, if that is not `port`.
    peer_port: u16,
    operator_port: u16,
    node: Arc<Fake>,
    stop: oneshot::Sender<()>,
    stopped: JoinHandle<()>,
}

fn id(text: &str) -> NodeId {
    NodeId::new(text).unwrap()
}

/// n1 of n1, n2, n3, with n = 3 and r = w = 2.
pub(super) fn settings() -> HttpSettings {
    let mut settings = HttpSettings::new(id("n1"), Quorum::new(3, 2, 2, true).unwrap());
    settings.nodes = ["n1", "n2", "n3"].map(id).into();
    settings
}

async fn start() -> Server {
    start_with(|_| ()).await
}

async fn start_with(adjust: impl FnOnce(&mut HttpSettings)) -> Server {
    let mut settings = settings();
    adjust(&mut settings);
    let main = TcpListener::bind("127.0.0.1:0").await.unwrap();
    start_on(main.into(), settings)
}

fn start_on(listeners: Listeners, settings: HttpSettings) -> Server {
    let port = |listener: &TcpListener| listener.local_addr().unwrap().port();
    let main = port(&listeners.main);
    let peers = listeners.peers.as_ref();
    let operators = listeners.operators.as_ref();
    let peer_port = peers.map_or(main, port);
    let operator_port = operators.map_or(main, port);
    let node = Arc::new(Fake::new(settings));
    let (stop, stopping) = oneshot::channel();
    let serving = serve_node(listeners, Arc::clone(&node) as _, async {
        let _ = stopping.await;
    });
    let stopped = tokio::spawn(serving);
    Server { port: main, peer_port, operator_port, node, stop, stopped }
}

impl Server {
    async fn connect(&self) -> Wire {
        Wire::connect(self.port).await
    }

    /// The answer to one request on a connection of its own: its first line, its headers (`Host` is
    /// added), its body (`Content-Length` is added unless it is empty).
    async fn call(&self, line: &str, headers: &str, body: impl AsRef<[u8]>) -> Reply {
        let mut wire = self.connect().await;
        wire.call(line, headers, body).await
    }
}
