//! Members that have separate addresses, restart at new ones, or run with an updated `nodes.json`.

use std::{fs, net::SocketAddr};

use quorate_tests::{Cluster, PATIENCE, Relay, eventually, free_ports, remove_folder, request};
use serde_json::{Value, json};

use crate::layout::{change, wait_until_ready_to_join};

pub(crate) fn free_addr() -> SocketAddr {
    ([127, 0, 0, 1], free_ports(1)[0]).into()
}

/// Three founders, and nodes that have joined through n1 without a list of nodes.
pub(crate) fn grown(joined: &[&str]) -> Cluster {
    let mut cluster = Cluster::of(3).start();
    for id in joined {
        cluster.start_to_join_at(id, "n1");
        wait_until_ready_to_join(cluster.node("n1"), id);
    }
    change(cluster.node("n1"), &["--add", &joined.join(",")]);
    cluster
}

/// Writes a configuration file that lists these nodes at their current addresses.
pub(crate) fn list_nodes(cluster: &Cluster, file: &str, ids: &[&str]) {
    let entry = |id: &&str| json!({ "id": id, "addr": cluster.node(id).addr().to_string() });
    let nodes: Value = ids.iter().map(entry).collect();
    let config = json!({ "nodes": nodes, "timeout_ms": 10_000 });
    fs::write(cluster.folder().join(file), config.to_string()).unwrap();
}

/// Makes a node start with `--join` at the address of `member`.
pub(crate) fn join_through(cluster: &mut Cluster, id: &str, member: &str) {
    let own = cluster.node(id).addr();
    let member = cluster.node(member).addr();
    cluster.give_options(id, &[format!("--join={member}"), format!("--listen={own}")]);
}

/// Waits until every running node is ready, and can write to all owners of any key.
pub(crate) fn wait_until_all_are_connected(cluster: &Cluster) {
    for node in cluster.running() {
        eventually(&format!("{} reaches all peers", node.id()), PATIENCE, || {
            let peers = node.try_json("GET", "/debug/peers", b"").unwrap_or_default();
            let is_up = |peer: &Value| peer["state"] == "up" && peer["recovering"] == false;
            node.is_ready() && peers.as_object().is_some_and(|peers| peers.values().all(is_up))
        });
        node.request("PUT", "/kv/probe?w=all&sloppy=false", "x").expect_status(204);
    }
}

fn announced(cluster: &Cluster, at: &str, id: &str) -> Value {
    cluster.node(at).json("/admin/layout")["addresses"][id].take()
}

#[test]
#[ignore = "slow"]
fn a_joined_node_and_a_founder_move_without_a_change_on_their_peers() {
    let mut cluster = grown(&["n4"]);
    cluster.stop("n4");
    cluster.move_to("n4", free_addr());
    join_through(&mut cluster, "n4", "n1");
    cluster.start("n4");
    wait_until_all_are_connected(&cluster);

    cluster.stop("n2");
    let addr = free_addr();
    cluster.move_to("n2", addr);
    cluster.give_options("n2", &[format!("--join-as={addr}")]);
    cluster.start("n2");
    wait_until_all_are_connected(&cluster);

    // The new addresses are saved, although nodes.json has none of them.
    cluster.kill("n2");
    cluster.kill("n4");
    cluster.stop("n3");
    cluster.spawn("n3");
    eventually("n3 responds", PATIENCE, || cluster.node("n3").answers());
    for id in ["n2", "n4"] {
        assert_eq!(announced(&cluster, "n3", id)["addr"], cluster.node(id).addr().to_string());
    }
}

#[test]
#[ignore = "slow"]
fn all_members_move_at_once_after_the_founders_have_left() {
    let ids = ["n4", "n5", "n6"];
    let mut cluster = grown(&ids);
    cluster.node("n1").put("cat", "meow").expect_status(204);
    change(cluster.node("n4"), &["--remove", "n1,n2,n3"]);
    for id in ["n1", "n2", "n3"] {
        eventually("the founder may stop", PATIENCE, || {
            cluster.node(id).json("/admin/layout")["may_stop"] == true
        });
    }
    cluster.kill_all();

    ids.into_iter().for_each(|id| cluster.move_to(id, free_addr()));
    for (id, member) in [("n4", "n5"), ("n5", "n4"), ("n6", "n5")] {
        join_through(&mut cluster, id, member);
        cluster.spawn(id);
    }
    wait_until_all_are_connected(&cluster);
    assert_eq!(cluster.node("n6").get("cat").text(), "meow");
}

#[test]
fn a_move_is_passed_on_to_a_peer_that_was_unreachable_at_the_time() {
    let mut cluster = Cluster::of(3).start();
    let [n1, n2] = ["n1", "n2"].map(|id| cluster.node(id).addr());
    // n3 can connect to n2, but nobody can connect to n3.
    let to_n3 = Relay::start();
    for id in ["n1", "n2"] {
        cluster.stop(id);
        cluster.route(id, |peer| match peer {
            "n1" => n1,
            "n2" => n2,
            _ => to_n3.addr(),
        });
    }
    let n3_sees_n2 =
        |cluster: &Cluster| cluster.node("n3").json("/debug/peers")["n2"]["state"] == "up";
    eventually("n3 has lost n2", PATIENCE, || !n3_sees_n2(&cluster));
    cluster.spawn("n2");
    eventually("n3 has connected to n2", PATIENCE, || n3_sees_n2(&cluster));

    let addr = free_addr();
    let has_new_address =
        |cluster: &Cluster, at| announced(cluster, at, "n1")["addr"] == addr.to_string();
    cluster.move_to("n1", addr);
    cluster.give_options("n1", &[format!("--join-as={addr}")]);
    cluster.spawn("n1");
    eventually("n2 has the address", PATIENCE, || has_new_address(&cluster, "n2"));
    cluster.kill("n1");

    to_n3.forward_to(cluster.node("n3").addr());
    eventually("n3 has the address", PATIENCE, || has_new_address(&cluster, "n3"));
}

#[test]
fn a_joined_node_has_separate_addresses_and_joins_through_a_peer_address() {
    let mut cluster = Cluster::of(3).start();
    let [addr, peer, admin] = [(); 3].map(|()| free_addr());
    let config = json!({ "peer_addr": format!(":{}", peer.port()) });
    cluster.lay_out_node("n4", addr, &config);
    let member = cluster.node("n1").addr();
    let options = [
        format!("--join={member}"),
        format!("--listen={addr}"),
        format!("--admin-addr={admin}"),
        "--client-addr=public.example:80".to_owned(),
    ];
    cluster.give_options("n4", &options);
    cluster.spawn("n4");
    wait_until_ready_to_join(cluster.node("n1"), "n4");
    change(cluster.node("n1"), &["--add", "n4"]);
    let expected = json!({
        "addr": addr.to_string(), "peer_addr": peer.to_string(),
        "admin_addr": admin.to_string(), "client_addr": "public.example:80",
    });
    assert_eq!(announced(&cluster, "n2", "n4"), expected);
    assert!(cluster.node("n3").json("/cluster").to_string().contains("public.example:80"));
    for path in ["/admin/status", "/internal/node", "/internal/join"] {
        cluster.node("n4").request("GET", path, "").expect_status(404);
    }
    request(admin, "GET", "/admin/status", b"").unwrap().expect_status(200);

    let addr = free_addr();
    cluster.lay_out_node("n5", addr, &json!({}));
    cluster.give_options("n5", &[format!("--join={peer}"), format!("--listen={addr}")]);
    cluster.spawn("n5");
    wait_until_ready_to_join(cluster.node("n1"), "n5");
}

#[test]
#[ignore = "slow"]
fn a_file_with_the_current_members_is_accepted_also_with_an_empty_disk() {
    let ids = ["n2", "n3", "n4"];
    let mut cluster = grown(&["n4"]);
    cluster.node("n1").request("PUT", "/kv/cat?w=all", "meow").expect_status(204);
    change(cluster.node("n2"), &["--remove", "n1"]);
    cluster.stop("n1");
    list_nodes(&cluster, "nodes.json", &ids);
    list_nodes(&cluster, "n4.json", &ids);
    cluster.give_options("n4", &[]);
    for id in ids {
        cluster.stop(id);
        cluster.start(id);
    }
    wait_until_all_are_connected(&cluster);

    cluster.kill("n3");
    remove_folder(cluster.node("n3").data_dir());
    cluster.start("n3");
    assert_eq!(cluster.node("n3").held_value("cat").unwrap(), b"meow");

    // Nobody has the initial list of nodes anymore, and a node can still join.
    cluster.start_to_join_at("n5", "n3");
    wait_until_ready_to_join(cluster.node("n2"), "n5");
    change(cluster.node("n2"), &["--add", "n5"]);
    cluster.stop("n2");
    cluster.start("n2");
    assert!(cluster.node("n2").log().contains("neither the initial nor the current layout"));
    wait_until_all_are_connected(&cluster);

    cluster.kill("n2");
    remove_folder(cluster.node("n2").data_dir());
    cluster.start("n2");
    assert_eq!(cluster.node("n2").json("/admin/layout")["epoch"], 6, "its file is outdated");
}
