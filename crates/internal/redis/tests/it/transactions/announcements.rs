//! Commands that announce data wait for the writes of that data, and fail with them.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    iter,
};

use bytes::Bytes;
use proptest::{collection::vec, prelude::*, sample::select};
use quorate_record::Key;
use quorate_redis::{Cause, Command, Completion, Protocol, Reply, Session};

use super::{Server, Started, command};

/// A connection whose operations end when the test chooses.
struct Connection {
    server: Server,
    session: Session,
    input: VecDeque<Command>,
    started: Vec<Started>,
    replies: Vec<Reply>,
}

impl Connection {
    /// The server knows that the script `INCR_a` uses only one key.
    fn new(lines: &str) -> Self {
        let mut server = Server::default();
        server.run("EVAL INCR_a 1 a; DEL a");
        Self::with_server(server, lines)
    }

    fn with_server(server: Server, lines: &str) -> Self {
        let mut connection = Self {
            server,
            session: Session::new(1),
            input: VecDeque::new(),
            started: Vec::new(),
            replies: Vec::new(),
        };
        connection.send(lines);
        connection
    }

    fn send(&mut self, lines: &str) {
        self.input.extend(lines.split("; ").map(command));
        self.advance();
    }

    fn advance(&mut self) {
        let Self { server, session, input, started, replies } = self;
        loop {
            server.pipeline.set_more_input(!input.is_empty());
            while let Some((reply, ..)) = server.pipeline.pop_reply(|_| unreachable!()) {
                replies.push(reply);
            }
            let may_start = input.front().is_some_and(|it| {
                server.pipeline.has_room()
                    && (server.pipeline.is_empty() || !session.must_wait_at(it, &server.client))
            });
            if !may_start {
                break;
            }
            server.push(session, input.pop_front().unwrap());
        }
        let pipeline = &mut server.pipeline;
        started.extend(pipeline.next_transaction().map(Started::Transaction));
        started.extend(iter::from_fn(|| {
            pipeline
                .next_read()
                .map(Started::Read)
                .or_else(|| pipeline.next_batch().map(Started::Batch))
        }));
        if pipeline.has_reply() {
            self.advance();
        }
    }

    /// The names of the running commands. Those of one operation are joined by `+`.
    fn running(&self) -> String {
        let names = |started| match commands(started) {
            [] => "get".to_owned(),
            commands => Vec::from_iter(commands.iter().map(|it| it.spec().name())).join("+"),
        };
        Vec::from_iter(self.started.iter().map(names)).join(" ")
    }

    fn complete(&mut self, place: usize) {
        self.server.complete(self.started.remove(place));
        self.advance();
    }

    fn end(&mut self, place: usize, completion: Completion) {
        let pipeline = &mut self.server.pipeline;
        match self.started.remove(place) {
            Started::Read(read) => pipeline.complete_read(read, Err(try_again())),
            Started::Batch(batch) => pipeline.complete(batch, completion, Cause::Other),
            Started::Transaction(batch) => {
                let cause = crate::cause_of(&completion);
                pipeline.complete_transaction(batch, quorate_redis::Ending::new(completion, cause));
            }
        }
        self.advance();
    }

    /// Completes everything, and returns the commands that ran in each round.
    fn rounds(&mut self) -> String {
        let mut rounds = Vec::new();
        while !self.started.is_empty() {
            rounds.push(self.running());
            self.started.drain(..).for_each(|it| self.server.complete(it));
            self.advance();
        }
        assert!(self.input.is_empty() && self.server.pipeline.is_empty(), "the pipeline is stuck");
        assert_eq!(self.server.pipeline.size_bytes(), 0);
        rounds.join(" | ")
    }
}

fn commands(started: &Started) -> &[Command] {
    match started {
        Started::Read(_) => &[],
        Started::Batch(batch) => batch.operation.commands(),
        Started::Transaction(batch) => batch.operation.commands(),
    }
}

fn try_again() -> Reply {
    Reply::error("TRYAGAIN", "timeout")
}

fn is_cancelled(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with(b"TRYAGAIN an earlier write"))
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
            let rounds = Connection::new(&format!("{first}; {second}")).rounds();
            let waits = data.contains(first) && announcements.contains(second);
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
        assert_eq!(Connection::new(lines).rounds(), expected, "{lines}");
    }
}

#[test]
fn an_announcement_does_not_wait_for_later_writes() {
    let mut connection = Connection::new("SET a 1; RPUSH q a; SET b 1; RPUSH q b");
    connection.complete(0);
    assert_eq!(connection.rounds(), "set rpush | rpush");
}

#[test]
fn a_script_is_awaited_once_it_has_become_a_transaction() {
    let mut connection = Connection::new("EVAL INCR_a+INCR_b 1 a; RPUSH q a");
    connection.complete(0);
    connection.end(0, Completion::Unknown("timeout".into()));
    assert_eq!(connection.rounds(), "");
    assert!(is_cancelled(&connection.replies[1]));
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
        let mut connection = Connection::new(
            "HSET d f 1; RPUSH q d; LLEN q; RPUSH q d; MSET x 1 y 1; MULTI; SET z 1; SADD s d; EXEC",
        );
        connection.end(0, completion.clone());
        connection.rounds();
        let cancelled = connection.replies.iter().enumerate().filter(|it| is_cancelled(it.1));
        let expected = if cancels { vec![1, 3, 8] } else { vec![] };
        assert_eq!(Vec::from_iter(cancelled.map(|it| it.0)), expected, "{completion:?}");
        assert_eq!(connection.replies[2], Reply::Integer(i64::from(!cancels)));
        assert_eq!(connection.server.text("x"), Some("1"));
        assert_eq!(connection.server.text("z").is_none(), cancels);
    }
}

#[test]
fn each_size_limit_of_a_write_stops_its_announcement() {
    let half = "x".repeat(600_000);
    for (write, has_pages) in [
        ("SETRANGE d 100000000 x".to_owned(), false),
        (format!("HSET d f {half} g {half}"), false),
        (format!("HSET d f {}", half.repeat(15)), true),
        (format!("HSET d{}", String::from_iter((0..20).map(|it| format!(" {it} {half}")))), true),
        (format!("EVAL GET_{} 0", "x".repeat(5_000)), false),
    ] {
        let server = Server { has_pages, ..Server::default() };
        let mut connection = Connection::with_server(server, &format!("{write}; RPUSH q d"));
        connection.rounds();
        assert!(is_cancelled(&connection.replies[1]), "{:?}", connection.replies);
    }
}

#[test]
fn a_failure_counts_until_the_client_may_know_of_it() {
    // `EXEC` on one key is added only after the failed write has its reply.
    let mut connection = Connection::new("SET d 1; MULTI; RPUSH q d; EXEC");
    connection.end(0, Completion::Rejected(try_again()));
    assert!(is_cancelled(&connection.replies[3]));
    connection.send("RPUSH q d");
    assert_eq!(connection.rounds(), "rpush");

    // The error waits for the reply to the read.
    let mut connection = Connection::new("GET a; SET d 1");
    connection.end(1, Completion::Rejected(try_again()));
    connection.send("RPUSH q d");
    assert_eq!(connection.rounds(), "get");
    assert!(is_cancelled(&connection.replies[2]));
}

#[test]
fn a_connection_that_is_never_idle_recovers_from_a_failure() {
    let pushes = "; MULTI; SET d 1; RPUSH q d; EXEC".repeat(300);
    let mut connection = Connection::new(&format!("SET d 1{pushes}"));
    connection.end(0, Completion::Rejected(try_again()));
    connection.rounds();
    assert_eq!(connection.replies.iter().filter(|it| is_cancelled(it)).count(), 1024 / 4);
}

#[test]
fn a_message_is_not_published_after_a_failed_write() {
    let mut connection = Connection::new("GET a; SET d 1; PUBLISH news d");
    connection.end(1, Completion::Rejected(try_again()));
    connection.send("PUBLISH news d");
    connection.rounds();
    assert!(is_cancelled(&connection.replies[2]) && is_cancelled(&connection.replies[3]));
}

#[test]
fn a_request_that_is_rejected_on_arrival_counts_if_it_may_be_a_write() {
    for (line, error, cancels) in [
        (None, Reply::NO_MEMORY, true),
        (Some("EXEC"), try_again(), true),
        (Some("KEYS *"), try_again(), false),
        (Some("SET d 1"), Reply::error("NOPERM", "read only"), false),
    ] {
        let mut connection = Connection::new("GET a");
        let pipeline = &mut connection.server.pipeline;
        pipeline.note_rejection(line.map(|it| command(it).spec()), &error);
        pipeline.push_reply(error, Protocol::Resp2, ());
        connection.send("RPUSH q d");
        connection.rounds();
        assert_eq!(is_cancelled(&connection.replies[2]), cancels, "{line:?}");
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

/// The positions of the requests that an operation belongs to.
fn requests_of(started: &Started) -> BTreeSet<usize> {
    let id = |arg: &Bytes| str::from_utf8(arg).ok()?.parse::<usize>().ok()?.checked_sub(FIRST_ID);
    commands(started).iter().filter_map(|it| id(it.args().last()?)).collect()
}

proptest! {
    #[test]
    fn an_announcement_runs_exactly_if_its_data_has_been_written(
        requests in vec(select(REQUESTS), 1..16),
        picks in vec((0..8_usize, 0..16_u8), 60),
        with_siblings in prop::option::of(Just("b")),
    ) {
        let with_id = |(place, it): (usize, &(&str, Kind))| it.0.replace('#', &(FIRST_ID + place).to_string());
        let lines = Vec::from_iter(requests.iter().enumerate().map(with_id));
        let with_siblings = with_siblings.map(|it| Key::new(it).unwrap()).into_iter().collect();
        let mut connection = Connection::with_server(Server { with_siblings, ..Server::default() }, &lines.join("; "));

        // Each operation with the step at which it was seen running, and the last such step of each request.
        let mut sightings = Vec::new();
        let mut last_steps = BTreeMap::new();
        for (step, (pick, fate)) in picks.into_iter().chain(iter::repeat((0, 9))).enumerate() {
            if connection.started.is_empty() {
                break;
            }
            for together in connection.started.iter().map(requests_of) {
                last_steps.extend(together.iter().map(|it| (*it, step)));
                sightings.push((step, together));
            }
            let place = pick % connection.started.len();
            match fate {
                0 => connection.end(place, Completion::Rejected(Reply::error("CLUSTERDOWN", "no majority"))),
                1 => connection.end(place, Completion::Unknown("timeout".into())),
                _ => connection.complete(place),
            }
        }
        connection.rounds();

        let mut all_replies = connection.replies.iter();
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
