//! Checks a key's history for linearizability, by searching for an order of its operations that explains all responses.

use std::{cell::Cell, collections::BTreeMap, fmt::Write as _};

use todc_utils::{
    Action::{Call as Begin, Response as End},
    History, Specification, WGLChecker,
};

use crate::registers::{ABSENT, Call, Op, Outcome, Register};

/// A search is abandoned after this many steps.
const MAX_STEPS: u64 = 3_000_000;

thread_local! {
    static STEPS: Cell<u64> = const { Cell::new(0) };
}

/// The result of the search for a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Linearizable,
    Violation,
    /// The search was abandoned without a verdict.
    Open,
}

/// What an operation does to the register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Read(u64),
    Write(u64),
    Swap {
        expects: u64,
        value: u64,
    },
    /// The condition failed. `found` is the value that the key had, if the client knows it.
    Refused {
        expects: u64,
        found: Option<u64>,
    },
    /// A marker that follows all operations with a known outcome. Operations that are ordered after it have no effect.
    Close,
    /// A write with an unknown outcome, which may have taken effect at any time after its start, or never.
    Perhaps(Call),
}

/// The specification of a compare-and-swap register. Its state is the value, and whether [`Step::Close`] has been
/// applied.
struct Cas;

impl Specification for Cas {
    type State = (u64, bool);
    type Operation = Step;

    fn init() -> Self::State {
        (ABSENT, false)
    }

    fn apply(step: &Step, &(value, is_closed): &Self::State) -> (bool, Self::State) {
        let may_continue = count_step();
        let (is_valid, next) = match *step {
            Step::Read(found) => (found == value, value),
            Step::Write(value) => (true, value),
            Step::Swap { expects, value: next } => (expects == value, next),
            Step::Refused { expects, found } => {
                (expects != value && found.is_none_or(|found| found == value), value)
            }
            Step::Close => return (may_continue, (value, true)),
            Step::Perhaps(_) if is_closed => (true, value),
            Step::Perhaps(Call::Write(next)) => (next != value, next),
            Step::Perhaps(Call::Swap { expects, value: next }) => (expects == value, next),
            Step::Perhaps(Call::Read) => (false, value),
        };
        (is_valid && may_continue, (next, is_closed))
    }
}

/// A step with the times of its request and response.
pub(crate) struct Interval<T> {
    pub(crate) step: T,
    pub(crate) start_us: u64,
    /// `None` if the outcome is unknown.
    pub(crate) end_us: Option<u64>,
}

/// Counts a step of the current search. Past the limit it returns `false`, and the specification must then declare every step
/// invalid, which makes the search end quickly.
pub(crate) fn count_step() -> bool {
    STEPS.set(STEPS.get() + 1);
    STEPS.get() <= MAX_STEPS
}

pub(crate) fn judge(register: &Register) -> Verdict {
    let interval = |(op, step): (&Op, Step)| {
        let end_us = (!matches!(step, Step::Perhaps(_))).then_some(op.end_us);
        Interval { step, start_us: op.start_us, end_us }
    };
    search::<Cas>(&steps(register).into_iter().map(interval).collect::<Vec<_>>(), Step::Close)
}

/// Searches for a valid order of the steps. The marker `close` follows all steps with a known outcome, and the others end after it.
pub(crate) fn search<S: Specification>(
    steps: &[Interval<S::Operation>],
    close: S::Operation,
) -> Verdict {
    // At equal times, sort starts before ends, so that the two operations count as concurrent.
    let mut events: Vec<(u64, bool, usize)> = Vec::new();
    for (process, interval) in steps.iter().enumerate() {
        events.push((interval.start_us, false, process));
        events.push((interval.end_us.unwrap_or(u64::MAX), true, process));
    }
    events.sort_unstable();
    let action = |(_, is_end, process): (u64, bool, usize)| {
        let step = steps[process].step.clone();
        (process, if is_end { End(step) } else { Begin(step) })
    };
    let (late, known): (Vec<_>, Vec<_>) = events.into_iter().partition(|it| it.0 == u64::MAX);
    let mut history: Vec<_> = known.into_iter().map(action).collect();
    history.extend([(steps.len(), Begin(close.clone())), (steps.len(), End(close))]);
    history.extend(late.into_iter().map(action));
    STEPS.set(0);
    match WGLChecker::<S>::is_linearizable(History::from_actions(history)) {
        true => Verdict::Linearizable,
        false if STEPS.get() > MAX_STEPS => Verdict::Open,
        false => Verdict::Violation,
    }
}

/// The operations that can affect the verdict, each with its step.
fn steps(register: &Register) -> Vec<(&Op, Step)> {
    let found = |version: &Option<String>| match version {
        Some(version) => register.value_of(version),
        None => Some(ABSENT),
    };
    let step = |op: &Op| match (op.call, &op.outcome) {
        (_, Outcome::Nothing) => None,
        (Call::Read, Outcome::Done(value)) => Some(Step::Read(*value)),
        (Call::Write(value), Outcome::Done(_)) => Some(Step::Write(value)),
        (Call::Swap { expects, value }, Outcome::Done(_)) => Some(Step::Swap { expects, value }),
        (Call::Swap { expects, .. }, Outcome::Refused(version)) => {
            Some(Step::Refused { expects, found: found(version) })
        }
        (call, _) => Some(Step::Perhaps(call)),
    };
    let steps: Vec<_> = register.ops.iter().filter_map(|op| Some((op, step(op)?))).collect();
    let is_open = |step: &Step| matches!(step, Step::Refused { found: None, .. });
    let is_any_seen = steps.iter().any(|(_, step)| is_open(step));
    let mut seen = BTreeMap::from([(ABSENT, ())]);
    for (_, step) in &steps {
        match *step {
            Step::Read(value) | Step::Refused { found: Some(value), .. } => {
                seen.insert(value, ());
            }
            Step::Swap { expects, .. } | Step::Perhaps(Call::Swap { expects, .. }) => {
                seen.insert(expects, ());
            }
            _ => {}
        }
    }
    // A write with an unknown outcome can be left out unless some client may have observed its value.
    let matters = |step: &Step| match step {
        Step::Perhaps(Call::Write(value) | Call::Swap { value, .. }) => {
            is_any_seen || seen.contains_key(value)
        }
        _ => true,
    };
    steps.into_iter().filter(|(_, step)| matters(step)).collect()
}

/// Formats the operations of a key, one per line.
pub(crate) fn table(key: u64, register: &Register) -> String {
    let mut ops = register.ops.clone();
    ops.sort_by_key(|op| op.start_us);
    let mut text = format!("register-{key}\n");
    for Op { node, call, outcome, start_us, end_us } in ops {
        let node = node + 1;
        let _ = writeln!(text, "{start_us:>12} {end_us:>12} n{node} {call:?} {outcome:?}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn op(start_us: u64, end_us: u64, call: Call, outcome: Outcome) -> Op {
        Op { node: 0, call, outcome, start_us, end_us }
    }

    fn verdict(ops: &[Op]) -> Verdict {
        judge(&Register { ops: ops.to_vec(), ..Register::default() })
    }

    #[test]
    fn one_of_two_writes_on_the_same_condition_fails() {
        let swap = |value| Call::Swap { expects: ABSENT, value };
        let first = op(0, 5, swap(1), Outcome::Done(1));
        let second = op(3, 9, swap(2), Outcome::Done(2));
        assert_eq!(verdict(&[first.clone(), second.clone()]), Verdict::Violation);
        // A delete in between would explain it.
        let delete = op(2, 7, Call::Write(ABSENT), Outcome::Unknown);
        assert_eq!(verdict(&[first.clone(), second, delete]), Verdict::Linearizable);
        let refused = op(3, 9, swap(2), Outcome::Refused(Some("other".to_owned())));
        assert_eq!(verdict(&[first.clone(), refused]), Verdict::Linearizable);
        let refused = op(6, 9, swap(2), Outcome::Refused(None));
        assert_eq!(verdict(&[first, refused]), Verdict::Violation);
    }

    #[test]
    fn a_write_in_doubt_happens_once_or_never() {
        let read = |at_us, value| op(at_us, at_us + 1, Call::Read, Outcome::Done(value));
        let write = op(0, 1, Call::Write(1), Outcome::Unknown);
        let mut ops = vec![write, read(5, ABSENT)];
        assert_eq!(verdict(&ops), Verdict::Linearizable);
        ops.push(read(7, 1));
        assert_eq!(verdict(&ops), Verdict::Linearizable);
        ops.push(read(9, ABSENT));
        assert_eq!(verdict(&ops), Verdict::Violation);
    }
}
