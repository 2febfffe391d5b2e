//! The operations of one key as their clients saw them, and the sequential specification that they must fit.
//!
//! The specification shares no code with the node, so a bug in the meaning of an operation shows up as a violation.

use std::fmt;

use quorate_node::Condition;
use quorate_record::{NodeId, Version};

/// The number of low bits of a value that adds set. A put stores a number without them, or a negative one that stands for text.
pub(super) const ADD_BITS: u32 = 40;

#[derive(Clone, Debug)]
pub(super) struct Op {
    pub(super) coordinator: NodeId,
    pub(super) start_us: u64,
    pub(super) end_us: u64,
    pub(super) call: Call,
    pub(super) condition: Option<Condition<Version>>,
    pub(super) told: Told,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Call {
    Read,
    Put { number: i64, expires_ms: Option<u64> },
    Delete,
    Add { by: i64, expires_ms: Option<u64> },
    Expire { expires_ms: Option<u64> },
}

/// The outcome of an operation, as its client knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Told {
    /// A Redis `SET` has succeeded under a version that is not known.
    Stored,
    Read(Option<Value>),
    /// `number` is the new value, if the client knows it.
    Written {
        version: Version,
        expires_ms: Option<u64>,
        number: Option<i64>,
    },
    ConditionFailed {
        current: Option<Version>,
    },
    /// The condition has failed, and the client does not learn the current version.
    NotMet,
    NotFound,
    NotAnInteger,
    /// The operation had no effect, and never will.
    Rejected,
    /// It may take effect at any time. If it does, its value has `version`.
    Unknown {
        version: Option<Version>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Value {
    pub(super) number: i64,
    /// `None` if no client has seen it yet.
    pub(super) version: Option<Version>,
    pub(super) expires_ms: Option<u64>,
}

/// The state of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Register {
    pub(super) value: Option<Value>,
    /// The greatest version that a client has seen. Each later write must have a greater one, or fencing tokens would not work.
    greatest: Option<Version>,
}

impl Call {
    pub(super) const fn expires_ms(self) -> Option<u64> {
        match self {
            Self::Put { expires_ms, .. }
            | Self::Add { expires_ms, .. }
            | Self::Expire { expires_ms } => expires_ms,
            Self::Read | Self::Delete => None,
        }
    }
}

impl Op {
    /// Whether the operation has certainly taken place.
    pub(super) const fn is_known(&self) -> bool {
        !matches!(self.told, Told::Rejected | Told::Unknown { .. })
    }

    /// Whether it replaces the value without looking at it.
    pub(super) const fn is_blind(&self) -> bool {
        matches!(self.call, Call::Put { .. } | Call::Delete) && self.condition.is_none()
    }

    /// The version that it has written or seen.
    pub(super) fn version(&self) -> Option<Version> {
        match self.told {
            Told::Read(value) => value?.version,
            Told::Written { version, .. } => Some(version),
            Told::ConditionFailed { current: version } | Told::Unknown { version } => version,
            Told::Stored | Told::NotMet | Told::NotFound | Told::NotAnInteger | Told::Rejected => {
                None
            }
        }
    }

    /// The value that it has written or seen.
    pub(super) fn number(&self) -> Option<i64> {
        match self.told {
            Told::Read(value) => value.map(|value| value.number),
            Told::Written { number, .. } => number,
            _ => None,
        }
    }

    /// Whether a value shows the effect of this operation.
    pub(super) const fn is_part_of(&self, value: i64) -> bool {
        match self.call {
            Call::Put { number, .. } if number < 0 => value == number,
            Call::Put { number, .. } => value >> ADD_BITS == number >> ADD_BITS,
            Call::Add { by, .. } => value >= 0 && value & by != 0,
            Call::Read | Call::Delete | Call::Expire { .. } => false,
        }
    }
}

impl Register {
    /// The state after `op`; `None` if the operation cannot have this outcome now, or would have no effect if that is unknown.
    pub(super) fn after(self, op: &Op) -> Option<Self> {
        let is_met = match (&op.condition, self.value) {
            (None, _) => true,
            (Some(Condition::AnyOf(versions)), value) => {
                value.and_then(|it| it.version).is_some_and(|it| versions.contains(&it))
            }
            (Some(Condition::Present), value) => value.is_some(),
            (Some(_), value) => value.is_none(),
        };
        match op.told {
            Told::ConditionFailed { current } => self.seen_as(current).filter(|_| !is_met),
            Told::NotMet => (!is_met).then_some(self),
            _ if !is_met => None,
            Told::Read(found) => {
                self.seen_as(found.and_then(|it| it.version)).filter(|it| it.value == found)
            }
            Told::Stored => Some(Self { value: self.written(op.call, None)?, ..self }),
            Told::NotFound => self.value.is_none().then_some(self),
            Told::NotAnInteger => self.value.is_some_and(|it| it.number < 0).then_some(self),
            Told::Written { version, expires_ms, number } => {
                let value = self.written(op.call, Some(version))?;
                let fits = value.and_then(|it| it.expires_ms) == expires_ms
                    && number.is_none_or(|number| value.is_some_and(|it| it.number == number));
                fits.then_some(Self { value, greatest: Some(version) })
            }
            Told::Unknown { version } => {
                Some(Self { value: self.written(op.call, version)?, ..self })
            }
            Told::Rejected => None,
        }
    }

    /// The state after the value has expired.
    pub(super) const fn expired(self) -> Self {
        Self { value: None, ..self }
    }

    /// The state after a client has seen this version, or no value.
    fn seen_as(self, version: Option<Version>) -> Option<Self> {
        let Some(value) = self.value else { return version.is_none().then_some(self) };
        let fits = value.version.map_or(version > self.greatest, |known| version == Some(known));
        fits.then_some(Self { value: Some(Value { version, ..value }), greatest: version })
    }

    /// The value that `call` writes with this version; `None` if it cannot.
    fn written(self, call: Call, version: Option<Version>) -> Option<Option<Value>> {
        let (number, expires_ms) = match (call, self.value) {
            _ if version.is_some() && version <= self.greatest => return None,
            (Call::Delete, _) => return Some(None),
            (Call::Put { number, expires_ms }, _)
            | (Call::Add { by: number, expires_ms }, None) => (number, expires_ms),
            (Call::Add { by, .. }, Some(value)) if value.number >= 0 => {
                (value.number + by, value.expires_ms)
            }
            (Call::Expire { expires_ms }, Some(value)) => (value.number, expires_ms),
            _ => return None,
        };
        Some(Some(Value { number, version, expires_ms }))
    }
}

impl fmt::Display for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { coordinator, start_us, end_us, call, condition, told } = self;
        write!(f, "{start_us:>10} {end_us:>10} {coordinator} {call:x?}")?;
        match condition {
            Some(Condition::AnyOf(versions)) => write!(f, " if {}", versions[0])?,
            Some(Condition::Present) => write!(f, " if present")?,
            Some(_) => write!(f, " if absent")?,
            None => {}
        }
        let outcome = match told {
            Told::Read(_) => "read",
            Told::Stored | Told::Written { .. } => "written",
            Told::ConditionFailed { .. } | Told::NotMet => "condition failed",
            Told::NotFound => "not found",
            Told::NotAnInteger => "not an integer",
            Told::Rejected => "rejected",
            Told::Unknown { .. } => "unknown",
        };
        write!(f, ": {outcome}")?;
        self.number().map_or(Ok(()), |number| write!(f, " {number:x}"))?;
        self.version().map_or(Ok(()), |version| write!(f, " {version}"))
    }
}
