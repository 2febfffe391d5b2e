//! Divides the ring into equal partitions, and assigns them to replica groups in proportion to their capacities.
//!
//! All arithmetic is on integers, so that every machine gets the same result.
//!
//! Groups save packets: without them, a `SET` takes 0.5 peer packets on three nodes, and 4.5 on twelve.

use std::cmp::Reverse;

use crate::{RingNode, ring::number_zones, vnode_token};

/// The number of leading bits of a token that are its partition.
const PARTITION_BITS: u32 = 10;
const PARTITIONS: u32 = 1 << PARTITION_BITS;
/// Capacities are fixed-point numbers, in which this is one vnode.
const CAPACITY_SCALE: u64 = 1 << 16;

pub(crate) fn last_token(partition: u32) -> u64 {
    (u64::from(partition) << (u64::BITS - PARTITION_BITS)) | (u64::MAX >> PARTITION_BITS)
}

/// How much a group of at least `owners` members can hold without overloading one of them.
///
/// A zone holds at most one copy of a key. So however large `k` zones are, the others must hold `owners - k` copies.
pub(crate) fn capacity<I>(members: &[RingNode<I>], vnodes: u32, owners: usize) -> u64 {
    let (zone_of, zones) = number_zones(members);
    let mut sums = vec![0; members.len()];
    for (index, (member, zone)) in members.iter().zip(zone_of).enumerate() {
        let zone = if zones < owners { index } else { usize::from(zone) };
        sums[zone] += u64::from(member.vnodes(vnodes)) * CAPACITY_SCALE;
    }
    sums.sort_unstable_by_key(|sum| Reverse(*sum));
    let without_largest = |k: usize| sums[k..].iter().sum::<u64>() / (owners - k) as u64;
    (0..owners).map(without_largest).min().expect("a key has an owner")
}

/// The number of partitions of each group, rounded by largest remainder. Ties go to the earlier group.
pub(crate) fn quotas(capacities: &[u64]) -> Vec<u64> {
    let total = capacities.iter().sum::<u64>();
    let partitions = u64::from(PARTITIONS);
    let mut quotas: Vec<u64> = capacities.iter().map(|it| it * partitions / total).collect();
    let mut by_remainder: Vec<usize> = (0..capacities.len()).collect();
    by_remainder.sort_by_key(|group| Reverse(capacities[*group] * partitions % total));
    let unassigned = quotas.iter().sum::<u64>()..partitions;
    for (group, _) in by_remainder.into_iter().zip(unassigned) {
        quotas[group] += 1;
    }
    quotas
}

/// The group of each partition, as an index into the sorted `names`.
///
/// The hash of a group and a partition does not depend on the other groups, so few partitions move when quotas change.
pub(crate) fn assign(names: &[&str], mut quotas: Vec<u64>) -> Vec<usize> {
    let mut pairs = Vec::with_capacity(names.len() * PARTITIONS as usize);
    for (group, name) in names.iter().enumerate() {
        pairs.extend((0..PARTITIONS).map(|it| (vnode_token(name.as_bytes(), it), group, it)));
    }
    pairs.sort_unstable();
    let mut groups = vec![None; PARTITIONS as usize];
    for (_, group, partition) in pairs {
        if groups[partition as usize].is_none() && quotas[group] > 0 {
            groups[partition as usize] = Some(group);
            quotas[group] -= 1;
        }
    }
    groups.into_iter().map(|it| it.expect("the quotas add up to all partitions")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_adds_capacity_only_if_the_other_zones_can_match_it() {
        let of = |zones: &str| {
            let members: Vec<_> = zones.chars().map(|it| RingNode::new(()).with_zone(it)).collect();
            capacity(&members, 6, 3) / CAPACITY_SCALE
        };
        assert_eq!(["abc", "aabc", "aabbc", "abcd", "aaabcd", "aabb"].map(of), [6, 6, 6, 8, 9, 8]);
    }

    #[test]
    fn quotas_are_rounded_by_largest_remainder_and_then_by_order() {
        assert_eq!(quotas(&[1, 1, 1]), [342, 341, 341]);
        assert_eq!(quotas(&[1, 2]), [341, 683]);
    }
}
