//! Failure domains: zones whose nodes count as one when they fail, because they never have two owners of a key (`docs/design/hosts.md`).

use std::collections::{BTreeMap, BTreeSet};

use crate::{Ring, RingNode, ring::number_zones};

/// With fewer owners, no majority survives the failure of one.
const MIN_OWNERS: usize = 3;

/// Whether each node shares a failure domain with others; empty if none does. `groups` is in the order of `nodes`.
pub(crate) fn shared<I>(nodes: &[RingNode<I>], groups: &[String], owners: usize) -> Vec<bool> {
    let (zone_of, zones) = number_zones(nodes);
    let mut sizes = vec![0_usize; zones];
    let mut by_group: BTreeMap<&str, BTreeMap<u16, usize>> = BTreeMap::new();
    for (group, &zone) in groups.iter().zip(&zone_of) {
        sizes[usize::from(zone)] += 1;
        *by_group.entry(group).or_default().entry(zone).or_default() += 1;
    }
    // A zone gets a second owner only in a group that has run out of zones.
    let narrow = by_group.into_values().filter(|zones| zones.len() < owners);
    let crowded: BTreeSet<u16> =
        narrow.flatten().filter(|(_, members)| *members > 1).map(|(zone, _)| zone).collect();
    let is_shared = |zone: &u16| sizes[usize::from(*zone)] > 1 && !crowded.contains(zone);
    if owners >= MIN_OWNERS && zone_of.iter().any(is_shared) {
        zone_of.iter().map(is_shared).collect()
    } else {
        Vec::new()
    }
}

impl<I: AsRef<[u8]>> Ring<I> {
    /// Whether some nodes share a failure domain. That needs replica groups.
    #[doc(hidden)]
    pub fn has_domains(&self) -> bool {
        !self.shares_domain.is_empty()
    }

    /// The zone of a node, if that is a failure domain. Any other node is a domain by itself.
    #[doc(hidden)]
    pub fn domain_of(&self, id: &I) -> Option<&str> {
        if !self.has_domains() {
            return None;
        }
        let place = usize::from(self.number_of(id)?);
        self.nodes()[place].zone.as_deref().filter(|_| self.shares_domain[place])
    }

    /// The other nodes in the failure domain of a node.
    #[doc(hidden)]
    pub fn domain_peers(&self, id: &I) -> Vec<&I> {
        let Some(domain) = self.domain_of(id) else { return Vec::new() };
        let members = self.nodes().iter().filter(|it| it.zone.as_deref() == Some(domain));
        members.map(|it| &it.id).filter(|it| (**it).as_ref() != id.as_ref()).collect()
    }

    /// The number of failure domains of these distinct nodes. No key has more owners among them.
    #[doc(hidden)]
    pub fn count_domains(&self, ids: impl IntoIterator<Item = I>) -> usize {
        let mut seen = BTreeSet::new();
        ids.into_iter().filter(|id| self.domain_of(id).is_none_or(|it| seen.insert(it))).count()
    }
}
