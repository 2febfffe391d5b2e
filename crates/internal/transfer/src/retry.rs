//! The timing of a loop that retries or polls until a time limit.

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// A time limit, and the pause between attempts. The caller owns the loop, so the limit never cancels an attempt.
#[derive(Debug)]
pub struct Retry {
    started: Instant,
    limit: Duration,
    interval: Duration,
}

impl Retry {
    /// Starts the time `limit` now. Each pause lasts for `interval`.
    #[must_use]
    pub fn start(limit: Duration, interval: Duration) -> Self {
        Self { started: Instant::now(), limit, interval }
    }

    /// The time until the limit, or zero after it.
    #[must_use]
    pub fn time_left(&self) -> Duration {
        self.limit.saturating_sub(self.started.elapsed())
    }

    /// Whether the limit has been reached.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.time_left().is_zero()
    }

    /// Whether `count` pauses would end before the limit.
    #[must_use]
    pub fn has_time_for_pauses(&self, count: u32) -> bool {
        self.time_left() > self.interval * count
    }

    /// Waits for one interval, even past the limit.
    pub async fn pause(&self) {
        sleep(self.interval).await;
    }

    /// Like [`pause`](Self::pause), but blocks the thread. It needs no runtime.
    pub fn pause_blocking(&self) {
        std::thread::sleep(self.interval);
    }

    /// Returns `false` if the limit has been reached. Otherwise, it pauses and returns `true`.
    #[must_use]
    pub async fn wait(&self) -> bool {
        if self.is_over() {
            return false;
        }
        self.pause().await;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn the_last_attempt_is_the_first_at_or_after_the_limit() {
        for (limit_s, expected_s) in [(0, &[0][..]), (4, &[0, 2, 4]), (5, &[0, 2, 4, 6])] {
            let retry = Retry::start(limit_s * SECOND, 2 * SECOND);
            let mut attempts_s = vec![0];
            while retry.wait().await {
                attempts_s.push(retry.started.elapsed().as_secs());
            }
            assert_eq!(attempts_s, expected_s);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn there_is_no_time_for_a_pause_that_ends_at_the_limit() {
        let retry = Retry::start(2 * SECOND, SECOND);
        assert!(retry.has_time_for_pauses(1) && !retry.has_time_for_pauses(2));
        retry.pause().await;
        assert!(!retry.has_time_for_pauses(1) && !retry.is_over());
    }

    #[test]
    fn the_longest_limit_does_not_overflow() {
        assert!(!Retry::start(Duration::MAX, SECOND).is_over());
    }
}
