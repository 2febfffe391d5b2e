use std::ops::Range;

use super::*;
use crate::testing::{MS, START_MS, Surroundings, id, key, version};

const LIMIT: usize = 32;

/// A node whose clock is 10 s past `version(0)`.
fn surroundings(nodes: usize) -> Surroundings {
    let mut surroundings = Surroundings::new(nodes);
    surroundings.pass(10_000 * MS);
    surroundings
}

/// A table with a promise for each of these milliseconds.
fn table(fulfilled: Range<u64>, open: Range<u64>) -> PromiseTable {
    let open_promise = |ms: u64| OpenPromise::new(key(&ms.to_string()), version(ms), 0);
    PromiseTable {
        limit: Some(LIMIT),
        fulfilled: fulfilled.rev().map(|ms| version(ms).timestamp).collect(),
        open: open.rev().map(open_promise).collect(),
        ..PromiseTable::default()
    }
}

fn review(table: PromiseTable, surroundings: &mut Surroundings) -> Cleanup {
    Upkeep::default().reviewed(table, &mut surroundings.context())
}

fn starts_review(upkeep: &mut Upkeep, floor: Timestamp, surroundings: &mut Surroundings) -> bool {
    upkeep.run(floor, &mut surroundings.context());
    !surroundings.stores().is_empty()
}

#[test]
fn a_table_that_is_less_than_half_full_is_left_alone() {
    assert_eq!(review(table(0..7, 7..15), &mut surroundings(1)), Cleanup::default());
}

#[test]
fn the_floor_rises_just_above_the_older_half_of_the_fulfilled_promises() {
    let cleanup = review(table(9_000..9_016, 0..0), &mut surroundings(1));
    assert_eq!(cleanup.floor, Some(version(9_007).timestamp.next()));
}

#[test]
fn a_review_continues_after_a_pause_or_many_requests_and_decides_on_all_its_parts() {
    let mut upkeep = Upkeep::default();
    let mut surroundings = surroundings(1);
    let step = |upkeep: &mut Upkeep, surroundings: &mut Surroundings| {
        let cx = &mut surroundings.context();
        upkeep.run(Timestamp::ZERO, cx);
        surroundings.store_requests()
    };
    let from = |from| [StoreOp::ReviewPromises { floor: Timestamp::ZERO, from }];
    assert_eq!(step(&mut upkeep, &mut surroundings), from(0));
    let first = PromiseTable { next: Some(5), ..table(9_000..9_008, 0..0) };
    assert_eq!(upkeep.reviewed(first, &mut surroundings.context()), Cleanup::default());
    assert_eq!(step(&mut upkeep, &mut surroundings), []);
    surroundings.pass(STEP_INTERVAL);
    assert_eq!(step(&mut upkeep, &mut surroundings), from(5));

    let second = PromiseTable { next: Some(9), ..table(9_008..9_012, 0..0) };
    upkeep.reviewed(second, &mut surroundings.context());
    upkeep.count_request();
    assert_eq!(step(&mut upkeep, &mut surroundings), from(9));
    let cleanup = upkeep.reviewed(table(9_012..9_016, 0..0), &mut surroundings.context());
    assert_eq!(cleanup.floor, Some(version(9_007).timestamp.next()));
    surroundings.pass(REVIEW_INTERVAL);
    assert_eq!(step(&mut upkeep, &mut surroundings), from(0));
}

#[test]
fn the_floor_stays_in_the_past() {
    let past = Timestamp::from_wall_ms(START_MS + 10_000 - MIN_FLOOR_LAG_MS);
    assert_eq!(review(table(9_976..9_992, 0..0), &mut surroundings(1)).floor, Some(past));
    assert_eq!(review(table(9_990..10_022, 0..0), &mut surroundings(1)).floor, None);
}

#[test]
fn a_few_fulfilled_promises_raise_the_floor_only_in_a_full_table() {
    assert_eq!(review(table(0..2, 9_900..9_929), &mut surroundings(1)).floor, None);
    assert!(review(table(0..2, 9_900..9_930), &mut surroundings(1)).floor.is_some());
}

#[test]
fn open_promises_are_settled_oldest_first_unless_they_are_recent() {
    let settled = review(table(0..0, 8_998..9_014), &mut surroundings(1)).settle;
    assert_eq!(settled, [8_998, 8_999, 9_000].map(|ms| (key(&ms.to_string()), version(ms))));
}

#[test]
fn a_node_settles_the_keys_of_which_it_is_the_first_owner_before_others() {
    let mut surroundings = surroundings(3);
    let settled = review(table(0..0, 0..32), &mut surroundings).settle;
    let ring = surroundings.context().ring;
    let is_first = |key: &Key| ring.owners_of_key(key.as_bytes()).next() == Some(&id("n1"));
    let expected = table(0..0, 0..32).open.iter().filter(|it| is_first(&it.key)).count();
    assert!(expected > 0 && settled.len() == expected, "{settled:?}");
    assert!(settled.iter().all(|(key, _)| is_first(key)));

    let mut rest = table(0..0, 0..64);
    rest.open.retain(|promise| !is_first(&promise.key));
    assert!(!review(rest, &mut surroundings).settle.is_empty());
}

#[test]
fn a_rebuild_that_is_blocked_settles_many_open_promises_at_once() {
    let mut upkeep = Upkeep::default();
    let mut surroundings = surroundings(1);
    let mut settled = |open: Range<u64>, is_blocking: bool| {
        let mut table = table(0..0, open);
        table.blocking.extend(is_blocking.then(|| (key("0"), version(0))));
        let cx = &mut surroundings.context();
        cx.is_voting = false;
        upkeep.reviewed(table, cx).settle.len()
    };
    assert_eq!(settled(0..1_000, false), 0);
    assert_eq!(settled(0..MANY_OPEN as u64 - 1, true), 0);
    assert_eq!(settled(0..1_000, false), MAX_UNSIZED, "the blocked batch may be pausing");
}

#[test]
fn a_limited_number_of_keys_is_settled_at_a_time() {
    let mut upkeep = Upkeep::default();
    let mut surroundings = surroundings(1);
    surroundings.limits().settling_keys = 3;
    assert_eq!(upkeep.reviewed(table(0..0, 0..32), &mut surroundings.context()).settle.len(), 3);
    assert_eq!(upkeep.reviewed(table(0..0, 0..32), &mut surroundings.context()).settle, []);
    assert_eq!(surroundings.times_full(Capacity::SettlingKeys), 1);
}

#[test]
fn large_records_are_settled_a_few_at_a_time() {
    let mut upkeep = Upkeep::default();
    let mut surroundings = surroundings(1);
    let mut large = table(0..0, 0..32);
    large
        .open
        .iter_mut()
        .for_each(|promise| promise.held_bytes = Limits::default().settling_bytes as u64 / 2);
    assert_eq!(upkeep.reviewed(large.clone(), &mut surroundings.context()).settle.len(), 2);
    assert_eq!(upkeep.reviewed(large.clone(), &mut surroundings.context()).settle, []);
    large.open.pop();
    upkeep.settled(&key("0"), true, &Limits::default());
    assert!(starts_review(&mut upkeep, Timestamp::ZERO, &mut surroundings));
    assert_eq!(
        upkeep.reviewed(large, &mut surroundings.context()).settle,
        [(key("2"), version(2))]
    );
}

#[test]
fn a_node_that_is_being_rebuilt_does_not_settle_the_promises_that_it_adopted() {
    let mut surroundings = surroundings(1);
    surroundings.is_voting = false;
    assert_eq!(review(table(0..0, 0..64), &mut surroundings).settle, []);
}

#[test]
fn many_requests_or_a_new_floor_cause_an_early_review_and_a_failure_does_not() {
    let mut upkeep = Upkeep::default();
    let mut surroundings = surroundings(1);
    let floor = upkeep.reviewed(table(0..16, 16..32), &mut surroundings.context()).floor.unwrap();
    upkeep.settled(&key("16"), false, &Limits::default());
    assert!(!starts_review(&mut upkeep, Timestamp::ZERO, &mut surroundings));
    assert!(starts_review(&mut upkeep, floor, &mut surroundings));
    upkeep.reviewed(table(0..0, 0..0), &mut surroundings.context());
    for _ in 0..LIMIT / 8 {
        assert!(!starts_review(&mut upkeep, floor, &mut surroundings));
        upkeep.count_request();
    }
    assert!(starts_review(&mut upkeep, floor, &mut surroundings));
}

#[test]
fn a_blocking_promise_is_settled_after_a_second() {
    let mut upkeep = Upkeep::default();
    let mut surroundings = surroundings(3);
    let blocking = vec![(key("cat"), version(5))];
    let table = PromiseTable { blocking: blocking.clone(), ..PromiseTable::default() };
    assert_eq!(upkeep.reviewed(table.clone(), &mut surroundings.context()).settle, []);
    surroundings.pass(999 * MS);
    assert_eq!(upkeep.reviewed(table.clone(), &mut surroundings.context()).settle, []);
    surroundings.pass(MS);
    assert_eq!(upkeep.reviewed(table.clone(), &mut surroundings.context()).settle, blocking);
    surroundings.pass(1_000 * MS);
    assert_eq!(
        upkeep.reviewed(table, &mut surroundings.context()).settle,
        [],
        "it is being settled"
    );
}

#[test]
fn a_crowded_table_rejects_only_further_keys_without_a_majority() {
    let mut upkeep = Upkeep::default();
    let mut surroundings = surroundings(3);
    upkeep.reviewed(table(0..0, 0..16), &mut surroundings.context());
    assert!(!upkeep.rejects(&key("new"), &surroundings.context()));
    for peer in ["n2", "n3"] {
        surroundings.mark_down(id(peer));
    }
    assert!(upkeep.rejects(&key("new"), &surroundings.context()));
    assert!(!upkeep.rejects(&key("15"), &surroundings.context()), "it has an open promise");
    upkeep.reviewed(table(0..0, 0..15), &mut surroundings.context());
    assert!(!upkeep.rejects(&key("new"), &surroundings.context()));
}
