//! The in-memory state of a store, sharded by token: the index of durable records, and the writes in flight.
//!
//! This file is long because it contains every operation that waits for the shard locks, so that the lock order can
//! be checked in one place.

mod added;
mod ahead;
mod expiries;
mod latest;
mod moves;
mod notes;
mod part;
mod prefetch;
mod promises;
mod siblings;

use std::{
    ops::{Bound, Range, RangeInclusive},
    sync::PoisonError,
};

use quorate_planted::planted;
use quorate_record::{Key, Record, Stamp, Timestamp, Version, internal::STRIPPED_EXPIRY_MS};

use self::promises::PromiseKind;
use self::{
    added::Added,
    latest::Latest,
    moves::Moves,
    part::{Cause, Part, Settled, Verdict},
    promises::Promise,
};
pub(crate) use self::{
    notes::Notes,
    promises::{decode_promise, encode_promise},
    siblings::Incoming,
};
use super::{
    Applied, Bounds,
    footprint::{KEY_MEMORY_BYTES, PROMISE_MEMORY_BYTES},
    pins::Pins,
    promises::{PromiseSurvey, UnfulfilledPromise},
    usage::Usage,
};
use crate::{
    capacity::{Capacities, StoreCapacity},
    log::{
        completion::Completion,
        queue::{LogAddress, LogError, Progress, Ticket},
    },
    race::Race,
    store::index::{
        Counts, Entry, Merged, Position, SHARDS, Secret, Shard, TooManyWriters, Writers,
        indexed_expiry, shard_of,
    },
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
};

/// The submission tag of clock ceiling frames. Record frames use their shard number as the tag.
const CEILING_TAG: u64 = SHARDS as u64;
/// The submission tag of notes frames.
const NOTES_TAG: u64 = CEILING_TAG + 1;

/// The source of a record, which determines how the write floor and the promises made to
/// conditional writes apply to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Arrival {
    /// A client's write.
    Write,
    /// An atomic read that writes its result back to a majority.
    WriteBack,
    /// Another replica, through a hint, read repair or anti-entropy.
    Merge,
    /// The merge of all other replicas, which replaces a damaged record.
    Repair,
}

/// The result of [`Shards::apply`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// A completion follows.
    Accepted,
    /// Nothing was done, because the record needs [`Shards::merge_siblings`].
    NeedsMerge,
}

/// Batches with at least this many frames are grouped by shard, so that each shard is locked once.
const GROUPED_FROM: usize = 4 * SHARDS;

/// All in-memory state of a store.
///
/// Locks must be taken in the order of these fields, and only one shard may be locked at a time.
pub(crate) struct Shards {
    pub(crate) secret: Secret,
    pub(crate) writers: Writers,
    account: Mutex<Account>,
    parts: Box<[Mutex<Part>]>,
    /// Whether each shard has ever had an index entry. Scans skip unused shards, which are most of them in a small
    /// store. Shuttle does not see these flags, or most of its thread switches would be spent on empty shards.
    in_use: Box<[std::sync::atomic::AtomicBool]>,
    ceiling: Mutex<Latest<Timestamp>>,
    notes: Mutex<Latest<Notes>>,
    /// The durable purge horizon, readable without a lock.
    horizon: AtomicU64,
    pub(crate) moves: Moves,
    /// The number of promises made to conditional writes, readable without a lock.
    promise_count: AtomicUsize,
    /// The memory of the records and promises that were dropped since the last snapshot. A restart loads them again for a moment.
    pub(crate) reloaded_bytes: AtomicU64,
    pub(crate) capacities: Capacities,
    /// Whether a write below the floor is rejected even if the key has a newer record, as conditional writes require.
    is_floor_first: AtomicBool,
    /// The records that must be merged, and wait for a write of their key to complete.
    waiting: Mutex<Vec<Incoming>>,
    has_waiting: AtomicBool,
    ready: Mutex<Vec<Completion<Applied>>>,
    on_progress: Box<dyn Fn() + Send + Sync>,
}

/// Totals over the part of the log that has been applied to the index.
#[derive(Default)]
pub(crate) struct Account {
    pub(crate) usage: Usage,
    /// All frames up to this sequence number have been applied to the index.
    pub(crate) applied_seq: u64,
    /// The address of that frame, if it was written since the store was opened.
    pub(crate) applied_place: Option<LogAddress>,
    /// The bytes logged since the last snapshot.
    pub(crate) bytes_since_snapshot: u64,
    /// The bytes logged since the store was opened.
    pub(crate) logged_bytes: u64,
    /// The segments of purged and forgotten records. They are pinned under the same lock that reduces their `usage`.
    pub(crate) pins: Pins,
    /// The number of damaged records replaced since the store was opened.
    pub(crate) healed: u64,
    pub(crate) added: Added,
}

impl Shards {
    /// Creates the state from `parts`, the index shards in order. `cache_bytes` is divided evenly among them.
    pub(crate) fn new(
        secret: Secret,
        writers: Writers,
        parts: Vec<Shard>,
        cache_bytes: u64,
        on_progress: Box<dyn Fn() + Send + Sync>,
    ) -> Self {
        let in_use = parts.iter().map(|part| (part.counts().entries > 0).into()).collect();
        Self {
            secret,
            writers,
            account: Mutex::default(),
            in_use,
            parts: parts
                .into_iter()
                .map(|index| Mutex::new(Part::new(index, cache_bytes / SHARDS as u64)))
                .collect(),
            ceiling: Mutex::default(),
            notes: Mutex::default(),
            horizon: AtomicU64::new(0),
            moves: Moves::default(),
            promise_count: AtomicUsize::new(0),
            reloaded_bytes: AtomicU64::new(0),
            capacities: Capacities::new(),
            is_floor_first: AtomicBool::new(false),
            waiting: Mutex::default(),
            has_waiting: AtomicBool::new(false),
            ready: Mutex::default(),
            on_progress,
        }
    }

    /// Creates the index entry for a record that has no log address yet.
    ///
    /// # Errors
    /// [`TooManyWriters`].
    pub(crate) fn entry(
        &self,
        token: u64,
        key: &[u8],
        stamp: &Stamp,
        is_tombstone: bool,
    ) -> Result<Entry, TooManyWriters> {
        let writer = self.writers.intern(&stamp.version.writer)?;
        let position = self.secret.position(token, key);
        Ok(Entry::new(position, stamp.version.timestamp, writer, stamp.content, is_tombstone))
    }

    pub(crate) fn account(&self) -> MutexGuard<'_, Account> {
        lock(&self.account)
    }

    /// Locks shard `number`, which must be less than [`SHARDS`].
    pub(crate) fn part(&self, number: usize) -> MutexGuard<'_, Part> {
        lock(&self.parts[number])
    }

    /// Whether shard `number` may have index entries.
    pub(crate) fn is_in_use(&self, number: usize) -> bool {
        self.in_use[number].load(Ordering::Acquire)
    }

    /// Marks a shard as in use. Call this before inserting into its index, so that later scans do not skip it.
    fn note_use(&self, number: usize) {
        // Check before storing, to keep the cache line shared between cores: the flag is usually already set.
        if !self.is_in_use(number) {
            self.in_use[number].store(true, Ordering::Release);
        }
    }

    /// Returns the index entry of the durable record at a position.
    pub(crate) fn get(&self, position: Position) -> Option<Entry> {
        self.part(shard_of(position.token)).index.get(position).copied()
    }

    /// Copies the cached payload for a position into `buf`, replacing its contents. Returns `None` on a cache miss.
    pub(super) fn recall<'a>(&self, position: Position, buf: &'a mut Vec<u8>) -> Option<&'a [u8]> {
        let mut part = self.part(shard_of(position.token));
        let payload = part.cache.get(position)?;
        buf.clear();
        buf.extend_from_slice(payload);
        Some(buf)
    }

    /// Caches the payload that was read for `entry`, if it fits and the index still has that entry.
    pub(super) fn keep(&self, entry: &Entry, payload: &[u8]) {
        let mut part = self.part(shard_of(entry.token()));
        if part.cache.takes(payload.len()) && part.index.get(entry.position()) == Some(entry) {
            part.cache.insert(entry.position(), payload);
        }
    }

    /// Replaces the contents of `batch` with up to `most` entries of a shard, starting after `after`.
    pub(crate) fn copy_entries(
        &self,
        shard: usize,
        after: Option<Position>,
        most: usize,
        batch: &mut Vec<Entry>,
    ) {
        batch.clear();
        if !self.is_in_use(shard) {
            return;
        }
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let part = self.part(shard);
        // If `after` belongs to an earlier shard, this starts at the first entry.
        batch.extend(part.index.range((from, Bound::Unbounded)).take(most));
    }

    /// Returns the totals over all shards.
    pub(crate) fn counts(&self) -> Counts {
        let mut sum = Counts::default();
        for number in (0..SHARDS).filter(|number| self.is_in_use(*number)) {
            let Counts { entries, tombstones, damaged, live_bytes } =
                self.part(number).index.counts();
            sum.entries += entries;
            sum.tombstones += tombstones;
            sum.damaged += damaged;
            sum.live_bytes += live_bytes;
        }
        sum
    }

    /// Compares a record with the key's durable record and its writes in flight. If it is the newest and is within
    /// `bounds`, calls `submit` with a tag to write it.
    ///
    /// # Errors
    /// Any error from `submit`.
    pub(crate) fn apply(
        &self,
        id: u64,
        (key, record, entry): (&Key, &Record, Entry),
        bounds: Bounds,
        arrival: Arrival,
        submit: impl FnOnce(u64) -> Result<Ticket, LogError>,
    ) -> Result<Outcome, LogError> {
        let number = shard_of(entry.token());
        let mut part = self.part(number);
        let verdict = part.judge(&entry, &self.writers);
        let needs_merge = match verdict {
            Verdict::Answer(answer) | Verdict::Wait(_, answer) => {
                let may_keep =
                    |by: Version| by.is_dot() || (by.is_of_round() && record.is_sibling_set());
                matches!(answer, Applied::Superseded(by) if may_keep(by))
            }
            Verdict::Write { .. } => {
                record.is_sibling_set()
                    || (record.rewritten_write().is_some()
                        && part.has_sibling_set(entry.position(), &self.writers))
            }
        };
        if needs_merge {
            return Ok(Outcome::NeedsMerge);
        }
        if let Some(refusal) = self.refusal(&mut part, &entry, &verdict, bounds, arrival) {
            drop(part);
            self.ready().push(Completion { id, outcome: refusal });
            (self.on_progress)();
            return Ok(Outcome::Accepted);
        }
        let answer = match verdict {
            Verdict::Answer(answer) => Some(answer),
            Verdict::Wait(write, answer) => {
                part.wait(write, id, answer);
                return Ok(Outcome::Accepted);
            }
            Verdict::Write { is_absent } => {
                bounds.for_arrival(arrival).rejection(entry.timestamp(), is_absent)
            }
        };
        if let Some(answer) = answer {
            drop(part);
            self.complete(id, answer);
        } else {
            // Submit under the lock, so that the result cannot arrive before the write is recorded.
            submit(number as u64)?;
            let expiry_ms = indexed_expiry(record.expiry_ms(), record.is_unfinished());
            part.record_submitted(Cause::Applied(id), key.as_bytes(), entry, expiry_ms);
        }
        Ok(Outcome::Accepted)
    }

    /// Checks a record against its key's conditional-write promise and the write floor, regardless
    /// of what is stored, and returns the result if either rejects it.
    ///
    /// Without this check, the record could be reported as superseded by a newer one. That counts
    /// as an acknowledgment, although a conditional write may have ignored the record.
    fn refusal(
        &self,
        part: &mut Part,
        entry: &Entry,
        verdict: &Verdict,
        bounds: Bounds,
        arrival: Arrival,
    ) -> Option<Result<Applied, LogError>> {
        if !self.is_floor_first.load(Ordering::Relaxed) {
            return None;
        }
        // This applies even if the record is already stored: it may have passed another owner's floor in an earlier
        // epoch, and arrived through anti-entropy.
        let is_late = matches!(arrival, Arrival::Write) && entry.timestamp() < bounds.floor;
        planted!(HeldBelowFloorStored, {
            if let Verdict::Answer(Applied::Stored) | Verdict::Wait(_, Applied::Stored) = verdict {
                return None;
            }
        });
        let greater = match verdict {
            Verdict::Answer(Applied::Stored) | Verdict::Wait(_, Applied::Stored) if !is_late => {
                return None;
            }
            Verdict::Answer(_) | Verdict::Wait(..) => true,
            Verdict::Write { .. } => false,
        };
        let held =
            |part: &Part| part.greatest(entry.position()).map_or(Timestamp::ZERO, Entry::timestamp);
        let mut promised = part.promises.forbids(entry, &self.writers);
        planted!(PromiseIgnoredByMerges, promised.take_if(|_| matches!(arrival, Arrival::Merge)));
        planted!(PromiseIgnoredByWrites, promised.take_if(|_| !matches!(arrival, Arrival::Merge)));
        planted!(SupersededBelowPromise, promised.take_if(|_| greater));
        planted!(SupersededBelowFloor, {
            if promised.is_none() && matches!(arrival, Arrival::WriteBack) {
                return None;
            }
        });
        match (promised, arrival) {
            (Some(_), Arrival::Merge | Arrival::Repair) if greater => None,
            (Some(_), Arrival::Merge | Arrival::Repair) => {
                part.promises.get_in_the_way(entry.position());
                Some(Err(LogError::Busy { queued_bytes: 0 }))
            }
            (Some(promise), _) => {
                Some(Ok(Applied::Below(promise.max(held(part)).max(bounds.floor))))
            }
            // The retried write gets a version above this timestamp, and is acknowledged even by replicas that have a
            // newer record.
            (None, _) if is_late => {
                planted!(BelowNamesFloorAlone, return Some(Ok(Applied::Below(bounds.floor))));
                Some(Ok(Applied::Below(bounds.floor.max(held(part)))))
            }
            (None, Arrival::WriteBack) if greater && entry.timestamp() < bounds.floor => {
                Some(Ok(Applied::Below(held(part))))
            }
            _ => None,
        }
    }

    /// Promises to reject records of a key that are older than `entry`. Completes with [`Applied::Below`] if a record
    /// or promise is at least as new, or `floor` is newer.
    ///
    /// # Errors
    /// Any error from `submit`, or [`LogError::Busy`] if there are too many promises.
    pub(crate) fn promise(
        &self,
        id: u64,
        entry: Entry,
        key: &Key,
        floor: Timestamp,
        submit: impl FnOnce(u64) -> Result<Ticket, LogError>,
    ) -> Result<(), LogError> {
        let part = self.part(shard_of(entry.token()));
        let position = entry.position();
        let promised = part.promises.get(position).map(|promise| promise.entry);
        let against = part.greatest(position).copied().into_iter().chain(promised);
        let against = against.filter(|known| !known.is_older(&entry, &self.writers));
        let floor = Some(floor).filter(|floor| entry.timestamp() < *floor);
        if let Some(least) = against.map(|known| known.timestamp()).chain(floor).max() {
            drop(part);
            self.complete(id, Applied::Below(least));
            return Ok(());
        }
        if promised.is_none()
            && self.capacities.is_full(StoreCapacity::Promises, self.promise_count())
        {
            return Err(LogError::Busy { queued_bytes: 0 });
        }
        let promise = Promise::new(entry, key.detached(), PromiseKind::Ordinary);
        self.submit_promise(part, id, promise, submit)
    }

    fn submit_promise(
        &self,
        mut part: MutexGuard<'_, Part>,
        id: u64,
        promise: Promise,
        submit: impl FnOnce(u64) -> Result<Ticket, LogError>,
    ) -> Result<(), LogError> {
        let entry = promise.entry;
        submit(shard_of(entry.token()) as u64)?;
        self.take_in_promise(&mut part, promise);
        part.submitted(entry, Cause::Promised(id));
        Ok(())
    }

    /// Stores another replica's conditional-write promise, unless the key already has one that is
    /// at least as new. The limit on promises does not apply.
    ///
    /// # Errors
    /// Any error from `submit`.
    pub(crate) fn adopt_promise(
        &self,
        id: u64,
        entry: Entry,
        key: &Key,
        submit: impl FnOnce(u64) -> Result<Ticket, LogError>,
    ) -> Result<(), LogError> {
        let mut part = self.part(shard_of(entry.token()));
        let known = part.promises.get(entry.position()).map(|promise| promise.entry);
        if let Some(known) = known.filter(|known| !known.is_older(&entry, &self.writers)) {
            // The newer promise now stands in for this one, so it must not be released.
            part.promises.set_kind(entry.position(), PromiseKind::Ordinary);
            drop(part);
            self.complete(id, Applied::Below(known.timestamp()));
            return Ok(());
        }
        let promise = Promise::new(entry, key.detached(), PromiseKind::Ordinary);
        self.submit_promise(part, id, promise, submit)
    }

    fn take_in_promise(&self, part: &mut Part, promise: Promise) {
        let before = part.promises.len();
        part.promises.take_in(promise, &self.writers);
        self.promise_count.fetch_add(part.promises.len() - before, Ordering::Relaxed);
    }

    /// Returns the number of promises made to conditional writes.
    pub(crate) fn promise_count(&self) -> usize {
        self.promise_count.load(Ordering::Relaxed)
    }

    /// Makes all later writes check their record against conditional-write promises and the write
    /// floor before comparing it with the stored record.
    pub(crate) fn put_floors_first(&self) {
        self.is_floor_first.store(true, Ordering::Relaxed);
    }

    /// Locks and yields each of these shards that holds promises made to conditional writes.
    fn promising(&self, shards: Range<usize>) -> impl Iterator<Item = MutexGuard<'_, Part>> {
        let shards = if self.promise_count() == 0 { 0..0 } else { shards };
        shards.map(|number| self.part(number)).filter(|part| part.promises.len() > 0)
    }

    /// The shards from `first` on that together hold about `count` promises.
    pub(crate) fn with_promises(&self, first: usize, count: usize) -> Range<usize> {
        if self.promise_count() <= count {
            return first..SHARDS;
        }
        let mut total = 0;
        let last = (first..SHARDS).find(|number| {
            total += self.part(*number).promises.len();
            total >= count
        });
        first..last.map_or(SHARDS, |last| last + 1)
    }

    /// Returns all durable conditional-write promises with their log addresses.
    pub(crate) fn durable_promises(&self) -> Vec<(Key, Version, LogAddress)> {
        let mut promises = Vec::new();
        for part in self.promising(0..SHARDS) {
            promises.extend(part.promises.iter().filter_map(|promise| {
                let (entry, place) = promise.durable?;
                Some((promise.key.clone(), entry.version(&self.writers), place))
            }));
        }
        promises
    }

    /// Returns the key and version of each conditional-write promise that has blocked a record from
    /// another replica since the previous call.
    pub(crate) fn take_in_the_way(&self, shards: Range<usize>) -> Vec<(Key, Version)> {
        let mut found = Vec::new();
        for mut part in self.promising(shards) {
            for promise in part.promises.iter_mut() {
                if std::mem::take(&mut promise.is_in_the_way) {
                    found.push((promise.key.clone(), promise.entry.version(&self.writers)));
                }
            }
        }
        found
    }

    /// Returns the token, key and version of each durable conditional-write promise in one shard.
    pub(crate) fn durable_promises_in(&self, number: usize) -> Vec<(u64, Key, Version)> {
        let part = self.part(number);
        let durable = part.promises.iter().filter_map(|it| Some((it.durable?.0, &it.key)));
        durable
            .map(|(entry, key)| (entry.token(), key.clone(), entry.version(&self.writers)))
            .collect()
    }

    /// Divides the conditional-write promises into fulfilled ones, whose key has a record with at
    /// least the promised version, and open ones.
    pub(crate) fn survey_promises(&self, shards: Range<usize>) -> PromiseSurvey {
        let mut survey = PromiseSurvey::default();
        for part in self.promising(shards) {
            for promise in part.promises.iter() {
                let held = part.index.get(promise.entry.position());
                if promise.is_fulfilled_by(held, &self.writers) {
                    survey.fulfilled.push(promise.entry.timestamp());
                } else {
                    survey.open.push(UnfulfilledPromise {
                        key: promise.key.clone(),
                        version: promise.entry.version(&self.writers),
                        held_bytes: held.map_or(0, Entry::bytes),
                    });
                }
            }
        }
        survey
    }

    /// Drops the fulfilled conditional-write promises older than `floor`, and all promises older
    /// than the purge horizon.
    pub(crate) fn forget_promises(&self, shards: Range<usize>, floor: Timestamp) {
        let horizon = self.horizon();
        self.remove_promises(shards, |promise, index| {
            let Promise { entry, .. } = promise;
            let mut is_below_floor = entry.timestamp() < floor;
            planted!(PromiseEndsEarly, is_below_floor = true);
            entry.timestamp() < horizon
                || is_below_floor
                    && promise.is_fulfilled_by(index.get(entry.position()), &self.writers)
        });
    }

    /// Removes the conditional-write promises that `is_needless` selects. It also receives the
    /// index shard of the promise's key.
    pub(crate) fn remove_promises(
        &self,
        shards: Range<usize>,
        is_needless: impl Fn(&Promise, &Shard) -> bool,
    ) {
        for mut part in self.promising(shards) {
            let Part { promises, index, .. } = &mut *part;
            let before = promises.len();
            promises.retain(|promise| !is_needless(promise, index));
            let removed = before - promises.len();
            self.promise_count.fetch_sub(removed, Ordering::Relaxed);
            self.reloaded_bytes.fetch_add(removed as u64 * PROMISE_MEMORY_BYTES, Ordering::Relaxed);
        }
    }

    /// Restores a conditional-write promise that recovery found.
    pub(crate) fn recover_promise(&self, entry: Entry, key: Key, place: LogAddress) {
        planted!(PromiseForgotten, return);
        let promise = Promise {
            durable: Some((entry, place)),
            ..Promise::new(entry, key, PromiseKind::Ordinary)
        };
        self.take_in_promise(&mut self.part(shard_of(entry.token())), promise);
    }

    /// Rewrites the conditional-write promises whose frames are in `segment`, and returns whether
    /// there were any.
    ///
    /// # Errors
    /// Any error from `submit`.
    pub(crate) fn move_promises(
        &self,
        segment: u64,
        submit: impl Fn(&Key, &Version, u64) -> Result<u64, LogError>,
    ) -> Result<bool, LogError> {
        let mut are_any = false;
        for mut part in self.promising(0..SHARDS) {
            let there = part.promises.iter().filter_map(|promise| {
                let (entry, place) = promise.durable?;
                (place.segment == segment).then(|| (entry, promise.key.clone()))
            });
            for (entry, key) in there.collect::<Vec<_>>() {
                let tag = shard_of(entry.token()) as u64;
                self.moves.submitted(submit(&key, &entry.version(&self.writers), tag)?);
                part.submitted(entry, Cause::PromiseMoved);
                are_any = true;
            }
        }
        Ok(are_any)
    }

    /// Rewrites a record for compaction if the index still points to `place` and no newer record is in flight, and
    /// returns whether it did. The entry's address is updated once the copy is durable.
    /// `stripped_bytes` is the size of the copy if it is stripped.
    ///
    /// # Errors
    /// Any error from `submit`.
    pub(crate) fn move_record(
        &self,
        position: Position,
        place: LogAddress,
        stripped_bytes: Option<u64>,
        submit: impl FnOnce(u64) -> Result<Ticket, LogError>,
    ) -> Result<bool, LogError> {
        let number = shard_of(position.token);
        let mut part = self.part(number);
        let named = part.index.get(position).copied();
        let Some(entry) = named.filter(|entry| entry.place() == place && !entry.is_damaged())
        else {
            return Ok(false);
        };
        planted!(TombstonesNotMoved, {
            if entry.is_tombstone() {
                return Ok(false);
            }
        });
        // A copy must never follow a newer record of its key in the log. Replay could start between the two, and if
        // the newer one was a tombstone that has been purged, nothing would hide the copy.
        let mut is_superseded = part.is_writing(position);
        planted!(MovedThoughOverwritten, is_superseded &= entry.is_sibling_set(&self.writers));
        if is_superseded && !Race::CopyAfterNewerWrite.is_planted() {
            return Ok(false);
        }
        submit(number as u64)?;
        self.moves.submitted(stripped_bytes.unwrap_or(entry.bytes()));
        part.move_submitted(entry, place, stripped_bytes.map(|_| STRIPPED_EXPIRY_MS));
        Ok(true)
    }

    /// Writes a clock ceiling, unless the durable one is at least as high.
    ///
    /// # Errors
    /// Any error from `submit`.
    pub(crate) fn raise_ceiling(
        &self,
        id: u64,
        to: Timestamp,
        submit: impl FnOnce(u64) -> Result<Ticket, LogError>,
    ) -> Result<(), LogError> {
        let mut ceiling = lock(&self.ceiling);
        if ceiling.durable.is_some_and(|(durable, _)| to <= durable) {
            drop(ceiling);
            self.complete(id, Applied::Stored);
            return Ok(());
        }
        submit(CEILING_TAG)?;
        ceiling.in_flight.push_back((to, Cause::Applied(id)));
        Ok(())
    }

    /// Writes the caller's opaque metadata (`Notes`) with the next revision number, and with a
    /// purge horizon no lower than the previous one.
    ///
    /// # Errors
    /// Any error from `submit`.
    pub(crate) fn keep_notes(
        &self,
        id: u64,
        horizon: Timestamp,
        text: &[u8],
        submit: impl FnOnce(&Notes, u64) -> Result<Ticket, LogError>,
    ) -> Result<(), LogError> {
        let mut notes = lock(&self.notes);
        let last = notes.in_flight.iter().map(|(notes, _)| notes);
        let last = last.chain(notes.durable.iter().map(|(notes, _)| notes)).max();
        let (revision, least) =
            last.map_or((1, Timestamp::ZERO), |last| (last.revision + 1, last.horizon));
        let next = Notes { revision, horizon: horizon.max(least), text: text.into() };
        submit(&next, NOTES_TAG)?;
        notes.in_flight.push_back((next, Cause::Applied(id)));
        Ok(())
    }

    /// Rewrites the clock ceiling and the caller's metadata (`Notes`) if their frames are in
    /// `segment`, and returns whether either was.
    ///
    /// # Errors
    /// Any error from the two callbacks.
    pub(crate) fn move_latest(
        &self,
        segment: u64,
        submit_ceiling: impl FnOnce(Timestamp, u64) -> Result<Ticket, LogError>,
        submit_notes: impl FnOnce(&Notes, u64) -> Result<Ticket, LogError>,
    ) -> Result<bool, LogError> {
        let ceiling = lock(&self.ceiling).submit_again(segment, &self.moves, |ceiling| {
            Ok((submit_ceiling(*ceiling, CEILING_TAG)?, size_of_val(ceiling)))
        })?;
        let notes = lock(&self.notes).submit_again(segment, &self.moves, |notes| {
            Ok((submit_notes(notes, NOTES_TAG)?, notes.encoded_len()))
        })?;
        Ok(ceiling || notes)
    }

    /// Returns the highest durable clock ceiling and its log address.
    pub(crate) fn durable_ceiling(&self) -> Option<(Timestamp, LogAddress)> {
        lock(&self.ceiling).durable
    }

    /// Returns the latest durable revision of the caller's metadata (`Notes`) and its log address.
    pub(crate) fn durable_notes(&self) -> Option<(Notes, LogAddress)> {
        lock(&self.notes).durable.clone()
    }

    /// The durable purge horizon.
    pub(crate) fn horizon(&self) -> Timestamp {
        Timestamp::from_bits(self.horizon.load(Ordering::Acquire))
    }

    /// Purges up to `limit` records of one shard that are older than `horizon`: tombstones, and
    /// values that have expired by `at_ms`. Returns their number. Their segments are added to [`Account::pins`],
    /// because they must be kept until the next snapshot.
    pub(crate) fn purge(
        &self,
        number: usize,
        limit: usize,
        mut horizon: Timestamp,
        mut at_ms: u64,
    ) -> usize {
        let has_some = |part: &Part| part.index.counts().tombstones + part.index.expiring() > 0;
        if !self.is_in_use(number) || !has_some(&self.part(number)) {
            return 0;
        }
        let mut account = self.account();
        let mut part = self.part(number);
        let mut purged = part.index.purge(horizon, limit, &self.writers);
        planted!(DroppedAtExpiry, {
            horizon = self.durable_ceiling().map_or(horizon, |(ceiling, _)| ceiling);
            at_ms = u64::MAX;
        });
        let expired = part
            .index
            .expired(at_ms.min(horizon.wall_ms()))
            .filter(|(entry, _)| entry.timestamp() < horizon);
        let expired: Vec<Position> =
            expired.map(|(entry, _)| entry.position()).take(limit - purged.len()).collect();
        for position in expired {
            purged.extend(part.index.remove(position, &self.writers));
        }
        self.reloaded_bytes.fetch_add(purged.len() as u64 * KEY_MEMORY_BYTES, Ordering::Relaxed);
        for tombstone in &purged {
            part.cache.remove(tombstone.position());
            account.usage.remove(tombstone);
            account.pins.pin(tombstone.place().segment);
        }
        purged.len()
    }

    /// Removes up to `limit` records in a token range from one shard, and returns their number. As with purged
    /// tombstones, their segments must be kept until the next snapshot.
    pub(crate) fn forget(
        &self,
        number: usize,
        tokens: &RangeInclusive<u64>,
        limit: usize,
    ) -> usize {
        if !self.is_in_use(number) {
            return 0;
        }
        let mut account = self.account();
        let mut part = self.part(number);
        let positions = part.index.positions_of(tokens, limit);
        for &position in &positions {
            part.cache.remove(position);
            if let Some(entry) = part.index.remove(position, &self.writers) {
                account.usage.remove(&entry);
                account.pins.pin(entry.place().segment);
            }
        }
        positions.len()
    }

    /// Merges replayed records, with their expiry times, into shard `number`, and leaves `entries` empty.
    pub(crate) fn recover(&self, number: usize, entries: &mut Vec<(Entry, Option<u64>)>) {
        // Sort first, because adjacent positions share cache lines.
        entries.sort_unstable_by_key(|(entry, _)| entry.position());
        self.note_use(number);
        let mut part = self.part(number);
        for (entry, expiry_ms) in entries.drain(..) {
            let is_lost = matches!(part.take_in(entry, &self.writers), Merged::Lost(_));
            // A snapshot can have a later copy of the record, without its expiry.
            if let Some(at_ms) =
                expiry_ms.filter(|_| !is_lost || part.index.expiry_of(entry.position()).is_none())
            {
                part.index.set_expiry(&entry, at_ms);
            }
        }
    }

    /// Restores a clock ceiling that recovery found, unless a higher one is known.
    pub(crate) fn recover_ceiling(&self, to: Timestamp, place: LogAddress) {
        lock(&self.ceiling).merge(to, place);
    }

    /// Restores the caller's metadata (`Notes`) that recovery found, unless a later revision is
    /// known.
    pub(crate) fn recover_notes(&self, notes: Notes, place: LogAddress) {
        self.horizon.fetch_max(notes.horizon.bits(), Ordering::AcqRel);
        lock(&self.notes).merge(notes, place);
    }

    /// Counts the live bytes of each segment. Call this after all records have been recovered.
    pub(crate) fn count_usage(&self) {
        let mut account = self.account();
        account.usage = Usage::default();
        for number in (0..SHARDS).filter(|number| self.is_in_use(*number)) {
            self.part(number).index.range(..).for_each(|entry| account.usage.add(entry));
        }
    }

    /// Marks the record at `place` as damaged, unless the index now points to another address.
    pub(crate) fn mark_damaged(&self, position: Position, place: LogAddress) {
        let mut account = self.account();
        let mut part = self.part(shard_of(position.token));
        if let Some(old) = part.index.mark_damaged(position, place, &self.writers) {
            part.cache.remove(position);
            account.usage.remove(&old);
            account.usage.add(&old.damaged());
        }
    }

    /// Applies completed log writes to the index, and queues their completions. `scratch` is reused between calls.
    pub(crate) fn settle(&self, progress: &Progress<'_>, scratch: &mut Scratch) {
        let Scratch { done, by_part } = scratch;
        by_part.resize_with(SHARDS, Vec::new);
        let mut account = self.account();
        let frames = progress.frames;
        let error = progress.outcome.as_ref().err();
        let is_large = frames.len() >= GROUPED_FROM;
        for (at, written) in frames.iter().enumerate() {
            if !is_large && at.is_multiple_of(prefetch::AT_ONCE) {
                let next = frames[at..].iter().take(prefetch::AT_ONCE);
                let tags = next.filter_map(|frame| usize::try_from(frame.tag).ok());
                self.prefetch_writes(tags.filter(|tag| *tag < SHARDS));
            }
            match usize::try_from(written.tag) {
                Ok(number) if number < SHARDS && is_large => by_part[number].push(at),
                Ok(number) if number < SHARDS => {
                    self.note_use(number);
                    let settled = Settled { written, error, done };
                    self.part(number).settle(settled, &self.writers, &mut account, &self.moves);
                }
                _ if written.tag == CEILING_TAG => {
                    lock(&self.ceiling).settle(Settled { written, error, done }, &self.moves);
                }
                _ => {
                    let mut notes = lock(&self.notes);
                    notes.settle(Settled { written, error, done }, &self.moves);
                    if let Some((Notes { horizon, .. }, _)) = &notes.durable {
                        self.horizon.fetch_max(horizon.bits(), Ordering::AcqRel);
                    }
                }
            }
        }
        let grouped = if is_large { &mut by_part[..] } else { &mut [] };
        for (number, ats) in grouped.iter_mut().enumerate().filter(|(_, ats)| !ats.is_empty()) {
            self.note_use(number);
            let mut part = self.part(number);
            part.touch(ats.len());
            for at in ats.drain(..) {
                let settled = Settled { written: &frames[at], error, done };
                part.settle(settled, &self.writers, &mut account, &self.moves);
            }
        }
        if let Ok(last_seq) = progress.outcome {
            debug_assert_eq!(
                account.applied_seq + frames.len() as u64,
                last_seq,
                "frames are applied in order"
            );
            account.applied_seq = last_seq;
            account.applied_place = frames.last().map(|frame| frame.place);
            let bytes: u64 = progress.frames.iter().map(|frame| u64::from(frame.bytes)).sum();
            account.bytes_since_snapshot += bytes;
            account.logged_bytes += bytes;
        }
        drop(account);
        if !done.is_empty() {
            self.ready().append(done);
            (self.on_progress)();
        }
    }

    /// Appends all pending completions to `out`.
    pub(crate) fn take_completions(&self, out: &mut Vec<Completion<Applied>>) {
        out.append(&mut self.ready());
    }

    fn complete(&self, id: u64, answer: Applied) {
        self.ready().push(Completion { id, outcome: Ok(answer) });
        (self.on_progress)();
    }

    fn ready(&self) -> MutexGuard<'_, Vec<Completion<Applied>>> {
        lock(&self.ready)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Buffers that are reused between calls to [`Shards::settle`].
#[derive(Default)]
pub(crate) struct Scratch {
    done: Vec<Completion<Applied>>,
    by_part: Vec<Vec<usize>>,
}
