//! The limits of one transaction, which all derive from the setting `max_transaction_bytes`.

use quorate_record::{MAX_VALUE_BYTES, internal::MAX_LARGE_VALUE_BYTES};

/// Each limit leaves this much room, so that data of exactly its nominal size fits with its keys.
const SLACK_BYTES: usize = 4 << 10;

/// A transaction may use one key for this many bytes of the setting.
const BYTES_PER_KEY: usize = 256;
const MIN_KEYS: usize = 40_960;

/// The limits of one transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionLimits {
    /// The value of `max_transaction_bytes` that applies.
    pub bytes: usize,
    /// The limit for the data that a transaction writes. It is below `bytes` while records above 8 MiB cannot be used.
    pub stored_bytes: usize,
}

impl Default for TransactionLimits {
    fn default() -> Self {
        Self::MIN
    }
}

impl TransactionLimits {
    /// The lowest setting, and the default for small nodes.
    pub const MIN_BYTES: usize = MAX_VALUE_BYTES;
    /// The highest setting.
    pub const MAX_BYTES: usize = MAX_LARGE_VALUE_BYTES - SLACK_BYTES;
    /// The limits with the lowest setting.
    pub const MIN: Self = Self::new(Self::MIN_BYTES);

    /// The limits for a value of `max_transaction_bytes`.
    #[must_use]
    pub const fn new(bytes: usize) -> Self {
        Self { bytes, stored_bytes: bytes }
    }

    /// The limits while no record may exceed the largest value.
    #[must_use]
    pub fn without_large_records(self) -> Self {
        Self { stored_bytes: self.stored_bytes.min(MAX_VALUE_BYTES), ..self }
    }

    /// The size of all writes, with their keys.
    #[must_use]
    pub const fn write_bytes(self) -> usize {
        self.stored_bytes + SLACK_BYTES
    }

    /// The size of the root of one collection.
    #[must_use]
    pub const fn root_bytes(self) -> usize {
        self.stored_bytes
    }

    /// The size of the values that are kept in memory.
    #[must_use]
    pub const fn read_bytes(self) -> usize {
        2 * (self.bytes + SLACK_BYTES)
    }

    /// How much the values may grow while a script runs. Short commands can build large values, long before the writes are checked.
    #[must_use]
    pub const fn growth_bytes(self) -> usize {
        3 * self.bytes
    }

    /// The size of the queued commands of a `MULTI`.
    #[must_use]
    pub const fn command_bytes(self) -> usize {
        2 * self.bytes
    }

    /// The size of all replies.
    #[must_use]
    pub fn reply_bytes(self) -> usize {
        (2 * self.bytes).min(Self::MAX_BYTES) + 8 * SLACK_BYTES
    }

    /// The number of keys that are named, watched or found by scripts.
    #[must_use]
    pub fn keys(self) -> usize {
        (self.bytes / BYTES_PER_KEY).max(MIN_KEYS)
    }

    /// The total size of the watched names.
    pub(crate) const fn watched_bytes(self) -> usize {
        self.bytes / 8
    }

    /// The limits of an operation on one key, whose record and replies are sent between nodes.
    pub(crate) fn for_one_key(self) -> Self {
        Self { bytes: self.bytes.min(Self::MIN_BYTES), ..self.without_large_records() }
    }

    /// How many times `redis_script_time_limit_ms` the commands and scripts may take together: `bytes` divided by 8 MiB,
    /// rounded up.
    #[must_use]
    pub fn time_factor(self) -> u32 {
        u32::try_from(self.bytes.div_ceil(MAX_VALUE_BYTES)).unwrap_or(u32::MAX)
    }
}
