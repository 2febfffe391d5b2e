//! Nothing starts to commit for a client that has given up.

use std::time::Duration;

use quorate_tests::{Cluster, Node, PATIENCE, eventually, eventually_some, now, resp::Connection};

use super::{blocking::block, cluster_of, metric};

const TIMEOUT: Duration = Duration::from_millis(1_500);

fn cluster() -> Cluster {
    cluster_of(3).field("timeout_ms", u64::try_from(TIMEOUT.as_millis()).unwrap()).start()
}

fn outlast_timeout() {
    let due = now() + TIMEOUT + TIMEOUT / 2;
    eventually("the timeout has passed", PATIENCE, || now() > due);
}

fn reconnect(node: &Node) -> Connection {
    eventually_some("the node accepts connections", PATIENCE, || node.try_redis())
}

#[test]
#[ignore = "slow"]
fn a_write_that_waits_for_a_majority_is_dropped_once_its_client_has_given_up() {
    let cluster = cluster();
    let node = cluster.node("n1");
    let mut client = node.redis();
    client.expect("SET a old", "+OK");
    ["n2", "n3"].into_iter().for_each(|id| cluster.pause(id));
    client.send(b"MSET a new b new\r\n");
    outlast_timeout();
    drop(client);
    node.wait_for_log("has given up on a write");
    ["n2", "n3"].into_iter().for_each(|id| cluster.resume(id));
    eventually("the connection ends", PATIENCE, || metric(node, "quorate_redis_connections") == 0);
    reconnect(node).expect("MGET a b", "*2 $old nil");
}

#[test]
#[ignore = "slow"]
fn a_node_that_resumes_pops_nothing_for_the_workers_that_have_left() {
    let cluster = cluster();
    let node = cluster.node("n1");
    let blocked = block(node, "BLPOP queue 0");
    let mut polling = node.redis();
    polling.expect("PING", "+PONG");
    cluster.pause("n1");
    polling.send(b"LPOP queue\r\n");
    outlast_timeout();
    drop((blocked, polling));
    let mut producer = cluster.node("n2").redis();
    producer.expect("RPUSH queue first second", ":2");
    cluster.resume("n1");
    eventually("the connections end", PATIENCE, || metric(node, "quorate_redis_connections") == 0);
    producer.expect("LLEN queue", ":2");
}
