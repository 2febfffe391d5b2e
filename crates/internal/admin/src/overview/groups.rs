//! The replica groups of a cluster.

use std::collections::BTreeMap;

use quorate_client::internal::GroupView;

use crate::{pages::View, warnings::of_group_zones};

impl View<'_> {
    pub(super) fn groups(&self) -> Vec<GroupView> {
        let ring = self.node.ring();
        let mut groups: BTreeMap<&str, GroupView> = BTreeMap::new();
        for node in ring.nodes() {
            let Some(name) = ring.group_of(&node.id) else { break };
            let new = || GroupView { name: name.to_owned(), ..GroupView::default() };
            let group = groups.entry(name).or_insert_with(new);
            group.nodes.push(node.id.to_string());
            group.share += ring.share(&node.id);
        }
        groups.into_values().collect()
    }

    pub(super) fn group_zones(&self) -> Option<String> {
        let epoch = Some(self.node.layout()?.epoch).filter(|it| !it.is_changing())?;
        of_group_zones(&epoch.before)
    }
}
