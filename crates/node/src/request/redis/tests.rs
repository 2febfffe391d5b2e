use std::{assert_matches, sync::Arc};

use bytes::Bytes;
use quorate_quorum::{Outcome, PutError};
use quorate_record::Timestamp;
use quorate_redis::{Command as RedisCommand, Reply as RedisReply, Script, ScriptEngine};

use super::*;
use crate::{
    Consistency, NoSpace, ReadReply, RedisCall, Rejection, Reply, RequestOptions,
    testing::{id, key, version},
};

fn operation(line: &str) -> Operation {
    let words = line.split(' ').map(|word| word.to_owned().into()).collect();
    Operation::of_command(RedisCommand::new(words).unwrap()).unwrap()
}

fn call(line: &str) -> RedisCall {
    RedisCall::new(key("k"), Arc::new(operation(line)))
}

#[test]
fn only_operations_that_depend_on_the_value_are_updates() {
    for (line, expected) in [
        ("GET k", "Command::Read"),
        ("HGETALL k", "Command::Read"),
        ("EVAL_RO script 1 k", "Command::Read"),
        ("SET k v", "Command::Write"),
        ("SETEX k 60 v", "Command::Write"),
        ("MSET k v", "Command::Write"),
        ("SET k large", "Command::Write"),
        ("SET k v EX 9999999999", "Command::Update"),
        ("SET k v EX 0", "Command::Update"),
        ("SET k v PXAT 5", "Command::Update"),
        ("SET k v NX", "Command::Update"),
        ("DEL k", "Command::Update"),
    ] {
        let command = call(line).command(RequestOptions::default(), 2);
        assert_eq!(command.variant(), expected, "{line}");
        assert_eq!(command.options().unwrap().consistency, Some(Consistency::Atomic));
    }
}

#[test]
fn a_watch_of_an_absent_key_fails_if_a_value_may_have_come_and_gone() {
    let since_ms = version(5).timestamp.wall_ms();
    let watch = Watch::Absent { tombstone: Some(version(2)), since_ms };
    let horizon = |ms| Some(Version::buried(version(ms).timestamp));
    for (latest, holds) in [
        (None, true),
        (Some(version(2)), true),
        (Some(version(3)), false),
        (horizon(4), true),
        (horizon(5), false),
    ] {
        assert_eq!(is_unchanged(watch, None, latest), holds, "{latest:?}");
    }
    assert!(!is_unchanged(watch, Some(version(1)), Some(version(1))));
}

#[test]
fn a_watched_value_must_have_the_same_version() {
    let watched = operation("INCR k");
    for (seen, has_written) in [(version(1), true), (version(0), false)] {
        let mut watched = watched.clone();
        let mut record = Some(Record::live(version(1), "5"));
        watched.watch = Some(Watch::Value(seen));
        let versions = (version(9), Some(version(1)));
        let (completion, is_changed) = apply(
            &watched,
            &mut record,
            versions,
            &Environment::new(0, 0),
            &DeleteRecorder::default(),
        );
        assert_eq!(
            (is_changed, completion == Completion::WatchFailed),
            (has_written, !has_written)
        );
    }
}

#[test]
fn a_repeated_delete_fails_a_watch_only_if_a_value_has_come_and_gone() {
    let recorder = DeleteRecorder::new(true);
    let mut record = Some(Record::tombstone(version(2)));
    let mut run = |operation: &Operation, at| {
        let versions = (version(at), record.as_ref().map(|it| it.version));
        apply(operation, &mut record, versions, &Environment::new(0, 0), &recorder)
    };
    let mut watched = operation("EXISTS k");
    watched.watch = Some(Watch::Absent { tombstone: Some(version(2)), since_ms: 0 });
    let zero = Completion::Applied(vec![RedisReply::Integer(0)]);
    for at in [3, 4] {
        assert_eq!(run(&operation("DEL k"), at), (zero.clone(), true));
        assert_eq!(run(&watched, at).0, zero);
    }
    for (line, at) in [("INCR k", 5), ("DEL k", 6), ("GETDEL k", 7)] {
        assert!(run(&operation(line), at).1);
    }
    assert_eq!(run(&watched, 8).0, Completion::WatchFailed);
}

#[test]
fn a_value_that_a_read_has_returned_is_alive_whatever_the_time_is_now() {
    let version = Version { timestamp: Timestamp::ZERO, ..version(0) };
    let from = Vec::new();
    let found = Some(Record { version, expires_ms: Some(1_000), value: Some("v".into()) });
    let receipt =
        quorate_quorum::GetReceipt { found, r: 2, n: 3, from, repaired: Vec::new(), sloppy: false };
    let reply = Reply::Read(ReadReply::new(receipt));
    let completion = call("PTTL k").completion(Box::new(reply), &Environment::new(5_000, 0));
    assert_eq!(completion, Completion::Applied(vec![RedisReply::Integer(1)]));
}

#[test]
fn scripts_and_large_collections_are_not_quick() {
    let large = Record::live(version(1), vec![0; MAX_INLINE_BYTES]);
    let is_quick = |line, record| is_quick([&operation(line)], record);
    assert!(is_quick("HSET k f v", None) && is_quick("GETDEL k", Some(&large)));
    assert!(!is_quick("HGET k f", Some(&large)) && !is_quick("EVAL script 1 k", None));
}

#[test]
fn a_set_succeeds_without_knowing_its_version() {
    let complete = |failure| {
        let reply = Reply::WriteFailed { failure, version: None, is_conditional: false };
        call("SET k v").completion(Box::new(reply), &Environment::new(0, 0))
    };
    assert_eq!(
        complete(crate::RequestFailure::without_version(2)),
        Completion::Applied(vec![RedisReply::OK])
    );
    let error = PutError::TooFewReplicas { needed: 2, acked: 2, outcome: Outcome::Indeterminate };
    assert_matches!(
        complete(crate::RequestFailure::new(error, None, true)),
        Completion::Unknown(_)
    );
}

/// Every script runs its arguments as a command.
#[derive(Debug)]
struct CallArguments;

impl ScriptEngine for CallArguments {
    fn check(&self, _: &[u8]) -> Result<(), RedisReply> {
        Ok(())
    }

    fn run(
        &self,
        script: Script<'_>,
        call: &mut dyn FnMut(Vec<Bytes>) -> RedisReply,
    ) -> Result<RedisReply, RedisReply> {
        Ok(call(script.args.to_vec()))
    }
}

#[test]
fn without_space_a_script_fails_only_if_it_writes() {
    let cause = NoSpace { node: id("n1"), is_memory: true, purge_waits_for: None };
    let rejected = Reply::from(Rejection::NoSpace(cause));
    assert!(call("INCR k").retry_as_read(&rejected).is_none());
    let complete = |line| {
        let retry = call(line).retry_as_read(&rejected).unwrap();
        assert_eq!(retry.command(RequestOptions::default(), 2).variant(), "Command::Read");
        let found = None;
        let from = Vec::new();
        let repaired = Vec::new();
        let receipt =
            quorate_quorum::GetReceipt { found, r: 2, n: 3, from, repaired, sloppy: false };
        let mut environment = Environment::new(0, 0);
        environment.scripts = Some(&CallArguments);
        retry.completion(Box::new(Reply::Read(ReadReply::new(receipt))), &environment)
    };
    assert_eq!(
        complete("EVAL script 1 k DEL k"),
        Completion::Applied(vec![RedisReply::Integer(0)])
    );
    assert_eq!(
        complete("EVAL script 1 k INCR k"),
        Completion::Rejected(RedisCall::error(&rejected))
    );
}
