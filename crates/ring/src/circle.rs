//! The sorted vnodes of a ring, and the search for the vnode that a token belongs to.

mod grouped;
mod spread;

use crate::recency::Recency;
use std::ops::RangeInclusive;

/// The number of preference list entries that are precomputed for each vnode.
pub(crate) const NEAR: usize = 4;

/// The number of vnodes that a lookup compares without branching.
const SCAN: usize = 3;

/// A virtual node. Its token is the end of its arc, so a key belongs to the first vnode at or after
/// the key's token.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Vnode {
    pub(crate) token: u64,
    /// The first nodes in this arc's preference list, starting with the vnode's own node. If the
    /// ring has fewer than [`NEAR`] nodes, the remaining entries are [`NO_NODE`].
    pub(crate) near: [u16; NEAR],
}

/// Four vnodes fit in a cache line, so a lookup touches at most two cache lines of vnodes.
const _: () = assert!(size_of::<Vnode>() == 16);

/// Placeholder for unused entries. It is not a valid node index, so using it by mistake panics
/// instead of returning the wrong node.
const NO_NODE: u16 = u16::MAX;

/// All vnodes of a ring in token order, indexed by the top bits of the token.
#[derive(Clone, Debug)]
pub(crate) struct Circle {
    /// Sorted by token, then by node. If two vnodes have the same token, the one with the smaller
    /// node id owns the arc and the other has an empty arc. The list ends with `SCAN + 1` copies of
    /// the first vnode whose token is `u64::MAX`, so that a lookup never has to wrap around.
    vnodes: Vec<Vnode>,
    /// Maps the top bits of a token to the index in `vnodes` where the search for that token
    /// starts.
    starts: Vec<u32>,
    shift: u32,
    gaps: Vec<Gaps>,
    zones: usize,
    spread: Option<spread::Spread>,
    grouped: Option<Box<grouped::Grouped>>,
}

/// The distance from a vnode back to the previous vnode of the same node, and to the previous vnode
/// of the same zone. Distances are counted in vnodes and are at most one lap.
///
/// During a walk, the vnode at offset `k` is the first one seen for its node if and only if the
/// node gap is greater than `k`. A walk therefore needs no set of visited nodes.
#[derive(Clone, Copy, Debug)]
struct Gaps {
    node: u32,
    zone: u32,
}

/// The state of a walk along the ring.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Walked {
    /// The index of the vnode whose preference list is being read.
    position: usize,
    /// How many vnodes the walk has passed.
    offset: usize,
}

impl Circle {
    /// Sorts `vnodes`, given as (token, node index) pairs, and precomputes the first entries of
    /// each vnode's preference list.
    ///
    /// # Panics
    /// If `vnodes` is empty, or if a node has no vnode.
    pub(crate) fn new(vnodes: Vec<(u64, u16)>, zone_of: &[u16], zones: usize) -> Self {
        let mut vnodes: Vec<Vnode> = vnodes
            .into_iter()
            .map(|(token, node)| Vnode { token, near: [node, NO_NODE, NO_NODE, NO_NODE] })
            .collect();
        vnodes.sort_unstable_by_key(|vnode| (vnode.token, vnode.near[0]));
        fill_near(&mut vnodes, zone_of, zones);
        let gaps = measure_gaps(&vnodes, zone_of, zones);
        Self { gaps, zones, ..Self::indexed(vnodes) }
    }

    /// Indexes sorted `vnodes` for [`find`](Self::find). The caller adds the fields that [`walk`](Self::walk) needs.
    fn indexed(mut vnodes: Vec<Vnode>) -> Self {
        // With one to two index entries per vnode, a lookup rarely has to compare more than SCAN
        // tokens. A larger index is no faster, because it causes more cache misses.
        let bits = vnodes.len().max(2).next_power_of_two().trailing_zeros();
        let shift = u64::BITS - bits;
        let mut starts = Vec::with_capacity(1 << bits);
        let mut start = 0;
        for top in 0..1_u64 << bits {
            while vnodes.get(start).is_some_and(|vnode| vnode.token < top << shift) {
                start += 1;
            }
            starts.push(u32::try_from(start).expect("a ring has at most 2^22 vnodes"));
        }

        let wrapped = Vnode { token: u64::MAX, ..vnodes[0] };
        vnodes.extend([wrapped; SCAN + 1]);
        vnodes.shrink_to_fit();
        Self { vnodes, starts, shift, gaps: Vec::new(), zones: 0, spread: None, grouped: None }
    }

    /// The number of vnodes, excluding the padding at the end.
    pub(crate) fn len(&self) -> usize {
        self.vnodes.len() - (SCAN + 1)
    }

    /// The vnode that `token` belongs to.
    #[inline(always)]
    pub(crate) fn find(&self, token: u64) -> &Vnode {
        let top =
            usize::try_from(token >> self.shift).expect("the index has fewer than 2^32 entries");
        let start = self.starts[top] as usize;
        // An array of known length needs one bounds check instead of one for each vnode.
        let close: &[Vnode; SCAN + 1] =
            self.vnodes[start..].first_chunk().expect("the copies at the end leave room for it");
        let before =
            close[..SCAN].iter().map(|vnode| usize::from(vnode.token < token)).sum::<usize>();
        if before == SCAN { self.find_from(start + SCAN, token) } else { &close[before] }
    }

    /// Scans for the vnode of `token`, beginning at index `start`. This is a separate function so
    /// that its loop does not take registers away from the fast path in `find`.
    #[cold]
    #[inline(never)]
    fn find_from(&self, start: usize, token: u64) -> &Vnode {
        let mut position = start;
        while self.vnodes[position].token < token {
            position += 1;
        }
        &self.vnodes[position]
    }

    /// Returns the node that follows the first `taken` nodes in a vnode's preference list, and the
    /// state to pass as `from` in the next call. `taken` must be at least [`NEAR`]. The first call
    /// ignores `from`.
    ///
    /// The state is passed by value so that the caller can keep it in registers. This speeds up
    /// short lists, which never call this function.
    #[cold]
    #[inline(never)]
    pub(crate) fn walk(&self, vnode: &Vnode, taken: usize, from: Walked) -> (u16, Walked) {
        let new_zone = taken < self.zones; // first pass: one node per zone; second pass: the rest
        let position = match taken {
            // Only the first vnode with a given token has an arc (or the first padding copy).
            NEAR => self.vnodes.partition_point(|other| other.token < vnode.token),
            _ => from.position,
        };
        if let Some(grouped) = &self.grouped {
            return (grouped.entry(position, vnode.token, taken), Walked { position, offset: 0 });
        }
        if let Some(node) = self.spread_node(position, taken) {
            return (node, Walked { position, offset: 0 });
        }
        let (mut offset, mut skip) = match taken {
            NEAR if new_zone => (0, NEAR),
            NEAR => (0, NEAR - self.zones),
            _ if taken == self.zones => (0, 0),
            _ => (from.offset, 0),
        };
        loop {
            let mut at = position + offset;
            if at >= self.len() {
                at -= self.len(); // the sum is less than two laps, so one subtraction is enough
            }
            let first_of_node = self.gaps[at].node as usize > offset;
            let first_of_zone = self.gaps[at].zone as usize > offset;
            offset += 1;
            if first_of_node && first_of_zone == new_zone {
                if skip == 0 {
                    return (self.vnodes[at].near[0], Walked { position, offset });
                }
                skip -= 1;
            }
        }
    }

    /// Iterates over the vnodes and their arcs in token order. The arcs cover every token exactly
    /// once.
    pub(crate) fn arcs(&self) -> impl Iterator<Item = (&Vnode, RangeInclusive<u64>)> {
        let mut next = Some(0);
        self.vnodes[..=self.len()].iter().filter_map(move |vnode| {
            let start = next.filter(|&start| start <= vnode.token)?;
            next = vnode.token.checked_add(1);
            Some((vnode, start..=vnode.token))
        })
    }
}

/// Computes the first [`NEAR`] nodes of every vnode's preference list in one backward walk.
fn fill_near(vnodes: &mut [Vnode], zone_of: &[u16], zones: usize) {
    let mut by_node = Recency::new(zone_of.len());
    let mut by_zone = Recency::new(zones);
    let mut nearest = vec![NO_NODE; zones]; // the nearest node in each zone
    let mut meet = |node: u16| {
        let zone = zone_of[usize::from(node)];
        by_node.touch(node);
        by_zone.touch(zone);
        nearest[usize::from(zone)] = node;
        let mut near = [NO_NODE; NEAR];
        let mut taken = 0;
        for zone in by_zone.iter().take(NEAR) {
            near[taken] = nearest[usize::from(zone)];
            taken += 1;
        }
        for node in by_node.iter() {
            if taken == NEAR {
                break;
            }
            if !near[..taken].contains(&node) {
                near[taken] = node;
                taken += 1;
            }
        }
        near
    };
    // The first lap only initializes the recency lists, because preference lists wrap around the
    // end of the circle.
    for vnode in vnodes.iter().rev() {
        meet(vnode.near[0]);
    }
    for vnode in vnodes.iter_mut().rev() {
        vnode.near = meet(vnode.near[0]);
    }
}

fn measure_gaps(vnodes: &[Vnode], zone_of: &[u16], zones: usize) -> Vec<Gaps> {
    let mut last_of_node = vec![0; zone_of.len()];
    let mut last_of_zone = vec![0; zones];
    let mut gaps = Vec::with_capacity(vnodes.len());
    // The first lap only records the last position of each node and zone, because gaps wrap around.
    for (at, vnode) in (0_u32..).zip(vnodes.iter().chain(vnodes)) {
        let node = usize::from(vnode.near[0]);
        let zone = usize::from(zone_of[node]);
        if at as usize >= vnodes.len() {
            gaps.push(Gaps { node: at - last_of_node[node], zone: at - last_of_zone[zone] });
        }
        last_of_node[node] = at;
        last_of_zone[zone] = at;
    }
    gaps
}

#[cfg(test)]
mod tests {
    use super::*;

    fn circle(vnodes: &[(u64, u16)]) -> Circle {
        let nodes = vnodes.iter().map(|&(_, node)| node + 1).max().unwrap();
        let zone_of: Vec<u16> = (0..nodes).collect();
        Circle::new(vnodes.to_vec(), &zone_of, zone_of.len())
    }

    fn near(circle: &Circle, token: u64) -> Vec<u16> {
        let near = circle.find(token).near;
        near.into_iter().filter(|&node| node != NO_NODE).collect()
    }

    #[test]
    fn a_token_belongs_to_the_first_vnode_at_or_after_it() {
        let circle = circle(&[(100, 0), (200, 1), (u64::MAX - 1, 2)]);
        for (token, node) in [(0, 0), (100, 0), (101, 1), (200, 1), (201, 2), (u64::MAX - 1, 2)] {
            assert_eq!(near(&circle, token)[0], node, "token {token}");
        }
        assert_eq!(near(&circle, u64::MAX), [0, 1, 2], "beyond the last vnode comes the first");
    }

    #[test]
    fn vnodes_with_adjacent_tokens_are_all_found() {
        let vnodes: Vec<(u64, u16)> = (0..50).map(|node| (1_000 + u64::from(node), node)).collect();
        let circle = circle(&vnodes);
        for node in 0..50 {
            assert_eq!(near(&circle, 1_000 + u64::from(node))[0], node);
        }
        assert_eq!(near(&circle, 1_050)[0], 0);
    }

    #[test]
    fn of_two_vnodes_with_one_token_the_smaller_id_has_the_arc_and_the_other_comes_next() {
        let circle = circle(&[(100, 2), (100, 1), (50, 0), (100, 2)]);
        assert_eq!(near(&circle, 51), [1, 2, 0]);
        assert_eq!(near(&circle, 100), [1, 2, 0]);
        let arcs: Vec<_> = circle.arcs().map(|(_, range)| range).collect();
        assert_eq!(arcs, [0..=50, 51..=100, 101..=u64::MAX]);
    }

    #[test]
    fn with_a_vnode_on_the_last_token_no_arc_wraps() {
        let circle = circle(&[(7, 0), (u64::MAX, 1)]);
        let arcs: Vec<_> = circle.arcs().map(|(vnode, range)| (vnode.near[0], range)).collect();
        assert_eq!(arcs, [(0, 0..=7), (1, 8..=u64::MAX)]);
        assert_eq!(near(&circle, u64::MAX), [1, 0]);
    }

    #[test]
    fn a_vnode_on_the_first_token_owns_it_alone() {
        let circle = circle(&[(0, 0), (10, 1)]);
        let arcs: Vec<_> = circle.arcs().map(|(vnode, range)| (vnode.near[0], range)).collect();
        assert_eq!(arcs, [(0, 0..=0), (1, 1..=10), (0, 11..=u64::MAX)]);
    }
}
