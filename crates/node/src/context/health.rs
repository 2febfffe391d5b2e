//! Whether this node and its peers do their work, which responding to pings does not show (`docs/design/hints-and-repair.md`).
//!
//! Health only decides which nodes are preferred, and whether this one is ready. Safety never depends on it.
//!
//! A disk is *stalled* once an operation has taken 0.5 s, and requests then prefer other nodes. After 5 s it is *hung*: the node
//! warns, and reports that it is not ready, provided that its peers can take over. A failed log, a deleted directory and repeated
//! write errors are reported as faults too. A full disk is not, because its node must stay available for deletes.
//!
//! A report also lists the peers that its sender cannot reach. If that disagrees with the receiver's view for 1.2 s, the receiver
//! declares a faulty link. Both ends of the link do so, and all nodes then prefer the same third owner.

mod disk;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use quorate_membership::{Membership, PeerState};
use quorate_record::NodeId;

pub(crate) use self::disk::DiskWatch;
use crate::{api::facts::HealthReport, timing::LINK_DISAGREEMENT};

/// A faulty link or a slow disk of a peer is remembered for this long, because such faults come and go.
const REMEMBERED_FOR: Duration = Duration::from_secs(10);
/// Once the delegate avoids a flapping link, little else shows that it still flaps.
const UNRESPONSIVE_FOR: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(crate) struct Health {
    id: NodeId,
    pub(crate) disk: DiskWatch,
    /// When a faulty link of this node was last evident, unless that is forgotten.
    faulty_link_at: Option<Instant>,
    /// When each peer was last found [unresponsive](HealthReport::unresponsive).
    unresponsive: BTreeMap<NodeId, Instant>,
    /// Only the peers about which there is something to remember.
    peers: BTreeMap<NodeId, PeerHealth>,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct PeerHealth {
    report: HealthReport,
    stalled_at: Option<Instant>,
    /// Since when it reaches a node that is down for this one, or does not reach this one.
    disagrees_since: Option<Instant>,
}

impl Health {
    pub(crate) fn new(id: NodeId) -> Self {
        Self {
            id,
            disk: DiskWatch::default(),
            faulty_link_at: None,
            unresponsive: BTreeMap::new(),
            peers: BTreeMap::new(),
        }
    }

    pub(crate) fn report(&self, peers: &Membership<NodeId>) -> HealthReport {
        let unreachable = peers.iter().filter(|(_, state)| *state != PeerState::Up);
        HealthReport {
            disk_stall: self.disk.reported_stall(),
            has_faulty_link: self.faulty_link_at.is_some(),
            unreachable: unreachable.map(|(peer, _)| peer).collect(),
            unresponsive: self.unresponsive.keys().copied().collect(),
        }
    }

    /// Notes the report of a peer. Returns whether that has changed this node's opinion of its own links.
    pub(crate) fn reported(
        &mut self,
        from: NodeId,
        report: HealthReport,
        peers: &Membership<NodeId>,
        now: Instant,
    ) -> bool {
        let is_recent = |at: &Instant| now < *at + REMEMBERED_FOR;
        let earlier = self.peers.remove(&from).unwrap_or_default();
        let mut down = peers.iter().filter(|(_, state)| *state == PeerState::Down);
        let disagrees = report.unreachable.contains(&self.id)
            || down.any(|(peer, _)| !report.unreachable.contains(&peer));
        let disagrees_since = disagrees.then(|| earlier.disagrees_since.unwrap_or(now));
        // Nothing would remove the report of a peer that is down already.
        let is_down = peers.state(from) == Some(PeerState::Down);
        let report = if is_down { HealthReport::default() } else { report };
        let is_stalled = !report.disk_stall.is_zero();
        let stalled_at = is_stalled.then_some(now).or(earlier.stalled_at.filter(is_recent));
        let peer = PeerHealth { report, stalled_at, disagrees_since };
        if peer != PeerHealth::default() {
            self.peers.insert(from, peer);
        }
        let had_faulty_link = self.faulty_link_at.is_some();
        let is_evident = disagrees_since.is_some_and(|since| since + LINK_DISAGREEMENT <= now);
        self.faulty_link_at = is_evident.then_some(now).or(self.faulty_link_at.filter(is_recent));
        let unresponsive = self.unresponsive.len();
        self.unresponsive.retain(|_, at| now < *at + UNRESPONSIVE_FOR);
        self.faulty_link_at.is_some() != had_faulty_link || self.unresponsive.len() != unresponsive
    }

    /// Returns whether this changes the node's report.
    pub(crate) fn note_unresponsive(&mut self, peer: NodeId, now: Instant) -> bool {
        self.unresponsive.insert(peer, now).is_none()
    }

    /// Whether `node` is an end of a link that has recently failed. If several nodes have found the same peer unresponsive, that peer
    /// is to blame, and not they. `responds` tells whether a node responds to this one now.
    pub(crate) fn has_doubtful_link(
        &self,
        node: NodeId,
        responds: impl Fn(NodeId) -> bool,
    ) -> bool {
        let own = self.unresponsive.keys().map(|to| (self.id, *to));
        let reported = self
            .peers
            .iter()
            .flat_map(|(from, it)| it.report.unresponsive.iter().map(|to| (*from, *to)));
        let links = own.chain(reported);
        let fails_others = |peer| {
            (node != self.id && !responds(peer))
                || links.clone().any(|(from, to)| to == peer && from != node)
        };
        links.clone().any(|(from, to)| to == node || (from == node && !fails_others(to)))
    }

    /// Forgets the report of a peer that is down.
    pub(crate) fn forget(&mut self, peer: NodeId) {
        self.peers.remove(&peer);
    }

    /// Whether the disk of this node or of a peer has stalled.
    #[inline]
    pub(crate) fn is_stalled(&self, node: NodeId) -> bool {
        (self.disk.is_stalled() && node == self.id)
            || self.peers.get(&node).is_some_and(|it| !it.report.disk_stall.is_zero())
    }

    pub(crate) fn has_stalled_recently(&self, peer: NodeId) -> bool {
        self.peers.get(&peer).is_some_and(|it| it.stalled_at.is_some())
    }

    /// Whether a node has a working disk and working links, so that all nodes can agree on it as a coordinator.
    pub(crate) fn is_healthy(&self, node: NodeId) -> bool {
        let has_faulty_link = if node == self.id {
            self.faulty_link_at.is_some()
        } else {
            self.peers.get(&node).is_some_and(|it| it.report.has_faulty_link)
        };
        !has_faulty_link && !self.is_stalled(node)
    }
}
