//! Retries a Redis update whose outcome is unknown, until the deadline of its command.
//!
//! Its connection cannot do that, because a new operation could take effect a second time. And an error would lose the job that a
//! worker has popped. The ticket makes these retries safe, and the first round that reaches a majority finds the result.

use quorate_quorum::{Outcome, PutError};

use super::{Forwarder, place::Place};
use crate::{
    OperationOutcome, Refusal,
    context::{Context, waiters::RoundsTimer},
    rounds::{pending::PendingOperation, proposer::Proposer},
    timing::IN_DOUBT_PAUSE,
};

impl Forwarder {
    /// Schedules another attempt of an operation that has failed. Returns the operation if it gets none.
    pub(super) fn pause_if_in_doubt(
        &mut self,
        mut pending: PendingOperation,
        cx: &mut Context<'_>,
    ) -> Option<PendingOperation> {
        if !pending.is_in_doubt() || pending.retry.commit_time.is_none() {
            return Some(pending);
        }
        pending.use_commit_time();
        let resumes_at = cx.now.instant + IN_DOUBT_PAUSE;
        if pending.deadline <= resumes_at {
            return Some(pending);
        }
        let id = cx.fresh_id();
        cx.set_timer(resumes_at, RoundsTimer::InDoubt(id));
        if let Some(operation) = self.taken_back.id_of(&pending) {
            self.taken_back.moved(operation, Place::Paused { id });
        }
        self.paused.insert(id, pending);
        None
    }

    pub(crate) fn pause_ended(&mut self, id: u64, proposer: &mut Proposer, cx: &mut Context<'_>) {
        if let Some(pending) = self.paused.remove(&id) {
            self.retry_elsewhere(pending, proposer, cx);
        }
    }
}

/// Whether another attempt may learn more than the one that has ended like this.
pub(super) fn may_learn_more(attempt: &Result<OperationOutcome, Refusal>) -> bool {
    let failure = match attempt {
        Ok(OperationOutcome::Decided { .. }) => return false,
        Ok(OperationOutcome::Failed { failure, .. }) => failure,
        Err(_) => return true,
    };
    // This is how a round reports that the key's results no longer reach back to the operation.
    let is_result_lost = failure.is_contended()
        && matches!(
            failure.error,
            PutError::TooFewReplicas { outcome: Outcome::Indeterminate, .. }
        );
    !is_result_lost && failure.reason != Some(Refusal::DiskFull)
}
