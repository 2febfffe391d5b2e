//! Nodes that start, lose their peers, and stop.

use std::io::ErrorKind;

use quorate_tests::{Cluster, Node, PATIENCE, eventually, eventually_some, signal};
use rustix::process::Signal;

use super::{cluster_of, commands};

fn refuses(node: &Node) -> bool {
    node.try_redis().is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
}

#[test]
fn a_node_accepts_connections_only_while_it_can_serve_them() {
    let mut cluster = cluster_of(3).lay_out();
    cluster.spawn("n1");
    eventually("n1 responds", PATIENCE, || cluster.node("n1").answers());
    assert!(refuses(cluster.node("n1")), "it has no majority yet");
    cluster.start_all();
    commands_fail_without_a_majority_and_work_again_with_one(&mut cluster);
    a_stopping_node_replies_to_commands_in_flight(&mut cluster);
}

fn commands_fail_without_a_majority_and_work_again_with_one(cluster: &mut Cluster) {
    let mut redis = cluster.node("n1").redis();
    redis.expect("INCR count", ":1");
    cluster.kill("n2");
    cluster.kill("n3");
    eventually("n1 refuses connections", PATIENCE, || refuses(cluster.node("n1")));
    for line in ["GET count", "INCR count", "MSET a 1 b 2", "KEYS *"] {
        let reply = redis.run(line);
        assert!(reply.is_retryable(), "{line}: {reply}");
    }
    assert_eq!(commands(cluster.node("n1"), "string", "unavailable"), 3);
    // The alerts and the console use this metric.
    let failed = r#"quorate_request_seconds_count{operation="update",outcome="failed"}"#;
    assert_eq!(super::metric(cluster.node("n1"), failed), 2);
    // The reply must come although the later keys are never tried.
    redis.expect("MULTI; SET a 1; SET b 2; SET c 3; EXEC", "-CLUSTERDOWN");
    for (last, code) in [("GET b", "-CLUSTERDOWN"), ("INCR b", "-INDETERMINATE")] {
        // `SELECT` keeps the last command from starting before the first one has its reply.
        let replies = redis.pipeline(&["GET a", "SELECT 0", last].map(quorate_tests::resp::words));
        assert!(replies[0].to_string().starts_with(code), "{}", replies[0]);
    }

    // The script cannot be looked up, so the transaction must not run without it.
    redis.expect(&format!("MULTI; EVALSHA {} 1 count; INCR count", "0".repeat(40)), "+QUEUED");
    cluster.start_all();
    redis.expect("EXEC", "-EXECABORT");
    redis.expect("MGET count a b c", "*4 $1 nil nil nil");
    cluster.node("n1").redis().expect("INCR count", ":2");
}

fn a_stopping_node_replies_to_commands_in_flight(cluster: &mut Cluster) {
    let (mut busy, mut idle) = (cluster.node("n1").redis(), cluster.node("n1").redis());
    idle.expect("PING", "+PONG");
    cluster.pause("n2");
    cluster.pause("n3");
    busy.send(b"PING\r\nINCR count\r\nSET a 1\r\nINCR count\r\n");
    assert_eq!(busy.reply().text, "PONG");
    assert!(signal(cluster.node("n1").pid(), Signal::TERM));
    idle.expect_closed();
    assert!(refuses(cluster.node("n1")));
    cluster.resume("n2");
    cluster.resume("n3");
    assert_eq!([(); 3].map(|()| busy.reply().to_string()), [":3", "+OK", ":4"]);
    busy.expect_closed();
    let status = eventually_some("n1 exits", PATIENCE, || cluster.ended("n1").ok_or("it runs"));
    assert!(status.success(), "{status}");
    let mut redis = eventually_some("n2 accepts", PATIENCE, || cluster.node("n2").try_redis());
    redis.expect("MGET count a", "*2 $4 $1");
}
