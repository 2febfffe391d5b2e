//! Client requests between the [`Command`](crate::Command) that a front end submits and the coordinator that runs them.
//!
//! This part holds what all paths of a request share. `admission` validates a command into a `KeyRequest`, whose `Action` says what
//! it does with its key. The fast path, `direct`, `rounds` or `transactions` then runs it.
//!
//! | modules | job |
//! |---|---|
//! | `header`, `participants`, `timeout` | the state, the nodes and the time of a running request |
//! | `plain_rounds` | limits the time that a plain request spends in a round |
//! | `redis`, `program` | Redis operations and transactions as requests |
//! | `steps`, `report` | the outcomes and events that pass between parts |
//! | `restriction`, `consumers` | which writes a full node still accepts |
//! | `expiry`, `stored_results` | the expiry and the results that a record holds |
//!
//! # Invariants
//!
//! - A `KeyRequest` is valid, and has all defaults filled in.
//! - This part must never import a path that runs requests. State that only one path needs belongs to that path.
//!
//! See `docs/design/ring-and-quorums.md`.

pub(crate) mod consumers;
pub(crate) mod expiry;
pub(crate) mod header;
pub(crate) mod participants;
pub(crate) mod plain_rounds;
pub(crate) mod program;
pub(crate) mod redis;
pub(crate) mod report;
pub(crate) mod restriction;
pub(crate) mod steps;
pub(crate) mod stored_results;
pub(crate) mod timeout;

use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_quorum::{Condition, Quorum};
use quorate_record::{Attributes, CausalContext, Key, MediaType, Record, Version};

pub(crate) use self::timeout::TimeoutScale;
use self::{
    header::{ClientOperation, Header, Mode},
    program::Program,
};
pub(crate) use crate::api::command::MAX_TTL_MS;
use crate::{Expiry, KeyAction, KeyOperation, Update};

/// A read or write of one key, validated and with all defaults filled in.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct KeyRequest {
    pub(crate) key: Key,
    pub(crate) action: Action,
    pub(crate) quorum: Quorum,
    pub(crate) mode: Mode,
    pub(crate) wait_for_owners: bool,
    /// The time that is left.
    pub(crate) timeout: Duration,
    pub(crate) scale: TimeoutScale,
    /// See [`Header::commit_time`].
    pub(crate) commit_time: Duration,
    /// `None` if the request has none of them.
    pub(crate) extras: Option<Box<WriteExtras>>,
}

impl KeyRequest {
    /// A request without the optional parts of a write.
    pub(crate) const fn new(
        key: Key,
        action: Action,
        quorum: Quorum,
        mode: Mode,
        timeout: Duration,
        scale: TimeoutScale,
    ) -> Self {
        let commit_time = Duration::ZERO;
        Self {
            key,
            action,
            quorum,
            mode,
            wait_for_owners: false,
            timeout,
            scale,
            commit_time,
            extras: None,
        }
    }

    /// The round trips to a majority of all zones that the request usually needs.
    pub(crate) fn round_trips(&self) -> u32 {
        match self.action {
            Action::Read => u32::from(self.quorum.r() > 1),
            Action::Transaction(_) => 5 * u32::from(self.quorum.w() > 1),
            _ => u32::from(self.quorum.w() > 1) + u32::from(self.mode.is_atomic()),
        }
    }

    /// Whether the request is a read, or a write that does not depend on the current value.
    pub(crate) fn is_plain(&self) -> bool {
        !matches!(self.action, Action::Update(_) | Action::Transaction(_))
            && self.extras.as_ref().is_none_or(|it| it.condition.is_none() && it.context.is_none())
    }

    pub(crate) fn has_script(&self) -> bool {
        match &self.action {
            Action::Update(Update::Redis(operation)) => operation.has_script(),
            Action::Transaction(program) => program.has_script(),
            _ => false,
        }
    }

    /// Converts a request whose TTL has been [resolved](coordinator::resolve_ttl). Its context is dropped.
    pub(crate) fn into_operation(self, request: u64, began: Instant) -> ClientOperation {
        let Self {
            key,
            action,
            quorum,
            mode,
            wait_for_owners,
            timeout,
            scale,
            commit_time,
            extras,
        } = self;
        let WriteExtras { condition, expiry, media_type, .. } =
            extras.map(|extras| *extras).unwrap_or_default();
        let action = match action {
            Action::Read => KeyAction::Read,
            Action::Put(value) => KeyAction::Put { value, media_type },
            Action::Delete => KeyAction::Delete,
            Action::Update(update) => KeyAction::Update(update),
            Action::Transaction(_) => unreachable!("it runs as steps"),
        };
        let expires_ms = expiry.map(|expiry| match expiry {
            Expiry::AtMs(ms) | Expiry::CopiedAtMs(ms) => ms,
            Expiry::AfterMs(_) => unreachable!("the TTL has been resolved"),
        });
        ClientOperation {
            header: Header {
                request,
                key,
                quorum,
                mode,
                began,
                deadline: began + timeout,
                scale,
                commit_time,
            },
            operation: KeyOperation { action, condition, expires_ms },
            wait_for_owners,
        }
    }
}

/// What a [`KeyRequest`] does with its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Read,
    Put(Bytes),
    Delete,
    /// Computes the new value from the current one.
    Update(Update),
    /// Runs a transaction, whose first key this is. It is admitted like any other request.
    Transaction(Box<Program>),
}

impl From<Operation> for Action {
    fn from(operation: Operation) -> Self {
        match operation {
            Operation::Get => Self::Read,
            Operation::Put(value) => Self::Put(value),
            Operation::Delete => Self::Delete,
        }
    }
}

/// What a request does with its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Store a value.
    Put(Bytes),
    /// Store a tombstone.
    Delete,
    /// Read.
    Get,
}

/// The optional parts of a write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct WriteExtras {
    pub(crate) condition: Option<Condition<Version>>,
    pub(crate) context: Option<CausalContext>,
    /// The coordinator turns a TTL into a time when it starts the write.
    pub(crate) expiry: Option<Expiry>,
    pub(crate) media_type: Option<MediaType>,
}

impl WriteExtras {
    /// The form in which a request carries its extras.
    pub(crate) fn boxed(self) -> Option<Box<Self>> {
        let is_empty =
            matches!(self, Self { condition: None, context: None, expiry: None, media_type: None });
        (!is_empty).then(|| Box::new(self))
    }
}

/// The record that an unconditional write stores.
pub(crate) fn record_of(write: KeyOperation, version: Version) -> Record {
    let KeyAction::Put { value, media_type } = write.action else {
        return Record::tombstone(version);
    };
    let record = Record { expires_ms: write.expires_ms, ..Record::live(version, value) };
    if media_type.is_none() {
        return record;
    }
    let mut attributes = Attributes::default();
    attributes.media_type = media_type;
    record.with_attributes(&attributes)
}
