//! Copies all readable records and hints into a new directory.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use quorate_record::{Key, Record, Timestamp, decode_record};

use super::{Diagnosis, DoctorError, manual_hints, manual_log, overlay::Overlay};
use crate::{
    data_dir::{
        layout_file::LayoutFile,
        meta::{Meta, MetaError},
        note::{AddressNote, ClusterNote, LevelNote},
    },
    fs::Fs,
    hint_log::HintLog,
    log::{Log, LogOptions, SyncPolicy, queue::LogError, read::ReadError, recovery::OpenError},
    store::{
        KIND_CEILING, KIND_NOTES, KIND_RECORD, Notes, PartialCopy, SnapshotError, Store,
        StoreOptions,
    },
};

/// How many hints are copied per batch.
const HINTS_AT_ONCE: usize = 256;

/// A summary of the data that [`salvage`] copied to the new directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Salvaged {
    /// The number of records read. Only the newest record of each key is kept.
    pub records: u64,
    /// The number of keys in the new store.
    pub keys: u64,
    /// The number of hints copied.
    pub hints: u64,
    /// The identity of the new directory: its node, its cluster and its new incarnation number.
    /// `None` if the old directory has no valid `meta` file, in which case no node can start with
    /// the new directory.
    pub meta: Option<Meta>,
}

/// An error that stopped [`salvage`].
#[derive(Debug, thiserror::Error)]
pub enum SalvageError {
    /// The destination directory is not empty.
    #[error("{0} is not empty; choose a new or empty directory")]
    NotEmpty(PathBuf),
    /// The source cannot be read or is not a data directory.
    #[error(transparent)]
    Source(#[from] DoctorError),
    /// A log or a store could not be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// A hint that was readable during recovery could not be read for copying.
    #[error("the hints cannot be read")]
    Read(#[from] ReadError),
    /// Writing to the new directory failed.
    #[error("cannot write to the new directory")]
    Log(#[from] LogError),
    /// Creating a snapshot in the new directory failed.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The file `meta` could not be written.
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// The new directory could not be created.
    #[error("cannot create {dir}")]
    Io {
        /// The directory.
        dir: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
}

/// Copies every readable record and hint from `dir`, the data directory of a stopped node, to `to`, a new or empty
/// directory on `to_fs`. `dir` is not modified.
///
/// The copy gets a new incarnation number, derived from the current time `wall_ms`, so that the
/// node never issues the same version twice. Unreadable records must be restored from the other
/// replicas, as if the node had lost its disk. The `meta` file is written last, so a node cannot
/// start with an incomplete copy.
///
/// # Errors
/// [`SalvageError`]. The partial copy is removed. Damage in the source is not an error.
pub fn salvage(
    fs: &Arc<dyn Fs>,
    dir: &Path,
    to_fs: &Arc<dyn Fs>,
    to: &Path,
    token_of: fn(&[u8]) -> u64,
    wall_ms: u64,
) -> Result<Salvaged, SalvageError> {
    super::check_is_data(&**fs, dir)?;
    let copy = PartialCopy::begin(&**to_fs, to).map_err(|source| match source.kind() {
        io::ErrorKind::DirectoryNotEmpty => SalvageError::NotEmpty(to.to_path_buf()),
        _ => SalvageError::Io { dir: to.to_path_buf(), source },
    })?;
    let meta = Meta::read(&**fs, dir).ok().flatten();
    let (records, keys) = records(fs, dir, to_fs, to, token_of)?;
    let hints = hints(fs, dir, to_fs, to)?;
    state_files(fs, dir, to_fs, to)
        .map_err(|source| SalvageError::Io { dir: to.to_path_buf(), source })?;
    let meta = meta.map(|meta| meta.renew(&**to_fs, to, wall_ms)).transpose()?;
    if Meta::version(&**fs, dir) == Some(Meta::NEWEST_VERSION) {
        Meta::raise_version(&**to_fs, to)?;
    }
    copy.finish();
    Ok(Salvaged { records, keys, hints, meta })
}

/// Copies the cluster's id, the level, the layout and the addresses. A node learns any that are unreadable from its peers.
fn state_files(fs: &Arc<dyn Fs>, dir: &Path, to_fs: &Arc<dyn Fs>, to: &Path) -> io::Result<()> {
    if let Some(cluster) = ClusterNote::read(&**fs, dir) {
        cluster.write(&**to_fs, to)?;
    }
    if let Some(level) = LevelNote::read(&**fs, dir) {
        level.write(&**to_fs, to)?;
    }
    if let Some(addresses) = AddressNote::read(&**fs, dir) {
        addresses.write(&**to_fs, to)?;
    }
    for name in ["layout", "restore"] {
        // Opening the file repairs a damaged slot, which must not change the source.
        let source = LayoutFile::open_at(Arc::new(Overlay::new(fs.clone())), dir.join(name));
        if let Ok((_, Some(content))) = source {
            LayoutFile::open_at(to_fs.clone(), to.join(name))?.0.write(&content)?;
        }
    }
    Ok(())
}

fn records(
    fs: &Arc<dyn Fs>,
    dir: &Path,
    to_fs: &Arc<dyn Fs>,
    to: &Path,
    token_of: fn(&[u8]) -> u64,
) -> Result<(u64, u64), SalvageError> {
    let options = StoreOptions { log: unsynced(manual_log()), ..StoreOptions::new(token_of) };
    let (store, _) = Store::open(to_fs.clone(), to, &options, Box::new(|| {}))?;
    let mut done = Vec::new();
    let mut records = 0;
    let mut ceiling = None::<Timestamp>;
    let mut notes = None::<Notes>;
    let mut failed = None;
    let overlay = || Arc::new(Overlay::new(fs.clone()));
    let source = Store::open(overlay(), dir, &options, Box::new(|| {})).ok().map(|(it, _)| it);
    // The snapshot shows that a bad frame before it is no torn tail, so that the frames after that one are read.
    let snapshot_seq = Diagnosis::default().snapshots(&**fs, &dir.join("snapshot"));
    let (log, _) = Log::open(
        overlay(),
        &dir.join("log"),
        &LogOptions { next_seq_at_least: snapshot_seq + 1, ..manual_log() },
        |_| {},
        |frame| {
            if failed.is_some() {
                return;
            }
            if frame.kind == KIND_RECORD
                && let Ok((key, record)) = decode_record(&Bytes::copy_from_slice(frame.payload))
            {
                records += 1;
                if source.as_ref().is_some_and(|it| is_obsolete(it, &key, &record)) {
                    return;
                }
                failed = store
                    .apply(records, key, record)
                    .and_then(|()| settle(&store, &mut done))
                    .err();
            } else if frame.kind == KIND_CEILING
                && let Ok(bits) = frame.payload.try_into()
            {
                ceiling = ceiling.max(Some(Timestamp::from_bits(u64::from_le_bytes(bits))));
            } else if frame.kind == KIND_NOTES {
                notes = notes.take().max(Notes::decode(frame.payload));
            }
        },
    )?;
    drop(log);
    if let Some(error) = failed {
        return Err(error.into());
    }
    if let Some(ceiling) = ceiling {
        store.reserve_clock(0, ceiling)?;
        settle(&store, &mut done)?;
    }
    if let Some(Notes { horizon, text, .. }) = notes {
        store.keep_notes(0, horizon, &text)?;
        settle(&store, &mut done)?;
    }
    store.sync()?;
    let keys = store.stats().keys;
    store.close()?;
    Ok((records, keys))
}

/// Whether a record of the log has been deleted, or replaced by one that is readable. The log alone does not show that, because
/// a purged tombstone can be gone before the value that it has deleted.
fn is_obsolete(source: &Store, key: &Key, record: &Record) -> bool {
    source.stamp(key).is_none_or(|it| it != record.stamp() && source.get(key).is_ok())
}

/// Writes all submitted requests, and returns the first error.
fn settle(
    store: &Store,
    done: &mut Vec<crate::log::completion::Completion<crate::store::Applied>>,
) -> Result<(), LogError> {
    store.turn(Duration::ZERO);
    store.take_completions(done);
    done.drain(..).try_for_each(|completion| completion.outcome.map(drop))
}

fn hints(
    fs: &Arc<dyn Fs>,
    dir: &Path,
    to_fs: &Arc<dyn Fs>,
    to: &Path,
) -> Result<u64, SalvageError> {
    let overlay = Arc::new(Overlay::new(fs.clone()));
    let options = manual_hints();
    let (found, _) = HintLog::open(overlay, &dir.join("hints"), &options, Box::new(|| {}))?;
    let (hints, _) = HintLog::open(to_fs.clone(), &to.join("hints"), &options, Box::new(|| {}))?;
    let mut count = 0;
    let mut done = Vec::new();
    let mut after = None;
    loop {
        let page = found.page(after, HINTS_AT_ONCE)?;
        for hint in &page.hints {
            hints.add(count, hint)?;
            hints.turn(Duration::ZERO);
            hints.take_completions(&mut done);
            done.drain(..).try_for_each(|completion| completion.outcome)?;
            count += 1;
        }
        after = page.last;
        if after.is_none() {
            return Ok(count);
        }
    }
}

/// Disables per-write syncs. The new directory is synced as a whole before it is used.
fn unsynced(log: crate::log::LogOptions) -> crate::log::LogOptions {
    crate::log::LogOptions { sync: SyncPolicy::Os, ..log }
}
