//! The owners and zones by which a client chooses a node.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher, RandomState},
    sync::Arc,
};

use quorate_record::NodeId;
use quorate_ring::{Ring, RingNode};

use super::Member;
use crate::internal::ClusterView;

/// The zone that a client prefers.
pub(super) enum PreferredZone {
    None,
    /// The zone of the node that serves the next discovery.
    OfFirstNode,
    Named(String),
}

/// The ring, used to route requests to the owners of their keys.
pub(super) struct Places {
    ring: Arc<Ring<NodeId>>,
    /// Maps node ids to indices in `Known::members`.
    members: BTreeMap<NodeId, usize>,
    /// The indices of the members in the preferred zone.
    pub(super) near: Vec<usize>,
    /// Ranks the members of each replica group, differently in each client.
    ranking: RandomState,
}

/// A parsed response to `GET /cluster`.
pub(super) struct Page {
    pub(super) nodes: Vec<(NodeId, String)>,
    /// The zone of the node that responded.
    zone: Option<String>,
    /// The nodes that own keys.
    places: Vec<RingNode<NodeId>>,
    groups: BTreeMap<NodeId, String>,
    vnodes: u32,
    spread_zones: bool,
    owners: usize,
    fingerprint: u64,
}

impl Places {
    /// Chooses among the members that are up: those in the preferred zone before others, then owners of `token`, then `current`.
    ///
    /// A client keeps to one member of each replica group, so that its requests share that node's batches.
    pub(super) fn best(
        &self,
        token: Option<u64>,
        current: usize,
        is_up: impl Fn(usize) -> bool,
    ) -> usize {
        let owners = || {
            token
                .into_iter()
                .flat_map(|token| self.ring.owners_of(token))
                .filter_map(|id| self.members.get(id).copied())
        };
        let rank = |at: usize| self.ring.has_groups().then(|| self.ranking.hash_one(at));
        let choose = |members: &mut dyn Iterator<Item = usize>| {
            members.filter(|at| is_up(*at)).min_by_key(|at| (*at != current, rank(*at)))
        };
        choose(&mut owners().filter(|at| self.near.contains(at)))
            .or_else(|| choose(&mut self.near.iter().copied()))
            .or_else(|| choose(&mut owners()))
            .unwrap_or(current)
    }
}

impl Page {
    /// Parses the response. Returns `None` if it is not a cluster description, for example because
    /// a proxy served another page.
    pub(super) fn read(body: &[u8]) -> Option<Self> {
        let page: ClusterView = serde_json::from_slice(body).ok()?;
        let mut nodes = Vec::new();
        let mut places = Vec::new();
        let mut groups = BTreeMap::new();
        let zone = page.nodes.iter().find(|it| it.id == page.node).and_then(|it| it.zone.clone());
        for node in page.nodes {
            let id = NodeId::new(&node.id).ok()?;
            nodes.extend(node.addr.map(|addr| (id, addr)));
            groups.extend(node.group.map(|group| (id, group)));
            let Some(weight) = node.weight else { continue };
            let place = RingNode::new(id).with_weight(weight);
            places.push(match node.zone {
                Some(zone) => place.with_zone(zone),
                None => place,
            });
        }
        Some(Self {
            nodes,
            places,
            groups,
            zone,
            vnodes: page.vnodes,
            spread_zones: page.spread_zones,
            owners: page.quorum.n,
            fingerprint: u64::from_str_radix(&page.fingerprint?, 16).ok()?,
        })
    }

    /// Builds the routing table. Returns `None` if the client's ring does not match the cluster's
    /// fingerprint, because keys would be routed to the wrong nodes.
    pub(super) fn places(
        self,
        members: &[Arc<Member>],
        known: Option<&Places>,
        preferred: &mut PreferredZone,
    ) -> Option<Places> {
        if let (PreferredZone::OfFirstNode, Some(zone)) = (&preferred, self.zone) {
            *preferred = PreferredZone::Named(zone);
        }
        let ranking = known.map(|known| known.ranking.clone()).unwrap_or_default();
        let known = known.filter(|known| known.ring.fingerprint() == self.fingerprint);
        let ring = match known {
            Some(known) => Arc::clone(&known.ring),
            None => Arc::new(
                Ring::new(self.places, self.vnodes, self.owners)
                    .ok()?
                    .with_spread_zones(self.spread_zones)
                    .with_groups(|id| self.groups.get(id).cloned())
                    .ok()?,
            ),
        };
        let at = |addr: &str| members.iter().position(|member| member.pool.authority() == addr);
        let members = self.nodes.iter().filter_map(|(id, addr)| Some((*id, at(addr)?)));
        let members: BTreeMap<NodeId, usize> = members.collect();
        let is_near = |node: &&RingNode<NodeId>| matches!(&*preferred, PreferredZone::Named(zone) if node.zone.as_ref() == Some(zone));
        let near = ring
            .nodes()
            .iter()
            .filter(is_near)
            .filter_map(|node| members.get(&node.id).copied())
            .collect();
        (ring.fingerprint() == self.fingerprint).then_some(Places { ring, members, near, ranking })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_leave_the_preferred_zone_only_if_all_of_it_is_down() {
        let id = |at: usize| NodeId::new(&format!("n{at}")).unwrap();
        let nodes = (0..6).map(|at| RingNode::new(id(at)).with_zone(["a", "b", "c"][at % 3]));
        let ring = Arc::new(Ring::new(nodes.collect(), 16, 3).unwrap());
        let places = Places {
            ring,
            members: (0..6).map(|at| (id(at), at)).collect(),
            near: vec![1, 4],
            ranking: RandomState::new(),
        };
        for token in (0..50).map(|key| quorate_ring::token(&[key])) {
            let best = |down: &[usize]| places.best(Some(token), 0, |at| !down.contains(&at));
            let (owner, other) = if places.ring.owns(&id(1), token) { (1, 4) } else { (4, 1) };
            assert_eq!([best(&[]), best(&[owner])], [owner, other]);
            let remote = best(&[1, 4]);
            assert!(remote != owner && places.ring.owns(&id(remote), token));
        }
    }
}
