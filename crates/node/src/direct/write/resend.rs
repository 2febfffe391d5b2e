//! Sends a record again to an owner whose log had no room for it (`docs/design/memory.md`).
//!
//! A few large values fill a log's queue, and it is empty again after one sync. Counting that as a failure would leave the write
//! indeterminate on a healthy cluster.

use std::{mem, time::Duration};

use quorate_quorum::{Failure, PutEvent, Round};
use quorate_record::{NodeId, Version};

use super::{Direct, Write};
use crate::{
    PeerRequest, PeerResponse, PutOutcome, Refusal,
    context::{
        Context,
        waiters::{DirectCall, DirectTimer},
    },
};

/// The pause before the first resend. It doubles with each further one.
const FIRST_DELAY: Duration = Duration::from_millis(5);

/// The owners that are to get the record again. The state machine still waits for their responses.
#[derive(Debug, Default)]
pub(super) struct Resends {
    owners: Vec<(NodeId, Round, Version)>,
    count: u32,
}

impl Resends {
    pub(super) fn clear(&mut self) {
        self.owners.clear();
    }
}

impl Direct {
    /// Schedules a resend if this response calls for one, and the client has the time. Returns whether it has done so.
    pub(super) fn schedule_resend(
        &mut self,
        id: u64,
        (from, phase): (NodeId, Round),
        response: &PeerResponse,
        cx: &mut Context<'_>,
    ) -> bool {
        if !matches!(response, PeerResponse::Put(PutOutcome::Refused(Refusal::Overloaded))) {
            return false;
        }
        let Some(write) = self.writes.get_mut(&id) else { return false };
        let delay = FIRST_DELAY.saturating_mul(1 << write.resends.count.min(16));
        if write.has_replied
            || Some(phase) != write.phase
            || !cx.owns(from, &write.header.key)
            || write.header.time_left(cx.now.instant) < 2 * delay
        {
            return false;
        }
        if write.resends.owners.is_empty() {
            write.resends.count += 1;
            cx.set_timer(cx.now.instant + delay, DirectTimer::Resend(id));
        }
        write.resends.owners.push((from, phase, write.record.version));
        self.note_refusal(id, Refusal::Overloaded);
        true
    }

    pub(crate) fn resend_timer_fired(&mut self, id: u64, cx: &mut Context<'_>) {
        let Some(write) = self.writes.get_mut(&id) else { return };
        for (to, phase, version) in mem::take(&mut write.resends.owners) {
            match self
                .writes
                .get_mut(&id)
                .filter(|it| !it.has_replied && it.record.version == version)
            {
                Some(write) => write.resend(id, to, phase, cx),
                None => {
                    let failed =
                        PutEvent::Failed { from: to, round: phase, failure: Failure::Refused };
                    self.write_event(id, failed, cx);
                }
            }
        }
    }
}

impl Write {
    fn resend(&mut self, id: u64, to: NodeId, phase: Round, cx: &mut Context<'_>) {
        let key = self.header.key.clone();
        let record = self.record.clone();
        let body = PeerRequest::Put { key, record, hint_for: None };
        let time_left = self.call_timeout(cx);
        self.calls.push(cx.call(time_left, to, body, DirectCall::Write { id, phase }));
    }
}
