//! Processes that introduce themselves, and peers of older versions that do not.

use std::{
    assert_matches,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use quorate_protocol::{Claim, ClusterId, Facts, Instance, Process};
use quorate_record::NodeId;
use quorate_transport::{
    Acceptor, Admission, DialError, Dialer, Incoming, Introduction, Link, PeerHandler, StreamEnd,
    StreamOptions, Trust,
};
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};

use crate::{
    listener::{Listener, id, identity, ping, soon},
    secrets::{A, knows},
};

fn introduction(number: u64, cluster: ClusterId) -> Introduction {
    Introduction::new(Process::new(Instance::new(number), None), cluster)
}

#[derive(Debug, PartialEq)]
enum Event {
    Admitted(Process),
    Facts(Facts),
    Connected,
    Unreachable(String),
}

/// n1, which introduces itself or, as an older version, does not.
struct N1 {
    events: UnboundedSender<Event>,
    own: Option<Introduction>,
    refuses: AtomicBool,
}

impl PeerHandler for N1 {
    fn connected(&self, _peer: NodeId, _incarnation: u64) {
        let _ = self.events.send(Event::Connected);
    }

    fn lost(&self, _peer: NodeId, _reason: &StreamEnd) {}

    fn received(&self, _peer: NodeId, incoming: Incoming) {
        if let Incoming::Facts(facts) = incoming {
            let _ = self.events.send(Event::Facts(facts));
        }
    }

    fn unreachable(&self, _peer: NodeId, reason: &DialError) {
        let _ = self.events.send(Event::Unreachable(reason.to_string()));
    }

    fn introduction(&self) -> Option<Introduction> {
        self.own.clone()
    }

    fn admit(&self, _peer: NodeId, process: Process) -> Admission<'_> {
        let _ = self.events.send(Event::Admitted(process));
        let refuses = self.refuses.load(Ordering::Relaxed);
        let first = Process::new(Instance::new(77), None);
        Box::pin(std::future::ready(if refuses { Err(first) } else { Ok(()) }))
    }
}

struct Pair {
    n2: Listener,
    _link: Link,
    events: UnboundedReceiver<Event>,
}

async fn pair(
    n1: Option<Introduction>,
    n2: Option<Introduction>,
    trust: Trust,
    refuses: bool,
) -> Pair {
    let options = StreamOptions::default();
    let acceptor = Acceptor::new(identity("n2"), [id("n1")], trust.clone(), options);
    let n2 = Listener::introducing(acceptor, n2).await;
    let (sender, events) = mpsc::unbounded_channel();
    let handler = Arc::new(N1 { events: sender, own: n1, refuses: refuses.into() });
    let link = Dialer::new(identity("n1"), trust, handler).link(id("n2"), n2.addr.into());
    Pair { n2, _link: link, events }
}

impl Pair {
    async fn next(&mut self) -> Event {
        soon(self.events.recv()).await.unwrap()
    }
}

fn facts(number: u64) -> Facts {
    Facts {
        number,
        claims: Some(vec![Claim::new(id("n3"), Process::new(Instance::new(3), None))]),
        ..Facts::default()
    }
}

#[tokio::test]
async fn a_connection_begins_when_both_processes_have_accepted_each_other() {
    for trust in [Trust::Loopback, knows(A)] {
        let [n1, n2] = [1, 2].map(|number| Some(introduction(number, ClusterId::provisional(7))));
        let mut pair = pair(n1.clone(), n2, trust, false).await;
        let accepted = pair.n2.stream().await;
        assert_eq!(accepted.introduction(), n1.as_ref());
        let process = Process::new(Instance::new(2), Some(pair.n2.addr));
        assert_eq!(pair.next().await, Event::Admitted(process));
        accepted.outbox().try_send_facts(&facts(1)).unwrap();
        accepted.outbox().send(&ping(1).into()).unwrap();
        accepted.outbox().try_send_facts(&facts(2)).unwrap();
        tokio::spawn(accepted.serve(|_| {}));
        assert_eq!(pair.next().await, Event::Facts(facts(1)));
        assert_eq!(pair.next().await, Event::Connected);
        assert_eq!(pair.next().await, Event::Facts(facts(2)));
    }
}

#[tokio::test]
async fn a_refused_process_is_told_of_the_other_one() {
    let [n1, n2] = [1, 2].map(|number| Some(introduction(number, ClusterId::provisional(7))));
    let mut pair = pair(n1, n2, Trust::Loopback, false).await;
    let accepted = pair.n2.stream().await;
    let addr = "127.0.0.1:9001".parse().ok();
    let refusal = Facts { rival: Some(Process::new(Instance::new(9), addr)), ..Facts::default() };
    accepted.outbox().try_send_facts(&refusal).unwrap();
    accepted.outbox().close();
    accepted.serve(|_| {}).await;
    assert_matches!(pair.next().await, Event::Admitted(_));
    assert_eq!(pair.next().await, Event::Facts(refusal));
    let Event::Unreachable(reason) = pair.next().await else { panic!() };
    assert!(reason.contains("another process runs as node n1 at 127.0.0.1:9001"), "{reason}");
}

#[tokio::test]
async fn a_node_does_not_use_a_connection_to_a_process_that_it_refuses() {
    let [n1, n2] = [1, 2].map(|number| Some(introduction(number, ClusterId::provisional(7))));
    let mut pair = pair(n1, n2, Trust::Loopback, true).await;
    let accepted = pair.n2.stream().await;
    accepted.outbox().try_send_facts(&facts(1)).unwrap();
    tokio::spawn(accepted.serve(|_| {}));
    assert_matches!(pair.next().await, Event::Admitted(_));
    assert_eq!(pair.next().await, Event::Facts(facts(1)));
    let Event::Unreachable(reason) = pair.next().await else { panic!() };
    assert!(reason.contains("another process runs as node n2"), "{reason}");
}

#[tokio::test]
async fn a_process_and_one_of_an_older_version_connect_as_before() {
    let new = || Some(introduction(1, ClusterId::confirmed(7)));
    for (n1, n2) in [(new(), None), (None, new()), (None, None)] {
        for trust in [Trust::Loopback, knows(A)] {
            let mut pair = pair(n1.clone(), n2.clone(), trust, true).await;
            let accepted = pair.n2.stream().await;
            assert_eq!(accepted.introduction(), None);
            assert!(accepted.outbox().try_send_facts(&facts(1)).is_err());
            assert_eq!(pair.next().await, Event::Connected);
        }
    }
}

#[tokio::test]
async fn nodes_of_another_cluster_are_refused_though_their_fingerprint_is_the_same() {
    let of = |number| Some(introduction(1, ClusterId::confirmed(number)));
    let mut pair = pair(of(7), of(8), Trust::Loopback, false).await;
    let Event::Unreachable(reason) = pair.next().await else { panic!() };
    let says = "refused with 421: header Quorate-Cluster-Id: node n1 belongs to cluster 0000000000000007, \
                node n2 to cluster 0000000000000008; check the addresses in nodes.json";
    assert!(reason.contains(says), "{reason}");
}
