//! The steps of a round until its write: it takes its members from the queue, and applies them to the current record.

use std::time::Instant;

use quorate_planted::planted;
use quorate_quorum::{Quorum, ReplicaRecord, SwapEvent};
use quorate_record::{Key, Record, Timestamp, Version};

use super::{
    Proposer, ReadyKey,
    locks::Rank,
    memory::AfterGrant,
    next_step::OnConflict,
    round::{Round, shared_condition},
    swap::{Purpose, RunningSwap},
};
use crate::{
    Capacity,
    api::roots::{oversized_root_bytes, root_value},
    context::Context,
    jobs::EvaluationJob,
    request::{redis, stored_results::results_of},
    rounds::{
        evaluation::{Attempt, Evaluation},
        forwarder::Preference,
        pending::PendingOperation,
    },
};

impl Proposer {
    /// Starts a round with the operations that wait for a key, or removes its queue if there are none.
    pub(crate) fn start_round(
        &mut self,
        ReadyKey { key, expects_more, may_leave, lock }: ReadyKey,
        preference: &Preference,
        cx: &mut Context<'_>,
    ) {
        debug_assert!(
            !self.blocked.contains_key(&key) && !self.paused.contains_key(&key),
            "a key is ready while it is blocked or paused"
        );
        let found = lock.map(|it| *it).or_else(|| self.held_promises.lock(&key, cx));
        if let Some(lock) = found {
            self.busy_locks.insert(&key, lock, cx);
        } else if self.awaits_large_flush(&key, cx) {
            return self.pause(ReadyKey::new(key, expects_more), cx);
        }
        let lock = found
            .or_else(|| self.busy_locks.get(&key, cx).filter(|it| self.all_wait_for(&key, it)));
        if let Some(lock) = lock {
            self.redirect_lock_waiters(&key, &lock, preference, cx);
            if self.block(&key, lock) {
                return;
            }
        }
        if may_leave && lock.is_none() && self.try_to_leave_rounds(&key, cx) {
            return;
        }
        let id = cx.fresh_id();
        let limit = cx.limits.round_operations;
        // A put that is too new for the held promise loses no time by waiting for the next one, which this round asks for.
        let promised = self.held_promises.timestamp(&key).filter(|_| lock.is_none());
        let count = promised.map(|it| self.count_accepting(&key, it, limit, cx));
        let count = count.filter(|it| *it > 0).unwrap_or(limit);
        let members = self.queues.take(&key, count, lock.as_ref(), id);
        let Some(deadline) = self.queues.latest_deadline(&members) else {
            self.queues.close(&key, cx);
            return;
        };
        cx.note_usage(Capacity::RoundOperations, members.len());
        self.counters.rounds += 1;
        self.counters.operations += members.len() as u64;
        let open = self.queues.open(&members).map(|(_, pending)| pending);
        let writes_absent_key = cx.absent_deletes.are_recorded(cx.now.instant)
            && open.clone().any(|it| it.operation.has_redis_delete());
        // An operation that may have taken effect could fail on its own value.
        let condition = shared_condition(open.clone().map(|it| &it.operation))
            .filter(|_| !writes_absent_key && !open.clone().any(PendingOperation::is_in_doubt));
        let gives_way = open.clone().all(PendingOperation::can_give_way)
            && preference.preferred(&key, cx) != cx.id;
        // An unlock gets the first of the reserved versions.
        let first_above = open.clone().filter_map(|it| Some(it.operation.step()?.above())).max();
        let last_above = first_above.map(|it| it.bits().saturating_add(limit as u64));
        let latest = open.clone().map(|it| it.began).max();
        let mut second = latest.map(|at| second_of(at, cx));
        planted!(RoundBeforeItsSecond, second = None);
        let arrival = open.clone().filter_map(|it| earliest_date(it, cx)).max().max(second);
        let ends_first_use = open.clone().all(|it| Rank::of(it) == Rank::Unlock)
            && self.held_promises.is_from_first_round(&key);
        let from = open.map(PendingOperation::valid_from).next().unwrap_or_default();
        let from = from.max(last_above.map_or(Timestamp::ZERO, Timestamp::from_bits));
        let from = from.max(arrival.unwrap_or_default());
        let held = self.held_promises.take(&key, from, cx);
        let spare = if held.is_none() { self.spare_version(&members, from, cx) } else { None };
        let has_room = held.is_some() || (expects_more && spare.is_none());
        let capacity = if has_room { limit } else { members.len() };
        let mut round = Round::new(members, capacity, condition);
        round.spare_version = spare;
        round.on_conflict = if gives_way { OnConflict::GiveWay } else { OnConflict::Compete };
        round.is_key_reused = expects_more
            && !ends_first_use
            && cx.recent_rounds.active_promise(&key, cx.now.instant).is_some();
        self.begin_swap(id, key, Purpose::Round(round), held, deadline, cx);
    }

    /// Takes a [spare version](super::spare_versions) for a round whose only member is a lock.
    fn spare_version(
        &mut self,
        members: &[u64],
        from: Timestamp,
        cx: &Context<'_>,
    ) -> Option<Version> {
        planted!(LateLockOutbidsUnlocks, return None);
        let &[member] = members else { return None };
        let pending = self.queues.get(member)?;
        let Rank::Lock(holder) = Rank::of(pending) else { return None };
        self.spare_versions.take(holder, &pending.key, from, cx)
    }

    /// How many operations at the front of a key's queue may get a version with this timestamp, up to `limit`.
    fn count_accepting(&self, key: &Key, date: Timestamp, limit: usize, cx: &Context<'_>) -> usize {
        let waiting = self.queues.waiting_for(key).take(limit);
        waiting.take_while(|(_, it)| earliest_date(it, cx) <= Some(date)).count()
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
        let is_open = last.timestamp >= second_of(cx.now.instant, cx);
        let room = if is_open { round.room() } else { 0 };
        let room = self.count_accepting(&swapping.key, last.timestamp, room, cx);
        let late = self.queues.take(&swapping.key, room, None, id.0);
        self.counters.operations += late.len() as u64;
        round.members.extend(&late);
        debug_assert!(
            round.members.len() <= round.capacity,
            "a round has more members than versions"
        );
        self.queues.sort(&mut round.members);
        round.begin_attempt(id.1);
        cx.release_pages(id.0);
        let record = found.as_ref().map(|found| &found.payload);
        let results = results_of(record, cx.epoch.floor);
        let attempt = Attempt {
            id,
            latest: found.as_ref().map(|found| found.version),
            absent_since: found.as_ref().filter(|it| !it.is_held).map(|it| it.payload.name()),
            found: found.filter(|found| found.is_held).map(|found| found.payload),
            last,
            capacity: round.capacity,
            pages: None,
            time: cx.unix_time(Quorum::majority(cx.ring.owners())),
            max_value_bytes: cx.requests.max_value_bytes,
            records_absent_deletes: cx.absent_deletes.are_recorded(cx.now.instant),
        };
        if let Some(deadline) = self.queues.latest_deadline(&late) {
            // A later attempt must not fail these operations on the condition of the others.
            round.condition = None;
            // The owners reported their records before these operations began. Only a successful write shows that the record
            // was still current afterward.
            swapping.swap.write_in_any_case();
            swapping.extend_deadline(deadline);
        }
        self.judge_members(swapping, results, last.timestamp);
        self.evaluate(attempt, swapping, cx);
    }

    /// Applies the members that have not timed out, or passes them to the driver if that may take long.
    pub(super) fn evaluate(
        &mut self,
        mut attempt: Attempt,
        swapping: &mut RunningSwap,
        cx: &mut Context<'_>,
    ) {
        self.extend_timeouts(attempt.id.0, swapping, cx);
        let Purpose::Round(round) = &mut swapping.purpose else { return };
        round.root = attempt.found.as_ref().and_then(root_value).map(Box::new);
        let now = cx.now.instant;
        let open = self.queues.open(&round.members).filter(|(id, pending)| {
            pending.deadline > now && round.verdicts.iter().all(|(judged, _)| judged != id)
        });
        let operations = open.map(|(id, pending)| (id, &pending.operation));
        let commands = || operations.clone().filter_map(|(_, it)| it.redis());
        let has_append = operations.clone().any(|(_, it)| it.is_append());
        let has_commands = has_append || commands().next().is_some();
        // A lock waits for the flush of an oversized root, which an unlock of this round may be about to store.
        let max_bytes = oversized_root_bytes(cx.requests.trees.full_root_bytes);
        let may_be_oversized = || {
            round.root.as_ref().is_some_and(|it| it.bytes.len() > max_bytes)
                || operations
                    .clone()
                    .any(|(_, it)| it.step().is_some_and(|it| it.value_bytes() > max_bytes))
        };
        attempt.pages = (has_commands || may_be_oversized()).then(|| cx.page_access(attempt.id.0));
        let is_quick = match round.root.as_ref().filter(|_| has_commands) {
            _ if has_append => false,
            Some(root) => redis::is_quick_on_root(commands(), root),
            None => redis::is_quick(commands(), attempt.found.as_ref()),
        };
        if is_quick {
            let evaluation = attempt.evaluate(operations, None);
            attempt.pages = None;
            // An unlock can bring a root, too.
            return if round.root.is_some() || !evaluation.pages.needed.is_empty() {
                self.judge_evaluation(attempt, evaluation, swapping, cx)
            } else {
                self.end_evaluation(attempt, evaluation, swapping, cx)
            };
        }
        let operations = operations.map(|(id, operation)| (id, operation.clone())).collect();
        let deadline = self.queues.latest_deadline(&round.members).unwrap_or(now);
        cx.evaluate(EvaluationJob::new(attempt, operations, deadline, cx.clock()));
    }

    /// Continues a round with the result of its job.
    pub(crate) fn evaluated(
        &mut self,
        attempt: Attempt,
        evaluation: Evaluation,
        cx: &mut Context<'_>,
    ) {
        let (id, number) = attempt.id;
        let Some(mut swapping) = self.swaps.remove(&id) else { return };
        if matches!(&swapping.purpose, Purpose::Round(round) if round.attempt == Some(number)) {
            self.judge_evaluation(attempt, evaluation, &mut swapping, cx);
        }
        self.run_swap(id, swapping, cx);
    }

    /// Continues with an evaluation whose needs were not known in advance. It may lack pages or memory.
    fn judge_evaluation(
        &mut self,
        attempt: Attempt,
        mut evaluation: Evaluation,
        swapping: &mut RunningSwap,
        cx: &mut Context<'_>,
    ) {
        let id = attempt.id.0;
        if evaluation.pages.has_missed {
            return self.wait_for_pages(attempt, evaluation.pages, swapping, cx);
        }
        cx.end_page_usage(id, &evaluation.pages);
        self.return_large_scripts(swapping, &attempt, &evaluation, cx);
        self.hold_replies(swapping, &attempt, &mut evaluation, cx);
        let mut is_outdated = self.has_lost_writer(&evaluation);
        planted!(TimedOutOperationStored, is_outdated = false);
        if is_outdated {
            self.evaluate(attempt, swapping, cx);
        } else if !swapping.reserve(id, evaluation.largest_bytes(), cx) {
            swapping.wait_for_memory(AfterGrant::EvaluateAgain(Box::new(attempt)), cx);
        } else {
            self.extend_timeouts(id, swapping, cx);
            if evaluation.record.is_none() || !self.give_up_if_late(id, swapping, cx) {
                self.end_evaluation(attempt, evaluation, swapping, cx);
            }
        }
    }

    /// Whether a member that has written in an evaluation has left since. It was then reported to have no effect.
    pub(super) fn has_lost_writer(&self, evaluation: &Evaluation) -> bool {
        evaluation.results.iter().any(|(member, result)| {
            result.as_ref().is_ok_and(|it| it.written().is_some())
                && self.queues.get(*member).is_none()
        })
    }

    fn end_evaluation(
        &mut self,
        attempt: Attempt,
        evaluation: Evaluation,
        swapping: &mut RunningSwap,
        cx: &mut Context<'_>,
    ) {
        let Purpose::Round(round) = &mut swapping.purpose else { return };
        if evaluation.has_skipped_delete {
            cx.note_skipped_delete();
        }
        let mut unstored = self.list_results(round, &evaluation);
        planted!(UnstoredReplyNotSent, unstored.clear());
        if unstored.is_empty() {
            self.propose(attempt.id.1, evaluation, swapping, cx);
        } else {
            self.send_replies_ahead(unstored, attempt, evaluation, round, cx);
        }
    }

    /// Lets the swap store the result of an evaluation.
    pub(super) fn propose(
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
                self.end_decided(evaluation.results.clone(), (&[], 0, 0), cx)
            }
        );
        planted!(
            ReadOnlyRoundUnsettled,
            if !is_changed {
                self.end_decided(evaluation.results.clone(), (&[], 0, 0), cx)
            }
        );
        round.add(evaluation);
        swapping.swap.handle(SwapEvent::Evaluated { round: attempt, is_changed }, cx.now.instant);
    }
}

/// The lowest timestamp of a round that may apply a put or a delete (`docs/design/rounds.md`).
///
/// Such a write must win against all writes that were acknowledged before it arrived, including those that the round's majority
/// has not seen. Other operations accept an older version, which lets a hot key keep its single round trip.
fn earliest_date(pending: &PendingOperation, cx: &Context<'_>) -> Option<Timestamp> {
    planted!(WriteDatedByPromise, return None);
    let arrival = || Timestamp::from_wall_ms(cx.clock().time_ms_at(pending.began, cx.now));
    pending.operation.replaces_value().then(arrival)
}

/// The start of the second in which an operation has arrived. Its round needs a version from then on, or a restore to that second
/// would include an operation that began later (`docs/design/archives.md`).
fn second_of(arrival: Instant, cx: &Context<'_>) -> Timestamp {
    let arrival_ms = cx.clock().time_ms_at(arrival, cx.now);
    Timestamp::from_wall_ms(arrival_ms - arrival_ms % 1_000)
}
