//! `quorate import`.

use std::{
    fmt::Write,
    fs::File,
    io,
    os::{fd::AsFd, unix::ffi::OsStrExt},
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
};

use anyhow::{Context, Result, bail, ensure};
use quorate_client::{Client, ClientError};
use quorate_transfer::{
    FileHold, Identities, ImportError, ImportOptions, ImportPlan, ImportRun, Imported, InputFile,
    Lease, Namespace, Reference, Restore, Selection, TransferError, check_location,
    detect_encryption, directory_advice, has_age_suffix, verify_checksum, wait_for_transactions,
};

#[cfg(feature = "redis")]
use super::redis;
use super::{confirmation::Confirmation, once, progress::Progress, task_name};
use crate::{
    Usage,
    args::ImportArgs,
    doubt::{AcceptArgs, Doubt},
    history::{OpenArchive, read_progress},
    nodes::{Nodes, block_on},
    terminal::{note, print},
};

const NOTHING_IMPORTED: &str = "nothing was imported";

/// Runs `quorate import`: loads JSON lines, a Redis server or mini-dynamo data directories into the cluster.
pub(crate) fn import(args: &ImportArgs) -> Result<ExitCode> {
    // This comes first, because the input of a finished import may have been deleted since.
    if let Some(name) = &args.once {
        for source in &args.sources {
            ensure!(
                super::redis_url(source)?.is_none(),
                Usage("--once does not apply to Redis servers".into())
            );
        }
        if once::is_finished(name, args)? {
            print(format!("the import {name:?} has already run; nothing was changed\n"))?;
            return Ok(ExitCode::SUCCESS);
        }
    }
    let mut archive = args.as_of.as_deref().map(|time| open_archive(time, args)).transpose()?;
    if args.from_reference {
        ensure!(!args.sources.is_empty(), "--from-reference needs at least one directory to read");
    } else if archive.is_none()
        && let Some(path) = args.sources.iter().find(|it| !is_stdin(it) && it.is_dir())
    {
        bail!("{} {}", path.display(), directory_advice(path));
    }
    let mut files = Vec::new();
    let mut urls = Vec::new();
    for source in &args.sources {
        match super::redis_url(source)?.filter(|_| !args.from_reference) {
            Some(url) => urls.push(url),
            None => {
                check_location(source).with_context(|| {
                    format!("cannot read {}; a server is redis://HOST:PORT", source.display())
                })?;
                files.push(source.clone());
            }
        }
    }
    check_modes(args, urls.len())?;
    // An archive has read them, and a pipe can be read only once.
    let identities = Identities::load(if archive.is_some() { &[] } else { &args.identity })?;
    #[cfg(feature = "redis")]
    let mut remotes = {
        let remote = |url| {
            redis::Remote::new(
                url,
                args.db,
                &args.prefix,
                &args.client.node,
                &[&args.client.token.token],
            )
        };
        urls.into_iter().map(remote).collect::<Result<Vec<_>>>()?
    };
    // The client moves on to another address when one fails.
    let nodes = block_on(Nodes::for_clients(&args.client)?.of_one_cluster(None))?;
    #[cfg(feature = "redis")]
    if args.follow {
        return redis::follow(nodes, remotes.remove(0), args.accept.accepts(Doubt::LossyCopy));
    } else if args.verify {
        return redis::verify(nodes, remotes.remove(0));
    }
    let options = ImportOptions {
        overwrite: args.overwrite,
        dry_run: args.dry_run,
        prefix: args.prefix.as_bytes().to_vec().into(),
    };
    let has_only_servers = files.is_empty() && !args.sources.is_empty();
    let mut must_be_empty = Vec::new();
    if !(args.overwrite || args.merge || args.dry_run) {
        let of_files = Selection::of_prefix(args.db.map(|it| it.0), &options.prefix);
        must_be_empty.extend((!has_only_servers).then_some(of_files));
        #[cfg(feature = "redis")]
        must_be_empty.extend(remotes.iter().flat_map(redis::Remote::selections));
    }
    let mut namespace = Namespace::default();
    let mut has_resumed = false;
    let Tally { outcome, done, in_databases, not_copied, has_shard } = block_on(async {
        let first = nodes.first_alive().await?;
        let is_restore = args.overwrite || args.as_of.is_some();
        if is_restore && !wait_for_transactions(&nodes.client, first).await {
            let problem = "transactions are running or unfinished, so their writes could appear after the import; stop their clients";
            args.accept.check(Doubt::UnfinishedTransactions, problem).context(NOTHING_IMPORTED)?;
        }
        if !args.dry_run {
            let found = Namespace::find(&nodes.client, args.prefix.as_bytes()).await;
            namespace = found.context(NOTHING_IMPORTED)?;
        }
        let confirmation = Confirmation::new(args, &nodes.client, first).await;
        let lease =
            if args.dry_run { Lease::default() } else { Lease::new(nodes.separate_client()?) };
        let task = task_name("import", &args.sources, args.db, &args.prefix);
        let lease =
            lease.within(namespace.clone()).with_task(&task).with_source(once::source(args));
        let client = Arc::new(nodes.client);
        let database = args.db.map(|it| it.0);
        let once = args.once.as_ref().map(|name| once::marker(&namespace, name, args));
        let accepts_edited = args.accept.accepts(Doubt::EditedBackup);
        let plan = ImportPlan {
            options,
            database,
            once,
            identities,
            needs_backups: false,
            accepts_edited,
            must_be_empty,
            lease,
        };
        let run = ImportRun::new(Arc::clone(&client), plan, show_progress(args));
        let mut sources = Sources { args, run, confirmation, expired: 0 };
        let mut outcome = match &mut archive {
            Some((archive, at_s)) => sources.restore(archive, *at_s, &client).await,
            None if has_only_servers => Ok(()),
            None => sources.files(&files).await,
        };
        let Sources { mut run, expired, .. } = sources;
        if outcome.is_ok() && files.len() < args.sources.len() {
            outcome = run.begin_writes().await.map_err(Into::into);
        }
        let mut done = run.import.done();
        done.expired += expired;
        done.left += expired;
        let tally = Tally {
            outcome,
            done,
            in_databases: run.in_databases,
            not_copied: 0,
            has_shard: false,
        };
        #[cfg(feature = "redis")]
        let tally = tally.with_servers(&client, remotes, args).await;
        has_resumed = run.lease().has_resumed();
        match &tally.outcome {
            Ok(()) => run.lease().finish().await,
            Err(error) if tally.done.written == 0 && !may_have_written(error) => {
                run.lease().withdraw().await
            }
            Err(_) => {}
        }
        Ok(tally)
    })?;
    let rejection = match outcome {
        Ok(()) => None,
        Err(error)
            if matches!(
                transfer_error(&error),
                Some(TransferError::Rejected { .. } | TransferError::LostPages(_))
            ) =>
        {
            Some(error)
        }
        Err(error) if args.dry_run => return Err(error),
        Err(error) if done.written == 0 && !may_have_written(&error) => {
            return Err(error.context(NOTHING_IMPORTED));
        }
        Err(error) if args.once.is_some() => {
            return Err(error.context(format!("the import is incomplete; {}", once::REMEDY)));
        }
        Err(error) => return Err(error.context("the import is incomplete; run it again")),
    };
    print(summary(&done, args.dry_run))?;
    if namespace.is_of_team() {
        note(&format!(
            "the records of this import are among your keys; once you need no further import, delete them with `quorate delete --escaped --prefix '{}'`\n",
            namespace.prefix().escape_ascii()
        ));
    }
    if done.skipped_as_deleted > 0 && not_copied == 0 {
        note("keys that clients have deleted stay deleted; --overwrite brings them back\n");
    }
    if in_databases > 0 {
        note(&format!(
            "warning: --prefix has excluded {in_databases} keys that have this prefix in other Redis databases; select \
             those of database N with --db N\n"
        ));
    }
    let selects_some = !args.prefix.is_empty() || args.db.is_some();
    if selects_some && done.written + done.left + done.rejected + not_copied == 0 {
        args.accept.check(Doubt::EmptyInput, &explain_empty_selection(args))?;
    }
    rejection.map_or(Ok(()), Err)?;
    ensure!(not_copied == 0, "{not_copied} keys cannot be copied");
    if !(args.merge || args.overwrite || args.dry_run) {
        // The keys of an interrupted run have arrived, and clients have deleted them since.
        let skipped = if has_resumed { 0 } else { done.skipped_as_deleted };
        ensure!(
            skipped == 0,
            "{skipped} deleted keys were not imported; add --overwrite, or --merge to accept that"
        );
        ensure!(
            !has_shard,
            "only a part of the Redis Cluster was imported; import each of its primaries with --merge"
        );
    }
    Ok(ExitCode::SUCCESS)
}

fn explain_empty_selection(args: &ImportArgs) -> String {
    let advice = if args.prefix.as_bytes().contains(&b'\\') {
        "; to decode the backslashes of the prefix, add --escaped"
    } else if args.db.is_some() {
        "; --db selects keys, and does not move them"
    } else {
        ""
    };
    format!("the input has no selected key{advice}")
}

/// Opens the archive for `--as-of`, and returns it with the second to restore.
fn open_archive(time: &str, args: &ImportArgs) -> Result<(OpenArchive, u64)> {
    let ([directory], false) =
        (&args.sources[..], args.from_reference || args.follow || args.verify)
    else {
        return Err(Usage(
            "--as-of needs exactly one directory of `quorate backup --follow`".into(),
        )
        .into());
    };
    let options = [("--as-of", time, crate::times::Bound::Second)];
    let (archive, [at]) = OpenArchive::for_times(directory, &args.identity, options)?;
    archive.check_gaps(&args.accept)?;
    Ok((archive, at.cut_ms() / 1_000))
}

/// Checks `--follow` and `--verify`. Clap would also see a conflict in a variable that is set to `false`.
fn check_modes(args: &ImportArgs, servers: usize) -> Result<(), Usage> {
    let modes = [args.follow, args.verify, args.dry_run, args.overwrite];
    if !args.follow && !args.verify {
        Ok(())
    } else if modes.iter().filter(|is_set| **is_set).count() > 1 {
        Err(Usage("--follow and --verify exclude each other, --dry-run and --overwrite".into()))
    } else if servers != 1 || args.sources.len() != 1 {
        Err(Usage("--follow and --verify need exactly one URL, such as redis://HOST:6379".into()))
    } else {
        Ok(())
    }
}

/// The result of all sources.
struct Tally {
    outcome: Result<()>,
    done: Imported,
    /// The number of entries that match `--prefix` only within their Redis database.
    in_databases: u64,
    /// The number of keys of servers that have not arrived.
    not_copied: u64,
    /// Whether a server has only its part of a Redis Cluster.
    has_shard: bool,
}

#[cfg(feature = "redis")]
impl Tally {
    /// Copies servers, unless an earlier source has failed. They come after the files, whose entries are older.
    async fn with_servers(
        mut self,
        client: &Arc<Client>,
        remotes: Vec<redis::Remote>,
        args: &ImportArgs,
    ) -> Self {
        let mode = quorate_transfer::Mode { overwrite: args.overwrite, dry_run: args.dry_run };
        let accepts_loss = args.accept.accepts(Doubt::LossyCopy);
        for remote in remotes {
            if self.outcome.is_ok() {
                let totals;
                (totals, self.outcome) =
                    redis::copy(Arc::clone(client), remote, mode, accepts_loss).await;
                totals.add_to(&mut self.done);
                self.in_databases += totals.near_misses;
                self.not_copied += totals.differing;
                self.has_shard |= totals.is_shard;
            }
        }
        self
    }
}

/// Opens the sources that the arguments name, passes them to an import, and prints its warnings.
struct Sources<'a> {
    args: &'a ImportArgs,
    run: ImportRun<'a>,
    confirmation: Confirmation,
    /// The number of keys of an archive whose values have expired.
    expired: u64,
}

impl Sources<'_> {
    async fn start(&mut self) -> Result<()> {
        match self.run.import.start().await {
            // Unlike other failed writes, this one has changed nothing, and running the import again does not help.
            Err(TransferError::Client {
                source: source @ ClientError::BadRequest { status: 403, .. },
                ..
            }) => {
                bail!("an import needs a token that may write: {source}")
            }
            started => started?,
        }
        // A backup must not be pruned while it is being checked.
        if self.args.sources.iter().any(|it| !is_stdin(it)) {
            self.run.lease().reserve().await?;
        }
        if let Some(reason) = self.run.import.unchecked_reason() {
            note(&format!(
                "warning: this dry run does not check whether the cluster accepts the entries' sizes, expiry times, \
                 content types and siblings, because its test write failed: {reason}\n"
            ));
        }
        Ok(())
    }

    async fn restore(
        &mut self,
        archive: &mut OpenArchive,
        at_s: u64,
        client: &Client,
    ) -> Result<()> {
        self.run.import.set_restore();
        self.start().await?;
        let replaces = self.args.overwrite;
        let mut progress = read_progress();
        let hold = (!self.args.dry_run).then(|| FileHold::take(&archive.archive));
        let loaded = Restore::load(
            &mut archive.archive,
            at_s,
            &self.run.selection,
            client,
            replaces,
            &mut progress,
        )
        .await;
        drop((progress, hold));
        let mut restore = archive.explain(loaded)?;
        while let Some(entry) = restore.next_entry()? {
            self.run.add(entry).await?;
        }
        self.expired = restore.expired;
        self.confirmation.ask(&mut self.run)?;
        self.run.finish().await?;
        if restore.left_over > 0 {
            note(&format!(
                "warning: the cluster keeps {} keys that this second does not have; --overwrite deletes them, and discards all later \
                 writes\n",
                restore.left_over
            ));
        }
        Ok(())
    }

    async fn files(&mut self, files: &[PathBuf]) -> Result<()> {
        self.start().await?;
        match files {
            directories if self.args.from_reference => self.add_reference(directories).await?,
            [] => self.add_file(Path::new("-")).await?,
            paths => {
                if paths.len() > 1 {
                    self.run.defer_writes()?;
                }
                for path in paths {
                    self.add_file(path).await?;
                }
            }
        }
        self.confirmation.ask(&mut self.run)?;
        self.run.finish().await?;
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
        if reference.has_lost_records() {
            let problem = "records cannot be imported, so their keys may be missing or outdated";
            self.args.accept.check(Doubt::DamagedSource, problem)?;
        }
        for entry in reference.into_entries() {
            self.run.add(entry).await?;
        }
        Ok(())
    }

    async fn add_file(&mut self, path: &Path) -> Result<()> {
        let (input, name) = if is_stdin(path) {
            (
                InputFile::of(File::from(io::stdin().as_fd().try_clone_to_owned()?))?,
                "stdin".to_owned(),
            )
        } else {
            let name = path.display().to_string();
            let checked = self.run.check_integrity(verify_checksum(path)?, &name);
            checked.map_err(explain_doubt)?;
            (InputFile::open(path)?, name)
        };
        // A pipe can be read only once, and may come from a process that decrypts.
        if has_age_suffix(path) && !matches!(input, InputFile::Pipe(_)) {
            let detected = input.reader().and_then(detect_encryption);
            if !detected.with_context(|| format!("cannot read {name}"))?.0 {
                let problem = format!("{name} is not encrypted, despite its name");
                self.args.accept.check(Doubt::NotEncrypted, &problem)?;
            }
        }
        if !self.run.add_input(input, &name).await.map_err(explain_doubt)? {
            self.args.accept.check(Doubt::EmptyInput, &format!("{name} is empty"))?;
        }
        Ok(())
    }
}

/// Adds the option that overrides `error`, if there is one.
fn explain_doubt(error: ImportError) -> anyhow::Error {
    let doubt = matches!(error, ImportError::Edited(_)).then_some(Doubt::EditedBackup);
    let explained = doubt.and_then(|it| AcceptArgs::default().check(it, &error.to_string()).err());
    explained.unwrap_or_else(|| error.into())
}

fn show_progress(args: &ImportArgs) -> impl FnMut(Imported) {
    let mut progress = Progress::new();
    let verb = if args.dry_run { "to be imported" } else { "imported" };
    move |done| {
        let text = || format!("{} {verb}, {} not {verb}", done.written, done.left);
        match args.as_of {
            Some(_) => progress.show_or_log(text),
            None => progress.show(text),
        }
    }
}

fn transfer_error(error: &anyhow::Error) -> Option<&TransferError> {
    match error.downcast_ref() {
        Some(ImportError::Transfer(error)) => Some(error),
        _ => error.downcast_ref(),
    }
}

/// Whether `error` may have interrupted a batch, whose writes are not counted yet.
fn may_have_written(error: &anyhow::Error) -> bool {
    #[cfg(feature = "redis")]
    if let Some(quorate_transfer::MigrationError::Cluster(_)) = error.downcast_ref() {
        return true;
    }
    matches!(transfer_error(error), Some(TransferError::Client { .. } | TransferError::Ledger(_)))
}

fn is_stdin(path: &Path) -> bool {
    path == Path::new("-")
}

/// Scripts may match the start of the first line.
fn summary(done: &Imported, is_dry_run: bool) -> String {
    let Imported { written, left, created, replaced, kept, expired, duplicates, .. } = done;
    let mut text = if is_dry_run {
        format!("dry run: would import {written} entries, and leave out {left}\n")
    } else {
        format!("imported {written} entries; {left} were left out\n")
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
