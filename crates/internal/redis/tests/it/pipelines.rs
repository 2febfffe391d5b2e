//! The order in which a connection's requests run, and the replies if some of them fail.

mod unordered;

use std::iter;

use proptest::{collection::vec, prelude::*, sample::select};
use quorate_record::Key;
use quorate_redis::{Completion, Reply, Work};

use crate::server::{Server, command, is_cancelled, try_again};

const STEPS: &[&str] = &[
    "INCR a",
    "INCR b",
    "GET a",
    "GET c",
    "SET c 5",
    "MSET a 1 c 2",
    "MGET a b",
    "MGET c b",
    "DEL a b",
    "EXISTS a c",
    "COPY a c REPLACE",
    "RENAMENX b c",
    "EVAL INCR_a+INCR_b 2 a b",
    "EVAL INCR_c 0",
    "EVAL INCR_a+INCR_c 1 a",
    "EVAL INCR_b 1 b",
    "RPUSH l x",
    "SADD c x",
    "LPOP l",
    "MULTI; INCR a; RPUSH l y; EXEC",
    "MULTI; INCR a; INCR c; EXEC",
    "MULTI; SET a 7; SET b 8; EXEC",
    "MULTI; INCR b; EVAL INCR_a 1 b; EXEC",
];

proptest! {
    #[test]
    fn a_pipeline_has_the_effect_of_its_requests_one_by_one(
        steps in vec(select(STEPS), 1..20),
        picks in vec(0..8_usize, 60),
        is_ordered: bool,
    ) {
        let [mut pipelined, mut sequential] = [is_ordered; 2].map(Server::new);
        let replies = pipelined.run_in_order(&steps.join("; "), picks.into_iter());
        let expected = steps.iter().flat_map(|it| sequential.run_in_order(it, iter::empty()));
        prop_assert_eq!(replies, Vec::from_iter(expected));
        prop_assert_eq!(pipelined.values, sequential.values);
    }

    #[test]
    fn every_state_of_the_store_is_that_after_some_of_the_first_requests(
        steps in vec(select(STEPS), 1..20),
        down in prop::option::of(select(&["b", "c", "l"][..])),
    ) {
        let mut sequential = Server::default();
        let mut states = vec![sequential.values.clone()];
        for step in &steps {
            sequential.run(step);
            states.push(sequential.values.clone());
        }
        let mut server = Server::default();
        server.without_majority = down.map(|it| Key::new(it).unwrap());
        server.send(&steps.join("; "));
        let mut rest = &states[..];
        while !server.started.is_empty() {
            prop_assert_eq!(server.started.len(), 1);
            server.complete(0);
            let place = rest.iter().position(|it| *it == server.values);
            prop_assert!(place.is_some(), "{:?}", server.values);
            rest = &rest[place.unwrap()..];
        }
        server.rounds();
    }
}

fn receiving(lines: &str) -> Server {
    Server::receiving(true, lines)
}

#[test]
fn waiting_requests_become_one_job_unless_they_are_few_operations() {
    for (lines, expected) in [
        ("SET a 1; GET b", "set | get"),
        ("INCR a; INCR a; MULTI; INCR a; EXEC; GET b", "incr+incr+incr | get"),
        ("SET a 1; SET b 1; GET c; GET d; GET e; GET f", "set | set | get | get | get | get"),
        ("SET a 1; SET b 1; GET c; GET d; GET e; GET f; GET g", "set+set+get+get+get+get+get"),
        ("GET a; MSET a 1 b 1", "get+mset"),
        ("MSET a 1 b 1; SELECT 1; MSET a 1 b 1", "mset | mset"),
        ("MSET a 1 b 1; PUBLISH news a; MSET a 2 b 2", "mset | mset"),
    ] {
        assert_eq!(receiving(lines).rounds(), expected, "{lines}");
    }
}

#[test]
fn a_job_tells_which_keys_belong_to_the_same_request() {
    let server = receiving("SET a 1; MULTI; GET a; DEL b c; INCR d; EXEC; GET e");
    let Work::Transaction(operation) = &server.started[0].work else {
        panic!("it has several keys")
    };
    let names = |keys: Vec<Key>| keys.iter().map(Key::to_string).collect::<String>();
    assert_eq!(
        Vec::from_iter(operation.keys_by_request().unwrap().into_iter().map(names)),
        ["a", "bcd", ""]
    );
}

#[test]
fn the_requests_before_a_failure_succeed_and_those_after_it_do_not_run() {
    let mut server = Server::default();
    server.without_majority = Key::new("x").ok();
    server.send(
        "INCR a; INCR b; INCR c; INCR d; GET x; INCR e; PING; PUBLISH news e; MULTI; INCR a; EXEC",
    );
    server.rounds();
    let replies = &server.replies;
    assert_eq!(replies[..4], [1; 4].map(Reply::Integer));
    assert!(replies[4].has_code("CLUSTERDOWN") && !matches!(replies[6], Reply::Error(_)));
    assert!([5, 7, 10].iter().all(|it| is_cancelled(&replies[*it])), "{replies:?}");
    assert_eq!(server.values.len(), 4);

    server.run("INCR e");
    assert_eq!(server.text("e"), Some("1"), "the client knows of the failure");
}

#[test]
fn an_error_that_redis_gives_too_cancels_nothing() {
    let mut server = Server::default();
    server.run("RPUSH l x; INCR l; SET a 1; SET b 1; SET c 1; SET d 1; SET e 1; SET f 1");
    assert_eq!(server.values.len(), 7);
}

#[test]
fn only_the_request_beyond_a_limit_gets_the_error_of_its_job() {
    let mut server =
        receiving("SET a 1; SET b 1; SET c 1; SETRANGE d 100000000 x; SET e 1; SET f 1; SET g 1");
    server.rounds();
    assert_eq!(server.replies[..3], [Reply::OK; 3]);
    assert!(server.replies[3].has_code("ERR") && is_cancelled(&server.replies[4]));
}

#[test]
fn a_batch_of_reads_that_ends_early_continues_with_the_rest() {
    let mut server = receiving("GET a; GET b; GET c; GET d; GET e; STRLEN f; EXISTS g");
    server.end(0, Completion::Applied(vec![Reply::Null; 5]));
    assert_eq!(server.rounds(), "strlen | exists");
}

#[test]
fn an_unknown_outcome_is_indeterminate_only_for_writes() {
    let mut server = receiving("INCR a; GET a; INCR b");
    server.end(0, Completion::Unknown("timeout".into()));
    let replies = &server.replies;
    assert!(replies[0].has_code("INDETERMINATE") && replies[1].has_code("TRYAGAIN"), "{replies:?}");
    assert!(is_cancelled(&replies[2]));
}

#[test]
fn nothing_starts_after_the_client_has_given_up() {
    let mut server = receiving("INCR a; INCR b");
    server.pipeline.give_up();
    server.send("INCR c");
    assert_eq!(server.rounds(), "incr");
    assert_eq!(server.values.len(), 1);
}

#[test]
fn a_later_reply_stays_retryable_but_is_never_loading() {
    let mut server = Server::default();
    server.pipeline.mark_start();
    server.send("INCR a; GET b");
    server.complete(0);
    server.end(0, Completion::Rejected(Reply::error("LOADING", "no majority")));
    assert!(server.replies[1].has_code("CLUSTERDOWN"), "{:?}", server.replies);
}

#[test]
fn the_first_error_of_a_pipeline_stays_retryable_because_nothing_follows_it() {
    let mut server = Server::default();
    server.pipeline.mark_start();
    server.send("INCR a; INCR b");
    server.end(0, Completion::Rejected(try_again()));
    assert!(server.replies[0] == try_again() && is_cancelled(&server.replies[1]));
}

#[test]
fn only_writes_run_once_their_replies_are_discarded() {
    let mut server = Server::default();
    server.pipeline.discard_replies();
    server.send("GET a; SET b 1; MGET c e; DEL d");
    assert_eq!(server.rounds(), "set | del");
}

#[test]
fn the_commands_of_a_transaction_that_have_no_key_count_toward_its_limits() {
    let mut server = receiving(&format!("MULTI; {}SET a 1; EXEC", "COMMAND; ".repeat(1_000)));
    let pipeline = &mut server.pipeline;
    assert!(pipeline.size_bytes() > 1_000 * command("COMMAND").size_bytes());
    pipeline.end_job(
        server.started.remove(0),
        Completion::Applied(vec![Reply::OK]),
        crate::origin(),
    );
    let large = Reply::Bulk(vec![0; 1 << 20].into());
    let (reply, ..) = pipeline.pop_reply(|_| large.clone()).unwrap();
    assert!(reply.size_bytes() < 17 << 20);
    let Reply::Array(items) = reply else { panic!("EXEC has failed") };
    assert!(items[0] == large && items[999].has_code("ERR") && items[1_000] == Reply::OK);
}
