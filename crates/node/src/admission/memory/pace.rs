//! Starts large writes no faster than the links and the disks take them.
//!
//! A write that times out has an unknown outcome, and small requests queue behind it at the replicas. So the bytes in progress
//! follow the durations of recent writes, and a write that has waited for too long to finish is rejected instead of started.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use quorate_record::Key;

use super::Need;
use crate::{
    api::memory::Sender,
    context::{Context, memory::Share, waiters::AdmissionTimer},
    request::{KeyRequest, TimeoutScale},
};

/// The window starts at this size, and does not shrink below it.
const MIN_WINDOW_BYTES: usize = 4 << 20;
/// The window shrinks if writes take more than this fraction of the default timeout.
const TARGET_DIVISOR: u32 = 8;
/// If a write takes more than this fraction of the default timeout while others wait, the next one starts after a pause.
const PAUSE_DIVISOR: u32 = 4;
/// While requests wait, a write needs this multiple of the recent duration.
const MARGIN: u32 = 3;
/// That rule applies for this long after a request has had to wait.
const CONTENDED_FOR: Duration = Duration::from_secs(1);
/// After its run, a transaction commits and unlocks.
const COMMIT_ROUND_TRIPS: u32 = 2;

#[derive(Debug, Default)]
pub(super) struct Pace {
    /// The limit of [`Share::Writes`]; 0 before the first large request.
    window_bytes: usize,
    /// By the id of the request.
    running: BTreeMap<u64, RunningWrite>,
    /// The writes that have ended, and until when they keep their part of the window.
    pauses: BTreeMap<u64, Instant>,
    /// The keys of the running writes that store the current value again.
    rewritten: BTreeSet<Key>,
    /// The duration of recent writes. It rises at once, and falls slowly.
    recent: Duration,
    contended_until: Option<Instant>,
}

#[derive(Debug)]
struct RunningWrite {
    began: Instant,
    /// The next health check, which releases the reservation if a peer is not up.
    check_at: Instant,
    /// When the reservation is released even if all peers are up.
    slow_at: Instant,
    /// The part of its duration that no window can shorten.
    distance: Duration,
    bytes: usize,
    /// The size of all writes that were in progress when it began.
    ahead_bytes: usize,
    rewritten: Option<Key>,
}

impl Pace {
    /// Call this before a request asks for memory.
    pub(super) fn begin(&mut self, cx: &mut Context<'_>) {
        if self.window_bytes == 0 {
            self.set_window(MIN_WINDOW_BYTES, cx);
        }
    }

    /// The number of bytes that a request adds to those in progress.
    pub(super) fn write_bytes(&self, key: &Key, need: Need) -> usize {
        need.write_bytes + if self.rewritten.contains(key) { 0 } else { need.rewrite_bytes }
    }

    /// Whether the sender is a pipeline with a large write that is running, or whose pause has not ended.
    pub(super) fn runs_pipeline(&self, sender: Sender) -> bool {
        sender.is_pipeline()
            && (self.running.range(sender.ids()).next().is_some()
                || self.pauses.range(sender.ids()).next().is_some())
    }

    pub(super) fn note_wait(&mut self, now: Instant) {
        self.contended_until = Some(now + CONTENDED_FOR);
    }

    /// Notes the start of a request that has its memory. Returns `false` if it is a write that would probably time out.
    pub(super) fn try_start(
        &mut self,
        request: u64,
        body: &KeyRequest,
        need: Need,
        waited: Duration,
        cx: &mut Context<'_>,
    ) -> bool {
        let began = cx.now.instant;
        let bytes = need.write_bytes + need.rewrite_bytes;
        if cx.memory.is_small(Share::Writes, bytes) {
            return true;
        }
        let distance = body.round_trips() * cx.distances.to_majority(cx.id);
        // With this cap, a request that has just arrived starts, however slow the earlier ones were.
        let needed =
            (MARGIN * self.recent + distance).min(cx.requests.timeout.max(body.timeout) * 7 / 8);
        if body.timeout < waited + needed && self.contended_until.is_some_and(|until| began < until)
        {
            return false;
        }
        let is_first_update = need.rewrite_bytes > 0 && self.rewritten.insert(body.key.clone());
        self.track(request, bytes, need.timeout_scale(), distance, cx).rewritten =
            is_first_update.then(|| body.key.clone());
        true
    }

    /// Notes the writes of a transaction that is already running, unless it has ended meanwhile.
    pub(super) fn track_grown(&mut self, request: u64, cx: &mut Context<'_>) {
        if let Some(bytes) = cx.memory.held_bytes((Share::Writes, request))
            && !cx.memory.is_small(Share::Writes, bytes)
            && !self.running.contains_key(&request)
            && !self.pauses.contains_key(&request)
        {
            let distance = COMMIT_ROUND_TRIPS * cx.distances.to_majority(cx.id);
            self.track(request, bytes, TimeoutScale::for_bytes(bytes), distance, cx);
        }
    }

    fn track(
        &mut self,
        request: u64,
        bytes: usize,
        scale: TimeoutScale,
        distance: Duration,
        cx: &mut Context<'_>,
    ) -> &mut RunningWrite {
        let began = cx.now.instant;
        let write = RunningWrite {
            began,
            check_at: began + cx.requests.timeout,
            slow_at: began + scale.timeout(cx.requests.timeout),
            distance,
            bytes,
            ahead_bytes: cx.memory.used_bytes(Share::Writes),
            rewritten: None,
        };
        cx.set_timer(write.check_at, AdmissionTimer::Memory(request));
        self.running.entry(request).or_insert(write)
    }

    /// Adapts the window to the duration of a write.
    pub(super) fn write_ended(&mut self, request: u64, cx: &mut Context<'_>) {
        let held_bytes = cx.memory.held_bytes((Share::Writes, request));
        let Some(write) = self.remove(request, cx) else { return };
        let took = (cx.now.instant - write.began).saturating_sub(write.distance);
        self.recent = took.max((7 * self.recent + took) / 8);
        if took > cx.requests.timeout / TARGET_DIVISOR {
            self.set_window(self.window_bytes.saturating_sub(write.bytes / 2), cx);
        } else if write.ahead_bytes >= self.window_bytes {
            self.set_window(self.window_bytes + write.bytes / 4, cx);
        }
        // One value can exceed the window. Without a pause, each phase of a small request would then queue behind another one.
        let pause =
            took.saturating_sub(cx.requests.timeout / PAUSE_DIVISOR).min(cx.requests.timeout / 2);
        if let Some(bytes) = held_bytes.filter(|it| *it > self.window_bytes.max(MIN_WINDOW_BYTES))
            && !pause.is_zero()
            && self.contended_until.is_some_and(|until| cx.now.instant < until)
        {
            cx.memory.set_buffer((Share::Writes, request), bytes);
            cx.set_timer(cx.now.instant + pause, AdmissionTimer::Memory(request));
            self.pauses.insert(request, cx.now.instant + pause);
        }
    }

    /// Ends the pause after a write. Returns `false` if it has none.
    pub(super) fn end_pause(&mut self, request: u64, cx: &mut Context<'_>) -> bool {
        let has_pause = self.pauses.contains_key(&request);
        if has_pause {
            self.remove(request, cx);
        }
        has_pause
    }

    /// Stops counting a write that may be waiting for a lock or for a replica, because it must not hold the others back.
    pub(super) fn check_slow_write(&mut self, request: u64, cx: &mut Context<'_>) {
        self.recent = self.recent.max(cx.requests.timeout);
        let is_healthy = cx.peers.iter().all(|(peer, _)| cx.peers.is_up(peer));
        match self.running.get_mut(&request).filter(|it| is_healthy && cx.now.instant < it.slow_at)
        {
            Some(write) => {
                write.check_at = write.slow_at.min(cx.now.instant + cx.requests.timeout);
                cx.set_timer(write.check_at, AdmissionTimer::Memory(request));
            }
            None => cx.memory.release((Share::Writes, request)),
        }
    }

    /// Ends a write that has not run.
    pub(super) fn forget(&mut self, request: u64, cx: &mut Context<'_>) {
        self.remove(request, cx);
    }

    fn remove(&mut self, request: u64, cx: &mut Context<'_>) -> Option<RunningWrite> {
        cx.memory.release((Share::Writes, request));
        if let Some(until) = self.pauses.remove(&request) {
            cx.clear_timer(until, AdmissionTimer::Memory(request));
        }
        let write = self.running.remove(&request)?;
        cx.clear_timer(write.check_at, AdmissionTimer::Memory(request));
        if let Some(key) = &write.rewritten {
            self.rewritten.remove(key);
        }
        Some(write)
    }

    fn set_window(&mut self, bytes: usize, cx: &mut Context<'_>) {
        self.window_bytes =
            bytes.max(MIN_WINDOW_BYTES).min(cx.memory.capacity_bytes(Share::Writes));
        cx.memory.set_limit(Share::Writes, self.window_bytes);
    }
}
