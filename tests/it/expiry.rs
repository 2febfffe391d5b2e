use std::fs;

use quorate_tests::{Cluster, PATIENCE, Reply, eventually, request_with, run};
use serde_json::json;

pub(crate) fn cluster(nodes: usize) -> Cluster {
    Cluster::of(nodes).flag("--new-cluster").start()
}

fn expires_ms(reply: &Reply) -> u64 {
    reply.header("quorate-expires").parse().unwrap()
}

#[test]
fn a_value_expires_at_the_same_time_on_all_nodes_and_its_key_is_free_again() {
    let cluster = cluster(3);
    let one = cluster.node("n1");
    let other = cluster.node("n2");
    let create = || request_with(other.addr(), "PUT", "/kv/lease", &["If-None-Match: *"], b"yours");
    let put = one.request("PUT", "/kv/lease?ttl_ms=3600000", b"mine").expect_status(204);
    assert_eq!(expires_ms(&put), expires_ms(&other.get("lease").expect_status(200)));
    assert_eq!(create().unwrap().status, 412);

    let put = one.request("PUT", "/kv/lease?ttl_ms=1500", b"mine").expect_status(204);
    eventually("the key is free", PATIENCE, || create().unwrap().status == 204);
    let now_ms = other.json("/admin/status")["clock"]["wall_unix_ms"].as_u64().unwrap();
    assert!(now_ms >= expires_ms(&put), "the lease has ended early");
    let got = one.get("lease").expect_status(200);
    assert_eq!((got.text().as_str(), got.header("quorate-expires")), ("yours", ""));
}

#[test]
#[ignore = "slow"]
fn expired_values_leave_the_index_of_every_node() {
    let cluster = cluster(3);
    for number in 0..50 {
        let path = format!("/kv/session{number}?ttl_ms={}", 1 + number);
        cluster.node("n1").request("PUT", &path, b"x").expect_status(204);
    }
    cluster.node("n1").put("stays", "x").expect_status(204);
    for node in cluster.nodes() {
        eventually("only one key is left", PATIENCE, || {
            node.request("GET", "/debug/persist", b"").json()["keys"] == 1
        });
    }
}

#[test]
#[ignore = "slow"]
fn a_purge_keeps_values_that_have_not_expired_while_versions_are_ahead_of_the_clocks() {
    let mut cluster = cluster(3);
    let now_ms =
        cluster.node("n1").json("/admin/status")["clock"]["wall_unix_ms"].as_u64().unwrap();
    let path = format!("/admin/clock?unix_ms={}", now_ms + 24 * 3_600_000);
    for node in cluster.nodes() {
        node.request("POST", &path, "").expect_status(200);
    }
    let put = |path| {
        let is_written = || cluster.node("n1").request("PUT", path, b"x").status == 204;
        eventually("the peers accept the new time", PATIENCE, is_written);
    };
    put("/kv/lock?ttl_ms=3600000");
    put("/kv/short?ttl_ms=1");
    for node in cluster.nodes() {
        eventually("only the lock is left", PATIENCE, || node.json("/debug/persist")["keys"] == 1);
    }
    cluster.kill_all();
    cluster.start_all();
    let got = cluster.node("n2").get("lock").expect_status(200);
    assert!(expires_ms(&got) < now_ms + 2 * 3_600_000, "the expiry is in Unix time");
}

#[test]
fn an_expiry_in_the_wrong_unit_is_rejected_and_the_value_stays() {
    let cluster = cluster(1);
    let node = cluster.node("n1");
    let at_ms = expires_ms(&node.request("PUT", "/kv/cat?ttl_ms=3600000", b"meow"));
    for wrong in [at_ms / 1_000, at_ms * 2, at_ms * 1_000] {
        node.request("PUT", &format!("/kv/cat?expires_ms={wrong}"), b"x").expect_status(400);
        let item = json!({"op": "put", "key": "cat", "value": "", "expires_ms": wrong});
        node.request("POST", "/batch", json!({"items": [item]}).to_string()).expect_status(400);
    }
    assert_eq!(node.get("cat").expect_status(200).text(), "meow");
    let put = node.request("PUT", &format!("/kv/cat?expires_ms={at_ms}"), b"x").expect_status(204);
    assert_eq!(expires_ms(&put), at_ms);
}

#[test]
fn a_value_comes_back_with_its_type() {
    let cluster = cluster(1);
    let node = cluster.node("n1");
    let put = |key: &str, media_type: &str| {
        let header = format!("Content-Type: {media_type}");
        let path = format!("/kv/{key}");
        request_with(node.addr(), "PUT", &path, &[header.as_str()], b"{}").unwrap()
    };
    put("typed", "application/json; charset=utf-8").expect_status(204);
    let got = node.get("typed").expect_status(200);
    assert_eq!(got.header("content-type"), "application/json; charset=utf-8");
    assert_eq!((got.text().as_str(), got.header("content-security-policy")), ("{}", "sandbox"));
    put("form", "application/x-www-form-urlencoded").expect_status(204);
    assert_eq!(node.get("form").header("content-type"), "application/octet-stream");
    put("bad", &"x".repeat(256)).expect_status(400);
    node.put("typed", "none").expect_status(204);
    assert_eq!(node.get("typed").header("content-type"), "application/octet-stream");
    let items = json!({"items": [
        {"op": "put", "key": "a", "value": "YQ==", "ttl_ms": 60_000, "content_type": "text/plain"},
    ]});
    node.request("POST", "/batch", items.to_string().as_bytes()).expect_status(200);
    let got = node.get("a").expect_status(200);
    assert_eq!(got.header("content-type"), "text/plain");
    assert!(expires_ms(&got) > 0);
}

#[test]
fn an_export_has_types_and_expiries_and_an_import_brings_what_is_left() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("all.jsonl");
    let file = file.to_str().unwrap();
    let from = cluster(1);
    let to = cluster(1);
    let quorate = |cluster: &Cluster, args: &[&str]| {
        let addr = cluster.node("n1").addr().to_string();
        let finished = run(&[args, &["--node", &addr]].concat());
        assert_eq!(finished.code, Some(0), "{args:?}: {finished:?}");
    };
    quorate(&from, &["put", "--ttl", "1h", "--type", "text/plain", "cat", "meow"]);
    eventually("the export has a value that is about to expire", PATIENCE, || {
        quorate(&from, &["put", "--ttl", "2s", "fly", "buzz"]);
        quorate(&from, &["export", "--quick", "--output", file]);
        fs::read_to_string(file).unwrap().lines().count() == 2
    });
    let is_gone = || from.node("n1").get("fly").status == 404;
    eventually("it has expired", PATIENCE, is_gone);
    quorate(&to, &["import", file]);
    to.node("n1").get("fly").expect_status(404);
    let [before, after] = [&from, &to].map(|it| it.node("n1").get("cat").expect_status(200));
    assert_eq!(after.header("content-type"), "text/plain");
    let difference = expires_ms(&before).abs_diff(expires_ms(&after));
    assert!(difference < 60_000, "{difference} ms");
}
