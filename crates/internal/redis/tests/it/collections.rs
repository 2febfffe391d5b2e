//! The stored form of collections.

use bytes::Bytes;
use proptest::{collection::vec, prelude::*, sample::Index};
use quorate_record::MediaType;
use quorate_redis::{Command, Environment, Operation, Value};

use crate::{frame::words, store::Store};

/// For each type: its name, a command that creates a value, the golden bytes, and a read.
const GOLDEN: [(&str, &str, &[u8], &str); 4] = [
    (
        "hash",
        "HSET k b 1 a 22",
        b"\x01\x02\0\0\0\x01\0\0\0b\x01\0\0\x001\x01\0\0\0a\x02\0\0\x0022",
        "HGETALL k",
    ),
    ("set", "SADD k b a", b"\x01\x02\0\0\0\x01\0\0\0a\x01\0\0\0b", "SMEMBERS k"),
    ("list", "RPUSH k b a", b"\x01\x02\0\0\0\x01\0\0\0b\x01\0\0\0a", "LRANGE k 0 -1"),
    (
        "zset",
        "ZADD k 1.5 a -2 b",
        b"\x01\x02\0\0\0\0\0\0\0\0\0\0\xc0\x01\0\0\0b\0\0\0\0\0\0\xf8\x3f\x01\0\0\0a",
        "ZRANGE k 0 -1 WITHSCORES",
    ),
];

fn holding(type_name: &str, bytes: &[u8]) -> Store {
    let media_type = MediaType::new(&format!("application/vnd.quorate.{type_name}"));
    let mut store = Store::default();
    store.values.insert("k".into(), Value::new(Bytes::copy_from_slice(bytes), media_type, None));
    store
}

fn assert_damaged(type_name: &str, bytes: &[u8]) {
    let (_, write, _, read) = GOLDEN.into_iter().find(|(name, ..)| *name == type_name).unwrap();
    let mut store = holding(type_name, bytes);
    for line in [read, write] {
        let reply = store.run(line);
        assert!(reply.starts_with(&format!("-ERR the stored {type_name} is damaged")), "{reply}");
    }
    assert_eq!(store.run("TYPE k"), format!("+{type_name}"));
    assert_eq!(store.run("DEL k"), ":1");
}

#[test]
fn the_encoding_matches_the_golden_bytes() {
    for (name, write, golden, read) in GOLDEN {
        let mut written = Store::default();
        let mut stored = holding(name, golden);
        written.run(write);
        assert_eq!(written.values, stored.values);
        assert!(!stored.run(read).starts_with('-'));
    }
}

#[test]
fn truncated_extended_empty_and_newer_values_are_rejected() {
    for (name, _, golden, _) in GOLDEN {
        (0..golden.len()).for_each(|len| assert_damaged(name, &golden[..len]));
        assert_damaged(name, &[golden, b"\0"].concat());
        assert_damaged(name, &[b"\x02", &golden[1..]].concat());
        assert_damaged(name, b"\x01\0\0\0\0");
        assert_damaged(name, &[b"\x01\xff\xff\xff\xff", &golden[5..]].concat());
    }
}

#[test]
fn duplicates_a_wrong_order_and_invalid_scores_are_rejected() {
    let two = &b"\x01\x02\0\0\0"[..];
    let a = &b"\x01\0\0\0a"[..];
    let b = &b"\x01\0\0\0b"[..];
    assert_damaged("hash", &[two, a, a, a, b].concat());
    assert_damaged("set", &[two, a, a].concat());
    assert_damaged("set", &[two, b, a].concat());
    for (score, member) in [(2.0, a), (-2.0, b), (f64::NAN, b), (-0.0, b)] {
        let scores = [-1.0, score].map(f64::to_le_bytes);
        assert_damaged("zset", &[two, &scores[0], a, &scores[1], member].concat());
    }
}

#[test]
fn a_collection_can_fill_one_mebibyte_and_no_more() {
    let cases = [("RPUSH k {}", 9), ("SADD k {}", 9), ("HSET k {} v", 14), ("ZADD k 1 {}", 17)];
    for (template, overhead_bytes) in cases {
        let mut store = Store::default();
        let mut add = |len| store.run(&template.replace("{}", &"a".repeat(len)));
        let room = (1 << 20) - overhead_bytes;
        assert!(add(room + 1).contains("maximum size of 1 MiB"));
        assert_eq!(add(room), ":1");
        assert!(add(1).contains("maximum size of 1 MiB"));
        assert_eq!(store.values[&b"k"[..]].bytes.len(), 1 << 20);
    }
}

proptest! {
    #[test]
    fn a_corrupted_value_is_rejected_or_stays_usable(
        kind in 0..GOLDEN.len(),
        edits in vec((any::<Index>(), prop_oneof![0..4_u8, any::<u8>()]), 1..4),
    ) {
        let (name, write, golden, read) = GOLDEN[kind];
        let mut bytes = golden.to_vec();
        for (index, byte) in edits {
            *index.get_mut(&mut bytes) = byte;
        }
        let mut store = holding(name, &bytes);
        let are_errors = [read, write, read].map(|line| store.run(line).starts_with('-'));
        prop_assert!(are_errors == [true; 3] || are_errors == [false; 3]);
    }
}

#[test]
fn a_small_reply_does_not_keep_a_large_value_in_memory() {
    let large = "x".repeat(100_000);
    for (write, line) in [
        ("HSET k f v large", "HGET k f"),
        ("HSET k f v large", "HKEYS k"),
        ("RPUSH k a", "LPOP k"),
        ("ZADD k 1 a 2", "ZRANGE k 0 0 WITHSCORES"),
        ("SET k", "GETRANGE k 0 50000"),
    ] {
        let mut store = Store::default();
        store.run(&format!("{write} {large}"));
        let value = store.values[&b"k"[..]].bytes.clone();
        let _reply = store.execute(crate::frame::words(line));
        drop(store);
        assert!(value.is_unique(), "{line}");
    }
}

#[test]
fn a_write_that_does_not_fit_aborts_its_transaction() {
    let large = "x".repeat(600 << 10);
    let push = |value: &str| Command::new(words(&format!("RPUSH k {value}"))).unwrap();
    let operation = Operation::new("k".into(), ["a", &large, &large].map(push).into()).unwrap();
    let error = operation.apply(None, &Environment::new(0, 0)).unwrap_err();
    assert!(format!("{error:?}").contains("collection would exceed"), "{error:?}");
}
