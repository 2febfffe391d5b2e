//! The failure detector.
//!
//! Only responses to pings train the detector. Other responses show that a peer is alive, but they can arrive
//! microseconds apart, which would make a 20 ms pause look like a failure.
//!
//! Pinging every peer every 500 ms would overload a large cluster. With more than 16 peers, a node pings
//! healthy ones only every 7 s. A late response to a request triggers a ping, so failures that affect clients
//! are still detected quickly.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Debug;
use std::time::{Duration, Instant};

use crate::peer::{Peer, Silence, SilenceKind};
use crate::{Evidence, MembershipOptions, PeerState};

/// A request or a notification to the driver of a [`Membership`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipAction<I> {
    /// Send a ping to `peer`, and report the response with [`Membership::ponged`]. Each peer is
    /// pinged at most once per [`MembershipOptions::ping_every`]. If the ping cannot be sent, there
    /// is no need to report that.
    Ping {
        /// A connected peer.
        peer: I,
    },
    /// The state of `peer` changed.
    Changed {
        /// The peer.
        peer: I,
        /// The previous state.
        from: PeerState,
        /// The new state; differs from `from`.
        to: PeerState,
    },
}

/// With more peers than this, responsive peers are pinged less often ("rest").
const FEW_PEERS: usize = 16;
/// The reduced ping interval, as a multiple of [`MembershipOptions::ping_every`]. The default works
/// out to 7 s, which stays below the 10 s after which an idle connection may be closed.
const RESTING_INTERVALS: u32 = 14;
/// Resting peers are pinged in groups of this size, because waking up costs more than sending a
/// ping.
const PINGED_TOGETHER: u32 = 8;

/// A failure detector that tracks whether each peer is up, suspect or down, as seen from this node.
///
/// Its inputs are connection events. A peer is *connected* from its first completed handshake until
/// its last connection closes. Events for a peer that is not being watched (see [`new`](Self::new))
/// are ignored.
///
/// A peer starts as suspect. It is up as soon as it connects, and down as soon as its last
/// connection closes or a connection attempt fails. A connected peer that stops responding (because
/// it is paused, or the connection is half-open) becomes suspect, then down, and is up again after
/// its next response.
///
/// The timeouts come from a phi accrual detector (Hayashibara et al., "The φ Accrual Failure
/// Detector", 2004), which measures the intervals between the peer's responses to pings. If most
/// connected peers stop responding at the same time, this node is probably the one that is cut off,
/// so it waits longer before marking them down. Correctness must not depend on these states.
///
/// With more than 16 peers, responsive ones are pinged less often, which the method names call
/// *resting*. After responding to a ping, a peer is pinged again after 14 times
/// [`MembershipOptions::ping_every`], or as soon as a response is [overdue](Self::overdue). Time
/// spent resting does not count toward its timeouts.
#[derive(Clone, Debug)]
pub struct Membership<I> {
    peers: BTreeMap<I, Peer>,
    options: MembershipOptions,
    least_rest: Duration,
    actions: VecDeque<MembershipAction<I>>,
}

impl<I: Copy + Ord + Debug> Membership<I> {
    /// Starts watching `peers`, all initially disconnected. Do not include this node itself.
    ///
    /// # Panics
    /// If an option is out of range; see [`MembershipOptions::is_valid`].
    pub fn new(
        peers: impl IntoIterator<Item = I>,
        options: MembershipOptions,
        now: Instant,
    ) -> Self {
        assert!(options.is_valid(), "options out of range: {options:?}");
        let peers = peers.into_iter().map(|peer| (peer, Peer::new(&options, now))).collect();
        let least_rest = Duration::ZERO;
        let mut membership = Self { peers, options, least_rest, actions: VecDeque::new() };
        membership.set_rests(now);
        membership
    }

    /// The extra time, beyond [`MembershipOptions::ping_every`], between pings to a responsive
    /// peer. Zero with up to 16 peers, unless a minimum was [set](Self::set_least_rest).
    pub fn longest_rest(&self) -> Duration {
        let intervals = if self.peers.len() > FEW_PEERS { RESTING_INTERVALS } else { 1 };
        let rest = self.options.ping_every * (intervals - 1);
        rest.max(self.least_rest)
    }

    /// Adds at least `rest` to the interval between pings to a responsive peer, however few peers
    /// there are. The failure of a peer that gets no other requests is then detected up to that
    /// much later.
    pub fn set_least_rest(&mut self, rest: Duration, now: Instant) {
        self.least_rest = rest;
        self.set_rests(now);
    }

    fn set_rests(&mut self, now: Instant) {
        let rest = self.longest_rest();
        let count = u32::try_from(self.peers.len()).unwrap_or(1);
        let interval = self.options.ping_every + rest;
        for (number, known) in (0..).zip(self.peers.values_mut()) {
            let first_of_group = number - number % PINGED_TOGETHER;
            known.set_rest(rest, now + interval * first_of_group / count);
        }
    }

    /// Replaces the set of watched peers. New peers start disconnected; the others keep their
    /// state.
    pub fn set_peers(&mut self, peers: impl IntoIterator<Item = I>, now: Instant) {
        let mut before = std::mem::take(&mut self.peers);
        let known =
            |peer: I| (peer, before.remove(&peer).unwrap_or_else(|| Peer::new(&self.options, now)));
        self.peers = peers.into_iter().map(known).collect();
        self.set_rests(now);
        let is_watched = |action: &MembershipAction<I>| match action {
            MembershipAction::Ping { peer } | MembershipAction::Changed { peer, .. } => {
                self.peers.contains_key(peer)
            }
        };
        self.actions.retain(is_watched);
    }

    /// Records that a connection to `peer` was established and its handshake completed.
    pub fn connected(&mut self, peer: I, now: Instant) {
        self.change(peer, |known, _| known.connect(now));
        self.ping_if_due(peer, now);
    }

    /// Records that the last connection to `peer` closed, or that a connection attempt failed.
    pub fn lost(&mut self, peer: I, _now: Instant) {
        self.change(peer, |known, _| known.disconnect());
    }

    /// Records a response of any kind from `peer`, which proves that messages pass in both
    /// directions.
    pub fn heard(&mut self, peer: I, now: Instant) {
        self.change(peer, |known, _| known.answer(now));
    }

    /// Records a message from `peer` that is not a response. It appears in the
    /// [`evidence`](Self::evidence), but does not change the peer's state.
    pub fn spoke(&mut self, peer: I, now: Instant) {
        if let Some(known) = self.peers.get_mut(&peer) {
            known.speak(now);
        }
    }

    /// Records the response from `peer` to the ping sent at `sent_at`.
    pub fn ponged(&mut self, peer: I, sent_at: Instant, now: Instant) {
        self.change(peer, |known, options| known.pong(sent_at, now, options));
    }

    /// Advances time. Call this at [`next_wake`](Self::next_wake); extra calls are harmless.
    ///
    /// If the call is late by more than [`MembershipOptions::ping_every`], this node itself was
    /// paused, and responses from its peers may still be unread. The delay is then not counted
    /// against the peers. Otherwise a node that resumes after a pause would mark all its healthy
    /// peers down.
    pub fn tick(&mut self, now: Instant) {
        let late =
            self.next_wake().map_or(Duration::ZERO, |due| now.saturating_duration_since(due));
        let own_pause = if late > self.options.ping_every { late } else { Duration::ZERO };
        for known in self.peers.values_mut() {
            known.exclude_own_pause(own_pause, now);
        }
        let silences = self.silences_to_judge(now);
        for (&peer, known) in &mut self.peers {
            let from = known.state;
            let shared = known.silence().is_some_and(|Silence { since, .. }| {
                is_shared_by_most(since, &silences, self.options.ping_every * 3 / 2)
            });
            known.advance(shared, &self.options, now);
            let to = known.state;
            if from != to {
                self.actions.push_back(MembershipAction::Changed { peer, from, to });
            }
            if known.take_ping(&self.options, now) {
                self.actions.push_back(MembershipAction::Ping { peer });
            }
        }
    }

    /// Whether [`poll_action`](Self::poll_action) would return an action.
    #[must_use]
    pub fn has_action(&self) -> bool {
        !self.actions.is_empty()
    }

    /// The next action; `None` until the next event.
    pub fn poll_action(&mut self) -> Option<MembershipAction<I>> {
        self.actions.pop_front()
    }

    /// When to call [`tick`](Self::tick) next, which may be in the past; `None` if no timer is
    /// needed.
    pub fn next_wake(&self) -> Option<Instant> {
        self.peers.values().filter_map(|known| known.next_wake(&self.options)).min()
    }

    /// The state of `peer`; `None` if it is not watched.
    pub fn state(&self, peer: I) -> Option<PeerState> {
        self.peers.get(&peer).map(|known| known.state)
    }

    /// Whether `peer` is watched and up.
    pub fn is_up(&self, peer: I) -> bool {
        self.state(peer) == Some(PeerState::Up)
    }

    /// The smoothed round-trip time to `peer`: a moving average that gives the latest sample a
    /// weight of 1/8, as in RFC 6298 §2. `None` until the peer has responded to a ping.
    pub fn rtt(&self, peer: I) -> Option<Duration> {
        self.peers.get(&peer).and_then(Peer::rtt)
    }

    /// The observations that led to the state of `peer`; `None` if it is not watched.
    ///
    /// The observations cover only this node's link to the peer. Another node may see the peer in a
    /// different state.
    pub fn evidence(&self, peer: I, now: Instant) -> Option<Evidence> {
        self.peers.get(&peer).map(|known| known.evidence(now))
    }

    /// Records that the response to a request sent to `peer` at `sent` is overdue. Unless the peer
    /// has responded to something else since then, it stops being [prompt](Self::is_prompt) until
    /// its next response, and any [extended ping interval](Self) is cut short.
    pub fn overdue(&mut self, peer: I, sent: Instant) {
        if let Some(known) = self.peers.get_mut(&peer) {
            known.mark_overdue(sent, &self.options);
        }
    }

    /// Cuts short the [extended ping interval](Self) of `peer`, so that its next ping is sent at
    /// the normal interval. Use this when the ping or its response has news to carry. A response to
    /// an earlier ping does not cancel the new one.
    pub fn end_rest(&mut self, peer: I, now: Instant) {
        if let Some(known) = self.peers.get_mut(&peer) {
            known.end_rest(now, &self.options);
        }
    }

    /// Cuts short the extended ping interval of every peer, so that each gets its next ping at the
    /// normal interval.
    pub fn end_rests(&mut self, now: Instant) {
        self.peers.values_mut().for_each(|known| known.end_rest(now, &self.options));
    }

    /// Whether `peer` is up, is not slow and has no overdue response. Prefer such peers when there
    /// is a choice. This detects a paused peer long before it becomes
    /// [suspect](PeerState::Suspect), because it tracks responses to all requests, not only to
    /// pings. It does not affect the peer's state.
    pub fn is_prompt(&self, peer: I) -> bool {
        self.peers.get(&peer).is_some_and(Peer::is_prompt)
    }

    /// The [round-trip time](Self::rtt) to `peer` if it is [prompt](Self::is_prompt), and `None`
    /// otherwise. The inner option is `None` if no round trip has been measured yet.
    pub fn prompt_rtt(&self, peer: I) -> Option<Option<Duration>> {
        self.peers.get(&peer).filter(|known| known.is_prompt()).map(Peer::rtt)
    }

    /// All watched peers with their states, in the order of their ids.
    pub fn iter(&self) -> impl Iterator<Item = (I, PeerState)> + '_ {
        self.peers.iter().map(|(&peer, known)| (peer, known.state))
    }

    /// How long each connected peer has been unresponsive; empty unless some peer is due to be
    /// marked down.
    fn silences_to_judge(&self, now: Instant) -> Vec<Silence> {
        let is_due = |known: &Peer| {
            known.state != PeerState::Down && known.is_silent_too_long(&self.options, now)
        };
        if !self.peers.values().any(is_due) {
            return Vec::new();
        }
        self.peers.values().filter_map(Peer::silence).collect()
    }

    fn change(&mut self, peer: I, change: impl FnOnce(&mut Peer, &MembershipOptions)) {
        let Some(known) = self.peers.get_mut(&peer) else { return };
        let from = known.state;
        change(known, &self.options);
        let to = known.state;
        if from != to {
            self.actions.push_back(MembershipAction::Changed { peer, from, to });
        }
    }

    fn ping_if_due(&mut self, peer: I, now: Instant) {
        let Some(known) = self.peers.get_mut(&peer) else { return };
        if known.take_ping(&self.options, now) {
            self.actions.push_back(MembershipAction::Ping { peer });
        }
    }
}

/// Whether more than half of the connected peers, and at least two, stopped responding at about the
/// time `since`. Peers that stopped responding much earlier are not counted.
fn is_shared_by_most(since: Instant, silences: &[Silence], together: Duration) -> bool {
    let mut count = 0;
    let mut with_it = 0;
    for other in silences.iter().filter(|other| other.since + together >= since) {
        let is_early = other.since <= since + together;
        let is_with_it = match other.kind {
            SilenceKind::Regular => is_early,
            // This peer is pinged rarely, so it may have failed at the same time and been pinged
            // only later.
            SilenceKind::Asked => true,
            // This peer has not been pinged since, so whether it is responsive is unknown.
            SilenceKind::Resting if is_early => continue,
            SilenceKind::Resting => false,
        };
        count += 1;
        with_it += usize::from(is_with_it);
    }
    with_it >= 2 && with_it * 2 > count
}

#[cfg(test)]
mod tests {
    use super::MembershipAction::{Changed, Ping};
    use super::PeerState::{Down, Suspect, Up};
    use super::*;
    use crate::Reason;

    #[expect(clippy::disallowed_methods, reason = "any instant will do as the origin of a test")]
    fn origin() -> Instant {
        Instant::now()
    }

    fn ms(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    fn watch(peers: &[u8]) -> (Membership<u8>, Instant) {
        let start = origin();
        (Membership::new(peers.iter().copied(), MembershipOptions::default(), start), start)
    }

    fn actions(peers: &mut Membership<u8>) -> Vec<MembershipAction<u8>> {
        std::iter::from_fn(|| peers.poll_action()).collect()
    }

    /// Ticks at every `next_wake` until `until`; returns all actions.
    fn run(peers: &mut Membership<u8>, until: Instant) -> Vec<MembershipAction<u8>> {
        while let Some(at) = peers.next_wake().filter(|&at| at <= until) {
            peers.tick(at);
        }
        actions(peers)
    }

    #[test]
    fn a_peer_that_was_never_connected_is_suspect_and_then_down() {
        let (mut peers, start) = watch(&[2]);
        assert_eq!(peers.state(2), Some(Suspect));
        assert_eq!(
            run(&mut peers, start + ms(2000)),
            [Changed { peer: 2, from: Suspect, to: Down }]
        );
        assert_eq!(peers.next_wake(), None);
    }

    #[test]
    fn a_connected_peer_is_up_and_pinged_at_once() {
        let (mut peers, start) = watch(&[2]);
        peers.connected(2, start);
        assert_eq!(
            actions(&mut peers),
            [Changed { peer: 2, from: Suspect, to: Up }, Ping { peer: 2 }]
        );
        assert_eq!(peers.evidence(2, start).unwrap().last_answered, Some(start));
    }

    #[test]
    fn a_lost_connection_makes_a_peer_down_at_once() {
        let (mut peers, start) = watch(&[2, 3]);
        peers.connected(2, start);
        actions(&mut peers);
        peers.lost(2, start + ms(1));
        peers.lost(2, start + ms(2));
        peers.lost(3, start + ms(3));
        assert_eq!(
            actions(&mut peers),
            [Changed { peer: 2, from: Up, to: Down }, Changed { peer: 3, from: Suspect, to: Down }]
        );
        assert_eq!(peers.next_wake(), None);
    }

    #[test]
    fn a_silent_peer_is_suspect_then_down_and_up_again_after_an_answer() {
        let (mut peers, start) = watch(&[2]);
        peers.connected(2, start);
        actions(&mut peers);
        let ping = Ping { peer: 2 };
        assert_eq!(
            run(&mut peers, start + ms(1900)),
            [
                ping,
                ping,
                Changed { peer: 2, from: Up, to: Suspect },
                ping,
                Changed { peer: 2, from: Suspect, to: Down },
            ]
        );
        peers.heard(2, start + ms(1900));
        assert_eq!(actions(&mut peers), [Changed { peer: 2, from: Down, to: Up }]);
    }

    #[test]
    fn a_peer_that_answers_requests_but_no_pings_stays_up() {
        let (mut peers, start) = watch(&[2]);
        peers.connected(2, start);
        actions(&mut peers);
        for i in 1..20 {
            let now = start + ms(900) * i;
            assert!(run(&mut peers, now).iter().all(|action| *action == Ping { peer: 2 }));
            peers.heard(2, now);
        }
        assert_eq!(peers.state(2), Some(Up));
    }

    #[test]
    fn an_answer_after_the_loss_of_the_connection_does_not_make_a_peer_up() {
        let (mut peers, start) = watch(&[2]);
        peers.connected(2, start);
        peers.lost(2, start + ms(10));
        actions(&mut peers);
        peers.heard(2, start + ms(11));
        peers.ponged(2, start, start + ms(12));
        assert_eq!(actions(&mut peers), []);
        assert_eq!(peers.state(2), Some(Down));
        let evidence = peers.evidence(2, start + ms(13)).unwrap();
        assert_eq!(evidence.last_answered, Some(start + ms(12)));
        assert_eq!((evidence.reason, evidence.phi), (Reason::Disconnected, None));
        assert_eq!(peers.rtt(2), None);
    }

    #[test]
    fn a_silent_peer_does_not_affect_the_others() {
        let (mut peers, start) = watch(&[2, 3]);
        peers.connected(2, start);
        peers.connected(3, start);
        for i in 1..=5 {
            let now = start + ms(500) * i;
            run(&mut peers, now);
            peers.ponged(3, now, now + ms(1));
        }
        assert_eq!(peers.iter().collect::<Vec<_>>(), [(2, Down), (3, Up)]);
    }

    #[test]
    fn the_round_trip_time_is_a_moving_average() {
        let (mut peers, start) = watch(&[2]);
        peers.connected(2, start);
        peers.ponged(2, start, start + ms(8));
        assert_eq!(peers.rtt(2), Some(ms(8)));
        peers.ponged(2, start + ms(500), start + ms(516));
        assert_eq!(peers.rtt(2), Some(ms(9)));
    }

    #[test]
    fn a_pause_of_the_peer_counts_as_a_round_trip_of_two_ping_intervals_at_most() {
        let (mut peers, start) = watch(&[2]);
        peers.connected(2, start);
        peers.ponged(2, start, start + ms(3_600_000));
        assert_eq!(peers.rtt(2), Some(ms(1000)));
    }

    #[test]
    fn a_node_that_was_stopped_itself_does_not_mark_its_peers_down() {
        let (mut peers, start) = watch(&[2]);
        peers.connected(2, start);
        actions(&mut peers);
        peers.tick(start + ms(60_000));
        assert_eq!(actions(&mut peers), [Ping { peer: 2 }]);
        assert_eq!(peers.state(2), Some(Up));
        run(&mut peers, start + ms(62_000));
        assert_eq!(peers.state(2), Some(Down));
    }

    #[test]
    fn a_flapping_connection_causes_no_extra_pings() {
        let (mut peers, start) = watch(&[2]);
        for i in 0..100 {
            peers.connected(2, start + ms(i));
            peers.lost(2, start + ms(i));
        }
        let pings = actions(&mut peers).into_iter().filter(|a| *a == Ping { peer: 2 }).count();
        assert_eq!(pings, 1);
    }

    #[test]
    fn a_peer_with_an_overdue_answer_is_not_prompt_until_its_next_answer() {
        let (mut peers, start) = watch(&[2]);
        assert!(!peers.is_prompt(2), "not connected");
        peers.connected(2, start);
        assert!(peers.is_prompt(2));
        peers.heard(2, start + ms(10));
        peers.overdue(2, start + ms(5));
        assert!(peers.is_prompt(2), "it has answered since");
        peers.overdue(2, start + ms(11));
        assert!(!peers.is_prompt(2));
        assert_eq!(peers.state(2), Some(Up));
        peers.heard(2, start + ms(12));
        assert!(peers.is_prompt(2));
    }

    /// Responds to pings to the peers in `answering` after `rtt`, until `until`. Returns the state
    /// changes.
    fn answer_pings(
        peers: &mut Membership<u8>,
        answering: &[u8],
        rtt: impl Fn(Instant) -> Duration,
        until: Instant,
    ) -> Vec<MembershipAction<u8>> {
        let mut changes = Vec::new();
        while let Some(at) = peers.next_wake().filter(|&at| at <= until) {
            peers.tick(at);
            for action in actions(peers) {
                match action {
                    Ping { peer } if answering.contains(&peer) => {
                        peers.ponged(peer, at, at + rtt(at));
                    }
                    Ping { .. } => {}
                    Changed { .. } => changes.push(action),
                }
            }
            changes.extend(actions(peers));
        }
        changes
    }

    #[test]
    fn a_peer_with_pauses_of_300_ms_stays_up() {
        let (mut peers, start) = watch(&[2]);
        peers.connected(2, start);
        actions(&mut peers);
        let paused = |now: Instant| {
            let since = now.saturating_duration_since(start).as_millis();
            if since / 500 % 10 == 9 { ms(300) } else { ms(1) }
        };
        assert_eq!(answer_pings(&mut peers, &[2], paused, start + ms(60_000)), []);
    }

    #[test]
    fn a_stopped_peer_is_down_within_two_seconds() {
        let (mut peers, start) = watch(&[2]);
        peers.connected(2, start);
        actions(&mut peers);
        answer_pings(&mut peers, &[2], |_| ms(1), start + ms(30_000));
        let stopped = peers.evidence(2, start).unwrap().last_answered.unwrap();
        let changes = run(&mut peers, stopped + ms(2_000));
        let last = Changed { peer: 2, from: Suspect, to: Down };
        assert!(changes.contains(&last), "{changes:?}");
    }

    #[test]
    fn a_peer_that_answers_late_is_slow_and_not_down() {
        let (mut peers, start) = watch(&[2]);
        peers.connected(2, start);
        actions(&mut peers);
        answer_pings(&mut peers, &[2], |_| ms(2), start + ms(10_000));
        let reason = |peers: &Membership<u8>| peers.evidence(2, start).unwrap().reason;
        assert_eq!((reason(&peers), peers.is_prompt(2)), (Reason::Answers, true));
        answer_pings(&mut peers, &[2], |_| ms(200), start + ms(20_000));
        assert_eq!(peers.state(2), Some(Up));
        assert_eq!((reason(&peers), peers.is_prompt(2)), (Reason::Slow, false));
        answer_pings(&mut peers, &[2], |_| ms(2), start + ms(40_000));
        assert_eq!((reason(&peers), peers.is_prompt(2)), (Reason::Answers, true));
    }

    #[test]
    fn a_peer_that_sends_requests_but_no_answers_is_down_with_a_reason_of_its_own() {
        let (mut peers, start) = watch(&[2, 3, 4, 5]);
        (2..=5).for_each(|peer| peers.connected(peer, start));
        for i in 1..=20 {
            let now = start + ms(100) * i;
            answer_pings(&mut peers, &[4, 5], |_| ms(1), now);
            peers.spoke(2, now);
            peers.heard(4, now);
            peers.heard(5, now);
        }
        let end = start + ms(2_000);
        let seen = |peer| (peers.state(peer).unwrap(), peers.evidence(peer, end).unwrap().reason);
        assert_eq!(seen(2), (Down, Reason::OneWay));
        assert_eq!(seen(3), (Down, Reason::Silent));
        assert_eq!(seen(4), (Up, Reason::Answers));
        assert!(peers.evidence(2, end).unwrap().phi > peers.evidence(4, end).unwrap().phi);
    }

    #[test]
    fn if_all_peers_fall_silent_together_they_are_marked_down_later() {
        let (mut peers, start) = watch(&[2, 3, 4]);
        (2..=4).for_each(|peer| peers.connected(peer, start));
        answer_pings(&mut peers, &[2, 3, 4], |_| ms(1), start + ms(10_000));
        let options = MembershipOptions::default();

        answer_pings(&mut peers, &[], |_| ms(1), start + ms(10_000) + options.down_after);
        let suspects = [(2, Suspect), (3, Suspect), (4, Suspect)];
        assert_eq!(peers.iter().collect::<Vec<_>>(), suspects);
        assert_eq!(peers.evidence(3, start).unwrap().reason, Reason::SelfDoubt);

        let longest = options.down_after + options.doubt_self_for;
        answer_pings(&mut peers, &[], |_| ms(1), start + ms(10_000) + longest);
        assert_eq!(peers.iter().collect::<Vec<_>>(), [(2, Down), (3, Down), (4, Down)]);
    }

    #[test]
    fn a_silent_peer_is_down_at_once_when_most_others_answer_again() {
        let (mut peers, start) = watch(&[2, 3, 4]);
        (2..=4).for_each(|peer| peers.connected(peer, start));
        answer_pings(&mut peers, &[2, 3, 4], |_| ms(1), start + ms(10_000));
        answer_pings(&mut peers, &[], |_| ms(1), start + ms(12_000));
        assert_eq!(peers.state(2), Some(Suspect));
        peers.heard(3, start + ms(12_000));
        peers.heard(4, start + ms(12_000));
        answer_pings(&mut peers, &[3, 4], |_| ms(1), start + ms(12_500));
        assert_eq!(peers.iter().collect::<Vec<_>>(), [(2, Down), (3, Up), (4, Up)]);
    }

    #[test]
    fn peers_that_were_silent_long_before_do_not_delay_the_mark() {
        let (mut peers, start) = watch(&[2, 3, 4, 5]);
        (2..=5).for_each(|peer| peers.connected(peer, start));
        answer_pings(&mut peers, &[3, 4, 5], |_| ms(1), start + ms(10_000));
        answer_pings(&mut peers, &[4, 5], |_| ms(1), start + ms(12_000));
        assert_eq!(peers.iter().collect::<Vec<_>>(), [(2, Down), (3, Down), (4, Up), (5, Up)]);
    }

    /// A hundred peers, which have answered all pings for a minute.
    fn crowd() -> (Membership<u8>, Instant) {
        let all: Vec<u8> = (0..100).collect();
        let (mut peers, start) = watch(&all);
        all.iter().for_each(|&peer| peers.connected(peer, start));
        let end = start + ms(60_000);
        assert_eq!(answer_pings(&mut peers, &all, |_| ms(1), end)[100..], []);
        (peers, end)
    }

    #[test]
    fn delayed_first_pings_are_corrected_before_the_peer_rests() {
        let (mut peers, start) = watch(&[2]);
        peers.set_least_rest(ms(20_000), start);
        peers.connected(2, start);
        (0..10).for_each(|ping| peers.ponged(2, start + ms(ping), start + ms(300)));
        let end = start + ms(1_500);
        answer_pings(&mut peers, &[2], |_| ms(1), end);
        assert!(peers.evidence(2, end).unwrap().usual_rtt.unwrap() < ms(20));
        assert!(peers.next_wake() > Some(start + ms(10_000)));
    }

    #[test]
    fn many_peers_are_pinged_seldom_and_in_small_groups() {
        let (mut peers, start) = crowd();
        let all: Vec<u8> = (0..100).collect();
        let mut pinged = vec![0; 28];
        while let Some(at) = peers.next_wake().filter(|&at| at < start + ms(14_000)) {
            peers.tick(at);
            for action in actions(&mut peers) {
                let Ping { peer } = action else { panic!("{action:?}") };
                pinged[usize::try_from((at - start).as_millis() / 500).unwrap()] += 1;
                peers.ponged(peer, at, at + ms(1));
            }
        }
        assert_eq!(peers.longest_rest(), ms(6_500));
        assert!(pinged.iter().all(|count| *count <= 16), "{pinged:?}");
        assert!((195..=205).contains(&pinged.iter().sum::<i32>()), "{pinged:?}");
        assert!(all.iter().all(|&peer| peers.is_up(peer)));
    }

    #[test]
    fn a_resting_peer_with_an_overdue_answer_is_pinged_at_once_and_then_down_as_soon_as_others() {
        let (mut peers, now) = crowd();
        let others: Vec<u8> = (1..100).collect();
        peers.overdue(0, now);
        let next = peers.next_wake().unwrap();
        peers.tick(next.max(now));
        assert!(actions(&mut peers).contains(&Ping { peer: 0 }));
        let changes = answer_pings(&mut peers, &others, |_| ms(1), now + ms(2_000));
        let expected = [
            Changed { peer: 0, from: Up, to: Suspect },
            Changed { peer: 0, from: Suspect, to: Down },
        ];
        assert_eq!(changes, expected);
    }

    #[test]
    fn a_rest_that_is_ended_brings_one_more_ping_even_while_one_is_under_way() {
        let (mut peers, start) = crowd();
        let at = start + ms(500);
        peers.end_rests(at);
        peers.tick(at);
        assert_eq!(actions(&mut peers).len(), 100);
        peers.end_rest(0, at + ms(1));
        (0..100).for_each(|peer| peers.ponged(peer, at, at + ms(2)));
        peers.tick(at + ms(499));
        assert_eq!(actions(&mut peers), []);
        peers.tick(at + ms(500));
        let pinged = actions(&mut peers);
        assert!(pinged.contains(&Ping { peer: 0 }) && pinged.len() <= 17, "{pinged:?}");
    }

    #[test]
    fn if_all_of_many_peers_fall_silent_together_they_are_marked_down_later() {
        let (mut peers, now) = crowd();
        let options = MembershipOptions::default();
        answer_pings(&mut peers, &[], |_| ms(1), now + options.down_after);
        assert!(peers.iter().all(|(_, state)| state != Down));
        let longest = peers.longest_rest() + options.down_after + options.doubt_self_for;
        answer_pings(&mut peers, &[], |_| ms(1), now + longest + ms(500));
        assert!(peers.iter().all(|(_, state)| state == Down));
    }

    #[test]
    fn events_of_peers_that_are_not_watched_have_no_effect() {
        let (mut peers, start) = watch(&[2]);
        peers.connected(9, start);
        peers.heard(9, start);
        peers.ponged(9, start, start);
        peers.lost(9, start);
        assert_eq!(actions(&mut peers), []);
        assert_eq!(peers.state(9), None);
    }

    #[test]
    fn other_peers_may_be_watched_and_those_that_stay_keep_their_states() {
        let (mut peers, start) = watch(&[2, 3]);
        peers.connected(2, start);
        peers.connected(3, start);
        peers.set_peers([2, 4], start);
        assert_eq!(peers.iter().collect::<Vec<_>>(), [(2, Up), (4, Suspect)]);
        let of_3 = |action: &MembershipAction<u8>| matches!(action, Ping { peer: 3 });
        assert!(!actions(&mut peers).iter().any(of_3));
    }

    #[test]
    #[should_panic(expected = "options out of range")]
    fn options_out_of_range_are_refused() {
        let options = MembershipOptions { down_after: ms(1), ..MembershipOptions::default() };
        Membership::new([2], options, origin());
    }
}
