//! Proposes the epochs of a [suspension](crate::Suspension).

use std::{collections::BTreeSet, time::Instant};

use quorate_record::NodeId;

use super::{ChangeError, Epochs, attempt::Aim};
use crate::{Epoch, Layout, Suspension, vote::majority};

impl Epochs {
    /// Proposes to suspend a member. `unavailable` lists the members that are down or are being rebuilt.
    ///
    /// # Errors
    /// [`ChangeError`] if the cluster cannot do without the member now.
    pub fn suspend(
        &mut self,
        node: NodeId,
        unavailable: &[NodeId],
        now: Instant,
    ) -> Result<(), ChangeError> {
        let epoch = &self.state.epoch;
        self.check_epoch(epoch.number)?;
        let is_suspended = |node: NodeId| epoch.suspended().any(|it| it == node);
        if is_suspended(node) {
            return Ok(());
        }
        if epoch.is_changing() {
            return Err(ChangeError::InProgress);
        }
        if !epoch.before.has(node) {
            return Err(ChangeError::NotAMember(node));
        }
        let mut next =
            epoch.followed_by(epoch.before.clone(), Some(epoch.before.clone()), BTreeSet::new());
        next.suspensions.insert(node, Suspension::Fenced);
        check_quorums(&next)?;
        // A sloppy write can be on any two nodes.
        let others: Vec<NodeId> =
            unavailable.iter().copied().filter(|it| *it != node && !is_suspended(*it)).collect();
        if !others.is_empty() {
            return Err(ChangeError::Recovering(others));
        }
        self.propose(Aim::Layout(Box::new(next)), now, now);
        self.save();
        Ok(())
    }

    /// Proposes to end this node's sealed suspension, unless a layout change is in progress.
    #[doc(hidden)]
    pub fn resume(&mut self, now: Instant) {
        let (epoch, node) = (&self.state.epoch, self.own.node);
        if epoch.suspension(node) == Some(Suspension::Sealed)
            && !epoch.is_changing()
            && self.can_propose()
        {
            let mut next = epoch.repeated();
            next.suspensions.insert(node, Suspension::Resumed);
            self.propose(Aim::Layout(Box::new(next)), now, now);
            self.save();
        }
    }

    /// Whether this node has a vote, no open proposal, and no news of a later epoch.
    #[doc(hidden)]
    #[must_use]
    pub fn can_propose(&self) -> bool {
        self.attempt.is_none()
            && self.found.is_none()
            && self.check_epoch(self.state.epoch.number).is_ok()
    }
}

/// Checks that every key keeps its quorums, and the voters their majority, without the suspended members.
pub(super) fn check_quorums(next: &Epoch) -> Result<(), ChangeError> {
    let suspended: Vec<NodeId> = next.suspended().collect();
    let is_left = |node: &NodeId| !suspended.contains(node);
    let keeps_quorums = |layout: &Layout| {
        let needed = majority(layout.n()).max(layout.r()).max(layout.w());
        layout.ids().filter(is_left).count() >= majority(layout.nodes().len())
            && layout
                .ring()
                .arcs()
                .all(|(_, owners)| owners.copied().filter(is_left).count() >= needed)
    };
    if suspended.is_empty() || next.after.iter().all(keeps_quorums) {
        Ok(())
    } else {
        Err(ChangeError::NoQuorumWithout(suspended))
    }
}
