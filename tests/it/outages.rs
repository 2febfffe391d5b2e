//! Clusters that have lost several nodes, or the disk of their first node.

use std::fs;

use quorate_tests::{Cluster, Node, PATIENCE, eventually, run};

use crate::layout::{change, layout, wait_until_ready_to_join};

const KEYS: usize = 10;

fn write_keys(node: &Node) {
    for key in 0..KEYS {
        node.request("PUT", &format!("/kv/k{key}?w=all"), "1").expect_status(204);
    }
}

fn expect_keys(node: &Node) {
    eventually("the node is ready", PATIENCE, || node.is_ready());
    for key in 0..KEYS {
        assert_eq!(node.get(format!("k{key}")).expect_status(200).text(), "1");
    }
}

fn is_ready_for_traffic(node: &Node) -> bool {
    node.try_request("GET", "/ready?from=balancer", b"").is_ok_and(|reply| reply.status == 200)
}

/// A cluster whose only running node, n1, has promises of updates that have failed.
fn after_failed_updates() -> Cluster {
    let mut cluster = Cluster::of(3).start();
    write_keys(cluster.node("n1"));
    cluster.kill("n2");
    cluster.kill("n3");
    eventually("n1 notices", PATIENCE, || !cluster.node("n1").is_ready());
    for key in 0..KEYS {
        cluster.node("n1").request("POST", &format!("/kv/k{key}?add=1"), "").expect_status(503);
    }
    cluster
}

#[test]
#[ignore = "slow"]
fn a_forced_change_finishes_after_updates_have_failed() {
    let mut cluster = after_failed_updates();
    for id in ["n4", "n5"] {
        cluster.start_to_join_at(id, "n1");
        wait_until_ready_to_join(cluster.node("n1"), id);
    }
    assert!(layout(cluster.node("n1"), &[]).contains("ready to join: n4, n5"));
    layout(cluster.node("n1"), &["force", "--lost", "n2,n3", "--add", "n4,n5", "--yes"]);
    layout(cluster.node("n1"), &["wait", "--timeout", "1m"]);
    expect_keys(cluster.node("n4"));
}

#[test]
fn a_rebuild_without_a_gone_node_finishes_after_updates_have_failed() {
    let mut cluster = after_failed_updates();
    fs::remove_dir_all(cluster.node("n2").data_dir()).unwrap();
    cluster.spawn("n2");
    let addr = cluster.node("n2").addr().to_string();
    eventually("n3 is declared gone", PATIENCE, || {
        run(&["gone", "n3", "--node", &addr]).code == Some(0)
    });
    expect_keys(cluster.node("n2"));
}

#[test]
#[ignore = "slow"]
fn the_first_node_of_a_grown_cluster_rejoins_after_it_loses_its_disk() {
    let mut cluster = Cluster::of(1).start();
    write_keys(cluster.node("n1"));
    for id in ["n2", "n3"] {
        cluster.start_to_join_at(id, "n1");
        wait_until_ready_to_join(cluster.node("n1"), id);
    }
    change(cluster.node("n1"), &["--add", "n2,n3", "--n", "3"]);
    for are_peers_late in [false, true] {
        cluster.kill("n1");
        fs::remove_dir_all(cluster.node("n1").data_dir()).unwrap();
        if are_peers_late {
            cluster.kill_all();
            cluster.start("n1");
        }
        cluster.start_all();
        eventually("n1 has the layout", PATIENCE, || {
            cluster.node("n1").json("/admin/status")["n"] == 3
        });
        expect_keys(cluster.node("n1"));
        assert_eq!(cluster.node("n1").held_value("k0"), Some(b"1".to_vec()));
    }

    // A write on the empty store must not replace the cluster's value.
    cluster.kill_all();
    fs::remove_dir_all(cluster.node("n1").data_dir()).unwrap();
    cluster.start("n1");
    cluster.node("n1").request("POST", "/kv/k0?add=5", "").expect_status(200);
    cluster.spawn("n2");
    cluster.spawn("n3");
    cluster.node("n2").wait_for_log("421");
    expect_keys(cluster.node("n2"));
}

#[test]
#[ignore = "slow"]
fn nodes_serve_while_most_keys_have_a_quorum_even_after_a_restart() {
    let mut cluster = Cluster::of(6).redis().start();
    cluster.kill("n5");
    cluster.kill("n6");
    cluster.stop("n1");
    cluster.spawn("n1");
    for node in cluster.running() {
        eventually("only the strict check fails", PATIENCE, || {
            is_ready_for_traffic(node) && !node.is_ready()
        });
        node.redis().expect("PING", "+PONG");
    }
    let n1 = cluster.node("n1");
    eventually("most keys can be read", PATIENCE, || {
        (0..40).filter(|key| n1.get(format!("k{key}")).status == 404).count() > 20
    });
    let addr = n1.addr().to_string();
    assert_eq!(run(&["probe", "--node", &addr]).code, Some(0));
    assert_eq!(run(&["probe", "--strict", "--node", &addr]).code, Some(1));

    cluster.kill("n3");
    cluster.kill("n4");
    eventually("n1 is not ready", PATIENCE, || !is_ready_for_traffic(cluster.node("n1")));
}

#[test]
fn the_redis_listener_follows_the_majority_and_not_r() {
    let mut cluster = Cluster::of(3).redis().field("r", 3).field("w", 1).start();
    cluster.kill("n3");
    cluster.stop("n1");
    cluster.spawn("n1");
    eventually("n1 accepts connections", PATIENCE, || cluster.node("n1").try_redis().is_ok());
    cluster.node("n1").redis().expect("INCR count; GET count", "$1");
    assert!(!is_ready_for_traffic(cluster.node("n1")));

    let mut cluster = Cluster::of(3).redis().field("r", 1).field("w", 1).start();
    cluster.kill("n2");
    cluster.kill("n3");
    eventually("n1 refuses connections", PATIENCE, || cluster.node("n1").try_redis().is_err());
    assert!(is_ready_for_traffic(cluster.node("n1")));
}
