//! The operations of transactions in the terms of the [search](crate::actors::linearization).

use super::history::{Op, State, Told};
use crate::{
    actors::linearization::{Operation, Role, expired_keys},
    expiries::ClockHistory,
};

/// The maximum length of a history.
pub(super) const MAX_OPS: usize = 64;

impl Operation for Op {
    type State = State;

    fn start_us(&self) -> u64 {
        self.start_us
    }

    fn end_us(&self) -> u64 {
        self.end_us
    }

    fn role(&self) -> Role {
        match (&self.told, self.may_write()) {
            (Told::Rejected, _) | (Told::Unknown, false) => Role::Never,
            (Told::Unknown, true) if self.mode.is_linearizable() => Role::Unknown,
            (Told::Unknown, true) => Role::Repeatable,
            (_, true) => Role::Write,
            (_, false) => Role::Read,
        }
    }

    fn outcomes(
        &self,
        state: &State,
        now_us: u64,
        clocks: &ClockHistory,
    ) -> impl Iterator<Item = State> {
        let read = self.items.iter().filter(|it| it.reads());
        let expiries_ms = read.filter_map(|it| Some((it.key, state[it.key]?.expires_ms?)));
        expired_keys(expiries_ms, self.start_us, now_us, clocks).filter_map(|expired| {
            self.apply(std::array::from_fn(|key| state[key].filter(|_| expired & 1 << key == 0)))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        actors::transactions::{
            history::{Call, Item, Seen},
            modes::Mode,
        },
        actors::{linearization::search, swaps::Verdict},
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
        matches!(search(&ops, &ClockHistory::default(), 1_000), Verdict::Linearizable)
    }

    #[test]
    fn a_transaction_is_seen_whole_in_time_and_for_good() {
        let none = [None; 2];
        let half = [Some(1), None];
        let all = [Some(1); 2];
        assert!(is_allowed(99, done(all), [none, all]));
        assert!(!is_allowed(99, done(all), [half, all]));
        assert!(!is_allowed(99, done(all), [all, none]));
        assert!(!is_allowed(5, done(all), [none, all]));
    }

    #[test]
    fn an_unknown_transaction_may_take_effect_late_and_a_rejected_one_never() {
        let none = [None; 2];
        let half = [Some(1), None];
        let all = [Some(1); 2];
        assert!(
            is_allowed(5, Told::Unknown, [none, none]) && is_allowed(5, Told::Unknown, [none, all])
        );
        assert!(!is_allowed(5, Told::Unknown, [none, half]));
        assert!(!is_allowed(5, Told::Rejected, [none, all]));
    }
}
