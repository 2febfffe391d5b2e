//! A round: the operations of one key that share a run of CASPaxos.

use quorate_quorum::{Condition, Outcome, SwapError};
use quorate_record::{Record, Timestamp, Version};

use super::expiry::{first_expiry_ms, without_expired};
use crate::{KeyOperation, OperationResult, Refusal, clock::UnixTime};

/// The operations of a round, and their results in each attempt.
#[derive(Debug)]
pub(super) struct Round {
    /// The ids of the operations, in the order in which they are applied.
    pub(super) members: Vec<u64>,
    /// The number of versions that each attempt reserves, which limits the number of members.
    pub(super) capacity: usize,
    /// The condition, if all members that the round began with have the same one. A replica on which it fails makes no promise.
    pub(super) condition: Option<Condition<Version>>,
    evaluations: Vec<Evaluation>,
}

/// The effect of applying operations to a record.
#[derive(Debug, PartialEq)]
pub(super) struct Evaluation {
    /// The version that the attempt has promised.
    version: Version,
    /// The record to store; `None` if nothing has changed.
    pub(super) record: Option<Record>,
    /// The result of each operation, by id.
    pub(super) results: Vec<(u64, Result<OperationResult, Refusal>)>,
}

impl Round {
    pub(super) const fn new(
        members: Vec<u64>,
        capacity: usize,
        condition: Option<Condition<Version>>,
    ) -> Self {
        Self { members, capacity, condition, evaluations: Vec::new() }
    }

    /// How many operations may still join. None may after the first evaluation, which can turn out to be the one that counts.
    pub(super) fn room(&self) -> usize {
        if self.evaluations.is_empty() { self.capacity - self.members.len() } else { 0 }
    }

    pub(super) fn add(&mut self, evaluation: Evaluation) {
        self.evaluations.push(evaluation);
    }

    /// The record of the last evaluation.
    pub(super) fn record(&self) -> Option<&Record> {
        self.evaluations.last()?.record.as_ref()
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

impl Evaluation {
    fn written_by(&self, id: u64) -> Option<Version> {
        let (_, result) = self.results.iter().find(|(member, _)| *member == id)?;
        result.as_ref().ok()?.written()
    }
}

/// Applies operations in order to the record `found`, at the Unix time `time`.
///
/// The reserved versions are the `capacity` consecutive ones up to `last`. Each write gets one of them, and the write whose value
/// is stored gets `last`.
pub(super) fn evaluate<'a>(
    operations: impl Iterator<Item = (u64, &'a KeyOperation)>,
    found: Option<Record>,
    (last, capacity): (Version, usize),
    time: UnixTime,
) -> Evaluation {
    let (mut record, mut is_changed, mut results) = (found, false, Vec::new());
    for ((id, operation), before_last) in operations.zip((0..capacity as u64).rev()) {
        match time.has_expired(record.as_ref().and_then(first_expiry_ms)) {
            Some(false) => {}
            Some(true) => {
                record = record.as_ref().and_then(without_expired);
                is_changed |= record.is_none();
            }
            None => {
                results.push((id, Err(Refusal::ClockAhead)));
                continue;
            }
        }
        let timestamp = Timestamp::from_bits(last.timestamp.bits() - before_last);
        let result = operation.apply(&mut record, Version { timestamp, ..last });
        is_changed |= result.written().is_some();
        results.push((id, Ok(result)));
    }
    let record = is_changed.then(|| record.unwrap_or(Record::tombstone(last)));
    let record = record.map(|record| {
        let seen = results.iter_mut().filter_map(|(_, result)| result.as_mut().ok()?.version_mut());
        seen.filter(|version| **version == record.version).for_each(|version| *version = last);
        Record { version: last, ..record }
    });
    Evaluation { version: last, record, results }
}

#[cfg(test)]
mod tests;
