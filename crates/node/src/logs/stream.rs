//! One prefix watch at its coordinator.
//!
//! The watch keeps one request open to the log of every member. It sends requests only while its client waits for a batch, so it
//! holds at most one page per node, however slow the client is.
//!
//! The copies that compaction makes are reported again, with their old versions. Filtering them by `since` would also drop a write from a
//! node whose clock is far behind.
//!
//! A position has a cursor per log, and a timestamp, `since`, below which all changes have been reported. A log without a usable cursor,
//! such as that of a new or rebuilt node, is read from there. `since` stays well behind the clock, and below the oldest hint. A position
//! is lost if the layout has changed and the purge horizon has passed `since`.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    time::{Duration, Instant},
};

use bytes::Bytes;
use quorate_planted::planted;
use quorate_quorum::{Failure, Quorum};
use quorate_record::{Key, NodeId, Timestamp, Version};

use crate::{
    Capacity, KeyListEntry, PeerRequest, PeerResponse, Rejection,
    api::{
        lists::hidden_prefix,
        watch::{ChangeBatch, KeyChange, LogChanges, LogRead, LogStart},
        watch_position::{NodeCursor, NodeHash, WatchPosition},
    },
    context::{Context, waiters::Waiter},
};

/// How long a node waits for a change before it responds with a new cursor.
const LOG_WAIT: Duration = Duration::from_secs(2);

/// The time for a read of the log, in addition to its wait.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The longest time without a batch.
const KEEP_ALIVE: Duration = Duration::from_millis(2_500);

/// How long the first batch waits for nodes that it can do without.
const OPEN_WAIT: Duration = Duration::from_millis(300);

/// The pause between two reads at the end of a log. It bounds the requests per second of a watch.
const READ_PAUSE: Duration = Duration::from_millis(5);

/// The pause after a failed read.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(super) struct Stream {
    id: u64,
    prefix: Bytes,
    /// The position after `changes`.
    position: WatchPosition,
    /// The position of the last batch; `None` before the first one.
    delivered: Option<WatchPosition>,
    /// Whether the watch starts at the ends of the logs, and has not delivered its first batch.
    is_new: bool,
    is_gone: bool,
    changes: Vec<KeyChange>,
    sources: BTreeMap<NodeId, Source>,
    /// Counts the passes over all logs.
    pass: u64,
    /// The epoch of the current pass.
    epoch: u64,
    /// The highest purge horizon that a node has reported.
    horizon: Timestamp,
    /// The write floors that nodes have reported before the first batch of a new watch.
    first_floors: BTreeSet<Timestamp>,
    /// The newest reported version of recent keys, which suppresses the reports of their other owners. The second map is the
    /// previous generation.
    recent: [BTreeMap<Key, Reported>; 2],
    /// Whether `recent` has every key that the client has got a change of.
    remembers_all: bool,
}

/// One node's log.
#[derive(Debug, Default)]
struct Source {
    /// The pending call, and the pass in which it was sent.
    call: Option<(u64, u64)>,
    not_before: Option<Instant>,
    /// Whether the last call succeeded; `None` until one has ended.
    is_readable: Option<bool>,
    /// The floor that the node reported when its log was read to its end in the current pass.
    floor: Option<Timestamp>,
}

/// A command that waits for a batch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Waiting {
    pub(super) request: u64,
    pub(super) since: Instant,
    /// How long the first batch waits for enough nodes.
    pub(super) timeout: Duration,
}

/// The result of [`Stream::run`].
pub(super) enum Step {
    Reply(Result<ChangeBatch, Rejection>),
    WaitUntil(Instant),
}

impl Stream {
    pub(super) fn new(id: u64, prefix: Bytes, after: Option<WatchPosition>, epoch: u64) -> Self {
        Self {
            id,
            prefix,
            is_new: after.is_none(),
            remembers_all: after.is_none(),
            position: after.unwrap_or(WatchPosition { epoch, ..WatchPosition::default() }),
            delivered: None,
            is_gone: false,
            changes: Vec::new(),
            sources: BTreeMap::new(),
            pass: 0,
            epoch,
            horizon: Timestamp::ZERO,
            first_floors: BTreeSet::new(),
            recent: Default::default(),
        }
    }

    /// Whether a command with these arguments asks for the next batch of this watch.
    pub(super) fn is_at(&self, prefix: &Bytes, after: Option<&WatchPosition>) -> bool {
        self.prefix == prefix && self.delivered.as_ref() == after
    }

    /// Returns the reply if one is due, and otherwise reads the logs.
    pub(super) fn run(&mut self, waiting: Waiting, cx: &mut Context<'_>) -> Step {
        self.update_members(cx);
        let now = cx.now.instant;
        if self.is_gone {
            return Step::Reply(Err(Rejection::PositionGone));
        }
        let is_open = self.delivered.is_some();
        if is_open && !self.changes.is_empty() {
            return Step::Reply(Ok(self.batch(cx)));
        }
        let next_read = self.read_logs(cx);
        let deadline = waiting.since + if is_open { KEEP_ALIVE } else { waiting.timeout };
        let has_heard_all = self.sources.values().all(|source| source.is_readable.is_some());
        let due = match is_open {
            true => deadline,
            false if has_heard_all => now,
            false => deadline.min(waiting.since + OPEN_WAIT),
        };
        if now >= due && self.has_enough_owners(cx) {
            return Step::Reply(Ok(self.batch(cx)));
        }
        if now >= deadline {
            return Step::Reply(Err(Rejection::TooFewLogs { needed: needed_owners(cx) }));
        }
        let wake = if now < due { due } else { deadline };
        Step::WaitUntil(next_read.map_or(wake, |read| read.min(wake)))
    }

    /// Drops the pending calls.
    pub(super) fn end_calls(&mut self, cx: &mut Context<'_>) {
        let calls = self.sources.values_mut().filter_map(|source| source.call.take());
        calls.for_each(|(call, _)| cx.drop_call(call));
    }

    fn batch(&mut self, cx: &mut Context<'_>) -> ChangeBatch {
        // A node that has not reported the end of its log yet would report one that is after the start of the watch.
        if mem::take(&mut self.is_new) {
            self.end_calls(cx);
        }
        self.delivered = Some(self.position.clone());
        let changes = mem::take(&mut self.changes);
        let position = self.position.clone();
        ChangeBatch { changes, position, stream: self.id }
    }

    fn update_members(&mut self, cx: &mut Context<'_>) {
        if self.sources.is_empty() || self.epoch != cx.epoch.number {
            self.end_calls(cx);
            let members = cx.active_members();
            let mut known = mem::take(&mut self.sources);
            self.sources = members.map(|it| (it, known.remove(&it).unwrap_or_default())).collect();
            self.epoch = cx.epoch.number;
            self.start_pass();
        }
    }

    /// Sends the reads that are due. Returns the time of the next one.
    fn read_logs(&mut self, cx: &mut Context<'_>) -> Option<Instant> {
        let now = cx.now.instant;
        let is_open = self.delivered.is_some();
        let mut next_read = None;
        for (&node, source) in &mut self.sources {
            let is_readable = source.is_readable == Some(true);
            if source.call.is_some() || (is_readable && !is_open) {
                continue;
            }
            if source.not_before.is_none_or(|at| at <= now) && cx.is_marked_down(node) {
                source.failed(now);
            }
            if let Some(at) = source.not_before.filter(|at| *at > now) {
                next_read = next_read.into_iter().chain([at]).min();
                continue;
            }
            let cursor = self.position.cursors.get(&NodeHash::of(node));
            let mut start = match cursor {
                Some(cursor) => LogStart::After(cursor.log),
                None if self.is_new => LogStart::End,
                None => LogStart::Since,
            };
            planted!(WatchResumesAtEnd, start = if is_open { start } else { LogStart::End });
            let mut read = LogRead::new(self.prefix.clone(), start, self.position.since);
            read.incarnation = cursor.map_or(0, |cursor| cursor.incarnation);
            read.wait = if is_readable { LOG_WAIT } else { Duration::ZERO };
            let timeout = read.wait + READ_TIMEOUT;
            let body = PeerRequest::ReadLog(Box::new(read));
            let call = cx.call(timeout, node, body, Waiter::Log { stream: self.id });
            cx.limit_call(call, timeout);
            source.call = Some((call, self.pass));
        }
        next_read
    }

    /// The call to `from` has ended.
    pub(super) fn responded(
        &mut self,
        from: NodeId,
        outcome: Result<PeerResponse, Failure>,
        cx: &mut Context<'_>,
    ) {
        let Some(source) = self.sources.get_mut(&from) else { return };
        let Some((_, pass)) = source.call.take() else { return };
        let Ok(PeerResponse::Log(changes)) = outcome else { return source.failed(cx.now.instant) };
        let LogChanges { page, incarnation, floor, horizon } = *changes;
        source.is_readable = Some(true);
        source.not_before = page.is_end.then(|| cx.now.instant + READ_PAUSE);
        if page.is_end && pass == self.pass {
            source.floor = Some(floor);
        }

        let position = &mut self.position;
        self.horizon = self.horizon.max(horizon);
        if self.is_new {
            self.first_floors.insert(floor);
            // Only a node that has lost its disk reports a floor below the horizon. It adopts its peers' floors before it votes.
            let floor = self.first_floors.range(self.horizon..).next();
            position.since = floor.copied().unwrap_or(self.horizon);
        }
        let mut is_gap = page.has_lost || (page.has_skipped && horizon > position.since);
        planted!(WatchIgnoresGaps, is_gap = false);
        planted!(OneLostLogEndsWatch, self.is_gone |= page.has_lost);
        let node = NodeHash::of(from);
        let has_gap = is_gap || position.cursors.get(&node).is_some_and(|cursor| cursor.has_gap);
        position.cursors.insert(node, NodeCursor { incarnation, log: page.next, has_gap });

        page.records.into_iter().for_each(|record| self.report(record, cx));
        // The other logs contain what this one has lost, but perhaps only after the parts that were read in this pass.
        if is_gap {
            self.start_pass();
        }
        self.is_gone = self.is_gone || self.has_lost_changes(cx);
        self.end_pass();
    }

    fn report(&mut self, record: KeyListEntry, cx: &mut Context<'_>) {
        let KeyListEntry { key, version, name, expiry_ms, absent_since, .. } = record;
        let reported = self.recent.iter().find_map(|recent| recent.get(&key)).copied();
        planted!(WatchReportsKeyOnce, {
            if reported.is_some() {
                return;
            }
        });
        // A merge can change a sibling set without changing its version.
        let is_known =
            |it: Reported| it.version > version || (it.version == version && !version.is_dot());
        if reported.is_some_and(is_known)
            || absent_since.is_some_and(|since| self.knows_absence(reported, since))
            || hidden_prefix(&self.prefix, &key).is_some()
            || quorate_record::internal::JournalId::is_key(&key)
        {
            return;
        }
        if cx.is_full(Capacity::RecentChanges, self.recent[0].len()) {
            self.remembers_all &= self.recent[1].is_empty();
            self.recent[1] = mem::take(&mut self.recent[0]);
        }
        // The key shares memory with the whole response.
        let key = key.detached();
        let is_deleted = name.is_none();
        self.recent[0].insert(key.clone(), Reported { version, is_deleted });
        let order = version;
        let version = name.unwrap_or(version);
        self.changes.push(KeyChange { key, version, order, is_deleted, expires_ms: expiry_ms });
    }

    /// Whether the client knows that a key has been absent `since` then. Otherwise it needs even a repeated delete, which may be the
    /// only record of the earlier one, or may have replaced a failed write that a single log has reported.
    fn knows_absence(&self, reported: Option<Reported>, since: Timestamp) -> bool {
        match reported {
            Some(it) => it.is_deleted && it.version.timestamp >= since,
            None => self.remembers_all && (since == Timestamp::ZERO || since < self.position.since),
        }
    }

    fn start_pass(&mut self) {
        self.pass += 1;
        self.sources.values_mut().for_each(|source| source.floor = None);
    }

    /// Advances `since` if every log has been read to its end. The floors of one pass take effect after the next one, because
    /// a hint may have moved from a node that responded late to one that had responded earlier.
    fn end_pass(&mut self) {
        let floors = self.sources.values().map(|source| source.floor);
        let Some(floor) = floors.min().flatten() else { return };
        let position = &mut self.position;
        // A position may come from a node that has adopted a later epoch than this one.
        if position.epoch <= self.epoch {
            position.since = position.since.max(position.next_since);
            position.next_since = floor;
            position.epoch = self.epoch;
            let members: Vec<NodeHash> = self.sources.keys().copied().map(NodeHash::of).collect();
            position.cursors.retain(|node, _| members.contains(node));
            position.cursors.values_mut().for_each(|cursor| cursor.has_gap = false);
        }
        self.start_pass();
    }

    /// Whether the last change of some key may be in none of the logs that are left to read.
    fn has_lost_changes(&self, cx: &Context<'_>) -> bool {
        if self.is_new {
            return false;
        }
        let position = &self.position;
        let may_be_purged = self.horizon > position.since;
        // The current owners of a key never had the tombstones that were purged before it moved to them.
        if may_be_purged && position.epoch < self.epoch {
            return true;
        }
        let has_gap = |node: &NodeId| {
            position
                .cursors
                .get(&NodeHash::of(*node))
                .filter(|_| !cx.is_suspended(*node))
                .map_or(may_be_purged, |it| it.has_gap)
        };
        // Every owner receives the last change of a key before any owner purges it, so one complete log is enough.
        self.sources.keys().any(has_gap)
            && cx.ring.arcs().any(|(_, mut owners)| owners.all(has_gap))
    }

    /// Whether every acknowledged write is in one of the logs that can be read. During a layout change, a write needs a
    /// quorum of the earlier layout too, so it is enough to check that one.
    fn has_enough_owners(&self, cx: &Context<'_>) -> bool {
        let is_readable =
            |node: &&NodeId| self.sources.get(node).is_some_and(|it| it.is_readable == Some(true));
        let needed = needed_owners(cx);
        self.sources.keys().all(|node| is_readable(&node))
            || cx.ring.arcs().all(|(_, owners)| owners.filter(is_readable).count() >= needed)
    }
}

/// The number of owners whose logs a watch needs. With W=1, a watch accepts that the writes of a failed owner are reported late,
/// as reads do.
fn needed_owners(cx: &Context<'_>) -> usize {
    cx.enough_owners().min(Quorum::majority(cx.ring.owners()))
}

/// The newest change of a key that a watch has reported.
#[derive(Clone, Copy, Debug)]
struct Reported {
    version: Version,
    is_deleted: bool,
}

impl Source {
    fn failed(&mut self, now: Instant) {
        self.is_readable = Some(false);
        self.not_before = Some(now + RETRY_PAUSE);
    }
}
