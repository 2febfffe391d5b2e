//! Hedged reads: contacting one more replica when a response is late.

use std::time::{Duration, Instant};

use quorate_membership::{Membership, Reason};
use quorate_planted::buggify;
use quorate_record::NodeId;

use crate::{
    Limits,
    timing::{DELAY_WITHOUT_BUDGET, HEDGE_DELAY, MAX_BUSY_TIME},
};

/// Each read adds this to the budget, so hedges stay below a tenth of the reads.
const EARNED_PER_READ: f64 = 0.1;
/// With a shorter delay, nearly every read would hedge.
const MIN_DELAY: Duration = Duration::from_millis(1);

/// How soon a peer is expected to respond. Less is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Responsiveness {
    Prompt { rtt: Option<Duration> },
    Slow { rtt: Duration },
    Overdue { since_response: Duration },
}

/// `None` unless the peer is prompt, or may only be [overloaded](MAX_BUSY_TIME).
pub(crate) fn responsiveness(
    peers: &Membership<NodeId>,
    peer: NodeId,
    now: Instant,
) -> Option<Responsiveness> {
    if let Some(rtt) = peers.prompt_rtt(peer) {
        return Some(Responsiveness::Prompt { rtt });
    }
    let evidence = peers.evidence(peer, now)?;
    let rtt = peers.rtt(peer).unwrap_or_default();
    let since_response = now.saturating_duration_since(evidence.last_answered?);
    match evidence.reason {
        _ if since_response.max(rtt) >= MAX_BUSY_TIME => None,
        Reason::Slow => Some(Responsiveness::Slow { rtt }),
        Reason::Overdue => Some(Responsiveness::Overdue { since_response }),
        _ => None,
    }
}

/// Whether a peer has recently responded to nothing, although it has a request from the time `asked`. The budget protects replicas
/// that are slow from overload, and those still respond to something.
pub(crate) fn is_hanging(
    peers: &Membership<NodeId>,
    peer: NodeId,
    asked: Instant,
    now: Instant,
) -> bool {
    unresponsive_for(peers, peer, asked, now) >= DELAY_WITHOUT_BUDGET * 3 / 4
}

/// How long a peer has responded to nothing, counted from a request at the time `asked`.
pub(crate) fn unresponsive_for(
    peers: &Membership<NodeId>,
    peer: NodeId,
    asked: Instant,
    now: Instant,
) -> Duration {
    let responded =
        peers.evidence(peer, now).map(|it| it.last_answered.map_or(asked, |at| at.max(asked)));
    responded.map_or(Duration::ZERO, |at| now.saturating_duration_since(at))
}

/// Decides when reads hedge, and limits how often (Dean and Barroso, "The Tail at Scale", 2013).
///
/// The delay is the mean of recent response times plus four times their mean deviation, like TCP's retransmission timer (RFC 6298
/// §2). About one response in a hundred is later.
#[derive(Clone, Debug)]
pub(crate) struct HedgePolicy {
    mean: Option<Duration>,
    deviation: Duration,
    /// When the last response that was far later than the mean arrived.
    outlier_at: Option<Instant>,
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
    pub(crate) fn new(burst: usize) -> Self {
        let max_budget = burst as f64;
        Self {
            mean: None,
            deviation: Duration::ZERO,
            outlier_at: None,
            budget: max_budget,
            max_budget,
        }
    }

    /// Records the response to a request that was sent at `sent`.
    pub(crate) fn answered(&mut self, sent: Instant, now: Instant) {
        let mut took = now.saturating_duration_since(sent);
        let Some(mean) = self.mean else {
            self.mean = Some(took);
            self.deviation = took / 2;
            return;
        };
        // A node that had hung delivers many late responses at once. They count as one, and only up to a limit: otherwise each would
        // raise the limit for the next, and reads would not hedge when the next node hangs.
        let limit = 2 * mean + DELAY_WITHOUT_BUDGET / 4;
        if took > limit {
            if self.outlier_at.is_some_and(|at| sent < at) {
                return;
            }
            took = limit;
            self.outlier_at = Some(now);
        }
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
        let delay = self.mean.map_or(HEDGE_DELAY, |mean| mean + self.deviation * 4);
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
    use crate::testing::{MS, origin};

    const TIMEOUT: Duration = Duration::from_millis(800);

    /// Reports 100 consecutive responses, and returns the time of the last.
    fn answer_in_turn(policy: &mut HedgePolicy, took: Duration, start: Instant) -> Instant {
        (0..100)
            .for_each(|number| policy.answered(start + number * took, start + (number + 1) * took));
        start + 100 * took
    }

    #[test]
    fn an_overdue_peer_comes_last_and_is_not_used_once_it_has_stopped_responding() {
        let ids = ["n2", "n3"].map(crate::testing::id);
        let start = origin();
        let mut peers = Membership::new(ids, crate::NodeOptions::default().membership, start);
        for peer in ids {
            peers.connected(peer, start);
            peers.heard(peer, start);
        }
        peers.overdue(ids[0], start + MS);
        let [overdue, prompt] = ids.map(|it| responsiveness(&peers, it, start + 50 * MS).unwrap());
        assert!(prompt < overdue);
        assert_eq!(responsiveness(&peers, ids[0], start + MAX_BUSY_TIME), None);
    }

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
        let now = answer_in_turn(&mut policy, 10 * MS, origin());
        assert!(policy.delay(TIMEOUT) < Duration::from_millis(12));
        answer_in_turn(&mut policy, 50 * MS, now);
        assert!(policy.delay(TIMEOUT) > Duration::from_millis(45));
        assert_eq!(policy.delay(Duration::from_millis(5)), Duration::from_millis(5));
    }

    #[test]
    fn the_backlog_of_a_node_that_had_hung_counts_as_one_late_response() {
        let mut policy = HedgePolicy::default();
        let hung_at = answer_in_turn(&mut policy, MS, origin());
        for number in 0..500 {
            policy.answered(hung_at + number * MS, hung_at + 700 * MS);
        }
        assert!(policy.delay(TIMEOUT) < 20 * MS, "{:?}", policy.delay(TIMEOUT));
    }
}
