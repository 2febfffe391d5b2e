//! How long each peer has been down, and when one is due to be suspended.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use quorate_membership::{Membership, PeerState};
use quorate_record::NodeId;

/// Pings wake the node about this often, so the check needs no timer.
const CHECK_EVERY: Duration = Duration::from_millis(200);
/// The longest pause before an automatic suspension, after a new epoch or a failed attempt.
const MAX_PAUSE: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct Absences {
    suspend_after: Option<Duration>,
    down_since: BTreeMap<NodeId, Instant>,
    check_at: Instant,
    paused_at: Instant,
}

impl Absences {
    pub(crate) fn new(suspend_after: Option<Duration>, now: Instant) -> Self {
        Self { suspend_after, down_since: BTreeMap::new(), check_at: now, paused_at: now }
    }

    pub(crate) fn begin_epoch(&mut self, now: Instant) {
        (self.check_at, self.paused_at) = (now, now);
    }

    /// Notes which peers are down, unless that was done recently. Returns whether it has.
    pub(crate) fn check(&mut self, peers: &Membership<NodeId>, now: Instant) -> bool {
        if now < self.check_at {
            return false;
        }
        self.check_at = now + CHECK_EVERY;
        self.down_since
            .retain(|peer, _| peers.state(*peer).is_some_and(|state| state != PeerState::Up));
        for (peer, _) in peers.iter().filter(|(_, state)| *state == PeerState::Down) {
            self.down_since.entry(peer).or_insert(now);
        }
        true
    }

    /// How long a peer has been down; zero if it is not.
    pub(crate) fn down_for(&self, peer: NodeId, now: Instant) -> Duration {
        self.down_since
            .get(&peer)
            .map_or(Duration::ZERO, |since| now.saturating_duration_since(*since))
    }

    /// A peer that should be suspended now, in addition to those that are.
    pub(crate) fn take_due(&mut self, suspended: &[NodeId], now: Instant) -> Option<NodeId> {
        let after =
            self.suspend_after.filter(|after| now >= self.paused_at + MAX_PAUSE.min(*after))?;
        let peer = self
            .down_since
            .keys()
            .copied()
            .find(|it| !suspended.contains(it) && self.down_for(*it, now) >= after)?;
        self.paused_at = now;
        Some(peer)
    }
}
