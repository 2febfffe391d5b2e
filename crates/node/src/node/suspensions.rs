//! Starts, aborts and ends the [suspension](quorate_layout::Suspension) of members.

use std::time::Duration;

use quorate_layout::ChangeError;
use quorate_membership::PeerState;
use quorate_planted::planted;
use quorate_record::{Hint, NodeId};

use super::Node;
use crate::{Now, context::Environment};

impl Node {
    /// The members that are suspended, or are being suspended.
    #[must_use]
    pub fn suspended(&self) -> &[NodeId] {
        &self.environment.epoch.suspended
    }

    /// See [`Command::Suspend`](crate::Command::Suspend).
    pub(super) fn suspend(&mut self, node: NodeId, now: Now) -> Result<(), ChangeError> {
        let peers = self.environment.peers.iter();
        let down = peers.filter(|(_, state)| *state == PeerState::Down).map(|(peer, _)| peer);
        let absent: Vec<NodeId> =
            down.filter(|it| !self.absences.is_only_cut_off(*it, now.instant)).collect();
        self.suspend_domain(node, &absent, now)
    }

    /// Proposes to suspend `node`, and the `absent` members in its failure domain.
    fn suspend_domain(
        &mut self,
        node: NodeId,
        absent: &[NodeId],
        now: Now,
    ) -> Result<(), ChangeError> {
        if node == self.environment.id
            || self.environment.peers.is_up(node)
            || self.absences.is_only_cut_off(node, now.instant)
        {
            return Err(ChangeError::NotDown(node));
        }
        let unavailable = self.unavailable_members();
        self.layout.epochs_mut().ok_or(ChangeError::NoVoter)?.suspend_domain(
            node,
            absent,
            &unavailable,
            now.instant,
        )
    }

    pub(super) fn run_suspensions(&mut self, now: Now) {
        let peers = &self.environment.peers;
        let is_heard = |node| self.instances.is_heard_by_a_peer(node, peers);
        if !self.absences.check(peers, is_heard, now.instant) {
            return;
        }
        let is_needed = self.environment.epoch.fenced.iter().any(|it| self.is_back_or_needed(*it));
        let Environment { id, epoch, ring, .. } = &self.environment;
        let epochs = self
            .layout
            .epochs_mut()
            .filter(|it| it.epoch().number == epoch.number && it.can_propose());
        let Some(epochs) = epochs else { return };
        // A proposal that is rejected is made again at a later check.
        if is_needed {
            let _ = epochs.abort(epoch.number, now.instant);
        } else if !epoch.fenced.is_empty() {
            self.admission.keep_background_running(now.instant);
        } else if epoch.is_sealed(*id) && self.handoff.count() == 0 {
            epochs.resume_domain(&ring.domain_peers(id), |it| peers.is_up(it), now.instant);
        } else if let Some(due) = self.absences.take_due(&epoch.suspended, now.instant) {
            let _ = self.suspend_domain(due[0], &due, now);
        }
    }

    /// Whether a fenced member has returned, or another one has lost data of which it may have the last copy.
    fn is_back_or_needed(&self, fenced: NodeId) -> bool {
        let Environment { id, peers, epoch, .. } = &self.environment;
        let mut others =
            peers.iter().map(|(peer, _)| peer).filter(|it| !epoch.suspended.contains(it));
        let mut is_needed = others.any(|it| self.incarnations.is_recovering(it));
        planted!(RebuiltWithoutFenced, is_needed = false);
        fenced == *id || peers.is_up(fenced) || is_needed
    }

    /// Whether a value will probably expire before the target of its best-effort hint returns. Anti-entropy then sends its stamp.
    pub(super) fn expires_before_delivery(&self, hint: &Hint, now: Now) -> bool {
        let down_for = self.absences.down_for(hint.target, now.instant);
        let time_left =
            |expiry_ms: u64| Duration::from_millis(expiry_ms.saturating_sub(self.unix_ms(now)));
        self.environment.options.anti_entropy_interval.is_some()
            && hint.record.expiry_ms().is_some_and(|ms| time_left(ms) < down_for)
    }
}
