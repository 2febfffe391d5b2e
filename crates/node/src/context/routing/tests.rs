//! Requests and answers without the parts that ask.

use quorate_quorum::Round;

use super::*;
use crate::{
    context::waiters::{ClusterCall, DirectCall, DirectTimer},
    testing::{MS, id, origin},
};

const ROOM: usize = 2;
static START: std::sync::LazyLock<Instant> = std::sync::LazyLock::new(origin);

fn routing() -> Routing {
    let options = NodeOptions { max_peer_requests: ROOM, ..NodeOptions::default() };
    Routing::new(id("n1"), &options)
}

fn ping(routing: &mut Routing, to: &str, waiter: Waiter) -> (u64, bool) {
    routing.call(MS, id(to), PeerRequest::Ping { wall_ms: 0 }, waiter, origin())
}

#[test]
fn a_request_to_the_node_itself_does_not_leave_the_machine() {
    let mut routing = routing();
    let (call, _) = ping(&mut routing, "n1", Waiter::Nothing);
    assert_eq!(routing.poll_output(), None);
    let body = PeerRequest::Ping { wall_ms: 0 };
    assert_eq!(routing.poll_internal(), Some(Internal::Request { call, body }));
}

#[test]
fn a_peer_with_too_many_requests_gets_status_requests_alone() {
    let mut routing = routing();
    let calls: Vec<_> = (0..ROOM).map(|_| ping(&mut routing, "n2", Waiter::Nothing)).collect();
    assert!(calls.iter().all(|(_, is_sent)| *is_sent));
    let (refused, is_sent) = ping(&mut routing, "n2", Waiter::Nothing);
    assert!(!is_sent);
    assert_eq!(routing.poll_internal(), Some(Internal::Unsent { call: refused }));
    assert!(ping(&mut routing, "n2", Waiter::Cluster(ClusterCall::Status)).1);
    assert!(ping(&mut routing, "n3", Waiter::Nothing).1, "another peer has room");
    assert_eq!(routing.in_flight(id("n2")), ROOM + 1);
    for call in routing.calls_to(id("n2")) {
        assert!(routing.end_call(call).is_some());
    }
    assert_eq!(routing.in_flight(id("n2")), 0);
    assert!(routing.end_call(refused).is_none(), "a call ends once");
}

fn put(routing: &mut Routing, bytes: usize) -> u64 {
    let record = quorate_record::Record::live(crate::testing::version(1), vec![7; bytes]);
    let body = PeerRequest::Put { key: crate::testing::key("cat"), record, hint_for: None };
    routing
        .call(
            100 * MS,
            id("n2"),
            body,
            Waiter::Direct(DirectCall::Write { id: 1, phase: Round::First }),
            *START,
        )
        .0
}

/// The requests that are sent by the time `at`, each with the time that it has left.
fn sent(routing: &mut Routing, at: Duration) -> Vec<(u64, Duration)> {
    routing.send_backlog(*START + at);
    let request = |output| match output {
        Output::Send { envelope, .. } => match envelope.message {
            PeerMessage::Request { id, time_left, .. } => (id, time_left),
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    };
    std::iter::from_fn(|| routing.poll_output()).map(request).collect()
}

#[test]
fn the_requests_of_clients_wait_for_room_in_order_unless_they_have_ended() {
    let mut routing = routing();
    let calls = [0; 6].map(|bytes| put(&mut routing, bytes));
    assert_eq!(sent(&mut routing, MS).len(), ROOM);
    routing.end_call(calls[2]);
    assert!(routing.give_up_waiting(calls[3]) && !routing.give_up_waiting(calls[0]));
    assert_eq!(routing.poll_internal(), Some(Internal::Unsent { call: calls[3] }));
    routing.end_call(calls[0]);
    assert!(!routing.has_room(id("n2"), 0), "a new request would overtake");
    assert_eq!(sent(&mut routing, 30 * MS), [(calls[4], 70 * MS)]);
    calls.iter().for_each(|call| _ = routing.end_call(*call));
    assert!(!routing.has_backlog() && routing.in_flight(id("n2")) == 0);
}

#[test]
fn a_small_value_does_not_wait_behind_large_ones() {
    let mut routing =
        Routing::new(id("n1"), &NodeOptions { max_peer_bytes: 1_024, ..NodeOptions::default() });
    let [first, second, small] = [1_024, 600, 2].map(|bytes| put(&mut routing, bytes));
    assert_eq!(sent(&mut routing, MS), [(first, 100 * MS), (small, 100 * MS)]);
    routing.end_call(first);
    assert_eq!(sent(&mut routing, MS), [(second, 99 * MS)]);
}

#[test]
fn answers_have_the_fence_and_those_of_disputed_nodes_do_not_count() {
    let mut routing = routing();
    let origin = Origin::Peer { node: id("n2"), via: 7, id: 3, format: crate::WireFormat::Base };
    let answer = |routing: &mut Routing| {
        routing.respond(origin, PeerResponse::Found(None));
        routing.poll_output()
    };
    let expected = |fence, body| {
        let message = PeerMessage::Response { id: 3, fence, format: WireFormat::Base, body };
        Some(Output::Respond { via: 7, envelope: message.into() })
    };
    assert_eq!(answer(&mut routing), expected(1, PeerResponse::Found(None)));
    routing.raise_fence();
    assert_eq!(answer(&mut routing), expected(2, PeerResponse::Found(None)));
    assert_eq!(routing.set_disputed([id("n1")].into()), [id("n1")]);
    assert_eq!(routing.set_disputed([id("n1")].into()), []);
    let uncounted = PeerResponse::Uncounted(Box::new(PeerResponse::Found(None)));
    assert_eq!(answer(&mut routing), expected(2, uncounted));
}

#[test]
fn timers_fire_in_order_once_their_time_has_come() {
    let mut routing = routing();
    let start = origin();
    routing.set_timer(start + MS * 2, Timer::Call(1));
    routing.set_timer(start + MS, Timer::Direct(DirectTimer::Read(2)));
    routing.set_timer(start + MS, Timer::Direct(DirectTimer::Write(3)));
    routing.set_timer(start + MS, Timer::Direct(DirectTimer::Write(4)));
    routing.clear_timer(start + MS, Timer::Direct(DirectTimer::Write(4)));
    assert_eq!(routing.poll_timer(start), None);
    let fired: Vec<_> = std::iter::from_fn(|| routing.poll_timer(start + MS)).collect();
    assert_eq!(fired, [Timer::Direct(DirectTimer::Write(3)), Timer::Direct(DirectTimer::Read(2))]);
    assert_eq!(routing.next_wake(), Some(start + MS * 2));
}

#[test]
fn a_call_that_has_ended_leaves_no_timer_behind() {
    let mut routing = routing();
    let (call, _) = ping(&mut routing, "n2", Waiter::Cluster(ClusterCall::Status));
    let deadline = origin() + MS;
    routing.limit_call(call, deadline);
    assert_eq!(routing.next_wake(), Some(deadline));
    routing.end_call(call);
    assert_eq!(routing.next_wake(), None);
}
