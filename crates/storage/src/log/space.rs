//! Preallocates disk space for the log by writing zeros ahead of the writer.
//!
//! Syncing a growing file must also persist its metadata, which costs several times as much as syncing blocks that
//! were written before. Segments therefore have a fixed size, are zero-filled ahead of the writer, and are recycled
//! when their frames are no longer needed. On file systems that overwrite in place, a full disk is detected here,
//! before any frame is written.
//!
//! For a *bulk write*, the zeros would cost more than the metadata. Its space is allocated without them, and few zeros
//! follow it, because the next write is probably large too.
//!
//! [`Space`] opens its own file handles. Linux reports a failed write-back once per open file description, so a sync
//! on a shared handle could consume the error for a frame that the writer is about to acknowledge.
//!
//! On btrfs, every overwrite allocates new blocks, so the log disables copy-on-write for its segments. That also disables the
//! checksums of btrfs, but frames have their own. On ZFS, and for blocks that are compressed or shared with a file system snapshot, a
//! write can fail despite preallocation. The log then continues in a new segment, so that the partial write is never read as valid.

use std::{
    collections::VecDeque,
    io,
    ops::Range,
    path::{Path, PathBuf},
    sync::{Arc, PoisonError},
};

use quorate_planted::planted;

use crate::{
    fs::{
        File, Fs, durable_remove, durable_replace, is_full, is_out_of_descriptors, is_out_of_memory,
    },
    log::segment::spare_path,
    race::Race,
    sync::{Condvar, IS_SHUTTLE, Mutex, MutexGuard},
};

/// A file that will become a segment.
pub(crate) struct Spare {
    pub(crate) path: PathBuf,
    pub(crate) file: Arc<dyn File>,
    /// The number of leading bytes that are allocated: already written, with no holes.
    pub(crate) ready: u64,
    pub(crate) end: u64,
    /// Whether the file contains stale frames.
    pub(crate) recycled: bool,
}

impl Spare {
    /// Durably extends the file through the writer's handle. Such a segment is never recycled.
    pub(crate) fn enlarge(&mut self, file: &dyn File, end: u64) -> Result<(), SpaceError> {
        // After a failed sync, the new length may exist only in memory, and no sync would persist it unless it changes.
        file.set_len(self.end)?;
        file.set_len(end)?;
        file.sync_data().map_err(SpaceError::of_sync)?;
        self.end = end;
        Ok(())
    }
}

/// An error from preallocating space.
#[derive(Debug)]
pub(crate) enum SpaceError {
    /// The disk is full. Retry later.
    Full,
    /// File descriptors or memory ran out before anything was changed. Retry later.
    Exhausted(io::Error),
    /// The device failed, so its contents can no longer be trusted.
    Failed(io::Error),
}

impl From<io::Error> for SpaceError {
    fn from(error: io::Error) -> Self {
        if is_full(&error) {
            SpaceError::Full
        } else if is_out_of_descriptors(&error) || is_out_of_memory(&error) {
            SpaceError::Exhausted(error)
        } else {
            SpaceError::Failed(error)
        }
    }
}

impl SpaceError {
    /// Classifies a failed file sync. On a full disk, the unsynced data is lost as after any other error, but the
    /// device still works, so the data can be written again.
    pub(crate) fn of_sync(error: io::Error) -> Self {
        if is_full(&error) { SpaceError::Full } else { SpaceError::Failed(error) }
    }

    /// Classifies a failed directory sync. Directory entries are metadata: on a full disk, they either stay in the
    /// transaction that the next sync commits, or the file system becomes read-only. The sync can therefore be
    /// retried, as it can after running out of file descriptors.
    pub(crate) fn of_dir_sync(error: io::Error) -> Self {
        if is_out_of_descriptors(&error) {
            SpaceError::Exhausted(error)
        } else {
            SpaceError::of_sync(error)
        }
    }
}

/// Syncs a log's directory, which makes the names of new files durable.
pub(crate) fn sync_log_dir(fs: &dyn Fs, dir: &Path) -> Result<(), SpaceError> {
    planted!(RenameNotSynced, return Ok(()));
    fs.sync_dir(dir).map_err(SpaceError::of_dir_sync)
}

/// The preallocation settings, taken from the log's options.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SpaceOptions {
    pub(crate) segment_bytes: u64,
    pub(crate) ahead_bytes: u64,
    pub(crate) chunk_bytes: u64,
    pub(crate) max_spares: usize,
}

/// The preallocated space ahead of the writer. Calls to [`Space::step`] replenish it.
pub(crate) struct Space {
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    options: SpaceOptions,
    zeros: Vec<u8>,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    active: Option<Ground>,
    next: Option<Spare>,
    /// Whether the writer has taken the next file but not yet made it active. No further file is
    /// created during that time: it would not be needed for a whole segment, and would take the
    /// place of a recycled file among the spares.
    is_switching: bool,
    /// Recycled segment files that are ready for reuse.
    idle: VecDeque<Spare>,
    /// The numbers of spare files left by an earlier process or a failed attempt. Their state on disk is unknown.
    found: VecDeque<u64>,
    next_spare: u64,
    /// Whether the files of released segments are removed even if there are too few spares.
    is_recycling_off: bool,
    /// The last bulk write, until small writes have used the usual look-ahead after it.
    bulk: Option<BulkWrite>,
    working: bool,
    /// The file that is being filled with zeros, and the offset at which they start.
    filling: Option<(Arc<dyn File>, u64)>,
    closed: bool,
    /// A device error from background preallocation that the writer has not seen yet.
    failed: Option<io::Error>,
}

impl State {
    /// Whether zeros are being written to the active segment. That job may have begun before its file became active.
    fn is_filling_active(&self) -> bool {
        matches!((&self.filling, &self.active), (Some((file, _)), Some(active)) if Arc::ptr_eq(file, &active.file))
    }

    /// Panics if zeros are being written over frames.
    fn assert_zeros_are_ahead(&self) {
        if let (Some((file, from)), Some(active)) = (&self.filling, &self.active) {
            assert!(
                *from >= active.head || !Arc::ptr_eq(file, &active.file),
                "zeros are written only ahead of the frames"
            );
        }
    }
}

/// The preallocation state of the active segment.
struct Ground {
    file: Arc<dyn File>,
    head: u64,
    ready: u64,
    end: u64,
}

#[derive(Clone, Copy)]
struct BulkWrite {
    /// Its end in the active segment, or the start of that if it was in an earlier one.
    end: u64,
    bytes: u64,
}

/// One step of preallocation.
enum Job {
    Nothing,
    Active(Arc<dyn File>, u64, u64),
    Next(Arc<dyn File>, u64, u64),
    Create,
}

/// The maximum size of one write of zeros. Linux keeps the data from one call in one large folio of its page cache,
/// and accounts the whole folio as rewritten whenever a frame is written into it.
const MAX_ZEROS_BYTES: u64 = 16 << 10;

/// The minimum size of a bulk write. The schedule tests scale it down to their segments.
pub(crate) const MIN_BULK_BYTES: u64 = if IS_SHUTTLE { 512 } else { 512 << 10 };
/// The look-ahead just after a bulk write. It grows by the size of the small writes that follow.
const AHEAD_OF_BULK_BYTES: u64 = if IS_SHUTTLE { 1536 } else { 64 << 10 };

impl Space {
    pub(crate) fn new(
        fs: Arc<dyn Fs>,
        dir: &Path,
        options: SpaceOptions,
        spares: Vec<u64>,
    ) -> Self {
        let next_spare = spares.iter().max().map_or(1, |number| number + 1);
        let zeros_bytes = options.chunk_bytes.min(MAX_ZEROS_BYTES);
        let zeros = vec![0; usize::try_from(zeros_bytes).expect("a few KiB fit into memory")];
        let state = State { found: spares.into(), next_spare, ..State::default() };
        Self {
            fs,
            dir: dir.to_path_buf(),
            options,
            zeros,
            state: Mutex::new(state),
            changed: Condvar::new(),
        }
    }

    /// Removes spare files from earlier runs that exceed `max_spares`.
    pub(crate) fn drop_surplus(&self) -> io::Result<()> {
        loop {
            let number = {
                let mut state = self.lock();
                if state.found.len() <= self.options.max_spares {
                    return Ok(());
                }
                state.found.pop_back()
            };
            if let Some(number) = number {
                durable_remove(&*self.fs, &spare_path(&self.dir, number))?;
            }
        }
    }

    /// Makes `file` the active segment, whose last frame ends at `head`. The handle must not be shared with the
    /// writer.
    pub(crate) fn set_active(&self, file: Arc<dyn File>, head: u64, ready: u64, end: u64) {
        let mut state = self.lock();
        state.active = Some(Ground { file, head, ready, end });
        state.is_switching = false;
        state.bulk.iter_mut().for_each(|bulk| bulk.end = head);
        drop(state);
        self.changed.notify_all();
    }

    /// Records the writer's position, so that preallocation stays ahead of it.
    pub(crate) fn set_head(&self, head: u64) {
        let mut state = self.lock();
        if let Some(active) = &mut state.active {
            active.head = head;
        }
        state.assert_zeros_are_ahead();
        state.bulk.take_if(|bulk| head > bulk.end + self.options.ahead_bytes);
        if self.is_behind(&state) {
            self.changed.notify_all();
        }
    }

    /// Ends the active segment at `head`, so that the next frame starts a new one.
    pub(crate) fn end_active(&self, head: u64) {
        if let Some(active) = &mut self.lock().active {
            active.head = head;
            active.end = head;
        }
        self.changed.notify_all();
    }

    /// Ensures that the active segment is preallocated up to `end`, doing the work on this thread if necessary.
    /// Returns the offset up to which it is preallocated.
    pub(crate) fn reserve(&self, end: u64) -> Result<u64, SpaceError> {
        let mut state = self.lock();
        loop {
            let Some(active) = &state.active else { return Err(SpaceError::Full) };
            // Do not wait for a running job if there is already enough space: on a full disk it may take seconds to
            // fail.
            if active.ready >= end {
                return Ok(active.ready);
            }
            if state.working {
                state = self.wait_idle(state);
                continue;
            }
            let file = active.file.clone();
            let from = active.ready;
            let len = self.options.chunk_bytes.max(end - from).min(active.end - from);
            self.run(state, &Job::Active(file, from, len))?;
            state = self.lock();
        }
    }

    /// Allocates a range of the active segment for a bulk write. Errors are left to [`Self::reserve`], which then writes
    /// zeros as usual.
    pub(crate) fn allocate_bulk(&self, file: &dyn File, range: Range<u64>) {
        if file.allocate(range.clone()).is_err() {
            return;
        }
        let mut state = self.lock();
        state.bulk = Some(BulkWrite { end: range.end, bytes: range.end - range.start });
        // Zeros that are still being written would overwrite the frames.
        while state.is_filling_active() {
            state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        state.active.iter_mut().for_each(|active| active.ready = active.ready.max(range.end));
    }

    /// Takes the file for the next segment, preallocated to at least `ready` bytes.
    pub(crate) fn take_next(&self, ready: u64) -> Result<Spare, SpaceError> {
        let mut state = self.lock();
        loop {
            if let Some(next) = state.next.take_if(|next| next.ready >= ready) {
                state.is_switching = true;
                return Ok(next);
            }
            if state.working {
                state = self.wait_idle(state);
                continue;
            }
            let job = match &state.next {
                Some(next) => {
                    let len = self.options.chunk_bytes.max(ready - next.ready);
                    Job::Next(next.file.clone(), next.ready, len.min(next.end - next.ready))
                }
                None => Job::Create,
            };
            self.run(state, &job)?;
            state = self.lock();
        }
    }

    /// Returns a file from [`Self::take_next`] that could not be used.
    pub(crate) fn return_next(&self, spare: Spare) {
        let mut state = self.lock();
        state.next = Some(spare);
        state.is_switching = false;
    }

    /// Preallocates one chunk if too little space is ready ahead of the writer. Returns whether it did any work.
    pub(crate) fn step(&self) -> Result<bool, SpaceError> {
        let state = self.wait_idle(self.lock());
        let job = self.job(&state);
        if matches!(job, Job::Nothing) {
            return Ok(false);
        }
        self.run(state, &job)?;
        Ok(true)
    }

    /// Runs one step as the background thread would: a device error is saved for the writer's next turn.
    pub(crate) fn step_aside(&self) {
        if let Err(SpaceError::Failed(error)) = self.step() {
            self.lock().failed = Some(error);
        }
    }

    /// Runs the background preallocation loop until [`Self::close`] is called.
    pub(crate) fn run_background(&self, mut on_failure: impl FnMut()) {
        let mut stalled = false;
        loop {
            let mut state = self.lock();
            while !state.closed && (stalled || state.working || !self.is_behind(&state)) {
                state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
                stalled = false;
            }
            if state.closed {
                return;
            }
            drop(state);
            match self.step() {
                Ok(_) => {}
                // The writer gets the same error if it needs this space. Its progress wakes this thread for a retry.
                Err(SpaceError::Full | SpaceError::Exhausted(_)) => stalled = true,
                Err(SpaceError::Failed(error)) => {
                    self.lock().failed = Some(error);
                    on_failure();
                    return;
                }
            }
        }
    }

    /// Takes the error that stopped background preallocation, if there is one.
    pub(crate) fn take_failure(&self) -> Option<io::Error> {
        self.lock().failed.take()
    }

    pub(crate) fn close(&self) {
        self.lock().closed = true;
        self.changed.notify_all();
    }

    /// Turns the released segment at `path` into a spare. Removes it instead if there are enough spares or it is not
    /// `reusable`. Its first `allocated_bytes` are known to have no holes; the rest is zero-filled before reuse.
    /// A segment ends in a hole if the next frame did not fit, and a copied directory can have holes wherever the original had zeros.
    pub(crate) fn recycle(
        &self,
        path: &Path,
        allocated_bytes: u64,
        reusable: bool,
    ) -> io::Result<()> {
        let number = {
            let mut state = self.lock();
            let kept = state.idle.len() + state.found.len() + usize::from(state.next.is_some());
            if kept >= self.options.max_spares || !reusable || state.is_recycling_off {
                None
            } else {
                state.next_spare += 1;
                Some(state.next_spare - 1)
            }
        };
        let Some(number) = number else { return durable_remove(&*self.fs, path) };
        let file = self.fs.open(path)?;
        let end = file.size()?;
        if end != self.options.segment_bytes || !file.avoid_copy_on_write() {
            return durable_remove(&*self.fs, path);
        }
        let spare = spare_path(&self.dir, number);
        durable_replace(&*self.fs, path, &spare)?;
        let ready = allocated_bytes.min(end);
        self.lock().idle.push_back(Spare { path: spare, file, ready, end, recycled: true });
        Ok(())
    }

    pub(crate) fn set_recycling(&self, is_on: bool) {
        self.lock().is_recycling_off = !is_on;
    }

    /// The preallocated bytes that hold no frame yet.
    pub(crate) fn unused_bytes(&self) -> u64 {
        let state = self.lock();
        let active =
            state.active.as_ref().map_or(0, |it| it.ready.min(it.end).saturating_sub(it.head));
        active + state.next.iter().chain(&state.idle).map(|spare| spare.ready).sum::<u64>()
    }

    /// Returns the number of spare files.
    pub(crate) fn spares(&self) -> usize {
        let state = self.lock();
        state.idle.len() + state.found.len() + usize::from(state.next.is_some())
    }

    fn is_behind(&self, state: &State) -> bool {
        !matches!(self.job(state), Job::Nothing)
    }

    fn job(&self, state: &State) -> Job {
        let Some(active) = &state.active else { return Job::Nothing };
        let SpaceOptions { ahead_bytes: mut ahead, chunk_bytes: mut chunk, .. } = self.options;
        if let Some(bulk) = state.bulk {
            if active.ready < bulk.end {
                return Job::Nothing;
            }
            ahead = ahead.min(AHEAD_OF_BULK_BYTES + active.head.saturating_sub(bulk.end));
            chunk = chunk.min(2 * ahead);
        }
        let head = state.bulk.map_or(active.head, |bulk| bulk.end.max(active.head));
        if active.ready < (head + ahead).min(active.end) {
            let len = chunk.min(active.end - active.ready);
            return Job::Active(active.file.clone(), active.ready, len);
        }
        let expected_bytes = ahead + state.bulk.map_or(0, |bulk| bulk.bytes);
        let missing = (head + expected_bytes).saturating_sub(active.end).min(ahead);
        match &state.next {
            _ if missing == 0 || state.is_switching => Job::Nothing,
            None => Job::Create,
            Some(next) if next.ready < missing.min(next.end) => {
                let len = chunk.min(next.end - next.ready);
                Job::Next(next.file.clone(), next.ready, len)
            }
            Some(_) => Job::Nothing,
        }
    }

    /// Runs a job, releasing the lock during I/O. Only one job runs at a time.
    fn run<'a>(&'a self, mut state: MutexGuard<'a, State>, job: &Job) -> Result<(), SpaceError> {
        assert!(!state.working, "only one job runs at a time");
        state.working = true;
        let mut outcome = Ok(());
        let mut created = None;
        match job {
            Job::Nothing => {}
            Job::Active(file, from, len) | Job::Next(file, from, len) => {
                state.filling = Some((file.clone(), *from));
                if Race::ZerosOverBulkWrite.is_planted() && matches!(job, Job::Next(..)) {
                    state.filling = None;
                }
                state.assert_zeros_are_ahead();
                drop(state);
                outcome = self.fill(&**file, *from, *len);
                state = self.lock();
            }
            Job::Create => {
                if let Some(spare) = state.idle.pop_front() {
                    created = Some(spare);
                } else {
                    let found = state.found.pop_front();
                    let number = found.unwrap_or(state.next_spare);
                    if found.is_none() {
                        state.next_spare += 1;
                    }
                    drop(state);
                    match self.create(number) {
                        Ok(spare) => created = Some(spare),
                        Err(error) => outcome = Err(error),
                    }
                    state = self.lock();
                    // The file may have been partly created, so the next attempt reuses its name.
                    if created.is_none() {
                        state.found.push_front(number);
                    }
                }
            }
        }
        if outcome.is_ok() {
            match job {
                Job::Nothing => {}
                // The writer may have switched to another file in the meantime.
                Job::Active(file, from, len) => {
                    if let Some(active) =
                        state.active.as_mut().filter(|active| Arc::ptr_eq(&active.file, file))
                    {
                        active.ready = from + len;
                    }
                }
                Job::Next(file, from, len) => {
                    if let Some(next) =
                        state.next.as_mut().filter(|next| Arc::ptr_eq(&next.file, file))
                    {
                        next.ready = from + len;
                    }
                }
                Job::Create => state.next = created,
            }
        }
        state.working = false;
        state.filling = None;
        drop(state);
        self.changed.notify_all();
        outcome
    }

    fn fill(&self, file: &dyn File, from: u64, len: u64) -> Result<(), SpaceError> {
        let mut done = 0;
        while done < len {
            let left = usize::try_from(len - done).unwrap_or(usize::MAX);
            let zeros = &self.zeros[..left.min(self.zeros.len())];
            file.write_at(zeros, from + done)?;
            done += zeros.len() as u64;
        }
        // If this fails on a full disk, a retry rewrites the zeros before syncing again.
        file.sync_data().map_err(SpaceError::of_sync)
    }

    fn create(&self, number: u64) -> Result<Spare, SpaceError> {
        let path = spare_path(&self.dir, number);
        let end = self.options.segment_bytes;
        // Truncate any leftover file first. After a failed sync, its length may exist only in memory, marked clean,
        // and no sync would persist it unless it changes.
        let file = self.fs.create(&path)?;
        file.avoid_copy_on_write();
        file.set_len(end)?;
        // Sync now, so that a failure makes the next attempt recreate the file. Later syncs cover only later writes.
        file.sync_data().map_err(SpaceError::of_sync)?;
        self.fs.sync_dir(&self.dir).map_err(SpaceError::of_dir_sync)?;
        Ok(Spare { path, file, ready: 0, end, recycled: false })
    }

    fn wait_idle<'a>(&self, mut state: MutexGuard<'a, State>) -> MutexGuard<'a, State> {
        while state.working {
            state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        state
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests;
