//! The HTTP addresses of a node, and their limit on connections.

use std::sync::Arc;

use futures_util::FutureExt;
use quorate_listener::{Handler, Listener, Placement, Protocol, Remote, log_panic, serve_moved};
use quorate_transport::tune;
use tokio::{
    io::DuplexStream,
    net::{TcpListener, TcpStream},
    sync::{mpsc, watch},
    task::JoinSet,
    time::Instant,
};

use super::{idle::IdleQueue, requests::Connection};
use crate::{ConnectionSources, NodeApi, listeners::Scope, service::Service};

/// Serves HTTP requests until `shutdown` completes.
///
/// On shutdown, the listeners are closed, and each connection may send one last request. An idle
/// connection has 50 ms to do so, and a new one has until 5 s after it was opened. The function
/// returns when all requests have completed or [`drain`](crate::HttpLimits::drain) has elapsed, without
/// waiting for peer streams.
///
/// [`max_connections`](crate::HttpSettings::max_connections) applies to each listener
/// separately.
pub async fn serve_node(
    sources: impl Into<ConnectionSources>,
    node: Arc<dyn NodeApi>,
    shutdown: impl Future<Output = ()> + Send,
) {
    let ConnectionSources { main, peers, operators, in_process, is_exclusive } = sources.into();
    let scope = Scope::Main { has_peers: peers.is_none(), has_operators: operators.is_none() };
    let service = Arc::new(Service::new(node));
    let service = &service;
    let shutdown = shutdown.shared();
    let serve_on = |socket: Option<TcpListener>, scope| {
        let shutdown = shutdown.clone();
        async move {
            let Some(socket) = socket else { return };
            let access = service.node().clients().map(|it| it.access.clone());
            let settings = service.settings().listener();
            let threads = service.threads().cloned();
            Listener::new(Http::new(service, scope), settings, access, threads)
                .serve(socket, is_exclusive, shutdown)
                .await;
        }
    };
    tokio::join!(
        serve_moved(service.threads(), service, service.settings().limits.drain, shutdown.clone()),
        serve_on(main, scope),
        serve_on(peers, Scope::Peers),
        serve_on(operators, Scope::Operators),
        Http::new(service, Scope::InProcess).serve_pipes(in_process, shutdown.clone()),
    );
}

/// The connections of one address. Idle ones make room for new ones.
struct Http {
    service: Arc<Service>,
    scope: Scope,
    idle: IdleQueue,
}

impl Http {
    fn new(service: &Arc<Service>, scope: Scope) -> Self {
        Self {
            service: Arc::clone(service),
            scope,
            idle: IdleQueue::new(service.settings().max_connections),
        }
    }

    fn connection(&mut self, stopped: watch::Receiver<()>, placement: Placement) -> Connection {
        let service = Arc::clone(&self.service);
        let registered = self.idle.register();
        Connection {
            service,
            scope: self.scope,
            opened: Instant::now(),
            registered,
            stopped,
            placement,
        }
    }

    /// Serves the connections of the application that embeds the node. They are closed as soon as the node stops.
    async fn serve_pipes(
        mut self,
        mut pipes: mpsc::UnboundedReceiver<DuplexStream>,
        mut shutdown: impl Future<Output = ()> + Unpin,
    ) {
        let mut connections = JoinSet::new();
        let stop = watch::Sender::default();
        loop {
            tokio::select! {
                biased;
                () = &mut shutdown => break,
                Some(ended) = connections.join_next() => log_panic(ended),
                Some(pipe) = pipes.recv() => {
                    let connection = self.connection(stop.subscribe(), Placement::default());
                    connections.spawn(connection.serve(pipe, Remote::default()));
                }
            }
        }
        self.closing();
        connections.shutdown().await;
    }
}

impl Protocol for Http {
    const NAME: &str = "HTTP";

    type Handler = Connection;

    fn has_room(&mut self, open: usize) -> bool {
        let settings = self.service.settings();
        let has_room =
            open < settings.max_connections.saturating_add(settings.limits.max_refusals.max(1));
        self.idle.evict_surplus(self.service.reserved_connections());
        self.idle.set_full(!has_room);
        has_room
    }

    fn admit(
        &mut self,
        socket: &TcpStream,
        drain: watch::Receiver<()>,
        placement: &Placement,
    ) -> Option<Connection> {
        if let Err(error) = tune(socket, self.service.settings().limits.write_timeout) {
            tracing::debug!(%error, "cannot set socket options");
        }
        Some(self.connection(drain, placement.clone()))
    }

    fn accept_failed(&mut self) {
        self.idle.evict();
        self.idle.set_full(true);
    }

    fn closing(&mut self) {
        self.service.node().announce_stop();
        // The backlog is served even above the limit: each connection sends only one request, and the idle ones are about to close.
        self.idle.lift_limit();
    }
}
