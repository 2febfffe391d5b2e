//! Idempotency keys through HTTP, the Rust client and the command line.

use std::{assert_matches, time::Duration};

use quorate_client::{Client, ClientError, ClientOptions, Expires, PutOptions};
use quorate_tests::{Cluster, Node, Reply, request_with, run};
use serde_json::{Value, json};

use crate::{transactions::start, warnings::set_field};

/// `line` is the method and the path.
fn send(node: &Node, line: &str, key: Option<&str>, headers: &[&str], body: &str) -> Reply {
    let (method, path) = line.split_once(' ').unwrap();
    let key = key.map(|it| format!("Quorate-Idempotency-Key: {it}"));
    let headers = Vec::from_iter(headers.iter().copied().chain(key.as_deref()));
    request_with(node.addr(), method, path, &headers, body.as_bytes()).unwrap()
}

/// Everything that a repeat must have in common with the first response.
fn contents(reply: &Reply) -> (u16, String, [String; 3]) {
    let headers = ["etag", "quorate-expires", "content-type"].map(|it| reply.header(it).to_owned());
    (reply.status, reply.text(), headers)
}

#[test]
fn every_write_has_its_usual_response_and_a_repeat_has_the_first() {
    let cluster = start(Cluster::of(3));
    let [n1, n2, n3] = cluster.nodes() else { unreachable!() };
    let writes: [(&str, &[&str], &str, u16); 14] = [
        ("PATCH ?ttl_ms=600000", &[], "", 404),
        ("DELETE ", &[], "", 204),
        ("PUT ", &["If-Match: *"], "1", 412),
        ("POST ?add=5&ttl_ms=600000", &[], "", 200),
        ("POST ?add=-9&min=0", &[], "", 409),
        ("POST ?add=1", &[], "", 200),
        ("PATCH ?ttl_ms=none", &[], "", 204),
        ("PUT ", &["If-None-Match: *"], "1", 412),
        ("PUT ?consistency=quorum&ttl_ms=600000", &["Content-Type: text/plain"], "meow", 204),
        ("POST ?add=1", &[], "", 409),
        ("PATCH ?ttl_ms=700000", &["If-Match: *"], "", 204),
        ("DELETE ", &["If-Match: *"], "", 204),
        ("PUT ?expires_ms=100000000000", &[], "expired", 204),
        ("PUT ?consistency=atomic", &["If-None-Match: *"], "", 204),
    ];
    // Versions and times differ between two keys.
    let shape = |reply: &Reply| {
        let (status, body, headers) = contents(reply);
        let version = reply.header("quorate-version");
        let body = if version.is_empty() { body } else { body.replace(version, "") };
        (status, body, headers[2].clone(), headers.map(|it| it.is_empty()))
    };
    let mut responses = Vec::new();
    for (index, (line, headers, body, status)) in writes.into_iter().enumerate() {
        let usual = send(n1, &line.replace(' ', " /kv/usual"), None, headers, body);
        let line = line.replace(' ', " /kv/keyed");
        let first = send(n1, &line, Some(&index.to_string()), headers, body).expect_status(status);
        assert_eq!(shape(&first), shape(&usual), "{line}");
        assert_eq!(first.header("quorate-replayed"), "");
        let read = n2.get("keyed");
        let usual_read = n2.get("usual");
        assert_eq!(read.status, usual_read.status, "{line}");
        if read.status == 200 && status < 300 {
            assert_eq!(shape(&read), shape(&usual_read), "{line}");
            assert_eq!(read.header("etag"), first.header("etag"), "{line}");
            assert_eq!(first.header("quorate-receipt"), "w=2/3 quorum=strict");
        }
        responses.push((line, headers, body, contents(&first)));
    }
    let last = contents(&n1.get("keyed"));
    for (index, (line, headers, body, first)) in responses.into_iter().enumerate() {
        let repeat = send(n3, &line, Some(&index.to_string()), headers, body);
        assert_eq!((contents(&repeat), repeat.header("quorate-replayed")), (first, "true"));
        let other = send(n2, "PUT /kv/keyed", Some(&index.to_string()), &[], "other");
        assert_eq!(other.expect_status(422).json()["reason"], "idempotency_key_reused");
    }
    assert_eq!(contents(&n1.get("keyed")), last);

    let transfer = json!({"items": [
        {"op": "add", "key": "a", "by": -1, "min": 0},
        {"op": "add", "key": "b", "by": 1},
        {"op": "get", "key": "keyed"},
    ]});
    let transfer =
        |node, key| send(node, "POST /transaction", Some(key), &[], &transfer.to_string());
    let declined = transfer(n1, "declined").expect_status(409);
    n1.put("a", "5").expect_status(204);
    let done = transfer(n1, "done").expect_status(200);
    for (key, first) in [("declined", declined), ("done", done)] {
        let repeat = transfer(n2, key);
        assert_eq!(repeat.header("quorate-replayed"), "true");
        assert_eq!(contents(&repeat), contents(&first));
    }
    assert_eq!(n3.get("a").text(), "4");
}

#[test]
fn what_cannot_be_made_safe_is_rejected_and_stores_nothing() {
    let cluster = start(Cluster::of(3));
    let node = cluster.node("n1");
    let batch = json!({"items": [{"op": "delete", "key": "k"}]}).to_string();
    let header = "quorate-idempotency-key";
    let cases: [(&str, &str, &[&str], &str); 11] = [
        ("POST /batch", "a", &[], header),
        ("PUT /kv/k", "a", &["Quorate-Context: none"], header),
        ("PUT /kv/k", "", &[], header),
        ("PUT /kv/k", &"a".repeat(256), &[], header),
        ("PUT /kv/k", "a", &["Quorate-Idempotency-Key: b"], header),
        ("PUT /kv/k?consistency=plain", "a", &[], "consistency"),
        ("PUT /kv/k?consistency=local", "a", &[], "consistency"),
        ("PUT /kv/k?w=1", "a", &[], "w"),
        ("PUT /kv/k?sloppy=true", "a", &[], "sloppy"),
        ("PUT /kv/k?wait=owners", "a", &[], "wait"),
        ("PUT /kv/%FFquorate/idempotency/0/a", "a", &[], "key"),
    ];
    for (line, key, headers, parameter) in cases {
        let problem = send(node, line, Some(key), headers, &batch).expect_status(400).json();
        assert_eq!(problem["parameter"], parameter, "{line}: {problem}");
    }
    node.get("k").expect_status(404);
    for (key, sum) in [("a".to_owned(), "1"), ("a".repeat(255), "2")] {
        assert_eq!(send(node, "POST /kv/k?add=1", Some(&key), &[], "").text(), sum);
    }
    for sum in ["3", "4"] {
        assert_eq!(send(node, "POST /kv/k?add=1", None, &["Idempotency-Key: c"], "").text(), sum);
    }
}

#[test]
fn keys_belong_to_a_token_and_survive_its_rotation() {
    let tokens = json!([
        {"token": "old-secret", "name": "shop", "key_prefix": "shop/"},
        {"token": "new-secret", "name": "shop", "key_prefix": "shop/"},
        "unnamed-1",
        "unnamed-2",
    ]);
    let builder = Cluster::of(1).field("client_auth", "token").field("client_tokens", tokens);
    let cluster = start(builder.field("idempotency_ttl_s", 90));
    let node = cluster.node("n1");
    let call =
        |token, line| send(node, line, Some("a"), &[&format!("Authorization: Bearer {token}")], "");
    let sums = ["old-secret", "unnamed-1", "new-secret", "unnamed-2", "unnamed-1"]
        .map(|token| call(token, "POST /kv/shop/n?add=1").text());
    assert_eq!(sums, ["1", "2", "1", "3", "2"]);
    call("old-secret", "POST /kv/other?add=1").expect_status(403);
    assert_eq!(call("old-secret", "GET /cluster").json()["idempotency_ttl_ms"], 90_000);
}

#[test]
fn a_retry_counts_once_although_the_node_has_begun_to_require_its_token() {
    let mut cluster = start(Cluster::of(1));
    let add = |cluster: &Cluster| {
        let token = ["Authorization: Bearer shop-secret"];
        send(cluster.node("n1"), "POST /kv/n?add=1", Some("a"), &token, "").text()
    };
    assert_eq!(add(&cluster), "1");
    cluster.stop("n1");
    set_field(&cluster, "client_auth", json!("token"));
    set_field(&cluster, "client_tokens", json!(["shop-secret"]));
    cluster.start("n1");
    assert_eq!(add(&cluster), "1");
    send(cluster.node("n1"), "GET /kv/n", None, &[], "").expect_status(401);
}

#[test]
fn markers_are_in_no_listing_and_no_export() {
    let cluster = start(Cluster::of(1).redis());
    let node = cluster.node("n1");
    let addr = node.addr().to_string();
    let add = || run(&["add", "n", "--idempotency-key", "a", "--node", &addr]).stdout;
    assert_eq!([add(), add()], ["1\n", "1\n"]);
    for prefix in ["%FFquorate/idempotency/", "%FFquorate/idempotency/0/"] {
        assert_eq!(node.json(&format!("/keys?prefix={prefix}"))["keys"], json!([]));
    }
    node.request("GET", "/kv/%FFquorate/idempotency/0/a", "").expect_status(400);
    let export = run(&["export", "--quick", "--node", &addr]).stdout;
    let lines = export.lines().map(|it| serde_json::from_str::<Value>(it).unwrap());
    assert_eq!(lines.filter(|it| it.get("value").is_some()).count(), 1, "{export}");
    node.redis().expect("DBSIZE", ":1");
    node.redis().expect("DEL n", ":1");
    assert_eq!(add(), "1\n");
    node.get("n").expect_status(404);
}

#[tokio::test]
async fn a_client_leaves_a_paused_node_and_its_write_counts_once() {
    let cluster = start(Cluster::of(3));
    let addrs = cluster.nodes().iter().map(Node::addr);
    let client = Client::fixed(addrs, ClientOptions::default()).unwrap();
    let client = client.with_safe_retries(Duration::from_secs(60));
    let options = &PutOptions::default();
    assert_eq!(client.add(b"n", 1, Expires::Never, options).await.unwrap().value, 1);
    for (id, sum) in [("n1", 2), ("n2", 3), ("n3", 4)] {
        cluster.pause(id);
        let added = client.add(b"n", 1, Expires::Never, options).await;
        cluster.resume(id);
        assert_eq!(added.unwrap().value, sum);
    }
    client.put(b"text", "no number", options).await.unwrap();
    for id in ["n1", "n2", "n3"] {
        cluster.pause(id);
        let added = client.add(b"text", 1, Expires::Never, options).await;
        cluster.resume(id);
        assert_matches!(added, Err(ClientError::BadRequest { status: 409, .. }));
    }
    let once = client.with_idempotency_key("last");
    for _ in 0..2 {
        assert_eq!(once.add(b"n", 1, Expires::Never, options).await.unwrap().value, 5);
    }
    let other = client.with_idempotency_key("last").delete(b"n", options).await;
    assert_matches!(other, Err(ClientError::BadRequest { status: 422, .. }));
}
