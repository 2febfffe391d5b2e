//! Distinguishes a lasting loss of readiness from a brief one.
//!
//! Clients stay with a node while their connection is open, so a node that cannot serve them closes it. After a brief loss, that
//! would only move all clients to the other nodes for good.

use std::time::Duration;

use tokio::time::Instant;

/// How long a node keeps its client connections while it is not ready.
const GRACE: Duration = Duration::from_secs(10);

/// The minimum time between two checks of readiness, which lock the node.
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// After this time without a check, the node has probably been ready in between.
const FORGET_AFTER: Duration = Duration::from_secs(60);

/// Tracks for how long every check has found the node not ready.
#[derive(Debug, Default)]
pub struct Outage {
    since: Option<Instant>,
    checked_at: Option<Instant>,
}

impl Outage {
    /// Whether clients should move to another node. Calls `is_ready` unless it has done so recently.
    pub fn is_lasting(&mut self, now: Instant, is_ready: impl FnOnce() -> bool) -> bool {
        if self.checked_at.is_none_or(|at| now >= at + CHECK_EVERY) {
            if self.checked_at.replace(now).is_some_and(|at| now > at + FORGET_AFTER) {
                self.since = None;
            }
            self.since = (!is_ready()).then(|| self.since.unwrap_or(now));
        }
        self.since.is_some_and(|since| now >= since + GRACE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn brief_outages_do_not_add_up_to_a_lasting_one() {
        let mut outage = Outage::default();
        let start = Instant::now();
        let is_lasting = |second: &u64| {
            outage.is_lasting(start + Duration::from_secs(*second), || [9, 18, 31].contains(second))
        };
        assert_eq!((0..40).filter(is_lasting).collect::<Vec<_>>(), [29, 30]);
        assert!(!outage.is_lasting(start + 2 * FORGET_AFTER, || false));
    }
}
