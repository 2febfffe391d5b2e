//! Epochs: numbered versions of the cluster's membership.

use std::collections::{BTreeMap, BTreeSet};

use quorate_planted::planted;
use quorate_record::{NodeId, Timestamp, Writer};

use crate::{Layout, Suspension};

/// An epoch that is forced without a vote takes the next multiple of this as its number, so that it
/// supersedes epochs that the lost nodes may have decided.
pub(crate) const FORCED_STEP: u64 = 65_536;

/// A numbered version of the cluster's membership. It holds one layout, or the old and the new
/// layout during a layout change.
///
/// During a layout change, every request needs a quorum in both layouts. Consecutive epochs
/// therefore always share a layout, in which their quorums intersect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Epoch {
    /// The epoch number. Epoch 0 comes from the configuration of a new cluster.
    pub number: u64,
    /// The current layout; during a change, the old layout.
    pub before: Layout,
    /// The new layout; `None` if no change is in progress.
    pub after: Option<Layout>,
    /// Nodes that an operator has declared permanently lost, with their data. They do not count as
    /// members.
    pub lost: BTreeSet<NodeId>,
    /// The write floor: no member accepts a new version with a timestamp below this.
    pub floor: Timestamp,
    /// The incarnation of each node that was known to the voters when they decided this epoch. A
    /// node with a higher incarnation has lost data since then.
    pub incarnations: BTreeMap<NodeId, u64>,
    pub(crate) suspensions: BTreeMap<NodeId, Suspension>,
}

impl Epoch {
    /// A number that rises with each change that is forced without a vote.
    #[must_use]
    pub const fn forced_changes(&self) -> u64 {
        self.number / FORCED_STEP
    }

    /// Epoch 0 of a cluster with this layout.
    #[must_use]
    pub const fn founding(layout: Layout) -> Self {
        Self {
            number: 0,
            before: layout,
            after: None,
            lost: BTreeSet::new(),
            floor: Timestamp::ZERO,
            incarnations: BTreeMap::new(),
            suspensions: BTreeMap::new(),
        }
    }

    /// Creates the next epoch with the given layouts and lost nodes. The write floor,
    /// the incarnations and the sealed suspensions are copied from this epoch.
    #[must_use]
    pub fn followed_by(
        &self,
        before: Layout,
        after: Option<Layout>,
        lost: BTreeSet<NodeId>,
    ) -> Self {
        let floor = self.floor;
        let incarnations = self.incarnations.clone();
        let mut suspensions = self.suspensions.clone();
        suspensions.retain(|node, stage| *stage == Suspension::Sealed && before.has(*node));
        Self { number: self.number + 1, before, after, lost, floor, incarnations, suspensions }
    }

    /// Creates the next epoch with the old layout only, which aborts any change in progress.
    #[must_use]
    pub fn repeated(&self) -> Self {
        self.followed_by(self.before.clone(), None, BTreeSet::new())
    }

    /// Creates the next epoch with the new layout only, which completes the change; `None` if no
    /// change is in progress.
    #[must_use]
    pub fn ended(&self) -> Option<Self> {
        let mut next = self.followed_by(self.after.clone()?, None, BTreeSet::new());
        next.suspensions.extend(self.all_fenced().map(|node| (node, Suspension::Sealed)));
        Some(next)
    }

    /// Whether a layout change is in progress.
    #[must_use]
    pub const fn is_changing(&self) -> bool {
        self.after.is_some()
    }

    /// The nodes that vote on the next epoch, in id order: those of the old layout that are not
    /// lost.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> {
        self.before.ids().filter(|node| {
            planted!(LostNodesVote, return true);
            !self.lost.contains(node)
        })
    }

    /// Whether `node` is one of the voters.
    #[must_use]
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.before.has(node) && !self.lost.contains(&node)
    }

    /// The nodes in either layout, excluding lost nodes.
    #[must_use]
    pub fn members(&self) -> BTreeSet<NodeId> {
        let after = self.after.iter().flat_map(Layout::ids);
        self.before.ids().chain(after).filter(|node| !self.lost.contains(node)).collect()
    }

    /// Whether `node` is a member.
    #[must_use]
    pub fn is_member(&self, node: NodeId) -> bool {
        let is_in = self.before.has(node) || self.after.as_ref().is_some_and(|it| it.has(node));
        is_in && !self.lost.contains(&node)
    }

    /// Whether `node` remains a member whether the layout change completes or is aborted. Only such
    /// nodes create hints.
    #[must_use]
    pub fn is_keeper(&self, node: NodeId) -> bool {
        planted!(LeavesWithHints, return self.is_voter(node));
        let stays = self.after.as_ref().is_none_or(|after| after.has(node));
        planted!(JoiningHoldsHints, return stays);
        self.is_voter(node) && stays && self.suspended().all(|it| it != node)
    }

    /// Whether this incarnation of the node, or a later one, was known when the epoch was decided.
    #[must_use]
    pub fn names(&self, writer: Writer) -> bool {
        planted!(EpochWithoutIncarnations, return true);
        self.incarnations.get(&writer.node).is_some_and(|known| *known >= writer.incarnation)
    }

    /// Whether this epoch can be a successor of `earlier`. A vote never lowers an incarnation, so
    /// this is false for an epoch from before a restore that has led to `earlier`.
    pub(crate) fn may_follow(&self, earlier: &Self) -> bool {
        let is_kept = |(&node, &incarnation)| {
            self.incarnations.get(&node).is_some_and(|own| *own >= incarnation)
        };
        // A forced epoch supersedes epochs that its proposer never saw.
        self.forced_changes() > earlier.forced_changes() || earlier.incarnations.iter().all(is_kept)
    }

    pub(crate) fn without_addresses(&self) -> Self {
        let after = self.after.as_ref().map(Layout::without_addresses);
        Self { before: self.before.without_addresses(), after, ..self.clone() }
    }

    /// The address that a node had when the epoch was decided.
    #[must_use]
    pub fn addr_of(&self, node: NodeId) -> Option<&str> {
        let layouts = self.after.iter().chain([&self.before]);
        layouts.filter_map(|layout| layout.node(node)?.addr.as_deref()).next()
    }
}
