//! The order in which a connection's operations run, and the replies if some of them fail.

use std::time::{Duration, Instant};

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
    pipeline.mark_start();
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
    crate::complete(&mut pipeline, batches.pop().unwrap(), Completion::Applied(numbers(&[7])));
    assert_eq!(replies(&mut pipeline), []);

    pipeline.push_plan(
        Database::default(),
        Plan::new(command("GET a")).unwrap(),
        Protocol::Resp3,
        (),
    );
    assert!(pipeline.next_batch().is_none(), "it waits for the running commands of its key");
    crate::complete(&mut pipeline, batches.pop().unwrap(), Completion::Applied(numbers(&[1, 2])));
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
        crate::complete(&mut pipeline, batch, completion);
    }
    assert_eq!(replies(&mut pipeline), [aborted, Reply::Integer(5)]);
    assert_eq!(pipeline.size_bytes(), 0);
}

#[test]
fn an_unknown_outcome_is_indeterminate_only_for_writes() {
    let mut pipeline = pipeline(&["INCR a", "GET a"]);
    let batch = pipeline.next_batch().unwrap();
    crate::complete(&mut pipeline, batch, Completion::Unknown("timeout".into()));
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
            crate::complete(&mut pipeline, batches.pop().unwrap(), completion);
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
    let mut batches = started(&mut pipeline);
    let mut count = 0;
    assert_eq!(batches.len(), 64);
    while let Some(batch) = batches.pop().or_else(|| pipeline.next_batch()) {
        crate::complete(&mut pipeline, batch, Completion::Applied(vec![value.clone()]));
        count += 1;
    }
    assert!(count < 100 && replies(&mut pipeline)[0].has_code("ERR"));
}

/// Completes all operations with `reply`, and returns their keys. A space separates the groups that ran concurrently.
fn run_all(pipeline: &mut Pipeline<()>, reply: &Reply) -> String {
    let mut groups = Vec::new();
    loop {
        let batches = started(pipeline);
        if batches.is_empty() {
            return groups.join(" ");
        }
        groups.push(batches.iter().map(|it| it.key.to_string()).collect::<String>());
        for batch in batches {
            let replies = vec![reply.clone(); batch.operation.commands().len()];
            crate::complete(pipeline, batch, Completion::Applied(replies));
        }
    }
}

#[test]
fn a_transaction_applies_its_keys_in_the_order_of_their_last_write() {
    for (line, expected) in [
        ("GET a; SET b 1; SET c 1; DEL a", "b c a"),
        ("SET a 1; SET b 1; DEL a", "b a"),
        ("SET a 1; DEL b; EXPIRE a 9; GETEX a EX 9; PERSIST a; GET a", "a b"),
        ("GET a; SET b 1; PEXPIRE a 1", "b a"),
        ("MSET a 1 b 1 c 1; EXPIRE a 9; EXPIRE b 9; DEL d e", "abc de"),
        ("MSET a 1 b 1 c 1; DEL a", "bc a"),
        ("GET a; SET b 1; MGET c d", "a b cd"),
    ] {
        assert_eq!(run_all(&mut pipeline(&[line]), &Reply::OK), expected, "{line}");
    }
}

#[test]
fn a_stage_of_a_transaction_waits_for_all_keys_of_the_previous_one() {
    let mut pipeline = pipeline(&["MSET a 1 b 1; DEL c"]);
    for batch in started(&mut pipeline) {
        assert!(pipeline.next_batch().is_none());
        crate::complete(&mut pipeline, batch, Completion::Applied(vec![Reply::OK]));
    }
    assert_eq!(run_all(&mut pipeline, &Reply::OK), "c");
}

#[test]
fn in_an_ordered_pipeline_only_commands_on_the_same_key_need_not_wait() {
    for (first, second, must_wait) in [
        ("SET a 1", "GET a", false),
        ("SET a 1", "GET b", true),
        ("SET a 1", "DEL a b", true),
        ("SET a 1", "TIME", true),
        ("DEL a b", "GET b", true),
    ] {
        assert!(!pipeline(&[first]).must_wait(&command(second)));
        let mut ordered = Pipeline::new(true);
        let plan = Plan::new(command(first)).unwrap();
        ordered.push_plan(Database::default(), plan, Protocol::Resp3, ());
        assert_eq!(ordered.must_wait(&command(second)), must_wait, "{first}; {second}");
        run_all(&mut ordered, &Reply::OK);
        assert!(!ordered.must_wait(&command(second)));
    }
}

fn rejected(code: &str) -> Completion {
    Completion::Rejected(Reply::error(code, "no majority"))
}

#[test]
fn the_first_reply_is_retryable_only_if_the_whole_pipeline_had_no_effect() {
    for (second, completion, has_more_input, code) in [
        ("INCR b", Completion::Applied(numbers(&[1])), false, "INDETERMINATE"),
        ("INCR b", Completion::Unknown("timeout".into()), false, "INDETERMINATE"),
        ("INCR b", rejected("TRYAGAIN"), false, "CLUSTERDOWN"),
        ("GET b", Completion::Applied(numbers(&[1])), false, "CLUSTERDOWN"),
        ("GET b", Completion::Applied(numbers(&[1])), true, "INDETERMINATE"),
    ] {
        let mut pipeline = pipeline(&["GET a", second]);
        pipeline.set_more_input(has_more_input);
        let [a, b] = started(&mut pipeline).try_into().unwrap();
        crate::complete(&mut pipeline, a, rejected("CLUSTERDOWN"));
        assert_eq!(pipeline.has_reply(), second == "GET b");
        assert_eq!(pipeline.depends_on_more_input(), second == "GET b");
        crate::complete(&mut pipeline, b, completion);
        let replies = replies(&mut pipeline);
        assert!(replies[0].has_code(code), "{second}: {replies:?}");
    }
}

#[test]
fn later_replies_stay_retryable_but_are_never_loading() {
    let mut pipeline = pipeline(&["INCR a", "GET b", "GET c"]);
    let ends = [Completion::Applied(numbers(&[1])), rejected("TRYAGAIN"), rejected("LOADING")];
    for (batch, completion) in started(&mut pipeline).into_iter().zip(ends) {
        crate::complete(&mut pipeline, batch, completion);
    }
    let replies = replies(&mut pipeline);
    assert!(replies[1].has_code("TRYAGAIN") && replies[2].has_code("CLUSTERDOWN"), "{replies:?}");
}

#[test]
fn writes_run_although_their_replies_are_discarded_or_too_large() {
    let line = "GET a; SET b 1; GET c; DEL d";
    let mut discarding = pipeline(&[line]);
    discarding.discard_replies();
    assert_eq!(run_all(&mut discarding, &Reply::OK), "b d");

    let mut oversized = pipeline(&[line]);
    assert_eq!(run_all(&mut oversized, &Reply::Bulk(vec![0; 64 << 20].into())), "a b d");
    assert!(oversized.size_bytes() < 1 << 10);
    assert!(replies(&mut oversized)[0].has_code("INDETERMINATE"));
}

#[test]
fn the_commands_of_a_transaction_that_have_no_key_count_toward_its_limits() {
    let mut pipeline = pipeline(&[&format!("{}SET a 1", "COMMAND; ".repeat(1_000))]);
    assert!(pipeline.size_bytes() > 1_000 * command("COMMAND").size_bytes());
    run_all(&mut pipeline, &Reply::OK);
    let large = Reply::Bulk(vec![0; 1 << 20].into());
    let (reply, ..) = pipeline.pop_reply(|_| large.clone()).unwrap();
    assert!(reply.size_bytes() < 17 << 20);
    let Reply::Array(items) = reply else { panic!("EXEC has failed") };
    assert!(items[0] == large && items[999].has_code("ERR") && items[1_000] == Reply::OK);
}

#[test]
fn a_rejection_for_memory_before_further_writes_is_neither_resent_nor_indeterminate() {
    let mut pipeline = Pipeline::default();
    pipeline.mark_start();
    pipeline.push_reply(Reply::NO_MEMORY, Protocol::Resp2, ());
    pipeline.set_more_input(true);
    assert!(pipeline.pop_reply(|_| Reply::OK).unwrap().0.has_code("OOM"));
}

#[test]
fn a_reply_that_waits_for_another_read_is_counted_apart_from_the_requests() {
    for lines in [&["MGET a b"][..], &["GET a", "GET b"]] {
        let mut pipeline = pipeline(lines);
        let request_bytes = pipeline.request_bytes();
        let second = started(&mut pipeline).remove(1);
        assert_eq!(request_bytes, pipeline.size_bytes());
        crate::complete(
            &mut pipeline,
            second,
            Completion::Applied(vec![Reply::Bulk(vec![7; 100_000].into())]),
        );
        assert_eq!(pipeline.request_bytes(), request_bytes);
        assert!(pipeline.size_bytes() >= request_bytes + 100_000, "{lines:?}");
    }
}

#[test]
fn the_oldest_command_runs_first_once_later_replies_pile_up() {
    let mut pipeline = pipeline(&["GET a", "GET b", "GET c"]);
    let [a, b, c] = started(&mut pipeline).try_into().unwrap();
    let oldest = a.key.clone();
    crate::complete(
        &mut pipeline,
        b,
        Completion::Applied(vec![Reply::Bulk(vec![7; 8 << 20].into())]),
    );
    [c, a].into_iter().for_each(|batch| pipeline.postpone(batch));
    assert_eq!(started(&mut pipeline).into_iter().map(|it| it.key).collect::<Vec<_>>(), [oldest]);
}

#[test]
fn only_a_read_stops_at_its_time_limit() {
    #[expect(clippy::disallowed_methods, reason = "any instant will do")]
    let (start, limit) = (Instant::now(), Duration::from_secs(1));
    for (line, is_reset, expected) in [
        ("MGET a b c", false, ""),
        ("GET a; GET b; GET c", false, ""),
        ("MGET a b c", true, "bc"),
        ("DEL a b c", false, "bc"),
        ("SET a 1; MGET b c", false, "bc"),
    ] {
        let mut pipeline = pipeline(&[line, "MGET d e"]);
        pipeline.limit_read_time(Some(limit), start);
        let first = pipeline.next_batch().unwrap();
        crate::complete(
            &mut pipeline,
            first,
            Completion::Applied(vec![Reply::Bulk(vec![7; 100_000].into())]),
        );
        pipeline.limit_read_time((!is_reset).then_some(limit), start + limit / 2);
        pipeline.limit_read_time(Some(limit), start + limit);
        assert_eq!(pipeline.size_bytes() < 100_000, expected.is_empty(), "{line}");

        let (later, own): (Vec<_>, Vec<_>) =
            started(&mut pipeline).into_iter().partition(|it| "de".contains(&it.key.to_string()));
        assert_eq!(own.iter().map(|it| it.key.to_string()).collect::<String>(), expected, "{line}");
        own.into_iter()
            .for_each(|it| crate::complete(&mut pipeline, it, Completion::Applied(numbers(&[1]))));
        assert_eq!(replies(&mut pipeline)[0].has_code("TRYAGAIN"), expected.is_empty(), "{line}");

        // The next read has its own time.
        pipeline.limit_read_time(Some(limit), start + limit);
        later
            .into_iter()
            .for_each(|it| crate::complete(&mut pipeline, it, Completion::Applied(numbers(&[1]))));
        assert!(!replies(&mut pipeline)[0].has_code("TRYAGAIN"), "{line}");
    }
}
