//! Ends a round: gives each member its outcome or another chance, and schedules the key's next round, as [`next_step`] decides.

use quorate_quorum::{PutError, SwapError, SwapOutcome, SwapReceipt};
use quorate_record::{Key, NodeId, Record, Version};

use super::{
    Proposer, ReadyKey, Return,
    next_step::{KeyUse, Members, Movers, NextRound, Progress, RoundEnd, Workload, next_step},
    round::Round,
    swap::{Purpose, RunningSwap},
};
use crate::{
    OperationOutcome, OperationResult, Refusal,
    context::{
        Context,
        trees::{Event as TreeEvent, RootChange},
    },
    rounds::pending::{Obstacle, PendingOperation, indeterminate},
};

type Receipt = SwapReceipt<NodeId, Version, Record>;

impl Proposer {
    /// Ends the members of a round or returns them to the queue, and makes the key ready for its next round.
    pub(super) fn end_round(
        &mut self,
        swapping: &mut RunningSwap,
        result: Result<Receipt, SwapError<Version>>,
        cx: &mut Context<'_>,
    ) {
        // The members must learn of their doubts before any of them moves to another coordinator.
        if result.is_err() {
            self.note_failed_attempts(swapping);
            self.pass_on_refusal(swapping);
        }
        let Purpose::Round(round) = &mut swapping.purpose else { return };
        debug_assert!(!round.has_ended, "a round ends twice, so its key would get two next rounds");
        let members = std::mem::take(&mut round.members);
        round.has_ended = true;
        round.has_blind_write =
            self.queues.open(&members).any(|(_, it)| it.operation.is_blind_write());
        // This must precede the steps below, which remove the members and the verdicts.
        let end = match &result {
            Ok(_) => RoundEnd::Decided(self.workload(round, &members), progress(round)),
            Err(SwapError { error: PutError::TimedOut { .. }, .. }) => RoundEnd::TimedOut,
            Err(_) => RoundEnd::Failed,
        };
        let decision = next_step(end, round.on_conflict);
        let lock = round.lock().filter(|_| result.is_ok());
        if result.is_ok() {
            self.busy_locks.remove(&swapping.key);
            self.large_roots.note_round(&swapping.key, round, cx);
        }

        match (decision.members, result) {
            (Members::Finish, Ok(receipt)) => {
                self.finish_members(&swapping.key, round, members, receipt, cx);
            }
            (Members::Move(movers), Err(_)) => {
                self.requeue(members, cx);
                self.give_way(&swapping.key, movers, cx);
            }
            (Members::Fail, Err(error)) => self.fail_members(swapping, members, error, cx),
            (Members::Finish, Err(_)) | (Members::Move(_) | Members::Fail, Ok(_)) => {
                unreachable!("exactly the decided rounds finish their members")
            }
        }

        let key = swapping.key.clone();
        if decision.key == KeyUse::Updated {
            cx.recent_rounds.note_update(&key, cx.now.instant);
        }
        let may_leave = decision.key == KeyUse::MayLeaveRounds;
        let next = ReadyKey { key, expects_more: true, may_leave, lock };
        // The queue is read only now, because a member that has returned to it may be a step.
        if decision.next_round == NextRound::AfterFlush && !self.has_waiting_step(&next.key) {
            self.pause(next, cx);
        } else {
            self.ready.push_back(next);
        }
    }

    fn workload(&self, round: &Round, members: &[u64]) -> Workload {
        if !self.queues.open(members).all(|(_, it)| it.is_plain()) {
            Workload::Updates
        } else if round.verdicts.is_empty() {
            Workload::Plain
        } else {
            Workload::PlainWithVerdicts
        }
    }

    fn has_waiting_step(&self, key: &Key) -> bool {
        self.queues.waiting_for(key).any(|(_, it)| it.operation.step().is_some())
    }

    /// Ends the members that a majority has decided, and returns the others to the queue.
    fn finish_members(
        &mut self,
        key: &Key,
        round: &mut Round,
        members: Vec<u64>,
        receipt: Receipt,
        cx: &mut Context<'_>,
    ) {
        let SwapReceipt { outcome, acks, needed, n } = receipt;
        let stored = match &outcome {
            SwapOutcome::Written { .. } => round.record(),
            SwapOutcome::Read(found) => found.as_ref().map(|it| &it.payload),
            SwapOutcome::Refused(_) => None,
        };
        let change = RootChange::of(round.root.as_deref().cloned(), stored, &cx.requests.trees);
        if let Some(change) = change {
            let change = change.awaited(round.waits_for_flush());
            cx.report_to_trees(TreeEvent::RootChanged { key: key.clone(), change });
        }
        // After a refusal, the last evaluation is that of a failed attempt, whose root may have been outdated.
        if let Some(usage) = round.pages().filter(|_| !matches!(outcome, SwapOutcome::Refused(_))) {
            cx.note_lost_page(usage);
        }
        // A sibling set does not replace an earlier attempt, so that may still appear.
        if stored.is_some_and(Record::is_sibling_set) {
            let open = self.queues.open(&members).filter(|(_, it)| !it.operation.is_repeatable());
            let lost = open.filter(|(id, it)| round.has_written(*id) || it.is_in_doubt());
            for id in lost.map(|(id, _)| id).collect::<Vec<_>>() {
                self.end(id, Ok(indeterminate(None, cx)), cx);
            }
        }
        let results = match outcome {
            SwapOutcome::Written { name } => round.take_results(Some(name)),
            SwapOutcome::Read(_) => round.take_results(None),
            // The owners have found the shared condition false, so the round has had no promise to evaluate under.
            SwapOutcome::Refused(found) => {
                let current = found.and_then(|found| found.name.map(|_| found.payload.name()));
                if self.queues.open(&members).any(|(_, it)| it.operation.has_redis_delete()) {
                    cx.note_skipped_delete();
                }
                let now_ms = cx.clock().unix_ms(cx.now);
                let result = |(id, it): (u64, &PendingOperation)| {
                    (id, Ok(it.operation.result_without_promise(current, now_ms)))
                };
                self.queues.open(&members).map(result).collect()
            }
        };
        self.end_decided(results, (&acks, needed, n), cx);
        self.end_by_verdicts(round, (&acks, needed, n), cx);
        // The remaining members wait for a lock or a later version, or they or the evaluation had run out of time.
        self.requeue(members, cx);
    }

    fn fail_members(
        &mut self,
        swapping: &RunningSwap,
        members: Vec<u64>,
        error: SwapError<Version>,
        cx: &mut Context<'_>,
    ) {
        for id in members {
            if swapping.lacks_memory {
                self.note_obstacle(id, Obstacle::Memory);
            }
            self.end(id, Ok(swapping.failure_of(id, error)), cx);
        }
    }

    /// Lets the operations that a failed round has delayed remember its cause, in case they run out of time.
    fn pass_on_refusal(&mut self, swapping: &RunningSwap) {
        let (Some(why), Some(round)) = (&swapping.reason, swapping.round()) else { return };
        let delayed =
            self.queues.open(&round.members).chain(self.queues.waiting_for(&swapping.key));
        let affected = delayed.filter(|(_, it)| !swapping.is_reason_outdated(it.began));
        for id in affected.map(|(id, _)| id).collect::<Vec<_>>() {
            self.queues.get_mut(id).expect("it is queued").retry.note_refusal(Some(why));
        }
    }

    fn requeue(&mut self, members: Vec<u64>, cx: &mut Context<'_>) {
        for id in members {
            if !self.queues.put_back(id, cx.now.instant) {
                self.end(id, self.outcome_in_queue(id, cx), cx);
            }
        }
    }

    /// Returns the waiting operations that can go to the preferred coordinator.
    fn give_way(&mut self, key: &Key, movers: Movers, cx: &mut Context<'_>) {
        let why = |(id, it): (u64, &PendingOperation)| {
            if !it.is_from_peer() {
                it.can_give_way().then_some((id, Return::GaveWay))
            } else if movers == Movers::OwnAndForwarded && it.is_retryable() {
                // Only the client's node chooses a coordinator. This refusal makes it try the key's first choice.
                Some((id, Return::Undecided(Some(Refusal::NotOwner))))
            } else {
                None
            }
        };
        for (id, why) in self.queues.waiting_for(key).filter_map(why).collect::<Vec<_>>() {
            self.give_back(id, why, cx);
        }
    }

    /// Ends operations with the results that this majority has decided.
    pub(super) fn end_decided(
        &mut self,
        results: Vec<(u64, Result<OperationResult, Refusal>)>,
        (acks, needed, n): (&[NodeId], usize, usize),
        cx: &mut Context<'_>,
    ) {
        for (id, result) in results {
            let decided =
                |result| OperationOutcome::Decided { result, acks: acks.to_vec(), needed, n };
            self.end(id, result.map(decided), cx);
        }
    }
}

fn progress(round: &Round) -> Progress {
    if round.waits_for_flush() && round.record().is_none() {
        Progress::NeedsFlush
    } else {
        Progress::Possible
    }
}
