//! Waits for a layout change to be decided and to finish, at whichever member responds.

use std::{process::ExitCode, time::Duration};

use anyhow::{Result, bail, ensure};
use quorate_client::{
    ClientError,
    internal::{LayoutState, LayoutView},
};
use quorate_transfer::Retry;
use tokio::time::Instant;

use super::{epoch_line, look_at};
use crate::{
    args::WaitArgs,
    nodes::{Finder, Nodes, block_on},
    terminal::{note, print},
};

/// How long to wait for the nodes to agree on a change.
const DECIDED_WITHIN: Duration = Duration::from_secs(20);
const POLL_EVERY: Duration = Duration::from_millis(250);
const PROGRESS_EVERY: Duration = Duration::from_secs(5);

/// Runs `quorate layout wait`.
pub(super) fn run(args: &WaitArgs) -> Result<ExitCode> {
    let nodes = Nodes::for_operators(&args.operator)?;
    let has_ended = block_on(until_settled(&mut Finder::new(&nodes), args.timeout))?;
    if !has_ended {
        print("The change has not finished yet.\n")?;
    }
    Ok(if has_ended { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Prints progress until no change is in progress. Returns `false` on timeout.
pub(super) async fn until_settled(finder: &mut Finder<'_>, timeout: Duration) -> Result<bool> {
    let retry = Retry::start(timeout, POLL_EVERY);
    let mut printed = String::new();
    let mut again_at = Instant::now();
    let mut is_failing = false;
    loop {
        let outcome = latest(finder).await;
        let was_failing = std::mem::replace(&mut is_failing, outcome.is_err());
        let is_over = retry.is_over();
        match outcome {
            Ok(page) if page.state == LayoutState::Settled => {
                finder.until_all_have_synced().await;
                print(epoch_line(&page))?;
                return Ok(true);
            }
            Ok(page) => {
                // Ignore the remaining amount when comparing summaries, because it changes constantly.
                let what = &page.summary_brief;
                if *what != printed || (page.summary != *what && Instant::now() >= again_at) {
                    what.clone_into(&mut printed);
                    again_at = Instant::now() + PROGRESS_EVERY;
                    print(format!("{}\n", page.summary))?;
                }
            }
            // Retrying does not help with a wrong address or credential.
            Err(error) if is_over || finder.epoch().is_none() || is_rejection(&error) => {
                return Err(error);
            }
            Err(_) if was_failing => {}
            Err(_) => note("lost contact with the node; trying all members\n"),
        }
        if is_over {
            return Ok(false);
        }
        retry.pause().await;
    }
}

/// Waits until the cluster has moved past `epoch`, and returns its layout.
pub(super) async fn until_decided(finder: &mut Finder<'_>, epoch: u64) -> Result<LayoutView> {
    let retry = Retry::start(DECIDED_WITHIN, POLL_EVERY);
    loop {
        let state = match latest(finder).await {
            Ok(page) if page.epoch > epoch => return Ok(page),
            Ok(page) => page.summary,
            Err(error) => format!("{error:#}"),
        };
        if !retry.wait().await {
            bail!(
                "the nodes did not agree on the change within {DECIDED_WITHIN:?}, but may still do so; {state}"
            );
        }
    }
}

/// Returns the layout of a responding node. Fails if that node is behind one that responded earlier, because its
/// settled layout would then be mistaken for the end of the change.
async fn latest(finder: &mut Finder<'_>) -> Result<LayoutView> {
    let contact = finder.member().await?;
    let page = look_at(&contact).await?;
    ensure!(
        Some(page.epoch) >= finder.epoch(),
        "{} has not learned of the latest epoch, and no other member responds",
        contact.addr
    );
    finder.note_epoch(page.epoch);
    Ok(page)
}

/// Whether a node has responded, but rejected the request.
fn is_rejection(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(ClientError::BadRequest { .. }))
}
