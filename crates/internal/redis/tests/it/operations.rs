//! Behavior that the comparison with Redis cannot check: exact times, seeds, media types and limits.

use std::collections::BTreeMap;

use quorate_record::{MAX_VALUE_BYTES, MediaType};
use quorate_redis::{Command, Operation, Value};

use crate::{frame::words, store::Store};

fn command(line: &str) -> Command {
    Command::new(words(line)).unwrap()
}

#[test]
fn a_value_is_absent_from_its_expiry_time_on() {
    let mut store = Store::default();
    store.run("SET k 7 PX 1500");
    assert_eq!(store.run("TTL k"), ":2");
    store.now_ms = 1499;
    assert_eq!([store.run("TTL k"), store.run("PTTL k")], [":0", ":1"]);
    store.now_ms = 1500;
    assert_eq!([store.run("DEL k"), store.run("INCR k"), store.run("TTL k")], [":0", ":1", ":-1"]);
}

#[test]
fn memory_usage_is_the_size_of_the_key_and_its_value() {
    let mut store = Store::default();
    store.run("SET cat meow");
    assert_eq!(store.run("MEMORY USAGE cat SAMPLES 0"), ":7");
    assert_eq!(store.run("memory usage dog"), store.run("GET dog"));
    for line in ["MEMORY USAGE", "MEMORY STATS", "MEMORY PURGE cat"] {
        assert!(Command::new(words(line)).is_err(), "{line}");
    }
}

#[test]
fn an_expiry_time_is_clamped_to_48_bits() {
    let mut store = Store::default();
    store.run("SET k v PXAT 9223372036854775807");
    assert_eq!(store.run("PEXPIRETIME k"), ":281474976710655");
}

#[test]
fn editing_a_string_keeps_its_media_type_and_replacing_it_does_not() {
    let mut store = Store::default();
    let media_type = MediaType::new("text/plain");
    store.values.insert("k".into(), Value::new("1".into(), media_type.clone(), None));
    for line in ["INCR k", "APPEND k 0", "SETRANGE k 0 3", "INCRBYFLOAT k 0.5", "PEXPIRE k 9"] {
        store.run(line);
    }
    assert_eq!(store.values[&b"k"[..]], Value::new("30.5".into(), media_type, Some(9)));
    store.run("SET k v KEEPTTL");
    assert_eq!(store.values[&b"k"[..]], Value::new("v".into(), None, Some(9)));
}

#[test]
fn a_string_cannot_outgrow_a_record() {
    let mut store = Store::default();
    let last = MAX_VALUE_BYTES - 1;
    assert_eq!(store.run(&format!("SETRANGE k {last} a")), format!(":{MAX_VALUE_BYTES}"));
    for line in ["APPEND k a", &format!("SETRANGE k {last} ab")] {
        assert!(store.run(line).starts_with("-ERR string exceeds maximum allowed size"));
    }
}

#[test]
#[ignore = "slow"]
fn the_seed_picks_each_member_about_equally_often() {
    let mut full = Store::default();
    for line in ["SADD s a b c d", "HSET h a 1 b 2 c 3 d 4", "ZADD z 1 a 2 b 3 c 4 d"] {
        full.run(line);
    }
    for command in ["SPOP s", "SRANDMEMBER s", "HRANDFIELD h", "ZRANDMEMBER z"] {
        let counts = if command == "SPOP s" { &["", " 1"][..] } else { &["", " 1", " -1"] };
        for line in counts.iter().map(|count| format!("{command}{count}")) {
            let mut counts = BTreeMap::new();
            for seed in 0..1000 {
                full.seed = seed;
                let picked = full.clone().run(&line);
                assert_eq!(picked, full.clone().run(&line));
                *counts.entry(picked).or_insert(0) += 1;
            }
            assert!(counts.len() == 4 && counts.values().all(|it| *it > 200), "{line}: {counts:?}");
        }
    }
}

#[test]
fn only_a_plain_set_is_a_blind_write() {
    let is_blind = |line| Operation::of_command(command(line)).unwrap().is_blind_write();
    assert!(["SET k v", "SET k nx EX 1", "SETEX k 1 v", "MSET k v"].into_iter().all(is_blind));
    let others = ["SET k v NX", "SET k v GET", "SET k v KEEPTTL", "SETNX k v", "DEL k", "GET k"];
    assert!(!others.into_iter().any(is_blind));
}

#[test]
fn an_operation_accepts_only_commands_for_its_key() {
    let is_valid = |line| Operation::new("k".into(), vec![command(line)]).is_ok();
    assert!(["GET k", "DEL k", "MSET k v"].into_iter().all(is_valid));
    assert!(!["GET other", "DEL k k", "MSET k v k", "PING", "WATCH k"].into_iter().any(is_valid));
}

#[test]
fn a_command_that_is_left_out_names_the_alternative() {
    let reply = Store::default().run("FCALL f 0");
    assert!(reply.ends_with("Quorate does not support functions; use EVAL or EVALSHA"), "{reply}");
}

#[test]
fn the_keys_of_a_script_follow_their_number() {
    let keys = |line| command(line).keys().cloned().collect::<Vec<_>>();
    assert_eq!(keys("EVAL s 2 a b c"), ["a", "b"]);
    for line in ["EVAL s 0 a", "EVAL s 2 a", "EVAL s -1 a", "EVAL s x a"] {
        assert!(keys(line).is_empty(), "{line}");
    }
}
