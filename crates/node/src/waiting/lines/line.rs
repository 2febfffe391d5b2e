//! The waiters of one key, and when the key is read and watched.

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
    time::{Duration, Instant},
};

use quorate_planted::planted;
use quorate_record::Version;
use quorate_redis::{Demand, Waited, WaitedKey};

use super::{Stage, Waiter};
use crate::api::permits::Holder;

/// An owner may have stored a record that reads do not return yet. While reads fail or find no change, the pause before the next one
/// doubles between these durations.
const MIN_PAUSE: Duration = Duration::from_millis(1);
pub(super) const MAX_PAUSE: Duration = Duration::from_millis(200);

/// The arrival of a waiter's command, and a unique number.
pub(super) type Place = (Instant, u64);

#[derive(Debug)]
pub(super) struct Line {
    pub(super) entries: BTreeMap<Place, Entry>,
    /// The demands of the waiters that it has released, by request id.
    pub(super) turns: BTreeMap<u64, Demand>,
    /// The released waiters that have not been told yet, oldest first.
    held: VecDeque<(u64, Waited)>,
    /// The waiter whose attempt must start before the next one is told.
    starting: Option<u64>,
    /// Whether an attempt has ended since the line was last without turns. Until then the node may still be looking for the key's
    /// coordinator, which reorders attempts, so the first one must also end before the next waiter is told.
    has_coordinator: bool,
    /// The id and the time of the timer that ends a pause.
    pub(super) timer: Option<(u64, Instant)>,
    /// The token whose memory it uses.
    pub(super) holder: Holder,
    read: Read,
    started_reads: u64,
    next_read: NextRead,
    /// When the key must be read for the waiters that have presumed it empty.
    confirm_at: Option<Instant>,
    pause: Duration,
    /// The version of the record that the latest read has found.
    version: Option<Version>,
    /// The demand of the latest waiter that has timed out at this version. Its client usually repeats the command at once.
    timed_out: Option<Demand>,
    /// The id and the start of the watch. It may be from an earlier read.
    watch: Option<(u64, Instant)>,
}

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) request: u64,
    /// The position of the key among those of the waiter.
    pub(super) index: u16,
    /// The number of the first read that counts for it.
    first_read: u64,
    /// Whether it waits for a change. A new waiter only reads its keys, and then joins again.
    needs_watch: bool,
}

#[derive(Debug)]
enum Read {
    None,
    Queued,
    /// The result may include the elements of these turns, even if they end first.
    Running(Vec<Demand>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum NextRead {
    Now,
    At(Instant),
    AfterChange,
}

#[derive(Debug)]
pub(super) enum Need {
    Nothing,
    Read,
    Pause { until: Instant },
    Watch,
    Removal,
}

impl Line {
    /// A line for the first waiter of a key. If that has just found the key empty, the line watches it from there.
    pub(super) fn new(holder: Holder, first: &WaitedKey) -> Self {
        Self {
            entries: BTreeMap::new(),
            turns: BTreeMap::new(),
            held: VecDeque::new(),
            starting: None,
            has_coordinator: false,
            timer: None,
            holder,
            read: Read::None,
            started_reads: 0,
            next_read: NextRead::AfterChange,
            confirm_at: None,
            pause: Duration::ZERO,
            version: first.empty_at.flatten(),
            timed_out: None,
            watch: None,
        }
    }

    /// Adds a waiter. If it presumes the key empty, a read confirms that at `confirm_at`.
    pub(super) fn join(
        &mut self,
        request: u64,
        index: u16,
        waiter: &Waiter,
        confirm_at: Option<Instant>,
    ) {
        let key = &waiter.keys[usize::from(index)];
        let is_new = key.demand.is_new();
        let is_reading = matches!(self.read, Read::Running(_));
        let first_read = self.started_reads + u64::from(is_new);
        let needs_watch = !matches!(waiter.stage, Stage::Arriving { .. });
        self.entries.insert(waiter.place, Entry { request, index, first_read, needs_watch });
        if let Some(at) = confirm_at {
            self.confirm_at = Some(self.confirm_at.map_or(at, |it| it.min(at)));
        } else if is_new || (!is_reading && key.empty_at != Some(self.version)) {
            self.next_read = NextRead::Now;
        }
    }

    /// Lets a new demand wait without a read if the key seems to have nothing for it. Returns whether it does.
    pub(super) fn presume_nothing(&self, demand: &mut Demand) -> bool {
        let timed_out = self.timed_out.as_ref().filter(|_| self.is_idle());
        demand.is_new() && timed_out.is_some_and(|it| demand.presume_nothing(it))
    }

    pub(super) fn note_timeout(&mut self, key: &WaitedKey) {
        if key.empty_at == Some(self.version) {
            self.timed_out = Some(key.demand.clone());
        }
    }

    /// Whether a waiter has timed out since the latest change.
    pub(super) const fn has_timed_out(&self) -> bool {
        self.timed_out.is_some()
    }

    /// Whether the watch vouches that the key is as a waiter has left it. The line then stays without waiters, until the watch ends.
    fn is_idle(&self) -> bool {
        self.has_timed_out() && self.watch.is_some() && self.next_read == NextRead::AfterChange
    }

    /// Keeps the reply of a released waiter until [`next_release`](Self::next_release) returns it.
    pub(super) fn hold_release(&mut self, request: u64, waited: Waited) {
        self.held.push_back((request, waited));
    }

    /// The next waiter that may start its attempt.
    pub(super) fn next_release(&mut self) -> Option<(u64, Waited)> {
        if self.starting.is_some() {
            return None;
        }
        let (request, mut waited) = self.held.pop_front()?;
        if self.turns[&request].keeps_order() {
            waited.is_awaited = self.has_coordinator;
            self.starting = Some(request);
        }
        Some((request, waited))
    }

    pub(super) fn attempt_started(&mut self, request: u64) {
        self.starting.take_if(|it| *it == request && self.has_coordinator);
    }

    /// The waiter may have taken fewer elements than were kept for it, or those of another key. Returns whether it lacks a reply.
    pub(super) fn end_turn(&mut self, request: u64) -> bool {
        self.starting.take_if(|it| *it == request);
        let position = self.held.iter().position(|it| it.0 == request);
        let was_held = position.and_then(|it| self.held.remove(it)).is_some();
        planted!(TurnKeepsElements, return was_held);
        self.turns.remove(&request);
        self.has_coordinator = !self.turns.is_empty() && (self.has_coordinator || !was_held);
        self.next_read = NextRead::Now;
        was_held
    }

    pub(super) fn need(&self, now: Instant) -> Need {
        match self.next_read {
            _ if !matches!(self.read, Read::None) => Need::Nothing,
            _ if self.entries.is_empty() && self.turns.is_empty() && !self.is_idle() => {
                Need::Removal
            }
            _ if self.entries.is_empty() => Need::Nothing,
            NextRead::At(until) if now < until => Need::Pause { until },
            NextRead::Now | NextRead::At(_) => Need::Read,
            NextRead::AfterChange if self.lacks_watch() => Need::Watch,
            NextRead::AfterChange => match self.confirm_at {
                Some(until) if now < until => Need::Pause { until },
                Some(_) => Need::Read,
                None => Need::Nothing,
            },
        }
    }

    /// The pops of turns would end a watch at once, and a read follows them anyway.
    fn lacks_watch(&self) -> bool {
        self.watch.is_none()
            && self.turns.is_empty()
            && self.entries.values().any(|it| it.needs_watch)
    }

    pub(super) fn queue_read(&mut self) {
        self.read = Read::Queued;
    }

    /// Starts the queued read, and returns the oldest waiter. If there is none, nothing is read.
    pub(super) fn start_read(&mut self) -> Option<u64> {
        self.read = Read::None;
        let oldest = self.entries.values().next()?.request;
        self.read = Read::Running(self.turns.values().cloned().collect());
        self.started_reads += 1;
        self.next_read = NextRead::AfterChange;
        self.confirm_at = None;
        Some(oldest)
    }

    /// Returns the demands for which a part of the value is kept.
    pub(super) fn end_read(&mut self, version: Option<Version>) -> Vec<Demand> {
        if mem::replace(&mut self.version, version) != version {
            self.pause = Duration::ZERO;
            self.timed_out = None;
            // The waiters that have arrived during the read have presumed too much.
            if self.confirm_at.is_some() {
                self.next_read = NextRead::Now;
            }
        }
        match mem::replace(&mut self.read, Read::None) {
            Read::Running(turns) => turns,
            other => unreachable!("a read has ended in the state {other:?}"),
        }
    }

    pub(super) fn fail_read(&mut self, now: Instant) {
        self.read = Read::None;
        self.timed_out = None;
        self.pause = self.pause.max(MIN_PAUSE);
        self.read_after_pause(now);
    }

    /// The waiters for which the latest read counts, oldest first.
    pub(super) fn covered_entries(&self) -> impl Iterator<Item = &Entry> {
        self.entries.values().filter(|it| it.first_read <= self.started_reads)
    }

    /// Returns the version above which the owners report a record.
    pub(super) const fn start_watch(&mut self, id: u64, now: Instant) -> Option<Version> {
        self.watch = Some((id, now));
        self.version
    }

    /// Returns whether `id` is that of the watch.
    pub(super) fn end_watch(&mut self, id: u64, now: Instant) -> bool {
        let Some((_, since)) = self.watch.take_if(|it| it.0 == id) else { return false };
        if now >= since + MAX_PAUSE {
            self.pause = Duration::ZERO;
        }
        self.read_after_pause(since);
        true
    }

    /// Forgets the watch, and returns its id.
    pub(super) fn take_watch(&mut self) -> Option<u64> {
        self.watch.take().map(|(id, _)| id)
    }

    fn read_after_pause(&mut self, since: Instant) {
        self.next_read = self.next_read.min(NextRead::At(since + self.pause));
        self.pause = (2 * self.pause).clamp(MIN_PAUSE, MAX_PAUSE);
    }
}
