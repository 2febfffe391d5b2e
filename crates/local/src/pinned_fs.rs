//! Keeps a running node out of a directory that has taken the place of its own (decision 6).
//!
//! Open files move with their directory, but paths do not. A segment that the log started in the other directory would
//! receive all later writes, even after the original is back.

use std::{
    io::{self, ErrorKind},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

use quorate_storage::fs::{DiskSpace, File, Fs};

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
    pin: OnceLock<(PathBuf, FileId)>,
}

impl PinnedFs {
    pub(crate) fn new(inner: Arc<dyn Fs>) -> Self {
        Self { inner, pin: OnceLock::new() }
    }

    /// Makes operations fail whenever `path` does not lead to `file`. Only the first call counts.
    pub(crate) fn pin(&self, path: PathBuf, file: FileId) {
        self.pin.get_or_init(|| (path, file));
    }

    fn checked(&self) -> io::Result<&dyn Fs> {
        if let Some((path, file)) = self.pin.get()
            && file_id(path)? != Some(*file)
        {
            let cause = "the data directory was deleted, moved or replaced";
            return Err(io::Error::new(ErrorKind::NotFound, cause));
        }
        Ok(&*self.inner)
    }
}

impl Fs for PinnedFs {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.checked()?.create(path)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.checked()?.open(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.checked()?.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.checked()?.remove(path)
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
