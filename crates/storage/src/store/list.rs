//! Lists keys in byte order.

use std::{io, sync::PoisonError};

use quorate_record::{
    Key, MAX_HEAD_BYTES, Timestamp, Version, decode_record_head,
    internal::{FormatByte, decode_head_and_format},
};

use super::{
    Core, KIND_RECORD, LogMark,
    name_table::NameTable,
    names::{NameFile, Names, Scan, merge},
    read::len,
};
use crate::{
    capacity::StoreCapacity,
    log::{Drive, frame::frame_bytes, read::ReadError},
    store::index::{Entry, Position, SHARDS},
    sync::MutexGuard,
};

/// The maximum initial capacity of the vector for a page of keys.
const USUAL_PAGE: usize = 1_000;

/// The number of index entries copied per lock acquisition.
const BATCH_ENTRIES: usize = 512;

/// A key and the metadata of its record, without the value.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredKey {
    /// The key.
    pub key: Key,
    /// The record's version, which determines which record is newest.
    pub version: Version,
    /// The version that clients see for the value, or `None` if the key was deleted. It differs
    /// from `version` if the cluster has internally rewritten the same value under a newer version.
    pub name: Option<Version>,
    /// When the value expires, in milliseconds since the Unix epoch, or `None` if it never expires.
    pub expiry_ms: Option<u64>,
    /// Whether the key is locked by a transaction, or is a journal with writes.
    #[doc(hidden)]
    pub is_locked: bool,
    /// The first byte of the value, if that has a media type.
    #[doc(hidden)]
    pub format: FormatByte,
    /// For a repeated delete in [changes](crate::Store::changes), the time of the original delete. Zero if the key had no record.
    #[doc(hidden)]
    pub absent_since: Option<Timestamp>,
}

/// The maximum size of the live records for which the key listing index is built ahead of time.
/// This much data is likely to stay in the page cache.
const MAX_SCANNED_AHEAD_BYTES: u64 = 1 << 30;

/// The log is read in order if it has at most this many bytes per key. With more, reading only the start of each record
/// is faster, even with random reads.
const MAX_LOG_BYTES_PER_KEY: u64 = 8 << 10;

/// With fewer keys, reading them one by one takes about a millisecond.
const MIN_KEYS_FOR_LOG_SCAN: u64 = 1_000;

/// While a list call waits for the scan, the names in memory may take this many bytes per key. The scan then writes so few
/// files that it rarely has to merge them.
const SCAN_MEMORY_BYTES_PER_KEY: u64 = 4;
const MAX_SCAN_MEMORY_BYTES: u64 = 64 << 20;

/// The amount of log that one step of the scan reads.
const LOG_STEP_BYTES: u64 = if cfg!(test) { 1 << 10 } else { 1 << 20 };

impl Core {
    pub(super) fn list_keys(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<(Vec<StoredKey>, bool), ReadError> {
        let from = after.map_or_else(Vec::new, next).max(prefix.to_vec());
        let mut kept = self.kept_names();
        let list = |mut names: Names| {
            self.complete(&mut names)?;
            let page = self.page(&mut names, prefix, &from, limit)?;
            Ok::<_, ReadError>((names, page))
        };
        // If there are no saved names, or using them fails, rebuild them from all records.
        let listed = kept.take().map(list).filter(Result::is_ok);
        let (names, page) = listed.unwrap_or_else(|| list(self.new_names()))?;
        *kept = Some(names);
        Ok(page)
    }

    pub(super) fn expect_lists(&self) {
        if self.shards.counts().live_bytes <= MAX_SCANNED_AHEAD_BYTES {
            self.kept_names().get_or_insert_with(|| self.new_names());
        }
    }

    /// Runs one step of background work on the key listing index, if listings are expected: adds
    /// new keys, and scans for some existing ones. Returns whether the scan continues. A store
    /// without threads does all of this in the next list call.
    pub(super) fn tend_names(&self, is_quiet: bool) -> bool {
        let (due, added, is_scanning) = {
            let Ok(mut kept) = self.names.try_lock() else { return false };
            let Some(mut names) = kept.take() else { return false };
            if self.advance(&mut names).is_err() {
                return false; // the next list call starts over, and reports the error
            }
            let names = kept.insert(names);
            if is_quiet {
                names.sort();
            }
            (self.to_merge(names), names.added, names.is_scanning())
        };
        if let Some(old) = due {
            // Merge without the lock, so that list calls can continue.
            let new = self.merge(&old, (!is_scanning).then_some(added));
            let mut kept = self.kept_names();
            match new {
                Ok(new) => kept.iter_mut().for_each(|names| names.replace(&old, new.clone())),
                Err(_) => *kept = None,
            }
        }
        is_scanning
    }

    fn kept_names(&self) -> MutexGuard<'_, Option<Names>> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns an empty key listing index, and starts recording new keys.
    fn new_names(&self) -> Names {
        let _ = self.take_added();
        let keys = self.shards.counts().entries;
        let log_bytes = self.log.stats().bytes;
        let reads_log = keys >= MIN_KEYS_FOR_LOG_SCAN && log_bytes / keys <= MAX_LOG_BYTES_PER_KEY;
        Names::new(if reads_log { Scan::Log(LogMark::default()) } else { Scan::Index(0) })
    }

    /// The keys that are new since the last call; `None` if there were too many.
    fn take_added(&self) -> Option<NameTable> {
        self.shards.account().added.take(self.shards.capacities.get(StoreCapacity::NewKeyBytes))
    }

    /// The files that are due to be merged.
    fn to_merge(&self, names: &Names) -> Option<Vec<NameFile>> {
        let capacities = &self.shards.capacities;
        let files = names.to_merge(capacities.get(StoreCapacity::ListFiles))?;
        capacities.note_full(StoreCapacity::ListFiles);
        Some(files)
    }

    /// Brings `names` up to date with the whole index.
    fn complete(&self, names: &mut Names) -> Result<(), ReadError> {
        if names.is_scanning() {
            let bytes = self.shards.counts().entries * SCAN_MEMORY_BYTES_PER_KEY;
            names.scan_memory_bytes = bytes.min(MAX_SCAN_MEMORY_BYTES);
        }
        loop {
            self.advance(names)?;
            let must_merge =
                names.is_scanning() || !matches!(self.options.log.drive, Drive::Threads);
            while let Some(old) = must_merge.then(|| self.to_merge(names)).flatten() {
                let added = (!names.is_scanning()).then_some(names.added);
                names.replace(&old, self.merge(&old, added)?);
            }
            if !names.is_scanning() {
                return Ok(());
            }
        }
    }

    /// Adds the names of new keys, and runs one step of the scan for existing ones.
    fn advance(&self, names: &mut Names) -> Result<(), ReadError> {
        let mut batch = Vec::new();
        let mut last = None;
        loop {
            let Some(added) = self.take_added() else {
                self.shards.capacities.note_full(StoreCapacity::NewKeyBytes);
                return Err(io::Error::other(
                    "keys are being added faster than they can be indexed for listing; retry later",
                )
                .into());
            };
            added.iter().try_for_each(|name| self.add_name(names, name))?;
            let shard = match names.scan {
                Scan::Log(after) => return self.scan_log(names, after),
                Scan::Index(shard) => shard,
                Scan::Done => return Ok(()),
            };
            self.shards.copy_entries(shard, last, BATCH_ENTRIES, &mut batch);
            let Some(entry) = batch.last() else {
                names.scan = if shard + 1 < SHARDS { Scan::Index(shard + 1) } else { Scan::Done };
                return Ok(self.save_if_full(names)?);
            };
            last = Some(entry.position());
            for entry in &batch {
                if let Some(held) = self.head_at(entry.position())? {
                    self.add_name(names, held.key.as_bytes())?;
                }
            }
        }
    }

    /// Adds the keys of the next part of the log, including those of obsolete records. Compaction moves records only to
    /// the end of the log, so the scan misses none.
    fn scan_log(&self, names: &mut Names, after: LogMark) -> Result<(), ReadError> {
        let mut is_intact = true;
        let mut added = Ok(());
        let found = self.follow_log(after, LOG_STEP_BYTES, |payload| {
            match decode_record_head(payload) {
                Ok(head) => added = self.add_name(names, head.key),
                Err(_) => is_intact = false,
            }
            added.is_ok()
        })?;
        added?;
        // Only the index shows whether damage concerns a live record.
        names.scan = match found.filter(|found| is_intact && !found.is_damaged) {
            Some(found) if !found.is_end => Scan::Log(found.next),
            Some(_) if self.shards.counts().damaged == 0 => Scan::Done,
            _ => Scan::Index(0),
        };
        Ok(self.save_if_full(names)?)
    }

    fn add_name(&self, names: &mut Names, name: &[u8]) -> io::Result<()> {
        names.add(name);
        self.save_if_full(names)
    }

    fn save_if_full(&self, names: &mut Names) -> io::Result<()> {
        let is_full = !names.has_room_for_scan()
            && self.shards.capacities.is_full(StoreCapacity::ListMemoryBytes, names.recent_bytes());
        if is_full { names.save(&self.names_folder) } else { Ok(()) }
    }

    /// Merges files of the key listing index into one, dropping keys that are no longer in the
    /// index. Those lookups dominate the cost, so they are skipped while the index has as many keys
    /// as were ever `added`, and during the scan, when `added` is `None`.
    fn merge(&self, files: &[NameFile], added: Option<u64>) -> io::Result<NameFile> {
        let has_all = added.is_none_or(|added| self.shards.counts().entries >= added);
        let is_there = |name: &[u8]| has_all || self.shards.get(self.position(name)).is_some();
        merge(&self.names_folder, files, is_there)
    }

    /// Returns the next `limit` keys with `prefix`, starting at `from`, and whether there are more.
    fn page(
        &self,
        names: &mut Names,
        prefix: &[u8],
        from: &[u8],
        limit: usize,
    ) -> Result<(Vec<StoredKey>, bool), ReadError> {
        let mut found = Vec::with_capacity(limit.min(USUAL_PAGE));
        let mut gone = 0;
        let mut has_more = false;
        let mut sorted = names.from(from)?;
        while let Some(name) = sorted.next()?.filter(|name| name.starts_with(prefix)) {
            if found.len() == limit {
                has_more = true;
                break;
            }
            match self.head_at(self.position(name))? {
                Some(held) => found.push(held),
                None => gone += 1,
            }
        }
        drop(sorted);
        if gone > 0 && self.shards.capacities.is_full(StoreCapacity::ListRemovedKeys, gone) {
            names.save(&self.names_folder)?;
            let old = names.files();
            let new = self.merge(&old, Some(names.added))?;
            names.replace(&old, new);
        }
        Ok((found, has_more))
    }

    /// Reads the key and metadata of the record at a position, without its value.
    fn head_at(&self, position: Position) -> Result<Option<StoredKey>, ReadError> {
        let most = len(frame_bytes(MAX_HEAD_BYTES as u64));
        // Checked first, so that a concurrent unlock shows either the lock or its value.
        let is_locked = self.shards.is_unfinished(position);
        self.read_by(position, |entry: &Entry| {
            let mut buf = Vec::new();
            let read = self.log.read_head(entry.place(), len(entry.bytes()), most, &mut buf);
            let (kind, payload) = read?;
            let (head, format) =
                decode_head_and_format(&buf[payload]).map_err(|_| ReadError::Damaged)?;
            // The payload checksum may not have been verified, but the position, a keyed hash, verifies the key.
            let is_it = kind == KIND_RECORD
                && head.version == entry.version(&self.shards.writers)
                && self.position(head.key) == entry.position();
            if !is_it {
                return Err(ReadError::Damaged);
            }
            let key = Key::new(head.key.to_vec()).map_err(|_| ReadError::Damaged)?;
            let version = head.version;
            let name = head.name;
            let expiry_ms = head.expiry_ms;
            Ok(StoredKey { key, version, name, expiry_ms, is_locked, format, absent_since: None })
        })
    }
}

/// Returns the smallest key that sorts after `key`.
fn next(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}
