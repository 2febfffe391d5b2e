use super::GetAction::{Repair as Mend, Reply};
use super::*;

type Action = GetAction<&'static str, u32>;
type Event = GetEvent<&'static str, u32>;

const HEDGE: Duration = Duration::from_millis(10);
const PATIENCE: Duration = Duration::from_millis(50);
const TIMEOUT: Duration = Duration::from_millis(1000);

/// A read with R=2 from the replicas a, b and c, plus any fallbacks that the test supplies.
struct Case {
    get: Get<&'static str, u32>,
    start: Instant,
    now: Instant,
}

impl Case {
    fn new(nodes: &[&'static str], down: &[&str], sloppy: bool, repair: Repair) -> Self {
        #[expect(clippy::disallowed_methods, reason = "any instant will do as the first")]
        let start = Instant::now();
        let quorum = Quorum::new(3, 2, 2, sloppy).unwrap();
        let down = |node: &&str| down.contains(node);
        let hedge_after = Some(HEDGE);
        let options = ReadOptions { repair, hedge_after, patience: PATIENCE, timeout: TIMEOUT };
        Self { get: Get::start(nodes, down, quorum, options, start), start, now: start }
    }

    /// Creates a case and discards its initial actions.
    fn sent(nodes: &[&'static str], down: &[&str], sloppy: bool, repair: Repair) -> Self {
        let mut case = Self::new(nodes, down, sloppy, repair);
        case.actions();
        case
    }

    fn actions(&mut self) -> Vec<Action> {
        std::iter::from_fn(|| self.get.poll_action()).collect()
    }

    fn on(&mut self, event: Event) -> Vec<Action> {
        self.get.handle(event, self.now);
        self.actions()
    }

    fn fire_at(&mut self, after: Duration) -> Vec<Action> {
        self.now = self.start + after;
        self.on(GetEvent::TimerFired)
    }

    fn timer(&self, after: Duration) -> Action {
        GetAction::SetTimer { at: self.start + after }
    }
}

fn send(to: &'static str) -> Action {
    GetAction::Send { to, from_hints: false, hedge: false }
}

fn send_hedge(to: &'static str) -> Action {
    GetAction::Send { to, from_hints: false, hedge: true }
}

fn send_fallback(to: &'static str) -> Action {
    GetAction::Send { to, from_hints: true, hedge: false }
}

fn answer(from: &'static str, found: impl Into<Option<u32>>) -> Event {
    GetEvent::Answer { from, found: found.into() }
}

fn failed(from: &'static str) -> Event {
    GetEvent::Failed { from }
}

fn mend(to: &'static str, payload: u32) -> Action {
    Mend { to, payload }
}

fn receipt(
    found: impl Into<Option<u32>>,
    from: &[&'static str],
    repaired: &[&'static str],
) -> GetReceipt<&'static str, u32> {
    let from = from.to_vec();
    let repaired = repaired.to_vec();
    GetReceipt { found: found.into(), r: 2, n: 3, from, repaired, sloppy: false }
}

fn too_few(answered: usize) -> Action {
    Reply(Err(GetError::TooFewReplicas { needed: 2, answered }))
}

#[test]
fn only_as_many_replicas_as_needed_get_a_request() {
    let mut case = Case::new(&["a", "b", "c"], &[], false, Repair::Async);
    let expected = [send("a"), send("b"), case.timer(HEDGE)];
    assert_eq!(case.actions(), expected);
}

#[test]
fn the_greatest_answer_wins_and_the_stale_replica_is_repaired_after_the_reply() {
    let mut case = Case::sent(&["a", "b", "c"], &[], false, Repair::Async);
    assert_eq!(case.on(answer("a", 1)), []);
    let expected = [Reply(Ok(receipt(2, &["a", "b"], &["a"]))), mend("a", 2)];
    assert_eq!(case.on(answer("b", 2)), expected);
    assert!(case.get.is_done());
}

#[test]
fn a_replica_without_the_record_is_repaired() {
    let mut case = Case::sent(&["a", "b", "c"], &[], false, Repair::Async);
    case.on(answer("a", None));
    let expected = [Reply(Ok(receipt(2, &["a", "b"], &["a"]))), mend("a", 2)];
    assert_eq!(case.on(answer("b", 2)), expected);
}

#[test]
fn a_key_is_absent_if_r_replicas_report_that() {
    for repair in [Repair::Async, Repair::Blocking] {
        let mut case = Case::sent(&["a", "b", "c"], &[], false, repair);
        assert_eq!(case.on(answer("a", None)), []);
        assert_eq!(case.on(answer("a", None)), []);
        assert_eq!(case.on(answer("z", None)), []);
        assert_eq!(case.on(answer("b", None)), [Reply(Ok(receipt(None, &["a", "b"], &[])))]);
        assert!(case.get.is_done());
    }
}

#[test]
fn a_failed_replica_is_replaced_by_the_next_at_once() {
    let mut case = Case::sent(&["a", "b", "c"], &[], false, Repair::Async);
    assert_eq!(case.on(failed("b")), [send("c")]);
    case.on(answer("a", 1));
    assert_eq!(case.on(answer("b", 7)), []);
    assert_eq!(case.on(answer("c", 1)), [Reply(Ok(receipt(1, &["a", "c"], &[])))]);
}

#[test]
fn replicas_that_are_down_get_a_request_last() {
    let mut case = Case::new(&["a", "b", "c"], &["a", "b"], false, Repair::Async);
    let expected = [send("c"), send("a"), case.timer(PATIENCE)];
    assert_eq!(case.actions(), expected);
}

#[test]
fn a_read_has_at_most_one_hedge() {
    let mut case = Case::sent(&["a", "b", "c"], &[], false, Repair::Async);
    case.on(answer("a", 1));
    let expected = [send_hedge("c"), case.timer(TIMEOUT)];
    assert_eq!(case.fire_at(HEDGE), expected);
    assert_eq!(case.on(answer("c", 1)), [Reply(Ok(receipt(1, &["a", "c"], &[])))]);
    assert!(!case.get.is_done(), "b may yet turn out stale");
    assert_eq!(case.on(answer("b", None)), [mend("b", 1)]);
    assert!(case.get.is_done());
}

#[test]
fn the_replica_of_a_declined_hedge_gets_a_request_only_when_it_is_needed() {
    let mut case = Case::sent(&["a", "b", "c"], &[], false, Repair::Async);
    case.fire_at(HEDGE);
    assert_eq!(case.on(GetEvent::Declined { from: "c" }), [case.timer(PATIENCE)]);
    assert_eq!(case.on(failed("b")), [send("c")]);
    assert_eq!(case.on(GetEvent::Declined { from: "c" }), []);
    case.on(answer("a", 1));
    assert_eq!(case.on(answer("c", 1)), [Reply(Ok(receipt(1, &["a", "c"], &[])))]);
}

#[test]
fn a_late_replica_is_replaced_and_its_own_answer_still_counts() {
    let mut case = Case::sent(&["a", "b", "c"], &["c"], false, Repair::Async);
    case.on(answer("a", 1));
    assert_eq!(case.fire_at(PATIENCE), [send("c"), case.timer(TIMEOUT)]);
    let expected = [Reply(Ok(receipt(2, &["a", "b"], &["a"])))];
    assert_eq!(case.on(answer("b", 2)), expected);
    assert_eq!(case.on(answer("c", 3)), [mend("a", 3), mend("b", 3)]);
}

#[test]
fn a_replica_with_a_late_stale_answer_is_repaired_until_the_deadline() {
    let mut case = Case::sent(&["a", "b", "c"], &[], false, Repair::Async);
    case.fire_at(HEDGE);
    case.on(answer("a", 2));
    assert_eq!(case.on(answer("c", 1)), [Reply(Ok(receipt(2, &["a", "c"], &["c"])))]);
    assert_eq!(case.fire_at(TIMEOUT), [mend("c", 2)]);
    assert!(case.get.is_done());
    assert_eq!(case.on(answer("b", 1)), []);
}

#[test]
fn too_many_failures_end_the_read_early() {
    let mut case = Case::sent(&["a", "b", "c"], &[], false, Repair::Async);
    case.on(failed("a"));
    assert_eq!(case.on(failed("b")), [too_few(0)]);
    assert_eq!(case.on(answer("c", 1)), []);
    assert!(case.get.is_done());
}

#[test]
fn a_read_with_too_few_nodes_fails_without_a_request() {
    let mut case = Case::new(&["a"], &[], true, Repair::Async);
    assert_eq!(case.actions(), [too_few(0)]);
    assert!(case.get.is_done());
}

#[test]
fn the_deadline_answers_the_client() {
    let mut case = Case::sent(&["a", "b", "c"], &[], false, Repair::Async);
    case.on(answer("a", 1));
    let timed_out = GetError::TimedOut { needed: 2, answered: 1 };
    assert_eq!(case.fire_at(TIMEOUT), [Reply(Err(timed_out))]);
    assert!(case.get.is_done());
}

#[test]
fn a_timer_that_fires_early_is_set_again() {
    let mut case = Case::sent(&["a", "b", "c"], &[], false, Repair::Async);
    let again = [case.timer(HEDGE)];
    assert_eq!(case.fire_at(Duration::ZERO), again);
}

#[test]
fn fallbacks_get_a_request_only_if_the_quorum_is_sloppy() {
    let mut case = Case::new(&["a", "b", "c", "f"], &["b", "c"], true, Repair::Async);
    assert_eq!(case.actions()[..2], [send("a"), send_fallback("f")]);
    let mut case = Case::new(&["a", "b", "c", "f"], &["b", "c"], false, Repair::Async);
    assert_eq!(case.actions()[..2], [send("a"), send("b")]);
}

#[test]
fn a_fallback_with_a_hint_counts() {
    let mut case = Case::sent(&["a", "b", "c", "f"], &["b", "c"], true, Repair::Async);
    case.on(answer("a", None));
    let receipt = GetReceipt { sloppy: true, ..receipt(5, &["a", "f"], &["a"]) };
    assert_eq!(case.on(answer("f", 5)), [Reply(Ok(receipt)), mend("a", 5)]);
}

#[test]
fn a_fallback_without_a_hint_does_not_count() {
    let mut case = Case::sent(&["a", "b", "c", "f"], &["b", "c"], true, Repair::Async);
    case.on(answer("a", None));
    assert_eq!(case.on(answer("f", None)), [send("b")]);
    assert_eq!(case.on(failed("b")), [send("c")]);
    assert_eq!(case.on(failed("c")), [too_few(1)]);
    assert!(case.get.is_done());
}

#[test]
fn a_fallback_is_never_repaired() {
    let mut case = Case::sent(&["a", "b", "c", "f"], &["b", "c"], true, Repair::Async);
    case.on(answer("a", 7));
    let receipt = GetReceipt { sloppy: true, ..receipt(7, &["a", "f"], &[]) };
    assert_eq!(case.on(answer("f", 5)), [Reply(Ok(receipt))]);
    assert!(case.get.is_done());
}

#[test]
fn at_most_n_minus_one_replicas_are_repaired() {
    let mut case = Case::sent(&["a", "b", "c", "f"], &["c"], true, Repair::Async);
    let asked = case.fire_at(PATIENCE);
    assert_eq!(asked, [send_fallback("f"), send("c"), case.timer(TIMEOUT)]);
    case.on(answer("f", 5));
    case.on(answer("a", None));
    case.on(answer("b", None));
    assert_eq!(case.on(answer("c", None)), [mend("a", 5), mend("b", 5)]);
}

#[test]
fn a_blocking_read_of_all_replicas_repairs_each_if_none_has_the_merged_payload() {
    let mut case = Case::new(&["a", "b", "c"], &[], false, Repair::Blocking);
    let quorum = Quorum::new(3, 3, 2, false).unwrap();
    let get = Get::start(&["a", "b", "c"], |_: &&str| false, quorum, case.get.options, case.start);
    case.get = get.merging(|one, other| Some(one | other));
    case.actions();
    case.on(answer("a", 1));
    case.on(answer("b", 2));
    assert_eq!(case.on(answer("c", 4)), [mend("a", 7), mend("b", 7), mend("c", 7)]);
    case.on(GetEvent::Repaired { from: "a" });
    case.on(GetEvent::Repaired { from: "b" });
    let receipt = GetReceipt { r: 3, ..receipt(7, &["a", "b", "c"], &["a", "b", "c"]) };
    assert_eq!(case.on(GetEvent::Repaired { from: "c" }), [Reply(Ok(receipt))]);
}

#[test]
fn no_node_is_replaced_after_the_reply() {
    let mut case = Case::sent(&["a", "b", "c", "f"], &[], true, Repair::Async);
    assert_eq!(case.fire_at(HEDGE), [send_hedge("c"), case.timer(PATIENCE)]);
    case.on(answer("a", 1));
    case.on(answer("c", 1));
    let deadline = [case.timer(TIMEOUT)];
    assert_eq!(case.fire_at(HEDGE), deadline);
    assert_eq!(case.fire_at(PATIENCE), deadline);
}

#[test]
fn a_blocking_read_that_needs_a_fallback_is_sloppy() {
    let mut case = Case::sent(&["a", "b", "c", "f"], &["c"], true, Repair::Blocking);
    case.on(answer("a", 1));
    assert_eq!(case.on(answer("b", 2)), [mend("a", 2)]);
    let failed = GetEvent::RepairFailed { from: "a" };
    assert_eq!(case.on(failed), [send_fallback("f")]);
    let receipt = GetReceipt { sloppy: true, ..receipt(2, &["a", "b"], &[]) };
    assert_eq!(case.on(answer("f", 2)), [Reply(Ok(receipt))]);
}

#[test]
fn a_blocking_read_replies_when_r_nodes_have_the_payload() {
    let mut case = Case::sent(&["a", "b", "c"], &[], false, Repair::Blocking);
    case.on(answer("a", 1));
    assert_eq!(case.on(answer("b", 2)), [mend("a", 2)]);
    let repaired = GetEvent::Repaired { from: "a" };
    let expected = [Reply(Ok(receipt(2, &["a", "b"], &["a"])))];
    assert_eq!(case.on(repaired), expected);
    assert!(case.get.is_done());
}

#[test]
fn a_blocking_read_of_replicas_that_agree_repairs_nothing() {
    let mut case = Case::sent(&["a", "b", "c"], &[], false, Repair::Blocking);
    case.on(answer("a", 2));
    assert_eq!(case.on(answer("b", 2)), [Reply(Ok(receipt(2, &["a", "b"], &[])))]);
    assert!(case.get.is_done());
}

#[test]
fn a_failed_repair_does_not_fail_a_blocking_read_if_enough_others_succeed() {
    let mut case = Case::sent(&["a", "b", "c"], &[], false, Repair::Blocking);
    case.on(answer("a", 1));
    case.on(answer("b", 2));
    let refused = GetEvent::RepairFailed { from: "a" };
    assert_eq!(case.on(refused), [send("c")]);
    assert_eq!(case.on(answer("c", 2)), [Reply(Ok(receipt(2, &["a", "b"], &[])))]);
}

#[test]
fn a_blocking_read_tries_another_replica_if_a_repair_is_slow() {
    let mut case = Case::sent(&["a", "b", "c"], &[], false, Repair::Blocking);
    case.on(answer("a", 1));
    case.on(answer("b", 2));
    assert_eq!(case.fire_at(HEDGE), [case.timer(PATIENCE)]);
    assert_eq!(case.fire_at(PATIENCE), [send("c"), case.timer(TIMEOUT)]);
    assert_eq!(case.on(answer("c", 2)), [Reply(Ok(receipt(2, &["a", "b"], &[])))]);
}

#[test]
fn a_slow_repair_still_counts() {
    let mut case = Case::sent(&["a", "b", "c"], &[], false, Repair::Blocking);
    case.on(answer("a", 1));
    case.on(answer("b", 2));
    case.fire_at(PATIENCE);
    assert_eq!(case.on(failed("c")), []);
    let expected = [Reply(Ok(receipt(2, &["a", "b"], &["a"])))];
    assert_eq!(case.on(GetEvent::Repaired { from: "a" }), expected);
}

#[test]
fn after_a_failed_repair_another_stale_replica_is_repaired() {
    let mut case = Case::sent(&["a", "b", "c"], &[], false, Repair::Blocking);
    case.on(answer("a", 1));
    case.on(answer("b", 2));
    case.on(GetEvent::RepairFailed { from: "a" });
    assert_eq!(case.on(answer("c", None)), [mend("c", 2)]);
    let expected = [Reply(Ok(receipt(2, &["a", "b"], &["c"])))];
    assert_eq!(case.on(GetEvent::Repaired { from: "c" }), expected);
}

#[test]
fn a_blocking_read_fails_if_all_repairs_fail() {
    let mut case = Case::sent(&["a", "b", "c"], &[], false, Repair::Blocking);
    case.on(answer("a", 1));
    case.on(answer("b", 2));
    case.on(GetEvent::RepairFailed { from: "a" });
    case.on(answer("c", 1));
    assert_eq!(case.on(GetEvent::RepairFailed { from: "c" }), [too_few(1)]);
    assert!(case.get.is_done());
}

#[test]
fn a_newer_answer_counts_for_a_blocking_read_without_changing_its_result() {
    let mut case = Case::sent(&["a", "b", "c"], &[], false, Repair::Blocking);
    case.on(answer("a", 1));
    assert_eq!(case.fire_at(HEDGE)[0], send_hedge("c"));
    assert_eq!(case.on(answer("b", 2)), [mend("a", 2)]);
    let expected = [Reply(Ok(receipt(2, &["a", "b"], &[]))), mend("b", 3)];
    assert_eq!(case.on(answer("c", 3)), expected);
}

#[test]
#[should_panic(expected = "repeats a node")]
fn a_preference_list_with_a_duplicate_panics() {
    Case::new(&["a", "b", "a"], &[], false, Repair::Async);
}

#[test]
fn answers_of_a_replica_before_its_loss_of_data_do_not_count() {
    let mut case = Case::sent(&["a", "b", "c"], &[], false, Repair::Async);
    case.on(answer("a", None));
    let [GetAction::Send { to: "c", .. }, ..] = case.on(GetEvent::Void { from: "a" })[..] else {
        panic!("another one is asked")
    };
    case.on(answer("b", 7));
    let [Reply(Ok(receipt))] = &case.on(answer("c", 7))[..] else { panic!("b and c answered") };
    assert_eq!((receipt.found, &receipt.from[..]), (Some(7), &["b", "c"][..]));
}
