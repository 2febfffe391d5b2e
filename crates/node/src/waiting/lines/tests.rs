use std::assert_matches;

use quorate_quorum::{GetError, GetReceipt};
use quorate_redis::{Change, Command, Demand, Environment, Operation, ValueType};

use super::*;
use crate::{
    ReadReply, RequestFailure,
    api::operation::live,
    testing::{MS, Surroundings, key, version},
};

/// The waiters of a node. A waiter's number is its request id and its place.
struct Lines {
    waiters: Waiters,
    surroundings: Surroundings,
    start: Instant,
}

impl Lines {
    fn new() -> Self {
        let surroundings = Surroundings::new(3);
        Self { waiters: Waiters::default(), start: surroundings.now.instant, surroundings }
    }

    fn join(&mut self, number: u32, keys: Vec<WaitedKey>) -> Result<(), Rejection> {
        let is_blocked = !keys.iter().any(|it| it.demand.is_new());
        self.join_as(number, keys, is_blocked)
    }

    fn join_as(
        &mut self,
        number: u32,
        keys: Vec<WaitedKey>,
        is_blocked: bool,
    ) -> Result<(), Rejection> {
        let wait = Wait { since: self.start + MS * number, keys, time_left: None, is_blocked };
        self.waiters.join(number.into(), wait, &mut self.surroundings.context())
    }

    /// A line that watches its key at version 1 after a waiter has timed out, and the id of the watch.
    fn idle() -> (Self, u64) {
        let mut lines = Self::new();
        lines.sleep(0);
        let watch = lines.watch(1);
        assert_eq!(lines.time_out(0), [(0, false)]);
        (lines, watch)
    }

    /// Adds a waiter that blocks without a read.
    #[track_caller]
    fn presume(&mut self, number: u32) {
        self.join(number, vec![unread("q")]).unwrap();
        let [(_, Reply::Waited(waited))] = &self.surroundings.replies()[..] else {
            panic!("it does not block at once")
        };
        assert!(!waited.is_released && !waited.has_seen_nothing);
        self.join_as(number, waited.keys.clone(), true).unwrap();
        assert_eq!(self.steps(), []);
    }

    fn time_out(&mut self, number: u64) -> Vec<(u64, bool)> {
        self.waiters.time_out(number, &mut self.surroundings.context());
        self.replies()
    }

    fn start_attempt(&mut self, number: u64) -> Vec<(u64, bool)> {
        self.waiters.attempt_started(number, &mut self.surroundings.context());
        self.replies()
    }

    /// Lets the time pass until the timer of the line fires.
    fn end_pause(&mut self) {
        let (timer, at) = self.waiters.lines[&key("q")].timer.unwrap();
        self.surroundings.pass(at - self.surroundings.now.instant);
        self.waiters.timer_fired(timer, &mut self.surroundings.context());
    }

    /// Adds a waiter that has found its key empty at version 1.
    fn sleep(&mut self, number: u32) {
        let mut waited = unread("q");
        Supply::of(None).offer(&mut waited.demand);
        self.join(number, vec![WaitedKey { empty_at: Some(Some(version(1))), ..waited }]).unwrap();
    }

    fn cancel(&mut self, number: u64) {
        self.waiters.cancel(number, &mut self.surroundings.context());
    }

    fn steps(&mut self) -> Vec<LineStep> {
        let cx = &mut self.surroundings.context();
        let steps = std::iter::from_fn(|| self.waiters.poll_step(cx)).collect();
        self.waiters.verify(cx.now.instant);
        steps
    }

    /// The id of the only step, which must be a read.
    #[track_caller]
    fn read(&mut self) -> u64 {
        let [LineStep::Read { id, .. }] = self.steps()[..] else { panic!("it does not read") };
        id
    }

    /// The id of the only step, which must be a watch above this version.
    #[track_caller]
    fn watch(&mut self, ms: u64) -> u64 {
        let [LineStep::Watch { id, above, .. }] = self.steps()[..] else { panic!("no watch") };
        assert_eq!(above, Some(version(ms)));
        id
    }

    fn end(&mut self, id: u64, reply: Reply) -> Vec<(u64, bool)> {
        self.waiters.step_ended(id, reply, &mut self.surroundings.context());
        self.replies()
    }

    /// The waiters that have got a reply, and whether they are released.
    fn replies(&mut self) -> Vec<(u64, bool)> {
        let is_released = |it: &Reply| matches!(it, Reply::Waited(it) if it.is_released);
        self.surroundings.replies().iter().map(|(id, it)| (*id, is_released(it))).collect()
    }
}

fn unread(name: &str) -> WaitedKey {
    WaitedKey { key: key(name), demand: Demand::elements(ValueType::List, 1), empty_at: None }
}

/// The reply to a read that finds a list of this length.
fn list(len: usize, ms: u64) -> Reply {
    let args = ["RPUSH", "q"].into_iter().chain(vec!["element"; len]).map(Into::into).collect();
    let record = Command::new(args).map_or(quorate_record::Record::tombstone(version(ms)), |it| {
        let outcome = Operation::of_command(it).unwrap().apply(None, &Environment::new(0, 0));
        let Change::Put(value) = outcome.unwrap().change else { panic!("it pushes") };
        live(version(ms), value.bytes, None, value.media_type)
    });
    let found = Some(record);
    let from = Vec::new();
    let repaired = Vec::new();
    Reply::Read(ReadReply::new(GetReceipt { found, r: 2, n: 3, from, repaired, sloppy: false }))
}

#[test]
fn a_change_releases_the_oldest_waiters_and_keeps_their_elements_until_their_turns_end() {
    let mut lines = Lines::new();
    [4, 2, 3, 1].into_iter().for_each(|it| lines.sleep(it));
    let watch = lines.watch(1);
    lines.end(watch, Reply::Done);
    let read = lines.read();
    assert_eq!(lines.end(read, list(2, 2)), [(1, true)]);
    assert_eq!(lines.steps(), []);

    // The first has used another key, and the second pops during the next read.
    lines.cancel(1);
    assert_eq!(lines.replies(), [(2, true)]);
    let read = lines.read();
    lines.cancel(2);
    assert_eq!(lines.end(read, list(2, 2)), [(3, true)]);
    let read = lines.read();
    assert_eq!(lines.end(read, list(1, 3)), []);
    lines.cancel(3);
    let read = lines.read();
    assert_eq!(lines.end(read, list(0, 4)), []);

    let watch = lines.watch(4);
    lines.cancel(4);
    assert_eq!(lines.steps(), [LineStep::EndWatch { id: watch }]);
    assert!(lines.waiters.lines.is_empty() && lines.waiters.steps.is_empty());
}

#[test]
fn a_new_waiter_needs_a_read_that_starts_after_it_and_gets_the_error_of_that_read() {
    let mut lines = Lines::new();
    lines.join(1, vec![unread("q")]).unwrap();
    let read = lines.read();
    lines.join(2, vec![unread("q")]).unwrap();
    assert_eq!(lines.end(read, list(0, 1)), [(1, false)]);
    lines.sleep(1);
    let read = lines.read();
    let error = GetError::TimedOut { needed: 2, answered: 1 };
    let failure = Reply::ReadFailed(RequestFailure { error, reason: None });
    assert_eq!(lines.end(read, failure), [(2, false)]);
    assert!(lines.steps().is_empty() && lines.waiters.waiters.contains_key(&1));
}

#[test]
fn a_watch_that_ends_without_a_change_is_followed_by_a_pause() {
    let mut lines = Lines::new();
    lines.sleep(1);
    let watch = lines.watch(1);
    lines.end(watch, Reply::Done);
    let read = lines.read();
    lines.end(read, list(0, 1));
    let watch = lines.watch(1);
    lines.end(watch, Reply::Done);
    assert_eq!(lines.steps(), []);
    lines.end_pause();
    assert_eq!(lines.surroundings.now.instant, lines.start + MS);
    lines.read();
}

#[test]
fn a_new_epoch_moves_the_watches_to_its_owners() {
    let mut lines = Lines::new();
    lines.sleep(1);
    let old = lines.watch(1);
    lines.waiters.epoch += 1;
    let steps = lines.steps();
    assert_matches!(steps[..], [LineStep::EndWatch { id }, LineStep::Watch { .. }] if id == old);
}

#[test]
fn reads_take_turns_and_waiters_beyond_the_memory_are_rejected() {
    let mut lines = Lines::new();
    let limits = lines.surroundings.limits();
    limits.line_reads = 1;
    limits.waiter_bytes = 3 * (LINE_BYTES + ENTRY_BYTES);
    lines.join(1, vec![unread("a"), unread("b")]).unwrap();
    assert_eq!(lines.join(2, vec![unread("c")]), Err(Rejection::TooManyWaiters));
    let read = lines.read();
    assert_eq!(lines.end(read, list(0, 1)), []);
    let read = lines.read();
    assert_eq!(lines.end(read, list(0, 1)), [(1, false)]);
    lines.join(2, vec![unread("c")]).unwrap();
}

#[test]
fn released_waiters_start_in_order_once_the_first_has_ended_or_left() {
    let mut lines = Lines::new();
    (1..=6).for_each(|it| lines.sleep(it));
    let watch = lines.watch(1);
    lines.end(watch, Reply::Done);
    let read = lines.read();
    assert_eq!(lines.end(read, list(6, 2)), [(1, true)]);
    lines.cancel(2);
    assert_eq!(lines.start_attempt(1), [(2, false)]);
    lines.cancel(1);
    assert_eq!(lines.replies(), [(3, true)]);
    assert_eq!(lines.start_attempt(3), [(4, true)]);
    assert_eq!(lines.start_attempt(3), []);
    lines.cancel(4);
    assert_eq!(lines.replies(), [(5, true)]);
}

#[test]
fn commands_that_find_a_backlog_do_not_wait_for_each_other() {
    let mut lines = Lines::new();
    (1..=3).for_each(|it| lines.join(it, vec![unread("q")]).unwrap());
    let read = lines.read();
    assert_eq!(lines.end(read, list(3, 1)), [(1, true), (2, true), (3, true)]);
}

#[test]
fn repeated_waits_share_one_later_read_and_time_out_only_after_it() {
    let (mut lines, watch) = Lines::idle();
    (1..=3).for_each(|it| lines.presume(it));
    assert_eq!(lines.time_out(1), []);
    lines.end_pause();
    let read = lines.read();
    lines.presume(4);
    assert_eq!(lines.time_out(4), []);
    assert_eq!(lines.end(read, list(0, 1)), [(1, false)]);
    assert_eq!([lines.time_out(2), lines.time_out(3)].concat(), [(2, false), (3, false)]);
    lines.end_pause();
    let read = lines.read();
    assert_eq!(lines.end(read, list(0, 1)), [(4, false)]);

    lines.end(watch, Reply::Done);
    assert!(lines.steps().is_empty() && lines.waiters.lines.is_empty());
}

#[test]
fn a_waiter_that_presumes_wrongly_is_released_even_if_the_watch_is_lost() {
    for is_watch_lost in [false, true] {
        let (mut lines, watch) = Lines::idle();
        lines.presume(1);
        if is_watch_lost {
            lines.end_pause()
        } else {
            drop(lines.end(watch, Reply::Done))
        }
        let read = lines.read();
        assert_eq!(lines.end(read, list(1, 2)), [(1, true)]);
    }
}

#[test]
fn nothing_is_presumed_after_a_change_or_for_another_type() {
    let (mut lines, watch) = Lines::idle();
    lines.sleep(1);
    lines.end(watch, Reply::Done);
    lines.join(2, vec![unread("q")]).unwrap();
    assert_eq!(lines.replies(), []);

    let (mut lines, _) = Lines::idle();
    let demand = Demand::elements(ValueType::SortedSet, 1);
    lines.join(1, vec![WaitedKey { demand, ..unread("q") }]).unwrap();
    assert_eq!(lines.replies(), []);
    lines.read();
}
