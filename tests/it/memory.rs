//! The peak memory of nodes that serve many large values at once.

#![cfg(target_os = "linux")]

use std::{
    fs,
    io::{Read, Write},
    net::TcpStream,
    thread,
};

use quorate_kv::Config;
use quorate_tests::{Builder, Cluster, Node, PATIENCE, ReservedCore, eventually};
use serde_json::json;

const VALUE_BYTES: usize = 8 << 20;
/// The bounds of P8 that reads can reach, and what the allocator keeps. The tests read twice as much.
const MAX_PEAK_MIB: usize = 512;

/// A cluster whose owners all have the keys `0` to `keys - 1`, with large values.
fn with_large_values(builder: Builder, keys: usize) -> Cluster {
    let cluster = builder.field("sync", "os").field("timeout_ms", 20_000).start();
    for key in 0..keys {
        let path = format!("/kv/{key}?wait=owners");
        cluster.node("n1").request("PUT", &path, vec![7; VALUE_BYTES]).expect_status(204);
    }
    cluster
}

/// The peak resident memory of a node.
pub(crate) fn peak_mib(node: &Node) -> usize {
    let status = fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    let peak_mib = peak.trim_end_matches("kB").trim().parse::<usize>().unwrap() >> 10;
    println!("{}: {peak_mib} MiB", node.id());
    peak_mib
}

#[track_caller]
fn assert_bounded(cluster: &Cluster) {
    for node in cluster.running() {
        let peak_mib = peak_mib(node);
        assert!(peak_mib <= MAX_PEAK_MIB, "{} has used {peak_mib} MiB", node.id());
    }
}

/// Sends the requests while n1 is paused, so that they arrive together.
fn send_at_once(cluster: &Cluster, lines: impl Iterator<Item = String>) -> Vec<TcpStream> {
    let send = |line| {
        let mut stream = TcpStream::connect(cluster.node("n1").addr()).unwrap();
        stream.set_read_timeout(Some(2 * PATIENCE)).unwrap();
        let head = format!("{line} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
        stream.write_all(head.as_bytes()).unwrap();
        stream
    };
    cluster.pause("n1");
    let streams = lines.map(send).collect();
    cluster.resume("n1");
    streams
}

/// Reads the status of a response and leaves the rest unread.
fn status(mut stream: &TcpStream) -> u16 {
    let mut line = [0; 12];
    stream.read_exact(&mut line).unwrap();
    str::from_utf8(&line[9..]).unwrap().parse().unwrap()
}

#[test]
#[ignore = "slow"]
fn p8_concurrent_reads_of_large_values_take_turns() {
    let _core = ReservedCore::wait();
    let cluster = with_large_values(Cluster::of(3), 2);
    let streams =
        send_at_once(&cluster, (0..130).map(|i| format!("GET /kv/{}?timeout_ms=60000", i % 2)));
    let served = thread::scope(|scope| {
        // Each connection is closed after its status, which frees the value.
        let clients: Vec<_> =
            streams.into_iter().map(|it| scope.spawn(move || status(&it))).collect();
        clients.into_iter().filter_map(|it| it.join().ok()).filter(|it| *it == 200).count()
    });
    assert!(served > 20, "only 20 values fit at once, and {served} were served");
    assert_bounded(&cluster);
}

#[test]
#[ignore = "slow"]
fn p8_large_values_from_peers_are_bounded_on_both_sides() {
    let _core = ReservedCore::wait();
    let cluster = with_large_values(Cluster::of(3).field("n", 2), 8);
    let key = (0..8).find(|key| cluster.node("n1").held(key.to_string()).is_none()).unwrap();
    let streams = send_at_once(&cluster, (0..200).map(|_| format!("GET /kv/{key}")));
    let statuses: Vec<_> = streams.iter().map(status).collect();
    assert!(statuses.iter().all(|status| matches!(status, 200 | 503 | 504)), "{statuses:?}");
    drop(streams);
    let is_served = || cluster.node("n1").get(key.to_string()).status == 200;
    eventually("the value is served after the burst", PATIENCE, is_served);
    assert_bounded(&cluster);
}

#[test]
#[ignore = "slow"]
fn p8_stalled_readers_of_large_values_make_room_for_others() {
    let _core = ReservedCore::wait();
    let cluster = with_large_values(Cluster::of(3).field("n", 1), 8);
    let n1 = cluster.node("n1");
    let n2 = cluster.node("n2");
    let key = (0..8).find(|key| n1.held(key.to_string()).is_some()).unwrap();
    n1.put("small", "meow").expect_status(204);
    // Together, they ask for more than the memory for reads.
    let stalled = send_at_once(&cluster, (0..24).map(|_| format!("GET /kv/{key}")));
    n1.get("small").expect_status(200);
    assert_eq!(n2.get(key.to_string()).expect_status(200).body.len(), VALUE_BYTES);
    n1.wait_for_log("closing an HTTP connection that does not read its response");
    eventually("there is memory again", PATIENCE, || n1.get(key.to_string()).status == 200);
    assert_bounded(&cluster);
    drop(stalled);
}

#[test]
#[ignore = "slow"]
fn p8_batches_do_not_hold_all_values_that_they_read() {
    let _core = ReservedCore::wait();
    // By default, the node's limit depends on the machine, and can allow more than this test does.
    let cluster =
        with_large_values(Cluster::of(1).field("max_memory_bytes", MAX_PEAK_MIB << 20), 32);
    let items: Vec<_> = (0..32).map(|key| json!({"op": "get", "key": key.to_string()})).collect();
    let body = json!({ "items": items }).to_string();
    // Atomic reads on a single node do not hash the value, which is slow without optimization.
    let path = "/batch?consistency=atomic&timeout_ms=60000";
    thread::scope(|scope| {
        for _ in 0..5 {
            scope.spawn(|| {
                let reply = cluster.node("n1").request("POST", path, &body).expect_status(200);
                let results = reply.json()["results"].take();
                assert_eq!([&results[0]["status"], &results[1]["status"]], [200, 413]);
            });
        }
    });
    assert_bounded(&cluster);
}

#[test]
#[ignore = "slow"]
fn p8_batches_of_small_values_wait_for_slots_instead_of_failing() {
    let _core = ReservedCore::wait();
    let builder = Cluster::of(1).field("max_in_flight", 128).field("timeout_ms", 60_000);
    let cluster = builder.field("sync", "os").start();
    let n1 = cluster.node("n1");
    for key in 0..64 {
        n1.request("PUT", &format!("/kv/{key}"), vec![7; 7_000]).expect_status(204);
    }
    let items: Vec<_> = (0..64).map(|key| json!({"op": "get", "key": key.to_string()})).collect();
    let body = json!({ "items": items }).to_string();
    thread::scope(|scope| {
        for _ in 0..24 {
            scope.spawn(|| {
                let reply = n1.request("POST", "/batch?consistency=plain", &body);
                let results = reply.expect_status(200).json()["results"].take();
                assert!((0..64).all(|index| results[index]["status"] == 200));
                n1.get("0").expect_status(200);
            });
        }
    });
}

#[test]
fn only_a_node_with_a_small_limit_makes_its_allocator_return_memory_early() {
    for (limit, delay_ms, has_huge_pages) in
        [("512MiB", 0, false), ("1GiB", 100, false), ("2GiB", 1000, true)]
    {
        let mut cluster = Cluster::of(1).field("max_memory_bytes", limit).lay_out();
        cluster.launch_by("n1", ["env", "QUORATE_LOG=debug"].map(String::from).into());
        cluster.start_all();
        let node = cluster.node("n1");
        node.wait_for_log(&format!("the allocator returns freed memory after {delay_ms} ms"));
        let status = fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
        assert!(has_huge_pages || !status.contains("THP_enabled:\t1"), "{status}");
    }
}

#[test]
fn an_application_may_keep_more_values_than_its_embedded_node_has_memory_for() {
    let _core = ReservedCore::wait();
    let dir = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let node = quorate_kv::Node::start(dir.path(), Config::single()).await.unwrap();
        node.put(b"cat", &vec![7; 1 << 20]).await.unwrap();
        let mut kept = Vec::new();
        for _ in 0..200 {
            kept.push(node.get(b"cat").await.unwrap().unwrap());
        }
        assert!(kept.iter().all(|value| value.len() == 1 << 20));
    });
}

#[test]
fn a_node_with_too_little_memory_warns_and_rejects_what_cannot_fit() {
    let builder = Cluster::of(1).redis().field("max_memory_bytes", "32MiB");
    let cluster = builder.field("timeout_ms", 60_000).start();
    let node = cluster.node("n1");
    let value = "x".repeat(4_000_000);
    node.wait_for_log("the memory limit is too small");
    let items = ["cat", "dog"].map(|key| json!({"op": "put", "key": key, "value": value}));
    let response = node.request("POST", "/transaction", json!({ "items": items }).to_string());
    assert!(response.expect_status(507).text().contains("max_memory_bytes"));
    // A body that could not be parsed in this memory is not even buffered.
    node.request("POST", "/batch", value.repeat(2)).expect_status(507);
    assert_eq!(node.redis().call(&["MSET", "cat", &value, "dog", &value]).code(), "OOM");
    node.redis().expect("EVAL return(#string.rep('x',2e7)) 1 k", "-OOM");
    // This fits only in memory that is borrowed from the keys.
    node.put("cat", &value).expect_status(204);
}

#[test]
#[ignore = "slow"]
fn a_node_logs_that_its_memory_is_full() {
    let cluster = Cluster::of(1).field("max_memory_bytes", "32MiB").field("sync", "os").start();
    let node = cluster.node("n1");
    let warning = "the memory for keys is full";
    node.put("cat", "meow").expect_status(204);
    assert!(!node.log().contains(warning));
    let is_rejected = |batch: u32| {
        let put = |index| json!({"op": "put", "key": format!("{batch}:{index}"), "value": ""});
        let body = json!({ "items": (0..256).map(put).collect::<Vec<_>>() }).to_string();
        let reply = node.request("POST", "/batch?consistency=plain", body);
        reply.expect_status(200).json()["results"][255]["status"] == 507
    };
    assert!((0..4_000).any(is_rejected));
    node.wait_for_log(warning);
}

#[test]
fn short_commands_cannot_build_a_value_that_the_replicas_have_no_memory_for() {
    let builder = Cluster::of(3).redis().field("max_memory_bytes", "64MiB");
    let cluster = builder.field("timeout_ms", 60_000).start();
    let script = "return(redis.call('SETRANGE',KEYS[1],8000000,'x'))";
    for node in cluster.nodes() {
        let mut redis = node.redis();
        redis.expect("SETRANGE cat 8000000 x", "-OOM");
        redis.expect(&format!("EVAL {script} 1 cat"), "-OOM");
        redis.expect(&format!("EVAL {script} 2 cat dog"), "-OOM");
        redis.expect("EXISTS cat", ":0");
    }
}

#[test]
fn p8_clients_that_fill_their_sockets_with_small_responses_are_disconnected() {
    let builder = Cluster::of(1).field("max_memory_bytes", "32MiB");
    let cluster = builder.field("timeout_ms", 60_000).start();
    let node = cluster.node("n1");
    node.put("cat", vec![7; 8_000]).expect_status(204);
    let requests = "GET /kv/cat HTTP/1.1\r\nHost: localhost\r\n\r\n".repeat(1_000);
    let streams: Vec<_> = (0..24).map(|_| TcpStream::connect(node.addr()).unwrap()).collect();
    streams.iter().for_each(|mut it| it.write_all(requests.as_bytes()).unwrap());
    node.wait_for_log("closing an HTTP connection that does not read its response");
}
