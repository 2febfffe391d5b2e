//! `quorate backup --all`: writes all values of a cluster to a file, a pipe or a bucket.

use std::{io::Write, num::NonZeroUsize, path::Path, process::ExitCode};

use anyhow::{Context, Result, anyhow};
use quorate_client::internal::{ClusterView, get_json};
use quorate_transfer::{BackupLine, internal::Recipients};

use super::{destination::Destination, retention::Retention, snapshot};
use crate::{
    args::BackupArgs,
    doctor::wall_ms,
    nodes::{Finder, Nodes, block_on},
    terminal::{note, print},
    times,
};

pub(super) fn save(args: &BackupArgs, recipients: &Recipients) -> Result<ExitCode> {
    match args.keep {
        Some(keep) => write_and_prune(args, keep, recipients)?,
        None => write(args, &args.name, recipients)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn write_and_prune(args: &BackupArgs, keep: NonZeroUsize, recipients: &Recipients) -> Result<()> {
    let retention = Retention::begin(&args.name, wall_ms(), !recipients.is_empty())?;
    let id_before = cluster_id(args).ok();
    write(args, &retention.path(), recipients)?;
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
    match id {
        Ok(id) => retention.finish(&id, keep)?,
        Err(error) => tracing::warn!(
            "the backup is complete, but no old one was deleted, because the cluster cannot be identified: {error:#}"
        ),
    }
    Ok(())
}

/// Writes the backup. Its header comes before the first request, so that the reader of a pipe gets a truncated backup,
/// which `import` rejects, instead of an empty stream if the cluster is unreachable.
fn write(args: &BackupArgs, path: &Path, recipients: &Recipients) -> Result<()> {
    let mut output = Destination::new(path, recipients)?;
    let is_named = output.is_named;
    write_line(&mut output, BackupLine::BackupBeganMs(wall_ms()))?;
    let (values, at_s) = snapshot::write(args, &mut output)?;
    write_line(&mut output, BackupLine::BackupValues(values))?;
    output.finish()?;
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
    // This does not fail the backup. Earlier releases lack the endpoint.
    if let Err(error) = report(args) {
        tracing::warn!(
            "the backup is complete, but the cluster has not recorded its time: {error:#}"
        );
    }
    Ok(())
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

fn write_line(output: &mut Destination, line: BackupLine) -> Result<()> {
    output.write_all(&line.to_line()).with_context(|| output.cannot_write.clone())
}
