//! Nodes that lose data and start a new incarnation, and the purge of tombstones.

use std::fs;

use quorate_tests::{Cluster, Node, PATIENCE, copy_folder, eventually};
use serde_json::{Value, json};

fn three_nodes() -> Cluster {
    Cluster::of(3).option("--anti-entropy-interval", "200ms").start()
}

fn status(node: &Node) -> Value {
    node.json("/admin/status")["standing"].clone()
}

fn votes(node: &Node) -> bool {
    status(node)["state"] == json!("counted")
}

/// The status code of a read with a strict quorum.
fn strict_read(node: &Node, key: &str) -> u16 {
    node.request("GET", &format!("/kv/{key}?sloppy=false&timeout_ms=500"), "").status
}

/// Kills n2 and n3, and restarts n3 without its data. Returns when it has all records of n1.
fn restart_n3_without_data_or_n2(cluster: &mut Cluster) {
    cluster.kill("n3");
    cluster.kill("n2");
    fs::remove_dir_all(cluster.node("n3").data_dir()).unwrap();
    cluster.spawn("n3");
    eventually("n3 has the records of n1", PATIENCE, || {
        cluster.node("n3").answers()
            && status(cluster.node("n3"))["recovery"]["done"] == json!(["n1"])
    });
}

#[test]
fn p1_a_node_that_lost_its_data_votes_only_after_exchanges_with_both_other_owners() {
    let mut cluster = three_nodes();
    for i in 0..50 {
        cluster.node("n1").put(format!("cat{i}"), "meow").expect_status(204);
    }
    restart_n3_without_data_or_n2(&mut cluster);
    let n3 = cluster.node("n3");
    assert!(n3.held_value("cat49").is_some(), "n3 has the records of n1");
    assert_eq!(status(n3)["recovery"]["away"], json!(["n2"]));
    let ready = n3.request("GET", "/ready", "").expect_status(503);
    assert!(ready.text().contains("compared with: n1; "), "{}", ready.text());
    assert_eq!(strict_read(cluster.node("n1"), "cat1"), 503, "n1 alone is no quorum");
    assert_eq!(strict_read(n3, "cat1"), 503);

    cluster.start("n2");
    eventually("n3 votes", PATIENCE, || votes(cluster.node("n3")));
    assert_eq!(strict_read(cluster.node("n3"), "cat1"), 200);
}

#[test]
fn p1_a_node_that_lost_its_data_is_ready_only_when_it_votes() {
    let mut cluster = three_nodes();
    cluster.kill("n3");
    fs::remove_dir_all(cluster.node("n3").data_dir()).unwrap();
    cluster.start("n3");
    assert!(votes(cluster.node("n3")), "a ready node votes");
}

#[test]
fn recovery_does_not_wait_for_a_node_that_an_operator_declared_gone() {
    let mut cluster = three_nodes();
    cluster.node("n1").put("cat", "meow").expect_status(204);
    restart_n3_without_data_or_n2(&mut cluster);
    let n3 = cluster.node("n3");
    assert_eq!(n3.request("POST", "/admin/gone?node=n9", "").status, 400);
    assert_eq!(
        n3.request("POST", "/admin/gone?node=n3", "").status,
        400,
        "a node cannot declare itself gone"
    );
    let addr = n3.addr().to_string();
    let gone = quorate_tests::run(&["gone", "n2", "--node", &addr]);
    assert_eq!(gone.code, Some(0), "{gone:?}");
    eventually("n3 votes", PATIENCE, || votes(cluster.node("n3")));
    eventually("two of three are a quorum", PATIENCE, || {
        strict_read(cluster.node("n1"), "cat") == 200
    });
}

#[test]
fn p1_a_node_with_an_old_copy_of_its_data_starts_a_new_incarnation_and_recovers() {
    let mut cluster = three_nodes();
    cluster.node("n1").put("before", "x").expect_status(204);
    eventually("n2 has it", PATIENCE, || cluster.node("n2").held_value("before").is_some());
    // The progress of n2's log, which n2 reports to its peers every half a second.
    let known_progress =
        |cluster: &Cluster| cluster.node("n1").json("/debug/peers")["n2"]["progress"].as_u64();
    eventually("n2 has reported its progress", PATIENCE, || known_progress(&cluster).is_some());
    cluster.stop("n2");
    let at_the_copy = known_progress(&cluster).unwrap();
    let data_dir = cluster.node("n2").data_dir().to_path_buf();
    let old = cluster.folder().join("old");
    copy_folder(&data_dir, &old);
    cluster.start("n2");
    for i in 0..50 {
        cluster.node("n1").put(format!("cat{i}"), "meow").expect_status(204);
    }
    let has_last_write = |cluster: &Cluster| cluster.node("n2").held_value("cat49").is_some();
    eventually("n2 has all writes", PATIENCE, || has_last_write(&cluster));
    let incarnation = cluster.node("n2").json("/admin/status")["incarnation"].as_u64().unwrap();
    eventually("n1 knows the progress of n2", PATIENCE, || {
        known_progress(&cluster) >= Some(at_the_copy + 50)
    });
    cluster.kill("n2");
    fs::remove_dir_all(&data_dir).unwrap();
    fs::rename(&old, &data_dir).unwrap();
    cluster.spawn("n2");

    eventually("n2 starts a new incarnation", PATIENCE, || {
        let page = cluster.node("n2").try_request("GET", "/admin/status", b"");
        page.is_ok_and(|page| page.json()["incarnation"].as_u64() > Some(incarnation))
    });
    cluster.node("n2").wait_for_log("starts a new incarnation");
    eventually("n3 votes", PATIENCE, || votes(cluster.node("n2")));
    assert!(has_last_write(&cluster), "a voting node has all writes");
}

#[test]
#[ignore = "slow"]
fn p3_tombstones_are_purged_only_when_all_nodes_are_up() {
    let mut cluster = three_nodes();
    for i in 0..50 {
        cluster.node("n1").put(format!("cat{i}"), "meow").expect_status(204);
    }
    cluster.stop("n3");
    for i in 0..50 {
        cluster.node("n2").delete(format!("cat{i}")).expect_status(204);
    }
    let tombstones = |node: &Node| node.json("/debug/persist")["tombstones"].as_u64().unwrap();
    eventually("n1 reports that n3 holds back the purge", PATIENCE, || {
        status(cluster.node("n1"))["held_back_by"] == json!(["n3"])
    });
    assert_eq!(["n1", "n2"].map(|id| tombstones(cluster.node(id))), [50, 50]);

    cluster.start("n3");
    eventually("all tombstones are purged", PATIENCE, || {
        cluster.nodes().iter().all(|node| node.json("/debug/persist")["keys"] == json!(0))
    });
    for node in cluster.nodes() {
        assert_eq!(tombstones(node), 0);
        node.get("cat7").expect_status(404);
    }
    cluster.kill_all();
    cluster.start_all();
    for node in cluster.nodes() {
        node.get("cat7").expect_status(404);
        assert_eq!(node.held("cat7"), None, "recovery does not restore purged records");
    }
}
