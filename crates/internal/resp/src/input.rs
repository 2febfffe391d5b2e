//! The requests that a connection has received and not yet handled.

use std::{
    collections::VecDeque,
    future::poll_fn,
    pin::pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf, Bytes, BytesMut};
use futures_util::FutureExt;
use quorate_redis::{CommandSpec, ProtocolError, RequestLimits, RequestParser};
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    task::unconstrained,
};

/// The size of one read from the socket.
pub(super) const READ_BYTES: usize = 16 << 10;
/// The amount of input that is searched for writes, unless memory is short.
pub(super) const MAX_LOOKAHEAD_BYTES: usize = 1 << 20;

pub(super) struct Input {
    pub(super) parser: RequestParser,
    /// The chunk that is being parsed.
    current: BytesMut,
    /// The chunks that were read ahead of it.
    backlog: VecDeque<BytesMut>,
    /// Whether the last read filled its buffer, so that the socket probably has more.
    was_full: bool,
    received_bytes: usize,
    /// Once all requests are rejected, the number of those that have been dropped and still need their error.
    rejected: Option<usize>,
    is_discarding: bool,
    is_at_end: bool,
}

impl Input {
    pub(super) fn new() -> Self {
        Self {
            parser: RequestParser::new(RequestLimits::UNAUTHENTICATED),
            current: BytesMut::new(),
            backlog: VecDeque::new(),
            was_full: false,
            received_bytes: 0,
            rejected: None,
            is_discarding: false,
            is_at_end: false,
        }
    }

    /// Whether further requests may arrive.
    pub(super) const fn is_open(&self) -> bool {
        !self.is_discarding && !self.is_at_end
    }

    /// Whether the client has closed its side of the connection.
    pub(super) const fn is_at_end(&self) -> bool {
        self.is_at_end
    }

    /// Whether all received bytes have been parsed.
    pub(super) fn is_empty(&self) -> bool {
        self.current.is_empty() && self.backlog.is_empty()
    }

    /// Whether a part of a request has arrived, and has not been returned by [`parse`](Self::parse).
    pub(super) fn has_request(&self) -> bool {
        !self.is_empty() || (self.is_open() && self.parser.is_inside_request())
    }

    /// Whether there is a sign that the client has sent more than the requests that were parsed.
    pub(super) fn expects_more(&self) -> bool {
        self.has_request() || self.was_full
    }

    /// Whether the last read has completed a chunk.
    pub(super) const fn is_streaming(&self) -> bool {
        self.was_full
    }

    /// Whether this much has arrived since the last call that returned `true`.
    pub(super) const fn take_received(&mut self, bytes: usize) -> bool {
        let is_enough = self.received_bytes >= bytes;
        if is_enough {
            self.received_bytes = 0;
        }
        is_enough
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.parser.buffered_bytes() + self.backlog_bytes()
    }

    /// The size of the chunks that were read ahead.
    pub(super) fn backlog_bytes(&self) -> usize {
        self.backlog.len() * READ_BYTES
    }

    /// Drops all unparsed input, now and later. Reading continues, because a client that is still sending may not read its replies.
    pub(super) fn discard(&mut self) {
        *self = Self { is_discarding: true, is_at_end: self.is_at_end, ..Self::new() };
    }

    /// Keeps only the number of the requests that have not been parsed, and of all later ones.
    pub(super) fn reject_rest(&mut self) {
        self.rejected.get_or_insert(0);
    }

    pub(super) const fn is_rejecting(&self) -> bool {
        self.rejected.is_some()
    }

    pub(super) fn has_rejected(&self) -> bool {
        self.rejected.is_some_and(|count| count > 0)
    }

    /// Removes one rejected request, and returns whether there was one.
    pub(super) fn take_rejected(&mut self) -> bool {
        self.rejected.as_mut().filter(|count| **count > 0).map(|count| *count -= 1).is_some()
    }

    /// Counts and drops the requests of the current chunk, if they are rejected.
    pub(super) fn drop_rejected(&mut self) {
        while let Some(count) = self.rejected {
            match self.parse(RequestLimits::AUTHENTICATED) {
                Ok(Some(_)) => self.rejected = Some(count + 1),
                Ok(None) => return self.parser.skip_request(),
                Err(_) => self.discard(),
            }
        }
    }

    /// Reads from the socket once. A read error ends the input, and the requests before it remain valid.
    pub(super) fn poll_read(
        &mut self,
        socket: &mut (impl AsyncRead + Unpin),
        cx: &mut Context<'_>,
    ) -> Poll<()> {
        if self.is_at_end {
            return Poll::Pending;
        }
        if self.is_empty() {
            self.current.reserve(READ_BYTES);
        } else if self.backlog.back().is_none_or(|chunk| chunk.len() == chunk.capacity()) {
            self.backlog.push_back(BytesMut::with_capacity(READ_BYTES));
        }
        let chunk = self.backlog.back_mut().unwrap_or(&mut self.current);
        let bytes = ready!(pin!(socket.read_buf(chunk)).poll(cx)).unwrap_or_else(|error| {
            tracing::debug!(%error, "cannot read from a Redis connection");
            0
        });
        if self.is_discarding {
            chunk.clear();
        }
        self.received_bytes = self.received_bytes.saturating_add(bytes);
        self.is_at_end = bytes == 0;
        self.was_full = chunk.len() == chunk.capacity();
        Poll::Ready(())
    }

    /// Reads everything that has arrived, without waiting. Gives up and returns `false` once the input exceeds `max_bytes`.
    pub(super) fn read_available(
        &mut self,
        socket: &mut (impl AsyncRead + Unpin),
        max_bytes: usize,
    ) -> bool {
        while self.is_open() {
            if self.memory_bytes() > max_bytes {
                return false;
            }
            // A task that has used up its budget would take the socket for empty.
            if unconstrained(poll_fn(|cx| self.poll_read(socket, cx))).now_or_never().is_none() {
                break;
            }
        }
        true
    }

    /// Whether all that [has arrived](Self::read_available) is complete requests, of which none writes.
    pub(super) fn has_only_reads(
        &mut self,
        socket: &mut (impl AsyncRead + Unpin),
        max_bytes: usize,
    ) -> bool {
        if !self.read_available(socket, max_bytes) {
            return false;
        }
        let is_write = |name: &Bytes| CommandSpec::find(name).is_some_and(CommandSpec::has_effect);
        let mut parser = self.parser.clone();
        for chunk in [&self.current].into_iter().chain(&self.backlog) {
            let mut rest = &chunk[..];
            while !rest.is_empty() {
                match parser.parse(&mut rest) {
                    Ok(Some(args)) if args.first().is_some_and(is_write) => return false,
                    Ok(_) => {}
                    Err(_) => return false,
                }
            }
        }
        !parser.is_inside_request()
    }

    /// Moves on to the next chunk if the current one has been parsed, and returns whether it did.
    pub(super) fn next_chunk(&mut self) -> bool {
        self.current.is_empty() && self.backlog.pop_front().map(|it| self.current = it).is_some()
    }

    /// The arguments of the next request that ends in the current chunk.
    pub(super) fn parse(
        &mut self,
        limits: RequestLimits,
    ) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        self.parser.set_limits(limits);
        let mut rest = &self.current[..];
        let parsed = self.parser.parse(&mut rest);
        self.current.advance(self.current.len() - rest.len());
        parsed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn looking_ahead_finds_possible_writes_and_consumes_no_request() {
        for (reads, last, expected) in [
            (9_000, "PING\r\n", true),
            (9_000, "incr a\r\n", false),
            (1, "GE", false),
            (200_000, "", false),
        ] {
            let mut input = Input::new();
            let text = "GET a\r\n".repeat(reads) + last;
            let has_only_reads = input.has_only_reads(&mut text.as_bytes(), MAX_LOOKAHEAD_BYTES);
            assert_eq!(has_only_reads, expected, "{reads} {last}");
            assert_eq!(input.parse(RequestLimits::AUTHENTICATED).unwrap().unwrap(), ["GET", "a"]);
        }
    }

    #[test]
    fn looking_ahead_stops_at_its_limit() {
        for (reads, expected) in [(3_000, true), (9_000, false)] {
            let mut input = Input::new();
            let text = "GET a\r\n".repeat(reads);
            assert_eq!(input.has_only_reads(&mut text.as_bytes(), READ_BYTES), expected);
            assert!(input.memory_bytes() <= 2 * READ_BYTES);
        }
    }

    #[tokio::test]
    async fn requests_that_were_read_ahead_are_parsed_in_order_and_release_their_memory() {
        let text: String = (0..10_000).map(|number| format!("ECHO {number}\r\n")).collect();
        let mut input = Input::new();
        let mut socket = text.as_bytes();
        let mut count = 0;
        while input.is_open() {
            poll_fn(|cx| input.poll_read(&mut socket, cx)).await;
        }
        assert!(input.memory_bytes() + READ_BYTES >= text.len());
        while input.expects_more() {
            input.next_chunk();
            if let Some(args) = input.parse(RequestLimits::AUTHENTICATED).unwrap() {
                assert_eq!(args[1], count.to_string());
                count += 1;
            }
        }
        assert_eq!((count, input.memory_bytes()), (10_000, 0));
    }
}
