//! The metrics for expired values that cannot be purged.

use quorate_tests::{Cluster, Node, PATIENCE, eventually};

/// The number of expired values on a node, and the age of the oldest in seconds.
fn expired(node: &Node) -> [u64; 2] {
    let text = node.request("GET", "/metrics", "").text();
    ["quorate_expired_values ", "quorate_expired_values_age_seconds "]
        .map(|name| text.lines().find_map(|line| line.strip_prefix(name)).unwrap().parse().unwrap())
}

#[test]
fn expired_values_are_reported_while_a_node_that_is_down_prevents_purging() {
    // A short timeout keeps the purge horizon close to the present.
    let cluster = Cluster::of(3).field("timeout_ms", 1_000).field("max_clock_skew_ms", 1_000);
    let mut cluster = cluster.start();
    cluster.kill("n3");
    let put = |path: &str| cluster.node("n1").request("PUT", path, "x").status == 204;
    for path in ["/kv/a?ttl_ms=1000", "/kv/b?ttl_ms=1000", "/kv/c?ttl_ms=3600000", "/kv/d"] {
        eventually("the value is written", PATIENCE, || put(path));
    }
    eventually("two values have expired", PATIENCE, || {
        let [count, age_s] = expired(cluster.node("n1"));
        count == 2 && age_s >= 1
    });
    cluster.start("n3");
    eventually("they are purged", PATIENCE, || expired(cluster.node("n1")) == [0, 0]);
}
