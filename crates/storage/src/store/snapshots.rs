//! Creates snapshots, and removes the older ones that they replace.

use std::{
    io,
    sync::{PoisonError, atomic::Ordering},
};

use super::{
    Core, SnapshotError, SnapshotInfo,
    snapshot::{Unpublished, publish, snapshot_number, snapshot_path, unfinished_path},
};
use crate::{fs::is_full, sync::MutexGuard};

/// The newest snapshot, the next snapshot number, and the number written since the store was opened.
pub(super) struct Snapshots {
    pub(super) newest: Option<SnapshotInfo>,
    pub(super) next_number: u64,
    pub(super) made: u64,
}

impl Core {
    pub(super) fn snapshot(&self) -> Result<SnapshotInfo, SnapshotError> {
        let _alone = self.snapshotting.lock().unwrap_or_else(PoisonError::into_inner);
        let (covered, generation) = {
            let mut account = self.shards.account();
            (account.bytes_since_snapshot, account.pins.begin_snapshot())
        };
        let reloaded_bytes = self.shards.reloaded_bytes.load(Ordering::Relaxed);
        let number = self.lock_snapshots().take_number();
        let sync = || self.log.sync();
        let info = publish(&*self.fs, &self.snapshot_dir, number, &self.shards, sync).map_err(
            |error| {
                // Ignore errors: this only frees space, and the next snapshot overwrites any leftover file.
                let _ = self.fs.remove(&unfinished_path(&self.snapshot_dir));
                match error {
                    Unpublished::Io(error) => self.failed(error),
                    Unpublished::Log(error) => SnapshotError::Log(error),
                }
            },
        )?;
        self.lock_snapshots().made(&info);
        self.shards.reloaded_bytes.fetch_sub(reloaded_bytes, Ordering::Relaxed);
        {
            let mut account = self.shards.account();
            account.bytes_since_snapshot -= covered;
            account.pins.finish_snapshot(generation);
        }
        self.tidy(&info).map_err(|error| self.failed(error))?;
        Ok(info)
    }

    /// Removes all snapshots except the new one and its predecessor.
    fn tidy(&self, info: &SnapshotInfo) -> io::Result<()> {
        let names = self.fs.list(&self.snapshot_dir)?;
        let numbers = names.iter().filter_map(|name| snapshot_number(name));
        let mut older: Vec<u64> = numbers.filter(|number| *number < info.number).collect();
        older.sort_unstable();
        older.pop();
        for number in &older {
            self.fs.remove(&snapshot_path(&self.snapshot_dir, *number))?;
        }
        if older.is_empty() { Ok(()) } else { self.fs.sync_dir(&self.snapshot_dir) }
    }

    fn failed(&self, source: io::Error) -> SnapshotError {
        if is_full(&source) {
            return SnapshotError::NoSpace;
        }
        SnapshotError::Io { dir: self.snapshot_dir.clone(), source }
    }

    pub(super) fn lock_snapshots(&self) -> MutexGuard<'_, Snapshots> {
        self.snapshots.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Snapshots {
    fn take_number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number - 1
    }

    fn made(&mut self, info: &SnapshotInfo) {
        self.made += 1;
        self.newest = Some(info.clone());
    }
}
