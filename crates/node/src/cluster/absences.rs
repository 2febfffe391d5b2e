//! How long each peer has been down, and when one is due to be suspended.
//!
//! A peer is *absent* only while no member hears from it. One that is merely cut off from this node still serves its keys.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use quorate_membership::{Membership, PeerState};
use quorate_planted::planted;
use quorate_record::NodeId;

use crate::timing::FAILURE_REPORTED_WITHIN;

/// Pings wake the node about this often, so the check needs no timer.
const CHECK_EVERY: Duration = Duration::from_millis(200);
/// The longest pause before an automatic suspension, after a new epoch or a failed attempt.
const MAX_PAUSE: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct Absences {
    suspend_after: Option<Duration>,
    down: BTreeMap<NodeId, Downtime>,
    check_at: Instant,
    paused_at: Instant,
}

#[derive(Debug)]
struct Downtime {
    since: Instant,
    /// Since when no other member hears from the peer either; `None` while one does.
    absent_since: Option<Instant>,
}

impl Absences {
    pub(crate) fn new(suspend_after: Option<Duration>, now: Instant) -> Self {
        Self { suspend_after, down: BTreeMap::new(), check_at: now, paused_at: now }
    }

    pub(crate) fn begin_epoch(&mut self, now: Instant) {
        self.check_at = now;
        self.paused_at = now;
    }

    /// Notes which peers are down, unless that was done recently. Returns whether it has.
    pub(crate) fn check(
        &mut self,
        peers: &Membership<NodeId>,
        is_heard_by_a_peer: impl Fn(NodeId) -> bool,
        now: Instant,
    ) -> bool {
        if now < self.check_at {
            return false;
        }
        self.check_at = now + CHECK_EVERY;
        self.down.retain(|peer, _| peers.state(*peer).is_some_and(|state| state != PeerState::Up));
        for (peer, _) in peers.iter().filter(|(_, state)| *state == PeerState::Down) {
            self.down.entry(peer).or_insert(Downtime { since: now, absent_since: None });
        }
        for (peer, Downtime { absent_since, .. }) in &mut self.down {
            let mut is_heard = is_heard_by_a_peer(*peer);
            planted!(ReachableMemberSuspended, is_heard = false);
            *absent_since = (!is_heard).then(|| absent_since.unwrap_or(now));
        }
        true
    }

    /// How long a peer has been down; zero if it is not.
    pub(crate) fn down_for(&self, peer: NodeId, now: Instant) -> Duration {
        self.down.get(&peer).map_or(Duration::ZERO, |it| now.saturating_duration_since(it.since))
    }

    /// Whether a peer is down for this node only: another member still hears from it, long after a failure would have shown.
    pub(crate) fn is_only_cut_off(&self, peer: NodeId, now: Instant) -> bool {
        self.down_for(peer, now) >= FAILURE_REPORTED_WITHIN
            && self.down.get(&peer).is_some_and(|it| it.absent_since.is_none())
    }

    /// The peers that should be suspended now, in addition to those that are; `None` if there is none.
    pub(crate) fn take_due(&mut self, suspended: &[NodeId], now: Instant) -> Option<Vec<NodeId>> {
        let after =
            self.suspend_after.filter(|after| now >= self.paused_at + MAX_PAUSE.min(*after))?;
        let is_due = |it: &Downtime| it.absent_since.is_some_and(|since| now >= since + after);
        let due = self.down.iter().filter(|(peer, it)| !suspended.contains(peer) && is_due(it));
        let due: Vec<NodeId> = due.map(|(peer, _)| *peer).collect();
        if due.is_empty() {
            return None;
        }
        self.paused_at = now;
        Some(due)
    }
}
