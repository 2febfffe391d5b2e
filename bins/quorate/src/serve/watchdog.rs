//! Ends a stopping process that waits only for hung disks. A fixed deadline would also cut off the final snapshot of a large node.

use std::{
    fs, io,
    path::Path,
    process::exit,
    thread,
    time::{Duration, SystemTime},
};

use quorate_cli::flush_log;
use quorate_server::internal::watch_for_hang;
use quorate_storage::internal::probe_disk;
use tokio::{
    runtime,
    task::spawn_blocking,
    time::{sleep, timeout},
};

use super::NodeArgs;
use crate::signals::Signals;

const TICK: Duration = Duration::from_secs(1);
/// This is longer than the drain, in which a node finishes its requests through its peers.
const MAX_PROBE_S: usize = 15;
/// The probe misses a hang of single files. This limit also allows for the sync of a large snapshot, which shows no progress.
const MAX_STANDSTILL_S: usize = 45;
/// The directories of the only work that takes long in a stopping node.
const LONG_WORK: [&str; 2] = ["snapshot", "backups"];

/// Watches a node's disk from the end of its shutdown delay. This needs a thread, because the node's own may be blocked.
pub(super) fn start(
    node: &NodeArgs,
    shutdown_delay: Duration,
    signals: &Signals,
) -> io::Result<()> {
    let runtime = runtime::Builder::new_current_thread().enable_time().build()?;
    let dir = node.data_dir.clone();
    let signals = signals.clone();
    let watch = async move {
        signals.stopped().await;
        let _ = timeout(shutdown_delay, signals.hurried()).await;
        tokio::join!(
            repeat_check(|| probe(&dir), MAX_PROBE_S, &signals),
            repeat_check(|| progress(&dir), MAX_STANDSTILL_S, &signals),
            exit_when_hung(&dir, &signals),
        );
    };
    let thread = thread::Builder::new().name(format!("watchdog-{}", node.id));
    thread.spawn(move || runtime.block_on(watch)).map(drop)
}

async fn repeat_check<F: Future>(check: impl Fn() -> F, limit_s: usize, signals: &Signals) {
    loop {
        sleep(TICK).await;
        if signals.is_serving() {
            watch_for_hang(check(), limit_s, |hangs| signals.note_hung_check(hangs)).await;
        }
    }
}

async fn exit_when_hung(dir: &Path, signals: &Signals) {
    while !(signals.is_serving() && signals.waits_only_for_hung_disks()) {
        sleep(TICK).await;
    }
    tracing::error!("exiting without closing {}, because its disk hangs", dir.display());
    flush_log();
    exit(1);
}

async fn probe(dir: &Path) {
    let dir = dir.to_owned();
    drop(spawn_blocking(move || probe_disk(&dir)).await);
}

/// Completes when the node has written to a snapshot or a backup.
async fn progress(dir: &Path) {
    let look = || {
        let paths = LONG_WORK.map(|name| dir.join(name));
        spawn_blocking(move || paths.map(|path| last_change(&path)))
    };
    let first = look().await.ok();
    while look().await.ok() == first {
        sleep(TICK).await;
    }
}

/// The latest modification time of `path` and everything below it. Only `path` itself may be a symbolic link.
fn last_change(path: &Path) -> Option<SystemTime> {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let below = entries.map(|it| it.path()).filter(|it| !it.is_symlink());
    below.filter_map(|it| last_change(&it)).chain(path.metadata().ok()?.modified().ok()).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_node_whose_probe_works_hangs_until_its_snapshot_grows() {
        let directory = tempfile::tempdir().unwrap();
        let dir = directory.path();
        let mut reports = Vec::new();
        for name in ["log", "snapshot"] {
            fs::create_dir(dir.join(name)).unwrap();
        }
        let hung = tokio::sync::Notify::new();
        let watch = watch_for_hang(progress(dir), 1, |hangs| {
            reports.push(hangs);
            hung.notify_one();
        });
        let node = async {
            probe(dir).await;
            hung.notified().await;
            loop {
                fs::write(dir.join("snapshot/snapshot.tmp"), "records").unwrap();
                sleep(TICK).await;
            }
        };
        tokio::select! {
            () = watch => {}
            () = node => {}
        }
        assert_eq!(reports, [true, false]);
    }
}
