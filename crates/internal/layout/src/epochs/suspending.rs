//! Proposes the epochs of a [suspension](crate::Suspension).

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use quorate_record::NodeId;

use super::{ChangeError, Epochs, attempt::Aim};
use crate::{Epoch, Layout, Question, Suspension, vote::majority};

/// How long a sealed member waits in an epoch for the others of its failure domain. It exceeds a pass of the archive's follower.
const RESUME_TOGETHER_WITHIN: Duration = Duration::from_secs(2);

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
        self.suspend_domain(node, &[], unavailable, now)
    }

    /// Like [`suspend`](Self::suspend), and includes the `absent` members in the failure domain of `node`.
    pub fn suspend_domain(
        &mut self,
        node: NodeId,
        absent: &[NodeId],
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
        for peer in epoch.before.ring().domain_peers(&node) {
            if absent.contains(peer) && !is_suspended(*peer) {
                next.suspensions.insert(*peer, Suspension::Fenced);
            }
        }
        check_quorums(&next)?;
        // A sloppy write can be in any two failure domains.
        let others: Vec<NodeId> =
            unavailable.iter().copied().filter(|it| next.suspension(*it).is_none()).collect();
        if !others.is_empty() {
            return Err(ChangeError::Recovering(others));
        }
        self.propose(Aim::Layout(Box::new(next)), now, now);
        self.save();
        Ok(())
    }

    /// Proposes to end this node's sealed suspension, unless a layout change is in progress.
    pub fn resume(&mut self, now: Instant) {
        self.resume_domain(&[], |_| false, now);
    }

    /// Like [`resume`](Self::resume), and includes the sealed `peers` of its failure domain that are up and know this epoch. One that has
    /// not seen its seal would keep its data.
    pub fn resume_domain(
        &mut self,
        peers: &[&NodeId],
        is_up: impl Fn(NodeId) -> bool,
        now: Instant,
    ) {
        let epoch = &self.state.epoch;
        let node = self.own.node;
        let is_sealed = |node: &NodeId| epoch.suspension(*node) == Some(Suspension::Sealed);
        if !is_sealed(&node) || epoch.is_changing() || !self.can_propose() {
            return;
        }
        let is_ready = |it: &NodeId| is_up(*it) && self.noted.get(it) == Some(&epoch.number);
        let (ready, missing): (Vec<NodeId>, Vec<NodeId>) =
            peers.iter().map(|it| **it).filter(is_sealed).partition(is_ready);
        if !missing.is_empty() && now < self.adopted_at + RESUME_TOGETHER_WITHIN {
            return missing.into_iter().for_each(|it| self.ask(it, Question::Latest));
        }
        let mut next = epoch.repeated();
        next.suspensions
            .extend(ready.into_iter().chain([node]).map(|it| (it, Suspension::Resumed)));
        self.propose(Aim::Layout(Box::new(next)), now, now);
        self.save();
    }

    /// Whether this node has a vote, no open proposal, and no news of a later epoch.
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
