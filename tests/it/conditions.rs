use std::{
    fs,
    sync::atomic::{AtomicU64, Ordering},
    thread,
    time::Duration,
};

use quorate_tests::{Cluster, Node, PATIENCE, eventually, eventually_some, now, request_with};
use serde_json::{Value, json};

/// Adds one to the number under a key, if no other client does so at the same time. `None` if that is not known.
fn step(node: &Node) -> Option<bool> {
    let read = node.try_request("GET", "/kv/counter", b"").ok()?;
    let (count, condition) = match read.status {
        200 => (read.text().parse::<u64>().unwrap(), format!("If-Match: {}", read.header("etag"))),
        404 => (0, "If-None-Match: *".to_owned()),
        _ => return Some(false),
    };
    let next = (count + 1).to_string();
    let condition = [condition.as_str()];
    let put = request_with(node.addr(), "PUT", "/kv/counter", &condition, next.as_bytes()).ok()?;
    match put.status {
        204 => Some(true),
        412 => Some(false),
        _ => (put.json()["outcome"] == "rejected").then_some(false),
    }
}

#[test]
#[ignore = "slow"]
fn p6_no_step_of_a_counter_is_lost_while_nodes_are_killed() {
    let mut cluster = Cluster::of(3).flag("--new-cluster").start();
    let done = AtomicU64::new(1);
    let unknown = AtomicU64::new(0);
    eventually("the cluster counts", PATIENCE, || step(cluster.node("n1")) == Some(true));
    for id in ["n1", "n2", "n3"] {
        cluster.kill(id);
        thread::scope(|scope| {
            for node in cluster.running().chain(cluster.running()) {
                scope.spawn(|| {
                    for _ in 0..25 {
                        match step(node) {
                            Some(true) => _ = done.fetch_add(1, Ordering::Relaxed),
                            Some(false) => thread::sleep(Duration::from_millis(5)),
                            None => _ = unknown.fetch_add(1, Ordering::Relaxed),
                        }
                    }
                });
            }
        });
        cluster.start(id);
        eventually("the node is ready", PATIENCE, || cluster.node(id).is_ready());
    }
    let done = done.into_inner();
    let unknown = unknown.into_inner();
    for node in cluster.nodes() {
        let read = || node.request("GET", "/kv/counter?consistency=atomic", b"");
        let read = eventually_some("the count is read", PATIENCE, || match read() {
            reply if reply.status == 200 => Ok(reply),
            reply => Err(reply.status),
        });
        let count: u64 = read.text().parse().unwrap();
        assert!((done..=done + unknown).contains(&count), "{count}, {done} and {unknown} perhaps");
    }
    assert!(done >= 20, "only {done} steps");
}

#[test]
#[ignore = "slow"]
fn p8_two_of_three_nodes_create_more_keys_than_their_promise_tables_hold() {
    const LIMIT: usize = 1_024;
    let mut cluster = Cluster::of(3).field("max_promises", LIMIT).flag("--new-cluster").start();
    eventually("the cluster counts", PATIENCE, || step(cluster.node("n1")) == Some(true));
    cluster.kill("n3");
    let node = cluster.node("n1");
    let create = |number| json!({"op": "put", "key": format!("k{number}"), "value": "eA==", "if_none_match": "*"});
    for first in (0..3 * LIMIT).step_by(64) {
        let batch = json!({"items": (first..first + 64).map(create).collect::<Vec<_>>()});
        let body = batch.to_string();
        let headers = ["Content-Type: application/json"];
        // After a timeout on a busy machine, a retry may find the key created.
        eventually("the keys are created", PATIENCE, || {
            let reply = request_with(node.addr(), "POST", "/batch", &headers, body.as_bytes());
            let reply = reply.unwrap().json();
            let is_created = |result: &Value| result["status"] == 204 || result["status"] == 412;
            reply["results"].as_array().is_some_and(|results| results.iter().all(is_created))
        });
    }
    let metrics = node.request("GET", "/metrics", b"").text();
    assert!(metrics.contains("\nquorate_promises_max 1024\n"), "{metrics}");
    let count = metrics.lines().find_map(|line| line.strip_prefix("quorate_promises "));
    assert!((1..=LIMIT).contains(&count.unwrap().parse().unwrap()), "{count:?}");

    fs::remove_dir_all(cluster.node("n3").data_dir()).unwrap();
    cluster.drop_flag("n3", "--new-cluster");
    cluster.start("n3");
    eventually("the rebuilt node is ready", PATIENCE, || cluster.node("n3").is_ready());
}

/// Prints its figures. QUORATE_BIN should name an optimised program.
#[test]
#[ignore = "takes half a minute, and measures"]
fn manual_eight_clients_of_three_nodes_count_without_loss_and_seldom_in_doubt() {
    const TIME: Duration = Duration::from_secs(30);
    let cluster = Cluster::of(3).flag("--new-cluster").start();
    eventually("the cluster counts", PATIENCE, || step(cluster.node("n1")) == Some(true));
    let done = AtomicU64::new(1);
    let refused = AtomicU64::new(0);
    let unknown = AtomicU64::new(0);
    let end = now() + TIME;
    thread::scope(|scope| {
        for node in cluster.nodes().iter().cycle().take(8) {
            scope.spawn(|| {
                while now() < end {
                    let count = match step(node) {
                        Some(true) => &done,
                        Some(false) => &refused,
                        None => &unknown,
                    };
                    count.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
    });
    let done = done.into_inner();
    let refused = refused.into_inner();
    let unknown = unknown.into_inner();
    let count = cluster.node("n2").request("GET", "/kv/counter?consistency=atomic", b"");
    let count: u64 = count.expect_status(200).text().parse().unwrap();
    println!(
        "counted to {count}: {done} steps succeeded, {refused} were refused, {unknown} are in doubt"
    );
    assert!((done..=done + unknown).contains(&count));
    assert!(done >= 3_000, "only {done} steps");
    assert!(unknown * 100 <= done + refused + unknown, "{unknown} in doubt");
}

/// How often the nodes have synced their logs.
fn syncs(cluster: &Cluster) -> u64 {
    let count = |node: &Node| {
        let text = node.request("GET", "/metrics", b"").expect_status(200).text();
        let counts = text.lines().filter(|line| line.starts_with("quorate_sync_seconds_count"));
        let counts = counts.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap());
        counts.sum::<u64>()
    };
    cluster.nodes().iter().map(count).sum()
}

/// Sequential writes cannot share a sync. Nodes also sync their clock ceilings about once per second, so the count is rarely zero.
#[test]
fn a_condition_that_fails_on_a_live_value_costs_no_sync() {
    const WRITES: u64 = 20;
    let cluster = Cluster::of(3).flag("--new-cluster").start();
    let write = || cluster.node("n1").request("PUT", "/kv/lock?wait=owners", b"held").status;
    eventually("all owners have the value", PATIENCE, || write() == 204);
    for node in cluster.nodes() {
        for condition in ["If-None-Match: *", "If-Match: \"0000000000000001-n1.1\""] {
            eventually_some("fewer syncs than rejected writes", PATIENCE, || {
                let before = syncs(&cluster);
                for _ in 0..WRITES {
                    let reply = request_with(node.addr(), "PUT", "/kv/lock", &[condition], b"mine");
                    match reply.unwrap() {
                        late if late.status == 504 => return Err("a timeout".to_owned()),
                        rejected => _ = rejected.expect_status(412),
                    }
                }
                let more = syncs(&cluster) - before;
                if more < WRITES { Ok(()) } else { Err(format!("{more} syncs")) }
            });
        }
    }
}
