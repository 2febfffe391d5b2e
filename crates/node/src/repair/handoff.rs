//! Hinted handoff: accepts hints, persists them, and delivers them to their replicas.
//!
//! Pending writes are required hints with a [target of their own](NodeId::of_pending_writes). The coordinator
//! [delivers](crate::rounds::delivery) them.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::{Duration, Instant},
};

use quorate_hints::{Handed, HintAction, HintBook, HintOptions, HintRefusal, Offer, TargetStats};
use quorate_planted::planted;
use quorate_quorum::Failure;
use quorate_record::{
    Hint, HintKind, HintSummary, HintsFound, Key, NodeId, Record, Timestamp, Version,
};

use crate::{
    Capacity, Limits, NodeOptions, Now, Output, PeerRequest, PeerResponse, PutOutcome, Refusal,
    StoreOp,
    context::{
        Context,
        ids::IdMap,
        routing::Origin,
        waiters::{HintWaiter, RepairCall, RepairStore},
    },
    replica,
};

/// The timeout of a batch. After it, the target gets no hints for a while.
const BATCH_TIMEOUT: Duration = Duration::from_secs(10);

/// A larger value takes much of its buffer, so a copy for each target would cost more memory than it frees.
const MAX_COPIED_BYTES: usize = 2 << 20;

#[derive(Debug)]
pub(crate) struct Handoff {
    book: HintBook,
    /// The waiters for the book's decision, by offer.
    offers: IdMap<HintWaiter>,
    /// The waiters for the store, by hint, each with its outcome if the store succeeds.
    waiters: IdMap<Vec<(HintWaiter, PutOutcome)>>,
    /// Replicas that will not get all of their hints.
    dropped: VecDeque<NodeId>,
    /// Batches that go to several nodes.
    spread: IdMap<Spread>,
    /// The targets whose hints do not go to them, and so do not wait for them.
    bypassed: BTreeSet<NodeId>,
    /// The best-effort hints in the latest batch for each of those.
    best_effort: BTreeMap<NodeId, BTreeSet<(Key, Version)>>,
    /// The reason of the latest failed lookup, for the offers that the book rejects because of it.
    look_up_failure: Refusal,
    /// The batch of pending writes that the coordinator has not taken yet.
    pending_batch: Option<(u64, Vec<(Key, Record)>)>,
    /// The size of the latest such batch.
    pending_batch_len: usize,
}

/// A batch whose hints go to all owners of their keys, because the owners are changing or have changed.
#[derive(Debug)]
struct Spread {
    /// The combined outcome of each hint.
    outcomes: Vec<Option<PutOutcome>>,
    /// For each node that has not responded, the indexes of its hints.
    missing: BTreeMap<NodeId, Vec<usize>>,
}

impl Handoff {
    /// `hints` summarises what the hint queue on the disk holds.
    pub(crate) fn new(
        id: NodeId,
        options: &NodeOptions,
        limits: &Limits,
        hints: &HintSummary,
        now: Now,
    ) -> Self {
        let mut book =
            HintBook::new(HintOptions { max_bytes: options.hint_max_bytes, ttl: options.hint_ttl });
        book.set_max_batch(limits.hint_batch);
        book.set_max_sweep(limits.hint_sweep);
        book.set_max_awaiting_space(limits.hints_awaiting_space);
        // A coordinator whose own store was late or full keeps a hint for itself like for any other replica. The failure
        // detector does not report this node as up.
        book.target_up(id, now.instant);
        book.restore(hints, now.instant, now.wall_ms);
        if hints.targets.contains_key(&NodeId::of_pending_writes()) {
            book.target_up(NodeId::of_pending_writes(), now.instant);
        }
        let dropped = VecDeque::new();
        let offers = IdMap::default();
        let waiters = IdMap::default();
        let spread = IdMap::default();
        Self {
            book,
            offers,
            waiters,
            dropped,
            spread,
            bypassed: BTreeSet::new(),
            best_effort: BTreeMap::new(),
            look_up_failure: Refusal::Damaged,
            pending_batch: None,
            pending_batch_len: 0,
        }
    }

    pub(crate) fn book(&self) -> &HintBook {
        &self.book
    }

    /// The lowest timestamp among the hints that this node holds or is about to hold.
    pub(crate) fn oldest_hint(&self) -> Option<Timestamp> {
        self.book.oldest_version()
    }

    /// Handles a coordinator's request to keep a record for `target` as a fallback, or as a pending write.
    pub(crate) fn accept(
        &mut self,
        origin: Origin,
        target: NodeId,
        key: Key,
        record: Record,
        mut write_floor: Timestamp,
        cx: &mut Context<'_>,
    ) {
        let is_pending_write = target == NodeId::of_pending_writes();
        let refusal = match target == cx.id {
            true => Some(Refusal::Malformed),
            false if is_pending_write => replica::check_version(&record, cx).err(),
            false => replica::check(target, &key, &record, cx).err(),
        };
        let refusal = refusal.or((!cx.epoch.is_keeper).then_some(Refusal::NoHintRoom));
        if let Some(why) = refusal {
            return cx.respond(origin, PeerResponse::Put(PutOutcome::Refused(why)));
        }
        planted!(FloorIgnored, write_floor = Timestamp::ZERO);
        if record.version.timestamp < write_floor {
            let response = PeerResponse::Put(PutOutcome::Below(write_floor));
            return cx.respond_as_replica(cx.is_voting, origin, response);
        }
        if is_pending_write {
            self.book.target_up(target, cx.now.instant);
        }
        let hint = Hint { target, key, record, kind: HintKind::Owed, added_ms: cx.now.wall_ms };
        self.offer(hint, HintWaiter::Fallback(origin), cx.now.instant);
    }

    /// Offers a hint to the book. The waiter gets the outcome once it is durable.
    pub(crate) fn offer(&mut self, mut hint: Hint, waiter: HintWaiter, now: Instant) {
        // The hint may be held for hours, and must not keep a receive buffer alive.
        hint.key = hint.key.detached();
        if hint.record.value.as_ref().is_some_and(|value| value.len() <= MAX_COPIED_BYTES) {
            hint.record = hint.record.detached();
        }
        let offer = self.book.offer(hint, now);
        self.offers.insert(offer, waiter);
    }

    fn answered(&mut self, offer: u64, answer: Offer, cx: &mut Context<'_>) {
        let Some(waiter) = self.offers.remove(&offer) else { return };
        let (after, outcome) = match answer {
            Offer::Keep { id } => (Some(id), PutOutcome::Stored),
            Offer::AlreadyHeld { after } => (after, PutOutcome::Stored),
            Offer::Superseded { by, after } => (after, PutOutcome::Superseded(by)),
            Offer::Refused(HintRefusal::Full | HintRefusal::SwitchedOff) => {
                cx.note_usage(Capacity::HintsAwaitingSpace, self.book.awaiting_space());
                (None, PutOutcome::Refused(Refusal::NoHintRoom))
            }
            Offer::Refused(HintRefusal::Unreadable) => {
                (None, PutOutcome::Refused(self.look_up_failure.clone()))
            }
        };
        planted!(HintAckedEarly, return cx.report_hint(waiter, outcome));
        match after {
            Some(id) => self.waiters.entry(id).or_default().push((waiter, outcome)),
            None => cx.report_hint(waiter, outcome),
        }
    }

    /// Handles the result of persisting a hint.
    pub(crate) fn persisted(
        &mut self,
        id: u64,
        outcome: &Result<(), Refusal>,
        cx: &mut Context<'_>,
    ) {
        self.book.persisted(id, outcome.is_ok(), cx.now.instant);
        for (waiter, success) in self.waiters.remove(&id).unwrap_or_default() {
            let outcome = match outcome {
                Ok(()) => success,
                Err(why) => PutOutcome::Refused(why.clone()),
            };
            cx.report_hint(waiter, outcome);
        }
    }

    /// The store has looked up the hint that it holds for a target and key.
    pub(crate) fn looked_up(&mut self, id: u64, held: Result<Option<Hint>, Refusal>) {
        self.book.looked_up(id, held.map_err(|why| self.look_up_failure = why));
    }

    /// The store has read a batch of hints.
    pub(crate) fn batch_read(
        &mut self,
        batch: u64,
        found: Result<HintsFound, Refusal>,
        now: Instant,
    ) {
        let hints = found.as_ref().map_or(&[][..], |found| &found.hints);
        if let Some(first) = hints.first().filter(|it| self.bypassed.contains(&it.target)) {
            let best_effort = hints.iter().filter(|hint| {
                planted!(HintsForSuspendedDropped, return true);
                hint.kind == HintKind::BEST_EFFORT
            });
            self.best_effort.insert(
                first.target,
                best_effort.map(|it| (it.key.clone(), it.record.version)).collect(),
            );
        }
        self.book.read(batch, found.ok(), now);
    }

    /// The store has read best-effort hints that may have expired.
    pub(crate) fn expiry_read(&mut self, found: Result<HintsFound, Refusal>, now: Instant) {
        self.book.swept(found.ok(), now);
    }

    /// Makes room for the writes of clients. Anti-entropy repairs the targets instead.
    pub(crate) fn evict_best_effort(&mut self) {
        self.book.evict_best_effort();
    }

    pub(crate) fn target_up(&mut self, target: NodeId, now: Instant) {
        self.book.target_up(target, now);
    }

    pub(crate) fn target_down(&mut self, target: NodeId) {
        if !self.bypassed.contains(&target) {
            self.book.target_down(target);
        }
    }

    pub(crate) fn next_wake(&self) -> Option<Instant> {
        self.book.next_wake()
    }

    pub(crate) fn tick(&mut self, now: Now) {
        self.book.tick(now.instant, now.wall_ms);
    }

    /// Whether [`run`](Self::run) has something to do.
    pub(crate) fn has_action(&self) -> bool {
        self.book.has_action()
    }

    /// Executes the book's actions.
    pub(crate) fn run(&mut self, cx: &mut Context<'_>) {
        self.book.set_pause(cx.load.pause);
        while let Some(action) = self.book.poll_action() {
            match action {
                HintAction::Persist { id, hint } => {
                    cx.store(StoreOp::PersistHint { hint }, RepairStore::Hint { id });
                }
                HintAction::LookUp { id, target, key } => {
                    let request = StoreOp::LookUpHint { target, key };
                    cx.store(request, RepairStore::HintLookUp { id });
                }
                HintAction::Answer { offer, answer } => self.answered(offer, answer, cx),
                // Clients have priority, and nothing waits for this batch.
                HintAction::Read { batch, .. } if cx.load.is_overloaded => {
                    self.book.postponed(batch, cx.now.instant);
                }
                HintAction::Read { target, batch, after, max_hints, max_bytes } => {
                    let request = StoreOp::ReadHints { target, after, max_hints, max_bytes };
                    cx.store(request, RepairStore::HintBatch { batch });
                }
                HintAction::Sweep { after, added_until_ms, max_hints } => {
                    let request = StoreOp::ReadBestEffortHints { after, added_until_ms, max_hints };
                    cx.store(request, RepairStore::HintExpiry);
                }
                HintAction::Deliver { target, batch, hints } => {
                    self.deliver(target, batch, hints, cx);
                }
                HintAction::Forget { target, key, version } => {
                    cx.output(Output::Store {
                        id: 0,
                        op: StoreOp::ForgetHint { target, key, version },
                    });
                }
                HintAction::Dropped { target, .. } => self.dropped.push_back(target),
            }
        }
    }

    fn deliver(
        &mut self,
        target: NodeId,
        batch: u64,
        mut hints: Vec<(Key, Record)>,
        cx: &mut Context<'_>,
    ) {
        self.book.set_batches_at_once(target, cx.distances.batches_at_once(target));
        let best_effort = self
            .best_effort
            .remove(&target)
            .filter(|_| cx.is_suspended(target))
            .unwrap_or_default();
        // The hints of a sealed node could bring back keys that were deleted without it.
        let is_discarded = |(key, record): &(Key, Record)| {
            cx.epoch.is_sealed(cx.id) || best_effort.contains(&(key.clone(), record.version))
        };
        if hints.iter().all(is_discarded) {
            self.book.set_pause(Duration::ZERO);
            return self.book.delivered(batch, &vec![Handed::Dead; hints.len()], cx.now.instant);
        }
        if target == NodeId::of_pending_writes() {
            self.pending_batch_len = hints.len();
            self.pending_batch = Some((batch, hints));
            return;
        }
        replica::strip_expired(&mut hints, cx);
        let goes_to: Vec<_> = hints.iter().map(|(key, _)| cx.hint_goes_to(target, key)).collect();
        if goes_to.iter().all(Option::is_none) {
            let body = PeerRequest::Merge { records: hints };
            cx.call_within(BATCH_TIMEOUT, target, body, RepairCall::Handoff { batch });
            return;
        }
        let outcomes = vec![None; hints.len()];
        let mut parts: BTreeMap<NodeId, (Vec<usize>, Vec<_>)> = BTreeMap::new();
        for (place, (hint, owners)) in hints.into_iter().zip(goes_to).enumerate() {
            for owner in owners.unwrap_or_else(|| vec![target]) {
                let (places, records) = parts.entry(owner).or_default();
                places.push(place);
                records.push(hint.clone());
            }
        }
        let missing = parts.iter().map(|(&owner, (places, _))| (owner, places.clone())).collect();
        self.spread.insert(batch, Spread { outcomes, missing });
        for (owner, (_, records)) in parts {
            let body = PeerRequest::Merge { records };
            cx.call_within(BATCH_TIMEOUT, owner, body, RepairCall::Handoff { batch });
        }
    }

    /// Starts to deliver the hints for nodes that are suspended or have left the cluster. They go to the current owners.
    pub(crate) fn begin_epoch(&mut self, is_member: impl Fn(NodeId) -> bool, cx: &Context<'_>) {
        self.spread.clear();
        let targets = self.book.targets(cx.now.wall_ms).map(|it| it.target);
        let bypassed = targets
            .filter(|it| !is_member(*it) || cx.epoch.is_sealed(cx.id))
            .chain(cx.epoch.suspended.iter().copied());
        let bypassed: BTreeSet<NodeId> = bypassed.collect();
        for &target in self.bypassed.difference(&bypassed).filter(|it| cx.is_marked_down(**it)) {
            self.book.target_down(target);
        }
        for &target in &bypassed {
            self.book.target_up(target, cx.now.instant);
        }
        self.bypassed = bypassed;
    }

    /// The next batch of pending writes to deliver, with its id.
    pub(crate) const fn poll_pending_writes(&mut self) -> Option<(u64, Vec<(Key, Record)>)> {
        self.pending_batch.take()
    }

    /// Drops a pending write, unless a later one has replaced it.
    pub(crate) fn confirm(&mut self, key: &Key, record: Record) {
        self.book.withdraw(NodeId::of_pending_writes(), key.clone(), record);
    }

    /// Ends a batch of pending writes. Backing off after an incomplete one would delay the keys that have a majority.
    pub(crate) fn pending_writes_delivered(&mut self, batch: u64, is_complete: bool, now: Instant) {
        if is_complete {
            self.book.delivered(batch, &vec![Handed::Taken; self.pending_batch_len], now)
        } else {
            self.book.postpone_delivery(batch, now)
        }
    }

    /// The pending writes of this node, if it has ever had any.
    pub(crate) fn pending_writes(&self, wall_ms: u64) -> Option<TargetStats> {
        self.book.targets(wall_ms).find(|it| it.target == NodeId::of_pending_writes())
    }

    /// How many hints this node holds, including pending writes.
    pub(crate) fn count(&self) -> u64 {
        self.book.targets(0).map(|target| target.count).sum()
    }

    /// The next replica for which a hint was dropped. It needs an exchange to get the record.
    pub(crate) fn poll_dropped(&mut self) -> Option<NodeId> {
        self.dropped.pop_front()
    }

    /// Handles the response to a batch, or its failure.
    pub(crate) fn delivered(
        &mut self,
        batch: u64,
        from: NodeId,
        outcome: Result<PeerResponse, Failure>,
        cx: &mut Context<'_>,
    ) {
        let outcome = match (outcome, self.spread.remove(&batch)) {
            (Ok(PeerResponse::Merged(part)), Some(mut spread)) => {
                spread.answered(from, part);
                if !spread.missing.is_empty() {
                    self.spread.insert(batch, spread);
                    return;
                }
                Ok(PeerResponse::Merged(spread.outcomes.into_iter().flatten().collect()))
            }
            (outcome, _) => outcome,
        };
        let now = cx.now.instant;
        let error = match outcome {
            Ok(PeerResponse::Merged(outcomes)) => {
                let newer = |outcome: &&PutOutcome| matches!(outcome, PutOutcome::Superseded(_));
                cx.counters.hints_superseded += outcomes.iter().filter(newer).count() as u64;
                let handed: Vec<Handed> = outcomes.iter().map(handed).collect();
                return self.book.delivered(batch, &handed, now);
            }
            Ok(PeerResponse::Refused(why @ Refusal::Overloaded)) => {
                return self.book.target_busy(batch, why.to_string(), now);
            }
            Ok(PeerResponse::Refused(why)) => why.to_string(),
            Ok(_) => "an answer to something else".to_owned(),
            Err(_) => "no answer".to_owned(),
        };
        self.book.delivery_failed(batch, error, now);
    }
}

impl Spread {
    /// Adds one node's outcomes. A hint is delivered when every owner has it or a newer record.
    fn answered(&mut self, from: NodeId, part: Vec<PutOutcome>) {
        let places = self.missing.remove(&from).unwrap_or_default();
        for (place, outcome) in places.into_iter().zip(part) {
            let known = &mut self.outcomes[place];
            let is_worse = match known {
                None | Some(PutOutcome::Below(_)) => true,
                Some(PutOutcome::Refused(_)) => false,
                Some(_) => matches!(outcome, PutOutcome::Refused(_)),
            };
            if is_worse {
                *known = Some(outcome);
            }
        }
    }
}

fn handed(outcome: &PutOutcome) -> Handed {
    match outcome {
        PutOutcome::Stored | PutOutcome::Superseded(_) => Handed::Taken,
        // Below the target's purge horizon: the record was deleted, or never acknowledged.
        PutOutcome::Below(_) => Handed::Dead,
        PutOutcome::Refused(_) => Handed::Refused,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        context::{routing::Internal, waiters::StoreWaiter},
        testing::{START_MS, Surroundings, id, key, record},
    };

    const ORIGIN: Origin = Origin::Own { call: 9 };

    fn handoff(surroundings: &mut Surroundings) -> Handoff {
        let cx = surroundings.context();
        Handoff::new(cx.id, cx.options, cx.limits, &HintSummary::default(), cx.now)
    }

    #[test]
    fn a_hint_is_acknowledged_once_it_is_durable() {
        let full = Refusal::DiskFull;
        let cases = [(Ok(()), PutOutcome::Stored), (Err(full.clone()), PutOutcome::Refused(full))];
        for (persisted, outcome) in cases {
            let mut surroundings = Surroundings::new(4);
            let mut handoff = handoff(&mut surroundings);
            let cx = &mut surroundings.context();
            handoff.accept(ORIGIN, id("n2"), key("cat"), record(0), Timestamp::ZERO, cx);
            handoff.run(cx);
            let stores = surroundings.stores();
            let [(_, StoreWaiter::Repair(RepairStore::HintLookUp { id: look_up }))] = stores[..]
            else {
                panic!("{stores:?}")
            };
            handoff.looked_up(look_up, Ok(None));
            handoff.run(&mut surroundings.context());
            let stores = surroundings.stores();
            let [
                (StoreOp::PersistHint { .. }, StoreWaiter::Repair(RepairStore::Hint { id: hint })),
            ] = stores[..]
            else {
                panic!("{stores:?}")
            };
            assert_eq!(surroundings.internal(), []);
            handoff.persisted(hint, &persisted, &mut surroundings.context());
            let expected = Internal::Hint { waiter: HintWaiter::Fallback(ORIGIN), outcome };
            assert_eq!(surroundings.internal(), [expected]);
        }
    }

    #[test]
    fn a_record_below_the_write_floor_is_no_hint() {
        let mut surroundings = Surroundings::new(4);
        let mut handoff = handoff(&mut surroundings);
        let floor = Timestamp::from_wall_ms(START_MS + 5);
        let cx = &mut surroundings.context();
        handoff.accept(ORIGIN, id("n2"), key("cat"), record(0), floor, cx);
        let response = PeerResponse::Put(PutOutcome::Below(floor));
        assert_eq!(surroundings.internal(), [Internal::Response { call: 9, response }]);
        assert_eq!(handoff.oldest_hint(), None);
    }
}
