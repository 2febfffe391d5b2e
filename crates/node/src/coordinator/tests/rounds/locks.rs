//! Tests of locking and unlocking a key, and of waiting for its lock.

use std::assert_matches;

use quorate_record::internal::{JournalId, LockHolder};

use super::*;
use crate::{
    api::step::Step,
    context::waiters::{RoundsCall, RoundsTimer},
    request::steps::Steps,
    transactions::Event,
};

impl Case {
    fn send_step(&mut self, step: Step) {
        let mut steps = Steps::default();
        let key = self.key.clone();
        self.call(|it, cx| {
            steps.send(key, step, (), cx);
            it.transaction_event(Event::Step(steps.poll().unwrap()), cx);
        });
    }

    /// All owners accept the write of a round. Returns its record, and the number of promises that they store with it.
    fn accept_write(&mut self, phase: u32) -> (Record, usize) {
        let waiter = Waiter::Rounds(RoundsCall::SwapWrite { id: self.swap(), phase });
        let mut written = None;
        let mut promises = 0;
        for (owner, request) in self.surroundings.requests() {
            let (record, response) = match request {
                PeerRequest::Put { record, .. } => (record, PeerResponse::Put(PutOutcome::Stored)),
                PeerRequest::PutAndPromise { record, .. } => {
                    promises += 1;
                    (record, PeerResponse::Known { has_promised: true })
                }
                _ => continue,
            };
            written = Some(record);
            self.coordinator.respond(waiter, owner, Ok(response), &mut self.surroundings.context());
        }
        (written.expect("the round has sent its write"), promises)
    }
}

#[test]
fn an_unlock_asks_for_the_next_promise_only_if_the_key_was_used_before_its_lock() {
    let mut case = Case::preferred();
    let mut stored = None;
    for (attempt, expected) in [(1, 0), (2, 3)] {
        let journal = JournalId { node: id("n1"), number: 0 };
        case.send_step(Step::Lock(LockHolder { age: Timestamp::ZERO, journal, attempt }));
        let swap = case.swap();
        case.call(|it, cx| it.proposer.own_record_read(swap, None, cx));
        case.promise(stored);
        let (locked, with_lock) = case.accept_write(2);
        let lock = locked.lock().unwrap().version;
        case.send_step(Step::Unlock { lock, above: Timestamp::ZERO, write: None });
        let (unlocked, with_unlock) = case.accept_write(1);
        assert_eq!((with_lock, with_unlock, unlocked.is_locked()), (3, expected, false));
        stored = Some(unlocked);
    }
}

#[test]
fn a_forwarded_operation_stops_waiting_for_a_lock_once_the_read_of_its_key_is_overdue() {
    let mut case = Case::preferred();
    let journal = JournalId { node: id("n1"), number: 0 };
    case.send_step(Step::Lock(LockHolder { age: Timestamp::ZERO, journal, attempt: 1 }));
    let swap = case.swap();
    let key = case.key.clone();
    case.call(|it, cx| it.proposer.own_record_read(swap, None, cx));
    case.promise(None);
    assert_eq!(case.serve(KeyAction::Update(Update::Add(1)), START_MS + 800), []);
    case.store();
    assert!(case.coordinator.waits_for_lock(&key));

    let returned_after = |case: &mut Case, time| {
        case.surroundings.pass(time);
        case.call(|it, cx| it.rounds_timer_fired(RoundsTimer::CheckRounds, cx));
        case.surroundings.responses().len()
    };
    assert_eq!(returned_after(&mut case, TIMEOUT / 8), 0, "the owners have no open request");
    case.call(|it, cx| {
        it.locked_key_changed(&key, cx);
        assert_matches!(it.transactions.poll_event(), Some(Event::Step(_)));
    });
    assert_eq!(returned_after(&mut case, TIMEOUT / 8 - MS), 0);
    assert_eq!(returned_after(&mut case, MS), 1);
}

#[test]
fn a_new_queue_waits_for_the_lock_of_a_busy_peer_without_a_round() {
    for (busy_node, expected_rounds) in [("n2", 1), ("n3", 2)] {
        let mut case = Case::preferred();
        case.surroundings.announce_busy(busy_node);
        let journal = JournalId { node: id("n2"), number: 0 };
        case.send_step(Step::Lock(LockHolder { age: Timestamp::ZERO, journal, attempt: 1 }));
        let swap = case.swap();
        case.call(|it, cx| it.proposer.own_record_read(swap, None, cx));
        case.promise(None);
        let lock = case.accept_write(2).0.lock().unwrap();
        case.coordinator.proposer.forget_held_promises();
        assert!(case.is_idle());

        case.add(1);
        assert_eq!(case.coordinator.round_counters().rounds, expected_rounds);
        let key = case.key.clone();
        case.call(|it, _| it.proposer.unblock(&key, lock.version));
        assert_eq!(case.coordinator.round_counters().rounds, 2);
    }
}
