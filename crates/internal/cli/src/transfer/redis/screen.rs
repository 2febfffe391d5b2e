//! Shows the events of a migration.

use std::{
    io,
    sync::mpsc::{RecvTimeoutError, sync_channel},
    thread,
    time::Duration,
};

use quorate_transfer::{Event, Totals};

use crate::{
    escape,
    terminal::{note, print},
    transfer::progress::Progress,
};

/// The longest part of a key's name that is shown.
const MAX_NAME_BYTES: usize = 1024;
/// After this long without an event, the lag that was shown last is misleading.
const STALL: Duration = Duration::from_secs(5);

/// Returns an observer. With `is_comparison`, the keys that differ are the result, and go to stdout.
pub(super) fn screen(is_comparison: bool) -> impl FnMut(Event<'_>) {
    let mut progress = Progress::new();
    let safe = |text: &str| escape::bytes(text.as_bytes());
    move |event| {
        let (line, is_result) = match event {
            Event::Progress(Totals { counts, .. }) if is_comparison => {
                return progress.show(|| format!("{} compared", counts.left));
            }
            Event::Progress(Totals { counts, .. }) => {
                return progress
                    .show(|| format!("{} imported, {} not imported", counts.written, counts.left));
            }
            Event::Lag(lag, totals) => return progress.show_or_log(|| status(lag, totals)),
            Event::Notice(text) => (safe(text), false),
            Event::Finding(text) => (safe(text), true),
            Event::Key(key, cause) => {
                let name = escape::bytes(&key.name[..key.name.len().min(MAX_NAME_BYTES)]);
                let start = if is_comparison { "" } else { "cannot copy " };
                (
                    format!("{start}{name} in database {}: {}", key.database, safe(cause)),
                    is_comparison,
                )
            }
        };
        progress.clear();
        if is_result {
            // The summary is printed too, and reports the error.
            drop(print(line + "\n"))
        } else {
            note(&(line + "\n"))
        }
    }
}

/// Returns the observer of a follower, which also reports when events stop. That needs a thread, because requests to
/// Redis block the command's runtime.
pub(super) fn follower_screen() -> io::Result<impl FnMut(Event<'_>)> {
    let (alive, signs) = sync_channel(1);
    thread::Builder::new().name("stalls".into()).spawn(move || {
        let mut stalled = Duration::ZERO;
        loop {
            match signs.recv_timeout(STALL) {
                Ok(()) => stalled = Duration::ZERO,
                Err(RecvTimeoutError::Timeout) => {
                    stalled += STALL;
                    Progress::new().clear();
                    note(&format!(
                        "no progress for {} s; waiting for Redis or the cluster\n",
                        stalled.as_secs()
                    ));
                }
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    })?;
    let mut show = screen(false);
    Ok(move |event: Event<'_>| {
        let _ = alive.try_send(());
        show(event);
    })
}

fn status(lag: Option<Duration>, totals: Totals) -> String {
    let state = lag
        .map_or("not caught up yet".to_owned(), |lag| format!("{:.2} s behind", lag.as_secs_f64()));
    format!("{state}; {}", changes(totals))
}

pub(super) fn changes(Totals { counts, differing, .. }: Totals) -> String {
    format!(
        "{} created, {} replaced, {} deleted, {differing} not copied",
        counts.created, counts.replaced, counts.deletions
    )
}
