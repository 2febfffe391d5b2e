//! Retries a Redis update whose outcome is unknown, until the deadline of its command.
//!
//! Its connection cannot do that, because a new operation could take effect a second time. And an error would lose the job that a
//! worker has popped. The ticket makes these retries safe, and the first round that reaches a majority finds the result.

use std::time::Duration;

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

/// Whether another attempt may learn more than the one that has ended like this, with this much of its commit time unused.
pub(super) fn may_learn_more(
    attempt: &Result<OperationOutcome, Refusal>,
    commit_time: Duration,
) -> bool {
    let failure = match attempt {
        Ok(OperationOutcome::Decided { .. }) => return false,
        Ok(OperationOutcome::Failed { failure, .. }) => failure,
        Err(_) => return true,
    };
    // This is how a round reports that the key's results no longer reach back to the operation. But a peer reports the same if a
    // copy in doubt has timed out behind a lock, so it is final only for an attempt that had all the time.
    let is_result_lost = failure.is_contended()
        && matches!(
            failure.error,
            PutError::TooFewReplicas { outcome: Outcome::Indeterminate, .. }
        )
        && commit_time.is_zero();
    !is_result_lost && failure.reason != Some(Refusal::DiskFull)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        rounds::pending::{contended, indeterminate},
        testing::{MS, Surroundings},
    };

    #[test]
    fn only_a_full_disk_or_a_result_that_stays_lost_ends_the_retries() {
        let mut node = Surroundings::new(3);
        let cx = &node.context();
        let retries = |attempt| [MS, Duration::ZERO].map(|unused| may_learn_more(&attempt, unused));
        assert_eq!(retries(Ok(indeterminate(None, cx))), [true, false]);
        assert_eq!(retries(Ok(indeterminate(Some(Refusal::DiskFull), cx))), [false, false]);
        assert_eq!(retries(Ok(contended(cx))), [true, true]);
        assert_eq!(retries(Err(Refusal::TooLate)), [true, true]);
    }
}
