//! `--keep`: a directory of backups that are named by their time.

use std::{
    fs,
    num::NonZeroUsize,
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

use anyhow::{Context, Result};
use time::UtcDateTime;

/// The name of a backup, with a 0 for each digit.
const PATTERN: &str = "quorate-00000000T000000.000Z.jsonl";

/// A backup that has written nothing for this long was killed.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);

/// Creates the directory if necessary, and removes what killed backups have left there.
pub(super) fn next_path(directory: &Path, unix_ms: u64) -> Result<PathBuf> {
    fs::create_dir_all(directory)
        .with_context(|| format!("cannot create the directory {}", directory.display()))?;
    for entry in fs::read_dir(directory)?.flatten() {
        let is_unfinished = entry
            .file_name()
            .to_str()
            .is_some_and(|it| it.starts_with(".quorate-") && it.ends_with(".unfinished"));
        if is_unfinished
            && entry.metadata()?.modified()? + ABANDONED_AFTER
                < UNIX_EPOCH + Duration::from_millis(unix_ms)
        {
            fs::remove_file(entry.path())?;
        }
    }
    let time = UtcDateTime::from_unix_timestamp_nanos(i128::from(unix_ms) * 1_000_000)?;
    let ((year, month, day), (hour, minute, second, ms)) =
        (time.to_calendar_date(), time.as_hms_milli());
    let date = format!("{year:04}{:02}{day:02}", u8::from(month));
    Ok(directory.join(format!("quorate-{date}T{hour:02}{minute:02}{second:02}.{ms:03}Z.jsonl")))
}

/// Deletes the oldest backups beside `written`. That one stays even if the clock has gone back.
pub(super) fn prune(written: &Path, keep: NonZeroUsize) -> Result<()> {
    let mut others = Vec::new();
    for entry in fs::read_dir(written.parent().context("the backup has no directory")?)? {
        let entry = entry?;
        let shape =
            entry.file_name().to_string_lossy().replace(|it: char| it.is_ascii_digit(), "0");
        others.extend(Some(entry.path()).filter(|path| shape == PATTERN && path != written));
    }
    others.sort();
    for path in others.iter().rev().skip(keep.get() - 1) {
        fs::remove_file(path).with_context(|| format!("cannot delete {}", path.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_old_backups_are_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let [written, old, new] =
            [1, 86_400_000, 1_800_000_000_000].map(|ms| next_path(directory.path(), ms).unwrap());
        let paths = [written, old, new, directory.path().join("quorate-1.jsonl")];
        paths.iter().for_each(|path| fs::write(path, "").unwrap());
        prune(&paths[0], NonZeroUsize::new(2).unwrap()).unwrap();
        assert_eq!(paths.map(|path| path.exists()), [true, false, true, true]);
    }
}
