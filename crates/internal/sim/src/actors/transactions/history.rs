//! The operations on a group of keys as their clients saw them, and the sequential specification that they must fit.
//!
//! The specification shares no code with the node.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use quorate_record::{NodeId, Timestamp, Version};

use super::modes::Mode;

/// The number of keys in a group.
pub(super) const KEYS: usize = 4;
/// The number of low bits of a value that adds set.
pub(super) const ADD_BITS: u32 = 40;

/// A transaction, or a request for one key.
#[derive(Clone, Debug)]
pub(super) struct Op {
    pub(super) node: NodeId,
    pub(super) start_us: u64,
    pub(super) end_us: u64,
    pub(super) is_single: bool,
    pub(super) mode: Mode,
    pub(super) items: Vec<Item>,
    pub(super) told: Told,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Item {
    /// The place of the key in its group.
    pub(super) key: usize,
    pub(super) call: Call,
    pub(super) expected: Option<Expected>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Call {
    Get,
    Check,
    Put {
        number: i64,
        expires_ms: Option<u64>,
    },
    Delete,
    Add {
        by: i64,
    },
    /// `COPY` with `REPLACE`, or `RENAME` if it `moves`. It sees the number 1 if the key has a value.
    Copy {
        to: usize,
        moves: bool,
    },
}

/// A condition.
#[derive(Clone, Copy, Debug)]
pub(super) enum Expected {
    Absent,
    Present,
    /// A number identifies a write as well as its version does.
    Value {
        number: i64,
        version: Version,
    },
}

/// The outcome of an operation, as its client knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Told {
    /// One result for each item.
    Done(Vec<Seen>),
    ConditionFailed {
        index: usize,
    },
    /// It had no effect, and never will.
    Rejected,
    /// It may take effect at any time.
    Unknown,
}

/// The result of an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Seen {
    /// The value that a get has found, or that an add has stored.
    pub(super) number: Option<i64>,
    /// The version that was found or written.
    pub(super) version: Option<Version>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Value {
    number: i64,
    pub(super) expires_ms: Option<u64>,
}

/// The values of the keys.
pub(super) type State = [Option<Value>; KEYS];

impl Expected {
    /// A condition that no value meets.
    pub(super) fn never() -> Self {
        Self::Value { number: -1, version: Version::buried(Timestamp::ZERO) }
    }
}

impl Call {
    pub(super) const fn expires_ms(self) -> Option<u64> {
        match self {
            Self::Put { expires_ms, .. } => expires_ms,
            _ => None,
        }
    }

    pub(super) const fn is_write(self) -> bool {
        !matches!(self, Self::Get | Self::Check)
    }
}

impl Item {
    /// Whether its outcome depends on the key's value.
    pub(super) const fn reads(&self) -> bool {
        self.expected.is_some() || !matches!(self.call, Call::Put { .. } | Call::Delete)
    }

    /// The key's value after the item has had this result.
    pub(super) const fn number_after(&self, seen: &Seen) -> Option<i64> {
        match self.call {
            Call::Put { number, .. } => Some(number),
            Call::Copy { .. } => None,
            _ => seen.number,
        }
    }
}

impl Op {
    /// Whether the operation has certainly taken place.
    pub(super) const fn is_known(&self) -> bool {
        matches!(self.told, Told::Done(_) | Told::ConditionFailed { .. })
    }

    pub(super) fn may_write(&self) -> bool {
        !matches!(self.told, Told::ConditionFailed { .. })
            && self.items.iter().any(|it| it.call.is_write())
    }

    /// The state after the operation; `None` if it cannot have its outcome in this state.
    pub(super) fn apply(&self, before: State) -> Option<State> {
        let mut state = before;
        for (index, Item { key, call, expected }) in self.items.iter().enumerate() {
            let value = &mut state[*key];
            let is_met = expected.is_none_or(|expected| match expected {
                Expected::Absent => value.is_none(),
                Expected::Present => value.is_some(),
                Expected::Value { number, .. } => value.is_some_and(|it| it.number == number),
            });
            if !is_met {
                return (self.told == Told::ConditionFailed { index }).then_some(before);
            }
            match *call {
                Call::Get | Call::Check => {}
                Call::Put { number, expires_ms } => *value = Some(Value { number, expires_ms }),
                Call::Delete => *value = None,
                Call::Add { by } => {
                    value.get_or_insert(Value { number: 0, expires_ms: None }).number += by
                }
                Call::Copy { to, moves } => {
                    let found = if moves { value.take() } else { *value };
                    state[to] = found.or(state[to]);
                    if matches!(&self.told, Told::Done(it) if it[index].number.is_some() != found.is_some())
                    {
                        return None;
                    }
                    continue;
                }
            }
            if let (Told::Done(results), Call::Get | Call::Add { .. }) = (&self.told, call)
                && results[index].number != value.map(|it| it.number)
            {
                return None;
            }
        }
        matches!(self.told, Told::Done(_) | Told::Unknown).then_some(state)
    }
}

/// Checks that each value has one version, and that the writes of an operation share a version above those that it has read.
/// The `repeated` numbers can have several versions.
pub(super) fn check_versions(ops: &[Op], repeated: &BTreeSet<i64>) -> Result<(), String> {
    let done = || {
        ops.iter().filter_map(|op| match &op.told {
            Told::Done(results) => Some((op, op.items.iter().zip(results))),
            _ => None,
        })
    };
    let mut versions = BTreeMap::new();
    for (op, items) in done() {
        for (item, seen) in items {
            if let Some((number, version)) = item.number_after(seen).zip(seen.version)
                && !repeated.contains(&number)
                && *versions.entry((item.key, number)).or_insert(version) != version
            {
                return Err(format!("a value has another version in {op}"));
            }
        }
    }
    for (op, items) in done() {
        let mut written =
            items.clone().filter(|(it, _)| it.call.is_write()).map(|(_, it)| it.version);
        let Some(own) = written.next().flatten() else { continue };
        let read = items.filter_map(|(item, seen)| match (item.call, item.expected) {
            (_, Some(Expected::Value { version, .. })) => Some(version),
            (Call::Add { by }, _) => versions.get(&(item.key, seen.number? - by)).copied(),
            _ => seen.version,
        });
        if written.any(|it| it != Some(own)) || read.max() > Some(own) {
            return Err(format!("the version is not one above those that were read in {op}"));
        }
    }
    Ok(())
}

impl fmt::Display for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, start_us, end_us, is_single, mode, items, told } = self;
        write!(f, "{start_us} {end_us} {node}{}", if *is_single { "" } else { " transaction" })?;
        if *mode != Mode::Atomic {
            write!(f, " {mode:?}")?;
        }
        for (index, Item { key, call, expected }) in items.iter().enumerate() {
            write!(f, " [{key} {call:x?}")?;
            match expected {
                Some(Expected::Value { number, .. }) => write!(f, " if {number:x}")?,
                Some(other) => write!(f, " if {other:?}")?,
                None => {}
            }
            if let Told::Done(results) = told {
                results[index].number.map_or(Ok(()), |number| write!(f, " = {number:x}"))?;
                results[index].version.map_or(Ok(()), |version| write!(f, " {version}"))?;
            }
            write!(f, "]")?;
        }
        match told {
            Told::Done(_) => Ok(()),
            other => write!(f, " {other:?}"),
        }
    }
}
