//! Releases segments that are no longer needed, in any order.
//!
//! A release is recorded durably before the file is removed. A missing segment that is not recorded was therefore
//! lost. A recorded segment whose file still exists is removed when the log is next opened.

use std::{
    collections::VecDeque,
    io,
    path::Path,
    sync::{Arc, PoisonError, atomic::Ordering},
};

use crate::{
    fs::{File, Fs, is_passing},
    log::{
        Log,
        released::{Released, ReleasedFile},
        segment::segment_path,
        segments::Slot,
        space::Space,
    },
};

/// The released segments, and those of their files that have not been removed yet.
pub(crate) struct Release {
    file: ReleasedFile,
    released: Released,
    /// Whether this process has synced the record. One written by an earlier process may not be durable.
    is_recorded: bool,
    leaving: VecDeque<Leaving>,
}

/// The file of a released segment, waiting to be removed or recycled.
struct Leaving {
    number: u64,
    /// The open handle, which readers may still share.
    file: Option<Arc<dyn File>>,
    /// The number of leading bytes that are known to be allocated.
    allocated_bytes: u64,
}

impl Release {
    /// Resumes from an earlier process: `released` is what it recorded, and `leftovers` are the files that it did not
    /// get to remove.
    pub(crate) fn new(file: ReleasedFile, released: Released, leftovers: Vec<u64>) -> Self {
        let leaving = |number| Leaving { number, file: None, allocated_bytes: 0 };
        let leaving = leftovers.into_iter().map(leaving).collect();
        Self { file, released, is_recorded: false, leaving }
    }

    /// Returns the released segments.
    pub(crate) fn released(&self) -> &Released {
        &self.released
    }

    /// Creates the `released` file for a log that has none.
    pub(crate) fn create(&mut self, fs: &dyn Fs, dir: &Path) -> io::Result<()> {
        self.file.create(fs, dir, &self.released)
    }

    /// Removes leftover files. If disk space or another resource has run out, leaves them for later.
    pub(crate) fn clear(&mut self, fs: &dyn Fs, dir: &Path, space: &Space) -> io::Result<()> {
        match self.finish(fs, dir, space) {
            Err(error) if is_passing(&error) => Ok(()),
            outcome => outcome,
        }
    }

    fn record(&mut self, fs: &dyn Fs, dir: &Path, released: Released) -> io::Result<()> {
        self.file.record(fs, dir, &released)?;
        self.released = released;
        self.is_recorded = true;
        Ok(())
    }

    fn finish(&mut self, fs: &dyn Fs, dir: &Path, space: &Space) -> io::Result<()> {
        if !self.is_recorded && !self.leaving.is_empty() {
            self.record(fs, dir, self.released.clone())?;
        }
        while let Some(Leaving { number, file, allocated_bytes }) = self.leaving.front() {
            // Do not recycle a file that a reader still has open, or it would see another segment's data.
            let is_read = file.as_ref().is_some_and(|file| Arc::strong_count(file) > 1);
            match space.recycle(&segment_path(dir, *number), *allocated_bytes, !is_read) {
                // An earlier attempt may already have removed the file.
                Err(error) if error.kind() == io::ErrorKind::NotFound => fs.sync_dir(dir)?,
                outcome => outcome?,
            }
            self.leaving.pop_front();
        }
        Ok(())
    }
}

impl Log {
    /// Removes a segment from the log, and recycles or deletes its file. Any segment can be removed
    /// except the one that is being written. Data that is still needed must already be durable
    /// elsewhere. Removing a segment twice is not an error.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidInput`] if the segment is still being written. After any other I/O error, the next
    /// call retries the unfinished work.
    pub fn release(&self, segment: u64) -> io::Result<()> {
        let newest = self.segments.with(|slots| slots.last().map(|slot| slot.number));
        if newest.is_none_or(|newest| newest <= segment) {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        self.release_all(&[segment])
    }

    /// Removes all complete segments whose frames have sequence numbers below `seq`, and recycles
    /// or deletes their files.
    ///
    /// # Errors
    /// Any I/O error. The next call retries the unfinished work.
    pub fn recycle_below(&self, seq: u64) -> io::Result<()> {
        let numbers: Vec<u64> = self.segments.with(|slots| {
            let older = slots.split_last().map_or(&[][..], |(_newest, older)| older);
            older.iter().filter(|slot| slot.end_seq <= seq).map(|slot| slot.number).collect()
        });
        self.release_all(&numbers)
    }

    /// Releases these segments, which must not include the newest.
    fn release_all(&self, numbers: &[u64]) -> io::Result<()> {
        let mut guard = self.release.lock().unwrap_or_else(PoisonError::into_inner);
        let release = &mut *guard;
        // No other thread can remove a segment while the lock is held.
        let mut released = release.released.clone();
        let mut found = Vec::new();
        let mut bytes = 0;
        self.segments.with(|slots| {
            for slot in slots.iter().filter(|slot| numbers.contains(&slot.number)) {
                released.add(slot.number, slot.first_seq, slot.end_seq);
                found.push(slot.number);
                bytes += slot.used_bytes;
            }
            if let Some(oldest) = slots.iter().find(|slot| !numbers.contains(&slot.number)) {
                released.set_oldest(oldest.number, oldest.first_seq);
            }
        });
        if !found.is_empty() {
            release.record(&**self.fs(), self.dir(), released)?;
        }
        self.leaving_bytes.store(bytes, Ordering::SeqCst);
        for number in found {
            let slot = self.segments.remove(number);
            let allocated_bytes = slot.as_ref().map_or(0, Slot::allocated_bytes);
            let file = slot.and_then(|slot| slot.file);
            release.leaving.push_back(Leaving { number, file, allocated_bytes });
        }
        let finished = release.finish(&**self.fs(), self.dir(), &self.space);
        self.leaving_bytes.store(0, Ordering::SeqCst);
        finished
    }
}
