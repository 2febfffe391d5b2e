//! The sequential specification of a group of Redis keys.
//!
//! The whole group is one object, and a request is one step. A history is therefore linearizable only if its requests are
//! strictly serializable: none is torn, lost or applied twice. A rejected request is not in the history, so nothing can
//! explain its effect.

use std::mem;

use todc_utils::Specification;

use crate::order::{self, Interval, Verdict};

/// The number of keys in a group.
pub(super) const KEYS: usize = 3;

/// The elements of each key. A string has one, an absent key has none, and those of a set are sorted.
pub(super) type Values = [Vec<i64>; KEYS];

/// A Redis command. Keys are indexes into the group, and a command without an index uses all keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Command {
    Get(usize),
    Set(usize, i64),
    IncrBy(usize, i64),
    MGet,
    MSet(i64),
    Del,
    Exists,
    Rename(usize, usize),
    RenameNx(usize, usize),
    RPush(usize, i64),
    LPop(usize),
    /// From the head of one list to the tail of another.
    LMove(usize, usize),
    LRange(usize),
    SAdd(usize, i64),
    SRem(usize, i64),
    SMove(usize, usize, i64),
    SMembers(usize),
    SUnion,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reply {
    Ok,
    Null,
    Number(i64),
    Array(Vec<Reply>),
    NoSuchKey,
    /// No correct history has this reply.
    Unexpected(String),
}

/// Commands that must take effect together.
#[derive(Clone, Debug)]
pub(super) struct Op {
    pub(super) commands: Vec<Command>,
    /// The values that the client read after `WATCH`. The commands may run only on these.
    pub(super) watched: Option<Values>,
    /// One for each command. `None` if they may have taken effect at any time after the start, or never.
    pub(super) replies: Option<Vec<Reply>>,
    pub(super) start_us: u64,
    pub(super) end_us: u64,
}

impl Command {
    pub(super) fn is_read(self) -> bool {
        use Command as C;
        matches!(self, C::Get(_) | C::MGet | C::Exists | C::LRange(_) | C::SMembers(_) | C::SUnion)
    }

    fn execute(self, values: &mut Values) -> Reply {
        let string = |value: &Vec<i64>| value.first().copied().map_or(Reply::Null, Reply::Number);
        let array =
            |value: &[i64]| Reply::Array(value.iter().copied().map(Reply::Number).collect());
        let count = |count: usize| Reply::Number(count.try_into().expect("the count is small"));
        match self {
            Self::Get(key) => string(&values[key]),
            Self::Set(key, value) => {
                values[key] = vec![value];
                Reply::Ok
            }
            Self::IncrBy(key, amount) => {
                values[key] = vec![values[key].first().unwrap_or(&0) + amount];
                string(&values[key])
            }
            Self::MGet => Reply::Array(values.iter().map(string).collect()),
            Self::MSet(value) => {
                values.fill(vec![value]);
                Reply::Ok
            }
            Self::Del => Self::Exists.execute(&mut mem::take(values)),
            Self::Exists => count(values.iter().filter(|value| !value.is_empty()).count()),
            Self::Rename(from, _) | Self::RenameNx(from, _) if values[from].is_empty() => {
                Reply::NoSuchKey
            }
            Self::Rename(from, to) => {
                values[to] = mem::take(&mut values[from]);
                Reply::Ok
            }
            Self::RenameNx(_, to) if !values[to].is_empty() => Reply::Number(0),
            Self::RenameNx(from, to) => {
                values.swap(from, to);
                Reply::Number(1)
            }
            Self::RPush(key, element) => {
                values[key].push(element);
                count(values[key].len())
            }
            Self::LPop(from) | Self::LMove(from, _) if values[from].is_empty() => Reply::Null,
            Self::LPop(key) => Reply::Number(values[key].remove(0)),
            Self::LMove(from, to) => {
                let element = values[from].remove(0);
                values[to].push(element);
                Reply::Number(element)
            }
            Self::LRange(key) | Self::SMembers(key) => array(&values[key]),
            Self::SAdd(key, member) => count(insert(&mut values[key], member).into()),
            Self::SRem(key, member) => count(remove(&mut values[key], member).into()),
            Self::SMove(from, to, member) => {
                let is_found = remove(&mut values[from], member);
                if is_found {
                    insert(&mut values[to], member);
                }
                count(is_found.into())
            }
            Self::SUnion => {
                let mut members = values.concat();
                members.sort_unstable();
                members.dedup();
                array(&members)
            }
        }
    }
}

/// Returns whether the member is new.
fn insert(set: &mut Vec<i64>, member: i64) -> bool {
    set.binary_search(&member).map_err(|at| set.insert(at, member)).is_err()
}

/// Returns whether the set had the member.
fn remove(set: &mut Vec<i64>, member: i64) -> bool {
    set.binary_search(&member).map(|at| set.remove(at)).is_ok()
}

/// Its state is the values, or `None` after the end marker of [`order::search`]. That marker is `None` too.
struct Group;

impl Specification for Group {
    type State = Option<Values>;
    type Operation = Option<Op>;

    fn init() -> Self::State {
        Some(Values::default())
    }

    fn apply(op: &Option<Op>, state: &Self::State) -> (bool, Self::State) {
        let may_continue = order::count_step();
        let (Some(op), Some(values)) = (op, state) else { return (may_continue, None) };
        let mut next = values.clone();
        let replies: Vec<_> = op.commands.iter().map(|it| it.execute(&mut next)).collect();
        // An unknown operation that changes nothing can just as well come after the marker.
        let is_valid = op.replies.as_ref().map_or(next != *values, |known| *known == replies)
            && op.watched.as_ref().is_none_or(|watched| watched == values);
        (is_valid && may_continue, Some(next))
    }
}

pub(super) fn judge<'a>(ops: impl IntoIterator<Item = &'a Op>) -> Verdict {
    let interval = |op: &Op| Interval {
        step: Some(op.clone()),
        start_us: op.start_us,
        end_us: op.replies.is_some().then_some(op.end_us),
    };
    order::search::<Group>(&ops.into_iter().map(interval).collect::<Vec<_>>(), None)
}

#[cfg(test)]
mod tests {
    use super::{Command::*, Reply::Number, *};

    const TRANSFER: [Command; 2] = [IncrBy(0, -5), IncrBy(1, 5)];

    fn acked(commands: &[Command], replies: &[Reply]) -> Op {
        Op { replies: Some(replies.to_vec()), ..unknown(commands) }
    }

    fn unknown(commands: &[Command]) -> Op {
        Op { commands: commands.to_vec(), watched: None, replies: None, start_us: 0, end_us: 0 }
    }

    /// An `MGET`, in which 0 stands for an absent key.
    fn audit(values: [i64; KEYS]) -> Op {
        let reply = |value| if value == 0 { Reply::Null } else { Number(value) };
        acked(&[MGet], &[Reply::Array(values.map(reply).to_vec())])
    }

    /// A read of the first two collections.
    fn contents(read: fn(usize) -> Command, elements: [&[i64]; 2]) -> Op {
        let array = |it: &[i64]| Reply::Array(it.iter().copied().map(Number).collect());
        acked(&[read(0), read(1)], &elements.map(array))
    }

    /// Checks stages that ran one after the other. The operations of one stage are concurrent.
    fn is_accepted(stages: &[&[Op]]) -> bool {
        let at = |time_us, op: &Op| Op { start_us: time_us, end_us: time_us, ..op.clone() };
        let ops = (0..).zip(stages).flat_map(|(time, ops)| ops.iter().map(move |op| at(time, op)));
        let verdict = judge(&ops.collect::<Vec<_>>());
        assert_ne!(verdict, Verdict::Open);
        verdict == Verdict::Linearizable
    }

    #[test]
    fn a_read_sees_all_of_a_concurrent_write_or_none() {
        let set = |value| acked(&[MSet(value)], &[Reply::Ok]);
        let during = |write: Op, seen| is_accepted(&[&[set(1)], &[write, audit(seen)]]);
        let seen = [[1, 1, 1], [2, 2, 2], [2, 1, 2]];
        assert_eq!(seen.map(|seen| during(set(2), seen)), [true, true, false]);
        let seen = [[1, 1, 1], [0, 0, 0], [0, 0, 1]];
        assert_eq!(seen.map(|seen| during(acked(&[Del], &[Number(3)]), seen)), [true, true, false]);
    }

    #[test]
    fn an_acknowledged_transfer_is_not_lost() {
        let transfer = || acked(&TRANSFER, &[Number(-5), Number(5)]);
        let after = |seen| is_accepted(&[&[transfer()], &[audit(seen)]]);
        assert_eq!([[-5, 5, 0], [0, 0, 0], [-5, 0, 0]].map(after), [true, false, false]);
    }

    #[test]
    fn a_transfer_that_is_not_in_the_history_has_no_effect() {
        assert!(is_accepted(&[&[audit([0, 0, 0])]]));
        assert!(!is_accepted(&[&[audit([-5, 5, 0])]]));
    }

    #[test]
    fn a_transfer_with_an_unknown_outcome_is_applied_whole_and_at_most_once() {
        let after = |seen| is_accepted(&[&[unknown(&TRANSFER)], &[audit(seen)]]);
        let seen = [[0, 0, 0], [-5, 5, 0], [0, 5, 0], [-10, 10, 0]];
        assert_eq!(seen.map(after), [true, true, false, false]);
    }

    #[test]
    fn a_transfer_with_an_unknown_outcome_may_be_late_but_is_not_undone() {
        let after = |a, b| is_accepted(&[&[unknown(&TRANSFER)], &[audit(a)], &[audit(b)]]);
        assert!(after([0, 0, 0], [-5, 5, 0]));
        assert!(!after([-5, 5, 0], [0, 0, 0]));
    }

    #[test]
    fn only_one_of_two_transactions_that_watch_the_same_values_commits() {
        let set =
            |key| Op { watched: Some(Values::default()), ..acked(&[Set(key, 1)], &[Reply::Ok]) };
        assert!(is_accepted(&[&[set(0)]]));
        assert!(!is_accepted(&[&[set(0), set(1)]]));
    }

    #[test]
    fn a_moved_element_is_in_exactly_one_key() {
        for (add, moved, read) in [
            (RPush(0, 7), acked(&[LMove(0, 1)], &[Number(7)]), LRange as fn(usize) -> Command),
            (RPush(0, 7), acked(&[Rename(0, 1)], &[Reply::Ok]), LRange),
            (RPush(0, 7), acked(&[RenameNx(0, 1)], &[Number(1)]), LRange),
            (SAdd(0, 7), acked(&[SMove(0, 1, 7)], &[Number(1)]), SMembers),
        ] {
            let during = |seen| {
                is_accepted(&[
                    &[acked(&[add], &[Number(1)])],
                    &[moved.clone(), contents(read, seen)],
                ])
            };
            let seen: [[&[i64]; 2]; 4] = [[&[7], &[]], [&[], &[7]], [&[7], &[7]], [&[], &[]]];
            assert_eq!(seen.map(during), [true, true, false, false], "{moved:?}");
        }
    }
}
