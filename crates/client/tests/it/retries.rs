use std::{assert_matches, time::Duration};

use quorate_client::{Acks, Change, Client, ClientError, ClientOptions, GetOptions, PutOptions};

use crate::server::{Reply, Server, unused_addr};

const REJECTED: &str = r#"{"outcome":"rejected","detail":"full","needed":2,"acked":0}"#;
const INDETERMINATE: &str = r#"{"outcome":"indeterminate","detail":"late","needed":2,"acked":1}"#;

const PUT: PutOptions =
    PutOptions { w: None, sloppy: None, consistency: None, wait_for_owners: false, timeout: None };
const GET: GetOptions = GetOptions { r: None, sloppy: None, consistency: None, timeout: None };

/// Options with time for all retries on a slow machine.
fn long_timeout() -> ClientOptions {
    ClientOptions { timeout: Duration::from_secs(30), ..ClientOptions::default() }
}

#[tokio::test]
async fn after_an_unreachable_node_calls_stay_with_the_next_one() {
    let server = Server::start(vec![Reply::Decided(204, ""); 3]).await;
    let client = Client::new([unused_addr().await, server.addr], long_timeout()).unwrap();
    for _ in 0..3 {
        client.put(b"k", "v", &PUT).await.unwrap();
    }
    assert_eq!((server.asked().len(), server.connections()), (3, 1));
}

#[tokio::test]
async fn a_write_without_a_reachable_node_is_unavailable() {
    let client = Client::new([unused_addr().await], long_timeout()).unwrap();
    let outcome = client.put(b"k", "v", &PUT).await;
    let Err(ClientError::Unavailable { detail, acks: None }) = outcome else {
        panic!("{outcome:?}");
    };
    assert!(detail.contains("is unreachable"), "{detail}");
}

#[tokio::test]
async fn a_rejected_write_is_retried_at_the_next_node() {
    let first = Server::start([Reply::Problem(503, REJECTED)]).await;
    let second = Server::start([Reply::Decided(204, "")]).await;
    let client = Client::new([first.addr, second.addr], long_timeout()).unwrap();
    client.put(b"k", "v", &PUT).await.unwrap();
    assert_eq!((first.asked().len(), second.asked().len()), (1, 1));
}

#[tokio::test]
async fn the_number_of_retries_is_limited() {
    let server = Server::start(vec![Reply::Problem(503, REJECTED); 9]).await;
    let client = Client::new([server.addr], long_timeout()).unwrap();
    let acks = Some(Acks { needed: 2, acked: 0 });
    let rejected = ClientError::Rejected { detail: "full".into(), acks };
    assert_eq!(client.put(b"k", "v", &PUT).await, Err(rejected));
    assert_eq!(server.asked().len(), 4);
}

#[tokio::test]
async fn an_indeterminate_write_is_retried_only_if_the_option_allows_it() {
    for (reply, says) in
        [(Reply::Problem(503, INDETERMINATE), "late"), (Reply::Break, "broke off the connection")]
    {
        let server = Server::start([reply.clone(), Reply::Decided(204, "")]).await;
        let client = Client::new([server.addr], long_timeout()).unwrap();
        let outcome = client.put(b"k", "v", &PUT).await;
        let Err(ClientError::Indeterminate { detail, .. }) = outcome else {
            panic!("{outcome:?}");
        };
        assert!(detail.contains(says), "{detail}");
        assert_eq!(server.asked().len(), 1);

        let server = Server::start([reply, Reply::Decided(204, "")]).await;
        let options = ClientOptions { retry_indeterminate: true, ..long_timeout() };
        let client = Client::new([server.addr], options).unwrap();
        client.put(b"k", "v", &PUT).await.unwrap();
        assert_eq!(server.asked().len(), 2);
    }
}

#[tokio::test]
async fn a_call_with_an_indeterminate_attempt_is_indeterminate() {
    let mut replies = vec![Reply::Problem(503, INDETERMINATE)];
    replies.extend(vec![Reply::Problem(503, REJECTED); 3]);
    let server = Server::start(replies).await;
    let options = ClientOptions { retry_indeterminate: true, ..long_timeout() };
    let client = Client::new([server.addr], options).unwrap();
    let acks = Some(Acks { needed: 2, acked: 1 });
    let indeterminate = ClientError::Indeterminate { detail: "late".into(), acks };
    assert_eq!(client.put(b"k", "v", &PUT).await, Err(indeterminate));
    assert_eq!(server.asked().len(), 4);
}

#[tokio::test]
async fn durations_that_overflow_the_clock_are_accepted() {
    let server = Server::start([Reply::AskLater, Reply::Decided(204, "")]).await;
    let options = ClientOptions { timeout: Duration::from_secs(1), ..ClientOptions::default() };
    let client = Client::new([server.addr], options).unwrap();
    let refused = client.put(b"k", "v", &PUT).await;
    assert_matches!(refused, Err(ClientError::Rejected { .. }));
    let longest = PutOptions { timeout: Some(Duration::MAX), ..PUT };
    client.put(b"k", "v", &longest).await.unwrap();
}

#[tokio::test]
async fn a_failed_read_is_retried_at_the_next_node() {
    for reply in [Reply::Break, Reply::Problem(503, "{}"), Reply::Problem(504, "{}")] {
        let first = Server::start([reply]).await;
        let second = Server::start([Reply::Decided(200, "v")]).await;
        let client = Client::new([first.addr, second.addr], long_timeout()).unwrap();
        let found = client.get(b"k", &GET).await.unwrap().unwrap();
        assert_eq!(found.value, "v");
    }
}

#[tokio::test]
async fn after_a_timeout_a_write_is_indeterminate_and_a_read_has_timed_out() {
    let server = Server::start([Reply::Hang, Reply::Hang]).await;
    let after = Duration::from_millis(200);
    let options = ClientOptions { timeout: after, ..ClientOptions::default() };
    let client = Client::new([server.addr], options).unwrap();
    let outcome = client.put(b"k", "v", &PUT).await;
    assert_matches!(outcome, Err(ClientError::Indeterminate { .. }));
    assert_eq!(client.get(b"k", &GET).await, Err(ClientError::TimedOut { after }));
}

#[tokio::test]
async fn a_read_leaves_a_silent_node_before_its_timeout() {
    let first = Server::start([Reply::Hang]).await;
    let second = Server::start([Reply::Decided(200, "v")]).await;
    let options = ClientOptions { timeout: Duration::from_secs(4), ..ClientOptions::default() };
    let client = Client::new([first.addr, second.addr], options).unwrap();
    assert_eq!(client.get(b"k", &GET).await.unwrap().unwrap().value, "v");
    assert_eq!((first.asked().len(), second.asked().len()), (1, 1));
}

#[tokio::test]
async fn a_read_has_time_for_the_last_node_after_several_silent_ones() {
    let mut silent = Vec::new();
    for _ in 0..3 {
        silent.push(Server::start([Reply::Hang]).await);
    }
    let last = Server::start([Reply::Decided(200, "v")]).await;
    let addrs = silent.iter().map(|server| server.addr).chain([last.addr]);
    let options = ClientOptions { timeout: Duration::from_secs(4), ..ClientOptions::default() };
    let client = Client::new(addrs, options).unwrap();
    assert_eq!(client.get(b"k", &GET).await.unwrap().unwrap().value, "v");
}

#[tokio::test]
async fn calls_after_an_indeterminate_write_go_to_the_next_node() {
    let options =
        || ClientOptions { timeout: Duration::from_millis(200), ..ClientOptions::default() };
    for reply in [Reply::Hang, Reply::Break, Reply::Problem(504, INDETERMINATE)] {
        let first = Server::start([reply]).await;
        let second = Server::start(vec![Reply::Decided(204, ""); 2]).await;
        let client = Client::new([first.addr, second.addr], options()).unwrap();
        let outcome = client.put(b"k", "v", &PUT).await;
        assert_matches!(outcome, Err(ClientError::Indeterminate { .. }));
        let long = PutOptions { timeout: Some(Duration::from_secs(30)), ..PUT };
        client.put(b"k", "v", &long).await.unwrap();
        client.put(b"k", "v", &long).await.unwrap();
        assert_eq!((first.asked().len(), second.asked().len()), (1, 2));
    }
}

#[tokio::test]
async fn after_a_bad_request_calls_stay_with_the_node() {
    let first = Server::start([Reply::Problem(400, "{}"), Reply::Decided(204, "")]).await;
    let second = Server::start([]).await;
    let client = Client::new([first.addr, second.addr], long_timeout()).unwrap();
    let outcome = client.put(b"k", "v", &PUT).await;
    assert_matches!(outcome, Err(ClientError::BadRequest { .. }));
    client.put(b"k", "v", &PUT).await.unwrap();
    assert_eq!((first.asked().len(), second.asked().len()), (2, 0));
}

#[tokio::test]
async fn a_connection_that_the_node_closed_is_replaced() {
    let server = Server::start([Reply::LastOne(204), Reply::Decided(204, "")]).await;
    let client = Client::new([server.addr], long_timeout()).unwrap();
    client.put(b"k", "v", &PUT).await.unwrap();
    client.put(b"k", "v", &PUT).await.unwrap();
    assert_eq!((server.asked().len(), server.connections()), (2, 2));
}

#[tokio::test]
async fn a_wait_leaves_an_unresponsive_node_and_continues_for_the_remaining_time() {
    let first = Server::start([Reply::Hang]).await;
    let second = Server::start([Reply::Decided(200, "meow")]).await;
    let client = Client::fixed([first.addr, second.addr], long_timeout()).unwrap();
    let change = client.wait_for_change(b"k", None, Duration::from_secs(4)).await.unwrap();
    assert_matches!(change, Change::Found(_));
    let wait_ms = |server: &Server| -> u64 {
        server.asked()[0].0.strip_prefix("GET /kv/k?wait_ms=").unwrap().parse().unwrap()
    };
    assert!(wait_ms(&first) + wait_ms(&second) < 4_000);
}

#[tokio::test]
async fn a_wait_during_which_the_node_became_unresponsive_fails() {
    let server = Server::start([Reply::Decided(404, ""), Reply::Hang, Reply::Hang]).await;
    let client = Client::fixed([server.addr], long_timeout()).unwrap();
    let outcome = client.wait_for_change(b"k", None, Duration::from_secs(4)).await;
    assert_matches!(outcome, Err(ClientError::TimedOut { .. }));
}

#[tokio::test]
async fn a_wait_is_not_retried_after_its_timeout() {
    let server = Server::start([Reply::Hang, Reply::Decided(200, "meow")]).await;
    let client = Client::fixed([server.addr; 2], long_timeout()).unwrap();
    let outcome = client.wait_for_change(b"k", None, Duration::from_millis(100)).await;
    assert_matches!(outcome, Err(ClientError::TimedOut { .. }));
}
