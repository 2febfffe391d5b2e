//! The tools and the HTTP API with collections of more than 1 MiB.

mod archives;
mod files;
mod http;
mod recoveries;

use std::hash::{DefaultHasher, Hash, Hasher};

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use quorate_tests::{
    Cluster, Finished, Node, PATIENCE, ReservedCore, eventually, request_with,
    resp::{Connection, words},
    run_in,
};
use serde_json::{Value, json};

use super::cluster_of;

/// The keys that [`fill`] writes. `paged` is stored in pages, but fits in one value.
pub(crate) const KEYS: [&str; 5] = ["list", "hash", "set", "zset", "paged"];

/// A builder whose timeout allows for an unoptimized binary.
fn cluster(nodes: usize) -> quorate_tests::Builder {
    cluster_of(nodes).field("timeout_ms", 5_000)
}

/// Runs a command with one or two arguments for each number. Names have 1,000 bytes.
pub(crate) fn add(redis: &mut Connection, command: &str, numbers: std::ops::Range<usize>) {
    let arguments = |number: usize| {
        let name = Bytes::from(format!("{number:<1000}"));
        let number = Bytes::from(format!("{number}.5"));
        match &command[..4] {
            "HSET" => vec![name, number],
            "ZADD" => vec![number, name],
            _ => vec![name],
        }
    };
    for numbers in Vec::from_iter(numbers).chunks(400) {
        let arguments = numbers.iter().copied().flat_map(arguments);
        let reply = redis.call(&Vec::from_iter(words(command).into_iter().chain(arguments)));
        assert_eq!(reply.kind, b':', "{reply}");
    }
}

pub(crate) fn fill(redis: &mut Connection) {
    add(redis, "RPUSH list", 0..2_500);
    add(redis, "HSET hash", 0..1_200);
    add(redis, "SADD set", 0..1_200);
    add(redis, "ZADD zset", 0..1_200);
    add(redis, "RPUSH paged", 0..200);
    redis.expect("ZADD zset -inf low 1e300 high; LPOP list; EXPIRE hash 100000", ":1");
}

/// The type, the number of strings, a digest of those, and whether the key expires.
pub(crate) fn content(redis: &mut Connection, key: &str) -> (String, usize, u64, bool) {
    let kind = redis.run(&format!("TYPE {key}")).to_string();
    let (read, unordered_len) = match &kind[1..] {
        "list" => (format!("LRANGE {key} 0 -1"), None),
        "zset" => (format!("ZRANGE {key} 0 -1 WITHSCORES"), None),
        "hash" => (format!("HGETALL {key}"), Some(2)),
        _ => (format!("SMEMBERS {key}"), Some(1)),
    };
    let reply = redis.run(&read);
    assert_eq!(reply.code(), "", "{reply}");
    // Servers print scores differently.
    let normal = |text: &Bytes| match str::from_utf8(text).unwrap().parse::<f64>() {
        Ok(score) => score.to_string().into(),
        Err(_) => text.clone(),
    };
    let strings = Vec::from_iter(reply.items.iter().map(|it| normal(&it.text)));
    let mut items = Vec::from_iter(strings.chunks(unordered_len.unwrap_or(1)));
    if unordered_len.is_some() {
        items.sort_unstable();
    }
    let mut hasher = DefaultHasher::new();
    items.hash(&mut hasher);
    (kind, strings.len(), hasher.finish(), !redis.run(&format!("TTL {key}")).text.starts_with(b"-"))
}

pub(crate) fn contents(redis: &mut Connection) -> [(String, usize, u64, bool); 5] {
    KEYS.map(|key| content(redis, key))
}

/// Runs a command whose arguments are separated by spaces in the cluster's directory, and checks its exit code.
#[track_caller]
pub(super) fn quorate(cluster: &Cluster, line: &str, code: i32) -> Finished {
    let finished = run_in(cluster.folder(), &Vec::from_iter(line.split(' ')), &[("TZ", "UTC")]);
    assert_eq!(finished.code, Some(code), "{line}: {}", finished.stderr);
    finished
}

/// The first internal keys with this prefix after `\xffquorate/`.
pub(super) fn internal_keys(node: &Node, prefix: &str) -> Vec<Vec<u8>> {
    let list = node.json(&format!("/keys?prefix=%FFquorate/{prefix}"));
    let key = |it: &Value| BASE64_STANDARD.decode(it["key_base64"].as_str().unwrap()).unwrap();
    list["keys"].as_array().unwrap().iter().map(key).collect()
}

/// Writes a list of 1,500 elements to a cluster of one node, and waits until it is in pages.
fn write_paged_list(cluster: &Cluster, key: &str) {
    let node = cluster.node("n1");
    let request = (0..1_500).map(|it| Bytes::from(format!("{it:<1000}")));
    node.redis().call(&Vec::from_iter(words(&format!("RPUSH {key}")).into_iter().chain(request)));
    wait_for_flush(node, &[], key);
}

/// Waits until the root of a collection holds none of its elements, which must have 1,000 bytes each.
///
/// A test that expects a sweep needs this. Pages of a flush that a `RENAME` or `DEL` interrupts can stay until the next survey.
pub(super) fn wait_for_flush(node: &Node, headers: &[&str], key: &str) {
    let items = json!({"items": [{"op": "get", "key": key}]}).to_string();
    eventually("all elements are in pages", PATIENCE, || {
        let read =
            request_with(node.addr(), "POST", "/batch?stored=true", headers, items.as_bytes());
        let read = read.unwrap().expect_status(200).json();
        read["results"][0]["value"].as_str().is_some_and(|root| root.len() < 1_000)
    });
}

/// Deletes a leaf of the list from [`write_paged_list`].
fn lose_leaf(cluster: &mut Cluster) {
    let node = cluster.node("n1");
    let leaf = internal_keys(node, "tree/").into_iter().find(|it| it.ends_with(b"/20")).unwrap();
    let ts = ((crate::archive::now_s() + 1) * 1_000) << 16;
    let record = json!({"key_base64": BASE64_STANDARD.encode(leaf), "ts": ts, "writer_id": "n9", "deleted": true});
    node.request("POST", "/internal/put", json!({ "record": record }).to_string())
        .expect_status(200);
    // This empties the cache.
    cluster.stop("n1");
    cluster.start("n1");
}

/// BullMQ does this to the delayed jobs that are due, before each fetch.
#[test]
#[ignore = "slow"]
fn a_script_changes_more_small_hashes_than_a_transaction_can_read_or_write_whole() {
    let _core = ReservedCore::wait();
    let cluster = cluster(3).start();
    let mut redis = cluster.node("n1").redis();
    let script = "for _, job in ipairs(redis.call('LRANGE', KEYS[1], 0, -1)) do \
                  if redis.call('EXISTS', job) == 1 then redis.call('HINCRBY', job, 'runs', 1) end end return 1";
    let data = "d".repeat(200_000);
    for (queue, jobs) in [("written", 50), ("read", 100)] {
        for job in 0..jobs {
            redis.expect(&format!("HSET {queue}{job} data {data} runs 0"), ":2");
            redis.expect(&format!("RPUSH {queue} {queue}{job}"), &format!(":{}", job + 1));
        }
        // Nothing is written while it waits for the flushes, which can outlast one request.
        eventually("the script runs", PATIENCE, || {
            let reply = redis.call(&["EVAL", script, "1", queue]);
            assert!(["", "TRYAGAIN"].contains(&reply.code()), "{reply}");
            reply.code().is_empty()
        });
        for job in 0..jobs {
            let expected = format!("*4 $data ${data} $runs $1");
            assert!(redis.run(&format!("HGETALL {queue}{job}")).to_string() == expected, "{job}");
        }
    }
}
