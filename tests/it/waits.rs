use std::{assert_matches, sync::mpsc, thread, time::Duration};

use quorate_tests::{Cluster, PATIENCE, Reply, ReservedCore, eventually, now, request_with, run};

use crate::expiry::cluster;

/// Waits for a change on a thread of its own, and does something meanwhile.
fn wait_while(cluster: &Cluster, id: &str, headers: &[&str], change: impl FnOnce()) -> Reply {
    let addr = cluster.node(id).addr();
    thread::scope(|scope| {
        let waiting = scope.spawn(move || {
            request_with(addr, "GET", "/kv/cat?wait_ms=30000", headers, b"").unwrap()
        });
        // Whether this comes before or after the request has begun to wait, the answer is the same.
        thread::sleep(Duration::from_millis(50));
        change();
        waiting.join().unwrap()
    })
}

#[test]
fn a_read_waits_for_a_value_for_another_one_and_for_none() {
    let cluster = cluster(3);
    let began = now();
    let other = cluster.node("n2");
    let found = wait_while(&cluster, "n1", &[], || _ = other.put("cat", "a").expect_status(204));
    assert_eq!(found.expect_status(200).text(), "a");
    let known = |reply: &Reply| format!("If-None-Match: {}", reply.header("etag"));
    let first = known(&cluster.node("n1").get("cat"));
    let change = || _ = other.put("cat", "b").expect_status(204);
    let found = wait_while(&cluster, "n3", &[&first], change).expect_status(200);
    assert_eq!(found.text(), "b");
    let second = known(&found);
    let delete = || _ = other.delete("cat").expect_status(204);
    wait_while(&cluster, "n1", &[&second], delete).expect_status(404);
    other.put("cat", "c").expect_status(204);
    wait_while(&cluster, "n1", &["If-None-Match: *"], delete).expect_status(404);
    assert!(began.elapsed() < PATIENCE, "nothing waited for its time");
}

#[test]
fn a_read_that_waits_ends_when_the_value_expires_and_when_the_time_is_over() {
    let cluster = cluster(1);
    let node = cluster.node("n1");
    let get = |path: &str, etag: &str| {
        let condition = format!("If-None-Match: {etag}");
        request_with(node.addr(), "GET", path, &[&condition], b"").unwrap()
    };
    let put = node.request("PUT", "/kv/cat?ttl_ms=700", b"meow").expect_status(204);
    get("/kv/cat?wait_ms=30000", put.header("etag")).expect_status(404);
    let put = node.put("cat", "meow").expect_status(204);
    get("/kv/cat?wait_ms=50", put.header("etag")).expect_status(304);
    node.request("GET", "/kv/none?wait_ms=50", b"").expect_status(404);
    node.request("PUT", "/kv/cat?wait_ms=50", b"x").expect_status(400);
}

#[test]
#[ignore = "slow"]
fn a_small_node_limits_its_polls_and_sends_a_large_value_to_all_of_them() {
    const MAX_POLLS: usize = 192;
    const VALUE_BYTES: usize = 1 << 20;
    let _core = ReservedCore::wait();
    let builder = Cluster::of(1).redis().field("timeout_ms", 60_000);
    let cluster = builder.field("max_memory_bytes", 96 << 20).start();
    let node = cluster.node("n1");
    let (sender, responses) = mpsc::channel();
    node.wait_for_log("the memory limit allows 256 connections");
    node.redis().expect("CONFIG GET maxclients", "*2 $maxclients $256");
    eventually("the node accepts polls", PATIENCE, || {
        node.request("GET", "/kv/cat?wait_ms=1", "").status == 404
    });
    for _ in 0..=MAX_POLLS {
        let addr = node.addr();
        let sender = sender.clone();
        thread::spawn(move || {
            _ = sender.send(request_with(addr, "GET", "/kv/cat?wait_ms=60000", &[], b""));
        });
    }
    let next = || responses.recv_timeout(PATIENCE).unwrap().unwrap();
    // This rejection shows that all other polls are open.
    assert!(next().expect_status(503).text().contains("too many long polls"));
    node.request("GET", "/health", "").expect_status(200);
    node.put("cat", vec![b'x'; VALUE_BYTES]).expect_status(204);
    for _ in 0..MAX_POLLS {
        assert_eq!(next().expect_status(200).body.len(), VALUE_BYTES);
    }
}

#[test]
#[ignore = "slow"]
fn the_polls_of_a_key_share_one_copy_of_its_large_siblings() {
    const MAX_POLLS: usize = 192;
    let _core = ReservedCore::wait();
    let cluster =
        Cluster::of(1).field("timeout_ms", 60_000).field("max_memory_bytes", 96 << 20).start();
    let node = cluster.node("n1");
    let (sender, responses) = mpsc::channel();
    let add_sibling = || {
        let headers = ["Quorate-Context: none"];
        let value = vec![b'x'; 500_000];
        request_with(node.addr(), "PUT", "/kv/cat", &headers, &value).unwrap().expect_status(204)
    };
    add_sibling();
    let tag = node.get("cat").header("etag").to_owned();
    for _ in 0..=MAX_POLLS {
        let addr = node.addr();
        let sender = sender.clone();
        let tag = tag.clone();
        thread::spawn(move || {
            let path = "/kv/cat?siblings=true&wait_ms=60000";
            _ = sender.send(request_with(
                addr,
                "GET",
                path,
                &[&format!("If-None-Match: {tag}")],
                b"",
            ));
        });
    }
    let next = || responses.recv_timeout(PATIENCE).unwrap().unwrap();
    assert!(next().expect_status(503).text().contains("too many long polls"));
    add_sibling();
    (0..MAX_POLLS).for_each(|_| _ = next().expect_status(300));
}

#[test]
fn a_node_stops_although_requests_wait() {
    let mut cluster = cluster(1);
    let addr = cluster.node("n1").addr();
    let waiting = thread::spawn(move || {
        request_with(addr, "GET", "/kv/none?wait_ms=60000", &[], b"").map(|reply| reply.status)
    });
    thread::sleep(Duration::from_millis(100));
    cluster.stop("n1");
    assert_matches!(waiting.join().unwrap(), Ok(503) | Err(_));
}

#[test]
fn the_command_prints_what_it_has_waited_for() {
    let cluster = cluster(3);
    let addr = cluster.node("n1").addr().to_string();
    thread::scope(|scope| {
        let waiting = scope.spawn(|| run(&["get", "--wait", "cat", "--node", &addr]));
        thread::sleep(Duration::from_millis(100));
        cluster.node("n2").put("cat", "meow").expect_status(204);
        let found = waiting.join().unwrap();
        assert_eq!((found.code, found.stdout.as_str()), (Some(0), "meow"));
    });
    assert_eq!(run(&["get", "--wait=50ms", "none", "--node", &addr]).code, Some(1));
}
