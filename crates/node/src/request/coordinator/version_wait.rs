//! Writes and rounds that wait for a version, until the clock ceiling is persisted or enough peers have reported their clocks.

use std::{collections::VecDeque, mem, time::Instant};

use super::Coordinator;
use crate::{
    Refusal,
    context::{Context, quorums::Resize, routing::Timer},
    request::{direct::Entry, forwarder::PATIENCE, header::ClientOperation},
};

#[derive(Debug, Default)]
pub(super) struct VersionWaits(VecDeque<VersionWait>);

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
        self.0.len()
    }

    pub(super) fn push(&mut self, wait: VersionWait) {
        self.0.push_back(wait);
    }

    pub(super) fn push_first(
        &mut self,
        write: Box<ClientOperation>,
        entry: Entry,
        cx: &mut Context<'_>,
    ) {
        let timer = cx.fresh_id();
        cx.set_timer(write.header.deadline, Timer::VersionWait(timer));
        self.push(VersionWait::First { timer, write, entry });
    }

    /// Removes the write whose timer has fired, and returns the id of its request with its entry.
    pub(super) fn remove_first(&mut self, fired: u64) -> Option<(u64, Entry)> {
        let (place, request) = self.0.iter().enumerate().find_map(|(place, wait)| match wait {
            VersionWait::First { timer, write, entry } if *timer == fired => {
                Some((place, (write.header.request, *entry)))
            }
            _ => None,
        })?;
        self.0.remove(place);
        Some(request)
    }

    /// Whether a round has waited for its versions so long that peers should coordinate instead. The disk may have stalled.
    pub(super) fn is_overdue(&self, now: Instant) -> bool {
        self.0
            .iter()
            .any(|it| matches!(it, VersionWait::Swap { since, .. } if *since + PATIENCE <= now))
    }

    pub(super) fn resize(&mut self, resize: Resize) {
        for wait in &mut self.0 {
            if let VersionWait::First { write, .. } = wait {
                write.header.quorum = resize.quorum(write.header.quorum);
            }
        }
    }

    /// The requests that have not begun.
    pub(super) fn requests(&self) -> impl Iterator<Item = u64> {
        self.0.iter().filter_map(|wait| match wait {
            VersionWait::First { write, .. } => Some(write.header.request),
            _ => None,
        })
    }
}

impl Coordinator {
    /// Resumes the writes that wait for a version, if the clock can issue versions now.
    pub(crate) fn resume_writes(&mut self, cx: &mut Context<'_>) {
        if self.version_waits.0.is_empty() || !cx.can_issue_version() {
            return;
        }
        for wait in mem::take(&mut self.version_waits.0) {
            match wait {
                VersionWait::First { timer, write, entry } => {
                    cx.clear_timer(write.header.deadline, Timer::VersionWait(timer));
                    self.start_write(*write, entry, cx);
                }
                VersionWait::Next { write } => self.direct.issue_next_version(write, cx),
                VersionWait::Swap { swap, .. } => self.proposer.issue_versions(swap, cx),
            }
        }
    }

    /// Fails the writes that wait for a version, because the clock ceiling cannot be persisted.
    pub(crate) fn refuse_waiting(&mut self, why: &Refusal, cx: &mut Context<'_>) {
        for wait in mem::take(&mut self.version_waits.0) {
            match wait {
                VersionWait::First { timer, write, entry } => {
                    cx.clear_timer(write.header.deadline, Timer::VersionWait(timer));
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
