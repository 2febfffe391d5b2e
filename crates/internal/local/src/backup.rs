//! Node backups: the store, the level, the layout and the cluster id.

use std::{io, path::Path, sync::Arc};

use quorate_layout::{EpochState, Restore};
use quorate_node::{ClusterId, Level, Levels};
use quorate_record::NodeId;
use quorate_storage::{
    Attachments, BackupError, BackupInfo, ClusterNote, LayoutFile, Meta, MetaError, Restored,
    VerifiedBackup, fs::Fs,
};

use crate::{DataDir, level_file, migration::FIRST_LEVEL};

/// The names of a backup's attachments.
const LEVEL: &str = "level";
const LAYOUT: &str = "layout";
const CLUSTER: &str = "cluster";

/// The file in which a restored data directory describes its backup.
const RESTORE_FILE: &str = "restore";

/// The result of [`restore`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoredNode {
    /// The node, and the files that were copied.
    pub store: Restored,
    /// The layout epoch of the backup. `None` if an earlier release wrote the backup, which then
    /// has neither the layout nor the level.
    pub epoch: Option<u64>,
    /// The id of the cluster that was backed up. `None` if it was not confirmed, or if a release before 0.1.3 wrote the backup.
    pub cluster_id: Option<u64>,
}

/// Why a backup was not restored. No data directory was created.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The backup is damaged, or a file cannot be read or written.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// A later release wrote the backup, in a format that this one does not support.
    #[error("the backup was written by a later version of Quorate; restore it with that version")]
    TooNew,
}

impl DataDir {
    /// Writes a backup into `to`, a new or empty directory, and blocks until it is complete.
    /// `wall_ms` is the current time.
    ///
    /// # Errors
    /// [`BackupError`], also if the node entered a new epoch meanwhile: the copied records might
    /// then not match either layout.
    pub fn backup(&self, to: &Path, wall_ms: u64) -> Result<BackupInfo, BackupError> {
        let fs = &*self.fs;
        let dir = self.path();
        let missing = || MetaError::Missing { path: dir.join("meta") };
        let meta = Meta::read(fs, dir)?.ok_or_else(missing)?;
        let layout = self.saved_layout();
        self.store().backup_with(to, meta, wall_ms, || {
            let epoch = |state: &[u8]| EpochState::decode(state).map(|state| state.epoch.number);
            if epoch(&layout) != epoch(&self.saved_layout()) {
                return Err(io::Error::other("the layout changed during the backup; try again"));
            }
            // Read last, because the level must cover the format of every copied record.
            let levels = level_file::open(fs, dir).map_err(io::Error::other)?;
            let level = [levels.reached, levels.founded].map(|it| it.number().to_le_bytes());
            let cluster = ClusterNote::try_read(fs, dir)?.filter(|note| note.is_confirmed);
            let cluster = cluster.map(|note| (CLUSTER.to_owned(), note.id.to_le_bytes().into()));
            let attached = [(LEVEL.to_owned(), level.concat()), (LAYOUT.to_owned(), layout)];
            Ok(attached.into_iter().chain(cluster).collect())
        })
    }

    /// Updates the description of the backup before the layout state `before` is replaced with `next`.
    pub(crate) fn update_restore(&self, before: &[u8], next: &[u8]) -> io::Result<()> {
        let Some(node) = self.restored_node else { return Ok(()) };
        let epoch = |state| EpochState::decode(state).map(|it| it.epoch).map_err(io::Error::other);
        let known = epoch(before)?;
        let next = epoch(next)?;
        if let Some(mut restore) = read_restore(Arc::clone(&self.fs) as _, self.path())?
            && restore.enter_epoch(node, &known, &next)
        {
            write_restore(Arc::clone(&self.fs) as _, self.path(), &restore)?;
        }
        Ok(())
    }
}

/// Creates the data directory `to`, which must be new or empty, from a backup. The directory
/// belongs to `node`, or by default to the node that was backed up. `wall_ms` is the current time.
///
/// # Errors
/// [`RestoreError`].
pub fn restore(
    backup: VerifiedBackup<'_>,
    fs: Arc<dyn Fs>,
    to: &Path,
    node: Option<NodeId>,
    wall_ms: u64,
) -> Result<RestoredNode, RestoreError> {
    let source = backup.meta().node;
    let attached = decode(backup.attachments())?;
    let state = attached.as_ref().map(|(_, state)| state);
    let cluster_id = cluster_of(&backup);
    let store = backup.restore(&*fs, to, node, wall_ms, |dir, meta| {
        write_restore(Arc::clone(&fs), dir, &Restore::new(meta.incarnation, source, state))?;
        if let Some(origin) = cluster_id {
            let id = ClusterId::after_restore(origin, wall_ms).number();
            ClusterNote { id, is_confirmed: false }.write(&*fs, dir)?;
        }
        let Some((levels, state)) = &attached else {
            return level_file::save(&*fs, dir, Levels::new(FIRST_LEVEL, FIRST_LEVEL));
        };
        LayoutFile::open(Arc::clone(&fs), dir)?
            .0
            .write(&state.restored(source, meta.node).encode())?;
        level_file::save(&*fs, dir, *levels)
    })?;
    if attached.as_ref().is_some_and(|(levels, _)| levels.reached >= Level::OLDEST) {
        Meta::raise_version(&*fs, to).map_err(BackupError::from)?;
    }
    Ok(RestoredNode { store, epoch: state.map(|state| state.epoch.number), cluster_id })
}

/// The [id of the cluster](RestoredNode::cluster_id) that a backup names.
#[must_use]
pub fn cluster_of(backup: &VerifiedBackup<'_>) -> Option<u64> {
    Some(u64::from_le_bytes(*backup.attachments().get(CLUSTER)?.first_chunk()?))
}

/// Decodes the attachments. Their checksums are valid, so a failure means an unknown format.
fn decode(attachments: &Attachments) -> Result<Option<(Levels, EpochState)>, RestoreError> {
    let Some((level, layout)) = attachments.get(LEVEL).zip(attachments.get(LAYOUT)) else {
        return Ok(None);
    };
    let (&[reached, founded], []) = level.as_chunks() else { return Err(RestoreError::TooNew) };
    let [reached, founded] = [reached, founded].map(|it| Level::new(u32::from_le_bytes(it)));
    let state = EpochState::decode(layout).ok().filter(|_| reached <= Level::NEWEST);
    Ok(Some((Levels::new(reached, founded), state.ok_or(RestoreError::TooNew)?)))
}

/// Saves the description of the backup that `dir` was created from. A damaged file is replaced.
pub(crate) fn write_restore(fs: Arc<dyn Fs>, dir: &Path, restore: &Restore) -> io::Result<()> {
    let path = dir.join(RESTORE_FILE);
    let (mut file, _) = match LayoutFile::open_at(Arc::clone(&fs), path.clone()) {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            fs.remove(&path)?;
            LayoutFile::open_at(fs, path)?
        }
        opened => opened?,
    };
    file.write(&restore.encode())
}

/// Reads the description of the backup that `dir` was created from. A damaged file counts as
/// missing: the node then recovers its vote as if it had lost its disk.
pub(crate) fn read_restore(fs: Arc<dyn Fs>, dir: &Path) -> io::Result<Option<Restore>> {
    match LayoutFile::open_at(fs, dir.join(RESTORE_FILE)) {
        Ok((_, content)) => Ok(content.and_then(|content| Restore::decode(&content).ok())),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(None),
        Err(error) => Err(error),
    }
}
