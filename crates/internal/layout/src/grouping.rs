//! The planner that chooses the [replica groups](quorate_ring::Ring::with_groups) of a layout (`docs/design/hosts.md`).

mod plan;
mod rules;

use std::collections::BTreeMap;

use quorate_record::NodeId;
use quorate_ring::RingNode;

use self::{plan::Plan, rules::Rules};
use crate::{Layout, LayoutError};

type Member<'a> = &'a RingNode<NodeId>;
/// The name of each node's group.
type Assignment = BTreeMap<NodeId, String>;

/// Whether the layout after a change is to have replica groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Grouping {
    /// It has groups if the earlier layout has them, unless the new zones allow none.
    Keep,
    /// It has no groups.
    Off,
    /// It has groups. The listed nodes are in the named ones, which may then have few zones or many members.
    On(BTreeMap<NodeId, String>),
}

/// Why a layout cannot have the requested groups.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum GroupingError {
    /// Some zones have too few nodes to give one to each group.
    #[error(
        "replica groups would survive fewer zone failures than a layout without them: add nodes to the smaller zones"
    )]
    UnevenZones,
    /// A group was chosen for a node that is not in the layout.
    #[error("{0} is not in the new layout")]
    NotAMember(NodeId),
    /// The groups are invalid, for example because too few nodes are left for a chosen one.
    #[error(transparent)]
    Layout(#[from] LayoutError),
}

/// The group of each node of a new cluster with `n` replicas of each key. Empty if there are too few nodes for two groups, or if
/// groups would survive fewer zone failures.
#[must_use]
pub fn initial_groups(nodes: &[RingNode<NodeId>], n: usize) -> BTreeMap<NodeId, String> {
    if !(1..=nodes.len() / 2).contains(&n) {
        return Assignment::new();
    }
    let nodes: Vec<Member<'_>> = nodes.iter().collect();
    Plan::new(&Rules::new(&nodes, n, false), None, &Assignment::new())
        .form(&nodes)
        .unwrap_or_default()
}

impl Layout {
    /// Returns this layout with the replica groups that it should have when it follows `before`. Its own groups are ignored.
    ///
    /// Planned groups have N to 2N−1 members, and survive as many zone failures as a layout without groups. Nodes stay in their
    /// groups where possible, unless N changes.
    ///
    /// # Errors
    /// [`GroupingError`] if there are no such groups.
    pub fn regrouped(&self, before: &Self, grouping: &Grouping) -> Result<Self, GroupingError> {
        let mut groups = match grouping {
            Grouping::On(chosen) => {
                if let Some(id) = chosen.keys().find(|id| !self.has(**id)) {
                    return Err(GroupingError::NotAMember(*id));
                }
                self.plan(before, chosen).ok_or(GroupingError::UnevenZones)?
            }
            // A change of weights or quorums must not undo groups that an operator has chosen.
            Grouping::Keep if self.has_topology_of(before) => {
                self.ids().filter_map(|id| Some((id, before.group_of(id)?))).collect()
            }
            Grouping::Keep if before.has_groups() => {
                self.plan(before, &Assignment::new()).unwrap_or_default()
            }
            Grouping::Keep | Grouping::Off => Assignment::new(),
        };
        let nodes = self.nodes().iter().map(|it| it.clone().in_group(groups.remove(&it.place.id)));
        let layout = Self::new(nodes.collect(), self.vnodes(), self.n(), self.r(), self.w())?;
        Ok(layout.with_spread_zones(self.spreads_zones()))
    }

    /// The names of the groups whose keys survive fewer zone failures than they would without groups.
    #[must_use]
    pub fn groups_with_few_zones(&self) -> Vec<&str> {
        let mut groups: BTreeMap<&str, Vec<Member<'_>>> = BTreeMap::new();
        for node in self.nodes() {
            let Some(name) = &node.group else { return Vec::new() };
            groups.entry(name).or_default().push(&node.place);
        }
        let rules = Rules::new(&self.members(), self.n(), self.spreads_zones());
        groups.retain(|_, members| !rules.is_complete(members));
        groups.into_keys().collect()
    }

    fn plan(&self, before: &Self, chosen: &Assignment) -> Option<Assignment> {
        let nodes = self.members();
        let rules = Rules::new(&nodes, self.n(), self.spreads_zones());
        let before = Some(before).filter(|it| it.has_groups() && it.n() == self.n());
        let plan = || Plan::new(&rules, before, chosen);
        match before {
            _ if !chosen.is_empty() => plan().adjust(&nodes),
            Some(_) => plan().adjust(&nodes).or_else(|| plan().form(&nodes)),
            None => plan().form(&nodes),
        }
    }

    fn members(&self) -> Vec<Member<'_>> {
        self.nodes().iter().map(|node| &node.place).collect()
    }

    /// Whether both layouts have the same nodes, zones, N and spreading of replicas.
    fn has_topology_of(&self, other: &Self) -> bool {
        let [own, other] = [self, other].map(|layout| {
            let zones = layout.nodes().iter().map(|it| (it.place.id, &it.place.zone));
            (zones.collect::<Vec<_>>(), layout.n(), layout.spreads_zones())
        });
        own == other
    }
}
