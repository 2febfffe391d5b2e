//! The last report about each archive.

use std::collections::BTreeMap;

use quorate_client::internal::FollowerReport;
use serde::{Deserialize, Serialize};

use super::ArchiveReport;

/// Beyond this, retired archives are forgotten, and then those that have been silent the longest.
const MAX_ARCHIVES: usize = 32;

/// The reports by the name of their archive. A retired one stays, so that a peer's older report does not bring it back.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Archives(BTreeMap<String, ArchiveReport>);

impl Archives {
    /// The archives that have not been retired.
    pub(crate) fn active(&self) -> impl Iterator<Item = (&str, ArchiveReport)> {
        self.0.iter().filter(|(_, it)| it.complete_s.is_some()).map(|(name, it)| (&**name, *it))
    }

    pub(super) fn followed_by(
        mut self,
        name: Option<&str>,
        report: Option<FollowerReport>,
        now_ms: u64,
    ) -> Self {
        // A follower of release 0.1.4 sends only a number, and keeps that when it is upgraded.
        let number =
            report.filter(|it| it.follower != 0).map(|it| format!("follower-{}", it.follower));
        for (known, it) in self.0.iter_mut().filter(|(_, it)| it.complete_s.is_some()) {
            let is_retired = match name {
                Some(_) => number.as_ref() == Some(known),
                None => report.is_none(),
            };
            if is_retired {
                *it = it.followed_by(None, now_ms);
            }
        }
        if let Some(name) = name.map(str::to_owned).or(number) {
            let known = self.0.entry(name).or_default();
            // The number changes with the spelling of the location.
            known.base.follower = report.unwrap_or_default().follower;
            *known = known.followed_by(report, now_ms);
        }
        self.trimmed()
    }

    pub(super) fn merge(mut self, other: &Self) -> Self {
        for (name, report) in &other.0 {
            let known = self.0.entry(name.clone()).or_default();
            *known = known.merge(*report);
        }
        self.trimmed()
    }

    fn trimmed(self) -> Self {
        let mut reports = Vec::from_iter(self.0);
        reports.sort_by_key(|(_, it)| (it.complete_s.is_some(), it.noted_ms));
        Self(reports.into_iter().rev().take(MAX_ARCHIVES).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upgraded_or_retired_follower_leaves_no_report_even_if_a_peer_has_one() {
        let names = |it: &Archives| Vec::from_iter(it.active().map(|it| it.0)).join(" ");
        let report =
            |follower| Some(FollowerReport { follower, complete_s: 5, ..Default::default() });
        let old = Archives::default().followed_by(None, report(7), 1).followed_by(
            Some("b"),
            report(8),
            1,
        );
        assert_eq!(names(&old), "b follower-7");
        let new = old.clone().followed_by(Some("a"), report(7), 2);
        assert_eq!(names(&new.clone().followed_by(Some("b"), None, 3).merge(&old)), "a");
        assert_eq!(names(&new.followed_by(None, None, 3).merge(&old)), "");
    }
}
