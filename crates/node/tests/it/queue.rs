use std::{assert_matches, time::Duration};

use quorate_node::{NodeOptions, Refusal, Rejection, Reply};

use crate::world::{TIMEOUT, World, id, key, quorum, without_anti_entropy, written};

const MS: Duration = Duration::from_millis(1);
/// The least limit of an overloaded node.
const MIN_LIMIT: usize = 64;

/// Three nodes, of which the first admits as few requests at once as it ever does.
fn overloaded(options: NodeOptions) -> World {
    let mut world = World::new(3, options);
    for _ in 0..2 {
        written(world.put(id(1), "cat", "meow", quorum(false)));
        world.lag(id(1), MS * 100);
        world.run(MS * 150); // a new window begins with the next request
    }
    assert_eq!(world.node(id(1)).admitted(), MIN_LIMIT);
    world
}

fn begin(world: &mut World, count: usize) -> Vec<u64> {
    (0..count).map(|i| world.begin_put(id(1), &format!("key-{i}"), 4, TIMEOUT)).collect()
}

#[track_caller]
fn assert_overloaded(world: &mut World, request: u64) {
    assert!(world.is_answered(request));
    let reply = world.answer_to(request);
    assert_matches!(reply, Reply::Rejected(Rejection::Refused(Refusal::Overloaded)));
}

#[test]
fn p8_requests_beyond_the_limit_run_later_in_the_order_in_which_they_came() {
    let mut world = overloaded(without_anti_entropy());
    world.set_link_delay(MS * 50);
    let requests = begin(&mut world, 164);
    assert_eq!(world.node(id(1)).queued_requests(), 100);
    assert_eq!(world.node(id(1)).open_requests(), 164);
    world.run_open(MS * 250);
    let are_answered = |world: &World, range: &[u64]| {
        range.iter().filter(|request| world.is_answered(**request)).count()
    };
    assert_eq!(are_answered(&world, &requests[..128]), 128);
    assert_eq!(are_answered(&world, &requests[144..]), 0);
    for request in requests {
        written(world.answer_to(request));
    }
    world.run(MS * 3_000);
    assert_eq!(world.node(id(1)).open_requests(), 0);
}

#[test]
fn p8_a_request_that_would_wait_in_vain_is_refused_at_once() {
    let mut world = overloaded(without_anti_entropy());
    world.set_link_delay(TIMEOUT); // so long that nothing ends in time
    let running = begin(&mut world, MIN_LIMIT);
    let first = world.begin_put(id(1), "first", 4, TIMEOUT);
    let hasty = world.begin_put(id(1), "hasty", 4, MS * 80);
    let patient = world.begin_put(id(1), "patient", 4, TIMEOUT * 60);
    world.run_open(MS * 59);
    assert!(!world.is_answered(hasty));
    world.run_open(MS);
    assert_overloaded(&mut world, hasty);
    let late = world.begin_put(id(1), "late", 4, MS * 80);
    assert_overloaded(&mut world, late);

    world.run_open(MS * 440);
    let last = world.begin_put(id(1), "last", 4, TIMEOUT);
    world.run_open(MS);
    let late = world.begin_put(id(1), "late", 4, TIMEOUT);
    assert_overloaded(&mut world, late);

    // No request waits for so long that too little time is left, however long its timeout is.
    world.run_open(MS * 98);
    assert!(!world.is_answered(first) && !world.is_answered(patient));
    world.run_open(MS);
    assert_overloaded(&mut world, first);
    assert_overloaded(&mut world, patient);

    // The last one runs after 300 ms, with the rest of its time.
    world.run_open(MS * 699);
    assert!(!world.is_answered(last));
    world.run_open(MS);
    let is_failed = |reply| matches!(reply, Reply::WriteFailed { .. });
    assert!(world.is_answered(last) && is_failed(world.answer_to(last)));
    assert!(running.into_iter().all(|request| is_failed(world.answer_to(request))));
    world.run(MS * 5_000);
}

#[test]
fn p8_a_request_that_has_waited_too_long_is_not_started_even_if_there_is_room() {
    let mut world = overloaded(without_anti_entropy());
    world.set_link_delay(MS * 50);
    let running = begin(&mut world, MIN_LIMIT);
    let brief = world.begin_put(id(1), "brief", 4, MS * 132); // it would run when it has to be refused
    world.run_open(MS * 100);
    assert_overloaded(&mut world, brief);
    for request in running {
        written(world.answer_to(request));
    }
    world.run(MS * 3_000);
    assert!((1..=3).all(|node| world.held(id(node), &key("brief")).is_none()));
}

#[test]
fn p8_the_limit_falls_when_requests_time_out_while_others_wait() {
    let mut world = overloaded(without_anti_entropy());
    while world.node(id(1)).admitted() < 3 * MIN_LIMIT {
        written(world.put(id(1), "cat", "meow", quorum(false)));
        world.run(MS * 101);
    }
    world.set_link_delay(MS * 50);
    let admitted = world.node(id(1)).admitted();
    let quick = begin(&mut world, admitted);
    let slow = begin(&mut world, MIN_LIMIT);
    world.run_open(MS * 99);
    world.set_link_delay(MS * 380);
    world.run_open(MS * 600);
    let more = begin(&mut world, admitted + MIN_LIMIT); // so that some are queued
    assert!(world.node(id(1)).queued_requests() > 0);
    let before = world.node(id(1)).admitted();
    world.set_link_delay(MS);
    let failed = slow
        .into_iter()
        .filter(|request| matches!(world.answer_to(*request), Reply::WriteFailed { .. }));
    assert!(failed.count() > MIN_LIMIT / 2);
    quick.into_iter().for_each(|request| drop(written(world.answer_to(request))));
    world.run_open(MS * 101);
    let one_more = world.begin_put(id(1), "one-more", 4, TIMEOUT);
    assert!(world.node(id(1)).admitted() < before);
    more.into_iter().chain([one_more]).for_each(|request| drop(world.answer_to(request)));
    world.run(MS * 3_000);
}

#[test]
fn p8_requests_are_refused_when_the_queue_is_too_long_for_its_pace() {
    let mut world = overloaded(without_anti_entropy());
    world.set_link_delay(MS * 50);
    // About 64 requests end in a window of a tenth of a second.
    for request in begin(&mut world, MIN_LIMIT * 4) {
        written(world.answer_to(request));
    }
    let requests = begin(&mut world, MIN_LIMIT * 8);
    let refused = requests.iter().filter(|request| world.is_answered(**request)).count();
    assert!((MIN_LIMIT * 2..MIN_LIMIT * 4).contains(&refused), "{refused}");
    for request in requests {
        match world.answer_to(request) {
            Reply::Rejected(Rejection::Refused(Refusal::Overloaded)) => {}
            reply => drop(written(reply)),
        }
    }
    world.run(MS * 3_000);
}

#[test]
fn p8_queued_requests_and_their_bytes_count_toward_the_limits() {
    let mut world = overloaded(NodeOptions { max_in_flight: 70, ..without_anti_entropy() });
    world.set_link_delay(MS * 50);
    let mut requests = begin(&mut world, MIN_LIMIT);
    requests.extend([8, 8, 8, 7].map(|mib| world.begin_put(id(1), "large", mib << 20, TIMEOUT)));
    let larger = world.begin_put(id(1), "larger", 2 << 20, TIMEOUT);
    assert_overloaded(&mut world, larger);
    requests.extend(begin(&mut world, 2));
    let one_more = world.begin_put(id(1), "one-more", 4, TIMEOUT);
    assert_overloaded(&mut world, one_more);
    for request in requests {
        written(world.answer_to(request));
    }
    world.run(MS * 3_000);
}
