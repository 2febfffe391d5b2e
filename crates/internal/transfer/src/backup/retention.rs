//! `--keep`: a directory, or a prefix in a bucket, with backups that are named by their time.
//!
//! Names and times do not show which backups may be deleted: clocks can be wrong, runs can overlap, and clusters can share a
//! directory. Each complete backup therefore gets a [`Label`] in a file beside it. A run deletes only backups of its own cluster
//! that had their label before it began, and only after it has written its own. The last run to begin always leaves its backup.

use std::{
    collections::BTreeMap,
    fs::{self, File, TryLockError},
    io::{self, Write},
    num::NonZeroUsize,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use jiff::Timestamp;

use super::{
    destination::{ENCRYPTED_SUFFIX, UPLOAD_ABANDONED_AFTER},
    label::{Label, MAX_LABEL_BYTES, label_name, labeled_name},
};
use crate::{
    io_context::IoContext,
    store::{Store, UNLISTED_CAUSES, open_store},
};

/// The name of a backup, with a 0 for each digit.
const PATTERN: &str = "quorate-00000000T000000.000Z.jsonl";

/// An unfinished file without a lock was abandoned if it has not been written for this long.
const ABANDONED_AFTER: Duration = Duration::from_hours(1);

/// A directory of backups, as it was before a new one began.
pub struct Retention {
    store: Arc<dyn Store>,
    /// The name of the new backup.
    name: String,
    /// The complete backups of all clusters, oldest first.
    earlier: Vec<(String, Label)>,
    /// The labels of backups that were deleted by hand.
    orphans: Vec<(String, Label)>,
    was_empty: bool,
    /// The number of files that are named like backups, but have no matching label.
    pub unlabeled: usize,
}

impl Retention {
    /// Creates the directory if necessary, and removes what killed backups have left there.
    ///
    /// An unencrypted backup cannot follow an encrypted one of any cluster, because a restored cluster has a new id.
    pub fn begin(location: &Path, unix_ms: u64, is_encrypted: bool) -> io::Result<Self> {
        let shown = location.display();
        let store = open_store(location).with_context(|| format!("cannot use {shown}"))?;
        if store.is_remote() {
            drop(store.discard_drafts(&is_backup_name, UPLOAD_ABANDONED_AFTER));
        } else {
            fs::create_dir_all(location)
                .with_context(|| format!("cannot create the directory {shown}"))?;
        }
        let objects = store.list().with_context(|| {
            format!("cannot read the directory {shown}, which --keep must list")
        })?;
        let sizes: BTreeMap<_, _> = objects.into_iter().map(|it| (it.name, it.bytes)).collect();
        if !is_encrypted && sizes.keys().any(|it| is_encrypted_name(it)) {
            return Err(io::Error::other(format!(
                "{shown} has encrypted backups, so this one needs --recipient; write unencrypted backups elsewhere"
            )));
        }
        let label_of = |backup: &str| -> Option<Label> {
            let name = label_name(backup);
            let bytes = sizes.get(&name).filter(|it| (1..=MAX_LABEL_BYTES).contains(*it))?;
            serde_json::from_slice(&store.read(&name, 0..*bytes).ok()?).ok()
        };
        let mut earlier = Vec::new();
        let mut orphans = Vec::new();
        let mut unlabeled = 0;
        for (name, bytes) in &sizes {
            if is_backup_name(name) {
                match label_of(name).filter(|label| label.bytes == *bytes) {
                    Some(label) => earlier.push((name.clone(), label)),
                    None => unlabeled += 1,
                }
            } else if let Some(backup) =
                labeled_name(name).filter(|it| is_backup_name(it) && !sizes.contains_key(*it))
            {
                orphans.extend(label_of(backup).map(|label| (backup.to_owned(), label)));
            } else if !store.is_remote()
                && name.starts_with(".quorate-")
                && name.ends_with(".unfinished")
            {
                // It may belong to another user, or have been finished just now.
                drop(remove_if_abandoned(&location.join(name), location));
            }
        }
        earlier.sort_by_key(|(name, label)| (label.sequence, name.clone()));
        let name = name_at(unix_ms)? + if is_encrypted { ENCRYPTED_SUFFIX } else { "" };
        Ok(Self { store, name, earlier, orphans, was_empty: sizes.is_empty(), unlabeled })
    }

    /// The backups of `--keep` at `location`, sorted by name. Empty if that is an archive.
    pub fn backups_at(location: &Path) -> io::Result<Vec<PathBuf>> {
        let store = open_store(location)?;
        let mut names: Vec<_> = store.list()?.into_iter().map(|it| it.name).collect();
        let is_archive =
            names.iter().any(|it| it.starts_with("changes-") || it.starts_with("base-"));
        names.retain(|it| !is_archive && is_backup_name(it));
        names.sort();
        Ok(names.iter().map(|it| store.path(it)).collect())
    }

    /// Where to write the new backup.
    pub fn path(&self) -> PathBuf {
        self.store.path(&self.name)
    }

    /// Labels the new backup, which must be complete, and deletes the oldest ones of its cluster.
    pub fn finish(
        self,
        cluster_id: &str,
        checksum: Option<u32>,
        keep: NonZeroUsize,
    ) -> io::Result<()> {
        // Without the earlier labels, this one would get a sequence number that has it deleted before them.
        if self.was_empty && self.store.is_remote() && self.store.list()?.is_empty() {
            return Err(io::Error::other(format!(
                "the backup is complete, but is not listed, so no old one is deleted; {UNLISTED_CAUSES}"
            )));
        }
        let is_own = |it: &&(String, Label)| it.1.cluster_id == cluster_id;
        let exists = |name| matches!(self.store.size(name), Ok(Some(_)));
        let earlier: Vec<_> =
            self.earlier.iter().filter(is_own).filter(|it| exists(&it.0)).collect();
        // The new backup can have the name of a deleted one, if the clock was set back.
        let is_orphan =
            |name: &String| *name == self.name || matches!(self.store.size(name), Ok(None));
        for (name, _) in
            self.orphans.iter().filter(|it| (is_own(it) || it.0 == self.name) && is_orphan(&it.0))
        {
            self.remove(&label_name(name))?;
        }
        let name = label_name(&self.name);
        let path = self.path();
        let label = Label {
            cluster_id: cluster_id.to_owned(),
            sequence: earlier.last().map_or(0, |(_, label)| label.sequence).saturating_add(1),
            bytes: self
                .store
                .size(&self.name)?
                .ok_or_else(|| io::Error::other(format!("{} has disappeared", path.display())))?,
            checksum,
        };
        // A bucket retries a draft for longer than a `put`.
        let written = self.store.create(&name).and_then(|mut draft| {
            writeln!(draft, "{}", serde_json::json!(label))?;
            draft.finish().and_then(|()| draft.commit())
        });
        written.with_context(|| format!("cannot write {}", self.store.path(&name).display()))?;

        for (name, _) in earlier.iter().rev().skip(keep.get() - 1) {
            if self.remove(name)? {
                self.remove(&label_name(name))?;
            }
        }
        Ok(())
    }

    /// Deletes a file, unless an overlapping run has done that. Returns `false` if a bucket keeps it, as under an object lock.
    fn remove(&self, name: &str) -> io::Result<bool> {
        let path = self.store.path(name);
        match self.store.delete(name) {
            Err(error) if self.store.is_remote() => {
                tracing::warn!(
                    "cannot delete {}, and the next backup will retry: {error}",
                    path.display()
                );
                Ok(false)
            }
            deleted => {
                deleted.map(|()| true).with_context(|| format!("cannot delete {}", path.display()))
            }
        }
    }
}

fn name_at(unix_ms: u64) -> io::Result<String> {
    let time = Timestamp::from_millisecond(unix_ms.cast_signed()).map_err(io::Error::other)?;
    Ok(time.strftime("quorate-%Y%m%dT%H%M%S%.3fZ.jsonl").to_string())
}

fn is_backup_name(name: &str) -> bool {
    let name = name.strip_suffix(ENCRYPTED_SUFFIX).unwrap_or(name);
    name.replace(|it: char| it.is_ascii_digit(), "0") == PATTERN
}

/// Whether `name` is that of an encrypted backup, or of a base of an encrypted archive.
fn is_encrypted_name(name: &str) -> bool {
    name.strip_suffix(ENCRYPTED_SUFFIX).is_some_and(|it| {
        is_backup_name(it) || (it.starts_with("base-") && it.ends_with(".jsonl.gz"))
    })
}

/// Checks the age as well as the lock, because some network file systems have no locks.
fn remove_if_abandoned(path: &Path, directory: &Path) -> io::Result<()> {
    let file = File::open(path)?;
    // The clock of a file server may differ from that of this machine.
    let now = tempfile::tempfile_in(directory)?.metadata()?.modified()?;
    if file.metadata()?.modified()? + ABANDONED_AFTER < now
        && !matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock))
    {
        fs::remove_file(path)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use tempfile::{TempDir, tempdir};

    use super::*;
    use crate::backup::output::Output;

    /// Begins a backup, and writes its file.
    fn begin(directory: &TempDir, unix_ms: u64) -> Retention {
        let run = Retention::begin(directory.path(), unix_ms, false).unwrap();
        fs::write(run.path(), "values").unwrap();
        run
    }

    fn finish(run: Retention, cluster_id: &str, keep: usize) -> PathBuf {
        let path = run.path();
        run.finish(cluster_id, None, keep.try_into().unwrap()).unwrap();
        path
    }

    fn files(directory: &TempDir) -> usize {
        fs::read_dir(directory).unwrap().count()
    }

    #[test]
    fn the_latest_backups_stay_whatever_the_clock_shows() {
        let directory = tempdir().unwrap();
        let paths = [5, 4_000_000_000_000, 3, 1].map(|ms| finish(begin(&directory, ms), "a", 2));
        assert_eq!(paths.map(|path| path.exists()), [false, false, true, true]);
        assert_eq!(files(&directory), 4);
    }

    #[test]
    fn overlapping_runs_delete_only_what_was_complete_before_they_began() {
        let directory = tempdir().unwrap();
        let old = finish(begin(&directory, 1), "a", 1);
        let slow = begin(&directory, 2);
        let fast = begin(&directory, 3);
        let paths = [old, finish(fast, "a", 1), finish(slow, "a", 1)];
        assert_eq!(paths.map(|path| path.exists()), [false, true, true]);
        finish(begin(&directory, 4), "a", 1);
        assert_eq!(files(&directory), 2);
    }

    #[test]
    fn other_clusters_and_unknown_files_are_neither_deleted_nor_counted() {
        let directory = tempdir().unwrap();
        let [own, replaced, deleted] = [1, 2, 3].map(|ms| finish(begin(&directory, ms), "a", 9));
        fs::write(&replaced, "something else").unwrap();
        fs::remove_file(&deleted).unwrap();
        let other = finish(begin(&directory, 4), "b", 1);
        let unlabeled = begin(&directory, 5).path();
        let subdirectory = directory.path().join(name_at(6).unwrap());
        fs::create_dir(&subdirectory).unwrap();
        let kept = [replaced, other, unlabeled, subdirectory];

        let run = begin(&directory, 7);
        assert_eq!(run.unlabeled, 2);
        finish(run, "a", 2);
        let label = directory.path().join(label_name(&name_at(3).unwrap()));
        assert!(own.exists() && !label.exists());
        finish(begin(&directory, 8), "a", 1);
        assert!(!own.exists() && kept.iter().all(|path| path.exists()));
    }

    #[test]
    fn a_backup_beside_an_encrypted_archive_must_be_encrypted() {
        for (name, is_allowed) in [
            ("base-0000000001.jsonl.gz.age", false),
            ("base-0000000001.jsonl.gz", true),
            ("notes.age", true),
        ] {
            let directory = tempdir().unwrap();
            fs::write(directory.path().join(name), "values").unwrap();
            assert_eq!(Retention::begin(directory.path(), 1, false).is_ok(), is_allowed, "{name}");
            Retention::begin(directory.path(), 1, true).unwrap();
        }
    }

    #[test]
    fn an_unfinished_file_is_removed_only_if_it_is_old_and_has_no_writer() {
        let directory = tempdir().unwrap();
        let stalled = Output::new(&directory.path().join("stalled")).unwrap();
        let [killed, recent] =
            ["a", "b"].map(|it| directory.path().join(format!(".quorate-{it}.unfinished")));
        fs::write(&killed, "").unwrap();
        for entry in fs::read_dir(&directory).unwrap() {
            File::open(entry.unwrap().path()).unwrap().set_modified(UNIX_EPOCH).unwrap();
        }
        fs::write(&recent, "").unwrap();
        Retention::begin(directory.path(), 4_000_000_000_000, false).unwrap();
        assert!(!killed.exists() && recent.exists());
        stalled.finish().unwrap();
    }
}
