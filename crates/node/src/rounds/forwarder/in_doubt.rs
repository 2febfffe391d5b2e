//! Retries a write whose outcome is unknown, until its deadline and for its commit time.
//!
//! Its client cannot do that, because a new operation could take effect a second time. And an error would lose the job that a
//! worker has popped. The ticket makes these retries safe, and the first round that reaches a majority finds the result.

use quorate_quorum::{Outcome, PutError};

use super::{Forwarder, place::Place};
use crate::{
    OperationOutcome, Refusal,
    context::{Context, waiters::RoundsTimer},
    rounds::{pending::PendingOperation, proposer::Proposer},
    timing::IN_DOUBT_PAUSE,
};

/// A round reports it like this if the key's results no longer reach back to the operation. But a peer reports the same after a lost
/// race, or if a copy in doubt has timed out behind a lock. So only this many reports are final.
const MAX_LOST_RESULTS: u8 = 4;

impl Forwarder {
    /// Schedules another attempt of an operation that has failed. Returns the operation if it gets none.
    pub(super) fn pause_if_in_doubt(
        &mut self,
        mut pending: PendingOperation,
        cx: &mut Context<'_>,
    ) -> Option<PendingOperation> {
        if !pending.is_in_doubt() || pending.client_request().is_none() {
            return Some(pending);
        }
        pending.use_commit_time(cx);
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

/// Whether another attempt may learn more than the one that has ended like this. It counts the reports of `lost_results`.
pub(super) fn may_learn_more(
    attempt: &Result<OperationOutcome, Refusal>,
    lost_results: &mut u8,
) -> bool {
    let failure = match attempt {
        Ok(OperationOutcome::Decided { .. }) => return false,
        Ok(OperationOutcome::Failed { failure, .. }) => failure,
        Err(_) => return true,
    };
    let is_result_lost = failure.is_contended()
        && matches!(
            failure.error,
            PutError::TooFewReplicas { outcome: Outcome::Indeterminate, .. }
        );
    *lost_results = lost_results.saturating_add(is_result_lost.into());
    *lost_results < MAX_LOST_RESULTS && failure.reason != Some(Refusal::DiskFull)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        rounds::pending::{contended, indeterminate},
        testing::Surroundings,
    };

    #[test]
    fn only_a_full_disk_or_a_result_that_stays_lost_ends_the_retries() {
        let mut node = Surroundings::new(3);
        let cx = &node.context();
        let retries = |attempt| {
            [0, MAX_LOST_RESULTS - 1].map(|mut reports| may_learn_more(&attempt, &mut reports))
        };
        assert_eq!(retries(Ok(indeterminate(None, cx))), [true, false]);
        assert_eq!(retries(Ok(indeterminate(Some(Refusal::DiskFull), cx))), [false, false]);
        assert_eq!(retries(Ok(contended(cx))), [true, true]);
        assert_eq!(retries(Err(Refusal::TooLate)), [true, true]);
    }
}
