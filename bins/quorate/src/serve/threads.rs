//! Runs several nodes, each on its own thread.

use std::{
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::Duration,
};

use anyhow::{Context, Result};
use quorate_server::config::ClusterConfig;

use super::{ConfigSource, NodeArgs, TokenFiles, run_node};
use crate::signals::Signals;

/// The usual size for a main thread, on which a single node runs.
const STACK_BYTES: usize = 8 << 20;
/// After a failure, the process exits if no further node stops for this long. A service manager has no timeout for a stop that it
/// has not asked for, so a hung disk would prevent the restart.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a stopping process logs the nodes that it waits for.
const LOG_EVERY: Duration = Duration::from_secs(10);

/// Returns when the nodes have stopped. If one fails, the others stop too, so that the service manager sees the failure.
pub(super) fn run(
    nodes: Vec<(NodeArgs, TokenFiles)>,
    source: &ConfigSource,
    config: &ClusterConfig,
    signals: &Signals,
) -> Result<()> {
    let (report, reports) = mpsc::channel();
    let mut running: Vec<_> = nodes.iter().map(|(it, _)| it.id.to_string()).collect();
    for (index, (node, tokens)) in nodes.into_iter().enumerate() {
        let report = report.clone();
        let source = source.clone();
        let signals = signals.of_node(index);
        let thread = thread::Builder::new().name(format!("node-{}", node.id));
        let config = config.clone();
        let run = move || {
            let ended = catch_unwind(AssertUnwindSafe(|| {
                run_node(&node, &source, config, tokens, &signals)
            }));
            let _ = report.send((node.id, signals, ended)); // the process may be exiting
        };
        thread.stack_size(STACK_BYTES).spawn(run).context("cannot start the thread of a node")?;
    }
    drop(report);
    let mut first_failure = None;
    let mut timeout = LOG_EVERY;
    loop {
        let (id, signals, ended) = match reports.recv_timeout(timeout) {
            Ok(report) => report,
            Err(RecvTimeoutError::Disconnected) => break,
            Err(RecvTimeoutError::Timeout) if first_failure.is_some() => {
                tracing::warn!("exiting without waiting for {}", running.join(", "));
                break;
            }
            Err(RecvTimeoutError::Timeout) => {
                // This is no failure: the final snapshot of a large node takes long.
                if signals.is_stopping() {
                    tracing::info!("waiting for {} to stop", running.join(", "));
                }
                continue;
            }
        };
        running.retain(|it| it != id.as_str());
        if let (Some(_), Ok(Err(error))) = (&first_failure, &ended) {
            tracing::error!("{id}: {error:#}");
        }
        if !matches!(ended, Ok(Ok(()))) {
            tracing::error!("stopping all nodes of this process, because {id} has failed");
            signals.failed();
            first_failure.get_or_insert(ended);
            timeout = STOP_TIMEOUT;
        }
        // A node ends only when all must stop. One that is still opening its files is safe to interrupt.
        if !signals.is_any_serving() {
            break;
        }
    }
    first_failure.map_or(Ok(()), |ended| ended.unwrap_or_else(|panic| resume_unwind(panic)))
}
