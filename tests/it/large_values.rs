//! Requests for more large values than fit in a node's memory at once. They must wait, and then succeed.

use std::{sync::Barrier, thread};

use quorate_tests::{
    Builder, Cluster, Node, PATIENCE, ReservedCore,
    resp::{Connection, Frame, words},
};

const MIB: usize = 1 << 20;

/// A cluster with the longest timeout, so that a slow machine does not make requests fail.
fn cluster_of(nodes: usize, memory_mib: usize) -> Builder {
    let builder = Cluster::of(nodes).redis().field("sync", "os").field("timeout_ms", 60_000);
    builder.field("max_memory_bytes", memory_mib * MIB)
}

/// A connection that waits longer than the node does, so that a failure shows the node's error.
fn connect(node: &Node) -> Connection {
    Connection::open(node.redis_addr(), 3 * PATIENCE).unwrap()
}

/// Stores a value on all of its owners.
#[track_caller]
fn store(node: &Node, key: &str, len_bytes: usize) {
    let path = format!("/kv/{key}?wait=owners&timeout_ms=60000");
    node.request("PUT", &path, vec![7; len_bytes]).expect_status(204);
}

/// Calls `client` with each number below `count`, in threads that start together.
fn concurrently(count: usize, client: impl Fn(usize) + Sync) {
    let barrier = Barrier::new(count);
    thread::scope(|scope| {
        for number in 0..count {
            let barrier = &barrier;
            let client = &client;
            scope.spawn(move || {
                barrier.wait();
                client(number);
            });
        }
    });
}

/// Formats a reply, with the length of a string in place of its content.
fn summary(reply: &Frame) -> String {
    if reply.kind == b'$' { format!("${}", reply.text.len()) } else { reply.to_string() }
}

#[test]
#[ignore = "slow"]
fn later_replies_of_a_pipeline_do_not_take_the_memory_that_its_second_step_needs() {
    const VALUE_BYTES: usize = 7 * MIB;
    const KEYS: usize = 20;
    let _core = ReservedCore::wait();
    let cluster = cluster_of(1, 512).start();
    let node = cluster.node("n1");
    for key in 0..KEYS {
        store(node, &format!("k{key}"), VALUE_BYTES);
    }
    // The commands for k0 run one after another, while the replies for the other keys are ready and cannot be sent.
    let mut requests = vec![words("GET k0"), words("STRLEN k0")];
    requests.extend((0..KEYS).map(|key| words(&format!("GET k{key}"))));
    let replies: Vec<_> = connect(node).pipeline(&requests).iter().map(summary).collect();
    let mut expected = vec![format!("${VALUE_BYTES}"); requests.len()];
    expected[1] = format!(":{VALUE_BYTES}");
    assert_eq!(replies, expected);
}

#[test]
#[ignore = "slow"]
fn a_coordinator_reads_large_values_that_it_does_not_store_while_a_node_hangs() {
    const VALUE_BYTES: usize = 2 * MIB;
    let _core = ReservedCore::wait();
    let cluster = cluster_of(5, 256).start();
    let coordinator = cluster.node("n1");
    let is_suitable = |key: &String| {
        store(coordinator, key, 1);
        coordinator.held(key).is_none() && cluster.node("n2").held(key).is_some()
    };
    let keys: Vec<_> =
        (0..1_000).map(|key| format!("k{key}")).filter(is_suitable).take(4).collect();
    for key in &keys {
        store(coordinator, key, VALUE_BYTES);
    }
    // Each read now needs both of the other owners.
    cluster.pause("n2");
    concurrently(48, |client| {
        let response = coordinator.get(&keys[client % keys.len()]).expect_status(200);
        assert_eq!(response.body.len(), VALUE_BYTES);
    });
    cluster.resume("n2");
}

#[test]
#[ignore = "slow"]
fn a_pipeline_that_updates_many_large_values_succeeds() {
    const KEYS: usize = 64;
    let _core = ReservedCore::wait();
    let cluster = cluster_of(3, 512).start();
    let node = cluster.node("n1");
    for key in 0..KEYS {
        store(node, &format!("k{key}"), MIB);
    }
    let requests: Vec<_> = (0..KEYS).map(|key| words(&format!("EXPIRE k{key} 1000"))).collect();
    let replies: Vec<_> = connect(node).pipeline(&requests).iter().map(summary).collect();
    assert_eq!(replies, [":1"; KEYS]);
}

#[test]
#[ignore = "slow"]
fn concurrent_puts_of_large_values_succeed() {
    let _core = ReservedCore::wait();
    let cluster = cluster_of(3, 512).start();
    let value = vec![7_u8; 4 * MIB];
    concurrently(12, |client| {
        cluster.node("n1").put(format!("k{client}"), &value).expect_status(204);
    });
}

#[test]
#[ignore = "slow"]
fn concurrent_scripts_that_each_read_several_large_values_succeed() {
    const CLIENTS: usize = 6;
    const VALUE_BYTES: usize = 4 * MIB;
    // `STRLEN` reads the value too. Copying it into Lua could exceed the CPU limit of a script without optimization.
    const SCRIPT: &str =
        "local n = 0 for i = 1, 3 do n = n + redis.call('STRLEN', KEYS[i]) end return n";
    let _core = ReservedCore::wait();
    let cluster = cluster_of(3, 512).start();
    let node = cluster.node("n1");
    let keys_of = |client: usize| [0, 1, 2].map(|key| format!("k{client}-{key}"));
    for key in (0..CLIENTS).flat_map(keys_of) {
        store(node, &key, VALUE_BYTES);
    }
    concurrently(CLIENTS, |client| {
        let mut redis = connect(node);
        let keys = keys_of(client);
        // `EVAL` would lock the values, and storing them again takes many seconds without optimization.
        let mut request = vec!["EVAL_RO", SCRIPT, "3"];
        request.extend(keys.iter().map(String::as_str));
        for _ in 0..3 {
            assert_eq!(redis.call(&request).to_string(), format!(":{}", 3 * VALUE_BYTES));
        }
    });
}

#[test]
fn scripts_that_build_large_values_take_effect_once() {
    const SCRIPT: &str = "return redis.call('APPEND', KEYS[1], string.rep(ARGV[1], 512))";
    let cluster = cluster_of(3, 512).start();
    let kibibyte = "x".repeat(1 << 10);
    concurrently(6, |client| {
        let mut redis = connect(cluster.node("n1"));
        let key = format!("k{client}");
        for length in [MIB / 2, MIB] {
            assert_eq!(
                redis.call(&["EVAL", SCRIPT, "1", &key, &kibibyte]).to_string(),
                format!(":{length}")
            );
        }
    });
}
