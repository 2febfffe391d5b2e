//! Tests of rounds whose owners have different faults.

use super::*;
use crate::context::waiters::RoundsTimer;

/// A round that has asked for its promises, and the id of its swap.
fn promising() -> (Case, u64) {
    let mut case = Case::preferred();
    case.add(1);
    let swap = case.swap();
    case.call(|it, cx| it.proposer.own_record_read(swap, None, cx));
    (case, swap)
}

#[test]
fn a_round_returns_forwarded_operations_if_it_reaches_only_a_recovering_owner() {
    let promised = PeerResponse::Promised(None);
    for (response, returned) in
        [(promised.clone(), 0), (PeerResponse::Uncounted(promised.into()), 1)]
    {
        let (mut case, swap) = promising();
        assert_eq!(case.serve(KeyAction::Update(Update::Add(1)), START_MS + 800), []);
        case.call(|it, cx| it.promise_responded(swap, id("n2"), 1, Ok(response), cx));
        case.surroundings.mark_down(id("n3"));
        case.call(|it, cx| it.rounds_timer_fired(RoundsTimer::CheckRounds, cx));
        assert_eq!(case.surroundings.responses().len(), returned);
    }
}

#[test]
fn a_cut_off_round_returns_forwarded_operations_later_if_its_value_is_large() {
    for (bytes, waited, returned) in
        [(16 << 10, TIMEOUT / 7, 1), (1 << 20, TIMEOUT / 7, 0), (1 << 20, TIMEOUT / 2, 1)]
    {
        let mut case = Case::preferred();
        case.add(1);
        let found = PeerResponse::Found(Some(Record::live(past(1), vec![b'1'; bytes])));
        let swap = case.swap();
        case.call(|it, cx| it.proposer.own_record_read(swap, Some(found), cx));
        assert_eq!(case.serve(KeyAction::Update(Update::Add(1)), START_MS + 800), []);
        case.surroundings.pass(waited);
        case.call(|it, cx| it.rounds_timer_fired(RoundsTimer::CheckRounds, cx));
        assert_eq!(case.surroundings.responses().len(), returned);
    }
}

/// The stated cause of a round that gets these refusals in this order.
fn cause_after(refusals: [&Refusal; 2]) -> Option<Refusal> {
    let (mut case, swap) = promising();
    for (from, why) in ["n2", "n3"].into_iter().zip(refusals) {
        let response = Ok(PeerResponse::Refused(why.clone()));
        case.call(|it, cx| it.promise_responded(swap, id(from), 1, response, cx));
    }
    case.surroundings.pass(TIMEOUT);
    case.call(|it, cx| it.rounds_timer_fired(RoundsTimer::Swap(swap), cx));
    let replies = case.surroundings.replies();
    let [(1, Reply::WriteFailed { failure, .. })] = &replies[..] else { panic!("{replies:?}") };
    failure.reason.clone()
}

#[test]
fn a_round_states_its_most_relevant_refusal_whatever_their_order() {
    use Refusal::{ClockAhead, DiskFull, LogFailed, Overloaded};
    for (cause, other) in
        [(Overloaded, LogFailed), (Overloaded, DiskFull), (ClockAhead, Overloaded)]
    {
        for refusals in [[&cause, &other], [&other, &cause]] {
            assert_eq!(cause_after(refusals).as_ref(), Some(&cause));
        }
    }
}

#[test]
fn an_operation_does_not_blame_an_overload_from_long_before_it_began() {
    for (delay, reason) in [(TIMEOUT, Some(Refusal::Overloaded)), (3 * TIMEOUT, None)] {
        let mut case = Case::preferred();
        let timeout = 4 * TIMEOUT;
        case.start(1, Action::Update(Update::Add(1)), None, timeout);
        let first = case.swap();
        let response = Ok(PeerResponse::Refused(Refusal::Overloaded));
        case.call(|it, cx| it.proposer.own_record_read(first, None, cx));
        case.call(|it, cx| it.promise_responded(first, id("n2"), 1, response, cx));
        case.surroundings.pass(delay);
        case.start(2, Action::Update(Update::Add(1)), None, timeout);
        case.surroundings.pass(timeout - delay);
        case.call(|it, cx| it.rounds_timer_fired(RoundsTimer::Swap(first), cx));

        let second = case.swap();
        case.call(|it, cx| it.proposer.own_record_read(second, None, cx));
        case.surroundings.pass(delay);
        case.call(|it, cx| it.rounds_timer_fired(RoundsTimer::Swap(second), cx));
        let replies = case.surroundings.replies();
        let [.., (2, Reply::WriteFailed { failure, .. })] = &replies[..] else {
            panic!("{replies:?}")
        };
        assert_eq!(failure.reason, reason);
    }
}
