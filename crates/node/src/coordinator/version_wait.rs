//! Writes and rounds that wait for a version, until the clock ceiling is persisted or enough peers have reported their clocks.
//!
//! If the disk is late with the ceiling, atomic ones continue at peers, and the others take spare versions (`docs/design/deletes.md`).
//!
//! Reserving seconds of versions instead would not help a node that was idle when its disk hung, and would delay restarts. Getting a
//! version from a peer would cost a round trip.

use std::{collections::VecDeque, mem, time::Instant};

use super::Coordinator;
use crate::{
    Refusal,
    context::{Context, quorums::Resize, waiters::CoordinatorTimer},
    direct::Entry,
    request::header::{ClientOperation, Earlier},
    timing::{PATIENCE_DIVISOR, TAKEOVER_PATIENCE},
};

#[derive(Debug, Default)]
pub(super) struct VersionWaits {
    queue: VecDeque<VersionWait>,
    check_at: Option<Instant>,
}

#[derive(Debug)]
pub(super) enum VersionWait {
    /// A write that has not begun, and the id of its timer.
    First { timer: u64, write: Box<ClientOperation>, entry: Entry },
    /// A write that needs another version.
    Next { write: u64 },
    /// A swap that needs versions.
    Swap { swap: u64, since: Instant },
}

impl VersionWaits {
    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    pub(super) fn push(&mut self, wait: VersionWait, cx: &mut Context<'_>) {
        self.queue.push_back(wait);
        if self.check_at.is_none() {
            let at = cx.now.instant + cx.requests.timeout / PATIENCE_DIVISOR;
            cx.replace_timer(&mut self.check_at, at, CoordinatorTimer::LateVersions);
        }
    }

    /// Empties the queue, and clears all of its timers.
    fn take_all(&mut self, cx: &mut Context<'_>) -> VecDeque<VersionWait> {
        if let Some(at) = self.check_at.take() {
            cx.clear_timer(at, CoordinatorTimer::LateVersions);
        }
        for wait in &self.queue {
            if let VersionWait::First { timer, write, .. } = wait {
                cx.clear_timer(write.header.deadline, CoordinatorTimer::VersionWait(*timer));
            }
        }
        mem::take(&mut self.queue)
    }

    fn push_first(&mut self, write: Box<ClientOperation>, entry: Entry, cx: &mut Context<'_>) {
        let timer = cx.fresh_id();
        cx.set_timer(write.header.deadline, CoordinatorTimer::VersionWait(timer));
        self.push(VersionWait::First { timer, write, entry }, cx);
    }

    /// Removes the write whose timer has fired, and returns the id of its request with its entry.
    pub(super) fn remove_first(&mut self, fired: u64) -> Option<(u64, Entry)> {
        let (place, request) =
            self.queue.iter().enumerate().find_map(|(place, wait)| match wait {
                VersionWait::First { timer, write, entry } if *timer == fired => {
                    Some((place, (write.header.request, *entry)))
                }
                _ => None,
            })?;
        self.queue.remove(place);
        Some(request)
    }

    /// Whether a round has waited for its versions so long that peers should coordinate instead. The disk may have stalled.
    pub(super) fn is_overdue(&self, now: Instant) -> bool {
        self.queue.iter().any(
            |it| matches!(it, VersionWait::Swap { since, .. } if *since + TAKEOVER_PATIENCE <= now),
        )
    }

    pub(super) fn resize(&mut self, resize: Resize) {
        for wait in &mut self.queue {
            if let VersionWait::First { write, .. } = wait {
                write.header.quorum = resize.quorum(write.header.quorum);
            }
        }
    }

    /// The requests that have not begun.
    pub(super) fn requests(&self) -> impl Iterator<Item = u64> {
        self.queue.iter().filter_map(|wait| match wait {
            VersionWait::First { write, .. } => Some(write.header.request),
            _ => None,
        })
    }
}

impl Coordinator {
    /// Queues a write that has not begun, or sends it to a round at a peer if this node is unable to get versions.
    pub(super) fn wait_for_first_version(
        &mut self,
        write: Box<ClientOperation>,
        entry: Entry,
        cx: &mut Context<'_>,
    ) {
        if cx.clock().lacks_ceiling()
            && entry.is_announced()
            && self.forwarder.preference().preferred(&write.header.key, cx) != cx.id
        {
            cx.counters.writes += u64::from(!entry.is_restart());
            return self.forwarder.submit(*write, Earlier::Declined, &mut self.proposer, cx);
        }
        self.version_waits.push_first(write, entry, cx);
    }

    /// Lets the requests that wait for the disk continue without it, where that is possible.
    pub(crate) fn check_version_waits(&mut self, cx: &mut Context<'_>) {
        cx.note_late_versions();
        for wait in self.version_waits.take_all(cx) {
            match wait {
                VersionWait::First { write, entry, .. } => self.start_write(*write, entry, cx),
                VersionWait::Next { write } => self.direct.issue_next_version(write, cx),
                VersionWait::Swap { swap, .. }
                    if cx.clock().lacks_ceiling()
                        && self.proposer.pass_round_on(swap, self.forwarder.preference(), cx) => {}
                wait => self.version_waits.push(wait, cx),
            }
        }
    }

    /// Resumes the writes that wait for a version, if the clock can issue versions now.
    pub(crate) fn resume_writes(&mut self, cx: &mut Context<'_>) {
        if self.version_waits.queue.is_empty() || !cx.can_issue_version() {
            return;
        }
        for wait in self.version_waits.take_all(cx) {
            match wait {
                VersionWait::First { write, entry, .. } => self.start_write(*write, entry, cx),
                VersionWait::Next { write } => self.direct.issue_next_version(write, cx),
                VersionWait::Swap { swap, .. } => self.proposer.issue_versions(swap, cx),
            }
        }
    }

    /// Fails the writes that wait for a version, because the clock ceiling cannot be persisted.
    pub(crate) fn refuse_waiting(&mut self, why: &Refusal, cx: &mut Context<'_>) {
        for wait in self.version_waits.take_all(cx) {
            match wait {
                VersionWait::First { write, entry, .. } => {
                    self.direct.reject_write(write.header.request, entry, why.clone(), cx);
                }
                VersionWait::Next { write } => self.direct.deny_version(write, why.clone(), cx),
                VersionWait::Swap { swap, .. } => {
                    self.proposer.deny_versions(swap, why.clone(), cx)
                }
            }
        }
    }
}
