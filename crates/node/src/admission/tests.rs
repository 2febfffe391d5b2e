use quorate_quorum::Quorum;

use super::*;
use crate::{
    request::Action,
    testing::{MS, Surroundings, key},
};

fn read() -> KeyRequest {
    KeyRequest {
        commit_time: Default::default(),
        key: key("cat"),
        action: Action::Read,
        quorum: Quorum::new(3, 2, 2, true).unwrap(),
        mode: crate::request::header::Mode::Plain,
        wait_for_owners: false,
        scale: crate::request::TimeoutScale::FIXED,
        extras: None,
        timeout: MS * 800,
    }
}

fn script() -> KeyRequest {
    let eval = quorate_redis::Command::new(["EVAL", "", "1", "k"].map(Into::into).into());
    let operation = quorate_redis::Operation::new("k".into(), vec![eval.unwrap()]).unwrap();
    KeyRequest { action: Action::Update(crate::Update::Redis(operation.into())), ..read() }
}

/// Creates an `Admission` whose two slots are both taken. `max_in_flight` limits running and queued requests
/// together.
fn admission(surroundings: &mut Surroundings, max_in_flight: usize) -> Admission {
    let mut admission = Admission::new(
        &NodeOptions { max_in_flight: 2, ..NodeOptions::default() },
        &Limits::default(),
    );
    surroundings.options().max_in_flight = max_in_flight;
    for request in [1, 2] {
        assert!(admission.admit(request, read(), 0, &mut surroundings.context()).is_some());
    }
    admission
}

#[test]
fn a_slow_script_gives_up_its_slot_once() {
    let mut surroundings = Surroundings::new(3);
    let mut admission = admission(&mut surroundings, 9);
    let cx = &mut surroundings.context();
    for (request, body) in [(3, script()), (4, read()), (5, read())] {
        admission.admit(request, body, 0, cx);
    }
    admission.ended(1, cx);
    assert_eq!(admission.next(cx).map(|it| it.0), Some(3));
    assert!(admission.next(cx).is_none());
    admission.release_slow_script(3);
    assert_eq!(admission.next(cx).map(|it| it.0), Some(4));
    admission.ended(3, cx);
    assert!(admission.next(cx).is_none());
}

#[test]
fn requests_wait_for_their_turn_and_get_what_is_left_of_their_time() {
    let mut surroundings = Surroundings::new(3);
    let mut admission = admission(&mut surroundings, 4);
    for request in [3, 4] {
        assert!(admission.admit(request, read(), 0, &mut surroundings.context()).is_none());
    }
    assert_eq!((admission.queued(), surroundings.actions()), (2, vec![]));
    assert!(admission.next(&mut surroundings.context()).is_none(), "two are running");
    surroundings.pass(MS * 10);
    admission.left(1);
    let (request, body) = admission.next(&mut surroundings.context()).expect("there is room");
    assert_eq!((request, body.timeout), (3, MS * 790));
    let waits = admission.waits();
    assert_eq!((waits.count(), waits.sum()), (3, MS * 10), "two did not wait");
    assert!(admission.next(&mut surroundings.context()).is_none());
}

#[test]
fn a_request_without_room_in_the_queue_is_refused_at_once() {
    let mut surroundings = Surroundings::new(3);
    let mut admission = admission(&mut surroundings, 2);
    assert!(admission.admit(3, read(), 0, &mut surroundings.context()).is_none());
    let reply = Box::new(Refusal::Overloaded.into());
    assert_eq!(surroundings.actions(), [crate::Output::Reply { request: 3, reply }]);
    assert_eq!(surroundings.counters().refused_overloaded, 1);
}

#[test]
fn a_write_is_refused_while_the_queued_values_leave_no_room_for_it() {
    let mut surroundings = Surroundings::new(3);
    let mut admission = admission(&mut surroundings, 10);
    surroundings.limits().queued_bytes = 7;
    let write = || KeyRequest { action: Action::Put("meow".into()), ..read() };
    for (request, body) in [(3, write()), (4, write()), (5, read())] {
        admission.admit(request, body, 0, &mut surroundings.context());
    }
    assert_eq!(surroundings.replies(), [(4, Refusal::Overloaded.into())]);
    assert_eq!(surroundings.times_full(Capacity::QueuedBytes), 1);

    admission.left(1);
    assert!(admission.next(&mut surroundings.context()).is_some());
    admission.admit(6, write(), 0, &mut surroundings.context());
    assert_eq!((admission.queued(), surroundings.replies()), (2, vec![]));
}

#[test]
fn a_request_that_has_waited_too_long_is_refused() {
    let mut surroundings = Surroundings::new(3);
    let mut admission = admission(&mut surroundings, 4);
    admission.admit(3, read(), 0, &mut surroundings.context());
    surroundings.pass(MS * 600);
    admission.left(1);
    assert!(admission.next(&mut surroundings.context()).is_none());
    assert_eq!((admission.queued(), surroundings.actions().len()), (0, 1));
}

#[test]
fn a_full_queue_delays_neither_other_tokens_nor_the_small_requests_beside_scripts() {
    let other = Sender::with_token(b"other");
    for (flood, sender) in [(read(), other), (script(), other), (script(), Sender::ANONYMOUS)] {
        let mut surroundings = Surroundings::new(3);
        let options = NodeOptions { max_in_flight: 16, ..NodeOptions::default() };
        let mut admission = Admission::new(&options, &Limits::default());
        surroundings.options().max_in_flight = 32;
        surroundings.options().max_requests = 32;
        for request in 0..40 {
            admission.admit(request, flood.clone(), 0, &mut surroundings.context());
        }
        assert_eq!((admission.queued(), surroundings.replies().len()), (16, 8));
        surroundings.pass(MS * 550);
        let cx = &mut surroundings.context();
        admission.admit(sender.id(99), read(), 32, cx);
        assert_eq!(admission.next(cx).map(|it| it.0), Some(sender.id(99)));
        assert!(admission.next(cx).is_none());
    }
}

#[test]
fn requests_that_stay_open_after_their_replies_count_against_their_own_token() {
    let mut surroundings = Surroundings::new(3);
    let mut admission = Admission::new(&NodeOptions::default(), &Limits::default());
    surroundings.options().max_requests = 32;
    let cx = &mut surroundings.context();
    for request in 0..32 {
        assert!(admission.admit(request, read(), 0, cx).is_some());
        admission.left(request);
    }
    let light = Sender::with_token(b"light");
    // Transactions can open far more operations than the limit.
    for (number, open) in [(0, 32), (1, 64)] {
        assert!(admission.admit(99, read(), open, cx).is_none());
        assert!(admission.admit(light.id(number), read(), open, cx).is_some());
    }
    let admitted = (2..32).filter(|it| admission.admit(light.id(*it), read(), 64, cx).is_some());
    assert!(admitted.count() < 4, "the light token has a share too");
}

#[test]
fn the_items_of_a_batch_wait_with_their_whole_timeout_while_new_batches_are_rejected() {
    let mut surroundings = Surroundings::new(3);
    let mut admission = admission(&mut surroundings, 2);
    let batch = Sender::ANONYMOUS.on_connection(1);
    let item = KeyRequest { scale: TimeoutScale::DEFAULT, ..read() };
    admission.admit(batch.id(3), item, usize::from(u16::MAX), &mut surroundings.context());
    surroundings.pass(MS * 900);
    let cx = &mut surroundings.context();
    let admitted = [batch, Sender::with_token(b"other")]
        .map(|it| admission.admits_batch(it, MS * 800, 0, cx.options, cx.now.instant));
    assert_eq!(admitted, [false, true]);
    admission.left(1);
    assert_eq!(admission.next(cx).map(|it| it.1.timeout), Some(MS * 800));
}
