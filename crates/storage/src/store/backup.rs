//! Online backups: a point-in-time copy of the log, taken while the store keeps running.
//!
//! A backup has the same files as a data directory, except for `meta`, the lock and the hints, so a store can be
//! opened on a copy of it. Its manifest, the file `backup`, is written last and lists every other file with a
//! checksum. A directory without a manifest is not a backup.

mod manifest;
mod restore;

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::PoisonError,
};

use self::manifest::{Listed, Manifest};
pub use self::restore::{Restored, VerifiedBackup, restore};
use super::{Core, Store, partial::PartialCopy};
use crate::{
    data_dir::meta::{Meta, MetaError},
    fs::{Fs, create_dir_durably},
    log::{
        frame::checksum,
        newest::{Newest, NewestFile},
        queue::LogError,
        recovery::OpenError,
        released::ReleasedFile,
        segment::{index, segment_path},
    },
    race::Race,
};

const FORMAT_VERSION: u32 = 1;

/// The start of the path of each attachment. Earlier releases reject a manifest with files in any
/// other directory, and ignore these.
const ATTACHMENT_PREFIX: &str = "snapshot/node-";

/// Small extra files to include in a backup, as a map from file name to contents.
pub type Attachments = BTreeMap<String, Vec<u8>>;

const COPY_BYTES: u64 = 1 << 20;

/// A completed backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupInfo {
    /// The backup's directory.
    pub path: PathBuf,
    /// The number of files, not counting the manifest.
    pub files: u64,
    /// The number of bytes copied.
    pub bytes: u64,
    /// The sequence number of the last log entry in the backup. All earlier entries are included,
    /// except those that compaction had already removed.
    pub seq: u64,
}

/// An error from creating or restoring a backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The destination directory is not empty.
    #[error("{0} is not empty; choose a new or empty directory")]
    NotEmpty(PathBuf),
    /// A file could not be read or written.
    #[error("cannot read or write {path}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The log cannot be synced.
    #[error("the log cannot be synced")]
    Log(#[from] LogError),
    /// The log's metadata files, `newest` and `released`, could not be written.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The `meta` file could not be written.
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// The manifest is missing: the directory is not a backup, or the backup was not finished.
    #[error("{0} is not a backup, or the backup was not finished: the file `backup` is missing")]
    NoBackup(PathBuf),
    /// The manifest has an unsupported format version.
    #[error("{path} has format version {found}, but this binary supports version {FORMAT_VERSION}")]
    Version {
        /// The file.
        path: PathBuf,
        /// The version in the file.
        found: u32,
    },
    /// A file in the backup is missing or damaged.
    #[error("{path} is damaged: {what}. Nothing was restored; take another backup")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// A description of the damage.
        what: &'static str,
    },
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> BackupError {
    let path = path.to_path_buf();
    move |source| BackupError::Io { path, source }
}

impl Store {
    /// Copies all currently durable data into `dir`, a new or empty directory, while reads and writes continue.
    /// `meta` and `taken_ms` are recorded in the manifest as the data's owner and the time of the backup.
    ///
    /// No segment file is deleted until the log has been copied, and no new snapshot is written
    /// while the current one is being copied.
    ///
    /// # Errors
    /// [`BackupError`]. The partial copy is removed. If the process exits instead, the partial copy stays, but has no
    /// manifest and cannot be restored; [`remove_unfinished_backups`](crate::remove_unfinished_backups) deletes it.
    pub fn backup(&self, dir: &Path, meta: Meta, taken_ms: u64) -> Result<BackupInfo, BackupError> {
        self.backup_with(dir, meta, taken_ms, || Ok(Attachments::new()))
    }

    /// Creates a backup like [`backup`](Self::backup), and adds the files that `attach` returns.
    /// `attach` is called after the log has been copied. The file names that it returns must not
    /// contain a directory.
    ///
    /// # Errors
    /// See [`backup`](Self::backup). An error from `attach` becomes [`BackupError::Io`].
    pub fn backup_with(
        &self,
        dir: &Path,
        meta: Meta,
        taken_ms: u64,
        attach: impl FnOnce() -> io::Result<Attachments>,
    ) -> Result<BackupInfo, BackupError> {
        self.core.backup(dir, meta, taken_ms, attach)
    }
}

impl Core {
    fn backup(
        &self,
        dir: &Path,
        meta: Meta,
        taken_ms: u64,
        attach: impl FnOnce() -> io::Result<Attachments>,
    ) -> Result<BackupInfo, BackupError> {
        let fs = &*self.fs;
        let copy_to = begin_copy(fs, dir)?;
        // No segment can be released while this lock is held. It comes first, because a newer snapshot would let
        // compaction release tombstones that the copied one needs.
        let mut release = self.log.release.lock().unwrap_or_else(PoisonError::into_inner);
        let snapshot = {
            let _alone = self.snapshotting.lock().unwrap_or_else(PoisonError::into_inner);
            let newest = self.lock_snapshots().newest.clone();
            newest.map(|info| copy_snapshot(fs, &info.path, info.bytes, dir)).transpose()?
        };
        if Race::ReleaseDuringBackup.is_planted() {
            drop(release);
            release = self.log.release.lock().unwrap_or_else(PoisonError::into_inner);
        }
        self.log.sync()?;
        let (segments, seq) = self.log.written();
        let log_dir = dir.join("log");
        let mut files: Vec<Listed> = snapshot.into_iter().collect();
        for info in &segments {
            let from = segment_path(self.log.dir(), info.number);
            let to = segment_path(&log_dir, info.number);
            files.push(copy(fs, &from, fs, &to, Some(info.used_bytes), dir)?);
        }
        let (mut newest, _) = NewestFile::open(fs, &log_dir)?;
        if let Some(last) = segments.last() {
            let before = last.number.checked_sub(1).filter(|before| *before > 0);
            let before = before.map(|number| Newest { number, first_seq: last.first_seq });
            let last = Newest { number: last.number, first_seq: last.first_seq };
            for record in before.into_iter().chain([last]) {
                let path = log_dir.join("newest");
                let full = |error| failed(&path)(io::Error::other(format!("{error:?}")));
                newest.record(fs, &log_dir, record).map_err(full)?;
            }
            files.push(listed(fs, &log_dir.join("newest"), dir)?);
        }
        let (mut released, _) = ReleasedFile::open(fs, &log_dir)?;
        let path = log_dir.join("released");
        // Write both of the file's records.
        for _ in 0..2 {
            released.record(fs, &log_dir, release.released()).map_err(failed(&path))?;
        }
        files.push(listed(fs, &path, dir)?);
        drop(release);
        for (name, content) in attach().map_err(failed(dir))? {
            let path = dir.join(format!("{ATTACHMENT_PREFIX}{name}"));
            let file = fs.create(&path).map_err(failed(&path))?;
            file.write_at(&content, 0).and_then(|()| file.sync_data()).map_err(failed(&path))?;
            files.push(listed(fs, &path, dir)?);
        }
        for folder in [&log_dir, &dir.join("snapshot")] {
            fs.sync_dir(folder).map_err(failed(folder))?;
        }
        let manifest = Manifest { meta, seq, taken_ms, files };
        manifest.write(fs, dir)?;
        copy_to.finish();
        let files = manifest.files.len() as u64;
        let bytes = manifest.bytes();
        Ok(BackupInfo { path: dir.to_path_buf(), files, bytes, seq })
    }
}

fn copy_snapshot(fs: &dyn Fs, from: &Path, bytes: u64, dir: &Path) -> Result<Listed, BackupError> {
    let name = from.file_name().expect("a snapshot has a name");
    copy(fs, from, fs, &dir.join("snapshot").join(name), Some(bytes), dir)
}

/// Starts a copy in `dir`, and creates the store's subdirectories.
fn begin_copy<'a>(fs: &'a dyn Fs, dir: &'a Path) -> Result<PartialCopy<'a>, BackupError> {
    let copy = PartialCopy::begin(fs, dir).map_err(|source| match source.kind() {
        io::ErrorKind::DirectoryNotEmpty => BackupError::NotEmpty(dir.to_path_buf()),
        _ => failed(dir)(source),
    })?;
    for folder in [dir.join("log"), dir.join("snapshot")] {
        create_dir_durably(fs, &folder).map_err(failed(&folder))?;
    }
    Ok(copy)
}

/// Copies the first `used_bytes` of a file (or all of it) into a new file of the same length, and syncs the copy.
fn copy(
    from_fs: &dyn Fs,
    from: &Path,
    to_fs: &dyn Fs,
    to: &Path,
    used_bytes: Option<u64>,
    dir: &Path,
) -> Result<Listed, BackupError> {
    let source = from_fs.open(from).map_err(failed(from))?;
    let file_bytes = source.size().map_err(failed(from))?;
    let used_bytes = used_bytes.map_or(file_bytes, |used| used.min(file_bytes));
    let target = to_fs.create(to).map_err(failed(to))?;
    target.set_len(file_bytes).map_err(failed(to))?;
    let mut crc = 0;
    for_pieces(&*source, used_bytes, |piece, at| {
        crc = checksum(crc, piece);
        target.write_at(piece, at)
    })
    .and_then(|()| target.sync_data())
    .map_err(failed(to))?;
    Ok(Listed { name: name_in(dir, to), used_bytes, file_bytes, crc })
}

/// Returns the manifest entry for a file that is already in the backup.
fn listed(fs: &dyn Fs, path: &Path, dir: &Path) -> Result<Listed, BackupError> {
    let file = fs.open(path).map_err(failed(path))?;
    let file_bytes = file.size().map_err(failed(path))?;
    let mut crc = 0;
    for_pieces(&*file, file_bytes, |piece, _| {
        crc = checksum(crc, piece);
        Ok(())
    })
    .map_err(failed(path))?;
    Ok(Listed { name: name_in(dir, path), used_bytes: file_bytes, file_bytes, crc })
}

fn name_in(dir: &Path, path: &Path) -> String {
    path.strip_prefix(dir).unwrap_or(path).display().to_string()
}

fn for_pieces(
    file: &dyn crate::fs::File,
    bytes: u64,
    mut each: impl FnMut(&[u8], u64) -> io::Result<()>,
) -> io::Result<()> {
    let mut buf = vec![0; index(bytes.min(COPY_BYTES))];
    let mut at = 0;
    while at < bytes {
        let len = index((bytes - at).min(COPY_BYTES));
        if file.read_at(&mut buf[..len], at)? < len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        each(&buf[..len], at)?;
        at += len as u64;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
