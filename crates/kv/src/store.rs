//! A local store for one process, without replicas.

mod answers;
mod housekeeping;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use quorate_record::{Key, KeyError, MAX_VALUE_BYTES, NodeId, Record, Timestamp, Version, Writer};
use quorate_storage::{Applied, Bounds, DirLock, LockError, LogError, ReadError, RealFs, lock_dir};

use self::answers::Answers;
use self::housekeeping::Housekeeping;

/// A local key-value store in a directory, which only one process can open at a time.
///
/// A write returns once it is synced to disk. Concurrent writes share a sync, so several threads
/// achieve much higher throughput than one. Reads verify the record's checksum.
///
/// ```
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// let store = quorate_kv::Store::open(dir.path())?;
/// store.put(b"cat", b"meow")?;
/// assert_eq!(store.get(b"cat")?.as_deref(), Some(&b"meow"[..]));
/// store.delete(b"cat")?;
/// assert_eq!(store.iter().count(), 0);
/// # Ok(())
/// # }
/// ```
pub struct Store {
    /// The background thread. It is declared first, so that it is joined before the other fields
    /// are dropped.
    _housekeeping: Housekeeping,
    inner: Arc<Inner>,
    is_damaged: bool,
}

struct Inner {
    engine: quorate_storage::Store,
    answers: Arc<Answers>,
    clock: Mutex<Clock>,
    /// The number of threads that are currently writing.
    writing: AtomicUsize,
    /// The directory lock. It is dropped after the engine, so that no other process can open the
    /// directory while it is in use.
    _lock: DirLock,
}

/// Why a store could not be opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The directory is in use by another process, or cannot be locked.
    #[error(transparent)]
    Locked(#[from] LockError),
    /// The directory contains the data of a cluster node, which a [`Store`] must not modify.
    #[error("{0} is the data directory of a cluster node; use another directory")]
    NodeData(PathBuf),
    /// The files cannot be read or written.
    #[error("cannot open the store in {dir}")]
    Files {
        /// The path of the directory.
        dir: PathBuf,
        /// The cause.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
}

/// Why a call to a [`Store`] failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The key is empty or longer than 1,024 bytes.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The value is larger than 8 MiB.
    #[error("the value has {bytes} bytes, and the limit is {MAX_VALUE_BYTES}")]
    ValueTooLong {
        /// The length of the value, in bytes.
        bytes: usize,
    },
    /// The record on the disk is damaged. Writing the key again repairs it.
    #[error("the record is damaged on the disk")]
    Damaged,
    /// The disk is full. Writes succeed again when there is space.
    #[error("the disk is full")]
    DiskFull,
    /// The disk failed. After a failed write, reopen the store to find out whether the write was stored.
    #[error("the disk failed")]
    Disk(#[source] Box<dyn std::error::Error + Send + Sync>),
}

/// Issues increasing versions.
///
/// The wall clock may be behind the versions that an earlier process wrote. The engine rejects a
/// write with an older version, and the write is then retried with a newer one.
struct Clock {
    last: Timestamp,
    last_id: u64,
    deletes: u64,
}

impl Store {
    /// Opens the store in `dir`, and creates the directory if it does not exist.
    ///
    /// Every write that had returned before the last shutdown or crash is recovered, unless the
    /// disk lost it (see [`is_damaged`](Self::is_damaged)). Writes that were in progress may or may
    /// not be present.
    ///
    /// # Errors
    /// [`OpenError`] if the directory is in use, belongs to a cluster node, or cannot be accessed.
    pub fn open(dir: impl AsRef<Path>) -> Result<Self, OpenError> {
        let dir = dir.as_ref();
        let lock = lock_dir(dir)?;
        if dir.join("meta").exists() {
            return Err(OpenError::NodeData(dir.to_path_buf()));
        }
        let failed = |source| OpenError::Files { dir: dir.to_path_buf(), source };
        let answers = Arc::new(Answers::default());
        let notifier = Arc::clone(&answers);
        let options = quorate_storage::StoreOptions::new(quorate_ring::token);
        let on_progress = Box::new(move || notifier.notify());
        let (engine, found) =
            quorate_storage::Store::open(Arc::new(RealFs), dir, &options, on_progress)
                .map_err(|error| failed(error.into()))?;
        let clock = Mutex::new(Clock { last: engine.horizon(), last_id: 0, deletes: 0 });
        let inner =
            Arc::new(Inner { engine, answers, clock, writing: AtomicUsize::new(0), _lock: lock });
        let housekeeping = Housekeeping::start(&inner).map_err(|error| failed(error.into()))?;
        let is_damaged = found.lost_records > 0 || found.is_doubtful || !found.damages.is_empty();
        Ok(Self { _housekeeping: housekeeping, inner, is_damaged })
    }

    /// Whether the disk had lost synced data when the store was opened. Some keys may then be absent, have an older value,
    /// or return [`StoreError::Damaged`]. Restore them from a backup.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        self.is_damaged
    }

    /// Writes a value.
    ///
    /// # Errors
    /// [`StoreError`]. After [`StoreError::Disk`], the value may or may not have been stored.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), StoreError> {
        let key = to_key(key.as_ref())?;
        let value = value.as_ref();
        if value.len() > MAX_VALUE_BYTES {
            return Err(StoreError::ValueTooLong { bytes: value.len() });
        }
        self.inner.write(&key, Some(Bytes::copy_from_slice(value)))
    }

    /// Reads the value of a key. Returns `None` if the key is absent.
    ///
    /// # Errors
    /// [`StoreError`] if the key is invalid or its record cannot be read.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, StoreError> {
        let found = self.inner.engine.get(&to_key(key.as_ref())?)?;
        Ok(found.and_then(|record| record.value))
    }

    /// Deletes a key, whether or not it exists.
    ///
    /// # Errors
    /// [`StoreError`]. After [`StoreError::Disk`], the key may or may not have been deleted.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<(), StoreError> {
        self.inner.write(&to_key(key.as_ref())?, None)
    }

    /// Iterates over all keys and their values, in no particular order.
    ///
    /// This is not a snapshot: writes may run concurrently. A key that exists throughout the
    /// iteration is returned exactly once, with one of the values it had during that time.
    pub fn iter(&self) -> Iter<'_> {
        Iter { store: self, after: None, page: Vec::new().into_iter(), is_last: false }
    }
}

impl<'a> IntoIterator for &'a Store {
    type Item = Result<(Bytes, Bytes), StoreError>;
    type IntoIter = Iter<'a>;

    fn into_iter(self) -> Iter<'a> {
        self.iter()
    }
}

impl Inner {
    fn write(&self, key: &Key, value: Option<Bytes>) -> Result<(), StoreError> {
        let is_alone = self.writing.fetch_add(1, Ordering::Relaxed) == 0;
        let written = self.write_until_stored(key, value, is_alone);
        self.writing.fetch_sub(1, Ordering::Relaxed);
        written
    }

    fn write_until_stored(
        &self,
        key: &Key,
        value: Option<Bytes>,
        is_alone: bool,
    ) -> Result<(), StoreError> {
        loop {
            // A lone writer syncs on its own thread. Concurrent writers leave that to the log's
            // thread, so that they share a sync.
            let turn = if is_alone { self.engine.own_turn() } else { None };
            let id = match self.submit(key, value.clone()) {
                Err(LogError::Busy { .. }) => {
                    drop(turn);
                    self.answers.wait_for_any();
                    continue;
                }
                submitted => submitted?,
            };
            if let Some(turn) = turn {
                turn.write();
            }
            let above = match self.answers.wait(&self.engine, id)? {
                Applied::Stored => return Ok(()),
                Applied::Superseded(version) => version.timestamp,
                Applied::Below(horizon) => horizon,
            };
            let mut clock = self.clock();
            clock.last = clock.last.max(above);
        }
    }

    /// Gives a record its version and submits it to the log, both under one lock, so that records are submitted in the order
    /// of their versions. A purge relies on that order.
    fn submit(&self, key: &Key, value: Option<Bytes>) -> Result<u64, LogError> {
        let mut clock = self.clock();
        clock.deletes += u64::from(value.is_none());
        let record = Record { version: clock.issue(), expires_ms: None, value };
        let bounds = Bounds { floor: Timestamp::ZERO, horizon: self.engine.horizon() };
        let id = clock.fresh_id();
        self.engine.apply_within(bounds, id, key.clone(), record)?;
        Ok(id)
    }

    /// Removes the tombstones of all earlier deletes.
    fn purge(&self) -> Result<(), LogError> {
        let id = {
            let mut clock = self.clock();
            let id = clock.fresh_id();
            let horizon = clock.issue().timestamp;
            self.engine.keep_notes(id, horizon, b"")?;
            id
        };
        self.answers.wait(&self.engine, id)?;
        let mut from = None;
        loop {
            // Purge in batches, so that reads and writes are not blocked for long.
            (_, from) = self.engine.drop_tombstones(from, 1024);
            if from.is_none() {
                return Ok(());
            }
        }
    }

    fn clock(&self) -> MutexGuard<'_, Clock> {
        self.clock.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Clock {
    fn issue(&mut self) -> Version {
        self.last = self.last.next().max(Timestamp::from_wall_ms(wall_ms()));
        let node = NodeId::new("store").expect("the id is valid");
        Version { timestamp: self.last, writer: Writer { node, incarnation: 0 } }
    }

    fn fresh_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }
}

/// The iterator returned by [`Store::iter`].
pub struct Iter<'a> {
    store: &'a Store,
    after: Option<Key>,
    page: std::vec::IntoIter<(Key, Record)>,
    is_last: bool,
}

impl Iterator for Iter<'_> {
    type Item = Result<(Bytes, Bytes), StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(
            self.next_record()?
                .map(|(key, value, _)| (Bytes::copy_from_slice(key.as_bytes()), value)),
        )
    }
}

impl Iter<'_> {
    /// The next key, with its value and the time of its write.
    pub(crate) fn next_record(&mut self) -> Option<Result<(Key, Bytes, Timestamp), StoreError>> {
        /// The number of records that the iterator reads at a time. It is small because each value
        /// may be as large as 8 MiB.
        const PAGE_RECORDS: usize = 16;
        loop {
            for (key, record) in self.page.by_ref() {
                if let Some(value) = record.value {
                    return Some(Ok((key, value, record.version.timestamp)));
                }
            }
            if self.is_last {
                return None;
            }
            match self.store.inner.engine.scan(self.after.as_ref(), PAGE_RECORDS) {
                Ok(scanned) => {
                    self.is_last = scanned.records.len() < PAGE_RECORDS;
                    self.after = scanned.records.last().map(|(key, _)| key.clone());
                    self.page = scanned.records.into_iter();
                    if scanned.damaged > 0 {
                        return Some(Err(StoreError::Damaged));
                    }
                }
                Err(error) => {
                    self.is_last = true;
                    return Some(Err(error.into()));
                }
            }
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "the simulator does not run this crate")]
fn wall_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Whether `dir` has a log, but not the `meta` file of a cluster node.
#[cfg(feature = "node")]
pub(crate) fn is_store(dir: &Path) -> bool {
    let has_log = dir.join("log").read_dir().is_ok_and(|mut files| files.next().is_some());
    has_log && !dir.join("meta").exists()
}

fn to_key(bytes: &[u8]) -> Result<Key, KeyError> {
    Key::new(Bytes::copy_from_slice(bytes))
}

impl From<LogError> for StoreError {
    fn from(error: LogError) -> Self {
        match error {
            LogError::NoSpace => Self::DiskFull,
            error => Self::Disk(error.into()),
        }
    }
}

impl From<ReadError> for StoreError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Damaged => Self::Damaged,
            error => Self::Disk(error.into()),
        }
    }
}
