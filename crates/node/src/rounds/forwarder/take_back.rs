//! Takes forwarded operations back from a coordinator that has stopped responding, long before it is marked down.
//!
//! A slow operation alone says little, so the coordinator is pinged first. A mistake costs time but is safe: tickets keep the two
//! copies from both taking effect.

use std::time::Duration;

use quorate_planted::{buggify, planted};
use quorate_record::NodeId;

use super::{Forwarder, forward::SentOperation, next_step::ForwardResult, place::Place};
use crate::{
    OperationOutcome,
    context::{Context, ids::sorted, waiters::RoundsTimer},
    rounds::{pending::PendingOperation, proposer::Proposer},
    timing::{AVOID_AFTER_TIMEOUT, TAKEOVER_CHECK_INTERVAL, TAKEOVER_PATIENCE},
};

/// A round whose first attempt fails takes this many round trips, including the forwarding.
pub(super) const SLOW_ROUND_TRIPS: u32 = 5;
/// The average round trip of a healthy peer is at most this many times its baseline.
const MAX_JITTER: u32 = 3;

impl Forwarder {
    pub(super) fn schedule_check(&mut self, cx: &mut Context<'_>) {
        if self.check_at.is_none() {
            cx.set_timer(
                *self.check_at.insert(cx.now.instant + TAKEOVER_CHECK_INTERVAL),
                RoundsTimer::Forwards,
            );
        }
    }

    /// Takes back the operations whose coordinator is unresponsive, or has used half of their time.
    pub(crate) fn check_forwards(&mut self, proposer: &mut Proposer, cx: &mut Context<'_>) {
        let now = cx.now.instant;
        // If this node was stalled itself, responses may be waiting in its sockets.
        let stall = self.check_at.take().map_or(Duration::ZERO, |at| now - at.min(now));
        if stall > TAKEOVER_PATIENCE {
            self.sent.values_mut().for_each(|it| it.at = now.min(it.at + stall));
        }
        planted!(SilentCoordinatorAwaited, return);
        let is_hasty = buggify!(NoPatience);
        let slow = self.sent.iter().filter(|(_, it)| {
            it.pending.is_retryable() && (is_hasty || it.at + TAKEOVER_PATIENCE <= now)
        });
        for id in sorted(slow.map(|(id, _)| id)) {
            let Some(&SentOperation { to, at, ref pending, .. }) = self.sent.get(&id) else {
                continue;
            };
            let waited = now - at;
            let rtt = usual_rtt(to, cx);
            let time_left = pending.deadline.saturating_duration_since(now);
            if waited >= TAKEOVER_PATIENCE + rtt {
                self.preference.probe(to, TAKEOVER_PATIENCE + 2 * rtt + stall, cx);
            }
            // It may be cut off from the other owners.
            let is_stuck = waited >= time_left.max(slow_round_at(to, cx));
            let has_failed = is_hasty || self.preference.is_unresponsive(to);
            // A step can wait long for a lock, and a Redis command for a script. It is only sent again, in case it was lost: a second
            // coordinator would delay the unlock, or outbid every run of the script.
            let may_stay = (pending.operation.step().is_some()
                || pending.operation.redis().is_some())
                && reports_cut_off(to, cx);
            if is_stuck && may_stay && !has_failed {
                if let Some(pending) = self.abandon_copy(id) {
                    self.retry_elsewhere(pending, proposer, cx);
                }
                continue;
            }
            if is_stuck {
                self.preference.avoid(to, waited.min(AVOID_AFTER_TIMEOUT), now);
            }
            if is_stuck || has_failed {
                self.take_back(id, is_stuck, proposer, cx);
            }
        }
        if !self.sent.is_empty() {
            self.schedule_check(cx);
        }
    }

    /// Pings a peer on which transactions depend. Call it repeatedly until the peer responds or counts as unresponsive.
    pub(crate) fn probe(&mut self, peer: NodeId, cx: &mut Context<'_>) {
        self.preference.probe(peer, TAKEOVER_PATIENCE + 2 * usual_rtt(peer, cx), cx);
    }

    pub(crate) fn probe_ended(&mut self, peer: NodeId) {
        self.preference.probe_ended(peer);
    }

    /// Stops waiting for a copy, which may still take effect.
    fn abandon_copy(&mut self, copy: u64) -> Option<PendingOperation> {
        let sent = self.sent.remove(&copy)?;
        if let Some(ticket) = sent.ticket {
            self.taken_back.insert(ticket.id, copy, ticket.hop);
        }
        Some(sent.into_lost())
    }

    fn take_back(
        &mut self,
        copy: u64,
        is_stuck: bool,
        proposer: &mut Proposer,
        cx: &mut Context<'_>,
    ) {
        let Some(mut pending) = self.abandon_copy(copy) else { return };
        let is_second_time = std::mem::replace(&mut pending.retry.was_taken_back, true);
        // The owners may be cut off from each other, but not from this node, which therefore needs time for the last attempt.
        let time_left = pending.deadline.saturating_duration_since(cx.now.instant);
        let next = self.preference.preferred(&pending.key, cx);
        if is_second_time || (is_stuck && time_left < 2 * slow_round_at(next, cx)) {
            return self.retry_locally(pending, proposer, cx);
        }
        self.retry_elsewhere(pending, proposer, cx);
    }

    /// Retries an operation that has lost a race, if a late response has removed some of its doubt. Otherwise a failed operation waits
    /// for the copies that were taken back. Returns the operation if `outcome` is final.
    pub(super) fn retry_or_await_copies(
        &mut self,
        pending: PendingOperation,
        outcome: &OperationOutcome,
        has_less_doubt: bool,
        proposer: &mut Proposer,
        cx: &mut Context<'_>,
    ) -> Option<PendingOperation> {
        let OperationOutcome::Failed { failure, .. } = outcome else { return Some(pending) };
        if has_less_doubt && failure.is_contended() && !failure.lacks_only_version() {
            self.route(pending, proposer, cx);
            return None;
        }
        self.taken_back.await_copy(pending, outcome)
    }

    /// Handles the end of a copy that was taken back. Only a write is a reply: any other result may have lost to the retry.
    pub(super) fn late_copy_ended(
        &mut self,
        copy: u64,
        result: ForwardResult,
        proposer: &mut Proposer,
        cx: &mut Context<'_>,
    ) {
        let Some(id) = self.taken_back.copy_ended(copy, result.shows_no_effect()) else { return };
        match result {
            ForwardResult::Outcome(outcome) if has_written(&outcome) => {
                let pending = self.taken_back.take_place(id).and_then(|place| match place {
                    Place::Queued { id } => proposer.remove(id, cx),
                    Place::Forwarded { copy } => {
                        self.sent.remove(&copy).map(SentOperation::into_lost)
                    }
                    Place::AwaitingCopy(waiting) => Some(waiting.pending),
                    Place::Paused { id } => self.paused.remove(&id),
                });
                self.finish(pending.expect("it is in its place"), Ok(outcome), proposer, cx);
            }
            _ => {
                if let Some(waiting) = self.taken_back.take_waiting(id, copy) {
                    self.finish(waiting.pending, Ok(waiting.failure), proposer, cx);
                }
            }
        }
    }
}

/// Whether a coordinator would return its operations if it were cut off from the other owners.
pub(super) fn reports_cut_off(coordinator: NodeId, cx: &Context<'_>) -> bool {
    cx.health.is_healthy(coordinator)
}

/// How long a healthy coordinator may need for a forwarded operation.
pub(super) fn slow_round_at(coordinator: NodeId, cx: &Context<'_>) -> Duration {
    let rtt = usual_rtt(coordinator, cx).max(cx.distances.to_majority(coordinator));
    cx.options.target_latency.max(SLOW_ROUND_TRIPS * rtt)
}

/// The round trip to a peer while it is healthy. The baseline alone is too low under jitter, and the recent average alone would give
/// a peer that has just hung much more time to hang again.
pub(crate) fn usual_rtt(peer: NodeId, cx: &Context<'_>) -> Duration {
    let usual = cx.peers.evidence(peer, cx.now.instant).and_then(|it| it.usual_rtt);
    usual.map(|it| MAX_JITTER * it).min(cx.peers.rtt(peer)).unwrap_or_default()
}

fn has_written(outcome: &OperationOutcome) -> bool {
    matches!(outcome, OperationOutcome::Decided { result, .. } if result.written().is_some())
}
