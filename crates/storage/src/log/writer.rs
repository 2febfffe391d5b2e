//! The log's writer. In each turn it takes all queued frames, writes them in one or a few large calls, syncs once,
//! and reports the results.
//!
//! A failed sync cannot be retried: the kernel may have dropped the pages or marked them clean, so a later sync can
//! succeed without writing them. After a device error, the log rejects all writes until it is reopened. After a full
//! disk, it continues:
//!
//! - Unacknowledged frames fail. Their sequence numbers are reused in a new segment, so that recovery skips what is
//!   left of them. If the process exits before that segment is started, they may reappear.
//! - Frames that were acknowledged before the sync ([`SyncPolicy::Interval`], [`SyncPolicy::Os`]) are rewritten
//!   before the next sync. New frames are rejected until that succeeds.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use quorate_histogram::SharedHistogram;
use quorate_planted::{buggify, planted};

use crate::{
    fs::{File, Fs},
    log::{
        Clock, SyncPolicy,
        frame::{FrameHeader, HEADER_BYTES, MAX_LAG, are_frames, checksum},
        newest::{Newest, NewestFile},
        queue::{Batch, Counters, LogAddress, LogError, Progress, Shared, SyncsAnswered},
        segment::{DATA_OFFSET, SegmentHeader, epoch, index, segment_path},
        segments::{Segments, Slot},
        space::{MIN_BULK_BYTES, Space, SpaceError, Spare, sync_log_dir},
    },
};

/// A batch is checksummed and written in chunks of about this size.
const RUN_BYTES: usize = 256 << 10;

/// The interval between attempts to sync acknowledged frames on a full disk.
const RETRY_SAVE_AFTER: Duration = Duration::from_secs(1);

pub(crate) struct Writer {
    pub(crate) fs: Arc<dyn Fs>,
    pub(crate) dir: PathBuf,
    pub(crate) policy: SyncPolicy,
    pub(crate) shared: Arc<Shared>,
    pub(crate) space: Arc<Space>,
    pub(crate) segments: Arc<Segments>,
    pub(crate) on_progress: Box<dyn FnMut(Progress<'_>) + Send>,
    /// The segment to append to, or `None` if the next frame must start a new one.
    pub(crate) active: Option<ActiveFile>,
    /// The newest segment, whose file may no longer exist.
    pub(crate) newest: Newest,
    pub(crate) newest_file: NewestFile,
    pub(crate) next_seq: u64,
    pub(crate) synced_through: u64,
    pub(crate) unsynced_since: Option<Duration>,
    /// The last time that a sync of acknowledged frames failed on a full disk; `None` if no frames need rewriting.
    pub(crate) unsaved_since: Option<Duration>,
    pub(crate) syncs: u64,
    pub(crate) sync_times: Arc<SharedHistogram>,
    /// The clock for measuring sync durations; `None` if the log is driven manually, where time may be simulated.
    pub(crate) clock: Option<Clock>,
    pub(crate) batches: u64,
    pub(crate) syncs_answered: SyncsAnswered,
    /// Whether each turn does a step of preallocation, because there is no background thread for it.
    pub(crate) prepares: bool,
    pub(crate) poison: Option<Arc<io::Error>>,
    pub(crate) batch: Batch,
    /// The number of frames in the current batch that may have reached the file, completely or in part.
    pub(crate) attempted: usize,
    /// The time of the current turn.
    pub(crate) now: Duration,
}

pub(crate) struct ActiveFile {
    /// The writer's own handle, so that no other thread can consume a write-back error for its frames.
    pub(crate) file: Arc<dyn File>,
    pub(crate) head: u64,
    /// The value of `head` at the last successful sync.
    pub(crate) synced_head: u64,
    /// The file is preallocated at least up to this offset.
    pub(crate) ready: u64,
    /// The offset at which the segment is full. Equal to `head` if nothing more may be written to it.
    pub(crate) end: u64,
}

impl ActiveFile {
    /// Creates the state for a segment whose frames up to `head` are synced.
    pub(crate) fn new(file: Arc<dyn File>, head: u64, ready: u64, end: u64) -> Self {
        Self { file, head, synced_head: head, ready, end }
    }
}

/// The result of a turn, for the thread that drives the writer.
pub(crate) struct Turn {
    /// When to run another turn even if nothing is submitted.
    pub(crate) deadline: Option<Duration>,
    /// Whether the log has been closed and all work is done.
    pub(crate) finished: bool,
}

impl Writer {
    /// Runs one turn: writes the queued frames, syncs if that is due, and publishes the results.
    pub(crate) fn turn(&mut self, now: Duration) -> Turn {
        self.now = now;
        let _guard = EndOnPanic(self.shared.clone());
        let mut batch = std::mem::take(&mut self.batch);
        self.shared.take(&mut batch);
        if let Some(error) = self.space.take_failure() {
            self.fail(error);
        }
        self.attempted = 0;
        let first_seq = self.next_seq;
        let mut refusal = None;
        if self.poison.is_none() {
            let outcome = self.save_again(&batch).and_then(|()| self.write(&mut batch));
            refusal = self.refusal(outcome);
        }
        // The preallocation thread may sync between a write and its sync, where an error is most dangerous. Without
        // that thread, preallocate at exactly this point, so that tests always exercise that order.
        if self.prepares && self.poison.is_none() {
            self.space.step_aside();
        }
        // The number of frames in the batch whose results have been published.
        let mut settled = 0;
        let mut has_news = true;
        // With the other policies, acknowledge written frames without waiting for a sync.
        if self.policy != SyncPolicy::Always && self.poison.is_none() {
            self.settle(&batch, 0, self.written_since(first_seq), refusal.take());
            settled = batch.frames.len();
            has_news = self.syncs_answered.is_open(batch.sync_wanted);
        }
        if self.poison.is_none() && self.sync_is_due(now, &batch) {
            let outcome = self.sync();
            refusal = self.refusal(outcome).or(refusal);
            has_news = true;
        }
        if self.poison.is_none() {
            self.syncs_answered.up_to(batch.sync_wanted, self.unsynced_since.is_none());
        }
        if has_news {
            // A sync that failed on a full disk has rolled back `next_seq`.
            let written = self.written_since(first_seq).max(settled);
            self.settle(&batch, settled, written, refusal);
        }
        let finished = batch.closed;
        self.shared.shrink_buffers(&mut batch);
        self.batch = batch;
        Turn { deadline: self.deadline(), finished }
    }

    /// Returns when to run another turn even if nothing is submitted.
    pub(crate) fn deadline(&self) -> Option<Duration> {
        if self.poison.is_some() {
            return None;
        }
        if let Some(since) = self.unsaved_since {
            return Some(since.saturating_add(RETRY_SAVE_AFTER));
        }
        match self.policy {
            SyncPolicy::Interval(interval) => {
                self.unsynced_since.map(|since| since.saturating_add(interval))
            }
            _ => None,
        }
    }

    /// Returns the number of frames written since `next_seq` was `first_seq`.
    fn written_since(&self, first_seq: u64) -> usize {
        index(self.next_seq - first_seq)
    }

    /// Converts a temporary failure to the error for the affected submissions. A device error poisons the log
    /// instead, and gives `None`, as does success.
    fn refusal(&mut self, outcome: Result<(), SpaceError>) -> Option<LogError> {
        match outcome {
            Ok(()) => None,
            Err(SpaceError::Full) => Some(LogError::NoSpace),
            Err(SpaceError::Exhausted(error)) => {
                Some(LogError::Exhausted { cause: Arc::new(error) })
            }
            Err(SpaceError::Failed(error)) => {
                self.fail(error);
                None
            }
        }
    }

    fn sync_is_due(&self, now: Duration, batch: &Batch) -> bool {
        let due = match self.policy {
            SyncPolicy::Always => true,
            SyncPolicy::Interval(_) => self.deadline().is_some_and(|deadline| now >= deadline),
            SyncPolicy::Os => false,
        };
        self.unsynced_since.is_some()
            && self.unsaved_since.is_none()
            && (due || batch.closed || self.syncs_answered.is_open(batch.sync_wanted))
    }

    /// Publishes the results of the batch's frames from index `from` on. Those before `written` succeeded, and the
    /// rest fail with `refusal`. A failed frame that may have reached the file could reappear after a restart, so it
    /// gets [`LogError::Poisoned`] instead.
    fn settle(&mut self, batch: &Batch, from: usize, written: usize, refusal: Option<LogError>) {
        let run = |from: usize, to: usize, outcome: Result<u64, LogError>| Progress {
            first_ticket: batch.first_ticket + from as u64,
            frames: &batch.frames[from..to],
            outcome,
        };
        let all = batch.frames.len();
        if let Some(cause) = self.poison.clone() {
            return self.publish([run(from, all, Err(LogError::Poisoned { cause }))]);
        }
        let good = run(from, written, Ok(self.next_seq - 1));
        if written == all {
            return self.publish([good]);
        }
        let attempted = self.attempted.max(written);
        let refusal = refusal.unwrap_or(LogError::NoSpace);
        let cause = match &refusal {
            LogError::Exhausted { cause } => cause.clone(),
            _ => Arc::new(io::ErrorKind::StorageFull.into()),
        };
        let unknown = run(written, attempted, Err(LogError::Poisoned { cause }));
        self.publish([good, unknown, run(attempted, all, Err(refusal))]);
    }

    fn publish<const N: usize>(&mut self, runs: [Progress<'_>; N]) {
        let counters = Counters {
            last_seq: self.next_seq - 1,
            durable_seq: self.synced_through,
            head_bytes: self.active.as_ref().map_or(0, |active| active.head),
            batches: self.batches,
            syncs: self.syncs,
        };
        self.shared.settle(&runs, self.syncs_answered, counters);
        for run in runs.into_iter().filter(|run| !run.frames.is_empty()) {
            (self.on_progress)(run);
        }
    }

    fn fail(&mut self, error: io::Error) {
        let cause = Arc::new(error);
        self.shared.poison(&cause);
        self.poison.get_or_insert(cause);
    }

    /// Completes the frame headers in `batch`, and writes as many frames as there is space for.
    fn write(&mut self, batch: &mut Batch) -> Result<(), SpaceError> {
        let Batch { bytes, frames, .. } = batch;
        self.batches += u64::from(!bytes.is_empty());
        let mut offset = 0;
        let mut written = 0;
        while offset < bytes.len() {
            let size = index(frames[written].bytes.into());
            let full = |active: &ActiveFile| size as u64 > active.end - active.head;
            let needs_segment = self.active.as_ref().is_none_or(full) || buggify!(SegmentLeft);
            if needs_segment {
                self.switch(size as u64)?;
                // The file was named by an earlier attempt, for a smaller frame.
                if self.active.as_ref().is_none_or(full) {
                    continue;
                }
            }
            if needs_segment || offset == 0 {
                self.allocate_if_bulk(frames[written..].iter().map(|frame| frame.bytes.into()));
            }
            // Record the segment before writing to it, so that its loss would be detected.
            self.record_newest()?;
            if self.next_seq - self.synced_through > MAX_LAG {
                self.sync()?;
            }
            let (head, room) = self
                .active
                .as_ref()
                .map_or((0, 0), |active| (active.head, active.end - active.head));
            let segment = self.newest.number;
            let epoch = epoch(segment);
            let start = offset;
            let mut seq = self.next_seq;
            let mut finished = written;
            while let Some(frame) = frames.get_mut(finished) {
                let size = index(frame.bytes.into());
                let lag = seq - self.synced_through;
                if (offset - start + size) as u64 > room || lag > MAX_LAG {
                    break;
                }
                // Write now, while the checksummed frames are still in the CPU cache.
                if offset > start && offset - start + size > RUN_BYTES {
                    break;
                }
                finish(&mut bytes[offset..offset + size], seq, lag, epoch);
                frame.place = LogAddress { segment, offset: head + (offset - start) as u64 };
                finished += 1;
                offset += size;
                seq += 1;
            }
            self.write_run(&bytes[start..offset], finished)?;
            written = finished;
            self.next_seq = seq;
            self.unsynced_since.get_or_insert(self.now);
        }
        Ok(())
    }

    /// Allocates the space for as many of these frames as fit in the active segment, if they make a bulk write.
    fn allocate_if_bulk(&self, sizes: impl Iterator<Item = u64>) {
        let Some(ActiveFile { file, head, end, .. }) = &self.active else { return };
        let ends = sizes.scan(*head, |offset, size| {
            *offset += size;
            Some(*offset).filter(|offset| offset <= end)
        });
        if let Some(last) = ends.last().filter(|last| last - head >= MIN_BULK_BYTES) {
            self.space.allocate_bulk(&**file, *head..last);
        }
    }

    /// Writes a run of frames at the head. `finished` is the number of frames in the batch up to the end of this run.
    fn write_run(&mut self, run: &[u8], finished: usize) -> Result<(), SpaceError> {
        let active = self.active.as_mut().expect("a run is measured against the active segment");
        let end = active.head + run.len() as u64;
        if end > active.ready {
            active.ready = self.space.reserve(end)?;
        }
        self.attempted = finished;
        if let Err(error) = active.file.write_at(run, active.head) {
            let error = SpaceError::from(error);
            if !matches!(error, SpaceError::Failed(_)) {
                // A copy-on-write file system allocates space for every write, so part of the run may be on disk now.
                // End the segment, or recovery could later mistake that part for the successor of the next frame.
                self.end_segment();
            }
            return Err(error);
        }
        active.head = end;
        self.space.set_head(end);
        Ok(())
    }

    /// Makes the next frame start a new segment.
    fn end_segment(&mut self) {
        if let Some(active) = &mut self.active {
            active.end = active.head;
            self.space.end_active(active.head);
        }
    }

    /// Switches to a new segment. The old one is synced first, so recovery can report every bad frame in it as damage.
    /// The new one is enlarged if its first frame, of `frame_bytes`, needs that.
    fn switch(&mut self, frame_bytes: u64) -> Result<(), SpaceError> {
        if self.synced_through + 1 < self.next_seq {
            self.sync()?;
        }
        // The `newest` file may lag by at most one segment. Recovery treats a larger lag as a lost file.
        self.record_newest()?;
        let mut spare = self.space.take_next(DATA_OFFSET)?;
        let file = match self.reopen(&spare) {
            Ok(file) => file,
            Err(error) => {
                self.space.return_next(spare);
                return Err(error.into());
            }
        };
        let number = self.newest.number + 1;
        let path = segment_path(&self.dir, number);
        let needed_bytes = (DATA_OFFSET + frame_bytes).next_multiple_of(DATA_OFFSET);
        if spare.path != path
            && needed_bytes > spare.end
            && let Err(error) = spare.enlarge(&*file, needed_bytes)
        {
            self.space.return_next(spare);
            return Err(error);
        }
        let header = SegmentHeader {
            number,
            first_seq: self.next_seq,
            recycled: spare.recycled,
            file_bytes: spare.end,
        };
        // An earlier attempt may already have renamed the file.
        if spare.path != path {
            let named = file
                .write_at(&header.encode(), 0)
                .map_err(SpaceError::from)
                .and_then(|()| file.sync_data().map_err(SpaceError::of_sync))
                .and_then(|()| self.fs.rename(&spare.path, &path).map_err(SpaceError::from));
            if let Err(error) = named {
                self.space.return_next(spare);
                return Err(error);
            }
            spare.path = path;
        }
        // Recovery ends the old segment where the new one starts, so nothing may be appended to the old one from now
        // on.
        if let Some(active) = self.active.take() {
            self.segments.seal(active.head, self.next_seq);
        }
        if let Err(error) = sync_log_dir(&*self.fs, &self.dir) {
            self.space.return_next(spare);
            return Err(error);
        }
        self.segments.push(Slot::new(number, self.next_seq, file.clone()));
        self.newest = Newest { number, first_seq: self.next_seq };
        self.space.set_active(spare.file, DATA_OFFSET, spare.ready, spare.end);
        self.active = Some(ActiveFile::new(file, DATA_OFFSET, spare.ready, spare.end));
        Ok(())
    }

    /// Opens a separate handle to a spare file for the writer. Linux reports a failed sync once per open file
    /// description, so with a shared handle another thread could consume the error.
    fn reopen(&self, spare: &Spare) -> io::Result<Arc<dyn File>> {
        planted!(SharedOpenFile, return Ok(spare.file.clone()));
        self.fs.open(&spare.path)
    }

    fn record_newest(&mut self) -> Result<(), SpaceError> {
        self.newest_file.record(&*self.fs, &self.dir, self.newest)
    }

    fn sync(&mut self) -> Result<(), SpaceError> {
        if self.unsaved_since.is_some() {
            self.unsaved_since = Some(self.now);
            self.write_again()?;
        }
        if let Some(active) = &mut self.active {
            let began = self.clock.map(|clock| (clock, clock.now()));
            let mut outcome = active.file.sync_data();
            planted!(SyncRetried, outcome = outcome.or_else(|_| active.file.sync_data()));
            if let Some((clock, began)) = began {
                self.sync_times.add(clock.now().saturating_sub(began));
            }
            if let Err(error) = outcome {
                let error = SpaceError::of_sync(error);
                if matches!(error, SpaceError::Full) {
                    self.give_up_unsynced();
                }
                return Err(error);
            }
            active.synced_head = active.head;
            self.syncs += 1;
        }
        self.synced_through = self.next_seq - 1;
        self.unsynced_since = None;
        self.unsaved_since = None;
        Ok(())
    }

    /// Handles a sync that failed on a full disk. Rolls back the unsynced frames or, if they were already
    /// acknowledged, marks them for rewriting.
    fn give_up_unsynced(&mut self) {
        if self.policy != SyncPolicy::Always {
            self.unsaved_since = Some(self.now);
            return;
        }
        if let Some(active) = &mut self.active {
            active.head = active.synced_head;
        }
        self.end_segment();
        self.next_seq = self.synced_through + 1;
        self.unsynced_since = None;
    }

    /// Retries, once per second, the sync of acknowledged frames that failed on a full disk. An error means that
    /// `batch` must be rejected.
    fn save_again(&mut self, batch: &Batch) -> Result<(), SpaceError> {
        let Some(since) = self.unsaved_since else { return Ok(()) };
        let is_due = self.now >= since.saturating_add(RETRY_SAVE_AFTER);
        if is_due || batch.closed || self.syncs_answered.is_open(batch.sync_wanted) {
            return self.sync();
        }
        Err(SpaceError::Full)
    }

    /// Rewrites the unsynced frames from the page cache, after verifying that they are still intact there.
    fn write_again(&self) -> Result<(), SpaceError> {
        let Some(active) = &self.active else { return Ok(()) };
        let mut bytes = vec![0; index(active.head - active.synced_head)];
        let len = active.file.read_at(&mut bytes, active.synced_head)?;
        let seqs = self.synced_through + 1..self.next_seq;
        if len < bytes.len() || !are_frames(&bytes, seqs, epoch(self.newest.number)) {
            let lost =
                "the disk was full, and writes that were acknowledged before a sync are lost";
            return Err(SpaceError::Failed(io::Error::other(lost)));
        }
        Ok(active.file.write_at(&bytes, active.synced_head)?)
    }
}

/// A guard that fails all pending submissions if a turn panics.
struct EndOnPanic(Arc<Shared>);

impl Drop for EndOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.end(&Arc::new(io::Error::other(
                "the log's writer or its progress callback panicked",
            )));
        }
    }
}

/// Fills in a frame header's sequence number, lag and checksums.
fn finish(frame: &mut [u8], seq: u64, lag: u64, epoch: u32) {
    let len = u32::from_le_bytes([frame[0], frame[1], frame[2], frame[3]]);
    let kind = frame[4];
    let payload_end = HEADER_BYTES + usize::try_from(len).expect("the frame is in memory");
    let payload_crc = checksum(epoch, &frame[HEADER_BYTES..payload_end]);
    let lag = u32::try_from(lag).expect("a sync happens before the lag exceeds its limit");
    let header = FrameHeader { len, kind, lag, seq, payload_crc };
    frame[..HEADER_BYTES].copy_from_slice(&header.encode(epoch));
}
