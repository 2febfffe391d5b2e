//! Reads records: looks up their addresses in the index, and reads them from the log.

use std::{cell::RefCell, io::ErrorKind, ops::RangeInclusive};

use bytes::Bytes;
use quorate_planted::planted;
use quorate_record::{
    Digest, Key, Record, RecordView, Sketch, Stamp, Version, decode_record_view,
    internal::share_or_copy,
};

use super::{Core, KIND_RECORD};
use crate::{
    log::{page_cache::ReadMode, read::ReadError},
    store::index::{Entry, Position, SHARDS, shard_of},
    sync::thread_local,
};

/// A batch of records, and the number of damaged records that were skipped.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scanned {
    /// The records, in token order.
    pub records: Vec<(Key, Record)>,
    /// The number of records in the scanned range that were skipped because they are damaged.
    pub damaged: u64,
}

/// The position at which a scrub (a check of all stored records for corruption) continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrubPosition(Position);

impl ScrubPosition {
    /// Creates a position for resuming a scrub at `token` after a restart. Records with this token may be read twice.
    #[must_use]
    pub fn at(token: u64) -> Self {
        Self(Position::first_of(token))
    }

    /// Returns the token of the last record that was read.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.0.token
    }
}

/// The result of one [`Store::scrub`](crate::Store::scrub) call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scrubbed {
    /// The position at which to continue, or `None` if the scrub is complete.
    pub next: Option<ScrubPosition>,
    /// The number of intact records read.
    pub records: u64,
    /// The total size of the frames checked.
    pub bytes: u64,
    /// The number of damaged records, including those that were already known to be damaged.
    pub damaged: u64,
}

/// The number of index entries copied per lock acquisition.
const BATCH_ENTRIES: usize = 64;

/// A frame larger than this is read into its own buffer, which the returned record then owns.
const MOST_SHARED_BYTES: u64 = 32 << 10;

thread_local! {
    /// The reusable buffer for reading small frames.
    static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

impl Core {
    pub(super) fn get(&self, key: &Key, mode: ReadMode) -> Result<Option<Record>, ReadError> {
        let position = self.position(key.as_bytes());
        if let Some(record) = self.recall(position, key) {
            return Ok(Some(record));
        }
        let read = self.read_at(position, Some(key), mode)?;
        Ok(read.map(|(_, record)| record))
    }

    /// Reads like [`ReadMode::CachedOnly`], and fails in the same way if the record is larger than `max_bytes`.
    pub(super) fn get_small(&self, key: &Key, max_bytes: u64) -> Result<Option<Record>, ReadError> {
        let position = self.position(key.as_bytes());
        if max_bytes >= MOST_SHARED_BYTES
            && let Some(record) = self.recall(position, key)
        {
            return Ok(Some(record));
        }
        self.read_by(position, |entry| {
            if entry.bytes() <= max_bytes {
                Ok(self.read_entry(entry, Some(key), ReadMode::CachedOnly)?.1)
            } else {
                Err(ReadError::Io(ErrorKind::WouldBlock.into()))
            }
        })
    }

    /// Returns the cached record at a position, if its key is `key`.
    fn recall(&self, position: Position, key: &Key) -> Option<Record> {
        if self.options.cache_bytes == 0 {
            return None;
        }
        BUFFER.with(|buf| {
            let buf = &mut *buf.borrow_mut();
            let view = decode_record_view(self.shards.recall(position, buf)?).ok()?;
            (view.key == key.as_bytes()).then(|| kept(&view, Bytes::copy_from_slice))
        })
    }

    pub(super) fn version(&self, key: &Key) -> Option<Version> {
        let entry = self.shards.get(self.position(key.as_bytes()))?;
        Some(entry.version(&self.shards.writers))
    }

    pub(super) fn intact_version(&self, key: &Key) -> Result<Option<Version>, ReadError> {
        self.read_by(self.position(key.as_bytes()), |entry| Ok(entry.version(&self.shards.writers)))
    }

    pub(super) fn stamp(&self, key: &Key) -> Option<Stamp> {
        let entry = self.shards.get(self.position(key.as_bytes()))?;
        Some(entry.stamp(&self.shards.writers))
    }

    pub(super) fn record_bytes(&self, key: &Key) -> Option<u64> {
        self.shards.get(self.position(key.as_bytes())).map(|entry| entry.bytes())
    }

    pub(super) fn holds(&self, key: &Key, stamp: &Stamp) -> bool {
        let entry = self.shards.get(self.position(key.as_bytes()));
        entry
            .is_some_and(|entry| !entry.is_damaged() && entry.stamp(&self.shards.writers) == *stamp)
    }

    pub(super) fn scan(&self, after: Option<&Key>, limit: usize) -> Result<Scanned, ReadError> {
        let (scanned, _) = self.scan_with(after, limit, u64::MAX, |_| {})?;
        Ok(scanned)
    }

    pub(super) fn scan_keys(
        &self,
        after: Option<&Key>,
        limit: usize,
        max_bytes: u64,
    ) -> Result<(Scanned, bool), ReadError> {
        self.scan_with(after, limit, max_bytes, |(key, record)| {
            *key = key.detached();
            record.value = record.value.take().map(|_| Bytes::new());
        })
    }

    /// Scans records, calling `kept` on each so that it can drop unneeded data. Also returns whether there may be
    /// more.
    fn scan_with(
        &self,
        after: Option<&Key>,
        limit: usize,
        max_bytes: u64,
        kept: impl Fn(&mut (Key, Record)),
    ) -> Result<(Scanned, bool), ReadError> {
        let mut bytes = 0;
        let mut after = after.map(|key| self.position(key.as_bytes()));
        let mut scanned = Scanned::default();
        let mut batch = Vec::new();
        for shard in after.map_or(0, |position| shard_of(position.token))..SHARDS {
            loop {
                let most = (limit - scanned.records.len()).min(BATCH_ENTRIES);
                if most == 0 {
                    return Ok((scanned, true));
                }
                self.shards.copy_entries(shard, after, most, &mut batch);
                if batch.is_empty() {
                    break;
                }
                for entry in &batch {
                    // Leave the rest for the next page.
                    if bytes >= max_bytes && !scanned.records.is_empty() {
                        return Ok((scanned, true));
                    }
                    bytes += entry.bytes();
                    after = Some(entry.position());
                    let before = scanned.records.len();
                    self.read_into(&mut scanned, entry.position(), ReadMode::Blocking)?;
                    scanned.records[before..].iter_mut().for_each(&kept);
                }
            }
        }
        Ok((scanned, false))
    }

    pub(super) fn records_at(
        &self,
        tokens: &[u64],
        max_bytes: usize,
        mode: ReadMode,
    ) -> Result<Scanned, ReadError> {
        let mut tokens = tokens.to_vec();
        tokens.sort_unstable();
        tokens.dedup();
        let mut scanned = Scanned::default();
        let mut bytes = 0_usize;
        for token in tokens {
            let mut positions = Vec::new();
            {
                let part = self.shards.part(shard_of(token));
                let group = part.index.range(Position::first_of(token)..=Position::last_of(token));
                positions.extend(group.map(Entry::position));
            }
            let mut group = Scanned::default();
            for position in positions {
                self.read_into(&mut group, position, mode)?;
            }
            let len = |(key, record): &(Key, Record)| {
                key.as_bytes().len() + record.value.as_ref().map_or(0, Bytes::len)
            };
            bytes = bytes.saturating_add(group.records.iter().map(len).sum());
            if bytes > max_bytes && !scanned.records.is_empty() {
                break;
            }
            scanned.records.append(&mut group.records);
            scanned.damaged += group.damaged;
        }
        Ok(scanned)
    }

    pub(super) fn digest(&self, tokens: &RangeInclusive<u64>) -> Digest {
        if tokens.is_empty() {
            return Digest::default();
        }
        (shard_of(*tokens.start())..=shard_of(*tokens.end()))
            .filter(|shard| self.shards.is_in_use(*shard))
            .map(|shard| self.shards.part(shard).index.digest(tokens, &self.shards.writers))
            .fold(Digest::default(), Digest::combine)
    }

    pub(super) fn bucket_digests(&self, ranges: &[RangeInclusive<u64>]) -> Vec<Digest> {
        let mut digests = Vec::new();
        let mut last = None;
        let mut push = |(bucket, digest): (usize, Digest)| match digests.last_mut() {
            Some(sum) if last == Some(bucket) => *sum = digest.combine(*sum),
            _ => {
                last = Some(bucket);
                digests.push(digest);
            }
        };
        for range in ranges.iter().filter(|range| !range.is_empty()) {
            for shard in shard_of(*range.start())..=shard_of(*range.end()) {
                let part = self.shards.part(shard);
                part.index.bucket_digests(range, &self.shards.writers).for_each(&mut push);
            }
        }
        digests
    }

    pub(super) fn add_to_sketch(&self, sum: &mut Sketch, tokens: &RangeInclusive<u64>) {
        if tokens.is_empty() {
            return;
        }
        (shard_of(*tokens.start())..=shard_of(*tokens.end()))
            .filter(|shard| self.shards.is_in_use(*shard))
            .for_each(|shard| {
                self.shards.part(shard).index.add_to_sketch(sum, tokens, &self.shards.writers);
            });
    }

    pub(super) fn list(
        &self,
        ranges: &[RangeInclusive<u64>],
        limit: usize,
    ) -> (Vec<(u64, Stamp)>, bool) {
        let mut items: Vec<(u64, Stamp)> = Vec::new();
        for range in ranges.iter().filter(|range| !range.is_empty()) {
            let positions = Position::first_of(*range.start())..=Position::last_of(*range.end());
            let shards = shard_of(*range.start())..=shard_of(*range.end());
            for shard in shards.filter(|shard| self.shards.is_in_use(*shard)) {
                let part = self.shards.part(shard);
                let entries = part.index.range(positions.clone());
                for entry in entries.filter(|entry| !entry.is_damaged()) {
                    let token = entry.token();
                    let first = items.first().map(|item| item.0);
                    let last = items.last().map(|item| item.0);
                    if items.len() >= limit && first != Some(token) {
                        if last == Some(token) {
                            items.truncate(items.partition_point(|item| item.0 < token));
                        }
                        return (items, false);
                    }
                    items.push((token, entry.stamp(&self.shards.writers)));
                }
            }
        }
        (items, true)
    }

    pub(super) fn scrub(
        &self,
        from: Option<ScrubPosition>,
        max_bytes: u64,
    ) -> Result<Scrubbed, ReadError> {
        let mut scrubbed = Scrubbed { next: None, records: 0, bytes: 0, damaged: 0 };
        let mut after = from.map(|ScrubPosition(position)| position);
        let mut batch = Vec::new();
        for shard in after.map_or(0, |position| shard_of(position.token))..SHARDS {
            loop {
                self.shards.copy_entries(shard, after, BATCH_ENTRIES, &mut batch);
                if batch.is_empty() {
                    break;
                }
                for entry in &batch {
                    if scrubbed.bytes >= max_bytes {
                        return Ok(scrubbed);
                    }
                    after = Some(entry.position());
                    scrubbed.next = after.map(ScrubPosition);
                    scrubbed.bytes += entry.bytes();
                    planted!(ScrubTrustsIndex, {
                        scrubbed.records += 1;
                        continue;
                    });
                    // Read the record, because the index cannot tell whether it is intact on disk.
                    match self.read_at(entry.position(), None, ReadMode::Blocking) {
                        Ok(_) => scrubbed.records += 1,
                        Err(ReadError::Damaged) => scrubbed.damaged += 1,
                        Err(error) => return Err(error),
                    }
                }
            }
        }
        scrubbed.next = None;
        Ok(scrubbed)
    }

    pub(super) fn damaged_tokens(&self, after: Option<u64>, limit: usize) -> Vec<u64> {
        let Some(first) = after.map_or(Some(0), |after| after.checked_add(1)) else {
            return Vec::new();
        };
        let mut tokens: Vec<u64> = Vec::new();
        for shard in (shard_of(first)..SHARDS).filter(|shard| self.shards.is_in_use(*shard)) {
            let part = self.shards.part(shard);
            for Position { token, .. } in part.index.damaged(Position::first_of(first)) {
                if tokens.len() == limit {
                    return tokens;
                }
                if tokens.last() != Some(&token) {
                    tokens.push(token);
                }
            }
        }
        tokens
    }

    fn read_into(
        &self,
        scanned: &mut Scanned,
        position: Position,
        mode: ReadMode,
    ) -> Result<(), ReadError> {
        match self.read_at(position, None, mode) {
            Ok(record) => scanned.records.extend(record),
            Err(ReadError::Damaged) => scanned.damaged += 1,
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Reads the record at a position. If `key` is given, the record's key must match it.
    fn read_at(
        &self,
        position: Position,
        key: Option<&Key>,
        mode: ReadMode,
    ) -> Result<Option<(Key, Record)>, ReadError> {
        self.read_by(position, |entry| self.read_entry(entry, key, mode))
    }

    /// Looks up the entry at a position and calls `read` on it. Retries if the record has moved, and marks it as
    /// damaged after two failures at the same address.
    pub(super) fn read_by<T>(
        &self,
        position: Position,
        read: impl Fn(&Entry) -> Result<T, ReadError>,
    ) -> Result<Option<T>, ReadError> {
        let mut failed_at = None;
        loop {
            let Some(entry) = self.shards.get(position) else { return Ok(None) };
            if entry.is_damaged() {
                planted!(DamagedIsAbsent, return Ok(None));
                return Err(ReadError::Damaged);
            }
            match read(&entry) {
                Ok(record) => return Ok(Some(record)),
                Err(error @ ReadError::Io(_)) => return Err(error),
                Err(ReadError::Damaged | ReadError::Gone) => {}
            }
            // Compaction may have moved the record in the meantime, and removed or recycled its file.
            if failed_at == Some(entry.place()) {
                self.shards.mark_damaged(position, entry.place());
                planted!(DamagedIsAbsent, return Ok(None));
                return Err(ReadError::Damaged);
            }
            failed_at = Some(entry.place());
        }
    }

    /// Reads the frame at an entry's address, and checks that it holds that entry's record.
    fn read_entry(
        &self,
        entry: &Entry,
        key: Option<&Key>,
        mode: ReadMode,
    ) -> Result<(Key, Record), ReadError> {
        let place = entry.place();
        let bytes = len(entry.bytes());
        if entry.bytes() > MOST_SHARED_BYTES {
            let mut buf = Vec::new();
            let (kind, payload) = self.log.read_with(mode, place, bytes, &mut buf)?;
            let frame = Bytes::from(buf).slice(payload);
            return self.record_of(entry, key, kind, &frame, |part| share_or_copy(&frame, part));
        }
        BUFFER.with(|buf| {
            let buf = &mut *buf.borrow_mut();
            let (kind, payload) = self.log.read_with(mode, place, bytes, buf)?;
            let frame = &buf[payload];
            let record = self.record_of(entry, key, kind, frame, Bytes::copy_from_slice)?;
            // Cache only point reads: a scan does not read the same record again soon.
            if key.is_some() && self.options.cache_bytes > 0 {
                self.shards.keep(entry, frame);
            }
            Ok(record)
        })
    }

    /// Decodes a frame and checks that it matches `entry`, which a valid checksum alone does not prove.
    fn record_of(
        &self,
        entry: &Entry,
        key: Option<&Key>,
        kind: u8,
        frame: &[u8],
        keep: impl Fn(&[u8]) -> Bytes,
    ) -> Result<(Key, Record), ReadError> {
        let view = decode_record_view(frame).map_err(|_| ReadError::Damaged)?;
        let is_it = kind == KIND_RECORD
            && key.is_none_or(|key| key.as_bytes() == view.key)
            && view.version == entry.version(&self.shards.writers);
        if !is_it {
            return Err(ReadError::Damaged);
        }
        let key = match key {
            Some(key) => key.clone(),
            None => Key::new(keep(view.key)).map_err(|_| ReadError::Damaged)?,
        };
        Ok((key, kept(&view, keep)))
    }
}

/// Converts a borrowed record to an owned one. `keep` copies or shares the value's bytes.
fn kept(view: &RecordView<'_>, keep: impl Fn(&[u8]) -> Bytes) -> Record {
    let RecordView { version, expires_ms, value, .. } = *view;
    Record { version, expires_ms, value: value.map(keep) }
}

/// Converts a frame size to the `u32` that the log uses.
pub(super) fn len(bytes: u64) -> u32 {
    u32::try_from(bytes).expect("a frame is below 4 GiB")
}
