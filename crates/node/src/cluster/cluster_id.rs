//! The id that tells clusters apart.
//!
//! Two clusters with the same node ids are otherwise indistinguishable, so each cluster has a random id. Nodes must agree on it
//! without rejecting each other, while they start one by one or are upgraded from a release without ids:
//!
//! - An id is provisional until a node has heard the same id from all others.
//! - The smaller of two provisional ids wins, and a confirmed id replaces a provisional one.
//! - Nodes reject each other if they have different confirmed ids.
//! - A node that founds a cluster alone confirms its id when another node wants to join; see [`founding`](crate::cluster::founding).
//! - A restored node proposes a new id with the *lineage* of the id in its backup. It rejects confirmed and restored ids of another
//!   lineage (`docs/design/archives.md`). If its backup is of a restored cluster, it also rejects the original one.
//!   So the backup of a rehearsal is never merged into production.
//!
//! The handshake also compares a fingerprint of the initial layout. After a layout change, `nodes.json` may be out of date. A node
//! then reads the fingerprint from its directory, or requests it from a peer if that is empty, and uses the listed nodes only for
//! their addresses.

use std::collections::{BTreeMap, BTreeSet};

use quorate_record::NodeId;

use crate::api::cluster_id::ClusterId;

/// A node's progress in agreeing with its peers on the id.
#[derive(Debug)]
pub(crate) struct Agreement {
    id: ClusterId,
    /// The peers that have reported the current id.
    same: BTreeSet<NodeId>,
    /// The id that each peer has reported last.
    reported: BTreeMap<NodeId, ClusterId>,
    /// Whether the current id has yet to be persisted.
    is_new: bool,
}

impl Agreement {
    pub(crate) fn new(id: ClusterId) -> Self {
        Self { id, same: BTreeSet::new(), reported: BTreeMap::new(), is_new: true }
    }

    pub(crate) fn id(&self) -> ClusterId {
        self.id
    }

    /// Whether `peer` belongs to another cluster. It can still have a connection that was opened while either id was provisional.
    pub(crate) fn excludes(&self, peer: NodeId) -> bool {
        self.reported.get(&peer).is_some_and(|theirs| self.id.excludes(*theirs))
    }

    /// Notes the id that `from` has reported. `members` are the other members: a node that is waiting to join cannot stand in
    /// for one of them. Returns whether this node's id has changed.
    pub(crate) fn heard(
        &mut self,
        from: NodeId,
        theirs: ClusterId,
        members: impl IntoIterator<Item = NodeId>,
    ) -> bool {
        let before = self.id;
        let mut members = members.into_iter().peekable();
        let is_alone = members.peek().is_none();
        self.reported.insert(from, theirs);
        // The only member keeps its id, because a joining node may have confirmed it already.
        if (!is_alone || theirs.has_lineage()) && !before.excludes(theirs) {
            self.id = before.merged_with(theirs);
        }
        if self.id.number() != before.number() {
            self.same.clear();
        }
        if theirs.number() == self.id.number() {
            self.same.insert(from);
        } else {
            self.same.remove(&from);
        }
        // A restored peer belongs to a cluster with further members, which may still have its old id.
        let knows_members = !(is_alone && theirs.is_restored());
        if !self.id.is_confirmed()
            && knows_members
            && members.all(|member| self.same.contains(&member))
        {
            self.id = ClusterId::confirmed(self.id.number());
        }
        let is_changed = self.id != before;
        self.is_new |= is_changed;
        is_changed
    }

    /// Confirms the id of a cluster that has no other member.
    pub(crate) fn confirm(&mut self) {
        self.is_new |= !self.id.is_confirmed();
        self.id = ClusterId::confirmed(self.id.number());
    }

    /// Returns the id once after each change, so that it is persisted.
    pub(crate) fn take_new_id(&mut self) -> Option<ClusterId> {
        std::mem::take(&mut self.is_new).then_some(self.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::cluster_id::RESTORED_MARK;

    fn id(text: &str) -> NodeId {
        NodeId::new(text).unwrap()
    }

    fn members() -> [NodeId; 2] {
        ["n2", "n3"].map(id)
    }

    /// Has each node hear all others, in turn, until nothing changes any more.
    fn agree(nodes: &mut [Agreement]) {
        let count = nodes.len();
        let mut is_changing = true;
        while is_changing {
            is_changing = false;
            for to in 0..count {
                for from in (0..count).filter(|&from| from != to) {
                    let theirs = nodes[from].id();
                    let name = |number| id(&format!("n{number}"));
                    let members = (0..count).filter(|&other| other != to).map(name);
                    is_changing |= nodes[to].heard(name(from), theirs, members);
                }
            }
        }
    }

    #[test]
    fn new_nodes_confirm_the_least_of_their_ids() {
        let mut nodes = [5, 3, 9].map(|number| Agreement::new(ClusterId::provisional(number)));
        agree(&mut nodes);
        assert!(nodes.iter().all(|node| node.id() == ClusterId::confirmed(3)), "{nodes:?}");
    }

    #[test]
    fn a_node_without_its_disk_takes_the_confirmed_id_over() {
        let mut nodes =
            [ClusterId::confirmed(5), ClusterId::provisional(3), ClusterId::confirmed(5)]
                .map(Agreement::new);
        agree(&mut nodes);
        assert!(nodes.iter().all(|node| node.id() == ClusterId::confirmed(5)), "{nodes:?}");
    }

    #[test]
    fn an_id_stays_provisional_while_a_node_has_not_told_its_own() {
        let mut node = Agreement::new(ClusterId::provisional(5));
        assert!(!node.heard(id("n2"), ClusterId::provisional(7), members()));
        assert!(!node.heard(id("n2"), ClusterId::provisional(5), members()));
        assert!(!node.id().is_confirmed(), "n3 has not told its id");
        assert!(node.heard(id("n3"), ClusterId::provisional(4), members()));
        assert!(!node.heard(id("n3"), ClusterId::provisional(4), members()));
        assert_eq!(node.id(), ClusterId::provisional(4), "n2 had another one when it told");
    }

    #[test]
    fn nodes_that_wait_to_join_do_not_confirm_an_id() {
        let mut node = Agreement::new(ClusterId::provisional(5));
        for from in ["n2", "n4", "n5"] {
            node.heard(id(from), ClusterId::provisional(5), members());
        }
        assert!(!node.id().is_confirmed(), "n3 may be about to confirm another one");
        node.heard(id("n3"), ClusterId::provisional(5), members());
        assert_eq!(node.id(), ClusterId::confirmed(5));
    }

    #[test]
    fn the_only_member_gives_up_its_id_only_for_a_confirmed_one() {
        for (theirs, expected) in [(ClusterId::provisional(3), 5), (ClusterId::confirmed(7), 7)] {
            let mut node = Agreement::new(ClusterId::provisional(5));
            node.heard(id("n2"), theirs, []);
            assert_eq!(node.id(), ClusterId::confirmed(expected));
        }
    }

    #[test]
    fn only_different_confirmed_ids_exclude_each_other() {
        let ids = [ClusterId::provisional(1), ClusterId::provisional(2), ClusterId::confirmed(1)];
        for (one, other) in ids.iter().flat_map(|one| ids.iter().map(move |other| (one, other))) {
            assert!(!one.excludes(*other), "{one:?} {other:?}");
        }
        assert!(ClusterId::confirmed(1).excludes(ClusterId::confirmed(2)));
    }

    const PRODUCTION: u64 = 0x5f0c_21aa_9684_73c8;
    const STAGING: u64 = 0x2e6a_204e_610d_45dc;

    #[test]
    fn a_restored_cluster_has_a_new_id_and_accepts_backups_of_its_origin() {
        let [one, other] = [7, 9].map(|wall_ms| ClusterId::after_restore(PRODUCTION, wall_ms));
        let mut nodes = [ClusterId::from_random(RESTORED_MARK), one, other].map(Agreement::new);
        agree(&mut nodes);
        let restored = nodes[0].id();
        assert!(restored.is_confirmed() && nodes.iter().all(|node| node.id() == restored));
        assert!(restored.excludes(ClusterId::confirmed(PRODUCTION)));
        assert!(!ClusterId::after_restore(PRODUCTION, 11).excludes(restored));
        assert!(ClusterId::after_restore(STAGING, 11).excludes(restored));
        assert!(ClusterId::after_restore(STAGING, 11).excludes(one));
    }

    #[test]
    fn a_backup_of_a_restored_cluster_fits_that_cluster_but_not_its_original() {
        let original = ClusterId::confirmed(PRODUCTION);
        let copy = ClusterId::confirmed(ClusterId::after_restore(PRODUCTION, 7).number());
        let restored = ClusterId::after_restore(copy.number(), 9);
        assert!(restored.excludes(original) && original.excludes(restored));
        assert!(!restored.excludes(copy) && !restored.excludes(ClusterId::from_random(STAGING)));
        let next_copy = ClusterId::confirmed(restored.number());
        for origin in [original, copy, next_copy] {
            assert!(!ClusterId::after_restore(origin.number(), 11).excludes(next_copy));
        }
    }

    #[test]
    fn an_empty_founder_does_not_confirm_the_id_of_a_restored_member() {
        let restored = ClusterId::after_restore(PRODUCTION, 7);
        let mut node = Agreement::new(ClusterId::from_random(u64::MAX));
        assert!(node.heard(id("n2"), restored, []));
        assert_eq!(node.id(), restored);
        assert!(node.heard(id("n3"), ClusterId::confirmed(PRODUCTION), members()));
        assert_eq!(node.id(), ClusterId::confirmed(PRODUCTION));
    }

    #[test]
    fn an_empty_node_does_not_link_a_cluster_and_a_node_with_another_backup() {
        let peers = [
            (id("n2"), ClusterId::confirmed(PRODUCTION)),
            (id("n3"), ClusterId::after_restore(STAGING, 7)),
        ];
        for [first, second] in [peers, [peers[1], peers[0]]] {
            let mut node = Agreement::new(ClusterId::from_random(u64::MAX));
            assert!(node.heard(first.0, first.1, members()));
            assert!(!node.heard(second.0, second.1, members()));
            assert!(!node.excludes(first.0) && node.excludes(second.0));
            node.heard(second.0, ClusterId::from_random(u64::MAX), members());
            assert!(!node.excludes(second.0), "it has started again with an empty disk");
        }
    }
}
