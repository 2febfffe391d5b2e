//! Plain requests.

use std::time::Duration;

use quorate_client::{
    BatchItem, Client, ClientOptions, Consistency, Expires, GetOptions, PutOptions, Quorums,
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
