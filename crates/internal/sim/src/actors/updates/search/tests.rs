use quorate_node::Condition;
use quorate_record::{Timestamp, Version};

use super::*;
use crate::{
    Random,
    actors::{
        swaps::MAX_STEPS,
        updates::history::{ADD_BITS, Value},
    },
    clock::START_MS,
    name,
};

fn version(number: u64) -> Version {
    Version::buried(Timestamp::from_bits(number))
}

fn op(start_ms: u64, call: Call, told: Told) -> Op {
    let start_us = start_ms * 1_000;
    let end_us = start_ms * 1_000 + 500;
    Op { coordinator: name(0), start_us, end_us, call, condition: None, told }
}

fn is_linearizable(ops: &[Op]) -> bool {
    let verdict = Search::new(ops, &ClockHistory::default()).run(MAX_STEPS);
    assert_ne!(verdict, Verdict::Abandoned);
    verdict == Verdict::Linearizable
}

#[test]
fn an_add_counts_once_and_gets_a_greater_version() {
    let add = |by| Call::Add { by, expires_ms: None };
    let sum =
        |at, number| Told::Written { version: version(at), expires_ms: None, number: Some(number) };
    let first = op(0, add(1), sum(5, 1));
    let unknown = op(1, add(2), Told::Unknown { version: None });
    for (last, expected) in [
        (sum(7, 9), true),
        (sum(7, 11), true),
        (sum(7, 13), false),
        (sum(7, 8), false),
        (sum(4, 9), false),
    ] {
        let ops = [first.clone(), unknown.clone(), op(2, add(8), last)];
        assert_eq!(is_linearizable(&ops), expected, "{last:?}");
    }
}

#[test]
fn a_value_expires_neither_early_nor_late() {
    let expires_ms = Some(START_MS + 10);
    let written = Told::Written { version: version(1), expires_ms, number: Some(1) };
    let value = Some(Value { number: 1, version: Some(version(1)), expires_ms });
    for (ms, found, expected) in
        [(5, value, true), (5, None, false), (15, value, false), (15, None, true)]
    {
        let ops = [
            op(0, Call::Add { by: 1, expires_ms }, written),
            op(ms, Call::Read, Told::Read(found)),
        ];
        assert_eq!(is_linearizable(&ops), expected, "{ms} {found:?}");
    }
}

#[test]
fn an_unseen_add_may_rest_on_an_unseen_put() {
    let unknown = |at| Told::Unknown { version: Some(version(at)) };
    let failed = Told::ConditionFailed { current: Some(version(2)) };
    let ops = [
        op(0, Call::Put { number: 1 << ADD_BITS, expires_ms: None }, unknown(1)),
        op(0, Call::Add { by: 1, expires_ms: Some(START_MS + 5) }, unknown(2)),
        Op { condition: Some(Condition::Absent), ..op(10, Call::Delete, failed) },
    ];
    assert!(is_linearizable(&ops));
}

/// Tries every order, without the shortcuts of [`Search`].
fn has_order(search: &Search<'_>, ops: &[&Op], register: Register) -> bool {
    let Some(now_us) = ops.iter().filter(|op| op.is_known()).map(|op| op.end_us).min() else {
        return true;
    };
    let is_next = |(at, op): (usize, &&Op)| {
        let after = search.after(register, op).filter(|_| op.start_us <= now_us);
        after.is_some_and(|after| has_order(search, &[&ops[..at], &ops[at + 1..]].concat(), after))
    };
    ops.iter().enumerate().any(is_next)
        || (search.may_expire(register, now_us) && has_order(search, ops, register.expired()))
}

/// A history in which the operations take effect in order, but some writes are lost or unknown to their clients.
fn history(random: &mut Random) -> Vec<Op> {
    let mut register = Register::default();
    let mut seen = None;
    let mut ops = Vec::new();
    for at in 1..=8 {
        let expires_ms = random.chance(0.3).then(|| START_MS + 2 * at + random.below(6));
        let number = *random.pick(&[at.cast_signed() << ADD_BITS, -at.cast_signed()]);
        let add = Call::Add { by: 1 << at, expires_ms };
        let put = Call::Put { number, expires_ms };
        let call = *random.pick(&[
            Call::Read,
            Call::Read,
            add,
            add,
            add,
            put,
            Call::Delete,
            Call::Expire { expires_ms },
        ]);
        let unknown = Told::Unknown { version: Some(version(at)) };
        let mut op = op(2 * at, call, unknown);
        if call != Call::Read && random.chance(0.3) {
            op.condition = Some(seen.map_or(Condition::Absent, |it| Condition::AnyOf(vec![it])));
        }
        if register.value.is_some_and(|it| it.expires_ms.is_some_and(|ms| ms <= START_MS + 2 * at))
        {
            register = register.expired();
        }
        let before = register.value;
        let after = register.after(&op);
        let (number, expires_ms) = after
            .and_then(|it| it.value)
            .map_or((None, None), |it| (Some(it.number), it.expires_ms));
        let number = number.filter(|_| !matches!(call, Call::Expire { .. }));
        op.told = match after {
            Some(_) if random.chance(0.5) => {
                *random.pick(&[unknown, Told::Unknown { version: None }])
            }
            Some(_) => Told::Written { version: version(at), expires_ms, number },
            None if call == Call::Read => Told::Read(before),
            None if op.condition.is_some() => {
                Told::ConditionFailed { current: before.and_then(|it| it.version) }
            }
            None => {
                if before.is_some() {
                    Told::NotAnInteger
                } else {
                    Told::NotFound
                }
            }
        };
        if op.is_known() {
            seen = op.version();
        }
        register = after.filter(|_| random.chance(0.75)).unwrap_or(register);
        ops.push(op);
    }
    ops
}

#[test]
fn the_search_agrees_with_trying_every_order() {
    let mut random = Random::stream(1, "histories");
    let clocks = ClockHistory::default();
    let mut verdicts = [0; 2];
    for _ in 0..5_000 {
        let ops = history(&mut random);
        let all: Vec<&Op> = ops.iter().collect();
        let expected = has_order(&Search::new(&ops, &clocks), &all, Register::default());
        assert_eq!(
            is_linearizable(&ops),
            expected,
            "{:#?}",
            ops.iter().map(Op::to_string).collect::<Vec<_>>()
        );
        verdicts[usize::from(expected)] += 1;
    }
    assert!(verdicts.iter().all(|count| *count > 500), "{verdicts:?}");
}

#[test]
fn only_an_outbid_write_beside_another_write_may_be_passed_over_by_an_add() {
    let put = |number: i64| Call::Put { number: number << ADD_BITS, expires_ms: None };
    let written = |at, number| Told::Written { version: version(at), expires_ms: None, number };
    for (is_outbid, other_ms, expected) in [(true, 0, true), (false, 0, false), (true, 1, false)] {
        let add = op(0, Call::Add { by: 1, expires_ms: None }, written(6, Some(1)));
        let ops = [op(0, put(1), written(5, None)), add, op(other_ms, put(2), written(7, None))];
        let clocks = ClockHistory::default();
        let outbid = BTreeSet::from_iter(is_outbid.then(|| version(5)));
        let verdict = Search::new(&ops, &clocks).with_outbid_writes(&outbid).run(MAX_STEPS);
        assert_eq!(verdict == Verdict::Linearizable, expected);
    }
}
