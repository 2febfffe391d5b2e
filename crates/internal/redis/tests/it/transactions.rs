//! A session and its pipeline on a store that has transactions.

mod announcements;

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use proptest::{collection::vec, prelude::*, sample::select};
use quorate_record::Key;
use quorate_redis::{
    Action, Batch, Cause, Change, Command, Completion, Ending, Environment, Host, KeyRead,
    MultiOperation, Paging, Pipeline, Protocol, Reply, Rights, ScriptCommand, ServerInfo, Session,
    Threshold, TransactionBatch, TransactionLimits, Value,
};
use quorate_tree::Reader;

use crate::{
    frame::{Frame, words},
    scripts::Commands,
};

#[derive(Default)]
struct Client {
    prefix: &'static str,
    is_read_only: bool,
    splits: bool,
}

impl Host for Client {
    fn requires_password(&self) -> bool {
        false
    }

    fn is_authenticated(&self) -> bool {
        true
    }

    fn authenticate(&mut self, _: Option<&Bytes>) -> bool {
        true
    }

    fn allows(&self, prefix: &[u8], is_write: bool) -> bool {
        prefix.starts_with(self.prefix.as_bytes()) && !(is_write && self.is_read_only)
    }

    fn allows_flush(&self) -> bool {
        false
    }

    fn has_pubsub(&self) -> bool {
        true
    }

    fn splits_transactions(&self) -> bool {
        self.splits
    }

    fn transaction_rights(&self) -> Option<Rights> {
        Some(Rights { prefix: self.prefix.into(), may_write: !self.is_read_only })
    }

    fn info(&self) -> ServerInfo {
        ServerInfo::default()
    }
}

enum Started {
    Read(KeyRead),
    Batch(Batch),
    Transaction(TransactionBatch),
}

#[derive(Default)]
struct Server {
    client: Client,
    pipeline: Pipeline<()>,
    values: BTreeMap<Key, Value>,
    /// The keys that abort a transaction.
    with_siblings: BTreeSet<Key>,
    /// A key whose transactions are rejected.
    without_majority: Option<Key>,
    /// The number of commands in each transaction that has started.
    transactions: Vec<usize>,
    limits: TransactionLimits,
    has_pages: bool,
}

/// In the text of a script, `_` is a space and `+` separates commands.
fn command(line: &str) -> Command {
    let unescape =
        |word: Bytes| String::from_utf8_lossy(&word).replace('_', " ").replace('+', "; ").into();
    Command::new(words(line).into_iter().map(unescape).collect()).unwrap()
}

impl Server {
    /// Sends requests that are separated by `; `, and completes what has started in the order of `picks`.
    fn run_in_order(&mut self, lines: &str, mut picks: impl Iterator<Item = usize>) -> Vec<String> {
        let mut session = Session::new(1);
        let mut started = Vec::new();
        let mut replies = Vec::new();
        let mut input = lines.split("; ").map(command).peekable();
        while input.peek().is_some() || !self.pipeline.is_empty() {
            while let Some(command) = input.next_if(|it| {
                self.pipeline.has_room()
                    && (self.pipeline.is_empty() || !session.must_wait_at(it, &self.client))
            }) {
                self.push(&mut session, command);
            }
            started.extend(self.pipeline.next_transaction().map(Started::Transaction));
            started.extend(std::iter::from_fn(|| {
                (self.pipeline.next_read().map(Started::Read))
                    .or_else(|| self.pipeline.next_batch().map(Started::Batch))
            }));
            assert!(!started.is_empty() || self.pipeline.has_reply(), "the pipeline is stuck");
            if !started.is_empty() {
                self.complete(started.remove(picks.next().unwrap_or(0) % started.len()));
            }
            while let Some((reply, ..)) =
                self.pipeline.pop_reply(|it| session.execute_local(it, &mut self.client))
            {
                replies.push(format!("{:?}", Frame::of(&reply, Protocol::Resp2)));
            }
        }
        replies
    }

    /// Returns the last reply.
    fn run(&mut self, lines: &str) -> String {
        self.run_in_order(lines, std::iter::empty()).pop().unwrap()
    }

    fn push(&mut self, session: &mut Session, command: Command) {
        if let Some(read) = session.plain_read(&command, &self.client) {
            return self.pipeline.push_read(read, command, Protocol::Resp2, ());
        }
        let action = match session.handle(Ok(command), &mut self.client) {
            Action::Script(ScriptCommand::Eval(eval)) => {
                let body = eval.source().clone();
                session.run_script(eval.with_body(body), &self.client)
            }
            action => action,
        };
        match action {
            Action::Reply(reply) => self.pipeline.push_reply(reply, Protocol::Resp2, ()),
            Action::Run(database, plan) => {
                self.pipeline.push_plan(database, plan, Protocol::Resp2, ())
            }
            other => panic!("{other:?}"),
        }
    }

    fn complete(&mut self, started: Started) {
        let mut environment = Environment::new(0, 0);
        environment.scripts = Some(&Commands);
        environment.aborts_at_other_key = true;
        environment.limits = self.limits;
        let paging = Paging {
            reader: Reader::new(Arc::new(BTreeMap::new()), 0),
            threshold: Some(Threshold { bytes: 1024, elements: 1, whole_scan_bytes: 1024 }),
        };
        environment.paging = self.has_pages.then_some(&paging);
        match started {
            Started::Read(read) => {
                let value = self.values.get(read.key()).cloned();
                self.pipeline.complete_read(read, Ok(value));
            }
            Started::Batch(batch) => {
                let outcome =
                    batch.operation.apply(self.values.get(&batch.key).cloned(), &environment);
                let completion = outcome.map_or_else(Completion::Aborted, |outcome| {
                    self.store(batch.key.clone(), outcome.change);
                    Completion::Applied(outcome.replies)
                });
                crate::complete(&mut self.pipeline, batch, completion);
            }
            Started::Transaction(batch)
                if batch
                    .operation
                    .keys()
                    .iter()
                    .any(|it| self.without_majority.as_ref() == Some(&it.0)) =>
            {
                let error = Reply::error("CLUSTERDOWN", "no majority");
                self.pipeline.complete_transaction(batch, Ending::failed(Cause::NoMajority, error));
            }
            Started::Transaction(batch) => {
                self.transactions.push(batch.operation.commands().len());
                let mut outcome =
                    batch.operation.apply(&|key| self.values.get(key).cloned(), &environment);
                if batch.operation.keys().iter().any(|(key, _)| self.with_siblings.contains(key)) {
                    outcome.replies = Err(MultiOperation::SIBLINGS);
                    outcome.cause = Cause::NoTransaction;
                }
                let completion = outcome.replies.map_or_else(Completion::Aborted, |replies| {
                    outcome.keys.into_iter().for_each(|(key, change)| self.store(key, change));
                    Completion::Applied(replies)
                });
                self.pipeline.complete_transaction(batch, Ending::new(completion, outcome.cause));
            }
        }
    }

    fn store(&mut self, key: Key, change: Change) {
        match change {
            Change::Put(value) => drop(self.values.insert(key, value)),
            Change::Delete => drop(self.values.remove(&key)),
            Change::Keep => {}
        }
    }

    fn text(&self, key: &'static str) -> Option<&str> {
        self.values.get(&Key::new(key).unwrap()).map(|it| str::from_utf8(&it.bytes).unwrap())
    }
}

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
        with_siblings in prop::option::of(select(&["a", "c"][..])),
    ) {
        let [mut pipelined, mut sequential] = [(); 2].map(|()| Server {
            with_siblings: with_siblings.map(|it| Key::new(it).unwrap()).into_iter().collect(),
            ..Server::default()
        });
        let mut replies = pipelined.run_in_order(&steps.join("; "), picks.into_iter()).into_iter();
        let mut has_failed = false;
        for step in steps {
            let own = Vec::from_iter(replies.by_ref().take(step.split("; ").count()));
            let last = own.last().unwrap();
            // A request that is cancelled has no effect.
            if has_failed && last.contains("an earlier write") {
                continue;
            }
            has_failed |= last.contains("with a context");
            prop_assert_eq!(own, sequential.run_in_order(step, std::iter::empty()));
        }
        prop_assert_eq!(pipelined.values, sequential.values);
    }
}

#[test]
fn consecutive_transactions_are_merged_and_requests_on_one_key_are_none() {
    let mut server = Server::default();
    server.run(
        "SET x 1; DEL x x; MGET x x; MULTI; INCR x; EVAL INCR_x 1 x; EXEC; LMOVE l l LEFT RIGHT",
    );
    assert_eq!(server.transactions, []);
    server.run("MSET a 1 b 2; MULTI; INCR a; INCR b; EXEC; MGET a b; GET x");
    assert_eq!((&server.transactions[..], server.pipeline.take_split_count()), (&[4][..], 0));
}

#[test]
fn a_script_that_has_used_another_key_is_a_transaction_from_then_on() {
    let mut server = Server::default();
    server.run("MULTI; INCR a; EVAL INCR_a+INCR_b 1 a; EXEC");
    assert_eq!((server.text("a"), server.text("b")), (Some("2"), Some("1")));
    server.run("EVAL INCR_a+INCR_b 1 a; EVAL INCR_a+INCR_b 1 a");
    assert_eq!(server.transactions, [2, 2]);
}

#[test]
fn only_what_ran_key_by_key_before_level_6_still_does_and_is_counted() {
    let with_siblings = [Key::new("a").unwrap()].into();
    let mut server = Server { with_siblings, ..Server::default() };
    server.run("MSET a 1 b 2; MULTI; SET a 3; DEL b; EXEC");
    assert!(server.run("MULTI; INCR a; INCR b; EXEC").contains("with a context"));
    assert_eq!((server.text("a"), server.text("b")), (Some("3"), None));
    assert_eq!(server.pipeline.take_split_count(), 2);

    let mut server =
        Server { client: Client { splits: true, ..Client::default() }, ..Server::default() };
    server.run(
        "MSET a 1 b 2; MGET a b; MULTI; INCR a; INCR b; EXEC; COPY a c; EVAL INCR_a+INCR_b 2 a b",
    );
    assert_eq!((&server.transactions[..], server.pipeline.take_split_count()), (&[2][..], 3));
}

#[test]
fn the_state_of_a_command_that_is_split_is_counted_until_its_keys_have_run() {
    let with_siblings = [Key::new("0").unwrap()].into();
    let mut server = Server { with_siblings, ..Server::default() };
    let args = ["MGET".to_owned()].into_iter().chain((0..1_000).map(|it| it.to_string()));
    server.push(&mut Session::new(1), Command::new(args.map(Into::into).collect()).unwrap());
    assert_eq!(server.pipeline.split_bytes(), 0);
    let transaction = server.pipeline.next_transaction().unwrap();
    server.complete(Started::Transaction(transaction));
    assert!(server.pipeline.split_bytes() > 500_000);
    while let Some(batch) = server.pipeline.next_batch() {
        server.complete(Started::Batch(batch));
    }
    assert_eq!(server.pipeline.split_bytes(), 0);
}

#[test]
fn a_token_limits_the_keys_that_a_script_finds() {
    let mut server =
        Server { client: Client { prefix: "app/", ..Client::default() }, ..Server::default() };
    for script in ["GET_secret", "SET_secret_1", "COPY_secret_app/a", "MGET_app/a_secret"] {
        assert!(server.run(&format!("EVAL {script} 1 app/a")).contains("NOPERM"), "{script}");
    }
    server.client.is_read_only = true;
    assert!(server.run("EVAL SET_app/b_1 0").contains("NOPERM"));
    assert!(server.run("EVAL GET_app/b 0").contains("OK") && server.values.is_empty());
}

#[test]
fn a_script_that_stops_at_a_limit_leaves_all_keys_as_it_found_them() {
    let mut server = Server::default();
    let script = "RENAME_a_c+LMOVE_l_m_LEFT_LEFT+SUNIONSTORE_b_s+SORT_a";
    server.run(&format!(
        "MULTI; SET a 1; RPUSH l x; SADD s y; EVAL COPY_a_b 0; EVAL {script} 0; EXEC"
    ));
    assert_eq!(
        (server.text("a"), server.text("b"), server.text("c")),
        (Some("1"), Some("1"), None)
    );
    assert_eq!(server.values.len(), 4);
}

#[test]
#[ignore = "slow"]
fn a_transaction_beyond_a_limit_writes_nothing() {
    let mut server = Server::default();
    let many: Vec<_> = (0..40_961).map(|it| format!("SET_k{it}_1")).collect();
    let large: Vec<_> = (0..9).map(|it| format!("SETRANGE_k{it}_4000000_x")).collect();
    for script in [many, large] {
        assert!(
            server.run(&format!("EVAL {} 0", script.join("+"))).contains("max_transaction_bytes")
        );
    }
    assert!(server.values.is_empty());
}

#[test]
fn a_command_that_fails_at_a_size_limit_aborts_its_transaction() {
    let mut server = Server::default();
    let half = "x".repeat(600_000);
    server.run(&format!("SET todo 1; RPUSH done {half}"));
    let reply = server.run(&format!("MULTI; DEL todo; RPUSH done {half}; EXEC"));
    assert!(reply.contains("collection would exceed"), "{reply}");
    assert_eq!(server.text("todo"), Some("1"));
}

#[test]
fn each_size_limit_aborts_a_transaction_also_from_a_script() {
    let long = "x".repeat(5_000);
    let half = "x".repeat(600_000);
    let repeated = format!("SUNION{}", "_s".repeat(2_000));
    for (command, expected) in [
        ("SETRANGE a 100000000 x".to_owned(), "string exceeds"),
        ("EVAL SETRANGE_a_100000000_x 0".to_owned(), "string exceeds"),
        (format!("HSET h g {half}"), "collection would exceed"),
        ("SUNIONSTORE u s t".to_owned(), "collection would exceed"),
        (format!("HSCAN h 0 MATCH {long}"), "pattern is longer"),
        (format!("EVAL GET_{long} 0"), "the key has 5000 bytes"),
        (format!("EVAL {repeated} 0"), "can repeat its keys"),
    ] {
        let mut server = Server::default();
        server.run(&format!("SET todo 1; HSET h f {half}; SADD s {half}; SADD t y{half}"));
        let reply = server.run(&format!("MULTI; DEL todo; {command}; EXEC"));
        assert!(reply.contains(expected), "{expected}: {reply}");
        assert_eq!(server.text("todo"), Some("1"), "{expected}");
    }
}

#[test]
fn a_key_without_a_majority_fails_only_its_own_request() {
    let mut server = Server { without_majority: Key::new("x").ok(), ..Server::default() };
    assert!(server.run("MSET a 1 b 2; MGET c x").contains("CLUSTERDOWN"));
    assert_eq!(server.text("a"), Some("1"));
}

fn server_with_limit(bytes: usize) -> Server {
    Server {
        pipeline: Pipeline::default().with_large_operations(),
        limits: TransactionLimits::new(bytes),
        has_pages: true,
        ..Server::default()
    }
}

#[test]
fn an_operation_with_a_large_root_or_reply_runs_once_as_a_transaction() {
    let elements = format!(" {}", "x".repeat(1 << 20)).repeat(9);
    let mut server = server_with_limit(16 << 20);
    let lines = format!("RPUSH l{elements}; LLEN l");
    let replies = server.run_in_order(&lines, std::iter::empty());
    assert!(replies.iter().all(|it| it.contains('9') && !it.contains("ERR")), "{replies:?}");
    assert!(server.run("LRANGE l 0 -1").len() > 9 << 20);
    let script = format!("RPUSH{}", format!(" m{elements}").replace(' ', "_"));
    assert!(server.run(&format!("EVAL {script} 1 m")).contains("OK"));
    assert_eq!(server.transactions, [1, 1, 1]);
}

#[test]
fn a_copy_is_limited_by_the_setting() {
    let elements = format!(" {}", "x".repeat(1 << 20)).repeat(9);
    let mut server = server_with_limit(16 << 20);
    server.run(&format!("RPUSH l{elements}; COPY l a"));
    server.limits = TransactionLimits::MIN;
    assert!(server.run("COPY l b").contains("max_transaction_bytes"));
    assert_eq!(server.values.len(), 2);
}

#[test]
fn a_hash_or_sorted_set_takes_any_job_of_a_list_with_its_envelope() {
    const MIB: usize = 1 << 20;
    for (start, max_bytes) in [("RPUSH k", MIB), ("ZADD k 1", MIB + 512), ("HSET k f", 8 * MIB)] {
        for (bytes, fits) in [(max_bytes, true), (max_bytes + 1, false)] {
            let mut server = server_with_limit(16 * MIB);
            server.run(&format!("{start} {}", "x".repeat(bytes)));
            assert_eq!(server.values.len(), usize::from(fits), "{start} with {bytes} bytes");
        }
    }
}

#[test]
fn a_transaction_is_limited_by_its_cpu_time_and_not_by_the_wall_clock() {
    let commands = vec![Command::new(words("INCR k")).unwrap(); 2];
    let rights = Rights { prefix: Bytes::new(), may_write: true };
    let operation = MultiOperation::new((Default::default(), rights), commands, Vec::new());
    for (cpu_step_ms, bytes, fits) in
        [(1, 8 << 20, true), (700, 8 << 20, false), (700, 32 << 20, true)]
    {
        let [wall_ms, cpu_ms] = [0, 0].map(Cell::new);
        let elapsed = || Duration::from_millis(wall_ms.replace(wall_ms.get() + 5_000));
        let cpu_time = || Duration::from_millis(cpu_ms.replace(cpu_ms.get() + cpu_step_ms));
        let mut environment = Environment::new(0, 0);
        environment.elapsed = &elapsed;
        environment.cpu_time = Some(&cpu_time);
        environment.limits = TransactionLimits::new(bytes);
        assert_eq!(operation.apply(&|_| None, &environment).replies.is_ok(), fits);
    }
}
