use crate::notation::{Bad, Good, check_all, node};
use quorate_checkers::honest;

const GOOD: &[Good] = &[
    ("enough acks", "put 1 0..10 v1 from=n3,n1"),
    ("more acks than needed", "put 1 0..10 v1 w=1 from=n1,n2,n3"),
    ("fallbacks in a sloppy quorum", "put 1 0..10 v1 sloppy from=n1,n5"),
    ("absence from enough replicas", "get 0..10 = none from=n2,n3"),
    (
        "absence from a fallback that may have a hint below a purged delete",
        "delete 1 0..5 maybe sloppy; get 6..10 = none sloppy from=n1,n5",
    ),
    ("failures have no receipt", "put 1 0..10 rejected; delete 2 0..10 maybe; get 0..10 failed"),
    ("no answer from a coordinator that crashed", "put 1 0..?; get 0..?"),
];

const BAD: &[Bad] = &[
    ("answered twice", "put 1 0..10 v1 again", &["AnsweredAgain"]),
    ("never answered", "get 0..10 silent", &["Unanswered"]),
    ("a put gets the answer of a get", "put 1 0..10 failed", &["WrongAnswer"]),
    ("a get gets the answer of a put", "get 0..10 rejected", &["WrongAnswer"]),
    ("too few acks", "put 1 0..10 v1 from=n1", &["TooFew"]),
    ("an ack counted twice", "put 1 0..10 v1 from=n1,n1", &["CountedTwice", "TooFew"]),
    (
        "an ack counted twice although there are enough",
        "put 1 0..10 v1 from=n1,n2,n1",
        &["CountedTwice"],
    ),
    ("absence with too few nodes", "get 0..10 = none from=n2", &["TooFew"]),
    ("a value from too few nodes", "put 1 0..?; get 0..10 = 1 v1 from=n2", &["TooFew"]),
    ("a fallback in a strict receipt", "put 1 0..10 v1 from=n1,n5", &["NotAnOwner"]),
    (
        "absence from a fallback without a hint",
        "get 0..10 = none sloppy from=n1,n5",
        &["NotAnOwner"],
    ),
    (
        "absence from a fallback that can only have a rejected write",
        "delete 1 0..5 rejected sloppy; get 6..10 = none sloppy from=n1,n5",
        &["NotAnOwner"],
    ),
    ("a fallback in an answer to a strict request", "put 1 0..10 v1 loose from=n1,n5", &["Sloppy"]),
];

#[test]
fn example_histories_have_the_expected_violations() {
    check_all(GOOD, BAD, |example| {
        honest(&example.history, |_| ["n1", "n2", "n3"].map(node).into())
    });
}
