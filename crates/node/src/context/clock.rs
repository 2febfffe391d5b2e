//! The clock of a node: which versions it issues, which versions of others it accepts, and when values expire.

mod time;
mod unix;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use quorate_membership::{Membership, PeerState};
use quorate_planted::buggify;
use quorate_record::{ClockError, HybridClock, NodeId, Timestamp, Version, Writer};

pub(crate) use self::unix::UnixTime;
use self::{
    time::{NodeTime, Reading},
    unix::UnixClock,
};
use crate::{
    Now, StoreOp,
    context::{
        routing::Routing,
        waiters::{CoordinatorTimer, StoreWaiter, Timer},
    },
};

/// With more peers than this, clocks are not compared after every response.
const FEW_PEERS: usize = 16;
/// In such a cluster, clocks are compared at this interval, and whenever one has jumped.
const COMPARE_EVERY: Duration = Duration::from_millis(500);
/// The incarnation of a [spare writer](NodeClock::issue_plain) has this bit and no higher one.
const SPARE_WRITER: u64 = 1 << 58;

/// The state of a node's clock. All times are in milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClockStatus {
    /// The time from which the node derives versions. It differs from the wall clock while a majority of nodes contradicts that
    /// clock, or while versions are ahead because all clocks were ahead.
    pub time_ms: u64,
    /// The node's wall clock.
    pub wall_ms: u64,
    /// The highest time that its versions and its write floor have reached.
    pub version_ms: u64,
    /// The Unix time by which it expires values: its wall clock, or that of a majority that contradicts it. `None` while it
    /// cannot tell which clocks are right.
    pub expiry_ms: Option<u64>,
}

#[derive(Debug)]
pub(crate) struct NodeClock {
    versions: HybridClock,
    time: NodeTime,
    unix: UnixClock,
    max_skew_ms: u64,
    /// How far each peer's clock is ahead of this node's time.
    offsets_ms: BTreeMap<NodeId, i64>,
    /// The peers that are up and would reject this node's next version.
    behind: BTreeSet<NodeId>,
    /// When the clocks were last compared.
    compared: Option<Instant>,
    is_reserving: bool,
    ceiling_fault: Option<CeilingFault>,
    /// The ceiling that was persisted last, or is being persisted.
    ceiling: Timestamp,
    /// The incarnation for versions above the persisted ceiling. It changes at each start.
    spare_incarnation: u64,
}

/// Why the last ceiling is not persisted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CeilingFault {
    Late,
    Rejected,
}

impl NodeClock {
    /// The clock of a node in a cluster of `nodes`, given its persisted ceiling and write floor. `start_id` must be unique to this start.
    pub(crate) fn new(
        writer: Writer,
        start_id: u64,
        nodes: usize,
        max_skew_ms: u64,
        ceiling: Timestamp,
        floor: Timestamp,
        now: Instant,
    ) -> Self {
        Self {
            versions: HybridClock::new(writer, ceiling, max_skew_ms),
            time: NodeTime::new(nodes, max_skew_ms, ceiling, floor, now),
            unix: UnixClock::new(nodes, max_skew_ms, now),
            max_skew_ms,
            offsets_ms: BTreeMap::new(),
            behind: BTreeSet::new(),
            compared: None,
            is_reserving: false,
            ceiling_fault: None,
            ceiling,
            spare_incarnation: SPARE_WRITER | (start_id % SPARE_WRITER),
        }
    }

    pub(crate) fn writer(&self) -> Writer {
        self.versions.writer()
    }

    pub(crate) const fn max_skew_ms(&self) -> u64 {
        self.max_skew_ms
    }

    /// This node's time, in milliseconds since the Unix epoch; see [`NodeTime`].
    pub(crate) fn now_ms(&self, now: Now) -> u64 {
        self.time.now_ms(now)
    }

    /// This node's time at an earlier instant.
    pub(crate) fn time_ms_at(&self, earlier: Instant, now: Now) -> u64 {
        let since_ms = now.instant.saturating_duration_since(earlier).as_millis();
        self.now_ms(now).saturating_sub(since_ms.try_into().unwrap_or(u64::MAX))
    }

    /// The Unix time by which values expire, for a request in which at least `replicas` nodes take part.
    pub(crate) fn unix_time(&self, replicas: usize, now: Now) -> UnixTime {
        self.unix.time(replicas, now)
    }

    /// Whether the [Unix time](Self::unix_time) depends on a peer that has yet to report its clock.
    pub(crate) fn awaits_deciding_clock(&self, now: Now) -> bool {
        self.unix.awaits_deciding_clock(now)
    }

    /// The latest expiry that has passed for every node; 0 if that is not known.
    pub(crate) fn expired_everywhere_ms(&self, now: Now) -> u64 {
        self.unix.expired_everywhere_ms(now)
    }

    /// Notes a peer's wall clock, which precedes the response that [`peer_reported`](Self::peer_reported) gets.
    pub(crate) fn wall_clock_announced(&mut self, peer: NodeId, wall_ms: u64) {
        self.unix.announce(peer, wall_ms);
    }

    /// Sets the size of the cluster, and forgets the offsets of former members.
    pub(crate) fn set_nodes(&mut self, nodes: usize, peers: &Membership<NodeId>, now: Now) {
        self.offsets_ms.retain(|peer, _| peers.state(*peer).is_some());
        self.time.set_nodes(nodes);
        self.unix.set_nodes(nodes);
        self.compare(peers, now);
    }

    /// The time that this node reports to its peers.
    pub(crate) fn reported_ms(&self, now: Now) -> u64 {
        self.time.reported_ms(now)
    }

    /// The time that a majority of nodes, including this one, has reached.
    pub(crate) fn agreed_ms(&self, now: Now) -> u64 {
        self.time.agreed_ms(now)
    }

    /// The status for operators. `floor_ms` is the node's write floor.
    pub(crate) fn status(&self, floor_ms: u64, now: Now) -> ClockStatus {
        let version_ms = self.next_version_ms(now).max(floor_ms);
        let expiry_ms = self.unix_time(1, now).agreed_ms();
        ClockStatus { time_ms: self.now_ms(now), wall_ms: now.wall_ms, version_ms, expiry_ms }
    }

    /// The best estimate of the Unix time in milliseconds: that of a majority of clocks, or else this node's.
    pub(crate) fn unix_ms(&self, now: Now) -> u64 {
        self.unix_time(1, now).agreed_ms().unwrap_or(now.wall_ms)
    }

    /// The highest version that this node can have issued or seen.
    pub(crate) fn greatest_version(&self) -> Version {
        Version { timestamp: self.versions.last(), writer: self.versions.writer() }
    }

    /// The time of the next version that this node issues.
    pub(crate) fn next_version_ms(&self, now: Now) -> u64 {
        self.versions.last().wall_ms().max(self.time.now_ms(now))
    }

    pub(crate) fn issue(&mut self, now: Now, routing: &mut Routing) -> Option<Version> {
        if let Some(until) = self.time.waits_until(now.instant) {
            routing.set_timer(until, Timer::Coordinator(CoordinatorTimer::Clocks));
            return None;
        }
        self.issue_at(self.time.read(now), routing)
    }

    /// Like [`issue`](Self::issue), but also returns `None` if the known clocks suggest that any node may reject the version.
    pub(crate) fn issue_accepted(&mut self, now: Now, routing: &mut Routing) -> Option<Version> {
        let reading = self.time.read(now);
        let is_accepted =
            self.is_accepted_at(reading) && self.time.waits_until(now.instant).is_none();
        if is_accepted { self.issue_at(reading, routing) } else { None }
    }

    /// Like [`issue`](Self::issue), but does not wait for a ceiling that is late (`docs/design/deletes.md`).
    ///
    /// A restart could repeat a timestamp above the persisted ceiling, so such a version has a writer that ends with this process.
    pub(crate) fn issue_plain(&mut self, now: Now, routing: &mut Routing) -> Option<Version> {
        let version = self.issue(now, routing);
        if version.is_some()
            || !self.is_ceiling_late()
            || self.time.waits_until(now.instant).is_some()
        {
            return version;
        }
        let reading = self.time.read(now);
        let timestamp = self.versions.last().next().max(Timestamp::from_wall_ms(reading.time_ms));
        self.versions.observe(timestamp, reading.time_ms).ok()?;
        self.time.reach(timestamp, reading);
        let writer = Writer { incarnation: self.spare_incarnation, ..self.writer() };
        Some(Version { timestamp, writer })
    }

    fn issue_at(&mut self, reading: Reading, routing: &mut Routing) -> Option<Version> {
        self.reserve(reading.time_ms, routing);
        let version = self.versions.issue(reading.time_ms).ok()?;
        self.time.reach(version.timestamp, reading);
        Some(version)
    }

    pub(crate) fn is_ready(&self, now: Now, routing: &mut Routing) -> bool {
        if self.is_reserving {
            return false;
        }
        let until = self.time.waits_until(now.instant);
        until.into_iter().for_each(|until| {
            routing.set_timer(until, Timer::Coordinator(CoordinatorTimer::Clocks))
        });
        until.is_none()
    }

    pub(crate) fn observe(&mut self, seen: Timestamp, now: Now) -> Result<(), ClockError> {
        self.versions.observe(seen, self.time.now_ms(now))
    }

    /// Observes a version that this node stores. The ceiling follows it, at most once a second, so that a restart finds the time
    /// of the stored records.
    pub(crate) fn accept(
        &mut self,
        seen: Timestamp,
        now: Now,
        routing: &mut Routing,
    ) -> Result<(), ClockError> {
        let reading = self.time.read(now);
        self.versions.observe(seen, reading.time_ms)?;
        self.time.reach(seen, reading);
        if seen > self.ceiling {
            // Not up to the current time: a wrong clock must leave no trace unless a version is issued from it.
            self.reserve(seen.wall_ms(), routing);
        }
        Ok(())
    }

    pub(crate) fn keep_above(&mut self, floor: Timestamp, now: Instant) {
        self.time.keep_above(floor, now);
    }

    /// Raises the ceiling in advance, so that writes rarely wait for it.
    fn reserve(&mut self, time_ms: u64, routing: &mut Routing) {
        let is_overtaken = self.versions.last() > self.ceiling;
        if (!self.is_reserving || is_overtaken)
            && let Some(ceiling) = self.versions.reservation_due(time_ms)
        {
            let ceiling = match () {
                () if buggify!(SmallAllowance) => self.ceiling_ahead(1, time_ms),
                () if buggify!(LargeAllowance) => self.ceiling_ahead(3_000, time_ms),
                () => ceiling,
            };
            self.is_reserving = true;
            self.ceiling = ceiling;
            routing.store(StoreOp::ReserveClock { ceiling }, StoreWaiter::Ceiling { ceiling });
        }
    }

    fn ceiling_ahead(&self, ahead_ms: u64, time_ms: u64) -> Timestamp {
        let head_ms = self.versions.last().wall_ms().max(time_ms);
        Timestamp::from_wall_ms(head_ms + ahead_ms)
    }

    /// Handles the result of persisting the ceiling.
    pub(crate) fn reserved(&mut self, ceiling: Timestamp, is_persisted: bool) {
        self.is_reserving = false;
        self.ceiling_fault = (!is_persisted).then_some(CeilingFault::Rejected);
        if is_persisted { self.versions.reserved(ceiling) } else { self.ceiling = Timestamp::ZERO }
    }

    pub(crate) const fn note_late_versions(&mut self) {
        if self.is_reserving {
            self.ceiling_fault = Some(CeilingFault::Late);
        }
    }

    pub(crate) fn is_ceiling_late(&self) -> bool {
        self.ceiling_fault == Some(CeilingFault::Late)
    }

    /// Whether the node is running out of versions because it cannot persist its ceiling, as when its disk is full or hangs.
    pub(crate) const fn lacks_ceiling(&self) -> bool {
        self.ceiling_fault.is_some()
    }

    /// Continues from a version time that an operator has declared.
    pub(crate) fn declare(&mut self, time_ms: u64, now: Now, routing: &mut Routing) {
        self.time.declare(time_ms, now.instant);
        self.reserve(self.time.now_ms(now), routing); // so that a restart finds it
    }

    /// Notes the time in a peer's response to a request that was sent at `sent`.
    pub(crate) fn peer_reported(
        &mut self,
        peer: NodeId,
        reported_ms: u64,
        sent: Instant,
        peers: &Membership<NodeId>,
        now: Now,
    ) {
        let is_news = self.time.hear(peer, reported_ms, sent, now.instant)
            | self.unix.hear(peer, reported_ms, sent, now);
        let is_recent = self.compared.is_some_and(|at| now.instant < at + COMPARE_EVERY);
        if is_news || !is_recent || self.offsets_ms.len() <= FEW_PEERS {
            self.compare(peers, now);
        }
        let round_trip = now.instant.saturating_duration_since(sent);
        let half_ms = i64::try_from(round_trip.as_millis() / 2).unwrap_or(i64::MAX);
        let own_ms = self.time.now_ms(now);
        let offset_ms = reported_ms.wrapping_sub(own_ms).cast_signed().saturating_add(half_ms);
        self.offsets_ms.insert(peer, offset_ms);
    }

    /// Compares the clocks again. Call it when a clock or the state of a peer has changed.
    pub(crate) fn compare(&mut self, peers: &Membership<NodeId>, now: Now) {
        self.compared = Some(now.instant);
        let up = peers.iter().filter(|(_, state)| *state == PeerState::Up);
        let up: Vec<NodeId> = up.map(|(id, _)| id).collect();
        self.time.follow(up.iter().copied(), now);
        self.unix.compare(peers.iter(), now);
        self.behind = up.into_iter().filter(|peer| self.is_refused_by(*peer, now)).collect();
    }

    /// The peers that are up and would reject this node's next version.
    pub(crate) fn behind(&self) -> &BTreeSet<NodeId> {
        &self.behind
    }

    /// Whether all nodes would accept the next version, as far as their clocks are known.
    pub(crate) fn is_accepted_by_all(&self, now: Now) -> bool {
        self.is_accepted_at(self.time.read(now))
    }

    fn is_accepted_at(&self, reading: Reading) -> bool {
        self.versions.last().wall_ms() <= reading.time_ms && self.time.is_accepted_by_all(reading)
    }

    /// Whether `node` would reject the next version, as far as its clock is known.
    pub(crate) fn is_refused_by(&self, node: NodeId, now: Now) -> bool {
        let version_ms = self.next_version_ms(now);
        if node == self.writer().node {
            version_ms > self.time.now_ms(now) + self.max_skew_ms
        } else {
            self.time.is_refused_by(node, version_ms, now)
        }
    }

    /// How far a peer's clock is ahead, with an error of up to half a round trip.
    pub(crate) fn offset_ms(&self, peer: NodeId) -> Option<i64> {
        self.offsets_ms.get(&peer).copied()
    }

    /// The largest absolute offset of any peer's clock.
    pub(crate) fn max_offset_ms(&self) -> u64 {
        self.offsets_ms.values().copied().map(i64::unsigned_abs).max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        NodeOptions, Output,
        testing::{START_MS, id, start},
    };

    fn clock(nodes: usize) -> (NodeClock, Routing) {
        let writer = Writer { node: id("n1"), incarnation: 1 };
        let zero = Timestamp::ZERO;
        let now = start().instant;
        let clock = NodeClock::new(writer, 1, nodes, 10_000, zero, zero, now);
        (clock, Routing::new(id("n1"), &NodeOptions::default()))
    }

    /// The ceiling that the store is asked to persist.
    fn ceiling(routing: &mut Routing) -> Option<Timestamp> {
        match routing.poll_output()? {
            Output::Store { op: StoreOp::ReserveClock { ceiling }, .. } => Some(ceiling),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_version_waits_until_a_ceiling_above_it_is_persisted() {
        let (mut clock, mut routing) = clock(1);
        assert_eq!(clock.issue(start(), &mut routing), None);
        let ceiling = ceiling(&mut routing).expect("the store is asked");
        assert!(!clock.is_ready(start(), &mut routing));
        clock.reserved(ceiling, true);
        assert!(clock.is_ready(start(), &mut routing));
        let version = clock.issue(start(), &mut routing).expect("it may be issued");
        assert!(version.timestamp <= ceiling && version.timestamp.wall_ms() == START_MS);
    }

    #[test]
    fn versions_above_a_late_ceiling_increase_and_differ_from_those_of_other_starts() {
        let (usual, mut routing) = clock(1);
        let zero = Timestamp::ZERO;
        let [first, second] = [1, u64::MAX].map(|start_id| {
            let mut clock =
                NodeClock::new(usual.writer(), start_id, 1, 10_000, zero, zero, start().instant);
            assert_eq!(clock.issue_plain(start(), &mut routing), None);
            clock.note_late_versions();
            assert_eq!(clock.issue(start(), &mut routing), None);
            let spare = [(); 2].map(|()| clock.issue_plain(start(), &mut routing).unwrap());
            clock.reserved(ceiling(&mut routing).unwrap(), true);
            let next = clock.issue_plain(start(), &mut routing).unwrap();
            assert!(spare[0].timestamp < spare[1].timestamp && spare[1].timestamp < next.timestamp);
            assert!(next.writer == usual.writer() && spare[0].writer != next.writer);
            spare[0]
        });
        assert!(first.timestamp == second.timestamp && first != second);
        assert!(!second.is_dot() && second.to_atomic() != second);
    }

    #[test]
    fn a_ceiling_that_could_not_be_persisted_is_requested_again() {
        let (mut clock, mut routing) = clock(1);
        clock.issue(start(), &mut routing);
        let ceiling = ceiling(&mut routing).expect("the store is asked");
        clock.reserved(ceiling, false);
        assert_eq!(clock.issue(start(), &mut routing), None);
        assert_eq!(self::ceiling(&mut routing), Some(ceiling));
    }

    #[test]
    fn the_first_version_waits_for_the_clocks_of_peers() {
        let (mut clock, mut routing) = clock(3);
        assert_eq!(clock.issue(start(), &mut routing), None);
        assert_eq!(routing.poll_output(), None);
        assert!(routing.next_wake().is_some(), "but not for ever");
    }

    #[test]
    fn the_offset_of_a_former_member_is_forgotten() {
        let (mut clock, _) = clock(3);
        let now = start();
        let peers =
            |name| Membership::new([id(name)], NodeOptions::default().membership, now.instant);
        clock.peer_reported(id("n2"), START_MS + 4_000, now.instant, &peers("n2"), now);
        assert_eq!(clock.max_offset_ms(), 4_000);
        clock.set_nodes(2, &peers("n3"), now);
        assert_eq!(clock.max_offset_ms(), 0);
    }

    #[test]
    fn a_version_that_is_too_far_ahead_is_not_accepted() {
        let (mut clock, mut routing) = clock(1);
        let ahead = |ms| Timestamp::from_wall_ms(START_MS + ms);
        assert!(clock.accept(ahead(60_000), start(), &mut routing).is_err());
        assert!(clock.accept(ahead(9_000), start(), &mut routing).is_ok());
        assert_eq!(clock.next_version_ms(start()), START_MS + 9_000);
    }
}
