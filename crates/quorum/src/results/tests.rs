use std::{assert_matches, collections::BTreeSet};

use proptest::{prelude::*, sample::Index};

use super::*;
use crate::ticket::{AtomicWrite, Tickets};

/// A timestamp and a writer.
type Version = (u32, char);

const KEY: u64 = 7;

/// A step in the life of one key whose rounds all succeed, while copies of operations are delayed and replies are lost.
#[derive(Clone, Debug)]
enum Step {
    Begin,
    /// The sender gives up on an open operation's copy, and sends another.
    TakeBack(Index),
    /// A coordinator runs a round with a copy. Unless it replies, it keeps the copy for another attempt.
    Round {
        copy: Index,
        writes: bool,
        replies: bool,
    },
    Trim(usize),
    TrimActiveSessions(usize),
    Overwrite,
}

fn steps(may_lose_results: bool) -> impl Strategy<Value = Vec<Step>> {
    let round = any::<(Index, bool, bool)>();
    let step = prop_oneof![
        3 => Just(Step::Begin),
        3 => any::<Index>().prop_map(Step::TakeBack),
        8 => round.prop_map(|(copy, writes, replies)| Step::Round { copy, writes, replies }),
        1 => (0..3_usize).prop_map(Step::Trim),
        2 => (2..5_usize).prop_map(Step::TrimActiveSessions),
        1 => Just(Step::Overwrite),
    ];
    prop::collection::vec(step, 0..80).prop_map(move |mut steps| {
        let loses_results = |step: &Step| {
            matches!(step, Step::Trim(_) | Step::TrimActiveSessions(_) | Step::Overwrite)
        };
        steps.retain(|step| may_lose_results || !loses_results(step));
        steps
    })
}

/// Panics if an operation is applied after it has written or has had its reply. Returns the number of undecided copies.
fn run(steps: Vec<Step>) -> usize {
    let mut tickets = Tickets::new(1);
    let mut list = ResultList::<u32, Version, ()>::new(0, None);
    let mut open = Vec::new();
    let mut copies = Vec::new();
    let mut decided = BTreeSet::new();
    let mut undecided = 0;
    for (now, step) in (1..).zip(steps) {
        match step {
            Step::Begin => {
                let mut ticket = tickets.issue(KEY);
                let copy = ticket.forward(now);
                open.push((ticket, copy));
                copies.push(copy);
            }
            Step::TakeBack(index) if !open.is_empty() => {
                let (ticket, copy) = index.get_mut(&mut open);
                ticket.lose(copy);
                *copy = ticket.forward(now);
                copies.push(*copy);
            }
            Step::Round { copy, writes, replies } if !copies.is_empty() => {
                let mut ticket = copies.swap_remove(copy.index(copies.len()));
                list.drop_ended([ticket]);
                match list.judge(&ticket, &[], now) {
                    Verdict::Apply => {
                        assert!(!decided.contains(&ticket.id), "{ticket:?} is applied again");
                        decided.extend(writes.then_some(ticket.id));
                        if ticket.needs_result(writes) {
                            list.add(&ticket, now, None);
                            ticket.may_be_stored_at(now);
                        }
                    }
                    Verdict::Applied(_) => {}
                    _ => {
                        undecided += 1;
                        continue;
                    }
                }
                let awaited =
                    open.iter().position(|(_, it)| (it.id, it.hop) == (ticket.id, ticket.hop));
                if !replies {
                    copies.push(ticket);
                } else if let Some(place) = awaited {
                    decided.insert(ticket.id);
                    tickets.end(KEY, &open.swap_remove(place).0);
                }
            }
            Step::Trim(limit) => list.trim(0, limit),
            Step::TrimActiveSessions(limit) => list.trim_active_sessions(limit),
            Step::Overwrite => list = ResultList::new(now, Some((now, 'a'))),
            Step::TakeBack(_) | Step::Round { .. } => {}
        }
    }
    undecided
}

proptest! {
    #[test]
    fn no_copy_is_applied_after_its_operation_was_decided(steps in steps(true)) {
        run(steps);
    }

    #[test]
    fn every_outcome_is_known_while_the_list_is_complete(steps in steps(false)) {
        prop_assert_eq!(run(steps), 0);
    }
}

#[test]
fn the_list_is_as_long_as_the_number_of_open_operations() {
    let mut tickets = Tickets::new(1);
    let mut list = ResultList::<u32, Version, ()>::new(0, None);
    let _slow_on_another_key: Ticket<u32, Version> = tickets.issue(KEY + 1);
    for round in 1..100 {
        let ticket = tickets.issue(KEY);
        list.drop_ended([ticket]);
        list.add(&ticket, round, None);
        tickets.end(KEY, &ticket);
        assert_eq!((list.results.len(), list.since), (1, 0));
    }
}

#[test]
fn an_operation_stays_open_when_a_lost_copy_of_another_ends_the_session() {
    let mut tickets = Tickets::new(1);
    let [lost, other]: [Ticket<u32, Version>; 2] = [KEY, KEY + 1].map(|key| tickets.issue(key));
    tickets.end(KEY, &Ticket { has_lost_copy: true, ..lost });
    assert!(!tickets.has_open(KEY) && tickets.has_open(KEY + 1));
    tickets.end(KEY + 1, &other);
    assert!(!tickets.has_open(KEY + 1));
}

#[test]
fn a_full_list_keeps_the_results_of_a_process_that_is_cut_off() {
    let mut list = ResultList::<u32, Version, ()>::new(0, None);
    let mut cut_off = Tickets::new(1 << 32);
    let mut active = Tickets::new(2 << 32);
    let mut tickets = Vec::new();
    for round in 1..=20 {
        let sender = if round <= 3 { &mut cut_off } else { &mut active };
        let mut ticket = sender.issue(KEY);
        list.add(&ticket, round, None);
        ticket.may_be_stored_at(round);
        tickets.push(ticket);
        list.trim_active_sessions(8);
    }
    assert_eq!((list.results.len(), list.since), (8, 0));
    for (round, ticket) in (1..).zip(&tickets) {
        let verdict = list.judge(ticket, &[], 21);
        if (4..=16).contains(&round) {
            assert_eq!(verdict, Verdict::Unknown, "round {round}");
        } else {
            assert_matches!(verdict, Verdict::Applied(_), "round {round}: {verdict:?}");
        }
    }
    let mut never_applied = cut_off.issue(KEY);
    never_applied.may_be_stored_at(3);
    assert_eq!(list.judge(&never_applied, &[], 21), Verdict::Apply);
}

fn interrupted_write() -> Ticket<u32, Version> {
    let atomic_write = Some(AtomicWrite { version: (5, 'b'), round_doubt: None });
    Ticket { atomic_write, from: 6, doubt: Some(5), ..Tickets::new(1).issue(KEY) }
}

#[test]
fn an_overwritten_atomic_write_keeps_its_version_while_the_list_covers_its_lost_copies() {
    let mut ticket = interrupted_write();
    for from in [7, 8] {
        let copy = ticket.forward(from);
        ticket.lose(&copy);
    }
    let judge = |since| {
        ResultList::<u32, Version, ()>::new(since, Some((since, 'a'))).judge(&ticket, &[], 9)
    };
    assert_matches!(judge(6), Verdict::Applied(StoredResult { round: 5, .. }));
    assert_eq!(judge(7), Verdict::Overwritten);
}

#[test]
fn only_a_write_at_or_after_its_version_completes_an_atomic_write() {
    let ticket = interrupted_write();
    let judge = |since, write, round| {
        ResultList::<u32, Version, ()>::new(since, write).judge(&ticket, &[], round)
    };
    assert_eq!(judge(3, Some((3, 'c')), 4), Verdict::Wait);
    assert_eq!(judge(5, Some((5, 'a')), 9), Verdict::Apply);
    assert_matches!(judge(5, Some((5, 'b')), 9), Verdict::Applied(StoredResult { round: 5, .. }));
    assert_eq!(judge(6, None, 9), Verdict::Unknown, "a purge is not a write");
}

#[test]
fn a_round_applies_one_copy_of_an_operation() {
    let ticket = Tickets::new(1).issue(KEY).forward(1);
    let list = ResultList::<u32, Version, ()>::new(0, None);
    assert_eq!(list.judge(&ticket, &[], 1), Verdict::Apply);
    assert_eq!(list.judge(&ticket, &[ticket.id], 1), Verdict::Wait);
}
