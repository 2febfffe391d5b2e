//! Clients that exceed a limit, while another client is served.

use quorate_tests::{
    Cluster, Node, PATIENCE, ReservedCore, eventually, eventually_some,
    resp::{Connection, multibulk, words},
};
use serde_json::json;

use super::{cluster_of, commands, metric};

const MAX_CONNECTIONS: usize = 8;

/// The limits of the unread replies and of a script, with room for the allocator.
#[cfg(target_os = "linux")]
const MAX_PEAK_MIB: usize = 400;

/// Retries while connections that have just been closed still count toward the limit.
fn connect(node: &Node) -> Connection {
    eventually_some("a connection is accepted", PATIENCE, || {
        let mut redis = node.redis();
        match redis.try_call(&["AUTH", "token"]) {
            Ok(reply) if reply.text == "OK" => Ok(redis),
            other => Err(other),
        }
    })
}

fn start() -> Cluster {
    let builder =
        cluster_of(1).field("client_auth", "token").field("client_tokens", json!(["token"]));
    builder.field("max_connections", MAX_CONNECTIONS).field("max_transaction_bytes", "8MiB").start()
}

/// Opens a connection that requests a gigabyte of replies, and never reads them.
fn stall(node: &Node) -> Connection {
    let mut stalled = connect(node);
    stalled.expect("SETRANGE large 1000000 v", ":1000001");
    stalled.send(&b"GET large\r\n".repeat(1_000));
    eventually("the replies pile up", PATIENCE, || commands(node, "string", "ok") > 32);
    stalled
}

#[test]
#[ignore = "slow"]
fn a_client_that_exceeds_a_limit_does_not_affect_the_others() {
    let _core = ReservedCore::wait();
    let cluster = start();
    let node = cluster.node("n1");
    let mut other = connect(node);
    connections_beyond_the_limit_are_rejected(node);
    let _stalled = stall(node);
    for check in [
        malformed_requests_close_the_connection,
        scripts_that_exceed_a_limit_write_nothing,
        a_pipeline_may_be_sent_before_any_reply_is_read,
    ] {
        check(node, &mut other);
        other.expect("STRLEN large", ":1000001");
    }
    #[cfg(target_os = "linux")]
    assert!(crate::memory::peak_mib(node) <= MAX_PEAK_MIB);
}

#[test]
fn an_oversized_set_aborts_a_transaction_on_one_key() {
    let cluster = cluster_of(1).field("max_value_bytes", 1_024).start();
    let mut redis = cluster.node("n1").redis();
    let large = "v".repeat(1_025);
    for values in [[&large[..], "small"], ["small", &large[..]]] {
        redis.expect(
            &format!("DEL cat; MULTI; SET cat {}; SET cat {}", values[0], values[1]),
            "+QUEUED",
        );
        let error = redis.run("EXEC");
        assert!(String::from_utf8_lossy(&error.text).contains("1024"), "{error:?}");
        redis.expect("GET cat", "nil");
    }
}

#[test]
#[ignore = "slow"]
fn only_clients_that_stall_are_disconnected() {
    let cluster = start();
    let node = cluster.node("n1");
    let mut idle = connect(node);
    let mut unfinished = connect(node);
    let _stalled = stall(node);
    unfinished
        .send(format!("*2\r\n$4\r\nECHO\r\n$2000000\r\n{}", "x".repeat(1_000_000)).as_bytes());
    node.redis().expect_closed(); // it does not authenticate
    eventually("the stalled clients are disconnected", 3 * PATIENCE, || {
        metric(node, "quorate_redis_connections") == 1
    });

    // This connection is older than the timeout for authentication, which must start again.
    idle.expect("RESET", "+RESET");
    assert_eq!(metric(node, "quorate_redis_connections"), 1);
    idle.expect("AUTH token", "+OK");
}

#[test]
fn one_token_cannot_take_all_connections() {
    let builder = cluster_of(1)
        .field("redis_script_time_limit_ms", 100)
        .field("client_auth", "token")
        .field("client_tokens", json!(["token", "other"]));
    let cluster = builder.field("max_connections", MAX_CONNECTIONS).start();
    let node = cluster.node("n1");
    let _open: Vec<_> = (1..MAX_CONNECTIONS).map(|_| connect(node)).collect();
    for (token, expected) in
        [("token", "-ERR max number of clients reached for this token"), ("other", "+OK")]
    {
        eventually(expected, PATIENCE, || {
            node.redis().try_call(&["AUTH", token]).is_ok_and(|it| it.to_string() == expected)
        });
    }
    node.wait_for_log("its token has too many");
}

fn connections_beyond_the_limit_are_rejected(node: &Node) {
    let _open: Vec<_> = (1..MAX_CONNECTIONS).map(|_| connect(node)).collect();
    let mut rejected = node.redis();
    assert_eq!(rejected.reply().text, "ERR max number of clients reached");
    rejected.expect_closed();
    assert_eq!(metric(node, "quorate_redis_disconnects_total"), 1);
}

fn malformed_requests_close_the_connection(node: &Node, other: &mut Connection) {
    for request in [
        "*2\r\n$4\r\nECHO\r\n$4000000000\r\n",
        "*2000000000\r\n",
        "*1\r\n:1\r\n",
        // The limits are lower without a token.
        "RESET\r\n*2\r\n$4\r\nAUTH\r\n$1000000\r\n",
    ] {
        let mut redis = connect(node);
        // Empty requests get no reply.
        redis.send(format!("\r\n*0\r\nEXISTS large\r\n{request}").as_bytes());
        assert_eq!(redis.reply().to_string(), ":1");
        if request.starts_with("RESET") {
            redis.reply();
        }
        assert!(redis.reply().text.starts_with(b"ERR Protocol error"), "{request}");
        redis.expect_closed();
    }
    let mut browser = connect(node);
    browser.send(b"POST / HTTP/1.1\r\nHost: localhost\r\n\r\nSET posted 1\r\n");
    browser.expect_closed();
    other.expect("EXISTS posted", ":0");
}

fn scripts_that_exceed_a_limit_write_nothing(node: &Node, other: &mut Connection) {
    let mut redis = connect(node);
    for body in [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "local all = {} while true do all[#all + 1] = string.rep('x', 1000000) .. #all end",
        "local text = 'x' while true do text = text .. text end",
    ] {
        let script = format!("redis.call('SET', KEYS[1], 1) {body}");
        redis.send(&multibulk(&["EVAL", &script, "1", "scripted"]));
        other.expect("SET served 1; GET served", "$1");
        let reply = redis.reply();
        assert!(reply.code() == "ERR" && !reply.to_string().contains("compil"), "{body}: {reply}");
        redis.expect("EXISTS scripted", ":0");
    }
}

/// The requests and the replies each exceed the buffers of the sockets.
fn a_pipeline_may_be_sent_before_any_reply_is_read(node: &Node, _: &mut Connection) {
    let padding = "x".repeat(4_000);
    let pair =
        |number| [words(&format!("INCR n{}", number % 100)), words(&format!("ECHO {padding}"))];
    let replies = connect(node).pipeline(&(0..5_000).flat_map(pair).collect::<Vec<_>>());
    for (number, pair) in replies.chunks(2).enumerate() {
        assert_eq!(pair[0].to_string(), format!(":{}", number / 100 + 1));
        assert_eq!(pair[1].text, padding);
    }
}
