//! The table of a log's segments, and the cache of their open files.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use crate::{
    fs::{File, Fs},
    log::{
        page_cache::{PageCache, ReadMode},
        segment::{DATA_OFFSET, segment_path},
    },
    sync::{RwLock, RwLockReadGuard, RwLockWriteGuard},
};

/// Information about one segment of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentInfo {
    /// The segment number. The file is named after it, in hexadecimal.
    pub number: u64,
    /// The sequence number of the segment's first frame.
    pub first_seq: u64,
    /// The byte offset at which the last frame ends. For a segment that was skipped during recovery, this is the
    /// file's length.
    pub used_bytes: u64,
    /// Whether the segment is complete: a newer one exists, so nothing more is written to it.
    pub sealed: bool,
}

/// A segment's entry in the table.
pub(crate) struct Slot {
    pub(crate) number: u64,
    pub(crate) first_seq: u64,
    /// The sequence number after the last frame. For the newest segment, this is not updated until it is sealed.
    pub(crate) end_seq: u64,
    /// The offset at which the last frame ends. For the newest segment, this is not updated until it is sealed.
    pub(crate) used_bytes: u64,
    pub(crate) file: Option<Arc<dyn File>>,
    /// Whether this process wrote the file from its start, so that it has no hole before `used_bytes`. An older file
    /// may be a sparse copy.
    pub(crate) is_filled: bool,
    /// The reference bit of the clock algorithm: whether the file was read since it was last considered for closing.
    pub(crate) is_read: AtomicBool,
}

/// All segments of a log, oldest first.
///
/// No file is read, written or closed under the lock, so readers and statistics never wait for the disk.
pub(crate) struct Segments {
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    /// The maximum number of open files, not counting the newest segment.
    max_open: usize,
    table: RwLock<Table>,
    pub(crate) page_cache: PageCache,
}

struct Table {
    slots: Vec<Slot>,
    /// The number of open files, not counting the newest segment.
    open: usize,
    /// The next file to consider for closing (the clock algorithm).
    hand: usize,
}

impl Slot {
    /// Creates the entry for a new, empty segment.
    pub(crate) fn new(number: u64, first_seq: u64, file: Arc<dyn File>) -> Self {
        Self {
            number,
            first_seq,
            end_seq: first_seq,
            used_bytes: DATA_OFFSET,
            file: Some(file),
            is_filled: true,
            is_read: AtomicBool::new(false),
        }
    }

    /// Returns the number of leading bytes of the file that are known to be allocated.
    pub(crate) fn allocated_bytes(&self) -> u64 {
        if self.is_filled { self.used_bytes } else { 0 }
    }
}

impl Segments {
    pub(crate) fn new(fs: Arc<dyn Fs>, dir: &Path, max_open: usize, slots: Vec<Slot>) -> Self {
        let older = slots.len().saturating_sub(1);
        let open = slots[..older].iter().filter(|slot| slot.file.is_some()).count();
        let segments = Self {
            fs,
            dir: dir.to_path_buf(),
            max_open,
            table: RwLock::new(Table { slots, open, hand: 0 }),
            page_cache: PageCache::default(),
        };
        segments.close_surplus(segments.lock());
        segments
    }

    /// Records the final size and end sequence number of the newest segment.
    pub(crate) fn seal(&self, used_bytes: u64, end_seq: u64) {
        if let Some(last) = self.lock().slots.last_mut() {
            last.used_bytes = used_bytes;
            last.end_seq = end_seq;
        }
    }

    /// Adds a segment newer than all others.
    pub(crate) fn push(&self, slot: Slot) {
        let mut table = self.lock();
        table.open += usize::from(table.slots.last().is_some_and(|last| last.file.is_some()));
        table.slots.push(slot);
        self.close_surplus(table);
    }

    /// Returns the file of a segment, opening it if necessary, or `None` if the segment no longer exists.
    pub(crate) fn file(&self, number: u64) -> io::Result<Option<Arc<dyn File>>> {
        self.file_for(number, ReadMode::Blocking)
    }

    /// Like [`Self::file`], but opens a file only if `mode` allows blocking.
    pub(crate) fn file_for(
        &self,
        number: u64,
        mode: ReadMode,
    ) -> io::Result<Option<Arc<dyn File>>> {
        {
            let table = self.read();
            let Some(slot) = table.find(number).map(|at| &table.slots[at]) else { return Ok(None) };
            if let Some(file) = &slot.file {
                // Check before storing, to keep the cache line shared: the flag is usually already set.
                if !slot.is_read.load(Ordering::Relaxed) {
                    slot.is_read.store(true, Ordering::Relaxed);
                }
                return Ok(Some(file.clone()));
            }
        }
        if mode == ReadMode::CachedOnly {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let opened = match self.fs.open(&segment_path(&self.dir, number)) {
            Err(_) if !self.has(number) => return Ok(None),
            opened => opened?,
        };
        let mut table = self.lock();
        let Some(at) = table.find(number) else { return Ok(None) };
        // Another thread may have opened it in the meantime.
        if let Some(file) = &table.slots[at].file {
            return Ok(Some(file.clone()));
        }
        table.slots[at].file = Some(opened.clone());
        table.slots[at].is_read.store(true, Ordering::Relaxed);
        table.open += 1;
        self.close_surplus(table);
        Ok(Some(opened))
    }

    /// Whether the segment exists.
    pub(crate) fn has(&self, number: u64) -> bool {
        self.read().find(number).is_some()
    }

    /// Calls `f` with all segments, oldest first, under the read lock.
    pub(crate) fn with<T>(&self, f: impl FnOnce(&[Slot]) -> T) -> T {
        f(&self.read().slots)
    }

    /// Removes a segment from the table, so that later lookups fail.
    pub(crate) fn remove(&self, number: u64) -> Option<Slot> {
        let mut table = self.lock();
        let at = table.find(number)?;
        let slot = table.slots.remove(at);
        table.open -= usize::from(slot.file.is_some() && at < table.slots.len());
        if table.hand > at {
            table.hand -= 1;
        }
        Some(slot)
    }

    /// Closes approximately the least recently read files until at most `max_open` remain open.
    fn close_surplus(&self, mut table: RwLockWriteGuard<'_, Table>) {
        let mut closed = Vec::new();
        let older = table.slots.len().saturating_sub(1);
        while table.open > self.max_open {
            let hand = table.hand % older;
            table.hand = hand + 1;
            let slot = &mut table.slots[hand];
            if slot.file.is_some() && !std::mem::take(slot.is_read.get_mut()) {
                closed.extend(slot.file.take());
                table.open -= 1;
            }
        }
        drop(table);
        drop(closed);
    }

    fn read(&self) -> RwLockReadGuard<'_, Table> {
        self.table.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> RwLockWriteGuard<'_, Table> {
        self.table.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Table {
    fn find(&self, number: u64) -> Option<usize> {
        let slots = &self.slots;
        // Without gaps, which is common, the number gives the index directly. With gaps, the index is smaller.
        let guess = number.checked_sub(slots.first()?.number)?;
        let guess = usize::try_from(guess).unwrap_or(usize::MAX).min(slots.len());
        if slots.get(guess).is_some_and(|slot| slot.number == number) {
            return Some(guess);
        }
        slots[..guess].binary_search_by_key(&number, |slot| slot.number).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault::FaultFs;

    const DIR: &str = "/";

    fn segments(numbers: &[u64], max_open: usize) -> (FaultFs, Segments) {
        let fs = FaultFs::new();
        let slots = numbers
            .iter()
            .map(|number| {
                let file = fs.create(&segment_path(DIR.as_ref(), *number)).unwrap();
                Slot::new(*number, number * 10, file)
            })
            .collect();
        let segments = Segments::new(Arc::new(fs.clone()), DIR.as_ref(), max_open, slots);
        (fs, segments)
    }

    fn open(segments: &Segments) -> Vec<u64> {
        segments.with(|slots| {
            let open = slots.iter().filter(|slot| slot.file.is_some());
            open.map(|slot| slot.number).collect()
        })
    }

    #[test]
    fn a_segment_is_found_among_gaps_and_a_missing_one_is_not() {
        let numbers = [3, 4, 7, 8, 9, 20];
        let (_fs, segments) = segments(&numbers, 10);
        for number in 0..30 {
            assert_eq!(segments.has(number), numbers.contains(&number), "{number}");
        }
        assert!(segments.remove(7).is_some() && segments.remove(7).is_none());
        assert!(!segments.has(7) && segments.has(8) && segments.has(4));
        assert!(segments.file(7).unwrap().is_none());
    }

    #[test]
    fn no_more_files_are_open_than_allowed_and_those_that_are_read_stay() {
        let (fs, segments) = segments(&[1, 2, 3, 4, 5], 2);
        assert_eq!(open(&segments).len(), 3, "the newest comes on top");
        for number in [1, 2, 3, 1, 4, 1] {
            segments.file(number).unwrap().unwrap();
            assert_eq!(open(&segments).len(), 3);
        }
        assert!(open(&segments).contains(&5));
        let before = fs.operations();
        let last_opened = open(&segments);
        for number in last_opened {
            segments.file(number).unwrap().unwrap();
        }
        assert_eq!(fs.operations(), before, "what is open is not opened again");
        segments.seal(1000, 60);
        segments.push(Slot::new(6, 60, fs.create("/six".as_ref()).unwrap()));
        assert_eq!(open(&segments).len(), 3);
        while let Some(number) = segments.with(|slots| slots.first().map(|slot| slot.number)) {
            segments.remove(number).unwrap();
        }
        assert_eq!(open(&segments), []);
    }
}
