//! Verdicts on processes, with two or three nodes that exchange their facts.

use std::time::{Duration, Instant};

use quorate_record::Writer;
use quorate_ring::{Ring, RingNode};

use super::*;
use crate::{Input, Instance, NodeConfig, Output, PeerRequest, Verdict};

fn id(text: &str) -> NodeId {
    NodeId::new(text).unwrap()
}

fn process(number: u64) -> Process {
    Process::new(Instance::new(number), None)
}

#[expect(clippy::disallowed_methods, reason = "any instant will do as the origin of a test")]
fn start() -> Now {
    Now { instant: Instant::now(), wall_ms: 1_700_000_000_000 }
}

fn later(now: Now, ms: u64) -> Now {
    Now { instant: now.instant + Duration::from_millis(ms), ..now }
}

/// n2 or n3 of a cluster of three, whose own process has the number of its name.
fn node(name: &str, now: Now) -> Node {
    let places = ["n1", "n2", "n3"].map(|name| RingNode::new(id(name)));
    let ring = Ring::new(places.into(), 8, 3).unwrap();
    let writer = Writer { node: id(name), incarnation: 1 };
    let mut config = NodeConfig::new(writer, ring);
    config.notes.counted = 1;
    config.identity = Some((process(name[1..].parse().unwrap()), ClusterId::confirmed(1)));
    Node::start(config, now)
}

fn open(
    node: &mut Node,
    connection: u64,
    peer: NodeId,
    process: Process,
    is_dialled: bool,
    now: Now,
) {
    node.handle_input(Input::ConnectionOpened { connection, peer, process, is_dialled }, now);
}

fn verdicts(node: &mut Node) -> Vec<Verdict> {
    std::iter::from_fn(|| node.instances.poll_verdict()).collect()
}

/// `from` responds to a status request that `to` has sent at `sent`.
fn respond(from: &mut Node, to: &mut Node, sent: Now, now: Now) {
    to.handle_input(Input::Facts { from: from.writer().node, facts: from.facts(now) }, now);
    to.instances.answered(from.writer().node, sent.instant);
    to.settle(now);
}

/// n2 with n1 and n3 connected, in both directions as they are.
fn connected(now: Now) -> Node {
    let mut n2 = node("n2", now);
    for (connection, peer, number) in [(1, "n1", 1), (2, "n3", 3)] {
        open(&mut n2, connection, id(peer), process(number), true, now);
        n2.handle_input(Input::Connected { peer: id(peer), incarnation: 1 }, now);
    }
    n2
}

#[test]
fn a_second_process_is_refused_when_the_first_answers_a_later_ping() {
    let now = start();
    let mut n2 = connected(now);
    assert_eq!(verdicts(&mut n2).len(), 2);
    n2.instances.answered(id("n1"), now.instant);
    let arrival = later(now, 100);
    open(&mut n2, 7, id("n1"), process(9), false, arrival);
    assert_eq!(verdicts(&mut n2), [], "the answer was to an earlier ping");
    n2.instances.answered(id("n1"), later(now, 101).instant);
    n2.handle_input(Input::Woken, later(now, 102));
    assert_eq!(verdicts(&mut n2), [Verdict::Refused { connection: 7, rival: process(1) }]);
    assert_eq!(n2.process_of(id("n1")), Some(process(1)));
}

#[test]
fn a_restarted_process_replaces_one_that_is_silent_for_a_second() {
    let now = start();
    let mut n2 = connected(now);
    verdicts(&mut n2);
    open(&mut n2, 7, id("n1"), process(9), false, now);
    n2.handle_input(Input::Woken, later(now, 900));
    assert_eq!(verdicts(&mut n2), []);
    n2.handle_input(Input::Woken, later(now, 1_151));
    assert_eq!(
        verdicts(&mut n2),
        [Verdict::Replaced { connection: 1, by: process(9) }, Verdict::Accepted { connection: 7 }]
    );
}

#[test]
fn a_replaced_process_that_comes_back_is_refused_once_so_that_it_starts_a_new_incarnation() {
    let now = start();
    let mut n2 = connected(now);
    open(&mut n2, 7, id("n1"), process(9), false, now);
    n2.handle_input(Input::Woken, later(now, 1_151));
    n2.handle_input(Input::ConnectionClosed { connection: 7 }, later(now, 1_200));
    verdicts(&mut n2);
    open(&mut n2, 8, id("n1"), process(1), true, later(now, 1_300));
    assert_eq!(verdicts(&mut n2), [Verdict::Refused { connection: 8, rival: process(9) }]);
    open(&mut n2, 9, id("n1"), process(1), true, later(now, 1_400));
    assert_eq!(verdicts(&mut n2), [Verdict::Accepted { connection: 9 }]);
}

#[test]
fn a_restarted_process_is_accepted_at_once_when_the_connections_of_the_first_have_ended() {
    let now = start();
    let mut n2 = connected(now);
    n2.handle_input(Input::ConnectionClosed { connection: 1 }, now);
    n2.handle_input(Input::Lost { peer: id("n1") }, now);
    verdicts(&mut n2);
    open(&mut n2, 7, id("n1"), process(9), false, now);
    assert_eq!(verdicts(&mut n2), [Verdict::Accepted { connection: 7 }]);
}

#[test]
fn a_refused_process_does_not_take_the_place_of_one_that_restarts() {
    let now = start();
    let mut n2 = connected(now);
    open(&mut n2, 7, id("n1"), process(9), false, now);
    n2.instances.answered(id("n1"), now.instant);
    n2.handle_input(Input::Woken, later(now, 1));
    n2.handle_input(Input::ConnectionClosed { connection: 1 }, later(now, 2));
    verdicts(&mut n2);
    for (connection, ms, is_accepted) in [(8, 3, false), (9, 29_000, false), (10, 31_000, true)] {
        open(&mut n2, connection, id("n1"), process(9), false, later(now, ms));
        let verdicts = verdicts(&mut n2);
        assert_eq!(verdicts == [Verdict::Accepted { connection }], is_accepted, "{verdicts:?}");
    }
    let mut n2 = connected(now);
    open(&mut n2, 7, id("n1"), process(9), false, now);
    n2.instances.answered(id("n1"), now.instant);
    n2.handle_input(Input::Woken, later(now, 1));
    n2.handle_input(Input::ConnectionClosed { connection: 1 }, later(now, 2));
    verdicts(&mut n2);
    open(&mut n2, 8, id("n1"), process(4), false, later(now, 3));
    assert_eq!(verdicts(&mut n2), [Verdict::Accepted { connection: 8 }], "it was never refused");
}

#[test]
fn a_second_process_is_refused_when_the_first_answers_another_node() {
    let now = start();
    let mut n2 = connected(now);
    let mut n3 = node("n3", now);
    n2.handle_input(Input::ConnectionClosed { connection: 1 }, now);
    open(&mut n3, 1, id("n1"), process(1), true, now);
    n3.handle_input(Input::Connected { peer: id("n1"), incarnation: 1 }, now);
    respond(&mut n3, &mut n2, now, now);
    verdicts(&mut n2);

    open(&mut n2, 7, id("n1"), process(9), false, later(now, 10));
    respond(&mut n3, &mut n2, later(now, 10), later(now, 11));
    assert_eq!(verdicts(&mut n2), [], "n1 may have died since it answered n3");
    n3.instances.answered(id("n1"), later(now, 20).instant);
    respond(&mut n3, &mut n2, later(now, 30), later(now, 31));
    assert_eq!(verdicts(&mut n2), [Verdict::Refused { connection: 7, rival: process(1) }]);
}

#[test]
fn of_two_processes_that_arrive_at_different_nodes_at_once_one_is_accepted() {
    let now = start();
    let mut n2 = connected(now);
    let mut n3 = node("n3", now);
    open(&mut n3, 1, id("n2"), process(2), true, now);
    n3.handle_input(Input::Connected { peer: id("n2"), incarnation: 1 }, now);
    n3.handle_input(Input::Lost { peer: id("n1") }, now);
    n2.handle_input(Input::ConnectionClosed { connection: 1 }, now);
    n2.handle_input(Input::Lost { peer: id("n1") }, now);
    respond(&mut n2, &mut n3, now, now);
    respond(&mut n3, &mut n2, now, now);
    verdicts(&mut n2);
    verdicts(&mut n3);

    let at = later(now, 10);
    open(&mut n2, 7, id("n1"), process(9), false, at);
    open(&mut n3, 7, id("n1"), process(8), false, at);
    respond(&mut n3, &mut n2, at, at);
    respond(&mut n2, &mut n3, at, at);
    assert_eq!(verdicts(&mut n2), []);
    assert_eq!(verdicts(&mut n3), [Verdict::Accepted { connection: 7 }]);
}

#[test]
fn a_node_with_two_accepted_processes_counts_in_no_quorum_until_one_has_gone() {
    let now = start();
    let mut n2 = connected(now);
    let mut n3 = node("n3", now);
    for peer in ["n1", "n2"] {
        n3.handle_input(Input::Lost { peer: id(peer) }, now);
    }
    open(&mut n3, 5, id("n1"), process(9), false, now);
    n3.handle_input(Input::Connected { peer: id("n1"), incarnation: 1 }, now);
    respond(&mut n3, &mut n2, now, now);
    assert!(n2.is_disputed(id("n1")) && !n2.is_disputed(id("n3")));
    n3.handle_input(Input::ConnectionClosed { connection: 5 }, now);
    respond(&mut n3, &mut n2, now, now);
    assert!(!n2.is_disputed(id("n1")));
}

#[test]
fn a_process_that_was_refused_starts_a_new_incarnation_when_it_is_accepted() {
    let now = start();
    let mut n1 = node("n1", now);
    let refusal = Facts { rival: Some(process(9)), ..Facts::default() };
    n1.handle_input(Input::Facts { from: id("n2"), facts: refusal }, now);
    assert_eq!(n1.rival(), Some((id("n2"), process(9))));
    let renews = |node: &mut Node| {
        let mut actions = std::iter::from_fn(|| node.poll_output());
        actions.any(|action| matches!(action, Output::Renew { .. }))
    };
    assert!(!renews(&mut n1));
    n1.handle_input(Input::Woken, later(now, 10_001));
    assert_eq!(n1.rival(), None, "no peer has refused it for a while");
    let facts = Facts { number: 1, ..Facts::default() };
    n1.handle_input(Input::Facts { from: id("n2"), facts }, now);
    assert!(renews(&mut n1), "its files may be the copy");
}

#[test]
fn claims_that_stay_the_same_are_told_for_a_while_and_then_left_out() {
    let now = start();
    let mut n2 = connected(now);
    let body = PeerRequest::Status { wall_ms: 0, incarnation: 1, progress: 0 };
    let status = PeerMessage::Request { id: 1, time_left: Duration::from_secs(1), body };
    let claims = |node: &mut Node, ms| node.facts_for(&status, later(now, ms)).unwrap().claims;
    assert_eq!(claims(&mut n2, 0).unwrap().len(), 2);
    assert!(claims(&mut n2, 1_000).is_some());
    n2.handle_input(Input::ConnectionClosed { connection: 1 }, later(now, 1_500));
    assert_eq!(claims(&mut n2, 1_500).unwrap().len(), 1);
    n2.environment.peers.heard(id("n3"), later(now, 4_000).instant);
    assert_eq!(claims(&mut n2, 4_600), None);
    open(&mut n2, 7, id("n3"), process(9), false, later(now, 4_700));
    assert_eq!(claims(&mut n2, 4_700).unwrap().len(), 2);
}

#[test]
fn facts_come_before_status_messages_alone() {
    let now = start();
    let mut n1 = node("n1", now);
    let id = 1;
    let time_left = Duration::from_secs(1);
    let ping = PeerMessage::Request { id, time_left, body: PeerRequest::Ping { wall_ms: 0 } };
    assert_eq!(n1.facts_for(&ping, now), None);
    let body = PeerRequest::Status { wall_ms: 0, incarnation: 1, progress: 0 };
    assert!(n1.facts_for(&PeerMessage::Request { id, time_left, body }, now).is_some());
}

#[test]
fn a_node_whose_peers_do_not_accept_it_yet_waits_for_what_they_know() {
    let now = start();
    let mut n2 = node("n2", now);
    let mut n3 = node("n3", now);
    open(&mut n3, 1, id("n1"), process(1), true, now);
    n3.handle_input(Input::Connected { peer: id("n1"), incarnation: 1 }, now);
    n3.instances.answered(id("n1"), later(now, 500).instant);

    open(&mut n2, 7, id("n1"), process(9), false, now);
    n2.handle_input(Input::Woken, later(now, 1_100));
    assert_eq!(verdicts(&mut n2), []);
    n2.handle_input(Input::Connected { peer: id("n3"), incarnation: 1 }, later(now, 1_100));
    respond(&mut n3, &mut n2, later(now, 1_100), later(now, 1_101));
    assert_eq!(verdicts(&mut n2), [Verdict::Refused { connection: 7, rival: process(1) }]);
}
