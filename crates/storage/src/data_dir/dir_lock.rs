//! An advisory lock that limits a data directory to one process at a time.

use std::{
    fs::{File, OpenOptions, TryLockError},
    io::{self, Read, Seek, Write},
    path::{Path, PathBuf},
};

use rustix::io::Errno;

use crate::fs::create_private_dirs;

/// A lock on a data directory. It is released when this value is dropped or the process exits, even
/// if the process is killed.
#[derive(Debug)]
pub struct DirLock {
    _file: File,
}

/// An error from locking a data directory.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// Another process holds the lock.
    #[error(
        "{dir} is in use by {holder}; stop that process or choose another data directory (--data-dir)"
    )]
    Held {
        /// The directory.
        dir: PathBuf,
        /// The description that the holder wrote to the lock file, such as `process 1234`.
        holder: String,
    },
    /// A file system operation failed.
    #[error("cannot lock {dir}")]
    Io {
        /// The directory.
        dir: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
}

/// Takes an exclusive lock on the file `LOCK` in `dir`, creating the directory if necessary. This always uses the
/// real file system.
///
/// The lock is an `flock`, so the operating system releases it if the process is killed. The file is never removed.
///
/// # Errors
/// [`LockError::Held`] if the lock is already held, by this process or another one. [`LockError::Io`] for any other
/// failure.
pub fn lock_dir(dir: &Path) -> Result<DirLock, LockError> {
    let failed = |source| LockError::Io { dir: dir.to_path_buf(), source };
    create_private_dirs(dir).map_err(failed)?;
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false);
    let mut file = options.open(dir.join("LOCK")).map_err(failed)?;
    file.try_lock().map_err(|error| lock_error(error, &mut file, dir))?;
    let mut sign = || {
        file.set_len(0)?;
        file.rewind()?;
        writeln!(file, "process {}", std::process::id())
    };
    // The pid only tells other processes who holds the lock. Writing it fails on a full disk, but the lock still
    // holds.
    let _: io::Result<()> = sign();
    Ok(DirLock { _file: file })
}

/// Takes a shared lock on `dir`, which makes [`lock_dir`] fail, without modifying the directory. Several processes
/// may hold it at once.
///
/// Returns `None` if there is no `LOCK` file, which means that no process has used the directory.
///
/// # Errors
/// See [`lock_dir`].
pub fn lock_dir_unchanged(dir: &Path) -> Result<Option<DirLock>, LockError> {
    let mut file = match File::open(dir.join("LOCK")) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(LockError::Io { dir: dir.to_path_buf(), source }),
    };
    // Use a shared lock: on NFS and SMB, `flock` is emulated with byte-range locks, and an exclusive one requires a
    // file that is open for writing (flock(2)).
    file.try_lock_shared().map_err(|error| lock_error(error, &mut file, dir))?;
    Ok(Some(DirLock { _file: file }))
}

fn lock_error(error: TryLockError, file: &mut File, dir: &Path) -> LockError {
    let dir = dir.to_path_buf();
    match error {
        // The file is already open, so `EACCES` also means that it is locked: byte-range locks may report either error.
        TryLockError::Error(source) if Errno::from_io_error(&source) != Some(Errno::ACCESS) => {
            LockError::Io { dir, source }
        }
        _ => LockError::Held { dir, holder: holder(file) },
    }
}

/// Reads the holder's description from the lock file, or returns a generic one if none has been written yet.
fn holder(file: &mut File) -> String {
    let mut text = String::new();
    let read = file.take(64).read_to_string(&mut text);
    match text.trim() {
        "" => "another process".to_owned(),
        _ if read.is_err() => "another process".to_owned(),
        named => named.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::{assert_matches, fs};

    use super::*;

    #[test]
    fn the_error_names_the_process_that_has_the_lock() {
        let dir = tempfile::tempdir().unwrap();
        let first = lock_dir(dir.path()).unwrap();
        let error = lock_dir(dir.path()).unwrap_err();
        let LockError::Held { holder, .. } = &error else { panic!("locked twice") };
        assert_eq!(*holder, format!("process {}", std::process::id()));
        assert!(error.to_string().contains("stop that process or choose another data directory"));
        drop(first);
        lock_dir(dir.path()).unwrap();
    }

    #[test]
    fn a_lock_for_looking_changes_nothing_and_keeps_others_out() {
        let dir = tempfile::tempdir().unwrap();
        assert!(lock_dir_unchanged(dir.path()).unwrap().is_none());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        let held = lock_dir(dir.path()).unwrap();
        let refused = lock_dir_unchanged(dir.path()).unwrap_err();
        assert_matches!(refused, LockError::Held { .. });
        drop(held);
        let _looking = lock_dir_unchanged(dir.path()).unwrap().unwrap();
        lock_dir(dir.path()).unwrap_err();
    }

    #[test]
    fn a_lock_for_looking_needs_no_right_to_write_and_is_shared() {
        let dir = tempfile::tempdir().unwrap();
        drop(lock_dir(dir.path()).unwrap());
        let mut read_only = fs::metadata(dir.path().join("LOCK")).unwrap().permissions();
        read_only.set_readonly(true);
        fs::set_permissions(dir.path().join("LOCK"), read_only).unwrap();
        // An exclusive lock would reject the second caller. It would also fail on NFS, which requires a writable file
        // for it.
        let first = lock_dir_unchanged(dir.path()).unwrap();
        let second = lock_dir_unchanged(dir.path()).unwrap();
        assert!(first.is_some() && second.is_some());
    }

    #[test]
    fn a_missing_folder_is_created() {
        let dir = tempfile::tempdir().unwrap();
        let below = dir.path().join("a/b");
        let _lock = lock_dir(&below).unwrap();
        assert!(below.join("LOCK").exists());
    }
}
