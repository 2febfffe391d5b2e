//! Node backups, and restoring nodes from them.

use std::{path::Path, sync::Arc};

use quorate_record::Key;
use quorate_storage::{VerifiedBackup, fault::FaultFs};

use super::{World, name};
use crate::{Loss, process::DATA_DIR, process::Which};

/// A backup of one node, as `quorate backup` writes it.
pub(crate) struct Backup {
    /// A copy of the disk that the backup was written to.
    fs: FaultFs,
    dir: String,
}

impl World {
    /// Backs up a node. Returns `None` if it is not running or its disk fails.
    pub(crate) fn back_up(&mut self, node: usize) -> Option<Backup> {
        let dir = format!("/backups/{}", self.now_us);
        let wall_ms = self.wall_ms(node);
        let process = self.machines[node].process.as_ref()?;
        let written = process.data_dir.backup(Path::new(&dir), wall_ms);
        self.plan_turn(node, Which::Store); // the backup has synced the log
        written.ok()?;
        self.remark(|| format!("{} is backed up", name(node)));
        let fs = self.copy_disk(node);
        fs.set_fault(None);
        Some(Backup { fs, dir })
    }

    /// Ends a node's process, and replaces its disk with one that `quorate restore` has created from `backup`. Returns the
    /// epoch of the backup.
    pub(crate) fn restore(&mut self, node: usize, backup: &Backup) -> u64 {
        self.lose_disk(node);
        let fs = Arc::new(self.machines[node].fs.clone());
        let wall_ms = self.wall_ms(node);
        let mut on_progress = |_, _| {};
        let restored = VerifiedBackup::open(&backup.fs, Path::new(&backup.dir), &mut on_progress)
            .map_err(Into::into)
            .and_then(|it| quorate_local::restore(it, fs, Path::new(DATA_DIR), None, wall_ms));
        let epoch = restored.expect("the backup is complete").epoch.expect("it has the layout");
        self.remark(|| format!("{} is restored from a backup of epoch {epoch}", name(node)));
        self.coverage.count("state: node restored from a backup");
        epoch
    }

    /// Loses every disk and restores each machine from its backup. The invariants then ignore epochs that no backup has, and
    /// writes to keys that `is_kept` does not select. Returns the epoch of each backup.
    pub(crate) fn restore_all(
        &mut self,
        backups: &[Backup],
        is_kept: impl Fn(&Key) -> bool,
    ) -> Vec<u64> {
        (0..self.nodes()).for_each(|node| self.end(node, Loss::Process));
        let epochs = backups.iter().enumerate().map(|(node, backup)| self.restore(node, backup));
        let epochs: Vec<u64> = epochs.collect();
        self.layouts.restore(epochs.iter().copied().max().unwrap_or(0));
        self.retain_acknowledged(is_kept);
        self.note_disaster();
        epochs
    }
}
