use std::assert_matches;

use super::{decision::FIRST_WAIT, resend::MIN_RESEND_WAIT, *};

const TIMEOUT: Duration = Duration::from_millis(800);

type Held = ReplicaRecord<u64, &'static str>;
type Machine = Swap<u8, u64, &'static str>;

#[expect(clippy::disallowed_methods, reason = "any instant will do as the origin of a test")]
fn origin() -> Instant {
    Instant::now()
}

fn held(version: u64, payload: &'static str) -> Option<Held> {
    Some(ReplicaRecord { version, name: Some(version), over: Vec::new(), is_held: true, payload })
}

fn start(condition: Condition<u64>, now: Instant) -> Machine {
    let mut swap = Swap::start(&[1, 2, 3], Goal::Write { condition }, None, 7, TIMEOUT, now);
    assert_eq!(actions(&mut swap), [SwapAction::Issue { above: None }]);
    swap.handle(SwapEvent::Issued { version: 10 }, now);
    let asks = [1, 2, 3].map(|to| SwapAction::Ask { to, round: 1, version: 10, is_first: true });
    assert_eq!(actions(&mut swap), asks);
    swap
}

/// Drains the pending actions, omitting timers.
fn actions(swap: &mut Machine) -> Vec<SwapAction<u8, u64, &'static str>> {
    let is_timer = |action: &SwapAction<_, _, _>| matches!(action, SwapAction::SetTimer { .. });
    std::iter::from_fn(|| swap.poll_action()).filter(|action| !is_timer(action)).collect()
}

fn promised(from: u8, round: u32, found: Option<Held>) -> SwapEvent<u8, u64, &'static str> {
    SwapEvent::Promised { from, round, votes: true, found }
}

fn holds(from: u8, found: Option<Held>) -> SwapEvent<u8, u64, &'static str> {
    SwapEvent::Holds { from, round: 1, votes: true, found }
}

fn stored(from: u8, round: u32) -> SwapEvent<u8, u64, &'static str> {
    SwapEvent::Stored { from, round, votes: true }
}

fn handle(
    swap: &mut Machine,
    events: impl IntoIterator<Item = SwapEvent<u8, u64, &'static str>>,
    now: Instant,
) {
    events.into_iter().for_each(|event| swap.handle(event, now));
}

fn outcome<'a>(
    actions: &'a [SwapAction<u8, u64, &'static str>],
) -> &'a SwapOutcome<u64, &'static str> {
    match actions {
        [SwapAction::Reply(Ok(receipt)), ..] => &receipt.outcome,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_value_is_replaced_once_a_majority_has_promised_and_stored() {
    let now = origin();
    let mut swap = start(Condition::AnyOf(vec![4]), now);
    handle(&mut swap, [promised(1, 1, held(4, "old")), promised(2, 1, held(3, "older"))], now);
    let record = SwapRecord::New { version: 10, over: vec![4] };
    let writes = [1, 2, 3].map(|to| SwapAction::Write { to, round: 2, record: record.clone() });
    assert_eq!(actions(&mut swap), writes);
    handle(&mut swap, [stored(3, 2), stored(1, 2)], now);
    assert_eq!(*outcome(&actions(&mut swap)), SwapOutcome::Written { name: 10 });
    assert!(!swap.is_done(), "the other owner may still answer");
    swap.handle(SwapEvent::TimerFired, now + 2 * TIMEOUT);
    assert_eq!(actions(&mut swap), [SwapAction::Lacking { node: 2 }]);
    assert!(swap.is_done());
}

#[test]
fn a_condition_that_fails_on_what_a_majority_holds_promises_and_writes_nothing() {
    let now = origin();
    let mut swap = start(Condition::Absent, now);
    handle(&mut swap, [holds(1, held(4, "here")), holds(2, held(4, "here"))], now);
    assert_eq!(*outcome(&actions(&mut swap)), SwapOutcome::Refused(held(4, "here")));
    assert!(swap.is_done());
}

#[test]
fn a_condition_that_fails_on_a_half_written_value_has_a_majority_hold_it_first() {
    let now = origin();
    let mut swap = start(Condition::AnyOf(vec![2]), now);
    handle(&mut swap, [promised(1, 1, held(4, "half")), promised(2, 1, None)], now);
    let found = held(4, "half");
    let record = SwapRecord::Again { version: 10, found: found.clone() };
    let writes = [1, 2, 3].map(|to| SwapAction::Write { to, round: 2, record: record.clone() });
    assert_eq!(actions(&mut swap), writes);
    handle(&mut swap, [stored(1, 2), stored(2, 2)], now);
    assert_eq!(*outcome(&actions(&mut swap)), SwapOutcome::Refused(found));
}

/// A write that one owner has stored and the others have rejected.
fn half_done(now: Instant) -> Machine {
    let mut swap = start(Condition::Absent, now);
    handle(&mut swap, [promised(1, 1, None), promised(2, 1, None)], now);
    actions(&mut swap);
    let below = |from| SwapEvent::Below { from, round: 2, by: 20 };
    handle(&mut swap, [stored(1, 2), below(2), below(3)], now);
    swap.handle(SwapEvent::TimerFired, now + TIMEOUT / 2);
    assert_eq!(actions(&mut swap), [SwapAction::Issue { above: Some(20) }]);
    swap.handle(SwapEvent::Issued { version: 30 }, now);
    let asks = [1, 2, 3].map(|to| SwapAction::Ask { to, round: 3, version: 30, is_first: false });
    assert_eq!(actions(&mut swap), asks);
    swap
}

#[test]
fn a_refused_write_that_is_found_again_succeeds_under_its_first_name() {
    let now = origin();
    let mut swap = half_done(now);
    handle(&mut swap, [promised(1, 3, held(10, "new")), promised(2, 3, None)], now);
    assert_eq!(actions(&mut swap).len(), 3);
    handle(&mut swap, [stored(1, 4), stored(3, 4)], now);
    assert_eq!(*outcome(&actions(&mut swap)), SwapOutcome::Written { name: 10 });
}

/// An owner that receives a message twice may store one copy and reject the other.
#[test]
fn a_write_that_all_owners_refused_succeeds_if_it_is_found_all_the_same() {
    let now = origin();
    let goal = Goal::Write { condition: Condition::Absent };
    let mut swap = Swap::start(&[1], goal, None, 7, TIMEOUT, now);
    let refusal = SwapEvent::Below { from: 1, round: 2, by: 20 };
    handle(&mut swap, [SwapEvent::Issued { version: 10 }, promised(1, 1, None), refusal], now);
    swap.handle(SwapEvent::TimerFired, now + TIMEOUT / 2);
    let found = promised(1, 3, held(10, "new"));
    handle(&mut swap, [SwapEvent::Issued { version: 30 }, found], now);
    actions(&mut swap);
    swap.handle(stored(1, 4), now);
    assert_eq!(*outcome(&actions(&mut swap)), SwapOutcome::Written { name: 10 });
}

#[test]
fn what_a_majority_does_not_hold_may_still_take_effect() {
    let now = origin();
    let mut swap = half_done(now);
    handle(&mut swap, [promised(2, 3, None), promised(3, 3, None)], now);
    let below = |from| SwapEvent::Below { from, round: 4, by: 35 };
    handle(&mut swap, [below(1), below(2), below(3)], now);
    swap.handle(SwapEvent::TimerFired, now + TIMEOUT / 2);
    swap.handle(SwapEvent::Issued { version: 40 }, now);
    actions(&mut swap);
    // Meanwhile, another coordinator has found the record on the first owner and written it back.
    let again =
        ReplicaRecord { name: Some(10), over: vec![10], ..held(35, "new").expect("it is there") };
    let again = Some(again);
    handle(&mut swap, [promised(1, 5, again.clone()), promised(2, 5, again)], now);
    actions(&mut swap);
    handle(&mut swap, [stored(1, 6), stored(2, 6)], now);
    assert_eq!(*outcome(&actions(&mut swap)), SwapOutcome::Written { name: 10 });
}

#[test]
fn what_replaced_a_refused_write_tells_whether_that_took_effect() {
    let now = origin();
    let after = |over| {
        let mut swap = half_done(now);
        let found = Some(ReplicaRecord { over, ..held(25, "other").expect("it is there") });
        handle(&mut swap, [promised(2, 3, found.clone()), promised(3, 3, found)], now);
        actions(&mut swap)
    };
    for over in [vec![10], vec![15, 10, 4]] {
        let actions = after(over);
        let is_again = |record: &_| matches!(record, SwapRecord::Again { .. });
        let took_effect =
            matches!(&actions[0], SwapAction::Write { record, .. } if is_again(record));
        assert!(took_effect, "{actions:?}");
    }
    for over in [vec![4], vec![15, 4]] {
        assert_matches!(&after(over)[0], SwapAction::Write { .. }, "it was passed over");
    }
    for unknown in [vec![], vec![15], vec![20, 15]] {
        let actions = after(unknown);
        let [SwapAction::Reply(Err(SwapError { error, name: Some(10) }))] = &actions[..] else {
            panic!("{actions:?}")
        };
        assert_eq!(error.outcome(), Outcome::Indeterminate);
    }
}

#[test]
fn a_write_that_was_never_sent_is_rejected_at_the_deadline() {
    let now = origin();
    let mut swap = start(Condition::Absent, now);
    swap.handle(promised(1, 1, None), now);
    swap.handle(SwapEvent::TimerFired, now + TIMEOUT);
    let actions = actions(&mut swap);
    let [SwapAction::Reply(Err(SwapError { error, name: None }))] = &actions[..] else {
        panic!("{actions:?}")
    };
    assert_eq!(error.outcome(), Outcome::Rejected);
    assert!(swap.is_done());
}

#[test]
fn a_key_is_settled_by_all_owners_where_too_few_vote() {
    let now = origin();
    let mut swap: Machine = Swap::start(&[1, 2, 3], Goal::Settle, Some(9), 7, TIMEOUT, now);
    swap.handle(SwapEvent::Issued { version: 10 }, now);
    actions(&mut swap);
    let found = held(4, "half");
    for from in [1, 2, 3] {
        assert_eq!(actions(&mut swap), []);
        let found = found.clone();
        swap.handle(SwapEvent::Promised { from, round: 1, votes: from == 1, found }, now);
    }
    assert_eq!(actions(&mut swap).len(), 3, "it is written again although all hold it");
}

#[test]
fn a_recovering_owner_helps_to_settle_a_key_once_enough_voters_have_promised() {
    let now = origin();
    for (enough, is_written) in [(None, false), (Some(3), false), (Some(2), true)] {
        let mut swap: Machine = Swap::start(&[1, 2, 3, 4], Goal::Settle, Some(9), 7, TIMEOUT, now);
        swap.set_enough_voters(enough);
        swap.handle(SwapEvent::Issued { version: 10 }, now);
        actions(&mut swap);
        handle(&mut swap, [promised(1, 1, held(4, "new")), promised(2, 1, held(3, "old"))], now);
        assert_eq!(actions(&mut swap), [], "two of four are no majority");
        swap.handle(SwapEvent::Promised { from: 3, round: 1, votes: false, found: None }, now);
        let record = SwapRecord::Again { version: 10, found: held(4, "new") };
        let write = SwapAction::Write { to: 3, round: 2, record };
        assert_eq!(actions(&mut swap).contains(&write), is_written, "{enough:?}");
    }
}

#[test]
fn an_error_describes_the_layout_without_a_majority() {
    let now = origin();
    let quorum = Quorum::new(3, 2, 2, false).unwrap();
    let owners = Owners::of_two((&[1, 2, 3], quorum), (&[1, 4, 5], quorum), []);
    let mut swap: Machine = Swap::start_in(owners, Goal::Read, None, 7, TIMEOUT, now);
    swap.handle(SwapEvent::Issued { version: 10 }, now);
    handle(&mut swap, [1, 2, 3].map(|from| promised(from, 1, None)), now);
    actions(&mut swap);
    swap.handle(SwapEvent::TimerFired, now + TIMEOUT);
    let error = PutError::TimedOut { needed: 2, acked: 1, outcome: Outcome::Rejected };
    assert_eq!(actions(&mut swap), [SwapAction::Reply(Err(SwapError { error, name: None }))]);
}

#[test]
fn a_late_version_does_not_lengthen_the_pause_before_the_next_try() {
    let began = origin();
    let now = began + TIMEOUT / 2;
    let mut swap: Machine = Swap::start(&[1, 2, 3], Goal::Read, None, 7, TIMEOUT, began);
    swap.handle(SwapEvent::Issued { version: 10 }, now);
    handle(&mut swap, [1, 2].map(|from| SwapEvent::Below { from, round: 1, by: 11 }), now);
    actions(&mut swap);
    swap.handle(SwapEvent::TimerFired, now + 2 * FIRST_WAIT);
    assert_eq!(actions(&mut swap), [SwapAction::Issue { above: Some(11) }]);
}

#[test]
fn recovering_owners_do_not_settle_a_key_without_the_record_of_the_voting_one() {
    let now = origin();
    let mut swap: Machine = Swap::start(&[1, 2, 3], Goal::Settle, Some(9), 7, TIMEOUT, now);
    swap.handle(SwapEvent::Issued { version: 10 }, now);
    actions(&mut swap);
    let empty = |from| SwapEvent::Promised { from, round: 1, votes: false, found: None };
    handle(&mut swap, [empty(2), empty(3), SwapEvent::Below { from: 1, round: 1, by: 11 }], now);
    assert_eq!(actions(&mut swap), [], "nothing is written");
    swap.handle(SwapEvent::TimerFired, now + 2 * FIRST_WAIT);
    assert_eq!(actions(&mut swap), [SwapAction::Issue { above: Some(11) }]);
}

#[test]
fn an_owner_that_is_down_gets_no_request_and_a_lost_race_is_retried_without_it() {
    let now = origin();
    let mut swap: Machine = Swap::start(&[1, 2, 3], Goal::Read, None, 7, TIMEOUT, now);
    actions(&mut swap);
    swap.set_down(|owner| *owner == 3, now);
    swap.handle(SwapEvent::Issued { version: 10 }, now);
    let asks = [1, 2].map(|to| SwapAction::Ask { to, round: 1, version: 10, is_first: true });
    assert_eq!(actions(&mut swap), asks);
    handle(&mut swap, [promised(1, 1, None), SwapEvent::Below { from: 2, round: 1, by: 11 }], now);
    swap.handle(SwapEvent::TimerFired, now + 2 * FIRST_WAIT);
    assert_eq!(actions(&mut swap), [SwapAction::Issue { above: Some(11) }]);
}

#[test]
fn owners_that_are_down_get_requests_if_the_others_are_no_majority() {
    let now = origin();
    let mut swap: Machine = Swap::start(&[1, 2, 3], Goal::Read, None, 7, TIMEOUT, now);
    actions(&mut swap);
    swap.set_down(|owner| *owner != 1, now);
    swap.handle(SwapEvent::Issued { version: 10 }, now);
    assert_eq!(actions(&mut swap).len(), 3);
}

#[test]
fn an_owner_that_goes_down_during_a_write_may_have_stored_it() {
    let now = origin();
    let mut swap = start(Condition::Absent, now);
    handle(&mut swap, [promised(1, 1, None), promised(2, 1, None)], now);
    swap.handle(SwapEvent::Below { from: 1, round: 2, by: 20 }, now);
    actions(&mut swap);
    swap.set_down(|owner| *owner == 3, now);
    swap.handle(SwapEvent::TimerFired, now + TIMEOUT / 2);
    assert_eq!(actions(&mut swap), [SwapAction::Issue { above: Some(20) }]);
    swap.handle(SwapEvent::TimerFired, now + TIMEOUT);
    let error = PutError::TimedOut { needed: 2, acked: 0, outcome: Outcome::Indeterminate };
    assert_eq!(actions(&mut swap), [SwapAction::Reply(Err(SwapError { error, name: Some(10) }))]);
}

#[test]
fn a_skipped_owner_is_reported_as_lacking_the_record_at_once() {
    let now = origin();
    let mut swap = start(Condition::Absent, now);
    swap.set_down(|owner| *owner == 3, now);
    handle(&mut swap, [promised(1, 1, None), promised(2, 1, None)], now);
    handle(&mut swap, [stored(1, 2), stored(2, 2)], now);
    assert_eq!(actions(&mut swap).last(), Some(&SwapAction::Lacking { node: 3 }));
    assert!(swap.is_done());
}

#[test]
fn an_owner_where_the_condition_fails_has_not_acknowledged() {
    let now = origin();
    let mut swap = start(Condition::Absent, now);
    handle(&mut swap, [holds(2, held(4, "here"))], now);
    swap.handle(SwapEvent::TimerFired, now + TIMEOUT);
    let error = PutError::TimedOut { needed: 2, acked: 0, outcome: Outcome::Rejected };
    assert_eq!(actions(&mut swap), [SwapAction::Reply(Err(SwapError { error, name: None }))]);
}

#[test]
fn a_majority_that_disagrees_about_the_condition_is_asked_again_before_the_deadline() {
    let now = origin();
    let mut swap = start(Condition::Absent, now);
    handle(&mut swap, [promised(1, 1, None), holds(2, held(4, "here"))], now);
    swap.handle(SwapEvent::TimerFired, now + TIMEOUT / 2);
    assert_matches!(actions(&mut swap)[..], [SwapAction::Issue { .. }]);
}

#[test]
fn a_missing_key_needs_no_promises_while_an_owner_is_down() {
    let now = origin();
    let mut swap = start(Condition::Present, now);
    swap.set_down(|owner| *owner == 3, now);
    handle(&mut swap, [holds(1, None), holds(2, None)], now);
    assert_eq!(*outcome(&actions(&mut swap)), SwapOutcome::Refused(None));
}

#[test]
fn lost_races_are_contention_and_unreachable_owners_are_not() {
    let now = origin();
    let below = |from| SwapEvent::Below { from, round: 1, by: 11 };
    let failed = |from| SwapEvent::Failed { from, round: 1, is_certain: true };
    for (events, is_contended) in [([below(1), below(2)], true), ([failed(2), failed(3)], false)] {
        let mut swap = start(Condition::Absent, now);
        handle(&mut swap, events, now);
        assert_eq!(swap.is_contended(), is_contended);
    }
}

/// An update that has reserved the versions 8 to 10, and to which two owners have reported `found`.
fn update(found: [Option<Held>; 2], now: Instant) -> Machine {
    let mut swap = Swap::start(&[1, 2, 3], Goal::Update, None, 7, TIMEOUT, now);
    swap.handle(SwapEvent::Reserved { first: 8, last: 10 }, now);
    actions(&mut swap);
    handle(&mut swap, [1, 2].into_iter().zip(found).map(|(from, it)| promised(from, 1, it)), now);
    swap
}

#[test]
fn an_update_waits_for_its_evaluation_and_stores_under_the_greatest_reserved_version() {
    let now = origin();
    let mut swap = update([held(4, "old"), None], now);
    let evaluate = SwapAction::Evaluate { round: 1, version: 10, found: held(4, "old") };
    assert_eq!(actions(&mut swap), [evaluate]);
    handle(
        &mut swap,
        [promised(3, 1, None), SwapEvent::Evaluated { round: 0, is_changed: true }],
        now,
    );
    assert_eq!(actions(&mut swap), []);
    swap.handle(SwapEvent::Evaluated { round: 1, is_changed: true }, now);
    let record = SwapRecord::New { version: 10, over: vec![4] };
    let writes = [1, 2, 3].map(|to| SwapAction::Write { to, round: 2, record: record.clone() });
    assert_eq!(actions(&mut swap), writes);
    assert_eq!(swap.timeout_error().error.outcome(), Outcome::Indeterminate);
}

#[test]
fn an_update_restarts_unless_all_reserved_versions_exceed_the_record() {
    let mut swap = update([held(9, "between"), held(9, "between")], origin());
    assert_eq!(actions(&mut swap), [SwapAction::Issue { above: Some(9) }]);
}

#[test]
fn an_update_that_changes_nothing_has_a_majority_hold_the_record_first() {
    let now = origin();
    for (other, writes) in [(held(4, "old"), 0), (None, 3)] {
        let mut swap = update([held(4, "old"), other], now);
        actions(&mut swap);
        swap.handle(SwapEvent::Evaluated { round: 1, is_changed: false }, now);
        handle(&mut swap, [stored(1, 2), stored(2, 2)], now);
        assert_eq!(*outcome(&actions(&mut swap)[writes..]), SwapOutcome::Read(held(4, "old")));
    }
}

#[test]
fn an_update_that_finds_its_own_record_is_not_evaluated_again() {
    let now = origin();
    let mut swap = update([None, None], now);
    let below = |from| SwapEvent::Below { from, round: 2, by: 20 };
    handle(
        &mut swap,
        [SwapEvent::Evaluated { round: 1, is_changed: true }, stored(1, 2), below(2), below(3)],
        now,
    );
    swap.handle(SwapEvent::TimerFired, now + TIMEOUT / 2);
    swap.handle(SwapEvent::Reserved { first: 28, last: 30 }, now);
    actions(&mut swap);
    handle(
        &mut swap,
        [promised(1, 3, held(10, "new")), promised(2, 3, None), stored(1, 4), stored(2, 4)],
        now,
    );
    assert_eq!(*outcome(&actions(&mut swap)[3..]), SwapOutcome::Written { name: 10 });
}

/// Starts a swap while the owners 4 and 5 replace the lost owners 2 and 3.
fn after_losing_a_majority(goal: Goal<u64>, now: Instant) -> Machine {
    let quorum = Quorum::new(3, 2, 2, false).unwrap();
    let owners = Owners::of_two((&[1], quorum), (&[1, 4, 5], quorum), []);
    Swap::start_in(owners, goal, None, 7, TIMEOUT, now)
}

#[test]
fn a_key_that_has_lost_its_majority_is_settled_with_all_remaining_owners() {
    let now = origin();
    let mut swap = after_losing_a_majority(Goal::Settle, now);
    swap.handle(SwapEvent::Issued { version: 10 }, now);
    actions(&mut swap);
    handle(&mut swap, [promised(4, 1, None), promised(5, 1, None)], now);
    assert_eq!(actions(&mut swap), [], "only the remaining old owner has the value");
    handle(&mut swap, [promised(1, 1, held(4, "old"))], now);
    let record = SwapRecord::Again { version: 10, found: held(4, "old") };
    let writes = [1, 4, 5].map(|to| SwapAction::Write { to, round: 2, record: record.clone() });
    assert_eq!(actions(&mut swap), writes);
    handle(&mut swap, [stored(1, 2), stored(4, 2)], now);
    assert_eq!(*outcome(&actions(&mut swap)), SwapOutcome::Read(held(4, "old")));
}

#[test]
fn an_update_of_a_key_that_has_lost_its_majority_requests_no_promise() {
    let mut swap = after_losing_a_majority(Goal::Update, origin());
    let error = PutError::TooFewReplicas { needed: 2, acked: 0, outcome: Outcome::Rejected };
    assert_eq!(actions(&mut swap), [SwapAction::Reply(Err(SwapError { error, name: None }))]);
}

#[test]
fn a_rejected_round_waits_for_an_owner_that_its_retry_would_need() {
    let now = origin();
    let mut swap = Machine::start(&[1, 2, 3], Goal::Round, None, 7, TIMEOUT, now);
    swap.set_down(|owner| *owner == 3, now);
    swap.handle(SwapEvent::Issued { version: 10 }, now);
    handle(&mut swap, [promised(1, 1, None), promised(2, 1, None)], now);
    swap.handle(SwapEvent::Evaluated { round: 1, is_changed: true }, now);
    handle(&mut swap, [1, 2].map(|from| SwapEvent::Below { from, round: 2, by: 20 }), now);
    assert!(swap.was_rejected(&10));
}

#[test]
fn a_round_with_slow_attempts_retries_before_its_deadline() {
    for jitter in 0..50 {
        let mut now = origin();
        let deadline = now + TIMEOUT;
        let mut swap = Machine::start(&[1, 2, 3], Goal::Round, None, jitter, TIMEOUT, now);
        for round in 1..=5 {
            swap.handle(SwapEvent::Issued { version: 10 * u64::from(round) }, now);
            now += if round == 5 { TIMEOUT / 2 } else { Duration::ZERO };
            let by = 10 * u64::from(round) + 5;
            handle(&mut swap, [1, 2].map(|from| SwapEvent::Below { from, round, by }), now);
            actions(&mut swap);
            now += if round == 5 { (deadline - now) / 4 } else { 4 * FIRST_WAIT };
            swap.handle(SwapEvent::TimerFired, now);
            assert_eq!(actions(&mut swap), [SwapAction::Issue { above: Some(by) }]);
        }
    }
}

/// A round that the first owner has promised. The request to the second has failed, and the third has not responded.
fn round_with_a_failed_request(now: Instant) -> Machine {
    let mut swap = Machine::start(&[1, 2, 3], Goal::Round, None, 7, TIMEOUT, now);
    let failed = SwapEvent::Failed { from: 2, round: 1, is_certain: true };
    handle(&mut swap, [SwapEvent::Issued { version: 10 }, promised(1, 1, None), failed], now);
    let timer = SwapAction::SetTimer { at: now + MIN_RESEND_WAIT };
    assert_eq!(std::iter::from_fn(|| swap.poll_action()).last(), Some(timer));
    swap
}

/// The same round after the second owner has promised, and its write to that owner has failed too.
fn round_with_a_failed_write(began: Instant) -> Machine {
    let mut swap = round_with_a_failed_request(began);
    let now = began + MIN_RESEND_WAIT;
    swap.handle(SwapEvent::TimerFired, now);
    let ask = SwapAction::Ask { to: 2, round: 1, version: 10, is_first: true };
    assert_eq!(actions(&mut swap), [ask]);
    let evaluated = SwapEvent::Evaluated { round: 1, is_changed: true };
    let failed = SwapEvent::Failed { from: 2, round: 2, is_certain: false };
    handle(&mut swap, [promised(2, 1, None), evaluated, stored(1, 2), failed], now);
    actions(&mut swap);
    swap.handle(SwapEvent::TimerFired, now + MIN_RESEND_WAIT);
    let record = SwapRecord::New { version: 10, over: Vec::new() };
    assert_eq!(actions(&mut swap), [SwapAction::Write { to: 2, round: 2, record }]);
    swap
}

#[test]
fn a_round_resends_failed_requests_instead_of_waiting_for_an_unresponsive_owner() {
    let began = origin();
    let mut swap = round_with_a_failed_write(began);
    swap.handle(stored(2, 2), began + 2 * MIN_RESEND_WAIT);
    assert_eq!(*outcome(&actions(&mut swap)), SwapOutcome::Written { name: 10 });
}

#[test]
fn the_rejection_of_a_resent_write_does_not_show_that_it_had_no_effect() {
    let began = origin();
    let mut swap = round_with_a_failed_write(began);
    let below = |from| SwapEvent::Below { from, round: 2, by: 20 };
    handle(&mut swap, [below(2), below(3)], began + 2 * MIN_RESEND_WAIT);
    assert_eq!(swap.timeout_error().error.outcome(), Outcome::Indeterminate);
}

#[test]
fn a_slow_owner_still_counts_while_another_keeps_failing() {
    let began = origin();
    let mut swap = round_with_a_failed_request(began);
    let mut resent_ms = Vec::new();
    for ms in 0..700 {
        let now = began + Duration::from_millis(ms);
        swap.handle(SwapEvent::TimerFired, now);
        if !actions(&mut swap).is_empty() {
            resent_ms.push(ms);
            swap.handle(SwapEvent::Failed { from: 2, round: 1, is_certain: true }, now);
        }
    }
    assert_eq!(resent_ms, [20, 40, 80, 160, 320, 640]);
    swap.handle(promised(3, 1, None), began + Duration::from_millis(700));
    assert_eq!(actions(&mut swap), [SwapAction::Evaluate { round: 1, version: 10, found: None }]);
}
