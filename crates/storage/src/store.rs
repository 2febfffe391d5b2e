//! The record store: records are kept in a log, and an in-memory index maps each key to its record's address.
//!
//! This file is long because it contains the documented public interface. The submodules implement it.

mod backup;
mod cache;
mod changes;
mod compaction;
pub(crate) mod footprint;
pub(crate) mod index;
mod list;
mod maintenance;
mod name_table;
mod names;
mod open;
mod options;
mod partial;
mod pins;
pub(crate) mod promises;
mod read;
pub(crate) mod reclaim;
mod reports;
mod shards;
pub(crate) mod snapshot;
mod snapshots;
mod usage;

use std::{
    io,
    ops::RangeInclusive,
    path::{Path, PathBuf},
    sync::{Arc, PoisonError},
    time::Duration,
};

use quorate_histogram::Histogram;
use quorate_planted::{buggify, planted};
use quorate_record::{Digest, Key, Record, Sketch, Stamp, Timestamp, Version, encode_record};

pub(crate) use self::shards::{Notes, decode_promise};
use self::{
    compaction::{Compaction, Threshold},
    maintenance::Maintenance,
    shards::{Arrival, Incoming, Outcome, Shards, encode_promise},
    snapshots::Snapshots,
};
use crate::{
    capacity::{Capacities, StoreCapacity},
    fs::Fs,
    log::{
        Drive, Log, OwnTurn,
        completion::Completion,
        page_cache::{ReadMode, if_cached},
        queue::{LogError, Ticket},
        read::ReadError,
        recovery::OpenError,
    },
    race::Race,
    record_size::check_value_size,
    store::index::{ENTRY_BYTES, Entry, Position, SHARDS, Shard, TooManyWriters, shard_of},
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

pub use self::{
    backup::{Attachments, BackupError, BackupInfo, Restored, VerifiedBackup, restore},
    changes::{LogMark, StoredChanges},
    compaction::{CompactError, Step},
    list::StoredKey,
    options::StoreOptions,
    partial::remove_unfinished_backups,
    promises::{DEFAULT_MAX_PROMISES, PromiseSurvey, UnfulfilledPromise},
    read::{Scanned, ScrubPosition, Scrubbed},
    reports::{Applied, ExpiredValues, Recovered, SnapshotError, StoreStats},
    snapshot::SnapshotInfo,
};
pub(crate) use self::{open::random, partial::PartialCopy};

/// The kind of a frame that holds a record.
pub(crate) const KIND_RECORD: u8 = 1;
/// The kind of a frame that holds a [clock ceiling](Store::reserve_clock).
pub(crate) const KIND_CEILING: u8 = 2;
/// The kind of a frame that holds the caller's [opaque metadata](Store::keep_notes).
pub(crate) const KIND_NOTES: u8 = 3;
/// The kind of a frame that holds a [promise](Store::promise) made to a conditional write.
pub(crate) const KIND_PROMISE: u8 = 4;

/// The maximum size in bytes of the application metadata that can be saved with
/// [`Store::keep_notes`].
pub const MAX_NOTES_BYTES: usize = 64 << 10;

/// The number of equal buckets into which [`Store::bucket_digests`] divides the token space (the
/// range of key hashes).
pub const BUCKETS: usize = SHARDS * index::BUCKETS;

/// The timestamps below which the store rejects records as too old.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bounds {
    /// The write floor: the minimum timestamp that the store accepts. Every older record is
    /// rejected.
    pub floor: Timestamp,
    /// The purge horizon: the time before which tombstones may have been purged. An older record is
    /// rejected if its key is absent, because storing it could bring a deleted key back.
    pub horizon: Timestamp,
}

impl Bounds {
    /// The result for a record that is too old.
    fn rejection(self, timestamp: Timestamp, is_absent: bool) -> Option<Applied> {
        let is_too_old = timestamp < self.floor || (is_absent && timestamp < self.horizon);
        is_too_old.then(|| Applied::Below(self.floor.max(self.horizon)))
    }

    /// A record that an atomic read has found is already stored on some replica, so the floor does not apply to it.
    fn for_arrival(self, arrival: Arrival) -> Self {
        if arrival == Arrival::WriteBack { Self { floor: Timestamp::ZERO, ..self } } else { self }
    }
}

/// A durable key-value store that keeps the newest record of each key. Its in-memory index uses about 62 bytes per
/// key.
///
/// Writes are asynchronous: each takes an id, and its result is collected with [`Store::take_completions`]. Reads see
/// only completed writes, which are as durable as the sync policy makes them, and never wait for a write or sync. All
/// methods can be called from any thread. [`Store::snapshot`] and [`Store::close`] can take a long time.
///
/// ```
/// use std::sync::Arc;
/// use quorate_record::{Key, NodeId, Record, Timestamp, Version, Writer};
/// use quorate_storage::{Applied, Drive, Store, StoreOptions, fault::FaultFs};
///
/// let mut options = StoreOptions::new(|key| key.len() as u64); // use a real hash in production
/// options.log.drive = Drive::Manual; // by default, the store runs background threads
/// let fs = Arc::new(FaultFs::new()); // `RealFs` for real files
/// let (store, _) = Store::open(fs, "/data".as_ref(), &options, Box::new(|| {}))?;
///
/// let key = Key::new("cat")?;
/// let writer = Writer { node: NodeId::new("n1")?, incarnation: 1 };
/// let record = Record::live(Version { timestamp: Timestamp::from_wall_ms(5), writer }, "meow");
/// store.apply(1, key.clone(), record.clone())?;
/// assert_eq!(store.get(&key)?, None); // not durable yet
///
/// store.turn(std::time::Duration::ZERO);
/// let mut done = Vec::new();
/// store.take_completions(&mut done);
/// assert!(matches!(done[0].outcome, Ok(Applied::Stored)));
/// assert_eq!(store.get(&key)?, Some(record));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Store {
    /// The background thread. It is the first field, so that it stops before `core` is dropped.
    maintenance: Option<Maintenance>,
    core: Arc<Core>,
}

/// The state that a store shares with its background thread.
struct Core {
    fs: Arc<dyn Fs>,
    snapshot_dir: PathBuf,
    options: StoreOptions,
    shards: Arc<Shards>,
    log: Log,
    /// Locked while a snapshot is being written.
    snapshotting: Mutex<()>,
    /// The sorted key names for listing. They are built on first use.
    names: Mutex<Option<names::Names>>,
    names_folder: names::Folder,
    snapshots: Mutex<Snapshots>,
    compaction: Mutex<Compaction>,
    reclaim: Mutex<reclaim::Reclaim>,
    /// The number of segments released by compaction.
    compacted: AtomicU64,
    /// Whether [`Store::forget`] has removed records that no snapshot reflects yet, so that a restart would bring
    /// them back.
    has_forgotten: AtomicBool,
    recovered: Recovered,
}

impl Store {
    /// Opens the store in `dir`, creating the directory if necessary. The log is in its subdirectory `log`, and
    /// snapshots are in `snapshot`.
    ///
    /// `on_progress` is called whenever new completions are available, from one of the log's threads or from the call
    /// that produced them.
    ///
    /// # Errors
    /// [`OpenError`]. Torn writes and damage are not errors: they are reported in [`Recovered`].
    pub fn open(
        fs: Arc<dyn Fs>,
        dir: &Path,
        options: &StoreOptions,
        on_progress: Box<dyn Fn() + Send + Sync>,
    ) -> Result<(Store, Recovered), OpenError> {
        Self::open_guarded(fs, dir, options, on_progress, &mut || Ok(()))
    }

    /// Opens the store like [`Self::open`], but calls `before_loss` before recovery destroys any
    /// evidence of data loss or of a truncated log.
    ///
    /// Use the callback to record the loss durably, so that it is not forgotten if the process
    /// exits before it sees [`Recovered`]. The callback may be called more than once.
    ///
    /// # Errors
    /// See [`Self::open`]. Also fails if `before_loss` fails.
    pub fn open_guarded(
        fs: Arc<dyn Fs>,
        dir: &Path,
        options: &StoreOptions,
        on_progress: Box<dyn Fn() + Send + Sync>,
        before_loss: &mut dyn FnMut() -> io::Result<()>,
    ) -> Result<(Store, Recovered), OpenError> {
        let core = Arc::new(Core::open(fs, dir, options, on_progress, before_loss)?);
        let maintenance = match options.log.drive {
            Drive::Manual => None,
            Drive::Threads => Some(
                Maintenance::start(core.clone())
                    .map_err(OpenError::io("start a thread for", dir))?,
            ),
        };
        let recovered = core.recovered.clone();
        Ok((Store { maintenance, core }, recovered))
    }

    /// Stores a record unless the key already has a newer one. The result arrives through [`Self::take_completions`]
    /// with this `id`.
    ///
    /// If the newer of the two is a [sibling set](quorate_record::SiblingSet), the store reads its record and keeps
    /// the merge of both. The result is [`Applied::Superseded`] if that merge differs from `record`. If the stored
    /// record is damaged, it is [`LogError::Exhausted`] with a cause of the kind [`io::ErrorKind::InvalidData`]; see
    /// [`Self::repair`].
    ///
    /// # Errors
    /// [`LogError`] if the record was not accepted. No completion follows.
    pub fn apply(&self, id: u64, key: Key, record: Record) -> Result<(), LogError> {
        self.apply_within(Bounds::default(), id, key, record)
    }

    /// Stores a record like [`Self::apply`], unless its timestamp is below the limits in `bounds`.
    /// Such a record is not stored, and its result is [`Applied::Below`].
    ///
    /// # Errors
    /// [`LogError`] if the record was not accepted. No completion follows.
    pub fn apply_within(
        &self,
        bounds: Bounds,
        id: u64,
        key: Key,
        record: Record,
    ) -> Result<(), LogError> {
        // Only client writes have a floor. Records from other replicas are accepted below it.
        let is_write = bounds.floor > Timestamp::ZERO;
        let arrival = if is_write { Arrival::Write } else { Arrival::Merge };
        self.apply_from(arrival, bounds, id, &key, &record)
    }

    /// Stores a record that a client wrote, as opposed to one that was copied from another replica.
    /// The record is rejected if it is too old for `bounds`, or if the store has
    /// [promised](Self::promise) a conditional write to accept only newer versions of the key.
    ///
    /// [`Self::apply_within`] does the same, but treats a record as a client write only if
    /// `bounds.floor` is not zero.
    ///
    /// # Errors
    /// See [`Self::apply_within`].
    pub fn write(
        &self,
        bounds: Bounds,
        id: u64,
        key: &Key,
        record: &Record,
    ) -> Result<(), LogError> {
        self.apply_from(Arrival::Write, bounds, id, key, record)
    }

    /// Stores a record on behalf of an atomic read. Such a read must write the record that it found
    /// back to a majority of the replicas before it returns.
    ///
    /// # Errors
    /// See [`Self::apply_within`].
    pub fn write_back(
        &self,
        bounds: Bounds,
        id: u64,
        key: &Key,
        record: &Record,
    ) -> Result<(), LogError> {
        self.apply_from(Arrival::WriteBack, bounds, id, key, record)
    }

    /// Stores a record like [`Self::apply`], even if it would have to be merged with a damaged one. The values that
    /// only the damaged record had are lost, so `record` should be the merge of all other replicas.
    ///
    /// # Errors
    /// See [`Self::apply`].
    pub fn repair(&self, id: u64, key: &Key, record: &Record) -> Result<(), LogError> {
        self.apply_from(Arrival::Repair, Bounds::default(), id, key, record)
    }

    fn apply_from(
        &self,
        arrival: Arrival,
        bounds: Bounds,
        id: u64,
        key: &Key,
        record: &Record,
    ) -> Result<(), LogError> {
        let shards = &self.core.shards;
        let token = self.token(key);
        let mut is_tombstone = record.is_tombstone();
        planted!(LockPurged, is_tombstone |= record.is_locked() && record.is_absent());
        let entry = shards
            .entry(token, key.as_bytes(), &record.stamp(), is_tombstone)
            .map_err(too_many_writers)?;
        let submit = |tag| self.core.submit_record(key, record, tag);
        if shards.apply(id, (key, record, entry), bounds, arrival, submit)? == Outcome::NeedsMerge {
            let key = key.clone();
            let record = record.clone();
            self.core.merge_siblings(vec![Incoming { id, key, record, entry, bounds, arrival }]);
        }
        Ok(())
    }

    /// Persists a clock ceiling: an upper bound on the timestamps that the node issues, which is
    /// available after a restart as [`Recovered::clock_ceiling`]. The result, [`Applied::Stored`],
    /// arrives through [`Self::take_completions`] with this `id`.
    ///
    /// # Errors
    /// See [`Self::apply`].
    pub fn reserve_clock(&self, id: u64, ceiling: Timestamp) -> Result<(), LogError> {
        self.core.shards.raise_ceiling(id, ceiling, |tag| self.core.submit_ceiling(ceiling, tag))
    }

    /// Persists `text` as the application's metadata, replacing any saved earlier. The store does
    /// not interpret it. This call also raises the purge horizon (the time before which tombstones
    /// may be purged) to `horizon`, unless it is already higher. The result, [`Applied::Stored`],
    /// arrives through [`Self::take_completions`] with this `id`.
    ///
    /// Once the horizon is durable, tombstones older than the horizon are purged by
    /// [`Self::drop_tombstones`] and whenever the store is opened. Opening does not purge expired
    /// values, because the store has no clock.
    ///
    /// # Errors
    /// See [`Self::apply`]. [`LogError::TooLarge`] if `text` exceeds [`MAX_NOTES_BYTES`].
    pub fn keep_notes(&self, id: u64, horizon: Timestamp, text: &[u8]) -> Result<(), LogError> {
        if text.len() > MAX_NOTES_BYTES {
            let limit_bytes = MAX_NOTES_BYTES as u64;
            return Err(LogError::TooLarge { bytes: text.len() as u64, limit_bytes });
        }
        let submit = |notes: &Notes, tag| self.core.submit_notes(notes, tag);
        self.core.shards.keep_notes(id, horizon, text, submit)
    }

    /// Purges about `limit` old tombstones and expired values like [`Self::purge`], but without
    /// checking expiry times against the current time. Use this only if values never expire, or if
    /// version timestamps are never ahead of Unix time.
    #[must_use]
    pub fn drop_tombstones(&self, from: Option<u64>, limit: usize) -> (usize, Option<u64>) {
        self.purge(from, limit, u64::MAX)
    }

    /// Permanently removes about `limit` tombstones and expired values that are older than the
    /// [purge horizon](Self::horizon). A value is removed only if its [expiry](Record::expiry_ms)
    /// is no later than both the horizon and `at_ms` (milliseconds since the Unix epoch). The scan
    /// starts at the token (key hash) `from`, or at the beginning if that is `None`.
    ///
    /// Returns the number of records purged, and the token at which to continue, or `None` if the pass is complete.
    ///
    /// The cost depends on the number of records purged, not on the size of the store. Memory is freed immediately,
    /// and disk space by compaction. Until the next snapshot, reopening the store loads a purged value again, with
    /// its expiry.
    #[must_use]
    pub fn purge(&self, from: Option<u64>, limit: usize, at_ms: u64) -> (usize, Option<u64>) {
        let first = from.map_or(0, shard_of);
        let mut dropped = 0;
        for number in first..SHARDS {
            dropped += self.core.shards.purge(number, limit - dropped, self.horizon(), at_ms);
            if dropped >= limit {
                self.capacities().note_full(StoreCapacity::PurgeBatch);
                return (dropped, Some(Shard::first_token_of(number)));
            }
        }
        (dropped, None)
    }

    /// Removes up to `limit` records whose tokens (key hashes) are in `ranges`, without leaving
    /// tombstones. The ranges must be sorted and disjoint. Any Paxos [promises](Self::promise) for
    /// these keys are removed too.
    ///
    /// Returns `true` once no such records remain. In that case the call also writes a snapshot, so
    /// that the records do not reappear after a crash. The caller must not write to these tokens in
    /// the meantime.
    ///
    /// # Errors
    /// [`SnapshotError`]. The records have been removed, but may reappear after a restart.
    pub fn forget(
        &self,
        ranges: &[RangeInclusive<u64>],
        limit: usize,
    ) -> Result<bool, SnapshotError> {
        self.core.shards.remove_promises(0..SHARDS, |promise, _| {
            let token = promise.entry.token();
            let range = ranges.get(ranges.partition_point(|range| *range.end() < token));
            range.is_some_and(|range| range.contains(&token))
        });
        let mut left = limit;
        for range in ranges {
            for number in shard_of(*range.start())..=shard_of(*range.end()) {
                left -= self.core.shards.forget(number, range, left);
                if left == 0 {
                    self.core.has_forgotten.store(true, Ordering::Relaxed);
                    return Ok(false);
                }
            }
        }
        let has_forgotten = self.core.has_forgotten.swap(false, Ordering::Relaxed);
        if left < limit || has_forgotten {
            // Compaction may have copies of these records in flight. The snapshot must cover them, or they are replayed.
            let drained =
                if Race::CopyAfterForget.is_planted() { Ok(()) } else { self.core.log.drain() };
            drained.map_err(SnapshotError::Log).and_then(|()| self.core.snapshot()).inspect_err(
                |_| {
                    self.core.has_forgotten.store(true, Ordering::Relaxed);
                },
            )?;
        }
        Ok(true)
    }

    /// Returns the store's size limits, which can be changed while it is open.
    #[must_use]
    pub fn capacities(&self) -> &Capacities {
        &self.core.shards.capacities
    }

    /// Returns the number of tombstones in the store.
    #[must_use]
    pub fn tombstones(&self) -> u64 {
        self.core.shards.counts().tombstones
    }

    /// Whether any value may have expired by `at_ms` (milliseconds since the Unix epoch). The store treats an expired
    /// value like any other until it is [purged](Self::purge).
    #[must_use]
    pub fn has_expired(&self, at_ms: u64) -> bool {
        self.core.shards.has_expired(at_ms)
    }

    /// The tokens and stamps of the locked records and of the journals with writes, in token order. This does no I/O.
    #[doc(hidden)]
    #[must_use]
    pub fn unfinished(&self) -> Vec<(u64, Stamp)> {
        self.core.shards.unfinished()
    }

    /// Whether the durable record of a key is among the [`unfinished`](Self::unfinished) ones.
    #[doc(hidden)]
    #[must_use]
    pub fn is_unfinished(&self, key: &Key) -> bool {
        self.core.shards.is_unfinished(self.core.position(key.as_bytes()))
    }

    /// Counts the values that have expired by `at_ms` (milliseconds since the Unix epoch) and have not been
    /// [purged](Self::purge). It examines about `limit` expiry times, so the count is a lower bound if there are more.
    #[must_use]
    pub fn expired(&self, at_ms: u64, limit: usize) -> ExpiredValues {
        self.core.shards.expired(at_ms, limit)
    }

    /// Returns the sequence number of the last log entry that is visible to reads. That entry is as
    /// durable as the sync policy guarantees. The number decreases only if data is lost.
    #[must_use]
    pub fn last_seq(&self) -> u64 {
        self.core.shards.account().applied_seq
    }

    /// Returns the persisted purge horizon: the timestamp below which tombstones may be removed
    /// permanently. [`Self::keep_notes`] raises it.
    #[must_use]
    pub fn horizon(&self) -> Timestamp {
        self.core.shards.horizon()
    }

    /// Appends the results of all writes that have completed since the previous call to the vector
    /// `out`. This also queues the merges of sibling sets that have waited for those writes.
    pub fn take_completions(&self, out: &mut Vec<Completion<Applied>>) {
        self.core.merge_waiting();
        self.core.shards.take_completions(out);
    }

    /// Returns the stored record of a key, or `None` if the key is absent. A record that exists but
    /// cannot be read is an error.
    ///
    /// # Errors
    /// [`ReadError::Damaged`] or [`ReadError::Io`].
    pub fn get(&self, key: &Key) -> Result<Option<Record>, ReadError> {
        self.core.get(key, ReadMode::Blocking)
    }

    /// Reads like [`get`](Self::get), but returns `None` if that would wait for the disk. An event loop can call this,
    /// and leave `get` to another thread.
    ///
    /// On file systems that cannot report whether data is cached, the durations of recent reads decide, so a call may
    /// occasionally wait.
    #[must_use]
    pub fn get_cached(&self, key: &Key) -> Option<Result<Option<Record>, ReadError>> {
        if_cached(self.core.get(key, ReadMode::CachedOnly))
    }

    /// Like [`get_cached`](Self::get_cached), but also returns `None` if the record is larger than `max_bytes`.
    #[doc(hidden)]
    #[must_use]
    pub fn get_small(
        &self,
        key: &Key,
        max_bytes: u64,
    ) -> Option<Result<Option<Record>, ReadError>> {
        if_cached(self.core.get_small(key, max_bytes))
    }

    /// Returns the stamp (version and content hash) of a key's stored record, even if the record is
    /// [damaged](ReadError::Damaged), or `None` if the key is absent. This does no I/O.
    #[must_use]
    pub fn stamp(&self, key: &Key) -> Option<Stamp> {
        self.core.stamp(key)
    }

    /// Returns the version of a key's stored record, even if the record is
    /// [damaged](ReadError::Damaged), or `None` if the key is absent. This does no I/O.
    #[must_use]
    pub fn version(&self, key: &Key) -> Option<Version> {
        self.core.version(key)
    }

    /// Returns the version of a key's stored record, or `None` if the key is absent. This does no I/O.
    ///
    /// # Errors
    /// [`ReadError::Damaged`] if the record is known to be damaged.
    pub fn intact_version(&self, key: &Key) -> Result<Option<Version>, ReadError> {
        self.core.intact_version(key)
    }

    /// Returns [`record_bytes`](Self::record_bytes) as a function that does not keep the store open.
    #[doc(hidden)]
    pub fn record_sizes(&self) -> impl Fn(&Key) -> Option<u64> + Send + Sync + use<> {
        let core = Arc::downgrade(&self.core);
        move |key| core.upgrade()?.record_bytes(key)
    }

    /// Returns an upper bound for the [size](Self::record_bytes) of every intact record.
    #[doc(hidden)]
    #[must_use]
    pub fn largest_record_bytes(&self) -> u64 {
        self.core.shards.account().usage.largest_bytes()
    }

    /// Returns the size in bytes of a key's record in the log, or `None` if the key is absent.
    /// [`get`](Self::get) needs this much memory to read the record. This does no I/O.
    #[must_use]
    pub fn record_bytes(&self, key: &Key) -> Option<u64> {
        self.core.record_bytes(key)
    }

    /// Whether a key's durable record has the version and content hash in `stamp`, and is not known
    /// to be damaged. This does no I/O.
    #[must_use]
    pub fn holds(&self, key: &Key, stamp: &Stamp) -> bool {
        self.core.holds(key, stamp)
    }

    /// Returns up to `limit` records in token (key hash) order. The scan starts after the key
    /// `after`, which need not exist, or at the beginning if `after` is `None`. Concurrent writes
    /// and compaction do not cause a record to be skipped or repeated.
    ///
    /// # Errors
    /// [`ReadError::Io`]. Damaged records are not errors: they are counted in the result.
    pub fn scan(&self, after: Option<&Key>, limit: usize) -> Result<Scanned, ReadError> {
        self.core.scan(after, limit)
    }

    /// Returns records like [`scan`](Self::scan), but with empty values to save memory, and a flag
    /// that is `true` if more records may follow. Each call reads about `max_bytes` of the log, and
    /// at least one record unless none is left.
    ///
    /// # Errors
    /// See [`scan`](Self::scan).
    pub fn scan_keys(
        &self,
        after: Option<&Key>,
        limit: usize,
        max_bytes: u64,
    ) -> Result<(Scanned, bool), ReadError> {
        self.core.scan_keys(after, limit, max_bytes)
    }

    /// Returns the first `limit` keys after `after` that start with `prefix`, in byte order, and whether there are
    /// more. Deleted keys are included until their tombstones are purged. A key that exists for the whole listing is
    /// always found, regardless of concurrent writes.
    ///
    /// The first call reads the whole log, or the start of every record if records are large, unless
    /// [`expect_lists`](Self::expect_lists) has already done so.
    ///
    /// # Errors
    /// [`ReadError`]. A damaged record is an error too, because its key could be part of the result.
    pub fn list_keys(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<(Vec<StoredKey>, bool), ReadError> {
        self.core.list_keys(prefix, after, limit)
    }

    /// Starts building the key listing index in the background, so that the first
    /// [`list_keys`](Self::list_keys) call is as fast as later ones. Does nothing if the store has
    /// more than 1 GiB of records, because reading them would evict other data from the page cache.
    pub fn expect_lists(&self) {
        self.core.expect_lists();
    }

    /// Returns the digest (an order-independent hash) of all records whose key hashes are in
    /// `tokens`, excluding records known to be damaged. This costs about as much as scanning 1/2000
    /// of the index.
    #[must_use]
    pub fn digest(&self, tokens: RangeInclusive<u64>) -> Digest {
        self.core.digest(&tokens)
    }

    /// Computes one [digest](Self::digest) for each element of `sets`. An element is a list of
    /// disjoint token (key hash) ranges, and its digest covers all records in them.
    #[must_use]
    pub fn digests(&self, sets: &[Vec<RangeInclusive<u64>>]) -> Vec<Digest> {
        let sum = |set: &Vec<RangeInclusive<u64>>| {
            set.iter().fold(Digest::default(), |sum, range| sum.combine(self.core.digest(range)))
        };
        sets.iter().map(sum).collect()
    }

    /// Returns one [digest](Self::digest) for each bucket that overlaps `ranges`, covering the
    /// records in the overlap. The top 12 bits of a record's token (key hash) assign it to one of
    /// the [`BUCKETS`] buckets. The ranges must be sorted and disjoint.
    #[must_use]
    pub fn bucket_digests(&self, ranges: &[RangeInclusive<u64>]) -> Vec<Digest> {
        self.core.bucket_digests(ranges)
    }

    /// Computes a sketch for each element of `sets`, which is a list of disjoint token (key hash)
    /// ranges. A sketch is a fixed-size summary, with `cells` cells, that replicas compare to find
    /// out which records differ. Records known to be damaged are excluded.
    ///
    /// The sketches are computed by scanning the index. If the store
    /// [maintains](StoreOptions::sketch_cells) sketches with at least `cells` cells, those are used
    /// for large buckets instead.
    #[must_use]
    pub fn sketches(&self, sets: &[Vec<RangeInclusive<u64>>], cells: usize) -> Vec<Sketch> {
        let sum = |set: &Vec<RangeInclusive<u64>>| {
            let mut sum = Sketch::new(cells);
            set.iter().for_each(|range| self.core.add_to_sketch(&mut sum, range));
            sum
        };
        sets.iter().map(sum).collect()
    }

    /// Returns the token (key hash) and stamp (version and content hash) of up to `limit` records
    /// in `ranges`, and whether the list is complete. If it is not, call this again with the ranges
    /// after the last token. The ranges must be sorted and disjoint. Records known to be damaged
    /// are omitted.
    ///
    /// Records with the same token are never split across calls, so the result exceeds `limit` if the first token
    /// alone has more records.
    #[must_use]
    pub fn list(&self, ranges: &[RangeInclusive<u64>], limit: usize) -> (Vec<(u64, Stamp)>, bool) {
        self.core.list(ranges, limit)
    }

    /// Returns the records whose key hashes are in `tokens`, sorted by token, up to `max_bytes` of
    /// keys and values.
    ///
    /// Records with the same token are never split across calls. The records of at least one token
    /// are returned, if there are any, even if they exceed the limit.
    ///
    /// # Errors
    /// [`ReadError::Io`]. Damaged records are not errors: they are counted in the result.
    pub fn records_at(&self, tokens: &[u64], max_bytes: usize) -> Result<Scanned, ReadError> {
        self.core.records_at(tokens, max_bytes, ReadMode::Blocking)
    }

    /// Reads like [`records_at`](Self::records_at), but returns `None` if that would wait for the disk. See
    /// [`get_cached`](Self::get_cached).
    #[must_use]
    pub fn records_at_cached(
        &self,
        tokens: &[u64],
        max_bytes: usize,
    ) -> Option<Result<Scanned, ReadError>> {
        if_cached(self.core.records_at(tokens, max_bytes, ReadMode::CachedOnly))
    }

    /// Returns the tokens (key hashes) of records known to be damaged, in ascending order and
    /// without duplicates. The result has up to `limit` tokens, starting after `after`, or at the
    /// beginning if that is `None`.
    #[must_use]
    pub fn damaged_tokens(&self, after: Option<u64>, limit: usize) -> Vec<u64> {
        self.core.damaged_tokens(after, limit)
    }

    /// Reads about `max_bytes` of records in token order, and verifies their checksums. The scan
    /// starts at `from`, or at the beginning if that is `None`. Damaged records are excluded from
    /// digests and from [`list`](Self::list) from then on, so that anti-entropy fetches them from
    /// other replicas.
    ///
    /// # Errors
    /// [`ReadError::Io`].
    pub fn scrub(
        &self,
        from: Option<ScrubPosition>,
        max_bytes: u64,
    ) -> Result<Scrubbed, ReadError> {
        self.core.scrub(from, max_bytes)
    }

    /// Prefetches the index entries of these keys into the CPU cache. Call this before reading or
    /// writing a few dozen keys, so that their cache misses are served in parallel instead of one
    /// after another. This does not affect any result.
    pub fn prefetch<'a>(&self, keys: impl IntoIterator<Item = &'a Key>) {
        self.core.shards.prefetch(keys.into_iter().map(|key| self.token(key)));
    }

    /// Like [`prefetch`](Self::prefetch), for keys whose records will be read. A read of a cached record does not use the index.
    #[doc(hidden)]
    pub fn prefetch_records<'a>(&self, keys: impl IntoIterator<Item = &'a Key>) {
        let positions = keys.into_iter().map(|key| self.core.position(key.as_bytes()));
        self.core.shards.prefetch_records(positions);
    }

    /// Returns the token of a key (its position on the hash ring), as computed by
    /// [`StoreOptions::token_of`].
    #[must_use]
    pub fn token(&self, key: &Key) -> u64 {
        (self.core.options.token_of)(key.as_bytes())
    }

    /// Writes the index to a snapshot file, so that the next startup replays only the log after it. This runs on the
    /// caller's thread while reads and writes continue. Concurrent calls run one at a time.
    ///
    /// Losing a snapshot loses no records, because the log has them all. However, if tombstones were purged and the
    /// newest snapshot is unreadable, deleted keys may reappear; see [`Recovered::is_doubtful`].
    ///
    /// # Errors
    /// [`SnapshotError`]. The new snapshot may exist anyway, if only the removal of older ones failed.
    pub fn snapshot(&self) -> Result<SnapshotInfo, SnapshotError> {
        self.core.snapshot()
    }

    /// Whether enough has been written since the last snapshot to justify a new one. See
    /// [`StoreOptions::snapshot_after_bytes`].
    #[must_use]
    pub fn snapshot_due(&self) -> bool {
        let snapshot_bytes = self.core.shards.counts().entries * ENTRY_BYTES as u64;
        let most = self.core.options.snapshot_after_bytes.max(snapshot_bytes);
        let logged_bytes = self.core.shards.account().bytes_since_snapshot;
        logged_bytes > most || self.restart_needs_much_memory() || buggify!(SnapshotEarly)
    }

    /// Runs one step of compaction, which processes about `max_bytes` of the log and uses about as
    /// much memory. Successive steps copy the live records out of the segment with the largest
    /// share of obsolete data, and then remove that segment.
    ///
    /// With [`Drive::Threads`], the store does this in the background.
    ///
    /// # Errors
    /// See [`CompactError`].
    pub fn compact(&self, max_bytes: u64) -> Result<Step, CompactError> {
        self.core.compact(max_bytes, Threshold::of(&self.core.options))
    }

    /// Tries to lock the store's log, so that the calling thread can perform writes itself instead
    /// of waking the background writer thread. This saves two context switches per write.
    ///
    /// Queue writes while holding the returned guard, and then call [`OwnTurn::write`]. When that
    /// call returns, the results of the writes are available from [`Self::take_completions`].
    ///
    /// Returns `None` if another thread is writing to the log, or if the store has no background
    /// threads. Writes can still be queued as usual in that case.
    pub fn own_turn(&self) -> Option<OwnTurn<'_>> {
        self.core.log.own_turn()
    }

    /// Delays queued writes until [`uncork`](Self::uncork) is called, so that they are synced to
    /// disk together. See [`Log::cork`].
    pub fn cork(&self) {
        self.core.log.cork();
    }

    /// Lets the writes that were delayed by [`cork`](Self::cork) proceed. See [`Log::uncork`].
    pub fn uncork(&self) {
        self.core.log.uncork();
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
        let again = self.core.log.turn(now);
        if self.core.merge_waiting() { Some(now) } else { again }
    }

    /// Syncs everything written so far, regardless of the sync policy.
    ///
    /// # Errors
    /// [`LogError::NoSpace`] or [`LogError::Poisoned`].
    pub fn sync(&self) -> Result<(), LogError> {
        self.core.log.sync()
    }

    /// Whether each write is synced before it completes, so that [`sync`](Self::sync) adds nothing.
    #[doc(hidden)]
    #[must_use]
    pub fn syncs_each_write(&self) -> bool {
        self.core.options.log.sync == crate::SyncPolicy::Always
    }

    /// Returns the fatal error that made the store reject all further writes, or `None` if there
    /// has been no such error.
    #[must_use]
    pub fn poisoned(&self) -> Option<LogError> {
        self.core.log.poisoned()
    }

    /// Returns current statistics, for monitoring.
    #[must_use]
    pub fn stats(&self) -> StoreStats {
        self.core.stats()
    }

    /// Returns a histogram of the durations of all syncs of records since the store was opened.
    #[must_use]
    pub fn sync_times(&self) -> Histogram {
        self.core.log.sync_times()
    }

    /// Writes a snapshot and closes the store. Dropping the store is equally safe, but makes the next startup slower.
    ///
    /// # Errors
    /// [`SnapshotError`]. The store is closed anyway.
    pub fn close(mut self) -> Result<SnapshotInfo, SnapshotError> {
        self.maintenance = None;
        self.core.snapshot()
    }
}

impl Core {
    fn position(&self, key: &[u8]) -> Position {
        self.shards.secret.position((self.options.token_of)(key), key)
    }

    fn submit_record(&self, key: &Key, record: &Record, tag: u64) -> Result<Ticket, LogError> {
        check_value_size(key, record)?;
        self.log.submit_with(KIND_RECORD, tag, |buf| encode_record(key, record, buf))
    }

    /// Merges the records that have waited for a write of their key. Returns whether there were any.
    fn merge_waiting(&self) -> bool {
        self.shards.take_waiting().map(|batch| self.merge_siblings(batch)).count() > 0
    }

    fn merge_siblings(&self, batch: Vec<Incoming>) {
        let submit = |key: &Key, record: &Record, tag| self.submit_record(key, record, tag);
        self.shards.merge_siblings(batch, |key| self.get(key, ReadMode::Blocking), submit);
    }

    fn submit_notes(&self, notes: &Notes, tag: u64) -> Result<Ticket, LogError> {
        self.log.submit_with(KIND_NOTES, tag, |buf| notes.encode(buf))
    }

    fn entry_of_promise(&self, key: &Key, version: &Version) -> Result<Entry, TooManyWriters> {
        let stamp = Stamp { version: *version, content: 0 };
        let token = (self.options.token_of)(key.as_bytes());
        self.shards.entry(token, key.as_bytes(), &stamp, false)
    }

    fn submit_promise(&self, key: &Key, version: &Version, tag: u64) -> Result<Ticket, LogError> {
        let encode = |buf: &mut Vec<u8>| encode_promise(key.as_bytes(), version, buf);
        self.log.submit_with(KIND_PROMISE, tag, encode)
    }

    fn submit_ceiling(&self, ceiling: Timestamp, tag: u64) -> Result<Ticket, LogError> {
        let bits = ceiling.bits().to_le_bytes();
        self.log.submit_with(KIND_CEILING, tag, |buf| buf.extend(bits))
    }

    fn compact(&self, max_bytes: u64, threshold: Threshold) -> Result<Step, CompactError> {
        let mut compaction = self.compaction.lock().unwrap_or_else(PoisonError::into_inner);
        compaction.step(self, max_bytes, threshold)
    }
}

fn too_many_writers(error: TooManyWriters) -> LogError {
    LogError::Exhausted { cause: Arc::new(io::Error::other(error)) }
}

#[cfg(test)]
mod tests;
