//! The files by which a running node notices that its data was deleted or replaced (`docs/design/log.md`).
//!
//! A sync succeeds even in a deleted file, so the node checks after each sync, and before each use of a path, that its open
//! files are still in place. A periodic check would miss a short replacement. All that the node has acknowledged is thus in the
//! original directory, which can be moved back.

use std::{
    collections::BTreeSet,
    io::{self, ErrorKind},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use quorate_storage::fs::{Fs, RealFs};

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

/// The files that a node expects in its directory. All methods but [`is_replaced`](Self::is_replaced) can block.
#[derive(Default)]
pub(crate) struct Pins {
    /// Locked for the whole of a check, so that the log cannot release a segment that the check still expects.
    logs: Mutex<Option<PinnedLogs>>,
    is_replaced: AtomicBool,
}

struct PinnedLogs {
    record_dir: PathBuf,
    hint_dir: PathBuf,
    /// This and `active` tell the logs from copies. The logs keep them open, so no other file gets their inodes.
    newest: Option<PinnedFile>,
    /// The segments that the record log and the hint log write to.
    active: [Option<PinnedFile>; 2],
    /// The segments of both logs.
    segments: BTreeSet<PathBuf>,
}

struct PinnedFile {
    path: PathBuf,
    /// Recorded by the first check. A new file is first checked when its directory is synced, before the log uses it.
    id: Option<FileId>,
}

impl Pins {
    /// Begins to watch the open logs in these directories. Only the first successful call counts.
    ///
    /// No real path is accessed before this call, which the simulator never makes.
    pub(crate) fn pin(&self, record_dir: &Path, hint_dir: &Path) -> io::Result<()> {
        let mut pinned = self.logs();
        if pinned.is_none() {
            let mut logs = PinnedLogs {
                record_dir: record_dir.to_owned(),
                hint_dir: hint_dir.to_owned(),
                newest: None,
                active: [None, None],
                segments: BTreeSet::new(),
            };
            for dir in [record_dir, hint_dir] {
                // The names are sorted, so the active segment is the last.
                RealFs.list(dir)?.iter().for_each(|name| logs.add(&dir.join(name)));
            }
            *pinned = Some(logs);
        }
        Ok(())
    }

    /// The result of the latest check.
    pub(crate) fn is_replaced(&self) -> bool {
        self.is_replaced.load(Ordering::Acquire)
    }

    /// Checks whether the record log's directory, or a file that a log writes to, was deleted, moved or replaced.
    pub(crate) fn check(&self) -> io::Result<bool> {
        let mut logs = self.logs();
        let is_replaced = logs.as_mut().map_or(Ok(false), PinnedLogs::is_replaced)?;
        self.is_replaced.store(is_replaced, Ordering::Release);
        Ok(is_replaced)
    }

    /// Like [`check`](Self::check), with fewer system calls. It does not notice that the directory is back.
    pub(crate) fn check_active_segments(&self) {
        let mut logs = self.logs();
        let mut active = logs.iter_mut().flat_map(|it| &mut it.active).flatten();
        if active.any(|it| it.is_replaced().unwrap_or(false)) {
            self.is_replaced.store(true, Ordering::Release);
        }
    }

    /// A segment of either log that another program has deleted or moved.
    pub(crate) fn missing_segment(&self) -> Option<PathBuf> {
        // A large node has thousands of segments, and syncs must not wait for this search.
        let segments = self.logs().as_ref()?.segments.clone();
        let is_missing = |path: &PathBuf| matches!(path.try_exists(), Ok(false));
        segments
            .into_iter()
            .filter(is_missing)
            .find(|path| self.logs().as_ref().is_some_and(|logs| logs.segments.contains(path)))
    }

    /// Call this after the node has created a file.
    pub(crate) fn add(&self, path: &Path) {
        if let Some(logs) = &mut *self.logs() {
            logs.add(path);
        }
    }

    /// Call this before the node removes a file, and again afterward, because [`pin`](Self::pin) may have listed it in between.
    pub(crate) fn remove(&self, path: &Path) {
        if let Some(logs) = &mut *self.logs() {
            for active in &mut logs.active {
                active.take_if(|it| it.path == path);
            }
            logs.segments.remove(path);
        }
    }

    fn logs(&self) -> MutexGuard<'_, Option<PinnedLogs>> {
        self.logs.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PinnedLogs {
    fn add(&mut self, path: &Path) {
        let name_in = |dir| path.strip_prefix(dir).ok().and_then(Path::to_str);
        let of_records = name_in(&self.record_dir);
        let of_hints = name_in(&self.hint_dir);
        if of_records.or(of_hints).is_some_and(is_segment) {
            self.segments.insert(path.to_owned());
        }
        let pinned = match (of_records, of_hints) {
            (Some(NEWEST_FILE), _) => &mut self.newest,
            (Some(name), _) if is_segment(name) => &mut self.active[0],
            (_, Some(name)) if is_segment(name) => &mut self.active[1],
            _ => return,
        };
        *pinned = Some(PinnedFile { path: path.to_owned(), id: None });
    }

    fn is_replaced(&mut self) -> io::Result<bool> {
        for file in self.newest.iter_mut().chain(self.active.iter_mut().flatten()) {
            if file.is_replaced()? {
                return Ok(true);
            }
        }
        Ok(!self.record_dir.try_exists()?)
    }
}

impl PinnedFile {
    fn is_replaced(&mut self) -> io::Result<bool> {
        Ok(file_id(&self.path)?.is_none_or(|found| *self.id.get_or_insert(found) != found))
    }
}

fn is_segment(name: &str) -> bool {
    name.strip_suffix(".qlog")
        .is_some_and(|number| number.len() == 16 && u64::from_str_radix(number, 16).is_ok())
}
