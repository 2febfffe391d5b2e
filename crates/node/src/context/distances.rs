//! The round trips between nodes when nothing is queued, which tell distance from load (`docs/design/hosts.md`).

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use quorate_membership::{Membership, PeerState};
use quorate_quorum::Quorum;
use quorate_record::NodeId;

const UPDATE_EVERY: Duration = Duration::from_millis(500);
/// A shorter round trip counts as none, so a cluster in one data center has empty tables.
const MIN_DISTANCE: Duration = Duration::from_millis(4);
/// A coordinator may be twice as far from a majority as the best owner, plus this.
const TOLERANCE: Duration = Duration::from_millis(5);
/// The tolerance for choices that must not change with the jitter of a slow network.
const REGION_TOLERANCE: Duration = Duration::from_millis(30);
/// Background transfers get one more batch size for each such part of a round trip. It equals their longest pause.
const TIME_PER_BATCH: Duration = Duration::from_millis(30);

#[derive(Debug, Default)]
pub(crate) struct Distances {
    to_peers: BTreeMap<NodeId, Duration>,
    /// Each node's round trip to a majority, as it has reported it. Nodes that used their own view would disagree and compete.
    to_majority: BTreeMap<NodeId, Duration>,
    /// The peers that have been near at some time since they were last down.
    once_near: BTreeSet<NodeId>,
    update_at: Option<Instant>,
}

impl Distances {
    /// Takes over the measurements of the failure detector, unless that was done recently.
    pub(crate) fn update(&mut self, own: NodeId, peers: &Membership<NodeId>, now: Instant) {
        if self.update_at.is_some_and(|at| now < at) {
            return;
        }
        // A peer that has yet to respond for the first time may be far away.
        let is_complete =
            peers.iter().all(|(peer, state)| state != PeerState::Up || peers.rtt(peer).is_some());
        let is_complete = is_complete && peers.iter().all(|(_, state)| state != PeerState::Suspect);
        self.update_at = Some(now + if is_complete { UPDATE_EVERY } else { UPDATE_EVERY / 20 });
        let usual = |peer| {
            peers
                .rtt(peer)
                .filter(|rtt| *rtt >= MIN_DISTANCE)
                .and_then(|rtt| Some(rtt.min(peers.evidence(peer, now)?.usual_rtt?)))
        };
        self.to_peers = peers
            .iter()
            .filter_map(|(peer, _)| Some((peer, usual(peer).filter(|rtt| *rtt >= MIN_DISTANCE)?)))
            .collect();
        for (peer, state) in peers.iter() {
            if state == PeerState::Down {
                self.once_near.remove(&peer);
            } else if peers.rtt(peer).is_some() && !self.to_peers.contains_key(&peer) {
                self.once_near.insert(peer);
            }
        }

        let up = peers.iter().filter(|(_, state)| *state != PeerState::Down);
        let mut nearest: Vec<Duration> = up.map(|(peer, _)| self.to(peer)).collect();
        nearest.sort_unstable();
        nearest.truncate(Quorum::majority(peers.iter().count() + 1) - 1);
        let reported = self.to_majority(own);
        let measured = nearest.pop().unwrap_or_default();
        // The choice of coordinators must not follow jitter.
        if reported.abs_diff(measured) > reported / 4 {
            // Peers get whole milliseconds.
            self.reported(
                own,
                Duration::new(measured.as_secs(), measured.subsec_millis() * 1_000_000),
            );
        }
    }

    #[cfg(test)]
    pub(crate) fn set(&mut self, peer: NodeId, rtt: Duration) {
        self.to_peers.insert(peer, rtt);
    }

    pub(crate) fn reported(&mut self, node: NodeId, to_majority: Duration) {
        if to_majority.is_zero() {
            self.to_majority.remove(&node)
        } else {
            self.to_majority.insert(node, to_majority)
        };
    }

    /// Whether no peer is distant.
    pub(crate) fn are_all_near(&self) -> bool {
        self.to_peers.is_empty()
    }

    /// Whether queues explain all distances. Lasting load raises the estimates too, and by more if requests are slow.
    pub(crate) fn are_due_to_load(&self, is_slow: bool) -> bool {
        self.to_peers.iter().all(|(peer, rtt)| {
            self.once_near.contains(peer) && (is_slow || *rtt < REGION_TOLERANCE)
        })
    }

    /// The round trip from this node to a peer.
    pub(crate) fn to(&self, peer: NodeId) -> Duration {
        self.to_peers.get(&peer).copied().unwrap_or_default()
    }

    pub(crate) fn to_majority(&self, node: NodeId) -> Duration {
        self.to_majority.get(&node).copied().unwrap_or_default()
    }

    /// The longest round trip to a majority among the nodes that are not down. All nodes get about the same result.
    pub(crate) fn longest_to_majority(&self, own: NodeId, peers: &Membership<NodeId>) -> Duration {
        let is_up = |node| node == own || peers.state(node).is_some_and(|it| it != PeerState::Down);
        self.to_majority
            .iter()
            .filter(|(node, _)| is_up(**node))
            .map(|it| *it.1)
            .max()
            .unwrap_or_default()
    }

    /// Whether `node` reaches a majority about as quickly as the best of `owners`.
    pub(crate) fn is_well_placed(
        &self,
        node: NodeId,
        owners: impl Iterator<Item = NodeId>,
    ) -> bool {
        let Some(own) = self.to_majority.get(&node) else { return true };
        owners.map(|it| self.to_majority(it)).min().is_none_or(|best| *own <= 2 * best + TOLERANCE)
    }

    /// Like [`is_well_placed`](Self::is_well_placed), but only the distances between regions count.
    pub(crate) fn is_in_best_region(&self, node: NodeId, owners: &[NodeId]) -> bool {
        let best = owners.iter().map(|it| self.to_majority(*it)).min().unwrap_or_default();
        self.to_majority(node) <= 2 * best + REGION_TOLERANCE
    }

    /// The part of a request's latency that this many round trips to its replicas do not explain.
    pub(crate) fn delay(&self, took: Duration, round_trips: u32, replicas: &[NodeId]) -> Duration {
        if self.are_all_near() {
            return took;
        }
        took.saturating_sub(round_trips * self.farthest(replicas))
    }

    /// The longest round trip to any of `nodes`.
    pub(crate) fn farthest<'a>(&self, nodes: impl IntoIterator<Item = &'a NodeId>) -> Duration {
        if self.to_peers.is_empty() {
            return Duration::ZERO;
        }
        nodes.into_iter().map(|it| self.to(*it)).max().unwrap_or_default()
    }

    /// How many ordinary batches to send at once, so that a transfer to a distant peer is as fast as to a near one.
    pub(crate) fn batches_at_once(&self, peer: NodeId) -> usize {
        1 + usize::try_from(self.to(peer).as_millis().min(1_000) / TIME_PER_BATCH.as_millis())
            .expect("a small number")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{MS, id};

    #[test]
    fn load_explains_only_the_distance_of_a_peer_that_has_been_near() {
        let mut distances = Distances::default();
        let when_idle_and_slow =
            |it: &Distances| [false, true].map(|slow| it.are_due_to_load(slow));
        distances.set(id("n2"), 10 * MS);
        assert_eq!(when_idle_and_slow(&distances), [false, false]);
        distances.once_near.insert(id("n2"));
        assert_eq!(when_idle_and_slow(&distances), [true, true]);
        distances.set(id("n2"), 100 * MS);
        assert_eq!(when_idle_and_slow(&distances), [false, true]);
    }
}
