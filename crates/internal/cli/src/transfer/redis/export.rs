//! `quorate export URL`.

use std::{
    io::{self, Write},
    os::unix::ffi::OsStrExt,
    process::ExitCode,
};

use anyhow::{Context, Result, ensure};
use quorate_transfer::{BackupLine, EntryReader, MigrationError, Target, TransferError};

use super::{Remote, screen::screen};
use crate::{
    args::ExportArgs,
    doubt::Doubt,
    nodes::{Nodes, block_on},
    terminal::note,
    transfer::export::write_values,
};

const INCOMPLETE: &str = "the export is incomplete; run it again";

/// Passes the lines of an export to a server.
struct Lines<'a> {
    target: Target<'a>,
    /// The start of a line that is not complete yet.
    pending: Vec<u8>,
    reader: EntryReader,
    error: Option<MigrationError>,
}

pub(in crate::transfer) fn export(url: &str, args: &ExportArgs) -> Result<ExitCode> {
    let operator = &args.operator;
    let credentials =
        [&args.token.token, &operator.operator_token, &operator.secret.cluster_secret];
    let Remote { url, scope } =
        Remote::new(url, args.db, &args.prefix, &operator.node, &credentials)?;
    // The environment may set these options for exports to files.
    if args.url.is_some() && args.output.as_os_str() != "-" {
        note("warning: --output has no effect on an export to a server; no file is written\n");
    }
    if args.compact {
        note("warning: --compact has no effect on an export to a server\n");
    }
    let (nodes, _) = Nodes::for_peers(operator, &args.token)?;
    let target = block_on(async {
        nodes.first_alive().await?;
        let accepts_loss = args.accept.accepts(Doubt::LossyCopy);
        let target = Target::open(&nodes.client, &url, scope, accepts_loss, screen(false)).await?;
        Ok(target.replacing(args.accept.accepts(Doubt::ExistingKeys)))
    })?;
    // Without `--db`, the prefix is not that of the stored keys if the URL names a database.
    let prefix =
        if args.db.is_none() && url.database().is_some() { &[] } else { args.prefix.as_bytes() };
    let mut lines =
        Lines { target, pending: Vec::new(), reader: EntryReader::default(), error: None };
    let written = write_values(args, prefix, &mut lines, None);
    let (_, partial) =
        lines.error.map_or(written, |error| Err(error.into())).context(INCOMPLETE)?;
    let totals = lines.target.finish()?;
    note(&format!("exported {} values\n", totals.counts.written));
    TransferError::check_lost_pages(&partial)?;
    ensure!(totals.differing == 0, "{} keys cannot be copied", totals.differing);
    Ok(ExitCode::SUCCESS)
}

impl Write for Lines<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.pending.extend_from_slice(bytes);
        if let Some(end) = self.pending.iter().rposition(|byte| *byte == b'\n') {
            let lines = self.pending[..end].split(|byte| *byte == b'\n');
            let lines = lines.filter(|line| BackupLine::from_line(line).is_none());
            let entries = lines.filter_map(|line| self.reader.read_line(line).transpose());
            let entries = entries.collect::<Result<_, _>>().map_err(io::Error::other)?;
            self.pending.drain(..=end);
            self.error = self.target.write(entries).err();
        }
        if self.error.is_some() { Err(io::ErrorKind::Other.into()) } else { Ok(bytes.len()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
