//! The commands of one operation share the work on a large value, and get the replies that they would get one by one.

use bytes::Bytes;
use proptest::{collection::vec, prelude::*, sample::select};
use quorate_redis::{Change, Command, Environment, Operation, Reply, Value};

use crate::{frame::words, scripts::Commands};

/// A line that starts with `EVAL` is a script for [`Commands`].
fn command(line: &str) -> Command {
    let args = match line.strip_prefix("EVAL ") {
        Some(body) => ["EVAL", body, "1", "k"].map(|it| Bytes::from(it.to_owned())).into(),
        None => words(line),
    };
    Command::new(args).unwrap()
}

fn operation(lines: impl IntoIterator<Item = impl AsRef<str>>) -> Operation {
    Operation::new("k".into(), lines.into_iter().map(|it| command(it.as_ref())).collect()).unwrap()
}

fn environment(max_value_bytes: usize) -> Environment<'static> {
    Environment { scripts: Some(&Commands), max_value_bytes, ..Environment::new(0, 0) }
}

fn apply(operation: &Operation, value: &mut Option<Value>, max_value_bytes: usize) -> Vec<Reply> {
    let outcome = operation.apply(value.clone(), &environment(max_value_bytes)).unwrap();
    match outcome.change {
        Change::Put(new) => *value = Some(new),
        Change::Delete => *value = None,
        Change::Keep | Change::DeleteAgain => {}
    }
    outcome.replies
}

/// The lines for the numbers below `count`, each in place of `#`.
fn numbered(lines: &str, count: usize) -> Operation {
    let lines_for =
        |number: usize| lines.split(", ").map(move |it| it.replace('#', &number.to_string()));
    operation((0..count).flat_map(lines_for))
}

#[test]
fn further_commands_allocate_nothing_in_proportion_to_the_value() {
    const COUNT: usize = 50;
    let cases: [(&str, &[&str]); 6] = [
        (
            "SADD k m#",
            &["SRANDMEMBER k", "SRANDMEMBER k 3", "SPOP k", "SMOVE k k m#", "EVAL SADD k #"],
        ),
        ("HSET k f# v#", &["HRANDFIELD k, HSET k # v, HDEL k f#", "EVAL HSET k a # b #"]),
        ("ZADD k # m#", &["ZRANDMEMBER k", "ZMPOP 1 k MIN", "ZINTERCARD 1 k", "EVAL ZADD k 1 #"]),
        ("RPUSH k element#", &["LMOVE k k LEFT RIGHT", "LMPOP 1 k LEFT"]),
        (
            "APPEND k 0123456789",
            &[
                "APPEND k #",
                "SETRANGE k # x",
                "SETBIT k # 1",
                "BITFIELD k INCRBY u8 # 1 GET u8 0",
                "BITFIELD_RO k GET u8 #",
                "EVAL APPEND k #",
            ],
        ),
        ("PFADD k #", &["PFADD k new#, PFCOUNT k"]),
    ];
    for (fill, pipelines) in cases {
        let mut value = None;
        apply(&numbered(fill, 5_000), &mut value, 1 << 20);
        let value_bytes = value.as_ref().unwrap().bytes.len() as u64;
        for lines in pipelines {
            let [short, long] = [COUNT, 2 * COUNT].map(|count| {
                let operation = numbered(lines, count);
                allocation_counter::measure(|| drop(apply(&operation, &mut value.clone(), 1 << 20)))
            });
            let per_command = long.bytes_total.saturating_sub(short.bytes_total) / COUNT as u64;
            assert!(per_command < value_bytes / 8, "{lines}: {per_command} of {value_bytes} bytes");
        }
    }
}

#[test]
fn a_script_that_is_undone_keeps_the_random_choices_and_the_large_writes_before_it() {
    let large = format!("EVAL SADD k {}", "x".repeat(300_000));
    for middle in ["SADD k y", &large] {
        let lines = ["SADD k a b c d e f g h", "EVAL SADD k i", middle, "SPOP k 3"];
        let mut expected = None;
        let mut value = None;
        apply(&operation(lines), &mut expected, 1 << 20);
        apply(&operation(lines.into_iter().chain(["EVAL DEL k; KEYS *"])), &mut value, 1 << 20);
        assert!(value.is_some() && value == expected);
    }
}

#[test]
fn a_script_that_fails_at_a_size_limit_aborts_the_other_commands_of_its_key() {
    let outcome = operation(["INCR k", "EVAL APPEND k 12345"]).apply(None, &environment(4));
    assert_eq!(outcome, Err(Reply::value_too_large(6, 4)));
}

proptest! {
    #[test]
    fn commands_have_the_same_effect_together_as_one_by_one(
        lines in vec((select(&[
            "PFADD k #", "PFADD k # 1# 2#", "PFCOUNT k", "PFMERGE k", "GET k", "STRLEN k", "DUMP k",
            "APPEND k #", "SETRANGE k # x", "SETBIT k #0 1", "BITFIELD k SET u8 # 7", "DEL k", "DEL k",
            "PEXPIRE k 1#", "PTTL k", "SADD k #", "RPUSH k #", "LMOVE k k LEFT RIGHT",
            "EVAL PFADD k #", "EVAL APPEND k #", "EVAL try RPUSH k #; try APPEND k #; KEYS *",
            "EVAL DEL k; PFADD k #; KEYS *",
        ][..]), 1..60_u8), 1..30),
        max_value_bytes in select(&[30, 1 << 20][..]),
    ) {
        let lines = lines.iter().map(|(line, number)| line.replace('#', &number.to_string()));
        let mut together = None;
        let mut alone = None;
        let mut fitting = Vec::new();
        let mut one_by_one = Vec::new();
        for line in lines {
            // Together with others, a command that fails at a size limit aborts them all.
            let pair = operation([&line[..], "PTTL k"]);
            let is_aborted = pair.apply(alone.clone(), &environment(max_value_bytes)).is_err();
            let before = alone.clone();
            let replies = apply(&operation([&line]), &mut alone, max_value_bytes);
            if is_aborted {
                prop_assert!(matches!(replies[0], Reply::Error(_)) && alone == before);
            } else {
                fitting.push(line);
                one_by_one.extend(replies);
            }
        }
        prop_assert_eq!(apply(&operation(fitting), &mut together, max_value_bytes), one_by_one);
        prop_assert_eq!(together, alone);
    }
}
