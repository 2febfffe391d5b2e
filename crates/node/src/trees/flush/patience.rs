//! Decides when a node replaces the open flush of a root, or retries its own.

use std::time::{Duration, Instant};

const MAX_WAIT: Duration = Duration::from_mins(2);
/// Writes wait for the flush of a full root. It is replaced after this part of their timeout, so that they still succeed.
const FULL_ROOT_DIVISOR: u32 = 4;

/// The flush of a root above the largest value gets one timeout for each this many bytes.
const ROOT_BYTES_PER_TIMEOUT: usize = 2 << 20;

/// The timeout from which the patience with a flush derives. Each replacement of a flush stores the whole root again.
pub(super) fn timeout_for_root(bytes: usize, timeout: Duration) -> Duration {
    if bytes <= quorate_record::MAX_VALUE_BYTES {
        return timeout;
    }
    timeout.saturating_mul(u32::try_from(bytes / ROOT_BYTES_PER_TIMEOUT).unwrap_or(u32::MAX))
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Patience {
    /// When this node has learned of the open flush, or its own has started or failed.
    since: Instant,
    /// The longest time after which a flush was replaced. The next one gets twice that, so that a slow one eventually has enough.
    too_short: Duration,
    /// The number of this node's flushes that have failed.
    failures: u32,
}

impl Patience {
    /// For a root whose previous flush was published.
    pub(super) const fn new(now: Instant) -> Self {
        Self { since: now, too_short: Duration::ZERO, failures: 0 }
    }

    pub(super) const fn note_started(&mut self, now: Instant) {
        self.since = now;
    }

    pub(super) const fn note_failed(&mut self, now: Instant) {
        self.since = now;
        self.failures = self.failures.saturating_add(1);
    }

    /// Notes that another node has opened a flush in place of the one that this node has waited for or run.
    pub(super) fn note_replaced(&mut self, now: Instant) {
        self.too_short = self.too_short.max(now - self.since);
        self.since = now;
    }

    /// When to start a flush. Failures delay it only while no write waits, or an outage would outlast its cause.
    pub(super) fn until(&self, is_awaited: bool, timeout: Duration) -> Instant {
        let least = if is_awaited {
            timeout / FULL_ROOT_DIVISOR
        } else {
            timeout.saturating_mul(2_u32.saturating_pow(self.failures))
        };
        self.since + least.max(2 * self.too_short).min(MAX_WAIT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::origin;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn only_a_root_above_the_largest_value_gets_more_time() {
        let seconds = [1, 8, 32].map(|mib| timeout_for_root(mib << 20, SECOND).as_secs());
        assert_eq!(seconds, [1, 1, 16]);
    }

    /// The waits for a root with room and for a full one, with a timeout of 4 s.
    fn waits_s(patience: Patience) -> [u64; 2] {
        [false, true]
            .map(|is_awaited| (patience.until(is_awaited, 4 * SECOND) - patience.since).as_secs())
    }

    #[test]
    fn failures_delay_a_flush_unless_writes_wait_for_it() {
        let now = origin();
        let mut patience = Patience::new(now);
        assert_eq!(waits_s(patience), [4, 1]);
        patience.note_failed(now);
        assert_eq!(waits_s(patience), [8, 1]);
        (0..100).for_each(|_| patience.note_failed(now));
        assert_eq!(waits_s(patience), [120, 1]);
    }

    #[test]
    fn a_flush_gets_twice_the_time_of_the_one_that_it_has_replaced() {
        let now = origin();
        let mut patience = Patience::new(now);
        patience.note_replaced(now + SECOND);
        assert_eq!(waits_s(patience), [4, 2]);
        patience.note_replaced(now + 4 * SECOND);
        assert_eq!(waits_s(patience), [6, 6]);
    }
}
