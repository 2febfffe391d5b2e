//! Siblings in the HTTP API and on the command line.

pub(crate) mod transfer;

use std::thread;

use base64::{Engine, prelude::BASE64_STANDARD};
use quorate_client::{BatchItem, CausalContext, Client, ClientOptions, PutOptions};
use quorate_tests::{Builder, Cluster, Node, PATIENCE, Reply, eventually, request_with, run_in};
use serde_json::{Value, json};

use crate::import::quorate;

/// Starts a cluster, and waits until all its nodes accept contexts.
pub(crate) fn start(builder: Builder) -> Cluster {
    let cluster = builder.flag("--new-cluster").start();
    wait_for_siblings(&cluster);
    cluster
}

pub(crate) fn wait_for_siblings(cluster: &Cluster) {
    for node in cluster.nodes() {
        let accepts = || write(node, "DELETE", "ready", "none", "").status == 204;
        eventually("the node accepts contexts", PATIENCE, accepts);
    }
}

/// Sends a write with a context. `key` may be followed by a query.
pub(crate) fn write(node: &Node, method: &str, key: &str, context: &str, value: &str) -> Reply {
    send(node, method, key, &[&format!("Quorate-Context: {context}")], value)
}

fn send(node: &Node, method: &str, key: &str, headers: &[&str], body: &str) -> Reply {
    request_with(node.addr(), method, &format!("/kv/{key}"), headers, body.as_bytes()).unwrap()
}

/// Adds values to a key without replacing any.
#[track_caller]
fn add(node: &Node, key: &str, values: &[&str]) {
    for value in values {
        write(node, "PUT", key, "none", value).expect_status(204);
    }
}

fn read(node: &Node, key: &str) -> Reply {
    send(node, "GET", &format!("{key}?siblings=true"), &[], "")
}

pub(crate) fn context(node: &Node, key: &str) -> String {
    read(node, key).header("quorate-context").to_owned()
}

/// The values of a key, newest first.
#[track_caller]
fn values(node: &Node, key: &str) -> Vec<String> {
    let decode = |sibling: &Value| {
        let value = BASE64_STANDARD.decode(sibling["value"].as_str().unwrap());
        String::from_utf8(value.unwrap()).unwrap()
    };
    let reply = read(node, key);
    match reply.status {
        404 => Vec::new(),
        200 => vec![reply.text()],
        _ => reply.expect_status(300).json()["siblings"]
            .as_array()
            .unwrap()
            .iter()
            .map(decode)
            .collect(),
    }
}

#[test]
fn concurrent_writes_are_kept_until_a_write_has_seen_them() {
    // With four nodes, one coordinator is not an owner of the key.
    let cluster = start(Cluster::of(4));
    let [n1, n2, n3, n4] = ["n1", "n2", "n3", "n4"].map(|id| cluster.node(id));
    let absent = read(n1, "cart").expect_status(404);
    write(n1, "PUT", "cart", absent.header("quorate-context"), "old").expect_status(204);
    let one = read(n2, "cart").expect_status(200);
    assert_eq!((&*one.text(), one.header("quorate-siblings")), ("old", ""));

    let old = one.header("quorate-context");
    let a = write(n2, "PUT", "cart?wait=owners", old, "a").expect_status(204);
    assert_eq!(a.header("quorate-context"), "");
    let only_a = context(n3, "cart");
    let headers = [&*format!("Quorate-Context: {old}"), "Content-Type: text/plain"];
    let b = send(n3, "PUT", "cart", &headers, "b").expect_status(204);
    let [a, b] = [&a, &b].map(|written| written.header("quorate-version"));
    for node in cluster.nodes() {
        let both = read(node, "cart").expect_status(300);
        let expected = json!({"siblings": [
            {"version": b, "value": "Yg==", "content_type": "text/plain"},
            {"version": a, "value": "YQ=="},
        ]});
        assert_eq!((both.json(), both.header("content-type")), (expected, "application/json"));
        assert_eq!([both.header("quorate-version"), both.header("quorate-siblings")], [b, "2"]);
        let head = send(node, "HEAD", "cart?siblings=true", &[], "").expect_status(300);
        assert_eq!(head.header("content-length"), both.header("content-length"));
        // The first request takes the HTTP fast path.
        for key in ["cart", "cart?siblings=false"] {
            let plain = send(node, "GET", key, &[], "").expect_status(200);
            let headers = ["quorate-siblings", "quorate-context", "content-type"];
            assert_eq!(headers.map(|name| plain.header(name)), ["2", "", "text/plain"]);
            assert_eq!(plain.text(), "b");
        }
    }

    write(n4, "DELETE", "cart", &only_a, "").expect_status(204);
    assert_eq!(values(n1, "cart"), ["b"]);
    add(n4, "cart", &["c"]);
    write(n1, "PUT", "cart", &context(n4, "cart"), "bc").expect_status(204);
    assert_eq!(values(n2, "cart"), ["bc"]);
    add(n2, "cart", &["d"]);
    n3.put("cart", "plain").expect_status(204);
    assert_eq!(values(n4, "cart"), ["plain"]);
    write(n4, "DELETE", "cart", &context(n4, "cart"), "").expect_status(204);
    n1.get("cart").expect_status(404);
}

#[test]
fn invalid_requests_and_writes_beyond_the_limits_change_nothing() {
    let cluster = start(Cluster::of(1).field("max_value_bytes", 4096));
    let node = cluster.node("n1");
    let none = "Quorate-Context: none";
    node.put("other", "v").expect_status(204);
    let foreign = format!("Quorate-Context: {}", context(node, "other"));
    let long = format!("Quorate-Context: {}", "A".repeat(CausalContext::MAX_TEXT_BYTES + 1));
    for (key, headers, cause) in [
        ("k", &["Quorate-Context: ?"][..], "context"),
        ("k", &["Quorate-Context:"], "context"),
        ("k", &[&long], "context"),
        ("k", &[&foreign], "another key"),
        ("k", &[none, none], "more than once"),
        ("k", &[none, "If-None-Match: *"], "condition"),
        ("k?ttl_ms=1000", &[none], "expir"),
        ("k?siblings=true", &[], "needs a Quorate-Context"),
        ("k?siblings=all", &[none], "`true` or `false`"),
    ] {
        let problem = send(node, "PUT", key, headers, "v").expect_status(400).json();
        assert!(problem["detail"].as_str().unwrap().contains(cause), "{cause}: {problem}");
    }
    node.get("k").expect_status(404);

    add(node, "many", &["v"; 32]);
    let large = "v".repeat(3000);
    add(node, "large", &[&large]);
    for (key, count) in [("many", 32), ("large", 1)] {
        let problem = write(node, "PUT", key, "none", &large).expect_status(409).json();
        assert_eq!(problem["outcome"], "rejected");
        assert_eq!(values(node, key).len(), count);
        write(node, "PUT", key, &context(node, key), &large).expect_status(204);
    }
    let metrics = node.request("GET", "/metrics", "").text();
    assert!(metrics.contains("quorate_sibling_rejections_total 2\n"), "{metrics}");
    for (bound, count) in [("1", 5), ("2", 6), ("32", 36)] {
        let line = format!("quorate_siblings_bucket{{le=\"{bound}\"}} {count}\n");
        assert!(metrics.contains(&line), "{line}{metrics}");
    }
}

#[test]
fn conditions_and_long_polls_use_the_version_of_the_newest_value() {
    let cluster = start(Cluster::of(1));
    let node = cluster.node("n1");
    add(node, "k", &["a", "b"]);
    let etag = node.get("k").header("etag").to_owned();
    send(node, "PUT", "k", &[&format!("If-Match: {etag}")], "c").expect_status(412);
    let known = format!("If-None-Match: {}", node.get("k").header("etag"));
    let same = send(node, "GET", "k?siblings=true&wait_ms=1", &[&known], "").expect_status(304);
    assert_eq!([same.header("quorate-siblings"), same.header("quorate-context")], ["2", ""]);
    thread::scope(|scope| {
        let poll =
            scope.spawn(|| send(node, "GET", "k?siblings=true&wait_ms=60000", &[&known], ""));
        add(node, "k", &["c"]);
        let changed = poll.join().unwrap().expect_status(300);
        assert_eq!(changed.json(), read(node, "k").json());
        assert_eq!(changed.header("quorate-context"), context(node, "k"));
    });
}

#[tokio::test]
async fn batches_read_siblings_and_write_with_contexts() {
    let cluster = start(Cluster::of(1));
    let node = cluster.node("n1");
    add(node, "two", &["a", "b"]);
    add(node, "one", &["a"]);
    add(node, "full", &["a"; 32]);
    let options = ClientOptions { timeout: PATIENCE, ..ClientOptions::default() };
    let client = Client::new([node.addr()], options).unwrap();
    let options = PutOptions::default();
    let gets = || [&b"two"[..], b"one", b"absent"].map(BatchItem::get);

    let plain = client.batch(gets(), &options).await.unwrap();
    let shown: Vec<_> = plain.iter().map(|it| (it.status, it.sibling_count)).collect();
    assert_eq!(shown, [(200, 2), (200, 1), (404, 0)]);
    assert!(plain.iter().all(|it| it.context.is_none() && it.siblings.is_empty()));
    let all = client.batch_with_siblings(gets(), &options).await.unwrap();
    let shown: Vec<_> = all.iter().map(|it| (it.status, it.siblings.len())).collect();
    assert_eq!(shown, [(300, 2), (200, 1), (404, 0)]);
    assert_eq!(all[0].siblings[0].value, "b");

    let context = |at: usize| all[at].context.as_ref().unwrap();
    let writes = [
        BatchItem::put(b"two", "ab").with_context(context(0)),
        BatchItem::delete(b"one").with_context(context(1)),
        BatchItem::put(b"absent", "new").with_context(context(2)),
        BatchItem::put(b"full", "a").with_context(&CausalContext::default()),
    ];
    let written = client.batch(writes, &options).await.unwrap();
    assert_eq!(written.iter().map(|it| it.status).collect::<Vec<_>>(), [204, 204, 204, 409]);
    assert_eq!(["two", "one", "absent"].map(|key| values(node, key).concat()), ["ab", "", "new"]);
    for (op, context) in [("get", "none"), ("delete", "?")] {
        let body = json!({"items": [{"op": op, "key": "two", "context": context}]}).to_string();
        let problem = node.request("POST", "/batch", body).expect_status(400).json();
        assert_eq!(problem["parameter"], "context");
    }
}

#[test]
fn commands_print_siblings_and_write_with_contexts() {
    let cluster = start(Cluster::of(1));
    let get = || quorate(&cluster, &["get", "k", "--siblings"]).parse::<Value>().unwrap();
    assert_eq!(get()["siblings"], json!([]));
    quorate(&cluster, &["put", "k", "a", "--context", "none"]);
    let first = get();
    quorate(&cluster, &["put", "k", "b", "--context", "none"]);
    let both = get();
    assert_eq!([0, 1].map(|at| &both["siblings"][at]["value"]), ["b", "a"]);
    let plain = run_in(cluster.folder(), &["get", "k"], &[]);
    assert!(plain.stdout == "b" && plain.stderr.contains("newest of 2 values"), "{plain:?}");

    quorate(&cluster, &["delete", "k", "--context", first["context"].as_str().unwrap()]);
    assert_eq!(values(cluster.node("n1"), "k"), ["b"]);
    quorate(&cluster, &["put", "k", "c", "--context", both["context"].as_str().unwrap()]);
    assert_eq!(values(cluster.node("n1"), "k"), ["c"]);
    for options in [&["--context", "?"][..], &["--context", "none", "--ttl", "1s"]] {
        let usage = run_in(cluster.folder(), &[&["put", "k", "d"], options].concat(), &[]);
        assert!(usage.code == Some(2) && usage.stderr.contains("--context"), "{usage:?}");
    }
}
