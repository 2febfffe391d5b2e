//! Reports the progress of the archive to the cluster, which warns if it stalls or lacks a base.

use std::{
    ffi::OsStr,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    path::Path,
    process::ExitCode,
    time::Duration,
};

use anyhow::{Context, Result};
use futures_util::future::{join, join_all};
use quorate_client::internal::{
    BaseState, FollowerReport, NO_BASE_S, report_archive, retire_archive,
};
use quorate_transfer::FollowEvent;
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

use super::{archive_name, logs::ClusterLogs};
use crate::{
    Usage,
    args::BackupArgs,
    nodes::{Finder, Nodes, block_on, has_local_admin_addr, peers_of},
    terminal::print,
};

/// After this long, a follower that has not reached a restorable second reports its failures to the cluster.
const FIRST_SECOND_PATIENCE: Duration = Duration::from_secs(60);
/// A follower without a base has no progress to report, and repeats its report at this interval.
const REPEAT_EVERY: Duration = Duration::from_secs(5);
/// The pause while the follower has not found the addresses of the members yet.
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// Turns the events of a follower into reports. Their `complete_s` is 0 while there is nothing to report.
pub(super) struct Reporter {
    reports: watch::Sender<FollowerReport>,
    /// Whether the chain has lacked a base since the last restorable second. A gap lasts a little longer than the export.
    has_gap: bool,
    is_failing: bool,
    started: Instant,
}

impl Reporter {
    /// The follower is identified by the name of its `archive`, so that it can end its own warning after a restart.
    pub(super) fn new(archive: &OsStr) -> (Self, watch::Receiver<FollowerReport>) {
        let follower = BuildHasherDefault::<DefaultHasher>::default().hash_one(archive) >> 16;
        let (reports, receiver) = watch::channel(FollowerReport { follower, ..Default::default() });
        (Self { reports, has_gap: false, is_failing: false, started: Instant::now() }, receiver)
    }

    pub(super) fn note(&mut self, event: &FollowEvent) {
        let mut report = *self.reports.borrow();
        match *event {
            FollowEvent::Restorable(second) => (report.complete_s, self.has_gap) = (second, false),
            FollowEvent::Bases { is_missing, is_failing } => {
                self.has_gap = self.has_gap || is_missing;
                self.is_failing = is_failing;
            }
            FollowEvent::Stalled(_) | FollowEvent::Warning(_)
                if self.started.elapsed() >= FIRST_SECOND_PATIENCE =>
            {
                report.complete_s = report.complete_s.max(NO_BASE_S);
            }
            _ => {}
        }
        // The seconds of an earlier chain may belong to another cluster.
        if self.has_gap || (self.is_failing && report.complete_s == 0) {
            report.complete_s = NO_BASE_S;
        }
        report.base = match (self.is_failing, self.has_gap) {
            (true, _) => BaseState::Failing,
            (false, true) => BaseState::Missing,
            (false, false) => BaseState::Ok,
        };
        self.reports.send_if_modified(|known| std::mem::replace(known, report) != report);
    }
}

/// Sends each new report to the members, until the sender is dropped. Reports that are replaced during a request are skipped.
pub(super) async fn keep_reporting(
    logs: &ClusterLogs<'_>,
    location: &Path,
    mut reports: watch::Receiver<FollowerReport>,
) {
    let name = archive_name::of(location);
    let mut has_warned = false;
    let mut repeat_after = None;
    loop {
        let changed = match repeat_after {
            Some(pause) => timeout(pause, reports.changed()).await.unwrap_or(Ok(())),
            None => reports.changed().await,
        };
        if changed.is_err() {
            return;
        }
        let report = *reports.borrow_and_update();
        let routes = logs.routes();
        let sent = routes.iter().map(|it| report_archive(&it.client, &it.addr, &name, report));
        let outcomes = join_all(sent).await;
        let pause = if outcomes.is_empty() { RETRY_AFTER } else { REPEAT_EVERY };
        repeat_after = (report.complete_s == NO_BASE_S).then_some(pause);
        // One member is enough, because the others learn it from there.
        if outcomes.iter().any(Result::is_ok) {
            has_warned = false;
        } else if !has_warned && let Some(Err(error)) = outcomes.first() {
            tracing::warn!("the cluster has not recorded the progress of the archive: {error}");
            has_warned = true;
        }
    }
}

/// Runs `quorate backup --unfollow`.
pub(super) fn unfollow(args: &BackupArgs) -> Result<ExitCode> {
    if args.all || args.follow {
        return Err(Usage("--unfollow cannot be combined with --all or --follow".into()).into());
    }
    let nodes = &Nodes::for_operators(&args.operator)?;
    let name = block_on(async {
        let member = Finder::new(nodes).member().await?;
        let known: Vec<_> = member.status.summary.archives.keys().map(String::as_str).collect();
        let is_named = args.name.as_os_str() != "-";
        let name = is_named.then(|| archive_name::find(&args.name, &known)).transpose()?;
        let peers = peers_of(&member.status);
        let peers = peers.filter(|(id, _)| !has_local_admin_addr(&member.status.peers[id]));
        // This only ends their warnings sooner. A peer that fails learns it from the member.
        let others = join_all(peers.map(|(_, target)| async move {
            retire_archive(&nodes.client_for(&target)?, &target.addr, name).await
        }));
        let (outcome, _) = join(retire_archive(&member.client, &member.addr, name), others).await;
        outcome.with_context(|| format!("{} has not recorded it", member.addr))?;
        Ok(name.map(|it| format!(" of {it}")).unwrap_or_default())
    })?;
    print(format!(
        "The cluster no longer expects a follower{name}, until one reports again. No archive was changed.\n"
    ))?;
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use BaseState::{Failing, Missing};

    use super::*;

    const fn bases(is_missing: bool, is_failing: bool) -> FollowEvent {
        FollowEvent::Bases { is_missing, is_failing }
    }

    #[test]
    fn a_gap_lasts_until_the_next_restorable_second_and_a_failure_until_the_next_base() {
        let (mut reporter, reports) = Reporter::new("archive".as_ref());
        for (event, expected) in [
            (bases(true, false), (NO_BASE_S, Missing)),
            (bases(false, false), (NO_BASE_S, Missing)),
            (FollowEvent::Restorable(7), (7, BaseState::Ok)),
            (bases(false, true), (7, Failing)),
            (FollowEvent::Restorable(8), (8, Failing)),
            (bases(false, false), (8, BaseState::Ok)),
            (bases(true, false), (NO_BASE_S, Missing)),
        ] {
            reporter.note(&event);
            let FollowerReport { complete_s, base, .. } = *reports.borrow();
            assert_eq!((complete_s, base), expected, "{event:?}");
        }
    }

    #[test]
    fn a_resumed_follower_that_does_not_advance_reports_only_lasting_failures() {
        let (mut reporter, reports) = Reporter::new("archive".as_ref());
        let stalled = FollowEvent::Stalled("the disk is full".into());
        [&bases(false, false), &stalled].into_iter().for_each(|it| reporter.note(it));
        assert!(!reports.has_changed().unwrap());
        reporter.started -= FIRST_SECOND_PATIENCE;
        reporter.note(&stalled);
        assert_eq!(reports.borrow().complete_s, NO_BASE_S);
    }
}
