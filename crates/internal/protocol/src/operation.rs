//! The operations that wait in the queue of a key, and their meaning.
//!
//! An operation is data, so that a node can forward it to the key's preferred coordinator. Its meaning is a pure function of the
//! key's current record.

use std::time::Duration;

use bytes::Bytes;
use quorate_planted::planted;
use quorate_quorum::{Condition, PutError, internal::OperationId};
use quorate_record::{
    Attributes, Key, MediaType, NodeId, Record, Timestamp, Version, internal::Lock, parse_integer,
};
use quorate_redis::{Completion, Environment};

use crate::{
    BoundedAdd, RequestFailure, Update, UpdateError,
    peer::value_bytes,
    step::{Step, StepResult},
};

/// For this long after a promise, its coordinator may use it, and other nodes leave the key to the preferred coordinator.
pub const HOLD: Duration = Duration::from_secs(1);

/// A linearizable operation on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyOperation {
    /// What the operation does.
    pub action: KeyAction,
    /// The action takes place only if the current value meets this condition.
    pub condition: Option<Condition<Version>>,
    /// The expiry that the action sets, in milliseconds since the Unix epoch.
    pub expires_ms: Option<u64>,
}

/// What a [`KeyOperation`] does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyAction {
    /// Reads the current record.
    Read,
    /// Replaces the value.
    Put {
        /// The new value.
        value: Bytes,
        /// Its media type.
        media_type: Option<MediaType>,
    },
    /// Deletes the value.
    Delete,
    /// Changes the value.
    Update(Update),
    /// A step of a transaction.
    #[doc(hidden)]
    Step(Box<Step>),
    /// An action or a Redis command from a later release. The node declines it.
    #[doc(hidden)]
    Unknown,
}

/// The result of applying a [`KeyOperation`] to a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OperationResult {
    /// The current record, in its stored form.
    Read(Option<Record>),
    /// The operation has written a value or a tombstone.
    Written {
        /// The client-visible version.
        version: Version,
        /// When the value expires, in milliseconds since the Unix epoch.
        expires_ms: Option<u64>,
        /// The new value, if the operation has computed it.
        value: Option<Bytes>,
    },
    /// The condition did not hold.
    ConditionFailed {
        /// The version of the current value; `None` if the key is absent.
        current: Option<Version>,
    },
    /// The update does not apply to the current value.
    NotUpdated(UpdateError),
    /// The result of an [`Update::Redis`].
    Redis {
        /// The replies, or why the operation was not applied.
        completion: Completion,
        /// The version that it has written, if it has changed the key.
        written: Option<Version>,
    },
    /// The result of a step of a transaction, and the version of the record if the step has changed it.
    #[doc(hidden)]
    Step { result: Box<StepResult>, written: Option<Version> },
    /// The operation has taken effect in an earlier attempt, whose result only its coordinator knows.
    #[doc(hidden)]
    AppliedIn { hop: u16, round: Timestamp },
}

/// The result of an operation in one attempt of a round, which may or may not take effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttemptResult {
    /// The hop of the operation's ticket.
    pub hop: u16,
    /// The timestamp of the attempt.
    pub round: Timestamp,
    /// The result.
    pub result: OperationResult,
}

/// A result on its way to the sender of a forwarded operation, ahead of the record that lists it without its reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeepResult {
    /// The operation.
    pub id: OperationId,
    /// Rises with each such message of the coordinator. It can evaluate an attempt several times, and stores only the last result.
    pub number: u64,
    /// The attempt and its result.
    pub attempt: AttemptResult,
}

/// How the round of a [`KeyOperation`] has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OperationOutcome {
    /// A majority of the owners holds the record that the result rests on.
    Decided {
        /// The result.
        result: OperationResult,
        /// The owners that formed the majority.
        acks: Vec<NodeId>,
        /// The size of a majority.
        needed: usize,
        /// The number of owners.
        n: usize,
    },
    /// The round did not reach a majority.
    Failed {
        /// The cause, and whether the operation may still take effect.
        failure: RequestFailure<PutError>,
        /// The version that its value has if it did take effect, if that is known.
        version: Option<Version>,
    },
}

/// An operation on its way to the preferred coordinator of its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forward {
    /// The key.
    pub key: Key,
    /// The operation.
    pub operation: KeyOperation,
    /// The time that the receiver has for it.
    pub timeout: Duration,
    /// The end of that time by the clock that the receiver reports to its peers, in milliseconds since the Unix epoch. It keeps
    /// a node that was paused from executing requests that have long timed out.
    pub deadline_ms: u64,
}

/// The state of a key as conditions and updates see it.
enum Current {
    Absent,
    Value {
        version: Version,
        value: Bytes,
        expires_ms: Option<u64>,
        media_type: Option<MediaType>,
    },
    /// Several concurrent values.
    Siblings {
        newest: Version,
    },
}

impl Forward {
    /// A request to execute `operation` within `timeout`, and before `deadline_ms`.
    #[must_use]
    pub const fn new(
        key: Key,
        operation: KeyOperation,
        timeout: Duration,
        deadline_ms: u64,
    ) -> Self {
        Self { key, operation, timeout, deadline_ms }
    }
}

impl KeyOperation {
    /// An operation without a condition or an expiry.
    #[must_use]
    pub const fn new(action: KeyAction) -> Self {
        Self { action, condition: None, expires_ms: None }
    }

    /// Whether this is a put or a delete that does not depend on the current value.
    pub fn is_blind_write(&self) -> bool {
        matches!(self.action, KeyAction::Put { .. } | KeyAction::Delete) && self.condition.is_none()
    }

    /// Whether the operation sets or deletes the whole value, with or without a condition.
    pub fn replaces_value(&self) -> bool {
        matches!(self.action, KeyAction::Put { .. } | KeyAction::Delete)
            || self.redis().is_some_and(|it| it.replaces_value())
    }

    /// Whether this is a Redis operation that contains a delete command.
    pub fn has_redis_delete(&self) -> bool {
        self.redis().is_some_and(|it| it.has_delete())
    }

    /// Whether the operation leaves an absent key as it is, and its result then needs neither a record nor an interpreter.
    pub fn needs_value(&self) -> bool {
        match (&self.condition, self.redis()) {
            (Some(condition), _) => !condition.holds(None),
            (None, Some(it)) => !it.may_create() && !it.has_script() && it.watch.is_none(),
            (None, None) => self.action == KeyAction::Update(Update::Expire),
        }
    }

    /// The result if the owners have rejected the condition of the operation's round. Either that is the operation's own
    /// condition, or the operation [needs a value](Self::needs_value) and there is none. `current` is the version of the value.
    pub fn result_without_promise(&self, current: Option<Version>, now_ms: u64) -> OperationResult {
        match (&self.condition, self.redis()) {
            (Some(_), _) => OperationResult::ConditionFailed { current },
            (None, Some(operation)) => {
                let outcome = operation.apply(None, &Environment::new(now_ms, 0));
                let completion =
                    outcome.map_or_else(Completion::Aborted, |it| Completion::Applied(it.replies));
                OperationResult::Redis { completion, written: None }
            }
            (None, None) => OperationResult::NotUpdated(UpdateError::NotFound),
        }
    }

    /// Whether the operation changes nothing.
    pub fn is_read(&self) -> bool {
        self.action == KeyAction::Read || matches!(self.step(), Some(Step::Read))
    }

    /// The step of a transaction, if the operation is one.
    pub fn step(&self) -> Option<&Step> {
        match &self.action {
            KeyAction::Step(step) => Some(step),
            _ => None,
        }
    }

    /// Whether applying the operation twice does no harm, so that it needs no ticket.
    pub const fn is_repeatable(&self) -> bool {
        matches!(self.action, KeyAction::Read | KeyAction::Step(_))
    }

    /// Whether the operation must wait until this lock is released. Its holder may have taken effect already.
    pub fn waits_for(&self, lock: &Lock) -> bool {
        planted!(
            UpdateIgnoresLock,
            if !self.is_repeatable() {
                return false;
            }
        );
        self.step().is_none_or(|step| step.waits_for(lock))
    }

    /// Whether the operation would wait for the flush of an [oversized root](super::roots::has_oversized_root), whatever that contains.
    pub fn waits_for_oversized_root(&self) -> bool {
        matches!(self.step(), Some(Step::Lock(_)))
            || self.redis().is_some_and(|it| it.edits_value() && !it.is_read_only())
    }

    /// The size of the values that the operation carries.
    pub fn value_bytes(&self) -> usize {
        match &self.action {
            KeyAction::Put { value, .. } => value.len(),
            KeyAction::Update(update) => update.size_bytes(),
            KeyAction::Step(step) => step.value_bytes(),
            KeyAction::Read | KeyAction::Delete | KeyAction::Unknown => 0,
        }
    }

    /// Whether the operation appends to a staged value.
    pub const fn is_append(&self) -> bool {
        matches!(self.action, KeyAction::Update(Update::Append(_)))
    }

    /// The Redis commands, if the operation applies some.
    pub fn redis(&self) -> Option<&quorate_redis::Operation> {
        match &self.action {
            KeyAction::Update(Update::Redis(operation)) => Some(operation),
            _ => None,
        }
    }

    /// Whether the condition fails because of the key's `latest` change. For a key without a record, that is the purge horizon.
    pub fn forbids_change(&self, latest: impl FnOnce() -> Option<Version>) -> bool {
        let Some(Condition::AbsentSince(since)) = self.condition else { return false };
        latest() > Some(since)
    }

    /// Applies an operation other than a step or a Redis client's to a record that has not expired. A new record gets `version`.
    pub fn apply(&self, record: &mut Option<Record>, version: Version) -> OperationResult {
        let current = Current::of(record.as_ref());
        if self.condition.as_ref().is_some_and(|condition| !current.meets(condition))
            || self.forbids_change(|| record.as_ref().map(Record::name))
        {
            return OperationResult::ConditionFailed { current: current.version() };
        }
        let (new, value) = match &self.action {
            KeyAction::Read => return OperationResult::Read(record.clone()),
            KeyAction::Put { value, media_type } => {
                (live(version, value.clone(), self.expires_ms, media_type.clone()), None)
            }
            KeyAction::Delete => (Record::tombstone(version), None),
            KeyAction::Update(Update::Append(append)) => {
                match append.apply(record.as_ref(), version, self.expires_ms) {
                    Some(new) => (new, None),
                    None => return OperationResult::ConditionFailed { current: current.version() },
                }
            }
            KeyAction::Update(update) => match self.updated(update, current, version) {
                Ok(updated) => updated,
                Err(error) => return OperationResult::NotUpdated(error),
            },
            KeyAction::Step(_) => unreachable!("it needs the key's last change"),
            KeyAction::Unknown => unreachable!("it is declined"),
        };
        OperationResult::Written { version, expires_ms: record.insert(new).expiry_ms(), value }
    }

    /// The record after an update, and the value for its client.
    fn updated(
        &self,
        update: &Update,
        current: Current,
        version: Version,
    ) -> Result<(Record, Option<Bytes>), UpdateError> {
        let counter = |sum: i64, expires_ms, media_type| {
            let text = Bytes::from(sum.to_string());
            (live(version, text.clone(), expires_ms, media_type), Some(text))
        };
        let add = match *update {
            Update::Add(by) => Some(BoundedAdd::new(by, None, None)),
            Update::BoundedAdd(add) => Some(add),
            Update::Expire => None,
            Update::Redis(_) | Update::Append(_) => unreachable!("it is applied elsewhere"),
        };
        match (add, current) {
            (_, Current::Siblings { .. }) => Err(UpdateError::Siblings),
            (Some(add), Current::Absent) => Ok(counter(add.sum_with(0)?, self.expires_ms, None)),
            (Some(add), Current::Value { value, expires_ms, media_type, .. }) => {
                let number = parse_integer(&value).ok_or(UpdateError::NotAnInteger)?;
                Ok(counter(add.sum_with(number)?, expires_ms, media_type))
            }
            (None, Current::Absent) => Err(UpdateError::NotFound),
            (None, Current::Value { value, media_type, .. }) => {
                Ok((live(version, value, self.expires_ms, media_type), None))
            }
        }
    }
}

impl Update {
    /// The size of its arguments, unless that is small and fixed.
    pub fn size_bytes(&self) -> usize {
        match self {
            Self::Add(_) | Self::BoundedAdd(_) | Self::Expire => 0,
            Self::Redis(operation) => operation.size_bytes(),
            Self::Append(append) => append.part.len(),
        }
    }
}

impl OperationResult {
    /// The size of the values in the result.
    pub fn value_bytes(&self) -> usize {
        match self {
            Self::Read(Some(record)) => value_bytes(record),
            Self::Step { result, .. } => result.value_bytes(),
            Self::Redis { completion: Completion::Applied(replies), .. } => {
                replies.iter().map(quorate_redis::Reply::size_bytes).sum()
            }
            _ => 0,
        }
    }

    /// The version that the operation has written.
    pub const fn written(&self) -> Option<Version> {
        match self {
            Self::Written { version, .. } => Some(*version),
            Self::Redis { written, .. } | Self::Step { written, .. } => *written,
            _ => None,
        }
    }

    /// The version of the record that the operation has written or seen.
    pub fn version_mut(&mut self) -> Option<&mut Version> {
        match self {
            Self::Read(record) => record.as_mut().map(|record| &mut record.version),
            Self::Written { version, .. } => Some(version),
            Self::ConditionFailed { current: version }
            | Self::Redis { written: version, .. }
            | Self::Step { written: version, .. } => version.as_mut(),
            Self::NotUpdated(_) | Self::AppliedIn { .. } => None,
        }
    }
}

impl OperationOutcome {
    /// The size of the values in the outcome.
    pub fn value_bytes(&self) -> usize {
        match self {
            Self::Decided { result, .. } => result.value_bytes(),
            Self::Failed { .. } => 0,
        }
    }
}

impl Current {
    fn of(record: Option<&Record>) -> Self {
        let has_siblings = record.is_some_and(|it| it.sibling_count() > 1);
        match record.cloned().map(Record::into_written) {
            Some((newest, _)) if has_siblings => Self::Siblings { newest: newest.version },
            Some((Record { version, expires_ms, value: Some(value) }, media_type)) => {
                Self::Value { version, value, expires_ms, media_type }
            }
            _ => Self::Absent,
        }
    }

    const fn version(&self) -> Option<Version> {
        match self {
            Self::Absent => None,
            Self::Value { version, .. } | Self::Siblings { newest: version } => Some(*version),
        }
    }

    fn meets(&self, condition: &Condition<Version>) -> bool {
        match self {
            // A version names only one of the values that the write would replace.
            Self::Siblings { .. } => *condition == Condition::Present,
            _ => condition.holds(self.version().as_ref()),
        }
    }
}

/// A value in its stored form.
pub fn live(
    version: Version,
    value: Bytes,
    expires_ms: Option<u64>,
    media_type: Option<MediaType>,
) -> Record {
    let mut attributes = Attributes::default();
    attributes.media_type = media_type;
    Record { version, expires_ms, value: Some(value) }.with_attributes(&attributes)
}

#[cfg(test)]
mod tests;
