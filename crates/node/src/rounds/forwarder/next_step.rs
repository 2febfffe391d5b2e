//! Decides what follows the response to a forwarded operation, as a pure function.

use std::time::Duration;

use quorate_planted::planted;
use quorate_quorum::{Failure, Outcome, PutError};
use quorate_record::Timestamp;

use crate::{
    OperationOutcome, OperationResult, PeerResponse, Refusal, RequestFailure,
    timing::AVOID_AFTER_REJECTION,
};

/// How the call with a forwarded copy has ended.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum ForwardResult {
    /// The coordinator has reported the outcome of a round.
    Outcome(OperationOutcome),
    /// The coordinator has left the operation to its sender.
    Declined,
    /// The key's stored results do not reach back to the copy's lower bound.
    Outdated { since: Timestamp },
    /// The queue of the key is full.
    Overloaded,
    /// The coordinator is starting, stopping, unable to issue versions or to reach a majority, or was not reached.
    Rejected,
    /// The copy may have arrived, but there is no response.
    Lost,
}

/// The facts about an operation on which its next step depends.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    /// Whether tickets keep it from taking effect twice.
    pub(super) is_retryable: bool,
    /// Whether it can run as an atomic write outside a round.
    pub(super) can_be_direct: bool,
    /// Whether a timeout says something about the coordinator: it has had enough time, and would not report that it is cut off.
    pub(super) blames_coordinator: bool,
    /// Whether more time is left than a timeout at the coordinator should leave. A jump of its clock shortens that timeout.
    pub(super) has_time_left: bool,
}

/// What to do with an operation and its coordinator after a response.
#[derive(Debug, PartialEq)]
pub(super) struct Decision {
    pub(super) next: Next,
    /// Whether the copy may have taken effect without a known result.
    pub(super) is_copy_lost: bool,
    /// How long to avoid the coordinator.
    pub(super) avoid: Option<Duration>,
}

#[derive(Debug, PartialEq)]
pub(super) enum Next {
    Reply(Result<OperationOutcome, Refusal>),
    /// Sends it to the coordinator that is preferred now.
    Preferred,
    /// Sends it again, valid after this timestamp.
    After(Timestamp),
    /// Sends it to the key's first choice, even if that was being passed over.
    FirstChoice,
    /// Coordinates it on this node.
    Local,
    /// Runs it as an atomic write.
    Direct,
}

impl From<Result<PeerResponse, Failure>> for ForwardResult {
    fn from(response: Result<PeerResponse, Failure>) -> Self {
        match response {
            Ok(PeerResponse::Forwarded(outcome)) => Self::Outcome(*outcome),
            Ok(PeerResponse::Declined) => Self::Declined,
            Ok(PeerResponse::Below(since)) => Self::Outdated { since },
            Ok(PeerResponse::Refused(Refusal::Overloaded)) => Self::Overloaded,
            Ok(PeerResponse::Refused(_) | PeerResponse::Unsupported) | Err(Failure::Refused) => {
                Self::Rejected
            }
            Ok(_) | Err(Failure::Unknown) => Self::Lost,
        }
    }
}

impl ForwardResult {
    /// Whether the copy has not changed the key, and never will.
    pub(super) fn shows_no_effect(&self) -> bool {
        planted!(LateFailureClearsDoubt, return *self != Self::Lost);
        match self {
            Self::Declined | Self::Outdated { .. } | Self::Overloaded | Self::Rejected => true,
            Self::Outcome(OperationOutcome::Decided { result, .. }) => {
                !matches!(result, OperationResult::AppliedIn { .. }) && result.written().is_none()
            }
            Self::Outcome(OperationOutcome::Failed { failure, .. }) => {
                failure.error.outcome() == Outcome::Rejected
            }
            Self::Lost => false,
        }
    }
}

/// `unknown` returns the outcome of a copy without a response.
pub(super) fn next_step(
    result: ForwardResult,
    attempt: Attempt,
    unknown: impl FnOnce() -> OperationOutcome,
) -> Decision {
    let just = |next| Decision { next, is_copy_lost: false, avoid: None };
    let outcome = match result {
        ForwardResult::Outcome(outcome) => outcome,
        ForwardResult::Lost => unknown(),
        ForwardResult::Declined if attempt.can_be_direct => return just(Next::Direct),
        ForwardResult::Declined => return just(Next::Local),
        ForwardResult::Outdated { since } => return just(Next::After(since)),
        // Rounds on this node would only slow the full queue down.
        ForwardResult::Overloaded => return just(Next::Reply(Err(Refusal::Overloaded))),
        ForwardResult::Rejected => {
            return Decision { avoid: Some(AVOID_AFTER_REJECTION), ..just(Next::Local) };
        }
    };
    let OperationOutcome::Failed { failure, .. } = &outcome else {
        return just(Next::Reply(Ok(outcome)));
    };
    let is_copy_lost = failure.error.outcome() != Outcome::Rejected;
    let (next, avoid) = match retry_after(failure, attempt) {
        Some(next) => (next, Some(AVOID_AFTER_REJECTION)),
        None => {
            let has_timed_out = matches!(failure.error, PutError::TimedOut { .. });
            // While this node passes the peer over and others do not, two coordinators compete. So it is avoided only briefly.
            let is_blamed = has_timed_out && attempt.blames_coordinator;
            (Next::Reply(Ok(outcome)), is_blamed.then_some(AVOID_AFTER_REJECTION))
        }
    };
    Decision { next, is_copy_lost, avoid }
}

/// Where to retry an operation whose round has failed; `None` if that would not help, or is not safe.
fn retry_after(failure: &RequestFailure<PutError>, attempt: Attempt) -> Option<Next> {
    let is_rejected = failure.error.outcome() == Outcome::Rejected;
    match failure.error {
        PutError::TimedOut { .. } if !attempt.has_time_left => None,
        _ if failure.is_contended() || !(is_rejected || attempt.is_retryable) => None,
        _ if failure.reason == Some(Refusal::NotOwner) => Some(Next::FirstChoice),
        _ if is_rejected => Some(Next::Local),
        _ => Some(Next::Preferred),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WITH_TICKET: Attempt = Attempt {
        is_retryable: true,
        can_be_direct: false,
        blames_coordinator: true,
        has_time_left: false,
    };
    const WITHOUT_TICKET: Attempt = Attempt { is_retryable: false, ..WITH_TICKET };
    const BRIEFLY: Option<Duration> = Some(AVOID_AFTER_REJECTION);

    fn failed(error: PutError, reason: Option<Refusal>, is_contended: bool) -> OperationOutcome {
        let failure = RequestFailure::new(error, reason, is_contended);
        OperationOutcome::Failed { failure, version: None }
    }

    fn no_majority(outcome: Outcome, reason: Option<Refusal>) -> OperationOutcome {
        failed(PutError::TooFewReplicas { needed: 2, acked: 0, outcome }, reason, false)
    }

    fn step(
        response: Result<PeerResponse, Failure>,
        attempt: Attempt,
    ) -> (Next, bool, Option<Duration>) {
        let unknown = || no_majority(Outcome::Indeterminate, None);
        let Decision { next, is_copy_lost, avoid } = next_step(response.into(), attempt, unknown);
        (next, is_copy_lost, avoid)
    }

    fn reported(outcome: &OperationOutcome) -> Result<PeerResponse, Failure> {
        Ok(PeerResponse::Forwarded(Box::new(outcome.clone())))
    }

    #[test]
    fn a_result_goes_to_the_client() {
        let result = OperationResult::ConditionFailed { current: None };
        let outcome = OperationOutcome::Decided { result, acks: Vec::new(), needed: 2, n: 3 };
        assert_eq!(step(reported(&outcome), WITH_TICKET), (Next::Reply(Ok(outcome)), false, None));
    }

    #[test]
    fn a_full_queue_goes_to_the_client() {
        let full = PeerResponse::Refused(Refusal::Overloaded);
        let reply = Err(Refusal::Overloaded);
        assert_eq!(step(Ok(full), WITH_TICKET), (Next::Reply(reply), false, None));
    }

    #[test]
    fn a_timeout_goes_to_the_client_and_counts_against_the_peer_unless_it_was_short() {
        let error = PutError::TimedOut { needed: 2, acked: 1, outcome: Outcome::Indeterminate };
        let outcome = failed(error, None, false);
        for (attempt, avoid) in [
            (WITH_TICKET, BRIEFLY),
            (WITHOUT_TICKET, BRIEFLY),
            (Attempt { blames_coordinator: false, ..WITH_TICKET }, None),
        ] {
            let reply = Next::Reply(Ok(outcome.clone()));
            assert_eq!(step(reported(&outcome), attempt), (reply, true, avoid));
        }
    }

    #[test]
    fn an_early_timeout_is_retried_if_that_is_safe() {
        let timeout =
            |outcome| failed(PutError::TimedOut { needed: 2, acked: 1, outcome }, None, false);
        let rejected = timeout(Outcome::Rejected);
        let unknown = timeout(Outcome::Indeterminate);
        let early = |attempt| Attempt { has_time_left: true, ..attempt };
        assert_eq!(step(reported(&rejected), early(WITHOUT_TICKET)), (Next::Local, false, BRIEFLY));
        assert_eq!(step(reported(&unknown), early(WITH_TICKET)), (Next::Preferred, true, BRIEFLY));
        assert_eq!(step(reported(&unknown), early(WITHOUT_TICKET)).0, Next::Reply(Ok(unknown)));
    }

    #[test]
    fn a_lost_race_goes_to_the_client() {
        let error =
            PutError::TooFewReplicas { needed: 2, acked: 0, outcome: Outcome::Indeterminate };
        let outcome = failed(error, None, true);
        assert_eq!(step(reported(&outcome), WITH_TICKET), (Next::Reply(Ok(outcome)), true, None));
    }

    #[test]
    fn an_operation_that_had_no_effect_runs_locally() {
        for response in [
            Ok(PeerResponse::Refused(Refusal::NotOwner)),
            Ok(PeerResponse::Unsupported),
            Err(Failure::Refused),
            reported(&no_majority(Outcome::Rejected, None)),
        ] {
            for attempt in [WITH_TICKET, WITHOUT_TICKET] {
                assert_eq!(step(response.clone(), attempt), (Next::Local, false, BRIEFLY));
            }
        }
    }

    #[test]
    fn a_declined_operation_runs_locally_and_outside_a_round_if_it_can() {
        for (can_be_direct, next) in [(false, Next::Local), (true, Next::Direct)] {
            let attempt = Attempt { can_be_direct, ..WITH_TICKET };
            assert_eq!(step(Ok(PeerResponse::Declined), attempt), (next, false, None));
        }
    }

    #[test]
    fn an_outdated_copy_is_sent_again() {
        let since = Timestamp::from_bits(7);
        assert_eq!(
            step(Ok(PeerResponse::Below(since)), WITH_TICKET),
            (Next::After(since), false, None)
        );
    }

    #[test]
    fn a_coordinator_that_yields_is_replaced_by_the_first_choice() {
        for (outcome, is_lost) in [(Outcome::Rejected, false), (Outcome::Indeterminate, true)] {
            let response = reported(&no_majority(outcome, Some(Refusal::NotOwner)));
            assert_eq!(step(response, WITH_TICKET), (Next::FirstChoice, is_lost, BRIEFLY));
        }
    }

    #[test]
    fn a_lost_copy_is_retried_at_the_next_owner_only_with_a_ticket() {
        assert_eq!(step(Err(Failure::Unknown), WITH_TICKET), (Next::Preferred, true, BRIEFLY));
        let reply = Next::Reply(Ok(no_majority(Outcome::Indeterminate, None)));
        assert_eq!(step(Err(Failure::Unknown), WITHOUT_TICKET), (reply, true, None));
    }
}
