//! A durable queue of hints, stored in its own log.

mod held;
mod pages;
mod replay;
mod state;

use std::{
    io,
    ops::Range,
    path::{Path, PathBuf},
    sync::{Arc, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use quorate_histogram::Histogram;
use quorate_planted::buggify;
use quorate_record::{
    Hint, HintKind, HintPlace, HintSummary, HintsFound, Key, NodeId, Record, Version, decode_hint,
    encode_hint,
};

use self::{
    held::Spot,
    replay::Replayed,
    state::{Removal, Slot, State, supersedes},
};
use crate::{
    capacity::{Capacities, StoreCapacity},
    fs::Fs,
    log::{
        Log, LogOptions, LogStats, SyncPolicy,
        completion::Completion,
        page_cache::{ReadMode, if_cached},
        queue::{LogAddress, LogError},
        read::ReadError,
        recovery::{Damage, OpenError},
        segment::DATA_OFFSET,
    },
    record_size::check_value_size,
    store::random,
    sync::{Mutex, MutexGuard},
};

/// The kind of a frame that adds a hint.
pub(crate) const KIND_ADD: u8 = 1;
/// The kind of a frame that removes a hint.
pub(crate) const KIND_REMOVE: u8 = 2;

/// Options for a [`HintLog`].
#[derive(Clone, Debug)]
pub struct HintLogOptions {
    /// Options for the underlying log.
    pub log: LogOptions,
    /// The compaction threshold, in bytes. Compaction starts when the total size of the obsolete
    /// entries in the log exceeds both this value and the size of the stored hints. It rewrites the
    /// oldest hints so that their segment files can be deleted or reused.
    pub dead_bytes_at_least: u64,
}

impl Default for HintLogOptions {
    fn default() -> Self {
        let log = LogOptions { segment_bytes: 16 << 20, ..LogOptions::default() };
        // Two segments. Hints are delivered in order, so the oldest segment is usually partly dead, and is soon
        // released without any rewriting.
        Self { log, dead_bytes_at_least: 32 << 20 }
    }
}

/// The problems found while opening a hint log.
#[derive(Clone, Debug, Default)]
pub struct HintsRecovered {
    /// The number of bytes truncated from the end of the log. The cause was either an interrupted
    /// write or damage in the last synced batch; recovery cannot tell which.
    pub truncated_bytes: u64,
    /// Regions that were synced but cannot be read. Acknowledged hints in them may be lost.
    pub damages: Vec<Damage>,
    /// The number of intact frames whose content this release does not recognize.
    pub unknown_frames: u64,
}

/// An error from [`HintLog::maintain`].
#[derive(Debug, thiserror::Error)]
pub enum MaintainError {
    /// The log rejects writes, temporarily or permanently.
    #[error("cannot rewrite hints")]
    Log(#[from] LogError),
    /// A file could not be renamed or removed.
    #[error("cannot release a segment of the hint log")]
    Io(#[from] io::Error),
}

/// Statistics of a hint log, for monitoring.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HintLogStats {
    /// The directory of the log.
    pub dir: PathBuf,
    /// The number of stored hints.
    pub hints: u64,
    /// The number of bytes that stored hints occupy in the log.
    pub live_bytes: u64,
    /// The number of bytes occupied by log entries that are no longer needed.
    pub dead_bytes: u64,
    /// The number of segment files.
    pub segments: u64,
    /// The number of bytes queued for writing.
    pub queued_bytes: u64,
    /// The number of hints lost to damaged frames since the log was opened.
    pub damaged: u64,
}

/// Durable storage for hints, which are writes kept for a replica that is down. It keeps the newest hint for each
/// target node and key, in a log with its own directory.
///
/// Each hint uses about 26 bytes of memory. Its content is read from the log on demand.
///
/// All methods can be called from any thread. A hint that was durably added and not removed always survives a crash.
/// A removed hint may reappear after one.
///
/// ```
/// use std::sync::Arc;
/// use quorate_record::{Hint, HintKind, Key, NodeId, Record, Timestamp, Version, Writer};
/// use quorate_storage::{HintLog, HintLogOptions, fault::FaultFs};
///
/// let fs = Arc::new(FaultFs::new()); // `RealFs` for real files
/// let options = HintLogOptions::default();
/// let (hints, _) = HintLog::open(fs.clone(), "/hints".as_ref(), &options, Box::new(|| {}))?;
/// assert_eq!(hints.stats().hints, 0);
///
/// let writer = Writer { node: NodeId::new("n1")?, incarnation: 1 };
/// let version = Version { timestamp: Timestamp::from_wall_ms(5), writer };
/// let hint = Hint {
///     target: NodeId::new("n2")?,
///     key: Key::new("cat")?,
///     record: Record::live(version, "meow"),
///     kind: HintKind::REQUIRED,
///     added_ms: 5,
/// };
/// hints.add(1, &hint)?; // the result arrives as a completion
/// drop(hints);
///
/// let (hints, _) = HintLog::open(fs, "/hints".as_ref(), &options, Box::new(|| {}))?;
/// assert_eq!(hints.next(hint.target, None, 100, 1 << 20)?.hints, [hint.clone()]);
/// hints.remove(hint.target, &hint.key, version); // delivered
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct HintLog {
    shared: Arc<Shared>,
    log: Log,
    options: HintLogOptions,
    capacities: Capacities,
}

struct Shared {
    state: Mutex<State>,
    on_progress: Box<dyn Fn() + Send + Sync>,
}

impl HintLog {
    /// Opens the hint log in `dir`, creating the directory if necessary. `on_progress` is called whenever new
    /// completions are available, from one of the log's threads or from [`Self::turn`].
    ///
    /// # Errors
    /// [`OpenError`]. Torn writes and damage are not errors: they are reported in [`HintsRecovered`].
    pub fn open(
        fs: Arc<dyn Fs>,
        dir: &Path,
        options: &HintLogOptions,
        on_progress: Box<dyn Fn() + Send + Sync>,
    ) -> Result<(HintLog, HintsRecovered), OpenError> {
        let shared = Arc::new(Shared { state: Mutex::new(State::new(random())), on_progress });
        let settler = shared.clone();
        let mut recovered = HintsRecovered::default();
        let mut replayed = Replayed::new(fs.clone(), dir);
        let (log, report) = Log::open(
            fs,
            dir,
            &options.log,
            move |progress| {
                settler.lock().settle(&progress);
                (settler.on_progress)();
            },
            |frame| {
                if !replayed.take_in(frame, &mut shared.lock()) {
                    recovered.unknown_frames += 1;
                }
            },
        )?;
        replayed.finish().map_err(OpenError::io("read", dir))?;
        recovered.truncated_bytes = report.truncated_bytes;
        recovered.damages = report.damages;
        shared.lock().settled_seq = log.stats().last_seq;
        Ok((
            HintLog { shared, log, options: options.clone(), capacities: Capacities::new() },
            recovered,
        ))
    }

    /// Queues a hint for writing. It replaces any hint for the same target and key, unless that one has a newer
    /// record. The result arrives as a [`Completion`] with this `id`.
    ///
    /// This call may read the existing hint from disk.
    ///
    /// # Errors
    /// [`LogError`] if the hint was not accepted. No completion follows.
    pub fn add(&self, id: u64, hint: &Hint) -> Result<(), LogError> {
        check_value_size(&hint.key, &hint.record)?;
        let mut state = self.shared.lock();
        if !state.held.names(hint.target) {
            let cause = io::Error::other(
                "the hint log already has hints for 65,536 nodes, which is the limit",
            );
            return Err(LogError::Exhausted { cause: Arc::new(cause) });
        }
        let slot = state::slot(hint);
        let held =
            self.finish_removal(&mut state, &slot).and_then(|()| self.held(&mut state, &slot));
        let held = held.map_err(|cause| LogError::Exhausted { cause: Arc::new(cause) })?;
        // Submit under the lock, so that the result cannot arrive before the submission is recorded.
        let ticket = self.log.submit_with(KIND_ADD, 0, |buf| {
            // A large value would fill the buffer exactly, and the frame's padding would move it to one of twice the size.
            const MARGIN_BYTES: usize = 16 << 10;
            buf.reserve(hint.record.value.as_ref().map_or(0, |it| it.len()) + MARGIN_BYTES);
            encode_hint(hint, buf);
        })?;
        state.submitted_add(ticket, id, hint.clone(), held);
        Ok(())
    }

    /// Removes the hint for this target and key, unless it is newer than `version`. This includes a hint whose
    /// earlier [`add`](Self::add) has not completed yet.
    ///
    /// This call may read the existing hint from disk. It produces no completion and never fails: if the removal
    /// cannot be written, the hint reappears when the log is reopened.
    pub fn remove(&self, target: NodeId, key: &Key, version: Version) {
        let mut state = self.shared.lock();
        let slot = (target, key.detached());
        let due = state.due_removals.entry(slot.clone()).or_insert(version);
        *due = version.max(*due);
        drop(self.finish_removal(&mut state, &slot)); // on error, the removal stays pending
    }

    /// Submits the pending removal of the hint for a target and key, if there is one.
    fn finish_removal(&self, state: &mut State, slot: &Slot) -> io::Result<()> {
        let Some(&version) = state.due_removals.get(slot) else { return Ok(()) };
        let held = self.held(state, slot)?;
        state.due_removals.remove(slot);
        let removal = Removal { slot: slot.clone(), version };
        if !state.concerns(&removal, held.as_ref()) {
            return Ok(());
        }
        match self.log.submit_with(KIND_REMOVE, 0, |buf| encode_hint(&form_of(&removal), buf)) {
            Ok(ticket) => state.submitted_removal(ticket, removal, held),
            Err(_) => state.remove_unlogged(removal, held),
        }
        Ok(())
    }

    /// Makes the removals so far durable. One that the log has rejected can still be undone by a restart.
    ///
    /// # Errors
    /// [`LogError::NoSpace`] or [`LogError::Poisoned`].
    #[doc(hidden)]
    pub fn sync(&self) -> Result<(), LogError> {
        self.finish_removals();
        self.log.sync()
    }

    /// Retries the removals that are pending because their hints could not be read.
    fn finish_removals(&self) {
        let mut state = self.shared.lock();
        for slot in state.due_removals.keys().cloned().collect::<Vec<_>>() {
            drop(self.finish_removal(&mut state, &slot)); // on error, the removal stays pending
        }
    }

    /// Returns the durably stored hint for the replica `target` and `key`, or `None` if there is no
    /// such hint.
    ///
    /// # Errors
    /// [`ReadError::Io`] if the hint cannot be read at the moment.
    pub fn get(&self, target: NodeId, key: &Key) -> Result<Option<Hint>, ReadError> {
        self.get_with(ReadMode::Blocking, target, key)
    }

    /// Reads like [`get`](Self::get), but returns `None` if that would wait for the disk. See
    /// [`Store::get_cached`](crate::Store::get_cached).
    #[must_use]
    pub fn get_cached(&self, target: NodeId, key: &Key) -> Option<Result<Option<Hint>, ReadError>> {
        if_cached(self.get_with(ReadMode::CachedOnly, target, key))
    }

    fn get_with(
        &self,
        mode: ReadMode,
        target: NodeId,
        key: &Key,
    ) -> Result<Option<Hint>, ReadError> {
        self.read_stable(mode, |state| state.held.candidates(Some(target), key)).map(|hints| {
            let of_key = hints.into_iter().filter(|hint| (hint.target, &hint.key) == (target, key));
            of_key.max_by(|one, other| one.record.cmp(&other.record))
        })
    }

    /// Returns the newest record among the durably stored hints for `key`, whichever replica they
    /// are for. Returns `None` if there is no hint for the key.
    ///
    /// # Errors
    /// [`ReadError::Io`] if a hint cannot be read at the moment.
    pub fn find(&self, key: &Key) -> Result<Option<Record>, ReadError> {
        self.find_with(ReadMode::Blocking, key)
    }

    /// Reads like [`find`](Self::find), but returns `None` if that would wait for the disk. See
    /// [`Store::get_cached`](crate::Store::get_cached).
    #[must_use]
    pub fn find_cached(&self, key: &Key) -> Option<Result<Option<Record>, ReadError>> {
        if_cached(self.find_with(ReadMode::CachedOnly, key))
    }

    fn find_with(&self, mode: ReadMode, key: &Key) -> Result<Option<Record>, ReadError> {
        self.read_stable(mode, |state| state.held.candidates(None, key)).map(|hints| {
            let of_key = hints.into_iter().filter(|hint| hint.key == *key);
            of_key.map(|hint| hint.record).reduce(|one, other| {
                one.merge_siblings(&other).filter(Record::is_within_limit).unwrap_or(one.max(other))
            })
        })
    }

    /// Returns the next batch of durable hints for a target, in log order. The batch starts after
    /// the position `after`, or at the start of the log if that is `None`, and wraps around at the
    /// end.
    ///
    /// The batch is limited to `max_hints` hints and `max_bytes`, but the first hint may exceed the byte limit.
    ///
    /// # Errors
    /// [`ReadError::Io`] if a hint cannot be read at the moment.
    pub fn next(
        &self,
        target: NodeId,
        after: Option<HintPlace>,
        max_hints: usize,
        max_bytes: u64,
    ) -> Result<HintsFound, ReadError> {
        let found =
            self.found(|state| state.held.next(target, after.map(place), max_hints, max_bytes))?;
        Ok(self.with_lost(found))
    }

    /// Returns a batch of best-effort hints (hints that no write quorum depends on) that were added
    /// no later than `added_until_ms` (milliseconds since the Unix epoch), in log order, starting
    /// after the position `after`, or at the start of the log if that is `None`.
    ///
    /// The batch is limited to `max_hints` hints and [`StoreCapacity::HintReadBytes`], but the first hint may exceed
    /// the byte limit.
    ///
    /// # Errors
    /// [`ReadError::Io`] if a hint cannot be read at the moment.
    pub fn best_effort(
        &self,
        after: Option<HintPlace>,
        added_until_ms: u64,
        max_hints: usize,
    ) -> Result<HintsFound, ReadError> {
        let mut more = false;
        let mut found = self.found(|state| {
            let after = after.map(place);
            let bytes = self.max_bytes(StoreCapacity::HintReadBytes);
            let spots;
            (spots, more) = state.held.best_effort(after, added_until_ms, max_hints, bytes);
            if more && spots.len() < max_hints {
                self.capacities.note_full(StoreCapacity::HintReadBytes);
            }
            spots
        })?;
        found.last = found.last.filter(|_| more);
        found.hints.retain(|hint| hint.added_ms <= added_until_ms);
        Ok(self.with_lost(found))
    }

    /// Returns a batch of durable hints for all targets, in log order, starting after the position
    /// `after`, or at the start of the log if that is `None`.
    ///
    /// The batch is limited to `max_hints` hints and [`StoreCapacity::HintReadBytes`], but the first hint may exceed
    /// the byte limit.
    ///
    /// # Errors
    /// [`ReadError::Io`] if a hint cannot be read at the moment.
    pub fn page(
        &self,
        after: Option<HintPlace>,
        max_hints: usize,
    ) -> Result<HintsFound, ReadError> {
        let max_bytes = self.max_bytes(StoreCapacity::HintReadBytes);
        self.found(|state| state.held.all(after.map(place), max_hints, max_bytes))
    }

    /// Returns the hint log's size limits, which can be changed while it is open.
    #[must_use]
    pub const fn capacities(&self) -> &Capacities {
        &self.capacities
    }

    fn max_bytes(&self, capacity: StoreCapacity) -> u64 {
        self.capacities.get(capacity) as u64
    }

    /// Returns the number, size and age of the stored hints for each target.
    #[must_use]
    pub fn summary(&self) -> HintSummary {
        self.shared.lock().summary()
    }

    /// Returns a lower bound on the versions of the stored hints for each target.
    #[doc(hidden)]
    #[must_use]
    pub fn oldest_versions(&self) -> Vec<(NodeId, quorate_record::Timestamp)> {
        self.shared.lock().oldest_versions()
    }

    /// Appends the results of all writes that have completed since the previous call to the vector
    /// `out`.
    pub fn take_completions(&self, out: &mut Vec<Completion<()>>) {
        out.append(&mut self.shared.lock().ready);
    }

    /// Compacts the log: deletes or recycles segment files that are no longer needed, and rewrites
    /// some of the oldest hints if obsolete entries take up too much space.
    ///
    /// Call this periodically. It does a bounded amount of work on the caller's thread, and returns `true` if it
    /// should be called again once its writes are durable.
    ///
    /// # Errors
    /// [`MaintainError`]. No hint is lost, and the next call retries.
    pub fn maintain(&self) -> Result<bool, MaintainError> {
        self.finish_removals();
        if self.log.stats().segments < 2 {
            return Ok(false);
        }
        let needed_from = self.shared.lock().needed_from();
        // A rewritten hint must be durable before the segment with its old copy is released.
        if self.options.log.sync != SyncPolicy::Always {
            self.log.sync()?;
        }
        self.log.recycle_below(needed_from)?;

        let log = self.log.stats();
        let spots = {
            let state = self.shared.lock();
            let dead_bytes = dead_bytes(&log, &state);
            let most = self.options.dead_bytes_at_least.max(state.held.live_bytes());
            if log.segments < 2 || (dead_bytes <= most && !buggify!(HintsRewritten)) {
                return Ok(false);
            }
            if state.is_moving() {
                return Ok(true);
            }
            let max_bytes = self.max_bytes(StoreCapacity::HintMoveBytes);
            if state.held.live_bytes() > max_bytes {
                self.capacities.note_full(StoreCapacity::HintMoveBytes);
            }
            state.held.oldest(max_bytes)
        };
        // Read without the lock: the oldest segments are rarely in the page cache, so this may be slow.
        let hints = self.read_all(ReadMode::Blocking, &spots).map_err(|error| match error {
            ReadError::Io(error) => error,
            error => io::Error::other(error),
        })?;
        let mut state = self.shared.lock();
        if state.is_moving() {
            return Ok(true);
        }
        for (hint, spot) in hints {
            if !state.stays(&hint, spot.place) {
                continue;
            }
            match self.log.submit_with(KIND_ADD, 0, |buf| encode_hint(&hint, buf)) {
                Ok(ticket) => state.submitted_move(ticket, hint, spot),
                Err(LogError::Busy { .. }) => break,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(true)
    }

    /// Performs the queued writes on the calling thread. Call this regularly if the log has no
    /// background threads.
    ///
    /// `now` is a monotonic time. Returns the time at which to call this method again, or `None` if
    /// no call is needed until more writes are queued. See [`Log::turn`].
    ///
    /// # Panics
    /// If the log has its own threads.
    pub fn turn(&self, now: Duration) -> Option<Duration> {
        self.log.turn(now)
    }

    /// Returns the fatal error that made the log reject all further writes, or `None` if there has
    /// been no such error.
    #[must_use]
    pub fn poisoned(&self) -> Option<LogError> {
        self.log.poisoned()
    }

    /// Returns a histogram of the durations of all syncs of hints since the log was opened.
    #[must_use]
    pub fn sync_times(&self) -> Histogram {
        self.log.sync_times()
    }

    /// Returns current statistics, for monitoring.
    #[must_use]
    pub fn stats(&self) -> HintLogStats {
        let log = self.log.stats();
        let state = self.shared.lock();
        HintLogStats {
            dir: self.log.dir().to_path_buf(),
            hints: state.held.len(),
            live_bytes: state.held.live_bytes(),
            dead_bytes: dead_bytes(&log, &state),
            segments: log.segments,
            queued_bytes: log.queued_bytes,
            damaged: state.damaged,
        }
    }

    /// Returns the hint for a target and key (a slot), considering only completed writes.
    ///
    /// A read error must not be treated as an empty slot. The slot would get a second hint, and the caller, which
    /// counts only one, would consider both delivered after the first.
    fn held(&self, state: &mut State, slot: &Slot) -> io::Result<Option<(Hint, Spot)>> {
        if let Some(known) = state.known(slot) {
            return Ok(known.cloned());
        }
        let (target, key) = slot;
        let mut greatest: Option<(Hint, Spot)> = None;
        for spot in state.held.candidates(Some(*target), key) {
            match self.read(ReadMode::Blocking, spot) {
                Ok(hint) if hint.key != *key => {}
                Ok(hint) => {
                    if greatest.as_ref().is_none_or(|(held, _)| !supersedes(held, &hint)) {
                        greatest = Some((hint, spot));
                    }
                }
                Err(ReadError::Damaged) => state.lose(spot),
                Err(ReadError::Gone) => {}
                Err(ReadError::Io(error)) => return Err(error),
            }
        }
        Ok(greatest)
    }

    fn found(&self, choose: impl FnOnce(&mut State) -> Vec<Spot>) -> Result<HintsFound, ReadError> {
        self.finish_removals();
        let spots = choose(&mut self.shared.lock());
        let last = spots.last().map(|Spot { place: LogAddress { segment, offset }, .. }| {
            HintPlace { segment: *segment, offset: *offset }
        });
        let read = self.read_all(ReadMode::Blocking, &spots)?;
        let state = self.shared.lock();
        let stay = |(hint, spot): (Hint, Spot)| state.stays(&hint, spot.place).then_some(hint);
        let hints = read.into_iter().filter_map(stay).collect();
        Ok(HintsFound { hints, last, lost: Vec::new(), held: state.summary() })
    }

    fn with_lost(&self, found: HintsFound) -> HintsFound {
        HintsFound { lost: std::mem::take(&mut self.shared.lock().lost), ..found }
    }

    /// Reads the hints that `choose` selects, and retries if any of them was moved or removed in the meantime.
    fn read_stable(
        &self,
        mode: ReadMode,
        choose: impl Fn(&State) -> Vec<Spot>,
    ) -> Result<Vec<Hint>, ReadError> {
        loop {
            let spots = choose(&self.shared.lock());
            let read = self.read_all(mode, &spots)?;
            let state = self.shared.lock();
            if spots.iter().all(|spot| state.held.is_live(spot.place)) {
                let stay =
                    |(hint, spot): (Hint, Spot)| state.stays(&hint, spot.place).then_some(hint);
                return Ok(read.into_iter().filter_map(stay).collect());
            }
        }
    }

    /// Reads hints, and removes damaged ones from the index.
    fn read_all(&self, mode: ReadMode, spots: &[Spot]) -> Result<Vec<(Hint, Spot)>, ReadError> {
        let mut hints = Vec::with_capacity(spots.len());
        for &spot in spots {
            match self.read(mode, spot) {
                Ok(hint) => hints.push((hint, spot)),
                Err(ReadError::Damaged) => self.shared.lock().lose(spot),
                Err(ReadError::Gone) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(hints)
    }

    fn read(&self, mode: ReadMode, Spot { place, bytes }: Spot) -> Result<Hint, ReadError> {
        let mut buf = Vec::new();
        let (kind, payload) = self.log.read_with(mode, place, bytes, &mut buf)?;
        hint_in(kind, buf, payload)
    }
}

fn place(HintPlace { segment, offset }: HintPlace) -> LogAddress {
    LogAddress { segment, offset }
}

/// Decodes the hint in a frame that was read from the log.
fn hint_in(kind: u8, frame: Vec<u8>, payload: Range<usize>) -> Result<Hint, ReadError> {
    let hint = decode_hint(&Bytes::from(frame).slice(payload));
    hint.ok().filter(|_| kind == KIND_ADD).ok_or(ReadError::Damaged)
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the bytes occupied by frames that are no longer needed.
fn dead_bytes(log: &LogStats, state: &State) -> u64 {
    log.bytes.saturating_sub(log.segments * DATA_OFFSET + state.held.live_bytes())
}

/// Represents a removal as a hint without a value, which is how it is written to the log.
fn form_of(removal: &Removal) -> Hint {
    let (target, key) = removal.slot.clone();
    Hint {
        target,
        key,
        record: Record::tombstone(removal.version),
        kind: HintKind::BEST_EFFORT,
        added_ms: 0,
    }
}

#[cfg(test)]
mod tests;
