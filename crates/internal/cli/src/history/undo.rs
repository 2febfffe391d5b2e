//! `quorate undo`.

use std::{
    io::{self, IsTerminal},
    process::ExitCode,
    sync::Arc,
};

use anyhow::{Context, Result, ensure};
use quorate_client::{
    Client,
    internal::{ClusterView, get_json},
};
use quorate_transfer::{Conflict, Lease, Undo, UndoMode, UndoOutcome, UndoScope, UndoneKey};
use serde::Serialize;
use serde_json::json;

use super::{OpenArchive, read_progress};
use crate::{
    Usage,
    args::UndoArgs,
    database::Database,
    doubt::Doubt,
    escape,
    nodes::{Nodes, block_on},
    terminal::{note, print, reads_yes},
    times::{self, Bound},
    transfer::{Progress, task_name},
};

#[derive(Clone, Copy, Debug, Default, Serialize)]
struct Totals {
    restored: u64,
    deleted: u64,
    unchanged: u64,
    conflicts: u64,
    #[serde(skip)]
    has_left_group: bool,
    #[serde(skip)]
    unconfirmed: u64,
    #[serde(skip)]
    has_skipped_delete: bool,
}

pub(crate) fn undo(args: &UndoArgs) -> Result<ExitCode> {
    let options = [("--from", &*args.from, Bound::Start), ("--to", &*args.to, Bound::End)];
    let (mut archive, [from, to]) = OpenArchive::for_times(&args.dir, &args.identity, options)?;
    let started_s = times::now().timestamp().as_second().cast_unsigned() + 1;
    let scope = UndoScope {
        window_ms: from.cut_ms()..to.cut_ms(),
        selection: Database::selection(args.db, &args.prefix),
        is_key_by_key: args.key_by_key,
        restores_unconfirmed: args.restore_unconfirmed,
    };
    if scope.window_ms.is_empty() {
        return Err(Usage("--from must be earlier than --to".into()).into());
    }
    let nodes = Nodes::for_clients(&args.client)?;
    block_on(async {
        let nodes = nodes.of_one_cluster(None).await?;
        let view: ClusterView =
            get_json(&nodes.client, nodes.first_alive().await?, "/cluster").await?;
        if !args.dry_run {
            Undo::hold_tombstones(&nodes.client, &scope.selection).await;
        }
        // Once its tombstone is purged, only the archive shows that an absent key was deleted after the window.
        archive.wait_for(started_s)?;
        let new_lease = || {
            if args.dry_run {
                Ok(Lease::default())
            } else {
                nodes.separate_client().map(Lease::new)
            }
        };
        // Keeps the follower from pruning. It is released for the prompt, which must not block backups.
        let mut reading = new_lease()?;
        reading.try_hold().await;
        let loaded =
            Undo::load(&mut archive.archive, &nodes.client, &scope, &mut read_progress()).await;
        drop(reading);
        let mut undo = archive.explain(loaded)?;
        check_cluster(view, undo.cluster)?;
        let was_behind = undo.archived_ms < started_s * 1_000;
        if undo.keys > 0 && was_behind {
            warn_of_missing_changes(&undo);
            ensure!(
                undo.keeps_later_deletes() || args.restore_unconfirmed || args.dry_run,
                "nothing was changed; to continue anyway, add --restore-unconfirmed"
            );
        }
        let mode = match (args.dry_run, was_behind) {
            (false, _) => UndoMode::Write,
            (true, false) => UndoMode::Read,
            (true, true) => {
                // Otherwise, the next purge could make the prediction wrong.
                Undo::hold_tombstones(&nodes.client, &scope.selection).await;
                UndoMode::Check
            }
        };
        for database in undo.other_databases.iter().filter(|_| args.db.is_none()) {
            note(&format!(
                "warning: keys with this prefix have changed in Redis database {database}, which is not selected; undo them with --db {database}\n"
            ));
        }
        if undo.doubtful_writes > 0 {
            let problem = format!(
                "{} writes earlier in the second of --from would be kept, but a write can be dated up to a second early; take the \
                 time from `quorate history`, or omit the fraction",
                undo.doubtful_writes
            );
            args.accept.check(Doubt::UncertainStart, &problem)?;
        }
        if undo.keys > 0 && !args.dry_run && !args.yes && io::stdin().is_terminal() {
            note(&format!("undo the changes of {} keys? [y/N] ", undo.keys));
            if !reads_yes()? {
                note("nothing was changed\n");
                return Ok(ExitCode::FAILURE);
            }
        }
        let task = task_name("undo", std::slice::from_ref(&args.dir), args.db, &args.prefix);
        let mut lease = new_lease()?.with_task(&task);
        let client = Arc::new(nodes.client);
        let mut totals = Totals::default();
        let stepped =
            run_steps(&mut undo, &mut archive, &client, &mut lease, mode, args, &mut totals).await;
        // Also after a failure, because another run would find these keys already undone.
        let rechecked = async {
            let Some(at_s) = undo.recheck_at_s() else { return Ok(()) };
            archive.wait_for(at_s)?;
            let repeated =
                undo.repeat_deletes(&mut archive.archive, &client, &scope.selection).await;
            let conflicts = archive.explain(repeated)?;
            if undo.archived_ms < at_s * 1_000 && !was_behind {
                warn_of_missing_changes(&undo);
            }
            // A step that has failed has not counted its keys.
            totals.restored = totals.restored.saturating_sub(conflicts.len() as u64);
            totals.conflicts += conflicts.len() as u64;
            print(conflicts.iter().filter_map(|it| line(it, args)).collect::<String>())?;
            anyhow::Ok(())
        };
        let rechecked = rechecked.await;
        stepped?;
        lease.finish().await;
        rechecked.context("keys that were deleted during the undo may have been restored")?;
        if totals.has_left_group {
            note(
                "keys that transactions have written together are undone together or not at all; `quorate history` shows \
                 those transactions, and --key-by-key splits them\n",
            );
        }
        if totals.unconfirmed > 0 {
            note(&format!(
                "{} keys {} left, because the cluster has purged the tombstones that would show whether a client has deleted them; \
                 check that the follower is running, and run `undo` again. After a gap, or with a copy of the archive, add \
                 --restore-unconfirmed, which can also bring back keys that clients have deleted since\n",
                totals.unconfirmed,
                if args.dry_run { "would be" } else { "were" }
            ));
        }
        if totals.has_skipped_delete {
            note(
                "after the window, a Redis DEL of an absent key was not recorded, so any deleted key may have been deleted again on \
                 purpose; to restore such keys anyway, add --restore-unconfirmed\n",
            );
        }
        print(summary(totals, args))?;
        Ok(if totals.conflicts > 0 { ExitCode::FAILURE } else { ExitCode::SUCCESS })
    })
}

async fn run_steps(
    undo: &mut Undo,
    archive: &mut OpenArchive,
    client: &Arc<Client>,
    lease: &mut Lease,
    mode: UndoMode,
    args: &UndoArgs,
    totals: &mut Totals,
) -> Result<()> {
    let mut done = 0;
    let mut progress = Progress::new();
    while done < undo.keys {
        if let Some(at_s) = undo.catch_up_at_s() {
            let caught_up = catch_up(undo, archive, client, args, at_s).await;
            caught_up.context("the undo is incomplete; run it again")?;
        }
        lease.hold().await.context(match done {
            0 => "nothing was changed",
            _ => "the undo is incomplete; run it again",
        })?;
        let outcomes = undo.step(client, mode).await;
        let outcomes = outcomes.context(if args.dry_run {
            "the dry run has failed"
        } else {
            "the undo is incomplete; run it again"
        })?;
        progress.clear();
        print(outcomes.iter().filter_map(|it| line(it, args)).collect::<String>())?;
        outcomes.iter().for_each(|it| totals.count(it));
        done += outcomes.len() as u64;
        progress.show_or_log(|| format!("{done} of {} keys", undo.keys));
    }
    Ok(())
}

/// Lets the archive replace the tombstones that the cluster has purged since the undo began.
async fn catch_up(
    undo: &mut Undo,
    archive: &mut OpenArchive,
    client: &Client,
    args: &UndoArgs,
    at_s: u64,
) -> Result<()> {
    let selection = Database::selection(args.db, &args.prefix);
    Undo::hold_tombstones(client, &selection).await;
    // A follower may have started since the archive was opened.
    archive.archive = archive.archive.reopen()?;
    archive.wait_for(at_s)?;
    let read = undo.catch_up(&mut archive.archive, &selection);
    archive.explain(read)
}

fn warn_of_missing_changes(undo: &Undo) {
    let consequence = if undo.keeps_later_deletes() {
        "deleted keys may not be restorable"
    } else {
        "keys that were deleted since then may be restored"
    };
    note(&format!(
        "warning: the archive lacks changes after {}, so {consequence}; check that \
         the follower is running, and that the archive has no gap\n",
        times::show(undo.archived_ms / 1_000)
    ));
}

/// The conditions of an undo name versions, which only the archive's own cluster has.
fn check_cluster(view: ClusterView, expected: u64) -> Result<()> {
    let actual = view.cluster_id.unwrap_or_default();
    let expected = format!("{expected:016x}");
    ensure!(
        actual == expected,
        "these changes belong to the cluster {expected}, and this one is {actual}; to copy an earlier state into another \
         cluster, use `quorate import --as-of`"
    );
    Ok(())
}

/// A key is listed if it is a conflict, in a dry run, and in JSON.
fn line(UndoneKey { key, group, outcome }: &UndoneKey, args: &UndoArgs) -> Option<String> {
    let database = args.db.unwrap_or_default();
    let (action, reason) = match outcome {
        UndoOutcome::Restored => ("restore", None),
        UndoOutcome::Deleted => ("delete", None),
        UndoOutcome::Unchanged => ("unchanged", None),
        UndoOutcome::Conflict(conflict) => ("conflict", Some(reason_of(*conflict))),
        UndoOutcome::Blocked(..) => ("conflict", Some("transaction")),
    };
    let cause = match outcome {
        UndoOutcome::Blocked(key, it) => Some((database.name_of(key.as_bytes()), reason_of(*it))),
        _ => None,
    };
    let key = database.name_of(key.as_bytes());
    if args.json {
        let (field, key) = escape::key_field(key);
        let mut line = json!({ field: key, "action": action });
        reason.into_iter().for_each(|reason| line["reason"] = reason.into());
        group.iter().for_each(|group| line["group"] = (*group).into());
        if let Some((key, reason)) = cause {
            let (field, key) = escape::key_field(key);
            line["blocked_by"] = json!({ field: key, "reason": reason });
        }
        return Some(escape::json(&format!("{line}\n")));
    }
    let is_listed = reason.is_some() || (args.dry_run && *outcome != UndoOutcome::Unchanged);
    let reason = match cause {
        Some((key, reason)) => format!("\ttransaction with {}: {reason}", escape::bytes(key)),
        None => reason.map(|reason| format!("\t{reason}")).unwrap_or_default(),
    };
    is_listed.then(|| format!("{action}\t{}{reason}\n", escape::bytes(key)))
}

const fn reason_of(conflict: Conflict) -> &'static str {
    match conflict {
        Conflict::ChangedAgain => "changed again",
        Conflict::Siblings => "siblings",
        Conflict::TooLarge => "too large",
        Conflict::LostPage => "a page is lost",
        Conflict::NotSelected => "outside the prefix or database",
        Conflict::GroupTooLarge => "group too large for one transaction",
        Conflict::NotArchived => "expired or deleted after the archive's last second",
        Conflict::Unconfirmed => "perhaps deleted after the archive's last second",
        Conflict::SkippedDelete => "perhaps deleted by an unrecorded DEL",
        Conflict::DeletedMeanwhile => "deleted during the undo",
        Conflict::UnknownOutcome => "changed again, perhaps after it was undone",
    }
}

fn summary(totals: Totals, args: &UndoArgs) -> String {
    let Totals { restored, deleted, unchanged, conflicts, .. } = totals;
    let rest = format!("{unchanged} already undone, {conflicts} conflicts");
    match args.dry_run {
        _ if args.json => format!("{}\n", json!({ "dry_run": args.dry_run, "totals": totals })),
        true => format!("dry run: would restore {restored} keys and delete {deleted}; {rest}\n"),
        false => format!("restored {restored} keys and deleted {deleted}; {rest}\n"),
    }
}

impl Totals {
    fn count(&mut self, undone: &UndoneKey) {
        *match undone.outcome {
            UndoOutcome::Restored => &mut self.restored,
            UndoOutcome::Deleted => &mut self.deleted,
            UndoOutcome::Unchanged => &mut self.unchanged,
            UndoOutcome::Conflict(_) | UndoOutcome::Blocked(..) => {
                self.unconfirmed += u64::from(undone.is_unconfirmed());
                self.has_skipped_delete |=
                    undone.outcome == UndoOutcome::Conflict(Conflict::SkippedDelete);
                self.has_left_group |= undone.group.is_some();
                &mut self.conflicts
            }
        } += 1;
    }
}
