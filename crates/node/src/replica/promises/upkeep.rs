//! Keeps the promise table small, and keeps promises from blocking replication.
//!
//! A promise is *fulfilled* once its key holds a record with at least that version, and *open* until then. The store forgets a
//! fulfilled promise when the write floor passes it. Purge rounds raise the floor, but they are slow and need all nodes. So a
//! node whose table is half full acts on its own: it raises its floor above the older half of the fulfilled promises, and
//! *settles* the oldest open ones by writing their keys again. See `docs/design/rounds.md`.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque},
    time::{Duration, Instant},
};

use quorate_membership::PeerState;
use quorate_planted::planted;
use quorate_quorum::Quorum;
use quorate_record::{Key, NodeId, Timestamp, Version};

use crate::{
    Capacity, Limits, StoreOp,
    api::promises::{OpenPromise, PromiseTable},
    context::{Context, waiters::ReplicaStore},
};

/// The table is reviewed at least this often.
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);
/// The time from one step of a review to the next. It lets the driver serve requests in between.
const STEP_INTERVAL: Duration = Duration::from_millis(1);
/// A younger promise is not settled, because that would disturb the write that it was made for.
const SETTLE_AFTER_MS: u64 = 1_000;
/// The floor stays at least this far behind the present, so that it does not reject every write in flight.
const MIN_FLOOR_LAG_MS: u64 = 20;
/// With this many open promises, a node that is receiving its data does not wait for each of them to block a record.
const MANY_OPEN: usize = 128;
/// Such a node does not know the sizes of the records. It settles at most this many at a time.
const MAX_UNSIZED: usize = 256;

/// The actions that follow from a review of the table.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Cleanup {
    /// Raise the write floor to this.
    pub(crate) floor: Option<Timestamp>,
    /// Write these keys again, above these promises, and report each to [`Upkeep::settled`].
    pub(crate) settle: Vec<(Key, Version)>,
}

#[derive(Debug, Default)]
pub(crate) struct Upkeep {
    /// When the next review, or its next step, is due. `None` means now.
    review_at: Option<Instant>,
    /// Whether the store is executing a step.
    is_reviewing: bool,
    /// The results of the earlier steps of the current review.
    partial: PromiseTable,
    /// An early review or step is due after this many more promise requests. `None` if the table has no limit.
    requests_left: Option<usize>,
    /// An early review is due when this floor is durable.
    raised_floor: Option<Timestamp>,
    /// The tokens of the keys with open promises, if those took up half of the table at the last review.
    crowding: Option<BTreeSet<u64>>,
    /// Whether the last review settled open promises, so that more may be waiting.
    has_backlog: bool,
    /// Whether a promise has blocked a record since this node began to receive its data.
    has_blocked: bool,
    /// Blocking promises, with the time at which each is to be settled.
    blocking: VecDeque<(Instant, Key, Version)>,
    /// The keys that are being settled, with the sizes of their records.
    settling: BTreeMap<Key, u64>,
}

impl Upkeep {
    pub(crate) fn next_wake(&self) -> Option<Instant> {
        self.review_at.filter(|_| !self.is_reviewing)
    }

    /// Counts a promise request. Under load the table would fill up between two regular reviews.
    pub(crate) fn count_request(&mut self) {
        self.requests_left = self.requests_left.map(|left| left.saturating_sub(1));
    }

    /// Whether so many promises were requested since the last review that the next one is due.
    pub(crate) fn has_had_many_requests(&self) -> bool {
        self.requests_left == Some(0) && !self.is_reviewing
    }

    /// Whether to reject a promise for this key although the table may have room.
    ///
    /// A promise for a key without a reachable majority stays open and cannot be settled. Such promises may take only half of
    /// the table, so that other keys can still be written. A promise that replaces an open one takes no more room, and its
    /// coordinator may reach owners that this node does not.
    pub(crate) fn rejects(&self, key: &Key, cx: &Context<'_>) -> bool {
        let is_new = |open: &BTreeSet<u64>| !open.contains(&quorate_ring::token(key.as_bytes()));
        self.crowding.as_ref().is_some_and(is_new) && live_owners(key, cx).is_none()
    }

    /// Starts a review or its next step, if that is due. `floor` is the durable write floor.
    pub(crate) fn run(&mut self, floor: Timestamp, cx: &mut Context<'_>) {
        let is_due = self.review_at.is_none_or(|at| at <= cx.now.instant)
            || self.has_had_many_requests()
            || self.raised_floor.is_some_and(|raised| raised <= floor);
        if is_due && !self.is_reviewing {
            self.is_reviewing = true;
            let request = StoreOp::ReviewPromises { floor, from: self.partial.next.unwrap_or(0) };
            cx.store(request, ReplicaStore::PromisesTended);
        }
    }

    /// Decides what to do about the promises that are left, once the last step of a review has ended.
    pub(crate) fn reviewed(&mut self, part: PromiseTable, cx: &mut Context<'_>) -> Cleanup {
        let table = std::mem::take(&mut self.partial).followed_by(part);
        self.is_reviewing = false;
        if table.next.is_some() {
            self.review_at = Some(cx.now.instant + STEP_INTERVAL);
            // On a busy node, timers are late. The review must still end before the table is full.
            self.requests_left = table.limit.map(|limit| limit.div_ceil(256));
            self.partial = table;
            self.raised_floor = None;
            return Cleanup::default();
        }
        let PromiseTable { limit, fulfilled, mut open, blocking, .. } = table;
        self.has_blocked |= !blocking.is_empty();
        self.review_at = Some(cx.now.instant + REVIEW_INTERVAL);
        self.requests_left = limit.map(|limit| limit.div_ceil(8).max(1));
        let mut cleanup = Cleanup { floor: None, settle: self.due_blocking(blocking, cx) };

        let limit = limit.unwrap_or(usize::MAX);
        let count = fulfilled.len() + open.len();
        let is_half_full = count >= limit.div_ceil(2);
        let tokens = open.iter().map(|it| quorate_ring::token(it.key.as_bytes()));
        self.crowding = (open.len() >= limit.div_ceil(2)).then(|| tokens.collect());
        // A floor above only a few promises would be close to the present, and would free little.
        if (is_half_full && fulfilled.len() >= limit / 4) || count >= limit {
            cleanup.floor = floor_above_older_half(fulfilled, limit, cx);
        }
        self.raised_floor = cleanup.floor;
        if cx.is_voting && cx.is_filled() {
            self.has_blocked = false;
            self.has_backlog = is_half_full && open.len() >= limit / 4;
        } else {
            // Usually its promises are open only because their records have not arrived. But those of a peer that has restarted can all
            // be above their records, and would then stop each batch for two reviews.
            self.has_backlog = self.has_blocked && open.len() >= MANY_OPEN;
            let assumed_bytes = (cx.limits.settling_bytes / MAX_UNSIZED) as u64;
            open.iter_mut().for_each(|it| it.held_bytes = it.held_bytes.max(assumed_bytes));
        }
        if self.has_backlog {
            cleanup.settle.extend(self.oldest_open(open, cx));
        }
        cleanup
    }

    /// Notes that an attempt to settle a key has ended. A failed one is repeated after the next regular review.
    pub(crate) fn settled(&mut self, key: &Key, is_success: bool, limits: &Limits) {
        self.settling.remove(key);
        if is_success && self.has_backlog && self.settling.len() <= limits.settling_keys / 4 {
            self.has_backlog = false;
            self.review_at = None;
        }
    }

    /// Queues promises that were just found blocking, and returns those that have waited long enough.
    fn due_blocking(
        &mut self,
        found: Vec<(Key, Version)>,
        cx: &Context<'_>,
    ) -> Vec<(Key, Version)> {
        planted!(PromiseInTheWay, return Vec::new());
        let now = cx.now.instant;
        let mut due = Vec::new();
        let count = self.blocking.partition_point(|(at, ..)| *at <= now);
        for (_, key, version) in self.blocking.drain(..count) {
            if !self.settling.contains_key(&key) {
                self.settling.insert(key.clone(), 0);
                due.push((key, version));
            }
        }
        let at = now + Duration::from_millis(SETTLE_AFTER_MS);
        self.blocking.extend(found.into_iter().map(|(key, version)| (at, key, version)));
        due
    }

    /// Selects the next open promises to settle.
    ///
    /// All owners of a key usually have the same open promise, and would outbid each other. So of its oldest promises, each node
    /// takes those for which it comes earliest among the live owners.
    fn oldest_open(
        &mut self,
        mut open: Vec<OpenPromise>,
        cx: &mut Context<'_>,
    ) -> Vec<(Key, Version)> {
        let until_ms = cx.clock().now_ms(cx.now).saturating_sub(SETTLE_AFTER_MS);
        open.retain(|promise| promise.version.timestamp.wall_ms() <= until_ms);
        // Usually only a few are needed, and sorting all would block the event loop.
        let by_age = open.into_iter().map(|it| Reverse((it.version, it.key, it.held_bytes)));
        let mut heap: BinaryHeap<_> = by_age.collect();
        let open = std::iter::from_fn(|| heap.pop())
            .map(|Reverse((version, key, bytes))| OpenPromise::new(key, version, bytes));
        let with_rank = |promise: OpenPromise| {
            let rank = live_owners(&promise.key, cx)?.iter().position(|owner| *owner == cx.id)?;
            Some((rank, promise))
        };
        let idle = open.filter(|promise| !self.settling.contains_key(&promise.key));
        let oldest: Vec<_> = idle
            .filter_map(with_rank)
            .take(cx.limits.settling_keys.saturating_mul(cx.ring.owners()))
            .collect();
        let first_rank = oldest.iter().map(|(rank, _)| *rank).min();

        let mut bytes: u64 = self.settling.values().sum();
        let mut selected = Vec::new();
        for (_, promise) in oldest.into_iter().filter(|(rank, _)| Some(*rank) == first_rank) {
            if cx.is_full(Capacity::SettlingKeys, self.settling.len())
                || cx.is_full(Capacity::SettlingBytes, usize::try_from(bytes).unwrap_or(usize::MAX))
            {
                break;
            }
            bytes += promise.held_bytes;
            self.settling.insert(promise.key.clone(), promise.held_bytes);
            selected.push((promise.key, promise.version));
        }
        selected
    }
}

/// The owners of a key that are not known to be down, in ring order. `None` if they are not a majority.
fn live_owners(key: &Key, cx: &Context<'_>) -> Option<Vec<NodeId>> {
    let mut owners = cx.owners(quorate_ring::token(key.as_bytes()));
    owners.retain(|owner| cx.peers.state(*owner) != Some(PeerState::Down));
    (owners.len() >= Quorum::majority(cx.ring.owners())).then_some(owners)
}

/// The write floor that frees the older half of these promises, as far as they are in the past. `None` if it frees too few
/// to be worth a write to the disk.
fn floor_above_older_half(
    mut fulfilled: Vec<Timestamp>,
    limit: usize,
    cx: &Context<'_>,
) -> Option<Timestamp> {
    let half = fulfilled.len().div_ceil(2);
    let (_, median, _) = fulfilled.select_nth_unstable(half.checked_sub(1)?);
    // Other nodes adopt this floor, so a single wrong clock must not be able to move it.
    let past_ms = cx.clock().agreed_ms(cx.now).saturating_sub(MIN_FLOOR_LAG_MS);
    let floor = median.next().min(Timestamp::from_wall_ms(past_ms));
    let freed = fulfilled.iter().filter(|promised| **promised < floor).count();
    (freed >= half.min(limit.div_ceil(16))).then_some(floor)
}

#[cfg(test)]
mod tests;
