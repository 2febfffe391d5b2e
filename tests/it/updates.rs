//! Atomic updates, and the queue of a hot key.

use std::{
    assert_matches,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
};

use quorate_tests::{Cluster, Node, PATIENCE, Reply, eventually, eventually_some, request_with};
use serde_json::{Value, json};

/// A timeout that a busy machine does not reach.
const LONG: &str = "timeout_ms=30000";

fn cluster(nodes: usize) -> Cluster {
    Cluster::of(nodes).flag("--new-cluster").start()
}

fn preference(cluster: &Cluster, key: &str) -> Vec<String> {
    let ring = cluster.nodes()[0].json(&format!("/debug/ring?key={key}"));
    serde_json::from_value(ring["preference"].clone()).unwrap()
}

fn metric(node: &Node, name: &str) -> u64 {
    let text = node.request("GET", "/metrics", b"").text();
    let name = format!("quorate_{name} ");
    text.lines().find_map(|line| line.strip_prefix(&name)).unwrap().parse().unwrap()
}

/// Whether the node measures at least 4 ms to every peer, as it can under CPU load. Its peers may then prefer another coordinator.
fn looks_distant(node: &Node) -> bool {
    let peers = node.json("/debug/peers");
    peers.as_object().unwrap().values().all(|it| it["usual_rtt_ms"].as_f64() >= Some(4.0))
}

/// Sends a request without a body. `target` is a key with a query.
fn send(node: &Node, method: &str, target: &str, headers: &[&str]) -> Reply {
    request_with(node.addr(), method, &format!("/kv/{target}&{LONG}"), headers, b"").unwrap()
}

fn put(node: &Node, key: &str, headers: &[&str], value: &str) -> Reply {
    let path = format!("/kv/{key}?consistency=atomic&{LONG}");
    request_with(node.addr(), "PUT", &path, headers, value.as_bytes()).unwrap()
}

fn get(node: &Node, key: &str) -> Reply {
    send(node, "GET", &format!("{key}?consistency=atomic"), &[])
}

fn if_match(reply: &Reply) -> String {
    format!("If-Match: {}", reply.header("etag"))
}

#[test]
fn counters_and_leases_work_through_every_node() {
    let cluster = cluster(3);
    for node in cluster.nodes() {
        let key = node.id();
        let add = |query: &str| send(node, "POST", &format!("{key}?add={query}"), &[]);
        let patch =
            |query: &str, headers: &[&str]| send(node, "PATCH", &format!("{key}?{query}"), headers);
        patch("ttl_ms=none", &[]).expect_status(404);

        let created = add("-5&ttl_ms=600000").expect_status(200);
        let added = add("7&ttl_ms=1").expect_status(200);
        assert_eq!((created.text(), added.text()), ("-5".into(), "2".into()));
        assert!(added.header("etag") > created.header("etag"));
        assert_ne!(created.header("quorate-expires"), "");
        assert_eq!(added.header("quorate-expires"), created.header("quorate-expires"));

        patch("ttl_ms=900000", &[&if_match(&created)]).expect_status(412);
        let renewed = patch("ttl_ms=900000", &[&if_match(&added)]).expect_status(204);
        assert!(renewed.header("quorate-expires") > added.header("quorate-expires"));
        let lasting = patch("ttl_ms=none", &[]).expect_status(204);
        let read = get(node, key);
        assert_eq!((read.text(), read.header("etag")), ("2".into(), lasting.header("etag")));
        assert_eq!([&lasting, &read].map(|it| it.header("quorate-expires")), [""; 2]);

        let overflow = add(&i64::MAX.to_string()).expect_status(409).json();
        assert_eq!([&overflow["reason"], &overflow["outcome"]], ["overflow", "rejected"]);
        let text = put(node, key, &["Content-Type: text/html"], "meow").expect_status(204);
        assert_eq!(add("1").expect_status(409).json()["reason"], "not_an_integer");
        patch("ttl_ms=600000", &[&if_match(&text)]).expect_status(204);
        assert_eq!(get(node, key).header("content-type"), "text/html");
        patch("expires_ms=1000000000000", &[]).expect_status(204);
        get(node, key).expect_status(404);
        assert_eq!(add("1").expect_status(200).text(), "1");
    }

    let node = cluster.node("n1");
    for (method, query, parameter) in [
        ("POST", "add=1&ttl_ms=none", "ttl_ms"),
        ("POST", "add=1&ttl_ms=0", "ttl_ms"),
        ("POST", "add=1&wait=owners", "wait"),
        ("POST", "add=1&consistency=eventual", "consistency"),
        ("PATCH", "r=2", "ttl_ms"),
        ("PATCH", "ttl_ms=5&add=1", "add"),
        ("PUT", "ttl_ms=none", "ttl_ms"),
        ("GET", "add=1", "add"),
    ] {
        let problem = send(node, method, &format!("n1?{query}"), &[]).expect_status(400).json();
        assert_eq!(problem["parameter"], parameter, "{method} {query}");
    }
    for (method, target) in [("POST", "n1?add=1"), ("PATCH", "n1?ttl_ms=1")] {
        send(node, method, target, &["Origin: http://example.com"]).expect_status(403);
    }
    assert_eq!(get(node, "n1").text(), "1");

    let batch = |items: Value| {
        let path = format!("/batch?{LONG}");
        let body = json!({"items": items}).to_string();
        let headers = ["Content-Type: application/json"];
        request_with(node.addr(), "POST", &path, &headers, body.as_bytes()).unwrap()
    };
    put(node, "text", &[], "meow").expect_status(204);
    let results = batch(json!([
        {"op": "add", "key": "new", "by": -3, "ttl_ms": 600_000},
        {"op": "expire", "key": "n1", "ttl_ms": "none"},
        {"op": "expire", "key": "n2", "ttl_ms": 5, "if_match": "0000000000000001-n1.1"},
        {"op": "expire", "key": "absent", "ttl_ms": 5},
        {"op": "add", "key": "text", "by": 1},
    ]));
    let results = &results.expect_status(200).json()["results"];
    assert_eq!([0, 1, 2, 3, 4].map(|at| &results[at]["status"]), [200, 204, 412, 404, 409]);
    assert_eq!(results[0]["value"], "LTM=");
    assert!(results[0]["expires_ms"].is_u64() && results[1]["version"].is_string());
    for (item, parameter) in [
        (json!({"op": "add", "key": "a"}), "by"),
        (json!({"op": "get", "key": "a", "by": 1}), "by"),
        (json!({"op": "expire", "key": "a"}), "ttl_ms"),
        (json!({"op": "put", "key": "a", "value": "", "ttl_ms": "none"}), "ttl_ms"),
    ] {
        assert_eq!(batch(json!([item])).expect_status(400).json()["parameter"], parameter);
    }
}

/// One of the four nodes does not own the key.
#[test]
#[ignore = "slow"]
fn p13_concurrent_writers_of_one_key_succeed_with_increasing_versions() {
    const STEPS: usize = 25;
    let cluster = cluster(4);
    let count = |node| (0..STEPS).map(move |_| send(node, "POST", "hot?add=1", &[]));
    let mut sums: Vec<(String, String)> = thread::scope(|scope| {
        let nodes = cluster.nodes().iter().cycle().take(12);
        let adders: Vec<_> =
            nodes.map(|node| scope.spawn(move || count(node).collect::<Vec<_>>())).collect();
        let replies = adders.into_iter().flat_map(|adder| adder.join().unwrap());
        replies
            .map(|it| it.expect_status(200))
            .map(|it| (it.header("etag").into(), it.text()))
            .collect()
    });
    sums.sort();
    let expected = (1..=12 * STEPS).map(|sum| sum.to_string());
    assert!(sums.iter().map(|(_, sum)| sum.clone()).eq(expected), "{sums:?}");

    thread::scope(|scope| {
        for node in cluster.nodes() {
            scope.spawn(|| count(node).for_each(|reply| drop(reply.expect_status(200))));
            scope.spawn(|| {
                (0..STEPS).for_each(|_| drop(put(node, "hot", &[], "0").expect_status(204)))
            });
            scope.spawn(|| {
                for _ in 0..STEPS {
                    let condition = if_match(&get(node, "hot").expect_status(200));
                    let reply = put(node, "hot", &[&condition], "0");
                    assert_matches!(reply.status, 204 | 412, "{}", reply.text());
                }
            });
        }
    });
}

#[test]
fn p13_a_counter_survives_the_loss_of_its_preferred_coordinator() {
    let mut cluster = cluster(3);
    let preferred = preference(&cluster, "hot").swap_remove(0);
    let others = cluster.nodes().iter().filter(|node| node.id() != preferred);
    let others: Vec<_> = others.map(Node::addr).collect();
    let done = AtomicU64::new(0);
    let failed = AtomicU64::new(0);
    let is_over = AtomicBool::new(false);
    let counts = |what: &str| {
        let before = done.load(Ordering::Relaxed);
        eventually(what, PATIENCE, || done.load(Ordering::Relaxed) > before + 50);
    };
    let count = |addr| {
        while !is_over.load(Ordering::Relaxed) {
            let reply =
                request_with(addr, "POST", &format!("/kv/hot?add=1&{LONG}"), &[], b"").unwrap();
            let counter = if reply.status == 200 { &done } else { &failed };
            counter.fetch_add(1, Ordering::Relaxed);
        }
    };
    thread::scope(|scope| {
        for &addr in others.iter().chain(&others) {
            scope.spawn(move || count(addr));
        }
        let faults = scope.spawn(|| {
            counts("clients count");
            cluster.pause(&preferred);
            counts("clients count while the preferred coordinator is paused");
            cluster.resume(&preferred);
            let node = cluster.node(&preferred);
            let before = metric(node, "update_rounds_total");
            eventually("it coordinates again", PATIENCE, || {
                metric(node, "update_rounds_total") > before + 10 || looks_distant(node)
            });
            cluster.kill(&preferred);
            counts("clients count while the preferred coordinator is down");
        });
        let result = faults.join();
        is_over.store(true, Ordering::Relaxed);
        result.unwrap();
    });

    let node = cluster.running().next().unwrap();
    let sum =
        eventually_some("the counter is read", PATIENCE, || get(node, "hot").text().parse::<u64>());
    assert_eq!((sum, failed.into_inner()), (done.into_inner(), 0));
}

#[test]
#[ignore = "slow"]
fn atomic_writes_to_all_owners_race_with_updates_without_errors() {
    let cluster = cluster(3);
    thread::scope(|scope| {
        for node in cluster.nodes() {
            scope.spawn(move || {
                for _ in 0..30 {
                    send(node, "POST", "count?add=1", &[]).expect_status(200);
                    let path = format!("/kv/count?consistency=atomic&w=3&{LONG}");
                    let reply = node.request("PUT", &path, b"0").expect_status(204);
                    let receipt = reply.header("quorate-receipt");
                    assert!(receipt.starts_with("w=3/3"), "{receipt}");
                    assert!(["n1", "n2", "n3"].iter().all(|id| receipt.contains(id)), "{receipt}");
                }
            });
        }
    });
}

#[test]
fn a_bound_in_the_body_of_an_add_is_rejected_and_other_bodies_are_ignored() {
    let cluster = cluster(1);
    let node = cluster.node("n1");
    let add = |query: &str, body: &str| {
        node.request("POST", &format!("/kv/k?add=-1&{LONG}{query}"), body)
    };
    let multipart = |name: &str| {
        format!("--x\r\nContent-Disposition: form-data; name={name}\r\n\r\n0\r\n--x--\r\n")
    };
    for (query, body, parameter) in [
        ("", "min=0", "min"),
        ("", "note=a+b&%6Dax=5\n", "max"),
        ("", "note=a\r\nminimum=zero\r\n", "min"),
        ("", r#"{"add": -1, "min": 0}"#, "min"),
        ("", "\u{feff}{\"Max\": \"5\"}", "max"),
        ("", &multipart("\"min\""), "min"),
        ("", &multipart("max"), "max"),
        ("&min=-9", "min=0", "min"),
        ("&min=-9", "min=-9&max=5", "max"),
    ] {
        assert_eq!(add(query, body).expect_status(400).json()["parameter"], parameter, "{body}");
    }
    node.get("k").expect_status(404);
    for body in [
        "",
        "{}",
        "min",
        "admin=1&minutes=2&max=",
        r#"{"min": null, "note": "a&max=1", "range": {"max": 1}}"#,
        &multipart("\"file\"; filename=\"min\""),
    ] {
        add("", body).expect_status(200);
    }
    add("&min=0", r#"{"min": 0}"#).expect_status(409);
}
