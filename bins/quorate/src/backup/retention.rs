//! `--keep`: a directory of backups that are named by their time.
//!
//! Names and times do not show which backups may be deleted: clocks can be wrong, runs can overlap, and clusters can share a
//! directory. Each complete backup therefore gets a [`Label`] in a file beside it. A run deletes only backups of its own cluster
//! that had their label before it began, and only after it has written its own. The last run to begin always leaves its backup.

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Write},
    num::NonZeroUsize,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result};
use rustix::{
    fs::{FlockOperation, flock},
    io::Errno,
};
use serde::{Deserialize, Serialize};
use time::UtcDateTime;

use crate::transfer::Output;

/// The name of a backup, with a 0 for each digit.
const PATTERN: &str = "quorate-00000000T000000.000Z.jsonl";

/// The label of the backup `NAME` is the hidden file `.NAME.label`.
const LABEL_SUFFIX: &str = ".label";

/// An unfinished file without a lock was abandoned if it has not been written for this long.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);

/// The facts about a backup that its format has no place for.
#[derive(Serialize, Deserialize)]
struct Label {
    cluster_id: String,
    /// Greater than that of all backups of the cluster that were complete when this one began.
    sequence: u64,
    /// A file of another size was replaced or damaged, so it neither counts as a backup nor is deleted.
    bytes: u64,
}

/// A directory of backups, as it was before a new one began.
pub(super) struct Retention {
    /// Where to write the new backup.
    pub(super) path: PathBuf,
    /// The complete backups of all clusters, oldest first.
    earlier: Vec<(PathBuf, Label)>,
    /// The labels of backups that were deleted by hand.
    orphans: Vec<(PathBuf, Label)>,
    /// The number of files that are named like backups, but have no matching label.
    pub(super) unlabeled: usize,
}

impl Retention {
    /// Creates the directory if necessary, and removes what killed backups have left there.
    pub(super) fn begin(directory: &Path, unix_ms: u64) -> Result<Self> {
        fs::create_dir_all(directory)
            .with_context(|| format!("cannot create the directory {}", directory.display()))?;
        let path = directory.join(name_at(unix_ms)?);
        let mut found = Self { path, earlier: Vec::new(), orphans: Vec::new(), unlabeled: 0 };
        let entries = fs::read_dir(directory)
            .with_context(|| format!("cannot read the directory {}", directory.display()))?;
        for entry in entries.flatten().filter(|it| it.file_type().is_ok_and(|it| it.is_file())) {
            let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
            if is_backup_name(&name) {
                let bytes = entry.metadata().ok().map(|it| it.len());
                match Label::of(&path).filter(|label| Some(label.bytes) == bytes) {
                    Some(label) => found.earlier.push((path, label)),
                    None => found.unlabeled += 1,
                }
            } else if let Some(backup) = labeled_name(&name).map(|name| directory.join(name)) {
                let label = Label::of(&backup).filter(|_| matches!(backup.try_exists(), Ok(false)));
                found.orphans.extend(label.map(|label| (backup, label)));
            } else if name.starts_with(".quorate-") && name.ends_with(".unfinished") {
                // It may belong to another user, or have been finished just now.
                drop(remove_if_abandoned(&path, directory));
            }
        }
        found.earlier.sort_by_key(|(path, label)| (label.sequence, path.clone()));
        Ok(found)
    }

    /// Labels the new backup, which must be complete, and deletes the oldest ones of its cluster.
    pub(super) fn finish(mut self, cluster_id: &str, keep: NonZeroUsize) -> Result<()> {
        self.earlier.retain(|(path, label)| label.cluster_id == cluster_id && path.exists());
        let label = Label {
            cluster_id: cluster_id.to_owned(),
            sequence: self.earlier.last().map_or(0, |(_, label)| label.sequence).saturating_add(1),
            bytes: fs::metadata(&self.path)?.len(),
        };
        let mut output = Output::replacing(&label_path(&self.path))?;
        writeln!(output, "{}", serde_json::json!(label)).with_context(|| output.cannot_write())?;
        output.finish()?;

        for (path, _) in self.earlier.iter().rev().skip(keep.get() - 1) {
            remove(path)?;
            remove(&label_path(path))?;
        }
        self.orphans.retain(|(path, label)| label.cluster_id == cluster_id && !path.exists());
        self.orphans.iter().try_for_each(|(path, _)| remove(&label_path(path)))
    }
}

impl Label {
    fn of(backup: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(label_path(backup)).ok()?).ok()
    }
}

fn name_at(unix_ms: u64) -> Result<String> {
    let time = UtcDateTime::from_unix_timestamp_nanos(i128::from(unix_ms) * 1_000_000)?;
    let ((year, month, day), (hour, minute, second, ms)) =
        (time.to_calendar_date(), time.as_hms_milli());
    let date = format!("{year:04}{:02}{day:02}", u8::from(month));
    Ok(format!("quorate-{date}T{hour:02}{minute:02}{second:02}.{ms:03}Z.jsonl"))
}

fn is_backup_name(name: &str) -> bool {
    name.replace(|it: char| it.is_ascii_digit(), "0") == PATTERN
}

fn label_path(backup: &Path) -> PathBuf {
    let name = backup.file_name().unwrap_or_default().display();
    backup.with_file_name(format!(".{name}{LABEL_SUFFIX}"))
}

/// The name of the backup, if `name` is that of a label.
fn labeled_name(name: &str) -> Option<&str> {
    name.strip_prefix('.')?.strip_suffix(LABEL_SUFFIX).filter(|name| is_backup_name(name))
}

/// Checks the age as well as the lock, because earlier releases and some network file systems have no locks.
fn remove_if_abandoned(path: &Path, directory: &Path) -> io::Result<()> {
    let file = File::open(path)?;
    // The clock of a file server may differ from that of this machine.
    let now = tempfile::tempfile_in(directory)?.metadata()?.modified()?;
    if file.metadata()?.modified()? + ABANDONED_AFTER < now
        && flock(&file, FlockOperation::NonBlockingLockShared) != Err(Errno::WOULDBLOCK)
    {
        fs::remove_file(path)?;
    }
    Ok(())
}

/// Deletes a file, unless an overlapping run has done that.
fn remove(path: &Path) -> Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.with_context(|| format!("cannot delete {}", path.display())),
    }
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use tempfile::{TempDir, tempdir};

    use super::*;

    /// Begins a backup, and writes its file.
    fn begin(directory: &TempDir, unix_ms: u64) -> Retention {
        let run = Retention::begin(directory.path(), unix_ms).unwrap();
        fs::write(&run.path, "values").unwrap();
        run
    }

    fn finish(run: Retention, cluster_id: &str, keep: usize) -> PathBuf {
        let path = run.path.clone();
        run.finish(cluster_id, keep.try_into().unwrap()).unwrap();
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
        let (slow, fast) = (begin(&directory, 2), begin(&directory, 3));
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
        let (other, unlabeled) = (finish(begin(&directory, 4), "b", 1), begin(&directory, 5).path);
        let subdirectory = directory.path().join(name_at(6).unwrap());
        fs::create_dir(&subdirectory).unwrap();
        let kept = [replaced, other, unlabeled, subdirectory];

        let run = begin(&directory, 7);
        assert_eq!(run.unlabeled, 2);
        finish(run, "a", 2);
        assert!(own.exists() && !label_path(&deleted).exists());
        finish(begin(&directory, 8), "a", 1);
        assert!(!own.exists() && kept.iter().all(|path| path.exists()));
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
        Retention::begin(directory.path(), 4_000_000_000_000).unwrap();
        assert!(!killed.exists() && recent.exists());
        stalled.finish().unwrap();
    }
}
