//! The queue of each key. One round of CASPaxos applies all operations that are waiting, so throughput grows with the queue.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

use quorate_planted::planted;
use quorate_quorum::{
    Outcome, PutError, Quorum, ReplicaRecord, SwapError, SwapEvent, SwapOutcome, SwapReceipt,
};
use quorate_record::{Key, NodeId, Record, Version};

use super::{
    Coordinator,
    pending::{PendingOperation, Sender},
    round::{Round, shared_condition},
    sorted,
    swap::{Purpose, RunningSwap},
};
use crate::{
    Capacity, Evaluated, EvaluationJob, OperationOutcome, OperationResult, Refusal, RequestFailure,
    context::{
        Context,
        ids::IdMap,
        routing::{Origin, Timer},
    },
    request::{
        evaluation::{Attempt, Evaluation},
        redis,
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

    fn remove(&mut self, id: u64) -> Option<PendingOperation> {
        let QueuedOperation { pending, swap } = self.operations.remove(&id)?;
        if swap.is_none() {
            if let Some(waiting) = self.waiting.get_mut(&pending.key) {
                waiting.remove(&id);
            }
            self.waiting_bytes -= pending.operation.value_bytes();
        }
        Some(pending)
    }

    /// The operations among `ids` that have no reply yet.
    fn open<'a>(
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
        let expects_more = self.is_contended(&key, cx);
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
        let condition = shared_condition(self.queues.open(&members).map(|(_, it)| &it.operation));
        let capacity = if expects_more { limit } else { members.len() };
        let purpose = Purpose::Round(Round::new(members, capacity, condition));
        self.begin_swap(id, key.clone(), purpose, deadline, cx);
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
        let late = self.queues.take(&swapping.key, round.room(), id.0);
        self.round_counters.operations += late.len() as u64;
        round.members.extend(&late);
        round.attempt = Some(id.1);
        let attempt = Attempt {
            id,
            latest: found.as_ref().map(|found| found.version),
            found: found.filter(|found| found.is_held).map(|found| found.payload),
            last,
            capacity: round.capacity,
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
        self.evaluate(attempt, swapping, cx);
    }

    /// Applies the members that have not timed out, or passes them to the driver if that may take long.
    fn evaluate(&mut self, attempt: Attempt, swapping: &mut RunningSwap, cx: &mut Context<'_>) {
        let Purpose::Round(round) = &swapping.purpose else { return };
        let now = cx.now.instant;
        let open = self.queues.open(&round.members).filter(|(_, pending)| pending.deadline > now);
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
        let Purpose::Round(round) = &mut swapping.purpose else { return };
        let members = std::mem::take(&mut round.members);
        match result {
            Ok(SwapReceipt { outcome, acks, needed, n }) => {
                let results = match outcome {
                    SwapOutcome::Written { name } => round.take_results(Some(name)),
                    SwapOutcome::Read(found) => {
                        // Writing a sibling set again does not replace an earlier attempt, so that may still appear.
                        if found.is_some_and(|found| found.payload.is_sibling_set()) {
                            for &id in members.iter().filter(|id| round.has_written(**id)) {
                                self.dequeue(id, Ok(lost_to_siblings(needed)), cx);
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
                // The remaining members were not applied, because they or the evaluation had run out of time.
                for id in members {
                    if !self.queues.put_back(id, cx.now.instant) {
                        self.dequeue(id, Err(Refusal::Overloaded), cx);
                    }
                }
            }
            Err(error) => {
                for id in members {
                    self.dequeue(id, Ok(swapping.failure_of(id, error)), cx);
                }
            }
        }
        self.begin_round(&swapping.key, true, cx);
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

    /// Rejects the operations that were forwarded over a connection, unless their round has begun to apply them.
    pub(crate) fn reject_forwarded(&mut self, connection: u64, cx: &mut Context<'_>) {
        let rejected = self.queues.operations.iter().filter(|(_, queued)| {
            let purpose = queued.swap.map(|swap| &self.swaps[&swap].purpose);
            matches!(queued.pending.sender, Sender::Peer(Origin::Peer { via, .. }) if via == connection)
                && matches!(purpose, None | Some(Purpose::Round(Round { attempt: None, .. })))
        });
        for id in sorted(rejected.map(|(id, _)| id)) {
            cx.counters.refused_overloaded += 1;
            self.dequeue(id, Err(Refusal::Overloaded), cx);
        }
    }

    /// Replies to an operation, unless it has its reply already.
    fn dequeue(
        &mut self,
        id: u64,
        outcome: Result<OperationOutcome, Refusal>,
        cx: &mut Context<'_>,
    ) {
        if let Some(pending) = self.queues.remove(id) {
            cx.clear_timer(pending.deadline, Timer::Operation(id));
            self.finish(pending, outcome, cx);
        }
    }
}

/// The outcome of a write that a later attempt could not replace, because it found a sibling set.
fn lost_to_siblings(needed: usize) -> OperationOutcome {
    let error = PutError::TooFewReplicas { needed, acked: 0, outcome: Outcome::Indeterminate };
    OperationOutcome::Failed { failure: RequestFailure::new(error, None, true), version: None }
}

#[cfg(test)]
mod tests;
