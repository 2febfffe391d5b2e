//! What happens to a pipeline when its client or its node goes away, or when its replies pile up.

use std::{
    fs,
    io::{ErrorKind, Read, Write},
    net::TcpStream,
};

use quorate_tests::{
    PATIENCE, eventually,
    resp::{multibulk, words},
    signal,
};
use rustix::process::Signal;
use serde_json::json;

use super::{cluster_of, commands};

fn sets(prefix: &str, count: usize) -> String {
    (0..count).map(|number| format!("SET {prefix}{number} 1\r\n")).collect()
}

#[test]
fn commands_run_although_their_client_has_closed_the_connection() {
    let cluster = cluster_of(1).start();
    let node = cluster.node("n1");
    let mut socket = TcpStream::connect(node.redis_addr()).unwrap();
    let requests = format!("MULTI\r\n{}EXEC\r\n{}", sets("a", 100), sets("b", 2_000));
    socket.write_all(requests.as_bytes()).unwrap();
    // Closing with unread replies resets the connection.
    socket.peek(&mut [0]).unwrap();
    drop(socket);
    let mut redis = node.redis();
    eventually("all keys are written", PATIENCE, || redis.run("DBSIZE").to_string() == ":2100");
}

#[test]
#[ignore = "slow"]
fn a_pipeline_with_more_replies_than_the_limit_completes_or_is_rejected() {
    let cluster = cluster_of(1).start();
    let node = cluster.node("n1");
    let echo = words(&format!("ECHO {}", "x".repeat(1 << 20)));
    let replies = node.redis().pipeline(&vec![echo.clone(); 100]);
    assert!(replies.iter().all(|reply| reply.text == echo[1]));

    let mut endless = TcpStream::connect(node.redis_addr()).unwrap();
    let request = multibulk(&echo);
    endless.set_write_timeout(Some(PATIENCE)).unwrap();
    let error = std::iter::repeat_with(|| endless.write_all(&request)).find_map(Result::err);
    assert_ne!(error.unwrap().kind(), ErrorKind::WouldBlock);
    assert_eq!(node.redis().call(&echo).text, echo[1]);
}

#[test]
fn a_revoked_token_does_not_cover_requests_that_were_waiting() {
    let builder = cluster_of(1).field("client_auth", "token");
    let cluster = builder.field("client_tokens", json!(["revoked"])).start();
    let node = cluster.node("n1");
    let mut redis = node.redis();
    let mut other = node.redis();
    redis.expect("AUTH revoked; SETRANGE large 1000000 v", ":1000001");
    // `SELECT` waits for the replies before it, which exceed the limit of unread ones.
    redis.send(format!("{}SELECT 0\r\nDEL large\r\n", "GET large\r\n".repeat(100)).as_bytes());
    eventually("the replies pile up", PATIENCE, || commands(node, "string", "ok") > 32);

    let path = cluster.folder().join("nodes.json");
    fs::write(&path, fs::read_to_string(&path).unwrap().replace("revoked", "new")).unwrap();
    assert!(signal(node.pid(), Signal::HUP));
    eventually("the token is replaced", PATIENCE, || other.run("AUTH new").text == "OK");
    (0..101).for_each(|_| drop(redis.reply()));
    assert_eq!(redis.reply().code(), "NOAUTH");
}

#[test]
fn a_stopping_node_accepts_connections_until_it_drains_them() {
    let cluster = cluster_of(1).field("shutdown_delay_s", 2).start();
    let node = cluster.node("n1");
    let mut idle = node.redis();
    let mut busy = node.redis();
    idle.expect("PING", "+PONG");
    busy.send(b"INCR a\r\nINCR");
    assert_eq!(busy.reply().to_string(), ":1");
    assert!(signal(node.pid(), Signal::TERM));
    eventually("the port closes", PATIENCE, || node.try_redis().is_err());
    // A proxy that sees the closed port will cut the connections, so they must not start another pipeline.
    assert!(idle.try_call(&["PING"]).and_then(|_| idle.try_call(&["PING"])).is_err());
    busy.send(b" a\r\n");
    assert_eq!(busy.reply().to_string(), ":2");
    busy.expect_closed();
}

#[test]
fn a_stopping_node_replies_to_the_first_command_of_a_new_connection() {
    let cluster = cluster_of(1).start();
    let node = cluster.node("n1");
    let mut new = node.redis();
    // Connections are accepted in order.
    node.redis().expect("PING", "+PONG");
    assert!(signal(node.pid(), Signal::TERM));
    eventually("the port closes", PATIENCE, || node.try_redis().is_err());
    new.expect("INCR a", ":1");
    new.expect_closed();
}

#[test]
#[ignore = "slow"]
fn a_node_that_stays_cut_off_closes_its_connections() {
    let mut cluster = cluster_of(2).start();
    let redis = cluster.node("n1").redis();
    let mut http = TcpStream::connect(cluster.node("n1").addr()).unwrap();
    http.set_read_timeout(Some(PATIENCE)).unwrap();
    cluster.kill("n2");
    eventually("the port closes", PATIENCE, || cluster.node("n1").try_redis().is_err());

    eventually("the HTTP connection closes", PATIENCE, || {
        let sent = http.write_all(b"HEAD /kv/a?r=2 HTTP/1.1\r\nHost: localhost\r\n\r\n");
        !matches!(sent.and_then(|()| http.read(&mut [0; 4096])), Ok(1..))
    });
    redis.expect_closed();
    cluster.start_all();
    cluster.node("n1").redis().expect("INCR a", ":1");
}

#[test]
fn config_get_agrees_with_info() {
    let cluster = cluster_of(1).field("max_memory_bytes", 1 << 30).start();
    let mut redis = cluster.node("n1").redis();
    redis.expect("CONFIG GET maxmemory", "*2 $maxmemory $1073741824");
    let info = String::from_utf8(redis.run("INFO").text.to_vec()).unwrap();
    for (setting, field) in [
        ("appendonly", "aof_enabled"),
        ("cluster-enabled", "cluster_enabled"),
        ("maxclients", "maxclients"),
        ("maxmemory", "maxmemory"),
        ("maxmemory-policy", "maxmemory_policy"),
        ("port", "tcp_port"),
    ] {
        let reply = redis.call(&["CONFIG", "GET", setting]);
        let value = match str::from_utf8(&reply.items[1].text).unwrap() {
            "yes" => "1",
            "no" => "0",
            other => other,
        };
        let reported = info.lines().filter_map(|it| it.strip_prefix(field)?.strip_prefix(':'));
        assert_eq!(reported.collect::<Vec<_>>(), [value], "{setting}");
    }
}
