//! Searches for one order of all operations on a group of keys that respects real time and explains every reply.
//!
//! This is the search of Wing and Gong (1993), with the whole group as one object.

use std::collections::HashMap;

use super::history::{KEYS, Op, State, Told};
use crate::{actors::swaps::Verdict, expiries::ClockHistory};

/// A set of operations, as one bit for each index.
type OpSet = u64;

/// The maximum length of a history.
pub(super) const MAX_OPS: usize = OpSet::BITS as usize;

pub(super) fn serialize(ops: &[Op], clocks: &ClockHistory, max_steps: u32) -> Verdict {
    let known: Vec<&Op> = ops.iter().filter(|op| op.is_known()).collect();
    let unknown: Vec<&Op> =
        ops.iter().filter(|op| op.told == Told::Unknown && op.may_write()).collect();
    // The sets of unknown operations with which each set of known ones and each state were reached.
    let mut seen: HashMap<(OpSet, State), Vec<OpSet>> = HashMap::new();
    // Orders with fewer unknown operations are tried first.
    let (mut open, mut later, mut furthest) = (vec![(0, [None; KEYS], 0)], Vec::new(), 0);
    for _ in 0..max_steps {
        if open.is_empty() {
            std::mem::swap(&mut open, &mut later);
        }
        let Some((placed, state, used)) = open.pop() else {
            let first = outside(&known, furthest).map(|(_, op)| op).min_by_key(|op| op.end_us);
            let op = first.expect("the search has not succeeded");
            return Verdict::Broken(format!("no order of the operations explains {op}"));
        };
        let Some(now_us) = outside(&known, placed).map(|(_, op)| op.end_us).min() else {
            return Verdict::Linearizable;
        };
        furthest = std::cmp::max_by_key(furthest, placed, |it| it.count_ones());
        // Unknown operations are optional, so having used more of them never helps.
        let seen = seen.entry((placed, state)).or_default();
        if seen.iter().any(|fewer| fewer & !used == 0) {
            continue;
        }
        seen.push(used);
        let due = || outside(&known, placed).filter(|(_, op)| op.start_us <= now_us);
        let outcomes = |op| outcomes(op, state, now_us, clocks);
        // An operation that only reads loses nothing by being placed as early as possible.
        if let Some((bit, _)) =
            due().find(|(_, op)| !op.may_write() && outcomes(op).any(|it| it == state))
        {
            open.push((placed | bit, state, used));
            continue;
        }
        for (bit, op) in due() {
            open.extend(outcomes(op).map(|after| (placed | bit, after, used)));
        }
        for (bit, op) in outside(&unknown, used).filter(|(_, op)| op.start_us <= now_us) {
            // A plain write can take effect again.
            let used = if op.mode.is_linearizable() { used | bit } else { used };
            later.extend(outcomes(op).map(|after| (placed, after, used)));
        }
    }
    Verdict::Abandoned
}

/// The operations that are not in a set, each with its bit.
fn outside<'a>(ops: &[&'a Op], set: OpSet) -> impl Iterator<Item = (OpSet, &'a Op)> {
    ops.iter().enumerate().map(|(at, op)| (1 << at, *op)).filter(move |(bit, _)| set & bit == 0)
}

/// The states after an operation that takes effect by `now_us`, one for each choice of the values that have expired before it.
fn outcomes(
    op: &Op,
    state: State,
    now_us: u64,
    clocks: &ClockHistory,
) -> impl Iterator<Item = State> {
    let (mut may_expire, mut must_expire) = (0_u32, 0);
    for item in op.items.iter().filter(|it| it.reads()) {
        if let Some(span) =
            state[item.key].and_then(|it| it.expires_ms).map(|ms| clocks.span_of(ms))
        {
            may_expire |= u32::from(span.from_us <= now_us) << item.key;
            must_expire |= u32::from(span.to_us < op.start_us) << item.key;
        }
    }
    let choices =
        (0..=may_expire).filter(move |it| it & !may_expire == 0 && must_expire & !it == 0);
    choices.filter_map(move |expired| {
        op.apply(std::array::from_fn(|key| state[key].filter(|_| expired & 1 << key == 0)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        actors::transactions::{
            history::{Call, Item, Seen},
            modes::Mode,
        },
        name,
    };

    fn op(time_us: (u64, u64), calls: [Call; 2], told: Told) -> Op {
        let items =
            (0..).zip(calls).map(|(key, call)| Item { key, call, expected: None }).collect();
        Op {
            node: name(0),
            start_us: time_us.0,
            end_us: time_us.1,
            is_single: false,
            mode: Mode::Atomic,
            items,
            told,
        }
    }

    fn done(numbers: [Option<i64>; 2]) -> Told {
        Told::Done(numbers.map(|number| Seen { number, version: None }).into())
    }

    /// Whether two reads in sequence can follow the start of an add to both keys, which ends at `end_us`.
    fn is_allowed(end_us: u64, told: Told, reads: [[Option<i64>; 2]; 2]) -> bool {
        let read = |at_us, numbers| op((at_us, at_us + 1), [Call::Get; 2], done(numbers));
        let ops = [
            op((0, end_us), [Call::Add { by: 1 }; 2], told),
            read(10, reads[0]),
            read(20, reads[1]),
        ];
        matches!(serialize(&ops, &ClockHistory::default(), 1_000), Verdict::Linearizable)
    }

    #[test]
    fn a_transaction_is_seen_whole_in_time_and_for_good() {
        let (none, half, all) = ([None; 2], [Some(1), None], [Some(1); 2]);
        assert!(is_allowed(99, done(all), [none, all]));
        assert!(!is_allowed(99, done(all), [half, all]));
        assert!(!is_allowed(99, done(all), [all, none]));
        assert!(!is_allowed(5, done(all), [none, all]));
    }

    #[test]
    fn an_unknown_transaction_may_take_effect_late_and_a_rejected_one_never() {
        let (none, half, all) = ([None; 2], [Some(1), None], [Some(1); 2]);
        assert!(
            is_allowed(5, Told::Unknown, [none, none]) && is_allowed(5, Told::Unknown, [none, all])
        );
        assert!(!is_allowed(5, Told::Unknown, [none, half]));
        assert!(!is_allowed(5, Told::Rejected, [none, all]));
    }
}
