//! Blocking commands, and the further attempts of commands that have had no effect.

use std::time::{Duration, Instant};

use quorate_record::Key;
use quorate_redis::{
    Action, Command, Completion, Deadline, Interruption, Job, Offer, Pipeline, Protocol, Reply,
    Session, Supply, Wait, WaitStep, Waited, WaitedKey, Work,
};

use crate::{frame::words, sessions::Tokens, store::Store};

const MS: Duration = Duration::from_millis(1);
const TRY_AGAIN: Reply = Reply::Error(quorate_redis::ErrorReply {
    text: bytes::Bytes::from_static(b"TRYAGAIN contended"),
    kind: quorate_redis::ErrorKind::Command,
});

struct Connection {
    session: Session,
    tokens: Tokens,
    pipeline: Pipeline<()>,
    now: Instant,
}

impl Connection {
    fn new(has_retries: bool) -> Self {
        Self::with(Pipeline::new(true).with_retries(has_retries))
    }

    fn unordered(has_retries: bool) -> Self {
        Self::with(Pipeline::new(false).with_retries(has_retries))
    }

    fn with(pipeline: Pipeline<()>) -> Self {
        let session = Session::new(1);
        Self { session, tokens: Tokens(Some("all".into())), pipeline, now: crate::origin() }
    }

    fn send(&mut self, line: &str) {
        let command = Command::new(words(line)).unwrap();
        if let Some(blocking) = self.session.blocking(&command, &self.tokens) {
            return self.pipeline.push_blocking(blocking.unwrap(), Protocol::Resp2, (), self.now);
        }
        let Action::Run(plan) = self.session.handle(Ok(command), &mut self.tokens) else {
            panic!("{line} has no key");
        };
        self.pipeline.push_plan(plan, Protocol::Resp2, (), self.now);
    }

    fn steps(&mut self) -> Vec<WaitStep> {
        let Self { session, tokens, pipeline, now } = self;
        let next =
            || pipeline.next_wait_step(*now, |it, form| session.plan_attempt(it, form, tokens));
        std::iter::from_fn(next).collect()
    }

    #[track_caller]
    fn joins(&mut self) -> Wait {
        let Some(WaitStep::Join(wait)) = self.steps().pop() else { panic!("it does not join") };
        wait
    }

    /// Ends the first wait of a command, in which its key was absent. Returns its next wait.
    fn blocks(&mut self, line: &str) -> Wait {
        self.send(line);
        let Wait { mut keys, .. } = self.joins();
        assert!(!self.pipeline.is_blocked() && self.pipeline.next_wake().is_none());
        Supply::of(None).offer(&mut keys[0].demand);
        keys[0].empty_at = Some(None);
        self.pipeline.wait_ended(waited(keys, false), self.now);
        self.joins()
    }

    /// Returns the attempt that follows.
    fn release(&mut self, Wait { keys, .. }: Wait) -> Option<Job> {
        self.pipeline.wait_ended(waited(keys, true), self.now);
        self.steps();
        self.pipeline.next_job()
    }

    fn end(&mut self, job: Job, completion: Completion) -> bool {
        self.pipeline.end_job(job, completion, self.now)
    }

    /// Lets the time pass until the pipeline has work.
    fn sleep(&mut self) {
        self.now = self.pipeline.next_wake().unwrap();
        self.pipeline.resume_retries(self.now);
    }

    fn reply(&mut self) -> Option<Reply> {
        self.steps();
        let reply = self.pipeline.pop_reply(|_| unreachable!());
        if self.pipeline.has_reported_failure() {
            self.pipeline.forget_failure();
        }
        reply.map(|(reply, ..)| reply)
    }
}

fn waited(keys: Vec<WaitedKey>, is_released: bool) -> Result<Waited, Reply> {
    let has_seen_nothing = keys.iter().all(|it| it.empty_at.is_some());
    Ok(Waited { is_released, is_awaited: false, has_seen_nothing, keys })
}

fn popped() -> Completion {
    let mut store = Store::default();
    store.run("RPUSH q job");
    Completion::Applied(vec![store.execute(words("LMPOP 1 q LEFT"))])
}

fn key_of(job: &Job) -> Key {
    let Work::Operation(key, _) = &job.work else { panic!("{job:?} is no operation") };
    key.clone()
}

fn element() -> Option<Reply> {
    Some(Reply::Array(vec![Reply::Bulk("q".into()), Reply::Bulk("job".into())]))
}

#[test]
fn nothing_ends_a_command_during_its_attempt() {
    for interruption in [None, Some(Interruption::Error), Some(Interruption::Close)] {
        let mut connection = Connection::new(true);
        let wait = connection.blocks("BLPOP q 1");
        assert!(connection.pipeline.is_blocked() && !connection.pipeline.has_room());
        let attempt = connection.release(wait).unwrap();
        assert_eq!(attempt.work.commands()[0].args(), words("lmpop 1 q left"));
        connection.now += 2_000 * MS;
        interruption.into_iter().for_each(|it| connection.pipeline.interrupt(it));
        assert_eq!((connection.steps(), connection.reply()), (vec![], None));
        connection.end(attempt, popped());
        assert_eq!((connection.steps(), connection.reply()), (vec![WaitStep::Leave], element()));
    }
}

#[test]
fn no_attempt_starts_after_a_close_or_a_revocation() {
    let mut connection = Connection::new(true);
    let Wait { keys, .. } = connection.blocks("BLPOP q 0");
    connection.pipeline.wait_ended(waited(keys, true), connection.now);
    connection.pipeline.interrupt(Interruption::Close);
    assert_eq!(connection.steps(), [WaitStep::Leave, WaitStep::Close]);
    assert!(connection.pipeline.is_empty() && connection.pipeline.next_job().is_none());

    let wait = connection.blocks("BLPOP q 0");
    connection.tokens.0 = Some("reader".into());
    assert!(connection.release(wait).is_none());
    assert!(connection.reply().unwrap().has_code("NOPERM"));
}

#[test]
fn a_waiter_that_gets_nothing_or_is_rejected_keeps_its_place_until_its_timeout() {
    let mut connection = Connection::new(false);
    let start = connection.now;
    let wait = connection.blocks("BLPOP q 1");
    let attempt = connection.release(wait).unwrap();
    connection.end(attempt, Completion::Applied(vec![Reply::NullArray]));
    let wait = connection.joins();
    let attempt = connection.release(wait).unwrap();
    connection.end(attempt, Completion::Rejected(TRY_AGAIN));
    assert_eq!(connection.steps(), [WaitStep::Leave], "others can have the element meanwhile");
    connection.sleep();
    let Wait { since, keys, time_left, .. } = connection.joins();
    assert_eq!((since, connection.now + time_left.unwrap()), (start, start + 1_000 * MS));
    connection.now = start + 1_000 * MS;
    connection.pipeline.wait_ended(waited(keys, false), connection.now);
    assert_eq!(connection.reply(), Some(Reply::NullArray));
}

#[test]
fn a_command_that_has_only_presumed_its_key_empty_does_not_time_out() {
    let mut connection = Connection::new(true);
    connection.send("BLPOP q 1");
    let Wait { keys, .. } = connection.joins();
    connection.now += 2_000 * MS;
    connection.pipeline.wait_ended(waited(keys, false), connection.now);
    let wait = connection.joins();
    assert!(wait.is_blocked && wait.keys[0].demand.is_new() && connection.reply().is_none());
}

#[test]
fn a_command_without_room_in_the_lines_makes_an_attempt_at_its_timeout() {
    let nothing = Completion::Applied(vec![Reply::NullArray]);
    for (completion, expected) in [(popped(), element()), (nothing, Some(Reply::NullArray))] {
        let mut connection = Connection::new(true);
        let deadline = connection.now + 1_000 * MS;
        connection.send("BLPOP q 1");
        while connection.now < deadline {
            connection.joins();
            connection.pipeline.wait_ended(Err(Reply::TOO_MANY_WAITERS), connection.now);
            assert_eq!(connection.reply(), None);
            connection.sleep();
        }
        assert_eq!((connection.steps(), connection.now), (vec![], deadline));
        let attempt = connection.pipeline.next_job().unwrap();
        connection.end(attempt, completion);
        assert_eq!(connection.reply(), expected);
    }
}

#[test]
fn an_unknown_outcome_is_reported_and_never_retried() {
    let mut connection = Connection::new(true);
    let unknown = Completion::Unknown("late".into());
    let wait = connection.blocks("BLPOP q 0");
    let attempt = connection.release(wait).unwrap();
    connection.end(attempt, unknown.clone());
    assert!(connection.reply().unwrap().has_code("INDETERMINATE"));

    connection.send("INCR a");
    let attempt = connection.pipeline.next_job().unwrap();
    assert!(connection.end(attempt, unknown));
    assert!(connection.reply().unwrap().has_code("INDETERMINATE"));
}

#[test]
fn a_command_that_never_reads_its_key_gets_the_error_instead_of_a_timeout() {
    for (has_retries, line, seconds) in
        [(false, "BLPOP q 1", 1), (true, "BLPOP q 1", 3), (true, "BLPOP q 9", 9)]
    {
        let mut connection = Connection::new(has_retries);
        let start = connection.now;
        connection.send(line);
        let reply = loop {
            connection.joins();
            connection.pipeline.wait_ended(Err(TRY_AGAIN), connection.now);
            match connection.reply() {
                Some(reply) => break reply,
                None => connection.sleep(),
            }
        };
        assert_eq!((reply, (connection.now - start).as_secs()), (TRY_AGAIN, seconds));
    }
}

#[test]
fn a_rejected_command_is_retried_before_the_later_ones() {
    let mut connection = Connection::new(true);
    connection.send("RPUSH q first");
    let attempt = connection.pipeline.next_job().unwrap();
    assert!(!connection.end(attempt, Completion::Rejected(TRY_AGAIN)));
    connection.send("RPUSH q second");
    assert!(connection.pipeline.next_job().is_none() && connection.reply().is_none());
    connection.sleep();
    let attempt = connection.pipeline.next_job().unwrap();
    assert_eq!(attempt.work.commands()[0].args(), words("RPUSH q first"));

    // The node drains.
    assert!(!connection.end(attempt, Completion::Rejected(TRY_AGAIN)));
    connection.pipeline.stop_retries();
    assert_eq!(connection.reply(), Some(TRY_AGAIN));
    assert!(connection.reply().unwrap().has_code("TRYAGAIN"));
}

#[test]
fn lasting_trouble_is_reported_at_once_until_it_has_stopped() {
    let mut connection = Connection::new(true);
    let mut seconds_to_fail = |after_s, error: Reply| {
        connection.now += Duration::from_secs(after_s);
        let start = connection.now;
        connection.send("INCR a");
        loop {
            let attempt = connection.pipeline.next_job().unwrap();
            if connection.end(attempt, Completion::Rejected(error.clone())) {
                assert_eq!(connection.reply(), Some(error));
                return (connection.now - start).as_secs();
            }
            connection.sleep();
        }
    };
    assert_eq!(seconds_to_fail(0, Reply::NO_MEMORY), 0);
    assert_eq!([0, 2, 2, 3].map(|after_s| seconds_to_fail(after_s, TRY_AGAIN)), [3, 0, 0, 3]);
}

#[test]
fn a_pop_that_has_waited_for_memory_in_vain_gets_another_attempt() {
    let mut connection = Connection::new(true);
    connection.send("LPOP a");
    let attempt = connection.pipeline.next_job().unwrap();
    assert!(!connection.end(attempt, Completion::Rejected(Reply::NO_MEMORY)));
    connection.sleep();
    assert!(connection.pipeline.next_job().is_some());
}

#[test]
fn each_mention_of_a_stream_keeps_its_own_id() {
    let mut store = Store::default();
    store.run("XADD log 1-1 a b");
    let old = store.values[&b"log"[..]].clone();
    store.run("XADD log 2-1 c d");
    let new = &store.values[&b"log"[..]];
    for (ids, first_offer, resolved) in [
        ("0 $", Offer::Release, "0 1-1"),
        ("$ 0", Offer::Release, "1-1 0"),
        ("5 $", Offer::Nothing, "5 1-1"),
        ("5 1-1", Offer::Nothing, "5 1-1"),
    ] {
        let mut connection = Connection::new(true);
        connection.send(&format!("XREAD BLOCK 0 STREAMS log log {ids}"));
        let mut wait = connection.joins();
        let offers = [&old, new].map(|it| Supply::of(Some(it)).offer(&mut wait.keys[0].demand));
        assert_eq!(offers, [first_offer, Offer::Release], "{ids}");
        let attempt = connection.release(wait).unwrap();
        assert_eq!(attempt.work.commands()[0].args()[6..], words(resolved));
    }
}

#[test]
fn the_deadline_counts_from_the_start_of_a_command_and_bounds_its_retries() {
    let mut connection = Connection::new(true);
    connection.pipeline.set_deadline(Deadline::new(800 * MS, Duration::ZERO));
    connection.send("INCR a");
    let mut ages = Vec::new();
    while connection.reply().is_none() {
        let job = connection.pipeline.next_job().unwrap();
        ages.push(connection.pipeline.age_of(&job, connection.now).as_millis());
        connection.now += 800 * MS;
        if !connection.end(job, Completion::Rejected(TRY_AGAIN)) {
            connection.sleep();
        }
    }
    assert_eq!(ages, [0, 810, 1_630, 2_470, 3_350]);
    assert!(!connection.pipeline.is_retrying());
}

#[test]
fn an_unavailable_node_abandons_a_pipeline_only_if_none_of_it_may_have_taken_effect() {
    let applied = Completion::Applied(vec![Reply::Integer(1)]);
    let rejected = Completion::Rejected(TRY_AGAIN);
    let unknown = Completion::Unknown("late".into());
    for (other, completion, is_abandoned) in [
        ("INCR b", &rejected, true),
        ("STRLEN b", &applied, true),
        ("STRLEN b", &unknown, true),
        ("INCR b", &applied, false),
        ("INCR b", &unknown, false),
    ] {
        for is_other_first in [false, true] {
            let mut connection = Connection::unordered(false);
            connection.pipeline.mark_start();
            connection.pipeline.set_node_unavailable(true);
            let mut commands = [("INCR a", &rejected), (other, completion)];
            commands.rotate_left(usize::from(is_other_first));
            commands.iter().for_each(|(line, _)| connection.send(line));
            let mut replies = 0;
            let jobs = commands.map(|_| connection.pipeline.next_job().unwrap());
            for ((_, completion), job) in commands.into_iter().zip(jobs) {
                assert!(!connection.pipeline.try_abandon(), "a command is still running");
                connection.end(job, completion.clone());
                replies += std::iter::from_fn(|| connection.reply()).count();
            }
            assert_eq!(connection.pipeline.try_abandon(), is_abandoned, "{other} {completion:?}");
            assert_eq!(replies == 2, !is_abandoned);
            assert!(connection.pipeline.is_empty());
        }
    }
}

#[test]
fn an_abandoned_pipeline_starts_none_of_its_remaining_commands() {
    let mut connection = Connection::unordered(false);
    connection.pipeline.mark_start();
    connection.pipeline.set_node_unavailable(true);
    (0..500).for_each(|key| connection.send(&format!("INCR k{key}")));
    let running = Vec::from_iter(std::iter::from_fn(|| connection.pipeline.next_job()));
    assert!(running.len() < 500);
    for job in running {
        assert!(!connection.pipeline.try_abandon());
        connection.end(job, Completion::Rejected(TRY_AGAIN));
        assert!(connection.pipeline.next_job().is_none());
    }
    assert!(connection.pipeline.try_abandon());
    assert!(connection.pipeline.is_empty() && connection.pipeline.next_job().is_none());
}

#[test]
fn a_blocking_command_behind_a_write_can_end_with_a_reply_instead_of_a_close() {
    let mut connection = Connection::new(true);
    connection.pipeline.mark_start();
    connection.send("INCR a");
    let job = connection.pipeline.next_job().unwrap();
    connection.end(job, Completion::Applied(vec![Reply::Integer(1)]));
    assert_eq!(connection.reply(), Some(Reply::Integer(1)));
    connection.blocks("BLPOP q 0");
    assert!(connection.pipeline.may_have_written());
    connection.pipeline.interrupt(Interruption::Reject);
    assert_eq!(connection.steps(), [WaitStep::Leave]);
    assert!(connection.reply().unwrap().has_code("TRYAGAIN"));
}

#[test]
fn the_first_commands_of_a_long_pipeline_are_retried_before_the_others_start() {
    let mut connection = Connection::unordered(true);
    (0..500).for_each(|key| connection.send(&format!("INCR k{key}")));
    let running = Vec::from_iter(std::iter::from_fn(|| connection.pipeline.next_job()));
    let keys = Vec::from_iter(running.iter().map(key_of));
    for job in running {
        assert!(!connection.end(job, Completion::Rejected(TRY_AGAIN)));
    }
    connection.sleep();
    let retried = std::iter::from_fn(|| connection.pipeline.next_job());
    assert_eq!(Vec::from_iter(retried.map(|it| key_of(&it))), keys);
}
