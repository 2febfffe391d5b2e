//! `quorate ok-to-stop`: checks whether every key keeps its quorums without some nodes.
//!
//! The check runs in the command, on the status pages of all members, so it also works while they run different releases.

mod pre_stop;
mod processes;
mod quorums;
mod selection;
mod stalls;
mod survey;
mod verdict;

use std::{process::ExitCode, time::Duration};

use anyhow::{Error, Result};
use quorate_client::ClientError;
use quorate_transfer::Retry;
use tokio::time::Instant;

pub(crate) use self::quorums::essential_zones;
use self::{
    selection::Selection,
    stalls::{STALLED_AFTER, Stalls},
    survey::Survey,
    verdict::Verdict,
};
use crate::{
    Usage,
    args::OkToStopArgs,
    nodes::{Nodes, Outdated, block_on},
    terminal::{note, print},
};

/// The pause between two checks with `--wait`.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// The minimum time between two reports of what `--wait` is waiting for.
const REPORT_EVERY: Duration = Duration::from_secs(2);

/// Runs `quorate ok-to-stop`.
pub(crate) fn run(args: &OkToStopArgs) -> Result<ExitCode> {
    let patience = if args.wait { args.timeout } else { Duration::ZERO };
    let verdict = if args.pre_stop {
        block_on(pre_stop::wait(args, patience))?
    } else if args.ids.is_empty() && args.host.is_empty() {
        // Clap takes a variable that is set to `false` for --pre-stop.
        return Err(Usage("name the nodes that will be stopped".into()).into());
    } else {
        let nodes = Nodes::for_operators(&args.operator)?;
        block_on(wait_for_verdict(&nodes, &Selection::new(&args.ids, &args.host), patience))?
    };
    let names = &verdict.subject;
    let processes = indented(&verdict.processes);
    if verdict.is_ok() {
        print(format!("ok to stop {names}\n{processes}{}", indented(&verdict.notes)))?;
        return Ok(ExitCode::SUCCESS);
    }
    let after =
        if args.wait && !args.pre_stop { format!(" after {patience:?}") } else { String::new() };
    print(format!("not ok to stop {names}{after}:\n{processes}{}", indented(&verdict.objections)))?;
    Ok(ExitCode::FAILURE)
}

/// Repeats the check until it passes, or until `patience` has run out.
async fn wait_for_verdict(
    nodes: &Nodes,
    selection: &Selection,
    patience: Duration,
) -> Result<Verdict> {
    let retry = Retry::start(patience, CHECK_EVERY);
    let mut reported = Vec::new();
    let mut reported_at = Instant::now();
    loop {
        let outcome = check(nodes, selection).await;
        let objections = match &outcome {
            _ if retry.is_over() => return outcome,
            Ok(verdict) if !verdict.is_ok() => verdict.objections.clone(),
            Err(error) if !is_permanent(error) => vec![format!("{error:#}")],
            Ok(_) | Err(_) => return outcome,
        };
        if objections != reported && reported_at.elapsed() >= REPORT_EVERY {
            note(&format!("waiting:\n{}", indented(&objections)));
            reported = objections;
            reported_at = Instant::now();
        }
        retry.pause().await;
    }
}

/// Judges the cluster. If a member has requests waiting, that takes until it has stored one of them or is known to be stalled.
async fn check(nodes: &Nodes, selection: &Selection) -> Result<Verdict> {
    let mut survey = Survey::take(nodes, selection).await?;
    let ids = selection.ids(&survey)?;
    let retry = Retry::start(STALLED_AFTER, CHECK_EVERY);
    let ids: &[&str] = &ids.iter().map(String::as_str).collect::<Vec<_>>();
    let mut stalls = Stalls::new(&survey);
    while stalls.has_suspects() {
        let verdict = verdict::judge(&survey, ids)?;
        if !verdict.is_ok() {
            return Ok(verdict);
        }
        if !retry.wait().await {
            stalls.mark(&mut survey);
            break;
        }
        survey = Survey::take(nodes, selection).await?;
        stalls.observe(&survey);
    }
    verdict::judge(&survey, ids)
}

/// Whether waiting cannot help, as with an unknown id or a wrong token.
fn is_permanent(error: &Error) -> bool {
    error.is::<Usage>()
        || error.is::<Outdated>()
        || matches!(error.downcast_ref(), Some(ClientError::BadRequest { .. }))
}

fn indented(lines: &[String]) -> String {
    lines.iter().map(|line| format!("  {}\n", line.replace(char::is_control, "\u{fffd}"))).collect()
}
