//! New clusters that start with some nodes missing.

use std::fs;

use quorate_tests::{Cluster, PATIENCE, eventually, run_in, signal};
use rustix::process::Signal;

use crate::warnings::{await_no_warning, await_warning};

/// Three machines with the option for new clusters, of which n1 and n2 run.
fn two_of_three() -> Cluster {
    let mut cluster = Cluster::of(3).flag("--new-cluster").lay_out();
    cluster.spawn("n1");
    cluster.spawn("n2");
    cluster
}

fn serves(cluster: &Cluster, id: &str) -> bool {
    let node = cluster.node(id);
    node.answers() && node.request("PUT", "/kv/cat?timeout_ms=500", "meow").status == 204
}

#[test]
fn two_of_three_new_nodes_serve_requests_and_the_third_gets_their_data() {
    let mut cluster = two_of_three();
    eventually("two nodes serve", PATIENCE, || serves(&cluster, "n1") && serves(&cluster, "n2"));
    cluster.start("n3");
    assert_eq!(cluster.node("n3").held_value("cat").as_deref(), Some(&b"meow"[..]));
}

#[test]
fn a_node_with_data_ignores_the_option_for_new_clusters_and_says_so() {
    let mut cluster = two_of_three();
    eventually("two nodes serve", PATIENCE, || serves(&cluster, "n1"));
    cluster.stop("n1");
    cluster.start("n1");
    cluster.node("n1").wait_for_log("--new-cluster is ignored");
    await_warning(cluster.node("n1"), "new_cluster", "n1 still runs with --new-cluster");
}

#[test]
fn a_node_that_ended_before_the_cluster_began_needs_the_option_only_once() {
    let mut cluster = Cluster::of(3).lay_out();
    cluster.give_options("n1", &["--new-cluster".to_owned()]);
    cluster.spawn("n1");
    eventually("n1 answers", PATIENCE, || cluster.node("n1").answers());
    cluster.kill("n1");
    cluster.give_options("n1", &[]);
    cluster.give_options("n2", &["--new-cluster".to_owned()]);
    cluster.spawn("n1");
    cluster.spawn("n2");
    eventually("two nodes serve", PATIENCE, || serves(&cluster, "n1") && serves(&cluster, "n2"));
}

#[test]
fn a_node_that_has_lost_its_disk_does_not_start_with_the_option_if_a_peer_can_tell() {
    let secret = "0123456789abcdef0123456789abcdef";
    let mut cluster = Cluster::of(3).secret(secret).flag("--new-cluster").start();
    cluster.node("n1").put("cat", "meow").expect_status(204);
    eventually("the cluster id is confirmed", PATIENCE, || {
        cluster.running().all(|node| node.json("/admin/status")["cluster_id_confirmed"] == true)
    });
    cluster.kill("n1");
    fs::remove_dir_all(cluster.node("n1").data_dir()).unwrap();
    cluster.spawn("n1");
    eventually("n1 exits", PATIENCE, || cluster.ended("n1").is_some());
    assert!(cluster.node("n1").log().contains("the cluster is not new"));
    assert!(!cluster.node("n1").data_dir().join("new-cluster").exists());
    cluster.drop_flag("n1", "--new-cluster");
    cluster.start("n1");
    assert_eq!(cluster.node("n1").get("cat").text(), "meow");
}

#[test]
fn p1_a_lost_disk_is_filled_although_the_option_for_new_clusters_is_still_there() {
    let mut cluster = Cluster::of(3).flag("--new-cluster").field("timeout_ms", 1_000).start();
    cluster.kill("n3");
    cluster.node("n1").put("cat", "meow").expect_status(204);
    // n1 loses the record, n2 has it but is suspended, and n3 never had it.
    cluster.kill("n1");
    fs::remove_dir_all(cluster.node("n1").data_dir()).expect("the data can be removed");
    cluster.pause("n2");
    for id in ["n1", "n3"] {
        cluster.spawn(id);
        eventually(&format!("{id} answers requests"), PATIENCE, || cluster.node(id).answers());
    }
    let is_compared = || {
        let status = cluster.node("n1").json("/admin/status")["standing"].clone();
        status["recovery"]["done"].as_array().is_some_and(|done| done.iter().any(|it| it == "n3"))
    };
    eventually("n1 has completed an exchange with n3", PATIENCE, is_compared);
    assert_ne!(cluster.node("n3").get("cat").status, 404);
    cluster.resume("n2");
    eventually("the value can be read at each node", PATIENCE, || {
        ["n1", "n2", "n3"].iter().all(|id| cluster.node(id).get("cat").body == b"meow")
    });
}

#[test]
fn a_first_node_that_knows_no_other_member_causes_a_warning_until_it_does() {
    let mut cluster = Cluster::of(1).flag("--new-cluster").start();
    cluster.start_to_join("n2");
    crate::discovery::wait_until_ready_to_join(&cluster, "n1", "n2");
    let quorate = |args: &[&str]| run_in(cluster.folder(), args, &[]).stdout;
    assert!(!quorate(&["status"]).contains("second cluster"));
    quorate(&["layout", "change", "--yes", "--add", "n2"]);
    quorate(&["layout", "wait"]);
    await_warning(cluster.node("n2"), "new_cluster", "of n1 lists no other member");

    fs::write(cluster.folder().join("nodes.json"), quorate(&["layout", "--print-config"])).unwrap();
    assert!(signal(cluster.node("n1").pid(), Signal::HUP));
    await_no_warning(cluster.node("n2"), "new_cluster");
}
