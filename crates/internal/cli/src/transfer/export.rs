//! `quorate export`.

use std::{
    env, fs,
    future::{pending, poll_fn},
    io::{self, Write},
    os::unix::ffi::OsStrExt,
    path::Path,
    process::ExitCode,
    task::Poll,
};

use anyhow::{Context, Result, anyhow, bail};
use flate2::{Compression, write::GzEncoder};
use quorate_record::Key;
use quorate_transfer::{
    BackupError, BackupPlan, BackupSource, BackupWriter, Exported, Namespace, Output,
    TransferError, is_named_as_encrypted,
};
use tokio::signal::unix::SignalKind;

use super::{members::Cluster, progress::Progress};
use crate::{
    args::ExportArgs,
    backup::logs::ClusterLogs,
    doubt::Doubt,
    nodes::{Nodes, block_on},
    signals::{limit_cleanup, signal},
    terminal::note,
};

const QUICK_ADVICE: &str =
    "To export the keys as they are, possibly with parts of transactions, use --quick.";

/// Runs `quorate export`: writes all values as JSON lines, or to a Redis server.
pub(crate) fn export(args: &ExportArgs) -> Result<ExitCode> {
    match super::redis_url(args.url.as_ref().unwrap_or(&args.output))? {
        #[cfg(feature = "redis")]
        Some(url) => return super::redis::export(url, args),
        _ if args.url.is_some() => {
            return Err(crate::Usage(
                "expected a URL such as redis://HOST:6379; name a file with --output".into(),
            )
            .into());
        }
        _ => {}
    }
    let mut output = Output::replacing(&args.output)?;
    let prefix = args.prefix.as_bytes();
    let is_file = output.is_file();
    // A FIFO with such a name can lead to a process that encrypts.
    if is_file && is_named_as_encrypted(&args.output) {
        let problem = format!("{} would not be encrypted, despite its name", args.output.display());
        args.accept.check(Doubt::NotEncrypted, &problem)?;
    }
    let scratch = output.directory().map(Path::to_owned);
    let write = |output: &mut dyn Write| write_values(args, prefix, output, scratch.as_deref());
    let done = if args.compact { compressed(&mut output, write) } else { write(&mut output) };
    match done {
        // The reader closed the pipe, as `head` does.
        Err(error) if is_broken_pipe(&error) && args.output.as_os_str() == "-" => {}
        done => {
            let (done, partial) = done?;
            output.finish()?;
            note(&format!("exported {} values, {} bytes\n", done.values, done.bytes));
            TransferError::check_lost_pages(&partial)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn is_broken_pipe(error: &anyhow::Error) -> bool {
    let cause = error.root_cause().downcast_ref::<io::Error>();
    cause.is_some_and(|cause| cause.kind() == io::ErrorKind::BrokenPipe)
}

/// Compresses what `write` writes. If it fails, the gzip stream has no trailer, so readers reject it.
fn compressed<T>(
    output: &mut dyn Write,
    write: impl FnOnce(&mut dyn Write) -> Result<T>,
) -> Result<T> {
    let mut encoder = GzEncoder::new(Detachable(Some(output)), Compression::fast());
    let written = write(&mut encoder);
    if written.is_ok() {
        encoder.finish().context("cannot finish writing the output")?;
    } else {
        // Write at least the header, because an empty stream would pass for an empty export.
        drop(encoder.flush());
        // The encoder writes the trailer when it is dropped.
        encoder.get_mut().0 = None;
    }
    written
}

/// A writer that discards its input once it is detached from the output.
struct Detachable<'a>(Option<&'a mut dyn Write>);

impl Write for Detachable<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.as_mut().map_or(Ok(bytes.len()), |output| output.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.as_mut().map_or(Ok(()), |output| output.flush())
    }
}

/// Writes the values of all keys with `prefix` to `output` as JSON lines, and shows progress. Also returns the keys of the collections
/// that have lost pages. Without `--quick`, the lines are those of a backup.
///
/// `directory` is that of an output file. With it, SIGINT, SIGTERM and SIGHUP cause an error, so that the caller removes the
/// temporary file. Otherwise they keep their default action, which also ends a write to a stalled pipe.
pub(super) fn write_values(
    args: &ExportArgs,
    prefix: &[u8],
    output: &mut dyn Write,
    directory: Option<&Path>,
) -> Result<(Exported, Vec<Key>)> {
    let mut progress = Progress::new();
    let mut show = |done: Exported| {
        progress.show(|| format!("{} values, {} MB", done.values, done.bytes / 1_000_000));
    };
    let export = async {
        if !args.quick {
            return write_snapshot(args, prefix, output, directory, &mut show).await;
        }
        let (clients, _) = Nodes::for_peers(&args.operator, &args.token)?;
        has_team_token(&clients, prefix).await?;
        let cluster = Cluster::find(&args.operator, &args.token, None).await?;
        cluster.wait_for_transactions().await;
        let sink = |lines: &[u8], done| output.write_all(lines).map(|()| show(done));
        cluster.export(args.db, prefix, sink).await
    };
    block_on(interruptible(directory.is_some(), export))
}

async fn write_snapshot(
    args: &ExportArgs,
    prefix: &[u8],
    output: &mut dyn Write,
    other_scratch: Option<&Path>,
    show: &mut dyn FnMut(Exported),
) -> Result<(Exported, Vec<Key>)> {
    let writer = BackupWriter::begin(output)?;
    let nodes = Nodes::for_followers(&args.operator, &args.token)?;
    let logs = ClusterLogs::new(&args.operator, &args.token, &nodes).selecting(args.db, prefix);
    let (clients, _) = Nodes::for_peers(&args.operator, &args.token)?;
    let obstacle = if has_team_token(&clients, prefix).await? {
        Some("the token has a key_prefix".to_owned())
    } else {
        logs.connect().await.err().map(|error| error.reason)
    };
    let written = if obstacle.is_some() {
        let clients = clients.of_one_cluster(None).await?;
        clients.first_alive().await?;
        writer.finish_as_client(&clients.client, &logs.selection()).await
    } else {
        let scratch = env::temp_dir();
        let plan = BackupPlan { is_quick: false, scratch: &scratch, other_scratch };
        writer.finish(&logs, plan, show).await
    };
    let written = written.map_err(|error| match error {
        BackupError::Output(error) => error.into(),
        BackupError::Inconsistent(cause) => {
            anyhow!("cannot take a consistent snapshot: {:#}\n{QUICK_ADVICE}", anyhow!(cause))
        }
        BackupError::Transaction(cause) => anyhow!(
            "cannot take a consistent snapshot without operator rights ({}): {:#}\n{QUICK_ADVICE}",
            obstacle.unwrap_or_default(),
            anyhow!(cause)
        ),
        error => anyhow!(error),
    })?;
    let mut done = Exported::default();
    done.values = written.values;
    done.bytes = written.bytes;
    Ok((done, written.partial))
}

/// Whether the client token has a `key_prefix`. Fails if `prefix` selects other keys too.
async fn has_team_token(clients: &Nodes, prefix: &[u8]) -> Result<bool> {
    Ok(Namespace::is_limited(&clients.client).await
        && Namespace::find(&clients.client, prefix).await?.is_of_team())
}

/// Runs `work`. With `has_temporary_file`, a signal ends it with an error.
pub(crate) async fn interruptible<T>(
    has_temporary_file: bool,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    if has_temporary_file {
        limit_cleanup();
    }
    tokio::select! {
        biased;
        Ok(()) = async { if has_temporary_file { interrupted().await } else { pending().await } } => {
            bail!("interrupted; no file was written")
        }
        done = work => done,
    }
}

/// Completes on SIGINT, SIGTERM or SIGHUP. A signal that the process ignores, as under `nohup`, stays ignored.
pub(crate) async fn interrupted() -> io::Result<()> {
    let bit = |kind: SignalKind| 1 << (kind.as_raw_value() - 1);
    // If in doubt, leave SIGHUP alone: a leftover file does less harm than a backup that stops despite `nohup`.
    let ignored = ignored_signals().unwrap_or(bit(SignalKind::hangup()));
    let kinds = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
    let kinds = kinds.into_iter().filter(|kind| ignored & bit(*kind) == 0);
    let mut signals = kinds.map(signal).collect::<io::Result<Vec<_>>>()?;
    poll_fn(|cx| {
        if signals.iter_mut().any(|signal| signal.poll_recv(cx).is_ready()) {
            Poll::Ready(Ok(()))
        } else {
            Poll::Pending
        }
    })
    .await
}

/// The mask of ignored signals, in which bit 0 is signal 1; `None` without Linux's `/proc`.
fn ignored_signals() -> Option<u128> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?;
    u128::from_str_radix(mask.trim(), 16).ok()
}

#[cfg(test)]
mod tests {
    use flate2::read::GzDecoder;

    use super::*;

    #[test]
    fn a_failed_export_is_not_a_valid_gzip_stream() {
        for text in ["", "line\n"] {
            let mut bytes = Vec::new();
            let failed = compressed::<()>(&mut bytes, |output| {
                output.write_all(text.as_bytes())?;
                bail!("a node is down")
            });
            assert!(failed.is_err() && bytes.starts_with(&[0x1f, 0x8b]));
            assert!(io::read_to_string(GzDecoder::new(&bytes[..])).is_err());
        }
    }
}
