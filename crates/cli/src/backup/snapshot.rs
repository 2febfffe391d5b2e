//! The values for `quorate backup --all`: those of one second.
//!
//! A file does not show whether its transactions are whole. Only `--quick` may therefore write one in which they are not.

use std::{env, io::Write};

use anyhow::{Context, Result, bail, ensure};
use quorate_node::Level;
use quorate_transfer::{
    Exported,
    internal::{Snapshot, SnapshotError},
};

use super::{destination::Destination, logs::ClusterLogs};
use crate::{
    args::BackupArgs,
    nodes::{Finder, Nodes, block_on},
    transfer::{Progress, interruptible, write_values},
};

/// Writes all values. Returns their number, and the second that they belong to if there is one.
pub(super) fn write(args: &BackupArgs, output: &mut Destination) -> Result<(u64, Option<u64>)> {
    let is_named = output.is_named;
    if !args.quick
        && let Some((values, at_s)) =
            block_on(interruptible(is_named, write_one_second(args, output)))?
    {
        return Ok((values, Some(at_s)));
    }
    let done = write_values(&args.operator, &args.token, None, b"", output, is_named)?;
    ensure!(
        args.quick || block_on(interruptible(is_named, predates_transactions(args)))?,
        "the upgrade was finished during the backup, which could contain parts of transactions; run the command again"
    );
    Ok((done.values, None))
}

async fn write_one_second(
    args: &BackupArgs,
    output: &mut Destination,
) -> Result<Option<(u64, u64)>> {
    let mut progress = Progress::new();
    let mut show = |done: Exported| {
        progress.show(|| format!("{} values, {} MB", done.values, done.bytes / 1_000_000))
    };
    let Some(mut snapshot) = take(args, output, &mut show).await? else { return Ok(None) };
    let mut done = Exported::default();
    while let Some(lines) = snapshot.next_lines(&mut done)? {
        output.write_all(&lines).with_context(|| output.cannot_write.clone())?;
        show(done);
        // A signal can end the backup here.
        tokio::task::yield_now().await;
    }
    Ok(Some((done.values, snapshot.at_s)))
}

/// Returns `None` after a warning if the cluster's level has neither snapshots nor transactions.
async fn take(
    args: &BackupArgs,
    output: &Destination,
    show: &mut impl FnMut(Exported),
) -> Result<Option<Snapshot>> {
    let nodes = Nodes::for_followers(&args.operator, &args.token)?;
    let (logs, temporary) = (ClusterLogs::new(args, &nodes), env::temp_dir());
    let mut taken = Snapshot::take(&logs, &temporary, &mut *show).await;
    if let (Err(SnapshotError::Scratch(_)), Some(beside)) = (&taken, &output.directory) {
        taken = Snapshot::take(&logs, beside, show).await;
    }
    let error = match taken {
        Ok(snapshot) => return Ok(Some(snapshot)),
        Err(SnapshotError::Export(reason)) => bail!(reason),
        Err(error) => anyhow::Error::new(error),
    };
    ensure!(
        predates_transactions(args).await.unwrap_or(false),
        "cannot take a consistent backup: {error:#}\n\
         To export the keys as they are, possibly with parts of transactions, use --quick without --keep."
    );
    tracing::warn!("this backup is not of one point in time: {error:#}");
    Ok(None)
}

/// Whether the cluster's upgrade level is too low for transactions.
async fn predates_transactions(args: &BackupArgs) -> Result<bool> {
    let nodes = Nodes::for_operators(&args.operator)?;
    let member = Finder::new(&nodes).member_of_one_cluster().await?;
    Ok(member.status.level < Level::TRANSACTIONS.number())
}
