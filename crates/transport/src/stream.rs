use std::{
    future::poll_fn,
    io,
    pin::{Pin, pin},
    sync::LazyLock,
    task::Poll,
    time::Duration,
};

use bytes::{BufMut, Bytes, BytesMut};
use quorate_protocol::{Facts, PeerMessage};
use quorate_record::{MAX_KEY_BYTES, MAX_VALUE_BYTES};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf},
    time::{Instant, Sleep, sleep, sleep_until, timeout},
};

use crate::{
    Accepted, DecodeError, FrameError, Incoming, Introduction, Outbox,
    codec::decode_base,
    decode_peer_message,
    facts::decode_facts,
    frame::{frame_bytes, next_frame, next_large_frame, wanted_bytes},
    incoming::Announced,
    seal::{Opener, Sealer, Seals, sealed_bytes},
};

/// The usual size of a read, and the most that is read past the end of a frame, in bytes.
const READ_BYTES: usize = 64 * 1024;

/// The typical number of messages in one read from a busy stream. Reserving this capacity avoids
/// copying the messages when the vector grows.
const USUAL_MESSAGES: usize = 16;

/// If the read buffer has less free space than this, a new one is allocated.
const ENOUGH_BYTES: usize = 8 * 1024;

/// The read buffer is replaced after a larger frame.
const MAX_KEPT_BYTES: usize = 4 * READ_BYTES;

const QUEUE_BYTES: usize = 33 << 20;
const _: () = assert!(QUEUE_BYTES >= 4 * (MAX_VALUE_BYTES + MAX_KEY_BYTES + 1024));

/// The limits of one stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamOptions {
    /// The size limit of the send queue, in bytes. A larger message is accepted if the queue is
    /// empty. One large internal record does not count toward it. Defaults to 33 MiB, enough for four messages with values of the maximum size.
    pub queue_bytes: usize,
    /// The write timeout: how long a write may make no progress before the stream ends. Defaults to
    /// 5 seconds.
    pub stall: Duration,
    /// The idle timeout: how long the peer may send nothing before the stream ends. Detection can
    /// take up to twice as long. `None` disables it. Defaults to 10 seconds, which suits a stream
    /// that carries a request every few seconds.
    pub silence: Option<Duration>,
}

impl Default for StreamOptions {
    fn default() -> Self {
        Self {
            queue_bytes: QUEUE_BYTES,
            stall: Duration::from_secs(5),
            silence: Some(Duration::from_secs(10)),
        }
    }
}

/// An established connection to a peer. It carries messages in both directions, and batches many of
/// them into each system call.
pub struct Stream {
    peer: Accepted,
    introduction: Option<Introduction>,
    outbox: Outbox,
    io: Box<dyn Io>,
    received: BytesMut,
    seals: Option<Seals>,
    options: StreamOptions,
}

/// The reason why a stream ended. Requests that were pending on it will get no response.
#[derive(Debug, thiserror::Error)]
pub enum StreamEnd {
    /// This node closed the [`Outbox`], and all queued messages have been written.
    #[error("closed by this node")]
    ClosedHere,
    /// The peer closed the connection between two messages.
    #[error("closed by the peer")]
    ClosedByPeer,
    /// The connection ended in the middle of a message.
    #[error("the connection ended in the middle of a message")]
    CutOff,
    /// An authenticated connection ended between two messages, but without the close frame that a
    /// peer sends on a clean shutdown.
    #[error("ended without a close frame: the peer was killed, or the connection was interrupted")]
    NoFarewell,
    /// The peer sent an invalid frame.
    #[error("the peer sent garbage: {0}")]
    BadFrame(#[from] FrameError),
    /// A frame did not contain a valid message.
    #[error("the peer sent a bad message: {0}")]
    BadMessage(#[from] DecodeError),
    /// The peer stopped reading, and a write timed out.
    #[error("the peer accepted no data for {after:?}")]
    Stalled {
        /// The write timeout, [`StreamOptions::stall`].
        after: Duration,
    },
    /// The peer sent no data for too long.
    #[error("the peer sent no data for {after:?}")]
    Silent {
        /// The timeout that was exceeded.
        after: Duration,
    },
    /// The connection failed.
    #[error("the connection failed")]
    Io(#[from] io::Error),
}

/// The byte transport under a stream, such as a TCP or TLS connection.
trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

impl Stream {
    /// Creates a stream to `peer` over any connection. `received` holds any bytes that were already
    /// read from the connection.
    ///
    /// To open a stream over TCP, use [`dial`](crate::dial()) or [`Acceptor`](crate::Acceptor).
    pub fn new(
        io: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        received: Bytes,
        peer: Accepted,
        options: StreamOptions,
    ) -> Self {
        Self::with_seals(io, received, (peer, None), None, options)
    }

    /// Creates a stream with the peer's optional introduction. If `seals` is given, every frame is
    /// authenticated.
    pub(crate) fn with_seals(
        io: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        received: Bytes,
        (peer, introduction): (Accepted, Option<Introduction>),
        seals: Option<Seals>,
        options: StreamOptions,
    ) -> Self {
        let is_sealed = seals.is_some();
        let theirs = introduction.as_ref();
        let outbox = Outbox::new(options.queue_bytes, peer.protocol, is_sealed, theirs);
        let io = Box::new(io);
        let received = received.into();
        Self { peer, introduction, outbox, io, received, seals, options }
    }

    /// The peer's identity and the negotiated protocol version.
    #[must_use]
    pub fn peer(&self) -> Accepted {
        self.peer
    }

    /// Returns the part of the peer's handshake that identifies its process and cluster, or `None`
    /// if either side omitted that part.
    #[must_use]
    pub fn introduction(&self) -> Option<&Introduction> {
        self.introduction.as_ref()
    }

    /// Waits for the first frame, which must contain cluster metadata ([`Facts`]). The accepting
    /// side of a connection uses this frame to state whether it accepts the dialing process.
    ///
    /// # Errors
    /// [`StreamEnd`] if the connection ends or times out, or if the first frame is something else.
    /// The stream cannot be used after that.
    pub async fn greeting(&mut self) -> Result<Facts, StreamEnd> {
        let Self { peer, io, received, seals, options, .. } = self;
        let stall = options.stall;
        let mut opener = seals.as_mut().map(|seals| &mut seals.opener);
        loop {
            let body = match &mut opener {
                Some(opener) => opener.next_frame(received)?,
                None => next_frame(received)?,
            };
            if let Some(body) = body {
                let missing =
                    || DecodeError::Malformed("the first frame does not contain facts".into());
                return Ok(decode_facts(&body).ok_or_else(missing)??);
            }
            let read = timeout(stall, io.read_buf(received));
            let read = read.await.map_err(|_| StreamEnd::Silent { after: stall })?;
            if read? == 0 {
                tracing::debug!(peer = %peer.node, "a peer closed the connection before its first frame");
                return Err(StreamEnd::ClosedByPeer);
            }
        }
    }

    /// Returns a handle to the stream's send queue. Queued messages are written only while
    /// [`serve`](Self::serve) is running.
    #[must_use]
    pub fn outbox(&self) -> Outbox {
        self.outbox.clone()
    }

    /// Sends and receives until the connection ends, and returns the reason.
    ///
    /// Nothing is read while `on_incoming` runs, so a slow receiver applies backpressure to the
    /// peer instead of buffering. To end the stream, close its outbox or drop the future.
    pub async fn serve(self, on_incoming: impl FnMut(Incoming)) -> StreamEnd {
        let Self { outbox, io, received, options, seals, introduction, .. } = self;
        let (sealer, opener) = match seals {
            Some(Seals { sealer, opener }) => (Some(sealer), Some(opener)),
            None => (None, None),
        };
        let is_introduced = introduction.is_some();
        let frames = Frames { is_introduced, opener };
        let abandoned = AbandonOnDrop(outbox);
        let (reader, writer) = tokio::io::split(io);
        let reading = pin!(read(reader, received, frames, options.silence, on_incoming));
        let writing = pin!(write(writer, &abandoned.0, sealer, options.stall));
        let ended = tokio::select! {
            ended = reading => ended,
            ended = writing => ended,
        };
        ended.err().unwrap_or(StreamEnd::ClosedHere)
    }
}

/// Closes the outbox when the stream ends for any reason, so that further sends fail immediately.
struct AbandonOnDrop(Outbox);

impl Drop for AbandonOnDrop {
    fn drop(&mut self) {
        self.0.abandon();
    }
}

async fn read(
    mut io: ReadHalf<Box<dyn Io>>,
    mut buffer: BytesMut,
    mut frames: Frames,
    silence: Option<Duration>,
    mut on_incoming: impl FnMut(Incoming),
) -> Result<(), StreamEnd> {
    let mut silence = silence.map(Silence::new);
    let mut announced = Announced::default();
    loop {
        loop {
            let mut messages = Vec::new();
            let facts = frames.take_messages(&mut buffer, &mut messages);
            if !messages.is_empty() {
                on_incoming(announced.messages(messages));
            }
            let Some(facts) = facts? else { break };
            announced.facts(facts).into_iter().for_each(&mut on_incoming);
        }
        if frames.opener.as_ref().is_some_and(|opener| opener.ended) {
            return Err(StreamEnd::ClosedByPeer);
        }
        let frame_bytes = frames.next_bytes(&buffer)?;
        let wanted = wanted_bytes(&buffer, READ_BYTES, frame_bytes);
        // Prefer the rest of the current buffer to a new allocation: it is still in the CPU cache,
        // and most reads are small. A frame that fits is never moved.
        let left = buffer.capacity() - buffer.len();
        let is_enough =
            left >= ENOUGH_BYTES || frame_bytes.is_some_and(|it| it <= buffer.capacity());
        let wanted = if is_enough { left.min(wanted) } else { wanted };
        buffer.reserve(wanted);
        let mut space = (&mut buffer).limit(wanted);
        let got = unless_silent(&mut silence, pin!(io.read_buf(&mut space))).await?;
        if got == 0 {
            return Err(match frames.opener {
                _ if !buffer.is_empty() => StreamEnd::CutOff,
                Some(_) => StreamEnd::NoFarewell,
                None => StreamEnd::ClosedByPeer,
            });
        }
    }
}

/// The idle timeout of a stream. All reads share one timer, because setting a timer for each read
/// would cost more than the read. The timers of streams opened at about the same time are aligned,
/// so that an idle node does not wake up once per peer.
struct Silence {
    after: Duration,
    timer: Pin<Box<Sleep>>,
    broken: bool,
}

impl Silence {
    fn new(after: Duration) -> Self {
        // The first period is shortened for alignment, so it must not count as idle.
        Self { after, timer: Box::pin(sleep_until(next_multiple(after))), broken: true }
    }
}

/// The next instant that is a multiple of `period` after a process-wide origin.
fn next_multiple(period: Duration) -> Instant {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    let now = Instant::now();
    let over = now.saturating_duration_since(*ORIGIN).as_nanos().checked_rem(period.as_nanos());
    now + period - Duration::from_nanos(over.and_then(|it| it.try_into().ok()).unwrap_or(0))
}

/// Waits for `read` to complete. Fails if no data arrives during a whole period of the idle timer,
/// which can take up to twice the timeout.
async fn unless_silent(
    silence: &mut Option<Silence>,
    mut read: Pin<&mut impl Future<Output = io::Result<usize>>>,
) -> Result<usize, StreamEnd> {
    poll_fn(|cx| {
        if let Poll::Ready(read) = read.as_mut().poll(cx) {
            if let Some(silence) = silence {
                silence.broken = true;
            }
            return Poll::Ready(read.map_err(StreamEnd::from));
        }
        let Some(Silence { after, timer, broken }) = silence else { return Poll::Pending };
        while timer.as_mut().poll(cx).is_ready() {
            if !std::mem::take(broken) {
                return Poll::Ready(Err(StreamEnd::Silent { after: *after }));
            }
            timer.as_mut().reset(Instant::now() + *after);
        }
        Poll::Pending
    })
    .await
}

/// Waits for a write operation, with the timeout `stall`. The timer is created only if the
/// operation does not complete immediately.
async fn unless_stalled<T>(
    stall: Duration,
    step: impl Future<Output = io::Result<T>>,
) -> Result<T, StreamEnd> {
    let mut step = pin!(step);
    let mut timer = None;
    poll_fn(|cx| {
        if let Poll::Ready(done) = step.as_mut().poll(cx) {
            return Poll::Ready(done.map_err(StreamEnd::from));
        }
        let timer = timer.get_or_insert_with(|| Box::pin(sleep(stall)));
        timer.as_mut().poll(cx).map(|()| Err(StreamEnd::Stalled { after: stall }))
    })
    .await
}

/// Splits the received bytes into frames and decodes them.
struct Frames {
    is_introduced: bool,
    opener: Option<Opener>,
}

impl Frames {
    /// Decodes the complete frames in `buffer` into `messages`. Stops at the first facts frame and
    /// returns it. On an error, `messages` holds the messages that preceded it.
    fn take_messages(
        &mut self,
        buffer: &mut BytesMut,
        messages: &mut Vec<PeerMessage>,
    ) -> Result<Option<Facts>, StreamEnd> {
        while let Some(body) = match &mut self.opener {
            Some(opener) => opener.next_frame(buffer)?,
            None if self.is_introduced => next_large_frame(buffer)?,
            None => next_frame(buffer)?,
        } {
            // The buffer would otherwise reuse this frame's allocation, and so keep it for as long as the stream is open.
            if body.len() > MAX_KEPT_BYTES {
                *buffer = BytesMut::from(&buffer[..]);
            }
            if self.is_introduced
                && let Some(facts) = decode_facts(&body)
            {
                return Ok(Some(facts?));
            }
            if messages.is_empty() {
                messages.reserve(USUAL_MESSAGES);
            }
            let decode = if self.is_introduced { decode_peer_message } else { decode_base };
            messages.push(decode(&body)?);
        }
        Ok(None)
    }

    /// The total size of the frame at the start of `buffer`, or `None` if its header is incomplete.
    fn next_bytes(&self, buffer: &BytesMut) -> Result<Option<usize>, FrameError> {
        if self.opener.is_some() { sealed_bytes(buffer) } else { frame_bytes(buffer) }
    }
}

async fn write(
    mut io: WriteHalf<Box<dyn Io>>,
    outbox: &Outbox,
    mut sealer: Option<Sealer>,
    stall: Duration,
) -> Result<(), StreamEnd> {
    while let Some(mut batch) = outbox.take().await {
        let mut written = 0;
        let mut ready = 0;
        while written < batch.len() {
            if written == ready {
                let rest = &mut batch[ready..];
                ready += sealer.as_mut().map_or(rest.len(), |sealer| sealer.seal(rest));
            }
            let len = unless_stalled(stall, io.write(&batch[written..ready])).await?;
            if len == 0 {
                return Err(StreamEnd::Io(io::ErrorKind::WriteZero.into()));
            }
            written += len;
            outbox.progressed(len);
        }
        // A plain socket needs no flush, but a wrapper such as TLS may buffer data.
        unless_stalled(stall, io.flush()).await?;
        outbox.written(batch);
    }
    if let Some(mut sealer) = sealer {
        unless_stalled(stall, io.write_all(&sealer.farewell())).await?;
    }
    // Shut down gracefully: a reset could discard data that the peer has not read yet.
    let _ = timeout(stall, io.shutdown()).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use quorate_protocol::{PeerResponse, WireFormat};
    use quorate_record::{NodeId, Record, Timestamp, Version, Writer};
    use tokio::io::{DuplexStream, duplex};

    use super::*;
    use crate::{Protocol, encode_peer_frame};

    fn peer() -> Accepted {
        Accepted { node: NodeId::new("n2").unwrap(), incarnation: 1, protocol: Protocol::NEWEST }
    }

    fn pong(id: u64) -> PeerMessage {
        PeerMessage::Response {
            id,
            fence: 0,
            format: WireFormat::Base,
            body: PeerResponse::Pong { wall_ms: 0 },
        }
    }

    fn frames(ids: std::ops::Range<u64>) -> Vec<u8> {
        let mut bytes = Vec::new();
        ids.for_each(|id| encode_peer_frame(&pong(id), &mut bytes).unwrap());
        bytes
    }

    fn stream(options: StreamOptions) -> (Stream, DuplexStream) {
        let (here, there) = duplex(1024);
        (Stream::new(here, Bytes::new(), peer(), options), there)
    }

    async fn run(stream: Stream) -> (Vec<PeerMessage>, StreamEnd) {
        let mut got = Vec::new();
        let collect = |incoming| match incoming {
            Incoming::Messages { messages, .. } => got.extend(messages),
            other => panic!("{other:?}"),
        };
        let end = stream.serve(collect).await;
        (got, end)
    }

    #[test]
    fn the_read_buffer_does_not_keep_the_memory_of_a_large_frame() {
        let version = Version {
            timestamp: Timestamp::ZERO,
            writer: Writer { node: peer().node, incarnation: 1 },
        };
        let body = PeerResponse::Found(Some(Record::live(version, vec![0; 4 << 20])));
        let mut bytes = Vec::new();
        let next = &frames(0..1)[..5];
        encode_peer_frame(
            &PeerMessage::Response { id: 0, fence: 0, format: WireFormat::Base, body },
            &mut bytes,
        )
        .unwrap();
        let mut buffer = BytesMut::from(&[&bytes, next].concat()[..]);
        Frames { is_introduced: true, opener: None }
            .take_messages(&mut buffer, &mut Vec::new())
            .unwrap();
        assert_eq!(buffer, next);
        assert!(!buffer.try_reclaim(MAX_KEPT_BYTES));
    }

    #[tokio::test]
    async fn what_came_with_the_handshake_is_read_first() {
        let (here, mut there) = duplex(1024);
        let bytes = frames(0..4);
        let (early, late) = bytes.split_at(60);
        let early = Bytes::copy_from_slice(early);
        there.write_all(late).await.unwrap();
        drop(there);
        let (got, end) = run(Stream::new(here, early, peer(), StreamOptions::default())).await;
        assert_eq!(got, (0..4).map(pong).collect::<Vec<_>>());
        assert_matches!(end, StreamEnd::ClosedByPeer);
    }

    #[tokio::test]
    async fn messages_before_garbage_are_delivered_and_the_reason_is_given() {
        for (garbage, says) in [
            (&[0u8; 8][..], "a frame of 0 bytes;"),
            (b"GET / HTTP/1.1\r\n", "a frame of 542393671 bytes;"),
            (b"\x01\0\0\0\0\0\0\0\0", "a frame's CRC is"),
        ] {
            let (stream, mut there) = stream(StreamOptions::default());
            there.write_all(&[&frames(0..2), garbage].concat()).await.unwrap();
            let (got, end) = run(stream).await;
            assert_eq!(got.len(), 2);
            assert!(end.to_string().contains(says), "{end}");
        }
    }

    #[tokio::test]
    async fn an_end_within_a_message_is_told_from_one_between_messages() {
        let (stream, mut there) = stream(StreamOptions::default());
        there.write_all(&frames(0..1)[..20]).await.unwrap();
        drop(there);
        let (_, end) = run(stream).await;
        assert_matches!(end, StreamEnd::CutOff);
    }

    #[tokio::test]
    async fn closing_the_outbox_writes_what_waits_and_ends_the_stream() {
        let (stream, mut there) = stream(StreamOptions::default());
        let outbox = stream.outbox();
        (0..3).for_each(|id| outbox.queue_message(&pong(id)).unwrap());
        outbox.close();
        let (_, end) = run(stream).await;
        assert_matches!(end, StreamEnd::ClosedHere);
        let mut got = Vec::new();
        there.read_to_end(&mut got).await.unwrap();
        assert_eq!(got, frames(0..3));
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_peer_is_given_up_on() {
        let (stream, _there) = stream(StreamOptions::default());
        let outbox = stream.outbox();
        let (_, end) = run(stream).await;
        assert_matches!(end, StreamEnd::Silent { after } if after.as_secs() == 10);
        assert_eq!(outbox.queue_message(&pong(0)), Err(crate::SendError::Closed));
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_that_takes_nothing_is_given_up_on() {
        let (stream, _there) = stream(StreamOptions::default());
        let outbox = stream.outbox();
        (0..100).for_each(|id| outbox.queue_message(&pong(id)).unwrap());
        let (_, end) = run(stream).await;
        assert_matches!(end, StreamEnd::Stalled { after } if after.as_secs() == 5);
        assert_eq!(outbox.queued_bytes(), 0);
    }
}
