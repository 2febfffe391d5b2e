//! Tracks how much each subscriber has not read, and decides which ones publishers wait for.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

use crate::{
    api::pubsub::{MAX_SUBSCRIBER_STALL, SUBSCRIBER_PROGRESS_BYTES},
    context::{Context, memory::Share},
};

/// The range of the backlog at which publishers wait. They continue at half of it, which unreported progress must not reach.
const MIN_LIMIT_BYTES: usize = 2 * SUBSCRIBER_PROGRESS_BYTES;
const MAX_LIMIT_BYTES: usize = 4 << 20;

#[derive(Debug, Default)]
pub(super) struct Backlogs {
    by_id: BTreeMap<u64, Backlog>,
    /// The subscribers that are behind, but still read.
    pub(super) awaited: BTreeSet<u64>,
    has_changed: bool,
}

#[derive(Debug)]
struct Backlog {
    bytes: usize,
    stalls_at: Instant,
}

impl Backlogs {
    pub(super) fn add(&mut self, id: u64, bytes: usize, cx: &Context<'_>) {
        let stalls_at = cx.now.instant + MAX_SUBSCRIBER_STALL;
        let backlog = self.by_id.entry(id).or_insert(Backlog { bytes: 0, stalls_at });
        if backlog.bytes < SUBSCRIBER_PROGRESS_BYTES {
            backlog.stalls_at = stalls_at; // it had nothing to report
        }
        backlog.bytes = backlog.bytes.saturating_add(bytes);
        if backlog.bytes >= limit_bytes(cx) && cx.now.instant < backlog.stalls_at {
            self.has_changed |= self.awaited.insert(id);
        }
    }

    pub(super) fn note_progress(&mut self, id: u64, bytes: usize, now: Instant) {
        if let Some(backlog) = self.by_id.get_mut(&id) {
            *backlog = Backlog {
                bytes: backlog.bytes.saturating_sub(bytes),
                stalls_at: now + MAX_SUBSCRIBER_STALL,
            };
        }
    }

    pub(super) fn remove(&mut self, id: u64) {
        self.by_id.remove(&id);
        self.has_changed |= self.awaited.remove(&id);
    }

    /// Stops waiting for the subscribers that have caught up or stalled. Returns whether the awaited ones have changed since the last call.
    pub(super) fn review(&mut self, cx: &Context<'_>) -> bool {
        let is_awaited =
            |it: &Backlog| it.bytes >= limit_bytes(cx) / 2 && cx.now.instant < it.stalls_at;
        let count = self.awaited.len();
        self.awaited.retain(|id| is_awaited(&self.by_id[id]));
        std::mem::take(&mut self.has_changed) || self.awaited.len() < count
    }

    pub(super) fn next_wake(&self) -> Option<Instant> {
        self.awaited.iter().map(|id| self.by_id[id].stalls_at).min()
    }
}

/// One backlog may take a quarter of the free memory for messages.
fn limit_bytes(cx: &Context<'_>) -> usize {
    let free = cx
        .memory
        .capacity_bytes(Share::Messages)
        .saturating_sub(cx.memory.used_bytes(Share::Messages));
    (free / 4).clamp(MIN_LIMIT_BYTES, MAX_LIMIT_BYTES)
}
