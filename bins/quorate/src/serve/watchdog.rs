//! Ends a stopping process that waits only for hung disks. A fixed deadline would also cut off the final snapshot of a large node.

use std::{io, path::Path, process::exit, thread, time::Duration};

use quorate_storage::internal::probe_disk;
use tokio::{
    runtime,
    task::spawn_blocking,
    time::{sleep, timeout},
};

use super::NodeArgs;
use crate::{log, signals::Signals};

const TICK: Duration = Duration::from_secs(1);
/// This is longer than the drain, in which a node finishes its requests through its peers.
const HUNG_AFTER_TICKS: usize = 15;

/// Watches a node's disk from the end of its shutdown delay. This needs a thread, because the node's own may be blocked.
pub(super) fn start(
    node: &NodeArgs,
    shutdown_delay: Duration,
    signals: &Signals,
) -> io::Result<()> {
    let runtime = runtime::Builder::new_current_thread().enable_time().build()?;
    let (dir, signals) = (node.data_dir.clone(), signals.clone());
    let watch = async move {
        signals.stopped().await;
        let _ = timeout(shutdown_delay, signals.hurried()).await;
        loop {
            sleep(TICK).await;
            if signals.is_serving() {
                probe_or_exit(&dir, &signals).await;
            }
        }
    };
    let thread = thread::Builder::new().name(format!("watchdog-{}", node.id));
    thread.spawn(move || runtime.block_on(watch)).map(drop)
}

async fn probe_or_exit(dir: &Path, signals: &Signals) {
    let probed = dir.to_owned();
    let (mut probe, mut ticks) = (spawn_blocking(move || probe_disk(&probed)), 0);
    while timeout(TICK, &mut probe).await.is_err() {
        ticks += 1;
        signals.set_disk_hangs(ticks >= HUNG_AFTER_TICKS);
        if signals.is_serving() && signals.waits_only_for_hung_disks() {
            tracing::error!("exiting without closing {}, because its disk hangs", dir.display());
            log::flush();
            exit(1);
        }
    }
    signals.set_disk_hangs(false);
}
