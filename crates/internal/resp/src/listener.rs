//! The Redis address of a node, and its limit on connections.
//!
//! A proxy may cut all connections to a node that fails its health checks. The socket therefore listens until the connections
//! start to drain, and a connection above the limit gets a proper error reply.

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use quorate_listener::{
    Bound, Handler, Limit, Listener, ListenerSettings, Permit, Placement, Protocol, Remote, Stream,
    Threads, log_failure, serve_moved,
};
use quorate_node::internal::{Holder, Quota};
use quorate_redis::Reply;
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    net::TcpStream,
    sync::watch,
    time::{Instant, sleep, sleep_until},
};

use super::{
    Service, connection, lock,
    output::{self, Linger},
    registry::Entry,
};

/// A connection does not drain before it has this age. Its client needs that for the handshakes and its first command, and does not
/// retry like one that finds an old connection closed.
const MIN_AGE_TO_DRAIN: Duration = Duration::from_millis(500);

/// The time for the TLS handshake of a connection above the limit.
const REJECTED_HANDSHAKE: Duration = Duration::from_secs(1);

/// Connections have no idle timeout, so only keepalive probes notice a client whose machine is gone. `TCP_USER_TIMEOUT` is not
/// set, because it also ends the connection of a client that reads nothing while it sends a long pipeline.
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_mins(5)).with_interval(Duration::from_secs(10));

const TOO_MANY_CLIENTS: &str = "max number of clients reached";
const NO_TLS: &str = "this node has no TLS: use redis:// instead of rediss://";

/// Serves Redis clients until `shutdown` completes, and then until their commands in progress have replies. The port is open
/// while this node or another one of its process is ready.
pub async fn serve(
    bound: Bound,
    service: Service,
    is_ready: impl Fn() -> bool,
    shutdown: impl Future<Output = ()> + Clone,
) {
    let service = Arc::new(service);
    let settings = ListenerSettings {
        max_connections: service.connection_limit.max,
        ..service.limits.clone()
    };
    let rejections = Limit::new(Quota::within(settings.max_refusals.max(1)));
    let resp = Resp { service: Arc::clone(&service), rejections, last_id: 0 };
    let listener =
        Listener::new(resp, settings, Some(service.access.clone()), service.threads.clone());
    let is_ready = || {
        let is_ready =
            is_ready() || service.threads.as_ref().is_some_and(Threads::has_ready_neighbor);
        lock(&service.availability).note_check(is_ready, Instant::now().into_std());
        is_ready
    };
    // Connections stay open for as long as a command is retried, so the last attempts end within one deadline after the port has closed.
    let grace = || service.store.deadline(false).last_start();
    let on_listening = || service.status.is_listening.store(true, Ordering::Relaxed);
    tokio::join!(
        serve_moved(service.threads.as_ref(), &service, service.limits.drain, shutdown.clone()),
        listener.serve_while_ready(bound, is_ready, grace, on_listening, shutdown.clone())
    );
}

struct Resp {
    service: Arc<Service>,
    /// The connections above the limit, until they have their error.
    rejections: Limit,
    last_id: i64,
}

/// A connection before the end of its handshakes.
enum Accepted {
    Admitted {
        service: Arc<Service>,
        id: i64,
        local_addr: SocketAddr,
        placement: Placement,
        stopped: watch::Receiver<()>,
        _counted: [Permit; 2],
    },
    Rejected {
        _counted: Permit,
    },
}

impl Protocol for Resp {
    const NAME: &str = "Redis";

    type Handler = Accepted;

    fn has_room(&mut self, _open: usize) -> bool {
        if self.service.connection_limit.is_reserve_in_transit() {
            return false;
        }
        // With TLS, a rejection needs a task for the handshake.
        self.service.limits.tls.is_none()
            || self.service.connection_limit.has_room()
            || !self.rejections.is_full()
    }

    fn admit(
        &mut self,
        socket: &TcpStream,
        drain: watch::Receiver<()>,
        placement: &Placement,
    ) -> Option<Accepted> {
        if let Err(error) = socket
            .set_nodelay(true)
            .and_then(|()| SockRef::from(socket).set_tcp_keepalive(&KEEPALIVE))
        {
            tracing::debug!(%error, "cannot set socket options");
        }
        let Some(counted) = self.service.connection_limit.admit() else {
            return self.reject(socket);
        };
        self.last_id += 1;
        Some(Accepted::Admitted {
            service: Arc::clone(&self.service),
            id: self.last_id,
            local_addr: socket.local_addr().ok()?,
            placement: placement.clone(),
            stopped: stop_signal(drain, placement),
            _counted: counted,
        })
    }

    fn closing(&mut self) {
        self.service.status.is_listening.store(false, Ordering::Relaxed);
    }
}

impl Resp {
    fn reject(&self, socket: &TcpStream) -> Option<Accepted> {
        self.service.status.disconnects.inc();
        let counted = self.rejections.try_take(Holder::SOLE, 1).ok();
        if counted.is_none() {
            // The send buffer of a new socket is empty, so this does not block.
            let _ = SockRef::from(socket).send(format!("-ERR {TOO_MANY_CLIENTS}\r\n").as_bytes());
        }
        Some(Accepted::Rejected { _counted: counted? })
    }
}

impl Handler for Accepted {
    /// A TLS record would otherwise wait forever, as an incomplete inline command.
    fn detects_tls(&self) -> bool {
        matches!(self, Self::Admitted { .. })
    }

    async fn gives_up(&mut self) {
        match self {
            Self::Admitted { stopped, .. } => _ = stopped.changed().await,
            Self::Rejected { .. } => sleep(REJECTED_HANDSHAKE).await,
        }
    }

    async fn serve(self, mut stream: impl Stream, client: Remote) {
        let error = match &self {
            Self::Rejected { .. } => TOO_MANY_CLIENTS,
            Self::Admitted { .. } if client.expects_tls => {
                log_failure(&io::Error::new(io::ErrorKind::InvalidData, NO_TLS), client.addr);
                NO_TLS
            }
            Self::Admitted { service, id, local_addr, placement, stopped, .. } => {
                if let Some(bytes) = service.memory.socket_bytes {
                    stream.limit_received(bytes);
                }
                let entry = Arc::new(Entry::new(*id, client.addr, *local_addr));
                return connection::serve(stream, entry, service, placement, stopped.clone()).await;
            }
        };
        output::close(stream, Some(Reply::error("ERR", error)), Linger::REJECTED).await;
    }
}

/// The signal for a new connection to drain.
fn stop_signal(mut all: watch::Receiver<()>, placement: &Placement) -> watch::Receiver<()> {
    let (own, stopped) = watch::channel(());
    let earliest = Instant::now() + MIN_AGE_TO_DRAIN;
    let dismissed = placement.dismissed();
    tokio::spawn(async move {
        tokio::select! {
            () = own.closed() => {}
            () = dismissed => {}
            _ = all.changed() => if Instant::now() < earliest { sleep_until(earliest).await },
        }
    });
    stopped
}
