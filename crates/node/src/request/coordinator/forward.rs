//! Sends the operations of a key that several nodes use to its preferred coordinator, so that they share rounds and do not compete
//! (decision 49).
//!
//! Safety never depends on that choice, because CASPaxos allows any number of coordinators. An operation without a ticket runs a
//! second time only if it certainly had no effect.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use quorate_planted::{buggify, planted};
use quorate_quorum::{Failure, Outcome, PutError, Quorum, internal::Ticket};
use quorate_record::{Key, MAX_VALUE_BYTES, NodeId, Timestamp, Version};
use quorate_redis::Completion;

use super::{
    Coordinator,
    contention::Contention,
    extra_owners::exceeds_majority,
    leave_rounds::may_leave_rounds,
    pending::{PendingOperation, Sender},
    retry::{RetryState, Route},
    swap::majorities,
    write::{Entry, is_too_far_ahead},
};
use crate::{
    Forward, KeyAction, KeyOperation, Level, OperationOutcome, OperationResult, PeerRequest,
    PeerResponse, Refusal, RequestFailure,
    context::{
        Context,
        ids::IdMap,
        routing::{Origin, Waiter},
    },
    request::KeyRequest,
};

/// How long a peer is passed over after it has rejected an operation. Trying it again costs only a round trip.
const AVOID_AFTER_REJECTION: Duration = Duration::from_millis(250);
/// How long a peer is passed over after an operation has timed out there. Trying it again may cost a request.
pub(super) const AVOID_AFTER_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a node that is stopping stays after its last response to a forwarded operation. Meanwhile that response is sent, and
/// the operations that peers had already sent are rejected.
const LINGER: Duration = Duration::from_millis(100);
const _: () = assert!(LINGER.as_millis() < AVOID_AFTER_REJECTION.as_millis());

#[derive(Debug, Default)]
pub(super) struct Forwarding {
    /// The operations that wait for the response of a preferred coordinator.
    pub(super) sent: IdMap<SentOperation>,
    /// The peers that are not preferred until this time.
    avoided: BTreeMap<NodeId, Instant>,
    contention: Contention,
    is_stopping: bool,
    /// When this node last responded to a forwarded operation.
    responded: Option<Instant>,
}

#[derive(Debug)]
pub(super) struct SentOperation {
    pub(super) pending: PendingOperation,
    /// The ticket of the copy that was sent.
    pub(super) ticket: Option<Ticket<Timestamp, Version>>,
    pub(super) to: NodeId,
    pub(super) at: Instant,
}

impl SentOperation {
    /// The operation, given that its copy may have taken effect or may still do so.
    pub(super) fn into_lost(mut self) -> PendingOperation {
        if let Some(copy) = &self.ticket {
            self.pending.retry.note_lost_copy(copy);
        }
        self.pending
    }
}

impl Forwarding {
    pub(super) fn len(&self) -> usize {
        self.sent.len()
    }

    /// The client request that a forwarded operation belongs to.
    pub(super) fn request_of(&self, id: u64) -> Option<u64> {
        match self.sent.get(&id)?.pending.sender {
            Sender::Client { request } => Some(request),
            Sender::Peer(_) => None,
        }
    }

    /// Responds to a forwarded operation.
    pub(super) fn respond(&mut self, origin: Origin, response: PeerResponse, cx: &mut Context<'_>) {
        self.responded = Some(cx.now.instant);
        cx.respond(origin, response);
    }

    pub(super) fn avoid(&mut self, peer: NodeId, time: Duration, now: Instant) {
        self.avoided.retain(|_, until| now < *until);
        let until = self.avoided.entry(peer).or_insert(now);
        *until = (*until).max(now + time);
    }
}

/// Whether an unconditional write can run as part of a round. Below level 5, it must need no more than a majority.
pub(super) fn may_join_round(body: &KeyRequest, cx: &Context<'_>) -> bool {
    body.atomic
        && cx.can_forward()
        && (cx.stores_results
            || (!body.wait_for_owners
                && !exceeds_majority(body.quorum)
                && !buggify!(CoordinateLocally)))
}

/// Forwarding.
impl Coordinator {
    /// The first owner of a key that responds and is close to a majority, or else this node.
    pub(super) fn preferred(&self, key: &Key, cx: &Context<'_>) -> NodeId {
        let is_avoided = |peer: NodeId| {
            self.forwarding.avoided.get(&peer).is_some_and(|until| cx.now.instant < *until)
                || self.overdue.is_unresponsive(peer)
        };
        let mut owners = cx.owners(quorate_ring::token(key.as_bytes()));
        owners.retain(|&owner| match owner == cx.id {
            true => !self.forwarding.is_stopping,
            false => cx.peers.is_up(owner) && !is_avoided(owner),
        });
        let owners = || owners.iter().copied();
        owners().find(|it| cx.distances.is_well_placed(*it, owners())).unwrap_or(cx.id)
    }

    /// Makes the current attempt of a round its last, if it competes with the key's first coordinator over a long distance. They could
    /// outbid each other until their deadlines, and the timeouts would keep peers from agreeing on one.
    pub(super) fn yield_to_first_choice(&mut self, id: u64, cx: &Context<'_>) {
        let Some(swapping) = self.swaps.get(&id).filter(|it| it.stores_results) else { return };
        let (key, Some(round)) = (&swapping.key, swapping.round()) else { return };
        let is_distant = !cx
            .distances
            .farthest(cx.ring.owners_of(quorate_ring::token(key.as_bytes())))
            .is_zero();
        let can_move =
            |(_, it): (u64, &PendingOperation)| it.is_retryable() && it.retry.route != Route::Local;
        if !is_distant || !self.queues.open(&round.members).all(can_move) {
            return;
        }
        if let Some(first) = first_choice(key, cx) {
            self.forwarding.avoided.remove(&first);
        }
        if self.preferred(key, cx) != cx.id
            && let Some(swapping) = self.swaps.get_mut(&id)
        {
            swapping.yield_round();
        }
    }

    /// Passes a client's operation to the queue of its key, on this node or at the preferred coordinator.
    pub(super) fn route(&mut self, mut pending: PendingOperation, cx: &mut Context<'_>) {
        if cx.stores_results {
            pending.ensure_ticket(&mut self.tickets);
        }
        if !pending.is_plain() {
            cx.recent_rounds.note_update(&pending.key, cx.now.instant);
        }
        // A transaction may be too large for one message.
        let fits = pending.operation.value_bytes() <= MAX_VALUE_BYTES;
        // The first release of level 4 closes the connection if it cannot decode an operation.
        let is_known_to_peers =
            cx.level >= Level::STORED_RESULTS || pending.operation.level() <= cx.level;
        if !cx.can_forward() || !is_known_to_peers || !fits || buggify!(CoordinateLocally) {
            pending.retry.route = Route::Local;
        }
        let to = match pending.retry.route {
            Route::Local => cx.id,
            Route::Nearest if self.may_begin_locally(&pending, cx) => cx.id,
            Route::Nearest | Route::Preferred => self.preferred(&pending.key, cx),
        };
        if to == cx.id { self.enqueue(pending, cx) } else { self.forward(pending, to, cx) }
    }

    /// Whether this node should try an operation itself, which saves a hop unless it meets a competitor.
    fn may_begin_locally(&self, pending: &PendingOperation, cx: &Context<'_>) -> bool {
        let key = &pending.key;
        if self.forwarding.is_stopping {
            return false;
        }
        if !cx.stores_results {
            // Only the loser of two creates is sure to learn its outcome from the winner's record.
            return pending.operation.is_create()
                && !self.is_contended(key, cx)
                && cx.owns(cx.id, key);
        }
        // A key leaves its rounds only if one node coordinates them, so unconditional writes start no new series of them.
        let may_be_first = !(may_leave_rounds(cx) && pending.operation.is_blind_write())
            || self.queues.is_busy(key);
        let active = cx.recent_rounds.active_promise(key, cx.now.instant);
        active.map_or(may_be_first, |it| it.is_for(cx.id))
            && sees_majority(key, cx)
            && cx.distances.is_well_placed(
                cx.id,
                cx.ring.owners_of(pending.token()).copied().filter(|it| cx.peers.is_up(*it)),
            )
            && !is_too_far_ahead(key, majorities(cx), cx)
    }

    fn forward(&mut self, mut pending: PendingOperation, to: NodeId, cx: &mut Context<'_>) {
        self.note_operation(&pending, cx);
        let time_left = pending.deadline.saturating_duration_since(cx.now.instant);
        // Leave time for the response, which may show that an operation that has timed out had no effect.
        let timeout = time_left - time_left / 8;
        let offset_ms = cx.clock().offset_ms(to).unwrap_or(0);
        let deadline_ms = (cx.clock().now_ms(cx.now).saturating_add_signed(offset_ms))
            .saturating_add(u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX));
        let (key, operation) = (pending.key.clone(), pending.operation.clone());
        let ticket = pending.retry.ticket.as_mut();
        let ticket = ticket.map(|it| it.forward(next_round_timestamp(&key, to, cx)));
        let forward = Box::new(Forward { key, operation, timeout, deadline_ms });
        let body = match ticket {
            Some(ticket) => PeerRequest::ForwardWithTicket(forward, ticket),
            None => PeerRequest::Forward(forward),
        };
        if pending.is_retryable() {
            self.overdue.schedule_check(cx);
        }
        let id = cx.fresh_id();
        let call = cx.call(time_left, to, body, Waiter::Forward { id });
        cx.limit_call(call, time_left);
        self.forwarding.sent.insert(id, SentOperation { pending, ticket, to, at: cx.now.instant });
        self.round_counters.forwarded += 1;
    }

    /// Handles the response of a preferred coordinator, or the failure of the call.
    pub(crate) fn forward_responded(
        &mut self,
        id: u64,
        from: NodeId,
        response: Result<PeerResponse, Failure>,
        cx: &mut Context<'_>,
    ) {
        let now = cx.now.instant;
        if response.is_ok() {
            self.overdue.note_response(from, now);
        }
        let Some(mut sent) = self.forwarding.sent.remove(&id) else {
            return self.overdue_copy_responded(id, response.ok(), cx);
        };
        match response {
            Ok(PeerResponse::Forwarded(outcome)) => self.outcome_received(sent, *outcome, cx),
            Ok(PeerResponse::Declined) => match sent.pending.sender {
                Sender::Client { request }
                    if may_leave_rounds(cx)
                        && sent.pending.operation.is_blind_write()
                        && sent.ticket.is_some_and(|it| it.is_first_attempt())
                        && sent.pending.retry.attempts.is_empty()
                        && now < sent.pending.deadline =>
                {
                    self.write_outside_rounds(request, sent.pending, cx);
                }
                _ => self.retry_locally(sent.pending, true, cx),
            },
            Ok(PeerResponse::Below(since)) => {
                if let Some(ticket) = &mut sent.pending.retry.ticket {
                    ticket.from = ticket.from.max(since.next());
                }
                self.retry_elsewhere(sent.pending, cx);
            }
            // Rounds on this node would only slow the full queue down.
            Ok(PeerResponse::Refused(Refusal::Overloaded)) => {
                self.finish(sent.pending, Err(Refusal::Overloaded), cx);
            }
            Ok(PeerResponse::Refused(_) | PeerResponse::Unsupported) | Err(Failure::Refused) => {
                self.forwarding.avoid(from, AVOID_AFTER_REJECTION, now);
                self.retry_locally(sent.pending, false, cx);
            }
            Ok(_) | Err(Failure::Unknown) => {
                planted!(
                    ForwardedTwice,
                    if now < sent.pending.deadline {
                        return self.route(sent.pending, cx);
                    }
                );
                let outcome = unknown_outcome(&sent.pending, cx);
                self.outcome_received(sent, outcome, cx);
            }
        }
    }

    fn outcome_received(
        &mut self,
        sent: SentOperation,
        outcome: OperationOutcome,
        cx: &mut Context<'_>,
    ) {
        let (from, now) = (sent.to, cx.now.instant);
        let failure = match &outcome {
            OperationOutcome::Failed { failure, .. } => failure,
            _ if sent.ticket.is_none() && is_aborted_delete(&sent.pending, &outcome) => {
                return self.retry_locally(sent.pending, true, cx);
            }
            OperationOutcome::Decided { result, .. } => {
                // A node that does not own the key sees none of its promises.
                let has_left = cx.recent_rounds.has_left(&sent.pending.key, now);
                if let Some(version) = result.written().filter(|_| !has_left) {
                    let next = Version { timestamp: version.timestamp.next(), ..version };
                    cx.note_promise(&sent.pending.key, next);
                }
                return self.finish(sent.pending, Ok(outcome), cx);
            }
        };
        let is_timeout = matches!(failure.error, PutError::TimedOut { .. });
        let is_rejected = failure.error.outcome() == Outcome::Rejected;
        let pending = if is_rejected { sent.pending } else { sent.into_lost() };
        // A client with a very short timeout says nothing about the peer.
        if is_timeout && now >= pending.began + cx.options.target_latency {
            // While this node passes the peer over and others do not, two coordinators compete. With tickets, trying it again is safe.
            let time = if cx.stores_results { AVOID_AFTER_REJECTION } else { AVOID_AFTER_TIMEOUT };
            self.forwarding.avoid(from, time, now);
        }
        if is_timeout || failure.is_contended() || !(is_rejected || pending.is_retryable()) {
            return self.finish(pending, Ok(outcome), cx);
        }
        self.forwarding.avoid(from, AVOID_AFTER_REJECTION, now);
        let has_yielded = failure.reason == Some(Refusal::NotOwner) && cx.stores_results;
        if has_yielded && let Some(first) = first_choice(&pending.key, cx).filter(|it| *it != from)
        {
            self.forwarding.avoided.remove(&first);
        }
        if is_rejected && !has_yielded {
            self.retry_locally(pending, false, cx)
        } else {
            self.retry_elsewhere(pending, cx)
        }
    }

    /// Sends an operation to the coordinator that is preferred now, unless it has timed out.
    pub(super) fn retry_elsewhere(&mut self, mut pending: PendingOperation, cx: &mut Context<'_>) {
        if pending.deadline <= cx.now.instant {
            return self.finish(pending, Err(Refusal::TooLate), cx);
        }
        pending.retry.route = Route::Preferred;
        self.route(pending, cx);
    }

    /// Coordinates an operation that has a ticket, or whose forwarded copy has had no effect.
    pub(super) fn retry_locally(
        &mut self,
        mut pending: PendingOperation,
        is_declined: bool,
        cx: &mut Context<'_>,
    ) {
        pending.retry.route = Route::Local;
        let is_atomic_write = pending.operation.is_blind_write() && !cx.stores_results;
        match pending.sender {
            _ if pending.deadline <= cx.now.instant => {
                self.finish(pending, Err(Refusal::Overloaded), cx);
            }
            Sender::Client { request } if is_declined && is_atomic_write => {
                let deadline = pending.deadline;
                self.start_write(
                    request,
                    pending.into_atomic_write(cx),
                    deadline,
                    Entry::Declined,
                    cx,
                );
            }
            _ => self.enqueue(pending, cx),
        }
    }
}

/// Serving as the preferred coordinator.
impl Coordinator {
    /// Queues an operation that a peer has forwarded, unless the peer is better placed to coordinate it.
    pub(crate) fn serve_forward(
        &mut self,
        origin: Origin,
        forward: Forward,
        ticket: Option<Ticket<Timestamp, Version>>,
        is_starting: bool,
        cx: &mut Context<'_>,
    ) {
        let Forward { key, operation, timeout, deadline_ms } = forward;
        let left_ms = deadline_ms.saturating_sub(cx.clock().reported_ms(cx.now));
        let timeout = timeout.min(Duration::from_millis(left_ms));
        let is_unavailable = is_starting
            || self.forwarding.is_stopping
            || self.is_version_overdue(cx.now.instant)
            || !cx.epoch.is_member
            || !cx.can_forward()
            || !sees_majority(&key, cx);
        let is_after_rounds = operation.is_blind_write()
            && ticket.is_some_and(|it| it.is_first_attempt())
            && cx.recent_rounds.has_left(&key, cx.now.instant)
            && !self.queues.is_busy(&key);
        let response = if timeout.is_zero() {
            PeerResponse::Refused(Refusal::TooLate)
        } else if is_unavailable {
            PeerResponse::Refused(Refusal::NotOwner)
        } else if !cx.stores_results && operation.is_blind_write() && !self.is_contended(&key, cx) {
            // A round would renew the contention on the other owners, and their atomic writes would be forwarded forever.
            PeerResponse::Declined
        } else if !can_execute(&operation, cx) || is_after_rounds {
            PeerResponse::Declined
        } else {
            let (sender, began) = (Sender::Peer(origin), cx.now.instant);
            let deadline = began + timeout;
            let retry = RetryState::new(ticket);
            let pending = PendingOperation { sender, key, operation, began, deadline, retry };
            return self.enqueue(pending, cx);
        };
        self.forwarding.respond(origin, response, cx);
    }

    /// Whether a peer may be waiting for the outcome of a forwarded operation.
    pub(crate) fn coordinates_for_peers(&self, now: Instant) -> bool {
        self.forwarding.responded.is_some_and(|at| now < at + LINGER) || self.queues.has_forwarded()
    }

    /// Rejects forwarded operations from now on. Their outcomes would be unknown if the process ended first.
    pub(crate) fn stop_accepting_forwards(&mut self) {
        self.forwarding.is_stopping = true;
    }

    /// Whether an atomic write of this key would probably meet the promise of a round.
    pub(crate) fn is_contended(&self, key: &Key, cx: &Context<'_>) -> bool {
        planted!(AtomicWriteIgnoresRounds, return false);
        // The owners hear of a forwarded operation only when its coordinator asks for promises.
        // After the rounds, open operations are writes on their way back, which must not draw further ones in.
        self.has_rounds(key, cx)
            || (self.tickets.has_open(quorate_ring::token(key.as_bytes()))
                && !cx.recent_rounds.has_left(key, cx.now.instant))
    }

    /// Whether this node is running a round of this key, or knows of a recent one.
    pub(super) fn has_rounds(&self, key: &Key, cx: &Context<'_>) -> bool {
        let has_had_round = match cx.stores_results {
            true => cx.recent_rounds.has_recent_promise(key, cx.now.instant),
            false => self.forwarding.contention.has(key, cx.now.instant),
        };
        !buggify!(ForgetRounds) && (has_had_round || self.queues.is_busy(key))
    }

    /// Notes that another node runs a round for this key.
    pub(crate) fn note_contention(&mut self, key: &Key, cx: &Context<'_>) {
        if !cx.stores_results {
            self.forwarding.contention.note(key, cx.now.instant);
        }
    }

    /// Notes the contention that an update or a conditional write causes.
    pub(super) fn note_operation(&mut self, pending: &PendingOperation, cx: &Context<'_>) {
        if !pending.operation.is_blind_write() && !pending.operation.is_read() {
            self.note_contention(&pending.key, cx);
        }
    }
}

/// A lower bound for the next round of a key at `coordinator`. If it is too high, a held promise is wasted. If it is below the
/// start of the key's stored results, the operation comes back, and cannot be retried if the coordinator fails first.
fn next_round_timestamp(key: &Key, coordinator: NodeId, cx: &Context<'_>) -> Timestamp {
    let active = cx.recent_rounds.active_promise(key, cx.now.instant);
    let known = active
        .map_or(Timestamp::ZERO, |it| it.timestamp.max(cx.recent_rounds.latest_write(key).next()));
    let may_hold_promise = active.is_some_and(|it| it.may_be_for(coordinator));
    if may_hold_promise || cx.clock().is_refused_by(coordinator, cx.now) {
        return known;
    }
    let now = Timestamp::from_wall_ms(cx.clock().now_ms(cx.now));
    known.max(now).max(cx.clock().greatest_version().timestamp.next())
}

/// Whether a peer has aborted a Redis operation that only deletes or replaces the value. The first release of level 4 does
/// that if the key has siblings.
fn is_aborted_delete(pending: &PendingOperation, outcome: &OperationOutcome) -> bool {
    let OperationOutcome::Decided { result, .. } = outcome else { return false };
    matches!(result, OperationResult::Redis { completion: Completion::Aborted(_), .. })
        && pending.operation.redis().is_some_and(|it| !it.is_read_only() && !it.edits_value())
}

fn can_execute(operation: &KeyOperation, cx: &Context<'_>) -> bool {
    let has_script = || operation.redis().is_some_and(|it| it.has_script());
    operation.action != KeyAction::Unknown && (cx.requests.runs_scripts || !has_script())
}

/// The coordinator that all nodes prefer unless it has recently failed them.
fn first_choice(key: &Key, cx: &Context<'_>) -> Option<NodeId> {
    let owners = cx.owners(quorate_ring::token(key.as_bytes()));
    let owners = || owners.iter().copied().filter(|it| *it == cx.id || cx.peers.is_up(*it));
    owners().find(|it| cx.distances.is_well_placed(*it, owners()))
}

/// Whether a majority of a key's owners is not marked down.
pub(super) fn sees_majority(key: &Key, cx: &Context<'_>) -> bool {
    let owners = cx.ring.owners_of(quorate_ring::token(key.as_bytes()));
    owners.filter(|owner| !cx.is_marked_down(**owner)).count() >= Quorum::majority(cx.ring.owners())
}

/// The outcome of a forwarded operation that got no response.
pub(super) fn unknown_outcome(pending: &PendingOperation, cx: &Context<'_>) -> OperationOutcome {
    let (needed, acked) = (Quorum::majority(cx.ring.owners()), 0);
    let outcome =
        if pending.operation.is_read() { Outcome::Rejected } else { Outcome::Indeterminate };
    let error = match pending.deadline <= cx.now.instant {
        true => PutError::TimedOut { needed, acked, outcome },
        false => PutError::TooFewReplicas { needed, acked, outcome },
    };
    OperationOutcome::Failed { failure: RequestFailure::new(error, None, false), version: None }
}
