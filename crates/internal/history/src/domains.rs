//! The failure domains of a cluster. The copies of a write are in different ones (`docs/design/hosts.md`).

use std::collections::{BTreeMap, BTreeSet};

use quorate_record::{NodeId, Timestamp};
use serde::{Deserialize, Serialize};

use crate::text;

/// The name of the domain of each node that shares one. Any other node is a domain by itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Domains(#[serde(with = "text")] pub(crate) BTreeMap<NodeId, String>);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Domain<'a> {
    Zone(&'a str),
    Node(NodeId),
}

impl Domains {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The number of domains that these nodes are in.
    pub(crate) fn count(&self, nodes: impl Iterator<Item = NodeId>) -> usize {
        nodes.map(|node| self.of(node)).collect::<BTreeSet<_>>().len()
    }

    /// The lowest bound in each domain, in ascending order.
    pub(crate) fn lowest(&self, bounds: BTreeMap<NodeId, Timestamp>) -> Vec<Timestamp> {
        let mut sorted = Vec::from_iter(bounds);
        sorted.sort_unstable_by_key(|(_, bound)| *bound);
        let mut seen = BTreeSet::new();
        sorted.retain(|(node, _)| seen.insert(self.of(*node)));
        sorted.into_iter().map(|(_, bound)| bound).collect()
    }

    fn of(&self, node: NodeId) -> Domain<'_> {
        self.0.get(&node).map_or(Domain::Node(node), |zone| Domain::Zone(zone))
    }
}
