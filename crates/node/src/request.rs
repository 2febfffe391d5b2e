//! Client requests between the [`Command`](crate::Command) that a front end submits and the coordinator that runs them.

pub(crate) mod admission;
pub(crate) mod coordinator;
pub(crate) mod evaluation;
pub(crate) mod fast;
pub(crate) mod inspection;
pub(crate) mod lists;
mod polls;
pub(crate) mod redis;
mod rules;
mod shared_reads;
mod startup;
pub(crate) mod stored_results;

use std::time::Duration;

use bytes::Bytes;
use quorate_quorum::{Condition, Quorum};
use quorate_record::{Attributes, CausalContext, Key, MediaType, Record, Version};

pub use self::rules::RequestRules;
pub(crate) use self::{
    polls::{PollStep, Polls},
    rules::MAX_TTL_MS,
    startup::Startup,
};
use crate::{Expiry, Update};

/// A read or write of one key, validated and with all defaults filled in.
#[derive(Clone, Debug)]
pub(crate) struct KeyRequest {
    pub(crate) key: Key,
    pub(crate) operation: Operation,
    pub(crate) quorum: Quorum,
    /// Whether it is linearizable. The quorum is then a strict majority for reads and writes.
    pub(crate) atomic: bool,
    pub(crate) wait_for_owners: bool,
    /// The time that is left.
    pub(crate) timeout: Duration,
    /// `None` for reads and for plain writes.
    pub(crate) extras: Option<Box<WriteExtras>>,
}

impl KeyRequest {
    /// The round trips to a majority of all zones that the request usually needs.
    pub(crate) fn round_trips(&self) -> u32 {
        match self.operation {
            Operation::Get => u32::from(self.quorum.r() > 1),
            _ => u32::from(self.quorum.w() > 1) + u32::from(self.atomic),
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
    /// Computes the new value from the current one. The request's own value is then empty.
    pub(crate) update: Option<Update>,
}

impl WriteExtras {
    pub(crate) fn is_empty(&self) -> bool {
        matches!(
            self,
            Self { condition: None, context: None, expiry: None, media_type: None, update: None }
        )
    }

    /// Whether the write does not depend on the current value.
    pub(crate) const fn is_blind(&self) -> bool {
        matches!(self, Self { condition: None, context: None, update: None, .. })
    }

    pub(crate) fn expires_ms(&self) -> Option<u64> {
        match self.expiry? {
            Expiry::AtMs(ms) | Expiry::CopiedAtMs(ms) => Some(ms),
            Expiry::AfterMs(_) => unreachable!("the coordinator has resolved the TTL"),
        }
    }

    /// Adds the expiry, the media type and `attributes` to a record.
    pub(crate) fn describe(&self, record: Record, mut attributes: Attributes) -> Record {
        attributes.media_type = self.media_type.clone();
        Record { expires_ms: self.expires_ms(), ..record }.with_attributes(&attributes)
    }
}

/// The record that an unconditional write stores.
pub(crate) fn record_of(
    operation: Operation,
    version: Version,
    extras: Option<&WriteExtras>,
) -> Record {
    let Operation::Put(value) = operation else { return Record::tombstone(version) };
    let record = Record::live(version, value);
    match extras {
        Some(extras) => extras.describe(record, Attributes::default()),
        None => record,
    }
}
