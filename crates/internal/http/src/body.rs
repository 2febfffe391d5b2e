use std::{future::poll_fn, pin::Pin, task::Poll, time::Duration};

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::{
    StatusCode,
    body::{Body, Frame, Incoming},
    header::{EXPECT, HeaderMap},
};
use quorate_listener::Progress;
use quorate_node::internal::{Buffer, Sender, TokenId, token_id};
use tokio::{
    task::yield_now,
    time::{Instant, timeout, timeout_at},
};

use super::{
    HttpLimits, admit,
    memory::{Memory, Reservation},
    problem::Problem,
    service::no_memory,
};

/// A request body that may not have been read yet.
pub(super) struct Upload {
    incoming: Incoming,
    state: State,
    pub(super) token: TokenId,
}

enum State {
    /// The client is waiting for `100 Continue` before it sends the body.
    Withheld,
    Coming,
    /// The body is valid so far, but has got no memory.
    Dropped,
    Finished,
}

/// A complete request body, with its reservation if it is large.
pub(super) struct Received {
    pub(super) bytes: Bytes,
    _reservation: Option<Box<Reservation>>,
}

/// The most memory that is allocated up front on the basis of `Content-Length`.
const MAX_ADVANCE_BYTES: usize = 64 * 1024;

/// A body that arrives in a single frame of at least this size is not copied. Smaller ones are
/// copied, so that they do not pin a whole read buffer.
const MIN_SHARED_BYTES: usize = 4 * 1024;

/// The maximum size of a body on a route that expects none. Some clients send `{}` with every
/// request.
const MAX_IGNORED_BYTES: usize = 64 * 1024;

impl Upload {
    pub(super) fn new(headers: &HeaderMap, incoming: Incoming) -> Self {
        let state = if incoming.is_end_stream() {
            State::Finished
        } else if headers.contains_key(EXPECT) {
            State::Withheld
        } else {
            State::Coming
        };
        let token = admit::bearer_token(headers).map_or(0, token_id);
        Self { incoming, state, token }
    }

    /// The client, as the memory ledger knows it.
    pub(super) const fn sender(&self) -> Sender {
        Sender::with_token_id(self.token)
    }

    /// The `Content-Length` of a body that has not been read.
    pub(super) fn announced_bytes(&self) -> Option<usize> {
        self.incoming.size_hint().exact()?.try_into().ok()
    }

    /// Notes that the body will not be read, through no fault of the client.
    pub(super) const fn drop_for_memory(&mut self) {
        if let State::Coming = self.state {
            self.state = State::Dropped;
        }
    }

    /// Reads the body to its end. While it is stalled, `evicts` decides whether it must end, given whether others need its memory.
    ///
    /// # Errors
    /// `413` if the body exceeds `most_bytes` (without reading it, if `Content-Length` already
    /// does), `503` if it gets no memory within `max_wait`, `408` if the body arrives too
    /// slowly, and `400` if it is truncated.
    pub(super) async fn collect(
        &mut self,
        most_bytes: usize,
        limits: &HttpLimits,
        (memory, max_wait): (&Memory, Duration),
        evicts: impl Fn(bool) -> bool,
    ) -> Result<Received, Problem> {
        let announced = match self.incoming.size_hint().exact() {
            Some(len) => match usize::try_from(len) {
                Ok(len) if len <= most_bytes => Some(len),
                _ => return Err(Problem::too_large(most_bytes)),
            },
            None => None,
        };
        if !memory.accepts_body(announced.unwrap_or(0)) {
            return Err(no_memory());
        }
        let mut bytes = BytesMut::new();
        let mut reservation = None::<Box<Reservation>>;
        if let State::Finished = self.state {
            return Ok(Received { bytes: bytes.freeze(), _reservation: None });
        }
        self.state = State::Coming;
        let mut waiting = None;
        let mut waited = Duration::ZERO;
        loop {
            let frame = match self.frame_already_here().await {
                Some(frame) => frame,
                None => {
                    let (start, progress) =
                        waiting.get_or_insert_with(|| (Instant::now(), Progress::start()));
                    let due = *start + waited + limits.body_due(bytes.len());
                    let evicts = || evicts(reservation.as_ref().is_some_and(|it| it.is_needed()));
                    // Boxed to keep the timer out of the future, since small bodies never need it.
                    Box::pin(self.next_frame(due, progress, evicts)).await?
                }
            };
            let frame = match frame {
                Some(Err(_)) => return Err(cut_short()),
                Some(Ok(frame)) => frame,
                None => break,
            };
            let Ok(data) = frame.into_data() else { continue };
            if let Some((_, progress)) = &mut waiting {
                progress.bytes += data.len();
            }
            if data.len() > most_bytes - bytes.len() {
                return Err(Problem::too_large(most_bytes));
            }
            if memory.counts_body(bytes.len() + data.len()) {
                let new = || Box::new(memory.reservation(Buffer::Requests, self.sender()));
                let reservation = reservation.get_or_insert_with(new);
                let began = Instant::now();
                let final_bytes = announced.unwrap_or(most_bytes);
                let time_left = max_wait.saturating_sub(waited);
                if !reservation.receive(bytes.len() + data.len(), final_bytes, time_left).await {
                    self.state = State::Dropped;
                    return Err(no_memory());
                }
                // The client was not slow meanwhile.
                let pause = began.elapsed();
                waited += pause;
                if let Some((_, progress)) = &mut waiting {
                    progress.period_end += pause;
                }
            }
            if announced == Some(data.len()) {
                self.state = State::Finished;
                let is_shared = data.len() >= MIN_SHARED_BYTES;
                let bytes = if is_shared { data } else { Bytes::copy_from_slice(&data) };
                return Ok(Received { bytes, _reservation: reservation });
            }
            if bytes.is_empty() {
                bytes.reserve(announced.unwrap_or(data.len()).min(MAX_ADVANCE_BYTES));
            }
            bytes.extend_from_slice(&data);
            if announced == Some(bytes.len()) {
                break;
            }
        }
        self.state = State::Finished;
        if announced.is_some_and(|len| len != bytes.len()) {
            return Err(cut_short());
        }
        if let Some(reservation) = reservation.as_mut().filter(|_| announced.is_none()) {
            reservation.set(bytes.len());
        }
        Ok(Received { bytes: bytes.freeze(), _reservation: reservation })
    }

    async fn next_frame(
        &mut self,
        due: Instant,
        progress: &mut Progress,
        evicts: impl Fn() -> bool,
    ) -> Result<Option<Result<Frame<Bytes>, hyper::Error>>, Problem> {
        loop {
            let until = due.min(progress.period_end);
            if let Ok(frame) = timeout_at(until, self.incoming.frame()).await {
                return Ok(frame);
            }
            if until == due || (progress.end_period() && evicts()) {
                return Err(too_slow());
            }
        }
    }

    /// Returns the next body frame if it has already arrived.
    ///
    /// hyper delivers a frame only when the connection is polled, so this yields once. A small body
    /// that arrives together with the headers then needs no timer.
    async fn frame_already_here(&mut self) -> Option<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let mut had_turn = false;
        poll_fn(|cx| match Pin::new(&mut self.incoming).poll_frame(cx) {
            Poll::Ready(frame) => Poll::Ready(Some(frame)),
            Poll::Pending if had_turn => Poll::Ready(None),
            Poll::Pending => {
                had_turn = true;
                cx.waker().wake_by_ref();
                Poll::Pending
            }
        })
        .await
    }

    /// Reads the body on a route that expects none.
    ///
    /// # Errors
    /// See [`collect`](Self::collect).
    pub(super) async fn collect_unexpected(
        &mut self,
        limits: &HttpLimits,
        memory: &Memory,
        evicts: impl Fn(bool) -> bool,
    ) -> Result<Bytes, Problem> {
        if let State::Finished = self.state {
            return Ok(Bytes::new());
        }
        self.collect(MAX_IGNORED_BYTES, limits, (memory, Duration::ZERO), evicts)
            .await
            .map(|it| it.bytes)
    }

    /// Whether the client is still waiting for `100 Continue`. It may send the body anyway, so the
    /// next bytes on the connection could be either the body or a new request.
    pub(super) fn is_withheld(&self) -> bool {
        matches!(self.state, State::Withheld)
    }

    /// Drains the body of a rejected request in the background, up to a time and size limit.
    /// Closing a connection with unread data resets it, and the client could lose the response.
    ///
    /// Does nothing if the client is still waiting for `100 Continue`.
    pub(super) fn linger(self, limits: &HttpLimits) {
        let most_time = match self.state {
            State::Coming => limits.linger,
            // Many clients read the response only once they have sent everything, and this one has done nothing wrong.
            State::Dropped => limits.body_timeout,
            State::Withheld | State::Finished => return,
        };
        let mut incoming = self.incoming;
        let most_bytes = limits.linger_bytes;
        tokio::spawn(timeout(most_time, async move {
            let mut seen_bytes = 0;
            while let Some(Ok(frame)) = incoming.frame().await {
                seen_bytes += frame.data_ref().map_or(0, Bytes::len);
                if seen_bytes > most_bytes {
                    break;
                }
                yield_now().await; // accepted requests go first
            }
        }));
    }
}

impl HttpLimits {
    /// The deadline for the next bytes of a body, measured from its start, once `received` bytes
    /// have arrived.
    fn body_due(&self, received: usize) -> Duration {
        let received = u32::try_from(received).unwrap_or(u32::MAX);
        let earned = Duration::from_secs(1) * received / self.min_body_bytes_per_s.max(1);
        (self.body_grace + earned).min(self.body_timeout)
    }
}

fn too_slow() -> Problem {
    Problem::new(StatusCode::REQUEST_TIMEOUT, "the request body arrived too slowly").closing()
}

fn cut_short() -> Problem {
    Problem::new(StatusCode::BAD_REQUEST, "the body ended early or was malformed").closing()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_has_to_keep_a_minimum_rate_after_a_grace_and_to_end() {
        let limits = HttpLimits::default();
        assert_eq!(limits.body_due(0), Duration::from_secs(5));
        assert_eq!(limits.body_due(10 * 1024), Duration::from_secs(15));
        assert_eq!(limits.body_due(usize::MAX), Duration::from_secs(30));
    }
}
