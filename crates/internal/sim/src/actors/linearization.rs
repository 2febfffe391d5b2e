//! Searches for one order of all operations on a group of keys that respects real time and explains every reply.
//!
//! This is the search of Wing and Gong (1993), with the whole group as one object.

use std::{collections::HashMap, fmt::Display, hash::Hash};

use super::swaps::Verdict;
use crate::expiries::ClockHistory;

/// A set of operations, as one bit for each index.
type OpSet = u128;

/// The maximum length of a history.
pub(super) const MAX_OPS: usize = OpSet::BITS as usize;

/// An operation as its client has seen it, with its sequential specification.
pub(super) trait Operation: Display {
    /// The values of the keys.
    type State: Clone + Default + Eq + Hash;

    fn start_us(&self) -> u64;

    fn end_us(&self) -> u64;

    fn role(&self) -> Role;

    /// The states that it can leave if it takes effect by `now_us`; none if it cannot have its outcome in this state.
    fn outcomes(
        &self,
        state: &Self::State,
        now_us: u64,
        clocks: &ClockHistory,
    ) -> impl Iterator<Item = Self::State>;
}

/// How often an operation appears in the order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// Once. It writes nothing.
    Read,
    /// Once.
    Write,
    /// At most once, at any time after its start.
    Unknown,
    /// Any number of times, like a plain write.
    Repeatable,
    Never,
}

pub(super) fn search<O: Operation>(ops: &[O], clocks: &ClockHistory, max_steps: u32) -> Verdict {
    assert!(ops.len() <= MAX_OPS, "the history is too long");
    let with =
        |roles: [Role; 2]| Vec::from_iter(ops.iter().filter(|op| roles.contains(&op.role())));
    let known = with([Role::Read, Role::Write]);
    let unknown = with([Role::Unknown, Role::Repeatable]);
    // The sets of unknown operations with which each set of known ones and each state were reached.
    let mut seen: HashMap<(OpSet, O::State), Vec<OpSet>> = HashMap::new();
    // Orders with fewer unknown operations are tried first.
    let mut open = vec![(0, O::State::default(), 0)];
    let mut later = Vec::new();
    let mut furthest = 0;
    for _ in 0..max_steps {
        if open.is_empty() {
            std::mem::swap(&mut open, &mut later);
        }
        let Some((placed, state, used)) = open.pop() else {
            let first = outside(&known, furthest).map(|(_, op)| op).min_by_key(|op| op.end_us());
            let op = first.expect("the search has not succeeded");
            return Verdict::Broken(format!("no order of the operations explains {op}"));
        };
        let Some(now_us) = outside(&known, placed).map(|(_, op)| op.end_us()).min() else {
            return Verdict::Linearizable;
        };
        furthest = std::cmp::max_by_key(furthest, placed, |it| it.count_ones());
        // Unknown operations are optional, so having used more of them never helps.
        let seen = seen.entry((placed, state.clone())).or_default();
        if seen.iter().any(|fewer| fewer & !used == 0) {
            continue;
        }
        seen.push(used);
        let due = || outside(&known, placed).filter(|(_, op)| op.start_us() <= now_us);
        // An operation that only reads loses nothing by being placed as early as possible.
        let is_idle = |(_, op): &(OpSet, &O)| {
            op.role() == Role::Read && op.outcomes(&state, now_us, clocks).any(|it| it == state)
        };
        if let Some((bit, _)) = due().find(is_idle) {
            open.push((placed | bit, state, used));
            continue;
        }
        for (bit, op) in due() {
            open.extend(op.outcomes(&state, now_us, clocks).map(|it| (placed | bit, it, used)));
        }
        for (bit, op) in outside(&unknown, used).filter(|(_, op)| op.start_us() <= now_us) {
            let used = if op.role() == Role::Repeatable { used } else { used | bit };
            later.extend(op.outcomes(&state, now_us, clocks).map(|it| (placed, it, used)));
        }
    }
    Verdict::Abandoned
}

/// The operations that are not in a set, each with its bit.
fn outside<'a, O>(ops: &[&'a O], set: OpSet) -> impl Iterator<Item = (OpSet, &'a O)> {
    ops.iter().enumerate().map(|(at, op)| (1 << at, *op)).filter(move |(bit, _)| set & bit == 0)
}

/// The sets of keys whose values can have expired before an operation that takes effect by `now_us`, as one bit for each key.
pub(super) fn expired_keys(
    expiries_ms: impl Iterator<Item = (usize, u64)>,
    start_us: u64,
    now_us: u64,
    clocks: &ClockHistory,
) -> impl Iterator<Item = u32> {
    let mut may_expire = 0_u32;
    let mut must_expire = 0;
    for (key, span) in expiries_ms.map(|(key, ms)| (key, clocks.span_of(ms))) {
        may_expire |= u32::from(span.from_us <= now_us) << key;
        must_expire |= u32::from(span.to_us < start_us) << key;
    }
    (0..=may_expire).filter(move |it| it & !may_expire == 0 && must_expire & !it == 0)
}
