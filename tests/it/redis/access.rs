//! Tokens and TLS.

use std::{fs, net::TcpStream, sync::Arc};

use quorate_tests::{
    PATIENCE, eventually,
    resp::{Connection, words},
    signal,
};
use rustix::process::Signal;
use rustls::{ClientConnection, StreamOwned};
use serde_json::json;

use super::cluster_of;
use crate::tls;

const MAX_CONNECTIONS: usize = 8;
const SET: &str = "return(redis.call('SET',KEYS[1],'script'))";

#[test]
fn tokens_limit_what_a_client_may_do_over_tls() {
    let tokens = json!([
        "all",
        "revoked",
        {"token": "reader", "read_only": true},
        {"token": "app", "key_prefix": "app/"},
    ]);
    let builder = cluster_of(1).field("client_auth", "token").field("client_tokens", tokens);
    let (mut cluster, ca) = tls::lay_out_with(builder.field("max_connections", MAX_CONNECTIONS));
    tls::start(&mut cluster);
    let node = cluster.node("n1");
    let config = tls::client_config(ca.der().clone());
    let connect = || {
        let socket = TcpStream::connect(node.redis_addr()).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        let session =
            ClientConnection::new(Arc::clone(&config), "127.0.0.1".try_into().unwrap()).unwrap();
        Connection::new(StreamOwned::new(session, socket))
    };
    let mut redis = connect();

    let plaintext = node.redis().try_call(&["AUTH", "all"]);
    assert!(plaintext.as_ref().is_ok_and(|reply| reply.kind != b'+') || plaintext.is_err());
    for (lines, expected) in [
        ("GET a", "-NOAUTH"),
        ("RANDOMKEY", "-NOAUTH"),
        ("AUTH wrong", "-WRONGPASS"),
        ("AUTH anyone all; MSET a 1 app/a 2", "+OK"),
        ("RESET; GET a", "-NOAUTH"),
        ("HELLO 2 AUTH default reader; GET a", "$1"),
        ("DEL a", "-NOPERM"),
        ("RENAME a b", "-NOPERM"),
        ("SCRIPT FLUSH", "-NOPERM"),
        (&format!("EVAL {SET} 1 a"), "-NOPERM"),
        (&format!("WATCH a; MULTI; EVAL {SET} 1 a; EXEC; GET a"), "$1"),
        ("AUTH app; GET a", "-NOPERM"),
        ("MGET app/a a", "-NOPERM"),
        ("RENAME app/a b", "-NOPERM"),
        ("KEYS *", "-NOPERM"),
        ("SCAN 0", "-NOPERM"),
        ("DBSIZE", "-NOPERM"),
        ("RANDOMKEY", "$app/a"),
        ("AUTH all; SELECT 2; SET a 1; AUTH app; RANDOMKEY", "nil"),
        ("SELECT 0; KEYS app/*", "*1 $app/a"),
        (&format!("EVAL {SET} 1 a"), "-NOPERM"),
        ("EVAL return(redis.call('GET','a')) 1 app/a", "-NOPERM"),
        ("EVAL return(redis.call('COPY','a','app/b')) 0", "-NOPERM"),
        ("EVAL return(redis.call('EXISTS','app/a','app/b')) 0", ":1"),
        (&format!("SELECT 1; EVAL {SET} 1 app/a; GET app/a"), "$script"),
        ("FLUSHDB", "-NOPERM"),
        ("SELECT 0; AUTH revoked; MGET a app/a", "*2 $1 $2"),
    ] {
        redis.expect(lines, expected);
    }

    // A command keeps its rights if an AUTH follows it in the pipeline.
    let lines = ["AUTH all", "SET a 1", "PUBLISH channel m", "AUTH reader"];
    assert_eq!(redis.pipeline(&lines.map(words))[2].to_string(), ":0");
    redis.expect("AUTH revoked", "+OK");

    // A reply that is larger than the buffer of TLS must be flushed completely.
    let large = "v".repeat(1 << 20);
    assert_eq!(redis.call(&["ECHO", &large]).text, large);

    let path = cluster.folder().join("nodes.json");
    fs::write(&path, fs::read_to_string(&path).unwrap().replace("revoked", "new")).unwrap();
    assert!(signal(node.pid(), Signal::HUP));
    eventually("the token is revoked", PATIENCE, || redis.run("GET a").code() == "NOAUTH");
    redis.expect("AUTH new; GET a", "$1");

    // A proxy's health check must be able to tell a full node from a broken one.
    let _open: Vec<_> = (1..MAX_CONNECTIONS).map(|_| connect()).collect();
    connect().expect("PING", "-ERR max number of clients reached");
}
