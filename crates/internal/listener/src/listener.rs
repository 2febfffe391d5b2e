//! Accepts the connections of one address, runs them, and drains them.

use std::{io, time::Duration};

use futures_util::FutureExt;
use quorate_config::LiveAccess;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
    task::{JoinError, JoinSet},
    time::{Instant, sleep, timeout},
};

use crate::{
    backlog,
    bound::{Bound, listen_backlog},
    handshake::Handshake,
    process::{Placement, Threads},
    protocol::Protocol,
    settings::ListenerSettings,
    stall::limit_unsent,
    time_slices::TimeSlices,
};

/// How long to wait before accepting again when all connections or file descriptors are in use.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// How often readiness is checked while a socket is closed, and while it is open.
const CHECK_CLOSED_EVERY: Duration = Duration::from_millis(20);
const CHECK_OPEN_EVERY: Duration = Duration::from_millis(250);

/// The connections of one address.
pub struct Listener<P> {
    protocol: P,
    settings: ListenerSettings,
    access: Option<LiveAccess>,
    threads: Option<Threads>,
    connections: JoinSet<()>,
    slices: TimeSlices,
    /// Each connection drains when the sender to which it has subscribed is dropped.
    drain: watch::Sender<()>,
}

impl<P: Protocol> Listener<P> {
    /// Without `access`, PROXY headers are not read. Without `threads`, connections stay on the current runtime.
    pub fn new(
        protocol: P,
        settings: ListenerSettings,
        access: Option<LiveAccess>,
        threads: Option<Threads>,
    ) -> Self {
        let (connections, slices, drain) = Default::default();
        Self { protocol, settings, access, threads, connections, slices, drain }
    }

    /// Serves connections until `shutdown` completes, and then drains them. `is_exclusive` means that the socket has no other file
    /// descriptor, so that it may be disabled for good.
    pub async fn serve(
        mut self,
        socket: TcpListener,
        is_exclusive: bool,
        shutdown: impl Future<Output = ()>,
    ) {
        self.accept_until(&socket, shutdown).await;
        self.close(socket, is_exclusive).await;
        self.finish().await;
    }

    /// Like [`serve`](Self::serve), but listens only while `is_ready`. That is for clients which have no readiness probe, and try
    /// the next address if a connection is refused. Open connections drain only after an outage of `grace`: after a brief one,
    /// that would only move all clients to the other nodes for good.
    pub async fn serve_while_ready(
        mut self,
        bound: Bound,
        is_ready: impl Fn() -> bool,
        grace: impl Fn() -> Duration,
        on_listening: impl Fn(),
        shutdown: impl Future<Output = ()> + Clone,
    ) {
        let addr = bound.addr;
        let mut bound = Ok(bound);
        while unless(shutdown.clone(), self.wait_until(&is_ready, grace())).await {
            match bound.and_then(|it| it.listen(self.settings.max_connections)) {
                Ok(socket) => {
                    on_listening();
                    tracing::info!(%addr, "accepting {} connections", P::NAME);
                    let not_ready = async {
                        while is_ready() {
                            sleep(CHECK_OPEN_EVERY).await;
                        }
                        tracing::info!(%addr, "refusing {} connections, because the node is not ready", P::NAME);
                    };
                    if !unless(shutdown.clone(), self.accept_until(&socket, not_ready)).await {
                        // A proxy that finds the port closed may cut the connections, so they must not start further work.
                        self.drain = watch::Sender::default();
                    }
                    self.close(socket, true).await;
                }
                Err(error) => {
                    tracing::warn!(
                        error = &error as &dyn std::error::Error,
                        "no {} listener",
                        P::NAME
                    );
                    sleep(CHECK_OPEN_EVERY).await;
                }
            }
            bound = Bound::new(addr);
        }
        self.finish().await;
    }

    async fn wait_until(&mut self, is_ready: impl Fn() -> bool, grace: Duration) {
        let drain_at = Instant::now() + grace;
        while !is_ready() {
            if Instant::now() >= drain_at && !self.drain.is_closed() {
                tracing::warn!(
                    "closing all {} connections, because the node is still not ready",
                    P::NAME
                );
                self.drain = watch::Sender::default();
            }
            sleep(CHECK_CLOSED_EVERY).await;
        }
    }

    async fn accept_until(&mut self, socket: &TcpListener, end: impl Future<Output = ()>) {
        unless(end, self.accept(|| socket.accept().map(|it| Ok(it?.0)))).await;
    }

    /// Closes the socket, and starts the connections in its backlog.
    async fn close(&mut self, socket: TcpListener, is_exclusive: bool) {
        self.protocol.closing();
        if is_exclusive && let Err(error) = backlog::refuse_new(&socket) {
            tracing::debug!(%error, "cannot refuse new connections before closing the listener");
        }
        // Linux queues one connection more than the backlog passed to `listen`.
        for socket in
            backlog::close(socket, listen_backlog(self.settings.max_connections) + 1).await
        {
            self.start(socket);
        }
    }

    /// Starts the connections that `next` returns, and never ends.
    async fn accept<F: Future<Output = io::Result<TcpStream>>>(
        &mut self,
        mut next: impl FnMut() -> F,
    ) {
        loop {
            let has_room = self.protocol.has_room(self.connections.len());
            tokio::select! {
                biased; // reap closed connections before accepting new ones
                Some(ended) = self.connections.join_next() => log_panic(ended),
                // Room can also come from connections that become idle, or that close at another address.
                () = async { sleep(ACCEPT_PAUSE).await }, if !has_room => {}
                accepted = next(), if has_room => match accepted {
                    Ok(socket) => self.start(socket),
                    Err(error) => {
                        tracing::warn!(%error, protocol = P::NAME, "cannot accept a connection");
                        self.protocol.accept_failed();
                        sleep(ACCEPT_PAUSE).await;
                    }
                },
            }
        }
    }

    fn start(&mut self, socket: TcpStream) {
        if let Err(error) = limit_unsent(&socket) {
            tracing::debug!(%error, "cannot set socket options");
        }
        let placement = Placement::new(self.threads.as_ref());
        let Some(handler) = self.protocol.admit(&socket, self.drain.subscribe(), &placement) else {
            return;
        };
        let handshake = Handshake {
            proxies: self.access.as_ref().map(LiveAccess::proxies),
            tls: self.settings.tls.clone(),
            placement: placement.clone(),
        };
        self.connections.spawn(self.slices.run(placement.run(handshake.run(socket, handler))));
    }

    async fn finish(self) {
        let Self { mut connections, drain, settings, .. } = self;
        drop(drain);
        let drained = timeout(settings.drain, async {
            while let Some(ended) = connections.join_next().await {
                log_panic(ended);
            }
        });
        if drained.await.is_err() {
            tracing::warn!(
                open = connections.len(),
                protocol = P::NAME,
                "drain timed out; closing the remaining connections"
            );
        }
    }
}

/// Runs `work` unless `end` completes first. Returns whether `work` has completed.
async fn unless(end: impl Future<Output = ()>, work: impl Future<Output = ()>) -> bool {
    tokio::select! {
        biased;
        () = end => false,
        () = work => true,
    }
}

/// Logs a panic in a connection's task. Other connections are not affected.
pub fn log_panic(ended: Result<(), JoinError>) {
    if let Err(error) = ended {
        tracing::error!(%error, "a connection failed");
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::protocol::{Handler, Remote, Stream};

    /// Sends each client the number of failed accepts.
    #[derive(Clone, Copy)]
    struct Failures(u8);

    impl Protocol for Failures {
        const NAME: &str = "test";
        type Handler = Self;

        fn has_room(&mut self, _: usize) -> bool {
            true
        }

        fn admit(&mut self, _: &TcpStream, _: watch::Receiver<()>, _: &Placement) -> Option<Self> {
            Some(*self)
        }

        fn accept_failed(&mut self) {
            self.0 += 1;
        }
    }

    impl Handler for Failures {
        async fn gives_up(&mut self) {
            pending().await
        }

        async fn serve(self, mut stream: impl Stream, _: Remote) {
            stream.write_u8(self.0).await.unwrap();
        }
    }

    async fn connected() -> (Listener<Failures>, TcpListener, TcpStream) {
        let time = Duration::from_secs(60);
        let settings = ListenerSettings {
            tls: None,
            max_connections: 1,
            max_refusals: 1,
            head_timeout: time,
            write_timeout: time,
            drain: time,
        };
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(socket.local_addr().unwrap()).await.unwrap();
        (Listener::new(Failures(0), settings, None, None), socket, client)
    }

    #[tokio::test]
    async fn failing_to_accept_does_not_end_the_loop() {
        let (mut listener, socket, mut client) = connected().await;
        let mut errors = vec![io::ErrorKind::Other, io::ErrorKind::ConnectionAborted];
        let socket = &socket;
        let accepting = listener.accept(|| {
            let error = errors.pop();
            async move {
                error.map_or(Ok(()), Err)?;
                Ok(socket.accept().await?.0)
            }
        });
        assert!(unless(accepting, async { assert_eq!(client.read_u8().await.unwrap(), 2) }).await);
    }

    #[tokio::test]
    async fn a_connection_in_the_backlog_is_served_before_the_listener_ends() {
        let (listener, socket, mut client) = connected().await;
        listener.serve(socket, true, async {}).await;
        assert_eq!(client.read_u8().await.unwrap(), 0);
    }
}
