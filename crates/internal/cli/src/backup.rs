use std::{io, process::ExitCode, sync::Arc};

use anyhow::{Context, Result, bail};
use quorate_client::internal::{BackupReport, from_json};
use quorate_server::local::{self, RestoredNode};
use quorate_storage::{RealFs, VerifiedBackup, doctor::ReadOnlyFs, lock_dir_unchanged};
use quorate_transfer::{Recipients, check_location, is_url};

use crate::{
    Usage,
    args::{BackupArgs, RestoreArgs},
    doctor::{check_new, damage_in_backup, wall_ms},
    doubt::{AcceptArgs, Doubt},
    nodes::{Nodes, block_on},
    terminal::{can_rewrite_lines, clear_progress, note, print},
};

mod archive_name;
mod follow;
pub(crate) mod logs;
mod report;
mod verify;
mod whole_cluster;

const OLD_BACKUP: &str = "\
warning: an earlier release wrote this backup, so it contains neither the cluster's level nor its layout.
In a running cluster, the node gets both from its peers. If you are restoring every node:
- If the layout was ever changed, do not use these backups: keys would be missing. Import a `backup --all` file instead.
";

const ONE_NODE: &str = "\
note: without --all, this command copies only one node, into that node's own data directory. To back up the whole cluster to a
local file, use `quorate backup --all FILE`.
";

const HAS_PAGES: &str = "\
warning: the cluster stores large Redis collections in pages. If all nodes are restored from node backups, such a collection can lose
elements, because the backups are from different times. Use `quorate backup --all` or `--follow` for that case.
";

/// Runs `quorate backup`: asks a node to write a backup, and prints its path on that node's machine.
pub(crate) fn backup(args: &BackupArgs) -> Result<ExitCode> {
    check_location(&args.name)
        .map_err(|error| Usage(format!("cannot use {}: {error}", args.name.display())))?;
    if args.verify {
        return verify::run(args);
    }
    if args.unfollow {
        return report::unfollow(args);
    }
    let recipients = Recipients::load(&args.recipient, &args.recipients_file);
    let recipients = recipients.map_err(|error| Usage(error.to_string()))?;
    if recipients.is_empty() && !args.identity.is_empty() {
        return Err(Usage(
            "--identity needs --verify; to encrypt, name a public key in --recipient".into(),
        )
        .into());
    }
    if args.follow {
        recipients.check_for_archive().map_err(|error| Usage(error.to_string()))?;
        return follow::run(args, recipients);
    }
    if args.all {
        return whole_cluster::save(args, &recipients);
    }
    if is_url(&args.name) || !recipients.is_empty() {
        return Err(Usage("a bucket and --recipient need --all or --follow".into()).into());
    }
    if args.keep.is_some() {
        return Err(Usage("--keep needs --all or --follow".into()).into());
    }
    // This comes first, because it also explains why the node rejects a path.
    note(ONE_NODE);
    let name = args.name.to_str().context("the backup name must be valid UTF-8")?;
    let nodes = Nodes::for_operators(&args.operator)?;
    let made = block_on(async {
        let addr = nodes.first_alive().await?;
        let made = nodes.client.backup(addr, name).await;
        made.with_context(|| format!("cannot back up {addr}"))
    })?;
    let BackupReport { path, files, bytes, has_pages } = from_json(&made)?;
    print(format!("{path}\n"))?;
    note(&format!("{files} files, {bytes} bytes, not encrypted\n"));
    if has_pages {
        note(HAS_PAGES);
    }
    Ok(ExitCode::SUCCESS)
}

const fn encryption(recipients: &Recipients) -> &'static str {
    if recipients.is_empty() {
        "not encrypted, because no --recipient is set"
    } else {
        "encrypted with age"
    }
}

/// Runs `quorate restore`: creates a data directory from a backup.
pub(crate) fn restore(args: &RestoreArgs) -> Result<ExitCode> {
    let RestoreArgs { backup_dir, data_dir, id, cluster, accept } = args;
    if backup_dir.is_file() {
        let file = backup_dir.display();
        bail!(
            "{file} is a file, not a node's backup directory; use `quorate import {file}` to load it into a running cluster"
        );
    }
    // Lock first: if a node is running in the directory, this gives the most useful error.
    let _lock = lock_dir_unchanged(data_dir)?;
    check_new(backup_dir, data_dir)?;
    let mut shown = Progress { percent: 0, is_shown: can_rewrite_lines(&io::stderr()) };
    let mut each = |done, all| shown.show(done, all);
    let mut restore = || -> Result<RestoredNode> {
        let backup = VerifiedBackup::open(&ReadOnlyFs, backup_dir, &mut each)?;
        clear_progress();
        check_cluster(local::cluster_of(&backup), cluster.as_deref(), accept)?;
        // The backup's own checksums also cover bytes that were corrupt when the node copied them.
        let problems = damage_in_backup(backup_dir).context("cannot check its records")?;
        if !problems.is_empty() {
            note(&problems);
            let problem = "the node's data was already damaged when it was backed up, and only other replicas can repair it";
            accept.check(Doubt::DamagedBackup, problem)?;
        }
        Ok(local::restore(backup, Arc::new(RealFs), data_dir, *id, wall_ms())?)
    };
    let RestoredNode { store: restored, epoch, cluster_id, .. } =
        restore().with_context(|| format!("cannot restore {}", backup_dir.display()))?;
    if epoch.is_none() {
        note(OLD_BACKUP);
    }
    print(format!(
        "Restored {} files ({} bytes) of node {} to {}.\n",
        restored.files,
        restored.bytes,
        restored.meta.node,
        data_dir.display()
    ))?;
    if let Some(epoch) = epoch {
        print(format!("The backup has the layout of epoch {epoch}.\n"))?;
    }
    print(match cluster_id {
        Some(id) => format!("It is a backup of cluster {id:016x}.\n"),
        None => {
            "It does not name its cluster, so make sure that it is the right backup.\n".to_owned()
        }
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Nodes accept a backup without an id in any cluster, so only the operator can tell that it is the right one.
fn check_cluster(id: Option<u64>, expected: Option<&str>, accept: &AcceptArgs) -> Result<()> {
    match (id, expected) {
        (_, Some("unknown")) | (Some(_), None) => Ok(()),
        (Some(id), Some(expected)) if u64::from_str_radix(expected, 16) == Ok(id) => Ok(()),
        (Some(id), Some(expected)) => {
            bail!("it is a backup of cluster {id:016x}, not of {expected}")
        }
        (None, _) => accept.check(
            Doubt::UnknownCluster,
            "it does not name its cluster, and its values and deletes would spread to any cluster that the node joins",
        ),
    }
}

/// A percentage that is updated in place on the terminal.
struct Progress {
    percent: u64,
    is_shown: bool,
}

impl Progress {
    fn show(&mut self, done: u64, all: u64) {
        let percent = done * 100 / all.max(1);
        if !self.is_shown || percent == self.percent {
            return;
        }
        self.percent = percent;
        note(&format!("\r{percent} %{}", if done == all { "\n" } else { "" }));
    }
}
