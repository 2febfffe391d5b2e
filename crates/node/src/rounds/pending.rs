//! An operation on its way to a round, with the state that lets it be retried without taking effect twice.

use std::time::{Duration, Instant};

use quorate_quorum::{
    Outcome, PutError, Quorum,
    internal::{AtomicWrite, Doubts, Ticket, Tickets},
};
use quorate_record::{Key, Timestamp, Version};

use crate::{
    KeyOperation, OperationOutcome, OperationResult, PeerResponse, Refusal, Rejection,
    RequestFailure,
    api::operation::AttemptResult,
    context::{Context, routing::Origin},
    request::{TimeoutScale, timeout::take_commit_time},
};

/// An operation whose sender waits for the reply.
#[derive(Clone, Debug)]
pub(crate) struct PendingOperation {
    pub(crate) sender: Sender,
    pub(crate) key: Key,
    pub(crate) operation: KeyOperation,
    pub(crate) began: Instant,
    pub(crate) deadline: Instant,
    pub(crate) scale: TimeoutScale,
    pub(crate) retry: RetryState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sender {
    /// A client of this node, whose request was admitted.
    Client { request: u64 },
    /// A transaction of this node. Its steps are not admitted one by one.
    Step { id: u64 },
    /// A peer that has forwarded the operation.
    Peer(Origin),
}

#[derive(Clone, Debug, Default)]
pub(crate) struct RetryState {
    /// `None` for a read, and for a step of a transaction.
    pub(super) ticket: Option<Ticket<Timestamp, Version>>,
    pub(super) route: Route,
    /// The results of its attempts, here or at a peer. The record lists the one that has taken effect, but not always with its result.
    pub(super) attempts: Vec<AttemptResult>,
    pub(super) doubts: Doubts<Timestamp>,
    /// The rest of its [commit time](crate::request::header::Header::commit_time).
    pub(super) commit_time: Duration,
    /// How many of its attempts have ended as if its stored result were lost.
    pub(super) lost_results: u8,
    pub(super) was_taken_back: bool,
    /// Whether it has moved to the coordinator at which the others wait for a lock.
    pub(super) has_followed_lock: bool,
    /// What it was waiting for when it failed, if that is not among the causes that peers exchange.
    pub(super) obstacle: Option<Obstacle>,
    /// Why a round has failed that the operation was in or waited for, if owners are overloaded or the clocks disagree. A later
    /// attempt may time out before it learns that.
    pub(super) earlier_refusal: Option<Refusal>,
}

impl RetryState {
    pub(super) fn new(ticket: Option<Ticket<Timestamp, Version>>) -> Self {
        Self { ticket, ..Self::default() }
    }

    /// Remembers why a round has failed, if that cause is likely to last.
    pub(super) fn note_refusal(&mut self, why: Option<&Refusal>) {
        if let Some(why) = why.filter(|it| **it == Refusal::Overloaded || it.is_about_clocks()) {
            self.earlier_refusal = Some(why.clone());
        }
    }

    /// Notes that a forwarded copy may have taken effect, or may still do so.
    pub(super) fn note_lost_copy(&mut self, copy: &Ticket<Timestamp, Version>) {
        if let Some(ticket) = &mut self.ticket {
            self.doubts.add_lost_copy(ticket, copy);
        }
    }

    /// Notes that the lost copy with this hop has had no effect after all.
    pub(super) fn clear_doubt(&mut self, hop: u16) {
        if let Some(ticket) = &mut self.ticket {
            self.doubts.remove_copy(ticket, hop);
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Obstacle {
    Memory,
    StuckLock,
}

impl From<Obstacle> for Rejection {
    fn from(obstacle: Obstacle) -> Self {
        match obstacle {
            Obstacle::Memory => Self::NoMemory,
            Obstacle::StuckLock => Self::StuckLock,
        }
    }
}

/// Where a client's operation runs next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Route {
    /// On this node, unless another one is using the key.
    #[default]
    Nearest,
    Preferred,
    /// On this node in any case.
    Local,
}

impl PendingOperation {
    pub(super) fn token(&self) -> u64 {
        quorate_ring::token(self.key.as_bytes())
    }

    /// The id of the request, if a client of this node has sent the operation.
    pub(crate) const fn client_request(&self) -> Option<u64> {
        match self.sender {
            Sender::Client { request } => Some(request),
            Sender::Step { .. } | Sender::Peer(_) => None,
        }
    }

    /// Whether a peer has sent the operation.
    pub(super) const fn is_from_peer(&self) -> bool {
        matches!(self.sender, Sender::Peer(_))
    }

    /// Whether the operation needs no round of its own, so that nobody needs its result for long.
    pub(super) fn is_plain(&self) -> bool {
        self.operation.is_blind_write() || self.operation.is_read()
    }

    /// Whether the operation can still run as an atomic write outside a round. It does so at most once.
    pub(super) fn can_leave_rounds(&self) -> bool {
        self.operation.is_blind_write()
            && self.retry.attempts.is_empty()
            && self.retry.ticket.is_some_and(|it| it.is_first_attempt())
    }

    /// Gives the operation a ticket, unless it has one or needs none.
    pub(super) fn ensure_ticket(&mut self, tickets: &mut Tickets) {
        if self.retry.ticket.is_none() && !self.operation.is_repeatable() {
            self.retry.ticket = Some(tickets.issue(self.token()));
        }
    }

    /// Whether the operation can be sent to another coordinator although the first has not responded.
    pub(super) fn is_retryable(&self) -> bool {
        self.retry.ticket.is_some() || self.operation.is_repeatable()
    }

    /// Whether this is a copy that its sender may retry elsewhere.
    pub(super) fn is_copy(&self) -> bool {
        self.retry.ticket.is_some_and(|it| it.is_forwarded())
    }

    /// Whether this node can pass the operation on to the preferred coordinator.
    pub(super) fn can_give_way(&self) -> bool {
        !self.is_from_peer() && self.retry.route != Route::Local
    }

    pub(super) fn is_in_doubt(&self) -> bool {
        self.retry.ticket.is_some_and(|it| it.doubt.is_some())
    }

    /// Extends the deadline toward that of its Redis command. Returns whether that has added time.
    pub(super) fn use_commit_time(&mut self, cx: &Context<'_>) -> bool {
        // The node may have hung for longer than one part of that time.
        let overdue =
            cx.now.instant.saturating_duration_since(self.deadline).min(self.retry.commit_time);
        self.retry.commit_time -= overdue;
        self.deadline += overdue;
        let time_left = self.deadline.saturating_duration_since(cx.now.instant);
        let added = take_commit_time(&mut self.retry.commit_time, time_left, cx.requests);
        self.deadline += added;
        !added.is_zero()
    }

    /// Gives the operation no further attempt.
    pub(super) fn end_time(&mut self, now: Instant) {
        self.deadline = self.deadline.min(now);
        self.retry.commit_time = Duration::ZERO;
    }

    /// Whether a client of this node has sent it, and it has a ticket.
    pub(crate) const fn is_own_write(&self) -> bool {
        self.client_request().is_some() && self.retry.ticket.is_some()
    }

    /// The lowest timestamp of a round that may apply the operation.
    pub(super) fn valid_from(&self) -> Timestamp {
        match self.operation.step() {
            Some(step) => step.above(),
            None => self.retry.ticket.map_or(Timestamp::ZERO, |it| it.from),
        }
    }

    /// Remembers the result of an attempt that has not reached a majority, if its record has listed the operation.
    pub(super) fn note_attempt(
        &mut self,
        round: Timestamp,
        result: &OperationResult,
        may_be_stored: bool,
    ) {
        let Some(ticket) = &mut self.retry.ticket else { return };
        if ticket.needs_result(result.written().is_some()) {
            self.retry.attempts.push(AttemptResult {
                hop: ticket.hop,
                round,
                result: result.clone(),
            });
            if may_be_stored {
                self.retry.doubts.add_attempt(ticket, round);
            }
        }
    }

    /// Combines the outcome of the last attempt with the earlier ones.
    pub(super) fn final_outcome(
        &self,
        mut outcome: Result<OperationOutcome, Refusal>,
        cx: &Context<'_>,
    ) -> Result<OperationOutcome, Refusal> {
        if let Ok(OperationOutcome::Failed { failure, .. }) = &mut outcome
            && let Some(why) = &self.retry.earlier_refusal
            && (failure.reason.is_none()
                || (failure.is_contended() && matches!(failure.error, PutError::TimedOut { .. })))
        {
            failure.reason = Some(why.clone());
        }
        Ok(match outcome {
            Ok(OperationOutcome::Decided { mut result, acks, needed, n }) => {
                if let OperationResult::AppliedIn { hop, round } = result
                    && let Some(own) =
                        self.retry.attempts.iter().find(|it| (it.hop, it.round) == (hop, round))
                {
                    result = own.result.clone();
                }
                match result {
                    OperationResult::AppliedIn { .. } if !self.is_copy() => {
                        failed(PutError::TooFewReplicas {
                            needed,
                            acked: needed,
                            outcome: Outcome::Indeterminate,
                        })
                    }
                    result => OperationOutcome::Decided { result, acks, needed, n },
                }
            }
            outcome if !self.is_in_doubt() => return outcome,
            Ok(OperationOutcome::Failed { mut failure, version }) => {
                failure.error = failure.error.with_outcome(Outcome::Indeterminate);
                OperationOutcome::Failed {
                    failure,
                    version: version.filter(|it| self.can_only_have(*it)),
                }
            }
            Err(why) => indeterminate(Some(why), cx),
        })
    }

    /// The response for a forwarded operation that this node gives up. It covers only this node's attempts: the sender knows the others.
    pub(super) fn undecided_response(
        &self,
        refusal: Option<Refusal>,
        cx: &Context<'_>,
    ) -> PeerResponse {
        let outcome =
            if self.retry.doubts.is_empty() { Outcome::Rejected } else { Outcome::Indeterminate };
        PeerResponse::Forwarded(Box::new(undecided(outcome, refusal, cx)))
    }

    /// Remembers the atomic write with which the operation has begun, and which some owners may have stored.
    pub(super) fn note_atomic_write(&mut self, version: Version) {
        let expires_ms = self.operation.expires_ms;
        let result = OperationResult::Written { version, expires_ms, value: None };
        self.note_attempt(version.timestamp, &result, true);
        if let Some(ticket) = &mut self.retry.ticket {
            ticket.atomic_write = Some(AtomicWrite { version, round_doubt: None });
            ticket.from = version.timestamp.next();
        }
    }

    /// Lets an atomic write that has been overwritten reply with its first version, although a round may have stored it under another.
    pub(super) fn with_first_version(mut self) -> Self {
        if let Some(write) = self.retry.ticket.as_mut().and_then(|it| it.atomic_write.as_mut()) {
            write.round_doubt = None;
        }
        self
    }

    /// Whether no earlier attempt can have written another version than this.
    fn can_only_have(&self, version: Version) -> bool {
        self.retry.ticket.is_some_and(|it| !it.has_lost_copy)
            && self.retry.attempts.iter().all(|it| it.result.written() == Some(version))
    }
}

/// The outcome of an operation that may have taken effect. Without a `refusal`, concurrent writes are the cause.
pub(crate) fn indeterminate(refusal: Option<Refusal>, cx: &Context<'_>) -> OperationOutcome {
    undecided(Outcome::Indeterminate, refusal, cx)
}

/// The outcome of an operation that has waited for a lock until its deadline.
pub(super) fn contended(cx: &Context<'_>) -> OperationOutcome {
    undecided(Outcome::Rejected, None, cx)
}

/// The outcome of an operation for which this node reaches too few owners. A peer that has forwarded it tries it itself.
pub(super) fn cut_off(cx: &Context<'_>) -> OperationOutcome {
    let needed = Quorum::majority(cx.ring.owners());
    failed(PutError::TooFewReplicas { needed, acked: 0, outcome: Outcome::Rejected })
}

/// The outcome of an operation whose time has run out between its attempts.
pub(super) fn timed_out(cx: &Context<'_>) -> OperationOutcome {
    let needed = Quorum::majority(cx.ring.owners());
    failed(PutError::TimedOut { needed, acked: 0, outcome: Outcome::Rejected })
}

fn failed(error: PutError) -> OperationOutcome {
    OperationOutcome::Failed { failure: RequestFailure::new(error, None, false), version: None }
}

fn undecided(outcome: Outcome, refusal: Option<Refusal>, cx: &Context<'_>) -> OperationOutcome {
    let needed = Quorum::majority(cx.ring.owners());
    let is_contended = refusal.is_none();
    let error = PutError::TooFewReplicas { needed, acked: 0, outcome };
    OperationOutcome::Failed {
        failure: RequestFailure::new(error, refusal, is_contended),
        version: None,
    }
}

/// The outcome of a forwarded operation that got no response.
pub(super) fn unknown_outcome(pending: &PendingOperation, cx: &Context<'_>) -> OperationOutcome {
    let needed = Quorum::majority(cx.ring.owners());
    let acked = 0;
    let outcome =
        if pending.operation.is_read() { Outcome::Rejected } else { Outcome::Indeterminate };
    let error = if pending.deadline <= cx.now.instant {
        PutError::TimedOut { needed, acked, outcome }
    } else {
        PutError::TooFewReplicas { needed, acked, outcome }
    };
    failed(error)
}
