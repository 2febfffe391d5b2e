//! How far each archive of `quorate backup --follow` is behind, and the warnings about it.

use std::time::Duration;

use quorate_client::internal::{ArchiveView, BaseState, NO_BASE_S, Summary, Warning, WarningKind};

use crate::{
    last_backup::{ArchiveReport, is_in_future},
    pages::View,
};

/// How far the archive may be behind, beyond the write grace period that every follower waits for.
const MAX_LAG: Duration = Duration::from_secs(60);

impl View<'_> {
    /// The reports to judge, with names if there are several. A single archive is judged by the combined report, which also arrives
    /// through nodes of earlier releases.
    fn archive_reports(&self) -> Vec<(Option<String>, ArchiveReport)> {
        let known = &self.environment.last_backup;
        let named: Vec<_> =
            known.archives().active().map(|(name, it)| (Some(name.to_owned()), it)).collect();
        // A peer that retires one archive before it has heard of another also ends the combined report.
        let combined = known.archive_report();
        if named.len() > 1 || combined.complete_s.is_none() {
            named
        } else {
            vec![(None, combined)]
        }
    }

    /// The second up to which all archives are complete; `None` without a follower.
    pub(crate) fn archive_complete_s(&self) -> Option<u64> {
        self.archive_reports().iter().filter_map(|(_, it)| it.complete_s).min()
    }

    /// `None` without a follower, or before its first base.
    pub(super) fn progress_of(&self, report: ArchiveReport) -> Option<ArchiveView> {
        let complete_s = report.complete_s.filter(|it| *it != NO_BASE_S)?;
        Some(judge(complete_s, self.node.unix_ms(self.now), self.config.write_grace()))
    }

    pub(super) fn add_archives(&self, summary: &mut Summary) {
        let reports = self.archive_reports().into_iter().map(|(_, it)| it);
        summary.archive =
            reports.clone().filter_map(|it| self.progress_of(it)).min_by_key(|it| it.complete_s);
        let archives = self.environment.last_backup.archives();
        summary.archives =
            archives.active().map(|(name, it)| (name.to_owned(), self.progress_of(it))).collect();
        let mut stalled = reports.filter(|it| self.stall_of(*it).is_some()).peekable();
        summary.is_archive_starting = stalled.peek().is_some()
            && stalled.all(|it| it.is_starting(self.node.unix_ms(self.now)));
    }

    pub(super) fn archive_warnings(&self) -> Vec<Warning> {
        let mut warnings = Vec::new();
        let mut warn = |kind, text| warnings.push(Warning { kind, text, ..Warning::default() });
        for (name, report) in self.archive_reports() {
            let name = name.map(|it| format!(" {it}")).unwrap_or_default();
            if let Some(stall) = self.stall_of(report) {
                warn(
                    WarningKind::ArchiveStalled,
                    format!(
                        "The archive{name} {stall}. Start `quorate backup --follow`, or see its log. If it was retired on purpose, run `quorate backup --unfollow{name}`."
                    ),
                );
            }
            if report.complete_s.is_some() && report.base() == BaseState::Failing {
                warn(
                    WarningKind::ArchiveBaseFailing,
                    format!(
                        "The follower of the archive{name} cannot export a new base. Until it does, the archive keeps growing, and a gap in it does not end. See the log of `quorate backup --follow`, and check its free space."
                    ),
                );
            }
        }
        warnings
    }

    fn stall_of(&self, report: ArchiveReport) -> Option<&'static str> {
        if report.complete_s? == NO_BASE_S {
            Some("has not completed its first base, so nothing can be restored")
        } else if report.base() == BaseState::Missing {
            Some(
                "has a gap: recent changes cannot be restored until its follower has completed a new base",
            )
        } else {
            self.progress_of(report)?
                .is_stalled
                .then_some("has stalled, so recent changes cannot be restored")
        }
    }
}

fn judge(complete_s: u64, now_ms: u64, write_grace: Duration) -> ArchiveView {
    let behind_s = (now_ms / 1000).saturating_sub(complete_s);
    let is_behind = Duration::from_secs(behind_s) > MAX_LAG + write_grace;
    // A follower that runs would have replaced a time in the future.
    ArchiveView { complete_s, behind_s, is_stalled: is_behind || is_in_future(complete_s, now_ms) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_has_stalled_after_a_minute_and_the_write_grace_or_with_a_time_in_the_future() {
        let is_stalled =
            |complete_s| judge(complete_s, 1_000_000, Duration::from_secs(21)).is_stalled;
        assert_eq!([918, 919, 1_002, 5_000].map(is_stalled), [true, false, false, true]);
    }
}
