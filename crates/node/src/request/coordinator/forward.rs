//! Sends the operations of a key to its preferred coordinator, so that they share rounds and do not compete (decision 49).
//!
//! Safety never depends on that choice, because CASPaxos allows any number of coordinators. It does depend on each operation
//! running at most once: a node coordinates an operation that it has forwarded only if that certainly had no effect.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use quorate_planted::{buggify, planted};
use quorate_quorum::{Failure, Outcome, PutError, Quorum};
use quorate_record::{Key, MAX_VALUE_BYTES, NodeId};
use quorate_redis::Completion;

use super::{
    Coordinator,
    contention::Contention,
    pending::{PendingOperation, Sender},
    write::Entry,
};
use crate::{
    Forward, KeyAction, KeyOperation, OperationOutcome, OperationResult, PeerRequest, PeerResponse,
    Refusal, RequestFailure,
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
const AVOID_AFTER_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a node that is stopping stays after its last response to a forwarded operation. Meanwhile that response is sent, and
/// the operations that peers had already sent are rejected.
const LINGER: Duration = Duration::from_millis(100);
const _: () = assert!(LINGER.as_millis() < AVOID_AFTER_REJECTION.as_millis());

#[derive(Debug, Default)]
pub(super) struct Forwarding {
    /// The operations that wait for the response of a preferred coordinator.
    sent: IdMap<PendingOperation>,
    /// The peers that are not preferred until this time.
    avoided: BTreeMap<NodeId, Instant>,
    contention: Contention,
    is_stopping: bool,
    /// When this node last responded to a forwarded operation.
    responded: Option<Instant>,
}

impl Forwarding {
    pub(super) fn len(&self) -> usize {
        self.sent.len()
    }

    /// The client request that a forwarded operation belongs to.
    pub(super) fn request_of(&self, id: u64) -> Option<u64> {
        match self.sent.get(&id)?.sender {
            Sender::Client { request } => Some(request),
            Sender::Peer(_) => None,
        }
    }

    /// Responds to a forwarded operation.
    pub(super) fn respond(&mut self, origin: Origin, response: PeerResponse, cx: &mut Context<'_>) {
        self.responded = Some(cx.now.instant);
        cx.respond(origin, response);
    }

    /// The first owner of a key that is up, or else this node.
    fn preferred(&self, key: &Key, cx: &Context<'_>) -> NodeId {
        let is_avoided = |peer| self.avoided.get(peer).is_some_and(|until| cx.now.instant < *until);
        let owners = cx.owners(quorate_ring::token(key.as_bytes()));
        let first = owners.iter().find(|owner| match **owner == cx.id {
            true => !self.is_stopping,
            false => cx.peers.is_up(**owner) && !is_avoided(*owner),
        });
        first.copied().unwrap_or(cx.id)
    }

    fn avoid(&mut self, peer: NodeId, time: Duration, now: Instant) {
        self.avoided.retain(|_, until| now < *until);
        let until = self.avoided.entry(peer).or_insert(now);
        *until = (*until).max(now + time);
    }
}

/// Whether an unconditional write can run as part of a round, which waits for a majority and no more.
pub(super) fn may_join_round(body: &KeyRequest, cx: &Context<'_>) -> bool {
    body.atomic
        && !body.wait_for_owners
        && body.quorum.w() == Quorum::majority(body.quorum.n())
        && cx.can_forward()
        && !buggify!(CoordinateLocally)
}

/// Forwarding.
impl Coordinator {
    /// Passes a client's operation to the queue at the preferred coordinator of its key.
    pub(super) fn route(&mut self, pending: PendingOperation, cx: &mut Context<'_>) {
        // A transaction may be too large for one message.
        let fits = pending.operation.value_bytes() <= MAX_VALUE_BYTES;
        // Most creates have no competitor, and the record of the first one shows every later one its outcome.
        let is_first_create = pending.operation.is_create()
            && !self.is_contended(&pending.key, cx)
            && !self.forwarding.is_stopping
            && cx.owns(cx.id, &pending.key);
        // The first release of level 4 closes the connection if it cannot decode an operation.
        let is_known_to_peers = pending.operation.level() <= cx.level;
        let may_forward = cx.can_forward()
            && is_known_to_peers
            && fits
            && !is_first_create
            && !buggify!(CoordinateLocally);
        let to = if may_forward { self.forwarding.preferred(&pending.key, cx) } else { cx.id };
        if to == cx.id {
            return self.enqueue(pending, cx);
        }
        self.note_operation(&pending, cx);
        let time_left = pending.deadline.saturating_duration_since(cx.now.instant);
        // Leave time for the response, which may show that an operation that has timed out had no effect.
        let timeout = time_left - time_left / 8;
        let offset_ms = cx.clock().offset_ms(to).unwrap_or(0);
        let deadline_ms = (cx.clock().now_ms(cx.now).saturating_add_signed(offset_ms))
            .saturating_add(u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX));
        let (key, operation) = (pending.key.clone(), pending.operation.clone());
        let body = PeerRequest::Forward(Box::new(Forward { key, operation, timeout, deadline_ms }));
        let id = cx.fresh_id();
        let call = cx.call(time_left, to, body, Waiter::Forward { id });
        cx.limit_call(call, time_left);
        self.forwarding.sent.insert(id, pending);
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
        let Some(pending) = self.forwarding.sent.remove(&id) else { return };
        let now = cx.now.instant;
        let outcome = match response {
            Ok(PeerResponse::Forwarded(outcome)) if is_aborted_delete(&pending, &outcome) => {
                return self.take_back(pending, true, cx);
            }
            Ok(PeerResponse::Forwarded(outcome)) => *outcome,
            Ok(PeerResponse::Declined) => return self.take_back(pending, true, cx),
            // Rounds on this node would only slow the full queue down.
            Ok(PeerResponse::Refused(Refusal::Overloaded)) => {
                return self.finish(pending, Err(Refusal::Overloaded), cx);
            }
            Ok(PeerResponse::Refused(_) | PeerResponse::Unsupported) | Err(Failure::Refused) => {
                self.forwarding.avoid(from, AVOID_AFTER_REJECTION, now);
                return self.take_back(pending, false, cx);
            }
            Ok(_) | Err(Failure::Unknown) => {
                planted!(
                    ForwardedTwice,
                    if now < pending.deadline {
                        return self.route(pending, cx);
                    }
                );
                unknown_outcome(&pending, cx)
            }
        };
        if let OperationOutcome::Failed { failure, .. } = &outcome {
            if matches!(failure.error, PutError::TimedOut { .. }) {
                // A client with a very short timeout says nothing about the peer.
                if now >= pending.began + cx.options.target_latency {
                    self.forwarding.avoid(from, AVOID_AFTER_TIMEOUT, now);
                }
            } else if failure.error.outcome() == Outcome::Rejected && !failure.is_contended() {
                self.forwarding.avoid(from, AVOID_AFTER_REJECTION, now);
                return self.take_back(pending, false, cx);
            }
        }
        self.finish(pending, Ok(outcome), cx);
    }

    /// Coordinates a forwarded operation that has had no effect.
    fn take_back(&mut self, pending: PendingOperation, is_declined: bool, cx: &mut Context<'_>) {
        match pending.sender {
            _ if pending.deadline <= cx.now.instant => {
                self.finish(pending, Err(Refusal::Overloaded), cx);
            }
            Sender::Client { request } if is_declined && pending.operation.is_blind_write() => {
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
        is_starting: bool,
        cx: &mut Context<'_>,
    ) {
        let Forward { key, operation, timeout, deadline_ms } = forward;
        let left_ms = deadline_ms.saturating_sub(cx.clock().reported_ms(cx.now));
        let timeout = timeout.min(Duration::from_millis(left_ms));
        let is_unavailable = is_starting
            || self.forwarding.is_stopping
            || !cx.epoch.is_member
            || !cx.can_forward()
            || !self.queues.is_busy(&key) && !sees_majority(&key, cx);
        let response = if timeout.is_zero() {
            PeerResponse::Refused(Refusal::TooLate)
        } else if is_unavailable {
            PeerResponse::Refused(Refusal::NotOwner)
        } else if operation.is_blind_write() && !self.is_contended(&key, cx) {
            // A round would renew the contention on the other owners, and their atomic writes would be forwarded forever.
            PeerResponse::Declined
        } else if !can_execute(&operation, cx) {
            PeerResponse::Declined
        } else {
            let (sender, began) = (Sender::Peer(origin), cx.now.instant);
            let deadline = began + timeout;
            return self.enqueue(PendingOperation { sender, key, operation, began, deadline }, cx);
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
        self.forwarding.contention.has(key, cx.now.instant) || self.queues.is_busy(key)
    }

    /// Notes that another node runs a round for this key.
    pub(crate) fn note_contention(&mut self, key: &Key, cx: &Context<'_>) {
        self.forwarding.contention.note(key, cx.now.instant);
    }

    /// Notes the contention that an update or a conditional write causes.
    pub(super) fn note_operation(&mut self, pending: &PendingOperation, cx: &Context<'_>) {
        if !pending.operation.is_blind_write() && !pending.operation.is_read() {
            self.note_contention(&pending.key, cx);
        }
    }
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

/// Whether a majority of a key's owners is not marked down.
fn sees_majority(key: &Key, cx: &Context<'_>) -> bool {
    let owners = cx.ring.owners_of(quorate_ring::token(key.as_bytes()));
    owners.filter(|owner| !cx.is_marked_down(**owner)).count() >= Quorum::majority(cx.ring.owners())
}

/// The outcome of a forwarded operation that got no response.
fn unknown_outcome(pending: &PendingOperation, cx: &Context<'_>) -> OperationOutcome {
    let (needed, acked) = (Quorum::majority(cx.ring.owners()), 0);
    let outcome =
        if pending.operation.is_read() { Outcome::Rejected } else { Outcome::Indeterminate };
    let error = match pending.deadline <= cx.now.instant {
        true => PutError::TimedOut { needed, acked, outcome },
        false => PutError::TooFewReplicas { needed, acked, outcome },
    };
    OperationOutcome::Failed { failure: RequestFailure::new(error, None, false), version: None }
}
