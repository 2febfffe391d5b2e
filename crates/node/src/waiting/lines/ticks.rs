//! Rounds the times of waiters up to common ticks.
//!
//! Waking a thread costs more than a timeout or a read. Those of one tick share that, and their messages share packets.

use std::time::{Duration, Instant};

/// A time is late by at most this part of its delay.
const DELAY_PER_TICK: u32 = 32;
/// Redis, too, lets a timeout be up to 100 ms late.
const MAX_TICK: Duration = Duration::from_millis(64);

#[derive(Debug, Default)]
pub(super) struct Ticks {
    origin: Option<Instant>,
}

impl Ticks {
    /// The first tick after a delay. `None` if that overflows.
    pub(super) fn after(&mut self, now: Instant, delay: Duration) -> Option<Instant> {
        let origin = *self.origin.get_or_insert(now);
        let at = now.checked_add(delay)?;
        // With powers of two, the ticks of long delays are also those of short ones.
        let Some(log) = (delay / DELAY_PER_TICK).min(MAX_TICK).as_millis().checked_ilog2() else {
            return Some(at);
        };
        let elapsed_ns = at.saturating_duration_since(origin).as_nanos();
        let late_ns = elapsed_ns.next_multiple_of(1_000_000 << log) - elapsed_ns;
        at.checked_add(Duration::from_nanos(late_ns.try_into().ok()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{MS, origin};

    #[test]
    fn close_times_share_a_tick_that_is_never_early_and_only_slightly_late() {
        let mut ticks = Ticks::default();
        let start = origin();
        for (now_ms, delay_ms, expected_ms) in [
            (0, 2_000, 2_016),
            (15, 2_000, 2_016),
            (17, 2_000, 2_048),
            (3, 10, 13),
            (1, 64_000, 64_064),
        ] {
            assert_eq!(
                ticks.after(start + MS * now_ms, MS * delay_ms),
                Some(start + MS * expected_ms)
            );
        }
        assert_eq!(ticks.after(start, Duration::MAX), None);
    }
}
