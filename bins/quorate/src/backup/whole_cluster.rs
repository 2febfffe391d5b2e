//! `quorate backup --all`: writes all values of a cluster to a file or a pipe.

use std::{io::Write, process::ExitCode};

use anyhow::{Context, Result};
use quorate_transfer::BackupLine;

use crate::{
    args::BackupArgs,
    doctor::wall_ms,
    terminal::{note, print},
    transfer::{Output, write_values},
};

/// Writes the backup. Its header comes before the first request, so that the reader of a pipe gets a truncated backup,
/// which `import` rejects, instead of an empty stream if the cluster is unreachable.
pub(super) fn save(args: &BackupArgs) -> Result<ExitCode> {
    let mut output = Output::new(&args.name)?;
    let is_file = output.is_file();
    write_line(&mut output, BackupLine::BackupBeganMs(wall_ms()))?;
    let values = write_values(&args.operator, &args.token, b"", &mut output, is_file)?.values;
    write_line(&mut output, BackupLine::BackupValues(values))?;
    output.finish()?;
    if is_file {
        let shown = args.name.display();
        print(format!("{shown}\n"))?;
        note(&format!("{values} values; load them into a cluster with `quorate import {shown}`\n"));
    } else {
        note(&format!("{values} values; load them into a cluster with `quorate import`\n"));
    }
    Ok(ExitCode::SUCCESS)
}

fn write_line(output: &mut Output, line: BackupLine) -> Result<()> {
    output.write_all(&line.to_line()).with_context(|| output.cannot_write())
}
