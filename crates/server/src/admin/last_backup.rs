//! The time of the last cluster backup. Each node keeps the latest one that it has heard of.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

pub(crate) struct LastBackup {
    path: PathBuf,
    unix_s: AtomicU64,
}

impl LastBackup {
    pub(crate) fn load(data_dir: &Path) -> Self {
        let path = data_dir.join("last-backup");
        let unix_s = fs::read_to_string(&path).ok().and_then(|text| text.trim().parse().ok());
        Self { path, unix_s: unix_s.unwrap_or(0).into() }
    }

    /// 0 if no backup is known.
    pub(super) fn unix_s(&self) -> u64 {
        self.unix_s.load(Relaxed)
    }

    /// The file is not synced, because the peers have the time too.
    pub(super) fn raise(&self, unix_s: u64) {
        if self.unix_s.fetch_max(unix_s, Relaxed) < unix_s {
            let path = self.path.clone();
            tokio::task::spawn_blocking(move || {
                if let Err(error) = fs::write(path, format!("{unix_s}\n")) {
                    tracing::warn!(%error, "cannot save the time of the last backup");
                }
            });
        }
    }
}
