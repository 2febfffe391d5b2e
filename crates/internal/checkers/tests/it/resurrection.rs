use crate::notation::{Bad, Good, check_all};
use quorate_checkers::resurrection;

const GOOD: &[Good] = &[
    ("deleted for good", "put 1 0..10 v1; delete 2 20..30 v2; get 40..50 = none v2; last none v2"),
    ("written again", "delete 1 0..10 v1; put 2 20..?; get 30..40 = 2 v5; last 2 v5"),
    (
        "written again under a lesser version, which is another fault",
        "delete 1 0..10 v9; put 2 20..30 v2; get 40..50 = 2 v2",
    ),
    ("a write concurrent with the delete won", "delete 1 0..20 v1; put 2 10..30 v2; last 2 v2"),
    ("a ghost of a write before the delete won", "put 1 0..?; delete 2 20..30 v2; last 1 v9"),
    (
        "an unacked delete does not count",
        "put 1 0..10 v1; delete 2 20..?; get 40..50 = 1 v1; last 1 v1",
    ),
    ("a read concurrent with the delete", "put 1 0..10 v1; delete 2 20..40 v2; get 30..50 = 1 v1"),
    (
        "a read of one replica before the end of the recovery",
        "put 1 0..10 v1; delete 2 20..30 v2; get 40..50 = 1 v1 r=1; settled 90",
    ),
    (
        "a read of one replica may miss a delete after the recovery",
        "put 1 0..10 v1; settled 20; delete 2 30..40 v2; get 50..60 = 1 v1 r=1",
    ),
];

const BAD: &[Bad] = &[
    (
        "the final value is a deleted one",
        "put 1 0..10 v1; delete 2 20..30 v2; last 1 v1",
        &["Resurrected"],
    ),
    (
        "a strict read returns a deleted value",
        "put 1 0..10 v1; delete 2 20..30 v2; get 40..50 = 1 v1",
        &["Resurrected"],
    ),
    (
        "a read of one replica returns a deleted value after the recovery",
        "put 1 0..10 v1; delete 2 20..30 v2; settled 40; get 50..60 = 1 v1 r=1",
        &["Resurrected"],
    ),
    (
        "a delete with fallbacks is undone",
        "put 1 0..10 v1; delete 2 20..30 v2 sloppy; settled 40; get 50..60 = 1 v1; last 1 v1",
        &["Resurrected", "Resurrected"],
    ),
    (
        "the deleted value has a greater version from a wrong clock",
        "put 1 0..10 v9; delete 2 20..30 v2; last 1 v9",
        &["Resurrected"],
    ),
    (
        "a concurrent write with a lesser version reappears after the delete",
        "put 1 0..40 v1; delete 2 20..50 v2; get 60..70 = 1 v1",
        &["Resurrected"],
    ),
    (
        "an old unacked write reappears from a hint",
        "put 1 0..?; delete 2 20..30 v2; settled 40; get 50..60 = 1 v1 r=1",
        &["Resurrected"],
    ),
];

#[test]
fn example_histories_have_the_expected_violations() {
    check_all(GOOD, BAD, |example| {
        resurrection(&example.history, &example.last, example.settled_us, |op| example.claimed(op))
    });
}
