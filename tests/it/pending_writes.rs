//! What operators see of plain requests and pending writes.

use quorate_tests::{Builder, Cluster, Node, PATIENCE, eventually, run};

use crate::transactions::start;

/// Starts three nodes, and writes a key through n1 while the others are down.
fn write_without_a_majority(builder: Builder) -> Cluster {
    let mut cluster = start(builder);
    ["n2", "n3"].iter().for_each(|id| cluster.kill(id));
    cluster.node("n1").request("PUT", "/kv/cat?w=1", "meow").expect_status(204);
    cluster
}

fn text(node: &Node, path: &str) -> String {
    node.request("GET", path, "").expect_status(200).text()
}

fn status(node: &Node) -> String {
    run(&["status", "--node", &node.addr().to_string()]).stdout
}

#[test]
fn a_pending_write_has_its_own_number_and_is_not_a_hint_for_a_node() {
    let mut cluster = write_without_a_majority(Cluster::of(3));
    let node = cluster.node("n1");
    let hints = node.json("/debug/hints");
    assert_eq!(hints["pending_writes"]["count"], 1);
    let targets = hints["per_target"].as_object().unwrap().values();
    assert_eq!(hints["count"], targets.map(|it| it["count"].as_u64().unwrap()).sum::<u64>());
    assert!(text(node, "/metrics").contains("\nquorate_pending_writes 1\n"));
    assert!(status(node).contains("n1 holds 1 pending write\n"), "{}", status(node));
    for path in ["/debug/hints", "/admin/status", "/admin/overview", "/metrics"] {
        assert!(!text(node, path).contains("-pending-writes"), "{path}");
    }

    cluster.start("n2");
    eventually("the write is delivered", PATIENCE, || {
        cluster.node("n1").json("/admin/status")["pending_writes"] == 0
    });
}

#[test]
fn status_warns_of_a_write_for_which_there_was_no_room() {
    let cluster = write_without_a_majority(Cluster::of(3).field("hint_max_bytes", 1));
    let node = cluster.node("n1");
    assert!(text(node, "/metrics").contains("\nquorate_unprotected_writes_total 1\n"));
    assert!(status(node).contains("no room for hints"), "{}", status(node));
}

#[test]
fn the_default_of_a_cluster_decides_whether_a_batch_is_a_snapshot() {
    let cluster = start(Cluster::of(1).field("consistency", "plain"));
    let node = cluster.node("n1");
    let addr = cluster.node("n1").addr().to_string();
    let body = r#"{"items": [{"op": "get", "key": "a"}, {"op": "get", "key": "b"}]}"#;
    for (path, is_snapshot) in [("/batch", false), ("/batch?consistency=quorum", true)] {
        assert_eq!(node.request("POST", path, body).json()["snapshot"], is_snapshot, "{path}");
    }
    for line in ["put a 1", "get a", "get a --wait", "delete a", "bench --secs 100ms"] {
        let node_option = if line.starts_with("bench") { "--nodes" } else { "--node" };
        let args = line.split(' ').chain(["--consistency", "plain", node_option, &addr]);
        let finished = run(&args.collect::<Vec<_>>());
        assert_eq!(finished.code, Some(0), "{line}: {finished:?}");
    }
    node.request("GET", "/keys?consistency=plain", "").expect_status(200);
    node.request("GET", "/keys?consistency=atomic", "").expect_status(400);
}
