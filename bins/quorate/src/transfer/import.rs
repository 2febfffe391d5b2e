//! `quorate import`.

use std::{
    fmt::Write,
    fs::File,
    io::{self, Read, Seek},
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
};

use anyhow::{Context, Result, bail, ensure};
use quorate_client::internal::split_database;
use quorate_transfer::{Entry, Import, ImportOptions, Imported, Reference, TransferError};

use super::{decode::directory_advice, input::Entries, progress::Progress};
use crate::{
    args::ImportArgs,
    nodes::{Nodes, block_on},
    terminal::{note, print},
};

/// Runs `quorate import`: loads JSON lines, a Redis server or mini-dynamo data directories into the cluster.
pub(crate) fn import(args: &ImportArgs) -> Result<ExitCode> {
    if args.from_reference {
        ensure!(!args.sources.is_empty(), "--from-reference needs at least one directory to read");
    } else if let Some(path) = args.sources.iter().find(|it| !is_stdin(it) && it.is_dir()) {
        bail!("{} {}", path.display(), directory_advice(path));
    }
    let nodes = Nodes::for_clients(&args.client)?;
    let mut options = ImportOptions::default();
    (options.overwrite, options.dry_run) = (args.overwrite, args.dry_run);
    options.prefix = args.prefix.as_bytes().to_vec().into();
    let (outcome, done, in_databases, exit) = block_on(async {
        nodes.first_alive().await?;
        let import = Import::with_options(Arc::new(nodes.client), options);
        let mut run = Run {
            args,
            import,
            progress: Progress::new(),
            in_databases: 0,
            exit: Ok(ExitCode::SUCCESS),
        };
        let outcome = run.all().await;
        Ok((outcome, run.import.done(), run.in_databases, run.exit))
    })?;
    let rejection = match outcome {
        Ok(()) => None,
        Err(error) if matches!(error.downcast_ref(), Some(TransferError::Rejected { .. })) => {
            Some(error)
        }
        Err(error) if args.dry_run => return Err(error),
        Err(error) if done.written == 0 && !may_have_written(&error) => {
            return Err(error.context("nothing was imported"));
        }
        Err(error) => return Err(error.context("the import is incomplete; run it again")),
    };
    print(summary(&done, args.dry_run))?;
    if done.skipped_as_deleted > 0 {
        note("keys that clients have deleted stay deleted; --overwrite brings them back\n");
    }
    if in_databases > 0 {
        note(&format!(
            "warning: --prefix has excluded {in_databases} keys that have this prefix in other Redis databases; select \
             those of database N with --db N\n"
        ));
    }
    if done.written + done.left == 0 && args.prefix.as_bytes().contains(&b'\\') {
        note("warning: no key has this prefix; to decode its backslashes, add --escaped\n");
    }
    rejection.map_or(exit, Err)
}

/// An import in progress.
struct Run<'a> {
    args: &'a ImportArgs,
    import: Import,
    progress: Progress,
    /// The number of entries that match `--prefix` only within their Redis database.
    in_databases: u64,
    /// An error if a source has keys that cannot be copied. The others are imported first.
    exit: Result<ExitCode>,
}

impl Run<'_> {
    async fn all(&mut self) -> Result<()> {
        self.import.start().await?;
        if let Some(reason) = self.import.unchecked_reason() {
            note(&format!(
                "warning: this dry run does not check whether the cluster accepts the entries' sizes, expiry times, \
                 content types and siblings, because its test write failed: {reason}\n"
            ));
        }
        if self.import.is_degraded() && !self.args.overwrite {
            note(
                "warning: until `quorate upgrade finish`, the import may replace a value that a client writes at the \
                 same moment\n",
            );
        }
        match &self.args.sources[..] {
            directories if self.args.from_reference => self.add_reference(directories).await?,
            [] => self.add_stream(io::stdin().lock(), "stdin").await?,
            paths => {
                for path in paths {
                    match super::redis_url(path)? {
                        #[cfg(feature = "redis")]
                        Some(url) => self.add_redis(url).await?,
                        _ => self.add_file(path).await?,
                    }
                }
            }
        }
        while self.import.write_some().await? {
            self.show();
        }
        Ok(())
    }

    async fn add_reference(&mut self, directories: &[PathBuf]) -> Result<()> {
        let mut reference = Reference::default();
        for directory in directories {
            let read = reference.add_folder(directory);
            read.with_context(|| format!("cannot read {}", directory.display()))?;
        }
        for what in reference.left_out() {
            note(&format!("left out: {what}\n"));
        }
        for entry in reference.into_entries() {
            self.add(entry).await?;
        }
        Ok(())
    }

    #[cfg(feature = "redis")]
    async fn add_redis(&mut self, url: &str) -> Result<()> {
        let mut source = super::redis::Source::open(url, self.args.prefix.as_bytes())?;
        if self.args.dry_run {
            source.print_missing_commands()?;
        }
        while let Some(entries) = source.read()? {
            for entry in entries {
                self.add(entry).await?;
            }
        }
        if self.exit.is_ok() {
            self.exit = source.left_out.exit_code();
        }
        Ok(())
    }

    async fn add_file(&mut self, path: &Path) -> Result<()> {
        if is_stdin(path) {
            return self.add_stream(io::stdin().lock(), "stdin").await;
        }
        let name = path.display().to_string();
        let mut file = File::open(path).with_context(|| format!("cannot read {name}"))?;
        // A plain import writes while it reads, so check a file that can be read twice beforehand.
        if !self.args.overwrite && !self.args.dry_run && file.metadata()?.is_file() {
            let start = file.stream_position()?;
            let mut entries = Entries::new(&file, &name)?;
            while entries.read()?.is_some() {}
            drop(entries);
            file.seek(io::SeekFrom::Start(start))?;
        }
        self.add_stream(file, &name).await
    }

    async fn add_stream(&mut self, input: impl Read, name: &str) -> Result<()> {
        let mut entries = Entries::new(input, name)?;
        while let Some(entry) = entries.read()? {
            self.add(entry).await?;
        }
        if entries.is_empty() {
            // This is what a failed download looks like, and a restore must not report success for it.
            ensure!(!self.args.overwrite, "{name} is empty");
            note(&format!("warning: {name} is empty\n"));
        }
        Ok(())
    }

    async fn add(&mut self, entry: Entry) -> Result<()> {
        let (key, prefix) = (entry.key.as_bytes(), self.args.prefix.as_bytes());
        if self.args.db.is_some_and(|db| !db.contains(&entry.key)) {
            return Ok(());
        }
        if !key.starts_with(prefix)
            && split_database(key).is_some_and(|(_, it)| it.starts_with(prefix))
        {
            self.in_databases += 1;
        }
        self.import.add(entry).await?;
        self.show();
        Ok(())
    }

    fn show(&mut self) {
        let done = self.import.done();
        self.progress.show(|| format!("{} imported, {} not imported", done.written, done.left));
    }
}

/// Whether `error` may have interrupted a batch, whose writes are not counted yet.
fn may_have_written(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(TransferError::Client { .. } | TransferError::Ledger(_)))
}

fn is_stdin(path: &Path) -> bool {
    path == Path::new("-")
}

/// Scripts may match the start of the first line.
fn summary(done: &Imported, is_dry_run: bool) -> String {
    let Imported { written, left, created, replaced, kept, expired, duplicates, .. } = done;
    let mut text = match is_dry_run {
        true => format!("dry run: would import {written} entries, and leave out {left}\n"),
        false => format!("imported {written} entries; {left} were left out\n"),
    };
    _ = write!(
        text,
        "{created} created, {replaced} replaced, {kept} kept, {} skipped as deleted, {expired} expired, \
         {duplicates} duplicates",
        done.skipped_as_deleted
    );
    for (count, what) in [
        (done.deletions, "deletions"),
        (done.rejected, "rejected"),
        (done.outside_prefix, "outside the prefix"),
    ] {
        if count > 0 {
            _ = write!(text, ", {count} {what}");
        }
    }
    text + "\n"
}
