//! Notices that the process has not run for long, such as after `SIGSTOP` or in a suspended machine.
//!
//! Requests have then waited in its sockets, and their age is unknown. Their clients have retried them on other nodes, and the
//! markers of those retries may have expired, so they would take effect a second time.

use std::time::{Duration, Instant};

use crate::Now;

/// The time in which a node reads the requests that have waited for it.
const BACKLOG_TIME: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(crate) struct Pauses {
    last_tick: Option<Now>,
    /// When the latest long pause has ended.
    resumed: Option<Instant>,
}

impl Pauses {
    /// Notes that the process runs. It is called once a second.
    pub(super) fn tick(&mut self, now: Now, marker_ttl: Duration) {
        if self.has_just_resumed(now, marker_ttl) {
            self.resumed = Some(now.instant);
        }
        self.last_tick = Some(now);
    }

    /// Whether a request that arrives now may be older than the marker of its retry.
    pub(crate) fn may_be_outdated(&self, now: Now, marker_ttl: Duration) -> bool {
        self.has_just_resumed(now, marker_ttl)
            || self.resumed.is_some_and(|at| now.instant < at + BACKLOG_TIME)
    }

    /// Clients retry for at most half of the TTL, so a quarter leaves a margin.
    fn has_just_resumed(&self, now: Now, marker_ttl: Duration) -> bool {
        self.last_tick.is_some_and(|last| {
            // The monotonic clock stops while a machine is suspended.
            let by_wall_clock = Duration::from_millis(now.wall_ms.saturating_sub(last.wall_ms));
            now.instant.saturating_duration_since(last.instant).max(by_wall_clock) > marker_ttl / 4
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::origin;

    const TTL: Duration = Duration::from_mins(10);

    #[test]
    fn requests_are_doubted_only_just_after_a_long_pause_by_either_clock() {
        let origin = origin();
        let at = |monotonic_s: u64, wall_s: u64| Now {
            instant: origin + Duration::from_secs(monotonic_s),
            wall_ms: wall_s * 1_000,
        };
        for (monotonic_s, wall_s, is_long) in [(150, 150, false), (151, 1, true), (1, 151, true)] {
            let mut pauses = Pauses::default();
            pauses.tick(at(0, 0), TTL);
            let after = |s: u64| at(monotonic_s + s, wall_s + s);
            assert_eq!(pauses.may_be_outdated(after(0), TTL), is_long, "before the timer fires");
            pauses.tick(after(0), TTL);
            assert_eq!(pauses.may_be_outdated(after(4), TTL), is_long);
            assert!(!pauses.may_be_outdated(after(5), TTL));
        }
    }
}
