//! Takes forwarded operations back from a coordinator that has stopped responding, long before it is marked down.
//!
//! A slow operation alone says little, so the coordinator is pinged first. A mistake costs time but is safe: tickets keep the two
//! copies from both taking effect.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use quorate_planted::{buggify, planted};
use quorate_record::NodeId;

use super::{
    Coordinator,
    forward::{AVOID_AFTER_TIMEOUT, SentOperation, unknown_outcome},
    pending::PendingOperation,
    sorted,
};
use crate::{
    OperationOutcome, PeerRequest, PeerResponse,
    context::{
        Context,
        ids::IdMap,
        routing::{Timer, Waiter},
    },
};

const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// A coordinator is pinged after this plus a round trip, and has this plus two round trips to respond.
const PATIENCE: Duration = Duration::from_millis(35);
/// A round whose first attempt fails takes this many round trips, including the forwarding.
const SLOW_ROUND_TRIPS: u32 = 5;

#[derive(Debug, Default)]
pub(super) struct Overdue {
    check_at: Option<Instant>,
    probes: BTreeMap<NodeId, Probe>,
    /// The copies that were taken back, by the id of their forward.
    copies: IdMap<OverdueCopy>,
}

/// A ping without a response so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Probe {
    Sent(Instant),
    Overdue,
}

/// The response to such a copy is needed only if it has taken effect, and its reply was too large for the record.
#[derive(Debug)]
enum OverdueCopy {
    Pending,
    Responded(Box<OperationOutcome>),
    Awaited(Box<PendingOperation>),
}

impl Overdue {
    pub(super) fn is_unresponsive(&self, peer: NodeId) -> bool {
        self.probes.get(&peer) == Some(&Probe::Overdue)
    }

    pub(super) fn waiting_operations(&self) -> usize {
        self.copies.values().filter(|it| matches!(it, OverdueCopy::Awaited(_))).count()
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

    pub(super) fn forget_copies(&mut self, pending: &PendingOperation) {
        for (_, id) in &pending.retry.overdue_copies {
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
            let (waited, rtt) = (now - at, cx.peers.rtt(to).unwrap_or_default());
            let time_left = pending.deadline.saturating_duration_since(now);
            if waited >= PATIENCE + rtt {
                self.overdue.probe(to, PATIENCE + 2 * rtt + stall, cx);
            }
            // It may be cut off from the other owners.
            let is_stuck =
                waited >= time_left.max(SLOW_ROUND_TRIPS * rtt).max(cx.options.target_latency);
            if is_stuck {
                self.forwarding.avoid(to, waited.min(AVOID_AFTER_TIMEOUT), now);
            }
            if is_stuck || is_hasty || self.overdue.is_unresponsive(to) {
                self.take_back(id, cx);
            }
        }
        if self.forwarding.len() > 0 {
            self.overdue.schedule_check(cx);
        }
    }

    pub(crate) fn probe_ended(&mut self, peer: NodeId) {
        self.overdue.probes.remove(&peer);
    }

    fn take_back(&mut self, id: u64, cx: &mut Context<'_>) {
        let Some(mut sent) = self.forwarding.sent.remove(&id) else { return };
        if let Some(copy) = sent.ticket {
            sent.pending.retry.overdue_copies.push((copy.hop, id));
            self.overdue.copies.insert(id, OverdueCopy::Pending);
        }
        self.retry_elsewhere(sent.into_lost(), cx);
    }

    /// Handles the response to a copy that was taken back. Only a write counts: any other result may have lost to the retry.
    pub(super) fn overdue_copy_responded(
        &mut self,
        id: u64,
        response: Option<PeerResponse>,
        cx: &mut Context<'_>,
    ) {
        let outcome = match response {
            Some(PeerResponse::Forwarded(outcome)) => Some(outcome).filter(|it| has_written(it)),
            _ => None,
        };
        match (self.overdue.copies.remove(&id), outcome) {
            (Some(OverdueCopy::Awaited(pending)), outcome) => {
                let outcome = outcome.map_or_else(|| unknown_outcome(&pending, cx), |it| *it);
                self.finish(*pending, Ok(outcome), cx);
            }
            (Some(_), Some(outcome)) => {
                self.overdue.copies.insert(id, OverdueCopy::Responded(outcome));
            }
            _ => {}
        }
    }

    /// Completes an operation that has taken effect in `hop`, but whose reply is not in the record.
    pub(super) fn await_copy(&mut self, pending: PendingOperation, hop: u16, cx: &mut Context<'_>) {
        let id = pending.retry.overdue_copies.iter().find(|(it, _)| *it == hop).map(|(_, id)| *id);
        let outcome = match id.and_then(|id| self.overdue.copies.get_mut(&id)) {
            Some(OverdueCopy::Responded(outcome)) => (**outcome).clone(),
            Some(copy) => return *copy = OverdueCopy::Awaited(Box::new(pending)),
            None => unknown_outcome(&pending, cx),
        };
        self.finish(pending, Ok(outcome), cx);
    }
}

fn has_written(outcome: &OperationOutcome) -> bool {
    matches!(outcome, OperationOutcome::Decided { result, .. } if result.written().is_some())
}
