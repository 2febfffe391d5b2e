//! The order in which a connection's operations run, and the replies if some of them fail.

use quorate_redis::{
    Batch, Command, Completion, Database, Pipeline, Plan, Protocol, Reply, Transaction,
};

use crate::frame::{Frame, words};

fn command(line: &str) -> Command {
    Command::new(words(line)).unwrap()
}

/// A line with semicolons is a transaction.
fn pipeline(lines: &[&str]) -> Pipeline<()> {
    let mut pipeline = Pipeline::default();
    for line in lines {
        let mut transaction = Transaction::default();
        line.split("; ").for_each(|line| drop(transaction.queue(Ok(command(line)))));
        let plan =
            if line.contains(';') { transaction.plan(&[], true) } else { Plan::new(command(line)) };
        pipeline.push_plan(Database::default(), plan.unwrap(), Protocol::Resp3, ());
    }
    pipeline
}

fn started(pipeline: &mut Pipeline<()>) -> Vec<Batch> {
    std::iter::from_fn(|| pipeline.next_batch()).collect()
}

/// The key and the number of commands of each batch.
fn shapes(batches: &[Batch]) -> Vec<(String, usize)> {
    batches.iter().map(|it| (it.key.to_string(), it.operation.commands().len())).collect()
}

fn replies(pipeline: &mut Pipeline<()>) -> Vec<Reply> {
    std::iter::from_fn(|| pipeline.pop_reply(|_| unreachable!())).map(|(reply, ..)| reply).collect()
}

fn numbers(numbers: &[i64]) -> Vec<Reply> {
    numbers.iter().copied().map(Reply::Integer).collect()
}

#[test]
fn the_commands_of_a_key_are_merged_and_replies_keep_their_order() {
    let mut pipeline = pipeline(&["INCR a", "INCR b", "INCR a"]);
    let mut batches = started(&mut pipeline);
    assert_eq!(shapes(&batches), [("a".into(), 2), ("b".into(), 1)]);
    pipeline.complete(batches.pop().unwrap(), Completion::Applied(numbers(&[7])));
    assert_eq!(replies(&mut pipeline), []);

    pipeline.push_plan(
        Database::default(),
        Plan::new(command("GET a")).unwrap(),
        Protocol::Resp3,
        (),
    );
    assert!(pipeline.next_batch().is_none(), "it waits for the running commands of its key");
    pipeline.complete(batches.pop().unwrap(), Completion::Applied(numbers(&[1, 2])));
    assert_eq!(replies(&mut pipeline), numbers(&[1, 7, 2]));
    assert_eq!(shapes(&started(&mut pipeline)), [("a".into(), 1)]);
}

#[test]
fn merged_commands_that_are_aborted_run_again_one_by_one() {
    let mut pipeline = pipeline(&["INCR a", "GET a"]);
    let aborted = Reply::error("ERR", "siblings");
    for completion in [
        Completion::Aborted(aborted.clone()),
        Completion::Aborted(aborted.clone()),
        Completion::Applied(numbers(&[5])),
    ] {
        let batch = pipeline.next_batch().unwrap();
        pipeline.complete(batch, completion);
    }
    assert_eq!(replies(&mut pipeline), [aborted, Reply::Integer(5)]);
    assert_eq!(pipeline.size_bytes(), 0);
}

#[test]
fn an_unknown_outcome_is_indeterminate_only_for_writes() {
    let mut pipeline = pipeline(&["INCR a", "GET a"]);
    let batch = pipeline.next_batch().unwrap();
    pipeline.complete(batch, Completion::Unknown("timeout".into()));
    let replies = replies(&mut pipeline);
    assert!(replies[0].has_code("INDETERMINATE") && replies[1].has_code("TRYAGAIN"), "{replies:?}");
}

#[test]
fn a_transaction_runs_key_by_key_and_stops_at_a_failure() {
    for (first, code) in [("SET a 1", "INDETERMINATE"), ("GET a", "CLUSTERDOWN")] {
        let mut pipeline = pipeline(&[&format!("{first}; SET b 1; SET c 1")]);
        let down = Completion::Rejected(Reply::error("CLUSTERDOWN", "no majority"));
        for (key, completion) in [("a", Completion::Applied(vec![Reply::OK])), ("b", down)] {
            let mut batches = started(&mut pipeline);
            assert_eq!((shapes(&batches), pipeline.has_room()), (vec![(key.into(), 1)], false));
            pipeline.complete(batches.pop().unwrap(), completion);
        }
        assert!(pipeline.next_batch().is_none());
        let reply = replies(&mut pipeline).remove(0);
        assert!(reply.has_code(code), "{:?}", Frame::of(&reply, Protocol::Resp3));
        assert!(pipeline.is_empty() && pipeline.has_room());
    }
}

#[test]
fn a_command_with_many_keys_is_bounded_in_concurrency_and_in_its_reply() {
    let keys: Vec<_> = (0..1000).map(|number| format!("k{number}")).collect();
    let mut pipeline = pipeline(&[&format!("MGET {}", keys.join(" "))]);
    let value = Reply::Array(vec![Reply::Bulk(vec![0; 1 << 20].into())]);
    let (mut batches, mut count) = (started(&mut pipeline), 0);
    assert_eq!(batches.len(), 64);
    while let Some(batch) = batches.pop().or_else(|| pipeline.next_batch()) {
        pipeline.complete(batch, Completion::Applied(vec![value.clone()]));
        count += 1;
    }
    assert!(count < 100 && replies(&mut pipeline)[0].has_code("ERR"));
}
