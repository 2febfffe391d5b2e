//! `quorate undo`.

use std::{
    io::{self, IsTerminal},
    process::ExitCode,
    sync::Arc,
};

use anyhow::{Context, Result, ensure};
use quorate_client::internal::{ClusterView, get_json};
use quorate_record::Key;
use quorate_transfer::internal::{Undo, UndoOutcome};
use serde::Serialize;
use serde_json::json;

use super::{OpenArchive, read_progress, show::key_field};
use crate::{
    Usage,
    args::UndoArgs,
    database::Database,
    escape,
    nodes::{Nodes, block_on},
    terminal::{note, print, reads_yes},
    transfer::Progress,
};

#[derive(Clone, Copy, Debug, Default, Serialize)]
struct Totals {
    restored: u64,
    deleted: u64,
    unchanged: u64,
    conflicts: u64,
}

pub(crate) fn undo(args: &UndoArgs) -> Result<ExitCode> {
    let options = [("--from", &*args.from), ("--to", &*args.to)];
    let (mut archive, [from_s, to_s]) = OpenArchive::for_times(&args.dir, &args.identity, options)?;
    if from_s >= to_s {
        return Err(Usage("--from must be earlier than --to".into()).into());
    }
    let nodes = Nodes::for_clients(&args.client)?;
    let selection = Database::selection(args.db, &args.prefix);
    block_on(async {
        let nodes = nodes.of_one_cluster(None).await?;
        let loaded = Undo::load(
            &mut archive.archive,
            &nodes.client,
            (from_s, to_s),
            &selection,
            &mut read_progress(),
        )
        .await;
        let mut undo = archive.explain(loaded)?;
        check_cluster(&nodes, undo.cluster).await?;
        if undo.keys > 0 && !args.dry_run && !args.yes && io::stdin().is_terminal() {
            note(&format!("undo the changes of {} keys? [y/N] ", undo.keys));
            if !reads_yes()? {
                note("nothing was changed\n");
                return Ok(ExitCode::FAILURE);
            }
        }
        let (client, mut totals, mut progress) =
            (Arc::new(nodes.client), Totals::default(), Progress::new());
        let mut done = 0;
        while done < undo.keys {
            let outcomes = undo.step(&client, args.dry_run).await;
            let outcomes = outcomes.context(if args.dry_run {
                "the dry run has failed"
            } else {
                "the undo is incomplete; run it again"
            })?;
            progress.clear();
            print(
                outcomes.iter().filter_map(|(key, it)| line(key, *it, args)).collect::<String>(),
            )?;
            outcomes.iter().for_each(|(_, outcome)| totals.count(*outcome));
            done += outcomes.len() as u64;
            progress.show_or_log(|| format!("{done} of {} keys", undo.keys));
        }
        drop(progress);
        print(summary(totals, args))?;
        Ok(if totals.conflicts > 0 { ExitCode::FAILURE } else { ExitCode::SUCCESS })
    })
}

/// The conditions of an undo name versions, which only the archive's own cluster has.
async fn check_cluster(nodes: &Nodes, expected: u64) -> Result<()> {
    let view: ClusterView = get_json(&nodes.client, nodes.first_alive().await?, "/cluster").await?;
    let (actual, expected) = (view.cluster_id.unwrap_or_default(), format!("{expected:016x}"));
    ensure!(
        actual == expected,
        "these changes belong to the cluster {expected}, and this one is {actual}; to copy an earlier state into another \
         cluster, use `quorate import --as-of`"
    );
    Ok(())
}

/// A key is listed if it is a conflict, in a dry run, and in JSON.
fn line(key: &Key, outcome: UndoOutcome, args: &UndoArgs) -> Option<String> {
    let key = args.db.unwrap_or_default().name_of(key.as_bytes());
    let (action, reason) = match outcome {
        UndoOutcome::Restored => ("restore", None),
        UndoOutcome::Deleted => ("delete", None),
        UndoOutcome::Unchanged => ("unchanged", None),
        UndoOutcome::ChangedAgain => ("conflict", Some("changed again")),
        UndoOutcome::Siblings => ("conflict", Some("siblings")),
        UndoOutcome::TooLarge => ("conflict", Some("too large")),
    };
    if args.json {
        let (field, key) = key_field(key);
        let mut line = json!({ field: key, "action": action });
        reason.into_iter().for_each(|reason| line["reason"] = reason.into());
        return Some(escape::json(&format!("{line}\n")));
    }
    let is_listed = reason.is_some() || (args.dry_run && outcome != UndoOutcome::Unchanged);
    let reason = reason.map(|reason| format!("\t{reason}")).unwrap_or_default();
    is_listed.then(|| format!("{action}\t{}{reason}\n", escape::bytes(key)))
}

fn summary(totals: Totals, args: &UndoArgs) -> String {
    let Totals { restored, deleted, unchanged, conflicts } = totals;
    let rest = format!("{unchanged} already undone, {conflicts} conflicts");
    match args.dry_run {
        _ if args.json => format!("{}\n", json!({ "dry_run": args.dry_run, "totals": totals })),
        true => format!("dry run: would restore {restored} keys and delete {deleted}; {rest}\n"),
        false => format!("restored {restored} keys and deleted {deleted}; {rest}\n"),
    }
}

impl Totals {
    const fn count(&mut self, outcome: UndoOutcome) {
        *match outcome {
            UndoOutcome::Restored => &mut self.restored,
            UndoOutcome::Deleted => &mut self.deleted,
            UndoOutcome::Unchanged => &mut self.unchanged,
            UndoOutcome::ChangedAgain | UndoOutcome::Siblings | UndoOutcome::TooLarge => {
                &mut self.conflicts
            }
        } += 1;
    }
}
