//! Inserts preformatted headers into a response while it is written to the socket.
//!
//! hyper stores each response header in a map and writes its name byte by byte. Fast-path responses always have the
//! same headers, so they are formatted into one buffer instead, which this module inserts after the status line.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf, Bytes};
use tokio::io::AsyncWrite;

/// A response with a smaller body is copied into one buffer, because that is cheaper than a vectored write of four.
const SHORT_BYTES: usize = 4 * 1024;

/// Bytes that must reach the socket before hyper's next output: inserted headers, and output that hyper already
/// considers written.
#[derive(Debug, Default)]
pub(super) struct PendingOutput(Bytes);

impl PendingOutput {
    /// Writes the pending bytes, and completes when none are left.
    pub(super) fn poll_write(
        &mut self,
        mut stream: Pin<&mut impl AsyncWrite>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        while !self.0.is_empty() {
            match ready!(stream.as_mut().poll_write(cx, &self.0))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.0.advance(written),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Starts writing a response, inserting the header lines `fields` after its status line. Returns the number of
    /// bytes of `answer` that were consumed. If that is 0 or the call is pending, the caller must pass `fields` again.
    pub(super) fn poll_begin(
        &mut self,
        stream: Pin<&mut impl AsyncWrite>,
        cx: &mut Context<'_>,
        answer: &[IoSlice<'_>],
        fields: &[u8],
    ) -> Poll<io::Result<usize>> {
        let head: &[u8] = answer.first().map_or(&[], |head| head);
        let status_bytes = head.iter().position(|&byte| byte == b'\n').map_or(0, |end| end + 1);
        let (status, rest) = head.split_at(status_bytes);
        let body: &[u8] = answer.get(1).map_or(&[], |body| body);
        let pieces = [status, fields, rest, body];
        if body.len() < SHORT_BYTES {
            self.0 = pieces.concat().into();
            // Whatever cannot be written now is written before the next response, or when hyper flushes.
            let _ = self.poll_write(stream, cx)?;
            return Poll::Ready(Ok(head.len() + body.len()));
        }
        let written = ready!(stream.poll_write_vectored(cx, &pieces.map(IoSlice::new)))?;
        let begun_bytes = status_bytes + fields.len();
        if written >= begun_bytes || written == 0 {
            return Poll::Ready(Ok(written.saturating_sub(fields.len())));
        }
        self.0 = match written.checked_sub(status_bytes) {
            Some(written) => Bytes::copy_from_slice(&fields[written..]),
            None => [&status[written..], fields].concat().into(),
        };
        Poll::Ready(Ok(status_bytes))
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::io::{AsyncReadExt, duplex};

    use super::*;

    /// Writes a response as hyper does, to a socket that accepts `at_a_time` bytes per write, and returns what arrives.
    async fn written(at_a_time: usize) -> String {
        let (mut near, mut far) = duplex(at_a_time);
        let fields = b"A: 1\r\nB: 2\r\n";
        let writing = async move {
            let head = b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\n";
            let body = b"meow";
            let mut pending_output = PendingOutput::default();
            let mut sent = 0;
            while sent < head.len() + body.len() {
                let (head, body) = match sent.checked_sub(head.len()) {
                    Some(sent) => (&[][..], &body[sent..]),
                    None => (&head[sent..], &body[..]),
                };
                let answer = [head, body].map(IoSlice::new);
                sent += poll_fn(|cx| {
                    ready!(pending_output.poll_write(Pin::new(&mut near), cx))?;
                    match sent {
                        0 => pending_output.poll_begin(Pin::new(&mut near), cx, &answer, fields),
                        _ => Pin::new(&mut near).poll_write_vectored(cx, &answer),
                    }
                })
                .await
                .unwrap();
            }
            poll_fn(|cx| pending_output.poll_write(Pin::new(&mut near), cx)).await.unwrap();
        };
        let mut text = String::new();
        let reading = far.read_to_string(&mut text);
        tokio::join!(writing, reading).1.unwrap();
        text
    }

    #[tokio::test]
    async fn fields_come_behind_the_status_line_however_little_is_taken_at_a_time() {
        let expected = "HTTP/1.1 200 OK\r\nA: 1\r\nB: 2\r\nContent-Length: 4\r\n\r\nmeow";
        for at_a_time in (1..=70).chain([1000]) {
            assert_eq!(written(at_a_time).await, expected, "{at_a_time}");
        }
    }
}
