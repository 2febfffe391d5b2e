//! `quorate backup --all`: writes all values of a cluster to a file or a pipe.

use std::{io::Write, process::ExitCode};

use anyhow::{Context, Result};
use quorate_transfer::BackupLine;

use super::retention;
use crate::{
    args::BackupArgs,
    doctor::wall_ms,
    nodes::{Finder, Nodes, block_on},
    terminal::{note, print},
    transfer::{Output, write_values},
};

/// Writes the backup. Its header comes before the first request, so that the reader of a pipe gets a truncated backup,
/// which `import` rejects, instead of an empty stream if the cluster is unreachable.
pub(super) fn save(args: &BackupArgs) -> Result<ExitCode> {
    let path = match args.keep {
        Some(_) => retention::next_path(&args.name, wall_ms())?,
        None => args.name.clone(),
    };
    let mut output = Output::new(&path)?;
    let is_file = output.is_file();
    write_line(&mut output, BackupLine::BackupBeganMs(wall_ms()))?;
    let values = write_values(&args.operator, &args.token, None, b"", &mut output, is_file)?.values;
    write_line(&mut output, BackupLine::BackupValues(values))?;
    output.finish()?;
    if is_file {
        let shown = path.display();
        print(format!("{shown}\n"))?;
        note(&format!("{values} values; load them into a cluster with `quorate import {shown}`\n"));
    } else {
        note(&format!("{values} values; load them into a cluster with `quorate import`\n"));
    }
    // This does not fail the backup. Earlier releases lack the endpoint.
    if let Err(error) = report(args) {
        tracing::warn!(
            "the backup is complete, but the cluster has not recorded its time: {error:#}"
        );
    }
    if let Some(keep) = args.keep {
        retention::prune(&path, keep)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn report(args: &BackupArgs) -> Result<()> {
    let nodes = Nodes::for_operators(&args.operator)?;
    block_on(async {
        let member = Finder::new(&nodes).member().await?;
        Ok(quorate_client::internal::report_backup(&member.client, &member.addr).await?)
    })
}

fn write_line(output: &mut Output, line: BackupLine) -> Result<()> {
    output.write_all(&line.to_line()).with_context(|| output.cannot_write())
}
