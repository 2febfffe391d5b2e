//! The sizes and zones that a group must have, and the division of nodes into such groups.

use std::{cmp::Reverse, collections::BTreeMap};

use super::Member;

/// The requirements for the groups of one layout.
pub(super) struct Rules {
    pub(super) n: usize,
    spreads_zones: bool,
    /// The [`worst_losses`] without groups, which no group may exceed.
    max_losses: Vec<usize>,
}

impl Rules {
    pub(super) fn new(nodes: &[Member<'_>], n: usize, spreads_zones: bool) -> Self {
        Self { n, spreads_zones, max_losses: worst_losses(nodes, n, spreads_zones) }
    }

    pub(super) const fn max_members(&self) -> usize {
        2 * self.n - 1
    }

    /// Whether a group has enough members, from enough zones.
    pub(super) fn is_complete(&self, members: &[Member<'_>]) -> bool {
        let losses = || worst_losses(members, self.n, self.spreads_zones).into_iter();
        members.len() >= self.n && losses().zip(&self.max_losses).all(|(lost, max)| lost <= *max)
    }

    /// Divides `nodes` into as many complete groups as possible; `None` if one would be incomplete or too large.
    pub(super) fn divide<'a>(&self, nodes: &[Member<'a>]) -> Option<Vec<Vec<Member<'a>>>> {
        let mut sorted = nodes.to_vec();
        // Nodes of similar weight belong together, because the lightest limits a group. The length puts n9 before n10.
        sorted.sort_by_cached_key(|&node| {
            let in_zone = count_in_zone(nodes, node);
            let shared_zone = node.zone.as_ref().filter(|_| in_zone > 1).map(|it| (in_zone, it));
            (Reverse(shared_zone), Reverse(node.weight.to_bits()), node.id.as_str().len(), node.id)
        });
        let shares_zones = zone_sizes(nodes).len() < nodes.len();
        let deal = |count: usize| {
            let mut groups = vec![Vec::new(); count];
            for (index, node) in sorted.iter().enumerate() {
                let group = if shares_zones { index % count } else { index * count / nodes.len() };
                groups[group].push(*node);
            }
            groups
        };
        let counts = nodes.len().div_ceil(self.max_members())..=nodes.len() / self.n;
        counts.rev().map(deal).find(|groups| groups.iter().all(|it| self.is_complete(it)))
    }
}

/// How many of `nodes` are in the zone of `node`; 0 if it has none.
pub(super) fn count_in_zone(nodes: &[Member<'_>], node: Member<'_>) -> usize {
    nodes.iter().filter(|it| it.zone.is_some() && it.zone == node.zone).count()
}

/// The number of nodes in each zone, largest first. A node without a zone counts as its own.
fn zone_sizes(nodes: &[Member<'_>]) -> Vec<usize> {
    let mut sizes = BTreeMap::new();
    for node in nodes {
        *sizes.entry(node.zone.as_deref().ok_or(node.id)).or_default() += 1;
    }
    let mut sizes: Vec<usize> = sizes.into_values().collect();
    sizes.sort_unstable_by_key(|size| Reverse(*size));
    sizes
}

/// The highest number of a key's `n` replicas that fail with one zone, with two zones and so on, on a ring of `nodes`.
fn worst_losses(nodes: &[Member<'_>], n: usize, spreads_zones: bool) -> Vec<usize> {
    // A ring chooses owners in passes. At worst, each pass reaches the largest zones first.
    let pass = |rank: usize| if spreads_zones { rank } else { rank.min(1) };
    let zones = zone_sizes(nodes).into_iter().enumerate();
    let mut owners: Vec<(usize, usize)> =
        zones.flat_map(|(zone, size)| (0..size).map(move |rank| (pass(rank), zone))).collect();
    owners.sort_unstable();
    owners.truncate(n);
    (1..=n).map(|failed| owners.iter().filter(|(_, zone)| *zone < failed).count()).collect()
}
