//! Describes the backup that a node was restored from.

use std::collections::{BTreeMap, BTreeSet};

use quorate_record::{NodeId, Writer};
use quorate_ring::Ring;

use crate::{Epoch, EpochState, Layout, Placement, gained, placement::ends};

/// The record of a restore: when it happened, and which ranges the backup held.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restore {
    /// The incarnation that the restore started.
    pub incarnation: u64,
    /// The node that was backed up.
    pub source: NodeId,
    /// The number of the epoch in the backup.
    pub epoch: u64,
    /// The backup held the ranges that `source` owns in this layout. `None` if the layout is
    /// unknown, or if the node was still being rebuilt.
    pub owned: Option<Layout>,
    /// The new layout of a change in progress, if `source` had received all its ranges in it.
    pub received: Option<Layout>,
}

impl Restore {
    /// Describes a restore that starts `incarnation` from a backup of `source`. `state` is the
    /// state of `source` in the backup, if the backup has it.
    #[must_use]
    pub fn new(incarnation: u64, source: NodeId, state: Option<&EpochState>) -> Self {
        let complete = state.filter(|state| state.is_member(source) && !state.is_recovering);
        let filled = complete.filter(|state| state.filled_for == Some(state.epoch.number));
        Self {
            incarnation,
            source,
            epoch: state.map_or(0, |state| state.epoch.number),
            owned: complete.map(|state| state.epoch.before.without_addresses()),
            received: filled.and_then(|it| it.epoch.after.as_ref()).map(Layout::without_addresses),
        }
    }

    /// Updates the record for `node`, which moves from the epoch `known` to `next`. Returns whether it has changed.
    ///
    /// A node deletes its records of the ranges that it gains. They may be from the backup if the node has lost such a range
    /// in an earlier epoch, and then the backup no longer counts.
    pub fn enter_epoch(&mut self, node: NodeId, known: &Epoch, next: &Epoch) -> bool {
        if known.number == self.epoch || known.number == next.number || !self.follows(node, next) {
            return false;
        }
        let deleted = gained(node, &Placement::new(known), &Placement::new(next));
        let has_deleted = self.layouts().any(|layout| {
            let ring = layout.ring();
            let mut held = ring.arcs().filter(|(arc, _)| ring.owns(&self.source, *arc.end()));
            held.any(|(arc, _)| {
                deleted.iter().any(|it| it.start() <= arc.end() && arc.start() <= it.end())
            })
        });
        if has_deleted {
            self.owned = None;
            self.received = None;
        }
        has_deleted
    }

    /// Whether `epoch` was decided before this restore of `node`, or without knowledge of it.
    pub(crate) fn follows(&self, node: NodeId, epoch: &Epoch) -> bool {
        !epoch.names(Writer { node, incarnation: self.incarnation })
    }

    fn layouts(&self) -> impl Iterator<Item = &Layout> {
        self.owned.iter().chain(&self.received)
    }
}

/// Returns the owners whose backups lack a range that too few other backups have.
///
/// An acknowledged write is on W owners, so only N−W+1 backups of a range are sure to include it.
/// An owner that is not in `restores` has been given up by an operator. It lacks the range too, but
/// is not returned.
pub(crate) fn outdated(epoch: &Epoch, restores: &BTreeMap<NodeId, &Restore>) -> BTreeSet<NodeId> {
    // Most backups share a layout, and building a ring is expensive.
    let mut rings: Vec<(&Layout, Ring<NodeId>)> = Vec::new();
    let mut held: BTreeMap<NodeId, (NodeId, Vec<usize>)> = BTreeMap::new();
    for (&node, restore) in restores {
        let place = |layout| {
            rings.iter().position(|(known, _)| *known == layout).unwrap_or_else(|| {
                rings.push((layout, layout.ring()));
                rings.len() - 1
            })
        };
        held.insert(node, (restore.source, restore.layouts().map(place).collect()));
    }
    let ring = epoch.before.ring();
    let tolerated = epoch.before.w() - 1;
    let mut outdated = BTreeSet::new();
    for token in ends(rings.iter().map(|(_, ring)| ring).chain([&ring])) {
        let lacks = |owner: &NodeId| {
            held.get(owner).is_some_and(|(source, places)| {
                !places.iter().any(|place| rings[*place].1.owns(source, token))
            })
        };
        let lacking: Vec<NodeId> = ring.owners_of(token).copied().filter(lacks).collect();
        let absent = ring.owners_of(token).filter(|owner| !held.contains_key(owner)).count();
        if lacking.len() + absent > tolerated {
            outdated.extend(lacking);
        }
    }
    outdated
}

#[cfg(test)]
mod tests {
    use quorate_ring::RingNode;

    use super::*;
    use crate::LayoutNode;

    fn id(number: u8) -> NodeId {
        NodeId::new(&format!("n{number}")).unwrap()
    }

    fn epoch(nodes: impl IntoIterator<Item = u8>) -> Epoch {
        let nodes = nodes.into_iter().map(|number| LayoutNode::new(RingNode::new(id(number))));
        Epoch::founding(Layout::new(nodes.collect(), 8, 3, 2, 2).unwrap())
    }

    /// The outdated nodes of `latest` if n1, n2 and so on were backed up in these epochs.
    fn outdated_in(latest: &Epoch, backups: &[&Epoch]) -> Vec<NodeId> {
        let restores: Vec<Restore> = (1..)
            .zip(backups)
            .map(|(node, &epoch)| Restore::new(9, id(node), Some(&EpochState::new(epoch.clone()))))
            .collect();
        let restores = restores.iter().map(|restore| (restore.source, restore)).collect();
        outdated(latest, &restores).into_iter().collect()
    }

    #[test]
    fn backups_from_before_a_node_was_added_are_enough() {
        let three = epoch(1..=3);
        let four = epoch(1..=4);
        assert_eq!(outdated_in(&four, &[&three, &three, &three, &four]), []);
    }

    #[test]
    fn backups_from_before_nodes_were_removed_may_lack_ranges() {
        let five = epoch(1..=5);
        let three = epoch(1..=3);
        assert_eq!(outdated_in(&three, &[&five, &three, &three]), []);
        assert_eq!(outdated_in(&three, &[&five, &five, &three]), [id(1), id(2)]);
    }

    #[test]
    fn an_owner_without_a_backup_lacks_all_ranges() {
        let five = epoch(1..=5);
        let three = epoch(1..=3);
        assert_eq!(outdated_in(&three, &[&three, &three]), []);
        assert_eq!(outdated_in(&three, &[&three, &five]), [id(2)]);
    }

    #[test]
    fn a_backup_no_longer_counts_once_the_node_has_deleted_ranges_of_it() {
        let at = |number, nodes| Epoch { number, ..epoch(1..=nodes) };
        let restore = Restore::new(9, id(1), Some(&EpochState::new(at(0, 3))));
        assert!(!restore.clone().enter_epoch(id(1), &at(0, 3), &at(4, 3)));
        assert!(!restore.clone().enter_epoch(id(1), &at(2, 4), &at(4, 5)));
        assert!(restore.clone().enter_epoch(id(1), &at(2, 5), &at(4, 3)));
    }

    #[test]
    fn a_backup_of_a_node_that_was_being_rebuilt_holds_no_range() {
        let mut state = EpochState::new(epoch(1..=3));
        state.is_recovering = true;
        assert_eq!(Restore::new(9, id(1), Some(&state)).layouts().count(), 0);
    }
}
