//! Reads that meet a larger value than they have reserved for, or a replica that has no room to send it (`docs/design/memory.md`).

use std::{mem, time::Duration};

use quorate_quorum::GetEvent;
use quorate_record::NodeId;

use super::{Direct, Read};
use crate::{
    Capacity, PeerResponse, Refusal,
    api::peer::value_bytes,
    context::{Context, memory::READ_COPIES, waiters::DirectTimer},
    request::{Action, KeyRequest, header::Header, report::Report, steps::refused_step},
};

/// The pause before a congested replica is asked again. Its queue has then sent a value or two.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_millis(100);

fn pause(retries: u32) -> Duration {
    MAX_PAUSE.min(FIRST_PAUSE * (1 + retries))
}

impl Direct {
    /// Reserves the memory for a client's read of a large value. Without room, returns the request to the node, and `false`.
    pub(super) fn reserve_or_return(
        &mut self,
        header: &Header,
        value_bytes: usize,
        cx: &mut Context<'_>,
    ) -> bool {
        let request = header.request;
        let bytes = READ_COPIES * value_bytes;
        if !cx.memory.sizes.is_large(value_bytes) || cx.hold_values(request, bytes) {
            return true;
        }
        let time_left = header.time_left(cx.now.instant);
        let body = KeyRequest::new(
            header.key.clone(),
            Action::Read,
            header.quorum,
            header.mode,
            time_left,
            header.scale,
        );
        self.reports.push(Report::NeedsMemory { request, body: Box::new(body), bytes });
        false
    }

    /// Whether a read can continue with this response. If not, the read has ended here, or will ask the replica again.
    pub(super) fn accepts_response(
        &mut self,
        id: u64,
        from: NodeId,
        response: &PeerResponse,
        cx: &mut Context<'_>,
    ) -> bool {
        let Some(read) = self.reads.get_mut(&id).filter(|it| !it.has_replied) else { return true };
        let key = &read.header.key;
        let may_retry = |cx: &Context<'_>| {
            from != cx.id
                && cx.owns(from, key)
                && read.header.time_left(cx.now.instant) > 2 * pause(read.retries)
        };
        match response {
            PeerResponse::Found(Some(record)) if cx.memory.sizes.is_large(value_bytes(record)) => {
                let is_unexpected = cx.learn_size(key, value_bytes(record));
                (read.is_step && !is_unexpected) || self.reserve_or_end(id, value_bytes(record), cx)
            }
            // That is backpressure. As a failure, it would leave too few replicas once another one is down.
            PeerResponse::Refused(Refusal::Overloaded) if may_retry(cx) => {
                self.retry_later(id, from, cx);
                false
            }
            // The step would be repeated only after its timeout if another owner is unresponsive.
            PeerResponse::Refused(Refusal::TooLate) if read.is_step && may_retry(cx) => {
                read.schedule_retry(id, from, cx);
                false
            }
            _ => true,
        }
    }

    /// Schedules another request to a replica that had no room for its response.
    fn retry_later(&mut self, id: u64, from: NodeId, cx: &mut Context<'_>) {
        let Some(read) = self.reads.get_mut(&id) else { return };
        read.reason = Some(Refusal::Overloaded);
        read.schedule_retry(id, from, cx);
        match cx.guess_size(&read.header.key) {
            Some(_) if read.is_step => {}
            Some(bytes) => _ = self.reserve_or_end(id, bytes, cx),
            // The value may be small, so another replica is worth a request. It may also be large, because a rejection can overtake
            // the values that have caused it.
            None => {
                read.get.mark_late(&from, cx.now.instant);
                self.resume_read(id, cx);
            }
        }
    }

    /// Returns whether the read continues. A step never does: its transaction reserves for all keys, and then repeats it.
    fn reserve_or_end(&mut self, id: u64, value_bytes: usize, cx: &mut Context<'_>) -> bool {
        let Some(mut read) = self.reads.remove(&id) else { return false };
        if read.is_step {
            cx.note_full(Capacity::RequestBytes);
            self.events.push_back(read.end_step(Err(refused_step(Refusal::Overloaded, cx))));
        } else if self.reserve_or_return(&read.header, value_bytes, cx) {
            self.reads.insert(id, read);
            return true;
        }
        read.release(id, cx);
        false
    }

    /// Repeats the requests that congested replicas have rejected, unless the read has done without them.
    pub(crate) fn ask_again(&mut self, id: u64, cx: &mut Context<'_>) {
        let Some(read) = self.reads.get_mut(&id) else { return };
        for to in mem::take(&mut read.congested) {
            match self.reads.get_mut(&id).filter(|it| !it.has_replied) {
                Some(read) => read.ask(id, to, false, cx),
                None => self.read_event(id, GetEvent::Failed { from: to }, cx),
            }
        }
    }
}

impl Read {
    fn schedule_retry(&mut self, id: u64, from: NodeId, cx: &mut Context<'_>) {
        self.congested.push(from);
        cx.set_timer(cx.now.instant + pause(self.retries), DirectTimer::ReadAgain(id));
        self.retries += 1;
    }
}
