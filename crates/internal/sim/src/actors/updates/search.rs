//! Searches for an order of the operations of one key that explains every reply (Wing and Gong 1993).
//!
//! Versions fix the order of most operations. What remains is to find out which writes with an unknown outcome took effect, and
//! when values expired.

use std::collections::{BTreeSet, HashMap};

use quorate_record::Version;

use super::history::{Call, Op, Register, Told};
use crate::{actors::swaps::Verdict, expiries::ClockHistory};

/// A set of operations, as one bit for each index.
type OpSet = u128;

/// The maximum length of a history.
pub(super) const MAX_OPS: usize = OpSet::BITS as usize;

pub(super) struct Search<'a> {
    /// The operations with a known outcome, sorted by version.
    known: Vec<&'a Op>,
    /// The writes that may or may not have taken effect, and whether any value shows their effect.
    unknown: Vec<(&'a Op, bool)>,
    clocks: &'a ClockHistory,
    /// The known writes that may have been replaced at once, whatever their versions.
    replaced_at_once: OpSet,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    /// The known operations that have been placed in the order.
    placed: OpSet,
    register: Register,
    /// Whether a write with an unknown outcome, or an expiry, has been placed since the last known operation.
    is_guessing: bool,
}

impl<'a> Search<'a> {
    pub(super) fn new(ops: &'a [Op], clocks: &'a ClockHistory) -> Self {
        let mut known: Vec<&Op> = ops.iter().filter(|op| op.is_known()).collect();
        known.sort_by_key(|op| op.version());
        let is_seen =
            |op: &Op| known.iter().filter_map(|it| it.number()).any(|it| op.is_part_of(it));
        let unknown = ops.iter().filter(|op| matches!(op.told, Told::Unknown { .. }));
        let mut unknown: Vec<_> = unknown.map(|op| (op, is_seen(op))).collect();
        unknown.sort_by_key(|(op, is_seen)| (!is_seen, op.version().is_none(), op.version()));
        Self { known, unknown, clocks, replaced_at_once: 0 }
    }

    /// Allows for the limit of P6: an unconditional write that an owner has rejected can be ordered just before a concurrent one
    /// with a greater version, even if a round has written between their versions.
    pub(super) fn with_outbid_writes(mut self, outbid: &BTreeSet<Version>) -> Self {
        for (at, op) in self.known.iter().enumerate().filter(|(_, op)| op.is_blind()) {
            let Some(own) = op.version().filter(|it| outbid.contains(it)) else { continue };
            let is_later = |it: Version| it > own;
            let known = self
                .known
                .iter()
                .filter(|it| op.start_us <= it.end_us && it.version().is_some_and(is_later));
            let mut others = known.chain(self.unknown.iter().map(|(it, _)| it));
            if others.any(|it| it.is_blind() && it.start_us <= op.end_us) {
                self.replaced_at_once |= 1 << at;
            }
        }
        self
    }

    pub(super) fn run(&self, max_steps: u32) -> Verdict {
        // The sets of unknown operations with which each state was reached.
        let mut seen: HashMap<State, Vec<OpSet>> = HashMap::new();
        let mut open = vec![(State::default(), 0)];
        let mut furthest = State::default();
        for _ in 0..max_steps {
            let Some((state, used)) = open.pop() else {
                let first = self.unplaced(furthest).map(|(_, op)| op).min_by_key(|op| op.end_us);
                let op = first.expect("the search has not succeeded").to_string();
                return Verdict::Broken(format!(
                    "no order of the operations explains {}",
                    op.trim()
                ));
            };
            if self.unplaced(state).next().is_none() {
                return Verdict::Linearizable;
            }
            if state.placed.count_ones() > furthest.placed.count_ones() {
                furthest = state;
            }
            // Unknown operations are optional, so having used more of them never helps.
            let seen = seen.entry(state).or_default();
            if !seen.iter().any(|fewer| fewer & !used == 0) {
                seen.push(used);
                open.extend(self.successors(state, used).into_iter().rev());
            }
        }
        Verdict::Abandoned
    }

    fn unplaced(&self, state: State) -> impl Iterator<Item = (usize, &'a Op)> {
        self.known.iter().copied().enumerate().filter(move |(at, _)| state.placed & 1 << at == 0)
    }

    /// The register after `op`, which must not depend on a value that had expired on every clock before the operation began.
    fn after(&self, register: Register, op: &Op) -> Option<Register> {
        let expires_ms =
            register.value.and_then(|value| value.expires_ms).filter(|_| !op.is_blind());
        let is_late = expires_ms.is_some_and(|ms| op.start_us > self.clocks.span_of(ms).to_us);
        register.after(op).filter(|_| !is_late)
    }

    /// Whether the value may have expired by `now_us`.
    fn may_expire(&self, register: Register, now_us: u64) -> bool {
        let expires_ms = register.value.and_then(|value| value.expires_ms);
        expires_ms.is_some_and(|ms| self.clocks.span_of(ms).from_us <= now_us)
    }

    /// The states that may follow, the most likely one first, each with the unknown operations that it has used.
    fn successors(&self, state: State, used: OpSet) -> Vec<(State, OpSet)> {
        let register = state.register;
        let now_us = self.unplaced(state).map(|(_, op)| op.end_us).min().unwrap_or(u64::MAX);
        let next_version = self.unplaced(state).find_map(|(_, op)| op.version());
        // A version never returns, so the operations that have seen it must be placed before the value changes.
        let may_change =
            next_version.is_none() || register.value.and_then(|it| it.version) != next_version;

        let mut next = Vec::new();
        for (at, op) in self.unplaced(state) {
            let is_due =
                op.start_us <= now_us && (op.version().is_none() || op.version() == next_version);
            let Some(after) = self.after(register, op).filter(|_| is_due) else { continue };
            let placed =
                State { placed: state.placed | 1 << at, register: after, is_guessing: false };
            if after == register {
                return vec![(placed, used)];
            }
            // A guess that is overwritten at once could have been left out.
            if !(op.is_blind() && state.is_guessing) {
                next.push((placed, used));
            }
            if self.replaced_at_once & 1 << at != 0 {
                next.push((State { placed: placed.placed, ..state }, used));
            }
        }
        if !may_change {
            return next;
        }
        let guess = |register| State { register, is_guessing: true, ..state };
        if self.may_expire(register, now_us) {
            next.push((guess(register.expired()), used));
        }

        let next_number = self.unplaced(state).find_map(|(_, op)| op.number());
        let mut tried = Vec::new();
        for (at, &(op, is_seen)) in self.unknown.iter().enumerate() {
            let is_useful = match op.call {
                _ if op.is_blind() && state.is_guessing => false,
                // An effect lasts until the value is replaced, so the next value that a client knows must show it.
                _ if is_seen => next_number.is_some_and(|number| op.is_part_of(number)),
                // An unseen add can only create the key or change its version. A version that is still open needs no change.
                Call::Add { .. } => register.value.is_none_or(|it| it.version.is_some()),
                _ => true,
            };
            let is_due = op.start_us <= now_us && used & 1 << at == 0;
            let Some(after) = self.after(register, op).filter(|_| is_due && is_useful) else {
                continue;
            };
            // Unseen writes that have begun are interchangeable if they differ only in their numbers.
            let effect = after.value.map(|it| (it.number < 0, it.version, it.expires_ms));
            let kind = (
                std::mem::discriminant(&op.call),
                &op.condition,
                op.call.expires_ms(),
                op.version(),
                effect,
            );
            if after == register || (!is_seen && tried.contains(&kind)) {
                continue;
            }
            tried.extend((!is_seen).then_some(kind));
            next.push((guess(after), used | 1 << at));
        }
        next
    }
}

#[cfg(test)]
mod tests;
