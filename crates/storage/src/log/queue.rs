//! The queue between submitting threads and the writer: encoded frames go in, and their results come out.

use std::{
    collections::VecDeque,
    io,
    ops::RangeInclusive,
    sync::{Arc, PoisonError},
    time::Duration,
};

use quorate_planted::buggify;

use crate::{
    log::{
        frame::{HEADER_BYTES, frame_bytes},
        segment::index,
    },
    sync::{Condvar, Mutex, MutexGuard},
};

/// Larger frames do not count against frames of up to this size, because one of them can fill the whole queue.
const SMALL_FRAME_BYTES: u64 = 64 << 10;

/// An error from writing to a log.
///
/// A failed write may still be present when the log is reopened, except after [`LogError::TooLarge`] and
/// [`LogError::Busy`].
#[derive(Clone, Debug, thiserror::Error)]
pub enum LogError {
    /// The payload exceeds the size limit. Retrying cannot succeed.
    #[error("a payload of {bytes} bytes exceeds the limit of {limit_bytes}")]
    TooLarge {
        /// The size of the payload.
        bytes: u64,
        /// The size limit, [`LogOptions::max_payload_bytes`](crate::LogOptions::max_payload_bytes).
        limit_bytes: u64,
    },
    /// The queue is full, because writes arrive faster than the disk can take them. Retry later.
    #[error("the write queue is full ({queued_bytes} bytes)")]
    Busy {
        /// The number of bytes in the queue.
        queued_bytes: u64,
    },
    /// The disk is full, and no part of the submission was written. The log is intact, and accepts writes again once
    /// there is space.
    #[error("there is no space left on the disk for the log to grow")]
    NoSpace,
    /// The log cannot grow, because file descriptors or memory have run out. As with [`LogError::NoSpace`], the log
    /// is intact.
    #[error("the log cannot grow: out of file descriptors or memory")]
    Exhausted {
        /// The underlying error.
        #[source]
        cause: Arc<io::Error>,
    },
    /// A write or sync failed, so the outcome is unknown: the submission may be present when the log is reopened.
    ///
    /// After a device error, the log rejects all submissions until it is reopened. If the cause is a full disk, it
    /// keeps accepting them. [`Log::poisoned`](crate::Log::poisoned) distinguishes the two cases.
    #[error("a write to the log failed, and may or may not have reached the disk")]
    Poisoned {
        /// The underlying error.
        #[source]
        cause: Arc<io::Error>,
    },
    /// The log is being closed.
    #[error("the log is closed")]
    Closed,
}

/// Identifies a submission. Tickets are consecutive, and start at 1 each time the log is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// The location of a frame in a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogAddress {
    /// The segment number, starting at 1.
    pub segment: u64,
    /// The byte offset of the frame's header in the segment file; a multiple of 8.
    pub offset: u64,
}

/// The location and size of a submitted frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WrittenFrame {
    /// The tag that was passed with the submission.
    pub tag: u64,
    /// The frame's address. It is meaningless if the write failed.
    pub place: LogAddress,
    /// The frame's size, including header and padding.
    pub bytes: u32,
}

/// The outcome of writing a batch of queued frames to the log. A batch consists of consecutive
/// submissions, whose frames are listed in the order in which they were submitted.
#[derive(Clone, Debug)]
pub struct Progress<'a> {
    /// The [`Ticket`] number of the first submission.
    pub first_ticket: u64,
    /// One frame per submission, starting with `first_ticket`. Never empty.
    pub frames: &'a [WrittenFrame],
    /// The sequence number of the last frame in the batch, or the error that failed the whole
    /// batch. The frames have consecutive sequence numbers.
    pub outcome: Result<u64, LogError>,
}

impl Progress<'_> {
    /// Returns the [`Ticket`] numbers of these submissions.
    #[must_use]
    pub fn tickets(&self) -> RangeInclusive<u64> {
        self.first_ticket..=self.first_ticket + self.frames.len() as u64 - 1
    }
}

pub(crate) struct Shared {
    queue: Mutex<Queue>,
    /// Wakes the writer.
    work: Condvar,
    outcomes: Mutex<Outcomes>,
    /// Wakes the threads that are waiting for a result.
    settled: Condvar,
    max_payload_bytes: u64,
    queue_bytes: u64,
}

struct Queue {
    /// The encoded frames. The writer fills in the header fields that only it knows.
    bytes: Vec<u8>,
    /// The end of the last complete frame. Any bytes after it were left by an encoder that panicked.
    end: usize,
    /// The size of the frames above [`SMALL_FRAME_BYTES`].
    large_bytes: usize,
    /// The tag and size of each queued frame. The writer fills in the addresses.
    frames: Vec<WrittenFrame>,
    next_ticket: u64,
    first_ticket: u64,
    sync_wanted: u64,
    poison: Option<Arc<io::Error>>,
    closed: bool,
    nudged: bool,
    writer_waits: bool,
    /// Whether a submitting thread is about to write the queue itself.
    turn_expected: bool,
    /// Whether more submissions are expected, so that waking the writer is deferred.
    is_corked: bool,
}

/// The frames and requests that the writer takes from the queue in one turn.
#[derive(Default)]
pub(crate) struct Batch {
    pub(crate) bytes: Vec<u8>,
    pub(crate) frames: Vec<WrittenFrame>,
    pub(crate) first_ticket: u64,
    pub(crate) sync_wanted: u64,
    pub(crate) closed: bool,
}

/// The writer's statistics, published after each turn.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counters {
    pub(crate) last_seq: u64,
    pub(crate) durable_seq: u64,
    /// The end of the last frame in the active segment.
    pub(crate) head_bytes: u64,
    pub(crate) batches: u64,
    pub(crate) syncs: u64,
}

/// The most recent sync requests that have succeeded and failed. Requests are numbered from 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SyncsAnswered {
    done: u64,
    /// The last request that failed because the disk was full.
    refused: u64,
}

impl SyncsAnswered {
    /// Completes all requests up to number `wanted`, successfully if `is_done`.
    pub(crate) fn up_to(&mut self, wanted: u64, is_done: bool) {
        let last = if is_done { &mut self.done } else { &mut self.refused };
        *last = wanted.max(*last);
    }

    /// Whether request number `wanted` is still pending.
    pub(crate) fn is_open(self, wanted: u64) -> bool {
        wanted > self.done.max(self.refused)
    }
}

struct Outcomes {
    /// All tickets up to this one have completed.
    through: u64,
    /// The log's last sequence number when it was opened. A ticket's sequence number is this plus its own number,
    /// minus the failed tickets before it.
    base_seq: u64,
    failures: VecDeque<(RangeInclusive<u64>, LogError)>,
    /// The number of failed tickets evicted from `failures`. `forgotten_through` is the last of them.
    forgotten: u64,
    forgotten_through: u64,
    counters: Counters,
    syncs: SyncsAnswered,
    poison: Option<Arc<io::Error>>,
    /// Whether the writer has stopped, so that no further ticket will complete.
    ended: bool,
    waiters: usize,
}

/// The buffer capacity that is kept between batches if there is no backlog.
const MIN_KEPT_BYTES: usize = 2 << 20;
/// The buffer capacity that is kept while there is a backlog.
const MAX_KEPT_BYTES: usize = 16 << 20;
const KEPT_FRAMES: usize = MAX_KEPT_BYTES / 128;

/// A corked queue wakes the writer when it is `1 / CORKED_PART` full, long before it rejects submissions.
const CORKED_PART: u64 = 16;

/// The number of failed ticket ranges that are remembered for later calls to `wait`.
const REMEMBERED_FAILURES: usize = 4096;

impl Shared {
    pub(crate) fn new(last_seq: u64, max_payload_bytes: u64, queue_bytes: u64) -> Self {
        let queue = Queue {
            bytes: Vec::new(),
            end: 0,
            large_bytes: 0,
            frames: Vec::new(),
            next_ticket: 1,
            first_ticket: 1,
            sync_wanted: 0,
            poison: None,
            closed: false,
            nudged: false,
            writer_waits: false,
            turn_expected: false,
            is_corked: false,
        };
        let outcomes = Outcomes {
            through: 0,
            base_seq: last_seq,
            failures: VecDeque::new(),
            forgotten: 0,
            forgotten_through: 0,
            counters: Counters { last_seq, durable_seq: last_seq, ..Counters::default() },
            syncs: SyncsAnswered::default(),
            poison: None,
            ended: false,
            waiters: 0,
        };
        Self {
            queue: Mutex::new(queue),
            work: Condvar::new(),
            outcomes: Mutex::new(outcomes),
            settled: Condvar::new(),
            max_payload_bytes,
            queue_bytes,
        }
    }

    /// Queues a frame whose payload `encode` appends to the buffer. Wakes the writer, unless the queue is corked or a
    /// submitting thread is about to write it.
    pub(crate) fn submit(
        &self,
        kind: u8,
        tag: u64,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> Result<Ticket, LogError> {
        assert!(kind > 0, "frame kind 0 is reserved for unwritten space");
        let mut guard = self.lock_queue();
        let queue = &mut *guard;
        if let Some(cause) = &queue.poison {
            return Err(LogError::Poisoned { cause: cause.clone() });
        }
        if queue.closed {
            return Err(LogError::Closed);
        }
        queue.bytes.truncate(queue.end);
        let start = queue.end;
        if (start - queue.large_bytes) as u64 >= self.queue_bytes || buggify!(LogBusy) {
            return Err(LogError::Busy { queued_bytes: start as u64 });
        }
        queue.bytes.resize(start + HEADER_BYTES, 0);
        encode(&mut queue.bytes);
        let payload =
            queue.bytes.len().checked_sub(start + HEADER_BYTES).expect("the encoder only appends")
                as u64;
        let total = start as u64 + frame_bytes(payload);
        if payload > self.max_payload_bytes {
            queue.bytes.truncate(start);
            let limit_bytes = self.max_payload_bytes;
            return Err(LogError::TooLarge { bytes: payload, limit_bytes });
        }
        if payload > SMALL_FRAME_BYTES {
            if start as u64 >= self.queue_bytes {
                queue.bytes.truncate(start);
                return Err(LogError::Busy { queued_bytes: start as u64 });
            }
            queue.large_bytes += index(total) - start;
        }
        let len = u32::try_from(payload).expect("the limit is below 4 GiB");
        queue.bytes[start..start + 4].copy_from_slice(&len.to_le_bytes());
        queue.bytes[start + 4] = kind;
        queue.end = index(total);
        queue.bytes.resize(queue.end, 0);
        let bytes = u32::try_from(frame_bytes(payload)).expect("the limit is below 4 GiB");
        queue.frames.push(WrittenFrame { tag, place: LogAddress::default(), bytes });
        let ticket = Ticket(queue.next_ticket);
        queue.next_ticket += 1;
        // Notifying costs a system call, and a busy writer checks the queue anyway.
        let is_held = queue.is_corked && total < self.queue_bytes / CORKED_PART;
        if !queue.turn_expected && !is_held && std::mem::take(&mut queue.writer_waits) {
            drop(guard);
            self.work.notify_one();
        }
        Ok(ticket)
    }

    pub(crate) fn max_payload_bytes(&self) -> u64 {
        self.max_payload_bytes
    }

    /// Requests a sync, and returns the request number to wait for.
    pub(crate) fn request_sync(&self) -> u64 {
        let mut queue = self.lock_queue();
        queue.sync_wanted += 1;
        queue.nudged = true;
        let wanted = queue.sync_wanted;
        drop(queue);
        self.work.notify_one();
        wanted
    }

    /// Stops submissions from waking the writer until the next turn.
    pub(crate) fn expect_turn(&self) {
        self.lock_queue().turn_expected = true;
    }

    pub(crate) fn cork(&self) {
        self.lock_queue().is_corked = true;
    }

    pub(crate) fn uncork(&self) {
        let mut queue = self.lock_queue();
        queue.is_corked = false;
        if queue.end > 0 && !queue.turn_expected && std::mem::take(&mut queue.writer_waits) {
            drop(queue);
            self.work.notify_one();
        }
    }

    /// Wakes the writer for one turn, even if there is nothing to write.
    pub(crate) fn nudge(&self) {
        let mut queue = self.lock_queue();
        queue.nudged = true;
        queue.turn_expected = false;
        drop(queue);
        self.work.notify_one();
    }

    pub(crate) fn close(&self) {
        self.lock_queue().closed = true;
        self.work.notify_one();
    }

    /// Waits until there is something to do, or for `timeout`.
    pub(crate) fn wait_for_work(&self, timeout: Option<Duration>) {
        let mut queue = self.lock_queue();
        if queue.end == 0 && !queue.nudged && !queue.closed {
            queue.writer_waits = true;
            queue = match timeout {
                None => self.work.wait(queue).unwrap_or_else(PoisonError::into_inner),
                Some(timeout) => {
                    self.work.wait_timeout(queue, timeout).unwrap_or_else(PoisonError::into_inner).0
                }
            };
            queue.writer_waits = false;
        }
        queue.nudged = false;
    }

    /// Moves everything in the queue to `batch`. The queue reuses the old buffers of `batch`.
    pub(crate) fn take(&self, batch: &mut Batch) {
        let mut queue = self.lock_queue();
        let end = queue.end;
        queue.bytes.truncate(end);
        batch.bytes.clear();
        std::mem::swap(&mut queue.bytes, &mut batch.bytes);
        queue.end = 0;
        queue.large_bytes = 0;
        batch.frames.clear();
        batch.frames.shrink_to(KEPT_FRAMES);
        std::mem::swap(&mut queue.frames, &mut batch.frames);
        batch.first_ticket = queue.first_ticket;
        queue.first_ticket = queue.next_ticket;
        batch.sync_wanted = queue.sync_wanted;
        batch.closed = queue.closed;
        queue.turn_expected = false;
    }

    /// Frees excess buffer capacity after `batch` has been written. More is kept while there is a backlog.
    pub(crate) fn shrink_buffers(&self, batch: &mut Batch) {
        let mut queue = self.lock_queue();
        let backlog_bytes = queue.end;
        if backlog_bytes == 0 {
            queue.bytes.shrink_to(MIN_KEPT_BYTES);
        }
        drop(queue);
        batch.bytes.clear();
        let is_busy = backlog_bytes >= MIN_KEPT_BYTES / 2;
        batch.bytes.shrink_to(if is_busy { MAX_KEPT_BYTES } else { MIN_KEPT_BYTES });
    }

    /// Rejects all further submissions.
    pub(crate) fn poison(&self, cause: &Arc<io::Error>) {
        self.lock_queue().poison = Some(cause.clone());
        let mut outcomes = self.lock_outcomes();
        outcomes.poison = Some(cause.clone());
        drop(outcomes);
        self.settled.notify_all();
    }

    /// Rejects all further submissions, and fails all that are pending.
    pub(crate) fn end(&self, cause: &Arc<io::Error>) {
        self.lock_outcomes().ended = true;
        self.poison(cause);
    }

    /// Publishes the results of these ticket ranges, skipping empty ones, and wakes waiting threads.
    pub(crate) fn settle(&self, runs: &[Progress<'_>], syncs: SyncsAnswered, counters: Counters) {
        let mut outcomes = self.lock_outcomes();
        for run in runs.iter().filter(|run| !run.frames.is_empty()) {
            outcomes.settle(run);
        }
        outcomes.syncs = syncs;
        outcomes.counters = counters;
        let waiters = outcomes.waiters;
        drop(outcomes);
        if waiters > 0 {
            self.settled.notify_all();
        }
    }

    /// Returns the result of a ticket, or `None` if it is still pending.
    pub(crate) fn outcome(&self, ticket: Ticket) -> Option<Result<u64, LogError>> {
        self.lock_outcomes().of(ticket)
    }

    pub(crate) fn wait(&self, ticket: Ticket) -> Result<u64, LogError> {
        self.wait_until(|outcomes| outcomes.of(ticket))
    }

    pub(crate) fn sync_outcome(&self, wanted: u64) -> Option<Result<(), LogError>> {
        self.lock_outcomes().of_sync(wanted)
    }

    pub(crate) fn wait_for_sync(&self, wanted: u64) -> Result<(), LogError> {
        self.wait_until(|outcomes| outcomes.of_sync(wanted))
    }

    pub(crate) fn wait_for_seq(&self, seq: u64) -> Result<(), LogError> {
        self.wait_until(|outcomes| {
            let poisoned =
                |cause: &Arc<io::Error>| Err(LogError::Poisoned { cause: cause.clone() });
            (outcomes.counters.durable_seq >= seq)
                .then_some(Ok(()))
                .or(outcomes.poison.as_ref().map(poisoned))
        })
    }

    pub(crate) fn counters(&self) -> Counters {
        self.lock_outcomes().counters
    }

    pub(crate) fn queued_bytes(&self) -> u64 {
        self.lock_queue().end as u64
    }

    pub(crate) fn poison_cause(&self) -> Option<Arc<io::Error>> {
        self.lock_outcomes().poison.clone()
    }

    fn wait_until<T>(&self, ready: impl Fn(&Outcomes) -> Option<T>) -> T {
        let mut outcomes = self.lock_outcomes();
        loop {
            if let Some(outcome) = ready(&outcomes) {
                return outcome;
            }
            outcomes.waiters += 1;
            outcomes = self.settled.wait(outcomes).unwrap_or_else(PoisonError::into_inner);
            outcomes.waiters -= 1;
        }
    }

    fn lock_queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_outcomes(&self) -> MutexGuard<'_, Outcomes> {
        self.outcomes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Outcomes {
    fn settle(&mut self, run: &Progress<'_>) {
        self.through = *run.tickets().end();
        let Err(error) = &run.outcome else { return };
        if self.failures.len() == REMEMBERED_FAILURES
            && let Some((tickets, _)) = self.failures.pop_front()
        {
            self.forgotten += tickets.end() - tickets.start() + 1;
            self.forgotten_through = *tickets.end();
        }
        self.failures.push_back((run.tickets(), error.clone()));
    }

    fn of(&self, Ticket(number): Ticket) -> Option<Result<u64, LogError>> {
        if number > self.through {
            let cause = self.poison.as_ref().filter(|_| self.ended)?;
            return Some(Err(LogError::Poisoned { cause: cause.clone() }));
        }
        // The result has been evicted. Reporting a failure is safe, because callers know that a failed write may
        // still be in the log.
        if number <= self.forgotten_through {
            let cause = io::Error::other("the result of this write is no longer available");
            return Some(Err(LogError::Poisoned { cause: Arc::new(cause) }));
        }
        let mut failed_before = self.forgotten;
        for (tickets, error) in &self.failures {
            if tickets.contains(&number) {
                return Some(Err(error.clone()));
            }
            if *tickets.end() < number {
                failed_before += tickets.end() - tickets.start() + 1;
            }
        }
        Some(Ok(self.base_seq + number - failed_before))
    }

    fn of_sync(&self, wanted: u64) -> Option<Result<(), LogError>> {
        if self.syncs.done >= wanted {
            return Some(Ok(()));
        }
        if let Some(cause) = &self.poison {
            return Some(Err(LogError::Poisoned { cause: cause.clone() }));
        }
        (self.syncs.refused >= wanted).then_some(Err(LogError::NoSpace))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A corked queue whose writer is asleep. It wakes the writer at 1 KiB.
    fn corked() -> Shared {
        let shared = Shared::new(0, 4 << 10, CORKED_PART << 10);
        shared.lock_queue().writer_waits = true;
        shared.cork();
        shared
    }

    /// Submits a frame and returns whether the writer has been woken.
    fn submit(shared: &Shared, payload_bytes: usize) -> bool {
        shared.submit(1, 0, |bytes| bytes.resize(bytes.len() + payload_bytes, 0)).unwrap();
        !shared.lock_queue().writer_waits
    }

    #[test]
    fn a_corked_queue_wakes_the_writer_only_when_it_is_uncorked() {
        let shared = corked();
        assert!(!submit(&shared, 10) && !submit(&shared, 10));
        shared.uncork();
        assert!(!shared.lock_queue().writer_waits);

        shared.lock_queue().writer_waits = true;
        assert!(submit(&shared, 10), "the cork is gone");
    }

    #[test]
    fn large_buffers_are_kept_only_while_there_is_a_backlog() {
        let shared = Shared::new(0, 8 << 20, 32 << 20);
        let mut batch = Batch::default();
        submit(&shared, 8 << 20);
        shared.take(&mut batch);
        submit(&shared, 8 << 20);
        shared.shrink_buffers(&mut batch);
        assert!(batch.bytes.capacity() >= 8 << 20);

        shared.take(&mut batch);
        assert!(batch.bytes.len() > 8 << 20);
        shared.shrink_buffers(&mut batch);
        let kept = [batch.bytes.capacity(), shared.lock_queue().bytes.capacity()];
        assert_eq!(kept, [MIN_KEPT_BYTES; 2]);
    }

    #[test]
    fn a_corked_queue_wakes_the_writer_when_it_fills_up() {
        let shared = corked();
        assert!(!submit(&shared, 600));
        assert!(submit(&shared, 600));
    }
}
