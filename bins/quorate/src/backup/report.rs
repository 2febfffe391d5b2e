//! Reports the progress of the archive to the cluster, which warns if it stalls.

use std::process::ExitCode;

use anyhow::{Context, Result};
use futures_util::future::{join, join_all};
use quorate_client::internal::report_archive;
use tokio::sync::watch;

use super::logs::ClusterLogs;
use crate::{
    Usage,
    args::BackupArgs,
    nodes::{Finder, Nodes, block_on, has_local_admin_addr, peers_of},
    terminal::print,
};

/// Sends each new second to the members, until the sender is dropped. Seconds that are replaced during a request are skipped.
pub(super) async fn keep_reporting(logs: &ClusterLogs<'_>, mut complete_s: watch::Receiver<u64>) {
    let mut has_warned = false;
    while complete_s.changed().await.is_ok() {
        let (second, routes) = (*complete_s.borrow_and_update(), logs.routes());
        let reports = routes.iter().map(|it| report_archive(&it.client, &it.addr, Some(second)));
        let outcomes = join_all(reports).await;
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
    block_on(async {
        let member = Finder::new(nodes).member().await?;
        let peers = peers_of(&member.status);
        let peers = peers.filter(|(id, _)| !has_local_admin_addr(&member.status.peers[id]));
        // This only ends their warnings sooner. A peer that fails learns it from the member.
        let others = join_all(peers.map(|(_, target)| async move {
            report_archive(&nodes.client_for(&target)?, &target.addr, None).await
        }));
        let (outcome, _) = join(report_archive(&member.client, &member.addr, None), others).await;
        outcome.with_context(|| format!("{} has not recorded it", member.addr))
    })?;
    print(
        "The cluster no longer expects a follower, until one reports again. No archive was changed.\n",
    )?;
    Ok(ExitCode::SUCCESS)
}
