//! `quorate backup --follow`: runs a follower, and logs and reports what it does.

use std::{
    process::ExitCode,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use anyhow::{Context, Result};
use quorate_transfer::{
    Destination, FollowEvent, Lease, Recipients, RecoveryCheck, UnfinishedTasks, follow, open_store,
};
use tokio::time::Instant;

use super::{
    logs::ClusterLogs,
    report::{Reporter, keep_reporting},
};
use crate::{
    Usage,
    args::BackupArgs,
    nodes::{Nodes, Renewal, block_on},
    times,
    transfer::interrupted,
};

/// A stall is logged again after this long.
const WARN_EVERY: Duration = Duration::from_secs(60);

pub(super) fn run(args: &BackupArgs, recipients: Recipients) -> Result<ExitCode> {
    if args.name.as_os_str() == "-" {
        return Err(Usage("--follow needs a directory".into()).into());
    }
    let store =
        open_store(&args.name).with_context(|| format!("cannot use {}", args.name.display()))?;
    tracing::info!("new files are {}", super::encryption(&recipients));
    let destination =
        Destination { store, keep: args.keep, recipients, is_recovering: recovery_check(args) };
    let renewal = Renewal::new(&args.operator, &args.token);
    let nodes = Nodes::for_followers(&args.operator, &args.token)?;
    let logs = ClusterLogs::new(&args.operator, &args.token, &nodes);
    let mut log = Log::default();
    block_on(async {
        let stop = async { drop(interrupted().await) };
        tracing::info!("archiving the cluster's changes in {}", args.name.display());
        let (mut reporter, to_report) = Reporter::new(args.name.as_os_str());
        let notify = |event: FollowEvent| {
            reporter.note(&event);
            log.note(event);
        };
        tokio::select! {
            outcome = follow(&logs, &destination, stop, notify) => Ok(outcome?),
            () = keep_reporting(&logs, &args.name, to_report) => unreachable!("the sender outlives it"),
            never = renewal.run(&nodes, || logs.reconnect()) => match never {},
        }
    })?;
    if let Some(second) = log.restorable_s {
        tracing::info!("stopped; the archive is complete up to {}", times::show(second));
    }
    Ok(ExitCode::SUCCESS)
}

/// Each check loads the credentials again, because they can be renewed.
fn recovery_check(args: &BackupArgs) -> RecoveryCheck {
    let operator = args.operator.clone();
    let token = args.token.clone();
    let has_warned = AtomicBool::new(false);
    Arc::new(move || {
        let check = async {
            let client = Nodes::for_peers(&operator, &token)?.0.client;
            if Lease::is_taken(&client).await {
                return Ok(true);
            }
            let tasks = UnfinishedTasks::find(&client).await;
            if !has_warned.swap(tasks.is_some(), Ordering::Relaxed)
                && let Some(tasks) = &tasks
            {
                tracing::warn!("{tasks}");
            }
            Ok(tasks.is_some())
        };
        block_on(check).unwrap_or(false)
    })
}

#[derive(Default)]
struct Log {
    restorable_s: Option<u64>,
    /// Whether the archive has advanced since the last warning.
    is_advancing: bool,
    warned_at: Option<Instant>,
}

impl Log {
    fn note(&mut self, event: FollowEvent) {
        match event {
            FollowEvent::Restorable(second) if self.restorable_s != Some(second) => {
                if !self.is_advancing {
                    tracing::info!(
                        "the archive is complete up to {}, and keeps following",
                        times::show(second)
                    );
                }
                *self = Self { restorable_s: Some(second), is_advancing: true, warned_at: None };
            }
            FollowEvent::Restorable(_) | FollowEvent::Bases { .. } => {}
            FollowEvent::BaseBegun => tracing::info!("exporting a base"),
            FollowEvent::BaseExported(values) => {
                tracing::info!("exported a base with {values} values")
            }
            FollowEvent::Stalled(reason) => {
                if self.warned_at.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
                    tracing::warn!(
                        "the archive does not advance, and the follower keeps trying: {reason}"
                    );
                    self.is_advancing = false;
                    self.warned_at = Some(Instant::now());
                }
            }
            FollowEvent::Warning(text) => {
                tracing::warn!("{text}");
                self.is_advancing = false;
            }
        }
    }
}
