//! The sequential specification of one Redis key.

use todc_utils::Specification;

use crate::order::{self, Interval, Verdict};

#[derive(Clone, Copy, Debug)]
pub(super) enum Call {
    Get,
    Set(i64),
    SetNx(i64),
    Incr,
    Del,
    /// Sets the only field of a hash.
    HSet(i64),
    HGet,
    /// A script that deletes the key if it has this value.
    DeleteIf(i64),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Reply {
    Ok,
    Null,
    Number(i64),
    WrongType,
    /// No correct history has this reply.
    Unexpected(String),
}

#[derive(Clone, Debug)]
pub(super) struct Op {
    #[expect(dead_code, reason = "the report of a violation shows it")]
    pub(super) node: usize,
    pub(super) call: Call,
    /// `None` if the operation may have taken effect at any time after its start, or never.
    pub(super) reply: Option<Reply>,
    pub(super) start_us: u64,
    pub(super) end_us: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Value {
    Absent,
    String(i64),
    Hash(i64),
}

impl Reply {
    pub(super) fn number(text: &[u8]) -> Self {
        let text = String::from_utf8_lossy(text);
        text.parse().map_or_else(|_| Self::Unexpected(text.into_owned()), Self::Number)
    }
}

impl Op {
    /// The string that the key had after this operation, if its reply shows that.
    pub(super) fn value(&self) -> Option<i64> {
        match (self.call, self.reply.as_ref()?) {
            (Call::Get | Call::Incr, &Reply::Number(value))
            | (Call::Set(value) | Call::SetNx(value), Reply::Ok) => Some(value),
            _ => None,
        }
    }
}

fn execute(call: Call, value: Value) -> (Reply, Value) {
    match (call, value) {
        (Call::Set(new), _) | (Call::SetNx(new), Value::Absent) => (Reply::Ok, Value::String(new)),
        (Call::SetNx(_), _) | (Call::Get | Call::HGet, Value::Absent) => (Reply::Null, value),
        (Call::Get, Value::String(it)) | (Call::HGet, Value::Hash(it)) => {
            (Reply::Number(it), value)
        }
        (Call::Incr, Value::Absent) => (Reply::Number(1), Value::String(1)),
        (Call::Incr, Value::String(old)) => (Reply::Number(old + 1), Value::String(old + 1)),
        (Call::Del, _) => (Reply::Number((value != Value::Absent).into()), Value::Absent),
        (Call::HSet(new), Value::Absent) => (Reply::Number(1), Value::Hash(new)),
        (Call::HSet(new), Value::Hash(_)) => (Reply::Number(0), Value::Hash(new)),
        (Call::DeleteIf(it), _) if value == Value::String(it) => (Reply::Number(1), Value::Absent),
        (Call::DeleteIf(_), Value::Absent | Value::String(_)) => (Reply::Number(0), value),
        (Call::Get | Call::Incr | Call::DeleteIf(_), Value::Hash(_))
        | (Call::HSet(_) | Call::HGet, Value::String(_)) => (Reply::WrongType, value),
    }
}

/// Its state is the value, and whether the end marker of [`order::search`] has been applied. That marker is `None`.
struct RedisKey;

impl Specification for RedisKey {
    type State = (Value, bool);
    type Operation = Option<Op>;

    fn init() -> Self::State {
        (Value::Absent, false)
    }

    fn apply(op: &Option<Op>, &(value, is_closed): &Self::State) -> (bool, Self::State) {
        let may_continue = order::count_step();
        let Some(op) = op.as_ref().filter(|_| !is_closed) else {
            return (may_continue, (value, true));
        };
        let (reply, next) = execute(op.call, value);
        // An unknown operation that changes nothing can just as well come after the marker.
        let is_valid = op.reply.as_ref().map_or(next != value, |known| *known == reply);
        (is_valid && may_continue, (next, false))
    }
}

pub(super) fn judge(ops: &[Op]) -> Verdict {
    let interval = |op: &Op| Interval {
        step: Some(op.clone()),
        start_us: op.start_us,
        end_us: op.reply.is_some().then_some(op.end_us),
    };
    order::search::<RedisKey>(&ops.iter().map(interval).collect::<Vec<_>>(), None)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks operations that ran one after the other.
    fn verdict(ops: &[(Call, Option<i64>)]) -> Verdict {
        let op = |(start_us, &(call, reply)): (u64, &(Call, Option<i64>))| Op {
            node: 0,
            call,
            reply: reply.map(Reply::Number),
            start_us,
            end_us: start_us,
        };
        judge(&(0..).zip(ops).map(op).collect::<Vec<_>>())
    }

    #[test]
    fn an_increment_with_an_unknown_outcome_counts_at_most_once() {
        let after_unknown = |number| verdict(&[(Call::Incr, None), (Call::Incr, Some(number))]);
        let expected = [Verdict::Linearizable, Verdict::Linearizable, Verdict::Violation];
        assert_eq!([1, 2, 3].map(after_unknown), expected);
    }

    #[test]
    fn only_one_delete_finds_the_key() {
        let ops = [(Call::Incr, Some(1)), (Call::DeleteIf(1), Some(1)), (Call::Del, Some(1))];
        assert_eq!(verdict(&ops[..2]), Verdict::Linearizable);
        assert_eq!(verdict(&ops), Verdict::Violation);
    }
}
