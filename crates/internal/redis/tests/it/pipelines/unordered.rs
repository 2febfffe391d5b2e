//! Commands on different keys run concurrently. But those that announce data wait for the writes of that data, and fail with them.

use std::{
    collections::{BTreeMap, BTreeSet},
    iter,
};

use bytes::Bytes;
use proptest::{collection::vec, prelude::*, sample::select};
use quorate_redis::{Completion, Job, Protocol, Reply};

use crate::server::{Server, command, is_cancelled, try_again};

fn receiving(lines: &str) -> Server {
    Server::receiving(false, lines)
}

#[test]
fn the_commands_of_a_key_are_merged_and_replies_keep_their_order() {
    let mut server = receiving("INCR a; INCRBY b 7; INCR a");
    server.complete(1);
    assert_eq!(server.replies, []);
    server.send("STRLEN a");
    assert_eq!(server.rounds(), "incr+incr | strlen");
    assert_eq!(server.replies, [1, 7, 2, 1].map(Reply::Integer));
}

#[test]
fn the_first_reply_is_retryable_only_if_the_whole_pipeline_had_no_effect() {
    let applied = Completion::Applied(vec![Reply::Integer(1)]);
    for (second, completion, code) in [
        ("INCR b", applied.clone(), "INDETERMINATE"),
        ("INCR b", Completion::Unknown("timeout".into()), "INDETERMINATE"),
        ("INCR b", Completion::Rejected(try_again()), "TRYAGAIN"),
        ("STRLEN b", applied, "TRYAGAIN"),
    ] {
        let mut server = Server::new(false);
        server.pipeline.mark_start();
        server.send(&format!("GET a; {second}"));
        server.end(0, Completion::Rejected(try_again()));
        assert_eq!(server.replies.is_empty(), second == "INCR b");
        server.end(0, completion);
        assert!(server.replies[0].has_code(code), "{second}: {:?}", server.replies);
    }
}

#[test]
fn a_rejection_for_memory_before_further_writes_is_neither_resent_nor_indeterminate() {
    let mut pipeline = Server::new(false).pipeline;
    pipeline.mark_start();
    pipeline.push_reply(Reply::NO_MEMORY, Protocol::Resp2, ());
    pipeline.set_more_input(true);
    assert!(pipeline.pop_reply(|_| Reply::OK).unwrap().0.has_code("OOM"));
}

#[test]
fn the_oldest_command_runs_first_once_later_replies_pile_up() {
    let mut server = receiving("GET a; STRLEN b; EXISTS c");
    server.end(1, Completion::Applied(vec![Reply::Bulk(vec![7; 8 << 20].into())]));
    assert!(server.pipeline.request_bytes() < 1 << 10 && server.pipeline.size_bytes() > 8 << 20);
    server.started.drain(..).for_each(|job| server.pipeline.postpone(job));
    server.advance();
    assert_eq!(server.rounds(), "get | exists");
}

#[test]
fn additions_and_scripts_wait_for_strings_hashes_and_writing_transactions() {
    let data =
        ["SET d 1", "INCR d", "HSET d f 1", "HDEL d f", "MSET d 1 e 1", "MULTI; SADD d 1; EXEC"];
    let others =
        ["GET d", "DEL d", "GETDEL d", "EXPIRE d 9", "GETEX d EX 9", "SADD d 1", "MGET d e"];
    let announcements =
        ["RPUSH q 1", "LPUSHX q 1", "XADD q * f 1", "SADD q 1", "ZADD q 1 m", "EVAL INCR_a 1 a"];
    let unrelated =
        ["SET q 1", "HSET q f 1", "DEL q", "EXPIRE q 9", "LPOP q", "ZREM q m", "LLEN q"];
    for first in data.iter().chain(&others) {
        for second in announcements.iter().chain(&unrelated) {
            let rounds = receiving(&format!("{first}; {second}")).rounds();
            let is_transaction = first.starts_with('M');
            let waits = is_transaction || (data.contains(first) && announcements.contains(second));
            assert_eq!(rounds.contains('|'), waits, "{first}; {second}: {rounds}");
        }
    }
}

#[test]
fn waiting_costs_one_round_and_holds_up_only_its_own_key() {
    for (lines, expected) in [
        ("HSET a f 1; RPUSH q a; HSET b f 1; RPUSH q b", "hset hset | rpush+rpush"),
        ("SET a 1; RPUSH q a; LLEN q; GET b; INCR c", "set get incr | rpush+llen"),
        ("LLEN q; SET a 1; RPUSH q a", "llen set | rpush"),
        ("ZADD y 1 m; EXPIRE y 9; ZADD z 1 m; EXPIRE z 9", "zadd+expire zadd+expire"),
        ("SET a 1; EVAL INCR_a 1 a; INCR a; EVAL INCR_a 1 a", "set+eval+incr+eval"),
        ("SET a 1; SET b 1; EVAL INCR_a 1 a", "set set | eval"),
        ("EVAL INCR_a 1 a; RPUSH q a", "eval rpush"),
    ] {
        assert_eq!(receiving(lines).rounds(), expected, "{lines}");
    }
}

#[test]
fn a_script_is_awaited_once_it_has_become_a_transaction() {
    let mut server = receiving("EVAL INCR_a+INCR_b 1 a; RPUSH q a");
    server.complete(0);
    server.end(0, Completion::Unknown("timeout".into()));
    assert_eq!(server.rounds(), "");
    assert!(is_cancelled(&server.replies[1]));
}

#[test]
fn only_announcements_fail_after_a_write_that_redis_would_have_executed() {
    let applied = |reply| Completion::Applied(vec![reply]);
    for (completion, cancels) in [
        (Completion::Rejected(try_again()), true),
        (Completion::Rejected(Reply::error("OOM", "the disk is full")), true),
        (Completion::Unknown("timeout".into()), true),
        (Completion::Aborted(Reply::error("ERR", "siblings")), true),
        (applied(Reply::value_too_large(5, 4)), true),
        (applied(Reply::error("WRONGTYPE", "not a hash")), false),
    ] {
        let mut server = receiving(
            "HSET d f 1; RPUSH q d; LLEN q; RPUSH q d; MSET x 1 y 1; MULTI; SET z 1; SADD s d; EXEC",
        );
        server.end(0, completion.clone());
        server.rounds();
        let cancelled = server.replies.iter().enumerate().filter(|it| is_cancelled(it.1));
        let expected = if cancels { vec![1, 3, 8] } else { vec![] };
        assert_eq!(Vec::from_iter(cancelled.map(|it| it.0)), expected, "{completion:?}");
        assert_eq!(server.replies[2], Reply::Integer(i64::from(!cancels)));
        assert_eq!(server.text("x"), Some("1"));
        assert_eq!(server.text("z").is_none(), cancels);
    }
}

#[test]
fn each_size_limit_of_a_write_stops_its_announcement() {
    let half = "x".repeat(600_000);
    for (write, has_pages) in [
        ("SETRANGE d 100000000 x".to_owned(), false),
        (format!("HSET d f {half} g {half}"), false),
        (format!("HSET d f {}", half.repeat(15)), true),
        (format!("EVAL GET_{} 0", "x".repeat(5_000)), false),
    ] {
        let mut server = Server::new(false);
        server.has_pages = has_pages;
        server.send(&format!("{write}; RPUSH q d"));
        server.rounds();
        assert!(is_cancelled(&server.replies[1]), "{:?}", server.replies);
    }
}

#[test]
fn a_failure_counts_until_the_client_may_know_of_it() {
    let mut server = receiving("SET d 1; MULTI; RPUSH q d");
    server.end(0, Completion::Rejected(try_again()));
    server.send("EXEC");
    assert!(is_cancelled(&server.replies[3]));
    server.send("RPUSH q d");
    assert_eq!(server.rounds(), "rpush");

    // The error waits for the reply to the read.
    let mut server = receiving("GET a; SET d 1");
    server.end(1, Completion::Rejected(try_again()));
    server.send("RPUSH q d");
    assert_eq!(server.rounds(), "get");
    assert!(is_cancelled(&server.replies[2]));
}

#[test]
fn a_connection_that_is_never_idle_recovers_from_a_failure() {
    let pushes = "; MULTI; SET d 1; RPUSH q d; EXEC".repeat(300);
    let mut server = receiving(&format!("SET d 1{pushes}"));
    server.end(0, Completion::Rejected(try_again()));
    server.rounds();
    assert_eq!(server.replies.iter().filter(|it| is_cancelled(it)).count(), 1024 / 4);
}

#[test]
fn a_message_is_not_published_after_a_failed_write() {
    let mut server = receiving("GET a; SET d 1; PUBLISH news d");
    server.end(1, Completion::Rejected(try_again()));
    server.send("PUBLISH news d");
    server.rounds();
    assert!(is_cancelled(&server.replies[2]) && is_cancelled(&server.replies[3]));
}

#[test]
fn a_request_that_is_rejected_on_arrival_counts_if_it_may_be_a_write() {
    for (line, error, cancels) in [
        (None, Reply::NO_MEMORY, true),
        (Some("EXEC"), try_again(), true),
        (Some("KEYS *"), try_again(), false),
        (Some("SET d 1"), Reply::error("NOPERM", "read only"), false),
    ] {
        let mut server = receiving("GET a");
        let pipeline = &mut server.pipeline;
        pipeline.note_rejection(line.map(|it| command(it).spec()), &error);
        pipeline.push_reply(error, Protocol::Resp2, ());
        server.send("RPUSH q d");
        server.rounds();
        assert_eq!(is_cancelled(&server.replies[2]), cancels, "{line:?}");
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Data,
    Announcement,
    Both,
    Neither,
}

/// `#` stands for the id of the request.
const REQUESTS: &[(&str, Kind)] = &[
    ("SET a #", Kind::Data),
    ("SET b #", Kind::Data),
    ("HSET h f #", Kind::Data),
    ("MSET a # b #", Kind::Data),
    ("RPUSH l #", Kind::Announcement),
    ("SADD s #", Kind::Announcement),
    ("EVAL INCR_a 1 a #", Kind::Announcement),
    ("MULTI; HSET h f #; RPUSH l #; EXEC", Kind::Both),
    ("MULTI; SADD s #; EXEC", Kind::Both),
    ("EVAL INCR_a+INCR_b 2 a b #", Kind::Both),
    ("EXPIRE l #", Kind::Neither),
    ("SREM s #", Kind::Neither),
    ("GET a", Kind::Neither),
];

const FIRST_ID: usize = 1_000;

/// The positions of the requests that a job belongs to.
fn requests_of(job: &Job) -> BTreeSet<usize> {
    let id = |arg: &Bytes| str::from_utf8(arg).ok()?.parse::<usize>().ok()?.checked_sub(FIRST_ID);
    job.work.commands().iter().filter_map(|it| id(it.args().last()?)).collect()
}

proptest! {
    #[test]
    fn an_announcement_runs_exactly_if_its_data_has_been_written(
        requests in vec(select(REQUESTS), 1..16),
        picks in vec((0..8_usize, 0..16_u8), 60),

    ) {
        let with_id = |(place, it): (usize, &(&str, Kind))| it.0.replace('#', &(FIRST_ID + place).to_string());
        let lines = Vec::from_iter(requests.iter().enumerate().map(with_id));
        let mut server = receiving(&lines.join("; "));

        // Each operation with the step at which it was seen running, and the last such step of each request.
        let mut sightings = Vec::new();
        let mut last_steps = BTreeMap::new();
        for (step, (pick, fate)) in picks.into_iter().chain(iter::repeat((0, 9))).enumerate() {
            if server.started.is_empty() {
                break;
            }
            for together in server.started.iter().map(requests_of) {
                last_steps.extend(together.iter().map(|it| (*it, step)));
                sightings.push((step, together));
            }
            let place = pick % server.started.len();
            match fate {
                0 => server.end(place, Completion::Rejected(Reply::error("CLUSTERDOWN", "no majority"))),
                1 => server.end(place, Completion::Unknown("timeout".into())),
                _ => server.complete(place),
            }
        }
        server.rounds();

        let mut all_replies = server.replies.iter();
        let replies = Vec::from_iter(lines.iter().map(|it| all_replies.nth(it.matches(';').count()).unwrap()));
        let announces = |place: usize| matches!(requests[place].1, Kind::Announcement | Kind::Both);
        let data_before = |place: usize| (0..place).filter(|it| matches!(requests[*it].1, Kind::Data | Kind::Both));
        let has_failed = |place: usize| matches!(replies[place], Reply::Error(_));
        for (step, together) in &sightings {
            for place in together.iter().copied().filter(|it| announces(*it)) {
                for data in data_before(place).filter(|it| !together.contains(it)) {
                    prop_assert!(!has_failed(data) && last_steps[&data] < *step, "{place} overtakes {data}");
                }
            }
        }
        for place in (0..lines.len()).filter(|it| is_cancelled(replies[*it])) {
            prop_assert!(announces(place) && data_before(place).any(has_failed), "{place} is cancelled");
        }
    }
}
