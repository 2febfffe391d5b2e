//! Plain requests.

use std::time::Duration;

use quorate_client::{
    BatchItem, Client, ClientError, ClientOptions, Consistency, Expires, GetOptions, PutOptions,
    Quorums,
};

use crate::server::{Reply, Server};

fn client(server: &Server) -> Client {
    let options = ClientOptions { timeout: Duration::from_secs(30), ..ClientOptions::default() };
    let mut quorums = Quorums::default();
    quorums.plain = true;
    Client::fixed([server.addr], options).unwrap().with_quorums(quorums)
}

fn requests(server: &Server) -> Vec<String> {
    server.asked().into_iter().map(|(request, _)| request).collect()
}

#[tokio::test]
async fn only_calls_that_can_be_plain_have_the_parameter() {
    let batch = Reply::Decided(200, r#"{"results": [{"status": 204}]}"#);
    let replies = [204, 200, 200].map(|status| Reply::Decided(status, "1"));
    let server = Server::start(replies.into_iter().chain([batch.clone(), batch])).await;
    let client = client(&server);
    let put = PutOptions::default();
    let atomic = GetOptions { consistency: Some(Consistency::Atomic), ..GetOptions::default() };
    client.put(b"k", "1", &put).await.unwrap();
    client.get(b"k", &atomic).await.unwrap();
    client.add(b"k", 1, Expires::Never, &put).await.unwrap();
    client.batch([BatchItem::delete(b"k")], &put).await.unwrap();
    client.batch([BatchItem::put(b"k", "1").if_absent()], &put).await.unwrap();
    let expected = [
        "PUT /kv/k?consistency=plain",
        "GET /kv/k?consistency=atomic",
        "POST /kv/k?add=1",
        "POST /batch?consistency=plain",
        "POST /batch",
    ];
    assert_eq!(requests(&server), expected);
}

#[tokio::test]
async fn the_parameter_is_omitted_after_an_earlier_release_has_rejected_it() {
    let replies = [Reply::Problem(400, "{}"), Reply::Decided(200, "1"), Reply::Decided(204, "")];
    let server = Server::start(replies).await;
    let client = client(&server);
    client.get(b"k", &GetOptions { sloppy: Some(false), ..GetOptions::default() }).await.unwrap();
    client.put(b"k", "1", &PutOptions::default()).await.unwrap();
    let expected =
        ["GET /kv/k?sloppy=false&consistency=plain", "GET /kv/k?sloppy=false", "PUT /kv/k"];
    assert_eq!(requests(&server), expected);
}

#[tokio::test]
async fn a_request_that_is_invalid_for_another_reason_does_not_affect_later_ones() {
    let invalid = Reply::Problem(400, "{}");
    let server = Server::start([invalid.clone(), invalid, Reply::Decided(200, "1")]).await;
    let client = client(&server);
    let get = GetOptions::default();
    let error = client.get(b"k", &get).await.unwrap_err();
    assert!(matches!(error, ClientError::BadRequest { status: 400, .. }));
    client.get(b"k", &get).await.unwrap();
    assert_eq!(requests(&server)[2], "GET /kv/k?consistency=plain");
}
