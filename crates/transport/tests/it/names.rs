//! Peers that are configured by name, and whose addresses change.

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use quorate_record::NodeId;
use quorate_transport::{
    Address, DialError, Dialer, Incoming, Link, PeerHandler, Resolver, Resolving, StreamEnd,
    StreamOptions, Trust,
};
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};

use crate::listener::{Listener, id, identity, soon};

/// Knows one name, and where it leads at present.
#[derive(Default)]
struct Names(Mutex<Vec<SocketAddr>>);

impl Names {
    fn set(&self, addrs: &[SocketAddr]) {
        *self.0.lock().unwrap() = addrs.to_vec();
    }
}

impl Resolver for Names {
    fn resolve<'a>(&'a self, name: &'a str, port: u16) -> Resolving<'a> {
        assert_eq!((name, port), ("db2", 9001));
        let addrs = self.0.lock().unwrap().clone();
        let found =
            if addrs.is_empty() { Err(io::Error::other("no such name")) } else { Ok(addrs) };
        Box::pin(async { found })
    }
}

#[derive(Debug, PartialEq)]
enum Event {
    Connected,
    Lost,
    Unreachable,
    Unresolved(String),
}

struct Report(UnboundedSender<Event>);

impl PeerHandler for Report {
    fn connected(&self, _: NodeId, _: u64) {
        self.0.send(Event::Connected).unwrap();
    }

    fn lost(&self, _: NodeId, _: &StreamEnd) {
        self.0.send(Event::Lost).unwrap();
    }

    fn received(&self, _: NodeId, _: Incoming) {}

    fn unreachable(&self, _: NodeId, _: &DialError) {
        self.0.send(Event::Unreachable).unwrap();
    }

    fn unresolved(&self, _: NodeId, reason: &io::Error) {
        self.0.send(Event::Unresolved(reason.to_string())).unwrap();
    }
}

fn link_to_db2(names: &Arc<Names>) -> (Link, UnboundedReceiver<Event>) {
    let (sender, events) = mpsc::unbounded_channel();
    let mut dialer = Dialer::new(identity("n1"), Trust::default(), Arc::new(Report(sender)));
    dialer.resolver = names.clone();
    (dialer.link(id("n2"), "db2:9001".parse::<Address>().unwrap()), events)
}

/// The next event that is not one of `expected`, which may come any number of times.
async fn after(events: &mut UnboundedReceiver<Event>, expected: &Event) -> Event {
    loop {
        let event = soon(events.recv()).await.unwrap();
        if event != *expected {
            return event;
        }
    }
}

#[tokio::test]
async fn a_peer_that_has_moved_is_found_by_its_name() {
    let names = Arc::new(Names::default());
    let (_link, mut events) = link_to_db2(&names);
    for _ in 0..3 {
        let mut listener = Listener::of_n2(StreamOptions::default()).await;
        names.set(&[listener.addr]);
        assert_eq!(
            after(&mut events, &Event::Unresolved("no such name".into())).await,
            Event::Connected
        );
        names.set(&[]);
        drop(listener.stream().await);
        assert_eq!(soon(events.recv()).await, Some(Event::Lost));
    }
}

#[tokio::test]
async fn a_name_without_an_address_is_a_peer_that_is_down() {
    let (link, mut events) = link_to_db2(&Arc::new(Names::default()));
    let unresolved = Event::Unresolved("no such name".into());
    assert_eq!(soon(events.recv()).await, Some(unresolved));
    assert_eq!(link.last_error().unwrap(), "db2:9001 has no address: no such name");
    assert!(!link.is_connected());
}

#[tokio::test]
async fn each_address_of_a_name_is_tried() {
    let closed = {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.local_addr().unwrap()
    };
    let listener = Listener::of_n2(StreamOptions::default()).await;
    let names = Arc::new(Names::default());
    names.set(&[closed, listener.addr]);
    let (_link, mut events) = link_to_db2(&names);
    assert_eq!(soon(events.recv()).await, Some(Event::Connected));
}
