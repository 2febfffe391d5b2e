//! Nodes that join, leave and are replaced while clients are served.

use std::{
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    thread,
};

use quorate_client::{Client, ClientError, ClientOptions, GetOptions, PutOptions};
use quorate_tests::{Cluster, Node, PATIENCE, eventually, run};

const CLIENTS: usize = 4;
const KEYS_OF_A_CLIENT: usize = 100;
const DELETED: usize = 50;

/// Writes increasing numbers and reads each back until `stop` is set. Returns the last number of each key. A write is
/// repeated only if it was in progress at the node that the test kills, whose address is `killed`.
async fn count_up(
    client: &Client,
    name: usize,
    killed: &str,
    stop: &AtomicBool,
    requests: &AtomicUsize,
) -> Vec<usize> {
    let mut acknowledged = vec![0; KEYS_OF_A_CLIENT];
    for count in 1.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let key = count % KEYS_OF_A_CLIENT;
        let path = format!("client{name}/{key}");
        let options = PutOptions::default();
        let write = || client.put(path.as_bytes(), count.to_string(), &options);
        let put = match write().await {
            Err(ClientError::Indeterminate { detail, .. }) if detail.starts_with(killed) => {
                write().await
            }
            put => put,
        };
        put.unwrap_or_else(|error| panic!("PUT {path} {count}: {error}"));
        acknowledged[key] = count;
        let got = client.get(path.as_bytes(), &GetOptions::default()).await;
        let got = got.unwrap_or_else(|error| panic!("GET {path}: {error}"));
        assert_eq!(got.expect("the write was acknowledged").value, count.to_string(), "{path}");
        requests.fetch_add(2, Ordering::Relaxed);
    }
    acknowledged
}

/// Ends the clients, even if the test panics.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Runs `quorate layout` with these arguments at a node.
#[track_caller]
pub(crate) fn layout(node: &Node, args: &[&str]) -> String {
    let addr = node.addr().to_string();
    let done = run(&[&["layout"], args, &["--node", &addr]].concat());
    assert_eq!(done.code, Some(0), "quorate layout {args:?}: {}{}", done.stdout, done.stderr);
    done.stdout
}

/// Changes the nodes, and waits until the change has ended.
#[track_caller]
pub(crate) fn change(node: &Node, args: &[&str]) -> String {
    layout(node, &[&["change", "--yes"], args].concat());
    layout(node, &["wait", "--timeout", "2m"])
}

#[track_caller]
pub(crate) fn wait_until_ready_to_join(node: &Node, id: &str) {
    eventually(&format!("{id} is ready to join"), PATIENCE, || {
        node.json("/admin/layout")["joining"].as_array().is_some_and(|ids| ids.contains(&id.into()))
    });
}

#[test]
#[ignore = "slow"]
fn nodes_join_leave_and_are_replaced_and_no_request_fails() {
    let mut cluster = Cluster::of(3).start();
    for i in 0..DELETED {
        cluster.node("n1").put(format!("deleted/{i}"), "x").expect_status(204);
        cluster.node("n2").delete(format!("deleted/{i}")).expect_status(204);
    }
    let addrs = ["n2", "n3"].map(|id| cluster.node(id).addr().to_string());
    let killed = &cluster.node("n1").addr().to_string();
    let stop = AtomicBool::new(false);
    let requests = AtomicUsize::new(0);
    let acknowledged: Vec<Vec<usize>> = thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS)
            .map(|name| {
                let client = Client::new(&addrs, ClientOptions::default()).expect("addresses");
                let stop = &stop;
                let requests = &requests;
                scope.spawn(move || {
                    let runtime = tokio::runtime::Builder::new_current_thread();
                    let runtime = { runtime }.enable_all().build().expect("a runtime");
                    runtime.block_on(count_up(&client, name, killed, stop, requests))
                })
            })
            .collect();
        let _stop = StopOnDrop(&stop);
        let served = |what: &str| {
            let before = requests.load(Ordering::Relaxed);
            eventually(what, PATIENCE, || {
                assert!(!clients.iter().any(|client| client.is_finished()), "a request failed");
                requests.load(Ordering::Relaxed) > before + 300
            });
        };
        served("clients are served before any change");

        cluster.start_to_join("n4");
        wait_until_ready_to_join(cluster.node("n2"), "n4");
        let ended = change(cluster.node("n2"), &["--add", "n4"]);
        assert!(ended.contains("epoch 2: n1, n2, n3, n4"), "{ended}");
        served("clients are served by four nodes");

        cluster.kill("n1");
        cluster.start_to_join("n5");
        wait_until_ready_to_join(cluster.node("n3"), "n5");
        let ended = change(cluster.node("n3"), &["--add", "n5", "--lost", "n1"]);
        assert!(ended.contains("epoch 4: n2, n3, n4, n5"), "{ended}");
        served("clients are served after a node was replaced");

        let ended = change(cluster.node("n5"), &["--remove", "n4"]);
        assert!(ended.contains("epoch 6: n2, n3, n5"), "{ended}");
        eventually("n4 may stop", PATIENCE, || {
            cluster.node("n4").json("/admin/layout")["may_stop"] == true
        });
        cluster.stop("n4");
        served("clients are served after a node has left");
        stop.store(true, Ordering::Relaxed);
        clients.into_iter().map(|client| client.join().expect("no request failed")).collect()
    });

    // What the nodes know of the layout outlasts them.
    for id in ["n2", "n3", "n5"] {
        cluster.stop(id);
    }
    for id in ["n2", "n3", "n5"] {
        cluster.spawn(id);
    }
    for id in ["n2", "n3", "n5"] {
        let node = cluster.node(id);
        eventually(&format!("{id} is ready"), PATIENCE, || node.is_ready());
        assert_eq!(node.json("/admin/layout")["epoch"], 6, "{id}");
        for (name, counts) in acknowledged.iter().enumerate() {
            for (key, count) in counts.iter().enumerate().filter(|(_, count)| **count > 0) {
                let got = node.get(format!("client{name}/{key}"));
                assert_eq!(got.text(), count.to_string(), "client{name}/{key} at {id}");
            }
        }
        for i in 0..DELETED {
            node.get(format!("deleted/{i}")).expect_status(404);
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_node_that_leaves_completes_the_requests_that_it_began() {
    const CLIENTS: usize = 16;
    let cluster = crate::expiry::cluster(4);
    let leaving = cluster.node("n4");
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let write_until_refused = |name: usize| {
            let written = (0..)
                .take_while(|_| !stop.load(Ordering::Relaxed))
                .map(|i| leaving.put(format!("{name}/{}", i % 10), i.to_string()));
            let refused = { written }.find(|answer| answer.status != 204).expect("n4 leaves");
            let refused = refused.expect_status(503).json();
            assert_eq!(refused["outcome"], "rejected", "{refused}");
            assert_eq!(refused["members"].as_array().map(Vec::len), Some(3), "{refused}");
        };
        let _stop = StopOnDrop(&stop);
        let clients: Vec<_> =
            (0..CLIENTS).map(|name| scope.spawn(move || write_until_refused(name))).collect();
        change(cluster.node("n1"), &["--remove", "n4"]);
        eventually("all clients are refused", PATIENCE, || {
            clients.iter().all(|it| it.is_finished())
        });
    });
}

#[test]
fn a_change_that_cannot_be_is_refused_with_what_to_do() {
    let cluster = Cluster::of(3).start();
    let addr = cluster.node("n1").addr().to_string();
    for (args, says) in [
        (vec!["--add", "n4"], "--join-as"),
        (vec!["--remove", "n9"], "n9 is not in the layout"),
        (vec!["--remove", "n3"], "n"),
        (vec!["--add", "n1"], "in the layout already"),
        (vec![], "say what to change"),
    ] {
        let done = run(&[&["layout", "change", "--yes", "--node", &addr], &args[..]].concat());
        assert_ne!(done.code, Some(0), "{args:?}: {}", done.stdout);
        assert!(done.stderr.contains(says), "{args:?}: {}", done.stderr);
    }
    assert_eq!(cluster.node("n2").json("/admin/layout")["epoch"], 0);
}

#[test]
fn metrics_say_how_much_a_change_has_yet_to_move() {
    let mut cluster = crate::expiry::cluster(4);
    for i in 0..20 {
        cluster.node("n1").put(format!("key{i}"), "x".repeat(1_000)).expect_status(204);
    }
    let is_any_left = |cluster: &Cluster| {
        let metrics = cluster.node("n2").request("GET", "/metrics", "");
        let text = metrics.text();
        let left = text.lines().find_map(|line| line.strip_prefix("quorate_layout_left_bytes "));
        left.expect("the metric") != "0"
    };
    assert!(!is_any_left(&cluster));
    cluster.kill("n3"); // so its part of n4's data cannot move
    layout(cluster.node("n1"), &["change", "--yes", "--remove", "n4"]);
    eventually("bytes are left", PATIENCE, || is_any_left(&cluster));
    cluster.start("n3");
    eventually("none are left", PATIENCE, || !is_any_left(&cluster));
}

#[test]
fn a_lost_majority_is_given_up_by_force() {
    let mut cluster = Cluster::of(3).start();
    let node = cluster.node("n1");
    for i in 0..20 {
        node.request("PUT", &format!("/kv/key{i}?w=all"), i.to_string()).expect_status(204);
    }
    let addr = node.addr().to_string();
    let try_force =
        || run(&["layout", "force", "--yes", "--lost", "n2,n3", "--add", "n4,n5", "--node", &addr]);
    for id in ["n4", "n5"] {
        cluster.start_to_join(id);
    }
    let is_ready = |page: &serde_json::Value| page["joining"] == serde_json::json!(["n4", "n5"]);
    eventually("both are ready to join", PATIENCE, || {
        is_ready(&cluster.node("n1").json("/admin/layout"))
    });
    let refused = try_force();
    assert!(refused.code != Some(0) && refused.stderr.contains("not down"), "{}", refused.stderr);
    assert!(refused.stdout.contains("100 % of the keys may lose"), "{}", refused.stdout);
    cluster.kill("n2");
    cluster.kill("n3");
    eventually("the node says what to do", PATIENCE, || {
        layout(cluster.node("n1"), &[]).contains("quorate layout force --lost n2,n3")
    });
    eventually("the change is forced", PATIENCE, || try_force().code == Some(0));
    let ended = layout(cluster.node("n1"), &["wait", "--timeout", "1m"]);
    assert!(ended.contains("n1, n4, n5"), "{ended}");
    for id in ["n1", "n4", "n5"] {
        let node = cluster.node(id);
        eventually(&format!("{id} is ready"), PATIENCE, || node.is_ready());
        for i in 0..20 {
            assert_eq!(node.get(format!("key{i}")).text(), i.to_string(), "key{i} at {id}");
        }
    }
    cluster.node("n4").put("key0", "new").expect_status(204);
}

#[test]
#[ignore = "slow"]
fn the_copies_and_quorums_of_a_cluster_change_while_it_runs() {
    let cluster = Cluster::of(4).start();
    let node = cluster.node("n1");
    for i in 0..50 {
        node.put(format!("key{i}"), i.to_string()).expect_status(204);
    }
    let ended = change(node, &["--n", "4", "--r", "1", "--w", "4"]);
    assert!(ended.contains("epoch 2"), "{ended}");
    for id in ["n1", "n2", "n3", "n4"] {
        let node = cluster.node(id);
        eventually(&format!("{id} has all keys"), PATIENCE, || node.json("/cluster")["r"] == 1);
        for i in 0..50 {
            assert_eq!(node.held_value(format!("key{i}")), Some(i.to_string().into()), "{id}");
        }
    }
    eventually("n1 has recorded the epoch", PATIENCE, || node.log().contains("epoch=2"));
    let receipt = node.put("cat", "meow").expect_status(204).headers;
    assert!(receipt.iter().any(|(_, value)| value.contains("4/4")), "{receipt:?}");
}

#[test]
fn a_node_that_lost_its_vote_is_filled_again_before_it_counts() {
    let mut cluster = Cluster::of(3).start();
    cluster.node("n1").put("cat", "meow").expect_status(204);
    let path = cluster.node("n3").data_dir().join("layout");
    eventually("n3 keeps its votes", PATIENCE, || path.exists());
    let before = cluster.node("n3").json("/admin/status")["incarnation"].clone();
    cluster.stop("n3");
    let size = std::fs::metadata(&path).unwrap().len();
    std::fs::write(&path, vec![1; usize::try_from(size).unwrap()]).unwrap();
    cluster.start("n3");
    let node = cluster.node("n3");
    node.wait_for_log("the vote of this node");
    assert!(node.json("/admin/status")["incarnation"].as_u64() > before.as_u64());
    assert_eq!(node.get("cat").text(), "meow");
}

#[test]
#[ignore = "slow"]
fn an_aborted_change_can_be_repeated_and_a_removed_node_names_those_that_are_left() {
    let mut cluster = Cluster::of(3).start();
    cluster.node("n1").put("cat", "meow").expect_status(204);
    cluster.start_to_join("n4");
    wait_until_ready_to_join(cluster.node("n1"), "n4");
    let addr = cluster.node("n1").addr().to_string();
    let ask = |args: &[&str]| run(&[&["layout"], args, &["--node", &addr]].concat());
    let unconfirmed = ask(&["change", "--add", "n4"]);
    assert!(unconfirmed.stderr.contains("not a terminal: add --yes"), "{}", unconfirmed.stderr);

    cluster.kill("n3"); // so the change does not end
    layout(cluster.node("n1"), &["change", "--yes", "--add", "n4"]);
    let second = ask(&["change", "--yes", "--add", "n5"]);
    let says = "a change is in progress (epoch 1: from n1, n2, n3 to n1, n2, n3, n4)";
    assert!(second.code == Some(1) && second.stderr.contains(says), "{}", second.stderr);
    layout(cluster.node("n1"), &["abort"]);
    eventually("n4 learns of it", PATIENCE, || {
        cluster.node("n4").json("/admin/status")["epoch"] == 2
    });
    cluster.kill("n4");
    cluster.spawn("n4");
    cluster.start("n3");
    wait_until_ready_to_join(cluster.node("n1"), "n4");
    let ended = change(cluster.node("n1"), &["--add", "n4"]);
    assert!(ended.contains("epoch 4: n1, n2, n3, n4"), "{ended}");

    change(cluster.node("n1"), &["--remove", "n4"]);
    let left = cluster.node("n4");
    eventually("n4 knows that it has left", PATIENCE, || {
        left.log().contains("this node has left the cluster")
    });
    assert_eq!(left.json("/admin/layout")["member"], false);
    let members: Vec<_> = ["n1", "n2", "n3"].map(|id| cluster.node(id).addr().to_string()).into();
    let refused = [left.put("cat", "purr"), left.get("cat"), left.request("GET", "/keys", "")];
    for refused in refused {
        let problem = refused.expect_status(503).json();
        assert_eq!(problem["members"], serde_json::json!(members), "{problem}");
        assert_eq!(problem["reason"], "not_a_member");
        let detail = problem["detail"].as_str().expect("a text");
        assert!(detail.starts_with("n4 has left the cluster; send requests to"), "{detail}");
    }
    // A client that knows only this node goes on at the others.
    let client = Client::new([left.addr()], ClientOptions::default()).expect("an address");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let got = runtime.block_on(client.get(b"cat", &GetOptions::default())).expect("members answer");
    assert_eq!(got.expect("it was written").value, "meow");
    let ready = left.request("GET", "/ready", "").expect_status(503).text();
    assert!(ready.contains("n4 has left the cluster") && ready.contains(&members[0]), "{ready}");
}

#[test]
fn a_cluster_outlives_the_nodes_that_it_began_with() {
    let mut cluster = crate::expiry::cluster(1);
    cluster.node("n1").put("cat", "meow").expect_status(204);
    cluster.start_to_join_at("n2", "n1");
    wait_until_ready_to_join(cluster.node("n1"), "n2");
    change(cluster.node("n1"), &["--add", "n2", "--remove", "n1"]);
    eventually("n1 may stop", PATIENCE, || {
        cluster.node("n1").json("/admin/layout")["may_stop"] == true
    });
    cluster.stop("n1");
    cluster.stop("n2");
    cluster.spawn("n2");
    eventually("n2 starts without n1", PATIENCE, || cluster.node("n2").is_ready());

    cluster.start_to_join_at("n3", "n2");
    wait_until_ready_to_join(cluster.node("n2"), "n3");
    let config = cluster.folder().join("n2.json");
    change(cluster.node("n2"), &["--add", "n3", "--n", "2", "--config", config.to_str().unwrap()]);
    cluster.kill("n3");
    std::fs::remove_dir_all(cluster.node("n3").data_dir()).unwrap();
    cluster.spawn("n3");
    eventually("n3 is filled again", PATIENCE, || cluster.node("n3").is_ready());
    assert_eq!(cluster.node("n3").held_value("cat").unwrap(), b"meow");
}

#[test]
#[ignore = "slow"]
fn new_nodes_count_in_quorums_before_they_are_filled() {
    let mut cluster = crate::expiry::cluster(3);
    for id in ["n4", "n5"] {
        cluster.start_to_join(id);
        wait_until_ready_to_join(cluster.node("n1"), id);
    }
    // The new nodes wait for an exchange with this one.
    cluster.kill("n3");
    let node = cluster.node("n1");
    layout(node, &["change", "--yes", "--add", "n4,n5"]);
    for id in ["n1", "n2", "n4", "n5"] {
        eventually("all are in the change", PATIENCE, || {
            cluster.node(id).log().contains("epoch=1")
        });
    }
    let mut quorums = Vec::new();
    for key in 0..50 {
        let path = format!("/kv/{key}?consistency=atomic&timeout_ms=20000");
        for (method, body, status) in [("PUT", "x", 204), ("GET", "", 200)] {
            let reply = node.request(method, &path, body).expect_status(status);
            quorums.extend(reply.header("quorate-receipt").split(' ').next().map(str::to_owned));
        }
    }
    assert!(
        quorums.iter().all(|it| matches!(&it[2..], "2/3" | "2/3+2/3" | "2/3+3/3")),
        "{quorums:?}"
    );
    assert!(["w=2/3+2/3", "r=2/3+2/3"].iter().all(|both| quorums.iter().any(|it| it == both)));
    let summary = node.json("/cluster")["summary"]["text"].to_string();
    assert!(summary.contains("The layout is changing: "), "{summary}");
}

#[test]
fn a_node_of_the_configuration_ignores_the_option_to_join_at_its_own_address() {
    let mut cluster = Cluster::of(1).start();
    cluster.stop("n1");
    cluster.give_options("n1", &[format!("--join-as={}", cluster.node("n1").addr())]);
    cluster.start_all();
    cluster.node("n1").put("cat", "meow").expect_status(204);
}

#[test]
fn of_two_changes_at_once_one_is_made_and_the_other_operator_is_told() {
    let mut cluster = Cluster::of(3).start();
    let joining = ["n4", "n5"];
    for (node, id) in ["n1", "n2"].into_iter().zip(joining) {
        cluster.start_to_join(id);
        wait_until_ready_to_join(cluster.node(node), id);
    }
    let asked: Vec<_> = [("n1", "n4"), ("n2", "n5")]
        .map(|(node, id)| {
            let addr = cluster.node(node).addr().to_string();
            thread::spawn(move || {
                run(&["layout", "change", "--yes", "--on-epoch=0", "--add", id, "--node", &addr])
            })
        })
        .into_iter()
        .map(|asking| asking.join().expect("the command runs"))
        .collect();
    let made = asked.iter().position(|done| done.code == Some(0)).expect("one of them is made");
    let other = &asked[1 - made];
    assert_eq!(other.code, Some(1), "{}{}", other.stdout, other.stderr);
    let is_told = ["another change", "a change is in progress", "planned on epoch"];
    assert!(is_told.iter().any(|text| other.stderr.contains(text)), "{}", other.stderr);
    eventually("one of the two is added", PATIENCE, || {
        let page = cluster.node("n3").json("/admin/layout");
        let ids = page["nodes"].as_array().unwrap().iter().map(|node| &node["id"]);
        page["state"] == "settled" && ids.eq(["n1", "n2", "n3", joining[made]].iter())
    });
}

#[test]
fn two_of_five_nodes_are_given_up_by_force_although_a_majority_is_left() {
    let mut cluster = crate::expiry::cluster(5);
    for i in 0..20 {
        let path = format!("/kv/key{i}?wait=owners&timeout_ms=20000");
        cluster.node("n1").request("PUT", &path, "x").expect_status(204);
    }
    cluster.kill("n2");
    cluster.kill("n3");
    let addr = cluster.node("n1").addr().to_string();
    let give_up = |how| run(&["layout", how, "--yes", "--lost", "n2,n3", "--node", &addr]);
    eventually("a change needs force", PATIENCE, || {
        give_up("change").stderr.contains("quorate layout force")
    });
    eventually("the change is forced", PATIENCE, || give_up("force").code == Some(0));
    let ended = layout(cluster.node("n1"), &["wait", "--timeout", "1m"]);
    assert!(ended.contains("epoch 2: n1, n4, n5"), "{ended}");
    (0..20).for_each(|i| assert_eq!(cluster.node("n1").get(format!("key{i}")).text(), "x"));
}

#[test]
fn a_script_may_repeat_its_change_and_the_layout_shows_weights_and_zones() {
    let cluster = crate::expiry::cluster(3);
    let node = cluster.node("n1");
    let args = ["change", "--yes", "--on-epoch=0", "--weight=n2=2", "--zone=n3=b"];
    let after = r#"n1, n2 (weight 2), n3 (zone "b") with n=3 r=2 w=2"#;
    assert!(layout(node, &args).contains(after));
    assert!(layout(node, &args).ends_with(" already.\n"));
    assert!(layout(node, &[]).contains(after));
    let addr = format!("--node={}", node.addr());
    let other = run(&["layout", "change", "--yes", "--on-epoch=0", "--weight=n2=3", &addr]);
    assert_eq!(other.code, Some(1), "{other:?}");
}

#[test]
#[ignore = "slow"]
fn nodes_that_restart_just_after_a_change_still_remove_the_keys_that_have_moved() {
    const KEYS: u64 = 200;
    let mut cluster = Cluster::of(3).start();
    for key in 0..KEYS {
        cluster.node("n1").put(format!("k{key}"), "x").expect_status(204);
    }
    cluster.start_to_join("n4");
    wait_until_ready_to_join(cluster.node("n1"), "n4");
    change(cluster.node("n1"), &["--add", "n4"]);
    cluster.kill_all();
    cluster.start_all();
    let keys = |node: &Node| node.json("/admin/status")["keys"].as_u64().unwrap();
    eventually("each key has three copies", PATIENCE, || {
        cluster.running().map(keys).sum::<u64>() == 3 * KEYS
    });
}
