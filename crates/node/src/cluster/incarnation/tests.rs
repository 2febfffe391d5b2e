use std::{assert_matches, time::Duration};

use super::*;
use crate::{
    context::waiters::Waiter,
    testing::{START_MS, Surroundings, id, key, record},
};

const OWN: u64 = 4;

fn incarnations(state: Notes) -> Incarnations {
    Incarnations::new(Writer { node: id("n1"), incarnation: OWN }, state)
}

fn voting() -> Incarnations {
    incarnations(Notes { counted: OWN, ..Notes::default() })
}

/// The status of a peer that has persisted the incarnation of this node.
fn status() -> Standing {
    Standing { noted: OWN, notes: 1, ..Standing::default() }
}

fn connect(incarnations: &mut Incarnations, peer: &str, surroundings: &mut Surroundings) -> News {
    incarnations.connected(id(peer), 1, &mut surroundings.context())
}

#[test]
fn a_new_incarnation_voids_what_the_peer_has_answered_before() {
    let mut incarnations = voting();
    let mut surroundings = Surroundings::new(3);
    assert_eq!(connect(&mut incarnations, "n2", &mut surroundings), News::default());
    let news = incarnations.learn(id("n2"), 2, &mut surroundings.context());
    assert_eq!(news, News { is_new_incarnation: true, voids_responses: true });
    assert!(incarnations.is_past(id("n2")), "the connection is from the first one");
    let news = incarnations.connected(id("n2"), 2, &mut surroundings.context());
    assert_eq!(news, News::default());
    assert!(!incarnations.is_past(id("n2")));
}

#[test]
fn an_answer_counts_once_a_status_with_its_fence_has_come() {
    let mut incarnations = voting();
    let mut surroundings = Surroundings::new(3);
    let _ = connect(&mut incarnations, "n2", &mut surroundings);
    let cx = &mut surroundings.context();
    let call = cx.call(Duration::ZERO, id("n2"), PeerRequest::RaiseFloor, Waiter::Nothing);
    let answer = PeerResponse::Found(None);
    assert_eq!(incarnations.check_fence(id("n2"), call, 2, answer.clone(), cx), None);
    assert_eq!(incarnations.check_fence(id("n2"), 99, 2, answer.clone(), cx), None);
    incarnations.status_received(id("n2"), &status(), cx);
    assert_eq!(incarnations.release(id("n2")), (vec![], true));
    incarnations.status_received(id("n2"), &Standing { notes: 2, ..status() }, cx);
    assert_eq!(incarnations.release(id("n2")), (vec![(call, answer.clone())], false));
    assert_eq!(incarnations.check_fence(id("n2"), call, 2, answer.clone(), cx), Some(answer));
}

#[test]
fn a_rejected_status_request_is_not_held_and_is_repeated_while_a_response_waits() {
    let mut incarnations = voting();
    let mut surroundings = Surroundings::new(3);
    let _ = connect(&mut incarnations, "n2", &mut surroundings);
    let cx = &mut surroundings.context();
    let call = cx.call(Duration::ZERO, id("n2"), PeerRequest::RaiseFloor, Waiter::Nothing);
    assert_eq!(incarnations.check_fence(id("n2"), call, 2, PeerResponse::Found(None), cx), None);
    let rejection = PeerResponse::Refused(Refusal::TooLate);
    assert_eq!(incarnations.check_fence(id("n2"), 99, 2, rejection.clone(), cx), Some(rejection));
    surroundings.store_requests();

    incarnations.repeat_status_request(id("n2"), &mut surroundings.context());
    assert_matches!(surroundings.store_requests()[..], [StoreOp::LastSequence]);
    surroundings.context().drop_call(call);
    incarnations.repeat_status_request(id("n2"), &mut surroundings.context());
    assert!(surroundings.store_requests().is_empty());
}

#[test]
fn a_status_is_told_once_the_incarnation_of_the_peer_is_durable() {
    let mut incarnations = voting();
    let mut surroundings = Surroundings::new(3);
    let origin = Origin::Peer { node: id("n2"), via: 1, id: 1, format: crate::WireFormat::Base };
    incarnations.status_requested(origin, id("n2"), 3, 10, &mut surroundings.context());
    let requests = surroundings.store_requests();
    let [StoreOp::SaveNotes { notes }] = &requests[..] else { panic!("{requests:?}") };
    assert!(incarnations.saved(notes.clone()), "the fence rises");
    incarnations.status_requested(origin, id("n2"), 3, 8, &mut surroundings.context());
    let responses = surroundings.responses();
    let [body] = &responses[..] else { panic!("{responses:?}") };
    let PeerResponse::Status { standing, .. } = body else { panic!("{body:?}") };
    assert_eq!((standing.noted, standing.remembered), (3, 10));
}

#[test]
fn a_peer_is_told_the_incarnations_of_others_unless_it_knows_them() {
    let mut surroundings = Surroundings::new(3);
    let lives = [("n1", OWN), ("n2", 3), ("n3", 1)].map(|(node, life)| (id(node), life));
    let mut answering =
        incarnations(Notes { counted: OWN, lives: lives.into(), ..Notes::default() });
    let mut asking = voting();
    let mut told = |asking: &mut Incarnations, answering: &mut Incarnations| {
        let origin =
            Origin::Peer { node: id("n2"), via: 1, id: 1, format: crate::WireFormat::Base };
        answering.status_requested(origin, id("n2"), 3, 0, &mut surroundings.context());
        let body = surroundings.responses().pop().expect("there is a response");
        let PeerResponse::Status { standing, .. } = body else { panic!("{body:?}") };
        asking.status_received(id("n1"), &standing, &mut surroundings.context());
        standing.lives
    };
    assert_eq!(told(&mut asking, &mut answering), lives);
    let known = asking.incarnations_digest_of(id("n1"));
    answering.note_knowledge(id("n2"), known);
    assert_eq!(
        told(&mut asking, &mut answering),
        lives[..1],
        "it still says that the cluster is new"
    );
    assert_eq!(asking.incarnations_digest_of(id("n1")), known);
    assert_eq!(told(&mut asking, &mut answering), lives, "what it knows was said for one request");
    let notes = Notes { lives: [(id("n3"), 2)].into(), ..Notes::default() };
    assert!(answering.saved(notes));
    answering.note_knowledge(id("n2"), known);
    let origin = Origin::Peer { node: id("n2"), via: 1, id: 1, format: crate::WireFormat::Base };
    answering.respond_with_status(origin, 0, known, &mut surroundings.context());
    let responses = surroundings.responses();
    let [body] = &responses[..] else { panic!("{responses:?}") };
    let PeerResponse::Status { standing, .. } = body else { panic!("{body:?}") };
    assert_eq!(standing.lives, [(id("n3"), 2)], "there is a new one");
}

#[test]
fn a_node_whose_peers_remember_more_than_its_disk_starts_a_new_incarnation() {
    for (incarnation, frames, above) in [(OWN, 7, None), (OWN, 8, Some(OWN)), (9, 0, Some(9))] {
        let mut incarnations = voting();
        let mut surroundings = Surroundings::new(3);
        let cx = &mut surroundings.context();
        incarnations.frames_counted(id("n2"), 7, cx);
        incarnations.compare_log(id("n2"), incarnation, frames, cx);
        assert_eq!(incarnations.is_voting(), above.is_none());
        let renewals = surroundings.actions().into_iter().filter_map(|action| match action {
            Output::Renew { above, .. } => Some(above),
            _ => None,
        });
        assert_eq!(renewals.collect::<Vec<_>>(), Vec::from_iter(above));
    }
}

#[test]
fn a_recovering_node_votes_after_exchanges_with_enough_voting_owners() {
    let mut incarnations = incarnations(Notes::default());
    let mut surroundings = Surroundings::new(3);
    let horizon = Timestamp::from_wall_ms(START_MS);
    for (exchange, peer) in [(1, "n2"), (2, "n3")] {
        let _ = connect(&mut incarnations, peer, &mut surroundings);
        let cx = &mut surroundings.context();
        let told = Standing { horizon, ..status() };
        incarnations.status_received(id(peer), &told, cx);
        assert!(!incarnations.votes_for(&key("cat"), cx));
        assert_eq!(incarnations.wanted([id(peer)].into_iter(), cx), [id(peer)]);
        incarnations.exchange_begun(id(peer), exchange);
    }
    incarnations.exchange_ended(id("n2"), 1, true, &mut surroundings.context());
    assert_eq!(surroundings.store_requests(), [], "one of two peers may lack a write");
    incarnations.exchange_ended(id("n3"), 2, true, &mut surroundings.context());
    assert!(incarnations.votes_for(&key("cat"), &surroundings.context()));
    let requests = surroundings.store_requests();
    let [StoreOp::SaveNotes { notes }] = &requests[..] else { panic!("{requests:?}") };
    assert_eq!((notes.counted, notes.horizon), (OWN, horizon));
    assert!(!incarnations.is_voting() && incarnations.purge_horizon() == Timestamp::ZERO);
    incarnations.saved(notes.clone());
    assert!(incarnations.is_voting() && incarnations.purge_horizon() == horizon);
}

#[test]
fn a_node_that_was_declared_gone_is_not_skipped_in_a_later_recovery() {
    let mut incarnations = voting();
    let mut surroundings = Surroundings::new(3);
    for peer in ["n2", "n3"] {
        incarnations.declare_gone(id(peer), &mut surroundings.context());
    }
    incarnations.set_standing(true, true);
    incarnations.end_recovery(&mut surroundings.context());
    assert_eq!(surroundings.store_requests(), []);
}

#[test]
fn a_node_that_was_declared_gone_is_not_skipped_once_it_votes_again() {
    let mut incarnations = incarnations(Notes::default());
    let mut surroundings = Surroundings::new(3);
    let _ = connect(&mut incarnations, "n2", &mut surroundings);
    let cx = &mut surroundings.context();
    incarnations.declare_gone(id("n2"), cx);
    for (is_recovering, wanted) in [(true, vec![]), (false, vec![id("n2")])] {
        incarnations.status_received(id("n2"), &Standing { is_recovering, ..status() }, cx);
        assert_eq!(incarnations.wanted([id("n2")].into_iter(), cx), wanted);
    }
}

#[test]
fn a_recovering_node_accepts_no_new_version_before_it_knows_the_floors_of_enough_owners() {
    let mut incarnations = incarnations(Notes::default());
    let mut surroundings = Surroundings::new(3);
    let version = record(0).version.timestamp;
    let floor = Timestamp::from_wall_ms(START_MS - 5);
    for peer in ["n2", "n3"] {
        let cx = &surroundings.context();
        assert!(incarnations.replica_status(&key("cat"), version, cx).write_floor > version);
        let told = Standing { floor, ..status() };
        incarnations.status_received(id(peer), &told, &mut surroundings.context());
    }
    let status = incarnations.replica_status(&key("cat"), version, &surroundings.context());
    assert_eq!(status.write_floor, floor);
}

#[test]
fn the_incarnation_of_a_peer_is_persisted_again_after_the_disk_has_refused_it() {
    let mut incarnations = voting();
    let mut surroundings = Surroundings::new(3);
    let origin = Origin::Peer { node: id("n2"), via: 1, id: 1, format: crate::WireFormat::Base };
    for _ in 0..2 {
        incarnations.status_requested(origin, id("n2"), 3, 10, &mut surroundings.context());
        let requests = surroundings.store_requests();
        let [StoreOp::SaveNotes { notes }] = &requests[..] else { panic!("{requests:?}") };
        assert_eq!(notes.lives[&id("n2")], 3);
        incarnations.not_saved();
    }
}
