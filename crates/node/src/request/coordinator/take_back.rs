//! Takes forwarded operations back from a coordinator that has stopped responding, long before it is marked down.
//!
//! A slow operation alone says little, so the coordinator is pinged first. A mistake costs time but is safe: tickets keep the two
//! copies from both taking effect.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use quorate_planted::{buggify, planted};
use quorate_quorum::{Outcome, internal::Ticket};
use quorate_record::NodeId;

use super::{
    Coordinator,
    forward::{AVOID_AFTER_TIMEOUT, SentOperation},
    pending::PendingOperation,
    retry::RetryState,
    sorted,
};
use crate::{
    OperationOutcome, OperationResult, PeerRequest, PeerResponse,
    context::{
        Context,
        ids::IdMap,
        routing::{Timer, Waiter},
    },
};

const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// A coordinator is pinged after this plus a round trip, and has this plus two round trips to respond.
pub(super) const PATIENCE: Duration = Duration::from_millis(35);
/// A round whose first attempt fails takes this many round trips, including the forwarding.
pub(super) const SLOW_ROUND_TRIPS: u32 = 5;

#[derive(Debug, Default)]
pub(super) struct Overdue {
    check_at: Option<Instant>,
    probes: BTreeMap<NodeId, Probe>,
    /// The copies that were taken back, by the id of their forward.
    copies: IdMap<OverdueCopy>,
}

#[derive(Debug)]
struct OverdueCopy {
    hop: u16,
    /// Whether its late response has shown that it had no effect.
    is_unapplied: bool,
    /// The operation and the failure of its retry, while it waits for that response.
    waiting: Option<Box<(PendingOperation, OperationOutcome)>>,
}

/// A ping without a response so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Probe {
    Sent(Instant),
    Overdue,
}

impl Overdue {
    pub(super) fn is_unresponsive(&self, peer: NodeId) -> bool {
        self.probes.get(&peer) == Some(&Probe::Overdue)
    }

    pub(super) fn waiting_operations(&self) -> usize {
        self.copies.values().filter(|it| it.waiting.is_some()).count()
    }

    pub(super) fn schedule_check(&mut self, cx: &mut Context<'_>) {
        if self.check_at.is_none() {
            cx.set_timer(*self.check_at.insert(cx.now.instant + CHECK_INTERVAL), Timer::Forwards);
        }
    }

    /// Notes another response of a peer whose ping may be queued after large messages.
    pub(super) fn note_response(&mut self, peer: NodeId, now: Instant) {
        if let Some(probe) = self.probes.get_mut(&peer) {
            *probe = Probe::Sent(now);
        }
    }

    /// Lets an operation wait for a copy that may still bring its reply. Returns it if there is none.
    fn await_copy(
        &mut self,
        pending: PendingOperation,
        failure: &OperationOutcome,
    ) -> Option<PendingOperation> {
        let is_open = |id: &&u64| self.copies.get(id).is_some_and(|it| !it.is_unapplied);
        let open = pending.retry.overdue_copies.iter().find(is_open);
        let Some(copy) = open.and_then(|id| self.copies.get_mut(id)) else { return Some(pending) };
        copy.waiting = Some(Box::new((pending, failure.clone())));
        None
    }

    /// Forgets the copies of an operation that have had no effect, and the doubt that they caused. Returns whether there were any.
    fn clear_unapplied(&mut self, retry: &mut RetryState) -> bool {
        let count = self.copies.len();
        for id in retry.overdue_copies.clone() {
            if let Some(copy) = self.copies.get(&id).filter(|it| it.is_unapplied) {
                retry.clear_doubt(copy.hop);
                self.copies.remove(&id);
            }
        }
        self.copies.len() < count
    }

    pub(super) fn forget_copies(&mut self, pending: &PendingOperation) {
        for id in &pending.retry.overdue_copies {
            self.copies.remove(id);
        }
    }

    /// Pings a peer unless a ping is pending, and notes if that is overdue.
    fn probe(&mut self, peer: NodeId, patience: Duration, cx: &mut Context<'_>) {
        let now = cx.now.instant;
        let probe = self.probes.entry(peer).or_insert_with(|| {
            let ping = PeerRequest::Ping { wall_ms: cx.clock().reported_ms(cx.now) };
            cx.call_within(AVOID_AFTER_TIMEOUT, peer, ping, Waiter::Probe);
            Probe::Sent(now)
        });
        if matches!(*probe, Probe::Sent(at) if at + patience <= now) {
            *probe = Probe::Overdue;
        }
    }
}

impl Coordinator {
    /// Takes back the operations whose coordinator is unresponsive, or has used half of their time.
    pub(crate) fn check_forwards(&mut self, cx: &mut Context<'_>) {
        let now = cx.now.instant;
        // If this node was stalled itself, responses may be waiting in its sockets.
        let stall = self.overdue.check_at.take().map_or(Duration::ZERO, |at| now - at.min(now));
        planted!(SilentCoordinatorAwaited, return);
        let is_hasty = buggify!(NoPatience);
        let slow =
            self.forwarding.sent.iter().filter(|(_, it)| {
                it.pending.is_retryable() && (is_hasty || it.at + PATIENCE <= now)
            });
        for id in sorted(slow.map(|(id, _)| id)) {
            let Some(&SentOperation { to, at, ref pending, .. }) = self.forwarding.sent.get(&id)
            else {
                continue;
            };
            let (waited, rtt) = (now - at, usual_rtt(to, cx));
            let time_left = pending.deadline.saturating_duration_since(now);
            if waited >= PATIENCE + rtt {
                self.overdue.probe(to, PATIENCE + 2 * rtt + stall, cx);
            }
            // It may be cut off from the other owners.
            let is_stuck = waited >= time_left.max(slow_round_at(to, cx));
            if is_stuck {
                self.forwarding.avoid(to, waited.min(AVOID_AFTER_TIMEOUT), now);
            }
            if is_stuck || is_hasty || self.overdue.is_unresponsive(to) {
                self.take_back(id, is_stuck, cx);
            }
        }
        if self.forwarding.len() > 0 {
            self.overdue.schedule_check(cx);
        }
    }

    pub(crate) fn probe_ended(&mut self, peer: NodeId) {
        self.overdue.probes.remove(&peer);
    }

    fn take_back(&mut self, id: u64, is_stuck: bool, cx: &mut Context<'_>) {
        let Some(mut sent) = self.forwarding.sent.remove(&id) else { return };
        let is_second_time = std::mem::replace(&mut sent.pending.retry.was_taken_back, true);
        if let Some(Ticket { hop, .. }) = sent.ticket {
            sent.pending.retry.overdue_copies.push(id);
            self.overdue.copies.insert(id, OverdueCopy { hop, is_unapplied: false, waiting: None });
        }
        // The owners may be cut off from each other, but not from this node, which therefore needs time for the last attempt.
        let time_left = sent.pending.deadline.saturating_duration_since(cx.now.instant);
        let next = self.preferred(&sent.pending.key, cx);
        if is_second_time || (is_stuck && time_left < 2 * slow_round_at(next, cx)) {
            return self.retry_locally(sent.into_lost(), false, cx);
        }
        self.retry_elsewhere(sent.into_lost(), cx);
    }

    /// Retries an operation that has lost a race, if a late response has removed some of its doubt. Otherwise a failed operation waits
    /// for the copies that were taken back. Returns the operation if `outcome` is final.
    pub(super) fn retry_or_await_copies(
        &mut self,
        mut pending: PendingOperation,
        outcome: &OperationOutcome,
        cx: &mut Context<'_>,
    ) -> Option<PendingOperation> {
        let OperationOutcome::Failed { failure, .. } = outcome else { return Some(pending) };
        let has_less_doubt = self.overdue.clear_unapplied(&mut pending.retry);
        if has_less_doubt && failure.is_contended() && !failure.lacks_only_version() {
            self.route(pending, cx);
            return None;
        }
        self.overdue.await_copy(pending, outcome)
    }

    /// Handles the response to a copy that was taken back. Only a write is a reply: any other result may have lost to the retry.
    pub(super) fn overdue_copy_responded(
        &mut self,
        id: u64,
        response: Option<PeerResponse>,
        cx: &mut Context<'_>,
    ) {
        let Some(mut copy) = self.overdue.copies.remove(&id) else { return };
        let waiting = copy.waiting.take().map(|it| *it);
        if response.as_ref().is_some_and(shows_no_effect) {
            self.overdue.copies.insert(id, OverdueCopy { is_unapplied: true, ..copy });
        }
        match (response, waiting) {
            (Some(PeerResponse::Forwarded(outcome)), waiting) if has_written(&outcome) => {
                if let Some(pending) = waiting.map(|it| it.0).or_else(|| self.cancel_retry(id, cx))
                {
                    self.finish(pending, Ok(*outcome), cx);
                }
            }
            (_, Some((pending, failure))) => self.finish(pending, Ok(failure), cx),
            (_, None) => {}
        }
    }

    /// Removes the operation that this copy belongs to from wherever it is being retried.
    fn cancel_retry(&mut self, copy: u64, cx: &mut Context<'_>) -> Option<PendingOperation> {
        let has_copy = |it: &PendingOperation| it.retry.overdue_copies.contains(&copy);
        if let Some((&id, _)) = self.forwarding.sent.iter().find(|(_, it)| has_copy(&it.pending)) {
            return self.forwarding.sent.remove(&id).map(SentOperation::into_lost);
        }
        let waiting = self
            .overdue
            .copies
            .values_mut()
            .find_map(|it| it.waiting.take_if(|it| has_copy(&it.0)));
        waiting.map(|it| it.0).or_else(|| self.queues.remove_where(has_copy, cx))
    }
}

/// How long a healthy coordinator may need for a forwarded operation.
fn slow_round_at(coordinator: NodeId, cx: &Context<'_>) -> Duration {
    let rtt = usual_rtt(coordinator, cx).max(cx.distances.to_majority(coordinator));
    cx.options.target_latency.max(SLOW_ROUND_TRIPS * rtt)
}

/// The round trip to a peer while it is healthy. The recent average would give a peer that has just hung more time to hang again.
fn usual_rtt(peer: NodeId, cx: &Context<'_>) -> Duration {
    let usual = cx.peers.evidence(peer, cx.now.instant).and_then(|it| it.usual_rtt);
    usual.min(cx.peers.rtt(peer)).unwrap_or_default()
}

/// Whether a response shows that the copy has not changed the key, and never will.
fn shows_no_effect(response: &PeerResponse) -> bool {
    planted!(LateFailureClearsDoubt, return true);
    match response {
        PeerResponse::Below(_) | PeerResponse::Declined | PeerResponse::Refused(_) => true,
        PeerResponse::Forwarded(outcome) => match &**outcome {
            OperationOutcome::Decided { result: OperationResult::AppliedIn { .. }, .. } => false,
            OperationOutcome::Decided { result, .. } => result.written().is_none(),
            OperationOutcome::Failed { failure, .. } => {
                failure.error.outcome() == Outcome::Rejected
            }
        },
        _ => false,
    }
}

fn has_written(outcome: &OperationOutcome) -> bool {
    matches!(outcome, OperationOutcome::Decided { result, .. } if result.written().is_some())
}
