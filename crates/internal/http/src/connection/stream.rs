use std::{
    future::poll_fn,
    io,
    pin::{Pin, pin},
    sync::{
        Arc, Mutex, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use hyper::{
    Method, Request, Version,
    body::Body,
    header::{CONTENT_LENGTH, HeaderValue},
};
use quorate_listener::{FULL_SOCKET_BYTES, Progress, Stream};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::Notify,
    time::{Instant, Sleep, sleep, sleep_until},
};

use super::{
    fields::PendingOutput,
    idle::Activity,
    scan::{Ambiguity, Awaited, Scan, State},
};
use crate::{hosts::Hosts, memory::Reservation};

/// A stream wrapper that inspects incoming bytes. It detects requests with an ambiguous length or
/// target, malformed trailers, and headers that arrive too slowly.
///
/// hyper resolves ambiguous requests silently: `Transfer-Encoding` wins, and repeated lengths are
/// merged. A proxy in front of the node may resolve them differently, which allows request
/// smuggling (RFC 9112 §6.3 and §11.2). This wrapper therefore scans the headers before hyper does.
///
/// hyper has a header timeout too, but it sets a timer for every request. Most headers arrive in a
/// single read and need none.
pub(super) struct CheckedStream<S> {
    stream: S,
    scan: Scan,
    connection_state: Arc<ConnectionState>,
    activity: Arc<Activity>,
    pending_output: PendingOutput,
    limits: ReadLimits,
    /// Counted only until the receive buffer has been set.
    received_bytes: usize,
    wait: Option<(Awaited, Pin<Box<Sleep>>)>,
}

/// The limits on the input of a [`CheckedStream`].
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadLimits {
    /// The time allowed from the first byte of a request to the end of its headers.
    pub(super) head: Duration,
    /// The time allowed between requests. An idle connection is closed after at most twice this
    /// time.
    pub(super) idle: Duration,
    /// The size of a client's receive buffer, until it has been set.
    pub(super) socket_bytes: Option<usize>,
}

/// State shared between a [`CheckedStream`] and the handler of its requests.
pub(crate) struct ConnectionState {
    ambiguity: OnceLock<(u64, Ambiguity)>, // with the first affected request, counted from 0
    asked: AtomicU64,
    answered: AtomicU64,
    /// A copy of [`Scan::unannounced`].
    unannounced: AtomicU64,
    is_http_over: AtomicBool,
    is_closing: AtomicBool,
    /// The memory reservations of responses that have not been written yet.
    held: Mutex<Vec<Arc<Reservation>>>,
    /// Whether a response is blocked until the client reads more.
    is_stalled: AtomicBool,
    began_holding: Notify,
    /// The bytes that were written since [`stalled_with_memory`](Self::stalled_with_memory) last looked.
    written_bytes: AtomicUsize,
    /// The first `Host` that was accepted.
    host: OnceLock<HeaderValue>,
    /// Whether hyper has flushed all its output, so that its next write starts a new response.
    is_flushed: AtomicBool,
    has_fields: AtomicBool,
    /// Encoded header lines to insert into the next response.
    fields: Mutex<Vec<u8>>,
}

/// How long to wait for a body after an HTTP/1.0 request that declares none. The body may arrive in
/// a separate packet, which the client's TCP stack can delay by 40 ms.
const UNANNOUNCED_BODY_WAIT: Duration = Duration::from_millis(100);

/// A connection that sends more than this as HTTP is not the stream of a peer.
const MAX_UPGRADE_BYTES: usize = 16 << 10;

impl<S> CheckedStream<S> {
    pub(super) fn new(
        stream: S,
        limits: ReadLimits,
        activity: Arc<Activity>,
    ) -> (Self, Arc<ConnectionState>) {
        let connection_state = Arc::new(ConnectionState {
            ambiguity: OnceLock::new(),
            asked: AtomicU64::new(0),
            answered: AtomicU64::new(0),
            unannounced: AtomicU64::new(0),
            is_http_over: AtomicBool::new(false),
            is_closing: AtomicBool::new(false),
            held: Mutex::default(),
            is_stalled: AtomicBool::new(false),
            began_holding: Notify::new(),
            written_bytes: AtomicUsize::new(0),
            host: OnceLock::new(),
            is_flushed: AtomicBool::new(true),
            has_fields: AtomicBool::new(false),
            fields: Mutex::default(),
        });
        let checked = Self {
            stream,
            scan: Scan::default(),
            connection_state: Arc::clone(&connection_state),
            activity,
            pending_output: PendingOutput::default(),
            limits,
            received_bytes: 0,
            wait: None,
        };
        (checked, connection_state)
    }

    pub(super) fn into_inner(self) -> S {
        self.stream
    }

    /// Marks the connection as idle if every response has been written and no further request has
    /// complete headers.
    fn note_idle(&mut self) {
        let Some(Awaited { requests, .. }) = self.scan.awaited() else { return };
        if self.activity.is_busy() && !self.awaits_answer(requests) {
            self.activity.set_idle();
        }
    }

    /// Whether a response is still being produced or written.
    fn awaits_answer(&self, requests: u64) -> bool {
        self.connection_state.is_stalled()
            || self.connection_state.answered.load(Ordering::Relaxed) < requests
    }

    /// Fails when the header timeout or the idle timeout expires.
    fn poll_timeout(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(awaited) = self.scan.awaited() else { return Poll::Pending };
        if awaited.rest_of_head
            && self.connection_state.is_closing.load(Ordering::Relaxed)
            && !self.awaits_answer(awaited.requests)
        {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        // A client that is waiting for a response, or reading a large one slowly, is not idle.
        if !awaited.rest_of_head && self.awaits_answer(awaited.requests) {
            return Poll::Pending;
        }
        let limit = if awaited.rest_of_head { self.limits.head } else { self.limits.idle };
        let timer = match &mut self.wait {
            Some((since, timer)) if *since == awaited => {
                let is_over = timer.is_elapsed();
                return if is_over { Poll::Ready(Err(too_long())) } else { Poll::Pending };
            }
            // Let a running idle timer expire before resetting it, to avoid a reset on every
            // request.
            Some((since, timer))
                if !since.rest_of_head && !awaited.rest_of_head && !timer.is_elapsed() =>
            {
                return Poll::Pending;
            }
            Some((since, timer)) => {
                timer.as_mut().reset(Instant::now() + limit);
                *since = awaited;
                timer
            }
            wait => &mut wait.insert((awaited, Box::pin(sleep(limit)))).1,
        };
        timer.as_mut().poll(cx).map(|()| Err(too_long()))
    }
}

fn too_long() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for a request")
}

impl ConnectionState {
    /// Returns the index of the next request, from 0. Call it once per request, in order, after its
    /// headers have been read.
    pub(super) fn next_request(&self) -> u64 {
        // Reading and responding alternate in one task, so the memory ordering does not matter.
        self.asked.fetch_add(1, Ordering::Relaxed)
    }

    /// Whether at least one request has been received.
    pub(super) fn has_requests(&self) -> bool {
        self.asked.load(Ordering::Relaxed) > 0
    }

    /// The ambiguity found in the request with this index, if any.
    pub(super) fn ambiguity(&self, number: u64) -> Option<Ambiguity> {
        let found = self.ambiguity.get().filter(|(first, _)| number >= *first);
        found.map(|(_, ambiguity)| *ambiguity)
    }

    /// Whether a body follows a request that declares none. hyper would treat the body as empty,
    /// and parse the following bytes as a new request.
    pub(super) async fn follows_unannounced<B: Body>(&self, number: u64, it: &Request<B>) -> bool {
        let announces_nothing = matches!(*it.method(), Method::PUT | Method::POST)
            && it.body().is_end_stream()
            && !it.headers().contains_key(CONTENT_LENGTH);
        let is_old = it.version() == Version::HTTP_10;
        let wait = if is_old { UNANNOUNCED_BODY_WAIT } else { Duration::ZERO };
        announces_nothing && self.has_unannounced_body(number + 1, wait).await
    }

    async fn has_unannounced_body(&self, request: u64, wait: Duration) -> bool {
        let mut wait = pin!((!wait.is_zero()).then(|| sleep(wait)));
        // No waker is needed: new bytes wake the connection's task, which reads them before polling
        // this.
        poll_fn(|cx| {
            if self.unannounced.load(Ordering::Relaxed) == request {
                return Poll::Ready(true);
            }
            match wait.as_mut().as_pin_mut() {
                Some(wait) => wait.poll(cx).map(|()| false),
                None => Poll::Ready(false),
            }
        })
        .await
    }

    /// Records that the response to the latest request is ready.
    pub(super) fn answered(&self) {
        self.answered.fetch_add(1, Ordering::Relaxed);
    }

    /// Keeps a response's memory reservation until the response has been written.
    pub(super) fn hold(&self, held: Arc<Reservation>) {
        self.held.lock().unwrap_or_else(PoisonError::into_inner).push(held);
        self.began_holding.notify_one();
    }

    fn is_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::Relaxed)
    }

    fn set_stalled(&self, is_stalled: bool) {
        if is_stalled && !self.is_stalled() {
            self.began_holding.notify_one();
        }
        self.is_stalled.store(is_stalled, Ordering::Relaxed);
    }

    /// Completes when a response is stalled, and others need its memory or that of its socket. `reserve` returns an empty reservation.
    pub(super) async fn stalled_with_memory(&self, reserve: impl Fn() -> Reservation) {
        let held = || self.held.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            self.began_holding.notified().await;
            let mut progress = Progress::start();
            self.written_bytes.store(0, Ordering::Relaxed);
            let mut socket = None;
            while self.is_stalled() || !held().is_empty() {
                Box::pin(sleep_until(progress.period_end)).await;
                // If the node itself was delayed, the connection must get the chance to write first.
                tokio::task::yield_now().await;
                progress.bytes = self.written_bytes.swap(0, Ordering::Relaxed);
                if !progress.end_period() {
                    continue;
                }
                if self.is_stalled() {
                    socket.get_or_insert_with(&reserve).set(FULL_SOCKET_BYTES);
                }
                if held()
                    .iter()
                    .map(Arc::as_ref)
                    .chain(socket.as_ref().filter(|_| self.is_stalled()))
                    .any(Reservation::is_needed)
                {
                    return;
                }
            }
        }
    }

    /// Whether the `Host` value `named` is allowed by `hosts`. The first allowed value is cached
    /// for the connection.
    pub(crate) fn knows_host(&self, named: &HeaderValue, hosts: &Hosts) -> bool {
        if self.host.get().is_some_and(|host| host == named) {
            return true;
        }
        let is_known = named.to_str().is_ok_and(|named| hosts.allow(named));
        if is_known {
            // Copy the value, since a clone would pin the whole read buffer.
            self.host.get_or_init(|| {
                HeaderValue::from_bytes(named.as_bytes()).expect("it is already a header value")
            });
        }
        is_known
    }

    /// Whether header lines can be inserted into the next response. This is impossible while hyper
    /// still buffers part of an earlier response, because the boundary between the two is unknown.
    pub(crate) fn takes_fields(&self) -> bool {
        self.is_flushed.load(Ordering::Relaxed)
    }

    /// Inserts complete header lines into the next response.
    pub(crate) fn add_fields(&self, fields: Vec<u8>) {
        *self.fields.lock().unwrap_or_else(PoisonError::into_inner) = fields;
        self.has_fields.store(true, Ordering::Relaxed);
    }

    fn release(&self) {
        self.held.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }

    /// Marks the connection as closing, so that it does not wait for a partly received request.
    pub(super) fn close(&self) {
        self.is_closing.store(true, Ordering::Relaxed);
    }

    /// Stops scanning, because the following bytes are not to be parsed as HTTP.
    pub(super) fn end_http(&self) {
        self.is_http_over.store(true, Ordering::Relaxed);
    }
}

impl<S: Stream> AsyncRead for CheckedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buf)?;
        if self.connection_state.is_http_over.load(Ordering::Relaxed) {
            return read.map(Ok);
        }
        if read.is_pending() {
            self.note_idle();
            return self.poll_timeout(cx);
        }
        if let Some(bytes) = self.limits.socket_bytes {
            self.received_bytes += buf.filled().len() - before;
            if self.received_bytes > MAX_UPGRADE_BYTES {
                self.stream.limit_received(bytes);
                self.limits.socket_bytes = None;
            }
        }
        let asked = self.scan.requests;
        self.scan.feed(&buf.filled()[before..]);
        self.connection_state.unannounced.store(self.scan.unannounced, Ordering::Relaxed);
        // A connection with incomplete headers still counts as idle, so it can be evicted.
        let is_asking = self.scan.requests > asked || self.scan.awaited().is_none();
        if is_asking {
            self.activity.set_busy();
        }
        match self.scan.state {
            State::Ambiguous(ambiguity) => {
                self.connection_state.ambiguity.get_or_init(|| (self.scan.requests, ambiguity));
                self.connection_state.end_http();
            }
            // hyper would continue, and disagree about where the next request starts.
            State::Malformed => return Poll::Ready(Err(io::ErrorKind::InvalidData.into())),
            _ => {}
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CheckedStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = self.poll_answer(cx, bufs);
        if written.is_pending() {
            self.connection_state.set_stalled(true);
        }
        if let Poll::Ready(Ok(bytes)) = written {
            self.connection_state.written_bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        written
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// hyper calls this after writing a response. It may not read again until the socket is
    /// readable, so the idle timer is also polled here.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { pending_output, stream, .. } = &mut *self;
        let mut flushed = pending_output.poll_write(Pin::new(stream), cx);
        if let Poll::Ready(Ok(())) = flushed {
            flushed = Pin::new(stream).poll_flush(cx);
        }
        self.connection_state.set_stalled(flushed.is_pending());
        // hyper also flushes when it has written nothing.
        if flushed.is_ready() && !self.connection_state.is_flushed.load(Ordering::Relaxed) {
            self.connection_state.is_flushed.store(true, Ordering::Relaxed);
            self.connection_state.release();
        }
        self.note_idle();
        if flushed.is_ready()
            && !self.connection_state.is_http_over.load(Ordering::Relaxed)
            && let Poll::Ready(timed_out) = self.poll_timeout(cx)
        {
            return Poll::Ready(timed_out);
        }
        flushed
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { pending_output, stream, .. } = &mut *self;
        ready!(pending_output.poll_write(Pin::new(stream), cx))?;
        Pin::new(stream).poll_shutdown(cx)
    }
}

impl<S: AsyncWrite + Unpin> CheckedStream<S> {
    /// Writes hyper's output, inserting any header lines that were added to the response.
    fn poll_answer(
        &mut self,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Self { pending_output, stream, connection_state, .. } = self;
        let mut stream = Pin::new(stream);
        ready!(pending_output.poll_write(stream.as_mut(), cx))?;
        connection_state.is_flushed.store(false, Ordering::Relaxed);
        if !connection_state.has_fields.load(Ordering::Relaxed) {
            return stream.poll_write_vectored(cx, bufs);
        }
        let mut fields = connection_state.fields.lock().unwrap_or_else(PoisonError::into_inner);
        let accepted = ready!(pending_output.poll_begin(stream, cx, bufs, &fields))?;
        if accepted > 0 {
            *fields = Vec::new();
            connection_state.has_fields.store(false, Ordering::Relaxed);
        }
        Poll::Ready(Ok(accepted))
    }
}
