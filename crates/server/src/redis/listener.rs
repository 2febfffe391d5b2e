//! Accepts connections while the node is ready.
//!
//! Redis clients have no readiness probe, but they try the next address if a connection is refused. The socket therefore listens
//! only while the node is ready. Open connections stay open.

use std::{
    net::SocketAddr,
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use quorate_transport::tune;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
    time::{MissedTickBehavior, interval, sleep, timeout},
};

use super::{Service, connection};
use crate::listen::Bound;

/// How often readiness is checked while the node is not ready, and while it is.
const CHECK_CLOSED_EVERY: Duration = Duration::from_millis(20);
const CHECK_OPEN_EVERY: Duration = Duration::from_millis(250);

/// The pause after the socket could not be opened, or a connection could not be accepted.
const ERROR_PAUSE: Duration = Duration::from_millis(250);

const TOO_MANY_CLIENTS: &[u8] = b"-ERR max number of clients reached\r\n";

/// Serves Redis clients until `shutdown` completes, and then until their commands in progress have replies.
pub(crate) async fn serve(
    bound: Bound,
    service: Service,
    is_ready: impl Fn() -> bool,
    shutdown: impl Future<Output = ()>,
) {
    let (service, addr) = (Arc::new(service), bound.addr);
    let (stop, stopped) = watch::channel(());
    let mut connections = Connections { tasks: JoinSet::new(), last_id: 0, stopped };
    let accepting = async {
        let mut bound = Ok(bound);
        loop {
            while !is_ready() {
                sleep(CHECK_CLOSED_EVERY).await;
            }
            match bound.and_then(|bound| bound.listen(service.max_connections)) {
                Ok(listener) => {
                    service.status.is_listening.store(true, Ordering::Relaxed);
                    tracing::info!(%addr, "accepting Redis connections");
                    connections.accept(listener, addr, &service, &is_ready).await;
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
    drop(stop);
    let drained = async { while connections.tasks.join_next().await.is_some() {} };
    if timeout(service.limits.drain, drained).await.is_err() {
        tracing::warn!("drain timed out; closing the remaining Redis connections");
    }
}

struct Connections {
    tasks: JoinSet<()>,
    last_id: i64,
    stopped: watch::Receiver<()>,
}

impl Connections {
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
            tokio::select! {
                biased; // reap closed connections before accepting new ones
                Some(ended) = self.tasks.join_next() => {
                    if let Err(error) = ended {
                        tracing::error!(%error, "a Redis connection failed");
                    }
                }
                _ = checks.tick() => if !is_ready() {
                    return;
                },
                accepted = listener.accept() => match accepted {
                    Ok((socket, _)) => self.start(socket, addr.port(), service),
                    Err(error) => {
                        tracing::warn!(%error, "cannot accept a Redis connection");
                        sleep(ERROR_PAUSE).await;
                    }
                },
            }
        }
    }

    fn start(&mut self, socket: TcpStream, port: u16, service: &Arc<Service>) {
        if self.tasks.len() >= service.max_connections {
            service.status.disconnects.inc();
            // The send buffer of a new socket is empty, so this does not block.
            let _ = socket2::SockRef::from(&socket).send(TOO_MANY_CLIENTS);
            return;
        }
        // Connections have no idle timeout, so only keepalive probes notice a client whose machine is gone.
        let keepalive = socket2::TcpKeepalive::new().with_time(Duration::from_secs(300));
        let tuned = tune(&socket, service.limits.write_timeout)
            .and_then(|()| socket2::SockRef::from(&socket).set_tcp_keepalive(&keepalive));
        if let Err(error) = tuned {
            tracing::debug!(%error, "cannot set socket options");
        }
        self.last_id += 1;
        let (id, service, mut stopped) = (self.last_id, Arc::clone(service), self.stopped.clone());
        self.tasks.spawn(async move {
            let Some(tls) = &service.tls else {
                return connection::serve(socket, (id, port), &service, stopped).await;
            };
            // Boxed, so that plaintext connections do not pay for the size of the TLS future.
            Box::pin(async {
                let accepted = tokio::select! {
                    accepted = tls.accept(socket) => accepted,
                    _ = stopped.changed() => return,
                };
                match accepted {
                    Ok((stream, _)) => {
                        connection::serve(stream, (id, port), &service, stopped).await
                    }
                    Err(error) => tracing::debug!(%error, "a TLS handshake failed"),
                }
            })
            .await;
        });
    }
}
