//! Tokens that are set in code, and nodes without a client API.

use std::{fs, net::TcpListener};

use quorate_client::{Client, ClientError, ClientOptions, Token};
use quorate_kv::{BackupOptions, ClientToken, Config, Node, StartError};

use crate::{
    clusters::{SECRET, founder, start},
    node::free_addrs,
};

const OPERATOR: &str = "operator-0123456789abcdef0123456789";
const MONITOR: &str = "monitor-0123456789abcdef0123456789";

fn client(addr: &str, token: &str) -> Client {
    let (token, operator_token) = (Token::new(token), Token::new(token));
    Client::fixed([addr], ClientOptions { token, operator_token, ..Default::default() }).unwrap()
}

/// The status of a rejected request, or 200.
pub(crate) fn status<T>(result: Result<T, ClientError>) -> u16 {
    match result {
        Ok(_) => 200,
        Err(ClientError::BadRequest { status, .. }) => status,
        Err(error) => panic!("{error}"),
    }
}

#[tokio::test]
async fn each_token_has_only_its_own_rights_and_the_application_needs_none() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config::single()
        .with_client_token(ClientToken::new("writer").with_key_prefix("pets/"))
        .with_client_token(ClientToken::new("reader").read_only())
        .with_operator_token(OPERATOR)
        .with_monitoring_token(MONITOR);
    assert!(!["writer", OPERATOR, MONITOR].iter().any(|it| format!("{config:?}").contains(it)));
    let node = start(dir.path(), "n1", config).await;
    node.put("other", "value").await.unwrap();
    let backup = node.backup(dir.path().join("backup"), &BackupOptions::default()).await;
    assert_eq!(backup.unwrap().values, 1);

    let addr = node.addr().unwrap().to_string();
    for (token, expected) in [
        ("", [401, 401, 401, 401]),
        ("unknown", [401, 401, 401, 401]),
        ("writer", [200, 403, 403, 403]),
        ("reader", [403, 200, 403, 403]),
        (MONITOR, [403, 403, 200, 403]),
        (OPERATOR, [403, 403, 200, 200]),
    ] {
        let client = client(&addr, token);
        let statuses = [
            status(client.put(b"pets/cat", "meow", &Default::default()).await),
            status(client.get(b"other", &Default::default()).await),
            status(client.get_text(&addr, "/metrics").await),
            status(client.get_text(&addr, "/admin/layout").await),
        ];
        assert_eq!(statuses, expected, "{token}");
    }
}

#[tokio::test]
async fn invalid_tokens_are_rejected_without_being_shown() {
    let dir = tempfile::tempdir().unwrap();
    let token = || ClientToken::new("sesame");
    for config in [
        Config::single().with_client_token(ClientToken::new("")),
        Config::single().with_client_token(ClientToken::new("open sesame")),
        Config::single().with_client_token(token()).with_client_token(token().read_only()),
        Config::single().with_operator_token("sesame"),
        Config::single().with_monitoring_token("sesame"),
    ] {
        let Err(StartError::Config(cause)) = Node::start(&dir, config).await else { panic!() };
        assert!(!cause.to_string().contains("sesame"), "{cause}");
    }
}

#[tokio::test]
async fn a_single_node_without_a_client_api_has_no_port() {
    let dir = tempfile::tempdir().unwrap();
    for expected in [None, Some("meow".into())] {
        let node = Node::start(&dir, Config::single().without_client_api()).await.unwrap();
        assert_eq!(node.addr(), None);
        assert_eq!(node.get("cat").await.unwrap(), expected);
        node.put("cat", "meow").await.unwrap();
        node.stop().await.unwrap();
    }
}

#[tokio::test]
async fn a_port_without_a_client_api_serves_only_peers_and_operators() {
    let dir = tempfile::tempdir().unwrap();
    let addrs = free_addrs();
    let config = founder("n1", &addrs[..1]).with_client_token(ClientToken::new("writer"));
    let node = start(dir.path(), "n1", config.without_client_api()).await;
    node.put("cat", "meow").await.unwrap();

    let addr = &addrs[0];
    for token in ["", "writer", SECRET] {
        let client = client(addr, token);
        assert_eq!(status(client.put(b"cat", "purr", &Default::default()).await), 404);
        for path in ["/kv/cat", "/keys", "/watch", "/cluster"] {
            let response = client.get_text(addr, path).await;
            assert_eq!(status(response), 404, "{path}");
        }
        assert_eq!(status(client.get_text(addr, "/health").await), 200);
        assert_eq!(status(client.status(addr).await), if token == SECRET { 200 } else { 401 });
    }
    assert_eq!(node.get("cat").await.unwrap().unwrap(), "meow");

    let open = Config::join("n2", &addrs[1], addr).with_secret(SECRET);
    let error = Node::start(dir.path().join("n2"), open).await.err().unwrap();
    assert!(error.to_string().contains("requires a token from clients"), "{error}");
}

#[tokio::test]
async fn a_node_with_a_peer_address_leaves_its_client_port_closed() {
    let dir = tempfile::tempdir().unwrap();
    let addrs = free_addrs();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = taken.local_addr().unwrap();
    let file = dir.path().join("nodes.json");
    let node = serde_json::json!({
        "id": "n1", "addr": addr.to_string(), "peer_addr": addrs[0], "admin_addr": addrs[1],
    });
    fs::write(&file, serde_json::json!({ "nodes": [node] }).to_string()).unwrap();

    let config = Config::load("n1", &file).with_operator_token(OPERATOR);
    assert!(Node::start(dir.path().join("n1"), config.clone()).await.is_err(), "the port is taken");
    let node = start(dir.path(), "n1", config.without_client_api()).await;
    node.put("cat", "meow").await.unwrap();
    let admin = &addrs[1];
    assert_eq!(status(client(admin, OPERATOR).status(admin).await), 200);
    assert_eq!(status(client(admin, "").status(admin).await), 401);
    assert_eq!(status(client(admin, OPERATOR).get_text(admin, "/kv/cat").await), 404);
}

#[tokio::test]
async fn nodes_with_two_secrets_accept_either_one() {
    let dir = tempfile::tempdir().unwrap();
    let addrs = free_addrs();
    let config = |id, secrets: [&str; 2]| founder(id, &addrs[..2]).with_secret(secrets.join(" "));
    let first = start(dir.path(), "n1", config("n1", [SECRET, OPERATOR])).await;
    let second = start(dir.path(), "n2", config("n2", [OPERATOR, SECRET])).await;
    first.put("cat", "meow").await.unwrap();
    assert_eq!(second.get("cat").await.unwrap().unwrap(), "meow");
}
