//! A round: the operations of one key that share a run of CASPaxos.

use bytes::Bytes;
use quorate_quorum::{Condition, Outcome, SwapError, internal::Verdict};
use quorate_record::{Record, Timestamp, Version, internal::Lock};
use quorate_redis::Value;

use super::{next_step::OnConflict, replies_ahead::RepliesAhead};
use crate::{
    KeyOperation, OperationResult, Refusal,
    context::pages::PageUsage,
    request::stored_results::Results,
    rounds::evaluation::{Attempt, Evaluation},
};

/// The operations of a round, and their results in each attempt.
#[derive(Debug)]
pub(super) struct Round {
    /// The ids of the operations, in the order in which they are applied.
    pub(super) members: Vec<u64>,
    /// The number of versions that each attempt reserves, which limits the number of members.
    pub(super) capacity: usize,
    /// The [spare version](super::spare_versions) for its first attempt, if its only member is a lock.
    pub(super) spare_version: Option<Version>,
    /// The [`shared_condition`] of the members that the round began with. A replica on which it fails makes no promise.
    pub(super) condition: Option<Condition<Version>>,
    /// The number of the latest attempt whose evaluation has begun.
    pub(super) attempt: Option<u32>,
    evaluations: Vec<Evaluation>,
    pub(super) on_conflict: OnConflict,
    /// Whether the key has had another round within the last second. A lock and its unlock count as one.
    pub(super) is_key_reused: bool,
    /// Whether all members have left. The swap may still wait for the remaining owners.
    pub(super) has_ended: bool,
    /// Whether it has ended with an unconditional write among its members.
    pub(super) has_blind_write: bool,
    /// The results that the record of the latest attempt lists; `None` before the first.
    pub(super) results: Option<Results>,
    /// How many of those results it has found in the key's record.
    pub(super) found_results: usize,
    /// The members that the latest attempt does not apply, and why.
    pub(super) verdicts: Vec<(u64, Verdict<Timestamp, Bytes>)>,
    /// The evaluation of the latest attempt, while its record waits for the senders of large replies.
    pub(super) replies_ahead: Option<Box<RepliesAhead>>,
    /// The root that the latest attempt has found.
    pub(super) root: Option<Box<Value>>,
    /// That attempt, while it waits for pages.
    pub(super) lacks_pages: Option<Box<Attempt>>,
    /// The number of evaluations that [`failed_evaluations`](Self::failed_evaluations) has returned.
    failed: usize,
}

impl Round {
    pub(super) const fn new(
        members: Vec<u64>,
        capacity: usize,
        condition: Option<Condition<Version>>,
    ) -> Self {
        Self {
            members,
            capacity,
            spare_version: None,
            condition,
            attempt: None,
            evaluations: Vec::new(),
            on_conflict: OnConflict::Compete,
            is_key_reused: false,
            has_ended: false,
            has_blind_write: false,
            results: None,
            found_results: 0,
            verdicts: Vec::new(),
            replies_ahead: None,
            root: None,
            lacks_pages: None,
            failed: 0,
        }
    }

    /// How many operations may still join.
    pub(super) fn room(&self) -> usize {
        self.capacity - self.members.len()
    }

    /// The record of the previous attempt is freed, because the driver may have to wait for its memory.
    pub(super) fn begin_attempt(&mut self, number: u32) {
        self.attempt = Some(number);
        self.replies_ahead = None;
        self.lacks_pages = None;
        self.evaluations.iter_mut().for_each(|it| it.record = None);
    }

    pub(super) fn add(&mut self, evaluation: Evaluation) {
        self.evaluations.push(evaluation);
    }

    /// The evaluations since the last call. Call it when their attempts have failed.
    pub(super) fn failed_evaluations(&mut self) -> &[Evaluation] {
        &self.evaluations[std::mem::replace(&mut self.failed, self.evaluations.len())..]
    }

    /// The record of the last evaluation.
    pub(super) fn record(&self) -> Option<&Record> {
        self.evaluations.last()?.record.as_ref()
    }

    /// Whether the last evaluation has skipped members because the root is full.
    pub(super) fn waits_for_flush(&self) -> bool {
        self.evaluations.last().is_some_and(|it| it.waits_for_flush)
    }

    /// The pages that the last evaluation has used.
    pub(super) fn pages(&self) -> Option<&PageUsage> {
        Some(&self.evaluations.last()?.pages)
    }

    /// The lock that the key has after the last evaluation.
    pub(super) fn lock(&self) -> Option<Box<Lock>> {
        self.evaluations.last()?.lock.clone()
    }

    /// Takes the results of the attempt with this version, or else those of the last one.
    pub(super) fn take_results(
        &mut self,
        version: Option<Version>,
    ) -> Vec<(u64, Result<OperationResult, Refusal>)> {
        let mut evaluations = self.evaluations.iter_mut();
        let evaluation =
            evaluations.rfind(|it| version.is_none_or(|version| it.version == version));
        std::mem::take(&mut evaluation.expect("only an evaluated attempt succeeds").results)
    }

    /// Whether a member has written in any attempt.
    pub(super) fn has_written(&self, id: u64) -> bool {
        self.evaluations.iter().any(|evaluation| evaluation.written_by(id).is_some())
    }

    /// The error of one member, and its version if it has taken effect. A member that has written in no attempt is rejected.
    pub(super) fn error_of(&self, id: u64, failed: SwapError<Version>) -> SwapError<Version> {
        let named = self.evaluations.iter().find(|it| Some(it.version) == failed.name);
        let mut error = failed.error;
        if !self.has_written(id) {
            error = error.with_outcome(Outcome::Rejected);
        }
        SwapError { error, name: named.and_then(|it| it.written_by(id)) }
    }
}

/// A condition without which none of the operations changes the key.
///
/// It keeps a command such as `DEL` from leaving a promise for a key that never existed. That promise would later be settled with
/// a tombstone, which watches report as a delete.
pub(super) fn shared_condition<'a>(
    mut operations: impl Iterator<Item = &'a KeyOperation> + Clone,
) -> Option<Condition<Version>> {
    let first = &operations.clone().next()?.condition;
    if first.is_some() && operations.clone().all(|other| other.condition == *first) {
        return first.clone();
    }
    operations.all(KeyOperation::needs_value).then_some(Condition::Present)
}

#[cfg(test)]
mod tests;
