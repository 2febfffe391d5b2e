//! Replica groups: checks them, and chooses the owners of each partition within its group.

use std::collections::BTreeMap;

use crate::{MAX_ZONE_BYTES, Ring, RingNode, partitions};

/// The reason why [`Ring::with_groups`] rejected its input.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupError {
    /// Only some nodes have a group.
    #[error("node {id:?} has no group, but either all nodes must have one or none")]
    Missing {
        /// The id of a node without a group.
        id: String,
    },
    /// A group's name is empty or longer than [`MAX_ZONE_BYTES`].
    #[error("a group name must be 1 to {MAX_ZONE_BYTES} bytes long, got {len_bytes}")]
    NameLength {
        /// The name's length.
        len_bytes: usize,
    },
    /// A group has fewer members than a key has owners.
    #[error("group {group:?} needs {owners} members, one for each replica, but has {members}")]
    TooSmall {
        /// The group's name.
        group: String,
        /// The number of its members.
        members: usize,
        /// The number of owners per key.
        owners: usize,
    },
    /// A group's share of the keys is less than one partition.
    #[error("group {group:?} would own no keys, because the weights of its members are too low")]
    NoPartitions {
        /// The group's name.
        group: String,
    },
}

/// Valid groups, in the order of their names.
pub(crate) struct Groups<'r> {
    names: Vec<&'r str>,
    members: Vec<Vec<RingNode<Member<'r>>>>,
    quotas: Vec<u64>,
    vnodes: u32,
    owners: usize,
}

/// A node's id, with its index in the whole ring.
struct Member<'r> {
    id: &'r [u8],
    index: u16,
}

impl AsRef<[u8]> for Member<'_> {
    fn as_ref(&self) -> &[u8] {
        self.id
    }
}

/// The group of each node; empty if no node has one.
pub(crate) fn names<I: AsRef<[u8]>>(
    nodes: &[RingNode<I>],
    group_of: impl Fn(&I) -> Option<String>,
) -> Result<Vec<String>, GroupError> {
    if nodes.iter().all(|node| group_of(&node.id).is_none()) {
        return Ok(Vec::new());
    }
    let name = |RingNode { id, .. }: &RingNode<I>| match group_of(id) {
        Some(name) if (1..=MAX_ZONE_BYTES).contains(&name.len()) => Ok(name),
        Some(name) => Err(GroupError::NameLength { len_bytes: name.len() }),
        None => Err(GroupError::Missing { id: String::from_utf8_lossy(id.as_ref()).into_owned() }),
    };
    nodes.iter().map(name).collect()
}

impl<'r> Groups<'r> {
    /// Checks the groups of a valid ring. `names` has the group of each of its `nodes`.
    pub(crate) fn new<I: AsRef<[u8]>>(
        nodes: &'r [RingNode<I>],
        names: &'r [String],
        vnodes: u32,
        owners: usize,
    ) -> Result<Self, GroupError> {
        let mut groups: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for (index, (node, name)) in (0..).zip(nodes.iter().zip(names)) {
            let id = Member { id: node.id.as_ref(), index };
            let zone = node.zone.clone();
            groups.entry(name).or_default().push(RingNode { id, zone, weight: node.weight });
        }
        if let Some((&name, members)) = groups.iter().find(|(_, it)| it.len() < owners) {
            return Err(GroupError::TooSmall {
                group: name.into(),
                members: members.len(),
                owners,
            });
        }
        let (names, members): (Vec<_>, Vec<_>) = groups.into_iter().unzip();
        let capacities = members.iter().map(|it| partitions::capacity(it, vnodes, owners));
        let quotas = partitions::quotas(&capacities.collect::<Vec<_>>());
        match quotas.iter().position(|quota| *quota == 0) {
            Some(group) => Err(GroupError::NoPartitions { group: names[group].into() }),
            None => Ok(Self { names, members, quotas, vnodes, owners }),
        }
    }

    /// The last token and the owners of each partition. Neighbors with the same list of owners are merged.
    pub(crate) fn into_arcs(self, spreads_zones: bool) -> Vec<(u64, Vec<u16>)> {
        let ring = |members| {
            let ring = Ring::new(members, self.vnodes, self.owners);
            ring.expect("a group has enough valid nodes").with_spread_zones(spreads_zones)
        };
        let rings: Vec<_> = self.members.into_iter().map(ring).collect();
        let mut ranks = vec![0; rings.len()];
        let mut arcs: Vec<(u64, Vec<u16>)> = Vec::new();
        for (partition, group) in (0..).zip(partitions::assign(&self.names, self.quotas)) {
            let token = partitions::last_token(partition);
            let mut owners: Vec<u16> = rings[group].owners_of(token).map(|it| it.index).collect();
            // The order on the ring is random, so rotating it would not make each owner the first equally often.
            owners.sort_unstable();
            owners.rotate_left(ranks[group] % self.owners);
            ranks[group] += 1;
            arcs.pop_if(|(_, previous)| *previous == owners);
            arcs.push((token, owners));
        }
        arcs
    }
}
