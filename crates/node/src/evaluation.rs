//! Applies the operations of a round to the record of their key. The driver does this on another thread if it may take long.

use std::time::{Duration, Instant};

use quorate_record::{Record, Timestamp, Version};
use quorate_redis::{Environment, ScriptEngine};

use crate::{
    KeyOperation, OperationResult, Refusal,
    clock::UnixTime,
    coordinator::{first_expiry_ms, without_expired},
    redis,
};

/// After this time, the remaining operations wait for the next round. Otherwise a round of slow operations would outlast all of
/// them.
const ROUND_DURATION: Duration = Duration::from_millis(50);

/// Once the Redis replies of a round have this size, the remaining operations wait for the next round. Unlike an operation that
/// has been applied, they can still be rejected if there is no room to send their replies.
const ROUND_REPLY_BYTES: usize = 32 << 20;

/// The work of an [`Output::Evaluate`](crate::Output::Evaluate).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EvaluationJob {
    pub(crate) attempt: Attempt,
    pub(crate) operations: Vec<(u64, KeyOperation)>,
    pub(crate) deadline: Instant,
}

/// The result of an [`EvaluationJob`], for [`Input::Evaluated`](crate::Input::Evaluated).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Evaluated {
    pub(crate) attempt: Attempt,
    pub(crate) evaluation: Evaluation,
}

/// An attempt of a round for which a majority has promised.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Attempt {
    /// The id of the swap, and its number for this attempt.
    pub(crate) id: (u64, u32),
    pub(crate) found: Option<Record>,
    /// The version of `found`. It is also set for a value that has expired, and to the purge horizon if there is no record.
    pub(crate) latest: Option<Version>,
    /// The reserved versions are the `capacity` consecutive ones up to `last`. Each write gets one of them, and the write whose
    /// value is stored gets `last`.
    pub(crate) last: Version,
    pub(crate) capacity: usize,
    pub(crate) time: UnixTime,
    pub(crate) max_value_bytes: usize,
}

/// The effect of applying operations to a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Evaluation {
    /// The version that the attempt has promised.
    pub(crate) version: Version,
    /// The record to store; `None` if nothing has changed.
    pub(crate) record: Option<Record>,
    /// The result of each operation that was applied, by id.
    pub(crate) results: Vec<(u64, Result<OperationResult, Refusal>)>,
}

impl EvaluationJob {
    /// After this time, all operations of the job have timed out, and the driver may drop it.
    #[must_use]
    pub const fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Does the work. `elapsed` returns the time since the call began.
    #[must_use]
    pub fn run(
        self,
        scripts: Option<&dyn ScriptEngine>,
        elapsed: &dyn Fn() -> Duration,
    ) -> Evaluated {
        let operations = self.operations.iter().map(|(id, operation)| (*id, operation));
        let evaluation = self.attempt.evaluate(operations, scripts, elapsed);
        Evaluated { attempt: self.attempt, evaluation }
    }
}

impl Attempt {
    /// Applies operations in order.
    pub(crate) fn evaluate<'a>(
        &self,
        operations: impl Iterator<Item = (u64, &'a KeyOperation)>,
        scripts: Option<&dyn ScriptEngine>,
        elapsed: &dyn Fn() -> Duration,
    ) -> Evaluation {
        let (last, time) = (self.last, self.time);
        let mut environment = Environment::new(time.earliest_ms(), 0);
        (environment.scripts, environment.elapsed) = (scripts, elapsed);
        environment.max_value_bytes = self.max_value_bytes;
        let (mut record, mut latest) = (self.found.clone(), self.latest);
        let (mut is_changed, mut results) = (false, Vec::new());
        let mut reply_bytes = 0;
        for ((id, operation), before_last) in operations.zip((0..self.capacity as u64).rev()) {
            if !results.is_empty() && elapsed() > ROUND_DURATION {
                break;
            }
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
            let version = Version { timestamp, ..last };
            let result = match operation.redis() {
                Some(operation) => redis::check_time(operation, time.agreed_ms()).map(|()| {
                    environment.seed = timestamp.bits();
                    let (completion, has_written) =
                        redis::apply(operation, &mut record, (version, latest), &environment);
                    OperationResult::Redis { completion, written: has_written.then_some(version) }
                }),
                None => Ok(operation.apply(&mut record, version)),
            };
            if result.as_ref().is_ok_and(|result| result.written().is_some()) {
                (is_changed, latest) = (true, Some(version));
            }
            if let Ok(result @ OperationResult::Redis { .. }) = &result {
                reply_bytes += result.value_bytes();
            }
            results.push((id, result));
            if reply_bytes >= ROUND_REPLY_BYTES {
                break;
            }
        }
        let record = is_changed.then(|| record.unwrap_or(Record::tombstone(last)));
        let record = record.map(|record| {
            let seen = results.iter_mut().filter_map(|(_, it)| it.as_mut().ok()?.version_mut());
            seen.filter(|version| **version == record.version).for_each(|version| *version = last);
            Record { version: last, ..record }
        });
        Evaluation { version: last, record, results }
    }
}

impl Evaluation {
    /// The version that an operation has written.
    pub(crate) fn written_by(&self, id: u64) -> Option<Version> {
        let (_, result) = self.results.iter().find(|(member, _)| *member == id)?;
        result.as_ref().ok()?.written()
    }
}
