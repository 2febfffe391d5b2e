//! Purges tombstones and expired values, in rounds that raise the purge horizon.
//!
//! In a round, an owner requests a report from every node. Each node raises its write floor, below which it accepts no new
//! version, and reports the oldest version that it may still deliver. Then the owner runs an exchange with every co-owner. After
//! that it holds every acknowledged write below the lowest report, which becomes its horizon. An older record that it lacks was
//! deleted, so tombstones below the horizon are no longer needed. This relies on no clock: a report is a promise about versions.
//!
//! An expired value is kept like a tombstone, because it also hides older versions. It is purged when the horizon is above its
//! version and its expiry has passed on every node. The horizon alone does not prove the latter: it follows version time, which
//! stays ahead of Unix time after clocks were corrected.
//!
//! All nodes start their rounds at the same clock times, and drop records a fixed time later. Their exchanges then compare equal
//! replicas, instead of decoding everything that only one side has purged so far. This affects only the cost.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use quorate_planted::planted;
use quorate_quorum::Failure;
use quorate_record::{NodeId, Timestamp};

use crate::{
    NodeOptions, Output, PeerRequest, PeerResponse, StoreOp,
    context::{
        Context,
        waiters::{RepairCall, RepairStore},
    },
};

/// The interval between rounds if anti-entropy is disabled.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(10);
/// A node that takes longer to report holds the horizon back until the next round.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// A round whose exchanges take longer is restarted, because more can be purged by then.
const ROUND_TIMEOUT: Duration = Duration::from_mins(10);
/// The time from one batch of tombstones to the next. It lets the driver serve requests in between.
const PAUSE: Duration = Duration::from_millis(1);

/// Records are dropped at most this long after the start of their round. Meanwhile, peers learn the new horizon from their pings.
const MAX_DROP_DELAY: Duration = Duration::from_millis(750);
/// An expired value is stripped if it is still stored after this many write grace periods. Usually it is purged first.
const STRIP_AFTER_GRACES: u64 = 4;

/// A report that is this far behind the write floors holds purging back. Hints for a node that is up are delivered much sooner.
pub(crate) const MAX_REPORT_LAG: Duration = Duration::from_secs(10);

/// Why purging lags, although no node is down or being rebuilt.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PurgeDelay {
    /// This node has not been able to deliver its hints for `target`.
    Hints { target: NodeId, age: Duration },
    /// This node keeps tombstones for a prefix watch.
    Watch,
    /// A node has failed to report in the last round.
    NoReport(NodeId),
    /// A node has reported an old version in the last round, because of its hints or a watch.
    OldReport(NodeId),
    /// The round waits for an exchange with a node.
    Exchange(NodeId),
}

/// The write floor and purge horizon of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HorizonStatus {
    /// The node accepts no new version below this.
    pub floor: Timestamp,
    /// Tombstones below this are purged.
    pub horizon: Timestamp,
    /// How often the horizon has risen since the node started.
    pub rounds: u64,
    /// The nodes that keep the horizon from rising, because they are not up or are recovering.
    pub held_back_by: Vec<NodeId>,
}

#[derive(Debug)]
pub(crate) struct Purge {
    interval: Duration,
    next_at: Instant,
    /// When the current round may drop records, and the latest expiry of the values among them.
    drop_at: Instant,
    expired_ms: u64,
    step: Step,
    rounds: u64,
    /// When a round last ended with nothing left that it could purge.
    done_at: Instant,
    /// What the reports of the last round have shown.
    delay: Option<PurgeDelay>,
}

#[derive(Debug)]
enum Step {
    Idle,
    /// The store counts tombstones.
    Counting,
    /// Reports are being collected.
    Reporting {
        round: u64,
        missing: BTreeSet<NodeId>,
        least: Timestamp,
    },
    /// An exchange must complete with each co-owner. It counts only if its id is above `round`, so that it began after the
    /// reports.
    Comparing {
        round: u64,
        missing: BTreeSet<NodeId>,
        horizon: Timestamp,
        until: Instant,
    },
    /// The horizon is being persisted.
    Raising,
    /// The store drops tombstones.
    Dropping,
    /// Before a batch.
    Pausing {
        next: Option<u64>,
        until: Instant,
    },
}

impl Purge {
    pub(crate) fn new(options: &NodeOptions, now: Instant) -> Self {
        let interval = options.anti_entropy_interval.unwrap_or(DEFAULT_INTERVAL);
        Self {
            interval,
            next_at: now + interval,
            drop_at: now,
            expired_ms: 0,
            step: Step::Idle,
            rounds: 0,
            done_at: now,
            delay: None,
        }
    }

    /// How many times the horizon has risen since the start.
    pub(crate) fn rounds(&self) -> u64 {
        self.rounds
    }

    /// How long the next successful round is overdue.
    pub(crate) fn overdue(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.done_at + self.interval)
    }

    /// The node that the rounds wait for.
    pub(crate) fn delay(&self) -> Option<PurgeDelay> {
        self.delay.or_else(|| self.wanted().next().map(PurgeDelay::Exchange))
    }

    pub(crate) fn next_wake(&self) -> Option<Instant> {
        match self.step {
            Step::Idle => Some(self.next_at),
            Step::Comparing { until, .. } | Step::Pausing { until, .. } => Some(until),
            _ => None,
        }
    }

    fn rest(&mut self, now: Instant) {
        self.step = Step::Idle;
        let behind = (now + self.interval / 4).saturating_duration_since(self.next_at);
        let missed = behind.as_micros().div_ceil(self.interval.as_micros().max(1));
        self.next_at += self.interval.saturating_mul(u32::try_from(missed).unwrap_or(u32::MAX));
    }

    /// Peers that the round needs an exchange with.
    pub(crate) fn wanted(&self) -> impl Iterator<Item = NodeId> {
        let missing = match &self.step {
            Step::Comparing { missing, .. } => Some(missing),
            _ => None,
        };
        missing.into_iter().flatten().copied()
    }

    /// Whether the round needs an exchange.
    pub(crate) fn waits_for_exchanges(&self) -> bool {
        matches!(self.step, Step::Comparing { .. })
    }

    /// Whether a round is due.
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        matches!(self.step, Step::Idle) && now >= self.next_at
    }

    /// Starts a round, or postpones it unless all nodes can report.
    pub(crate) fn begin(&mut self, all_report: bool, cx: &mut Context<'_>) {
        let interval_ms = u64::try_from(self.interval.as_millis()).unwrap_or(u64::MAX).max(1);
        self.next_at = cx.now.instant
            + Duration::from_millis(interval_ms - cx.clock().agreed_ms(cx.now) % interval_ms);
        self.drop_at = cx.now.instant + MAX_DROP_DELAY.min(self.interval / 2);
        self.expired_ms = expired_ms(cx);
        let at_ms =
            cx.strippable_ms().saturating_sub(STRIP_AFTER_GRACES.saturating_mul(grace_ms(cx)));
        cx.output(Output::Store { id: 0, op: StoreOp::StripExpired { at_ms } });
        planted!(
            PurgesOnlyOnce,
            if self.rounds > 0 {
                return self.rest(cx.now.instant);
            }
        );
        // During a layout change, the new owners have reported no floor yet.
        let is_settled = cx.epoch.is_member && cx.epoch.change.is_none();
        if cx.is_voting && all_report && is_settled {
            self.step = Step::Counting;
            let at_ms = promised_floor(cx).wall_ms().min(expired_ms(cx));
            cx.store(StoreOp::CountPurgeable { at_ms }, RepairStore::TombstoneCount);
        } else {
            self.rest(cx.now.instant);
        }
    }

    /// Handles the timeout of a round, and the end of a pause.
    pub(crate) fn run(&mut self, cx: &mut Context<'_>) {
        match self.step {
            Step::Comparing { until, .. } if cx.now.instant >= until => self.rest(cx.now.instant),
            Step::Pausing { next: from, until } if cx.now.instant >= until => {
                self.drop_batch(from, cx);
            }
            _ => {}
        }
    }

    /// Abandons a round that has collected reports. They no longer hold after a new incarnation or a new epoch.
    pub(crate) fn give_up(&mut self, now: Instant) {
        planted!(HorizonOfAnyPeer | RecoveringCountsForHorizon, return);
        if matches!(self.step, Step::Reporting { .. } | Step::Comparing { .. }) {
            self.rest(now);
        }
    }

    /// Continues with the number of tombstones that the store has counted. `horizon` is this node's current one.
    pub(crate) fn counted(&mut self, count: u64, horizon: Timestamp, cx: &mut Context<'_>) {
        if !matches!(self.step, Step::Counting) {
            return;
        }
        self.delay = None;
        // Earlier owners have purged below the floor of the epoch. Without an equally high horizon, this node would accept
        // records that they have deleted from a restored backup.
        if count == 0 && horizon >= cx.epoch.floor {
            self.done_at = cx.now.instant;
            return self.rest(cx.now.instant);
        }
        let nodes: BTreeSet<NodeId> =
            cx.ring.nodes().iter().map(|node| node.id).filter(|id| !cx.is_suspended(*id)).collect();
        let round = cx.fresh_id();
        let least = Timestamp::from_bits(u64::MAX);
        self.step = Step::Reporting { round, missing: nodes.clone(), least };
        for node in nodes {
            cx.call_within(
                REPORT_TIMEOUT,
                node,
                PeerRequest::RaiseFloor,
                RepairCall::PurgeReport { round },
            );
        }
    }

    /// Handles a node's report, or its failure. Returns the new horizon once it may be persisted.
    pub(crate) fn reported(
        &mut self,
        response_round: u64,
        from: NodeId,
        outcome: Result<PeerResponse, Failure>,
        horizon: Timestamp,
        co_owners: impl Iterator<Item = NodeId>,
        cx: &mut Context<'_>,
    ) -> Option<Timestamp> {
        let Step::Reporting { round, missing, least } = &mut self.step else { return None };
        if *round != response_round {
            return None;
        }
        let Ok(PeerResponse::Floor(told)) = outcome else {
            self.delay = Some(PurgeDelay::NoReport(from));
            self.rest(cx.now.instant);
            return None;
        };
        let lag_ms = promised_floor(cx).wall_ms().saturating_sub(told.wall_ms());
        if told < *least && Duration::from_millis(lag_ms) > MAX_REPORT_LAG {
            self.delay = Some(PurgeDelay::OldReport(from));
        }
        missing.remove(&from);
        *least = told.min(*least);
        if !missing.is_empty() {
            return None;
        }
        let mut least = *least;
        planted!(
            PurgeFallsBehind,
            least = Timestamp::from_wall_ms(least.wall_ms().saturating_sub(150 * self.rounds))
        );
        if least <= horizon {
            self.done_at = cx.now.instant;
            self.rest(cx.now.instant);
            return None;
        }
        let round = cx.fresh_id();
        let mut missing: BTreeSet<NodeId> = co_owners.collect();
        planted!(OldExchangeCounts, missing.clear());
        let until = cx.now.instant + ROUND_TIMEOUT;
        self.step = Step::Comparing { round, missing, horizon: least, until };
        self.raise_when_compared()
    }

    /// Notes a completed exchange with `peer`. Returns the new horizon once it may be persisted.
    pub(crate) fn compared(&mut self, peer: NodeId, exchange: u64) -> Option<Timestamp> {
        let Step::Comparing { round, missing, .. } = &mut self.step else { return None };
        if exchange <= *round {
            return None; // it began before the reports, and may have missed what came in between
        }
        missing.remove(&peer);
        self.raise_when_compared()
    }

    fn raise_when_compared(&mut self) -> Option<Timestamp> {
        let Step::Comparing { missing, horizon, .. } = &self.step else { return None };
        let horizon = missing.is_empty().then_some(*horizon)?;
        self.step = Step::Raising;
        Some(horizon)
    }

    /// Persists the time of this purge together with `horizon`, so that a restart does not load its values again.
    pub(crate) fn record_time(&mut self, horizon: Timestamp, cx: &mut Context<'_>) {
        // The clocks may have been corrected during the round.
        self.expired_ms = self.expired_ms.min(expired_ms(cx));
        planted!(PurgeTimeForgotten, return);
        cx.output(Output::Store {
            id: 0,
            op: StoreOp::NotePurge { horizon, at_ms: self.expired_ms },
        });
    }

    /// Handles the result of persisting the new horizon.
    pub(crate) fn horizon_saved(&mut self, is_saved: bool, cx: &mut Context<'_>) {
        if !is_saved {
            return self.rest(cx.now.instant);
        }
        self.rounds += 1;
        self.done_at = cx.now.instant;
        self.step = Step::Pausing { next: None, until: self.drop_at };
        self.run(cx);
    }

    fn drop_batch(&mut self, from: Option<u64>, cx: &mut Context<'_>) {
        self.step = Step::Dropping;
        let at_ms = self.expired_ms;
        cx.store(StoreOp::Purge { from, at_ms }, RepairStore::TombstonesDropped);
    }

    /// Handles the end of a batch. `next` is the token at which the next batch starts.
    pub(crate) fn dropped(&mut self, next: Option<u64>, now: Instant) {
        match next {
            Some(_) => self.step = Step::Pausing { next, until: now + PAUSE },
            None => self.rest(now),
        }
    }
}

/// The latest expiry of the values that may be purged, in milliseconds since the Unix epoch.
fn expired_ms(cx: &Context<'_>) -> u64 {
    planted!(PurgedByVersionTime, return u64::MAX);
    cx.clock().expired_everywhere_ms(cx.now)
}

/// The write floor for a report. It stays behind the clocks, so that it does not reject ordinary writes.
pub(crate) fn promised_floor(cx: &Context<'_>) -> Timestamp {
    let time_ms = cx.clock().agreed_ms(cx.now);
    Timestamp::from_wall_ms(time_ms.saturating_sub(grace_ms(cx)))
}

fn grace_ms(cx: &Context<'_>) -> u64 {
    if cx.options.write_grace.is_zero() {
        return 0;
    }
    let max_offset_ms = cx.clock().max_offset_ms();
    let grace_ms = u64::try_from(cx.options.write_grace.as_millis()).unwrap_or(u64::MAX);
    grace_ms.saturating_add(2 * max_offset_ms.min(cx.options.max_clock_skew_ms))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::testing::{MS, START_MS, Surroundings, id};

    /// A purge that has counted tombstones and waits for reports, and the round.
    fn reporting(surroundings: &mut Surroundings) -> (Purge, u64) {
        let start = surroundings.now.instant;
        let mut purge = Purge::new(surroundings.options(), start);
        surroundings.pass(MS * 60_000);
        assert!(purge.is_due(surroundings.now.instant));
        purge.begin(true, &mut surroundings.context());
        assert_matches!(surroundings.store_requests()[..], [StoreOp::CountPurgeable { .. }]);
        purge.counted(1, Timestamp::ZERO, &mut surroundings.context());
        let asked: Vec<NodeId> = surroundings.requests().into_iter().map(|(to, _)| to).collect();
        assert_eq!(asked, ["n1", "n2", "n3"].map(id));
        let Step::Reporting { round, .. } = purge.step else { panic!("{purge:?}") };
        (purge, round)
    }

    fn report(
        purge: &mut Purge,
        round: u64,
        from: &str,
        ms: u64,
        surroundings: &mut Surroundings,
    ) -> Option<Timestamp> {
        let told = Ok(PeerResponse::Floor(Timestamp::from_wall_ms(START_MS + ms)));
        let co_owners = ["n2", "n3"].map(id).into_iter();
        let cx = &mut surroundings.context();
        purge.reported(round, id(from), told, Timestamp::ZERO, co_owners, cx)
    }

    #[test]
    fn the_horizon_rises_to_the_least_report_after_an_exchange_with_each_co_owner() {
        let mut surroundings = Surroundings::new(3);
        let (mut purge, round) = reporting(&mut surroundings);
        for (from, ms) in [("n1", 7), ("n2", 5), ("n3", 9)] {
            assert_eq!(report(&mut purge, round, from, ms, &mut surroundings), None);
        }
        assert_eq!(purge.wanted().collect::<Vec<_>>(), ["n2", "n3"].map(id));
        assert_eq!(purge.delay(), Some(PurgeDelay::OldReport(id("n2"))));
        assert_eq!(purge.compared(id("n2"), round), None, "it began before the reports");
        let later = surroundings.context().fresh_id();
        assert_eq!(purge.compared(id("n2"), later), None);
        let horizon = Timestamp::from_wall_ms(START_MS + 5);
        assert_eq!(purge.compared(id("n3"), later), Some(horizon));

        purge.horizon_saved(true, &mut surroundings.context());
        assert_eq!(surroundings.store_requests(), [], "the peers get time to reach this horizon");
        surroundings.pass(MS * 750);
        purge.run(&mut surroundings.context());
        purge.dropped(Some(3), surroundings.now.instant);
        surroundings.pass(PAUSE);
        purge.run(&mut surroundings.context());
        let drops = [None, Some(3)].map(|from| StoreOp::Purge { from, at_ms: purge.expired_ms });
        assert_eq!(surroundings.store_requests(), drops);
        purge.dropped(None, surroundings.now.instant);
        assert!(matches!(purge.step, Step::Idle) && purge.rounds() == 1);
    }

    #[test]
    fn a_round_ends_when_a_node_does_not_report_or_starts_a_new_incarnation() {
        let mut surroundings = Surroundings::new(3);
        let (mut purge, round) = reporting(&mut surroundings);
        let none = std::iter::empty();
        let zero = Timestamp::ZERO;
        let failure = Err(Failure::Unknown);
        purge.reported(round, id("n2"), failure, zero, none, &mut surroundings.context());
        assert_eq!(purge.delay(), Some(PurgeDelay::NoReport(id("n2"))));
        assert_matches!(purge.step, Step::Idle);
        let (mut purge, round) = reporting(&mut surroundings);
        purge.give_up(surroundings.now.instant);
        assert_eq!(report(&mut purge, round, "n2", 5, &mut surroundings), None);
        assert_matches!(purge.step, Step::Idle);
    }

    #[test]
    fn the_promised_floor_leaves_time_for_writes_on_their_way() {
        let mut surroundings = Surroundings::new(1);
        let grace = surroundings.context().options.write_grace;
        let expected = START_MS - u64::try_from(grace.as_millis()).unwrap();
        assert_eq!(promised_floor(&surroundings.context()).wall_ms(), expected);
        surroundings.options().write_grace = Duration::ZERO;
        assert_eq!(promised_floor(&surroundings.context()).wall_ms(), START_MS);
    }
}
