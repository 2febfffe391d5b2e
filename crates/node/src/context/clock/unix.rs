//! The cluster's estimate of the Unix time, which determines when values expire.
//!
//! This is separate from the [clock that timestamps versions](super::time), which never goes backward and
//! therefore stays ahead after fast clocks have been corrected. Unix time follows the wall clocks
//! of a majority of the nodes, in both directions.
//!
//! If most clocks are correct, then every majority includes a correct one. The true time therefore
//! lies between the latest time that a majority has reached and the earliest time that a majority
//! has not passed. If the number of nodes is odd and all clocks are known, both bounds equal the
//! median.
//!
//! A node picks a time in that range, near its own clock. If the range is wider than `max_clock_skew_ms` and no majority confirms
//! its clock, it has no Unix time. It then rejects writes with a TTL, and reads of values that expire within the range. The last
//! reading of a peer that is down can confirm a clock but not overrule one, because it may since have been corrected. Without a
//! reachable majority, the same rules apply to the reachable clocks.

use std::{collections::BTreeMap, time::Instant};

use quorate_membership::PeerState;
use quorate_planted::planted;
use quorate_record::NodeId;

use super::time::{PeerClock, StartTime, at, elapsed_ms, epoch};
use crate::Now;

/// Clocks are read in whole milliseconds, so equal clocks can appear to differ by this much.
const RESOLUTION_MS: u64 = 2;

/// Lower and upper bounds on the current Unix time, in milliseconds. They are equal unless the
/// nodes' clocks disagree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct UnixTime {
    earliest_ms: u64,
    latest_ms: u64,
}

impl UnixTime {
    const UNKNOWN: Self = Self { earliest_ms: 0, latest_ms: u64::MAX };

    const fn exactly(ms: u64) -> Self {
        Self { earliest_ms: ms, latest_ms: ms }
    }

    /// The Unix time in milliseconds, or `None` while the nodes' clocks disagree.
    pub(crate) fn agreed_ms(self) -> Option<u64> {
        (self.earliest_ms == self.latest_ms).then_some(self.earliest_ms)
    }

    /// The lower bound on the Unix time in milliseconds, which has passed regardless of which
    /// clocks are correct.
    pub(crate) const fn earliest_ms(self) -> u64 {
        self.earliest_ms
    }

    /// Whether a value with this expiry has expired; `None` if that depends on which clock is right.
    pub(crate) fn has_expired(self, expiry_ms: Option<u64>) -> Option<bool> {
        match expiry_ms {
            Some(ms) if ms <= self.earliest_ms => Some(true),
            Some(ms) if ms <= self.latest_ms => None,
            _ => Some(false),
        }
    }
}

/// Tracks the wall clocks of a node's peers, and estimates the Unix time from them and the node's
/// own clock.
#[derive(Debug)]
pub(super) struct UnixClock {
    started: Instant,
    /// The number of nodes that form a majority of the cluster.
    majority: usize,
    /// Half of `max_clock_skew_ms`. If too few correct clocks are reachable, the writer and the reader of a value may each be off by
    /// this much.
    tolerance_ms: i64,
    /// The wall-clock times that peers have sent just before a status response that has not arrived
    /// yet.
    announced_ms: BTreeMap<NodeId, u64>,
    readings: BTreeMap<NodeId, Reading>,
    /// The clocks of the peers that are reachable.
    reachable: Clocks,
    /// The clocks of the reachable peers, plus the last readings of the peers that are down.
    remembered: Clocks,
    /// The last readings of all peers, including those that are back and have yet to report again.
    last_known: Clocks,
    /// The lowest and highest offset that this node's wall clock had when the reachable peers last
    /// reported their clocks.
    own_at_readings: (StartTime, StartTime),
    /// Whether a peer that is not down has yet to report its clock.
    is_waiting: bool,
}

/// A reading of a peer's clock, as reported by that peer.
#[derive(Clone, Copy, Debug)]
struct Reading {
    clock: PeerClock,
    /// This node's clock at the time of the reading.
    own: StartTime,
    /// Whether the reading is the peer's wall clock. If the peer's facts were lost, it is the clock
    /// that timestamps its versions, which may be ahead of its wall clock.
    is_wall: bool,
    /// Whether the peer has stayed up since the reading.
    is_current: bool,
}

/// The clocks of some peers, earliest first.
#[derive(Debug, Default)]
struct Clocks(Vec<StartTime>);

impl UnixClock {
    /// Creates the clock for a cluster of `nodes` nodes, with no readings from peers yet.
    pub(super) fn new(nodes: usize, max_skew_ms: u64, now: Instant) -> Self {
        Self {
            started: now,
            majority: nodes / 2 + 1,
            tolerance_ms: (max_skew_ms / 2).cast_signed(),
            announced_ms: BTreeMap::new(),
            readings: BTreeMap::new(),
            reachable: Clocks::default(),
            remembered: Clocks::default(),
            last_known: Clocks::default(),
            own_at_readings: (StartTime::MAX, StartTime::MIN),
            is_waiting: nodes > 1,
        }
    }

    pub(super) fn set_nodes(&mut self, nodes: usize) {
        self.majority = nodes / 2 + 1;
    }

    /// The Unix time for a request in which at least `replicas` nodes take part.
    pub(super) fn time(&self, replicas: usize, now: Now) -> UnixTime {
        planted!(ExpiryByOwnClock, return UnixTime::exactly(now.wall_ms));
        let elapsed_ms = elapsed_ms(self.started, now.instant);
        let own = epoch(now.wall_ms, elapsed_ms);
        let (earliest, latest) = self.reachable.range(own, self.majority);
        // Without a majority, the node makes do with the clocks that it can reach: if it is isolated, with its own. But a
        // request that needs more replicas succeeds only if a peer has just come back, whose clock may prove this one wrong.
        let has_all_clocks = !self.is_waiting && (replicas <= 1 || !self.reachable.0.is_empty());
        let has_enough_clocks = self.is_majority(&self.reachable) || has_all_clocks;
        // The last reading of a peer that is down may be outdated, so it can confirm this node's clock but not overrule it.
        // The reading must be close to this clock. A reading that is even further ahead would make a fast clock the median.
        let is_confirmed = || {
            let max_skew_ms = 2 * self.tolerance_ms.unsigned_abs();
            let agreeing = self.remembered.0.iter().filter(|it| it.abs_diff(own) <= max_skew_ms);
            agreeing.count() + 1 >= self.majority
                && self.is_near(own, self.remembered.range(own, self.majority))
        };
        if has_enough_clocks && self.was_set(own) {
            let (least, most) = self.own_at_readings;
            let earliest = earliest.min(own).min(least);
            let latest = latest.max(own).max(most);
            return UnixTime {
                earliest_ms: at(earliest, elapsed_ms),
                latest_ms: at(latest, elapsed_ms),
            };
        }
        let likeliest = corrected(own, self.last_known.range(own, self.majority));
        if has_enough_clocks {
            // Where the reachable clocks leave a choice, the last readings of the others decide.
            let choices = [likeliest, own].map(|time| corrected(time, (earliest, latest)));
            let mut choices = choices.into_iter().chain([earliest.midpoint(latest)]);
            if let Some(time) = choices.find(|time| self.is_near(*time, (earliest, latest))) {
                return UnixTime::exactly(at(time, elapsed_ms));
            }
        }
        if is_confirmed() {
            UnixTime::exactly(at(
                corrected(own, self.remembered.range(own, self.majority)),
                elapsed_ms,
            ))
        } else if has_enough_clocks {
            UnixTime { earliest_ms: at(earliest, elapsed_ms), latest_ms: at(latest, elapsed_ms) }
        } else {
            UnixTime::UNKNOWN
        }
    }

    /// Returns the latest Unix time, in milliseconds, that has passed for every node, or 0 if the
    /// clocks of a majority are not known. Values that expire by that time may be purged.
    pub(super) fn expired_everywhere_ms(&self, now: Now) -> u64 {
        let elapsed_ms = elapsed_ms(self.started, now.instant);
        let own = epoch(now.wall_ms, elapsed_ms);
        if !self.is_majority(&self.reachable) || self.was_set(own) {
            return 0;
        }
        let (earliest, _) = self.reachable.range(own, self.majority);
        at(earliest.saturating_sub(self.tolerance_ms), elapsed_ms)
    }

    /// Whether the clocks that are known so far disagree, and a peer whose clock may decide has yet to report it.
    pub(super) fn awaits_deciding_clock(&self, now: Now) -> bool {
        let own = epoch(now.wall_ms, elapsed_ms(self.started, now.instant));
        let (earliest, latest) = self.reachable.range(own, self.majority);
        self.is_waiting && earliest.abs_diff(latest) > RESOLUTION_MS
    }

    /// Stores the wall-clock time that `peer` has sent, until its status response arrives. The
    /// round trip of that response bounds when the clock was read.
    pub(super) fn announce(&mut self, peer: NodeId, wall_ms: u64) {
        self.announced_ms.insert(peer, wall_ms);
    }

    /// Records the response to a status request that was sent at `sent`. Returns whether the clock
    /// of `peer` was previously unknown or has been adjusted since the last reading.
    pub(super) fn hear(&mut self, peer: NodeId, version_ms: u64, sent: Instant, now: Now) -> bool {
        let own = epoch(now.wall_ms, elapsed_ms(self.started, now.instant));
        let wall_ms = self.announced_ms.remove(&peer);
        let clock = PeerClock::new(wall_ms.unwrap_or(version_ms), self.started, sent, now.instant);
        let is_wall = wall_ms.is_some();
        match self.readings.get_mut(&peer) {
            Some(last) if last.is_current && last.is_wall == is_wall => {
                last.own = own;
                last.clock.update(clock)
            }
            _ => {
                self.readings.insert(peer, Reading { clock, own, is_wall, is_current: true });
                true
            }
        }
    }

    /// Compares the clocks again. `peers` are all other members of the cluster.
    pub(super) fn compare(&mut self, peers: impl Iterator<Item = (NodeId, PeerState)>, now: Now) {
        let own = epoch(now.wall_ms, elapsed_ms(self.started, now.instant));
        let Clocks(reachable) = &mut self.reachable;
        let Clocks(remembered) = &mut self.remembered;
        reachable.clear();
        remembered.clear();
        self.last_known.0.clear();
        self.is_waiting = false;
        self.own_at_readings = (StartTime::MAX, StartTime::MIN);
        for (peer, state) in peers {
            self.last_known.0.extend(self.readings.get(&peer).map(|it| it.nearest_to(own)));
            match (self.readings.get_mut(&peer), state) {
                (Some(reading), PeerState::Down) => {
                    reading.is_current = false;
                    remembered.push(reading.nearest_to(own));
                }
                (None, PeerState::Down) => {}
                (Some(reading), _) if reading.is_current => {
                    reachable.push(reading.nearest_to(own));
                    let (earliest, latest) = self.own_at_readings;
                    self.own_at_readings = (earliest.min(reading.own), latest.max(reading.own));
                }
                _ => self.is_waiting = true,
            }
        }
        remembered.extend_from_slice(reachable);
        reachable.sort_unstable();
        remembered.sort_unstable();
        self.last_known.0.sort_unstable();
    }

    /// Whether this node's clock has been adjusted since a reachable peer last reported its clock.
    /// The peer's clock may have been adjusted too, so the two cannot be compared.
    fn was_set(&self, own: StartTime) -> bool {
        !self.reachable.0.is_empty() && !self.is_near(own, self.own_at_readings)
    }

    /// Whether these peers and this node are a majority.
    fn is_majority(&self, peers: &Clocks) -> bool {
        peers.0.len() + 1 >= self.majority
    }

    /// Whether `time` is within the tolerance of every time in the range.
    fn is_near(&self, time: StartTime, (earliest, latest): (StartTime, StartTime)) -> bool {
        time.saturating_sub(earliest).max(latest.saturating_sub(time)) <= self.tolerance_ms
    }
}

/// Returns the time in the range that is closest to `time`, unless the difference is too small to measure.
fn corrected(time: StartTime, (earliest, latest): (StartTime, StartTime)) -> StartTime {
    let closest = time.max(earliest).min(latest);
    if closest.abs_diff(time) <= RESOLUTION_MS { time } else { closest }
}

impl Reading {
    /// Returns the value closest to `own` that is consistent with this reading of the peer's clock,
    /// so that a slow response is not mistaken for clock skew.
    fn nearest_to(&self, own: StartTime) -> StartTime {
        let PeerClock { least, most } = self.clock;
        if self.is_wall { own.max(least).min(most) } else { own.min(most) }
    }
}

impl Clocks {
    /// Returns the latest time that `count` clocks have reached, and the earliest time that `count`
    /// clocks have not passed, among these clocks and `own`. If there are fewer than `count`
    /// clocks, all of them are used.
    fn range(&self, own: StartTime, count: usize) -> (StartTime, StartTime) {
        let all = self.0.len() + 1;
        let count = count.min(all);
        (self.nth(all - count, own), self.nth(count - 1, own))
    }

    /// Returns the clock at `index` in the sorted list of these clocks and `own`.
    fn nth(&self, index: usize, own: StartTime) -> StartTime {
        let before = index.checked_sub(1).map_or(StartTime::MIN, |before| self.0[before]);
        own.clamp(before, self.0.get(index).copied().unwrap_or(StartTime::MAX))
    }
}

#[cfg(test)]
mod tests;
