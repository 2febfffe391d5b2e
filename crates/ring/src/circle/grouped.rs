//! The circle of a ring with replica groups. Its vnodes are the partitions, so lookups work as on any other ring.

use super::{Circle, NEAR, NO_NODE, Vnode, Walked};

/// The source of the preference list entries that are not precomputed.
#[derive(Clone, Debug)]
pub(super) struct Grouped {
    /// The owners of all arcs, in the order of the arcs.
    owners: Vec<u16>,
    per_arc: usize,
    /// The circle of the same nodes without groups, which orders the fallbacks.
    ordinary: Circle,
}

impl Circle {
    /// Replaces the arcs of this ordinary circle. Each of `arcs` is a last token with its owners, and the last one ends the ring.
    pub(crate) fn into_grouped(self, arcs: &[(u64, Vec<u16>)], nodes: usize) -> Self {
        let owners = arcs.iter().flat_map(|(_, owners)| owners).copied().collect();
        let grouped = Grouped { owners, per_arc: arcs[0].1.len(), ordinary: self };
        let vnodes = arcs.iter().enumerate().map(|(position, &(token, _))| {
            let mut near = [NO_NODE; NEAR];
            for (place, node) in near.iter_mut().enumerate().take(nodes) {
                *node = grouped.entry(position, token, place);
            }
            Vnode { token, near }
        });
        let circle = Self::indexed(vnodes.collect());
        Self { grouped: Some(Box::new(grouped)), ..circle }
    }
}

impl Grouped {
    /// The node at `place` in the preference list of the arc at `position`, which ends at `token`.
    pub(super) fn entry(&self, position: usize, token: u64, place: usize) -> u16 {
        let owners = &self.owners[position * self.per_arc..][..self.per_arc];
        if let Some(owner) = owners.get(place) {
            return *owner;
        }
        let vnode = self.ordinary.find(token);
        let far = (NEAR..).scan(Walked::default(), |walked, taken| {
            let node;
            (node, *walked) = self.ordinary.walk(vnode, taken, *walked);
            Some(node)
        });
        let mut fallbacks = vnode.near.into_iter().chain(far).filter(|it| !owners.contains(it));
        fallbacks.nth(place - self.per_arc).expect("the walk reaches every node")
    }
}
