//! `quorate backup --all`: writes all values of a cluster to a file, a pipe or a bucket.

use std::{env, num::NonZeroUsize, path::Path, process::ExitCode};

use anyhow::{Context, Result, anyhow};
use quorate_client::internal::{ClusterView, get_json};
use quorate_transfer::{
    BackedUp, BackupDestination, BackupError, BackupPlan, BackupWriter, Exported, Lease,
    QuietPeriod, Recipients, Retention, StoredBackup, UnfinishedTasks, UploadConflict,
};

use super::logs::ClusterLogs;
use crate::{
    args::BackupArgs,
    doctor::wall_ms,
    nodes::{Finder, Nodes, block_on},
    terminal::{note, print},
    times,
    transfer::{Progress, interruptible},
};

pub(super) fn save(args: &BackupArgs, recipients: &Recipients) -> Result<ExitCode> {
    match args.keep {
        Some(keep) => write_and_prune(args, keep, recipients)?,
        None => _ = write(args, &args.name, recipients, || Ok(()))?,
    }
    Ok(ExitCode::SUCCESS)
}

fn write_and_prune(args: &BackupArgs, keep: NonZeroUsize, recipients: &Recipients) -> Result<()> {
    let retention = Retention::begin(&args.name, wall_ms(), !recipients.is_empty())?;
    let id_before = cluster_id(args).ok();
    let (nodes, _) = Nodes::for_peers(&args.operator, &args.token)?;
    let quiet = block_on(async { Ok(QuietPeriod::begin(&nodes.separate_client()?).await?) })?;
    let check = || block_on(async { Ok(quiet.check(&nodes.separate_client()?).await?) });
    let stored = write(args, &retention.path(), recipients, check)?;
    if !stored.is_confirmed {
        tracing::warn!(
            "no old backup was deleted, because the new one could not be read back; --keep needs s3:GetObject, so allow that or expire the backups with a lifecycle rule"
        );
        return Ok(());
    }
    let id = match (id_before, cluster_id(args)) {
        (Some(before), Ok(after)) if before != after => Err(anyhow!("its id has changed")),
        (Some(id), _) => Ok(id),
        (None, id) => id,
    };
    if retention.unlabeled > 0 {
        note(&format!(
            "{} backups in {} are kept because their cluster is unknown; delete them when you no longer need them\n",
            retention.unlabeled,
            args.name.display()
        ));
    }
    let mut lease = Lease::new(nodes.separate_client()?);
    let keep = if !block_on(async { Ok(lease.try_hold().await) })? {
        note("no old backup is deleted, because an import may be reading it\n");
        NonZeroUsize::MAX
    } else if let Some(tasks) =
        block_on(async { Ok(UnfinishedTasks::find(&nodes.separate_client()?).await) })?
    {
        tracing::warn!("{tasks}");
        NonZeroUsize::MAX
    } else {
        keep
    };
    match id {
        Ok(id) => retention.finish(&id, stored.checksum, keep)?,
        Err(error) => tracing::warn!(
            "the backup is complete, but no old one was deleted, because the cluster cannot be identified: {error:#}"
        ),
    }
    Ok(())
}

/// Discards the backup if `check` fails after its last line.
fn write(
    args: &BackupArgs,
    path: &Path,
    recipients: &Recipients,
    check: impl Fn() -> Result<()>,
) -> Result<StoredBackup> {
    let attempt = || {
        let mut output = BackupDestination::new(path, recipients)?;
        let done = write_lines(args, &mut output)?;
        check()?;
        anyhow::Ok((done, output.is_named, output.finish()?))
    };
    let (BackedUp { values, at_s, partial, .. }, is_named, stored) = match attempt() {
        Err(error) if UploadConflict::has_caused(&*error) => {
            tracing::warn!("the backup starts again: {error:#}");
            attempt()?
        }
        outcome => outcome?,
    };
    note(&format!("the backup is {}\n", super::encryption(recipients)));
    at_s.into_iter()
        .for_each(|at_s| note(&format!("the backup has the state of {}\n", times::show(at_s))));
    let import =
        if recipients.is_empty() { "quorate import" } else { "quorate import --identity FILE" };
    if is_named {
        let shown = path.display();
        print(format!("{shown}\n"))?;
        note(&format!("{values} values; load them into a cluster with `{import} {shown}`\n"));
    } else {
        note(&format!("{values} values; load them into a cluster with `{import}`\n"));
    }
    // The file is the best that can be had, but must neither replace older backups nor count as a success.
    quorate_transfer::TransferError::check_lost_pages(&partial)?;
    // This does not fail the backup.
    if let Err(error) = report(args) {
        tracing::warn!(
            "the backup is complete, but the cluster has not recorded its time: {error:#}"
        );
    }
    Ok(stored)
}

fn write_lines(args: &BackupArgs, output: &mut BackupDestination) -> Result<BackedUp> {
    let is_named = output.is_named;
    let scratch = env::temp_dir();
    let beside = output.directory.clone();
    let plan =
        BackupPlan { is_quick: args.quick, scratch: &scratch, other_scratch: beside.as_deref() };
    let writer = BackupWriter::begin(output)?;
    let nodes = Nodes::for_followers(&args.operator, &args.token)?;
    let logs = ClusterLogs::new(&args.operator, &args.token, &nodes);
    let mut progress = Progress::new();
    let mut show = |done: Exported| {
        progress.show(|| format!("{} values, {} MB", done.values, done.bytes / 1_000_000))
    };
    block_on(interruptible(is_named, async {
        writer.finish(&logs, plan, &mut show).await.map_err(|error| match error {
            BackupError::Inconsistent(_) => anyhow!(
                "{:#}\nTo export the keys as they are, possibly with parts of transactions, use --quick without --keep.",
                anyhow!(error)
            ),
            _ => error.into(),
        })
    }))
}

/// Asks the client address first, because the operator address may be out of reach. Earlier releases report the id only
/// in their status.
fn cluster_id(args: &BackupArgs) -> Result<String> {
    let (nodes, _) = Nodes::for_peers(&args.operator, &args.token)?;
    block_on(async {
        let nodes = nodes.of_one_cluster(None).await?;
        let view = get_json(&nodes.client, nodes.first_alive().await?, "/cluster").await;
        if let Ok(ClusterView { cluster_id: Some(id), .. }) = view {
            return Ok(id);
        }
        let member =
            Finder::new(&Nodes::for_operators(&args.operator)?).member_of_one_cluster().await?;
        member.status.cluster_id.with_context(|| format!("{} reports no id", member.addr))
    })
}

fn report(args: &BackupArgs) -> Result<()> {
    let nodes = Nodes::for_operators(&args.operator)?;
    block_on(async {
        let member = Finder::new(&nodes).member_of_one_cluster().await?;
        Ok(quorate_client::internal::report_backup(&member.client, &member.addr).await?)
    })
}
