use std::{assert_matches, time::Duration};

use quorate_client::{
    AddressError, Client, ClientError, ClientOptions, Conditional, Found, GetOptions, PutOptions,
    Replicas, Written,
};

use crate::server::{RECEIPT, Reply, Server, VERSION};

fn client(server: &Server) -> Client {
    Client::new([server.addr], ClientOptions::default()).unwrap()
}

#[tokio::test]
async fn a_write_returns_its_version_and_receipt() {
    let server = Server::start([Reply::Decided(204, ""), Reply::Decided(204, "")]).await;
    let client = client(&server);
    let timeout = Some(Duration::from_millis(900));
    let options = PutOptions {
        w: Some(Replicas::Quorum),
        sloppy: Some(true),
        timeout,
        ..PutOptions::default()
    };
    let written = Written { version: VERSION.parse().unwrap(), receipt: RECEIPT.into() };
    assert_eq!(client.put(b"a b/\xff", "meow", &options).await, Ok(written.clone()));
    assert_eq!(client.delete(b"cat", &PutOptions::default()).await, Ok(written));
    let put = "PUT /kv/a%20b/%FF?w=quorum&sloppy=true&timeout_ms=900";
    assert_eq!(server.asked(), [(put.into(), "meow".into()), ("DELETE /kv/cat".into(), "".into())]);
}

#[tokio::test]
async fn a_write_on_a_condition_tells_what_it_was_refused_for() {
    let replies = [
        Reply::Decided(204, ""),
        Reply::Versioned(412),
        Reply::Problem(412, "{}"),
        Reply::Problem(503, r#"{"outcome":"indeterminate","version":"v"}"#),
    ];
    let server = Server::start(replies).await;
    let options = ClientOptions { retry_indeterminate: true, ..ClientOptions::default() };
    let client = Client::new([server.addr], options).unwrap();
    let version = VERSION.parse().unwrap();
    let options = PutOptions::default();
    let written = Written { version, receipt: RECEIPT.into() };
    assert_eq!(client.create(b"cat", "meow", &options).await, Ok(Conditional::Written(written)));
    let refused = Conditional::Refused { current: Some(version) };
    assert_eq!(client.replace(b"cat", &version, "purr", &options).await, Ok(refused));
    let refused = Conditional::Refused { current: None };
    assert_eq!(client.delete_if(b"cat", &version, &options).await, Ok(refused));
    let perhaps = client.create(b"cat", "", &options).await.unwrap_err();
    assert!(perhaps.to_string().ends_with("would have the version v"), "{perhaps}");
    let asked = server.asked().into_iter().map(|(asked, _)| asked);
    let tag = format!("\"{VERSION}\"");
    let expected = [
        "PUT /kv/cat *".to_owned(),
        format!("PUT /kv/cat {tag}"),
        format!("DELETE /kv/cat {tag}"),
        "PUT /kv/cat *".to_owned(),
    ];
    assert_eq!(asked.collect::<Vec<_>>(), expected, "none is repeated");
}

#[tokio::test]
async fn a_read_distinguishes_a_value_an_empty_value_and_an_absent_key() {
    let replies = [
        Reply::Decided(200, "meow"),
        Reply::Decided(200, ""),
        Reply::Decided(404, "{}"),
        Reply::Problem(404, "<html>not found</html>"),
    ];
    let server = Server::start(replies).await;
    let client = client(&server);
    let found = |value: &'static str| Found {
        value: value.into(),
        version: VERSION.parse().unwrap(),
        receipt: RECEIPT.into(),
    };
    let options = GetOptions { r: Some(Replicas::Count(1)), ..GetOptions::default() };
    assert_eq!(client.get(b"cat", &options).await, Ok(Some(found("meow"))));
    assert_eq!(client.get(b"cat", &options).await, Ok(Some(found(""))));
    assert_eq!(client.get(b"cat", &options).await, Ok(None));
    let not_a_node = client.get(b"cat", &options).await;
    assert_matches!(not_a_node, Err(ClientError::BadRequest { status: 404, .. }));
    assert_eq!(server.connections(), 1, "the connection is reused");
}

#[tokio::test]
async fn a_success_without_a_version_is_a_bad_answer() {
    let server = Server::start([Reply::Problem(204, "")]).await;
    let outcome = client(&server).put(b"cat", "", &PutOptions::default()).await;
    let detail = "no header quorate-version".into();
    assert_eq!(outcome, Err(ClientError::BadAnswer { detail }));
}

#[tokio::test]
async fn errors_of_bad_requests_have_the_nodes_description() {
    let replies = [
        Reply::Problem(400, r#"{"detail":"w is 9, n is 3","parameter":"w"}"#),
        Reply::Problem(413, r#"{"detail":"too long","limit_bytes":10}"#),
    ];
    let server = Server::start(replies).await;
    let client = client(&server);
    let options = PutOptions { w: Some(Replicas::Count(9)), ..PutOptions::default() };
    let bad = ClientError::BadRequest { status: 400, detail: "w is 9, n is 3".into() };
    assert_eq!(client.put(b"cat", "meow", &options).await, Err(bad));
    let large = ClientError::TooLarge { detail: "too long".into(), limit_bytes: Some(10) };
    assert_eq!(client.put(b"cat", "meow", &options).await, Err(large));
    assert_eq!(server.asked().len(), 2, "neither is retried");
}

#[tokio::test]
async fn invalid_keys_and_values_are_not_sent() {
    let server = Server::start([]).await;
    let client = client(&server);
    for key in [vec![], vec![0; 1025]] {
        let refused = client.get(&key, &GetOptions::default()).await;
        assert_matches!(refused, Err(ClientError::BadKey(_)));
    }
    let refused = client.put(b"k", vec![0; 8 * 1024 * 1024 + 1], &PutOptions::default()).await;
    assert_matches!(refused, Err(ClientError::TooLarge { .. }));
    assert!(server.asked().is_empty());
    let without_nodes = Client::new(Vec::<String>::new(), ClientOptions::default());
    assert_eq!(without_nodes.err(), Some(AddressError::None));
}

#[tokio::test]
async fn pages_of_any_node_can_be_read() {
    let replies = [
        Reply::Problem(200, r#"{"id":"n1"}"#),
        Reply::Problem(200, "ok\n"),
        Reply::Problem(503, "recovering\n"),
    ];
    let server = Server::start(replies).await;
    let addr = server.addr.to_string();
    let client = Client::new(["127.0.0.1:1"], ClientOptions::default()).unwrap();
    assert_eq!(client.status(&addr).await.unwrap()["id"], "n1");
    assert_eq!(client.get_text(&addr, "/health").await, Ok("ok\n".into()));
    let unready = ClientError::Unavailable { detail: "recovering".into(), acks: None };
    assert_eq!(client.get_text(&addr, "/ready").await, Err(unready));
    let targets: Vec<_> = server.asked().into_iter().map(|(target, _)| target).collect();
    assert_eq!(targets, ["GET /admin/status", "GET /health", "GET /ready"]);
}
