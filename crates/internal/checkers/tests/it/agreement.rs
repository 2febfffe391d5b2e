//! Compares the checkers with slower and simpler ones on random short histories.

use quorate_checkers::{
    Call, History, OpId, OpOutcome, OpRequest, Violation, ViolationKind, atomic, order, regular,
};

use crate::notation::{key, node, version};
use crate::search::{irregular_reads, is_linearizable};

const HISTORIES: u64 = 10_000;

/// SplitMix64 (Steele, Lea and Flood, 2014).
struct Random(u64);

impl Random {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % limit
    }

    fn one_in(&mut self, limit: u64) -> bool {
        self.below(limit) == 0
    }
}

/// An operation whose response is not determined yet.
struct Plan {
    request: OpRequest,
    invoke_us: u64,
    return_us: u64,
    completion: Completion,
    /// The time at which it took effect, in units of 1/64 µs; `None` if it never did.
    moment: Option<u64>,
    id: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Completion {
    Done,
    Rejected,
    Indeterminate { has_version: bool },
}

fn plan(random: &mut Random, id: u64, mixed_quorums: bool) -> Plan {
    let call = match random.below(9) {
        0..3 => Call::Put { id },
        3..5 => Call::Delete { id },
        _ => Call::Get,
    };
    let completion = match random.below(8) {
        0 => Completion::Rejected,
        1 => Completion::Indeterminate { has_version: false },
        2 => Completion::Indeterminate { has_version: true },
        _ => Completion::Done,
    };
    let completion = if call == Call::Get { Completion::Done } else { completion };
    let needed = if mixed_quorums { 1 + random.below(3) } else { 2 };
    let needed = usize::try_from(needed).unwrap();
    let sloppy = mixed_quorums && random.one_in(5);
    let invoke_us = random.below(30);
    let return_us = invoke_us + random.below(10);
    let last_us = if completion == Completion::Done { return_us } else { 40 };
    let took_place =
        completion != Completion::Rejected && (completion == Completion::Done || random.one_in(2));
    let moment = invoke_us * 64 + random.below((last_us - invoke_us + 1) * 64);
    let request = OpRequest { key: key("a"), coordinator: node("n1"), call, needed, sloppy };
    Plan { request, invoke_us, return_us, completion, moment: took_place.then_some(moment), id }
}

/// The version of a write.
fn version_of(plan: &Plan) -> u64 {
    plan.id + 1
}

/// The result that a linearizable register gives a read, or a random result if `is_random`.
fn read(random: &mut Random, plans: &[Plan], at: &Plan, is_random: bool) -> OpOutcome {
    let strict = !at.request.sloppy;
    let from = Vec::new();
    let past = plans.iter().filter(|it| it.moment < at.moment && it.moment.is_some());
    let writes = || plans.iter().filter(|it| it.request.call != Call::Get);
    let seen = if is_random {
        let count = u64::try_from(writes().count()).unwrap();
        writes().nth(usize::try_from(random.below(count + 1)).unwrap())
    } else {
        past.filter(|it| it.request.call != Call::Get).max_by_key(|it| it.moment)
    };
    match seen.map(|write| (write, write.request.call)) {
        Some((write, Call::Put { id })) if !(is_random && random.one_in(9)) => {
            OpOutcome::Found { id, version: version(version_of(write)), strict, from }
        }
        Some((write, _)) if !(is_random && random.one_in(3)) => {
            OpOutcome::Absent { version: Some(version(version_of(write))), strict, from }
        }
        _ => OpOutcome::Absent { version: None, strict, from },
    }
}

/// A history of a linearizable register, or one in which some reads have random answers.
fn history(random: &mut Random, mixed_quorums: bool) -> History {
    let count = 2 + random.below(7);
    let mut plans: Vec<_> = (0..count).map(|id| plan(random, id, mixed_quorums)).collect();
    plans.sort_by_key(|plan| plan.invoke_us);
    let random_reads = [None, Some(3), Some(1)][usize::try_from(random.below(3)).unwrap()];
    let mut history = History::new(3);
    for plan in &plans {
        let op = history.invoke(plan.request.clone(), plan.invoke_us);
        let given = version(version_of(plan));
        let outcome = match (plan.request.call, plan.completion) {
            (Call::Get, _) => {
                let is_random = random_reads.is_some_and(|limit| random.one_in(limit));
                read(random, &plans, plan, is_random)
            }
            (_, Completion::Done) => {
                let strict = !plan.request.sloppy;
                OpOutcome::Acked { version: given, strict, acks: Vec::new() }
            }
            (_, Completion::Rejected) => OpOutcome::Rejected,
            (_, Completion::Indeterminate { has_version }) => {
                OpOutcome::Indeterminate { version: has_version.then_some(given) }
            }
        };
        history.answer(op, plan.return_us, outcome);
    }
    history
}

/// Runs `check` on many random histories. `check` returns whether a history is valid; between 10 % and 90 % of them
/// must be.
fn check_many(seed: u64, mixed_quorums: bool, check: impl Fn(&History) -> bool) {
    let mut random = Random(seed);
    let mut valid = 0;
    for _ in 0..HISTORIES {
        valid += u64::from(check(&history(&mut random, mixed_quorums)));
    }
    assert!((HISTORIES / 10..HISTORIES * 9 / 10).contains(&valid), "{valid} were valid");
}

#[test]
fn atomic_agrees_with_a_search_of_all_orders() {
    check_many(1, false, |history| {
        let found = atomic(history, true, |_| true);
        let expected = is_linearizable(history);
        let table = history.table_of_key(&key("a"));
        assert_eq!(found.is_empty(), expected, "{found:#?}\n{table}");
        expected
    });
}

#[test]
fn regular_agrees_with_a_search_of_all_orders() {
    check_many(2, false, |history| {
        let found = regular(history, |_| true);
        let reads: Vec<_> = found.iter().map(|violation| violation.ops[0]).collect();
        let expected = irregular_reads(history);
        assert_eq!(reads, expected, "{found:#?}\n{}", history.table_of_key(&key("a")));
        expected.is_empty()
    });
}

/// The start, the end and the quorum size of an acknowledged write without fallbacks.
fn ack(history: &History, id: OpId) -> Option<(u64, u64, usize)> {
    let op = history.op(id);
    let Some(OpOutcome::Acked { strict: true, .. }) = op.outcome() else { return None };
    Some((op.invoke_us, op.answers()[0].at_us, op.request.needed))
}

/// Whether a strict read missed a write. Compares the read with every pair of writes.
fn misses(history: &History, read: OpId) -> bool {
    let op = history.op(read);
    let (value, seen_version) = match op.outcome() {
        Some(OpOutcome::Found { id, strict: true, .. }) => (Some(*id), None),
        Some(OpOutcome::Absent { version, strict: true, .. }) => (None, *version),
        _ => return false,
    };
    let at_us = op.answers()[0].at_us;
    let ids = || history.ops().map(|(id, _)| id);
    let replaced_since = |end_us: Option<u64>| {
        ids().filter_map(|id| ack(history, id)).any(|(began_us, ended_us, w)| {
            let meets = 2 * w > 3 && op.request.needed + w > 3;
            meets && ended_us < op.invoke_us && end_us.is_none_or(|end_us| end_us < began_us)
        })
    };
    let may_be_read = |id: OpId| match ack(history, id) {
        Some((_, end_us, w)) if 2 * w > 3 => !replaced_since(Some(end_us)),
        _ => true,
    };
    let known = seen_version.and_then(|version| history.write_of_version(&version));
    let known = known.filter(|&id| history.op(id).is_delete());
    match (value, known) {
        (Some(value), _) => !may_be_read(history.write_of_value(value).unwrap()),
        (None, Some(delete)) => !may_be_read(delete),
        (None, None) => {
            let mut deletes = history.ops().filter(|(_, op)| {
                let rejected = op.outcome() == Some(&OpOutcome::Rejected);
                op.is_delete() && !rejected && op.invoke_us <= at_us
            });
            replaced_since(None) && !deletes.any(|(id, _)| may_be_read(id))
        }
    }
}

#[test]
fn regular_agrees_with_comparing_every_pair_for_all_quorum_sizes() {
    check_many(3, true, |history| {
        let found = regular(history, |_| true);
        let (missed, foreign): (Vec<_>, Vec<_>) = found.iter().partition(|it| {
            matches!(*it.fault, ViolationKind::Overridden | ViolationKind::MissedPut)
        });
        let reads_of = |found: Vec<&Violation>| found.iter().map(|it| it.ops[0]).collect();
        let missing: Vec<_> = reads_of(missed);
        let foreign: Vec<_> = reads_of(foreign);
        let ids = history.ops().map(|(id, _)| id).filter(|id| !foreign.contains(id));
        let expected: Vec<_> = ids.filter(|&id| misses(history, id)).collect();
        assert_eq!(missing, expected, "{found:#?}\n{}", history.table_of_key(&key("a")));
        found.is_empty()
    });
}

#[test]
fn order_agrees_with_comparing_every_pair() {
    check_many(4, true, |history| {
        let acked_version = |id: OpId| match history.op(id).outcome() {
            Some(OpOutcome::Acked { version, .. }) => Some(*version),
            _ => None,
        };
        let acks: Vec<_> = history
            .ops()
            .filter_map(|(id, _)| Some((ack(history, id)?, acked_version(id)?)))
            .collect();
        let later_is_less = acks.iter().any(|((_, end_us, w), version)| {
            acks.iter().any(|((began_us, _, later_w), later)| {
                end_us < began_us && version >= later && 2 * w > 3 && 2 * later_w > 3
            })
        });
        let found = order(history, |_| true);
        let wrong = found.iter().any(|it| matches!(*it.fault, ViolationKind::WriteOrder { .. }));
        assert_eq!(wrong, later_is_less, "{found:#?}\n{}", history.table_of_key(&key("a")));
        wrong
    });
}
