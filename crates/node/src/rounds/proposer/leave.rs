//! Returns a key to atomic writes once it gets nothing else (`docs/design/rounds.md`).
//!
//! A write that meets a recent round joins a round, and so makes the next write join one. Only the coordinator can end that: it
//! knows when its rounds have ended, and that they had no update whose result a retry may need.

use quorate_record::Key;

use super::{Event, Proposer, Return};
use crate::{
    PeerRequest,
    context::{Context, recent_rounds::HOLD, waiters::Waiter},
};

impl Proposer {
    /// Ends the rounds of a key after one without updates, if the waiting operations can all run as atomic writes. Returns
    /// whether it has.
    pub(super) fn try_to_leave_rounds(&mut self, key: &Key, cx: &mut Context<'_>) -> bool {
        let timestamp = cx.clock().greatest_version().timestamp;
        if !self.queues.waiting_for(key).all(|(_, it)| it.can_leave_rounds())
            || !cx.recent_rounds.leave(key, cx.id, timestamp, cx.now.instant)
        {
            return false;
        }
        // A round with this promise would not notice an announced write.
        self.held_promises.give_up(key);
        for owner in cx.owners(quorate_ring::token(key.as_bytes())) {
            if owner != cx.id && !cx.is_marked_down(owner) {
                let body = PeerRequest::LeaveRounds { key: key.clone(), timestamp };
                cx.call_within(HOLD, owner, body, Waiter::Nothing);
            }
        }
        let waiting = self.queues.close(key, cx).into_iter();
        self.events.extend(waiting.map(|it| Event::Returned(it, Return::Declined)));
        true
    }
}
