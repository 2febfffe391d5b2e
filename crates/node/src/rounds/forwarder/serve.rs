//! This node as the preferred coordinator of its peers.

use std::time::{Duration, Instant};

use quorate_quorum::internal::Ticket;
use quorate_record::{Timestamp, Version};

use super::Forwarder;
use crate::{
    Forward, KeyAction, KeyOperation, PeerResponse, Refusal,
    context::{Context, routing::Origin},
    request::{TimeoutScale, participants::sees_majority},
    rounds::{
        pending::{PendingOperation, RetryState, Sender},
        proposer::Proposer,
    },
    timing::STOP_LINGER,
};

impl Forwarder {
    /// Queues an operation that a peer has forwarded, unless the peer is better placed to coordinate it. This node `is_delayed`
    /// while it starts or cannot issue versions.
    pub(crate) fn serve(
        &mut self,
        origin: Origin,
        (forward, ticket): (Forward, Option<Ticket<Timestamp, Version>>),
        is_delayed: bool,
        proposer: &mut Proposer,
        cx: &mut Context<'_>,
    ) {
        let Forward { key, operation, timeout, deadline_ms } = forward;
        let left_ms = deadline_ms.saturating_sub(cx.clock().reported_ms(cx.now));
        let timeout = timeout.min(Duration::from_millis(left_ms));
        let sender = Sender::Peer(origin);
        let began = cx.now.instant;
        let retry = RetryState::new(ticket);
        let pending = PendingOperation {
            sender,
            key,
            operation,
            began,
            deadline: began + timeout,
            scale: TimeoutScale::FIXED,
            retry,
        };
        let is_unavailable = is_delayed
            || self.preference.is_stopping()
            || !cx.epoch.is_member
            || !sees_majority(&pending.key, cx);
        let response = if timeout.is_zero() {
            PeerResponse::Refused(Refusal::TooLate)
        } else if is_unavailable {
            PeerResponse::Refused(Refusal::NotOwner)
        } else if self.needs_no_round(&pending, proposer, cx)
            || !can_execute(&pending.operation, cx)
        {
            PeerResponse::Declined
        } else {
            return self.enqueue(pending, proposer, cx);
        };
        self.respond(origin, response, cx);
    }

    /// Whether the operation is a write to a key that no longer has active rounds. Starting a round for it would cause
    /// later writes to be forwarded to this node again.
    fn needs_no_round(
        &self,
        pending: &PendingOperation,
        proposer: &Proposer,
        cx: &Context<'_>,
    ) -> bool {
        let key = &pending.key;
        pending.can_leave_rounds()
            && cx.recent_rounds.has_left(key, cx.now.instant)
            && !proposer.is_busy(key)
    }

    /// Returns an undecided operation to the peer that has forwarded it.
    pub(super) fn hand_back(
        &mut self,
        pending: &PendingOperation,
        response: PeerResponse,
        cx: &mut Context<'_>,
    ) {
        let Sender::Peer(origin) = pending.sender else { unreachable!("it was forwarded") };
        self.end_ticket(pending);
        self.respond(origin, response, cx);
    }

    pub(super) fn respond(&mut self, origin: Origin, response: PeerResponse, cx: &mut Context<'_>) {
        self.responded = Some(cx.now.instant);
        cx.respond(origin, response);
    }

    /// Whether a response to a forwarded operation may still be on its way out.
    pub(crate) fn has_just_responded(&self, now: Instant) -> bool {
        self.responded.is_some_and(|at| now < at + STOP_LINGER)
    }

    /// Rejects forwarded operations from now on. Their outcomes would be unknown if the process ended first.
    pub(crate) const fn stop_serving(&mut self) {
        self.preference.stop();
    }
}

fn can_execute(operation: &KeyOperation, cx: &Context<'_>) -> bool {
    let has_script = || operation.redis().is_some_and(|it| it.has_script());
    operation.action != KeyAction::Unknown && (cx.requests.runs_scripts || !has_script())
}
