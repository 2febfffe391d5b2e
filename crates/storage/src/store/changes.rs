//! Reads the log in order, for callers that follow the changes of a store.
//!
//! Compaction copies the live records of a segment to the end of the log before it removes the segment. A reader that skips a
//! removed segment therefore still finds the last record of every key, unless that record was purged.

use quorate_record::{
    Key, Timestamp, decode_record_head, decode_record_view, internal::FormatByte,
};

use super::{Core, KIND_RECORD, Store, StoredKey};
use crate::{
    log::{
        frame::{FrameHeader, HEADER_BYTES},
        queue::LogAddress,
        read::ReadError,
        segment::{DATA_OFFSET, Window},
    },
    store::index::SHARDS,
};

/// The number of index entries copied per lock acquisition.
const BATCH_ENTRIES: usize = 512;

/// The last frame that a reader has consumed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogMark {
    /// The frame's sequence number.
    pub seq: u64,
    /// The frame's offset in its segment, or 0 if it is not known.
    pub offset: u32,
    /// The checksum of the frame's payload. A log that lost its tail reuses sequence numbers, but not checksums.
    pub checksum: u32,
}

/// The result of [`Store::changes`].
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredChanges {
    /// The records, in the order in which they were written. This includes the copies that compaction makes.
    pub records: Vec<StoredKey>,
    /// Where to continue.
    pub next: LogMark,
    /// Whether all writes that completed before the call have been read.
    pub is_end: bool,
    /// Whether a segment was skipped because compaction has removed it.
    pub has_skipped: bool,
    /// Whether frames were skipped because they cannot be read.
    pub is_damaged: bool,
}

impl LogMark {
    const fn after(seq: u64) -> Self {
        Self { seq, offset: 0, checksum: 0 }
    }

    fn of(header: &FrameHeader, offset: u64) -> Self {
        let offset = u32::try_from(offset).unwrap_or(0);
        Self { seq: header.seq, offset, checksum: header.payload_crc }
    }
}

impl Store {
    /// Returns the mark of the last completed write.
    ///
    /// # Errors
    /// [`ReadError::Io`].
    pub fn end_mark(&self) -> Result<LogMark, ReadError> {
        let (seq, place) = {
            let account = self.core.shards.account();
            (account.applied_seq, account.applied_place)
        };
        let header = place.map(|place| self.core.header_at(place)).transpose()?.flatten();
        Ok(match header.zip(place) {
            Some((header, place)) if header.seq == seq => LogMark::of(&header, place.offset),
            _ => LogMark::after(seq),
        })
    }

    /// Returns a mark that precedes every record of the store with a timestamp of at least `since`. This scans the index.
    ///
    /// # Errors
    /// [`ReadError::Io`].
    pub fn mark_before(&self, since: Timestamp) -> Result<LogMark, ReadError> {
        let end = self.end_mark()?;
        let mut first = None;
        let mut batch = Vec::new();
        for shard in 0..SHARDS {
            let mut after = None;
            loop {
                self.core.shards.copy_entries(shard, after, BATCH_ENTRIES, &mut batch);
                let Some(last) = batch.last() else { break };
                after = Some(last.position());
                let recent = batch.iter().filter(|entry| entry.timestamp() >= since);
                first = recent.map(|entry| entry.place()).chain(first).min();
            }
        }
        let Some(first) = first else { return Ok(end) };
        let seq = match self.core.header_at(first)? {
            Some(header) => header.seq,
            // The frame is damaged, or compaction has just moved it.
            None => self.core.log.segments.with(|slots| {
                let next = slots.iter().find(|slot| slot.number >= first.segment);
                next.map_or(1, |slot| slot.first_seq)
            }),
        };
        Ok(if seq > end.seq { end } else { LogMark::after(seq.saturating_sub(1)) })
    }

    /// Returns up to `limit` records whose keys start with `prefix`, from about `max_bytes` of the log after `after`. Returns
    /// `None` if the mark is not one of this log, for example because a crash has removed its frame.
    ///
    /// # Errors
    /// [`ReadError::Io`].
    pub fn changes(
        &self,
        after: LogMark,
        prefix: &[u8],
        limit: usize,
        max_bytes: u64,
    ) -> Result<Option<StoredChanges>, ReadError> {
        let mut records = Vec::new();
        // With a limit of 0, no frame is read.
        let max_bytes = if limit == 0 { 0 } else { max_bytes };
        let found = self.core.follow_log(after, max_bytes, |payload| {
            records.extend(self.core.change(payload, prefix));
            records.len() < limit
        })?;
        Ok(found.map(|found| {
            if found.next == after {
                records.clear(); // the read is to be repeated
            }
            StoredChanges { records, ..found }
        }))
    }

    /// Reads like [`changes`](Self::changes), but passes every encoded record to `each` instead of returning its key. A record
    /// above `max_bytes` is read alone. If the returned mark equals `after`, the caller must discard the records,
    /// because their segment was recycled during the read.
    ///
    /// # Errors
    /// [`ReadError::Io`].
    #[doc(hidden)]
    pub fn encoded_changes(
        &self,
        after: LogMark,
        max_bytes: u64,
        mut each: impl FnMut(&[u8]),
    ) -> Result<Option<StoredChanges>, ReadError> {
        self.core.follow_log(after, max_bytes, |payload| {
            each(payload);
            true
        })
    }
}

/// A segment and its sequence numbers.
struct Span {
    number: u64,
    first_seq: u64,
    /// `u64::MAX` for the segment that is being written.
    last_seq: u64,
}

impl Core {
    /// Reads like [`Store::changes`], but passes each encoded record to `each`, which returns whether to continue.
    pub(super) fn follow_log(
        &self,
        after: LogMark,
        max_bytes: u64,
        mut each: impl FnMut(&[u8]) -> bool,
    ) -> Result<Option<StoredChanges>, ReadError> {
        let applied = self.shards.account().applied_seq;
        if after.seq > applied || !self.has_mark(after)? {
            return Ok(None);
        }
        let mut found = StoredChanges { next: after, is_end: true, ..StoredChanges::default() };
        if after.seq == applied {
            return Ok(Some(found));
        }
        let Some(segment) = self.segment_from(after.seq + 1) else {
            let next = LogMark::after(applied);
            return Ok(Some(StoredChanges { next, is_damaged: true, ..found }));
        };
        let window = self.window(segment.number)?;
        let Some(mut window) = window.filter(|_| segment.first_seq <= after.seq + 1) else {
            // The copies of the skipped records may be newer than `applied`, so this is never the end.
            let next = LogMark::after(after.seq.max(segment.first_seq - 1).min(applied));
            return Ok(Some(StoredChanges { next, is_end: false, has_skipped: true, ..found }));
        };

        let last_seq = segment.last_seq.min(applied);
        let (mut seq, mut offset) = match after.offset {
            1.. if after.seq >= segment.first_seq => (after.seq, u64::from(after.offset)),
            _ => (segment.first_seq, DATA_OFFSET),
        };
        // A reader that keeps up needs only a few frames.
        window.limit_reads((last_seq - seq + 1).saturating_mul(1024));
        let mut read_bytes = 0;
        let mut wants_more = true;
        while seq <= last_seq && wants_more && read_bytes < max_bytes {
            let header = window.header(offset).filter(|header| header.seq == seq);
            let Some(header) = header else {
                found.next = LogMark::after(last_seq);
                found.is_damaged = true;
                break;
            };
            if seq > after.seq {
                if read_bytes > 0 && u64::from(header.frame_bytes()) > max_bytes {
                    break;
                }
                if header.kind == KIND_RECORD {
                    match window.payload(offset, &header) {
                        Some(payload) => wants_more = each(payload),
                        None => found.is_damaged = true,
                    }
                }
                found.next = LogMark::of(&header, offset);
                read_bytes += u64::from(header.frame_bytes());
            }
            seq += 1;
            offset += u64::from(header.frame_bytes());
        }
        // The file may have been recycled for another segment during the read.
        if found.is_damaged && !self.log.segments.has(segment.number) {
            return Ok(Some(StoredChanges { next: after, ..StoredChanges::default() }));
        }
        found.is_end = found.next.seq == applied;
        Ok(Some(found))
    }

    /// The segment that contains the frame `seq`, or else the next one. A log has no segment before its first write.
    fn segment_from(&self, seq: u64) -> Option<Span> {
        self.log.segments.with(|slots| {
            let (newest, sealed) = slots.split_last()?;
            let (slot, last_seq) = match sealed.get(sealed.partition_point(|it| it.end_seq <= seq))
            {
                Some(slot) => (slot, slot.end_seq - 1),
                None => (newest, u64::MAX),
            };
            Some(Span { number: slot.number, first_seq: slot.first_seq, last_seq })
        })
    }

    /// A reader for a segment; `None` if it has been removed.
    fn window(&self, segment: u64) -> Result<Option<Window>, ReadError> {
        let open = |file| Window::open(file, segment, self.log.max_payload_bytes());
        Ok(self.log.segments.file(segment)?.map(open).transpose()?)
    }

    fn header_at(&self, place: LogAddress) -> Result<Option<FrameHeader>, ReadError> {
        Ok(self.window(place.segment)?.and_then(|mut window| {
            window.limit_reads(HEADER_BYTES as u64);
            window.header(place.offset)
        }))
    }

    /// Whether the log has the frame of a mark. A mark in a removed segment cannot be checked, and counts as valid.
    fn has_mark(&self, mark: LogMark) -> Result<bool, ReadError> {
        let Some(segment) = self.segment_from(mark.seq) else { return Ok(true) };
        if mark.offset == 0 || segment.first_seq > mark.seq {
            return Ok(true);
        }
        let place = LogAddress { segment: segment.number, offset: mark.offset.into() };
        let found = self.header_at(place)?.map(|header| LogMark::of(&header, place.offset));
        Ok(found == Some(mark) || !self.log.segments.has(segment.number))
    }

    /// The record in a frame, if its key starts with `prefix`.
    fn change(&self, payload: &[u8], prefix: &[u8]) -> Option<StoredKey> {
        let head = decode_record_head(payload).ok().filter(|head| head.key.starts_with(prefix))?;
        let absent = head.name.is_none().then(|| decode_record_view(payload).ok()).flatten();
        // This would look like a delete. Any other lock may be the only record of the write before it.
        if absent.as_ref().is_some_and(|it| it.is_lock_of_new_key()) {
            return None;
        }
        let earlier_delete = absent.and_then(|it| it.earlier_delete());
        // The value of a key that is no longer in the index was deleted, and its tombstone may be gone from the log.
        let is_lasting = head.name.is_some() && head.expiry_ms.is_none();
        // A record that is newer than the index was discarded with its range, and would hide the current one from a watcher.
        let current = self.shards.get(self.position(head.key));
        if current.map_or(is_lasting, |it| {
            it.timestamp() < head.version.timestamp && !head.version.is_dot()
        }) {
            return None;
        }
        let key = Key::new(head.key.to_vec()).ok()?;
        Some(StoredKey {
            key,
            version: head.version,
            name: head.name,
            absent_since: earlier_delete
                .map(|it| if it.is_buried() { Timestamp::ZERO } else { it.timestamp }),
            expiry_ms: head.expiry_ms,
            is_locked: false,
            format: FormatByte::Unknown,
        })
    }
}
