//! `quorate import URL`, with `--follow`, `--verify` or neither.

use std::{
    io,
    process::{ExitCode, exit},
    sync::{Arc, OnceLock},
    thread,
    time::Instant,
};

use anyhow::{Context, Result, ensure};
use quorate_client::Client;
use quorate_transfer::{Migration, Mode, Totals};
use tokio::{runtime, signal::unix::SignalKind};

use super::{
    Remote,
    screen::{changes, follower_screen, screen},
};
use crate::{
    nodes::{Nodes, block_on},
    signals::signal,
    terminal::{note, print},
};

/// Copies all keys once. Also returns the totals after an error.
pub(in crate::transfer) async fn copy(
    client: Arc<Client>,
    remote: Remote,
    mode: Mode,
    accepts_loss: bool,
) -> (Totals, Result<()>) {
    let mut migration =
        Migration::new(client, remote.url, remote.scope, accepts_loss, screen(false));
    let outcome = migration.copy(mode).await;
    explain_conflicts(migration.totals());
    (migration.totals(), outcome.map_err(Into::into))
}

pub(in crate::transfer) fn follow(
    nodes: Nodes,
    remote: Remote,
    accepts_loss: bool,
) -> Result<ExitCode> {
    let stop = stop_on_signal().context("cannot handle signals")?;
    let screen = follower_screen().context("cannot start a thread")?;
    let totals = block_on(async {
        nodes.first_alive().await?;
        let mut migration =
            Migration::new(Arc::new(nodes.client), remote.url, remote.scope, accepts_loss, screen);
        migration.follow(&stop).await.context("the cluster has not caught up")?;
        Ok(migration.totals())
    })?;
    print(format!("caught up: {}\n", changes(totals)))?;
    explain_conflicts(totals);
    ensure!(totals.differing == 0, "{} keys cannot be copied", totals.differing);
    Ok(ExitCode::SUCCESS)
}

pub(in crate::transfer) fn verify(nodes: Nodes, remote: Remote) -> Result<ExitCode> {
    let totals = block_on(async {
        nodes.first_alive().await?;
        let mut migration =
            Migration::new(Arc::new(nodes.client), remote.url, remote.scope, false, screen(true));
        migration.verify().await.context("the comparison is incomplete")?;
        Ok(migration.totals())
    })?;
    print(format!("{} keys are equal; {} differ\n", totals.counts.kept, totals.differing))?;
    Ok(if totals.differing == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn explain_conflicts(totals: Totals) {
    if totals.has_conflicts && totals.differing > 0 {
        note("the changes of clients are kept; an import with --overwrite replaces them\n");
    }
}

/// Records the time of the first SIGINT or SIGTERM, and exits at the second. This needs a thread, because requests to
/// Redis block the command's runtime.
#[expect(clippy::disallowed_methods, reason = "signals arrive in real time")]
fn stop_on_signal() -> io::Result<Arc<OnceLock<Instant>>> {
    let runtime = runtime::Builder::new_current_thread().enable_io().build()?;
    let [mut interrupted, mut terminated] = {
        let _inside = runtime.enter();
        [signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?]
    };
    let stop = Arc::new(OnceLock::new());
    let there = Arc::clone(&stop);
    let listen = async move {
        loop {
            tokio::select! {
                _ = interrupted.recv() => {}
                _ = terminated.recv() => {}
            }
            match there.set(Instant::now()) {
                Ok(()) => note("catching up; interrupt again to stop at once\n"),
                // `timeout` and `sudo` can pass one signal on twice.
                Err(now) if there.get().is_some_and(|first| (now - *first).as_millis() < 100) => {}
                Err(_) => {
                    note("quorate: interrupted; the cluster has not caught up\n");
                    exit(1);
                }
            }
        }
    };
    thread::Builder::new().name("signals".into()).spawn(move || runtime.block_on(listen))?;
    Ok(stop)
}
