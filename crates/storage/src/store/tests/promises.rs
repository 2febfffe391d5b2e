use std::assert_matches;

use super::*;

fn promising() -> (FaultFs, Store) {
    let (fs, store) = store();
    store.expect_promises();
    (fs, store)
}

fn promise(store: &Store, number: u64, timestamp: u64) -> Option<Applied> {
    store.promise(0, &key(number), &version(timestamp), Timestamp::ZERO).unwrap();
    turn(store);
    completions(store).pop().unwrap().1
}

fn write(store: &Store, number: u64, timestamp: u64) -> Option<Applied> {
    let bounds = Bounds { floor: Timestamp::from_bits(1), horizon: Timestamp::ZERO };
    store.apply_within(bounds, 0, key(number), record(timestamp)).unwrap();
    turn(store);
    completions(store).pop().unwrap().1
}

fn merge(store: &Store, number: u64, timestamp: u64) -> Option<Applied> {
    store.apply(0, key(number), record(timestamp)).unwrap();
    turn(store);
    completions(store).pop().unwrap().1
}

const fn below(timestamp: u64) -> Option<Applied> {
    Some(Applied::Below(Timestamp::from_bits(timestamp)))
}

#[test]
fn nothing_below_a_promise_is_accepted_and_nothing_greater_counts_as_an_ack_for_it() {
    let (_, store) = promising();
    put(&store, 1, 5);
    assert_eq!(promise(&store, 1, 5), below(5), "it holds as much");
    assert_eq!(promise(&store, 1, 10), Some(Applied::Stored));
    assert_eq!(promise(&store, 1, 9), below(10));
    assert_eq!(write(&store, 1, 8), below(10));
    assert_eq!(merge(&store, 1, 8), None, "to be tried again");
    assert_eq!(store.promises_in_the_way(), [(key(1), version(10))]);
    assert_eq!(store.promises_in_the_way(), []);
    assert_eq!(write(&store, 1, 5), Some(Applied::Stored), "it is held");
    assert_eq!(write(&store, 1, 11), Some(Applied::Stored));
    assert_eq!(write(&store, 1, 8), below(11), "a later record is no ack");
    assert_eq!(merge(&store, 1, 8), Some(Applied::Superseded(version(11))));
    assert_eq!(write(&store, 2, 8), Some(Applied::Stored), "another key");
}

#[test]
fn a_write_below_the_floor_is_told_the_greater_of_the_floor_and_the_version_held() {
    let (_, store) = promising();
    put(&store, 1, 20);
    put(&store, 2, 5);
    let bounds = Bounds { floor: Timestamp::from_bits(10), horizon: Timestamp::ZERO };
    for (number, expected) in [(1, 20), (2, 10), (3, 10)] {
        store.apply_within(bounds, 0, key(number), record(5)).unwrap();
        turn(&store);
        assert_eq!(completions(&store).pop().unwrap().1, below(expected), "key {number}");
    }
}

#[test]
fn a_promise_survives_restarts_snapshots_and_compaction() {
    let (fs, store) = promising();
    assert_eq!(promise(&store, 1, 1_000_000), Some(Applied::Stored));
    let mut store = store;
    for with_snapshot in [false, true] {
        for timestamp in 1..200 {
            put(&store, 2 + timestamp % 3, timestamp + u64::from(with_snapshot) * 1_000);
        }
        compact(&store);
        if with_snapshot {
            store.snapshot().unwrap();
        }
        drop(store);
        store = open(&fs).0;
        store.expect_promises();
        assert_eq!(store.promises(), 1);
        assert_eq!(write(&store, 1, 8), below(1_000_000), "{with_snapshot}");
    }
    assert_eq!(store.list_promises(None, 10).len(), 1);
}

#[test]
fn a_promise_is_kept_if_the_next_one_of_its_key_cannot_be_written() {
    let (fs, store) = promising();
    assert_eq!(promise(&store, 1, 1_000_000), Some(Applied::Stored));
    store.promise(0, &key(1), &version(2_000_000), Timestamp::ZERO).unwrap();
    let listed = store.list_promises(None, 10);
    assert_eq!(listed.iter().map(|it| it.2).collect::<Vec<_>>(), [version(1_000_000)]);

    let at = fs.operations();
    fs.set_fault(Some(Fault { at, kind: FaultKind::NoSpace, sticky: true, seed: 0 }));
    turn(&store);
    assert_eq!(completions(&store).pop().unwrap().1, None);
    fs.set_fault(None);
    for timestamp in 1..200 {
        put(&store, 2 + timestamp % 3, timestamp);
    }
    compact(&store);
    store.snapshot().unwrap();
    drop(store);
    let store = open(&fs).0;
    store.expect_promises();
    assert_eq!(write(&store, 1, 8), below(1_000_000));
}

#[test]
fn a_promise_is_forgotten_when_it_is_kept_and_below_the_floor_or_below_the_horizon() {
    let (_, store) = promising();
    for number in [1, 2, 3] {
        assert_eq!(promise(&store, number, 10), Some(Applied::Stored));
    }
    put(&store, 1, 12);
    store.forget_promises(Timestamp::from_bits(10));
    assert_eq!(store.promises(), 3);
    store.forget_promises(Timestamp::from_bits(11));
    assert_eq!(store.promises(), 2, "the key holds as much");
    store.keep_notes(0, Timestamp::from_bits(11), b"").unwrap();
    turn(&store);
    store.forget_promises(Timestamp::ZERO);
    assert_eq!(store.promises(), 0);
}

#[test]
fn a_read_cannot_write_back_what_was_passed_over_below_the_floor() {
    let (_, store) = promising();
    put(&store, 1, 12);
    let bounds = Bounds { floor: Timestamp::from_bits(11), horizon: Timestamp::ZERO };
    let write_back = |number, timestamp| {
        store.write_back(bounds, 0, &key(number), &record(timestamp)).unwrap();
        turn(&store);
        completions(&store).pop().unwrap().1
    };
    assert_eq!(write_back(1, 8), below(12));
    assert_eq!(write_back(2, 8), Some(Applied::Stored));
}

#[test]
fn a_full_table_rejects_new_keys_but_not_adopted_promises() {
    let (_, store) = promising();
    store.set_max_promises(1);
    assert_eq!(promise(&store, 1, 10), Some(Applied::Stored));
    let rejected = store.promise(0, &key(2), &version(10), Timestamp::ZERO);
    assert_matches!(rejected, Err(LogError::Busy { .. }));
    assert_eq!(promise(&store, 1, 11), Some(Applied::Stored), "the key has a promise already");
    store.adopt_promise(0, &key(2), &version(10)).unwrap();
    turn(&store);
    assert_eq!(completions(&store).pop().unwrap().1, Some(Applied::Stored));
    assert_eq!(store.promises(), 2);
}

#[test]
fn a_survey_tells_fulfilled_promises_from_open_ones() {
    let (_, store) = promising();
    put(&store, 2, 5);
    promise(&store, 1, 10);
    promise(&store, 2, 11);
    put(&store, 1, 10);
    let PromiseSurvey { fulfilled, open } = store.survey_promises();
    assert_eq!(fulfilled, [Timestamp::from_bits(10)]);
    let [open] = &open[..] else { panic!("{open:?}") };
    assert_eq!((&open.key, open.version), (&key(2), version(11)));
    assert!(open.held_bytes > 0);
}

#[test]
fn pages_list_each_promise_once_in_token_order() {
    let (_, store) = promising();
    (0..300).for_each(|number| _ = promise(&store, number, 10));
    let mut tokens = Vec::new();
    loop {
        let page = store.list_promises(tokens.last().copied(), 7);
        tokens.extend(page.iter().map(|(token, ..)| *token));
        if page.len() < 7 {
            break;
        }
    }
    let mut expected: Vec<_> = (0..300).map(|number| store.token(&key(number))).collect();
    expected.sort_unstable();
    assert_eq!(tokens, expected);
}

#[test]
fn a_review_in_steps_covers_each_promise_once() {
    let (_, store) = promising();
    (0..300).for_each(|number| _ = promise(&store, number, 10));
    (0..100).for_each(|number| _ = write(&store, number, 10));
    let mut from = Some(0);
    let mut open = Vec::new();
    let mut steps = 0;
    while let Some(token) = from {
        let before = store.promises();
        let review = store.review_promises(Timestamp::from_bits(11), token, 20);
        let reviewed = before - store.promises() + review.survey.open.len();
        assert!(reviewed >= 20 || review.next.is_none(), "{reviewed}");
        steps += 1;
        open.extend(review.survey.open.into_iter().map(|it| it.key));
        from = review.next;
    }
    // A step takes whole shards, and the tokens of these keys crowd in a few of them.
    assert!(steps >= 3, "{steps}");
    let mut expected: Vec<_> = (100..300).map(key).collect();
    open.sort();
    expected.sort();
    assert_eq!((open, store.promises()), (expected, 200));
}

#[test]
fn promises_are_removed_with_their_range() {
    let (_, store) = promising();
    promise(&store, 1, 10);
    promise(&store, 2, 10);
    let token = store.token(&key(1));
    assert!(store.forget(&[token..=token], usize::MAX).unwrap());
    assert_eq!(store.list_promises(None, 10), [(store.token(&key(2)), key(2), version(10))]);
}

fn promise_ahead(store: &Store, number: u64, record: u64, next: u64) -> Option<Applied> {
    store.promise_ahead(0, &key(number), &version(record), Timestamp::from_bits(next)).unwrap();
    turn(store);
    completions(store).pop().unwrap().1
}

#[test]
fn a_promise_is_made_ahead_only_on_top_of_the_newest_record_and_promise() {
    let (_, store) = promising();
    (1..=3).for_each(|number| _ = write(&store, number, 5));
    write(&store, 2, 6);
    promise(&store, 3, 7);
    assert_eq!(promise_ahead(&store, 1, 5, 10), Some(Applied::Stored));
    assert_eq!(write(&store, 1, 8), below(10));
    for number in 2..=4 {
        assert_eq!(promise_ahead(&store, number, 5, 10), below(10), "key {number}");
    }
}

#[test]
fn only_a_promise_that_was_made_ahead_and_covers_no_other_is_released() {
    let (_, store) = promising();
    (1..=3).for_each(|number| _ = write(&store, number, 5));
    (1..=2).for_each(|number| _ = promise_ahead(&store, number, 5, 10));
    promise(&store, 3, 10);
    store.adopt_promise(0, &key(2), &version(7)).unwrap();
    store.release_promise(&key(1), &version(9));
    assert_eq!(store.survey_promises().open.len(), 3);
    (1..=3).for_each(|number| store.release_promise(&key(number), &version(10)));
    assert!(
        store.list_promises(None, 9).iter().any(|(_, it, at)| (it, *at) == (&key(1), version(5)))
    );
    store.forget_promises(Timestamp::from_bits(11));
    let left = store.list_promises(None, 9);
    assert!(left.len() == 2 && left.iter().all(|(_, it, _)| *it != key(1)));
}
