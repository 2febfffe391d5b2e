//! The background compaction thread, which throttles itself while client writes need the disk.

use std::{
    io,
    sync::{Arc, PoisonError},
    time::{Duration, Instant},
};

use super::{
    Core,
    compaction::{Step, Threshold, Waste},
    reclaim::DiskPressure,
};
use crate::sync::{
    Condvar, Mutex,
    thread::{self, JoinHandle},
};

/// The bytes of a segment that one step scans. A client write waits for at most one step's frames.
const STEP_BYTES: u64 = 32 << 10;

/// The polling interval when there is nothing to compact.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// The polling interval when there are no writes either. Wakeups are most of an idle store's CPU cost.
const LOOK_EVERY_IF_QUIET: Duration = Duration::from_millis(250);
/// How long to wait for queued copies to be written.
const WAIT: Duration = Duration::from_micros(500);
/// How long to wait after a failure.
const RETRY: Duration = Duration::from_secs(1);

/// After this long without a write, compaction uses a lower threshold.
const QUIET_AFTER: Duration = Duration::from_secs(2);

/// A handle to the background thread, which stops when the handle is dropped.
pub(crate) struct Maintenance {
    bell: Arc<Bell>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Bell {
    stop: Mutex<bool>,
    rung: Condvar,
}

impl Maintenance {
    pub(crate) fn start(core: Arc<Core>) -> io::Result<Self> {
        let bell = Arc::new(Bell::default());
        let heard = bell.clone();
        let thread = thread::Builder::new().name("store-compact".into());
        let thread = thread.spawn(move || run(&core, &heard))?;
        Ok(Self { bell, thread: Some(thread) })
    }
}

impl Drop for Maintenance {
    fn drop(&mut self) {
        *self.bell.stop.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.bell.rung.notify_all();
        if let Some(thread) = self.thread.take() {
            // A panic in the thread has already been reported, and `drop` must not panic again.
            let _ = thread.join();
        }
    }
}

impl Bell {
    /// Sleeps for `span`, or until the thread is told to stop. Returns `false` if it should stop.
    fn wait(&self, span: Duration) -> bool {
        let stop = self.stop.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = self.rung.wait_timeout_while(stop, span, |stop| !*stop);
        !*waited.unwrap_or_else(PoisonError::into_inner).0
    }
}

impl Core {
    /// Returns the bytes written since the store was opened, excluding compaction copies.
    fn written_bytes(&self) -> u64 {
        self.shards.account().logged_bytes.saturating_sub(self.shards.moves.written_bytes())
    }

    /// Returns the pause after a compaction step, as a multiple of the step's duration.
    fn patience(&self, quiet: bool) -> u32 {
        let percent = Waste::of(self).percent();
        match self.options.compact_at_percent {
            _ if self.reclaim().pressure != DiskPressure::None => 0,
            _ if quiet => 1,
            limit if percent < limit + limit / 6 => 7,
            // Do not pause: if writes outpaced compaction, the disk would fill up.
            _ => 0,
        }
    }
}

fn run(core: &Core, bell: &Bell) {
    let mut written = 0;
    let mut quiet_since = now();
    let mut pause = Duration::ZERO;
    while bell.wait(pause) {
        let began = now();
        if core.written_bytes() != written {
            written = core.written_bytes();
            quiet_since = began;
        }
        let quiet = began.duration_since(quiet_since) >= QUIET_AFTER;
        let is_scanning = core.tend_names(quiet);
        let tended = now();
        let threshold = Threshold::in_background(&core.options, quiet);
        pause = match core.compact(STEP_BYTES, threshold) {
            Ok(Step::Idle) if is_scanning => {
                LOOK_EVERY.min(tended.duration_since(began) * core.patience(quiet).max(1))
            }
            Ok(Step::Idle) if quiet => LOOK_EVERY_IF_QUIET,
            Ok(Step::Idle) => LOOK_EVERY,
            Ok(Step::Waiting) => WAIT,
            // Pause to leave disk and CPU time for requests.
            Ok(Step::Moved { .. }) => now().duration_since(tended) * core.patience(quiet),
            Ok(Step::Released { .. } | Step::Kept { .. }) => Duration::ZERO,
            Err(_) => RETRY,
        };
    }
}

#[expect(clippy::disallowed_methods, reason = "this thread is its own driver")]
fn now() -> Instant {
    Instant::now()
}
