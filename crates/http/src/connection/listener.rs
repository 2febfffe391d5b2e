use std::{convert::Infallible, io, pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use http_body_util::{BodyExt, BodyStream, Either, StreamBody};
use hyper::{
    Request, StatusCode,
    body::Incoming,
    header::{CONNECTION, HeaderValue},
    server::conn::http1,
    service::service_fn,
    upgrade::Upgraded,
};
use hyper_util::rt::TokioIo;
use quorate_listener::internal::{MovableSocket, Placement, TimeSlices, listen_backlog};
use quorate_node::internal::ReadyFor;
use quorate_transport::{PeerCertificate, Tls, tune};
use tokio::{
    io::{AsyncRead, AsyncWrite, DuplexStream},
    net::{TcpListener, TcpStream},
    sync::{mpsc, watch},
    task::{JoinError, JoinSet},
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{
    backlog,
    idle::{Activity, IdleQueue, Registered},
    pace::{Pace, Pauses},
    scan::Ambiguity,
    stream::{CheckedStream, ReadLimits},
    write_timeout::WriteTimeout,
};
use crate::{
    ConnectionSources, HttpLimits, NodeApi,
    listeners::Scope,
    routes::{Arrival, is_for_any_node},
    sender::ADDR,
    service::Service,
    usual::Usual,
    watch::{EventBody, take_events},
};

/// The maximum size of a request line and its headers.
const MAX_HEAD_BYTES: usize = 16 * 1024;

/// How long to wait before accepting again when all connections or file descriptors are in use.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The minimum time that an evicted connection gets for its handshake and first request, even while
/// others are waiting to be accepted. Without it, a burst of new connections would evict a probe or
/// a peer before its request is read.
const MIN_GRACE: Duration = Duration::from_millis(250);

/// How long idle connections still accept a request after the listener has stopped. Without it, a
/// write in transit would get no response, and some clients and proxies would resend it.
const LAST_CALL: Duration = Duration::from_millis(50);

/// During shutdown, a connection that has not sent a request yet is kept until it is this old.
/// Clients do not expect a new connection to be closed as idle. Go's `http.Server` uses the same
/// value.
const FIRST_REQUEST_WAIT: Duration = Duration::from_secs(5);

/// Serves HTTP requests until `shutdown` completes.
///
/// On shutdown, the listeners are closed, and each connection may send one last request. An idle
/// connection has 50 ms to do so, and a new one has until 5 s after it was opened. The function
/// returns when all requests have completed or [`drain`](HttpLimits::drain) has elapsed, without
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
    let (stop, stopping) = watch::channel(());
    let serve_on = |listener: Option<TcpListener>, scope| {
        let (service, mut stopping) = (Arc::clone(&service), stopping.clone());
        async move {
            if let Some(listener) = listener {
                let stopped = async move { drop(stopping.changed().await) };
                serve_from(listener, is_exclusive, service, scope, stopped).await;
            }
        }
    };
    let served = Served {
        service: Arc::clone(&service),
        scope: Scope::InProcess,
        stopped: stopping.clone(),
        placement: Placement::new(None),
    };
    let mut stopped = stopping.clone();
    let serve_moved = async {
        if let Some(threads) = service.threads() {
            let stopped = async { drop(stopped.changed().await) };
            threads.offer(Arc::clone(&service), service.settings().limits.drain, stopped).await;
        }
    };
    let stopping = async move {
        shutdown.await;
        drop(stop);
    };
    tokio::join!(
        stopping,
        serve_on(main, scope),
        serve_on(peers, Scope::Peers),
        serve_on(operators, Scope::Operators),
        serve_in_process(in_process, served),
        serve_moved,
    );
}

/// Serves the connections of the application that embeds the node. They are closed as soon as the node stops.
async fn serve_in_process(mut pipes: mpsc::UnboundedReceiver<DuplexStream>, mut served: Served) {
    let mut idle = IdleQueue::new(served.service.settings().max_connections);
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            _ = served.stopped.changed() => break,
            Some(ended) = connections.join_next() => report(ended),
            Some(pipe) = pipes.recv() => {
                let served = serve_connection(pipe, Instant::now(), idle.register(), None, served.clone());
                connections.spawn(ADDR.scope(None, served));
            }
        }
    }
    // The node may have no listener that announces it.
    served.service.node().announce_stop();
    connections.shutdown().await;
}

/// The state that a connection gets from its listener.
#[derive(Clone)]
struct Served {
    service: Arc<Service>,
    scope: Scope,
    stopped: watch::Receiver<()>,
    placement: Placement<Service>,
}

/// How the listener ends a connection.
enum End {
    /// After its current response.
    Gracefully {
        evicted_at: Option<Instant>,
    },
    AtOnce,
}

/// A source of connections. Tests implement it to inject accept errors.
trait Accept: Send {
    fn accept(&mut self) -> impl Future<Output = io::Result<TcpStream>> + Send;

    fn into_listener(self) -> TcpListener;
}

impl Accept for TcpListener {
    async fn accept(&mut self) -> io::Result<TcpStream> {
        TcpListener::accept(self).await.map(|(socket, _)| socket)
    }

    fn into_listener(self) -> TcpListener {
        self
    }
}

async fn serve_from(
    mut listener: impl Accept,
    is_exclusive: bool,
    service: Arc<Service>,
    scope: Scope,
    shutdown: impl Future<Output = ()> + Send,
) {
    let max_connections = service.settings().max_connections;
    let limits = service.settings().limits.clone();
    let (stop, stopped) = watch::channel(());
    let served =
        Served { service: Arc::clone(&service), scope, stopped, placement: Placement::new(None) };
    let max_open = max_connections.saturating_add(limits.max_refusals.max(1));
    let (mut connections, slices) = (JoinSet::new(), TimeSlices::default());
    let mut idle = IdleQueue::new(max_connections);
    let mut shutdown = pin!(shutdown);
    let mut paused_until = None;
    loop {
        idle.evict_surplus();
        let is_full = connections.len() >= max_open;
        idle.set_full(is_full || paused_until.is_some());
        let accepted = async {
            if let Some(until) = paused_until {
                sleep_until(until).await;
            }
            listener.accept().await
        };
        tokio::select! {
            biased; // reap closed connections before accepting new ones
            () = &mut shutdown => break,
            Some(ended) = connections.join_next() => report(ended),
            // Check again after a pause: busy connections may have become idle and can be evicted.
            () = async { sleep(ACCEPT_PAUSE).await }, if is_full => {}
            accepted = accepted, if !is_full => match accepted {
                Ok(socket) => {
                    paused_until = None;
                    connections.spawn(slices.run(placed_connection(socket, idle.register(), &served)));
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    // The usual cause is running out of file descriptors. Evicting an idle
                    // connection frees one.
                    idle.evict();
                    paused_until = Some(Instant::now() + ACCEPT_PAUSE);
                }
            }
        }
    }
    service.node().announce_stop();
    let listener = listener.into_listener();
    if is_exclusive && let Err(error) = backlog::refuse_new(&listener) {
        tracing::debug!(%error, "cannot refuse new connections before closing the listener");
    }
    // Serve the backlog even above the limit: each connection sends only one request, and the idle
    // ones are about to close.
    idle.lift_limit();
    // Linux queues one connection more than the backlog passed to `listen`.
    for socket in backlog::close(listener, listen_backlog(max_connections) + 1).await {
        connections.spawn(slices.run(placed_connection(socket, idle.register(), &served)));
    }
    drop(stop);
    let drained = timeout(limits.drain, async {
        while let Some(ended) = connections.join_next().await {
            report(ended);
        }
    });
    if drained.await.is_err() {
        tracing::warn!(
            open = connections.len(),
            "drain timed out; closing the remaining connections"
        );
    }
}

/// Logs a panic in a connection's task. Other connections are not affected.
fn report(ended: Result<(), JoinError>) {
    if let Err(error) = ended {
        tracing::error!(%error, "a connection failed");
    }
}

/// Serves a connection, which may move to the thread of another node in the process.
fn placed_connection(
    socket: TcpStream,
    registered: Registered,
    served: &Served,
) -> impl Future<Output = ()> + use<> {
    let placement = Placement::new(served.service.threads());
    let served = Served { placement: placement.clone(), ..served.clone() };
    placement.run(connection(socket, registered, served))
}

async fn connection(mut socket: TcpStream, registered: Registered, mut served: Served) {
    let tuned = tune(&socket, served.service.settings().limits.write_timeout);
    if let Err(error) = tuned.and_then(|()| quorate_listener::internal::limit_unsent(&socket)) {
        tracing::debug!(%error, "cannot set socket options");
    }
    let (opened, linger) = (Instant::now(), served.service.settings().limits.linger);
    let addr = match served.service.node().clients().map(|it| it.access.proxies()) {
        None => socket.peer_addr().ok(),
        Some(proxies) => tokio::select! {
            biased;
            addr = quorate_listener::internal::client_addr(&proxies, &mut socket) => match addr {
                Some(addr) => Some(addr),
                None => return,
            },
            () = last_call(&mut served.stopped, opened, || true) => return,
            _ = eviction(&registered.0, opened, linger, || true) => return,
        },
    };
    match served.service.settings().tls.clone() {
        None => {
            let socket = MovableSocket::plain(socket, &served.placement);
            ADDR.scope(addr, serve_connection(socket, opened, registered, None, served)).await
        }
        // Boxed, so that plaintext connections do not pay for the size of the TLS future.
        Some(tls) => {
            ADDR.scope(addr, Box::pin(encrypted(tls, socket, opened, registered, served))).await
        }
    }
}

async fn encrypted(
    tls: Tls,
    socket: TcpStream,
    opened: Instant,
    registered: Registered,
    mut served: Served,
) {
    let linger = served.service.settings().limits.linger;
    if tls.is_plaintext(&socket).await {
        let socket = MovableSocket::plain(socket, &served.placement);
        return serve_connection(socket, opened, registered, None, served).await;
    }
    let accepted = tokio::select! {
        biased;
        accepted = tls.accept(socket) => accepted,
        () = last_call(&mut served.stopped, opened, || true) => return,
        _ = eviction(&registered.0, opened, linger, || true) => return,
    };
    match accepted {
        Ok((stream, shown)) => {
            let stream = MovableSocket::new(stream, Tls::socket_of, &served.placement);
            serve_connection(stream, opened, registered, shown, served).await;
        }
        Err(error) => quorate_listener::internal::log_failure(&error, ADDR.get()),
    }
}

async fn serve_connection(
    socket: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    opened: Instant,
    registered: Registered,
    shown: Option<PeerCertificate>,
    served: Served,
) {
    let Served { service, scope, mut stopped, ref placement } = served;
    let HttpLimits {
        head_timeout,
        idle_timeout,
        write_timeout,
        first_pause,
        longest_pause,
        linger,
        ..
    } = service.settings().limits;
    let pace = &Pace::new(Pauses { first: first_pause, most: longest_pause });
    let read_limits = ReadLimits { head: head_timeout, idle: idle_timeout };
    let (socket, connection_state) =
        CheckedStream::new(socket, read_limits, Arc::clone(&registered.0));
    let socket = WriteTimeout::new(socket, write_timeout);
    let (service, connection_state, activity) = (&*service, &*connection_state, &*registered.0);
    let listener_stopped = &stopped.clone();
    let handler = service_fn(move |mut request: Request<Incoming>| {
        if let Some(shown) = &shown {
            request.extensions_mut().insert(shown.clone());
        }
        let number = connection_state.next_request();
        let ambiguity = connection_state.ambiguity(number);
        let (mut parts, body) = request.into_parts();
        let has_slot = activity.is_busy();
        let moved_to = placement.moved_to().filter(|_| is_for_any_node(parts.uri.path()));
        let (addressed, service) = (service, moved_to.unwrap_or(service));
        let hosts = addressed.hosts();
        let usual = match ambiguity {
            None if has_slot => {
                Usual::of(&mut parts, &body, service, scope, hosts, connection_state)
            }
            _ => None,
        };
        // A fast-path request is dropped before this closure returns, so that hyper can reuse its
        // buffer for the next request.
        let asked = match usual {
            Some(usual) => Ok((usual, body)),
            None => Err(Box::new(Request::from_parts(parts, body))),
        };
        async move {
            let mut answer = match asked {
                Ok((usual, body)) => usual.answer(body, service, connection_state, pace).await,
                // Boxed to keep the future small for fast-path requests.
                Err(mut request) => {
                    if moved_to.is_some() {
                        let (stopped, placement) = (listener_stopped.clone(), placement.clone());
                        request.extensions_mut().insert(Drain { stopped, placement });
                    }
                    let answer = async {
                        let mut ambiguity = ambiguity;
                        if ambiguity.is_none()
                            && connection_state.follows_unannounced(number, &request).await
                        {
                            ambiguity = Some(Ambiguity::Body);
                        }
                        let arrival = Arrival { ambiguity, scope, hosts, has_slot, activity };
                        service.answer(*request, arrival, pace).await
                    };
                    Box::pin(answer).await
                }
            };
            // A node with a faulty disk keeps its connections, but plain writes need another node.
            let needs_other_node = || {
                answer.status().is_server_error()
                    && service.node().ready(ReadyFor::Requests).is_err()
            };
            if moved_to.is_some()
                && (addressed.is_stopping() || placement.is_dismissed() || needs_other_node())
            {
                answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            if let Some(held) = answer.extensions_mut().remove() {
                connection_state.hold(held);
            }
            // A stream does not count as answered, so its connection is never idle.
            if let Some(mut events) = take_events(&mut answer) {
                if moved_to.is_some() {
                    events = until_drain(events, listener_stopped.clone(), placement.dismissed());
                }
                return Ok(answer.map(|_| Either::Right(events)));
            }
            connection_state.answered();
            if answer.status() == StatusCode::SWITCHING_PROTOCOLS {
                connection_state.end_http();
            }
            Ok::<_, Infallible>(answer.map(Either::Left))
        }
    });
    let connection = http1::Builder::new()
        .header_read_timeout(None)
        .max_buf_size(MAX_HEAD_BYTES)
        .keep_alive(true)
        .title_case_headers(true)
        // If this is enabled, hyper loses the last response when unread bytes follow the request.
        .pipeline_flush(false)
        .serve_connection(TokioIo::new(socket), handler)
        .with_upgrades();
    let mut connection = pin!(connection);
    let is_unused = || !connection_state.has_requests();
    let asked_to_end = async {
        let dismissed = async {
            placement.dismissed().await;
            Box::pin(sleep(LAST_CALL)).await;
        };
        tokio::select! {
            () = dismissed => End::Gracefully { evicted_at: None },
            () = last_call(&mut stopped, opened, is_unused) => End::Gracefully { evicted_at: None },
            at = eviction(activity, opened, linger, is_unused) => End::Gracefully { evicted_at: Some(at) },
            () = connection_state.stalled_with_memory() => {
                service.note_evicted_response();
                End::AtOnce
            }
        }
    };
    // `FuturesUnordered` polls the future only when its own waker fires, not on every request.
    let mut asked_to_end = FuturesUnordered::from_iter([asked_to_end]);
    let ended = tokio::select! {
        biased;
        ended = connection.as_mut() => ended,
        Some(end) = asked_to_end.next() => {
            let End::Gracefully { evicted_at } = end else { return };
            connection_state.close();
            connection.as_mut().graceful_shutdown();
            tokio::select! {
                biased;
                ended = connection => ended,
                // Boxed to keep the future small while the connection is open.
                () = Box::pin(cut_off(activity, evicted_at, linger)) => Ok(()),
            }
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "a connection ended early");
    }
}

/// A request extension that lets a long poll end when its connection, which has moved, drains.
#[derive(Clone)]
pub(crate) struct Drain {
    stopped: watch::Receiver<()>,
    placement: Placement<Service>,
}

impl Drain {
    /// Runs `poll`, or returns `None` once the connection drains. Without a `drain`, the node ends the poll itself.
    pub(crate) async fn interrupt<T>(
        drain: Option<&Self>,
        poll: impl Future<Output = T>,
    ) -> Option<T> {
        let Some(Self { stopped, placement }) = drain else { return Some(poll.await) };
        tokio::select! {
            biased;
            result = poll => Some(result),
            () = draining(stopped.clone(), placement.dismissed()) => None,
        }
    }
}

async fn draining(mut stopped: watch::Receiver<()>, dismissed: impl Future<Output = ()>) {
    tokio::select! {
        _ = stopped.changed() => {}
        () = dismissed => {}
    }
}

/// Ends the stream of a moved connection when that drains. The node that produces the events ends it only if it stops itself.
fn until_drain(
    events: EventBody,
    stopped: watch::Receiver<()>,
    dismissed: impl Future<Output = ()> + Send + 'static,
) -> EventBody {
    StreamBody::new(BodyStream::new(events).take_until(draining(stopped, dismissed))).boxed_unsync()
}

/// Completes when an evicted connection has to close, and returns the time of the eviction. A
/// connection that has not sent a request yet gets a grace period, in which a request cancels the
/// eviction.
async fn eviction(
    activity: &Activity,
    opened: Instant,
    linger: Duration,
    is_unused: impl Fn() -> bool,
) -> Instant {
    loop {
        activity.evicted().await;
        let evicted_at = Instant::now();
        if is_unused() {
            Box::pin(grace(activity, opened, linger)).await;
        }
        if activity.is_evicted() {
            return evicted_at;
        }
    }
}

/// Completes when an evicted connection has taken too long to close, because its client sends or
/// reads slowly. Never completes for a connection that holds a request slot, since that request may
/// be a write.
async fn cut_off(activity: &Activity, evicted_at: Option<Instant>, linger: Duration) {
    if let Some(evicted_at) = evicted_at {
        grace(activity, evicted_at, linger).await;
        if !activity.is_busy() {
            return;
        }
    }
    std::future::pending().await
}

/// Completes once `linger` has passed since `since`. If the listener is full, it completes as soon
/// as [`MIN_GRACE`] has passed.
async fn grace(activity: &Activity, since: Instant, linger: Duration) {
    sleep_until(since + MIN_GRACE).await;
    tokio::select! {
        () = activity.listener_full() => {}
        () = sleep_until(since + linger) => {}
    }
}

/// Completes once the listener has stopped and the connection's time for a last request has passed.
async fn last_call(
    stopped: &mut watch::Receiver<()>,
    opened: Instant,
    is_unused: impl Fn() -> bool,
) {
    drop(stopped.changed().await);
    sleep(LAST_CALL).await;
    if is_unused() {
        sleep_until(opened + FIRST_REQUEST_WAIT).await;
    }
}

/// Extracts the TCP socket from an upgraded connection, with the bytes already read from it.
///
/// # Errors
/// Returns the connection unchanged if it uses TLS, since that layer cannot be removed.
pub fn bare_socket(upgraded: Upgraded) -> Result<(TcpStream, Bytes), Upgraded> {
    type Socket = MovableSocket<TcpStream, Service>;
    let parts = upgraded.downcast::<TokioIo<WriteTimeout<CheckedStream<Socket>>>>()?;
    Ok((parts.io.into_inner().into_inner().into_inner().into_inner(), parts.read_buf))
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use futures_util::{FutureExt, stream};
    use hyper::body::Frame;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::tests::{fake::Fake, settings};

    /// Fails a few times as if no file descriptor were left, then accepts every connection.
    struct Failing {
        errors: VecDeque<io::ErrorKind>,
        listener: TcpListener,
    }

    impl Accept for Failing {
        async fn accept(&mut self) -> io::Result<TcpStream> {
            match self.errors.pop_front() {
                Some(error) => Err(error.into()),
                None => Accept::accept(&mut self.listener).await,
            }
        }

        fn into_listener(self) -> TcpListener {
            self.listener
        }
    }

    #[tokio::test]
    async fn a_moved_stream_ends_when_its_listener_stops_or_it_is_dismissed() {
        for is_dismissed in [false, true] {
            let (stop, stopped) = watch::channel(());
            let (dismiss, mut dismissal) = watch::channel(());
            let dismissed = async move { drop(dismissal.changed().await) };
            let endless = stream::pending::<Result<Frame<Bytes>, Infallible>>();
            let mut events =
                until_drain(StreamBody::new(endless).boxed_unsync(), stopped, dismissed);
            assert!(events.frame().now_or_never().is_none());
            drop(if is_dismissed { dismiss } else { stop });
            assert!(matches!(events.frame().now_or_never(), Some(None)));
        }
    }

    #[tokio::test]
    async fn a_long_poll_on_a_moved_connection_ends_when_its_listener_stops() {
        let (stop, stopped) = watch::channel(());
        let drain = Drain { stopped, placement: Placement::new(None) };
        let mut poll = pin!(Drain::interrupt(Some(&drain), std::future::pending::<()>()));
        assert_eq!(poll.as_mut().now_or_never(), None);
        drop(stop);
        assert_eq!(poll.now_or_never(), Some(None));
        assert_eq!(Drain::interrupt(Some(&drain), async { 1 }).await, Some(1));
    }

    #[tokio::test]
    async fn failing_to_accept_does_not_end_the_loop() {
        let errors = [io::ErrorKind::Other, io::ErrorKind::ConnectionAborted].into();
        const ALL: Scope = Scope::Main { has_peers: true, has_operators: true };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let node = Fake::new(settings());
        let service = Arc::new(Service::new(Arc::new(node)));
        tokio::spawn(serve_from(
            Failing { errors, listener },
            false,
            service,
            ALL,
            std::future::pending(),
        ));
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(b"GET /health HTTP/1.0\r\n\r\n").await.unwrap();
        let mut reply = String::new();
        client.read_to_string(&mut reply).await.unwrap();
        assert!(reply.starts_with("HTTP/1.0 200 OK\r\n"), "{reply}");
    }
}
