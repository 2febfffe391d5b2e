//! `GET`, `MGET` and `EXISTS` without a plan have the replies and the order of those with one.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;
use quorate_record::Key;
use quorate_redis::{
    Batch, Change, Command, Completion, Database, Environment, KeyRead, Pipeline, PlainRead, Plan,
    Protocol, Reply, Value,
};

use crate::frame::words;

enum Running {
    Read(KeyRead),
    Batch(Batch),
}

fn push(pipeline: &mut Pipeline<()>, database: Database, line: &str, has_plain_reads: bool) {
    let command = Command::new(words(line)).unwrap();
    let kind = match line.split(' ').next() {
        Some("GET") => Some(PlainRead::Get),
        Some("MGET") => Some(PlainRead::MultiGet),
        Some("EXISTS") => Some(PlainRead::Exists),
        _ => None,
    };
    match kind.filter(|_| has_plain_reads) {
        Some(kind) => pipeline.push_read((database, kind), command, Protocol::Resp3, ()),
        None => pipeline.push_plan(database, Plan::new(command).unwrap(), Protocol::Resp3, ()),
    }
}

fn started(pipeline: &mut Pipeline<()>) -> Vec<Running> {
    let next = || {
        let read = pipeline.next_read().map(Running::Read);
        read.or_else(|| pipeline.next_batch().map(Running::Batch))
    };
    std::iter::from_fn(next).collect()
}

fn execute(pipeline: &mut Pipeline<()>, running: Running, store: &mut BTreeMap<Key, Value>) {
    match running {
        Running::Read(read) => {
            let value = store.get(read.key()).cloned();
            pipeline.complete_read(read, Ok(value));
        }
        Running::Batch(batch) => {
            let current = store.get(&batch.key).cloned();
            let outcome = batch.operation.apply(current, &Environment::new(0, 0)).unwrap();
            match outcome.change {
                Change::Keep => {}
                Change::Put(value) => _ = store.insert(batch.key.clone(), value),
                Change::Delete => _ = store.remove(&batch.key),
            }
            crate::complete(pipeline, batch, Completion::Applied(outcome.replies));
        }
    }
}

fn replies(pipeline: &mut Pipeline<()>) -> Vec<Reply> {
    std::iter::from_fn(|| pipeline.pop_reply(|_| unreachable!())).map(|(reply, ..)| reply).collect()
}

/// Each step adds a command, and then perhaps ends one of the running operations.
fn run(steps: &[(&str, usize)], database: Database, has_plain_reads: bool) -> Vec<Reply> {
    let mut pipeline = Pipeline::default();
    let mut store = BTreeMap::new();
    let mut running = Vec::new();
    for &(line, choice) in steps {
        push(&mut pipeline, database, line, has_plain_reads);
        if choice > 0 {
            running.extend(started(&mut pipeline));
        }
        if (1..=running.len()).contains(&choice) {
            execute(&mut pipeline, running.remove(choice - 1), &mut store);
        }
    }
    running.extend(started(&mut pipeline));
    while let Some(next) = running.pop() {
        execute(&mut pipeline, next, &mut store);
        running.extend(started(&mut pipeline));
    }
    replies(&mut pipeline)
}

const LINES: [&str; 12] = [
    "GET a",
    "GET b",
    "GET c",
    "MGET a",
    "MGET a b c a",
    "MGET c b",
    "EXISTS b",
    "EXISTS a a c",
    "INCR a",
    "APPEND b x",
    "SADD c x",
    "DEL a c",
];

proptest! {
    #[test]
    fn replies_do_not_depend_on_how_reads_run_or_in_which_order_keys_end(
        steps in prop::collection::vec((prop::sample::select(&LINES[..]), 0_usize..4), 1..30),
        database in 0_usize..2,
    ) {
        let database = Database::all().nth(database).unwrap();
        let in_sequence: Vec<_> = steps.iter().map(|&(line, _)| (line, 1)).collect();
        let replies = run(&steps, database, true);
        prop_assert_eq!(replies.len(), steps.len());
        prop_assert_eq!(replies, run(&in_sequence, database, false));
    }
}

#[test]
fn reads_of_one_key_share_an_operation() {
    let mut pipeline = Pipeline::default();
    for line in ["GET a", "GET b", "MGET a c", "EXISTS a"] {
        push(&mut pipeline, Database::default(), line, true);
    }
    let running = started(&mut pipeline);
    let [Running::Batch(a), Running::Read(_), Running::Read(_)] = &running[..] else { panic!() };
    assert_eq!(a.operation.commands().len(), 3);
}

#[test]
fn a_failed_read_fails_its_command_and_the_remaining_keys_are_not_read() {
    let mut pipeline = Pipeline::default();
    let error = Reply::error("TRYAGAIN", "overloaded");
    let keys: Vec<String> = (0..200).map(|number| number.to_string()).collect();
    push(&mut pipeline, Database::default(), &format!("MGET {}", keys.join(" ")), true);
    let running = started(&mut pipeline);
    assert_eq!(running.len(), 64);
    for (index, running) in running.into_iter().enumerate() {
        let Running::Read(read) = running else { panic!() };
        let value = Some(Value::new(Bytes::new(), None, None));
        pipeline.complete_read(read, if index == 5 { Err(error.clone()) } else { Ok(value) });
    }
    assert!(started(&mut pipeline).is_empty());
    assert_eq!(replies(&mut pipeline), [error]);
}
