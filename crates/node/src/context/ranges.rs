use std::ops::RangeInclusive;

use quorate_record::NodeId;
use quorate_ring::Ring;

/// A range of tokens that this node owns, with its other owners.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnedRange {
    /// The first and the last token.
    pub tokens: RangeInclusive<u64>,
    /// The other owners, in the order of their ids.
    pub peers: Vec<NodeId>,
}

/// The ranges that a node owns, in token order. Adjacent ranges with the same owners are merged.
pub(crate) fn owned_ranges(ring: &Ring<NodeId>, id: NodeId) -> Vec<OwnedRange> {
    let mut ranges: Vec<OwnedRange> = Vec::new();
    for (tokens, owners) in ring.arcs() {
        let owners: Vec<NodeId> = owners.copied().collect();
        if !owners.contains(&id) {
            continue;
        }
        let mut peers: Vec<NodeId> = owners.into_iter().filter(|&it| it != id).collect();
        peers.sort_unstable();
        match ranges.last_mut() {
            Some(last)
                if last.peers == peers
                    && last.tokens.end().checked_add(1) == Some(*tokens.start()) =>
            {
                last.tokens = *last.tokens.start()..=*tokens.end();
            }
            _ => ranges.push(OwnedRange { tokens, peers }),
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use quorate_ring::RingNode;

    use super::*;
    use crate::testing::id;

    fn ring(nodes: usize) -> Ring<NodeId> {
        let nodes = (1..=nodes).map(|number| RingNode::new(id(&format!("n{number}"))));
        Ring::new(nodes.collect(), 16, 3).unwrap()
    }

    #[test]
    fn a_node_that_owns_everything_has_one_range() {
        let ranges = owned_ranges(&ring(3), id("n1"));
        assert_eq!(ranges.len(), 1);
        assert_eq!((&ranges[0].tokens, ranges[0].peers.len()), (&(0..=u64::MAX), 2));
    }

    #[test]
    fn ranges_are_what_the_ring_says_and_neighbours_differ() {
        let ring = ring(6);
        let ranges = owned_ranges(&ring, id("n1"));
        let owned: Vec<_> = ring.owned_by(&id("n1"));
        let within = |range: &OwnedRange| {
            let ends = [range.tokens.start(), range.tokens.end()];
            owned.iter().any(|it| ends.iter().all(|end| it.contains(end)))
        };
        assert!(ranges.iter().all(within));
        let sum = |ranges: &mut dyn Iterator<Item = &RangeInclusive<u64>>| {
            ranges.map(|it| u128::from(it.end() - it.start()) + 1).sum::<u128>()
        };
        assert_eq!(sum(&mut ranges.iter().map(|it| &it.tokens)), sum(&mut owned.iter()));
        for range in &ranges {
            let owners: Vec<_> = ring.preference(*range.tokens.end()).take(3).collect();
            assert!(range.peers.len() == 2 && range.peers.iter().all(|it| owners.contains(&it)));
        }
        assert!(ranges.windows(2).all(|pair| pair[0].peers != pair[1].peers
            || pair[0].tokens.end() + 1 != *pair[1].tokens.start()));
    }
}
