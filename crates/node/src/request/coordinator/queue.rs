//! The queue of each key. One round of CASPaxos applies all operations that are waiting, so throughput grows with the queue.

mod results;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

use quorate_planted::planted;
use quorate_quorum::{
    PutError, Quorum, ReplicaRecord, SwapError, SwapEvent, SwapOutcome, SwapReceipt,
};
use quorate_record::{Key, NodeId, Record, Version};

use super::{
    Coordinator,
    pending::{PendingOperation, Sender},
    retry::indeterminate,
    round::{Round, shared_condition},
    sorted,
    swap::{Purpose, RunningSwap, is_about_clocks},
};
use crate::{
    Capacity, Evaluated, EvaluationJob, OperationOutcome, OperationResult, PeerResponse, Refusal,
    context::{
        Context,
        ids::IdMap,
        routing::{Origin, Timer},
    },
    request::{
        evaluation::{Attempt, Evaluation},
        redis,
        stored_results::results_of,
    },
};

/// The operations that this node coordinates, from their arrival to their reply.
#[derive(Debug, Default)]
pub(super) struct KeyQueues {
    operations: IdMap<QueuedOperation>,
    /// The ids of the operations that wait for a round. A key has an entry while one of its rounds is running.
    waiting: BTreeMap<Key, BTreeSet<u64>>,
    /// The size of the values of those operations.
    waiting_bytes: usize,
}

#[derive(Debug)]
struct QueuedOperation {
    pending: PendingOperation,
    /// The id of the swap that runs its round; `None` while it waits.
    swap: Option<u64>,
}

impl KeyQueues {
    /// The number of operations that wait for a round, or are part of one.
    pub(super) fn len(&self) -> usize {
        self.operations.len()
    }

    /// The number of running rounds.
    pub(super) fn rounds(&self) -> usize {
        self.waiting.len()
    }

    /// Whether a peer has sent any of the operations.
    pub(super) fn has_forwarded(&self) -> bool {
        self.operations.values().any(|queued| matches!(queued.pending.sender, Sender::Peer(_)))
    }

    /// Whether a round of this key is running.
    pub(super) fn is_busy(&self, key: &Key) -> bool {
        self.waiting.contains_key(key)
    }

    /// Moves the oldest `limit` operations that wait for a key into a round, and returns their ids.
    fn take(&mut self, key: &Key, limit: usize, swap: u64) -> Vec<u64> {
        let Some(waiting) = self.waiting.get_mut(key) else { return Vec::new() };
        let ids: Vec<u64> = std::iter::from_fn(|| waiting.pop_first()).take(limit).collect();
        for id in &ids {
            let queued = self.operations.get_mut(id).expect("it is waiting");
            queued.swap = Some(swap);
            self.waiting_bytes -= queued.pending.operation.value_bytes();
        }
        ids
    }

    /// Returns an operation that its round has not applied to the queue, unless it has timed out. Returns whether it has.
    fn put_back(&mut self, id: u64, now: Instant) -> bool {
        let Some(queued) = self.operations.get_mut(&id).filter(|it| it.pending.deadline > now)
        else {
            return false;
        };
        queued.swap = None;
        self.waiting.entry(queued.pending.key.clone()).or_default().insert(id);
        self.waiting_bytes += queued.pending.operation.value_bytes();
        true
    }

    fn remove(&mut self, id: u64, cx: &mut Context<'_>) -> Option<PendingOperation> {
        let QueuedOperation { pending, swap } = self.operations.remove(&id)?;
        cx.clear_timer(pending.deadline, Timer::Operation(id));
        if swap.is_none() {
            if let Some(waiting) = self.waiting.get_mut(&pending.key) {
                waiting.remove(&id);
            }
            self.waiting_bytes -= pending.operation.value_bytes();
        }
        Some(pending)
    }

    /// The operations that wait for the next round of a key.
    pub(super) fn waiting_for(&self, key: &Key) -> impl Iterator<Item = &PendingOperation> {
        self.waiting.get(key).into_iter().flatten().map(|id| &self.operations[id].pending)
    }

    /// Removes the queue of a key whose round has ended, and returns its operations.
    pub(super) fn remove_waiting(
        &mut self,
        key: &Key,
        cx: &mut Context<'_>,
    ) -> Vec<PendingOperation> {
        let ids = self.waiting.remove(key).unwrap_or_default();
        ids.into_iter().filter_map(|id| self.remove(id, cx)).collect()
    }

    /// Removes the one operation that matches.
    pub(super) fn remove_where(
        &mut self,
        matches: impl Fn(&PendingOperation) -> bool,
        cx: &mut Context<'_>,
    ) -> Option<PendingOperation> {
        let (&id, _) = self.operations.iter().find(|(_, queued)| matches(&queued.pending))?;
        self.remove(id, cx)
    }

    /// The operations among `ids` that have no reply yet.
    pub(super) fn open<'a>(
        &'a self,
        ids: &'a [u64],
    ) -> impl Iterator<Item = (u64, &'a PendingOperation)> + Clone {
        ids.iter().filter_map(|id| Some((*id, &self.operations.get(id)?.pending)))
    }

    fn latest_deadline(&self, ids: &[u64]) -> Option<Instant> {
        self.open(ids).map(|(_, pending)| pending.deadline).max()
    }
}

impl Coordinator {
    /// Adds an operation to the queue of its key on this node, and starts a round if none is running.
    pub(super) fn enqueue(&mut self, pending: PendingOperation, cx: &mut Context<'_>) {
        // The next version of this node must reach the operation's lower bound.
        if pending.valid_from() > cx.clock().greatest_version().timestamp
            && cx.observe_version(pending.valid_from()).is_err()
        {
            return self.finish(pending, Err(Refusal::ClockAhead), cx);
        }
        let (key, bytes) = (pending.key.clone(), pending.operation.value_bytes());
        let waiting = self.queues.waiting.get(&key).map(BTreeSet::len);
        if let Some(waiting) = waiting {
            let is_too_large =
                bytes > 0 && self.queues.waiting_bytes + bytes > cx.limits.queued_operation_bytes;
            if is_too_large {
                cx.note_full(Capacity::QueuedOperationBytes);
            }
            if is_too_large || cx.is_full(Capacity::QueuedOperations, waiting) {
                cx.counters.refused_overloaded += 1;
                return self.finish(pending, Err(Refusal::Overloaded), cx);
            }
        }
        let expects_more = self.has_rounds(&key, cx);
        self.note_operation(&pending, cx);
        let id = cx.fresh_id();
        cx.set_timer(pending.deadline, Timer::Operation(id));
        self.queues.operations.insert(id, QueuedOperation { pending, swap: None });
        self.queues.waiting.entry(key.clone()).or_default().insert(id);
        self.queues.waiting_bytes += bytes;
        if waiting.is_none() {
            self.begin_round(&key, expects_more, cx);
        }
    }

    /// Starts a round with the operations that wait for a key. With `expects_more`, it reserves versions for operations that
    /// arrive while the owners persist their promises.
    fn begin_round(&mut self, key: &Key, expects_more: bool, cx: &mut Context<'_>) {
        let (id, limit) = (cx.fresh_id(), cx.limits.round_operations);
        let members = self.queues.take(key, limit, id);
        let Some(deadline) = self.queues.latest_deadline(&members) else {
            self.queues.waiting.remove(key);
            return;
        };
        cx.note_usage(Capacity::RoundOperations, members.len());
        self.round_counters.rounds += 1;
        self.round_counters.operations += members.len() as u64;
        let open = self.queues.open(&members).map(|(_, pending)| pending);
        // An operation that may have taken effect could fail on its own value.
        let condition = shared_condition(open.clone().map(|it| &it.operation))
            .filter(|_| !open.clone().any(PendingOperation::is_in_doubt));
        let gives_way = cx.stores_results
            && open.clone().all(PendingOperation::can_give_way)
            && self.preferred(key, cx) != cx.id;
        let from = open.map(PendingOperation::valid_from).next().unwrap_or_default();
        let held = self.holds.take(key, from, cx);
        let capacity = if expects_more || held.is_some() { limit } else { members.len() };
        let mut round = Round::new(members, capacity, condition);
        round.gives_way = gives_way;
        round.is_key_reused =
            expects_more && cx.recent_rounds.active_promise(key, cx.now.instant).is_some();
        self.begin_swap(id, key.clone(), Purpose::Round(round), held, deadline, cx);
    }

    /// Closes a round to further operations, and applies its members to the record that the owners have reported.
    pub(super) fn begin_evaluation(
        &mut self,
        id: (u64, u32),
        swapping: &mut RunningSwap,
        last: Version,
        found: Option<ReplicaRecord<Version, Record>>,
        cx: &mut Context<'_>,
    ) {
        let Purpose::Round(round) = &mut swapping.purpose else { return };
        // Operations with tickets must not join a round that began below level 5.
        let room = if swapping.stores_results == cx.stores_results { round.room() } else { 0 };
        let late = self.queues.take(&swapping.key, room, id.0);
        self.round_counters.operations += late.len() as u64;
        round.members.extend(&late);
        round.attempt = Some(id.1);
        let record = found.as_ref().map(|found| &found.payload);
        let results = swapping.stores_results.then(|| results_of(record, cx.epoch.floor));
        let attempt = Attempt {
            id,
            latest: found.as_ref().map(|found| found.version),
            found: found.filter(|found| found.is_held).map(|found| found.payload),
            last,
            capacity: round.capacity,
            has_pubsub: cx.stores_results,
            time: cx.unix_time(Quorum::majority(cx.ring.owners())),
            max_value_bytes: cx.requests.max_value_bytes,
        };
        if let Some(deadline) = self.queues.latest_deadline(&late) {
            // A later attempt must not fail these operations on the condition of the others.
            round.condition = None;
            // The owners reported their records before these operations began. Only a successful write shows that the record
            // was still current afterward.
            swapping.swap.write_in_any_case();
            swapping.extend_deadline(deadline);
        }
        if let Some(results) = results {
            self.judge_members(swapping, results, last.timestamp);
        }
        self.evaluate(attempt, swapping, cx);
    }

    /// Applies the members that have not timed out, or passes them to the driver if that may take long.
    fn evaluate(&mut self, attempt: Attempt, swapping: &mut RunningSwap, cx: &mut Context<'_>) {
        let Purpose::Round(round) = &swapping.purpose else { return };
        let now = cx.now.instant;
        let open = self.queues.open(&round.members).filter(|(id, pending)| {
            pending.deadline > now && round.verdicts.iter().all(|(judged, _)| judged != id)
        });
        let operations = open.map(|(id, pending)| (id, &pending.operation));
        if redis::is_quick(
            operations.clone().filter_map(|(_, it)| it.redis()),
            attempt.found.as_ref(),
        ) {
            let evaluation = attempt.evaluate(operations, None);
            return self.end_evaluation(attempt.id.1, evaluation, swapping, cx);
        }
        let operations = operations.map(|(id, operation)| (id, operation.clone())).collect();
        let deadline = self.queues.latest_deadline(&round.members).unwrap_or(now);
        cx.evaluate(EvaluationJob::new(attempt, operations, deadline, cx.clock()));
    }

    /// Continues a round with the result of its job.
    pub(crate) fn evaluated(&mut self, evaluated: Evaluated, cx: &mut Context<'_>) {
        let Evaluated { attempt, evaluation } = evaluated;
        let (id, number) = attempt.id;
        let Some(mut swapping) = self.swaps.remove(&id) else { return };
        if matches!(&swapping.purpose, Purpose::Round(round) if round.attempt == Some(number)) {
            // A member that has timed out meanwhile was reported to have no effect.
            let mut is_outdated = evaluation.results.iter().any(|(member, result)| {
                result.as_ref().is_ok_and(|it| it.written().is_some())
                    && !self.queues.operations.contains_key(member)
            });
            planted!(TimedOutOperationStored, is_outdated = false);
            if is_outdated {
                self.evaluate(attempt, &mut swapping, cx);
            } else {
                self.end_evaluation(number, evaluation, &mut swapping, cx);
            }
        }
        self.run_swap(id, swapping, cx);
    }

    fn end_evaluation(
        &mut self,
        attempt: u32,
        evaluation: Evaluation,
        swapping: &mut RunningSwap,
        cx: &mut Context<'_>,
    ) {
        let Purpose::Round(round) = &mut swapping.purpose else { return };
        let is_changed = evaluation.record.is_some();
        planted!(
            RepliedBeforeDurable,
            if is_changed {
                self.reply_with(evaluation.results.clone(), (&[], 0, 0), cx)
            }
        );
        planted!(
            ReadOnlyRoundUnsettled,
            if !is_changed {
                self.reply_with(evaluation.results.clone(), (&[], 0, 0), cx)
            }
        );
        self.list_results(round, &evaluation);
        round.add(evaluation);
        swapping.swap.handle(SwapEvent::Evaluated { round: attempt, is_changed }, cx.now.instant);
    }

    /// Replies to the operations of a round, and starts the next round of its key.
    pub(super) fn end_round(
        &mut self,
        swapping: &mut RunningSwap,
        result: Result<SwapReceipt<NodeId, Version, Record>, SwapError<Version>>,
        cx: &mut Context<'_>,
    ) {
        if result.is_err() {
            self.note_failed_attempts(swapping);
        }
        let Purpose::Round(round) = &mut swapping.purpose else { return };
        let members = std::mem::take(&mut round.members);
        let is_plain = result.is_ok() && self.queues.open(&members).all(|(_, it)| it.is_plain());
        let has_applied_all = round.verdicts.is_empty();
        match result {
            Ok(SwapReceipt { outcome, acks, needed, n }) => {
                let results = match outcome {
                    SwapOutcome::Written { name } => round.take_results(Some(name)),
                    SwapOutcome::Read(found) => {
                        // Writing a sibling set again does not replace an earlier attempt, so that may still appear.
                        if found.is_some_and(|found| found.payload.is_sibling_set()) {
                            let open = self.queues.open(&members);
                            let lost =
                                open.filter(|(id, it)| round.has_written(*id) || it.is_in_doubt());
                            for id in lost.map(|(id, _)| id).collect::<Vec<_>>() {
                                self.dequeue(id, Ok(indeterminate(None, cx)), cx);
                            }
                        }
                        round.take_results(None)
                    }
                    SwapOutcome::Refused(found) => {
                        let current =
                            found.and_then(|found| found.name.map(|_| found.payload.name()));
                        let now_ms = cx.clock().unix_ms(cx.now);
                        let result = |(id, it): (u64, &PendingOperation)| {
                            (id, Ok(it.operation.result_without_promise(current, now_ms)))
                        };
                        self.queues.open(&members).map(result).collect()
                    }
                };
                self.reply_with(results, (&acks, needed, n), cx);
                self.reply_by_verdicts(round, (&acks, needed, n), cx);
                // The remaining members need a later version, or they or the evaluation had run out of time.
                self.requeue(members, cx);
            }
            Err(error) if round.gives_way && !matches!(error.error, PutError::TimedOut { .. }) => {
                if let Some(why) = swapping.reason.as_ref().filter(|why| is_about_clocks(why)) {
                    for id in &members {
                        if let Some(queued) = self.queues.operations.get_mut(id) {
                            queued.pending.retry.clock_refusal = Some(why.clone());
                        }
                    }
                }
                self.requeue(members, cx);
                self.give_way(&swapping.key, round.returns_copies, cx);
            }
            Err(error) => {
                for id in members {
                    self.dequeue(id, Ok(swapping.failure_of(id, error)), cx);
                }
            }
        }
        if !is_plain {
            cx.recent_rounds.note_update(&swapping.key, cx.now.instant);
        } else if has_applied_all && self.try_to_leave_rounds(&swapping.key, cx) {
            return;
        }
        self.begin_round(&swapping.key, true, cx);
    }

    fn requeue(&mut self, members: Vec<u64>, cx: &mut Context<'_>) {
        for id in members {
            if !self.queues.put_back(id, cx.now.instant) {
                self.dequeue(id, Err(Refusal::Overloaded), cx);
            }
        }
    }

    /// Passes the waiting operations of this node's clients to the preferred coordinator.
    fn give_way(&mut self, key: &Key, returns_copies: bool, cx: &mut Context<'_>) {
        for id in self.queues.waiting.get(key).cloned().unwrap_or_default() {
            let Some(QueuedOperation { pending, .. }) = self.queues.operations.get(&id) else {
                continue;
            };
            if returns_copies && pending.is_retryable() && matches!(pending.sender, Sender::Peer(_))
            {
                self.give_up(id, Some(Refusal::NotOwner), cx);
            } else if pending.can_give_way()
                && let Some(pending) = self.queues.remove(id, cx)
            {
                self.retry_elsewhere(pending, cx);
            }
        }
    }

    /// Returns a forwarded operation to its sender, or reports an unknown outcome to the client. `refusal` is `None` if concurrent
    /// writes are the cause.
    fn give_up(&mut self, id: u64, refusal: Option<Refusal>, cx: &mut Context<'_>) {
        let Some(pending) = self.queues.remove(id, cx) else { return };
        match pending.sender {
            Sender::Peer(_) => {
                self.hand_back(&pending, pending.undecided_response(refusal, cx), cx)
            }
            Sender::Client { .. } => self.finish(pending, Ok(indeterminate(refusal, cx)), cx),
        }
    }

    fn reply_with(
        &mut self,
        results: Vec<(u64, Result<OperationResult, Refusal>)>,
        (acks, needed, n): (&[NodeId], usize, usize),
        cx: &mut Context<'_>,
    ) {
        for (id, result) in results {
            let decided =
                |result| OperationOutcome::Decided { result, acks: acks.to_vec(), needed, n };
            self.dequeue(id, result.map(decided), cx);
        }
    }

    /// Fails an operation at its deadline. Its round continues for the other members.
    pub(crate) fn operation_timed_out(&mut self, id: u64, cx: &mut Context<'_>) {
        let Some(queued) = self.queues.operations.get(&id) else { return };
        let outcome = match queued.swap {
            Some(swap) => {
                let swapping = self.swaps.get(&swap).expect("a round replies to all its members");
                Ok(swapping.failure_of(id, swapping.swap.timeout_error()))
            }
            None => Err(Refusal::Overloaded),
        };
        self.dequeue(id, outcome, cx);
    }

    /// Declines the operations that were forwarded over a connection, unless their round has begun to apply them.
    pub(crate) fn reject_forwarded(&mut self, connection: u64, cx: &mut Context<'_>) {
        let rejected = self.queues.operations.iter().filter(|(_, queued)| {
            let purpose = queued.swap.map(|swap| &self.swaps[&swap].purpose);
            matches!(queued.pending.sender, Sender::Peer(Origin::Peer { via, .. }) if via == connection)
                && queued.pending.retry.attempts.is_empty()
                && matches!(purpose, None | Some(Purpose::Round(Round { attempt: None, .. })))
        });
        for id in sorted(rejected.map(|(id, _)| id)) {
            let pending = self.queues.remove(id, cx).expect("it is queued");
            self.hand_back(&pending, PeerResponse::Declined, cx);
        }
    }

    /// Replies to an operation, unless it has its reply already.
    fn dequeue(
        &mut self,
        id: u64,
        outcome: Result<OperationOutcome, Refusal>,
        cx: &mut Context<'_>,
    ) {
        if let Some(pending) = self.queues.remove(id, cx) {
            self.finish(pending, outcome, cx);
        }
    }
}

#[cfg(test)]
mod tests;
