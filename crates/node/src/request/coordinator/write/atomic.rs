//! Keeps an atomic write, which needs no promise, from replacing the record of a recent round (decision 49).
//!
//! That would erase the results by which the round's operations learn their outcomes. A write that meets a round joins it instead.

use quorate_planted::planted;
use quorate_quorum::{PutEvent, Round, internal::Ticket};
use quorate_record::NodeId;

use super::{Coordinator, Entry, Write};
use crate::{
    KeyAction, KeyOperation, PeerRequest, PeerResponse,
    context::{Context, routing::Waiter},
    request::{
        KeyRequest,
        coordinator::{
            extra_owners::{ExtraOwners, exceeds_majority},
            pending::{PendingOperation, Sender},
            retry::RetryState,
        },
    },
};

impl Coordinator {
    /// Passes a write that has not begun to the queue of its key.
    pub(in crate::request::coordinator) fn start_in_round(
        &mut self,
        request: u64,
        body: KeyRequest,
        entry: Entry,
        cx: &mut Context<'_>,
    ) {
        if let Some(extra) = ExtraOwners::new(body.quorum, body.wait_for_owners) {
            self.extra_owners.insert(request, extra);
        }
        self.join_rounds(PendingOperation::of(request, body, cx.now.instant), entry, cx);
    }

    /// Routes a write whose record has not been sent.
    fn join_rounds(&mut self, mut pending: PendingOperation, entry: Entry, cx: &mut Context<'_>) {
        if entry == Entry::LeftRounds {
            pending.ensure_ticket(&mut self.tickets);
            pending.retry.ticket.iter_mut().for_each(Ticket::note_return);
        }
        self.route(pending, cx);
    }

    /// Handles an owner that has not reported its version. If the key is contended, the write joins its queue. Otherwise the owner
    /// gets an ordinary request.
    pub(super) fn version_withheld(
        &mut self,
        id: u64,
        from: NodeId,
        response: &PeerResponse,
        cx: &mut Context<'_>,
    ) {
        let Some(write) = self.writes.get_mut(&id).filter(|write| write.is_querying) else {
            return;
        };
        if *response == PeerResponse::Contended {
            if !exceeds_majority(write.quorum) {
                return self.continue_in_round(id, cx);
            }
            write.is_bound_for_round = true;
        }
        let (body, round) = (PeerRequest::Version { key: write.key.clone() }, Round::Asking);
        let time_left = write.end.saturating_duration_since(cx.now.instant);
        write.calls.push(cx.call(time_left, from, body, Waiter::Write { id, round }));
    }

    /// Sends the record once a majority has noted its version, or announces a greater one if an owner has a newer record.
    pub(super) fn end_announcement(&mut self, id: u64, cx: &mut Context<'_>) {
        if self.writes.get(&id).is_some_and(|it| it.is_bound_for_round) {
            return self.continue_in_round(id, cx);
        }
        let Some(mut write) = self.writes.remove(&id) else { return };
        let version = write.record.version;
        if write.exceed < version.timestamp {
            write.put.handle(PutEvent::Restamped { version }, cx.now.instant);
            return self.run_write(id, write, cx);
        }
        write.release(id, cx);
        let pending = write.as_operation();
        let deadline = pending.deadline;
        let (quorum, wait_for_owners) = (write.quorum, write.wait_for_owners);
        let body = KeyRequest { quorum, wait_for_owners, ..pending.into_atomic_write(cx) };
        self.start_write(write.request, body, deadline, Entry::AnnouncedAgain, cx);
    }

    /// Passes a write to the queue of its key. If its record was sent, the round first checks whether that has taken effect.
    pub(super) fn continue_in_round(&mut self, id: u64, cx: &mut Context<'_>) {
        let Some(write) = self.writes.remove(&id) else { return };
        write.release(id, cx);
        if let Some(extra) = ExtraOwners::new(write.quorum, write.wait_for_owners) {
            self.extra_owners.insert(write.request, extra);
        }
        let mut pending = write.as_operation();
        planted!(AtomicWriteRepeated, return self.route(pending, cx));
        if write.is_querying || write.is_bound_for_round {
            return self.join_rounds(pending, write.entry, cx);
        }
        pending.ensure_ticket(&mut self.tickets);
        pending.note_atomic_write(write.record.version, write.record.expiry_ms());
        self.route(pending, cx);
    }
}

impl Write {
    /// The request of the first phase.
    pub(super) fn version_request(&self) -> PeerRequest {
        let key = self.key.clone();
        match self.entry {
            _ if self.is_bound_for_round => PeerRequest::Version { key },
            Entry::Announced | Entry::AnnouncedAgain | Entry::LeftRounds => {
                PeerRequest::Announce { key, timestamp: self.record.version.timestamp }
            }
            Entry::MaybeContended => PeerRequest::VersionOrContended { key },
            Entry::New | Entry::Declined => PeerRequest::Version { key },
        }
    }

    fn as_operation(&self) -> PendingOperation {
        let (written, media_type) = self.record.clone().into_written();
        let action =
            written.value.map_or(KeyAction::Delete, |value| KeyAction::Put { value, media_type });
        PendingOperation {
            sender: Sender::Client { request: self.request },
            key: self.key.clone(),
            operation: KeyOperation { expires_ms: written.expires_ms, ..KeyOperation::new(action) },
            began: self.end - 2 * self.timeout,
            deadline: self.end - self.timeout,
            retry: RetryState::default(),
        }
    }
}
