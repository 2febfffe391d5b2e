use std::process::{Command, Output};

use quorate_tests::{Cluster, program, root};

/// Runs `scripts/smoke` against the nodes of a cluster.
fn smoke(cluster: &Cluster) -> Output {
    let addrs = cluster.nodes().iter().map(|node| node.addr().to_string());
    Command::new(root().join("scripts/smoke"))
        .args(addrs)
        .env("QUORATE_BIN", program())
        .output()
        .unwrap()
}

#[test]
#[ignore = "slow"]
fn smoke_fails_if_a_node_is_down() {
    let mut cluster = Cluster::of(3).start();
    let output = smoke(&cluster);
    assert!(output.status.success(), "{output:?}");

    cluster.kill("n3");
    let output = smoke(&cluster);
    assert_eq!(output.status.code(), Some(1), "n3 is down: {output:?}");

    cluster.kill("n2");
    cluster.kill("n1");
    let output = smoke(&cluster);
    assert_eq!(output.status.code(), Some(1), "all nodes are down: {output:?}");
}

#[test]
fn smoke_fails_if_nodes_have_different_data() {
    let clusters = [Cluster::of(1).start(), Cluster::of(1).start(), Cluster::of(1).start()];
    let output = Command::new(root().join("scripts/smoke"))
        .args(clusters.iter().map(|cluster| cluster.node("n1").addr().to_string()))
        .env("QUORATE_BIN", program())
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
}
