//! Suspending an absent member, so that the others can purge without it (`docs/design/membership.md`).
//!
//! It takes three epochs. The first *fences* the member, and is a layout change to the same layout, in which all others exchange
//! their data. The second *seals* that. The member itself proposes the third when it returns, and is then rebuilt from empty.
//!
//! The absent members of a failure domain are suspended in one epoch, because each would otherwise wait for the others' hints.
//! They are also resumed together, because many epochs in quick succession would leave a gap in the archive.

use quorate_record::NodeId;

use crate::Epoch;

/// How far the suspension of a member has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Suspension {
    /// The member counts toward no quorum. It may still hold the second copy of a write, and keeps its data if it returns.
    Fenced,
    /// The other owners hold all writes, and purge without the member. Its data is void.
    Sealed,
    /// This epoch has ended the suspension. The member has acknowledged nothing that it must recover.
    Resumed,
}

impl Epoch {
    /// The stage of a member's suspension, if it has one.
    #[must_use]
    pub fn suspension(&self, node: NodeId) -> Option<Suspension> {
        self.suspensions.get(&node).copied()
    }

    /// The members that are fenced or sealed. They keep their vote on epochs, and take no part in requests.
    pub fn suspended(&self) -> impl Iterator<Item = NodeId> {
        self.suspensions
            .iter()
            .filter(|(_, stage)| **stage != Suspension::Resumed)
            .map(|(node, _)| *node)
    }

    /// The member that the change in progress suspends; the first one if there are several.
    #[must_use]
    pub fn fenced(&self) -> Option<NodeId> {
        self.all_fenced().next()
    }

    /// The members that the change in progress suspends. They are in one failure domain.
    pub fn all_fenced(&self) -> impl Iterator<Item = NodeId> {
        self.suspended().filter(|node| self.suspension(*node) == Some(Suspension::Fenced))
    }
}
