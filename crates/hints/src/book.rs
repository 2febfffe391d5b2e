//! The `HintBook` state machine, which tracks all hints of one node.

mod sweep;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use quorate_planted::{buggify, planted};
use quorate_record::{
    Hint, HintKind, HintSummary, HintsFound, HintsHeld, Key, NodeId, Record, Timestamp, Version,
};

use self::sweep::{MAX_SWEEP, Sweep};
use crate::handoff::{GENTLE_WINDOW, Handoff, MAX_BATCH_BYTES, MAX_WINDOW};
use crate::pair::{Held, Pair};
use crate::{Handed, HintAction, HintOptions, HintRefusal, HintStats, Offer, TargetStats};

/// The default maximum number of required hints that may wait for queue space while best-effort
/// hints are being evicted.
const MAX_AWAITING_SPACE: usize = 1024;

/// The state machine that stores, delivers and drops the hints of a node.
///
/// A `HintBook` keeps one hint per target and key, holding the merge of the records offered. Once a
/// *required* hint (one that a write quorum may depend on) has been offered for that target and
/// key, the stored hint stays required until that record or a newer one is delivered. Otherwise a
/// best-effort hint could replace a required one and then expire, losing an acknowledged write.
///
/// The hints themselves are stored in the durable queue. The `HintBook` keeps only their count,
/// their total size and the hints that it is currently processing, so its memory use does not grow
/// with the queue.
///
/// Targets are independent: one that is down or rejects hints does not delay the others.
#[derive(Clone, Debug)]
pub struct HintBook {
    options: HintOptions,
    max_batch: usize,
    max_sweep: usize,
    max_awaiting_space: usize,
    targets: BTreeMap<NodeId, Target>,
    looking_up: BTreeMap<u64, (NodeId, Key)>,
    persisting: BTreeMap<u64, (NodeId, Key)>,
    awaiting_space: VecDeque<AwaitingSpace>,
    sweep: Sweep,
    oldest: Oldest,
    /// The (target, key) pairs that were modified while a read of the durable queue was pending.
    /// The result of that read may be stale for these pairs.
    changed: BTreeSet<(NodeId, Key)>,
    pause: Duration, // the delay after each batch
    next_id: u64,    // for requests, batches and offers
    clock: Option<(Instant, u64)>,
    totals: HintStats,
    actions: VecDeque<HintAction>,
}

#[derive(Clone, Debug)]
struct Target {
    pairs: BTreeMap<Key, Pair>,
    count: u64,
    bytes: u64,
    oldest_added_ms: u64, // a lower bound, valid only if there are hints
    handoff: Handoff,
}

/// An offer of a required hint that is waiting for best-effort hints to be evicted.
#[derive(Clone, Debug)]
struct AwaitingSpace {
    offer: u64,
    target: NodeId,
    key: Key,
    held: Held,
    bytes: u64, // the space that the hint needs
}

/// Tracks a lower bound on the version timestamps in the durable queue.
///
/// Each read of the queue reports the oldest version at the time of the read. Hints that became
/// durable while the read was pending are tracked separately and merged into that result.
#[derive(Clone, Debug, Default)]
struct Oldest {
    version: Option<Timestamp>,
    since_request: Option<Timestamp>,
    pending_requests: usize,
}

impl HintBook {
    /// Creates a `HintBook` that has no hints. All target replicas are initially considered down.
    #[must_use]
    pub fn new(options: HintOptions) -> Self {
        Self {
            options,
            max_batch: MAX_WINDOW,
            max_sweep: MAX_SWEEP,
            max_awaiting_space: MAX_AWAITING_SPACE,
            targets: BTreeMap::new(),
            looking_up: BTreeMap::new(),
            persisting: BTreeMap::new(),
            awaiting_space: VecDeque::new(),
            sweep: Sweep::default(),
            oldest: Oldest::default(),
            changed: BTreeSet::new(),
            pause: Duration::ZERO,
            next_id: 0,
            clock: None,
            totals: HintStats::default(),
            actions: VecDeque::new(),
        }
    }

    /// Initializes the `HintBook` with the hints that are in the durable queue at startup. If they
    /// exceed the size limit, best-effort hints are evicted. `wall_ms` is the current time in
    /// milliseconds since the Unix epoch.
    pub fn restore(&mut self, held: &HintSummary, now: Instant, wall_ms: u64) {
        self.clock = Some((now, wall_ms));
        self.oldest.add(held.oldest_version);
        for (&target, &HintsHeld { count, bytes, oldest_added_ms }) in &held.targets {
            let known = self.target(target);
            known.count += count;
            known.bytes += bytes;
            known.oldest_added_ms = known.oldest_added_ms.min(oldest_added_ms);
            self.totals.count += count;
            self.totals.bytes += bytes;
        }
        if let Some(from_ms) = held.courtesies_from_ms {
            self.best_effort_added(from_ms);
            self.sweep.exceeds_limit = self.used_bytes() > self.options.max_bytes;
            self.free_space();
        }
    }

    /// Submits a hint for storage, and returns an id for the request. The outcome is reported later
    /// as a [`HintAction::Answer`] with that id. `hint.added_ms` must be the current time.
    ///
    /// If the queue is full, a required hint evicts the oldest best-effort hints, and a best-effort
    /// hint is rejected.
    pub fn offer(&mut self, hint: Hint, now: Instant) -> u64 {
        self.clock = Some((now, hint.added_ms));
        let offer = self.take_id();
        let held = Held::from(&hint);
        let Hint { target, key, .. } = hint;
        let known = self.target(target);
        let is_new = !known.pairs.contains_key(&key);
        let pair = known.pairs.entry(key.clone()).or_insert_with(Pair::unknown);
        match &mut pair.looking_up {
            Some(offers) => offers.push((offer, held)),
            None => self.decide(offer, target, &key, held),
        }
        if is_new {
            self.look_up(target, key);
        }
        self.free_space();
        offer
    }

    /// Removes the hint with `record`, because it is no longer needed. A newer hint for the same target and key stays.
    #[doc(hidden)]
    pub fn withdraw(&mut self, target: NodeId, key: Key, record: Record) {
        let known = self.target(target);
        let is_new = !known.pairs.contains_key(&key);
        let pair = known.pairs.entry(key.clone()).or_insert_with(Pair::unknown);
        if pair.looking_up.is_none() {
            self.taken(target, &key, &record);
            return self.free_space();
        }
        pair.withdrawn = pair.withdrawn.take().max(Some(record));
        if is_new {
            self.look_up(target, key);
        }
    }

    fn look_up(&mut self, target: NodeId, key: Key) {
        let id = self.take_id();
        self.looking_up.insert(id, (target, key.clone()));
        self.actions.push_back(HintAction::LookUp { id, target, key });
    }

    /// Reports the result of the [`HintAction::LookUp`] with this `id`. `held` is the stored hint,
    /// `Ok(None)` if there is none, or `Err` if the hint cannot be read.
    pub fn looked_up(&mut self, id: u64, held: Result<Option<Hint>, ()>) {
        let Some((target, key)) = self.looking_up.remove(&id) else { return };
        let known = self.target(target);
        let Some(pair) = known.pairs.get_mut(&key) else { return };
        let offers = pair.looking_up.take().unwrap_or_default();
        let withdrawn = pair.withdrawn.take();
        match held {
            Ok(hint) => {
                *pair = Pair::holding(hint.as_ref().map(Held::from));
                pair.awaiting_space += 1; // keeps the pair alive until all offers are handled
                for (offer, held) in offers {
                    self.decide(offer, target, &key, held);
                }
                if let Some(record) = withdrawn {
                    self.taken(target, &key, &record);
                }
                self.change(target, &key, |pair| pair.awaiting_space -= 1);
            }
            Err(()) => {
                known.pairs.remove(&key);
                for (offer, _) in offers {
                    self.refuse(offer, HintRefusal::Unreadable);
                }
            }
        }
        self.free_space();
    }

    /// Reports that the [`HintAction::Persist`] with this `id` has finished. `durable` is whether
    /// it succeeded.
    pub fn persisted(&mut self, id: u64, durable: bool, now: Instant) {
        let Some((target, key)) = self.persisting.remove(&id) else { return };
        if let Some(mut held) = self.change(target, &key, |pair| pair.end(id, durable))
            && durable
        {
            self.mark_changed(target, &key);
            self.oldest.add(Some(held.record.oldest_timestamp()));
            let known = self.target(target);
            known.oldest_added_ms = known.oldest_added_ms.min(held.added_ms);
            planted!(OwedHintDropped, held.kind = HintKind::BEST_EFFORT);
            if held.kind == HintKind::BEST_EFFORT {
                self.best_effort_added(held.added_ms);
            }
        }
        self.free_space();
        self.deliver(target, now);
    }

    /// Reports that `target` is up, and starts the delivery of its hints.
    pub fn target_up(&mut self, target: NodeId, now: Instant) {
        self.target(target).handoff.up();
        self.deliver(target, now);
    }

    /// Reports that `target` is down. If a batch is in flight, its response will be ignored.
    pub fn target_down(&mut self, target: NodeId) {
        let sent = self.target(target).handoff.down();
        self.end_delivery(target, &sent);
    }

    /// Sets a delay after each batch of delivered hints, to leave capacity for more urgent work.
    /// The default is zero. A nonzero delay also limits batches to [`GENTLE_WINDOW`] records.
    pub fn set_pause(&mut self, pause: Duration) {
        self.pause = pause;
    }

    /// Multiplies the size of the batches for a distant target, because each takes a round trip.
    #[doc(hidden)]
    pub fn set_batches_at_once(&mut self, target: NodeId, count: usize) {
        self.target(target).handoff.batches_at_once = count;
    }

    /// Sets the maximum number of hints in one batch, from 1 to [`MAX_WINDOW`](crate::MAX_WINDOW),
    /// which is the default.
    pub fn set_max_batch(&mut self, limit: usize) {
        self.max_batch = limit.max(1);
    }

    /// Sets how many hints one [`HintAction::Sweep`] reads when it looks for hints to expire or
    /// evict. The default is 256, and the minimum is 1.
    pub fn set_max_sweep(&mut self, limit: usize) {
        self.max_sweep = limit.max(1);
    }

    /// Sets how many required hints may wait for queue space while best-effort hints are being
    /// evicted. Further required hints are rejected. The default is 1,024, and the minimum is 1.
    pub fn set_max_awaiting_space(&mut self, limit: usize) {
        self.max_awaiting_space = limit.max(1);
    }

    /// The number of required hints that are waiting for queue space while best-effort hints are
    /// being evicted.
    #[must_use]
    pub fn awaiting_space(&self) -> usize {
        self.awaiting_space.len()
    }

    /// Reports the result of the [`HintAction::Read`] for `batch`. `found` holds the hints that
    /// were read, or is `None` if reading failed.
    pub fn read(&mut self, batch: u64, found: Option<HintsFound>, now: Instant) {
        self.learn(found.as_ref());
        let Some((target, known)) = reading(&mut self.targets, batch) else { return };
        let Some(HintsFound { hints, last, .. }) = found else {
            known.handoff.end();
            let error = "the hints cannot be read".to_owned();
            return known.handoff.failed(target, error, false, now);
        };
        let mut records = Vec::with_capacity(hints.len());
        for hint in hints {
            if self.changed.contains(&(target, hint.key.clone())) {
                continue; // stale; a later batch will pick it up
            }
            let pair = known.pairs.entry(hint.key.clone());
            let pair = pair.or_insert_with(|| Pair::holding(Some(Held::from(&hint))));
            // Prefer the in-memory hint, which may be newer than the one just read. While a lookup
            // is pending there is none, and a later batch will pick the hint up.
            if let Some(held) = pair.durable() {
                records.push((hint.key, held.record.clone()));
                pair.delivering = true;
            }
        }
        if records.is_empty() {
            known.handoff.end();
            return known.handoff.postpone(now);
        }
        known.handoff.begin(batch, records.clone(), last);
        planted!(
            HintForgottenEarly,
            records.iter().for_each(|(key, record)| self.taken(target, key, record))
        );
        self.actions.push_back(HintAction::Deliver { target, batch, hints: records });
    }

    /// Reports that the driver skipped the [`HintAction::Read`] for `batch` because of more urgent
    /// work. The read is retried after a short delay.
    pub fn postponed(&mut self, batch: u64, now: Instant) {
        self.learn(None);
        if let Some((_, known)) = reading(&mut self.targets, batch) {
            known.handoff.end();
            known.handoff.postpone(now);
        }
    }

    /// Reports the target's response to a batch: one outcome per record, in the order in which they
    /// were sent. The call is ignored if the batch is no longer in flight.
    pub fn delivered(&mut self, batch: u64, outcomes: &[Handed], now: Instant) {
        let pause = self.pause;
        let Some((target, known)) = self.delivering(batch) else { return };
        let sent = known.handoff.end();
        if outcomes.len() != sent.len() {
            let error = format!("answered {} of {} records", outcomes.len(), sent.len());
            known.handoff.failed(target, error, false, now);
            return self.end_delivery(target, &sent);
        }
        let refused = outcomes.iter().filter(|&&outcome| outcome == Handed::Refused).count();
        if refused == 0 {
            known.handoff.succeeded(pause, now);
        } else {
            let error = format!("refused {refused} of {} records", sent.len());
            known.handoff.failed(target, error, refused < sent.len(), now);
        }
        for ((key, record), outcome) in sent.iter().zip(outcomes) {
            match outcome {
                Handed::Refused => {}
                Handed::Taken | Handed::Dead if buggify!(HintTwice) => {}
                Handed::Taken => {
                    self.totals.delivered += 1;
                    self.taken(target, key, record);
                }
                Handed::Dead => {
                    self.totals.dead += 1;
                    self.taken(target, key, record);
                }
            }
        }
        self.end_delivery(target, &sent);
        self.free_space();
        self.deliver(target, now);
    }

    /// Reports that the target of `batch` is overloaded. Delivery is retried after a short delay,
    /// with a smaller batch.
    pub fn target_busy(&mut self, batch: u64, error: impl Into<String>, now: Instant) {
        let Some((target, known)) = self.delivering(batch) else { return };
        let sent = known.handoff.end();
        known.handoff.overloaded(error.into(), now);
        self.end_delivery(target, &sent);
    }

    /// Ends a batch whose hints cannot all be delivered yet. The next batch follows after a short delay, and has the same size.
    #[doc(hidden)]
    pub fn postpone_delivery(&mut self, batch: u64, now: Instant) {
        let Some((target, known)) = self.delivering(batch) else { return };
        let sent = known.handoff.end();
        known.handoff.postpone(now);
        self.end_delivery(target, &sent);
    }

    /// Reports that `batch` failed without a response from the target. Delivery is retried with
    /// backoff.
    pub fn delivery_failed(&mut self, batch: u64, error: impl Into<String>, now: Instant) {
        let Some((target, known)) = self.delivering(batch) else { return };
        let sent = known.handoff.end();
        known.handoff.failed(target, error.into(), false, now);
        self.end_delivery(target, &sent);
    }

    /// Handles timers: expires best-effort hints and resumes deliveries whose delay has elapsed.
    ///
    /// The driver must call this at the time returned by [`next_wake`](Self::next_wake), and may
    /// call it more often. `wall_ms` is the current time in milliseconds since the Unix epoch.
    pub fn tick(&mut self, now: Instant, wall_ms: u64) {
        self.clock = Some((now, wall_ms));
        self.expire(now, wall_ms);
        let due: Vec<NodeId> = self
            .targets
            .iter()
            .filter(|(_, known)| known.handoff.may_begin(now))
            .map(|(&target, _)| target)
            .collect();
        for target in due {
            self.deliver(target, now);
        }
    }

    /// The time at which [`tick`](Self::tick) should next be called, or `None` if no timer is
    /// pending. The time may be in the past.
    #[must_use]
    pub fn next_wake(&self) -> Option<Instant> {
        let retry = self.targets.values().filter_map(|known| known.handoff.next_wake()).min();
        [retry, self.sweep.next_wake()].into_iter().flatten().min()
    }

    /// Returns the next action for the caller to execute, or `None` if no action is pending.
    pub fn poll_action(&mut self) -> Option<HintAction> {
        self.actions.pop_front()
    }

    /// Whether [`poll_action`](Self::poll_action) would return an action.
    #[doc(hidden)]
    #[must_use]
    pub fn has_action(&self) -> bool {
        !self.actions.is_empty()
    }

    /// The total size of all hints in bytes, including those that are not yet durable. It exceeds
    /// [`HintOptions::max_bytes`] only if the hints [loaded](Self::restore) at startup already
    /// exceeded that limit.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.totals.bytes + self.totals.pending_bytes
    }

    /// A lower bound on the version timestamps of all hints, whether they are durable, being
    /// written or waiting to be accepted. Returns `None` if there are no hints.
    #[must_use]
    pub fn oldest_version(&self) -> Option<Timestamp> {
        let queued = self.oldest.version.filter(|_| self.totals.count > 0);
        self.pending().map(|(_, oldest)| oldest).chain(queued).min()
    }

    /// For each target, a lower bound on the hints that are being written or wait to be accepted.
    #[doc(hidden)]
    #[must_use]
    pub fn oldest_pending(&self) -> Vec<(NodeId, Timestamp)> {
        let mut oldest: Vec<_> = self.pending().collect();
        oldest.sort_unstable();
        oldest.dedup_by_key(|(target, _)| *target);
        oldest
    }

    fn pending(&self) -> impl Iterator<Item = (NodeId, Timestamp)> {
        let active = self.targets.iter().flat_map(|(target, known)| {
            known.pairs.values().flat_map(Pair::all).map(|held| (*target, held))
        });
        let awaiting_space = self.awaiting_space.iter().map(|it| (it.target, &it.held));
        active.chain(awaiting_space).map(|(target, held)| (target, held.record.oldest_timestamp()))
    }

    /// Returns statistics for all hints. `wall_ms` is the current time in milliseconds since the
    /// Unix epoch.
    #[must_use]
    pub fn stats(&self, wall_ms: u64) -> HintStats {
        let oldest_age_ms = self.targets.values().map(|known| known.oldest_age_ms(wall_ms)).max();
        HintStats { oldest_age_ms: oldest_age_ms.unwrap_or(0), ..self.totals }
    }

    /// Returns statistics for each known target, ordered by node id.
    pub fn targets(&self, wall_ms: u64) -> impl Iterator<Item = TargetStats> + '_ {
        self.targets.iter().map(move |(&target, known)| TargetStats {
            target,
            count: known.count,
            bytes: known.bytes,
            oldest_age_ms: known.oldest_age_ms(wall_ms),
            state: known.handoff.state(),
            window: known.handoff.window(),
            last_error: known.handoff.last_error().map(str::to_owned),
        })
    }

    /// Accepts or rejects an offer, or queues it until space is free. The lookup of the stored hint
    /// for this target and key must have finished.
    fn decide(&mut self, offer: u64, target: NodeId, key: &Key, held: Held) {
        let known = self.targets.get(&target).and_then(|known| known.pairs.get(key));
        let Some(pair) = known else { return };
        if let Some(answer) = pair.answer(&held) {
            return self.actions.push_back(HintAction::Answer { offer, answer });
        }
        if held.kind == HintKind::BEST_EFFORT && self.options.ttl.is_zero() {
            return self.refuse(offer, HintRefusal::SwitchedOff);
        }
        let joined = pair.joined(held.clone());
        if !quorate_record::internal::is_storable(key, &joined.record) {
            return self.refuse(offer, HintRefusal::Full);
        }
        if !self.has_space(joined.frame_bytes()) {
            let may_wait = held.kind == HintKind::REQUIRED
                && self.awaiting_space.len() < self.max_awaiting_space;
            if !may_wait || !self.sweep.may_find() {
                return self.refuse(offer, HintRefusal::Full);
            }
            self.change(target, key, |pair| pair.awaiting_space += 1);
            let key = key.clone();
            let bytes = joined.frame_bytes();
            return self.awaiting_space.push_back(AwaitingSpace {
                offer,
                target,
                key,
                held,
                bytes,
            });
        }
        if buggify!(RefuseHint) {
            return self.refuse(offer, HintRefusal::Full);
        }
        let id = self.take_id();
        let by = joined.record.version;
        let superseded = joined.record != held.record;
        let hint = joined.to_hint(target, key);
        self.change(target, key, |pair| pair.begin(id, joined));
        self.persisting.insert(id, (target, key.clone()));
        self.actions.push_back(HintAction::Persist { id, hint });
        let answer =
            if superseded { Offer::Superseded { by, after: Some(id) } } else { Offer::Keep { id } };
        self.actions.push_back(HintAction::Answer { offer, answer });
    }

    fn refuse(&mut self, offer: u64, why: HintRefusal) {
        self.totals.refused += 1;
        self.actions.push_back(HintAction::Answer { offer, answer: Offer::Refused(why) });
    }

    /// Removes the hint for `record` after the target has stored the record or permanently rejected
    /// it.
    fn taken(&mut self, target: NodeId, key: &Key, record: &Record) {
        let version = self.change(target, key, |pair| pair.taken(record));
        if let Some(version) = version {
            self.forget(target, key, version);
        }
    }

    fn forget(&mut self, target: NodeId, key: &Key, version: Version) {
        self.mark_changed(target, key);
        self.actions.push_back(HintAction::Forget { target, key: key.clone(), version });
    }

    /// Notes that a hint was modified in the durable queue, so that the results of pending reads
    /// are treated as stale for it.
    fn mark_changed(&mut self, target: NodeId, key: &Key) {
        if self.oldest.pending_requests > 0 {
            self.changed.insert((target, key.clone()));
        }
    }

    /// Clears the in-flight flag on the hints of a batch.
    fn end_delivery(&mut self, target: NodeId, sent: &[(Key, Record)]) {
        for (key, _) in sent {
            self.change(target, key, |pair| pair.delivering = false);
        }
    }

    /// Starts reading the next batch for `target`, if the target is ready for one and has hints.
    fn deliver(&mut self, target: NodeId, now: Instant) {
        let Some(known) = self.targets.get_mut(&target) else { return };
        if !known.handoff.may_begin(now) {
            return;
        }
        if known.count == 0 {
            known.handoff.end(); // the delay has elapsed and no hints are left
            return;
        }
        self.prepare_read();
        let batch = self.take_id();
        let is_gentle = !self.pause.is_zero();
        let max_batch = self.max_batch;
        let handoff = &mut self.target(target).handoff;
        handoff.begin_reading(batch, if is_gentle { GENTLE_WINDOW } else { MAX_WINDOW });
        let max_hints = if buggify!(OneHintABatch) { 1 } else { handoff.batch_len(max_batch) };
        let after = handoff.last_place();
        let max_bytes = MAX_BATCH_BYTES;
        self.actions.push_back(HintAction::Read { target, batch, after, max_hints, max_bytes });
    }

    fn delivering(&mut self, batch: u64) -> Option<(NodeId, &mut Target)> {
        let mut targets = self.targets.iter_mut();
        targets
            .find(|(_, known)| known.handoff.is_delivering(batch))
            .map(|(&target, known)| (target, known))
    }

    /// Starts tracking changes that could make the result of a new queue read stale.
    fn prepare_read(&mut self) {
        if self.oldest.pending_requests == 0 {
            self.changed.clear();
        }
        self.oldest.read_started();
    }

    /// Updates the counters from the summary that accompanies each read of the durable queue.
    fn learn(&mut self, found: Option<&HintsFound>) {
        self.oldest.read_ended(found.map(|found| found.held.oldest_version));
        let Some(found) = found else { return };
        for (target, bytes) in &found.lost {
            self.count_out(*target, *bytes);
            self.totals.damaged += 1;
        }
        for (target, held) in &found.held.targets {
            if let Some(known) = self.targets.get_mut(target) {
                known.oldest_added_ms = held.oldest_added_ms;
            }
        }
    }

    /// Updates the counters for a hint that has left the durable queue and has no [`Pair`] in
    /// memory.
    fn count_out(&mut self, target: NodeId, bytes: u64) {
        let known = self.target(target);
        known.count = known.count.saturating_sub(1);
        known.bytes = known.bytes.saturating_sub(bytes);
        self.totals.count = self.totals.count.saturating_sub(1);
        self.totals.bytes = self.totals.bytes.saturating_sub(bytes);
    }

    fn has_space(&self, bytes: u64) -> bool {
        self.used_bytes().saturating_add(bytes) <= self.options.max_bytes
    }

    /// Applies `change` to a pair and updates the counters. Removes the pair from memory if it is
    /// now idle.
    fn change<T: Default>(
        &mut self,
        target: NodeId,
        key: &Key,
        change: impl FnOnce(&mut Pair) -> T,
    ) -> T {
        let Some(known) = self.targets.get_mut(&target) else { return T::default() };
        let Some(pair) = known.pairs.get_mut(key) else { return T::default() };
        self.totals.pending_bytes -= pair.pending_bytes();
        let count = u64::from(pair.durable().is_some());
        let bytes = pair.durable_bytes();
        let changed = change(pair);
        let new_count = u64::from(pair.durable().is_some());
        let new_bytes = pair.durable_bytes();
        self.totals.pending_bytes += pair.pending_bytes();
        if pair.is_idle() {
            known.pairs.remove(key);
        }
        // Saturate, because a corrupt hint may already have been subtracted.
        let step = |now: u64, before: u64, after: u64| (now + after).saturating_sub(before);
        self.totals.count = step(self.totals.count, count, new_count);
        self.totals.bytes = step(self.totals.bytes, bytes, new_bytes);
        known.count = step(known.count, count, new_count);
        known.bytes = step(known.bytes, bytes, new_bytes);
        if known.count == 0 {
            known.oldest_added_ms = u64::MAX;
        }
        changed
    }

    fn target(&mut self, target: NodeId) -> &mut Target {
        self.targets.entry(target).or_insert_with(|| Target {
            pairs: BTreeMap::new(),
            count: 0,
            bytes: 0,
            oldest_added_ms: u64::MAX,
            handoff: Handoff::new(),
        })
    }

    fn take_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }
}

impl Target {
    fn oldest_age_ms(&self, wall_ms: u64) -> u64 {
        if self.count == 0 { 0 } else { wall_ms.saturating_sub(self.oldest_added_ms) }
    }
}

impl Oldest {
    /// Adds the version of a hint that has become durable.
    fn add(&mut self, version: Option<Timestamp>) {
        self.version = least(self.version, version);
        self.since_request = least(self.since_request, version);
    }

    fn read_started(&mut self) {
        if self.pending_requests == 0 {
            self.since_request = None;
        }
        self.pending_requests += 1;
    }

    /// Finishes a read of the queue. `version` is the oldest version that the read reported, or
    /// `None` if the read failed.
    fn read_ended(&mut self, version: Option<Option<Timestamp>>) {
        self.pending_requests = self.pending_requests.saturating_sub(1);
        if let Some(version) = version {
            self.version = least(version, self.since_request);
        }
    }
}

/// Finds the target for which `batch` is being read. This is a free function so that it borrows
/// only `targets`, not the whole book.
fn reading(targets: &mut BTreeMap<NodeId, Target>, batch: u64) -> Option<(NodeId, &mut Target)> {
    let mut targets = targets.iter_mut();
    let reading = targets.find(|(_, known)| known.handoff.is_reading(batch));
    reading.map(|(&target, known)| (target, known))
}

fn least(one: Option<Timestamp>, other: Option<Timestamp>) -> Option<Timestamp> {
    [one, other].into_iter().flatten().min()
}
