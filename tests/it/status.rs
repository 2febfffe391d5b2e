//! What `quorate status` and `quorate layout` report while the members change.

use quorate_tests::{Cluster, Node, PATIENCE, Relay, eventually_some, run, run_in};

/// Waits until the status requested at node `id` contains all of `texts`, and returns it.
#[track_caller]
fn status_with(cluster: &Cluster, id: &str, texts: &[&str]) -> String {
    let addr = cluster.node(id).addr().to_string();
    eventually_some(&format!("the status has {texts:?}"), PATIENCE, || {
        let status = run(&["status", "--node", &addr]).stdout;
        if texts.iter().all(|text| status.contains(text)) { Ok(status) } else { Err(status) }
    })
}

#[test]
fn a_paused_node_is_down_in_the_summary_and_in_the_table() {
    let cluster = Cluster::of(3).start();
    status_with(&cluster, "n1", &["All 3 nodes are up"]);
    cluster.pause("n3");
    let status = status_with(&cluster, "n1", &["n3 is down: "]);
    assert!(status.starts_with("n3 has been down for ") && status.contains("  down  "), "{status}");
}

#[test]
#[ignore = "slow"]
fn joining_leaving_and_removed_nodes_are_told_apart() {
    let mut cluster = crate::expiry::cluster(3);
    cluster.start_to_join("n4");
    status_with(
        &cluster,
        "n4",
        &["All 3 nodes are up", "\n3 nodes, ", "n4 is not in the cluster yet"],
    );
    crate::discovery::wait_until_ready_to_join(&cluster, "n1", "n4");
    cluster.kill("n3"); // so that the change does not end
    let change = ["layout", "change", "--yes", "--add", "n4", "--remove", "n1"];
    assert_eq!(run_in(cluster.folder(), &change, &[]).code, Some(0));
    for id in ["n1", "n4"] {
        let texts = ["\n4 nodes, ", "n4 is joining", "n1 is leaving", "n3, which is down"];
        status_with(&cluster, id, &texts);
    }
    cluster.start("n3");
    let status = status_with(&cluster, "n1", &["All 3 nodes are up", "n1 has left the cluster"]);
    assert!(status.contains("\n3 nodes, ") && !status.contains("not ready"), "{status}");
}

#[test]
#[ignore = "slow"]
fn a_removed_node_names_the_nodes_that_it_waits_for() {
    let mut cluster = crate::expiry::cluster(4);
    let change = ["layout", "change", "--yes", "--remove", "n4"];
    assert_eq!(run_in(cluster.folder(), &change, &[]).code, Some(0));
    let addr = cluster.node("n4").addr().to_string();
    let says = |text: &str| {
        eventually_some(text, PATIENCE, || {
            let layout = run(&["layout", "--node", &addr]).stdout;
            if layout.contains(text) { Ok(layout) } else { Err(layout) }
        })
    };
    says("may be stopped");
    // After a restart, the node needs the confirmations again.
    for id in ["n2", "n3", "n4"] {
        cluster.kill(id);
    }
    cluster.spawn("n4");
    let layout = says("it waits for 1 of n2 (down), n3 (down) to confirm epoch 2");
    assert!(!layout.contains("may be stopped"), "{layout}");
    cluster.spawn("n2");
    says("may be stopped");
}

#[test]
fn a_load_balancer_does_not_mix_up_the_nodes() {
    let cluster = Cluster::of(3).field("allowed_hosts", ["127.0.0.1"].as_slice()).start();
    let balancer = Relay::start();
    balancer.rotate_among(cluster.nodes().iter().map(Node::admin_addr).collect());
    let addr = balancer.addr().to_string();
    for _ in cluster.nodes() {
        let done = run(&["status", "--json", "--node", &addr]);
        let status: serde_json::Value = serde_json::from_str(&done.stdout).unwrap();
        for node in cluster.nodes() {
            assert_eq!(status["nodes"][node.id()]["node"], node.id(), "{done:?}");
        }
    }
    assert_eq!(run(&["ok-to-stop", "n1", "--wait", "--node", &addr]).code, Some(0));
}
