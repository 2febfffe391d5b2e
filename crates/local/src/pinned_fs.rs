//! Keeps a running node out of a directory that has taken the place of its own (decision 6).
//!
//! Open files move with their directory, but paths do not. A segment that the log started in the other directory would
//! receive all later writes, even after the original is back.

use std::{
    io::{self, ErrorKind},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use quorate_storage::fs::{DiskSpace, File, Fs, RealFs};

/// The file in which a log records its newest segment.
pub(crate) const NEWEST_FILE: &str = "newest";

/// The device and inode of a file.
pub(crate) type FileId = (u64, u64);

pub(crate) fn file_id(path: &Path) -> io::Result<Option<FileId>> {
    match path.metadata() {
        Ok(file) => Ok(Some((file.dev(), file.ino()))),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// A file system on which a replaced data directory looks like a missing one.
///
/// A replacement can fall between a check and its operation. The directory sync that makes a new file durable then fails.
pub(crate) struct PinnedFs {
    inner: Arc<dyn Fs>,
    /// Locked for the whole of a check, so that the log cannot release a segment that the check still expects.
    log: Mutex<Option<PinnedLog>>,
}

impl PinnedFs {
    pub(crate) fn new(inner: Arc<dyn Fs>) -> Self {
        Self { inner, log: Mutex::default() }
    }

    /// Makes operations fail whenever the open log in `dir` is replaced. Only the first successful call counts.
    ///
    /// No real path is accessed before this call, which the simulator never makes.
    pub(crate) fn pin(&self, dir: &Path) -> io::Result<()> {
        let mut pinned = self.log();
        if pinned.is_none() {
            let mut log = PinnedLog { dir: dir.to_owned(), newest: None, segment: None };
            // The names are sorted, so the active segment is the last.
            for name in RealFs.list(dir)? {
                log.add(&dir.join(name));
            }
            *pinned = Some(log);
        }
        Ok(())
    }

    /// Whether the log's directory, or a file that the log writes to, was deleted, moved or replaced.
    pub(crate) fn is_replaced(&self) -> io::Result<bool> {
        self.log().as_mut().map_or(Ok(false), PinnedLog::is_replaced)
    }

    fn log(&self) -> MutexGuard<'_, Option<PinnedLog>> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn after_adding(&self, path: &Path) {
        if let Some(log) = &mut *self.log() {
            log.add(path);
        }
    }

    fn before_removing(&self, path: &Path) {
        if let Some(log) = &mut *self.log() {
            log.segment.take_if(|segment| segment.path == path);
        }
    }

    fn checked(&self) -> io::Result<&dyn Fs> {
        if self.is_replaced()? {
            let cause = "the data directory was deleted, moved or replaced";
            return Err(io::Error::new(ErrorKind::NotFound, cause));
        }
        Ok(&*self.inner)
    }
}

impl Fs for PinnedFs {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.checked()?.create(path).inspect(|_| self.after_adding(path))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.checked()?.open(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let fs = self.checked()?;
        self.before_removing(from);
        fs.rename(from, to).inspect(|()| self.after_adding(to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let fs = self.checked()?;
        self.before_removing(path);
        fs.remove(path)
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

/// The files that tell a log from a copy of it. The log keeps them open, so no other file gets their inodes.
struct PinnedLog {
    dir: PathBuf,
    newest: Option<PinnedFile>,
    /// The active segment. Recovery detects by itself that an earlier one lacks frames.
    segment: Option<PinnedFile>,
}

struct PinnedFile {
    path: PathBuf,
    /// Set by the first check. For a new file, that is the directory sync before the log relies on it.
    id: Option<FileId>,
}

impl PinnedLog {
    fn add(&mut self, path: &Path) {
        let pinned = match path.strip_prefix(&self.dir).ok().and_then(Path::to_str) {
            Some(NEWEST_FILE) => &mut self.newest,
            Some(name) if is_segment(name) => &mut self.segment,
            _ => return,
        };
        *pinned = Some(PinnedFile { path: path.to_owned(), id: None });
    }

    fn is_replaced(&mut self) -> io::Result<bool> {
        for file in self.newest.iter_mut().chain(&mut self.segment) {
            if file_id(&file.path)?.is_none_or(|found| *file.id.get_or_insert(found) != found) {
                return Ok(true);
            }
        }
        Ok(!self.dir.try_exists()?)
    }
}

fn is_segment(name: &str) -> bool {
    name.strip_suffix(".qlog")
        .is_some_and(|number| number.len() == 16 && u64::from_str_radix(number, 16).is_ok())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn pinned(log: &Path) -> PinnedFs {
        let pinned = PinnedFs::new(Arc::new(RealFs));
        pinned.create_dir_all(log).unwrap();
        pinned.pin(log).unwrap();
        pinned
    }

    #[test]
    fn a_log_that_is_moved_emptied_or_copied_counts_as_replaced_until_it_is_back() {
        let dir = tempfile::tempdir().unwrap();
        let [log, moved] = ["log", "moved"].map(|name| dir.path().join(name));
        let pinned = pinned(&log);
        let is_replaced_after =
            |change: io::Result<()>| change.and_then(|()| pinned.is_replaced()).unwrap();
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
    fn only_the_active_segment_is_pinned() {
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
        pinned.create_dir_all(&hints).unwrap();
        for other in [hints.join(name(4)), spare] {
            pinned.create(&other).unwrap();
            fs::remove_file(other).unwrap();
        }
        fs::remove_file(second).unwrap();
        assert!(!pinned.is_replaced().unwrap());
        fs::remove_file(third).unwrap();
        assert!(pinned.is_replaced().unwrap());
    }
}
