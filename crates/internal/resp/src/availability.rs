//! Remembers when the node last could not serve. A command that fails because of that gets a closed connection instead of its error.

use std::{
    ops::Range,
    time::{Duration, Instant},
};

/// The listener checks several times a second. A gap this long shows that the node has hung.
const MAX_CHECK_GAP: Duration = Duration::from_secs(2);

/// More than the usual time between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(300);
/// The time in which a node reads the commands that have waited in its sockets during a hang.
const BACKLOG_TIME: Duration = Duration::from_millis(500);

/// The results of the listener's checks of readiness.
#[derive(Debug, Default)]
pub(super) struct Availability {
    checked_at: Option<Instant>,
    /// `None` until the node has been ready, because it has no clients before.
    last_outage: Option<Instant>,
    /// The latest time in which a check was overdue.
    last_gap: Option<Range<Instant>>,
}

impl Availability {
    pub(super) fn note_check(&mut self, is_ready: bool, now: Instant) {
        if self.checked_at.is_none() && !is_ready {
            return;
        }
        if !is_ready || self.has_hung(now) {
            self.last_outage = Some(now);
        }
        self.last_gap = self.gap_until(now).or(self.last_gap.take());
        self.checked_at = Some(now);
    }

    /// The start of a hang that has just ended. A command that is read now may have been sent that early.
    pub(super) fn hung_since(&self, now: Instant) -> Option<Instant> {
        let recent = || self.last_gap.clone().filter(|it| now < it.end + BACKLOG_TIME);
        self.gap_until(now).or_else(recent).map(|it| it.start)
    }

    fn gap_until(&self, now: Instant) -> Option<Range<Instant>> {
        self.checked_at.map(|at| at + CHECK_INTERVAL..now).filter(|it| !it.is_empty())
    }

    /// Whether the node has been unready, or has hung, within the last `duration`.
    pub(super) fn had_outage(&self, duration: Duration, now: Instant) -> bool {
        self.has_hung(now) || self.last_outage.is_some_and(|at| now < at + duration)
    }

    fn has_hung(&self, now: Instant) -> bool {
        self.checked_at.is_some_and(|at| now >= at + MAX_CHECK_GAP)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_failed_check_and_a_hang_are_outages_but_the_start_is_not() {
        let mut availability = Availability::default();
        let start = quorate_runtime::now().instant;
        let had_outage = |second: &u32| {
            let now = start + SECOND * *second;
            // A connection may run before the listener's next check.
            let before = availability.had_outage(2 * SECOND, now);
            availability.note_check(![0, 3].contains(second), now);
            assert_eq!(before, [4, 10, 11].contains(second), "{second}");
            availability.had_outage(2 * SECOND, now)
        };
        let outages: Vec<_> = (0..7).chain(10..14).filter(had_outage).collect();
        assert_eq!(outages, [3, 4, 10, 11]);
    }

    #[test]
    fn a_hang_is_known_before_the_next_check_and_briefly_after_it() {
        let mut availability = Availability::default();
        let start = quorate_runtime::now().instant;
        let at = |ms| start + Duration::from_millis(ms);
        availability.note_check(true, start);
        assert_eq!([250, 5_000].map(|ms| availability.hung_since(at(ms))), [None, Some(at(300))]);
        [5_000, 5_250].into_iter().for_each(|ms| availability.note_check(true, at(ms)));
        assert_eq!([5_400, 5_500].map(|ms| availability.hung_since(at(ms))), [Some(at(300)), None]);
    }
}
