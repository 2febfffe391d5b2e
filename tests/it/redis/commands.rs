//! The commands whose effects involve several nodes, or the HTTP API.

use std::{collections::BTreeSet, fs, io::ErrorKind};

use base64::{Engine, prelude::BASE64_STANDARD};
use quorate_tests::{Cluster, PATIENCE, eventually, resp::words, root};
use serde_json::json;

use super::{cluster_of, commands, metric};
use crate::import::quorate;

#[test]
#[ignore = "slow"]
fn all_nodes_serve_the_same_keys_cursors_and_scripts() {
    let mut cluster = cluster_of(3).start();
    metrics_count_connections_and_commands(&cluster);
    database_0_is_the_key_space_of_http(&cluster);
    a_key_with_siblings_reads_as_its_newest_value(&cluster);
    databases_are_separate(&cluster);
    a_scan_continues_on_another_node(&cluster);
    a_script_is_known_on_every_node(&cluster);
    watch_sees_every_change(&cluster);
    a_transaction_may_have_several_keys(&cluster);
    a_joined_node_serves_once_it_is_a_member(&mut cluster);
}

#[test]
fn watch_of_an_absent_key_works_while_tombstones_are_purged() {
    // The purge horizon follows the clock at a distance of twice the timeout, plus a second.
    let builder = cluster_of(1).field("timeout_ms", 1_500);
    let cluster = builder.option("--anti-entropy-interval", "100ms").start();
    let node = cluster.node("n1");
    let mut watcher = node.redis();
    let mut other = node.redis();
    watcher.expect("WATCH key", "+OK");
    other.expect("SET key 1; DEL key", ":1");
    eventually("the tombstone is purged", PATIENCE, || node.held("key").is_none());
    watcher.expect("MULTI; SET key 2; EXEC", "*-1");

    // Each attempt leaves a new tombstone, which keeps the horizon moving.
    let attempt =
        ["SET other 1", "DEL other", "WATCH key", "MULTI", "SET key 2", "EXEC"].map(words);
    eventually("EXEC succeeds", PATIENCE, || watcher.pipeline(&attempt)[5].to_string() == "*1 +OK");
}

fn metrics_count_connections_and_commands(cluster: &Cluster) {
    let node = cluster.node("n1");
    let mut redis = node.redis();
    redis.expect("SET text a; GET text; INCR text; NOSUCH; DEL text", ":1");
    assert_eq!((commands(node, "string", "ok"), commands(node, "string", "error")), (2, 1));
    assert_eq!((commands(node, "key", "ok"), commands(node, "unknown", "error")), (1, 1));
    assert_eq!(metric(node, "quorate_redis_connections"), 1);
    redis.expect("QUIT", "+OK");
    redis.expect_closed();
    assert_eq!(metric(node, "quorate_redis_connections"), 0);
    assert_eq!(metric(node, "quorate_redis_disconnects_total"), 0);

    let names = |text: &str| -> BTreeSet<String> {
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let names = words.filter(|word| word.starts_with("quorate_redis_"));
        names.map(|name| name.trim_end_matches("_total").to_owned()).collect()
    };
    let reference = fs::read_to_string(root().join("docs/reference/metrics.md")).unwrap();
    assert_eq!(names(&node.request("GET", "/metrics", "").text()), names(&reference));
}

fn database_0_is_the_key_space_of_http(cluster: &Cluster) {
    let http = cluster.node("n1");
    let mut redis = cluster.node("n2").redis();
    let key = &b"k\xff\0"[..];
    let value = &b"\r\n\0\xfe"[..];
    assert_eq!(redis.call(&[&b"SET"[..], key, value, b"EX", b"1000"]).text, "OK");
    let read = http.request("GET", "/kv/k%FF%00?consistency=atomic", "").expect_status(200);
    assert_eq!(read.body, value);
    assert_eq!(redis.call(&[&b"PEXPIRETIME"[..], key]).text, read.header("quorate-expires"));

    let path = "/kv/count?consistency=atomic&ttl_ms=1000000";
    let written = http.request("PUT", path, "41").expect_status(204);
    redis.expect("INCR count", ":42");
    redis.expect("PEXPIRETIME count", &format!(":{}", written.header("quorate-expires")));
    assert_eq!(http.request("POST", "/kv/count?add=1", "").expect_status(200).text().trim(), "43");
    redis.expect("DEL count absent", ":1");
    http.request("GET", "/kv/count?consistency=atomic", "").expect_status(404);
}

fn a_key_with_siblings_reads_as_its_newest_value(cluster: &Cluster) {
    let http = cluster.node("n1");
    let mut redis = cluster.node("n2").redis();
    let batch = |query: &str, item| {
        let path = format!("/batch?consistency=quorum{query}");
        let body = json!({"items": [item]});
        http.request("POST", &path, body.to_string()).expect_status(200).json()["results"][0].take()
    };
    let read = || batch("&siblings=true", json!({"op": "get", "key": "cart"}));
    let add_siblings = || {
        let context = read()["context"].take();
        for value in ["1", "2"].map(|value| BASE64_STANDARD.encode(value)) {
            let put = json!({"op": "put", "key": "cart", "value": value, "context": context});
            assert_eq!(batch("", put)["status"], 204);
        }
    };
    add_siblings();
    redis.expect("DEL cart", ":1");
    add_siblings();
    redis.expect("SET other 5; RENAME other cart; INCR cart", ":6");
    add_siblings();
    redis.expect("INCR cart", "-ERR the key has several values");
    redis.expect("RENAME cart other", "-ERR the key has several values");
    // These may be merged into one operation, which the INCR must not fail.
    assert_eq!(redis.pipeline(&["GET cart", "INCR cart"].map(words))[0].text, "2");
    assert_eq!(read()["status"], 300);
    redis.expect("SET cart 7; INCR cart", ":8");
    assert_eq!(read()["status"], 200);
}

fn databases_are_separate(cluster: &Cluster) {
    let mut first = cluster.node("n1").redis();
    let mut second = cluster.node("n2").redis();
    first.expect("SET shared 0; SELECT 1; SET shared 1; SELECT 15; SET shared 15", "+OK");
    second.expect("GET shared", "$0");
    second.expect("KEYS *shared", "*1 $shared");
    second.expect("FLUSHDB", "-ERR database 0 holds all keys of the HTTP API");
    second.expect("FLUSHALL", "-ERR database 0 holds all keys of the HTTP API");
    second.expect("SELECT 1; GET shared", "$1");
    second.expect("FLUSHDB; DBSIZE", ":0");
    first.expect("GET shared", "$15");
    first.expect("SELECT 0; GET shared", "$0");
    let listed = quorate(cluster, &["list"]);
    assert_eq!(listed.matches("shared").count(), 1, "{listed}");
}

fn a_scan_continues_on_another_node(cluster: &Cluster) {
    let keys: Vec<_> = (0..250).map(|number| format!("item:{number:03}")).collect();
    let mut connections: Vec<_> = cluster.nodes().iter().map(|node| node.redis()).collect();
    connections[0].expect(&format!("MSET {} v", keys.join(" v ")), "+OK");
    let mut cursor = 0;
    let mut found = Vec::new();
    for redis in &mut connections {
        let page = redis.run(&format!("SCAN {cursor} MATCH item:*")).items;
        cursor = str::from_utf8(&page[0].text).unwrap().parse::<u64>().unwrap();
        assert!(cursor < 1 << 53, "JavaScript cannot hold {cursor}");
        found.extend(page[1].items.iter().map(|key| key.text.clone()));
    }
    assert_eq!((cursor, found), (0, words(&keys.join(" "))));
    connections[0].expect("SCAN 12345", "-ERR invalid cursor");
    connections[0].expect("SADD item:00x a; SCAN 0 MATCH item:00* TYPE set", "*2 $0 *1 $item:00x");
}

fn a_script_is_known_on_every_node(cluster: &Cluster) {
    let [mut first, mut second, mut third] = ["n1", "n2", "n3"].map(|id| cluster.node(id).redis());
    let digest = first.call(&["SCRIPT", "LOAD", "return redis.call('INCRBY', KEYS[1], ARGV[1])"]);
    let digest = str::from_utf8(&digest.text).unwrap();
    second.expect(&format!("EVALSHA {digest} 1 sum 5"), ":5");
    third.expect(&format!("MULTI; EVALSHA {digest} 1 sum 2; GET sum; EXEC"), "*2 :7 $7");
    third.expect(&format!("EVALSHA {digest} 2 sum other 1"), ":8");
    third.expect(&format!("SCRIPT EXISTS{}", " 0".repeat(1025)), "-ERR SCRIPT EXISTS can have");
    first.expect("SCRIPT FLUSH", "+OK");
    first.expect(&format!("EVALSHA {digest} 1 sum 1"), "-NOSCRIPT");
    second.expect(&format!("SCRIPT EXISTS {digest}"), "*1 :0");
}

fn watch_sees_every_change(cluster: &Cluster) {
    let mut watcher = cluster.node("n1").redis();
    let mut other = cluster.node("n2").redis();
    // The commands before WATCH, those between it and EXEC, and whether they change the key.
    let cases = [
        ("SET KEY 1", "GET KEY", false),
        ("SET KEY 1", "SET KEY 1", true),
        ("SET KEY 1", "SET KEY 2 NX", false),
        ("SET KEY 1", "DEL KEY", true),
        ("SET KEY 1", "MSET KEY 1 other 1", true),
        ("SET KEY 1", "MSETNX KEY 1 other 1", false),
        ("PING", "MSETNX KEY 1 other 1", false),
        ("PING", "MSET KEY 1 other 1; DEL KEY other", true),
        ("SET KEY 1", "EXPIRE KEY 1000", true),
        ("SET KEY 1", "PEXPIRE KEY 1", true),
        ("PING", "GET KEY", false),
        ("PING", "DEL KEY", false),
        ("PING", "SET KEY 1", true),
        ("SET KEY 1; DEL KEY", "GET KEY", false),
        ("SET KEY 1; DEL KEY", "SET KEY 1; DEL KEY", true),
        ("SET KEY 1 PX 1", "GET KEY", false),
        ("SET KEY 1 PX 1", "SET KEY 1 PX 1", true),
    ];
    // With a second key, `EXEC` is a transaction.
    let cases = ["", "quiet"].into_iter().flat_map(|others| cases.map(|case| (case, others)));
    for (number, ((before, between, is_change), others)) in cases.enumerate() {
        let key = format!("watched:{number}");
        let mut run = |lines: &str| {
            for line in lines.replace("KEY", &key).split("; ") {
                assert_eq!(other.run(line).code(), "", "{line}");
            }
            if lines.contains("PX") || lines.contains("PEXPIRE") {
                eventually("the key expires", PATIENCE, || other.call(&["GET", &key]).kind == b'N');
            }
        };
        run(before);
        watcher.expect(format!("WATCH {key} {others}").trim_end(), "+OK");
        run(between);
        let expected = if is_change { "*-1" } else { "*1 +OK" };
        watcher.expect(&format!("MULTI; SET {key} mine; EXEC"), expected);
        assert_eq!(other.call(&["GET", &key]).text == "mine", !is_change, "{before}, {between}");
    }
}

fn a_transaction_may_have_several_keys(cluster: &Cluster) {
    let mut redis = cluster.node("n3").redis();
    redis.expect("MULTI; SET a 1; SET b 2; EXPIRE a 1000; EXEC", "*3 +OK +OK :1");
    redis.expect("MULTI; DECR a; INCR b; EXEC", "*2 :0 :3");
    redis.expect("WATCH a; MULTI; SET b 2; EXEC", "*1 +OK");
    redis.expect("MGET a b", "*2 $0 $2");
}

fn a_joined_node_serves_once_it_is_a_member(cluster: &mut Cluster) {
    cluster.start_to_join("n4");
    let joined = cluster.node("n4");
    assert_eq!(joined.try_redis().unwrap_err().kind(), ErrorKind::ConnectionRefused);
    eventually("n1 proposes the change", PATIENCE, || {
        let epoch = cluster.node("n1").json("/admin/layout")["epoch"].take();
        let path = format!("/admin/layout?epoch={epoch}&add=n4");
        cluster.node("n1").request("POST", &path, "").status == 200
    });
    eventually("n4 is ready", PATIENCE, || joined.is_ready());
    joined.redis().expect("INCR b", ":3");
}

#[test]
fn info_counts_the_keys_that_follow_a_page_of_expired_ones() {
    let cluster = cluster_of(1).field("timeout_ms", 60_000).start();
    let mut redis = cluster.node("n1").redis();
    let expiring = (0..1_100).map(|key| words(&format!("SET a{key} v PX 1")));
    redis.pipeline(&expiring.collect::<Vec<_>>());
    eventually("the keys expire", PATIENCE, || redis.run("DBSIZE").text == "0");
    assert!(!redis.run("INFO keyspace").to_string().contains("db0:"));
    redis.expect("MSET x 1 y 1 z 1", "+OK");
    assert!(redis.run("INFO keyspace").to_string().contains("db0:keys=3,"));
}
