//! The lines in which the blocking commands of Redis clients wait (`docs/design/redis.md`).
//!
//! Each key has one [`Line`], which reads the key and watches it. A read releases the oldest waiters for which the value has enough.
//! A released waiter leaves all lines, and has a *turn* in which its connection runs the pop. The line keeps its elements aside until
//! the turn ends, and then reads again. Nothing is stored, and no waiter has a request slot.
//!
//! Idle workers repeat their command after each timeout. While the watch of such a key reports no change, a new waiter *presumes* it
//! empty. One later read confirms that for all who have arrived meanwhile, and no waiter times out before that.

mod line;
#[cfg(test)]
mod tests;
mod ticks;

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use quorate_planted::planted;
use quorate_record::{Key, Version};
use quorate_redis::{Demand, Offer, Supply, Wait, Waited, WaitedKey};

use self::{
    line::{Entry, Line, MAX_PAUSE, Need, Place},
    ticks::Ticks,
};
use super::polls::MAX_WATCH;
use crate::{
    Capacity, Rejection, Reply,
    api::{
        memory::Sender,
        permits::{Holder, Holdings, Quota},
    },
    context::{
        Context,
        ids::IdMap,
        waiters::{StepWaiter, WaitingTimer},
    },
    request::redis::value,
};

/// The memory of a waiter for each of its keys, without the key. Its connection keeps a copy of the demand, and the nodes of a line's
/// map are half full.
const ENTRY_BYTES: usize =
    size_of::<WaitedKey>() + size_of::<Demand>() + 2 * size_of::<(Place, Entry)>();
/// The approximate memory of a line with its watch, without the key.
const LINE_BYTES: usize = 1_500;

/// A key that is presumed empty is read within this time, in case its watch was lost.
const MAX_PRESUMPTION: Duration = Duration::from_secs(1);

/// The waiters of this node's clients.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    /// By request id.
    waiters: IdMap<Waiter>,
    /// The line of each turn, by the request that was released.
    turns: IdMap<Key>,
    lines: BTreeMap<Key, Line>,
    /// The line of each read, watch and pause.
    steps: IdMap<Key>,
    /// The lines whose read waits for one of [`Limits::line_reads`](crate::Limits::line_reads).
    queued: VecDeque<Key>,
    running_reads: usize,
    watch_steps: VecDeque<LineStep>,
    bytes: Holdings,
    /// The epoch in which the watches have chosen their owners.
    epoch: u64,
    ticks: Ticks,
}

#[derive(Debug)]
struct Waiter {
    place: Place,
    keys: Vec<WaitedKey>,
    until: Option<Instant>,
    stage: Stage,
    has_seen_nothing: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Its client is not blocked yet. It is only in the lines of the keys that must be read first, of which this many remain.
    Arriving {
        unread: usize,
    },
    Blocked,
    /// Its time is up, but it must not time out before all of its keys have been read.
    Overdue,
}

/// What the node has to do for a line. The reply to a read or a watch goes to [`Waiters::step_ended`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum LineStep {
    Read { id: u64, key: Key },
    Watch { id: u64, key: Key, above: Option<Version>, timeout: Duration },
    EndWatch { id: u64 },
}

impl Waiters {
    /// Adds a waiter to the lines of its keys.
    pub(crate) fn join(
        &mut self,
        request: u64,
        Wait { since, keys, time_left, is_blocked }: Wait,
        cx: &mut Context<'_>,
    ) -> Result<(), Rejection> {
        let holder = Holder::of_request(request);
        let new_lines = keys.iter().filter(|it| !self.lines.contains_key(&it.key));
        let bytes = entry_bytes(&keys) + new_lines.map(|it| line_bytes(&it.key)).sum::<usize>();
        if self.bytes.check(Quota::within(cx.limits.waiter_bytes), holder, bytes).is_err() {
            cx.note_full(Capacity::WaiterBytes);
            return Err(Rejection::TooManyWaiters);
        }
        self.bytes.add(holder, bytes);
        let now = cx.now.instant;
        let place = (since, cx.fresh_id());
        let until = time_left.filter(|_| is_blocked).and_then(|it| self.ticks.after(now, it));
        // The other half is left for a slow read, so that the timeout is not late.
        let presumption = time_left.map_or(MAX_PRESUMPTION, |it| MAX_PRESUMPTION.min(it / 2));
        let confirm_at = self.ticks.after(now, presumption);
        let stage = if is_blocked { Stage::Blocked } else { Stage::Arriving { unread: 0 } };
        let mut waiter = Waiter { place, keys, until, stage, has_seen_nothing: false };
        let mut joined = Vec::new();
        for index in 0..waiter.keys.len() {
            let waited = &mut waiter.keys[index];
            let key = waited.key.clone();
            let line = self.lines.entry(key.clone()).or_insert_with(|| Line::new(holder, waited));
            let is_presumed = line.presume_nothing(&mut waited.demand);
            match &mut waiter.stage {
                Stage::Arriving { .. } if is_presumed => continue,
                Stage::Arriving { unread } => *unread += usize::from(waited.demand.is_new()),
                _ => {}
            }
            let index = u16::try_from(index).expect("a command waits for far fewer keys");
            line.join(request, index, &waiter, confirm_at.filter(|_| is_presumed));
            joined.push(key);
        }
        if let Some(until) = until {
            cx.set_timer(until, WaitingTimer::Waiter(request));
        }
        let is_done = waiter.is_done();
        self.waiters.insert(request, waiter);
        joined.iter().for_each(|key| self.review(key, cx));
        if is_done {
            self.end_without_release(request, cx);
        }
        Ok(())
    }

    /// Removes a waiter, or ends its turn.
    pub(crate) fn cancel(&mut self, request: u64, cx: &mut Context<'_>) {
        if let Some(key) = self.turns.remove(&request) {
            if self.line(&key).end_turn(request) {
                cx.reply(request, Rejection::Cancelled);
            }
            self.send_releases(&key, cx);
            self.review(&key, cx);
        } else if self.waiters.contains_key(&request) {
            self.fail(request, Rejection::Cancelled.into(), cx);
        }
    }

    /// A released waiter has submitted its attempt, so the attempts of later waiters will queue after it.
    pub(crate) fn attempt_started(&mut self, request: u64, cx: &mut Context<'_>) {
        if let Some(key) = self.turns.get(&request).cloned() {
            self.line(&key).attempt_started(request);
            self.send_releases(&key, cx);
        }
    }

    /// The time of a waiter is up.
    pub(crate) fn time_out(&mut self, request: u64, cx: &mut Context<'_>) {
        let Some(waiter) = self.waiters.get_mut(&request) else { return };
        waiter.stage = Stage::Overdue;
        if waiter.is_done() {
            self.end_without_release(request, cx);
        }
    }

    /// The next step to start.
    #[inline]
    pub(crate) fn poll_step(&mut self, cx: &mut Context<'_>) -> Option<LineStep> {
        if self.epoch != cx.epoch.number {
            self.renew_watches(cx);
        }
        if let Some(step) = self.watch_steps.pop_front() {
            return Some(step);
        }
        while !self.queued.is_empty() && !cx.is_full(Capacity::LineReads, self.running_reads) {
            let key = self.queued.pop_front()?;
            let Some(oldest) = self.line(&key).start_read() else {
                self.review(&key, cx);
                continue;
            };
            self.running_reads += 1;
            let id = self.new_step(Sender::of(oldest).token(), &key, cx);
            cx.capture_replies(id, StepWaiter::Line);
            return Some(LineStep::Read { id, key });
        }
        None
    }

    /// A read or a watch has ended.
    pub(crate) fn step_ended(&mut self, id: u64, reply: Reply, cx: &mut Context<'_>) {
        let Some(key) = self.steps.remove(&id) else { return };
        if !self.line(&key).end_watch(id, cx.now.instant) {
            self.running_reads -= 1;
            self.read_ended(&key, reply, cx);
        }
        self.review(&key, cx);
    }

    /// The pause of a line has ended.
    pub(crate) fn timer_fired(&mut self, id: u64, cx: &mut Context<'_>) {
        if let Some(key) = self.steps.remove(&id) {
            self.line(&key).timer = None;
            self.review(&key, cx);
        }
    }

    fn read_ended(&mut self, key: &Key, reply: Reply, cx: &mut Context<'_>) {
        let Reply::Read(mut read) = reply else { return self.read_failed(key, &reply, cx) };
        let version = read.receipt.found.as_ref().map(|it| it.version);
        read.decode_attributes();
        let found = read.receipt.found.and_then(|record| value(record, read.media_type));
        let mut supply = Supply::of(found.as_ref());
        let mut released = Vec::new();
        let mut done = Vec::new();
        let line = self.lines.get_mut(key).expect("a line outlasts its read");
        line.end_read(version).iter().for_each(|demand| supply.reserve(demand));
        for entry in line.covered_entries() {
            let request = entry.request;
            let index = usize::from(entry.index);
            let waiter = self.waiters.get_mut(&request).expect("it is open");
            if waiter.offer(index, &mut supply, version) == Offer::Release {
                released.push((request, waiter.keys[index].demand.clone()));
            } else if waiter.is_done() {
                done.push(request);
            }
        }
        for (request, demand) in released {
            self.line(key).turns.insert(request, demand);
            self.turns.insert(request, key.clone());
            let waited = self.remove(request, cx).into_reply(true);
            self.line(key).hold_release(request, waited);
        }
        self.send_releases(key, cx);
        done.into_iter().for_each(|request| self.end_without_release(request, cx));
    }

    /// Tells the released waiters, as far as their attempts cannot start in the wrong order.
    fn send_releases(&mut self, key: &Key, cx: &mut Context<'_>) {
        while let Some((request, waited)) = self.line(key).next_release() {
            cx.reply(request, Reply::Waited(waited));
        }
    }

    /// The waiters that have never read the key get the error, so that it can reach their clients. The others stay.
    fn read_failed(&mut self, key: &Key, failure: &Reply, cx: &mut Context<'_>) {
        let line = self.lines.get_mut(key).expect("a line outlasts its read");
        line.fail_read(cx.now.instant);
        let is_new =
            |it: &&Entry| self.waiters[&it.request].keys[usize::from(it.index)].demand.is_new();
        let failed: Vec<_> = line.covered_entries().filter(is_new).map(|it| it.request).collect();
        if *failure != Reply::Postponed {
            failed.into_iter().for_each(|request| self.fail(request, failure.clone(), cx));
        }
    }

    fn fail(&mut self, request: u64, failure: Reply, cx: &mut Context<'_>) {
        self.remove(request, cx);
        cx.reply(request, failure);
    }

    fn end_without_release(&mut self, request: u64, cx: &mut Context<'_>) {
        let waiter = &self.waiters[&request];
        if waiter.stage == Stage::Overdue {
            for waited in &waiter.keys {
                self.lines.get_mut(&waited.key).expect("it is in line").note_timeout(waited);
            }
        }
        let waited = self.remove(request, cx).into_reply(false);
        cx.reply(request, Reply::Waited(waited));
    }

    /// Takes a waiter out of its lines.
    fn remove(&mut self, request: u64, cx: &mut Context<'_>) -> Waiter {
        let waiter = self.waiters.remove(&request).expect("it is open");
        self.bytes.release(Holder::of_request(request), entry_bytes(&waiter.keys));
        if let Some(until) = waiter.until {
            cx.clear_timer(until, WaitingTimer::Waiter(request));
        }
        for WaitedKey { key, .. } in &waiter.keys {
            let Some(line) = self.lines.get_mut(key) else { continue };
            if line.entries.remove(&waiter.place).is_some() && line.entries.is_empty() {
                self.review(key, cx);
            }
        }
        waiter
    }

    /// Starts what a line needs next, or removes it.
    fn review(&mut self, key: &Key, cx: &mut Context<'_>) {
        let Some(line) = self.lines.get_mut(key) else { return };
        let need = line.need(cx.now.instant);
        if matches!((&need, line.timer), (Need::Pause { until }, Some((_, at))) if at == *until) {
            return;
        }
        if let Some((id, at)) = line.timer.take() {
            self.steps.remove(&id);
            cx.clear_timer(at, WaitingTimer::Line(id));
        }
        match need {
            Need::Nothing => {}
            Need::Read => {
                line.queue_read();
                self.queued.push_back(key.clone());
            }
            Need::Pause { until } => {
                let id = self.new_step(0, key, cx);
                self.line(key).timer = Some((id, until));
                cx.set_timer(until, WaitingTimer::Line(id));
            }
            Need::Watch => {
                self.watch(key, cx);
                self.review(key, cx);
            }
            Need::Removal => {
                self.stop_watch(key);
                let line = self.lines.remove(key).expect("it exists");
                self.bytes.release(line.holder, line_bytes(key));
            }
        }
    }

    /// The owners keep a watch until its timeout, so it does not outlast the waiters by much, unless they keep coming back.
    fn watch(&mut self, key: &Key, cx: &mut Context<'_>) {
        let id = self.new_step(0, key, cx);
        let now = cx.now.instant;
        cx.capture_replies(id, StepWaiter::Line);
        let line = self.lines.get_mut(key).expect("it exists");
        let time_left = |entry: &Entry| {
            let until = self.waiters[&entry.request].until;
            until.map_or(MAX_WATCH, |it| it.saturating_duration_since(now) + MAX_PAUSE)
        };
        let timeout = if line.has_timed_out() {
            MAX_WATCH
        } else {
            line.entries.values().map(time_left).max().unwrap_or_default().min(MAX_WATCH)
        };
        let mut above = line.start_watch(id, now);
        planted!(LineWatchesLate, {
            above
                .iter_mut()
                .for_each(|it| it.timestamp = quorate_record::Timestamp::from_bits(u64::MAX));
        });
        self.watch_steps.push_back(LineStep::Watch { id, key: key.clone(), above, timeout });
    }

    fn stop_watch(&mut self, key: &Key) {
        if let Some(id) = self.line(key).take_watch() {
            self.steps.remove(&id);
            self.watch_steps.push_back(LineStep::EndWatch { id });
        }
    }

    /// The keys may have other owners now.
    #[cold]
    fn renew_watches(&mut self, cx: &mut Context<'_>) {
        self.epoch = cx.epoch.number;
        for key in self.lines.keys().cloned().collect::<Vec<_>>() {
            self.stop_watch(&key);
            self.review(&key, cx);
        }
    }

    /// A read uses the share of the client token with this number.
    fn new_step(&mut self, token: u32, key: &Key, cx: &mut Context<'_>) -> u64 {
        let id = Sender::inside_node(token).id(cx.fresh_id());
        self.steps.insert(id, key.clone());
        id
    }

    fn line(&mut self, key: &Key) -> &mut Line {
        self.lines.get_mut(key).expect("a line outlasts its waiters, turns and steps")
    }

    /// Checks that each line has what it needs, and that the memory adds up.
    pub(crate) fn verify(&self, now: Instant) {
        let of_line = |(key, line): (&Key, &Line)| {
            let need = line.need(now);
            assert!(line.timer.is_some() || matches!(need, Need::Nothing), "a line lacks {need:?}");
            line_bytes(key)
        };
        let of_waiters: usize = self.waiters.values().map(|it| entry_bytes(&it.keys)).sum();
        assert_eq!(self.lines.iter().map(of_line).sum::<usize>() + of_waiters, self.bytes.total());
    }
}

impl Waiter {
    /// Records what a read of one key has for it.
    fn offer(&mut self, index: usize, supply: &mut Supply, version: Option<Version>) -> Offer {
        let key = &mut self.keys[index];
        if let Stage::Arriving { unread } = &mut self.stage {
            *unread -= usize::from(key.demand.is_new());
        }
        let offer = supply.offer(&mut key.demand);
        key.empty_at = (offer == Offer::Nothing).then_some(version);
        self.has_seen_nothing =
            self.has_seen_nothing || self.keys.iter().all(|it| it.empty_at.is_some());
        offer
    }

    /// Whether it gets a reply although it has not been released.
    fn is_done(&self) -> bool {
        match self.stage {
            Stage::Arriving { unread } => unread == 0,
            Stage::Blocked => false,
            Stage::Overdue => !self.keys.iter().any(|it| it.demand.is_new()),
        }
    }

    fn into_reply(self, is_released: bool) -> Waited {
        Waited {
            is_released,
            is_awaited: false,
            has_seen_nothing: self.has_seen_nothing,
            keys: self.keys,
        }
    }
}

fn entry_bytes(keys: &[WaitedKey]) -> usize {
    keys.iter().map(|it| ENTRY_BYTES + it.key.as_bytes().len()).sum()
}

fn line_bytes(key: &Key) -> usize {
    LINE_BYTES + key.as_bytes().len()
}
