//! Prefix watches.

use std::{assert_matches, time::Duration};

use quorate_client::{Client, ClientError, ClientOptions, WatchError, WatchEvent, WatchStream};
use tokio::time::{advance, pause, resume, timeout};

use crate::server::{Reply, Server, unused_addr};

const GONE: &str = "event: gone\ndata: {}\n\n";

fn client(servers: &[&Server]) -> Client {
    Client::fixed(servers.iter().map(|server| server.addr), ClientOptions::default()).unwrap()
}

fn position(id: &str) -> String {
    format!("event: position\nid: {id}\ndata: {{}}\n\n")
}

fn change(key: &str, time: u8, is_deleted: bool) -> String {
    let version = format!("{time:016x}-n1.1");
    format!("data: {{\"key\":\"{key}\",\"version\":\"{version}\",\"deleted\":{is_deleted}}}\n\n")
}

fn requests(server: &Server) -> Vec<String> {
    server.asked().into_iter().map(|(request, _)| request).collect()
}

/// Asserts the next events, each with the position after it.
async fn expect(events: &mut WatchStream<'_>, expected: &[&str]) {
    for expected in expected {
        let event = timeout(Duration::from_secs(60), events.next()).await.unwrap();
        let event = match event.unwrap().unwrap() {
            WatchEvent::Put { key, version, .. } => {
                format!("put {key} {}", version.timestamp.bits())
            }
            WatchEvent::Deleted { key, version, .. } => {
                format!("delete {key} {:?}", version.map(|it| it.timestamp.bits()))
            }
            WatchEvent::Retrying { .. } => "Retrying".to_owned(),
            other => format!("{other:?}"),
        };
        let position = events.position().map_or("none", |it| it.as_str());
        assert_eq!(format!("{event} @{position}"), *expected);
    }
}

#[tokio::test]
async fn a_stream_resumes_on_the_next_node_and_drops_duplicate_and_outdated_events() {
    let cut_off = format!("id: p9\n{}", change("x", 9, false).trim_end());
    let first =
        [position("p1"), "id: p2\n".into(), change("a", 5, false), change("b", 1, true), cut_off];
    let first = Server::start([Reply::Events(first.concat())]).await;
    let second = [
        position("p2"),
        change("a", 5, false),
        change("a", 4, true),
        change("b", 2, false),
        position("p3"),
    ];
    let second = Server::start([Reply::OpenEvents(second.concat())]).await;
    let client = client(&[&first, &second]);
    let mut events = client.watch(b"a/\xff").await.unwrap();
    assert_eq!(events.position().unwrap().as_str(), "p1");
    let expected =
        ["put a 5 @p2", "delete b Some(1) @p2", "Progress @p2", "put b 2 @p2", "Progress @p3"];
    expect(&mut events, &expected).await;
    assert_eq!(requests(&first), ["GET /watch?prefix=a%2F%FF"]);
    assert_eq!(requests(&second), ["GET /watch?prefix=a%2F%FF p2"]);
}

#[tokio::test]
async fn a_change_has_any_key_and_its_expiry_and_unknown_events_are_skipped() {
    let stream = position("p1")
        + "event: future\nid: p2\ndata: ?\n\n"
        + r#"data: {"key_base64":"/w==","version":"0000000000000001-n1.1","deleted":false,"expires_ms":7,"new":1}"#
        + "\n\n";
    let server = Server::start([Reply::OpenEvents(stream)]).await;
    let client = client(&[&server]);
    let mut events = client.watch(b"").await.unwrap();
    expect(&mut events, &["Progress @p2"]).await;
    let Some(Ok(WatchEvent::Put { key, expires_ms, .. })) = events.next().await else { panic!() };
    assert_eq!((key.as_bytes(), expires_ms), (&b"\xff"[..], Some(7)));
}

#[tokio::test]
async fn an_outage_is_reported_and_retried_but_a_rejection_ends_the_stream() {
    let server = Server::start([
        Reply::Events(position("p1")),
        Reply::Problem(503, ""),
        Reply::Break,
        Reply::Events(String::new()),
        Reply::Events(position("p2")),
        Reply::Problem(401, ""),
    ])
    .await;
    let client = client(&[&server]);
    let mut events = client.watch(b"").await.unwrap();
    expect(&mut events, &["Retrying @p1", "Retrying @p1", "Retrying @p1", "Progress @p2"]).await;
    let error = events.next().await.unwrap().unwrap_err();
    assert_matches!(error, WatchError::Failed(ClientError::BadRequest { status: 401, .. }));
    assert_eq!((events.next().await, events.position().unwrap().as_str()), (None, "p2"));
}

#[tokio::test]
async fn a_silent_connection_is_replaced_even_if_waits_are_canceled() {
    let replies = [Reply::OpenEvents(position("p1")), Reply::OpenEvents(position("p2"))];
    let server = Server::start(replies).await;
    let client = client(&[&server]);
    let mut events = client.watch(b"").await.unwrap();
    pause();
    assert!(timeout(Duration::from_secs(14), events.next()).await.is_err());
    assert_eq!(server.connections(), 1);
    advance(Duration::from_secs(2)).await;
    resume();
    expect(&mut events, &["Progress @p2"]).await;
}

#[tokio::test]
async fn a_lost_position_is_an_error_before_and_during_a_stream() {
    let server =
        Server::start([Reply::Problem(410, ""), Reply::Events(position("p1") + GONE)]).await;
    let client = client(&[&server]);
    let saved = "p0".parse().unwrap();
    assert_eq!(client.watch_after(b"", &saved).await.unwrap_err(), WatchError::Gone);
    let mut events = client.watch_after(b"", &saved).await.unwrap();
    assert_eq!(events.next().await, Some(Err(WatchError::Gone)));
    assert_eq!((events.next().await, events.position()), (None, None));
    assert_eq!(requests(&server), ["GET /watch?prefix= p0"; 2]);
}

#[tokio::test]
async fn nodes_without_watches_are_skipped_or_named_in_the_error() {
    let old = Server::start(vec![Reply::Problem(501, ""); 3]).await;
    let new = Server::start([Reply::OpenEvents(position("p1"))]).await;
    client(&[&old, &new]).watch(b"").await.unwrap();
    let detail = format!("watches require a newer version of Quorate on {}", old.addr);
    let error = client(&[&old]).watch(b"").await.unwrap_err();
    assert_eq!(error, ClientError::BadRequest { status: 501, detail: detail.clone() }.into());
    let client = Client::fixed([old.addr, unused_addr().await], ClientOptions::default()).unwrap();
    let error = client.watch(b"").await.unwrap_err();
    assert_matches!(error, WatchError::Failed(ClientError::Unavailable { .. }));
    assert!(error.to_string().contains(&detail), "{error}");
}

#[tokio::test]
async fn an_invalid_stream_is_an_error() {
    let is_bad = |error| matches!(error, WatchError::Failed(ClientError::BadAnswer { .. }));
    for reply in [Reply::Problem(200, "<html>"), Reply::Events(change("a", 1, false))] {
        let server = Server::start([reply]).await;
        assert!(is_bad(client(&[&server]).watch(b"").await.unwrap_err()));
    }
    for rest in ["data: {}\n\n", "id\n\n", "id: a b\n\n", &"x".repeat(100_000)] {
        let server = Server::start([Reply::OpenEvents(position("p1") + rest)]).await;
        let client = client(&[&server]);
        assert!(is_bad(client.watch(b"").await.unwrap().next().await.unwrap().unwrap_err()));
    }
}

#[tokio::test]
async fn a_listing_follows_the_first_position_and_is_repeated_when_the_position_is_lost() {
    let during_listing =
        [position("p1"), change("a", 1, false), change("c", 3, false), change("d", 3, false)];
    let server = Server::start([
        Reply::Events(during_listing.concat()),
        Reply::Problem(200, r#"{"keys":[{"key":"a","version":"0000000000000002-n1.1"}],"next":"a","complete":true}"#),
        Reply::Problem(200, r#"{"keys":[{"key":"b","version":"0000000000000002-n1.1"}],"complete":true}"#),
        Reply::Problem(410, ""),
        Reply::OpenEvents(position("p2") + &change("b", 1, false) + &change("e", 5, false)),
        Reply::Problem(200, r#"{"keys":[],"complete":false}"#),
        Reply::Problem(
            200,
            r#"{"keys":[{"key":"a","version":"0000000000000002-n1.1"},
                {"key":"c","version":"0000000000000004-n1.1"}],"complete":true}"#,
        ),
    ])
    .await;
    let client = client(&[&server]);
    let mut events = client.list_and_watch(b"").await.unwrap();
    expect(&mut events, &["put a 2 @none", "put b 2 @none", "Synced @p1"]).await;
    expect(&mut events, &["put c 3 @p1", "put d 3 @p1", "Retrying @none", "put c 4 @none"]).await;
    expect(&mut events, &["delete b None @none", "delete d None @none", "Synced @p2"]).await;
    expect(&mut events, &["put e 5 @p2"]).await;
    let watch = "GET /watch?prefix=";
    let list = "GET /keys?prefix=&strict=true";
    let resumed = "GET /watch?prefix= p1";
    let second_page = "GET /keys?prefix=&after=a&strict=true";
    assert_eq!(requests(&server), [watch, list, second_page, resumed, watch, list, list]);
}
