//! The ranges whose owners differ between two rings.

use crate::ranges::is_next;
use crate::ring::Ring;
use std::ops::RangeInclusive;

/// A token range whose owners, or the order of its owners, differ between two rings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move<I> {
    /// The range of tokens (key hashes) whose owners change. The range never wraps around.
    pub range: RangeInclusive<u64>,
    /// The owners on the old ring, in preference order.
    pub before: Vec<I>,
    /// The owners on the new ring, in preference order.
    pub after: Vec<I>,
}

impl<I: AsRef<[u8]>> Move<I> {
    /// The nodes that become owners of the range and therefore need its records.
    pub fn gaining(&self) -> impl Iterator<Item = &I> {
        self.after.iter().filter(|id| !has(&self.before, id))
    }

    /// The nodes that stop being owners of the range. Empty if only the order of the owners
    /// changes.
    pub fn losing(&self) -> impl Iterator<Item = &I> {
        self.before.iter().filter(|id| !has(&self.after, id))
    }
}

impl<I: AsRef<[u8]> + Clone> Ring<I> {
    /// Returns the token ranges whose owners, or the order of the owners, differ between this ring
    /// and `new`. The ranges are in ascending order, and adjacent ranges with the same change are
    /// merged.
    pub fn moved_to(&self, new: &Self) -> Vec<Move<I>> {
        let mut ends: Vec<u64> = self.circle.arcs().map(|(_, range)| *range.end()).collect();
        ends.extend(new.circle.arcs().map(|(_, range)| *range.end()));
        ends.sort_unstable();
        ends.dedup();

        let mut moves: Vec<Move<I>> = Vec::new();
        let mut start = 0;
        for end in ends {
            let range = start..=end;
            start = end.wrapping_add(1); // wraps only after the last range
            let before = self.owners_of(end);
            let after = new.owners_of(end);
            if same(before.clone(), after.clone()) {
                continue;
            }
            match moves.last_mut() {
                Some(last)
                    if is_next(&last.range, &range)
                        && same(last.before.iter(), before.clone())
                        && same(last.after.iter(), after.clone()) =>
                {
                    last.range = *last.range.start()..=end;
                }
                _ => moves.push(Move {
                    range,
                    before: before.cloned().collect(),
                    after: after.cloned().collect(),
                }),
            }
        }
        moves
    }
}

fn same<'i, I: AsRef<[u8]> + 'i>(
    a: impl Iterator<Item = &'i I>,
    b: impl Iterator<Item = &'i I>,
) -> bool {
    a.map(AsRef::as_ref).eq(b.map(AsRef::as_ref))
}

fn has<I: AsRef<[u8]>>(ids: &[I], id: &I) -> bool {
    ids.iter().any(|other| other.as_ref() == id.as_ref())
}

#[cfg(test)]
mod tests {
    use crate::{Ring, RingNode};

    fn ring(ids: &[&'static str], owners: usize) -> Ring<&'static str> {
        Ring::new(ids.iter().map(|&id| RingNode::new(id)).collect(), 32, owners).unwrap()
    }

    #[test]
    fn nothing_moves_between_equal_rings() {
        assert_eq!(ring(&["a", "b", "c"], 2).moved_to(&ring(&["a", "b", "c"], 2)), []);
    }

    #[test]
    fn a_replaced_cluster_moves_as_one_range() {
        let moves = ring(&["a"], 1).moved_to(&ring(&["b"], 1));
        assert_eq!(moves.len(), 1);
        assert_eq!(moves[0].range, 0..=u64::MAX);
        assert_eq!((&moves[0].before, &moves[0].after), (&vec!["a"], &vec!["b"]));
    }

    #[test]
    fn a_new_node_takes_each_range_from_one_owner() {
        let moves = ring(&["a", "b", "c", "d"], 3).moved_to(&ring(&["a", "b", "c", "d", "e"], 3));
        assert!(!moves.is_empty());
        for moved in &moves {
            assert_eq!(moved.gaining().collect::<Vec<_>>(), [&"e"]);
            assert_eq!(moved.losing().count(), 1);
        }
    }

    #[test]
    fn another_order_of_the_same_owners_is_a_move_without_a_gaining_node() {
        let weighted = |weight| {
            let nodes = vec![RingNode::new("a").with_weight(weight), RingNode::new("b")];
            Ring::new(nodes, 32, 2).unwrap()
        };
        let moves = weighted(1.0).moved_to(&weighted(2.0));
        assert!(!moves.is_empty());
        assert!(moves.iter().all(|m| m.gaining().count() == 0 && m.losing().count() == 0));
        assert!(moves.iter().all(|m| m.before == ["b", "a"] && m.after == ["a", "b"]));
    }
}
