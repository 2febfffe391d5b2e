//! Sends the record of a write on the fast path to its owners, and counts their acks.

use std::time::Instant;

use quorate_membership::PeerState;
use quorate_planted::planted;
use quorate_quorum::{PutReceipt, Quorum, Round};
use quorate_record::{NodeId, Timestamp, Version};

use super::{
    Event, FastContext, FastPath,
    slots::{FastRequest, FastWrite, call_id, place_of},
};
use crate::{
    Output, PeerRequest, Reply, StoreOp, WriteReply,
    api::peer::value_bytes,
    context::Environment,
    direct::max_wait_for_node,
    replica,
    request::{
        Action, KeyRequest, header::ClientOperation, record_of, stored_results::marked_as_write,
    },
};

impl FastPath {
    /// Sends a write to all owners. Returns the request if it does not qualify.
    pub(super) fn begin_write(
        &mut self,
        request: u64,
        body: KeyRequest,
        token: u64,
        announced: Option<Timestamp>,
        began: Instant,
        cx: &mut FastContext<'_>,
    ) -> Option<KeyRequest> {
        if !are_owners_ready(&body, token, cx.environment) {
            return Some(body);
        }
        let Environment { clock, routing, .. } = &mut *cx.environment;
        let version = match announced {
            Some(timestamp) => Some(Version { timestamp, writer: clock.writer() }.to_atomic()),
            None => clock.issue_accepted(cx.now, routing),
        };
        let Some(version) = version else { return Some(body) };
        if cx.coordinator.holds_promise_below(&body.key, version) {
            self.events.push(Event::ExceedsPromise { key: body.key.clone(), version });
        }
        let incarnations = cx.incarnations;
        let shared = cx.shared();
        let status = incarnations.replica_status(&body.key, version.timestamp, &shared);
        let (floor, horizon) = replica::limits(status);

        let timeout = body.timeout;
        let ClientOperation { header, operation, .. } = body.into_operation(request, began);
        let key = header.key.clone();
        let record = record_of(operation, version);
        let record = if announced.is_some() { marked_as_write(record) } else { record };
        let bytes = value_bytes(&record); // includes the media type, as when the call ends
        let write = FastWrite {
            header,
            token,
            record: record.clone(),
            held: 0,
            acked: 0,
            sent: shared.ring.owners_of(token).filter(|it| !shared.is_suspended(**it)).count(),
            has_replied: false,
        };
        let slot = self.slots.insert(FastRequest::Write(write));
        let Environment { id, ring, routing, counters, epoch, .. } = &mut *cx.environment;
        counters.writes += 1;
        let mut own_call = None;
        for (place, &to) in ring.owners_of(token).enumerate() {
            if to == *id {
                own_call = Some(call_id(slot, place));
            } else if !epoch.suspended.contains(&to) {
                routing.begin_fast_call(to, bytes);
                let key = key.clone();
                let record = record.clone();
                let body = PeerRequest::Put { key, record, hint_for: None };
                routing.send(to, call_id(slot, place), 2 * timeout, body);
            }
        }
        if let Some(id) = own_call {
            routing.note_change(id, &key);
            routing
                .output(Output::Store { id, op: StoreOp::Write { key, record, floor, horizon } });
        }
        // Deadlines must stay sorted, which excludes the rare write with a shorter timeout than those before it.
        // After a slow first phase, the usual deadline would be too late.
        if cx.now.instant > began + timeout / 4
            || !self.slots.expect_write(slot, max_wait_for_node(timeout), cx.now.instant)
        {
            self.hand_over(slot, cx);
        }
        None
    }

    /// Counts an owner's ack, and replies once there are W.
    pub(super) fn held(&mut self, id: u64, cx: &mut FastContext<'_>) {
        let Some(FastRequest::Write(write)) = self.slots.get(id) else { return };
        let held = write.note_stored(place_of(id));
        let sent = write.sent;
        let quorum = write.header.quorum;
        let mut needed = quorum.w();
        planted!(FastWriteAckedEarly, needed -= 1);
        let majority = Quorum::majority(quorum.n());
        if quorum.w() < majority && (needed..majority).contains(&held) {
            // A nearby owner usually responds sooner than a pending write would be synced.
            let is_near = cx.environment.distances.to_majority(cx.environment.id).is_zero();
            return match is_near && sent >= majority {
                true if held == needed => self.slots.expect_majority(id, cx.now.instant),
                true => {}
                false => self.hand_over(id, cx),
            };
        }
        if !write.has_replied && held >= needed {
            write.has_replied = true;
            let owners = cx.environment.ring.owners_of(write.token).copied().enumerate();
            let mut receipt = PutReceipt {
                version: write.record.version,
                w: quorum.w(),
                n: quorum.n(),
                acks: Vec::with_capacity(held),
                hinted: Vec::new(),
                sloppy: false,
                lacking: Vec::new(),
                round: Round::First,
            };
            for (place, owner) in
                owners.filter(|(_, it)| !cx.environment.epoch.suspended.contains(it))
            {
                let list =
                    if write.is_acked(place) { &mut receipt.acks } else { &mut receipt.lacking };
                list.push(owner);
            }
            let took = cx.now.instant.saturating_duration_since(write.header.began);
            let took = cx.environment.distances.delay(
                took,
                1 + u32::from(write.header.mode.is_atomic()),
                &receipt.acks,
            );
            let request = write.header.request;
            let written =
                WriteReply { expires_ms: write.record.expiry_ms(), ..WriteReply::new(receipt) };
            self.reply_to_client(request, Reply::Written(written), took, cx);
        }
        if held == sent {
            self.slots.remove(id);
        }
    }
}

/// Whether all owners of a write's token that are not suspended are up and have room.
pub(super) fn are_owners_ready(write: &KeyRequest, token: u64, environment: &Environment) -> bool {
    let bytes = match &write.action {
        Action::Put(value) => value.len(),
        _ => 0,
    };
    let Environment { id, ring, peers, routing, epoch, .. } = environment;
    let is_ready = |owner: &NodeId| {
        owner == id
            || (peers.state(*owner) == Some(PeerState::Up) && routing.has_room(*owner, bytes))
            || epoch.suspended.contains(owner)
    };
    write.quorum.w() + epoch.max_suspended_owners <= ring.owners()
        && ring.owners_of(token).all(is_ready)
}
