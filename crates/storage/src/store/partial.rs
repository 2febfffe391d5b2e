//! Detects and removes unfinished copies of a store.
//!
//! A backup, restore or salvage writes many files into a new directory, and removes them if it fails. If the process
//! is killed, they stay behind, along with a marker file `unfinished`, which is created first and removed when the
//! copy is complete.

use std::{
    fs::read_dir,
    io,
    path::{Path, PathBuf},
};

use crate::fs::{Fs, RealFs, create_dir_durably};

/// The marker file that identifies an unfinished copy.
const MARKER: &str = "unfinished";
const MARKER_TEXT: &str = "This copy is in progress or was interrupted. If no process is writing it, remove this directory.\n";

/// Any of these files overrides the marker: the directory is then a complete backup, a data directory, or one in
/// which a node has run.
const WHOLE: [&str; 3] = ["backup", "meta", "LOCK"];

/// The subdirectories that a copy may have.
const FOLDERS: [&str; 3] = ["log", "snapshot", "hints"];

/// The files that a restore or a salvage may write in the directory itself, before `meta`.
const STATE_FILES: [&str; 5] = ["level", "layout", "restore", "cluster", "addresses"];

/// A guard for a copy in progress. It removes the copied files if it is dropped before [`finish`](Self::finish).
pub(crate) struct PartialCopy<'a> {
    fs: &'a dyn Fs,
    dir: &'a Path,
    is_dir_new: bool,
    is_whole: bool,
}

impl<'a> PartialCopy<'a> {
    /// Starts a copy in `dir`, which must be new or empty.
    ///
    /// # Errors
    /// [`io::ErrorKind::DirectoryNotEmpty`], even if it holds only an unfinished copy, because another process may be
    /// writing that. Any other I/O error.
    pub(crate) fn begin(fs: &'a dyn Fs, dir: &'a Path) -> io::Result<Self> {
        let is_dir_new = fs.list(dir).is_err();
        let folders = FOLDERS.map(|folder| dir.join(folder));
        let mut folders = folders.iter().map(PathBuf::as_path).chain([dir]);
        if folders.any(|folder| fs.list(folder).is_ok_and(|names| !names.is_empty())) {
            return Err(io::ErrorKind::DirectoryNotEmpty.into());
        }
        create_dir_durably(fs, dir)?;
        let copy = Self { fs, dir, is_dir_new, is_whole: false };
        let marker = fs.create(&dir.join(MARKER))?;
        marker.write_at(MARKER_TEXT.as_bytes(), 0)?;
        marker.sync_data()?;
        fs.sync_dir(dir)?;
        Ok(copy)
    }

    /// Keeps the copy. The caller must already have written one of the [`WHOLE`] files.
    pub(crate) fn finish(mut self) {
        self.is_whole = true;
        // Ignore errors: that file overrides the marker, so a leftover marker is harmless.
        let _ = self.fs.remove(&self.dir.join(MARKER));
    }
}

impl Drop for PartialCopy<'_> {
    fn drop(&mut self) {
        // If the removal fails, the marker still identifies the copy as unfinished.
        if !self.is_whole && remove(self.fs, self.dir).is_ok() && self.is_dir_new {
            let _ = self.fs.remove_dir(self.dir);
        }
    }
}

/// Whether `dir` holds an unfinished copy.
fn is_partial(fs: &dyn Fs, dir: &Path) -> bool {
    let names = fs.list(dir).unwrap_or_default();
    let has = |name: &str| names.iter().any(|it| it == name);
    has(MARKER) && !WHOLE.into_iter().any(has)
}

/// Removes interrupted [backups](crate::Store::backup) from the subdirectories of `dir`, and returns their paths.
/// Nothing else is removed. No backup may be running in `dir`.
///
/// # Errors
/// Any I/O error. Some backups may already have been removed.
pub fn remove_unfinished_backups(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut removed = Vec::new();
    for entry in entries {
        let backup = entry?.path();
        if is_partial(&RealFs, &backup) {
            remove(&RealFs, &backup)?;
            // This fails if the directory contains unrelated files, which are kept.
            let _ = RealFs.remove_dir(&backup);
            removed.push(backup);
        }
    }
    Ok(removed)
}

fn remove(fs: &dyn Fs, dir: &Path) -> io::Result<()> {
    for folder in FOLDERS.map(|folder| dir.join(folder)) {
        let Ok(names) = fs.list(&folder) else { continue };
        names.iter().try_for_each(|name| fs.remove(&folder.join(name)))?;
        let _ = fs.remove_dir(&folder);
    }
    let is_ours = |name: &&String| name.ends_with(".tmp") || STATE_FILES.contains(&name.as_str());
    for name in fs.list(dir)?.iter().filter(is_ours) {
        fs.remove(&dir.join(name))?;
    }
    // Remove the marker last, so that an interrupted removal can still be recognized.
    match fs.remove(&dir.join(MARKER)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::fault::FaultFs;

    const DIR: &str = "/copies/monday";

    fn begin(fs: &FaultFs) -> PartialCopy<'_> {
        let copy = PartialCopy::begin(fs, DIR.as_ref()).unwrap();
        let log = Path::new(DIR).join("log");
        fs.create_dir_all(&log).unwrap();
        fs.create(&log.join("segment")).unwrap().write_at(&[1; 10_000], 0).unwrap();
        copy
    }

    #[test]
    fn a_copy_that_is_given_up_leaves_no_file() {
        let fs = FaultFs::new();
        drop(begin(&fs));
        assert_eq!(fs.used_bytes(), 0);
        begin(&fs).finish();
        assert_eq!(fs.list(DIR.as_ref()).unwrap(), [""; 0]);
        assert!(fs.used_bytes() >= 10_000);
    }

    #[test]
    fn a_folder_with_anything_in_it_is_refused_and_stays_as_it_is() {
        let fs = FaultFs::new();
        let first = begin(&fs);
        let used_bytes = fs.used_bytes();
        let error = PartialCopy::begin(&fs, DIR.as_ref()).err().unwrap();
        assert_eq!(error.kind(), io::ErrorKind::DirectoryNotEmpty);
        assert_eq!(fs.used_bytes(), used_bytes);
        drop(first);
    }

    #[test]
    fn interrupted_backups_are_removed_and_nothing_else() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(
            remove_unfinished_backups(&dir.path().join("none")).unwrap(),
            [""; 0].map(PathBuf::from)
        );
        let write = |name: &str| {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "x").unwrap();
        };
        let names = [
            ["whole/backup", "whole/unfinished", "whole/log/1"],
            ["used/LOCK", "used/unfinished", "used/log/1"],
            ["unknown/log/1", "unknown/log/2", "file"],
            ["cut/unfinished", "cut/backup.tmp", "cut/log/1"],
            ["noted/unfinished", "noted/log/1", "noted/notes/by-hand"],
        ];
        names.into_iter().flatten().for_each(write);
        let mut removed = remove_unfinished_backups(dir.path()).unwrap();
        removed.sort();
        assert_eq!(removed, ["cut", "noted"].map(|name| dir.path().join(name)));
        let left: Vec<_> =
            ["whole/log/1", "used/log/1", "unknown/log/1", "file", "noted/notes/by-hand"]
                .into_iter()
                .filter(|name| dir.path().join(name).exists())
                .collect();
        assert_eq!(left.len(), 5, "{left:?}");
        assert!(!dir.path().join("cut").exists() && !dir.path().join("noted/log").exists());
    }
}
