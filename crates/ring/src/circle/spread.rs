//! Deals the owners of each vnode evenly over the zones.

use super::{Circle, NEAR};

/// The owners of all vnodes, in the order of the vnodes.
#[derive(Clone, Debug)]
pub(super) struct Spread {
    owners: Vec<u16>,
    per_vnode: usize,
}

impl Circle {
    /// Chooses `owners` nodes for each vnode in passes, of which each takes the next node of every zone that has one left.
    pub(crate) fn spread_zones(&mut self, zone_of: &[u16], owners: usize) {
        let mut sizes = vec![0; self.zones];
        zone_of.iter().for_each(|zone| sizes[usize::from(*zone)] += 1);
        let taken_by = |passes: usize| sizes.iter().map(|size| passes.min(*size)).sum::<usize>();
        let full_passes =
            (0..=owners).take_while(|passes| taken_by(*passes) <= owners).last().unwrap_or(0);

        let mut table = Vec::with_capacity(self.len() * owners);
        for position in 0..self.len() {
            let mut seen = vec![0; self.zones];
            let mut extra = owners - taken_by(full_passes);
            let is_owner = |node: &u16| {
                let seen = &mut seen[usize::from(zone_of[usize::from(*node)])];
                *seen += 1;
                let is_extra = *seen == full_passes + 1 && extra > 0;
                extra -= usize::from(is_extra);
                *seen <= full_passes || is_extra
            };
            table.extend(self.usual_order(position).filter(is_owner).take(owners));
        }
        self.spread = Some(Spread { owners: table, per_vnode: owners });
        for position in 0..self.vnodes.len() {
            for place in 1..NEAR.min(zone_of.len()) {
                self.vnodes[position].near[place] =
                    self.spread_node(position, place).expect("the ring is spread");
            }
        }
    }

    /// An entry in the preference list of a vnode; `None` unless the owners are spread. Fallbacks keep their usual order.
    pub(super) fn spread_node(&self, position: usize, place: usize) -> Option<u16> {
        let Spread { owners, per_vnode } = self.spread.as_ref()?;
        // The padding repeats the first vnode.
        let position = if position < self.len() { position } else { 0 };
        let owners = &owners[position * per_vnode..][..*per_vnode];
        let fallback = || {
            self.usual_order(position).filter(|node| !owners.contains(node)).nth(place - per_vnode)
        };
        owners.get(place).copied().or_else(fallback)
    }

    /// The first node of each zone from a position on, and then the others.
    fn usual_order(&self, position: usize) -> impl Iterator<Item = u16> {
        let pass = move |wants_first: bool| {
            (position..self.len()).chain(0..position).enumerate().filter_map(move |(offset, at)| {
                let gaps = &self.gaps[at];
                (gaps.node as usize > offset && (gaps.zone as usize > offset) == wants_first)
                    .then_some(self.vnodes[at].near[0])
            })
        };
        pass(true).take(self.zones).chain(pass(false))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use crate::{Ring, RingNode};

    proptest! {
        #[test]
        fn zones_differ_by_at_most_one_owner_unless_they_have_no_more_nodes(sizes in prop::collection::vec(1..5_usize, 1..5), owners in 1..10_usize) {
            let nodes = sizes.iter().enumerate().flat_map(|(zone, size)| (0..*size).map(move |it| RingNode::new(format!("{zone}-{it}")).with_zone(zone.to_string())));
            let count = sizes.iter().sum();
            let usual = Ring::new(nodes.collect(), 4, owners.min(count)).unwrap();
            let ring = usual.clone().with_spread_zones(true);
            prop_assert_ne!(ring.fingerprint(), usual.fingerprint());
            prop_assert!(ring.owners_of(0).eq(ring.owners_of(u64::MAX)));
            for token in ring.arcs().map(|(tokens, _)| *tokens.end()) {
                let held = |zone: usize| ring.owners_of(token).filter(|id| id.starts_with(&zone.to_string())).count();
                let max = (0..sizes.len()).map(held).max().unwrap();
                prop_assert!((0..sizes.len()).all(|zone| held(zone) + 1 >= max || held(zone) == sizes[zone]));
                prop_assert_eq!(ring.preference(token).collect::<BTreeSet<_>>().len(), count);
                prop_assert!(owners > sizes.len() || ring.preference(token).eq(usual.preference(token)));
            }
        }
    }
}
