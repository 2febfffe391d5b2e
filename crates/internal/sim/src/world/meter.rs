//! Counts the syncs and peer traffic of requests, for the invariant [`cost`](crate::cost).

use std::time::Duration;

use quorate_node::{PeerMessage, PeerRequest, PeerResponse, StoreResult};
use quorate_transport::encode_peer_frame;

use super::World;

#[derive(Debug, Default)]
pub(crate) struct Meter {
    pub(crate) syncs: usize,
    pub(crate) messages: usize,
    pub(crate) bytes: usize,
    /// Pings and their responses.
    pub(crate) pings: usize,
}

impl World {
    /// Counts a message. Its id and timeout are left out, because their sizes depend on earlier events.
    pub(super) fn meter_message(&mut self, message: &PeerMessage) {
        let Some(meter) = &mut self.meter else { return };
        let mut message = message.clone();
        match &mut message {
            PeerMessage::Request { body: PeerRequest::Status { .. }, .. }
            | PeerMessage::Response { body: PeerResponse::Status { .. }, .. } => {
                return meter.pings += 1;
            }
            PeerMessage::Request { id, time_left, .. } => (*id, *time_left) = (0, Duration::ZERO),
            PeerMessage::Response { id, .. } => *id = 0,
        }
        let mut frame = Vec::new();
        encode_peer_frame(&message, &mut frame).expect("it is small");
        meter.messages += 1;
        meter.bytes += frame.len();
    }

    /// Counts a sync if it has made a record, a promise or a hint durable.
    pub(super) fn meter_sync(
        &mut self,
        node: usize,
        is_of_hints: bool,
        results: &[(u64, StoreResult)],
    ) {
        let (Some(meter), machine) = (&mut self.meter, &self.machines[node]) else { return };
        let is_of_key =
            |id| machine.applying.contains_key(id) || machine.promising.contains_key(id);
        meter.syncs += usize::from(results.iter().any(|(id, _)| is_of_hints || is_of_key(id)));
    }
}
