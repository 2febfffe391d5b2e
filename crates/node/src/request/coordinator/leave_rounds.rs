//! Returns a key to atomic writes once it gets nothing else (decision 49).
//!
//! A write that meets a recent round joins a round, and so makes the next write join one. Only the coordinator can end that: it
//! knows when its rounds have ended, and that they had no update whose result a retry may need.

use quorate_record::Key;

use super::{
    Coordinator,
    pending::{PendingOperation, Sender},
    write::Entry,
};
use crate::{
    Level, PeerRequest, PeerResponse,
    context::{Context, recent_rounds::HOLD, routing::Waiter},
    request::KeyRequest,
};

impl PendingOperation {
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
}

pub(super) fn may_leave_rounds(cx: &Context<'_>) -> bool {
    cx.stores_results && cx.level >= Level::LEAVING_ROUNDS
}

impl Coordinator {
    /// Ends the rounds of a key after one without updates, if the waiting operations can all run as atomic writes. Returns
    /// whether it has.
    pub(super) fn try_to_leave_rounds(&mut self, key: &Key, cx: &mut Context<'_>) -> bool {
        let timestamp = cx.clock().greatest_version().timestamp;
        if !may_leave_rounds(cx)
            || !self.queues.waiting_for(key).all(PendingOperation::can_leave_rounds)
            || !cx.recent_rounds.leave(key, cx.id, timestamp, cx.now.instant)
        {
            return false;
        }
        // A round with this promise would not notice an announced write.
        self.holds.give_up(key);
        for owner in cx.owners(quorate_ring::token(key.as_bytes())) {
            if owner != cx.id && !cx.is_marked_down(owner) {
                let body = PeerRequest::LeaveRounds { key: key.clone(), timestamp };
                cx.call_within(HOLD, owner, body, Waiter::Nothing);
            }
        }
        for pending in self.queues.remove_waiting(key, cx) {
            match pending.sender {
                Sender::Client { request } => self.write_outside_rounds(request, pending, cx),
                Sender::Peer(_) => self.hand_back(&pending, PeerResponse::Declined, cx),
            }
        }
        true
    }

    /// Runs a client's operation as an atomic write, because its key has left the rounds.
    pub(super) fn write_outside_rounds(
        &mut self,
        request: u64,
        pending: PendingOperation,
        cx: &mut Context<'_>,
    ) {
        self.end_ticket(&pending);
        if !cx.owns(cx.id, &pending.key) {
            cx.recent_rounds.note_left(&pending.key, cx.now.instant);
        }
        let deadline = pending.deadline;
        let mut body: KeyRequest = pending.into_atomic_write(cx);
        if let Some(extra) = self.extra_owners.remove(&request) {
            extra.restore(&mut body);
        }
        self.start_write(request, body, deadline, Entry::LeftRounds, cx);
    }
}
