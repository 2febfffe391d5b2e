//! Writes with a context, as a coordinator sends them to an owner, and their limits.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use quorate_record::{Attributes, CausalContext, Key, MAX_SIBLINGS, MediaType, Record, Version};

/// A write with a context, as a coordinator sends it to an owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SiblingWrite {
    /// The key.
    pub key: Key,
    /// The values that the write replaces.
    pub context: CausalContext,
    /// The new value; `None` for a delete.
    pub value: Option<Bytes>,
    /// The media type of the value.
    pub media_type: Option<MediaType>,
    /// How long the write may wait for its turn.
    pub timeout: Duration,
}

/// The size that a key would have after a write, which exceeds a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the key would have {values} values with {bytes} bytes, and the limits for writes with a context are {MAX_SIBLINGS} \
     values and {limit_bytes} bytes; read its siblings, and replace them with one smaller value"
)]
pub struct SiblingOverflow {
    /// The number of values.
    pub values: usize,
    /// Their total size.
    pub bytes: usize,
    /// The limit on their total size.
    pub limit_bytes: usize,
}

/// How many values the writes with a context have left in their keys, on the owner that executed them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SiblingCounts {
    /// The number of writes by the number of values that they left.
    pub writes: BTreeMap<usize, u64>,
    /// The number of writes that were rejected because they exceeded a limit.
    pub rejected: u64,
}

impl SiblingWrite {
    /// A write without a media type.
    #[must_use]
    pub const fn new(
        key: Key,
        context: CausalContext,
        value: Option<Bytes>,
        timeout: Duration,
    ) -> Self {
        Self { key, context, value, media_type: None, timeout }
    }

    /// The record that this write stores under `version`.
    pub fn record(&self, version: Version) -> Record {
        let mut attributes = Attributes::default();
        attributes.media_type = self.media_type.clone();
        Record { version, expires_ms: None, value: self.value.clone() }.with_attributes(&attributes)
    }
}

impl SiblingOverflow {
    /// Creates the error from its fields.
    #[must_use]
    pub const fn new(values: usize, bytes: usize, limit_bytes: usize) -> Self {
        Self { values, bytes, limit_bytes }
    }
}
