//! Throttles background work to protect the latency of clients.
//!
//! The pause is at most 30 ms, because a stale replica is a risk too. Rebuilds may use half of the time even under load.

use std::time::{Duration, Instant};

/// The mean of fewer requests is too noisy.
const MIN_SAMPLES: u32 = 16;
/// An increase in latency that is always tolerated. Without it there would be no margin, since a read from memory may take no
/// measurable time.
const TOLERANCE: Duration = Duration::from_micros(100);
/// A shorter pause is not worth a timer.
const MIN_PAUSE: Duration = Duration::from_millis(1);
/// The longest pause. Background work must make progress even if it slows clients down.
const MAX_PAUSE: Duration = Duration::from_millis(30);
/// Older measurements are ignored.
const REMEMBERED_FOR: Duration = Duration::from_secs(10);

const _: () = assert!(MIN_PAUSE.as_micros() < MAX_PAUSE.as_micros());

/// Derives the pause of background work from its effect on the latency of clients.
///
/// Hint deliveries and exchanges pause after each batch. While latency stays near its best value, the pause shrinks to zero. When
/// latency rises, the pause doubles. LEDBAT (RFC 6817) keeps background transfers unnoticed in the same way.
#[derive(Clone, Copy, Debug)]
pub(super) struct Background {
    pause: Duration,
    /// The best mean latency. It slowly follows a lasting increase.
    best: Option<Duration>,
    total: Duration,
    count: u32,
    known_until: Option<Instant>,
}

impl Background {
    pub(super) fn new() -> Self {
        let best = None;
        let known_until = None;
        Self { pause: MAX_PAUSE, best, total: Duration::ZERO, count: 0, known_until }
    }

    /// Adds the total latency of `count` successful requests, and adjusts the pause once there are enough samples. Call it about
    /// ten times a second.
    pub(super) fn learn(&mut self, total: Duration, count: u32, now: Instant) {
        self.total += total;
        self.count += count;
        if self.count < MIN_SAMPLES {
            return;
        }
        let mean = self.total / self.count;
        let best = self.best.map_or(mean, |best| mean.min(best + best / 1_024)).max(TOLERANCE);
        let pause = if mean <= best + best / 2 + TOLERANCE {
            self.pause - self.pause / 8
        } else {
            (self.pause * 2).clamp(2 * MIN_PAUSE, MAX_PAUSE)
        };
        self.pause = if pause < MIN_PAUSE { Duration::ZERO } else { pause };
        self.best = Some(best);
        self.total = Duration::ZERO;
        self.count = 0;
        self.known_until = Some(now + REMEMBERED_FOR);
    }

    /// How long to pause after a batch while clients are active.
    pub(super) fn pause(&self, now: Instant) -> Duration {
        let is_known = self.known_until.is_some_and(|until| now < until);
        if is_known { self.pause } else { MAX_PAUSE }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{MS, origin};

    /// Reports requests that take so long, and returns the pause after that.
    fn serve(background: &mut Background, times: u32, took: Duration) -> Duration {
        for _ in 0..times {
            background.learn(took * MIN_SAMPLES, MIN_SAMPLES, origin());
        }
        background.pause(origin())
    }

    #[test]
    fn pauses_are_such_that_clients_do_not_notice() {
        let mut background = Background::new();
        assert_eq!(background.pause(origin()), MAX_PAUSE);
        assert_eq!(serve(&mut background, 50, MS * 3), Duration::ZERO);
        assert_eq!(serve(&mut background, 10, MS * 9), MAX_PAUSE);
        assert_eq!(serve(&mut background, 50, MS * 4), Duration::ZERO, "up to a half more");
        assert_eq!(serve(&mut background, 10, MS * 6), MAX_PAUSE);
    }

    #[test]
    fn the_best_latency_follows_when_it_grows() {
        let mut background = Background::new();
        assert_eq!(serve(&mut background, 50, Duration::ZERO), Duration::ZERO);
        assert_eq!(serve(&mut background, 50, MS), MAX_PAUSE);
        assert_eq!(serve(&mut background, 5_000, MS), Duration::ZERO);
    }

    #[test]
    fn a_few_requests_say_nothing_and_neither_do_old_ones() {
        let mut background = Background::new();
        background.learn(Duration::ZERO, 1, origin());
        assert_eq!(background.best, None);
        assert_eq!(serve(&mut background, 50, MS), Duration::ZERO);
        assert_eq!(background.pause(origin() + REMEMBERED_FOR), MAX_PAUSE);
    }
}
