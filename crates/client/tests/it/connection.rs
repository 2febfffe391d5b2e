use std::{assert_matches, time::Duration};

use quorate_client::{ClientError, ClientOptions, Connection, GetOptions, PutOptions};

use crate::server::{Reply, Server, unused_addr};

fn connection(server: &Server) -> Connection {
    Connection::new(&server.addr.to_string(), &ClientOptions::default()).unwrap()
}

#[tokio::test]
async fn all_calls_use_one_connection() {
    let replies = [Reply::Decided(204, ""), Reply::Decided(200, "meow"), Reply::Decided(404, "{}")];
    let server = Server::start(replies).await;
    let mut connection = connection(&server);
    connection.put(b"cat", "meow", &PutOptions::default()).await.unwrap();
    let found = connection.get(b"cat", &GetOptions::default()).await.unwrap();
    assert_eq!(found.unwrap().value, "meow");
    assert_eq!(connection.get(b"dog", &GetOptions::default()).await, Ok(None));
    assert_eq!((server.asked().len(), server.connections()), (3, 1));
}

#[tokio::test]
async fn failed_calls_are_not_retried() {
    let rejected = Reply::Problem(503, r#"{"outcome":"rejected","detail":"full"}"#);
    let server = Server::start([rejected, Reply::Break, Reply::Decided(204, "")]).await;
    let mut connection = connection(&server);
    let outcome = connection.put(b"k", "v", &PutOptions::default()).await;
    assert_matches!(outcome, Err(ClientError::Rejected { .. }));
    let outcome = connection.put(b"k", "v", &PutOptions::default()).await;
    assert_matches!(outcome, Err(ClientError::Indeterminate { .. }));
    assert!(!connection.is_open());
    connection.delete(b"k", &PutOptions::default()).await.unwrap();
    assert_eq!(
        (server.asked().len(), server.connections()),
        (3, 2),
        "the connection is opened again"
    );
}

#[tokio::test]
async fn a_connection_that_the_node_closed_is_opened_again() {
    let server = Server::start([Reply::LastOne(204), Reply::Decided(204, "")]).await;
    let mut connection = connection(&server);
    connection.put(b"k", "v", &PutOptions::default()).await.unwrap();
    connection.put(b"k", "v", &PutOptions::default()).await.unwrap();
    assert_eq!((server.asked().len(), server.connections()), (2, 2));
}

#[tokio::test]
async fn a_call_without_an_answer_times_out_and_closes_the_connection() {
    let server = Server::start([Reply::Hang, Reply::Hang, Reply::Decided(200, "v")]).await;
    let after = Duration::from_millis(100);
    let options = ClientOptions { timeout: after, ..ClientOptions::default() };
    let mut connection = Connection::new(&server.addr.to_string(), &options).unwrap();
    let outcome = connection.put(b"k", "v", &PutOptions::default()).await;
    assert_matches!(outcome, Err(ClientError::Indeterminate { .. }));
    let outcome = connection.get(b"k", &GetOptions::default()).await;
    assert_eq!(outcome, Err(ClientError::TimedOut { after }));
    assert!(!connection.is_open());
    assert_eq!(server.connections(), 2);
}

#[tokio::test]
async fn an_unreachable_node_is_reported_at_once() {
    let addr = unused_addr().await.to_string();
    let mut connection = Connection::new(&addr, &ClientOptions::default()).unwrap();
    let Err(ClientError::Unavailable { detail, .. }) = connection.open().await else {
        panic!("connected to an unused address");
    };
    assert!(detail.contains("is unreachable"), "{detail}");
}
