//! The time of the last cluster backup, and the progress of the archive. Each node keeps the latest that it has heard of.

mod archives;

use std::{
    fs,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use quorate_client::internal::{BaseState, FollowerReport, NO_BASE_S};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

pub(crate) use self::archives::Archives;

/// A time that is further in the future comes from a wrong clock.
const MAX_AHEAD_S: u64 = 60;
/// A healthy follower ends the warning about another one only once that has been silent for this long.
const PROBLEM_LASTS_MS: u64 = 60_000;

pub(super) const fn is_in_future(unix_s: u64, now_ms: u64) -> bool {
    unix_s > now_ms / 1000 + MAX_AHEAD_S
}

/// The last report about the archive, from its follower or from an operator who has retired the follower.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ArchiveReport {
    /// Orders the reports. It rises with each one, even if the clock is set back.
    noted_ms: u64,
    /// The second up to which the archive is complete; `NO_BASE_S` before its first base, and `None` without a follower.
    pub(crate) complete_s: Option<u64>,
    base: BaseReport,
}

/// The state of the bases. It has an order of its own, because nodes of release 0.1.3 pass on reports without it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
struct BaseReport {
    noted_ms: u64,
    follower: u64,
    state: BaseState,
}

impl ArchiveReport {
    pub(crate) const fn base(self) -> BaseState {
        self.base.state
    }

    /// Whether its follower is running, and works on its first base.
    pub(crate) fn is_starting(self, now_ms: u64) -> bool {
        (self.complete_s, self.base()) == (Some(NO_BASE_S), BaseState::Missing)
            && now_ms.abs_diff(self.noted_ms) < PROBLEM_LASTS_MS
    }

    fn as_sent(self) -> Option<FollowerReport> {
        Some(FollowerReport {
            follower: self.base.follower,
            complete_s: self.complete_s?,
            base: self.base(),
        })
    }

    fn followed_by(self, report: Option<FollowerReport>, now_ms: u64) -> Self {
        // With several followers, the one that is furthest ahead counts.
        let known_s = self.complete_s.filter(|it| !is_in_future(*it, now_ms));
        Self {
            noted_ms: now_ms.max(self.noted_ms.saturating_add(1)),
            complete_s: report.map(|it| it.complete_s.max(known_s.unwrap_or(0))),
            base: self.base.followed_by(report, now_ms),
        }
    }

    fn merge(self, other: Self) -> Self {
        let mut merged = Self { base: self.base.max(other.base), ..self.max(other) };
        // A node with a new disk does not know that the archive had a base before its gap.
        if merged.complete_s == Some(NO_BASE_S) {
            merged.complete_s = self.complete_s.max(other.complete_s);
        }
        merged
    }
}

impl BaseReport {
    fn followed_by(self, report: Option<FollowerReport>, now_ms: u64) -> Self {
        let has_problem =
            self.state != BaseState::Ok && now_ms.abs_diff(self.noted_ms) < PROBLEM_LASTS_MS;
        let is_less_severe = |base| base != self.state && base != BaseState::Failing;
        if has_problem
            && report.is_some_and(|it| it.follower != self.follower && is_less_severe(it.base))
        {
            return self;
        }
        let FollowerReport { follower, base: state, .. } = report.unwrap_or_default();
        Self { noted_ms: now_ms.max(self.noted_ms.saturating_add(1)), follower, state }
    }
}

/// When the cluster was last backed up and archived, as far as this node knows.
pub struct LastBackup {
    unix_s: Arc<Saved<u64>>,
    /// The reports of all followers combined. Nodes before release 0.1.5 pass on only this.
    archive: Arc<Saved<ArchiveReport>>,
    archives: Arc<Saved<Archives>>,
}

impl LastBackup {
    /// Reads the times that a data directory has recorded.
    pub fn load(data_dir: &Path) -> Self {
        Self {
            unix_s: Saved::load(data_dir.join("last-backup")),
            archive: Saved::load(data_dir.join("archive-report")),
            archives: Saved::load(data_dir.join("archive-reports")),
        }
    }

    /// 0 if no backup is known. A time in the future counts as none, because it would hide the lack of backups.
    pub(super) fn unix_s(&self, now_ms: u64) -> u64 {
        unless_in_future(self.unix_s.get(), now_ms)
    }

    pub(super) fn raise(&self, unix_s: u64, now_ms: u64) {
        if unless_in_future(unix_s, now_ms) > 0 {
            self.unix_s.update(|known_s| unless_in_future(known_s, now_ms).max(unix_s));
        }
    }

    pub(super) fn archive_report(&self) -> ArchiveReport {
        self.archive.get()
    }

    pub(super) fn archives(&self) -> Archives {
        self.archives.get()
    }

    /// Takes a follower's report, or `None` to retire the named archive. Without a name, that retires all.
    pub(super) fn note_archive(
        &self,
        name: Option<&str>,
        report: Option<FollowerReport>,
        now_ms: u64,
    ) {
        self.archives.update(|known| known.followed_by(name, report, now_ms));
        self.archive.update(|known| {
            let combined = known.followed_by(report, now_ms);
            if report.is_some() {
                return combined;
            }
            self.archives()
                .active()
                .fold(combined, |all, (_, it)| all.followed_by(it.as_sent(), now_ms))
        });
    }

    pub(super) fn merge_archives(&self, other: &Archives) {
        self.archives.update(|known| known.merge(other));
    }

    /// Takes the report of a peer, if it is the newer one.
    pub(super) fn merge_archive(&self, report: ArchiveReport) {
        self.archive.update(|known| known.merge(report));
    }
}

const fn unless_in_future(unix_s: u64, now_ms: u64) -> u64 {
    if is_in_future(unix_s, now_ms) { 0 } else { unix_s }
}

/// A value that is written to a JSON file in the background. The file is not synced, because the peers have the value too.
struct Saved<T> {
    value: Mutex<T>,
    /// Locked while the file is written.
    path: Mutex<PathBuf>,
}

impl<T: Clone + Default + PartialEq + Serialize + DeserializeOwned + Send + 'static> Saved<T> {
    fn load(path: PathBuf) -> Arc<Self> {
        let value = fs::read(&path).ok().and_then(|json| serde_json::from_slice(&json).ok());
        Arc::new(Self { value: Mutex::new(value.unwrap_or_default()), path: Mutex::new(path) })
    }

    fn get(&self) -> T {
        lock(&self.value).clone()
    }

    fn update(self: &Arc<Self>, change: impl FnOnce(T) -> T) {
        let mut value = lock(&self.value);
        let new = change(value.clone());
        if std::mem::replace(&mut *value, new) != *value {
            let saved = Arc::clone(self);
            tokio::task::spawn_blocking(move || saved.write());
        }
    }

    fn write(&self) {
        let path = lock(&self.path);
        let temporary = path.with_extension("tmp");
        let json = serde_json::json!(self.get());
        let written = fs::write(&temporary, format!("{json}\n"));
        if let Err(error) = written.and_then(|()| fs::rename(&temporary, &*path)) {
            tracing::warn!(%error, "cannot save {}", path.display());
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_S: u64 = 1_800_000_000;
    const NOW_MS: u64 = NOW_S * 1000;

    fn healthy(complete_s: u64) -> Option<FollowerReport> {
        Some(FollowerReport { complete_s, ..FollowerReport::default() })
    }

    #[test]
    fn a_problem_of_one_follower_outlasts_the_reports_of_another_and_of_older_nodes() {
        let own = |base| Some(FollowerReport { follower: 7, complete_s: NOW_S, base });
        let failing = ArchiveReport::default().followed_by(own(BaseState::Failing), NOW_MS);
        let older = format!(r#"{{"noted_ms": {}, "complete_s": {NOW_S}}}"#, NOW_MS + 9);
        let reports = [
            failing.followed_by(healthy(NOW_S), NOW_MS + 1),
            failing.merge(serde_json::from_str(&older).unwrap()),
            failing.followed_by(healthy(NOW_S), NOW_MS + PROBLEM_LASTS_MS),
            failing.merge(failing.followed_by(own(BaseState::Ok), NOW_MS)),
            failing.followed_by(None, NOW_MS),
        ];
        let is_failing = reports.map(|it| it.base.state == BaseState::Failing);
        assert_eq!(is_failing, [true, true, false, false, false]);
    }

    #[test]
    fn a_gap_that_a_node_with_a_new_disk_reports_keeps_the_last_second() {
        let known = ArchiveReport::default().followed_by(healthy(NOW_S), NOW_MS);
        let gap = ArchiveReport::default().followed_by(healthy(NO_BASE_S), NOW_MS + 1);
        assert_eq!([known.merge(gap), gap.merge(known)].map(|it| it.complete_s), [Some(NOW_S); 2]);
    }

    #[test]
    fn the_newest_report_wins_and_the_archive_does_not_go_back() {
        let followed = ArchiveReport::default().followed_by(healthy(NOW_S - 5), NOW_MS);
        let lagging = followed.followed_by(healthy(NOW_S - 900), NOW_MS);
        let retired = lagging.followed_by(None, NOW_MS);
        let resumed = retired.followed_by(healthy(NOW_S - 900), NOW_MS);
        let reports = [followed, lagging, retired, resumed];
        assert!(reports.is_sorted());
        assert_eq!(
            reports.map(|it| it.complete_s),
            [Some(NOW_S - 5), Some(NOW_S - 5), None, Some(NOW_S - 900)]
        );
    }

    #[tokio::test]
    async fn an_archive_is_no_cluster_backup_and_a_failing_first_base_does_not_replace_it() {
        let directory = tempfile::tempdir().unwrap();
        let last = LastBackup::load(directory.path());
        last.note_archive(None, healthy(NO_BASE_S), NOW_MS);
        assert_eq!((last.unix_s(NOW_MS), last.archive_report().complete_s), (0, Some(NO_BASE_S)));

        last.note_archive(None, healthy(NOW_S), NOW_MS);
        last.note_archive(None, healthy(NO_BASE_S), NOW_MS);
        assert_eq!((last.unix_s(NOW_MS), last.archive_report().complete_s), (0, Some(NOW_S)));
    }

    #[tokio::test]
    async fn times_from_a_clock_that_was_ahead_are_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let last = LastBackup::load(directory.path());
        last.note_archive(None, healthy(2 * NOW_S), 2 * NOW_MS);
        last.raise(2 * NOW_S, 2 * NOW_MS);
        let wrong = last.archive_report();
        assert_eq!(last.unix_s(NOW_MS), 0);

        last.note_archive(None, healthy(NOW_S - 5), NOW_MS);
        last.raise(NOW_S - 5, NOW_MS);
        // A peer still has the wrong times.
        last.merge_archive(wrong);
        last.raise(2 * NOW_S, NOW_MS);
        assert_eq!(
            (last.unix_s(NOW_MS), last.archive_report().complete_s),
            (NOW_S - 5, Some(NOW_S - 5))
        );
    }
}
