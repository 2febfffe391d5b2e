//! Checks every file of a stopped node, and salvages the readable data.
//!
//! The node's directory is never modified. The checks run the node's own recovery code on an overlay file system that
//! keeps all changes in memory, so they find the same problems as the node would at startup.
//!
//! ```
//! use std::sync::Arc;
//! use quorate_storage::{Meta, StoreOptions, Store, doctor, fault::FaultFs, fs::Fs};
//!
//! let fs: Arc<dyn Fs> = Arc::new(FaultFs::new()); // `ReadOnlyFs` for real files
//! let node = quorate_record::NodeId::new("n1")?;
//! Meta::open(&*fs, "/data".as_ref(), Meta { node, cluster: 1, incarnation: 1 })?;
//! let options = StoreOptions::new(|key| key.len() as u64); // use a real hash in production
//! drop(Store::open(fs.clone(), "/data".as_ref(), &options, Box::new(|| {}))?);
//!
//! let diagnosis = doctor::examine(&fs, "/data".as_ref(), options.token_of)?;
//! assert!(diagnosis.problems.is_empty());
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod logs;
mod overlay;
mod read_only;
mod salvage;

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use self::{logs::Logs, overlay::Overlay};
use crate::{
    data_dir::{
        layout_file::LayoutFile,
        meta::{Meta, MetaError},
        note::{AddressNote, ClusterNote, LevelNote, ScrubNote},
    },
    fs::Fs,
    hint_log::{HintLog, HintLogOptions},
    log::{Drive, LogOptions, recovery::OpenError},
    store::{
        Store, StoreOptions,
        snapshot::{self, BadSnapshot, snapshot_number, snapshot_path},
    },
};

pub use self::{
    read_only::ReadOnlyFs,
    salvage::{SalvageError, Salvaged, salvage},
};

/// A problem that [`examine`] found in a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileProblem {
    /// The path of the file.
    pub file: PathBuf,
    /// The byte offset of the problem; `None` if it concerns the whole file.
    pub offset: Option<u64>,
    /// The number of affected bytes, if known.
    pub bytes: Option<u64>,
    /// A description of the problem.
    pub what: String,
    /// The consequences of the problem.
    pub meaning: &'static str,
    /// The recommended action.
    pub advice: &'static str,
}

/// The result of [`examine`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Diagnosis {
    /// The node and cluster that the data belongs to, or `None` if the `meta` file cannot be read.
    pub meta: Option<Meta>,
    /// The number of files checked.
    pub files: u64,
    /// The number of records in the log, including superseded ones.
    pub records: u64,
    /// The number of keys in the store; 0 if it cannot be opened.
    pub keys: u64,
    /// The number of undelivered hints.
    pub hints: u64,
    /// The problems, in the order in which they were found.
    pub problems: Vec<FileProblem>,
}

/// An error that prevents a directory from being checked.
#[derive(Debug, thiserror::Error)]
pub enum DoctorError {
    /// The directory is not the data directory of a Quorate node.
    #[error("{0} is not the data directory of a node: it has neither `meta` nor a log")]
    NotData(PathBuf),
    /// The directory cannot be read.
    #[error("cannot read {dir}")]
    Io {
        /// The directory.
        dir: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
}

const FORGETS: &str =
    "the data that was stored there is lost on this node; the other replicas may have it";
const REPLICAS: &str = "start the node as it is: anti-entropy restores the missing data from the other replicas. If this happens \
     again, replace the disk";
const RECORDS_ARE_SAFE: &str = "no record is lost, because the log has them all. Deleted keys could reappear if their tombstones were \
     purged; in that case the node starts a new incarnation and is rebuilt from the other owners";
const USE_ITS_PROGRAM: &str = "use the version of Quorate that wrote it. If that is not available, remove the whole `snapshot` directory \
     (removing only this file can bring deleted keys back): the node then replays its log and is rebuilt from the \
     other owners";

/// Checks every file in `dir`, the data directory of a stopped node, and reports the problems. `token_of` is the
/// function that the store uses to map keys to tokens.
///
/// The caller must ensure that no node is running in `dir`; see [`lock_dir_unchanged`](crate::lock_dir_unchanged).
///
/// # Errors
/// [`DoctorError`] if `dir` cannot be read or is not a data directory.
pub fn examine(
    fs: &Arc<dyn Fs>,
    dir: &Path,
    token_of: fn(&[u8]) -> u64,
) -> Result<Diagnosis, DoctorError> {
    check_is_data(&**fs, dir)?;
    let mut found = Diagnosis::default();
    found.meta(&**fs, dir);
    found.notes(&**fs, dir);
    found.layout(&**fs, dir);
    let snapshot_seq = found.snapshots(&**fs, &dir.join("snapshot"));
    let log_is_open = {
        let options = LogOptions { next_seq_at_least: snapshot_seq + 1, ..manual_log() };
        let read = Logs::STORE.read(fs, &dir.join("log"), &options, &mut found);
        found.records = read.unwrap_or(0);
        read.is_some()
    };
    if log_is_open {
        found.store(fs, dir, token_of);
    }
    let hints = dir.join("hints");
    let options = manual_hints();
    if fs.list(&hints).is_ok() && Logs::HINTS.read(fs, &hints, &options.log, &mut found).is_some() {
        let overlay = Arc::new(Overlay::new(fs.clone()));
        match HintLog::open(overlay, &hints, &options, Box::new(|| {})) {
            Ok((held, _)) => found.hints = held.stats().hints,
            Err(error) => found.cannot_open(&hints, &error),
        }
    }
    Ok(found)
}

fn check_is_data(fs: &dyn Fs, dir: &Path) -> Result<(), DoctorError> {
    let names =
        fs.list(dir).map_err(|source| DoctorError::Io { dir: dir.to_path_buf(), source })?;
    let has_log = fs.list(&dir.join("log")).is_ok_and(|names| !names.is_empty());
    if has_log || names.iter().any(|name| name == "meta") {
        return Ok(());
    }
    Err(DoctorError::NotData(dir.to_path_buf()))
}

impl Diagnosis {
    fn meta(&mut self, fs: &dyn Fs, dir: &Path) {
        let file = dir.join("meta");
        self.files += 1;
        let (what, advice) = match Meta::read(fs, dir) {
            Ok(Some(meta)) => return self.meta = Some(meta),
            Ok(None) => ("it is missing".to_owned(), "restore it from a copy"),
            Err(MetaError::Version { found, supported, .. }) => (
                format!(
                    "it has format version {found}, but this binary supports version {supported}"
                ),
                "use the version of Quorate that wrote it",
            ),
            Err(MetaError::Io { source, .. }) => {
                (format!("it cannot be read: {source}"), "check the disk, then try again")
            }
            Err(_) => ("it is damaged".to_owned(), "restore it from a copy"),
        };
        let meaning = "the owner of this data is unknown, so no node can start with it";
        self.problem(FileProblem { file, offset: None, bytes: None, what, meaning, advice });
    }

    /// Checks the small optional files `scrub`, `cluster`, `level` and `addresses`.
    fn notes(&mut self, fs: &dyn Fs, dir: &Path) {
        let scrub = ScrubNote::read(fs, dir).is_some();
        let cluster = ClusterNote::read(fs, dir).is_some();
        let level = LevelNote::read(fs, dir).is_some();
        for (name, is_good, meaning) in [
            ("scrub", scrub, "nothing is lost: some records are scrubbed again"),
            (
                "cluster",
                cluster,
                "nothing is lost: the node learns the id of its cluster from its peers",
            ),
            (
                "level",
                level,
                "nothing is lost: the node learns the level of its cluster from its peers",
            ),
            (
                "addresses",
                AddressNote::read(fs, dir).is_some(),
                "nothing is lost: the node learns the addresses of the members from its peers",
            ),
        ] {
            let file = dir.join(name);
            if fs.open(&file).is_err() {
                continue; // written by an earlier version, or the node has not needed the file yet
            }
            self.files += 1;
            if !is_good {
                let what = "it is damaged".to_owned();
                let advice = "start the node: it rewrites the file";
                self.problem(FileProblem {
                    file,
                    offset: None,
                    bytes: None,
                    what,
                    meaning,
                    advice,
                });
            }
        }
    }

    fn layout(&mut self, fs: &dyn Fs, dir: &Path) {
        let file = dir.join("layout");
        if fs.open(&file).is_err() {
            return; // written by an earlier version, or the node has not needed the file yet
        }
        self.files += 1;
        if !LayoutFile::is_whole(fs, dir) {
            let what = "at least one of its two copies is damaged".to_owned();
            let meaning =
                "if both copies are damaged, the node has lost its votes on membership changes";
            let advice = "start the node: it rewrites the file and, if necessary, is rebuilt from the other owners";
            self.problem(FileProblem { file, offset: None, bytes: None, what, meaning, advice });
        }
    }

    /// Checks all snapshots, and returns the last log sequence number that the newest valid one covers.
    fn snapshots(&mut self, fs: &dyn Fs, dir: &Path) -> u64 {
        let mut seq = 0;
        let names = fs.list(dir).unwrap_or_default();
        for number in names.iter().filter_map(|name| snapshot_number(name)) {
            let file = snapshot_path(dir, number);
            self.files += 1;
            let (offset, what, meaning, advice) =
                match snapshot::read(fs, &file, number, &mut |_| {}) {
                    Ok(contents) => {
                        seq = contents.info.seq;
                        continue;
                    }
                    Err(BadSnapshot::Damaged { offset }) => (
                        Some(offset),
                        "it is damaged".to_owned(),
                        RECORDS_ARE_SAFE,
                        "start the node: it sets the file aside",
                    ),
                    Err(BadSnapshot::Version(found)) => (
                        None,
                        format!(
                            "it has format version {found}, which this binary does not support"
                        ),
                        "a node of this version cannot start with this directory",
                        USE_ITS_PROGRAM,
                    ),
                    Err(BadSnapshot::Io(error)) => (
                        None,
                        format!("it cannot be read: {error}"),
                        RECORDS_ARE_SAFE,
                        "check the disk",
                    ),
                };
            self.problem(FileProblem { file, offset, bytes: None, what, meaning, advice });
        }
        seq
    }

    /// Opens the store, and reports records that the snapshot refers to but the log no longer has.
    fn store(&mut self, fs: &Arc<dyn Fs>, dir: &Path, token_of: fn(&[u8]) -> u64) {
        let options = StoreOptions { log: manual_log(), ..StoreOptions::new(token_of) };
        let overlay = Arc::new(Overlay::new(fs.clone()));
        let (store, recovered) = match Store::open(overlay, dir, &options, Box::new(|| {})) {
            Ok(opened) => opened,
            Err(error) => return self.cannot_open(dir, &error),
        };
        self.keys = store.stats().keys;
        if recovered.lost_records > 0 {
            let file = dir.join("log");
            let what = format!("{} keys have lost their newest record", recovered.lost_records);
            self.problem(FileProblem {
                file,
                offset: None,
                bytes: None,
                what,
                meaning: "this node fails reads of these keys instead of reporting them as absent",
                advice: REPLICAS,
            });
        }
    }

    fn cannot_open(&mut self, dir: &Path, error: &OpenError) {
        let (file, what, advice) = match error {
            OpenError::Io { doing, path, source } => {
                (path.into(), format!("cannot {doing} it: {source}"), "check the disk")
            }
            OpenError::Version { path, found, supported } => (
                path.into(),
                format!(
                    "it has format version {found}, but this binary supports version {supported}"
                ),
                "use the version of Quorate that wrote it",
            ),
        };
        let file = if self.problems.iter().any(|it| it.file == file) { return } else { file };
        let file: PathBuf = if file == PathBuf::new() { dir.to_path_buf() } else { file };
        let meaning = "a node cannot start with this directory";
        self.problem(FileProblem { file, offset: None, bytes: None, what, meaning, advice });
    }

    fn problem(&mut self, problem: FileProblem) {
        self.problems.push(problem);
    }
}

/// Returns log options that do all work on the caller's thread.
fn manual_log() -> LogOptions {
    LogOptions { drive: Drive::Manual, ..LogOptions::default() }
}

fn manual_hints() -> HintLogOptions {
    let options = HintLogOptions::default();
    HintLogOptions { log: LogOptions { drive: Drive::Manual, ..options.log }, ..options }
}

#[cfg(test)]
mod tests;
