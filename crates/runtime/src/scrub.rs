//! Periodically reads all records, to find damage before a client does.

use std::{
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use quorate_storage::{ReadError, RealFs, ScrubNote, ScrubPosition, Scrubbed};

use crate::{clock::now, driver::Driver, housekeeping::report_damage};

/// The number of bytes read in one step.
const STEP_BYTES: u64 = 256 << 10;
/// The minimum scrub rate, so that a pass over a small store does not take days.
const LEAST_BYTES_PER_S: u64 = 1 << 20;
/// How long to wait when there is nothing to do, or while clients have priority.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How long to wait when the files cannot be read.
const RETRY_AFTER: Duration = Duration::from_secs(60);
/// How often the position is persisted.
const NOTE_EVERY: Duration = Duration::from_secs(60);

/// The progress of scrubbing. The counters start at zero when the node starts.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ScrubStatus {
    /// How often a pass starts; `None` if scrubbing is off.
    pub interval: Option<Duration>,
    /// When the current or last pass started, in milliseconds since the Unix epoch.
    pub began_ms: u64,
    /// How much of the current pass is done, from 0 to 1; `None` between passes.
    pub progress: Option<f64>,
    /// Completed passes.
    pub passes: u64,
    /// Records read.
    pub records: u64,
    /// Bytes read.
    pub bytes: u64,
    /// Damaged records found.
    pub damaged: u64,
}

/// The schedule and the position of scrubbing.
pub(crate) struct Scrub {
    interval: Option<Duration>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// When the current or last pass started.
    began_ms: u64,
    /// The position of the current pass; `None` between passes.
    position: Option<ScrubPosition>,
    passes: u64,
    records: u64,
    bytes: u64,
    damaged: u64,
}

impl State {
    fn note(&self) -> ScrubNote {
        ScrubNote { began_ms: self.began_ms, at: self.position.map(|position| position.token()) }
    }
}

impl Scrub {
    /// Resumes from the persisted position. Without an interval, scrubbing is off.
    pub(crate) fn new(interval: Option<Duration>, data_dir: &Path) -> Self {
        let note = ScrubNote::read(&RealFs, data_dir).unwrap_or_default();
        let position = note.at.map(ScrubPosition::at);
        let state = State { began_ms: note.began_ms, position, ..State::default() };
        let state = Mutex::new(state);
        Self { interval, state }
    }

    pub(crate) fn status(&self) -> ScrubStatus {
        let State { began_ms, position, passes, records, bytes, damaged } = *self.lock();
        let progress = position.map(|position| share(position.token()));
        ScrubStatus { interval: self.interval, began_ms, progress, passes, records, bytes, damaged }
    }

    /// Starts a pass if one is due. Returns whether a pass is in progress.
    fn begin_if_due(&self, interval: Duration) -> bool {
        let mut state = self.lock();
        if is_due(&state.note(), interval, now().wall_ms) {
            state.began_ms = now().wall_ms;
            state.position = Some(ScrubPosition::at(0));
        }
        state.position.is_some()
    }

    async fn step(&self, driver: &Arc<Driver>) -> Result<Scrubbed, ReadError> {
        let from = self.lock().position;
        let scrubbed = driver.blocking(move |it| it.store().scrub(from, STEP_BYTES)).await?;
        let mut state = self.lock();
        state.position = scrubbed.next;
        state.passes += u64::from(scrubbed.next.is_none());
        state.records += scrubbed.records;
        state.bytes += scrubbed.bytes;
        state.damaged += scrubbed.damaged;
        Ok(scrubbed)
    }

    async fn write_note(&self, driver: &Arc<Driver>) {
        let note = self.lock().note();
        if let Err(error) = driver.blocking(move |it| note.write(&RealFs, it.path())).await {
            tracing::warn!(%error, "cannot persist the position of scrubbing");
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Scrubs until the task is aborted.
pub(crate) async fn run(driver: Arc<Driver>) {
    let scrub = &driver.scrub;
    let Some(interval) = scrub.interval else { return };
    let mut noted = now().instant;
    loop {
        let is_pressed = driver.inspect(|node| node.is_pressed(now().instant));
        if is_pressed || !scrub.begin_if_due(interval) {
            tokio::time::sleep(LOOK_EVERY).await;
            continue;
        }
        let wait = match scrub.step(&driver).await {
            Ok(scrubbed) => {
                if scrubbed.damaged > 0 {
                    report_damage(&driver, None);
                }
                pause(scrubbed.bytes, driver.data_dir.store().stats().live_bytes, interval)
            }
            Err(error) => {
                tracing::warn!(%error, "cannot scrub the records");
                RETRY_AFTER
            }
        };
        let has_ended = scrub.lock().position.is_none();
        if has_ended || now().instant.duration_since(noted) >= NOTE_EVERY {
            noted = now().instant;
            scrub.write_note(&driver).await;
        }
        tokio::time::sleep(wait).await;
    }
}

/// Whether a new pass should start. A start time in the future comes from a wrong clock, and does not delay it.
fn is_due(note: &ScrubNote, interval: Duration, wall_ms: u64) -> bool {
    let passed = wall_ms.checked_sub(note.began_ms).map(Duration::from_millis);
    note.at.is_none() && passed.is_none_or(|passed| passed >= interval)
}

/// How long to sleep after reading `bytes`, so that a pass takes at most half of the interval.
fn pause(bytes: u64, live_bytes: u64, interval: Duration) -> Duration {
    let in_half = 2 * u128::from(live_bytes) * 1_000 / interval.as_millis().max(1);
    let bytes_per_s = in_half.max(u128::from(LEAST_BYTES_PER_S));
    let nanos = u128::from(bytes) * 1_000_000_000 / bytes_per_s;
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX)).min(LOOK_EVERY)
}

/// The fraction of the token space that lies before this token.
fn share(token: u64) -> f64 {
    #[expect(clippy::cast_precision_loss, reason = "it is shown with three digits")]
    let share = (token >> 11) as f64 / (1_u64 << 53) as f64;
    (share * 1_000.0).round() / 1_000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEEK: Duration = Duration::from_hours(7 * 24);

    #[test]
    fn a_pass_is_due_when_there_was_none_for_so_long() {
        let ended = |began_ms| ScrubNote { began_ms, at: None };
        assert!(is_due(&ScrubNote::default(), WEEK, 1_700_000_000_000));
        assert!(!is_due(&ended(1_000), WEEK, 1_000 + 604_799_999));
        assert!(is_due(&ended(1_000), WEEK, 1_000 + 604_800_000));
        assert!(is_due(&ended(1_000), WEEK, 999), "the clock was wrong then, or is now");
        let under_way = ScrubNote { began_ms: 0, at: Some(7) };
        assert!(!is_due(&under_way, WEEK, 1_700_000_000_000));
    }

    #[test]
    fn a_pass_takes_half_of_the_interval_at_the_most() {
        let step = |live_bytes, interval| pause(256 << 10, live_bytes, interval);
        assert_eq!(step(0, WEEK), Duration::from_millis(250));
        assert_eq!(step(1 << 30, WEEK), Duration::from_millis(250), "a mebibyte a second");
        let steps = 1_u32 << 12; // steps per GiB
        let hour = Duration::from_hours(1);
        assert!(step(1 << 34, hour) * steps * 16 <= hour / 2 + LOOK_EVERY);
        assert!(step(1 << 34, hour) * steps * 16 >= hour / 3);
        assert_eq!(pause(u64::MAX, 0, WEEK), LOOK_EVERY, "one huge record is no reason to rest");
    }
}
