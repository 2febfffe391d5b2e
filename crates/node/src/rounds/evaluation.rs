//! Applies the operations of a round to the record of their key. The driver does this on another thread if it may take long, as it
//! does for the [transactions of a pass](Pass).

use std::time::Duration;

use quorate_record::{NodeId, Record, Timestamp, Version, internal::Lock};
use quorate_redis::Environment;

use crate::{
    KeyOperation, OperationResult, Refusal,
    api::peer::value_bytes,
    context::{
        absent_deletes::DeleteRecorder,
        clock::UnixTime,
        pages::{PageAccess, PageUsage},
    },
    request::{
        expiry::{first_expiry_ms, without_expired},
        redis::{
            redis_environment, {self},
        },
    },
};

/// After this time, the remaining operations wait for the next round. Otherwise a round of slow operations would outlast all of
/// them.
pub(crate) const ROUND_DURATION: Duration = Duration::from_millis(50);

/// Once the Redis replies of a round have this size, the remaining operations wait for the next round. Unlike an operation that
/// has been applied, they can still be rejected if there is no room to send their replies.
pub(crate) const ROUND_REPLY_BYTES: usize = 32 << 20;

/// The age of a record at which the clock of its writer no longer matters.
const RECENT_MS: u64 = 5_000;

/// An attempt of a round for which a majority has promised.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Attempt {
    /// The id of the swap, and its number for this attempt.
    pub(crate) id: (u64, u32),
    pub(crate) found: Option<Record>,
    /// The version of `found`. It is also set for a value that has expired, and to the purge horizon if there is no record.
    pub(crate) latest: Option<Version>,
    /// The version that clients see, if the value has expired or there is only a purge horizon.
    pub(crate) absent_since: Option<Version>,
    /// The reserved versions are the `capacity` consecutive ones up to `last`. Each write gets one of them, and the write whose
    /// value is stored gets `last`.
    pub(crate) last: Version,
    pub(crate) capacity: usize,
    pub(crate) time: UnixTime,
    pub(crate) max_value_bytes: usize,
    pub(crate) records_absent_deletes: bool,
    /// Set during an evaluation with Redis commands, or of an oversized root.
    pub(crate) pages: Option<PageAccess>,
}

/// The effect of applying operations to a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Evaluation {
    /// The version that the attempt has promised.
    pub(crate) version: Version,
    /// The record to store; `None` if nothing has changed.
    pub(crate) record: Option<Record>,
    /// The lock that the key has afterward.
    pub(crate) lock: Option<Box<Lock>>,
    /// The result of each operation that was applied, by id.
    pub(crate) results: Vec<(u64, Result<OperationResult, Refusal>)>,
    pub(crate) pages: PageUsage,
    /// Whether operations were skipped because the key's root is full.
    pub(crate) waits_for_flush: bool,
    pub(crate) has_skipped_delete: bool,
}

impl Attempt {
    /// The node that has written the current record, if that is recent and not this node's.
    pub(crate) fn recent_other_writer(&self) -> Option<NodeId> {
        let Version { timestamp, writer } = self.latest.filter(|it| !it.is_buried())?;
        let is_recent = self.last.timestamp.wall_ms() < timestamp.wall_ms() + RECENT_MS;
        (is_recent && writer.node != self.last.writer.node).then_some(writer.node)
    }

    fn is_full(&self, staged: Option<&Record>) -> bool {
        let mut both = staged.into_iter().zip(&self.pages);
        both.any(|(staged, pages)| crate::api::roots::has_full_root(staged, pages.full_root_bytes))
    }

    fn must_flush_first(&self, staged: Option<&Record>) -> bool {
        staged.zip(self.pages.as_ref()).is_some_and(|(it, pages)| pages.must_flush_first(it))
    }

    /// Applies operations in order, and skips those that wait for a lock or a later version. Those that are not quick
    /// need the interpreter and the clocks of a `worker`.
    pub(crate) fn evaluate<'a>(
        &self,
        operations: impl Iterator<Item = (u64, &'a KeyOperation)>,
        worker: Option<&Environment<'_>>,
    ) -> Evaluation {
        let last = self.last;
        let time = self.time;
        let mut environment = redis_environment(worker, time, self.max_value_bytes);
        let mut record = self.found.clone();
        let mut latest = self.absent_since.or(self.latest);
        let mut is_changed = false;
        let mut results = Vec::new();
        let mut reply_bytes = 0;
        let mut usage = PageUsage::default();
        let mut waits_for_flush = false;
        let deletes = DeleteRecorder::new(self.records_absent_deletes);
        for ((id, operation), before_last) in operations.zip((0..self.capacity as u64).rev()) {
            let has_many_pages = self.pages.as_ref().is_some_and(|it| usage.is_full(it));
            if !results.is_empty() && (has_many_pages || (environment.elapsed)() > ROUND_DURATION) {
                break;
            }
            match time.has_expired(record.as_ref().and_then(first_expiry_ms)) {
                Some(false) => {}
                Some(true) => {
                    latest = record.as_ref().map(|it| it.name().to_expired());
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
            let lock = record.as_ref().and_then(Record::lock);
            if lock.is_some_and(|lock| operation.waits_for(&lock))
                || operation.step().is_some_and(|step| timestamp <= step.above())
            {
                continue;
            }
            let result = match (operation.step(), operation.redis()) {
                (Some(crate::api::step::Step::Lock(_)), _)
                    if lock.is_none() && self.must_flush_first(record.as_ref()) =>
                {
                    waits_for_flush = true;
                    continue;
                }
                (Some(step), _) => Ok(step.apply(&mut record, latest, version)),
                (_, Some(operation)) => {
                    match redis::check_time(operation.uses_time(), time.agreed_ms()) {
                        Ok(()) => {
                            // Rounds of different keys can have the same timestamp.
                            environment.seed =
                                timestamp.bits() ^ quorate_ring::token(operation.key());
                            let pages = (
                                self.pages.as_ref().expect("Redis commands get pages"),
                                &mut usage,
                            );
                            let Some((completion, has_written)) = redis::apply_with_pages(
                                operation,
                                &mut record,
                                (version, latest),
                                &environment,
                                &deletes,
                                pages,
                            ) else {
                                waits_for_flush = true;
                                continue;
                            };
                            Ok(OperationResult::Redis {
                                completion,
                                written: has_written.then_some(version),
                            })
                        }
                        Err(why) => Err(why),
                    }
                }
                (None, None) if operation.is_append() && self.is_full(record.as_ref()) => {
                    waits_for_flush = true;
                    continue;
                }
                (None, None) if record.is_none() && operation.forbids_change(|| latest) => {
                    Ok(OperationResult::ConditionFailed { current: None })
                }
                (None, None) => Ok(operation.apply(&mut record, version)),
            };
            if result.as_ref().is_ok_and(|result| result.written().is_some()) {
                is_changed = true;
                latest = Some(version);
            }
            if let Ok(result @ OperationResult::Redis { .. }) = &result {
                reply_bytes += result.value_bytes();
            }
            results.push((id, result));
            if reply_bytes >= ROUND_REPLY_BYTES {
                break;
            }
        }
        let lock = record.as_ref().and_then(Record::lock).map(Box::new);
        let expired = || match latest {
            Some(name) => Record::tombstone(name).rewritten(last, None),
            None => Record::tombstone(last),
        };
        let record = is_changed.then(|| record.unwrap_or_else(expired));
        let record = record.map(|record| {
            if record.is_sibling_set() {
                return record;
            }
            let seen = results.iter_mut().filter_map(|(_, it)| it.as_mut().ok()?.version_mut());
            seen.filter(|version| **version == record.version).for_each(|version| *version = last);
            Record { version: last, ..record }
        });
        Evaluation {
            version: last,
            record,
            lock,
            results,
            pages: usage,
            waits_for_flush,
            has_skipped_delete: deletes.has_skipped(),
        }
    }
}

impl Evaluation {
    /// The size of the new value, or of the largest reply if that is more.
    pub(crate) fn largest_bytes(&self) -> usize {
        let replies = self.results.iter().flat_map(|(_, it)| it).map(OperationResult::value_bytes);
        replies.chain(self.record.as_ref().map(value_bytes)).max().unwrap_or(0)
    }

    /// The version that an operation has written.
    pub(crate) fn written_by(&self, id: u64) -> Option<Version> {
        let (_, result) = self.results.iter().find(|(member, _)| *member == id)?;
        result.as_ref().ok()?.written()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use quorate_record::Writer;
    use quorate_redis::{Command, Completion, Operation, Reply, Script, ScriptEngine};

    use super::*;
    use crate::{
        KeyAction, Update,
        jobs::{EvaluationJob, Work, WorkResult},
        testing::{Surroundings, id, origin, version},
    };

    /// Every script returns the microseconds of `TIME`.
    #[derive(Debug)]
    struct Microseconds;

    impl ScriptEngine for Microseconds {
        fn check(&self, _: &[u8]) -> Result<(), Reply> {
            Ok(())
        }

        fn run(
            &self,
            _: Script<'_>,
            call: &mut dyn FnMut(Vec<Bytes>) -> Reply,
        ) -> Result<Reply, Reply> {
            let Reply::Array(time) = call(vec!["TIME".into()]) else { panic!("no time") };
            Ok(time[1].clone())
        }
    }

    /// A round of two operations that each run a script twice.
    fn job(script: &'static str, latest: Option<Version>) -> EvaluationJob {
        let command = Command::new(["EVAL", script, "1", "k"].map(Bytes::from).into()).unwrap();
        let operation = Arc::new(Operation::new("k".into(), vec![command; 2]).unwrap());
        let operation = KeyOperation::new(KeyAction::Update(Update::Redis(operation)));
        let mut surroundings = Surroundings::new(1);
        let cx = surroundings.context();
        let last = version(9_000);
        let time = cx.unix_time(1);
        let attempt = Attempt {
            id: (1, 1),
            found: None,
            latest,
            last,
            capacity: 2,
            time,
            max_value_bytes: 9,
            records_absent_deletes: false,
            pages: Some(cx.page_access(1)),
            absent_since: None,
        };
        EvaluationJob::new(
            attempt,
            vec![(1, operation.clone()), (2, operation)],
            origin(),
            cx.clock(),
        )
    }

    #[test]
    fn the_time_advances_within_a_round() {
        let evaluated = job("", None).run(Some(&Microseconds), &Duration::default);
        let WorkResult::Round(_, evaluation) = evaluated.0 else { panic!("{evaluated:?}") };
        let times = evaluation.results.into_iter().flat_map(|(_, result)| match result {
            Ok(OperationResult::Redis { completion: Completion::Applied(it), .. }) => it,
            other => panic!("{other:?}"),
        });
        assert_eq!(
            times.collect::<Vec<_>>(),
            ["0", "1", "2", "3"].map(|it| Reply::Bulk(it.into()))
        );
    }

    #[test]
    fn only_a_script_that_reads_the_time_waits_for_the_clock_of_the_previous_coordinator() {
        let writer = Writer { node: id("other"), incarnation: 1 };
        let by_other = |ms| Some(Version { writer, ..version(ms) });
        let waits = |script, latest| !job(script, latest).delay().is_zero();
        assert!(waits("redis.call('Time')", by_other(8_999)));
        assert!(!waits("local time = ARGV[1]", by_other(8_999)));
        for latest in [None, Some(version(8_999)), by_other(1)] {
            assert!(!waits("redis.call('Time')", latest));
        }
    }

    #[test]
    fn absent_since_fails_after_a_later_delete_even_if_that_may_have_been_purged() {
        let condition = Some(crate::Condition::AbsentSince(version(5)));
        let operation =
            KeyOperation { condition, ..KeyOperation::new(KeyAction::Update(Update::Add(1))) };
        let horizon = |ms| Some(Version::buried(version(ms).timestamp));
        let deleted = |ms| Record::tombstone(version(ms));
        for (found, latest, holds) in [
            (None, None, true),
            (None, horizon(5), true),
            (None, horizon(6), false),
            (Some(deleted(5)), Some(version(5)), true),
            (Some(deleted(6)), Some(version(6)), false),
            (Some(deleted(5).rewritten(version(7), None)), Some(version(7)), true),
            (Some(Record::live(version(4), "1")), Some(version(4)), false),
        ] {
            let Work::Round { attempt, .. } = job("", latest).work else { panic!("no round") };
            let attempt = Attempt { found, ..*attempt };
            let evaluation = attempt.evaluate([(1, &operation)].into_iter(), None);
            assert_eq!(evaluation.record.is_some(), holds, "{attempt:?}");
        }
    }
}
