use std::sync::Arc;

use super::{
    super::{Access, ClientToken},
    Server,
    fake::{put_receipt, written},
    start, start_with,
};

async fn with_token(server: &Server, line: &str, token: &str) -> u16 {
    server.call(line, &format!("Authorization: Bearer {token}\r\n"), "").await.status
}

#[tokio::test]
async fn only_a_known_token_lets_a_client_in() {
    let tokens = Some(vec!["first-token".into(), "second-token".into()]);
    let server = start_with(|settings| settings.client_tokens = tokens).await;
    let reply = server.call("PUT /kv/cat", "", "x").await;
    reply.assert_problem(401, &[]);
    assert_eq!(reply.header("www-authenticate"), "Bearer");
    for (wrong, challenge) in [
        ("Bearer ", "Bearer"),
        ("Basic Zmlyc3Q6", "Bearer"),
        ("x", "Bearer"),
        ("Bearer first-toke", "Bearer error=\"invalid_token\""),
        ("Bearer first-token2", "Bearer error=\"invalid_token\""),
    ] {
        let reply = server.call("PUT /kv/cat", &format!("Authorization: {wrong}\r\n"), "x").await;
        reply.assert_problem(401, &[]);
        assert_eq!(reply.header("www-authenticate"), challenge, "{wrong}");
    }
    server.node.assert_not_asked();
    for right in ["Bearer first-token", "bearer second-token", "BEARER  first-token"] {
        let reply = server.call("PUT /kv/cat", &format!("Authorization: {right}\r\n"), "x").await;
        assert_eq!(reply.status, 204);
    }
    assert_eq!(server.call("GET /health", "", "").await.status, 200);
    assert_eq!(server.call("GET /debug/peers", "", "").await.status, 200);
}

#[tokio::test]
async fn each_token_opens_what_it_is_for() {
    let server = start().await;
    let mut access = Access::default();
    access.clients = Some(vec![
        ClientToken::new("all"),
        ClientToken::new("reader").read_only(),
        ClientToken::new("app").with_key_prefix("app/"),
    ]);
    access.monitors = vec!["monitor".into()];
    access.operators = vec!["operator".into()];
    access.cluster_secrets = vec!["secret".into()];
    *server.node.access.lock().unwrap() = Arc::new(access);
    let requests = [
        "DELETE /kv/cat",
        "DELETE /kv/app/cat",
        "DELETE /kv/app%2Fcat",
        "HEAD /kv/app/cat",
        "HEAD /kv/cat",
        "GET /metrics",
        "GET /admin/status",
        "GET /debug/peers",
        "POST /admin/snapshot",
        "POST /internal/keys",
    ];
    // What opens a path gets any other answer than 401 and 403.
    for (token, opened) in [
        ("all", "xxxxx....."),
        ("reader", "...xx....."),
        ("app", ".xxx......"),
        ("monitor", ".....xx..."),
        ("operator", ".....xxxx."),
        ("secret", ".....xxxxx"),
    ] {
        for (line, mark) in requests.iter().zip(opened.chars()) {
            let status = with_token(&server, line, token).await;
            assert_eq!(status != 403, mark == 'x', "{line} with {token}: {status}");
            assert_ne!(status, 401, "{token} is known");
        }
    }
    for line in requests {
        assert_eq!(with_token(&server, line, "unknown").await, 401, "{line}");
        assert_eq!(server.call(line, "", "").await.status, 401, "{line}");
    }
}

#[tokio::test]
async fn an_update_needs_a_token_that_may_write_its_key() {
    let server = start().await;
    let mut access = Access::default();
    access.clients = Some(vec![
        ClientToken::new("reader").read_only(),
        ClientToken::new("app").with_key_prefix("app/"),
    ]);
    *server.node.access.lock().unwrap() = Arc::new(access);
    for line in ["POST /kv/cat?add=1", "PATCH /kv/cat?ttl_ms=1"] {
        for (token, status) in [("reader", 403), ("app", 403), ("other", 401)] {
            assert_eq!(with_token(&server, line, token).await, status, "{line} with {token}");
        }
    }
}

#[tokio::test]
async fn an_operator_token_closes_operator_paths_also_without_a_secret() {
    let server = start().await;
    let mut access = Access::default();
    access.operators = vec!["operator".into()];
    *server.node.access.lock().unwrap() = Arc::new(access);
    assert_eq!(server.call("GET /debug/peers", "", "").await.status, 401);
    assert_eq!(with_token(&server, "GET /debug/peers", "operator").await, 200);
    assert_eq!(server.call("DELETE /kv/cat", "", "").await.status, 204);
    assert_eq!(server.call("POST /internal/keys", "", "").await.status, 200);
}

/// The status of a request with this `Host` header and token.
async fn at_host(server: &Server, line: &str, host: &str, token: Option<&str>) -> u16 {
    let bearer = token.map(|token| format!("Authorization: Bearer {token}\r\n"));
    let mut wire = server.connect().await;
    wire.send(format!("{line} HTTP/1.1\r\nHost: {host}\r\n{}\r\n", bearer.unwrap_or_default()))
        .await;
    wire.reply().await.status
}

#[tokio::test]
async fn monitors_and_operators_with_a_valid_token_may_use_any_host() {
    let server = start().await;
    let mut access = Access::default();
    access.clients = Some(vec![ClientToken::new("client")]);
    access.monitors = vec!["monitor".into()];
    access.operators = vec!["operator".into()];
    access.cluster_secrets = vec!["secret".into()];
    *server.node.access.lock().unwrap() = Arc::new(access);
    for (line, token, at_address, at_name) in [
        ("GET /metrics", Some("monitor"), 200, 200),
        ("GET /metrics", Some("operator"), 200, 200),
        ("GET /metrics", Some("secret"), 200, 200),
        ("GET /metrics", Some("client"), 403, 421),
        ("GET /metrics", Some("unknown"), 401, 421),
        ("GET /metrics", None, 401, 421),
        ("GET /debug/peers", Some("operator"), 200, 200),
        ("GET /debug/peers", Some("monitor"), 403, 421),
        ("POST /internal/keys", Some("secret"), 421, 421),
    ] {
        for (hosts, status) in [
            (["10.244.1.7:9001", "[fd00::7]:9001"], at_address),
            (["rebound.example", "10.244.1.7.rebound.example:9001"], at_name),
        ] {
            for host in hosts {
                let found = at_host(&server, line, host, token).await;
                assert_eq!(found, status, "{line} at {host} with {token:?}");
            }
        }
    }
}

#[tokio::test]
async fn a_route_that_needs_no_token_checks_the_host_of_every_request() {
    let server = start().await;
    for host in ["rebound.example", "10.244.1.7:9001"] {
        for token in [None, Some("invented")] {
            for line in ["GET /metrics", "GET /debug/peers", "GET /kv/cat"] {
                assert_eq!(at_host(&server, line, host, token).await, 421, "{line} at {host}");
            }
        }
    }
}

#[tokio::test]
async fn a_token_that_is_revoked_while_the_body_arrives_is_rejected() {
    let server = start().await;
    let accept_only = |token: &str| {
        let mut access = Access::default();
        access.clients = Some(vec![ClientToken::new(token)]);
        access.operators = vec![token.into()];
        *server.node.access.lock().unwrap() = Arc::new(access);
    };
    let body = r#"{"items": [{"op": "get", "key": "cat"}]}"#;
    for line in ["PUT /kv/cat", "GET /kv/cat", "POST /batch", "POST /admin/snapshot"] {
        accept_only("old");
        let mut wire = server.connect().await;
        let headers = "Host: localhost\r\nAuthorization: Bearer old\r\nExpect: 100-continue";
        wire.send(format!(
            "{line} HTTP/1.1\r\n{headers}\r\nContent-Length: {}\r\n\r\n",
            body.len()
        ))
        .await;
        assert_eq!(wire.reply_to_head().await.status, 100, "{line}");
        accept_only("new");
        wire.send(body).await;
        assert_eq!(wire.reply().await.status, 401, "{line}");
    }
    server.node.assert_not_asked();
}

#[tokio::test]
async fn a_token_that_keeps_all_connections_busy_does_not_lock_another_out() {
    let server = start_with(|settings| {
        settings.client_tokens = Some(vec!["heavy".into(), "light".into()]);
        settings.max_connections = 16;
    })
    .await;
    let line = "DELETE /kv/a";
    let as_light = "Authorization: Bearer light\r\n";
    let mut busy = Vec::new();
    server.node.says_nothing();
    for count in 1..=16 {
        let mut wire = server.connect().await;
        wire.send(format!(
            "{line} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer heavy\r\n\r\n"
        ))
        .await;
        server.node.asked_for(count).await;
        busy.push(wire);
    }
    server.node.says(written(put_receipt()));
    let mut light = server.connect().await;
    for _ in 0..3 {
        assert_eq!(light.call(line, as_light, "").await.status, 204);
        assert_eq!(with_token(&server, line, "heavy").await, 503);
    }
}
