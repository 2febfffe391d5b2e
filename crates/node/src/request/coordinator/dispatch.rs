//! Delivers responses and timers to the part of the coordinator that waits for them.

use std::time::Instant;

use quorate_quorum::Failure;
use quorate_record::NodeId;

use super::Coordinator;
use crate::{
    PeerResponse, Refusal,
    context::{
        Context,
        routing::{Timer, Waiter},
    },
    request::proposer::ERASURES_PER_TIMER,
};

impl Coordinator {
    /// Handles the response to a call that was sent to `from` at the time `sent`, or its failure.
    pub(crate) fn call_ended(
        &mut self,
        waiter: Waiter,
        (from, sent): (NodeId, Instant),
        outcome: Result<PeerResponse, Failure>,
        cx: &mut Context<'_>,
    ) {
        let Self { direct, forwarder, proposer, transactions, .. } = self;
        match waiter {
            Waiter::Write { id, phase } => direct.write_responded(id, from, phase, outcome, cx),
            Waiter::PendingWrite { id } => direct.holder_responded(id, from, outcome.ok(), cx),
            Waiter::Issue { id } => direct.issuer_responded(id, outcome, cx),
            Waiter::IssuerPing { id } => {
                let has_responded = matches!(outcome, Ok(PeerResponse::Pong { .. }));
                direct.issuer_pinged(id, from, has_responded, cx);
            }
            Waiter::Read { id } => direct.read_responded(id, from, sent, outcome, cx),
            Waiter::ReadRepair { id } => direct.read_repair_responded(id, from, &outcome, cx),
            Waiter::WaitForOwners { id } => direct.owner_version_received(id, from, &outcome, cx),
            Waiter::Forward { id } => forwarder.forward_responded(id, from, outcome, proposer, cx),
            Waiter::Probe => forwarder.probe_ended(from),
            Waiter::Promise { id, phase } => {
                proposer.promise_responded(id, (from, phase), outcome, forwarder.preference(), cx);
            }
            Waiter::SwapWrite { id, phase } => {
                proposer.write_responded(id, (from, phase), outcome, forwarder.preference(), cx);
            }
            Waiter::OwnRecord { id } => proposer.own_record_read(id, outcome.ok(), cx),
            Waiter::Erasure { id } => proposer.erasable_record_read(id, outcome.ok(), cx),
            Waiter::LockCheck { id } => {
                transactions.resolver.holder_responded(id, from, outcome.ok(), cx)
            }
            other => unreachable!("{other:?} is not a call of the coordinator"),
        }
    }

    pub(crate) fn timer_fired(&mut self, timer: Timer, cx: &mut Context<'_>) {
        let Self { direct, forwarder, proposer, transactions, version_waits, .. } = self;
        match timer {
            Timer::Write(id) => direct.write_timer_fired(id, cx),
            Timer::Resend(id) => direct.resend_timer_fired(id, cx),
            Timer::Read(id) => direct.read_timer_fired(id, cx),
            Timer::BlockedRead(id) => direct.blocked_read_timed_out(id, cx),
            Timer::WaitForOwners(id) => direct.owners_timer_fired(id, cx),
            Timer::VersionWait(id) => {
                if let Some((request, entry)) = version_waits.remove_first(id) {
                    direct.reject_write(request, entry, Refusal::TooLate, cx);
                }
            }
            Timer::Forwards => forwarder.check_forwards(proposer, cx),
            Timer::Swap(id) => proposer.swap_timer_fired(id, cx),
            Timer::Operation(id) => proposer.operation_timed_out(id, cx),
            Timer::Holds => proposer.release_unused_promises(cx),
            Timer::StoredReplies => {
                let due = proposer.due_erasures(cx.now.instant);
                let idle = due.filter(|key| !forwarder.is_contended(key, proposer, cx));
                let keys = idle.take(ERASURES_PER_TIMER).cloned().collect();
                proposer.erase_stored_replies(keys, forwarder.preference(), cx);
            }
            other => transactions.timer_fired(other, (proposer, forwarder.preference()), cx),
        }
    }
}
