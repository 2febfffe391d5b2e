//! The backups in a node's data directory.

use std::path::Path;

use quorate_local::DataDir;
use quorate_storage::{BackupError, BackupInfo, remove_unfinished_backups};

use crate::clock::now;

/// The subdirectory of the data directory that holds the backups, each in its own directory.
const BACKUPS_DIR: &str = "backups";

/// Writes a backup, and blocks until it is complete.
pub(crate) fn write(data_dir: &DataDir, name: &str) -> Result<BackupInfo, BackupError> {
    data_dir.backup(&data_dir.path().join(BACKUPS_DIR).join(name), now().wall_ms)
}

/// Removes backups that were interrupted by the end of an earlier process. Call it before any backup starts.
pub(crate) fn remove_unfinished(data_dir: &Path) {
    let dir = data_dir.join(BACKUPS_DIR);
    match remove_unfinished_backups(&dir) {
        Ok(removed) => removed.iter().for_each(|backup| {
            tracing::info!(backup = %backup.display(), "removed an interrupted backup");
        }),
        Err(error) => {
            let dir = dir.display();
            tracing::warn!(%dir, %error, "cannot remove interrupted backups; remove them by hand to free their space");
        }
    }
}
