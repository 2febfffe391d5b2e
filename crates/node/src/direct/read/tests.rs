use std::assert_matches;

use super::*;
use crate::{
    request::TimeoutScale,
    testing::{MS, Surroundings, id, key, record},
};

fn header(quorum: Quorum, mode: Mode, began: Instant) -> Header {
    let deadline = began + 800 * MS;
    let scale = TimeoutScale::FIXED;
    Header {
        request: 7,
        key: key("cat"),
        quorum,
        mode,
        began,
        deadline,
        scale,
        commit_time: Default::default(),
    }
}

/// The events of an atomic read that finds the newest record only here, and whose write-backs have this outcome.
fn events(newest: Record, r: usize, is_step: bool, outcome: &PutOutcome) -> Vec<Event> {
    let mut node = Surroundings::new(3);
    let mut direct = Direct::default();
    let cx = &mut node.context();
    let began = cx.now.instant;
    let header = header(Quorum::new(3, r, 2, false).unwrap(), Mode::Atomic, began);
    let read = direct.start_any_read(header, is_step, cx);
    for (from, found) in [("n1", newest), ("n2", record(1)), ("n3", record(1))] {
        direct.read_responded(read, id(from), began, Ok(PeerResponse::Found(Some(found))), cx);
    }
    for from in ["n2", "n3"] {
        direct.read_repair_responded(read, id(from), &Ok(PeerResponse::Put(outcome.clone())), cx);
    }
    if direct.reads.get(&read).is_some_and(|it| it.blocked_until.is_some()) {
        direct.blocked_read_timed_out(read, cx);
    }
    direct.events.into()
}

#[test]
fn only_a_read_of_more_than_a_majority_delivers_the_plain_write_that_its_round_may_miss() {
    let promised = PutOutcome::Below(record(3).version.timestamp);
    assert_matches!(events(record(2), 2, false, &promised)[..], [Event::NeedsRound(..)]);
    assert_matches!(&events(record(2), 3, false, &promised)[..],
        [Event::NeedsRound(first, _), Event::NeedsRound(..)]
            if first.operation.step() == Some(&Step::Deliver(record(2))));
}

#[test]
fn a_step_continues_in_a_round_if_a_full_disk_rejects_its_write_back() {
    let full = PutOutcome::Refused(Refusal::DiskFull);
    assert_matches!(events(record(2), 2, true, &full)[..], [Event::NeedsRound(..)]);
}

#[test]
fn a_plain_delete_that_is_overwritten_starts_no_round_which_could_hide_other_writes() {
    let version = record(2).version;
    let newer = PutOutcome::Superseded(record(3).version);
    assert!(events(Record::tombstone(version), 3, false, &newer).is_empty());
    let of_round = Record::tombstone(version.to_atomic());
    assert_matches!(events(of_round, 3, false, &newer)[..], [Event::NeedsRound(..)]);
}

#[test]
fn the_rejection_of_a_fallback_does_not_replace_that_of_an_owner() {
    let mut node = Surroundings::new(3);
    let mut direct = Direct::default();
    let cx = &mut node.context();
    let began = cx.now.instant;
    let read =
        direct.start_read(header(Quorum::new(3, 1, 3, true).unwrap(), Mode::Plain, began), cx);
    for (from, why) in [("n2", Refusal::Overloaded), ("n4", Refusal::Damaged)] {
        direct.read_responded(read, id(from), began, Ok(PeerResponse::Refused(why)), cx);
    }
    assert_eq!(direct.reads[&read].reason, Some(Refusal::Overloaded));
}

#[test]
fn a_step_with_time_left_asks_an_owner_again_that_has_rejected_it_as_late() {
    for (waited, retried) in [(MS, vec![id("n2")]), (799 * MS, vec![])] {
        let mut node = Surroundings::new(3);
        let mut direct = Direct::default();
        let began = node.now.instant;
        let header = header(Quorum::new(3, 2, 2, false).unwrap(), Mode::Atomic, began);
        let read = direct.start_any_read(header, true, &mut node.context());
        node.pass(waited);
        let late = Ok(PeerResponse::Refused(Refusal::TooLate));
        direct.read_responded(read, id("n2"), began, late, &mut node.context());
        assert_eq!(direct.reads[&read].congested, retried);
    }
}
