//! `quorate backup --all` and `quorate import` with the values of Redis clients.

use quorate_tests::{Node, resp::Frame};

use super::cluster_of;
use crate::import::quorate;

/// The latest expiry time that a value can have.
const LATEST_MS: u64 = (1 << 48) - 1;

const KEYS: [&[u8]; 9] =
    [b"string", b"hash", b"set", b"list", b"zset", b"", b"\xffquorate/db1/x", b"distant", b"large"];

/// The type, expiry time and content of each key of each database.
fn contents(node: &Node) -> Vec<Frame> {
    let mut redis = node.redis();
    let mut replies = Vec::new();
    for database in 0..16 {
        redis.expect(&format!("SELECT {database}; DBSIZE"), &format!(":{}", KEYS.len()));
        for key in KEYS {
            let read: &[&[u8]] = match key {
                b"hash" => &[b"HGETALL", key],
                b"set" => &[b"SMEMBERS", key],
                b"list" => &[b"LRANGE", key, b"0", b"-1"],
                b"zset" => &[b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"],
                _ => &[b"GET", key],
            };
            replies
                .extend([read, &[b"TYPE", key], &[b"PEXPIRETIME", key]].map(|it| redis.call(it)));
        }
    }
    assert!(replies.iter().all(|reply| reply.code().is_empty()));
    replies
}

#[test]
#[ignore = "slow"]
fn values_of_every_type_in_every_database_survive_a_backup_and_an_import() {
    let source = cluster_of(1).brief_write_grace().start();
    let target = cluster_of(1).start();
    let mut redis = source.node("n1").redis();
    for database in 0..16 {
        let lines = format!(
            "SELECT {database}; SET string {database} EX 1000; HSET hash f {database} g \0; SADD set a {database}; \
             RPUSH list b a {database}; ZADD zset 1.5 a -inf {database}; EXPIRE zset 1000; SET  empty; \
             HSET old f v; EXPIRE hash 1000000000; SET old v PXAT {LATEST_MS}; RENAME old distant; PEXPIRETIME distant"
        );
        redis.expect(&lines, &format!(":{LATEST_MS}"));
        assert_eq!(redis.call(&[&b"SET"[..], KEYS[6], b"\xff"]).text, "OK");
        // An import writes a value of this size outside of its batches.
        let offset = if database < 2 { 100_000 } else { 0 };
        redis.expect(&format!("SETRANGE large {offset} v; EXPIRE large 1000000000"), ":1");
    }
    let path = source.folder().join("backup");
    quorate(&source, &["backup", "--all", path.to_str().unwrap()]);
    quorate(&target, &["import", path.to_str().unwrap()]);
    assert!(contents(source.node("n1")) == contents(target.node("n1")));

    for query in [
        format!("expires_ms={LATEST_MS}"),
        format!("copied_expires_ms={}", LATEST_MS + 1),
        format!("copied_expires_ms={LATEST_MS}&ttl_ms=1"),
        "copied_expires_ms=1800000000".to_owned(),
    ] {
        target.node("n1").request("PUT", &format!("/kv/k?{query}"), "v").expect_status(400);
    }
}
