//! Requests and answers without the parts that ask.

use super::*;
use crate::testing::{MS, id, origin};

const ROOM: usize = 2;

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
    assert!(ping(&mut routing, "n2", Waiter::Status).1);
    assert!(ping(&mut routing, "n3", Waiter::Nothing).1, "another peer has room");
    assert_eq!(routing.in_flight(id("n2")), ROOM + 2);
    for call in routing.calls_to(id("n2")) {
        assert!(routing.end_call(call).is_some());
    }
    assert_eq!(routing.in_flight(id("n2")), 0);
    assert!(routing.end_call(refused).is_none(), "a call ends once");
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
    let (mut routing, start) = (routing(), origin());
    routing.set_timer(start + MS * 2, Timer::Call(1));
    routing.set_timer(start + MS, Timer::Read(2));
    routing.set_timer(start + MS, Timer::Write(3));
    routing.set_timer(start + MS, Timer::Write(4));
    routing.clear_timer(start + MS, Timer::Write(4));
    assert_eq!(routing.poll_timer(start), None);
    let fired: Vec<_> = std::iter::from_fn(|| routing.poll_timer(start + MS)).collect();
    assert_eq!(fired, [Timer::Write(3), Timer::Read(2)]);
    assert_eq!(routing.next_wake(), Some(start + MS * 2));
}

#[test]
fn a_call_that_has_ended_leaves_no_timer_behind() {
    let mut routing = routing();
    let (call, _) = ping(&mut routing, "n2", Waiter::Status);
    let deadline = origin() + MS;
    routing.limit_call(call, deadline);
    assert_eq!(routing.next_wake(), Some(deadline));
    routing.end_call(call);
    assert_eq!(routing.next_wake(), None);
}
