//! Two processes that run as one node, and nodes of another cluster.

use std::{fs, iter, net::SocketAddr, path::Path};

use quorate_tests::{Cluster, Node, PATIENCE, Relay, copy_folder, eventually, free_ports, signal};
use rustix::process::Signal;
use serde_json::{Value, json};

fn incarnation(node: &Node) -> u64 {
    node.json("/admin/status")["incarnation"].as_u64().unwrap()
}

/// Why a node is not ready; empty if it is, or does not answer yet.
fn unready(node: &Node) -> String {
    let reply = node.try_request("GET", "/ready", b"");
    reply.map_or(String::new(), |reply| match reply.status {
        503 => reply.text().to_owned(),
        _ => String::new(),
    })
}

/// Waits until every node of the cluster can reach all others.
fn meet_all(cluster: &Cluster) {
    for node in cluster.nodes() {
        eventually("it reaches its peers", PATIENCE, || {
            let peers = node.json("/debug/peers");
            let counts = |peer: &Value| peer["state"] == "up" && peer["disputed"] == false;
            peers.as_object().unwrap().values().all(counts)
        });
    }
}

/// Each node completes a write and a read that need all others.
fn serves(cluster: &Cluster, key: &str) {
    for node in cluster.nodes() {
        node.request("PUT", &format!("/kv/{key}?w=all&sloppy=false"), "meow").expect_status(204);
        node.request("GET", &format!("/kv/{key}?r=all"), "").expect_status(200);
    }
}

fn refused_as_second(node: &Node) -> bool {
    unready(node).contains("another process runs as node n1")
}

#[test]
fn clients_do_not_notice_a_second_process_on_a_copy_of_a_nodes_data() {
    let mut cluster = Cluster::of(3).start();
    cluster.node("n1").put("cat", "meow").expect_status(204);
    let copied = cluster.folder().join("copied");
    copy_folder(cluster.node("n1").data_dir(), &copied);
    serves(&cluster, "later");
    let before = incarnation(cluster.node("n1"));

    let second = cluster.node("n1").start_second(&copied);
    eventually("the second is refused", PATIENCE, || refused_as_second(&second));
    serves(&cluster, "beside");
    assert!(unready(&second).contains(&cluster.node("n1").addr().to_string()));
    for addr in [second.addr(), cluster.node("n1").addr()].map(|addr| addr.to_string()) {
        second.wait_for_log(&addr);
        cluster.node("n1").wait_for_log(&addr);
        eventually(&format!("a peer logs {addr}"), PATIENCE, || {
            ["n2", "n3"].iter().any(|id| cluster.node(id).log().contains(&addr))
        });
    }
    assert_eq!(second.get("cat").status, 503, "it counts in no quorum");

    cluster.kill("n1");
    cluster.start("n1");
    meet_all(&cluster);
    serves(&cluster, "restarted");
    assert_eq!(incarnation(cluster.node("n1")), before, "it has kept its data and its votes");
    assert!(refused_as_second(&second), "it does not take the place of a node that restarts");
}

#[test]
fn a_second_process_with_an_empty_folder_does_not_disturb_the_first() {
    let cluster = Cluster::of(3).start();
    let before = incarnation(cluster.node("n1"));
    let second = cluster.node("n1").start_second(&cluster.folder().join("empty"));
    eventually("the second is refused", PATIENCE, || refused_as_second(&second));
    serves(&cluster, "beside");
    drop(second);
    serves(&cluster, "after");
    assert_eq!(incarnation(cluster.node("n1")), before);
}

#[test]
fn a_second_process_at_the_address_of_a_stopped_peer_keeps_only_that_peer_out() {
    let mut cluster = Cluster::of(3).start();
    cluster.node("n1").put("cat", "meow").expect_status(204);
    let before = incarnation(cluster.node("n1"));
    cluster.stop("n2");
    let at_n2 = cluster.node("n2").addr();
    let second = cluster.node("n1").start_second_at(at_n2, &cluster.folder().join("copied-unit"));
    eventually("the second is refused", PATIENCE, || refused_as_second(&second));
    for id in ["n1", "n3"] {
        cluster.node(id).put("cat", id).expect_status(204);
        assert_eq!(cluster.node(id).get("cat").text(), id);
    }
    drop(second);
    cluster.start("n2");
    meet_all(&cluster);
    serves(&cluster, "after");
    assert_eq!(incarnation(cluster.node("n1")), before);
}

/// Waits until a node is ready in an incarnation above this one.
fn until_renewed(node: &Node, above: u64) {
    eventually("it is filled in a new incarnation", PATIENCE, || {
        let status = node.try_json("GET", "/admin/status", b"");
        status.is_ok_and(|it| it["incarnation"].as_u64() > Some(above) && it["state"] == "ready")
    });
}

#[test]
#[ignore = "slow"]
fn a_cluster_recovers_from_an_old_copy_that_ran_in_place_of_a_stopped_node() {
    let mut cluster = Cluster::of(3).start();
    cluster.node("n1").put("cat", "old").expect_status(204);
    cluster.stop("n2");
    let copied = cluster.folder().join("copied");
    copy_folder(cluster.node("n2").data_dir(), &copied);
    cluster.start("n2");
    meet_all(&cluster);
    let progress = |cluster: &Cluster, of: &str| {
        cluster.node(of).json("/debug/peers")["n2"]["progress"].as_u64().unwrap()
    };
    let at_the_copy = ["n1", "n3"].map(|id| progress(&cluster, id));
    cluster.node("n1").request("PUT", "/kv/cat?w=all&sloppy=false", "new").expect_status(204);
    eventually("peers remember how long its log was", PATIENCE, || {
        iter::zip(["n1", "n3"], at_the_copy).all(|(id, then)| progress(&cluster, id) > then)
    });
    let original = incarnation(cluster.node("n2"));
    cluster.stop("n2");

    let second = cluster.node("n2").start_second_at(cluster.node("n2").addr(), &copied);
    until_renewed(&second, original);
    meet_all(&cluster);
    for node in [cluster.node("n1"), cluster.node("n3"), &second] {
        assert_eq!(node.request("GET", "/kv/cat?r=all", "").text(), "new");
        node.put(format!("beside-{}", node.addr()), "meow").expect_status(204);
    }
    let of_copy = incarnation(&second);
    drop(second);
    for id in ["n1", "n3"] {
        cluster.node(id).put("cat", id).expect_status(204);
    }
    cluster.start("n2");
    until_renewed(cluster.node("n2"), of_copy);
    meet_all(&cluster);
    serves(&cluster, "after");
    assert_eq!(cluster.node("n2").request("GET", "/kv/cat?r=all", "").text(), "n3");
}

#[test]
fn connections_that_a_dead_machine_left_open_do_not_keep_its_node_out() {
    let machine = Relay::start();
    let others = free_ports(2).into_iter().map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    let addrs = iter::once(machine.addr()).chain(others).collect();
    let mut cluster = Cluster::of(3).addrs(addrs).lay_out();
    let data_dir = cluster.node("n1").data_dir();
    let before = cluster.node("n1").start_second(data_dir);
    machine.forward_to(before.addr());
    cluster.spawn("n2");
    cluster.start("n3");
    meet_all(&cluster);
    cluster.node("n2").request("PUT", "/kv/cat?w=all&sloppy=false", "meow").expect_status(204);

    // The process answers nothing and its connections stay open. Peers see the same after a loss of power.
    assert!(signal(before.pid(), Signal::STOP));
    let copied = cluster.folder().join("copied");
    copy_folder(before.data_dir(), &copied);
    let restarted = cluster.node("n1").start_second(&copied);
    machine.forward_to(restarted.addr());
    eventually("it is accepted", PATIENCE, || restarted.is_ready());
    meet_all(&cluster);
    for id in ["n2", "n3"] {
        assert!(
            cluster
                .node(id)
                .log()
                .contains("closed a connection to a process that does not answer")
        );
    }
    serves(&cluster, "restarted");

    assert!(signal(before.pid(), Signal::CONT));
    eventually("the one that was silent is refused", PATIENCE, || refused_as_second(&before));
    serves(&cluster, "resumed");
}

/// Whether all nodes know that they all have the same id.
fn is_confirmed(cluster: &Cluster) -> bool {
    let status = |node: &Node| node.json("/admin/status");
    cluster.nodes().iter().all(|node| status(node)["cluster_id_confirmed"] == json!(true))
}

#[test]
fn the_data_of_another_cluster_stays_out_though_its_nodes_have_the_same_ids() {
    let [mut cluster, mut other] = [(); 2].map(|()| Cluster::of(3).start());
    for cluster in [&cluster, &other] {
        eventually("the id is confirmed", PATIENCE, || is_confirmed(cluster));
    }
    for i in 0..20 {
        other.node("n1").put(format!("strange{i}"), "woof").expect_status(204);
    }
    for id in ["n1", "n2", "n3"] {
        other.stop(id);
    }
    let before = incarnation(cluster.node("n1"));
    cluster.stop("n1");

    let stranger = cluster.node("n1").start_second(other.node("n1").data_dir());
    eventually("it is refused", PATIENCE, || {
        stranger.log().contains("node n1 belongs to cluster ")
    });
    drop(stranger);
    cluster.start("n1");
    meet_all(&cluster);
    serves(&cluster, "cat");
    assert_eq!(incarnation(cluster.node("n1")), before);
    for node in cluster.nodes() {
        assert_eq!(node.held("strange0"), None);
    }
}

#[test]
fn a_new_cluster_that_is_given_an_address_of_another_does_not_disturb_it() {
    let cluster = Cluster::of(3).start();
    let mut addrs: Vec<_> = Cluster::of(3).lay_out().nodes().iter().map(Node::addr).collect();
    addrs[2] = cluster.node("n3").addr();
    let mut mistaken = Cluster::of(3).addrs(addrs).lay_out();
    mistaken.spawn("n1");
    mistaken.spawn("n2");
    for id in ["n1", "n2"] {
        let says = format!("another process runs as node {id}");
        eventually("it is refused", PATIENCE, || mistaken.node(id).log().contains(&says));
    }
    serves(&cluster, "cat");
    let id = |node: &Node| node.json("/admin/status")["cluster_id"].clone();
    assert_ne!(id(mistaken.node("n1")), id(cluster.node("n1")), "it has not joined");
}

#[test]
fn a_node_that_lost_the_file_of_the_cluster_id_takes_it_over_from_its_peers() {
    let mut cluster = Cluster::of(3).start();
    eventually("the id is confirmed", PATIENCE, || is_confirmed(&cluster));
    let file = |cluster: &Cluster| cluster.node("n2").data_dir().join("cluster");
    let read = |path: &Path| fs::read_to_string(path).unwrap_or_default();
    let kept = read(&file(&cluster));
    assert!(kept.contains("confirmed"), "{kept}");
    cluster.stop("n2");
    fs::remove_file(file(&cluster)).unwrap();
    cluster.start("n2");
    eventually("it is there again", PATIENCE, || read(&file(&cluster)) == kept);
}

#[test]
fn nodes_whose_files_name_different_clusters_refuse_each_other() {
    let mut cluster = Cluster::of(3).field("cluster", "cats").start();
    cluster.stop("n3");
    let config = cluster.folder().join("nodes.json");
    let text = fs::read_to_string(&config).unwrap();
    fs::write(&config, text.replace("\"cats\"", "\"dogs\"")).unwrap();
    cluster.spawn("n3");
    for node in cluster.nodes() {
        eventually("the log names both", PATIENCE, || {
            let log = node.log();
            log.contains("to cluster cats") && log.contains("to cluster dogs")
        });
    }
    for id in ["n1", "n2"] {
        cluster.node(id).put("cat", "meow").expect_status(204);
    }
    assert!(!cluster.node("n3").is_ready());
}
