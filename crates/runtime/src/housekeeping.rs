//! Periodic maintenance of a node's files.

use std::{error::Error, sync::Arc, time::Duration};

use quorate_local::DiskFault;
use quorate_node::Input;

use crate::{clock::now, driver::Driver};

const TICK: Duration = Duration::from_secs(1);

/// How many damaged records are reported at once: as many as the node can queue for repair.
const MAX_DAMAGED_TOKENS: usize = 1024;

/// Writes snapshots, frees the space of delivered hints, and reports damage to the node.
pub(crate) async fn run(driver: Arc<Driver>, snapshot_interval: Option<Duration>) {
    let mut last_snapshot = now().instant;
    let mut reported_up_to = None;
    loop {
        tokio::time::sleep(snapshot_interval.map_or(TICK, |interval| interval.min(TICK))).await;

        let elapsed = now().instant.duration_since(last_snapshot);
        let is_due = snapshot_interval.is_some_and(|interval| elapsed >= interval);
        let has_directory = driver.data_dir.disk_fault(false) != Some(DiskFault::Deleted);
        if has_directory && (is_due || driver.data_dir.store().snapshot_due()) {
            last_snapshot = now().instant;
            if let Err(error) = driver.blocking(|data_dir| data_dir.store().snapshot()).await {
                tracing::warn!(error = &error as &dyn Error, "cannot write a snapshot");
            }
        }
        if let Err(error) = driver.blocking(|data_dir| data_dir.hints().maintain()).await {
            tracing::warn!(error = &error as &dyn Error, "cannot free the space of old hints");
        }
        reported_up_to = report_damage(&driver, reported_up_to);
        if let Some(link) = driver.links.iter().find(|link| link.has_ended()) {
            panic!("the task that keeps the connection to {} has ended", link.peer());
        }
    }
}

/// Reports the damaged records after the token `after`. Returns the token to continue after; `None` to start over.
pub(crate) fn report_damage(driver: &Driver, after: Option<u64>) -> Option<u64> {
    let tokens = driver.data_dir.store().damaged_tokens(after, MAX_DAMAGED_TOKENS);
    let last = tokens.last().copied().filter(|_| tokens.len() == MAX_DAMAGED_TOKENS);
    if !tokens.is_empty() {
        driver.report(Input::Damaged { tokens });
    }
    last
}
