//! The steps that only a [`Goal::Round`] has: it can use a promise from the previous round, and does not wait long for an owner.

use std::time::{Duration, Instant};

use super::{Current, Goal, ReplicaRecord, Step, Swap, SwapAction};

/// The shortest wait for the remaining owners, once a majority has responded without deciding a phase.
const MIN_WAIT: Duration = Duration::from_millis(5);

impl<I: Clone + Ord, V: Clone + Ord, P: Clone> Swap<I, V, P> {
    /// Skips the first phase of a round that has just been started: a majority has promised `version` while it held `found`. Use
    /// a promise only once.
    ///
    /// Another coordinator may have written since, which only a write detects. A round that changes nothing therefore runs an
    /// ordinary first phase after all.
    #[doc(hidden)]
    pub fn use_promise(&mut self, version: V, found: ReplicaRecord<V, P>) {
        if self.replied {
            return;
        }
        self.actions.retain(|action| !matches!(action, SwapAction::Issue { .. }));
        self.version = Some(version.clone());
        self.is_promise_held = true;
        let round = self.round;
        let found = Some(found);
        self.step = Step::Evaluating(Current { found: found.clone(), is_agreed: true });
        self.actions.push_back(SwapAction::Evaluate { round, version, found });
    }

    /// Makes the current attempt the last one, because the key has another coordinator.
    #[doc(hidden)]
    pub const fn give_way(&mut self) {
        self.is_last_attempt = true;
    }

    /// Sets the round trip to the farthest owner, so that a rejected write waits for its response too.
    #[doc(hidden)]
    pub const fn set_distance(&mut self, distance: Duration) {
        self.distance = distance;
    }

    /// Whether all owners have rejected the write with this version.
    #[doc(hidden)]
    pub fn was_rejected(&self, version: &V) -> bool {
        self.refused.iter().any(|(refused, _)| refused == version)
    }

    /// Whether `nodes` include a majority of the owners in every layout.
    #[doc(hidden)]
    pub fn has_majority(&self, nodes: &[I]) -> bool {
        self.is_majority(nodes.iter())
    }

    /// Whether an owner has responded in the current phase, but does not vote.
    #[doc(hidden)]
    pub fn is_recovering(&self, owner: &I) -> bool {
        self.answers.iter().any(|(node, votes, _)| node == owner && !votes)
    }

    /// Whether a write that cannot succeed is worth a short wait: if the remaining owners reject it too, it has had no effect.
    pub(super) fn may_be_rejected_by_all(&self) -> bool {
        self.goal == Goal::Round
            && !self.may_be_stored
            && !self.waiting.is_empty()
            && (self.has_responsive_majority() || self.needs_silent_owners())
    }

    /// Whether every majority includes an owner that has yet to respond, so that another attempt would wait for it too.
    fn needs_silent_owners(&self) -> bool {
        let owners = self.owners.iter().map(|(owner, _)| owner);
        !self.is_majority(
            owners.filter(|it| !self.waiting.contains(it) && !self.skipped.contains(it)),
        )
    }

    /// Sets a timer if the owners that have responded suffice for another attempt.
    pub(super) fn limit_wait_for_silent_owners(&mut self, now: Instant) {
        if self.goal == Goal::Round
            && matches!(self.step, Step::Promising | Step::Writing { .. })
            && !self.replied
            && self.wake_at.is_none()
            && self.has_responsive_majority()
        {
            let took = now.saturating_duration_since(self.tried_at);
            let is_rejected =
                matches!(self.step, Step::Writing { .. }) && self.may_be_rejected_by_all();
            let distance = if is_rejected { self.distance * 5 / 4 } else { Duration::ZERO };
            self.wake_at = Some(now + MIN_WAIT.max(took / 4) + distance);
        }
    }

    pub(super) fn skip_silent_owners(&mut self) {
        self.may_be_stored |= !self.waiting.is_empty();
        self.waiting.clear();
    }

    pub(super) fn has_responsive_majority(&self) -> bool {
        self.is_majority(self.counted().map(|(node, ..)| node))
    }
}
