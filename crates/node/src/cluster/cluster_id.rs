//! The id that tells clusters apart.
//!
//! Two clusters with the same node ids are otherwise indistinguishable, so each cluster has a random id. Nodes must agree on it
//! without rejecting each other, while they start one by one or are upgraded from a release without ids:
//!
//! - An id is provisional until a node has heard the same id from all others.
//! - The smaller of two provisional ids wins, and a confirmed id replaces a provisional one.
//! - Nodes reject each other only if they have different confirmed ids.
//! - A node that founds a cluster alone confirms its id when another node wants to join; see [`founding`](crate::cluster::founding).

use std::collections::BTreeSet;

use quorate_planted::planted;
use quorate_record::NodeId;

/// The random id of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterId {
    number: u64,
    is_confirmed: bool,
}

impl ClusterId {
    /// A provisional id, which is replaced by a smaller or a confirmed one.
    #[must_use]
    pub const fn provisional(number: u64) -> Self {
        Self { number, is_confirmed: false }
    }

    /// A confirmed id: all nodes of the cluster have agreed on it.
    #[must_use]
    pub const fn confirmed(number: u64) -> Self {
        Self { number, is_confirmed: true }
    }

    /// The random number.
    #[must_use]
    pub const fn number(self) -> u64 {
        self.number
    }

    /// Whether all nodes of the cluster have agreed on this id.
    #[must_use]
    pub const fn is_confirmed(self) -> bool {
        self.is_confirmed
    }

    /// Whether two nodes with these ids certainly belong to different clusters.
    #[must_use]
    pub fn excludes(self, other: Self) -> bool {
        planted!(OtherClusterAccepted, return false);
        self.is_confirmed && other.is_confirmed && self.number != other.number
    }

    /// The id that a node adopts if it has this one and a peer reports `other`.
    fn merged_with(self, other: Self) -> Self {
        match (self.is_confirmed, other.is_confirmed) {
            (true, _) => self,
            (false, true) => other,
            (false, false) if other.number < self.number => other,
            (false, false) => self,
        }
    }
}

/// A node's progress in agreeing with its peers on the id.
#[derive(Debug)]
pub(crate) struct Agreement {
    id: ClusterId,
    /// The peers that have reported the current id.
    same: BTreeSet<NodeId>,
    /// Whether the current id has yet to be persisted.
    is_new: bool,
}

impl Agreement {
    pub(crate) fn new(id: ClusterId) -> Self {
        Self { id, same: BTreeSet::new(), is_new: true }
    }

    pub(crate) fn id(&self) -> ClusterId {
        self.id
    }

    /// Notes the id that `from` has reported. `members` are the other members: a node that is waiting to join cannot stand in
    /// for one of them. Returns whether this node's id has changed.
    pub(crate) fn heard(
        &mut self,
        from: NodeId,
        theirs: ClusterId,
        members: impl IntoIterator<Item = NodeId>,
    ) -> bool {
        let (before, mut members) = (self.id, members.into_iter().peekable());
        // The only member keeps its id, because a joining node may have confirmed it already.
        if members.peek().is_some() || theirs.is_confirmed {
            self.id = before.merged_with(theirs);
        }
        if self.id.number != before.number {
            self.same.clear();
        }
        if theirs.number == self.id.number {
            self.same.insert(from);
        } else {
            self.same.remove(&from);
        }
        if !self.id.is_confirmed && members.all(|member| self.same.contains(&member)) {
            self.id.is_confirmed = true;
        }
        let is_changed = self.id != before;
        self.is_new |= is_changed;
        is_changed
    }

    /// Confirms the id of a cluster that has no other member.
    pub(crate) fn confirm(&mut self) {
        self.is_new |= !std::mem::replace(&mut self.id.is_confirmed, true);
    }

    /// Returns the id once after each change, so that it is persisted.
    pub(crate) fn take_new_id(&mut self) -> Option<ClusterId> {
        std::mem::take(&mut self.is_new).then_some(self.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        assert!(!node.id().is_confirmed(), "n3 has an older version and tells none");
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
}
