//! Keeps an atomic write, which needs no promise, from replacing the record of a recent round (`docs/design/rounds.md`).
//!
//! That would erase the results by which the round's operations learn their outcomes. A write that meets a round joins it instead.

use quorate_planted::planted;
use quorate_quorum::{PutEvent, Round};
use quorate_record::NodeId;

use super::{Direct, Entry, Event, Write};
use crate::{
    KeyAction, KeyOperation, PeerRequest, PeerResponse,
    context::{Context, waiters::DirectCall},
    request::{
        header::{ClientOperation, Earlier},
        participants::exceeds_majority,
    },
};

impl Direct {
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
            if !exceeds_majority(write.header.quorum) {
                return self.continue_in_round(id, cx);
            }
            write.is_bound_for_round = true;
        }
        let body = PeerRequest::Version { key: write.header.key.clone() };
        let phase = Round::Asking;
        let time_left = write.call_timeout(cx);
        write.calls.push(cx.call(time_left, from, body, DirectCall::Write { id, phase }));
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
        self.events.push_back(Event::VersionTooLow(write.into_operation()));
    }

    /// Passes a write to the queue of its key. If its record was sent, the round first checks whether that has taken effect.
    pub(super) fn continue_in_round(&mut self, id: u64, cx: &mut Context<'_>) {
        let Some(write) = self.writes.remove(&id) else { return };
        write.release(id, cx);
        let mut earlier = if write.is_querying || write.is_bound_for_round {
            write.entry.unsent()
        } else {
            Earlier::Sent(write.record.version)
        };
        planted!(AtomicWriteRepeated, earlier = Earlier::Nothing);
        self.events.push_back(Event::NeedsRound(write.into_operation(), earlier));
    }
}

impl Entry {
    /// The history of a write that joins a round before its record was sent.
    pub(super) fn unsent(self) -> Earlier {
        if self == Self::LeftRounds { Earlier::Declined } else { Earlier::Nothing }
    }
}

impl Write {
    /// The request of the first phase.
    pub(super) fn version_request(&self) -> PeerRequest {
        let key = self.header.key.clone();
        match self.entry {
            _ if self.is_bound_for_round => PeerRequest::Version { key },
            Entry::Announced | Entry::AnnouncedAgain | Entry::LeftRounds => {
                PeerRequest::Announce { key, timestamp: self.record.version.timestamp }
            }
            Entry::New | Entry::Repeated => PeerRequest::Version { key },
        }
    }

    pub(super) fn into_operation(self) -> Box<ClientOperation> {
        let (written, media_type) = self.record.into_written();
        let action =
            written.value.map_or(KeyAction::Delete, |value| KeyAction::Put { value, media_type });
        Box::new(ClientOperation {
            header: self.header,
            operation: KeyOperation { expires_ms: written.expires_ms, ..KeyOperation::new(action) },
            wait_for_owners: self.wait_for_owners,
        })
    }
}
