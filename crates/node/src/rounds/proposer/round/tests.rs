use quorate_quorum::PutError;
use quorate_record::Timestamp;

use super::*;
use crate::{
    KeyAction, KeyOperation, Update,
    rounds::evaluation::Attempt,
    testing::{START_MS, Surroundings, version},
};

fn add(expires_ms: Option<u64>) -> KeyOperation {
    KeyOperation { expires_ms, ..KeyOperation::new(KeyAction::Update(Update::Add(1))) }
}

fn create() -> KeyOperation {
    KeyOperation { condition: Some(Condition::Absent), ..add(None) }
}

/// Evaluates a round that has reserved ten versions up to `version(ms)`.
fn evaluated(operations: &[KeyOperation], found: Option<Record>, ms: u64) -> Evaluation {
    let time = Surroundings::new(1).context().unix_time(1);
    let latest = found.as_ref().map(|it| it.version);
    let last = version(ms);
    let attempt = Attempt {
        pages: None,
        id: (1, 1),
        found,
        latest,
        last,
        capacity: 10,
        time,
        max_value_bytes: 100,
        records_absent_deletes: false,
        absent_since: None,
    };
    attempt.evaluate((0..).zip(operations), None)
}

fn results(evaluation: &Evaluation) -> Vec<OperationResult> {
    evaluation.results.iter().map(|(_, result)| result.clone().unwrap()).collect()
}

#[test]
fn each_write_gets_a_greater_version_and_the_last_one_gets_the_promised_version() {
    let operations = [add(None), create(), add(None), create(), KeyOperation::new(KeyAction::Read)];
    let evaluation = evaluated(&operations, Some(Record::live(version(1), "5")), 9);
    let last = version(9);
    let first = Version { timestamp: Timestamp::from_bits(last.timestamp.bits() - 9), ..last };
    let written = |version, value: &'static str| OperationResult::Written {
        version,
        expires_ms: None,
        value: Some(value.into()),
    };
    let failed = |current| OperationResult::ConditionFailed { current: Some(current) };
    let record = Some(Record::live(last, "7"));
    let read = OperationResult::Read(record.clone());
    assert_eq!(
        results(&evaluation),
        [written(first, "6"), failed(first), written(last, "7"), failed(last), read]
    );
    assert_eq!(evaluation.record, record);
}

#[test]
fn a_round_without_writes_has_no_record() {
    let evaluation = evaluated(&[create()], Some(Record::live(version(1), "5")), 9);
    assert_eq!(evaluation.record, None);
    assert_eq!(
        results(&evaluation),
        [OperationResult::ConditionFailed { current: Some(version(1)) }]
    );
}

#[test]
fn a_value_that_is_seen_as_expired_is_deleted() {
    let read = KeyOperation::new(KeyAction::Read);
    let evaluation = evaluated(&[add(Some(START_MS)), read], None, 9);
    assert_eq!(results(&evaluation)[1], OperationResult::Read(None));
    let OperationResult::Written { version, .. } = results(&evaluation)[0] else {
        panic!("it adds")
    };
    let written = evaluation.record.map(Record::as_written);
    assert_eq!(written, Some(Record::tombstone(version.to_expired())));
}

#[test]
fn only_members_that_have_written_share_the_unknown_outcome_of_their_round() {
    let mut round = Round::new(vec![0, 1], 10, None);
    assert_eq!(round.room(), 8);
    round.attempt = Some(1);
    round.add(evaluated(&[create(), create()], None, 9));
    let timed_out = |outcome, name| SwapError {
        error: PutError::TimedOut { needed: 2, acked: 1, outcome },
        name,
    };
    let unknown = timed_out(Outcome::Indeterminate, Some(version(9)));
    assert_eq!(round.error_of(0, unknown), unknown);
    assert_eq!(round.error_of(1, unknown), timed_out(Outcome::Rejected, None));
}

#[test]
fn the_results_are_those_of_the_attempt_that_took_effect() {
    let mut round = Round::new(vec![0], 10, None);
    let attempts = || {
        [
            evaluated(&[add(None)], None, 5),
            evaluated(&[add(None)], Some(Record::live(version(6), "8")), 9),
        ]
    };
    attempts().into_iter().for_each(|evaluation| round.add(evaluation));
    let [first, last] = attempts();
    assert_eq!(round.take_results(Some(version(5))), first.results);
    assert_eq!(round.take_results(None), last.results);
}

#[test]
fn a_new_attempt_frees_the_record_of_the_previous_one_and_keeps_its_results() {
    let mut round = Round::new(vec![0], 10, None);
    let first = evaluated(&[add(None)], None, 5);
    round.begin_attempt(1);
    round.add(first.clone());
    assert!(round.record().is_some());
    round.begin_attempt(2);
    assert_eq!(round.record(), None);
    assert_eq!(round.take_results(Some(version(5))), first.results);
}
