//! Purging without a member that is down, and its return.

use quorate_tests::{Cluster, PATIENCE, eventually, run};

/// Stores two keys on all nodes, kills n3, and deletes one of them.
fn delete_without_n3(cluster: &mut Cluster) {
    for key in ["kept", "deleted"] {
        cluster.node("n1").request("PUT", &format!("/kv/{key}?w=all"), "value").expect_status(204);
    }
    cluster.kill("n3");
    cluster.node("n1").delete("deleted").expect_status(204);
}

fn await_purge(cluster: &Cluster) {
    eventually("the tombstone and its hint are gone", PATIENCE, || {
        cluster.running().all(|node| node.held("deleted").is_none() && node.hints() == 0)
    });
}

fn assert_n3_is_rebuilt(cluster: &mut Cluster) {
    cluster.spawn("n3");
    let node = cluster.node("n3");
    eventually("n3 is rebuilt", PATIENCE, || {
        node.try_held("deleted").is_ok_and(|it| it.is_none())
            && node.try_held("kept").is_ok_and(|it| it.is_some())
            && node.is_ready()
    });
    node.get("deleted").expect_status(404);
    assert_eq!(node.get("kept").expect_status(200).text(), "value");
}

#[test]
#[ignore = "slow"]
fn p3_a_suspended_node_returns_without_the_keys_that_were_purged() {
    let mut cluster = Cluster::of(3).start();
    let addr = cluster.node("n1").addr().to_string();
    cluster.node("n1").request("POST", "/admin/suspend?node=n3", "").expect_status(409);
    delete_without_n3(&mut cluster);
    eventually("the stall is reported", PATIENCE, || {
        run(&["status", "--node", &addr]).stdout.contains("quorate layout suspend n3")
    });
    let suspended = run(&["layout", "suspend", "n3", "--node", &addr]);
    assert!(suspended.stdout.contains("suspended"), "{}", suspended.stderr);
    await_purge(&cluster);
    assert_n3_is_rebuilt(&mut cluster);
}

#[test]
fn a_node_is_suspended_automatically_and_returns_while_another_is_down() {
    let mut cluster = Cluster::of(3).field("suspend_after_s", 3).start();
    delete_without_n3(&mut cluster);
    await_purge(&cluster);
    // n2 leaves the promises for its next rounds behind.
    cluster.node("n2").request("PUT", "/kv/session?ttl_ms=300", "value").expect_status(204);
    for _ in 0..3 {
        cluster.node("n2").request("POST", "/kv/visits?add=1", "").expect_status(200);
    }
    cluster.kill("n2");
    assert_n3_is_rebuilt(&mut cluster);
    assert_eq!(cluster.node("n3").get("visits").expect_status(200).text(), "3");
}

#[test]
#[ignore = "slow"]
fn a_rebuild_names_the_suspended_node_whose_vote_it_needs() {
    let mut cluster = Cluster::of(3).field("suspend_after_s", 3).start();
    delete_without_n3(&mut cluster);
    await_purge(&cluster);
    cluster.kill("n2");
    std::fs::remove_dir_all(cluster.node("n2").data_dir()).unwrap();
    cluster.spawn("n2");
    let node = cluster.node("n2");
    eventually("n2 explains the wait", PATIENCE, || {
        node.answers() && node.request("GET", "/ready", "").text().contains("`quorate gone n3`")
    });
    assert_eq!(node.json("/admin/status")["standing"]["recovery"]["away"][0], "n3");
    assert_eq!(run(&["gone", "n3", "--node", &node.addr().to_string()]).code, Some(0));
    eventually("n2 is rebuilt", PATIENCE, || node.is_ready());
    assert_eq!(node.get("kept").expect_status(200).text(), "value");
}
