//! Writes that wait for a version, until the clock ceiling is persisted or enough peers have reported their clocks.

use std::{mem, time::Instant};

use quorate_quorum::{PutEvent, SwapEvent};

use super::{Coordinator, take_back::PATIENCE, write::Entry};
use crate::{
    Refusal,
    context::{Context, routing::Timer},
    request::KeyRequest,
};

#[derive(Debug)]
pub(super) enum VersionWait {
    /// A write that has not begun.
    First { id: u64, request: u64, body: KeyRequest, deadline: Instant },
    /// A write that needs another version.
    Next { write: u64 },
    /// A swap that needs versions.
    Swap { swap: u64, since: Instant },
}

impl Coordinator {
    pub(super) fn wait_to_start(
        &mut self,
        request: u64,
        body: KeyRequest,
        deadline: Instant,
        cx: &mut Context<'_>,
    ) {
        let id = cx.fresh_id();
        cx.set_timer(deadline, Timer::VersionWait(id));
        self.version_waits.push_back(VersionWait::First { id, request, body, deadline });
    }

    /// Whether a round has waited for its versions so long that peers should coordinate instead. The disk may have stalled.
    pub(super) fn is_version_overdue(&self, now: Instant) -> bool {
        self.version_waits
            .iter()
            .any(|it| matches!(it, VersionWait::Swap { since, .. } if *since + PATIENCE <= now))
    }

    /// Rejects a write that has no version at its deadline.
    pub(crate) fn version_too_late(&mut self, timer: u64, cx: &mut Context<'_>) {
        let is_it =
            |wait: &VersionWait| matches!(wait, VersionWait::First { id, .. } if *id == timer);
        let place = self.version_waits.iter().position(is_it);
        let wait = place.and_then(|place| self.version_waits.remove(place));
        if let Some(VersionWait::First { request, .. }) = wait {
            self.reply(request, Refusal::TooLate, cx);
        }
    }

    /// Resumes the writes that wait for a version, if the clock can issue versions now.
    pub(crate) fn resume_writes(&mut self, cx: &mut Context<'_>) {
        if self.version_waits.is_empty() || !cx.can_issue_version() {
            return;
        }
        for wait in mem::take(&mut self.version_waits) {
            match wait {
                VersionWait::First { id, request, body, deadline } => {
                    cx.clear_timer(deadline, Timer::VersionWait(id));
                    self.start_write(request, body, deadline, Entry::New, cx);
                }
                VersionWait::Next { write } => self.issue_next_version(write, cx),
                VersionWait::Swap { swap, .. } => self.issue_swap_version(swap, cx),
            }
        }
    }

    /// Fails the writes that wait for a version, because the clock ceiling cannot be persisted.
    pub(crate) fn refuse_waiting(&mut self, why: &Refusal, cx: &mut Context<'_>) {
        for wait in mem::take(&mut self.version_waits) {
            match wait {
                VersionWait::First { id, request, deadline, .. } => {
                    cx.clear_timer(deadline, Timer::VersionWait(id));
                    self.reply(request, why.clone(), cx);
                }
                VersionWait::Next { write } => {
                    self.note_refusal(write, why.clone());
                    self.write_event(write, PutEvent::RestampFailed, cx);
                }
                VersionWait::Swap { swap, .. } => {
                    self.note_swap_refusal(swap, why.clone());
                    self.swap_event(swap, SwapEvent::NotIssued, cx);
                }
            }
        }
    }
}
