use std::fs;

use quorate_tests::{Cluster, PATIENCE, eventually};

#[test]
fn p1_a_node_that_lost_its_data_does_not_report_a_key_as_absent() {
    let mut cluster = Cluster::of(3).field("timeout_ms", 1_000).start();
    cluster.kill("n3");
    cluster.node("n1").put("cat", "meow").expect_status(204);

    // n1 has lost the record, n3 never had it, and n2 is suspended.
    cluster.kill("n1");
    fs::remove_dir_all(cluster.node("n1").data_dir()).expect("the data can be removed");
    cluster.pause("n2");
    for id in ["n1", "n3"] {
        cluster.spawn(id);
        eventually(&format!("{id} answers requests"), PATIENCE, || cluster.node(id).answers());
    }
    let sees = |id: &str, peer: &str| cluster.node(id).json("/debug/peers")[peer]["state"] == "up";
    eventually("n3 sees n1", PATIENCE, || sees("n3", "n1"));
    let reply = cluster.node("n3").get("cat");
    assert_ne!(reply.status, 404, "{:?}", reply.headers);

    cluster.resume("n2");
    eventually("the value can be read at each node", PATIENCE, || {
        ["n1", "n2", "n3"].iter().all(|id| cluster.node(id).get("cat").body == b"meow")
    });
}

#[test]
fn a_node_that_lost_its_data_starts_although_the_member_in_its_join_option_is_down() {
    let mut cluster = Cluster::of(3).start();
    cluster.kill("n1");
    cluster.kill("n3");
    fs::remove_dir_all(cluster.node("n3").data_dir()).expect("the data can be removed");
    let join = format!("--join={}", cluster.node("n1").admin_addr());
    cluster.give_options("n3", &[join]);
    cluster.spawn("n3");
    eventually("n3 answers requests", PATIENCE, || {
        assert!(cluster.ended("n3").is_none(), "{}", cluster.node("n3").log());
        cluster.node("n3").answers()
    });
}

#[test]
fn a_node_with_an_empty_disk_and_no_peer_serves_nothing() {
    let mut cluster = Cluster::of(3).field("timeout_ms", 1_000).lay_out();
    cluster.spawn("n1");
    let node = cluster.node("n1");
    eventually("n1 answers requests", PATIENCE, || node.answers());
    for (method, path, body) in [
        ("GET", "/ready", ""),
        ("GET", "/keys", ""),
        ("GET", "/watch", ""),
        ("POST", "/kv/a?add=1", ""),
        ("POST", "/transaction", r#"{"items": [{"op": "add", "key": "a", "by": 1}]}"#),
    ] {
        node.request(method, path, body).expect_status(503);
    }
}
