//! The zones of a cluster, and what the loss of one would do.

use std::collections::{BTreeMap, BTreeSet};

use quorate_client::internal::{Quorum, ZoneView};
use quorate_record::NodeId;
use quorate_ring::Ring;

use super::summary::{Condition, NodeState};
use crate::pages::View;

impl View<'_> {
    pub(super) fn zones(&self, condition: &Condition) -> Vec<ZoneView> {
        let ring = self.node.ring();
        let mut zones: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
        for node in ring.nodes() {
            if let Some(zone) = &node.zone {
                zones.entry(zone).or_default().push(node.id);
            }
        }
        if zones.len() < 2 {
            return Vec::new();
        }
        let is_up = |id: NodeId| condition.nodes.contains(&(id, NodeState::Up));
        let Quorum { n, r, w } = self.sizes();
        let storing = self.storing_nodes();
        let stores = |id| is_up(id) && storing.contains(&id);
        let essential =
            essential_zones(ring, quorate_quorum::Quorum::majority(n).max(r).max(w), stores);
        let views = zones.into_iter().map(|(name, nodes)| {
            let reachable = nodes.iter().filter(|it| is_up(**it));
            let rtt = reachable.filter_map(|it| self.node.evidence(*it, self.now)?.usual_rtt).min();
            ZoneView {
                name: name.to_owned(),
                nodes: nodes.iter().map(NodeId::to_string).collect(),
                rtt_ms: rtt.map(|rtt| rtt.as_secs_f64() * 1_000.0),
                is_essential: essential.contains(name),
            }
        });
        views.collect()
    }
}

/// The zones without which some key has fewer than `needed` owners that are up.
fn essential_zones(
    ring: &Ring<NodeId>,
    needed: usize,
    is_up: impl Fn(NodeId) -> bool,
) -> BTreeSet<&str> {
    let are_up: Vec<bool> = ring.nodes().iter().map(|node| is_up(node.id)).collect();
    let mut essential = BTreeSet::new();
    let mut zones = Vec::new();
    for (_, owners) in ring.arcs() {
        zones.clear();
        zones.extend(
            owners.places().filter(|it| are_up[*it]).map(|it| ring.nodes()[it].zone.as_deref()),
        );
        if zones.len() < needed {
            // These keys have no quorum, whichever zone is lost.
            return ring.nodes().iter().filter_map(|node| node.zone.as_deref()).collect();
        }
        let left_without = |zone| zones.iter().filter(|it| **it != Some(zone)).count();
        essential
            .extend(zones.iter().flatten().copied().filter(|zone| left_without(*zone) < needed));
    }
    essential
}

pub(super) fn describe_loss(zones: &[ZoneView]) -> Option<String> {
    let essential: Vec<&str> =
        zones.iter().filter(|it| it.is_essential).map(|it| it.name.as_str()).collect();
    match essential[..] {
        _ if zones.is_empty() => None,
        [] => Some("The cluster survives the loss of any one zone.".to_owned()),
        _ => Some(format!(
            "The cluster does not survive the loss of zone {}: some keys would have no quorum.",
            essential.join(" or ")
        )),
    }
}

#[cfg(test)]
mod tests {
    use quorate_ring::RingNode;

    use super::*;

    /// Nine nodes in the zones a, b and c.
    fn ring(owners: usize) -> Ring<NodeId> {
        let node = |i: usize| {
            RingNode::new(NodeId::new(&format!("n{i}")).unwrap()).with_zone(["a", "b", "c"][i % 3])
        };
        Ring::new((0..9).map(node).collect(), 64, owners).unwrap()
    }

    #[test]
    fn five_replicas_survive_a_zone_only_if_they_are_spread() {
        assert_eq!(essential_zones(&ring(5), 3, |_| true), ["a", "b", "c"].into());
        assert!(essential_zones(&ring(5).with_spread_zones(true), 3, |_| true).is_empty());
    }

    #[test]
    fn no_zone_can_be_lost_if_keys_have_no_quorum() {
        assert_eq!(essential_zones(&ring(3), 2, |_| false), ["a", "b", "c"].into());
    }

    #[test]
    fn a_node_that_is_down_makes_the_other_zones_essential() {
        assert!(essential_zones(&ring(3), 2, |_| true).is_empty());
        assert_eq!(essential_zones(&ring(3), 2, |id| id.as_str() != "n0"), ["b", "c"].into());
    }
}
