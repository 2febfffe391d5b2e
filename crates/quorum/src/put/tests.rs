use std::assert_matches;

use super::PutAction::{KeepHint, Reply, Restamp};
use super::Round::{Asking, First, Fourth, Second, Third};
use super::*;
use crate::receipt::Holder;

type Action = PutAction<&'static str, u32>;
type Event = PutEvent<&'static str, u32>;

const PATIENCE: Duration = Duration::from_millis(50);
const TIMEOUT: Duration = Duration::from_millis(1000);
const VERSION: u32 = 10;

/// A write to the replicas a, b and c, plus any fallbacks that the test supplies.
struct Case {
    put: Put<&'static str, u32>,
    start: Instant,
    now: Instant,
}

impl Case {
    fn new(nodes: &[&'static str], down: &[&str], w: usize, sloppy: bool) -> Self {
        #[expect(clippy::disallowed_methods, reason = "any instant will do as the first")]
        let start = Instant::now();
        let quorum = Quorum::new(3, 2, w, sloppy).unwrap();
        let down = |node: &&str| down.contains(node);
        let put = Put::start(nodes, down, quorum, VERSION, PATIENCE, TIMEOUT, start);
        Self { put, start, now: start }
    }

    fn atomic(nodes: &[&'static str], down: &[&str]) -> Self {
        let quorum = Quorum::new(3, 2, 2, false).unwrap();
        let mut case = Self::new(nodes, down, 2, false);
        let down = |node: &&str| down.contains(node);
        case.put = Put::start_atomic(nodes, down, quorum, VERSION, PATIENCE, TIMEOUT, case.start);
        case
    }

    /// Creates a case and discards its initial actions.
    fn sent(nodes: &[&'static str], down: &[&str], w: usize, sloppy: bool) -> Self {
        let mut case = Self::new(nodes, down, w, sloppy);
        case.actions();
        case
    }

    fn actions(&mut self) -> Vec<Action> {
        std::iter::from_fn(|| self.put.poll_action()).collect()
    }

    fn on(&mut self, event: Event) -> Vec<Action> {
        self.put.handle(event, self.now);
        self.actions()
    }

    fn fire_at(&mut self, after: Duration) -> Vec<Action> {
        self.now = self.start + after;
        self.on(PutEvent::TimerFired)
    }

    fn timer(&self, after: Duration) -> Action {
        PutAction::SetTimer { at: self.start + after }
    }
}

fn send(to: &'static str, round: Round) -> Action {
    PutAction::Send { to, hint_for: None, round }
}

fn send_hint(to: &'static str, replica: &'static str, round: Round) -> Action {
    PutAction::Send { to, hint_for: Some(replica), round }
}

fn stored(from: &'static str) -> Event {
    PutEvent::Stored { from, round: First }
}

fn superseded(from: &'static str, by: u32) -> Event {
    PutEvent::Superseded { from, round: First, by }
}

fn failed(from: &'static str, failure: Failure) -> Event {
    PutEvent::Failed { from, round: First, failure }
}

fn refused(from: &'static str) -> Event {
    failed(from, Failure::Refused)
}

fn kept(replica: &'static str) -> Event {
    PutEvent::HintKept { replica, round: First }
}

fn keep(replica: &'static str) -> Action {
    KeepHint { replica, round: First }
}

/// The preference list that most tests use.
const REPLICAS: [&str; 3] = ["a", "b", "c"];

fn receipt(acks: &[&'static str], hinted: &[(&'static str, Holder<&'static str>)]) -> Action {
    Reply(Ok(PutReceipt {
        version: VERSION,
        w: 2,
        n: 3,
        acks: acks.to_vec(),
        hinted: hinted.to_vec(),
        sloppy: false,
        lacking: REPLICAS.into_iter().filter(|replica| !acks.contains(replica)).collect(),
        round: First,
    }))
}

fn timed_out(acked: usize, outcome: Outcome) -> Action {
    Reply(Err(PutError::TimedOut { needed: 2, acked, outcome }))
}

fn too_few(acked: usize, outcome: Outcome) -> Action {
    Reply(Err(PutError::TooFewReplicas { needed: 2, acked, outcome }))
}

#[test]
fn all_replicas_get_a_request_at_the_start() {
    let mut case = Case::new(&["a", "b", "c"], &[], 2, false);
    let expected = [send("a", First), send("b", First), send("c", First), case.timer(TIMEOUT)];
    assert_eq!(case.actions(), expected);
}

#[test]
fn the_client_is_answered_after_w_acks_and_the_write_ends_with_the_last_replica() {
    let mut case = Case::sent(&["a", "b", "c"], &[], 2, false);
    assert_eq!(case.on(stored("b")), []);
    assert_eq!(case.on(stored("a")), [receipt(&["a", "b"], &[])]);
    assert!(!case.put.is_done());
    assert_eq!(case.on(stored("c")), []);
    assert!(case.put.is_done());
}

#[test]
fn a_repeated_ack_counts_once() {
    let mut case = Case::sent(&["a", "b", "c"], &[], 2, false);
    assert_eq!(case.on(stored("a")), []);
    assert_eq!(case.on(stored("a")), []);
    assert_eq!(case.on(stored("z")), []);
    assert_eq!(case.on(PutEvent::Stored { from: "b", round: Second }), []);
    assert_eq!(case.on(stored("b")), [receipt(&["a", "b"], &[])]);
}

#[test]
fn a_failed_replica_is_replaced_by_a_hinted_fallback() {
    let mut case = Case::sent(&["a", "b", "c", "f", "g"], &[], 2, false);
    assert_eq!(case.on(refused("b")), [send_hint("f", "b", First)]);
    assert_eq!(case.on(stored("f")), []);
    assert_eq!(case.on(stored("a")), []);
    let hinted = [("b", Holder::Fallback("f"))];
    assert_eq!(case.on(stored("c")), [receipt(&["a", "c"], &hinted)]);
    assert!(case.put.is_done());
}

#[test]
fn the_next_fallback_replaces_a_failed_one() {
    let mut case = Case::sent(&["a", "b", "c", "f", "g"], &[], 2, false);
    assert_eq!(case.on(refused("b")), [send_hint("f", "b", First)]);
    assert_eq!(case.on(refused("f")), [send_hint("g", "b", First)]);
    assert_eq!(case.on(stored("a")), []);
    assert_eq!(case.on(stored("c")), [receipt(&["a", "c"], &[])]);
    assert_eq!(case.on(failed("g", Failure::Unknown)), [keep("b")]);
    assert!(!case.put.is_done());
    assert_eq!(case.on(kept("b")), []);
    assert!(case.put.is_done());
}

#[test]
fn a_replica_that_is_down_is_replaced_at_once() {
    let mut case = Case::new(&["a", "b", "c", "f", "g"], &["b", "f"], 2, false);
    let sends = [send("a", First), send_hint("g", "b", First), send("c", First)];
    let expected = [&sends[..], &[case.timer(PATIENCE)]].concat();
    assert_eq!(case.actions(), expected);
}

#[test]
fn a_replica_that_is_down_gets_a_request_if_there_is_no_fallback() {
    let mut case = Case::new(&["a", "b", "c"], &["a", "b", "c"], 2, false);
    let expected = [send("a", First), send("b", First), send("c", First), case.timer(TIMEOUT)];
    assert_eq!(case.actions(), expected);
}

#[test]
fn replicas_that_are_down_get_a_request_before_a_strict_write_fails() {
    let mut case = Case::new(&["a", "b", "c", "f", "g"], &["b", "c"], 2, false);
    let sends = [
        send("a", First),
        send_hint("f", "b", First),
        send_hint("g", "c", First),
        send("b", First),
        send("c", First),
    ];
    assert_eq!(case.actions()[..5], sends);
    assert_eq!(case.on(stored("a")), []);
    assert_eq!(case.on(stored("c")), [receipt(&["a", "c"], &[])]);
}

#[test]
fn a_fallback_counts_only_if_the_quorum_is_sloppy() {
    for sloppy in [false, true] {
        let mut case = Case::sent(&["a", "b", "c", "f"], &["b"], 2, sloppy);
        assert_eq!(case.on(stored("a")), []);
        let replied = case.on(stored("f"));
        if sloppy {
            let expected = PutReceipt {
                version: VERSION,
                w: 2,
                n: 3,
                acks: vec!["a", "f"],
                hinted: vec![("b", Holder::Fallback("f"))],
                sloppy: true,
                lacking: vec!["b", "c"],
                round: First,
            };
            assert_eq!(replied, [Reply(Ok(expected))]);
        } else {
            assert_eq!(replied, []);
        }
    }
}

#[test]
fn a_replica_and_its_fallback_count_once() {
    let mut case = Case::sent(&["a", "b", "c", "f"], &[], 2, true);
    case.on(refused("a"));
    assert_eq!(case.on(stored("f")), []);
    let mut case = Case::sent(&["a", "b", "c", "f"], &[], 2, true);
    assert_eq!(case.fire_at(PATIENCE)[0], send_hint("f", "a", First));
    assert_eq!(case.on(stored("f")), []);
    assert_eq!(case.on(stored("a")), []);
    assert_eq!(case.on(stored("c")), [receipt(&["a", "c"], &[])]);
}

#[test]
fn a_fallback_replaces_a_late_replica_whose_ack_still_counts() {
    let mut case = Case::sent(&["a", "b", "c", "f"], &[], 2, false);
    assert_eq!(case.on(stored("a")), []);
    let expected = [send_hint("f", "b", First), case.timer(TIMEOUT)];
    assert_eq!(case.fire_at(PATIENCE), expected);
    assert_eq!(case.on(stored("b")), [receipt(&["a", "b"], &[])]);
}

#[test]
fn a_late_replica_does_not_delay_the_next_fallback_in_the_second_phase() {
    let mut case = Case::sent(&["a", "b", "c", "d", "e"], &[], 3, true);
    case.on(stored("a"));
    case.on(PutEvent::Superseded { from: "b", round: First, by: VERSION + 1 });
    case.fire_at(PATIENCE);
    case.on(stored("d"));
    case.on(PutEvent::Restamped { version: VERSION + 2 });
    let actions = case.on(PutEvent::Failed { from: "d", round: Second, failure: Failure::Refused });
    assert_eq!(actions, [send_hint("e", "c", Second)]);
}

#[test]
fn a_late_replica_that_then_fails_gets_no_second_fallback() {
    let mut case = Case::sent(&["a", "b", "c", "f", "g"], &[], 2, false);
    case.on(stored("a"));
    case.on(stored("c"));
    let late_again = PATIENCE + PATIENCE;
    let expected = [send_hint("f", "b", First), case.timer(late_again)];
    assert_eq!(case.fire_at(PATIENCE), expected);
    assert_eq!(case.on(refused("b")), []);
    assert_eq!(case.on(refused("f")), [send_hint("g", "b", First)]);
}

#[test]
fn an_ack_after_a_failure_changes_nothing() {
    let mut case = Case::sent(&["a", "b", "c"], &[], 2, false);
    case.on(stored("a"));
    assert_eq!(case.on(failed("b", Failure::Unknown)), [keep("b")]);
    assert_eq!(case.on(stored("b")), []);
    assert_eq!(case.on(kept("b")), []);
    assert_eq!(case.on(stored("c")), [receipt(&["a", "c"], &[("b", Holder::Coordinator)])]);
    assert!(case.put.is_done());
}

#[test]
fn without_a_fallback_the_coordinator_stores_the_hint_after_the_first_ack() {
    let mut case = Case::sent(&["a", "b", "c"], &[], 2, false);
    assert_eq!(case.on(refused("b")), []);
    assert_eq!(case.on(stored("a")), [keep("b")]);
    assert_eq!(case.on(kept("b")), []);
    assert_eq!(case.on(stored("c")), [receipt(&["a", "c"], &[("b", Holder::Coordinator)])]);
    assert!(case.put.is_done());
}

#[test]
fn a_write_ends_if_the_coordinator_cannot_store_a_hint() {
    let mut case = Case::sent(&["a", "b", "c"], &[], 2, false);
    case.on(stored("a"));
    case.on(refused("b"));
    assert_eq!(case.on(PutEvent::HintRefused { replica: "b", round: First }), []);
    assert_eq!(case.on(stored("c")), [receipt(&["a", "c"], &[])]);
    assert!(case.put.is_done());
}

#[test]
fn a_slow_replica_gets_a_hint_at_the_end_of_the_write() {
    let mut case = Case::sent(&["a", "b", "c"], &[], 2, false);
    case.on(stored("a"));
    case.on(stored("b"));
    let end = TIMEOUT + TIMEOUT;
    assert_eq!(case.fire_at(TIMEOUT), [case.timer(end)]);
    assert_eq!(case.fire_at(end), [keep("c")]);
    assert_eq!(case.on(stored("c")), []);
    assert!(!case.put.is_done());
    assert_eq!(case.on(kept("c")), []);
    assert!(case.put.is_done());
}

#[test]
fn a_replica_that_acks_after_the_deadline_gets_no_hint() {
    let mut case = Case::sent(&["a", "b", "c"], &[], 2, false);
    case.on(stored("a"));
    case.on(stored("b"));
    case.fire_at(TIMEOUT);
    assert_eq!(case.on(stored("c")), []);
    assert!(case.put.is_done());
}

#[test]
fn a_write_without_a_quorum_leaves_hints() {
    let mut case = Case::sent(&["a", "b", "c"], &[], 2, false);
    case.on(refused("b"));
    case.on(refused("c"));
    assert_eq!(case.on(stored("a")), [too_few(1, Outcome::Indeterminate), keep("b"), keep("c")]);
    case.on(kept("b"));
    case.on(kept("c"));
    assert!(case.put.is_done());
}

#[test]
fn a_write_that_all_nodes_refused_is_rejected_and_leaves_no_hint() {
    let mut case = Case::sent(&["a", "b", "c"], &[], 1, false);
    assert_eq!(case.on(refused("a")), []);
    assert_eq!(case.on(refused("b")), []);
    let needed = 1;
    let acked = 0;
    let outcome = Outcome::Rejected;
    let rejected = Reply(Err(PutError::TooFewReplicas { needed, acked, outcome }));
    assert_eq!(case.on(refused("c")), [rejected]);
    assert!(case.put.is_done());
    assert_eq!(case.on(stored("a")), []);
    assert_eq!(case.fire_at(TIMEOUT), []);
}

#[test]
fn a_write_that_fails_early_and_is_not_stored_leaves_no_hint() {
    let mut case = Case::sent(&["a", "b", "c"], &[], 2, false);
    case.on(refused("a"));
    assert_eq!(case.on(refused("b")), [case.timer(PATIENCE)]);
    assert_eq!(case.fire_at(PATIENCE)[0], too_few(0, Outcome::Indeterminate));
    assert_eq!(case.on(refused("c")), []);
    assert!(case.put.is_done());
}

#[test]
fn the_last_response_decides_the_outcome_of_a_write_that_cannot_succeed() {
    for (last, reply) in [
        (refused("c"), too_few(0, Outcome::Rejected)),
        (stored("c"), too_few(1, Outcome::Indeterminate)),
    ] {
        let mut case = Case::sent(&REPLICAS, &[], 2, false);
        case.on(refused("a"));
        case.on(refused("b"));
        assert_eq!(case.on(last)[0], reply);
    }
}

#[test]
fn a_missing_answer_makes_the_outcome_indeterminate() {
    let mut case = Case::sent(&["a", "b", "c"], &[], 1, false);
    case.on(refused("a"));
    assert_eq!(case.on(failed("b", Failure::Unknown)), [keep("a"), keep("b")]);
    let needed = 1;
    let acked = 0;
    let outcome = Outcome::Indeterminate;
    let lost = Reply(Err(PutError::TooFewReplicas { needed, acked, outcome }));
    assert_eq!(case.on(refused("c")), [lost, keep("c")]);
}

#[test]
fn a_write_with_too_few_nodes_is_rejected_without_a_request() {
    let mut case = Case::new(&["a"], &[], 2, true);
    assert_eq!(case.actions(), [too_few(0, Outcome::Rejected)]);
    assert!(case.put.is_done());
}

#[test]
fn at_the_deadline_the_client_is_answered_and_silent_replicas_get_hints_later() {
    let mut case = Case::sent(&["a", "b", "c"], &[], 2, false);
    case.on(stored("a"));
    let end = TIMEOUT + TIMEOUT;
    let expected = [timed_out(1, Outcome::Indeterminate), case.timer(end)];
    assert_eq!(case.fire_at(TIMEOUT), expected);
    assert_eq!(case.on(stored("b")), []);
    assert_eq!(case.fire_at(end), [keep("c")]);
}

#[test]
fn a_timer_that_fires_early_is_set_again() {
    let mut case = Case::sent(&["a", "b", "c"], &[], 2, false);
    let again = [case.timer(TIMEOUT)];
    assert_eq!(case.fire_at(PATIENCE), again);
}

#[test]
fn a_write_below_a_newer_version_is_sent_again_with_a_greater_one() {
    let mut case = Case::sent(&["a", "b", "c"], &[], 2, false);
    assert_eq!(case.on(superseded("a", 30)), []);
    assert_eq!(case.on(stored("b")), [Restamp { above: 30 }]);
    let again = [send("a", Second), send("b", Second), send("c", Second)];
    assert_eq!(case.on(PutEvent::Restamped { version: 31 }), again);
    assert_eq!(*case.put.version(), 31);
    assert_eq!(case.on(PutEvent::Stored { from: "a", round: Second }), []);
    let overtaken = PutEvent::Superseded { from: "c", round: Second, by: 40 };
    let receipt = PutReceipt {
        version: 31,
        w: 2,
        n: 3,
        acks: vec!["a", "c"],
        hinted: vec![],
        sloppy: false,
        lacking: vec!["b"],
        round: Second,
    };
    assert_eq!(case.on(overtaken), [Reply(Ok(receipt))]);
}

#[test]
fn answers_of_the_first_phase_are_ignored_in_the_second() {
    let mut case = Case::sent(&["a", "b", "c"], &[], 2, false);
    case.on(superseded("a", 30));
    case.on(stored("b"));
    case.on(PutEvent::Restamped { version: 31 });
    assert_eq!(case.on(stored("c")), []);
    assert_eq!(case.on(stored("b")), []);
    assert_eq!(case.on(PutEvent::Stored { from: "b", round: Second }), []);
    assert_eq!(case.on(PutEvent::Stored { from: "b", round: Second }), []);
}

#[test]
fn an_ack_after_the_request_for_a_new_version_does_not_cancel_it() {
    let mut case = Case::sent(&["a", "b", "c"], &[], 2, false);
    case.on(superseded("a", 30));
    assert_eq!(case.on(stored("b")), [Restamp { above: 30 }]);
    assert_eq!(case.on(stored("c")), []);
}

#[test]
fn a_version_reported_during_the_request_for_a_new_one_does_not_raise_its_bound() {
    let mut case = Case::sent(&["a", "b", "c"], &[], 2, false);
    case.on(stored("a"));
    assert_eq!(case.on(superseded("b", 30)), [Restamp { above: 30 }]);
    assert_eq!(case.on(superseded("c", 40)), []);
    let again = [send("a", Second), send("b", Second), send("c", Second)];
    assert_eq!(case.on(PutEvent::Restamped { version: 31 }), again);
}

#[test]
fn a_superseded_answer_among_enough_acks_needs_no_second_phase() {
    let mut case = Case::sent(&["a", "b", "c"], &[], 2, false);
    case.on(stored("a"));
    assert_eq!(case.on(stored("b")), [receipt(&["a", "b"], &[])]);
    assert_eq!(case.on(superseded("c", 30)), []);
    assert!(case.put.is_done());
}

#[test]
fn fallbacks_get_the_second_version_as_a_hint() {
    let mut case = Case::sent(&["a", "b", "c", "f"], &[], 2, false);
    case.on(refused("c"));
    case.on(superseded("a", 30));
    case.on(stored("b"));
    let again = case.on(PutEvent::Restamped { version: 31 });
    assert_eq!(again[..3], [send("a", Second), send("b", Second), send_hint("f", "c", Second)]);
}

#[test]
fn a_failed_replica_without_a_fallback_gets_a_second_request_and_a_new_hint() {
    let mut case = Case::sent(&["a", "b", "c"], &[], 2, false);
    case.on(refused("c"));
    case.on(superseded("a", 30));
    assert_eq!(case.on(stored("b")), [Restamp { above: 30 }]);
    let again = [send("a", Second), send("b", Second), send("c", Second)];
    assert_eq!(case.on(PutEvent::Restamped { version: 31 }), again);
    let again = PutEvent::Failed { from: "c", round: Second, failure: Failure::Refused };
    assert_eq!(case.on(again), [KeepHint { replica: "c", round: Second }]);
    case.on(PutEvent::Stored { from: "a", round: Second });
    case.on(PutEvent::Stored { from: "b", round: Second });
    case.on(kept("c"));
    assert!(!case.put.is_done(), "the hint kept is of the first round");
    case.on(PutEvent::HintKept { replica: "c", round: Second });
    assert!(case.put.is_done());
}

#[test]
fn an_ignored_request_of_the_first_phase_may_have_stored_the_record() {
    let mut case = Case::sent(&["a", "b", "c"], &[], 2, false);
    case.on(superseded("a", 30));
    case.on(superseded("b", 30));
    case.on(PutEvent::Restamped { version: 31 });
    let refused = |from| PutEvent::Failed { from, round: Second, failure: Failure::Refused };
    let keep = |replica| KeepHint { replica, round: Second };
    assert_eq!(case.on(refused("a")), [keep("a")]);
    assert_eq!(case.on(refused("b")), [too_few(0, Outcome::Indeterminate), keep("b")]);
    assert_eq!(case.on(refused("c")), [keep("c")]);
}

#[test]
fn a_write_fails_if_the_clock_cannot_issue_the_next_version() {
    let mut case = Case::sent(&["a", "b", "c"], &[], 2, false);
    case.on(superseded("a", 30));
    case.on(superseded("b", 20));
    let needed = 2;
    let acked = 0;
    let outcome = Outcome::Indeterminate;
    let too_far = Reply(Err(PutError::ClockTooFar { needed, acked, outcome }));
    assert_eq!(case.on(PutEvent::RestampFailed), [too_far]);
    assert_eq!(case.on(stored("c")), []);
    assert!(case.put.is_done());
}

#[test]
fn a_version_too_far_ahead_on_one_replica_does_not_fail_a_write_that_the_others_store() {
    let mut case = Case::sent(&["a", "b", "c"], &[], 2, false);
    case.on(superseded("a", 30));
    assert_eq!(case.on(stored("b")), [Restamp { above: 30 }]);
    assert_eq!(case.on(PutEvent::RestampFailed), []);
    let [Reply(Ok(receipt))] = &case.on(stored("c"))[..] else { panic!("two have stored it") };
    assert_eq!((&receipt.acks[..], receipt.round), (&["b", "c"][..], First));
}

#[test]
fn a_replica_that_is_down_gets_a_hint_after_the_first_ack() {
    let mut case = Case::new(&["a", "b", "c"], &["c"], 2, false);
    assert_eq!(case.actions(), [send("a", First), send("b", First), case.timer(TIMEOUT)]);
    assert_eq!(case.on(stored("a")), [keep("c")]);
    assert_eq!(case.on(stored("b")), [receipt(&["a", "b"], &[])]);
    assert_eq!(case.on(kept("c")), []);
    assert!(case.put.is_done());
}

#[test]
fn a_replica_that_is_down_gets_a_request_if_the_others_are_too_few() {
    let mut case = Case::new(&["a", "b", "c"], &["c"], 3, false);
    let sends = [send("a", First), send("b", First), send("c", First), case.timer(TIMEOUT)];
    assert_eq!(case.actions(), sends);
}

#[test]
fn a_new_version_after_the_deadline_is_ignored() {
    let mut case = Case::sent(&["a", "b", "c"], &[], 2, false);
    case.on(superseded("a", 30));
    case.on(superseded("b", 20));
    case.on(refused("c"));
    assert_eq!(case.fire_at(TIMEOUT), [timed_out(0, Outcome::Rejected)]);
    assert_eq!(case.on(PutEvent::Restamped { version: 31 }), []);
    assert!(case.put.is_done());
}

#[test]
#[should_panic(expected = "not above all reported ones")]
fn a_second_version_that_is_not_greater_panics() {
    let mut case = Case::sent(&["a", "b", "c"], &[], 2, false);
    case.on(superseded("a", 30));
    case.on(stored("b"));
    case.on(PutEvent::Restamped { version: 30 });
}

#[test]
#[should_panic(expected = "repeats a node")]
fn a_preference_list_with_a_duplicate_panics() {
    Case::new(&["a", "b", "a"], &[], 2, false);
}

fn told(from: &'static str, holds: Option<u32>) -> Event {
    PutEvent::Told { from, holds }
}

fn stored_second(from: &'static str) -> Event {
    PutEvent::Stored { from, round: Second }
}

#[test]
fn a_write_whose_second_version_depends_on_a_fallback_is_strict_only_if_replicas_store_it() {
    for (answer, sloppy) in [("stored", false), ("superseded", true)] {
        let mut case = Case::sent(&["a", "b", "c", "f"], &["b"], 2, true);
        case.on(superseded("f", 15));
        assert_eq!(case.on(superseded("a", 20)), [Restamp { above: 20 }]);
        case.on(PutEvent::Restamped { version: 21 });
        case.on(stored_second("a"));
        let last = match answer {
            "stored" => stored_second("c"),
            _ => PutEvent::Superseded { from: "c", round: Second, by: 40 },
        };
        let actions = case.on(last);
        let Some(Reply(Ok(receipt))) = actions.first() else { panic!("two acks: {actions:?}") };
        assert_eq!((&receipt.acks[..], receipt.sloppy), (&["a", "c"][..], sloppy));
    }
}

#[test]
fn an_atomic_write_queries_a_majority_and_writes_a_greater_version() {
    let mut case = Case::atomic(&["a", "b", "c"], &[]);
    let asks = [send("a", Asking), send("b", Asking), send("c", Asking), case.timer(TIMEOUT)];
    assert_eq!(case.actions(), asks);
    assert_eq!(case.on(told("a", None)), []);
    assert_eq!(case.on(told("b", Some(30))), [Restamp { above: 30 }]);
    assert_eq!(case.on(told("c", Some(40))), [], "a majority was enough");
    let sends = [send("a", Second), send("b", Second), send("c", Second)];
    assert_eq!(case.on(PutEvent::Restamped { version: 31 }), sends);
    assert_eq!(case.on(stored_second("a")), []);
    let by_a_later_one = PutEvent::Superseded { from: "c", round: Second, by: 40 };
    let [Reply(Ok(receipt))] = &case.on(by_a_later_one)[..] else { panic!("a majority acked") };
    assert_eq!((receipt.version, &receipt.acks[..]), (31, &["a", "c"][..]));
}

#[test]
fn after_a_version_query_a_concurrent_newer_write_counts_as_an_ack() {
    let case = Case::sent(&REPLICAS, &[], 2, false);
    let mut case = Case { put: case.put.after_version_query(), ..case };
    assert_eq!(case.on(stored("a")), []);
    let actions = case.on(superseded("b", VERSION + 1));
    assert_matches!(&actions[..], [Reply(Ok(receipt))] if receipt.acks == ["a", "b"]);
}

#[test]
fn an_atomic_write_of_a_new_key_is_above_the_coordinators_last_version() {
    let mut case = Case::atomic(&["a", "b", "c"], &[]);
    case.actions();
    case.on(told("a", None));
    assert_eq!(case.on(told("c", None)), [Restamp { above: VERSION }]);
}

#[test]
fn a_version_query_uses_no_fallbacks_and_stores_nothing() {
    let mut case = Case::atomic(&["a", "b", "c", "f"], &[]);
    case.actions();
    let failed = |from| PutEvent::Failed { from, round: Asking, failure: Failure::Unknown };
    assert_eq!(case.on(failed("a")), []);
    assert_eq!(case.on(failed("b")), [too_few(0, Outcome::Rejected)]);
    assert!(case.put.is_done());

    let mut case = Case::atomic(&["a", "b", "c", "f"], &[]);
    case.actions();
    case.on(told("a", None));
    assert_eq!(case.fire_at(TIMEOUT), [timed_out(0, Outcome::Rejected)]);
    assert!(case.put.is_done());
    assert_eq!(case.on(told("b", None)), []);
}

#[test]
fn an_atomic_write_whose_timer_fires_late_leaves_no_hint() {
    let mut case = Case::atomic(&["a", "b", "c"], &[]);
    case.actions();
    let needed = 2;
    let acked = 0;
    let outcome = Outcome::Rejected;
    let timed_out = PutError::TimedOut { needed, acked, outcome };
    assert_eq!(case.fire_at(3 * TIMEOUT), [Reply(Err(timed_out))]);
    assert!(case.put.is_done());
}

#[test]
fn a_replica_that_is_down_gets_a_hint_of_an_atomic_write() {
    let mut case = Case::atomic(&["a", "b", "c", "f"], &["c"]);
    assert_eq!(case.actions()[..2], [send("a", Asking), send("b", Asking)]);
    case.on(told("a", None));
    case.on(told("b", None));
    let sends = [send("a", Second), send("b", Second), send_hint("f", "c", Second)];
    assert_eq!(case.on(PutEvent::Restamped { version: 31 }), sends);
    assert_eq!(case.on(stored_second("f")), [], "a fallback does not count");
    assert_eq!(case.on(stored_second("a")), []);
    assert_matches!(case.on(stored_second("b"))[..], [Reply(Ok(_))]);
}

#[test]
fn a_replica_that_is_down_gets_a_request_before_an_atomic_write_fails() {
    let mut case = Case::atomic(&["a", "b", "c"], &["c"]);
    case.actions();
    case.on(told("a", None));
    let failed = PutEvent::Failed { from: "b", round: Asking, failure: Failure::Refused };
    assert_eq!(case.on(failed), [send("c", Asking)]);
}

#[test]
fn an_atomic_write_without_a_new_version_is_sent_to_no_node() {
    let mut case = Case::atomic(&["a", "b", "c"], &[]);
    case.actions();
    case.on(told("a", Some(99)));
    case.on(told("b", None));
    case.on(told("c", None));
    let needed = 2;
    let acked = 0;
    let outcome = Outcome::Rejected;
    let too_far = Reply(Err(PutError::ClockTooFar { needed, acked, outcome }));
    assert_eq!(case.on(PutEvent::RestampFailed), [too_far]);
    assert!(case.put.is_done());
}

#[test]
#[should_panic(expected = "strict majority")]
fn an_atomic_write_without_a_strict_majority_panics() {
    let quorum = Quorum::new(3, 3, 1, false).unwrap();
    let now = Case::new(&["a", "b", "c"], &[], 2, false).start;
    Put::start_atomic(&["a", "b", "c"], |_| false, quorum, VERSION, PATIENCE, TIMEOUT, now);
}

fn below(from: &'static str, round: Round, by: u32) -> Event {
    PutEvent::Below { from, round, by }
}

#[test]
fn an_answer_below_the_write_floor_is_no_ack_and_raises_the_next_version() {
    let mut case = Case::sent(&["a", "b", "c"], &[], 2, false);
    assert_eq!(case.on(below("a", First, 20)), []);
    assert_eq!(case.on(stored("b")), [Restamp { above: 20 }]);
    let again = case.on(PutEvent::Restamped { version: 21 });
    assert_eq!(again[..3], ["a", "b", "c"].map(|to| send(to, Second)));
    assert_eq!(case.on(below("a", Second, 30)), []);
    assert_eq!(case.on(below("b", Second, 31)), [Restamp { above: 31 }]);
    let again = case.on(PutEvent::Restamped { version: 32 });
    assert_eq!(again[..3], ["a", "b", "c"].map(|to| send(to, Third)));
    case.on(PutEvent::Stored { from: "a", round: Third });
    let [Reply(Ok(receipt))] = &case.on(PutEvent::Stored { from: "b", round: Third })[..] else {
        panic!("two replicas have it")
    };
    assert_eq!((receipt.version, receipt.round), (32, Third));
}

#[test]
fn a_write_that_one_replica_rejects_briefly_waits_for_the_others() {
    let round_trip = Duration::from_millis(20);
    let rejected = || {
        let mut case = Case::sent(&["a", "b", "c"], &[], 2, false);
        case.on(stored("a"));
        case.now += round_trip;
        assert_eq!(case.on(below("b", First, 20)), [case.timer(round_trip * 3 / 2)]);
        case
    };
    assert_matches!(rejected().on(stored("c"))[0], Reply(Ok(_)));
    assert_eq!(rejected().on(below("c", First, 21))[0], Restamp { above: 21 });
    assert_eq!(rejected().fire_at(round_trip * 3 / 2)[0], Restamp { above: 20 });
}

#[test]
fn a_write_that_is_below_four_times_ends_indeterminate() {
    let mut case = Case::sent(&["a", "b", "c"], &[], 2, false);
    let mut by = 20;
    for (round, next) in [(First, Second), (Second, Third), (Third, Fourth)] {
        case.on(below("c", round, by));
        assert_eq!(case.on(below("a", round, by)), [Restamp { above: by }], "{round:?}");
        by += 10;
        assert_eq!(case.on(PutEvent::Restamped { version: by - 9 })[0], send("a", next));
    }
    case.on(below("a", Fourth, by));
    // The replica that never responded may have stored an earlier version.
    let error = PutError::TooFewReplicas { needed: 2, acked: 0, outcome: Outcome::Indeterminate };
    assert_eq!(case.on(below("b", Fourth, by))[0], Reply(Err(error)));
}

/// An atomic write of a new key in its second phase.
fn atomic_that_writes() -> Case {
    let mut case = Case::atomic(&["a", "b", "c"], &[]);
    case.actions();
    case.on(told("a", None));
    case.on(told("b", None));
    case.on(PutEvent::Restamped { version: 31 });
    case
}

#[test]
fn an_atomic_write_has_no_other_version_once_a_node_has_stored_it() {
    let mut case = atomic_that_writes();
    assert_eq!(case.on(stored_second("a")), []);
    assert_eq!(case.on(below("b", Second, 40)), [], "the third may store it");
    let ends = case.on(below("c", Second, 40));
    assert_eq!(ends[0], too_few(1, Outcome::Indeterminate));
    let keep = |replica| KeepHint { replica, round: Second };
    assert_eq!(ends[1..], [keep("b"), keep("c")]);
}

#[test]
fn an_atomic_write_that_a_node_may_have_stored_has_no_other_version() {
    let mut case = atomic_that_writes();
    let unknown = PutEvent::Failed { from: "c", round: Second, failure: Failure::Unknown };
    case.on(unknown);
    assert_eq!(case.on(below("a", Second, 40))[0], too_few(0, Outcome::Indeterminate));
    case.on(below("b", Second, 40));
    assert_eq!(case.put.version(), &31);
}

#[test]
fn an_atomic_write_that_all_nodes_refused_as_below_gets_another_version() {
    let mut case = atomic_that_writes();
    case.on(below("a", Second, 40));
    assert_eq!(case.on(below("b", Second, 41)), [], "the third may store it");
    let refused = PutEvent::Failed { from: "c", round: Second, failure: Failure::Refused };
    assert_eq!(case.on(refused), [Restamp { above: 41 }]);
    let sends = ["a", "b", "c"].map(|to| send(to, Third));
    assert_eq!(case.on(PutEvent::Restamped { version: 42 }), sends);
}

#[test]
fn no_node_gets_the_old_version_while_an_atomic_write_waits_for_a_new_one() {
    let mut case = Case::atomic(&["a", "b", "c", "f"], &[]);
    case.actions();
    case.on(told("a", None));
    case.on(told("b", None));
    case.on(PutEvent::Restamped { version: 31 });
    case.on(below("a", Second, 40));
    case.on(below("b", Second, 41));
    assert_eq!(case.on(below("c", Second, 42)), [Restamp { above: 42 }]);
    assert_eq!(case.on(PutEvent::Void { from: "a" }), []);
    let again = case.on(PutEvent::Restamped { version: 43 });
    assert!(again.contains(&send("b", Third)) && again.contains(&send("c", Third)), "{again:?}");
}

#[test]
fn a_recovering_replica_stores_the_record_but_does_not_count() {
    let mut case = Case::sent(&["a", "b", "c"], &[], 2, false);
    assert_eq!(case.on(PutEvent::Uncounted { from: "a", round: First }), []);
    assert_eq!(case.on(stored("b")), []);
    let [Reply(Ok(receipt))] = &case.on(stored("c"))[..] else { panic!("b and c have it") };
    assert_eq!((&receipt.acks[..], &receipt.hinted[..]), (&["b", "c"][..], &[][..]));
    assert!(case.put.is_done(), "no replica needs a hint");
}

#[test]
fn a_fallback_replaces_a_recovering_replica_if_its_ack_is_needed() {
    let mut case = Case::sent(&["a", "b", "c", "d", "e"], &[], 2, true);
    assert_eq!(case.on(PutEvent::Uncounted { from: "a", round: First }), []);
    assert_eq!(
        case.on(PutEvent::Uncounted { from: "b", round: First }),
        [send_hint("d", "a", First)]
    );
    assert_eq!(case.on(stored("c")), []);
    let [Reply(Ok(receipt))] = &case.on(stored("d"))[..] else { panic!("c and d count") };
    assert!(receipt.sloppy);
}

fn uncounted(from: &'static str) -> Event {
    PutEvent::Uncounted { from, round: First }
}

#[test]
fn a_recovering_fallback_is_replaced_if_its_ack_is_needed() {
    let mut case = Case::sent(&["a", "b", "c", "d", "e"], &[], 3, true);
    assert_eq!(case.on(refused("a")), [send_hint("d", "a", First)]);
    assert_eq!(case.on(uncounted("d")), [send_hint("e", "a", First)]);
    assert_eq!([case.on(stored("b")), case.on(stored("c"))], [[], []]);
    let [Reply(Ok(receipt))] = &case.on(stored("e"))[..] else { panic!("e counts") };
    assert_eq!(receipt.acks, ["e", "b", "c"]);
}

#[test]
fn a_write_that_lacks_votes_does_not_rely_on_a_replica_that_is_down() {
    let mut case = Case::sent(&["a", "b", "c", "d", "e"], &["c"], 2, true);
    assert_eq!([case.on(stored("a")), case.on(uncounted("b"))], [[], []]);
    assert_eq!(case.on(uncounted("d")), [send("c", First), send_hint("e", "b", First)]);
    let [Reply(Ok(receipt))] = &case.on(stored("e"))[..] else { panic!("e counts") };
    assert_eq!(receipt.acks, ["a", "e"]);
}

#[test]
fn an_unresponsive_fallback_for_a_recovering_replica_is_replaced() {
    let mut case = Case::sent(&["a", "b", "c", "d", "e"], &[], 3, true);
    assert_eq!([case.on(stored("b")), case.on(stored("c"))], [[], []]);
    case.now += PATIENCE / 2;
    assert_eq!(case.on(uncounted("a")), [send_hint("d", "a", First)]);
    let late = PATIENCE + PATIENCE / 2;
    assert_eq!(case.fire_at(PATIENCE), [case.timer(late)]);
    assert_eq!(case.fire_at(late), [send_hint("e", "a", First), case.timer(TIMEOUT)]);
    assert_matches!(case.on(stored("e"))[..], [Reply(Ok(_))]);
}

#[test]
fn answers_of_a_replica_before_its_loss_of_data_do_not_count() {
    let mut case = Case::sent(&["a", "b", "c"], &[], 2, false);
    case.on(stored("a"));
    let kept = KeepHint { replica: "a", round: First };
    assert_eq!(case.on(PutEvent::Void { from: "a" }), [kept], "it needs the record again");
    assert_eq!(case.on(stored("b")), []);
    let [Reply(Ok(receipt))] = &case.on(stored("c"))[..] else { panic!("b and c have it") };
    assert_eq!(receipt.acks, ["b", "c"]);
}

/// An atomic write that has sent its record to a and b while c is down.
fn atomic_without_c() -> Case {
    let mut case = Case::atomic(&REPLICAS, &["c"]);
    case.on(told("a", None));
    case.on(told("b", None));
    let sends = [send("a", Second), send("b", Second)];
    assert_eq!(case.on(PutEvent::Restamped { version: 31 }), sends);
    case
}

#[test]
fn an_atomic_write_that_all_reachable_replicas_reject_retries_without_one_that_is_down() {
    let mut case = atomic_without_c();
    case.on(PutEvent::Below { from: "a", round: Second, by: 40 });
    let below = PutEvent::Below { from: "b", round: Second, by: 40 };
    assert_eq!(case.on(below), [Restamp { above: 40 }]);
}

#[test]
fn an_atomic_write_that_lost_a_race_fails_without_waiting_for_a_replica_that_is_down() {
    let mut case = atomic_without_c();
    case.on(stored_second("a"));
    let actions = case.on(PutEvent::Below { from: "b", round: Second, by: 40 });
    let error = PutError::TooFewReplicas { needed: 2, acked: 1, outcome: Outcome::Indeterminate };
    assert_eq!(actions[0], Reply(Err(error)));
    assert!(case.put.is_contended());
}

#[test]
fn an_atomic_write_tries_a_replica_that_is_down_when_another_one_fails() {
    let mut case = atomic_without_c();
    let failed = PutEvent::Failed { from: "b", round: Second, failure: Failure::Refused };
    assert_eq!(case.on(failed), [send("c", Second)]);
    assert!(!case.put.is_contended());
}

/// The second phase of an atomic write to three owners, with a sloppy quorum and the fallbacks d and e.
fn atomic_with_fallbacks(w: usize) -> Case {
    let nodes = ["a", "b", "c", "d", "e"];
    let mut case = Case::new(&nodes, &[], 2, false);
    let owners = Owners::of_one(&nodes, Quorum::new(3, 2, w, true).unwrap());
    let put = Put::start_in(owners, false, |_| false, VERSION, PATIENCE, TIMEOUT, case.start);
    case.put = put.after_version_query();
    case.actions();
    case
}

fn is_sloppy(actions: &[Action]) -> Option<bool> {
    actions.iter().find_map(|action| match action {
        Reply(result) => Some(result.as_ref().unwrap().sloppy),
        _ => None,
    })
}

#[test]
fn an_atomic_write_counts_a_hint_above_its_majority() {
    let mut case = atomic_with_fallbacks(3);
    case.on(stored("a"));
    assert!(case.on(refused("b")).contains(&send_hint("d", "b", First)));
    assert_eq!(is_sloppy(&case.on(stored("d"))), None);
    assert_eq!(is_sloppy(&case.on(stored("c"))), Some(true));
}

#[test]
fn hints_never_replace_the_majority_of_an_atomic_write() {
    for w in [2, 3] {
        let mut case = atomic_with_fallbacks(w);
        let events = [stored("a"), refused("b"), stored("d"), refused("c"), stored("e")];
        let actions: Vec<_> = events.into_iter().flat_map(|event| case.on(event)).collect();
        let has_failed = |it: &Action| matches!(it, Reply(Err(PutError::TooFewReplicas { .. })));
        assert!(actions.iter().any(has_failed), "w={w}: {actions:?}");
    }
}

#[test]
fn a_phase_that_begins_late_leaves_time_for_a_fallback() {
    let mut case = Case::sent(&["a", "b", "c", "d"], &[], 1, true);
    case.now += TIMEOUT - PATIENCE;
    case.on(superseded("a", 20));
    case.on(PutEvent::Restamped { version: 21 });
    assert!(case.fire_at(TIMEOUT - PATIENCE / 2).contains(&send_hint("d", "a", Second)));
    assert_eq!(is_sloppy(&case.on(stored_second("d"))), Some(true));
}

#[test]
fn a_fallback_stands_in_only_for_the_owners_that_it_may() {
    let mut case = Case::new(&["a", "b", "c"], &[], 2, true);
    let owners = Owners::of_one(&["a", "b", "c", "a2", "c2"], Quorum::new(3, 2, 2, true).unwrap())
        .with_stand_ins(|fallback, owner| fallback.starts_with(*owner));
    let down = |node: &&str| ["b", "c"].contains(node);
    case.put = Put::start_in(owners, false, down, VERSION, PATIENCE, TIMEOUT, case.start);
    let sent = |mut actions: Vec<Action>| {
        actions.retain(|it| matches!(it, PutAction::Send { .. }));
        actions
    };
    assert_eq!(sent(case.actions()), [send("a", First), send_hint("c2", "c", First)]);
    case.on(stored("a"));
    let failed = |from| PutEvent::Failed { from, round: First, failure: Failure::Unknown };
    assert_eq!(sent(case.on(failed("c2"))), [send("c", First)]);
    assert_eq!(sent(case.on(failed("c"))), [send("b", First)]);
    assert!(case.on(failed("b")).iter().any(|it| matches!(it, Reply(Err(_)))));
}
