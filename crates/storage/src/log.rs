//! The public interface of the log.

pub(crate) mod completion;
mod cork;
pub(crate) mod frame;
pub(crate) mod in_flight;
pub(crate) mod newest;
mod options;
mod own_turn;
pub(crate) mod page_cache;
pub(crate) mod queue;
pub(crate) mod read;
pub(crate) mod recovery;
pub(crate) mod release;
pub(crate) mod released;
pub(crate) mod segment;
pub(crate) mod segments;
pub(crate) mod space;
pub(crate) mod writer;

use std::{
    path::{Path, PathBuf},
    sync::{Arc, PoisonError},
    time::Duration,
};

use quorate_histogram::{Histogram, SharedHistogram};

use crate::{
    fs::{Fs, create_dir_durably},
    log::{
        frame::frame_bytes,
        queue::{LogError, Progress, Shared, SyncsAnswered, Ticket},
        recovery::{
            BeforeLoss, Damage, Frame, OpenError, RecoverOptions, Recovery, Replay, recover,
        },
        release::Release,
        released::Released,
        segment::{DATA_OFFSET, segment_path},
        segments::{SegmentInfo, Segments, Slot},
        space::{Space, SpaceOptions},
        writer::{ActiveFile, Turn, Writer},
    },
    sync::{
        Mutex, MutexGuard,
        atomic::AtomicU64,
        thread::{self, JoinHandle},
    },
};

pub use self::{
    options::{Drive, LogOptions, LogStats, SyncPolicy},
    own_turn::OwnTurn,
};

/// A crash-safe append-only log of opaque payloads. Each payload is stored as a frame with a sequence number,
/// starting at 1.
///
/// Any number of threads can submit frames. A single writer takes all queued frames, writes them,
/// syncs once, and reports their results together (group commit). Submitting a frame never blocks,
/// but [`Log::append`] and the `wait` methods do.
pub struct Log {
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    shared: Arc<Shared>,
    pub(crate) space: Arc<Space>,
    pub(crate) segments: Arc<Segments>,
    /// Locked while segments are being released.
    pub(crate) release: Mutex<Release>,
    /// The total size of the released segments whose files are still being removed.
    pub(crate) leaving_bytes: AtomicU64,
    /// Locked by whichever thread is currently writing a batch.
    writer: Arc<Mutex<Writer>>,
    /// Whether writes are acknowledged before they are synced.
    is_unsynced: bool,
    /// The clock of the background threads; `None` with [`Drive::Manual`].
    clock: Option<Clock>,
    sync_times: Arc<SharedHistogram>,
    threads: Vec<JoinHandle<()>>,
}

impl Log {
    /// Opens the log in `dir`, creating the directory if necessary.
    ///
    /// `replay` receives every valid frame in order. After that, `on_progress` receives the results of submissions,
    /// once per batch, on the writer's thread.
    ///
    /// # Errors
    /// [`OpenError`]. Torn writes and damage are not errors: they are reported in [`Recovery`].
    ///
    /// # Panics
    /// If a segment is too small for any frame, or a size in `options` is zero.
    pub fn open(
        fs: Arc<dyn Fs>,
        dir: &Path,
        options: &LogOptions,
        on_progress: impl FnMut(Progress<'_>) + Send + 'static,
        mut replay: impl FnMut(Frame<'_>),
    ) -> Result<(Log, Recovery), OpenError> {
        let replay = Replay::InOrder(&mut replay);
        Self::open_with(fs, dir, options, Box::new(on_progress), replay, &mut || Ok(()))
    }

    /// Opens a log like [`Self::open`], but replays several segments in parallel (see
    /// [`LogOptions::recovery_threads`]). Frames arrive in order only within each segment.
    ///
    /// # Errors
    /// See [`Self::open`].
    ///
    /// # Panics
    /// See [`Self::open`].
    pub fn open_unordered(
        fs: Arc<dyn Fs>,
        dir: &Path,
        options: &LogOptions,
        on_progress: impl FnMut(Progress<'_>) + Send + 'static,
        replay: impl Fn(Frame<'_>) + Sync,
    ) -> Result<(Log, Recovery), OpenError> {
        Self::open_guarded(fs, dir, options, on_progress, replay, &mut || Ok(()))
    }

    /// Like [`Self::open_unordered`], but calls `before_cut` before truncating an interrupted write.
    pub(crate) fn open_guarded(
        fs: Arc<dyn Fs>,
        dir: &Path,
        options: &LogOptions,
        on_progress: impl FnMut(Progress<'_>) + Send + 'static,
        replay: impl Fn(Frame<'_>) + Sync,
        before_cut: BeforeLoss<'_>,
    ) -> Result<(Log, Recovery), OpenError> {
        let threads = match options.drive {
            Drive::Threads => options.recovery_threads,
            Drive::Manual => 1,
        };
        let replay = Replay::BySegment(threads, &replay);
        Self::open_with(fs, dir, options, Box::new(on_progress), replay, before_cut)
    }

    fn open_with(
        fs: Arc<dyn Fs>,
        dir: &Path,
        options: &LogOptions,
        on_progress: Box<dyn FnMut(Progress<'_>) + Send>,
        mut replay: Replay<'_>,
        before_cut: BeforeLoss<'_>,
    ) -> Result<(Log, Recovery), OpenError> {
        let largest = DATA_OFFSET + frame_bytes(options.max_payload_bytes);
        assert!(
            options.segment_bytes >= largest.min(2 * DATA_OFFSET),
            "a segment has no room for frames"
        );
        assert!(
            frame_bytes(options.max_payload_bytes) <= u64::from(u32::MAX),
            "the largest frame must be smaller than 4 GiB"
        );
        assert!(
            options.queue_bytes > 0 && options.prepare_chunk_bytes > 0,
            "queue_bytes and prepare_chunk_bytes must not be zero"
        );
        let segment_bytes = options.segment_bytes & !511;

        create_dir_durably(&*fs, dir).map_err(OpenError::io("create", dir))?;
        // An earlier process may have exited between changing a directory entry and syncing it.
        fs.sync_dir(dir).map_err(OpenError::io("sync", dir))?;
        let recover_options = RecoverOptions {
            max_payload_bytes: options.max_payload_bytes,
            replay_after: options.replay_after,
            known_synced: options.next_seq_at_least.saturating_sub(1),
            max_open_files: options.max_open_files,
        };
        let mut recovered = recover(&*fs, dir, recover_options, &mut replay, before_cut)?;
        let space_options = SpaceOptions {
            segment_bytes,
            ahead_bytes: options.prepare_ahead_bytes,
            chunk_bytes: options.prepare_chunk_bytes,
            max_spares: options.max_spares,
        };
        let space = Arc::new(Space::new(fs.clone(), dir, space_options, recovered.spares));
        space.drop_surplus().map_err(OpenError::io("clean up", dir))?;

        let mut next_seq = recovered.report.last_seq + 1;
        let mut active = None;
        if let Some(last) = recovered.active
            && !last.sealed
            && next_seq >= options.next_seq_at_least
        {
            let path = segment_path(dir, recovered.newest.number);
            let own = fs.open(&path).map_err(OpenError::io("open", &path))?;
            space.set_active(own, last.head, last.head, last.end);
            active = Some(ActiveFile::new(last.file, last.head, last.head, last.end));
        }
        if next_seq < options.next_seq_at_least {
            let lost = Damage {
                segment: recovered.newest.number + 1,
                offset: 0,
                len: 0,
                first_seq: next_seq,
                last_seq: options.next_seq_at_least - 1,
            };
            recovered.report.damages.push(lost);
            next_seq = options.next_seq_at_least;
        }

        let is_new = recovered.released.is_none();
        let released = recovered.released.unwrap_or_else(|| {
            let (number, first_seq) = recovered
                .segments
                .first()
                .map_or((recovered.newest.number + 1, next_seq), |oldest| {
                    (oldest.number, oldest.first_seq)
                });
            Released::below(number, first_seq)
        });
        let mut release = Release::new(recovered.released_file, released, recovered.leftovers);
        if is_new {
            release.create(&*fs, dir).map_err(OpenError::io("create a file in", dir))?;
        }
        release.clear(&*fs, dir, &space).map_err(OpenError::io("clean up", dir))?;

        let shared =
            Arc::new(Shared::new(next_seq - 1, options.max_payload_bytes, options.queue_bytes));
        let max_open = options.max_open_files;
        let segments = Arc::new(Segments::new(fs.clone(), dir, max_open, recovered.segments));
        let sync_times = Arc::<SharedHistogram>::default();
        let writer = Writer {
            fs: fs.clone(),
            dir: dir.to_path_buf(),
            policy: options.sync,
            shared: shared.clone(),
            space: space.clone(),
            segments: segments.clone(),
            on_progress,
            active,
            newest: recovered.newest,
            newest_file: recovered.newest_file,
            next_seq,
            synced_through: next_seq - 1,
            unsynced_since: None,
            unsaved_since: None,
            syncs: 0,
            sync_times: Arc::clone(&sync_times),
            clock: None,
            batches: 0,
            syncs_answered: SyncsAnswered::default(),
            prepares: options.drive == Drive::Manual,
            poison: None,
            batch: Default::default(),
            attempted: 0,
            now: Duration::ZERO,
        };
        let mut log = Log {
            fs,
            dir: dir.to_path_buf(),
            shared,
            space,
            segments,
            release: Mutex::new(release),
            leaving_bytes: AtomicU64::new(0),
            writer: Arc::new(Mutex::new(writer)),
            is_unsynced: options.sync != SyncPolicy::Always,
            clock: None,
            sync_times,
            threads: Vec::new(),
        };
        if options.drive == Drive::Threads {
            log.start_threads().map_err(OpenError::io("start threads for", dir))?;
        }
        Ok((log, recovered.report))
    }

    /// Queues a frame for writing, and returns a ticket for its result. `kind` is a caller-defined frame type.
    ///
    /// # Errors
    /// [`LogError::TooLarge`], [`LogError::Busy`] or [`LogError::Poisoned`]. Nothing was queued.
    ///
    /// # Panics
    /// If `kind` is 0.
    pub fn submit(&self, kind: u8, payload: &[u8]) -> Result<Ticket, LogError> {
        self.check_size(payload)?;
        self.submit_with(kind, 0, |buf| buf.extend_from_slice(payload))
    }

    /// Queues a frame whose payload `encode` appends directly to the queue's buffer.
    ///
    /// The buffer already contains other frames, which `encode` must not modify. Other submitters are blocked while
    /// it runs. `tag` is not written to disk, but is returned with the result in [`Progress`].
    ///
    /// # Errors
    /// See [`Self::submit`].
    ///
    /// # Panics
    /// If `kind` is 0, or `encode` shortens the buffer.
    pub fn submit_with(
        &self,
        kind: u8,
        tag: u64,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> Result<Ticket, LogError> {
        self.shared.submit(kind, tag, encode)
    }

    /// Waits for a submission to complete, and returns its sequence number.
    ///
    /// # Errors
    /// [`LogError::NoSpace`], [`LogError::Exhausted`] or [`LogError::Poisoned`].
    pub fn wait(&self, ticket: Ticket) -> Result<u64, LogError> {
        if self.clock.is_none() {
            return self.turn_until(|| self.shared.outcome(ticket));
        }
        self.shared.wait(ticket)
    }

    /// Submits a frame, waits for it to complete, and returns its sequence number.
    ///
    /// If the sync policy does not require a sync and no other thread is writing, the frame is written on the
    /// caller's thread, which is cheaper than waking the writer. `on_progress` is then called on the caller's thread,
    /// including for other threads' submissions.
    ///
    /// # Errors
    /// See [`Self::submit`] and [`Self::wait`].
    ///
    /// # Panics
    /// If `kind` is 0.
    pub fn append(&self, kind: u8, payload: &[u8]) -> Result<u64, LogError> {
        if self.is_unsynced
            && let Some(turn) = self.own_turn()
        {
            let ticket = self.submit(kind, payload)?;
            turn.write();
            return self
                .shared
                .outcome(ticket)
                .expect("a turn completes everything that was submitted");
        }
        let ticket = self.submit(kind, payload)?;
        self.wait(ticket)
    }

    /// Rejects an oversized payload before it is copied.
    fn check_size(&self, payload: &[u8]) -> Result<(), LogError> {
        let bytes = payload.len() as u64;
        let limit_bytes = self.max_payload_bytes();
        if bytes > limit_bytes { Err(LogError::TooLarge { bytes, limit_bytes }) } else { Ok(()) }
    }

    /// Syncs everything written so far, regardless of the sync policy.
    ///
    /// # Errors
    /// [`LogError::NoSpace`] or [`LogError::Poisoned`].
    pub fn sync(&self) -> Result<(), LogError> {
        let wanted = self.shared.request_sync();
        if self.clock.is_none() {
            return self.turn_until(|| self.shared.sync_outcome(wanted));
        }
        self.shared.wait_for_sync(wanted)
    }

    /// Syncs like [`Self::sync`], and also waits until `on_progress` has received the results of all earlier submissions.
    pub(crate) fn drain(&self) -> Result<(), LogError> {
        self.sync()?;
        // A turn wakes waiting threads before it calls `on_progress`, so wait for another turn. Waiting for the writer's
        // lock instead could starve while the log is busy.
        self.sync()
    }

    /// Waits until every frame up to `seq` is synced. This does not trigger a sync.
    ///
    /// # Errors
    /// [`LogError::Poisoned`].
    pub fn wait_for(&self, seq: u64) -> Result<(), LogError> {
        self.shared.wait_for_seq(seq)
    }

    /// Returns the sequence number of the last synced frame.
    #[must_use]
    pub fn durable_seq(&self) -> u64 {
        self.shared.counters().durable_seq
    }

    /// Runs one round of the writer on the caller's thread: writes the queued frames, and syncs if the policy
    /// requires it. This is how a log with [`Drive::Manual`] makes progress.
    ///
    /// `now` is a monotonic time, measured from any fixed point. Returns the time at which to call
    /// this again even if nothing is submitted, or `None` if no call is needed until the next
    /// submission.
    ///
    /// # Panics
    /// If the log has its own threads.
    pub fn turn(&self, now: Duration) -> Option<Duration> {
        assert!(self.clock.is_none(), "`turn` requires `Drive::Manual`");
        let mut writer = self.lock_writer();
        let now = writer.now.max(now);
        writer.turn(now).deadline
    }

    /// Returns the segment files that the log currently consists of, oldest first.
    #[must_use]
    pub fn segments(&self) -> Vec<SegmentInfo> {
        let head_bytes = self.shared.counters().head_bytes;
        self.segments.with(|slots| {
            let info = |(at, slot): (usize, &Slot)| {
                let sealed = at + 1 < slots.len();
                let used_bytes =
                    if sealed { slot.used_bytes } else { slot.used_bytes.max(head_bytes) };
                SegmentInfo { number: slot.number, first_seq: slot.first_seq, used_bytes, sealed }
            };
            slots.iter().enumerate().map(info).collect()
        })
    }

    /// Returns the segments and the last sequence number while no write is in progress, so that the newest segment
    /// ends with a complete frame.
    pub(crate) fn written(&self) -> (Vec<SegmentInfo>, u64) {
        let writer = self.lock_writer();
        let mut segments = self.segments();
        if let (Some(last), Some(active)) = (segments.last_mut(), &writer.active) {
            last.used_bytes = active.head;
        }
        (segments, writer.next_seq - 1)
    }

    /// Returns current statistics, for monitoring.
    #[must_use]
    pub fn stats(&self) -> LogStats {
        let counters = self.shared.counters();
        let (segments, bytes, frames) = self.segments.with(|slots| {
            let Some((last, older)) = slots.split_last() else { return (0, 0, 0) };
            let bytes = last.used_bytes.max(counters.head_bytes);
            let frames = (counters.last_seq + 1).saturating_sub(last.first_seq);
            (
                slots.len() as u64,
                older.iter().map(|slot| slot.used_bytes).sum::<u64>() + bytes,
                older.iter().map(|slot| slot.end_seq - slot.first_seq).sum::<u64>() + frames,
            )
        });
        LogStats {
            segments,
            bytes,
            frames,
            spares: self.space.spares() as u64,
            last_seq: counters.last_seq,
            durable_seq: counters.durable_seq,
            batches: counters.batches,
            syncs: counters.syncs,
            queued_bytes: self.shared.queued_bytes(),
        }
    }

    /// Returns a histogram of the durations of all frame syncs since the log was opened. It is empty if the log is
    /// [driven manually](Self::turn).
    #[must_use]
    pub fn sync_times(&self) -> Histogram {
        self.sync_times.read()
    }

    pub(crate) fn max_payload_bytes(&self) -> u64 {
        self.shared.max_payload_bytes()
    }

    /// Returns the fatal error that made the log reject all further submissions, or `None` if there
    /// has been no such error.
    #[must_use]
    pub fn poisoned(&self) -> Option<LogError> {
        self.shared.poison_cause().map(|cause| LogError::Poisoned { cause })
    }

    /// Returns the log's directory.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the log's file system.
    #[must_use]
    pub fn fs(&self) -> &Arc<dyn Fs> {
        &self.fs
    }

    fn turn_until<T>(&self, done: impl Fn() -> Option<T>) -> T {
        loop {
            if let Some(outcome) = done() {
                return outcome;
            }
            self.turn(Duration::ZERO);
        }
    }

    fn lock_writer(&self) -> MutexGuard<'_, Writer> {
        self.writer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn start_threads(&mut self) -> std::io::Result<()> {
        let space = self.space.clone();
        let shared = self.shared.clone();
        let preparer = thread::Builder::new().name("log-prepare".into());
        self.threads.push(preparer.spawn(move || space.run_background(|| shared.nudge()))?);
        let shared = self.shared.clone();
        let writer = self.writer.clone();
        let clock = *self.clock.insert(Clock::start());
        self.lock_writer().clock = Some(clock);
        let thread = thread::Builder::new().name("log-write".into());
        self.threads.push(thread.spawn(move || {
            loop {
                let Turn { deadline, finished } = match writer.lock() {
                    Ok(mut writer) => writer.turn(clock.now()),
                    // Another thread panicked while writing. Waiting threads have already received an error.
                    Err(_) => return,
                };
                if finished {
                    return;
                }
                shared.wait_for_work(deadline.map(|deadline| deadline.saturating_sub(clock.now())));
            }
        })?);
        Ok(())
    }
}

impl Drop for Log {
    /// Writes and syncs all queued frames, and stops the threads.
    fn drop(&mut self) {
        self.shared.close();
        // If a turn has panicked, another one could do so too, which would abort the process.
        if self.clock.is_none() && !std::thread::panicking() {
            let mut writer = self.lock_writer();
            let now = writer.now;
            writer.turn(now);
        }
        // Stop the preallocation thread last, because the writer may still need space.
        while let Some(thread) = self.threads.pop() {
            if self.threads.is_empty() {
                self.space.close();
            }
            // A panic in the writer has already been reported, and `drop` must not panic again.
            let _ = thread.join();
        }
    }
}

/// The monotonic clock that times sync intervals.
#[derive(Clone, Copy)]
pub(crate) struct Clock(std::time::Instant);

impl Clock {
    #[expect(
        clippy::disallowed_methods,
        reason = "this thread is the driver, and passes the time on as a value"
    )]
    fn start() -> Self {
        Self(std::time::Instant::now())
    }

    pub(crate) fn now(&self) -> Duration {
        self.0.elapsed()
    }
}
