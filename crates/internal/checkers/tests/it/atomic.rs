use crate::notation::{Bad, Example, Good, check_all, fault_name};
use quorate_checkers::{atomic, is_rewritten_tombstone};

const GOOD: &[Good] = &[
    ("one after another", "put 1 0..10 v1; get 20..30 = 1 v1; put 2 40..50 v2; get 60..70 = 2 v2"),
    ("no value, then a value", "get 0..10 = none; put 1 20..30 v1; get 40..50 = 1 v1"),
    (
        "a write takes effect once during concurrent reads",
        "put 1 0..10 v1; put 2 20..90 v2; get 30..40 = 1 v1; get 50..60 = 2 v2",
    ),
    (
        "concurrent writes take effect in the order that reads observe",
        "put 1 0..50 v2; put 2 0..50 v1; get 60..70 = 1 v2; get 80..90 = 1 v2",
    ),
    ("an unacked write that no read returned", "put 1 0..10 v1; put 2 20..?; get 30..40 = 1 v1"),
    (
        "an unacked write takes effect late",
        "put 1 0..?; put 2 10..20 v2; get 30..40 = 2 v2; get 50..60 = 1 v9",
    ),
    (
        "a value is replaced briefly by another one",
        "put 1 0..100 v1; put 2 40..60 v2; get 110..120 = 1 v1",
    ),
    (
        "three concurrent writes are read in one order",
        "put 1 0..99 v1; put 2 0..99 v2; put 3 0..99 v3; get 10..20 = 1 v1; get 30..40 = 2 v2; \
         get 50..60 = 3 v3",
    ),
    (
        "deleted, then written again",
        "put 1 0..10 v1; delete 2 20..30 v2; get 40..50 = none v2; put 3 60..70 v3; get 80..90 = 3 v3",
    ),
    (
        "a tombstone of an unacked delete",
        "put 1 0..10 v1; delete 2 20..?; get 30..40 = 1 v1; get 50..60 = none v7",
    ),
    (
        "two tombstones of two unacked deletes",
        "delete 1 0..?; delete 2 0..?; put 3 10..20 v3; get 30..40 = none v7; put 4 50..60 v8; \
         get 70..80 = none v9",
    ),
    (
        "the earlier tombstone belongs to the earlier delete",
        "delete 1 0..?; get 10..20 = none v7; put 3 30..40 v3; delete 2 50..?; get 70..80 = none v9",
    ),
    (
        "the same if the earlier tombstone has the greater version",
        "delete 1 0..?; get 10..20 = none v9; put 3 30..40 v3; delete 2 50..?; get 70..80 = none v7",
    ),
    ("a rejected write does not count", "put 1 0..10 v1; put 2 20..30 rejected; get 40..50 = 1 v1"),
    (
        "a key with an unclaimed write is excluded",
        "put 1 0..10 v1; put 2 20..30 v2 unclaimed; get 40..50 = 1 v1",
    ),
    ("an unclaimed read is excluded", "put 1 0..10 v1; get 20..30 = none unclaimed"),
    ("events in the same microsecond are concurrent", "put 1 0..10 v1; get 10..20 = none"),
];

const BAD: &[Bad] = &[
    (
        "a read during a write returns an older value than an earlier read",
        "put 1 0..10 v1; put 2 20..90 v2; get 30..40 = 2 v2; get 50..60 = 1 v1",
        &["ZoneWithin"],
    ),
    (
        "no value after an earlier read of one",
        "put 1 0..90 v1; get 10..20 = 1 v1; get 30..40 = none",
        &["ZoneWithin"],
    ),
    ("a read misses the write before it", "put 1 0..10 v1; get 20..30 = none", &["ZoneWithin"]),
    (
        "a replaced value reappears",
        "put 1 0..99 v1; put 2 0..99 v2; get 10..20 = 1 v1; get 30..40 = 2 v2; get 50..60 = 1 v1",
        &["ZoneWithin"],
    ),
    (
        "two readers see two writes in opposite orders",
        "put 1 0..99 v1; put 2 0..99 v2; get 10..20 = 1 v1; get 10..20 = 2 v2; get 30..40 = 2 v2; \
         get 30..40 = 1 v1",
        &["ZonesOverlap"],
    ),
    (
        "an acked write has no effect",
        "put 1 0..10 v1; put 2 20..30 v2; get 40..50 = 1 v1",
        &["ZoneWithin"],
    ),
    (
        "two values are read while the key has a third one",
        "put 1 0..10 v1; put 2 0..20 v2; put 3 0..50 v3; get 30..40 = 2 v2; get 60..70 = 3 v3; \
         get 80..90 = 1 v1",
        &["ZonesOverlap", "ZonesOverlap"],
    ),
    ("a value before it was written", "get 0..10 = 1 v1; put 1 20..30 v1", &["FromTheFuture"]),
    ("a value that was never written", "get 0..10 = 1 v1", &["Invented"]),
    ("a value of a rejected write", "put 1 0..5 rejected; get 10..20 = 1 v1", &["RejectedSeen"]),
    (
        "a deleted value reappears",
        "put 1 0..10 v1; delete 2 20..30 v2; get 40..50 = none v2; get 60..70 = 1 v1",
        &["ZonesOverlap"],
    ),
    (
        "one unacked delete wrote two tombstones",
        "delete 1 0..?; put 3 10..20 v3; get 30..40 = none v7; put 4 50..60 v8; get 70..80 = none v9",
        &["UnexplainedTombstone"],
    ),
    ("a tombstone and no delete", "get 0..10 = none v7", &["UnexplainedTombstone"]),
    (
        "a tombstone before the unacked delete began",
        "put 1 0..10 v1; get 20..30 = none v7; delete 2 40..?",
        &["UnexplainedTombstone"],
    ),
    (
        "a tombstone is read while the key has a value all the time",
        "put 1 0..10 v1; delete 2 20..?; get 5..30 = none v7; get 40..50 = 1 v1",
        &["UnexplainedTombstone"],
    ),
    (
        "a tombstone under the version of a put",
        "put 1 0..10 v1; get 20..30 = none v1",
        &["NoSuchDelete"],
    ),
    (
        "a write took effect twice, before and after another one",
        "put 1 0..?; get 10..20 = 1 v1; put 2 30..40 v2; get 50..60 = 2 v2; get 70..80 = 1 v3",
        &["ZonesOverlap"],
    ),
];

#[test]
fn example_histories_have_the_expected_violations() {
    check_all(GOOD, BAD, |example| atomic(&example.history, true, |op| example.claimed(op)));
}

#[test]
fn without_a_record_a_read_may_stand_for_any_delete_if_tombstones_are_purged() {
    let example = Example::parse("put 1 0..10 v1; delete 2 20..30 v2; get 40..50 = none");
    assert!(atomic(&example.history, false, |_| true).is_empty());
    let kept = atomic(&example.history, true, |_| true);
    assert_eq!(kept.iter().map(fault_name).collect::<Vec<_>>(), ["ZoneWithin", "ZoneWithin"]);

    let example = Example::parse("put 1 0..10 v1; get 20..30 = none; delete 2 40..50 v2");
    assert_eq!(atomic(&example.history, false, |_| true).len(), 1);
}

#[test]
fn only_the_tombstone_of_the_latest_delete_can_get_a_new_version() {
    for (text, is_rewritten) in [
        ("delete 1 0..10 v1; get 20..30 = none v1; get 40..50 = none v7", true),
        ("delete 1 0..?; get 20..30 = none v1; get 40..50 = none v7", true),
        ("put 1 0..10 v1; get 40..50 = none v7", false),
        ("delete 1 0..10 v1; put 2 20..30 v2; get 40..50 = none v7", false),
        ("delete 1 0..?; get 5..10 = none v1; put 2 20..30 v2; get 40..50 = none v7", false),
        ("get 0..10 = none v7; delete 1 20..?", false),
        ("delete 1 0..10 v1; put 2 5..20 v2; get 25..30 = 2 v2; get 40..50 = none v7", false),
    ] {
        let history = Example::parse(text).history;
        let violations = atomic(&history, false, |_| true);
        assert_eq!(violations.len(), 1, "{text}");
        assert_eq!(is_rewritten_tombstone(&history, &violations[0]), is_rewritten, "{text}");
    }
}
