//! Accepts connections while the node is ready.
//!
//! Redis clients have no readiness probe, but they try the next address if a connection is refused. The socket therefore listens
//! only while the node is ready. Open connections are closed only if the [`Outage`] lasts.
//!
//! A proxy may cut all connections to a node that fails its health checks. The socket therefore listens until the connections
//! start to drain, and a connection above the limit gets a proper error reply.

use std::{
    io,
    net::SocketAddr,
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use quorate_listener::internal::{Bound, MovableSocket, Outage, Placement, TimeSlices};
use quorate_redis::Reply;
use quorate_transport::Tls;
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval, sleep, sleep_until, timeout},
};

use super::{
    Service, connection,
    output::{self, Linger},
    registry::Entry,
};

/// How often readiness is checked while the node is not ready, and while it is.
const CHECK_CLOSED_EVERY: Duration = Duration::from_millis(20);
const CHECK_OPEN_EVERY: Duration = Duration::from_millis(250);

/// The pause after the socket could not be opened, or a connection could not be accepted.
const ERROR_PAUSE: Duration = Duration::from_millis(250);

/// A connection does not drain before it has this age. Its client needs that for the handshakes and its first command, and does not
/// retry like one that finds an old connection closed.
const MIN_AGE_TO_DRAIN: Duration = Duration::from_millis(500);

/// The time for the TLS handshake of a connection above the limit.
const REJECTED_HANDSHAKE: Duration = Duration::from_secs(1);

/// Connections have no idle timeout, so only keepalive probes notice a client whose machine is gone. `TCP_USER_TIMEOUT` is not
/// set, because it also ends the connection of a client that reads nothing while it sends a long pipeline.
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(300)).with_interval(Duration::from_secs(10));

const TOO_MANY_CLIENTS: &str = "max number of clients reached";

/// Serves Redis clients until `shutdown` completes, and then until their commands in progress have replies.
pub async fn serve(
    bound: Bound,
    service: Service,
    is_ready: impl Fn() -> bool,
    shutdown: impl Future<Output = ()> + Clone,
) {
    let service = Arc::new(service);
    let serve_moved = async {
        if let Some(threads) = &service.threads {
            threads.offer(Arc::clone(&service), service.limits.drain, shutdown.clone()).await;
        }
    };
    tokio::join!(listen(bound, &service, is_ready, shutdown.clone()), serve_moved);
}

async fn listen(
    bound: Bound,
    service: &Arc<Service>,
    is_ready: impl Fn() -> bool,
    shutdown: impl Future<Output = ()>,
) {
    let addr = bound.addr;
    let mut connections = Connections::default();
    let accepting = async {
        let mut bound = Ok(bound);
        loop {
            let mut outage = Outage::default();
            while !is_ready() {
                if outage.is_lasting(Instant::now(), &is_ready) && !connections.stop.is_closed() {
                    tracing::warn!(
                        "closing all Redis connections, because the node is still not ready"
                    );
                    connections.drain();
                }
                sleep(CHECK_CLOSED_EVERY).await;
            }
            match bound.and_then(|bound| bound.listen(service.connection_limit.max)) {
                Ok(listener) => {
                    service.status.is_listening.store(true, Ordering::Relaxed);
                    tracing::info!(%addr, "accepting Redis connections");
                    connections.accept(listener, addr, service, &is_ready).await;
                    service.status.is_listening.store(false, Ordering::Relaxed);
                    tracing::info!(%addr, "refusing Redis connections, because the node is not ready");
                }
                Err(error) => {
                    tracing::warn!(error = &error as &dyn std::error::Error, "no Redis listener");
                    sleep(ERROR_PAUSE).await;
                }
            }
            bound = Bound::new(addr);
        }
    };
    tokio::select! {
        () = accepting => {}
        () = shutdown => {}
    }
    connections.drain();
    let drained = async { while connections.tasks.join_next().await.is_some() {} };
    if timeout(service.limits.drain, drained).await.is_err() {
        tracing::warn!("drain timed out; closing the remaining Redis connections");
    }
}

#[derive(Default)]
struct Connections {
    tasks: JoinSet<()>,
    slices: TimeSlices,
    /// The connections above the limit, until they have their error.
    rejections: JoinSet<()>,
    last_id: i64,
    /// Each connection drains when the sender to which it has subscribed is dropped.
    stop: watch::Sender<()>,
}

impl Connections {
    /// Makes the open connections reply to their commands and close. Later connections are not affected.
    fn drain(&mut self) {
        self.stop = watch::Sender::default();
    }

    /// The signal for a new connection to drain.
    fn stop_signal(&self, placement: &Placement<Service>) -> watch::Receiver<()> {
        let (mut all, (own, stopped)) = (self.stop.subscribe(), watch::channel(()));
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

    /// Returns when the node is no longer ready.
    async fn accept(
        &mut self,
        listener: TcpListener,
        addr: SocketAddr,
        service: &Arc<Service>,
        is_ready: impl Fn() -> bool,
    ) {
        let mut checks = pin!(interval(CHECK_OPEN_EVERY));
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            // With TLS, a rejection needs a task for the handshake.
            let may_accept = service.limits.tls.is_none()
                || service.connection_limit.has_room(self.tasks.len())
                || self.has_room_to_reject(service);
            tokio::select! {
                biased; // reap closed connections before accepting new ones
                Some(ended) = self.tasks.join_next() => {
                    if let Err(error) = ended {
                        tracing::error!(%error, "a Redis connection failed");
                    }
                }
                Some(_) = self.rejections.join_next() => {}
                _ = checks.tick() => if !is_ready() {
                    return;
                },
                accepted = listener.accept(), if may_accept => match accepted {
                    Ok((socket, _)) => self.start(socket, addr.port(), service),
                    Err(error) => {
                        tracing::warn!(%error, "cannot accept a Redis connection");
                        sleep(ERROR_PAUSE).await;
                    }
                },
            }
        }
    }

    fn has_room_to_reject(&self, service: &Service) -> bool {
        self.rejections.len() < service.limits.max_refusals.max(1)
    }

    fn reject(&mut self, mut socket: TcpStream, service: &Service) {
        service.status.disconnects.inc();
        if !self.has_room_to_reject(service) {
            // The send buffer of a new socket is empty, so this does not block.
            let _ = SockRef::from(&socket).send(format!("-ERR {TOO_MANY_CLIENTS}\r\n").as_bytes());
            return;
        }
        let (tls, error) =
            (service.limits.tls.clone(), Some(Reply::error("ERR", TOO_MANY_CLIENTS)));
        let proxies = service.access.proxies();
        self.rejections.spawn(async move {
            let Some(tls) = tls else {
                return output::close(socket, error, Linger::REJECTED).await;
            };
            let handshake = async {
                quorate_listener::internal::client_addr(&proxies, &mut socket).await?;
                tls.accept(socket).await.ok()
            };
            if let Ok(Some((stream, _))) = timeout(REJECTED_HANDSHAKE, handshake).await {
                output::close(stream, error, Linger::REJECTED).await;
            }
        });
    }

    fn start(&mut self, mut socket: TcpStream, port: u16, service: &Arc<Service>) {
        let tuned = socket
            .set_nodelay(true)
            .and_then(|()| quorate_listener::internal::limit_unsent(&socket))
            .and_then(|()| SockRef::from(&socket).set_tcp_keepalive(&KEEPALIVE));
        if let Err(error) = tuned {
            tracing::debug!(%error, "cannot set socket options");
        }
        let Some(admitted) = service.connection_limit.admit(self.tasks.len()) else {
            return self.reject(socket, service);
        };
        self.last_id += 1;
        let (id, service) = (self.last_id, Arc::clone(service));
        let placement = Placement::new(service.threads.as_ref());
        let mut stopped = self.stop_signal(&placement);
        self.tasks.spawn(self.slices.run(placement.clone().run(async move {
            let _admitted = admitted;
            let proxies = service.access.proxies();
            let addr = tokio::select! {
                biased;
                addr = quorate_listener::internal::client_addr(&proxies, &mut socket) => addr,
                _ = stopped.changed() => None,
            };
            let Some(addr) = addr else { return };
            let entry = Arc::new(Entry::new(id, port, addr, &socket));
            let tls = match &service.limits.tls {
                Some(tls) if !tls.is_plaintext(&socket).await => Some(tls),
                _ => None,
            };
            let Some(tls) = tls else {
                let is_tls = tokio::select! {
                    is_tls = starts_handshake(&socket) => is_tls,
                    _ = stopped.changed() => false,
                };
                if is_tls {
                    let cause = "this node has no TLS: use redis:// instead of rediss://";
                    quorate_listener::internal::log_failure(
                        &io::Error::new(io::ErrorKind::InvalidData, cause),
                        Some(addr),
                    );
                    return output::close(
                        socket,
                        Some(Reply::error("ERR", cause)),
                        Linger::REJECTED,
                    )
                    .await;
                }
                let socket = MovableSocket::plain(socket, &placement);
                return connection::serve(socket, entry, &service, &placement, stopped).await;
            };
            // Boxed, so that plaintext connections do not pay for the size of the TLS future.
            Box::pin(async {
                let accepted = tokio::select! {
                    accepted = tls.accept(socket) => accepted,
                    _ = stopped.changed() => return,
                };
                match accepted {
                    Ok((stream, _)) => {
                        let stream = MovableSocket::new(stream, Tls::socket_of, &placement);
                        connection::serve(stream, entry, &service, &placement, stopped).await;
                    }
                    Err(error) => quorate_listener::internal::log_failure(&error, Some(addr)),
                }
            })
            .await;
        })));
    }
}

/// Whether a new connection begins with a TLS record. It would otherwise wait forever, as an incomplete inline command.
async fn starts_handshake(socket: &TcpStream) -> bool {
    let mut first = [0; 2];
    timeout(REJECTED_HANDSHAKE, socket.peek(&mut first)).await.is_ok() && first == [22, 3]
}
