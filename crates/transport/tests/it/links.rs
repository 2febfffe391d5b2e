use std::{assert_matches, net::SocketAddr, sync::Arc, time::Duration};

use quorate_protocol::PeerMessage;
use quorate_record::NodeId;
use quorate_transport::{
    Acceptor, DialError, Dialer, Identity, Incoming, Link, PeerHandler, PeerLinks, SendError,
    StreamEnd, StreamOptions, Trust,
};
use tokio::{
    net::TcpListener,
    sync::mpsc::{self, UnboundedReceiver, UnboundedSender},
};

use crate::listener::{Listener, id, identity, messages_of, ping, pong, soon};

#[derive(Debug, PartialEq)]
enum Event {
    Connected { peer: NodeId, incarnation: u64 },
    Lost { peer: NodeId, reason: String },
    Messages { peer: NodeId, messages: Vec<PeerMessage> },
    Unreachable { peer: NodeId, reason: String },
}

struct Report(UnboundedSender<Event>);

impl PeerHandler for Report {
    fn connected(&self, peer: NodeId, incarnation: u64) {
        self.0.send(Event::Connected { peer, incarnation }).unwrap();
    }

    fn lost(&self, peer: NodeId, reason: &StreamEnd) {
        self.0.send(Event::Lost { peer, reason: reason.to_string() }).unwrap();
    }

    fn received(&self, peer: NodeId, incoming: Incoming) {
        let messages = messages_of(incoming);
        self.0.send(Event::Messages { peer, messages }).unwrap();
    }

    fn unreachable(&self, peer: NodeId, reason: &DialError) {
        self.0.send(Event::Unreachable { peer, reason: reason.to_string() }).unwrap();
    }
}

fn dialer() -> (Dialer, UnboundedReceiver<Event>) {
    let (sender, events) = mpsc::unbounded_channel();
    (Dialer::new(identity("n1"), Trust::default(), Arc::new(Report(sender))), events)
}

fn link_to(addr: SocketAddr) -> (Link, UnboundedReceiver<Event>) {
    let (dialer, events) = dialer();
    (dialer.link(id("n2"), addr.into()), events)
}

async fn next(events: &mut UnboundedReceiver<Event>) -> Event {
    soon(events.recv()).await.unwrap()
}

fn connected(peer: &str) -> Event {
    Event::Connected { peer: id(peer), incarnation: 0x5f0c_21aa }
}

#[tokio::test]
async fn a_peer_that_dies_is_lost_at_once_and_connected_to_again() {
    let mut listener = Listener::of_n2(StreamOptions::default()).await;
    let (link, mut events) = link_to(listener.addr);
    for _ in 0..3 {
        assert_eq!(next(&mut events).await, connected("n2"));
        link.send(&ping(1).into()).unwrap();
        let dies = listener.stream().await;
        drop(dies);
        let Event::Lost { peer, reason } = next(&mut events).await else { panic!() };
        assert_eq!(peer, id("n2"));
        assert_eq!(link.send(&ping(2).into()), Err(SendError::NotConnected));
        assert_eq!(link.last_error(), Some(reason));
        assert!(!link.is_other_cluster());
    }
    assert_eq!(next(&mut events).await, connected("n2"));
    assert!(link.is_connected());
}

#[tokio::test]
async fn a_request_without_an_answer_is_not_repeated_on_the_next_connection() {
    let mut listener = Listener::of_n2(StreamOptions::default()).await;
    let (link, mut events) = link_to(listener.addr);
    for number in 0..3 {
        assert_eq!(next(&mut events).await, connected("n2"));
        link.send(&ping(number).into()).unwrap();
        let (asked, mut requests) = mpsc::unbounded_channel();
        let stream = listener.stream().await;
        let serving =
            tokio::spawn(stream.serve(move |incoming| asked.send(messages_of(incoming)).unwrap()));
        assert_eq!(soon(requests.recv()).await, Some(vec![ping(number)]));
        serving.abort();
        assert_matches!(next(&mut events).await, Event::Lost { .. });
    }
}

#[tokio::test]
async fn answers_reach_the_handler() {
    let mut listener = Listener::of_n2(StreamOptions::default()).await;
    let (link, mut events) = link_to(listener.addr);
    assert_eq!(next(&mut events).await, connected("n2"));
    link.send(&ping(7).into()).unwrap();
    let stream = listener.stream().await;
    let outbox = stream.outbox();
    let (asked, mut requests) = mpsc::unbounded_channel();
    tokio::spawn(stream.serve(move |incoming| asked.send(messages_of(incoming)).unwrap()));
    assert_eq!(soon(requests.recv()).await, Some(vec![ping(7)]));
    outbox.send(&pong(7).into()).unwrap();
    let answer = Event::Messages { peer: id("n2"), messages: vec![pong(7)] };
    assert_eq!(next(&mut events).await, answer);
}

#[tokio::test]
async fn a_peer_that_is_not_there_fails_sends_at_once_until_it_comes() {
    let free = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = free.local_addr().unwrap();
    drop(free);
    let (link, mut events) = link_to(addr);
    assert_eq!(link.send(&ping(1).into()), Err(SendError::NotConnected));
    let Event::Unreachable { peer, reason } = next(&mut events).await else { panic!() };
    assert_eq!(peer, id("n2"));
    assert!(reason.starts_with("cannot connect to 127.0.0.1:"), "{reason}");
    assert_eq!(link.queued_bytes(), 0);
}

/// Without the notes, the waits between these attempts would add up to half an hour.
#[tokio::test]
async fn a_link_dials_early_when_its_peer_is_known_to_be_up() {
    let other = Identity { fingerprint: 8, ..identity("n2") };
    let acceptor = Acceptor::new(other, [id("n1")], Trust::default(), StreamOptions::default());
    let listener = Listener::start(acceptor).await;
    let (mut dialer, mut events) = dialer();
    dialer.options.longest_wait = Duration::from_hours(1);
    let link = dialer.link(id("n2"), listener.addr.into());
    for _ in 0..16 {
        assert_matches!(next(&mut events).await, Event::Unreachable { .. });
        link.note_peer_is_up();
    }
}

#[tokio::test]
async fn a_refused_link_keeps_the_reason() {
    let other = Identity { fingerprint: 8, ..identity("n2") };
    let acceptor = Acceptor::new(other, [id("n1")], Trust::default(), StreamOptions::default());
    let listener = Listener::start(acceptor).await;
    let (link, mut events) = link_to(listener.addr);
    for _ in 0..2 {
        let Event::Unreachable { reason, .. } = next(&mut events).await else { panic!() };
        assert!(reason.contains("refused with 421: node n1 has cluster fingerprint"), "{reason}");
        assert_eq!(link.last_error(), Some(reason));
        assert!(link.is_other_cluster());
    }
}

#[tokio::test]
async fn a_stopped_link_ends_its_connection_and_says_nothing_more() {
    let mut listener = Listener::of_n2(StreamOptions::default()).await;
    let (link, mut events) = link_to(listener.addr);
    assert_eq!(next(&mut events).await, connected("n2"));
    let stream = listener.stream().await;
    soon(link.stop()).await;
    let end = soon(stream.serve(|_| {})).await;
    assert_matches!(end, StreamEnd::ClosedByPeer);
    assert_eq!(soon(events.recv()).await, None);
}

#[tokio::test]
async fn each_peer_has_its_own_link() {
    let mut n2 = Listener::of_n2(StreamOptions::default()).await;
    let acceptor =
        Acceptor::new(identity("n3"), [id("n1")], Trust::default(), StreamOptions::default());
    let n3 = Listener::start(acceptor).await;
    let (dialer, mut events) = dialer();
    let peers = [(id("n2"), n2.addr), (id("n3"), n3.addr)];
    let links = PeerLinks::from_iter(peers.map(|(peer, addr)| dialer.link(peer, addr.into())));
    let mut up = [next(&mut events).await, next(&mut events).await];
    up.sort_by_key(|event| format!("{event:?}"));
    assert_eq!(up, [connected("n2"), connected("n3")]);
    assert!(links.get(id("n4")).is_none());
    links.get(id("n2")).unwrap().send(&ping(1).into()).unwrap();
    drop(n2.stream().await);
    assert_matches!(next(&mut events).await, Event::Lost { peer, .. } if peer == id("n2"));
    assert!(links.get(id("n3")).unwrap().is_connected());
    assert_eq!(links.iter().map(|link| link.peer()).collect::<Vec<_>>(), [id("n2"), id("n3")]);
    soon(links.stop()).await;
}

#[tokio::test]
async fn a_link_whose_handler_has_panicked_says_that_it_has_ended() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let closed_port = listener.local_addr().unwrap();
    drop(listener);
    let (link, events) = link_to(closed_port);
    assert!(!link.has_ended());
    drop(events); // which this handler takes for a reason to panic
    while !link.has_ended() {
        tokio::task::yield_now().await;
    }
}
