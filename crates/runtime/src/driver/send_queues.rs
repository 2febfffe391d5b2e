//! Keeps the send queues of all peer streams within the memory plan (`docs/design/memory.md`).
//!
//! The ledger lends them what they hold beyond their own part, so the large requests of this node's clients wait. Above their common
//! limit, the node also takes no work from peers that could add a large response. Peers repeat that work, or do it themselves.

use std::sync::Arc;

use quorate_node::{Node, Now};
use quorate_transport::Outbox;

use super::{Driver, SMALL_VALUE_BYTES, State};

/// The total is reported to the node in steps of this size.
const STEP_BYTES: usize = 1 << 20;

impl Driver {
    /// Reports each change in the size of the send queues to the node's ledger.
    pub(super) async fn report_send_queues(self: Arc<Self>) {
        let mut reported_bytes = 0;
        loop {
            self.send_meter.changed().await;
            let bytes = self.send_meter.bytes().next_multiple_of(STEP_BYTES);
            if bytes != reported_bytes {
                reported_bytes = bytes;
                self.update(|state, now| {
                    if !state.is_shut_down {
                        state.node.note_send_queues(bytes, now);
                        self.drain(state, now);
                    }
                });
            }
        }
    }

    /// Whether a large response may be prepared for the stream `via`.
    pub(super) fn has_room_to_respond(&self, state: &State, via: u64, bytes: usize) -> bool {
        let has_room =
            |it: &Outbox| it.has_room(bytes) && !self.exceeds_common_limit(&state.node, it);
        state.inbound.get(&via).is_some_and(|inbound| has_room(&inbound.outbox))
    }

    /// Rejects the forwarded operations of a stream if responses are piling up, on it or on all streams together.
    pub(super) fn shed_if_congested(&self, state: &mut State, via: u64, now: Now) {
        let is_congested =
            |it: &Outbox| it.is_congested() || self.exceeds_common_limit(&state.node, it);
        if state.inbound.get(&via).is_some_and(|inbound| is_congested(&inbound.outbox)) {
            state.node.reject_forwarded(via, now);
        }
    }

    /// A stream without a large message is exempt. Otherwise the queues of one peer that hangs could shut out all others.
    fn exceeds_common_limit(&self, node: &Node, outbox: &Outbox) -> bool {
        let bytes = self.send_meter.bytes();
        bytes > 0
            && bytes >= node.max_send_queue_bytes()
            && outbox.queued_bytes() > SMALL_VALUE_BYTES
    }
}
