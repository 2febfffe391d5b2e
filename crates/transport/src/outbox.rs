use std::{
    collections::VecDeque,
    mem,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use quorate_protocol::{Envelope, Facts, PeerMessage, TraceId, WireFormat};
use tokio::{sync::Notify, time::Instant};

use crate::{
    FRAME_HEADER_BYTES, Introduction, MAX_FRAME_BYTES, Protocol,
    codec::age_message,
    encode_peer_message,
    facts::encode_facts,
    frame::{LENGTH_BYTES, MAX_LARGE_FRAME_BYTES, frame, frame_bytes},
    incoming::epoch_facts,
    seal::{SEAL_BYTES, sealed_bytes, unsealed_frame},
    send_meter::{Charge, SendMeter},
};

/// The maximum capacity of a buffer that is kept for reuse. Larger ones are freed, so that one
/// burst of large values does not hold on to memory forever.
const KEPT_BUFFER_BYTES: usize = 1024 * 1024;

/// Small messages may exceed the queue's limit by 1/`RESERVE_PART` of it. A peer that is slow to
/// receive large values must still get rejections, acknowledgements and pings.
const RESERVE_PART: usize = 64;

/// A message counts as small if its values total at most this many bytes.
const SMALL_BYTES: usize = 4 * 1024;

/// The approximate size of the batches that are handed to the writer. Requests can still expire
/// while they are queued, but not once they have been handed over.
const BATCH_BYTES: usize = 64 * 1024;

/// Deferred responses may total this many times the queue's limit. They often share their values, and
/// then take much less memory than that. A [`SendMeter`] counts them in full, so that the node stops
/// adding to them long before.
const DEFERRED_FACTOR: usize = 16;

/// A frame above this size, including its header and tag, is oversized.
const MAX_ORDINARY_BYTES: usize = MAX_FRAME_BYTES + LENGTH_BYTES + SEAL_BYTES;

/// The resolution with which the queueing time of messages is tracked.
const MARK_EVERY: Duration = Duration::from_millis(5);

/// The send queue of a [`Stream`](crate::Stream), which holds encoded messages until they are
/// written.
///
/// The queue has a size limit in bytes. Messages that are queued between two writes are combined
/// into one write, up to a maximum batch size.
///
/// The time that a request spends in the queue is subtracted from its `time_left`. A request that
/// runs out of time is dropped, because its response would arrive too late.
///
/// The response to a write cannot be replaced by a rejection, and its size is known only after the
/// write. If it does not fit, it is *deferred*: it keeps its place in the queue, but is encoded only
/// when the writer reaches it.
///
/// One *oversized* message, with a large journal, root or page, does not count toward the limit. It could otherwise wait forever for
/// an empty queue, and would then shut out pings and small requests.
///
/// Cloning is cheap, and all clones refer to the same queue.
#[derive(Clone, Debug)]
pub struct Outbox(Arc<Shared>);

/// The reason why a message could not be queued. The message is discarded and will not be retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// The queue is full, because the peer is not reading fast enough.
    #[error("the send queue is full: {queued_bytes} bytes are queued for the peer")]
    Full {
        /// The number of bytes already queued.
        queued_bytes: usize,
    },
    /// The connection has ended.
    #[error("the connection has ended")]
    Closed,
    /// There is no connection to the peer at the moment.
    #[error("not connected to the peer")]
    NotConnected,
    /// The peer runs an older version that does not support this message.
    #[error("the peer's protocol version does not support this message")]
    Unspoken,
    /// The message exceeds the maximum frame size.
    #[error("a message of {len_bytes} bytes exceeds the maximum frame size")]
    TooLarge {
        /// The encoded size of the message, in bytes.
        len_bytes: usize,
    },
}

#[derive(Debug)]
struct Shared {
    limit_bytes: usize,
    protocol: Protocol,
    /// Whether the writer adds authentication tags to the frames. If not, they get a CRC when they
    /// are queued.
    sealed: bool,
    /// Whether the peer understands [`Facts`].
    has_facts: bool,
    /// Whether the peer understands [`WireFormat::Tagged`] and trace ids.
    has_tagged: bool,
    /// The layout epoch that was last announced to the peer.
    epoch: AtomicU64,
    state: Mutex<State>,
    wake: Notify,
}

#[derive(Debug, Default)]
struct State {
    waiting: VecDeque<Batch>,
    waiting_bytes: usize,
    /// The size of the deferred responses, which `waiting_bytes` does not include.
    deferred_bytes: usize,
    /// The size of the oversized frame until it is written, which neither `waiting_bytes` nor `in_flight_bytes` includes.
    oversized_bytes: usize,
    /// Whether the writer's batch has the oversized frame.
    is_writing_oversized: bool,
    spare: Vec<u8>,
    /// The number of bytes that the writer has taken but not yet written.
    in_flight_bytes: usize,
    /// Counts the writer's whole batch, whose buffer is freed only at the end.
    in_flight_charge: Option<Charge>,
    meter: Option<SendMeter>,
    /// Whether the writer holds a batch for which it has not yet called
    /// [`written`](Outbox::written).
    writing: bool,
    writer_sleeps: bool,
    closed: bool,
}

/// A buffer of complete frames that are written together.
#[derive(Debug, Default)]
struct Batch {
    bytes: Vec<u8>,
    /// Pairs of (byte offset, time): the frames from that offset on were queued at about that time.
    /// Frames before the first mark were queued while the writer was idle, and count as not having
    /// waited.
    marks: Vec<(usize, Instant)>,
    /// A deferred response. A batch that has one has no frames.
    deferred: Option<Box<PeerMessage>>,
    /// The size of the last frame, if that is the oversized one.
    oversized_bytes: usize,
    /// Set once the batch is complete, if the queue has a meter.
    charge: Option<Charge>,
}

impl Outbox {
    /// Creates an empty queue that holds up to `limit_bytes`, or a single message of any size. The
    /// peer's `introduction`, if it sent one, determines whether facts and tagged messages can be
    /// sent.
    #[must_use]
    pub(crate) fn new(
        limit_bytes: usize,
        protocol: Protocol,
        sealed: bool,
        introduction: Option<&Introduction>,
    ) -> Self {
        let has_tagged = introduction.is_some_and(|theirs| theirs.knows_extensions);
        Self(Arc::new(Shared {
            limit_bytes,
            protocol,
            sealed,
            has_facts: introduction.is_some(),
            has_tagged,
            epoch: AtomicU64::new(0),
            state: Mutex::default(),
            wake: Notify::new(),
        }))
    }

    /// Queues the envelope's message, preceded by its cluster metadata (`Facts`), layout epoch and
    /// trace id. Small messages may exceed the queue's limit slightly.
    ///
    /// Metadata and trace ids are dropped if the peer does not support them. Envelopes with
    /// different epochs must not be sent concurrently.
    ///
    /// # Errors
    /// Any [`SendError`] except [`NotConnected`](SendError::NotConnected). The message is then not
    /// sent.
    ///
    /// # Panics
    /// Under the same conditions as [`encode_peer_message`].
    pub fn send(&self, envelope: &Envelope) -> Result<(), SendError> {
        if let Some(facts) = &envelope.facts {
            let _ = self.try_send_facts(facts);
        }
        self.announce_epoch(envelope.epoch)?;
        if let Some(trace) = envelope.trace {
            let _ = self.announce_trace(trace);
        }
        self.queue_message(&envelope.message)
    }

    pub(crate) fn queue_message(&self, message: &PeerMessage) -> Result<(), SendError> {
        let is_readable = match message.format() {
            WireFormat::Base => self.0.protocol >= Protocol::OLDEST,
            _ => self.0.has_tagged,
        };
        if !is_readable {
            return Err(SendError::Unspoken);
        }
        let is_small = message.value_bytes() <= SMALL_BYTES;
        let result = self.queue(is_small, |out| match message {
            PeerMessage::Response { .. } if !is_small => encode_large_response(message, out),
            _ => encode_peer_message(message, out),
        });
        match (result, message) {
            (Err(SendError::Full { .. }), PeerMessage::Response { .. })
                if message.overload_substitute().is_none() =>
            {
                self.defer(message)
            }
            _ => result,
        }
    }

    fn defer(&self, response: &PeerMessage) -> Result<(), SendError> {
        let mut state = self.lock();
        if state.closed {
            return Err(SendError::Closed);
        }
        if state.deferred_bytes >= self.0.limit_bytes.saturating_mul(DEFERRED_FACTOR) {
            return Err(SendError::Full { queued_bytes: state.queued_bytes() });
        }
        state.deferred_bytes += deferred_bytes(response);
        let deferred = Some(Box::new(response.clone()));
        state.waiting.push_back(Batch { deferred, ..Batch::default() });
        state.charge_last_batch(deferred_bytes(response));
        self.wake_writer(state);
        Ok(())
    }

    /// Counts the memory of all later messages in `meter`.
    #[doc(hidden)]
    pub fn count_in(&self, meter: SendMeter) {
        self.lock().meter = Some(meter);
    }

    /// Whether responses are deferred. The caller should then reject requests that may add to them.
    #[doc(hidden)]
    #[must_use]
    pub fn is_congested(&self) -> bool {
        self.lock().deferred_bytes > 0
    }

    /// Announces a layout epoch to the peer, unless it is already the current one.
    pub(crate) fn announce_epoch(&self, epoch: u64) -> Result<(), SendError> {
        // Relaxed ordering is enough, because envelopes with different epochs are never sent
        // concurrently.
        if self.0.epoch.load(Ordering::Relaxed) != epoch {
            self.try_send_facts(&epoch_facts(epoch))?;
            self.0.epoch.store(epoch, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Queues a frame of cluster metadata ([`Facts`]). The peer receives it before any message that
    /// is queued later.
    ///
    /// # Errors
    /// [`SendError::Unspoken`] if the peer runs a release that does not support metadata frames, or
    /// another [`SendError`] if the frame cannot be queued.
    pub fn try_send_facts(&self, facts: &Facts) -> Result<(), SendError> {
        if !self.0.has_facts {
            return Err(SendError::Unspoken);
        }
        self.queue(true, |out| encode_facts(facts, out))
    }

    /// Queues a trace id, which the peer attaches to the next message.
    pub(crate) fn announce_trace(&self, trace: TraceId) -> Result<(), SendError> {
        if !self.0.has_tagged {
            return Err(SendError::Unspoken);
        }
        self.queue(true, |out| encode_facts(&Facts::of_trace(trace), out))
    }

    fn queue(&self, is_small: bool, encode: impl FnOnce(&mut Vec<u8>)) -> Result<(), SendError> {
        let mut state = self.lock();
        if state.closed {
            return Err(SendError::Closed);
        }
        let queued_bytes = state.queued_bytes();
        let full = Err(SendError::Full { queued_bytes });
        let reserve_bytes = if is_small { self.0.limit_bytes / RESERVE_PART } else { 0 };
        let limit_bytes = self.0.limit_bytes + reserve_bytes;
        if queued_bytes >= limit_bytes {
            return full;
        }
        let is_writing = state.writing;
        let has_oversized = state.oversized_bytes > 0;
        let (batch, is_first) = state.last_batch();
        let end = batch.bytes.len();
        if let Err(len_bytes) = self.frame(encode, &mut batch.bytes) {
            return Err(SendError::TooLarge { len_bytes });
        }
        let frame_bytes = batch.bytes.len() - end;
        if frame_bytes > MAX_ORDINARY_BYTES && !has_oversized {
            batch.oversized_bytes = frame_bytes;
            if is_writing || !is_first {
                batch.mark(end, Instant::now());
            }
            state.oversized_bytes = frame_bytes;
            state.charge_last_batch(end + frame_bytes);
            self.wake_writer(state);
            return Ok(());
        }
        // The frame's size is known only after encoding. A message that exceeds the limit is
        // accepted if the queue is otherwise empty.
        if queued_bytes + frame_bytes > limit_bytes && (queued_bytes > 0 || has_oversized) {
            batch.bytes.truncate(end);
            // The memory of the rejected message is not counted, so the batch must not keep it.
            batch.bytes.shrink_to(2 * BATCH_BYTES);
            return full;
        }
        if is_writing || !is_first {
            batch.mark(end, Instant::now());
        }
        if end + frame_bytes >= BATCH_BYTES {
            state.charge_last_batch(end + frame_bytes);
        }
        state.waiting_bytes += frame_bytes;
        self.wake_writer(state);
        Ok(())
    }

    fn frame(&self, encode: impl FnOnce(&mut Vec<u8>), out: &mut Vec<u8>) -> Result<(), usize> {
        if self.0.sealed {
            unsealed_frame(encode, out)
        } else {
            frame(encode, MAX_LARGE_FRAME_BYTES, out)
        }
    }

    fn wake_writer(&self, mut state: MutexGuard<'_, State>) {
        let writer_sleeps = mem::take(&mut state.writer_sleeps);
        drop(state);
        if writer_sleeps {
            self.0.wake.notify_one();
        }
    }

    /// Whether a message of `len_bytes` would fit in the queue now. Check this before loading a
    /// large value to send.
    #[must_use]
    pub fn has_room(&self, len_bytes: usize) -> bool {
        let state = self.lock();
        let queued_bytes = state.queued_bytes();
        let is_oversized = len_bytes > MAX_ORDINARY_BYTES && queued_bytes < self.0.limit_bytes;
        queued_bytes.saturating_add(len_bytes) <= self.0.limit_bytes
            || (state.oversized_bytes == 0 && (queued_bytes == 0 || is_oversized))
    }

    /// The number of bytes that are queued and not yet written.
    #[must_use]
    pub fn queued_bytes(&self) -> usize {
        let state = self.lock();
        state.queued_bytes() + state.oversized_bytes
    }

    /// Closes the queue to new messages. Those already queued are still written, and then the
    /// stream ends.
    pub fn close(&self) {
        let mut state = self.lock();
        state.closed = true;
        state.writer_sleeps = false;
        drop(state);
        self.0.wake.notify_one();
    }

    /// Closes the queue and discards all queued messages.
    pub(crate) fn abandon(&self) {
        let mut state = self.lock();
        *state = State { closed: true, ..State::default() };
    }

    /// Waits for the oldest batch of frames and returns it, or `None` once the queue is closed and
    /// empty.
    ///
    /// Only the stream's writer calls this, and only after it has called [`written`](Self::written)
    /// for the previous batch.
    pub(crate) async fn take(&self) -> Option<Vec<u8>> {
        loop {
            {
                let mut state = self.lock();
                while let Some(mut batch) = state.waiting.pop_front() {
                    let oversized_bytes = batch.oversized_bytes;
                    state.waiting_bytes -= batch.bytes.len() - oversized_bytes;
                    let framing = if self.0.sealed { Framing::Sealed } else { Framing::Checked };
                    let deferred = batch.deferred.take();
                    let charge = batch.charge.take();
                    let mut bytes = batch.aged(framing);
                    // A deferred response is not counted, so that small messages keep their reserve.
                    state.in_flight_bytes = bytes.len();
                    if oversized_bytes > 0 {
                        // The frame is gone if its request has run out of time.
                        state.is_writing_oversized = bytes.len() >= oversized_bytes;
                        if state.is_writing_oversized {
                            state.in_flight_bytes -= oversized_bytes;
                        } else {
                            state.oversized_bytes = 0;
                        }
                    }
                    if let Some(response) = deferred {
                        state.deferred_bytes -= deferred_bytes(&response);
                        // A message that exceeds the frame size adds nothing, and is dropped.
                        let _ = self.frame(|out| encode_large_response(&response, out), &mut bytes);
                    }
                    if !bytes.is_empty() {
                        state.writing = true;
                        state.in_flight_charge = charge;
                        return Some(bytes);
                    }
                }
                if state.closed {
                    return None;
                }
                state.writer_sleeps = true;
            }
            self.0.wake.notified().await;
        }
    }

    /// Records that another `len_bytes` of the current batch have been written.
    pub(crate) fn progressed(&self, len_bytes: usize) {
        let mut state = self.lock();
        state.in_flight_bytes = state.in_flight_bytes.saturating_sub(len_bytes);
    }

    /// Marks the current batch as fully written, and returns its buffer for reuse.
    pub(crate) fn written(&self, mut batch: Vec<u8>) {
        batch.clear();
        let mut state = self.lock();
        state.in_flight_bytes = 0;
        state.in_flight_charge = None;
        state.writing = false;
        if mem::take(&mut state.is_writing_oversized) {
            state.oversized_bytes = 0;
        }
        if batch.capacity() <= KEPT_BUFFER_BYTES {
            state.spare = batch;
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // A panic during encoding leaves a partial frame that would corrupt the stream, so close
        // the queue if the lock is poisoned.
        self.0.state.lock().unwrap_or_else(|poisoned| {
            let mut state = PoisonError::into_inner(poisoned);
            *state = State { closed: true, ..State::default() };
            self.0.wake.notify_one();
            state
        })
    }
}

/// Reserves room first. A large value would otherwise fill the buffer exactly, and the next byte would copy it to one of twice the size.
fn encode_large_response(response: &PeerMessage, out: &mut Vec<u8>) {
    out.reserve((response.value_bytes() + SMALL_BYTES).min(MAX_LARGE_FRAME_BYTES));
    encode_peer_message(response, out);
}

/// The size that a deferred response counts as, including an allowance for everything but its values.
fn deferred_bytes(response: &PeerMessage) -> usize {
    response.value_bytes() + SMALL_BYTES
}

impl State {
    /// The bytes that count toward the limit.
    fn queued_bytes(&self) -> usize {
        self.waiting_bytes + self.in_flight_bytes
    }

    /// Counts the last batch, to which nothing more is appended.
    #[cold]
    fn charge_last_batch(&mut self, bytes: usize) {
        if let (Some(meter), Some(batch)) = (&self.meter, self.waiting.back_mut()) {
            batch.charge = Some(meter.charge(bytes));
        }
    }

    /// Returns the batch to append the next message to, and whether it is at the front of the
    /// queue.
    fn last_batch(&mut self) -> (&mut Batch, bool) {
        let is_complete =
            |batch: &Batch| batch.bytes.len() >= BATCH_BYTES || batch.deferred.is_some();
        if self.waiting.back().is_none_or(is_complete) {
            let bytes = mem::take(&mut self.spare);
            self.waiting.push_back(Batch { bytes, ..Batch::default() });
        }
        let is_first = self.waiting.len() == 1;
        (self.waiting.back_mut().expect("it was just put there"), is_first)
    }
}

/// The layout of the queued frames.
#[derive(Clone, Copy)]
enum Framing {
    /// Each frame has a CRC in its header.
    Checked,
    /// Each frame ends with space for an authentication tag.
    Sealed,
}

impl Framing {
    /// Returns the first frame in a buffer of complete frames.
    fn first_of(self, frames: &mut [u8]) -> &mut [u8] {
        let bytes = match self {
            Self::Checked => frame_bytes(frames),
            Self::Sealed => sealed_bytes(frames),
        };
        &mut frames[..bytes.ok().flatten().expect("frames are whole")]
    }

    /// Subtracts the queueing delay `waited` from the `time_left` of the request in `frame`, and
    /// updates the CRC if there is one. Returns `false` if the request has no time left.
    fn age(self, frame: &mut [u8], waited: Duration) -> bool {
        match self {
            Self::Sealed => age_message(&mut frame[LENGTH_BYTES..], waited),
            Self::Checked => {
                let (header, body) = frame.split_at_mut(FRAME_HEADER_BYTES);
                let is_left = age_message(body, waited);
                header[LENGTH_BYTES..].copy_from_slice(&crc32fast::hash(body).to_le_bytes());
                is_left
            }
        }
    }
}

impl Batch {
    fn mark(&mut self, from: usize, now: Instant) {
        if self.marks.last().is_none_or(|(_, last)| now - *last >= MARK_EVERY) {
            self.marks.push((from, now));
        }
    }

    /// Returns the batch's frames, with the queueing delay subtracted from each request's
    /// `time_left`. Requests that have run out of time are removed.
    fn aged(mut self, framing: Framing) -> Vec<u8> {
        let Some(&(first, _)) = self.marks.first() else { return self.bytes };
        let now = Instant::now();
        let mut marks = self.marks.iter().peekable();
        let mut waited = Duration::ZERO;
        let mut at = first;
        let mut kept = first;
        while at < self.bytes.len() {
            while let Some((_, since)) = marks.next_if(|(from, _)| *from <= at) {
                waited = now - *since;
            }
            let frame = framing.first_of(&mut self.bytes[at..]);
            let frame_bytes = frame.len();
            if framing.age(frame, waited) {
                self.bytes.copy_within(at..at + frame_bytes, kept);
                kept += frame_bytes;
            }
            at += frame_bytes;
        }
        self.bytes.truncate(kept);
        self.bytes
    }
}

#[cfg(test)]
mod tests;
