//! Sends a copy of an operation to the preferred coordinator, and acts on the response.

use std::time::Instant;

use quorate_planted::planted;
use quorate_quorum::{Failure, internal::Ticket};
use quorate_record::{Key, NodeId, Timestamp, Version};

use super::{
    Forwarder, Preference,
    next_step::{Attempt, Decision, ForwardResult, Next, next_step},
    place::Place,
    take_back::slow_round_at,
};
use crate::{
    Forward, OperationOutcome, PeerRequest, PeerResponse,
    api::operation::KeepResult,
    context::{Context, waiters::RoundsCall},
    rounds::{
        pending::{PendingOperation, unknown_outcome},
        proposer::Proposer,
    },
};

#[derive(Debug)]
pub(crate) struct SentOperation {
    pub(super) pending: PendingOperation,
    /// The ticket of the copy that was sent.
    pub(crate) ticket: Option<Ticket<Timestamp, Version>>,
    pub(crate) to: NodeId,
    pub(super) at: Instant,
    /// The number of the latest [`KeepResult`] for this copy.
    kept_number: u64,
}

impl SentOperation {
    /// The operation, given that its copy may have taken effect or may still do so.
    pub(super) fn into_lost(mut self) -> PendingOperation {
        if let Some(copy) = &self.ticket {
            self.pending.retry.note_lost_copy(copy);
        }
        self.pending
    }

    fn attempt(&self, cx: &Context<'_>) -> Attempt {
        let PendingOperation { operation, retry, began, deadline, .. } = &self.pending;
        let is_first =
            retry.attempts.is_empty() && self.ticket.is_some_and(|it| it.is_first_attempt());
        Attempt {
            is_retryable: self.pending.is_retryable(),
            can_be_direct: operation.is_blind_write() && cx.now.instant < *deadline && is_first,
            blames_coordinator: !super::take_back::reports_cut_off(self.to, cx)
                && cx.now.instant >= *began + slow_round_at(self.to, cx),
            has_time_left: deadline.saturating_duration_since(cx.now.instant)
                > deadline.saturating_duration_since(*began) / 4,
        }
    }
}

impl Forwarder {
    pub(super) fn forward(
        &mut self,
        mut pending: PendingOperation,
        to: NodeId,
        cx: &mut Context<'_>,
    ) {
        let time_left = pending.deadline.saturating_duration_since(cx.now.instant);
        // Leave time for the response, which may show that an operation that has timed out had no effect.
        let timeout = time_left - time_left / 8;
        let offset_ms = cx.clock().offset_ms(to).unwrap_or(0);
        let deadline_ms = (cx.clock().now_ms(cx.now).saturating_add_signed(offset_ms))
            .saturating_add(u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX));
        let key = pending.key.clone();
        let operation = pending.operation.clone();
        let ticket = pending.retry.ticket.as_mut();
        let ticket = ticket.map(|it| it.forward(next_round_timestamp(&key, to, cx)));
        let forward = Box::new(Forward { key, operation, timeout, deadline_ms });
        let body = match ticket {
            Some(ticket) => PeerRequest::ForwardWithTicket(forward, ticket),
            None => PeerRequest::Forward(forward),
        };
        if pending.is_retryable() {
            self.schedule_check(cx);
        }
        let id = cx.fresh_id();
        let call = cx.call(time_left, to, body, RoundsCall::Forward { id });
        cx.limit_call(call, time_left);
        if let Some(operation) = self.taken_back.id_of(&pending) {
            self.taken_back.moved(operation, Place::Forwarded { copy: id });
        }
        self.sent
            .insert(id, SentOperation { pending, ticket, to, at: cx.now.instant, kept_number: 0 });
        self.forwarded += 1;
    }

    /// Keeps the result of a forwarded operation, in case its coordinator fails after storing it. Returns `false` if this node no
    /// longer waits for that copy.
    pub(crate) fn keep_result(&mut self, KeepResult { id, number, attempt }: KeepResult) -> bool {
        let is_copy = |it: Ticket<_, _>| (it.id, it.hop) == (id, attempt.hop);
        let sent = self.sent.values_mut().find(|it| it.ticket.is_some_and(is_copy));
        let Some(sent) = sent.filter(|it| it.kept_number <= number) else { return false };
        let attempts = &mut sent.pending.retry.attempts;
        attempts.retain(|it| (it.hop, it.round) != (attempt.hop, attempt.round));
        attempts.push(attempt);
        sent.kept_number = number;
        true
    }

    /// Handles the response of a preferred coordinator, or the failure of the call.
    pub(crate) fn forward_responded(
        &mut self,
        copy: u64,
        from: NodeId,
        response: Result<PeerResponse, Failure>,
        proposer: &mut Proposer,
        cx: &mut Context<'_>,
    ) {
        let now = cx.now.instant;
        if response.is_ok() {
            self.preference.note_response(from, now);
        }
        let result = ForwardResult::from(response);
        let Some(mut sent) = self.sent.remove(&copy) else {
            return self.late_copy_ended(copy, result, proposer, cx);
        };
        planted!(
            ForwardedTwice,
            if result == ForwardResult::Lost && now < sent.pending.deadline {
                return self.route(sent.pending, proposer, cx);
            }
        );
        if let ForwardResult::Outcome(outcome) = &result {
            let key = &sent.pending.key;
            note_written(key, outcome, cx);
            if sent.pending.is_plain() && !cx.owns(cx.id, key) {
                cx.recent_rounds.note_plain_round(key, now);
            }
            if let OperationOutcome::Failed { failure, .. } = outcome {
                sent.pending.retry.note_refusal(failure.reason.as_ref());
            }
        }
        let Decision { next, is_copy_lost, avoid } =
            next_step(result, sent.attempt(cx), || unknown_outcome(&sent.pending, cx));
        if let Some(time) = avoid {
            self.preference.avoid(from, time, now);
        }
        let mut pending = if is_copy_lost { sent.into_lost() } else { sent.pending };
        match next {
            Next::Reply(outcome) => self.finish(pending, outcome, proposer, cx),
            Next::Preferred => self.retry_elsewhere(pending, proposer, cx),
            Next::After(since) => {
                if let Some(ticket) = &mut pending.retry.ticket {
                    ticket.from = ticket.from.max(since.next());
                }
                self.retry_elsewhere(pending, proposer, cx);
            }
            Next::FirstChoice => {
                if let Some(first) =
                    Preference::first_choice(&pending.key, cx).filter(|it| *it != from)
                {
                    self.preference.stop_avoiding(first);
                }
                self.retry_elsewhere(pending, proposer, cx);
            }
            Next::Local => self.retry_locally(pending, proposer, cx),
            Next::Direct => {
                let request =
                    pending.client_request().expect("only clients' operations are forwarded");
                self.decline(request, pending, cx);
            }
        }
    }
}

/// Notes the round that has written a key, because a node that does not own the key sees none of its promises.
fn note_written(key: &Key, outcome: &OperationOutcome, cx: &mut Context<'_>) {
    if let OperationOutcome::Decided { result, .. } = outcome
        && let Some(version) = result.written()
        && !cx.recent_rounds.has_left(key, cx.now.instant)
    {
        cx.note_promise(key, Version { timestamp: version.timestamp.next(), ..version });
    }
}

/// A lower bound for the next round of a key at `coordinator`. If it is too high, a held promise is wasted. If it is below the
/// start of the key's stored results, the operation comes back, and cannot be retried if the coordinator fails first.
fn next_round_timestamp(key: &Key, coordinator: NodeId, cx: &Context<'_>) -> Timestamp {
    let active = cx.recent_rounds.active_promise(key, cx.now.instant);
    let known = active
        .map_or(Timestamp::ZERO, |it| it.timestamp.max(cx.recent_rounds.latest_write(key).next()));
    let may_hold_promise = active.is_some_and(|it| it.may_be_held_by(coordinator, cx));
    if may_hold_promise || cx.clock().is_refused_by(coordinator, cx.now) {
        return known;
    }
    let now = Timestamp::from_wall_ms(cx.clock().now_ms(cx.now));
    known.max(now).max(cx.clock().greatest_version().timestamp.next())
}
