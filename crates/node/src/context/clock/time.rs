//! The node's time, from which it derives versions and measures clock skew.
//!
//! It is the wall clock, unless a majority of nodes contradicts that:
//!
//! - **All clocks were ahead and have been corrected.** Stored versions are now ahead of every wall clock, and a write needs a
//!   higher one. So the node keeps the time that its versions have reached, and advances it with the monotonic clock until the
//!   wall clock catches up. After a restart, that time comes from the persisted clock ceiling.
//! - **A node returns with a clock that is behind.** It uses the time that a majority of nodes has reached.
//! - **One node's clock is ahead.** The node ignores its clock while a majority is behind it by more than the allowed skew. So it
//!   issues no version that the others would reject, neither now nor after the correction.
//!
//! Only a majority counts, so no single node can move the time of a node that follows its wall clock.
//!
//! Differences of up to half of `max_clock_skew_ms` are ignored, because the counter of the hybrid clock absorbs them. A node
//! whose wall clock is behind uses the latest of its newest version, its write floor, and the time that a majority has reached.
//!
//! A persisted time stands still while its node is down, so nodes whose versions are ahead of the wall clocks could drift apart.
//! A restarted node therefore catches up with its latest peer, by at most ten minutes, unless a majority disagrees.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use quorate_planted::planted;
use quorate_record::{NodeId, Timestamp};

use crate::Now;

/// How long after its start a node waits for the clocks of its peers before it issues a version.
const MAX_WAIT: Duration = Duration::from_millis(500);

/// How far a process may catch up with single peers. Nodes that take their time from disk differ by as much as their downtimes.
const MAX_RESTART_MS: StartTime = 600_000;

/// A clock that shows the year 6429 or later is broken. It is ignored, so that versions never run out of milliseconds.
const END_MS: u64 = 1 << 47;

/// A time that advances with the monotonic clock, given by its value at the start of the process, in milliseconds since the Unix
/// epoch.
pub(super) type StartTime = i64;

/// Before every time.
const UNKNOWN: StartTime = i64::MIN;

/// Derives the node's time from its wall clock, its versions, and the clocks of its peers.
#[derive(Debug)]
pub(crate) struct NodeTime {
    started: Instant,
    /// The number of other nodes.
    peers: usize,
    /// The size of a majority of the cluster.
    majority: usize,
    max_skew_ms: i64,
    /// The time that this node's versions have reached.
    reached: StartTime,
    /// An operator has declared `reached` correct, whatever other nodes report.
    is_declared: bool,
    /// The latest time that a majority of nodes, including this one, has used. It survives clock corrections and the failure of
    /// the other nodes, but not a majority that contradicts it.
    common: StartTime,
    /// How much further this process may follow single nodes. Without a limit, wrong clocks could lead it anywhere step by step.
    catch_up_ms: i64,
    clocks: BTreeMap<NodeId, PeerClock>,
    /// According to their reported clocks, all peers accept versions up to this time.
    accepted_by_all: StartTime,
    others: Others,
}

/// The node's time at one instant. Subtracting instants is slow, so a write does that once.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reading {
    /// In milliseconds since the Unix epoch.
    pub(super) time_ms: u64,
    /// Since the start of the process.
    elapsed_ms: i64,
}

/// Bounds for a peer's clock, which was read at an unknown moment between a request and its response.
#[derive(Clone, Copy, Debug)]
pub(super) struct PeerClock {
    pub(super) least: StartTime,
    pub(super) most: StartTime,
}

impl PeerClock {
    /// A clock that showed `time_ms` at some moment between `sent` and `now`, in a process that began at `started`.
    pub(super) fn new(time_ms: u64, started: Instant, sent: Instant, now: Instant) -> Self {
        let read_at = |instant| epoch(time_ms, elapsed_ms(started, instant));
        Self { least: read_at(now), most: read_at(sent) }
    }

    /// Updates the bounds with a later reading. Returns whether the clock was set in between.
    pub(super) fn update(&mut self, new: Self) -> bool {
        // A clock that has not jumped is within both pairs of bounds. A single pair is wide after a slow response.
        let both = Self { least: self.least.max(new.least), most: self.most.min(new.most) };
        let was_set = both.least > both.most;
        *self = if was_set { new } else { both };
        was_set
    }
}

/// A summary of the clocks of the peers that are up.
#[derive(Clone, Copy, Debug)]
struct Others {
    /// The number of peers that have reported their clocks.
    count: usize,
    /// The latest time that a majority of the cluster has reached without this node.
    reached: StartTime,
    /// The latest time that a majority has reached if this node has reached it too.
    reached_with_own: StartTime,
    /// Any later time is ahead of a majority of the cluster, without this node, by more than the allowed skew.
    refuted_above: StartTime,
}

const SILENT: Others =
    Others { count: 0, reached: UNKNOWN, reached_with_own: UNKNOWN, refuted_above: i64::MAX };

impl NodeTime {
    /// The time of a node in a cluster of `nodes`, given its persisted clock ceiling and write floor.
    pub(crate) fn new(
        nodes: usize,
        max_skew_ms: u64,
        ceiling: Timestamp,
        floor: Timestamp,
        now: Instant,
    ) -> Self {
        let max_skew_ms = i64::try_from(max_skew_ms).unwrap_or(i64::MAX);
        // The ceiling follows the versions of other nodes, which may be ahead by the allowed skew. Without subtracting that, one
        // fast clock could move the whole cluster a little further with each restart.
        let from_ceiling = epoch(ceiling.wall_ms(), 0).saturating_sub(max_skew_ms);
        let is_new = ceiling == Timestamp::ZERO && floor == Timestamp::ZERO;
        let mut reached =
            if is_new { UNKNOWN } else { from_ceiling.max(epoch(floor.wall_ms(), 0)) };
        planted!(CorrectedClockFollowed, reached = UNKNOWN);
        Self {
            started: now,
            peers: nodes - 1,
            majority: nodes / 2 + 1,
            max_skew_ms,
            reached,
            is_declared: false,
            common: UNKNOWN,
            catch_up_ms: MAX_RESTART_MS,
            clocks: BTreeMap::new(),
            accepted_by_all: i64::MAX,
            others: SILENT,
        }
    }

    /// Sets the size of the cluster.
    pub(crate) fn set_nodes(&mut self, nodes: usize) {
        self.peers = nodes.saturating_sub(1);
        self.majority = nodes / 2 + 1;
    }

    /// The node's time, in milliseconds since the Unix epoch.
    pub(crate) fn now_ms(&self, now: Now) -> u64 {
        self.read(now).time_ms
    }

    /// The node's time, for several of the questions below.
    pub(crate) fn read(&self, now: Now) -> Reading {
        let elapsed_ms = self.elapsed_ms(now.instant);
        Reading { time_ms: at(self.present(now.wall_ms, elapsed_ms), elapsed_ms), elapsed_ms }
    }

    /// The time that this node reports to its peers. It includes a wall clock that the node ignores: if most clocks are set
    /// forward together, the nodes must be able to follow.
    pub(crate) fn reported_ms(&self, now: Now) -> u64 {
        let elapsed_ms = self.elapsed_ms(now.instant);
        at(self.own(now.wall_ms, elapsed_ms), elapsed_ms)
    }

    /// The time that a majority of nodes, including this one, has reached. Other nodes adopt write floors, so a floor must come
    /// from this time and never from a single wrong clock.
    pub(crate) fn agreed_ms(&self, now: Now) -> u64 {
        let Reading { time_ms, elapsed_ms } = self.read(now);
        match self.majority {
            1 => time_ms,
            _ => time_ms.min(at(self.others.reached_with_own, elapsed_ms)),
        }
    }

    /// Notes a version that this node has stored or issued.
    pub(crate) fn reach(&mut self, version: Timestamp, now: Reading) {
        planted!(CorrectedClockFollowed, return);
        // A version may be ahead of the time by the allowed skew, and must not move it.
        let time_ms = version.wall_ms().min(now.time_ms);
        self.reached = self.reached.max(epoch(time_ms, now.elapsed_ms));
    }

    /// Notes a write floor. All accepted versions are above it, so a restart would find the same time.
    pub(crate) fn keep_above(&mut self, floor: Timestamp, now: Instant) {
        planted!(CorrectedClockFollowed, return);
        self.reached = self.reached.max(epoch(floor.wall_ms(), self.elapsed_ms(now)));
    }

    /// Continues from a version time that an operator has declared.
    pub(crate) fn declare(&mut self, time_ms: u64, now: Instant) {
        let declared = epoch(time_ms, self.elapsed_ms(now));
        // A time that a majority contradicts has advanced since the last version. Replace it, so that all nodes continue from the
        // same time.
        let is_ignored = self.is_refuted(self.reached) && !self.is_declared;
        self.reached = if is_ignored { declared } else { self.reached.max(declared) };
        self.is_declared = true;
    }

    /// Notes the time in a peer's response to a request that was sent at `sent`. Returns whether its clock was unknown or has
    /// jumped.
    pub(crate) fn hear(
        &mut self,
        peer: NodeId,
        reported_ms: u64,
        sent: Instant,
        now: Instant,
    ) -> bool {
        let new = PeerClock::new(reported_ms, self.started, sent, now);
        let Some(clock) = self.clocks.get_mut(&peer) else {
            self.clocks.insert(peer, new);
            return true;
        };
        clock.update(new)
    }

    /// Recomputes the time from the reported clocks of these peers.
    pub(crate) fn follow(&mut self, peers: impl Iterator<Item = NodeId>, now: Now) {
        let clocks: Vec<PeerClock> =
            peers.filter_map(|peer| self.clocks.get(&peer).copied()).collect();
        let mut least: Vec<StartTime> = clocks.iter().map(|clock| clock.least).collect();
        let mut most: Vec<StartTime> = clocks.iter().map(|clock| clock.most).collect();
        least.sort_unstable_by(|a, b| b.cmp(a));
        most.sort_unstable();
        // The latest time that `count` peers have reached.
        let reached_by = |count: usize| count.checked_sub(1).and_then(|last| least.get(last));
        let mut needed = self.majority;
        planted!(OneClockFollowed, needed = 1);
        self.others = Others {
            count: clocks.len(),
            reached: reached_by(needed).copied().unwrap_or(UNKNOWN),
            reached_with_own: reached_by(self.majority - 1).copied().unwrap_or(UNKNOWN),
            refuted_above: most
                .get(self.majority - 1)
                .map_or(i64::MAX, |time| time.saturating_add(self.max_skew_ms)),
        };
        let most_behind = self.clocks.values().map(|clock| clock.most).min();
        self.accepted_by_all =
            most_behind.map_or(i64::MAX, |time| time.saturating_add(self.max_skew_ms));
        if self.is_refuted(self.common) {
            self.common = UNKNOWN;
        }
        let elapsed_ms = self.elapsed_ms(now.instant);
        let present = self.present(now.wall_ms, elapsed_ms);
        let mut common = present.min(self.others.reached_with_own);
        if present.saturating_sub(epoch(now.wall_ms, elapsed_ms)) > self.max_skew_ms {
            // A persisted time stands still while its node is down, so nodes that use it differ after restarts. They agree on the
            // latest time that no majority contradicts. A node whose wall clock is within the allowed skew does not take part:
            // without a majority, it would follow a single wrong clock.
            most.push(present);
            most.sort_unstable();
            let limit =
                most.get(self.majority - 1).map_or(i64::MAX, |time| time + self.max_skew_ms);
            let limit = limit.min(present + self.catch_up_ms.max(self.max_skew_ms));
            common =
                least.into_iter().find(|time| *time <= limit).map_or(common, |it| it.max(common));
            let step_ms = common.saturating_sub(present);
            if step_ms > self.max_skew_ms {
                self.catch_up_ms -= step_ms;
            }
        }
        planted!(CorrectedClockFollowed, return);
        self.common = self.common.max(common);
    }

    /// Whether all peers accept a version of the current time, according to their reported clocks.
    pub(crate) fn is_accepted_by_all(&self, now: Reading) -> bool {
        epoch(now.time_ms, now.elapsed_ms) <= self.accepted_by_all
    }

    /// Whether a peer rejects a version of this time, according to its reported clock.
    pub(crate) fn is_refused_by(&self, peer: NodeId, version_ms: u64, now: Now) -> bool {
        let elapsed_ms = self.elapsed_ms(now.instant);
        let Some(clock) = self.clocks.get(&peer) else { return false };
        // A peer that is behind follows the majority that this node forms with the others.
        let own = epoch(self.reported_ms(now), elapsed_ms);
        let followed = own.min(self.others.reached_with_own).max(self.others.reached);
        let limit = clock.most.max(followed).saturating_add(self.max_skew_ms);
        epoch(version_ms, elapsed_ms) > limit
    }

    /// Until when versions wait for the clocks of peers after a start; `None` if they need not wait. Otherwise a node whose clock
    /// is wrong would issue versions that the others reject.
    pub(crate) fn waits_until(&self, now: Instant) -> Option<Instant> {
        let until = self.started + MAX_WAIT;
        let is_enough = self.others.count >= self.majority.min(self.peers);
        (now < until && !is_enough).then_some(until)
    }

    /// The node's time.
    fn present(&self, wall_ms: u64, elapsed_ms: i64) -> StartTime {
        let own = self.own(wall_ms, elapsed_ms);
        let is_ignored = self.is_refuted(own) && !self.is_declared;
        let own = if is_ignored { self.others.reached_with_own } else { own };
        self.corrected(own, self.others.reached)
    }

    /// The wall clock, or the time that versions have reached unless a majority contradicts that.
    fn own(&self, wall_ms: u64, elapsed_ms: i64) -> StartTime {
        let is_ignored = self.is_refuted(self.reached) && !self.is_declared;
        // It still counts toward a majority for an earlier time. Otherwise nodes whose persisted times differ after a restart
        // would drop them one after the other.
        let reached =
            if is_ignored { self.others.reached_with_own.min(self.reached) } else { self.reached };
        self.corrected(epoch(wall_ms, elapsed_ms), reached.max(self.common))
    }

    /// Returns `later` if the clock is behind it by more than half of the allowed skew. The other half is for ordinary skew.
    fn corrected(&self, clock: StartTime, later: StartTime) -> StartTime {
        if later.saturating_sub(clock) > self.max_skew_ms / 2 { later } else { clock }
    }

    fn is_refuted(&self, time: StartTime) -> bool {
        time > self.others.refuted_above
    }

    fn elapsed_ms(&self, now: Instant) -> i64 {
        elapsed_ms(self.started, now)
    }
}

pub(super) fn elapsed_ms(started: Instant, now: Instant) -> i64 {
    i64::try_from(now.saturating_duration_since(started).as_millis()).unwrap_or(i64::MAX)
}

pub(super) fn epoch(time_ms: u64, elapsed_ms: i64) -> StartTime {
    match i64::try_from(time_ms) {
        Ok(time_ms) if time_ms < END_MS.cast_signed() => time_ms - elapsed_ms,
        _ => UNKNOWN,
    }
}

pub(super) fn at(time: StartTime, elapsed_ms: i64) -> u64 {
    time.saturating_add(elapsed_ms).max(0).cast_unsigned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{MS, origin};

    const MAX_SKEW_MS: u64 = 10_000;
    const START_MS: u64 = 1_700_000_000_000;
    const HOUR_MS: u64 = 3_600_000;
    const YEAR_MS: u64 = 365 * 24 * HOUR_MS;

    /// The node n1 of a cluster, some time after its start.
    struct Desk {
        time: NodeTime,
        started: Instant,
        passed: Duration,
        wall_ms: u64,
    }

    fn desk(nodes: usize, ceiling_ms: u64) -> Desk {
        let started = origin();
        let ceiling = Timestamp::from_wall_ms(ceiling_ms);
        let time = NodeTime::new(nodes, MAX_SKEW_MS, ceiling, Timestamp::ZERO, started);
        Desk { time, started, passed: Duration::ZERO, wall_ms: START_MS }
    }

    impl Desk {
        fn now(&self, wall_ms: u64) -> Now {
            Now { instant: self.started + self.passed, wall_ms }
        }

        /// The other nodes tell their clocks.
        fn hear(&mut self, reported_ms: &[u64]) {
            let now = self.now(0).instant;
            let peers = || (2..).map(|number| NodeId::new(&format!("n{number}")).unwrap());
            for (peer, &reported_ms) in peers().zip(reported_ms) {
                self.time.hear(peer, reported_ms, now, now);
            }
            self.time.follow(peers().take(reported_ms.len()), self.now(self.wall_ms));
        }

        fn now_ms(&self, wall_ms: u64) -> u64 {
            self.time.now_ms(self.now(wall_ms))
        }
    }

    #[test]
    fn a_node_that_reaches_no_majority_does_not_follow_a_single_wrong_clock() {
        let mut desk = desk(5, 0);
        desk.hear(&[START_MS + 7_000; 4]);
        assert_eq!(desk.now_ms(START_MS), START_MS + 7_000);
        desk.hear(&[START_MS + 338_000]);
        assert_eq!(desk.now_ms(START_MS), START_MS + 7_000);
    }

    #[test]
    fn a_node_goes_by_its_wall_clock_while_the_others_are_near() {
        let mut desk = desk(3, 0);
        assert_eq!(desk.now_ms(START_MS), START_MS);
        desk.hear(&[START_MS + 4_000, START_MS - 9_000]);
        assert_eq!(desk.now_ms(START_MS), START_MS);
        assert_eq!(desk.now_ms(START_MS - 2_000), START_MS - 2_000);
    }

    #[test]
    fn one_clock_that_is_wrong_moves_no_other_node() {
        for wrong_ms in [0, START_MS - YEAR_MS, START_MS + HOUR_MS, START_MS + YEAR_MS, u64::MAX] {
            let mut desk = desk(3, 0);
            desk.hear(&[wrong_ms, START_MS]);
            assert_eq!(desk.now_ms(START_MS), START_MS, "{wrong_ms}");
        }
    }

    #[test]
    fn a_wall_clock_that_a_majority_contradicts_is_ignored() {
        let mut desk = desk(5, 0);
        desk.hear(&[START_MS, START_MS + 5, START_MS + 7]);
        for wrong_ms in [START_MS + HOUR_MS, START_MS + YEAR_MS] {
            assert_eq!(desk.now_ms(wrong_ms), START_MS + 5);
        }
        assert_eq!(desk.now_ms(u64::MAX), START_MS, "a clock that cannot be right is none");
        desk.hear(&[START_MS, START_MS]);
        assert_eq!(desk.now_ms(START_MS + HOUR_MS), START_MS + HOUR_MS, "two of five are too few");
    }

    #[test]
    fn write_floors_rise_to_a_time_that_a_majority_has_reached() {
        let mut desk = desk(5, 0);
        let agreed_ms = |desk: &Desk| desk.time.agreed_ms(desk.now(START_MS));
        assert_eq!(agreed_ms(&desk), 0, "no other node has told its clock");
        desk.hear(&[START_MS + HOUR_MS, START_MS - 3_000]);
        assert_eq!(agreed_ms(&desk), START_MS - 3_000);
        desk.hear(&[START_MS + HOUR_MS, START_MS + 5, START_MS - 3_000]);
        assert_eq!(agreed_ms(&desk), START_MS);
        assert_eq!(agreed_ms(&self::desk(1, 0)), START_MS);
    }

    #[test]
    fn a_clock_that_is_behind_a_majority_of_the_others_follows_it() {
        let mut desk = desk(3, 0);
        desk.wall_ms = START_MS - YEAR_MS;
        desk.hear(&[START_MS + 3, START_MS + 8]);
        assert_eq!(desk.now_ms(desk.wall_ms), START_MS + 8);
        desk.passed = 2_000 * MS;
        desk.hear(&[]);
        assert_eq!(desk.now_ms(desk.wall_ms), START_MS + 2_008, "when they are down, too");
        desk.hear(&[desk.wall_ms, desk.wall_ms]);
        assert_eq!(desk.now_ms(desk.wall_ms), desk.wall_ms, "unless they were wrong");
    }

    #[test]
    fn what_versions_have_reached_advances_with_monotonic_time_once_the_clock_is_set_back() {
        let mut desk = desk(3, 0);
        let ahead_ms = START_MS + YEAR_MS;
        desk.hear(&[ahead_ms, ahead_ms]);
        desk.time
            .reach(Timestamp::from_wall_ms(ahead_ms + 5_000), desk.time.read(desk.now(ahead_ms)));
        desk.passed = 60_000 * MS;
        assert_eq!(desk.now_ms(START_MS + 60_000), ahead_ms + 60_000);
        assert_eq!(desk.time.reported_ms(desk.now(START_MS)), ahead_ms + 60_000);
        assert_eq!(desk.now_ms(ahead_ms + 61_000), ahead_ms + 61_000, "until the clock is there");
    }

    #[test]
    fn after_a_restart_the_time_follows_from_the_ceiling_unless_a_majority_contradicts_it() {
        let ahead_ms = START_MS + YEAR_MS;
        let mut desk = desk(3, ahead_ms);
        assert_eq!(desk.now_ms(START_MS), ahead_ms - MAX_SKEW_MS);
        desk.hear(&[START_MS, START_MS]);
        assert_eq!(desk.now_ms(START_MS), START_MS);
        assert_eq!(desk.time.reported_ms(desk.now(START_MS)), START_MS);
        desk.passed = 60_000 * MS;
        desk.time.declare(ahead_ms, desk.now(0).instant);
        assert_eq!(desk.now_ms(START_MS), ahead_ms, "an operator knows better");
        assert_eq!(desk.time.reported_ms(desk.now(START_MS)), ahead_ms);
    }

    #[test]
    fn nodes_that_go_by_what_is_on_disk_agree_although_they_were_down_for_different_times() {
        let ahead_ms = START_MS + YEAR_MS;
        let mut pair = desk(2, ahead_ms);
        pair.hear(&[ahead_ms + HOUR_MS]);
        assert_eq!(pair.now_ms(START_MS), ahead_ms - MAX_SKEW_MS, "this may be a wrong clock");
        pair.hear(&[ahead_ms + 60_000]);
        assert_eq!(pair.now_ms(START_MS), ahead_ms + 60_000);
        let mut four = desk(4, ahead_ms);
        four.hear(&[ahead_ms, ahead_ms + 9_000, ahead_ms + 19_000]);
        assert_eq!(four.now_ms(START_MS), ahead_ms + 19_000);
    }

    #[test]
    fn a_fast_clock_cannot_drag_the_time_along_version_by_version() {
        let mut desk = desk(3, 0);
        for second in 0..1_000 {
            let version_ms = desk.now_ms(START_MS) + MAX_SKEW_MS;
            desk.time
                .reach(Timestamp::from_wall_ms(version_ms), desk.time.read(desk.now(START_MS)));
            desk.hear(&[START_MS + second * 1_000, START_MS]);
        }
        assert_eq!(desk.now_ms(START_MS), START_MS);
    }

    #[test]
    fn a_slow_answer_does_not_blur_what_is_known_of_a_clock() {
        let mut desk = desk(3, 0);
        let peer = NodeId::new("n2").unwrap();
        desk.hear(&[START_MS, START_MS]);
        let sent = desk.now(0).instant;
        desk.passed = 30_000 * MS;
        desk.time.hear(peer, START_MS + 1_000, sent, desk.now(0).instant);
        let now = desk.now(START_MS - HOUR_MS);
        desk.time.follow([peer, NodeId::new("n3").unwrap()].into_iter(), now);
        assert_eq!(desk.now_ms(START_MS - HOUR_MS), START_MS + 30_000);
    }

    #[test]
    fn the_first_versions_wait_for_the_clocks_of_peers_but_not_for_long() {
        let waits = |desk: &Desk| desk.time.waits_until(desk.now(0).instant).is_some();
        assert!(!waits(&desk(1, 0)));
        for (nodes, needed) in [(2, 1), (3, 2), (5, 3)] {
            let mut desk = desk(nodes, 0);
            desk.hear(&vec![START_MS; needed - 1]);
            assert!(waits(&desk));
            desk.hear(&vec![START_MS; needed]);
            assert!(!waits(&desk));
        }
        let mut desk = desk(3, 0);
        desk.passed = MAX_WAIT;
        assert!(!waits(&desk));
    }
}
