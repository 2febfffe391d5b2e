//! Adds and expires.

use std::{assert_matches, time::Duration};

use quorate_client::{
    BatchItem, Client, ClientError, ClientOptions, Conditional, Expires, PutOptions,
};

use crate::server::{Reply, Server, VERSION};

const MINUTE: Expires = Expires::After(Duration::from_secs(60));

/// A client that resends every write that it may.
fn client(server: &Server) -> Client {
    let timeout = Duration::from_secs(30);
    let options = ClientOptions { timeout, retry_indeterminate: true, ..ClientOptions::default() };
    Client::fixed([server.addr], options).unwrap()
}

#[tokio::test]
async fn updates_send_their_parameters() {
    let replies = [Reply::Decided(200, "-7"), Reply::Decided(204, ""), Reply::Versioned(412)];
    let server = Server::start(replies).await;
    let put = PutOptions::default();
    let client = client(&server);
    let version = VERSION.parse().unwrap();
    assert_eq!(client.add(b"k", -7, MINUTE, &put).await.unwrap().value, -7);
    assert_eq!(client.expire(b"k", Expires::Never, &put).await.unwrap().unwrap().version, version);
    let refused = client.expire_if(b"k", &version, Expires::AtMs(9), &put).await;
    assert_eq!(refused, Ok(Conditional::Refused { current: Some(version) }));
    let requests: Vec<_> = server.asked().into_iter().map(|(request, _)| request).collect();
    let renewal = format!("PATCH /kv/k?expires_ms=9 \"{VERSION}\"");
    assert_eq!(requests, ["POST /kv/k?ttl_ms=60000&add=-7", "PATCH /kv/k?ttl_ms=none", &renewal]);
}

#[tokio::test]
async fn updates_are_never_resent_after_an_unknown_outcome() {
    for reply in [Reply::Break, Reply::Problem(504, r#"{"outcome":"indeterminate"}"#)] {
        let server = Server::start(vec![reply; 4]).await;
        let put = PutOptions::default();
        let client = client(&server);
        let batch = |update| client.batch([BatchItem::put(b"other", "v"), update], &put);
        let errors = [
            client.add(b"k", 1, MINUTE, &put).await.unwrap_err(),
            client.expire(b"k", MINUTE, &put).await.unwrap_err(),
            batch(BatchItem::add(b"k", 1, MINUTE)).await.unwrap_err(),
            batch(BatchItem::expire(b"k", MINUTE)).await.unwrap_err(),
        ];
        assert!(errors.iter().all(|it| matches!(it, ClientError::Indeterminate { .. })));
        assert_eq!(server.asked().len(), errors.len());
    }
}

#[tokio::test]
async fn a_rejected_add_is_retried_and_a_conflict_is_not() {
    let rejected = r#"{"outcome":"rejected","detail":"why"}"#;
    let server = Server::start([503, 409].map(|status| Reply::Problem(status, rejected))).await;
    let result = client(&server).add(b"k", 1, Expires::Never, &PutOptions::default()).await;
    assert_eq!(result, Err(ClientError::BadRequest { status: 409, detail: "why".into() }));
    assert_eq!(server.asked().len(), 2);
}

#[tokio::test]
async fn responses_of_other_servers_are_errors() {
    let server = Server::start([Reply::Proxied(404, "<html>"), Reply::Decided(200, "ok")]).await;
    let client = client(&server);
    let put = PutOptions::default();
    let expired = client.expire(b"k", MINUTE, &put).await;
    assert_matches!(expired, Err(ClientError::BadRequest { status: 404, .. }));
    let added = client.add(b"k", 1, MINUTE, &put).await;
    assert_matches!(added, Err(ClientError::BadAnswer { .. }));
}
