//! Serves the requests of one connection, until it ends, drains or is evicted.

use std::{convert::Infallible, pin::pin, ptr, sync::Arc, time::Duration};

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
use quorate_listener::{Handler, MovableSocket, Placement, Remote, Stream};
use quorate_node::internal::{Buffer, Sender};
use quorate_transport::PeerCertificate;
use tokio::{
    net::TcpStream,
    sync::watch,
    time::{Instant, sleep, sleep_until},
};

use super::{
    idle::{Activity, Registered},
    pace::{Pace, Pauses},
    scan::Ambiguity,
    stream::{CheckedStream, ReadLimits},
    write_timeout::WriteTimeout,
};
use crate::{
    HttpLimits,
    listeners::Scope,
    routes::{Arrival, is_for_any_node},
    sender::ADDR,
    service::Service,
    usual::Usual,
    watch::{EventBody, take_events},
};

/// The maximum size of a request line and its headers.
const MAX_HEAD_BYTES: usize = 16 * 1024;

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

/// The state that a connection gets from its listener.
pub(super) struct Connection {
    pub(super) service: Arc<Service>,
    pub(super) scope: Scope,
    pub(super) opened: Instant,
    pub(super) registered: Registered,
    pub(super) stopped: watch::Receiver<()>,
    pub(super) placement: Placement,
}

/// How the listener ends a connection.
enum End {
    /// After its current response.
    Gracefully {
        evicted_at: Option<Instant>,
    },
    AtOnce,
}

impl Handler for Connection {
    async fn gives_up(&mut self) {
        let linger = self.service.settings().limits.linger;
        tokio::select! {
            () = last_call(&mut self.stopped, self.opened, || true) => {}
            _ = eviction(&self.registered.0, self.opened, linger, || true) => {}
        }
    }

    fn serve(self, stream: impl Stream, client: Remote) -> impl Future<Output = ()> + Send {
        ADDR.scope(client.addr, serve_requests(stream, client.certificate, self))
    }
}

async fn serve_requests(
    socket: impl Stream,
    shown: Option<PeerCertificate>,
    connection: Connection,
) {
    let Connection { service, scope, opened, registered, mut stopped, ref placement } = connection;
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
    let socket_bytes = service.node().clients().and_then(|it| it.memory.socket_bytes);
    let read_limits = ReadLimits { head: head_timeout, idle: idle_timeout, socket_bytes };
    let (socket, connection_state) =
        CheckedStream::new(socket, read_limits, Arc::clone(&registered.0));
    let socket = WriteTimeout::new(socket, write_timeout);
    let service = &*service;
    let connection_state = &*connection_state;
    let activity = &*registered.0;
    let listener_stopped = &stopped.clone();
    let handler = service_fn(move |mut request: Request<Incoming>| {
        if let Some(shown) = &shown {
            request.extensions_mut().insert(shown.clone());
        }
        let number = connection_state.next_request();
        let ambiguity = connection_state.ambiguity(number);
        let (mut parts, body) = request.into_parts();
        activity.identify(|| service.holder(&parts));
        let has_slot = activity.is_busy();
        let moved_to = service
            .threads()
            .filter(|_| is_for_any_node(parts.uri.path()))
            .and_then(|_| placement.service().filter(|it| !ptr::eq(*it, service)));
        let addressed = service;
        let service = moved_to.unwrap_or(service);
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
                        let stopped = listener_stopped.clone();
                        let placement = placement.clone();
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
            if moved_to.is_some() && (addressed.is_stopping() || placement.is_dismissed()) {
                answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            if let Some(held) = answer.extensions_mut().remove() {
                connection_state.hold(held);
            }
            // A stream does not count as answered, so its connection is never idle.
            if let Some(mut events) = take_events(&mut answer) {
                if moved_to.is_some() {
                    placement.pin(); // the watch belongs to that node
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
        let reserve = || service.memory().reservation(Buffer::Replies, Sender::ANONYMOUS);
        let dismissed = async {
            placement.dismissed().await;
            Box::pin(sleep(LAST_CALL)).await;
        };
        tokio::select! {
            () = dismissed => End::Gracefully { evicted_at: None },
            () = last_call(&mut stopped, opened, is_unused) => End::Gracefully { evicted_at: None },
            at = eviction(activity, opened, linger, is_unused) => End::Gracefully { evicted_at: Some(at) },
            () = connection_state.stalled_with_memory(reserve) => {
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
    placement: Placement,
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
    type Socket = MovableSocket<TcpStream>;
    let parts = upgraded.downcast::<TokioIo<WriteTimeout<CheckedStream<Socket>>>>()?;
    Ok((parts.io.into_inner().into_inner().into_inner().into_inner(), parts.read_buf))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use futures_util::{FutureExt, stream};
    use hyper::body::Frame;

    use super::*;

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
            assert_matches!(events.frame().now_or_never(), Some(None));
        }
    }

    #[tokio::test]
    async fn a_long_poll_on_a_moved_connection_ends_when_its_listener_stops() {
        let (stop, stopped) = watch::channel(());
        let drain = Drain { stopped, placement: Placement::default() };
        let mut poll = pin!(Drain::interrupt(Some(&drain), std::future::pending::<()>()));
        assert_eq!(poll.as_mut().now_or_never(), None);
        drop(stop);
        assert_eq!(poll.now_or_never(), Some(None));
        assert_eq!(Drain::interrupt(Some(&drain), async { 1 }).await, Some(1));
    }
}
