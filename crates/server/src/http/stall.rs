//! Detects a stalled upload or response.

use std::time::Duration;

use tokio::time::Instant;

/// A transfer is stalled if it moves fewer than [`MIN_BYTES`] in this time.
const PERIOD: Duration = Duration::from_secs(1);
const MIN_BYTES: usize = 64 << 10;

/// The progress of a transfer in the current period.
pub(super) struct Progress {
    pub(super) period_end: Instant,
    pub(super) bytes: usize,
}

impl Progress {
    pub(super) fn start() -> Self {
        Self { period_end: Instant::now() + PERIOD, bytes: 0 }
    }

    /// Starts the next period, and returns whether the transfer was stalled in the last one.
    pub(super) fn end_period(&mut self) -> bool {
        std::mem::replace(self, Self::start()).bytes < MIN_BYTES
    }
}
