//! Tracks whether the peers of a node that has just started can reach it.
//!
//! A node can connect to its peers while they still dial its old address, for example because DNS has cached it. If it
//! reported ready then, a rolling restart would stop the next node, and the remaining ones would have no quorum.
//!
//! A peer whose first request is from a later epoch counts only once the node has adopted that epoch. The node may have been
//! suspended or removed while it was down.
//!
//! The node is ready when every peer that is up has connected to it, or after 60 s when one has.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use quorate_membership::{Membership, PeerState};
use quorate_record::NodeId;

/// How long a node waits for all its peers. After that one is enough, so that a peer that can reach nobody does not keep
/// every restarted node out of service. This is twice the time for which CoreDNS caches names in Kubernetes.
const WAIT_FOR_ALL: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(crate) struct Reachability {
    /// The peers that have sent a request, each with the epoch of its first; `None` once enough have.
    callers: Option<BTreeMap<NodeId, u64>>,
    /// The epoch of this node.
    epoch: u64,
    started: Instant,
}

impl Reachability {
    pub(crate) const fn new(now: Instant) -> Self {
        Self { callers: Some(BTreeMap::new()), epoch: 0, started: now }
    }

    pub(crate) const fn begin_epoch(&mut self, epoch: u64) {
        self.epoch = epoch;
    }

    /// Notes a request. A peer sends one as soon as it has connected, but in a large cluster it repeats a lost one only much later.
    pub(crate) fn called_by(
        &mut self,
        peer: NodeId,
        epoch: u64,
        peers: &Membership<NodeId>,
        now: Instant,
    ) {
        let Some(callers) = &mut self.callers else { return };
        if peers.state(peer).is_some() {
            callers.entry(peer).or_insert(epoch);
            // The wait does not start again, because readiness must not drop whenever a peer returns.
            if self.awaited(peers, now).is_empty() {
                self.callers = None;
            }
        }
    }

    /// The peers that must connect to this node before it is ready. Peers that are down are not among them.
    pub(crate) fn awaited(&self, peers: &Membership<NodeId>, now: Instant) -> Vec<NodeId> {
        let is_over =
            |callers: &&BTreeMap<_, _>| !callers.is_empty() && now >= self.started + WAIT_FOR_ALL;
        let Some(callers) = self.callers.as_ref().filter(|callers| !is_over(callers)) else {
            return Vec::new();
        };
        let others =
            peers.iter().filter(|(peer, _)| callers.get(peer).is_none_or(|it| *it > self.epoch));
        others.filter(|(_, state)| *state != PeerState::Down).map(|(peer, _)| peer).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        NodeOptions,
        testing::{id, origin},
    };

    fn connected_peers(now: Instant) -> Membership<NodeId> {
        let ids = ["n2", "n3"].map(id);
        let mut peers = Membership::new(ids, NodeOptions::default().membership, now);
        ids.into_iter().for_each(|peer| peers.connected(peer, now));
        peers
    }

    #[test]
    fn a_node_waits_for_all_peers_at_first_and_for_one_later() {
        let now = origin();
        let later = origin() + WAIT_FOR_ALL;
        let peers = connected_peers(now);
        let mut node = Reachability::new(now);
        assert_eq!(node.awaited(&peers, later), ["n2", "n3"].map(id));
        node.called_by(id("n2"), 0, &peers, now);
        assert_eq!(node.awaited(&peers, now), [id("n3")]);
        assert_eq!(node.awaited(&peers, later), []);
    }

    #[test]
    fn a_peer_that_was_down_is_not_awaited_when_it_returns() {
        let now = origin();
        let mut peers = connected_peers(now);
        let mut node = Reachability::new(now);
        peers.lost(id("n3"), now);
        node.called_by(id("n2"), 0, &peers, now);
        assert_eq!(node.awaited(&connected_peers(now), now), []);
    }

    #[test]
    fn a_peer_in_a_later_epoch_is_awaited_until_the_node_has_caught_up() {
        let now = origin();
        let peers = connected_peers(now);
        let mut node = Reachability::new(now);
        node.called_by(id("n2"), 2, &peers, now);
        node.called_by(id("n3"), 0, &peers, now);
        assert_eq!(node.awaited(&peers, now), [id("n2")]);
        node.begin_epoch(2);
        assert_eq!(node.awaited(&peers, now), []);
    }
}
