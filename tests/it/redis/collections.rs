//! Collections that are stored in pages.

use bytes::Bytes;
use quorate_tests::{
    Cluster, Node, PATIENCE, ReservedCore, eventually,
    resp::{Connection, words},
};

use super::{cluster_of, large::wait_for_flush, metric};

/// Pushes elements of 1,000 bytes that start with their numbers.
fn push(redis: &mut Connection, key: &str, numbers: std::ops::Range<usize>) {
    let elements = numbers.map(|it| Bytes::from(format!("{it:<1000}")));
    let request = Vec::from_iter(words(&format!("RPUSH {key}")).into_iter().chain(elements));
    assert_eq!(redis.call(&request).kind, b':');
}

fn number(redis: &mut Connection, command: &str) -> usize {
    redis.run(command).text.escape_ascii().to_string().trim().parse().unwrap()
}

/// The number of stored pages. Their keys have two more slashes than those of homes.
fn pages(node: &Node) -> usize {
    let list = node.json("/keys?prefix=%FFquorate/tree/");
    let is_page = |it: &&serde_json::Value| it["key_base64"].as_str().unwrap().len() > 64;
    list["keys"].as_array().unwrap().iter().filter(is_page).count()
}

/// Three nodes, with a list of 3,000 elements that was renamed to `queue`.
fn cluster_with_queue() -> Cluster {
    let cluster = cluster_of(3).field("timeout_ms", 5_000).start();
    let mut redis = cluster.node("n1").redis();
    (0..3).for_each(|part| push(&mut redis, "jobs", part * 1_000..(part + 1) * 1_000));
    wait_for_flush(cluster.node("n1"), &[], "jobs");
    let has_flushed = |node: &Node| metric(node, "quorate_collection_flushes_total") > 0;
    let is_in_pages = || pages(cluster.node("n2")) > 150 && cluster.nodes().iter().any(has_flushed);
    eventually("the list is in pages", PATIENCE, is_in_pages);
    redis.expect("RENAME jobs queue", "+OK");
    cluster
}

#[test]
#[ignore = "slow"]
fn a_large_list_survives_a_crash_of_all_nodes() {
    let _core = ReservedCore::wait();
    let mut cluster = cluster_with_queue();
    cluster.kill_all();
    cluster.start_all();

    let node = cluster.node("n3");
    let mut redis = node.redis();
    assert_eq!(number(&mut redis, "LINDEX queue 234"), 234);
    assert!(metric(node, "quorate_collection_pages_fetched_total") > 0);
    assert_eq!(number(&mut redis, "LMOVE queue other LEFT RIGHT"), 0);
    let script =
        "for i = 1, 99 do redis.call('LPOP', KEYS[1]) end return redis.call('LLEN', KEYS[1])";
    assert_eq!(redis.call(&["EVAL", script, "1", "queue"]).text, "2900");
    redis.expect("DBSIZE", ":2");
    redis.expect("EXISTS queue", ":1");
    assert_eq!(redis.run("GET queue").code(), "WRONGTYPE");
}

#[test]
#[ignore = "slow"]
fn the_pages_of_a_list_are_deleted_with_its_elements() {
    let _core = ReservedCore::wait();
    let cluster = cluster_with_queue();
    let node = cluster.node("n3");
    let mut redis = node.redis();
    redis.expect("LTRIM queue -100 -1", "+OK");
    eventually("the trimmed pages are deleted", PATIENCE, || pages(node) < 20);
    assert_eq!(number(&mut redis, "LPOP queue"), 2_900);
    redis.expect("DEL queue", ":1");
    eventually("all pages are deleted", PATIENCE, || pages(node) == 0);
}

#[test]
fn a_large_list_is_renamed_and_replaced() {
    let cluster = cluster_of(1).field("timeout_ms", 5_000).start();
    let mut redis = cluster.node("n1").redis();
    push(&mut redis, "jobs", 0..1_100);
    redis.expect("RENAME jobs queue; LLEN queue", ":1100");
    redis.expect("SET text a; RENAME text queue; GET queue", "$a");
}

#[test]
#[ignore = "slow"]
fn a_large_push_waits_for_the_flush_of_the_previous_one() {
    let cluster = cluster_of(1).field("timeout_ms", 10_000).start();
    let mut redis = cluster.node("n1").redis();
    let jobs = format!(" {}", "j".repeat(10_000)).repeat(450);
    redis.expect(&format!("RPUSH jobs{jobs}"), ":450");
    redis.expect(&format!("RPUSH jobs{jobs}"), ":900");
    redis.expect(&format!("MULTI; INCR other; RPUSH jobs{jobs}; EXEC"), "*2 :1 :1350");
}

#[test]
fn http_clients_see_a_collection_of_up_to_1_mib_as_one_value_and_never_its_root() {
    let cluster = cluster_of(1).field("timeout_ms", 5_000).start();
    let node = cluster.node("n1");
    let mut redis = node.redis();
    push(&mut redis, "list", 0..500);
    eventually("the list is in pages", PATIENCE, || pages(node) > 20);
    let value = node.get("list").expect_status(200).body;
    assert_eq!(value.len(), 5 + 500 * 1_004);
    assert!(value.ends_with(format!("{:<1000}", 499).as_bytes()));

    push(&mut redis, "list", 500..1_100);
    assert!(node.get("list").expect_status(409).text().contains("large_collection"));
    node.request("PUT", "/kv/%FFquorate/tree/", "x").expect_status(400);
    assert_eq!(node.json("/keys?prefix=%FFquorate/")["keys"], serde_json::json!([]));
    node.put("list", "text").expect_status(204);
    redis.expect("STRLEN list", ":4");
}
