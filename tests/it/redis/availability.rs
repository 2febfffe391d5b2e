//! Nodes that start, lose their peers, and stop.

use std::{io::ErrorKind, time::Duration};

use quorate_config::ClusterConfig;
use quorate_redis::Deadline;
use quorate_tests::{Cluster, Node, PATIENCE, eventually, eventually_some, resp::words, signal};
use rustix::process::Signal;

use super::{cluster_of, commands, metric};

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
    a_connection_outlasts_a_brief_loss_of_the_majority(&mut cluster);
    a_stopping_node_replies_to_commands_in_flight(&mut cluster);
}

fn a_connection_outlasts_a_brief_loss_of_the_majority(cluster: &mut Cluster) {
    let mut redis = cluster.node("n1").redis();
    redis.expect("INCR count", ":1");
    cluster.kill("n2");
    cluster.kill("n3");
    eventually("n1 refuses connections", PATIENCE, || refuses(cluster.node("n1")));
    // The script cannot be looked up, so the transaction must not run without it.
    redis.expect(&format!("MULTI; EVALSHA {} 1 count; INCR count", "0".repeat(40)), "+QUEUED");
    redis.expect("EXEC", "-EXECABORT");
    // The timeout is not the default, and the command is still retried.
    redis.send(b"INCR count\r\n");
    let retries = || metric(cluster.node("n1"), "quorate_redis_retries_total");
    eventually("attempts fail", PATIENCE, || retries() >= 2);
    cluster.start_all();
    assert_eq!(redis.reply().to_string(), ":2");
}

#[test]
fn a_cut_off_node_closes_connections_instead_of_failing_their_commands() {
    let mut cluster = cluster_of(2).field("timeout_ms", 800).start();
    let pipelines = [
        ("GET a", ""),
        ("INCR a", ""),
        ("MSET a 1 b 2", ""),
        ("KEYS *", ""),
        ("WATCH a", ""),
        ("BLPOP a 0.1", ""),
        ("EVAL return(1) 1 a", ""),
        ("GET a\r\nSET b 1\r\nSELECT 1\r\nINCR b", ""),
        ("MULTI\r\nSET a 1\r\nEXEC", "OK QUEUED"),
    ];
    let clients = pipelines.map(|it| (cluster.node("n1").redis(), it));
    let [mut publisher, mut leaving] = [(); 2].map(|()| cluster.node("n1").redis());
    cluster.kill("n2");
    eventually("n1 refuses connections", PATIENCE, || refuses(cluster.node("n1")));
    let clients = clients.map(|(mut redis, (lines, replies))| {
        redis.send(format!("{lines}\r\n").as_bytes());
        (redis, replies)
    });
    // A client that resends this pipeline would publish twice.
    publisher.send(b"PUBLISH c x\r\nINCR a\r\n");
    leaving.send(b"INCR a\r\n");
    leaving.close_write_side();

    assert!(leaving.reply().is_retryable());
    assert_eq!([(); 2].map(|()| publisher.reply().is_retryable()), [false, true]);
    publisher.expect_closed();
    for (mut redis, replies) in clients {
        replies.split_whitespace().for_each(|it| assert_eq!(redis.reply().text, it));
        redis.expect_closed();
    }
    assert_eq!(commands(cluster.node("n1"), "string", "unavailable"), 2);
    cluster.start_all();
    cluster.node("n1").redis().expect("MGET a b", "*2 nil nil");
}

#[test]
#[ignore = "slow"]
fn a_key_without_a_majority_gets_its_error_from_a_node_that_serves_others() {
    let mut cluster = cluster_of(5).field("timeout_ms", 800).start();
    cluster.kill("n4");
    cluster.kill("n5");
    // A node that has just started is briefly unready without its peers, and then closes the connection.
    let (mut redis, error) = eventually_some("a read gets an error", PATIENCE, || {
        let mut redis = cluster.node("n1").try_redis()?;
        for key in 0..1_000 {
            let reply = redis.try_call(&words(&format!("GET {key}")))?;
            if !reply.code().is_empty() {
                return Ok((redis, reply));
            }
        }
        Err(std::io::Error::other("every key has a majority"))
    });
    assert!(error.is_retryable(), "{error}");
    // The alerts and the console use this metric.
    let failed = r#"quorate_request_seconds_count{operation="get",outcome="failed"}"#;
    assert!(metric(cluster.node("n1"), failed) > 0);
    redis.expect("PING", "+PONG");
}

#[test]
fn clients_and_the_shipped_proxies_outwait_the_default_deadline() {
    let config =
        ClusterConfig::parse(r#"{"nodes": [{"id": "n1", "addr": "127.0.0.1:1"}]}"#).unwrap();
    let deadline = Deadline::new(config.timeout, 2 * config.redis_script_time_limit).total();
    assert!(deadline < Duration::from_secs(5), "redis-py and go-redis resend after 5 s");
    let proxies = [
        include_str!("../../../deploy/haproxy-redis.cfg"),
        include_str!("../../../crates/internal/cli/src/init/files/haproxy.cfg"),
    ];
    let cutting =
        proxies.iter().flat_map(|it| it.lines()).filter(|it| it.contains("shutdown-sessions"));
    let seconds = |line: &str| line.split_once("fastinter ")?.1.split_once("s ")?.0.parse().ok();
    let waits: Vec<_> = cutting.map(|it| Duration::from_secs(seconds(it).unwrap())).collect();
    assert!(waits.len() == 3 && waits.iter().all(|it| *it > deadline), "{waits:?}");
}

fn a_stopping_node_replies_to_commands_in_flight(cluster: &mut Cluster) {
    let mut busy = cluster.node("n1").redis();
    let mut idle = cluster.node("n1").redis();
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
