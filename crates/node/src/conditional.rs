//! Requests that say more than a [`ClientRequest`] can: writes with a condition, and values that expire or have a type.

use std::ops::{Deref, DerefMut};

use quorate_quorum::{Condition, PutError, PutReceipt};
use quorate_record::{Attributes, MediaType, NodeId, Record, Version};

use crate::{ClientReply, ClientRequest, Operation, RequestFailure};

/// What a client says of its write beyond the [`ClientRequest`].
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteDetails {
    /// The write takes effect only if this holds. It must be atomic then, with majorities as quorum.
    pub condition: Option<Condition<Version>>,
    /// When the value expires, in milliseconds since the Unix epoch.
    pub expires_ms: Option<u64>,
    /// After how many milliseconds the value expires; takes precedence over `expires_ms`. The node counts from the Unix time
    /// that a majority of clocks agrees on, and reports success as [`ConditionalReply::Expiring`].
    pub ttl_ms: Option<u64>,
    /// What the value is. It is left out before the cluster has reached the [level](crate::Level::EXPIRY) for it.
    pub media_type: Option<MediaType>,
}

/// The one answer to [`Node::write_if`](crate::Node::write_if).
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConditionalReply {
    /// The write has succeeded, or nothing was begun. The driver makes this of an [`Action::Reply`](crate::Action::Reply).
    Plain(Box<ClientReply>),
    /// A write with a [TTL](WriteDetails::ttl_ms) has succeeded.
    Expiring {
        /// The replicas that acknowledged it, and its version.
        receipt: Box<PutReceipt<NodeId, Version>>,
        /// When the value expires, in milliseconds since the Unix epoch.
        expires_ms: u64,
    },
    /// The condition did not hold, and nothing was written.
    Failed {
        /// The version of the value that is there; `None` if there is none.
        current: Option<Version>,
    },
    /// There was no quorum in time.
    Unfinished {
        /// What the coordinator saw.
        failure: RequestFailure<PutError>,
        /// The version that the value has if the write has taken effect after all.
        version: Option<Version>,
    },
}

/// A client's request, perhaps with details.
#[derive(Clone, Debug)]
pub(crate) struct Asked {
    pub(crate) body: ClientRequest,
    pub(crate) details: Option<Box<WriteDetails>>,
    /// Whether the answer to a read has the record with its attributes.
    pub(crate) is_whole: bool,
}

impl WriteDetails {
    /// Whether they name a type and nothing else.
    pub(crate) fn is_type_only(&self) -> bool {
        matches!(
            self,
            Self { condition: None, expires_ms: None, ttl_ms: None, media_type: Some(_) }
        )
    }

    /// The record of a value with these details.
    pub(crate) fn describe(&self, record: Record, mut attributes: Attributes) -> Record {
        attributes.media_type = self.media_type.clone();
        Record { expires_ms: self.expires_ms, ..record }.with_attributes(&attributes)
    }
}

/// The record that a write without a condition stores.
pub(crate) fn record_of(
    operation: Operation,
    version: Version,
    details: Option<&WriteDetails>,
) -> Record {
    let Operation::Put(value) = operation else { return Record::tombstone(version) };
    let record = Record::live(version, value);
    match details {
        Some(details) => details.describe(record, Attributes::default()),
        None => record,
    }
}

impl From<ClientRequest> for Asked {
    fn from(body: ClientRequest) -> Self {
        Self { body, details: None, is_whole: false }
    }
}

impl Deref for Asked {
    type Target = ClientRequest;

    fn deref(&self) -> &ClientRequest {
        &self.body
    }
}

impl DerefMut for Asked {
    fn deref_mut(&mut self) -> &mut ClientRequest {
        &mut self.body
    }
}
