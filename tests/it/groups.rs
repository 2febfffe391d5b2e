//! Replica groups.

use std::{
    collections::BTreeSet,
    fs,
    io::{BufRead, BufReader},
    process::{Command, Stdio},
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    thread,
};

use quorate_client::{Client, ClientOptions, PutOptions};
use quorate_tests::{Cluster, Node, PATIENCE, eventually, program, run_in};
use serde_json::{Value, json};
use tokio::runtime::{self, Runtime};

use crate::{
    layout::{change, layout, wait_until_ready_to_join},
    load::{StopOnDrop, count_up},
    moves::wait_until_all_are_connected,
    transactions,
    warnings::await_warning,
};

const CLIENTS: usize = 2;
/// The keys that are written only before the first change, so that no later write can replace a lost one.
const OLD_KEYS: usize = 100;

fn runtime() -> Runtime {
    runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

fn client(cluster: &Cluster) -> Client {
    let options = ClientOptions { timeout: PATIENCE, ..ClientOptions::default() };
    Client::new([cluster.node("n1").addr().to_string()], options).unwrap()
}

/// Starts a new cluster with the groups `a` (n1 to n3) and `b` (n4 to n6).
fn start_grouped() -> Cluster {
    let mut cluster = Cluster::of(6).lay_out();
    let path = cluster.folder().join("nodes.json");
    let mut config: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    (0..6).for_each(|at| config["nodes"][at]["group"] = ["a", "b"][at / 3].into());
    fs::write(path, config.to_string()).unwrap();
    cluster.start_all();
    wait_until_all_are_connected(&cluster);
    cluster
}

/// The lines of `quorate status` about groups.
fn groups(cluster: &Cluster) -> Vec<String> {
    let status = run_in(cluster.folder(), &["status"], &[]).stdout;
    status.lines().filter_map(|line| line.strip_prefix("group ")).map(str::to_owned).collect()
}

fn group_of(node: &Node, key: &str) -> Value {
    let page = node.json(&format!("/cluster?key={key}"));
    let owner = usize::try_from(page["place"]["owners"][0].as_u64().unwrap()).unwrap();
    page["nodes"][owner]["group"].clone()
}

/// Changes the layout of six nodes in several steps, and calls `serve` after each.
fn adopt_grow_and_shrink(cluster: &mut Cluster, serve: impl Fn()) {
    let plan = layout(cluster.node("n1"), &["change", "--groups", "--yes"]);
    assert!(plan.contains(r#"n4 (group "g2")"#) && plan.contains("\npeak: "), "{plan}");
    layout(cluster.node("n1"), &["wait", "--timeout", "2m"]);
    assert_eq!(
        groups(cluster),
        ["g1: n1, n2, n3 (50.0 % of the keys)", "g2: n4, n5, n6 (50.0 % of the keys)"]
    );
    serve();

    for id in ["n7", "n8", "n9"] {
        cluster.start_to_join(id);
        wait_until_ready_to_join(cluster.node("n1"), id);
    }
    // The keys of the new group keep none of their owners.
    change(cluster.node("n1"), &["--add", "n7,n8,n9"]);
    assert_eq!(groups(cluster)[2], "g3: n7, n8, n9 (33.3 % of the keys)");
    serve();

    change(cluster.node("n1"), &["--remove", "n6,n8,n9"]);
    for id in ["n6", "n8", "n9"] {
        eventually("a removed node may stop", PATIENCE, || {
            cluster.node(id).json("/admin/layout")["may_stop"] == true
        });
        cluster.stop(id);
    }
    assert_eq!(groups(cluster)[1..], ["g2: n4, n5, n7 (50.0 % of the keys)"]);
    serve();

    change(cluster.node("n1"), &["--no-groups"]);
    assert_eq!(groups(cluster), [""; 0]);
    serve();
}

#[test]
#[ignore = "slow"]
fn six_nodes_adopt_groups_grow_to_nine_and_shrink_and_no_request_fails() {
    let mut cluster = transactions::start(Cluster::of(6));
    for key in 0..OLD_KEYS {
        cluster.node("n1").put(format!("old/{key}"), key.to_string()).expect_status(204);
    }
    let stop = &AtomicBool::new(false);
    let requests = &AtomicUsize::new(0);
    let acknowledged = thread::scope(|scope| {
        let stopper = StopOnDrop(stop);
        let clients: [_; CLIENTS] = std::array::from_fn(|name| {
            let client = client(&cluster);
            scope.spawn(move || runtime().block_on(count_up(&client, name, stop, requests)))
        });
        adopt_grow_and_shrink(&mut cluster, || {
            let before = requests.load(Ordering::Relaxed);
            eventually("clients are served", PATIENCE, || {
                assert!(!clients.iter().any(|client| client.is_finished()), "a request failed");
                requests.load(Ordering::Relaxed) > before + 200
            });
        });
        drop(stopper);
        clients.map(|client| client.join().expect("no request failed"))
    });

    let read = |key: String| cluster.node("n7").get(key).text();
    (0..OLD_KEYS).for_each(|key| assert_eq!(read(format!("old/{key}")), key.to_string()));
    for (name, counts) in acknowledged.iter().enumerate() {
        for (key, count) in counts.iter().enumerate().filter(|(_, count)| **count > 0) {
            assert_eq!(read(format!("client{name}/{key}")), count.to_string());
        }
    }
}

#[test]
fn a_transaction_on_one_group_commits_while_the_other_is_down() {
    let mut cluster = start_grouped();
    ["n4", "n5", "n6"].iter().for_each(|id| cluster.kill(id));
    let keys =
        (0..).map(|it| format!("k{it}")).filter(|it| group_of(cluster.node("n1"), it) == "a");
    let items: Vec<_> = keys.take(3).map(|key| json!({"op": "add", "key": key, "by": 1})).collect();
    for node in cluster.running() {
        node.request("POST", "/transaction", json!({ "items": items }).to_string())
            .expect_status(200);
    }
    assert_eq!(cluster.node("n1").get(items[2]["key"].as_str().unwrap()).text(), "3");
}

#[test]
#[ignore = "slow"]
fn an_export_has_each_key_once_if_a_node_of_each_group_fails_meanwhile() {
    let mut cluster = start_grouped();
    // Each node has two pages of keys. The lines of the first pages exceed a pipe's buffer, so the export waits there.
    let keys: Vec<_> = (0..3_000).map(|it| format!("k{it:04}")).collect();
    let line = |key| format!("{}\n", json!({"key": key, "value": "v".repeat(1_000)}));
    fs::write(cluster.folder().join("input"), keys.iter().map(line).collect::<String>()).unwrap();
    let imported = run_in(cluster.folder(), &["import", "--merge", "input"], &[]);
    assert_eq!(imported.code, Some(0), "{imported:?}");

    let mut command = Command::new(program());
    command.args(["export", "--quick", "--prefix", "k"]).current_dir(cluster.folder());
    let mut export = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut output = BufReader::new(export.stdout.take().unwrap());
    assert!(!output.fill_buf().unwrap().is_empty());
    ["n1", "n4"].iter().for_each(|id| cluster.kill(id));

    let lines = output.lines().map(|line| serde_json::from_str::<Value>(&line.unwrap()).unwrap());
    let mut exported: Vec<_> = lines.map(|it| it["key"].as_str().unwrap().to_owned()).collect();
    let finished = export.wait_with_output().unwrap();
    let stderr = String::from_utf8_lossy(&finished.stderr);
    assert!(finished.status.success() && stderr.contains("exported 3000 values"), "{stderr}");
    assert!(stderr.contains("continues with key listings"), "{stderr}");
    exported.sort_unstable();
    assert_eq!(exported, keys);
}

#[test]
#[ignore = "slow"]
fn the_client_keeps_to_one_member_of_each_group() {
    let cluster = start_grouped();
    let client = client(&cluster);
    let runtime = runtime();
    let route = |key: String| {
        let written = runtime.block_on(client.put(key.as_bytes(), "v", &PutOptions::default()));
        format!("{} {}", group_of(cluster.node("n1"), &key), written.unwrap().version.writer.node)
    };
    eventually("each group has one coordinator, which is its member", PATIENCE, || {
        let routes: BTreeSet<_> = (0..30).map(|it| route(format!("k{it}"))).collect();
        (4..=6).any(|it| routes == [r#""a" n1"#.to_owned(), format!(r#""b" n{it}"#)].into())
    });
}

#[test]
#[ignore = "slow"]
fn commands_follow_the_configured_groups() {
    let mut cluster = start_grouped();
    let check = |args: &[&str]| run_in(cluster.folder(), &[&["ok-to-stop"], args].concat(), &[]);
    assert_eq!(check(&["n1,n4", "--wait", "--timeout", "30"]).code, Some(0));
    let rejected = check(&["n1,n2"]);
    assert!(
        rejected.code == Some(1) && rejected.stdout.contains("50 % of the keys"),
        "{rejected:?}"
    );

    cluster.start_to_join_at("n7", "n1");
    let n1 = cluster.node("n1");
    wait_until_ready_to_join(n1, "n7");
    change(n1, &["--add", "n7", "--group", "n1=a,n7=b", "--zone", "n1=x,n2=x"]);
    await_warning(n1, "group_zones", "in group a");
    let printed = run_in(cluster.folder(), &["layout", "--print-config"], &[]).stdout;
    let config: Value = serde_json::from_str(&printed).unwrap();
    assert_eq!((&config["nodes"][6]["group"], &config["vnodes"]), (&json!("b"), &json!(64)));
}

#[test]
#[ignore = "slow"]
fn a_forced_change_regroups_the_remaining_nodes() {
    let mut cluster = start_grouped();
    let keys = || (0..20).map(|it| format!("k{it}"));
    for key in keys() {
        cluster
            .node("n1")
            .request("PUT", &format!("/kv/{key}?w=3&sloppy=false"), "v")
            .expect_status(204);
    }
    ["n3", "n5", "n6"].iter().for_each(|id| cluster.kill(id));
    let n1 = cluster.node("n1");
    eventually("the lost nodes are down", PATIENCE, || {
        [2, 4, 5].iter().all(|at| n1.json("/cluster")["nodes"][at]["state"] == "down")
    });
    layout(n1, &["force", "--lost", "n3,n5,n6", "--yes"]);
    layout(n1, &["wait", "--timeout", "2m"]);
    assert_eq!(groups(&cluster), ["a: n1, n2, n4 (100.0 % of the keys)"]);
    keys().for_each(|key| assert_eq!(n1.get(key).text(), "v"));
}
