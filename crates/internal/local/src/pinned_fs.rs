//! Keeps a running node out of a directory that has taken the place of its own (`docs/design/log.md`).
//!
//! Open files move with their directory, but paths do not. A segment that the log started in the other directory would
//! receive all later writes, even after the original is back.

use std::{
    io::{self, ErrorKind},
    ops::Range,
    path::Path,
    sync::Arc,
};

use quorate_storage::fs::{DiskSpace, File, Fs};

use crate::pins::Pins;

/// A file system on which a replaced data directory looks like a missing one.
///
/// A replacement can fall between a check and its operation. The directory sync that makes a new file durable then fails.
pub(crate) struct PinnedFs {
    inner: Arc<dyn Fs>,
    pub(crate) pins: Arc<Pins>,
}

/// A file that checks the directory after each sync. The sync itself also succeeds in a deleted file.
struct CheckedFile {
    inner: Arc<dyn File>,
    pins: Arc<Pins>,
}

impl PinnedFs {
    pub(crate) fn new(inner: Arc<dyn Fs>) -> Self {
        Self { inner, pins: Arc::default() }
    }

    fn checked(&self) -> io::Result<&dyn Fs> {
        if self.pins.check()? {
            let cause = "the data directory was deleted, moved or replaced";
            return Err(io::Error::new(ErrorKind::NotFound, cause));
        }
        Ok(&*self.inner)
    }

    fn checked_file(&self, inner: Arc<dyn File>) -> Arc<dyn File> {
        Arc::new(CheckedFile { inner, pins: Arc::clone(&self.pins) })
    }
}

impl Fs for PinnedFs {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let file = self.checked()?.create(path)?;
        self.pins.add(path);
        Ok(self.checked_file(file))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.checked()?.open(path).map(|file| self.checked_file(file))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let fs = self.checked()?;
        self.pins.remove(from);
        fs.rename(from, to)?;
        self.pins.remove(from);
        self.pins.add(to);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let fs = self.checked()?;
        self.pins.remove(path);
        fs.remove(path).inspect(|()| self.pins.remove(path))
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.checked()?.remove_dir(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.checked()?.list(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.checked()?.sync_dir(dir)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.checked()?.create_dir_all(dir)
    }

    fn space(&self, dir: &Path) -> Option<DiskSpace> {
        self.inner.space(dir)
    }
}

impl File for CheckedFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.inner.read_at(buf, offset)
    }

    fn read_cached_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.inner.read_cached_at(buf, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.inner.write_at(bytes, offset)
    }

    fn allocate(&self, range: Range<u64>) -> io::Result<()> {
        self.inner.allocate(range)
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.inner.set_len(bytes)
    }

    fn size(&self) -> io::Result<u64> {
        self.inner.size()
    }

    // An error would fail the log until a restart, although the directory can be moved back.
    fn sync_data(&self) -> io::Result<()> {
        self.inner.sync_data().inspect(|()| self.pins.check_active_segments())
    }

    fn avoid_copy_on_write(&self) -> bool {
        self.inner.avoid_copy_on_write()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quorate_storage::RealFs;

    use super::*;

    fn pinned(log: &Path) -> PinnedFs {
        let pinned = PinnedFs::new(Arc::new(RealFs));
        pinned.create_dir_all(log).unwrap();
        pinned.create_dir_all(&log.with_file_name("hints")).unwrap();
        pinned.pins.pin(log, &log.with_file_name("hints")).unwrap();
        pinned
    }

    #[test]
    fn a_log_that_is_moved_emptied_or_copied_counts_as_replaced_until_it_is_back() {
        let dir = tempfile::tempdir().unwrap();
        let [log, moved] = ["log", "moved"].map(|name| dir.path().join(name));
        let pinned = pinned(&log);
        let is_replaced_after =
            |change: io::Result<()>| change.and_then(|()| pinned.pins.check()).unwrap();
        assert!(is_replaced_after(fs::rename(&log, &moved)));
        assert!(!is_replaced_after(fs::rename(&moved, &log)));
        assert!(!is_replaced_after(pinned.create(&log.join("newest")).map(drop)));
        assert!(is_replaced_after(fs::rename(&log, &moved)));
        assert!(is_replaced_after(fs::create_dir(&log)));
        assert!(is_replaced_after(fs::write(log.join("newest"), "")));
        assert!(is_replaced_after(fs::remove_dir_all(&log)));
        assert!(!is_replaced_after(fs::rename(&moved, &log)));
    }

    #[test]
    fn only_the_active_segments_count_as_replaced_and_others_as_missing() {
        let dir = tempfile::tempdir().unwrap();
        let [log, hints, spare] =
            ["log", "hints", "log/spare-1.qspare"].map(|name| dir.path().join(name));
        let name = |number: u64| format!("{number:016x}.qlog");
        let [first, second, third] = [1, 2, 3].map(|number| log.join(name(number)));
        let pinned = pinned(&log);
        for segment in [&first, &second] {
            pinned.create(&spare).unwrap();
            pinned.rename(&spare, segment).unwrap();
        }
        pinned.rename(&first, &spare).unwrap();
        pinned.rename(&spare, &third).unwrap();
        let [earlier_hints, active_hints] = [4, 5].map(|number| hints.join(name(number)));
        for path in [&spare, &earlier_hints, &active_hints] {
            pinned.create(path).unwrap();
        }
        for other in [spare, second, earlier_hints] {
            assert_eq!(pinned.pins.missing_segment(), None);
            fs::rename(&other, dir.path().join("aside")).unwrap();
            assert!(!pinned.pins.check().unwrap());
            let is_segment = other.extension().is_some_and(|it| it == "qlog");
            assert_eq!(pinned.pins.missing_segment(), is_segment.then(|| other.clone()));
            fs::rename(dir.path().join("aside"), other).unwrap();
        }
        for active in [third, active_hints] {
            assert!(!pinned.pins.check().unwrap());
            fs::rename(&active, dir.path().join("aside")).unwrap();
            assert!(pinned.pins.check().unwrap());
            fs::rename(dir.path().join("aside"), active).unwrap();
        }
    }
}
