//! Hedged reads: contacting one more replica when a response is late.

use std::time::{Duration, Instant};

use quorate_membership::Membership;
use quorate_planted::buggify;
use quorate_record::NodeId;

use crate::Limits;

/// Each read adds this to the budget, so hedges stay below a tenth of the reads.
const EARNED_PER_READ: f64 = 0.1;
/// With a shorter delay, nearly every read would hedge.
const MIN_DELAY: Duration = Duration::from_millis(1);
/// The delay until a response time has been measured.
const FIRST_DELAY: Duration = Duration::from_millis(20);

/// A read without budget waits this much longer, and then hedges if its replica [hangs](is_hanging).
pub(super) const DELAY_WITHOUT_BUDGET: Duration = Duration::from_millis(40);

/// Whether a peer has recently responded to nothing, although it has a request from the time `asked`. The budget protects replicas
/// that are slow from overload, and those still respond to something.
pub(crate) fn is_hanging(
    peers: &Membership<NodeId>,
    peer: NodeId,
    asked: Instant,
    now: Instant,
) -> bool {
    let responded =
        peers.evidence(peer, now).map(|it| it.last_answered.map_or(asked, |at| at.max(asked)));
    responded.is_some_and(|at| now >= at + DELAY_WITHOUT_BUDGET * 3 / 4)
}

/// Decides when reads hedge, and limits how often (Dean and Barroso, "The Tail at Scale", 2013).
///
/// The delay is the mean of recent response times plus four times their mean deviation, like TCP's retransmission timer (RFC 6298
/// §2). About one response in a hundred is later.
#[derive(Clone, Debug)]
pub(crate) struct HedgePolicy {
    mean: Option<Duration>,
    deviation: Duration,
    budget: f64,
    max_budget: f64,
}

impl Default for HedgePolicy {
    fn default() -> Self {
        Self::new(Limits::default().hedge_burst)
    }
}

impl HedgePolicy {
    /// A policy that allows `burst` hedges in a row.
    pub(super) fn new(burst: usize) -> Self {
        let max_budget = burst as f64;
        Self { mean: None, deviation: Duration::ZERO, budget: max_budget, max_budget }
    }

    /// Records the response time of a replica.
    pub(crate) fn answered(&mut self, took: Duration) {
        let Some(mean) = self.mean else {
            self.mean = Some(took);
            self.deviation = took / 2;
            return;
        };
        // The response of a replica that had hung must not keep the next reads from hedging.
        let took = took.min(2 * mean + DELAY_WITHOUT_BUDGET / 4);
        self.deviation = (self.deviation * 3 + mean.abs_diff(took)) / 4;
        self.mean = Some((mean * 7 + took) / 8);
    }

    /// Adds the share of one read to the budget.
    pub(crate) fn earn(&mut self) {
        self.budget = (self.budget + EARNED_PER_READ).min(self.max_budget);
    }

    /// How long a read with this much time left waits for a response before it hedges.
    pub(crate) fn hedge_after(&self, time_left: Duration) -> Duration {
        if buggify!(HedgeAtOnce) { Duration::ZERO } else { self.delay(time_left) }
    }

    fn delay(&self, timeout: Duration) -> Duration {
        let delay = self.mean.map_or(FIRST_DELAY, |mean| mean + self.deviation * 4);
        delay.clamp(MIN_DELAY, timeout.max(MIN_DELAY))
    }

    /// Whether a read may hedge now.
    pub(crate) fn may_spend(&self) -> bool {
        self.budget >= 1.0
    }

    /// Takes one hedge from the budget. Returns `false` if none is left.
    pub(crate) fn spend(&mut self) -> bool {
        let affordable = self.may_spend();
        if affordable {
            self.budget -= 1.0;
        }
        affordable
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(800);

    #[test]
    fn hedges_stay_below_a_tenth_of_the_reads() {
        let mut policy = HedgePolicy::default();
        let mut hedges = 0;
        for _ in 0..10_000 {
            policy.earn();
            hedges += u32::from(policy.spend());
        }
        assert!((1_118..=1_128).contains(&hedges), "{hedges}");
    }

    #[test]
    fn the_delay_follows_recent_answers() {
        let mut policy = HedgePolicy::default();
        for _ in 0..100 {
            policy.answered(Duration::from_millis(10));
        }
        assert!(policy.delay(TIMEOUT) < Duration::from_millis(12));
        for _ in 0..100 {
            policy.answered(Duration::from_millis(50));
        }
        assert!(policy.delay(TIMEOUT) > Duration::from_millis(45));
        assert_eq!(policy.delay(Duration::from_millis(5)), Duration::from_millis(5));
    }
}
