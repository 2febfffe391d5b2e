//! The replies that a connection has not yet written, and closing its socket without losing them.

mod deferred;

use std::{
    collections::VecDeque,
    io, mem,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Buf, Bytes};
use quorate_redis::{Message, Protocol, Reply};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    time::timeout,
};

use self::deferred::Deferred;

/// The capacity that an empty buffer keeps.
const KEPT_BYTES: usize = 16 << 10;

#[derive(Default)]
pub(super) struct Output {
    /// The parts that precede `buffer`.
    shared: VecDeque<Part>,
    buffer: Vec<u8>,
    /// The length of the part of `buffer` that has been written.
    written: usize,
    needs_flush: bool,
}

enum Part {
    /// Bytes that are sent without a copy.
    Encoded {
        unsent: Bytes,
        /// This connection's share of their memory.
        memory_bytes: usize,
        is_message: bool,
    },
    Deferred(Deferred),
}

impl Part {
    const fn of_replies(unsent: Bytes) -> Self {
        Self::Encoded { memory_bytes: unsent.len(), unsent, is_message: false }
    }

    const fn unsent_bytes(&self) -> usize {
        match self {
            Self::Encoded { unsent, .. } => unsent.len(),
            Self::Deferred(replies) => replies.size_bytes(),
        }
    }

    const fn memory_bytes(&self) -> usize {
        match self {
            Self::Encoded { memory_bytes, .. } => *memory_bytes,
            Self::Deferred(replies) => replies.size_bytes(),
        }
    }
}

impl Output {
    pub(super) fn push(&mut self, reply: Reply, protocol: Protocol) {
        let bytes = reply.size_bytes();
        match self.shared.back_mut() {
            _ if Deferred::is_smaller_encoded(&reply, bytes) => {
                reply.encode(protocol, &mut self.buffer)
            }
            Some(Part::Deferred(last))
                if self.buffer.is_empty() && last.accepts(bytes, protocol) =>
            {
                last.push(reply);
            }
            _ if Deferred::is_worthwhile(bytes, self.buffer.len()) => {
                self.share(Part::Deferred(Deferred::new(reply, protocol)));
            }
            _ => reply.encode(protocol, &mut self.buffer),
        }
    }

    fn share(&mut self, part: Part) {
        if !self.buffer.is_empty() {
            let head = Bytes::from(mem::take(&mut self.buffer));
            let unsent = head.slice(mem::take(&mut self.written)..);
            self.shared.push_back(Part::Encoded {
                unsent,
                memory_bytes: head.len(),
                is_message: false,
            });
        }
        self.shared.push_back(part);
    }

    /// A large payload is not copied, because it may go to many `receivers` at once.
    pub(super) fn push_message(
        &mut self,
        message: &Message,
        pattern: Option<Bytes>,
        receivers: usize,
        protocol: Protocol,
    ) {
        let payload = &message.payload;
        message.encode_head(pattern, protocol, &mut self.buffer);
        if payload.len() > KEPT_BYTES {
            let memory_bytes = payload.len() / receivers;
            self.share(Part::Encoded { unsent: payload.clone(), memory_bytes, is_message: true });
        } else {
            self.buffer.extend_from_slice(payload);
        }
        self.buffer.extend(b"\r\n");
    }

    /// Whether all unsent replies are in the buffer, and have fewer than `bytes` in total. This is cheaper than `unsent_bytes`.
    pub(super) fn is_buffered_below(&self, bytes: usize) -> bool {
        self.shared.is_empty() && self.buffer.len() - self.written < bytes
    }

    pub(super) fn unsent_bytes(&self) -> usize {
        self.shared.iter().map(Part::unsent_bytes).sum::<usize>() + self.buffer.len() - self.written
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.shared.iter().map(Part::memory_bytes).sum::<usize>() + self.buffer.len()
    }

    /// The part of [`memory_bytes`](Self::memory_bytes) that large messages take.
    pub(super) fn message_bytes(&self) -> usize {
        let is_message = |it: &&Part| matches!(it, Part::Encoded { is_message: true, .. });
        self.shared.iter().filter(is_message).map(Part::memory_bytes).sum()
    }

    /// Whether all replies have been written and flushed.
    pub(super) fn is_empty(&self) -> bool {
        self.buffer.is_empty() && self.shared.is_empty() && !self.needs_flush
    }

    /// Completes when some bytes have been written or flushed, and never if there are none.
    pub(super) fn poll_write(
        &mut self,
        socket: &mut (impl AsyncWrite + Unpin),
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_empty() {
            return Poll::Pending;
        }
        let mut socket = Pin::new(socket);
        if let Some(Part::Deferred(replies)) = self.shared.front_mut() {
            let chunk = replies.next_chunk();
            if replies.is_empty() {
                self.shared.pop_front();
            }
            self.shared.push_front(Part::of_replies(chunk));
        }
        if let Some(Part::Encoded { unsent: part, .. }) = self.shared.front_mut() {
            self.needs_flush = true;
            match ready!(socket.poll_write(cx, part))? {
                0 if !part.is_empty() => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                bytes if bytes < part.len() => part.advance(bytes),
                _ => _ = self.shared.pop_front(),
            }
            return Poll::Ready(Ok(()));
        }
        if self.buffer.is_empty() {
            return socket.poll_flush(cx).map_ok(|()| self.needs_flush = false);
        }
        match ready!(socket.as_mut().poll_write(cx, &self.buffer[self.written..]))? {
            0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
            bytes => self.written += bytes,
        }
        // Moving the rest only once half is written keeps the cost linear.
        if 2 * self.written >= self.buffer.len() {
            self.buffer.drain(..self.written);
            self.buffer.shrink_to(KEPT_BYTES.max(2 * self.buffer.len()));
            self.written = 0;
        }
        self.needs_flush = !self.buffer.is_empty() || socket.poll_flush(cx)?.is_pending();
        Poll::Ready(Ok(()))
    }
}

/// How long a closing connection discards input. Input for a closed socket resets the connection, and the client can then lose
/// the last replies.
#[derive(Clone, Copy)]
pub(super) struct Linger {
    /// The socket is closed after this time without input.
    silence: Duration,
    total: Duration,
}

impl Linger {
    /// For a client that has exceeded a limit.
    pub(super) const REJECTED: Self =
        Self { silence: Duration::from_millis(100), total: Duration::from_millis(100) };
    /// For a client that is idle, or has ended the connection itself.
    pub(super) const IDLE: Self = Self { total: Duration::from_secs(5), ..Self::REJECTED };
    /// For a client that may send further commands while its replies are in transit.
    pub(super) const BUSY: Self = Self { silence: Duration::from_secs(1), ..Self::IDLE };
}

/// Sends `error`, if there is one, and closes the socket.
pub(super) async fn close(
    mut socket: impl AsyncRead + AsyncWrite + Unpin,
    error: Option<Reply>,
    linger: Linger,
) {
    let closed = async {
        let mut buffer = Vec::new();
        if let Some(error) = error {
            error.encode(Protocol::Resp2, &mut buffer);
            socket.write_all(&buffer).await?;
        }
        socket.shutdown().await?;
        buffer.resize(KEPT_BYTES, 0);
        while timeout(linger.silence, socket.read(&mut buffer)).await?? > 0 {}
        io::Result::Ok(())
    };
    let _ = timeout(linger.total, Box::pin(closed)).await; // the connection is closed in any case
}
