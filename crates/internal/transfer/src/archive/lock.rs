//! Keeps a second follower out of an archive, and a follower out of the directory below an unmounted volume.

use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, ErrorKind},
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
    time::Duration,
};

use super::{Archive, ArchiveError, files::Name};
use crate::{retry::Retry, store::LOCK_FILE};

/// A follower writes every five seconds. One that has written nothing for this long is taken to have stopped.
pub(super) const MAX_SILENCE: Duration = Duration::from_secs(12);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The exclusive lock on a directory.
pub(super) struct DirectoryLock {
    file: File,
    path: PathBuf,
}

impl DirectoryLock {
    pub(super) fn take(directory: &Path) -> Result<Self, ArchiveError> {
        let path = directory.join(LOCK_FILE);
        let file =
            OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&path);
        let file = file.map_err(ArchiveError::at(directory))?;
        match file.try_lock() {
            Ok(()) => Ok(Self { file, path }),
            Err(TryLockError::WouldBlock) => Err(ArchiveError::Locked(directory.to_owned())),
            Err(TryLockError::Error(error)) => Err(ArchiveError::at(directory)(error)),
        }
    }

    /// Whether the file was removed or replaced, so that another follower could lock the directory.
    pub(super) fn is_lost(&self) -> bool {
        let id = |it: fs::Metadata| (it.dev(), it.ino());
        match fs::metadata(&self.path) {
            Ok(named) => self.file.metadata().ok().map(id) != Some(id(named)),
            Err(error) => error.kind() == ErrorKind::NotFound,
        }
    }
}

/// Waits until a bucket has had no new file for [`MAX_SILENCE`], and returns its archive.
///
/// This only decides which follower gives way. Safety comes from the conditional write of each next number.
pub(super) fn wait_for_silence(archive: Archive) -> Result<Archive, ArchiveError> {
    let (Some(last), Some(silence)) = (archive.last_number(), archive.silence()) else {
        return Ok(archive);
    };
    let mut retry = Retry::start(MAX_SILENCE.saturating_sub(silence), POLL_INTERVAL);
    let mut has_grown = false;
    while !retry.is_over() {
        retry.pause_blocking();
        let next = Name::Changes(last + 1 + u64::from(has_grown));
        match archive
            .store
            .size(&next.to_string())
            .map_err(ArchiveError::at(&archive.path(next)))?
        {
            Some(_) if has_grown => {
                return Err(ArchiveError::Locked(archive.store.location().to_owned()));
            }
            // One file can be the delayed request of a follower that was killed.
            Some(_) => (retry, has_grown) = (Retry::start(MAX_SILENCE, POLL_INTERVAL), true),
            None => {}
        }
    }
    if has_grown { archive.reopen() } else { Ok(archive) }
}

/// The place where the file system of a directory is mounted.
#[derive(Clone, Debug)]
pub(super) struct MountPoint(PathBuf);

impl MountPoint {
    /// `None` for the root file system.
    pub(super) fn of(directory: &Path) -> Option<Self> {
        let directory = fs::canonicalize(directory).ok()?;
        directory.ancestors().find(|it| is_mount_point(it)).map(|it| Self(it.to_owned()))
    }

    /// Fails if the volume is gone. Files would then fill the disk below it, and be hidden once it is back.
    pub(super) fn check(&self) -> Result<(), ArchiveError> {
        if is_mount_point(&self.0) {
            Ok(())
        } else {
            Err(ArchiveError::at(&self.0)(io::Error::other("its volume is no longer mounted")))
        }
    }
}

fn is_mount_point(path: &Path) -> bool {
    let device = |path: &Path| Some(fs::metadata(path).ok()?.dev());
    device(path).zip(path.parent().and_then(device)).is_some_and(|(own, parent)| own != parent)
}
