//! Transactions over several keys, as clients send them.

use std::time::Duration;

use bytes::Bytes;
use quorate_quorum::Condition;
use quorate_record::{Key, MAX_VALUE_BYTES, MediaType, NodeId, Version};

use crate::{BoundedAdd, Expiry, RequestOptions, UpdateError};

/// The maximum number of items in a transaction, and so of its keys.
pub const MAX_TRANSACTION_ITEMS: usize = 10_240;

/// The maximum size of the writes of a transaction, and of the values that it returns. Each write counts with its key, its media
/// type and 128 bytes. This is enough to move the largest value from one key to another. Redis transactions have
/// a limit of their own (`RequestSettings::max_transaction_bytes`).
pub const MAX_TRANSACTION_BYTES: usize = MAX_VALUE_BYTES + (4 << 10);

/// The maximum size of the values that a transaction keeps in memory.
#[doc(hidden)]
pub const MAX_TRANSACTION_READ_BYTES: usize = 2 * MAX_TRANSACTION_BYTES;

/// Reads and writes of any keys, which take effect together or not at all.
///
/// Transactions are strictly serializable together with atomic requests. A conflict makes a transaction wait, not fail. The reply is
/// [`Reply::Committed`](crate::Reply::Committed), [`Reply::ItemFailed`](crate::Reply::ItemFailed) or
/// [`Reply::WriteFailed`](crate::Reply::WriteFailed).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionCommand {
    /// The items, which run in order. Each sees the writes of those before it.
    pub items: Vec<TransactionItem>,
    /// The timeout. The consistency is always atomic.
    pub options: RequestOptions,
}

/// One item of a [`TransactionCommand`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionItem {
    /// The key.
    pub key: Key,
    /// What the item does.
    pub action: ItemAction,
    /// The transaction fails unless the key's value meets this condition.
    pub condition: Option<Condition<Version>>,
    /// The expiry that the action sets.
    pub expiry: Option<Expiry>,
}

/// What a [`TransactionItem`] does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ItemAction {
    /// Reads the value.
    Get,
    /// Only checks the condition.
    Check,
    /// Replaces the value.
    Put {
        /// The new value.
        value: Bytes,
        /// Its media type.
        media_type: Option<MediaType>,
    },
    /// Deletes the value.
    Delete,
    /// Adds a number, like [`Update::Add`](crate::Update::Add).
    Add(i64),
    /// Sets or removes the expiry, like [`Update::Expire`](crate::Update::Expire).
    Expire,
    /// Adds a number. The transaction fails unless the sum is within bounds.
    BoundedAdd(BoundedAdd),
    /// Removes the collection from a staging key. Its condition fails unless that has this many elements.
    #[doc(hidden)]
    TakeStaged { elements: usize },
    /// Replaces the value with the collection that the previous item has taken.
    #[doc(hidden)]
    PutStaged,
    /// Stores the result of the other items in a marker, or returns the one that is there. Only the node adds this item, as the last.
    #[doc(hidden)]
    Mark { digest: u64 },
}

/// The result of one item of a transaction that has committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ItemResult {
    /// A get has found a value.
    Found {
        /// The value's version.
        version: Version,
        /// The value.
        value: Bytes,
        /// When it expires, in milliseconds since the Unix epoch.
        expires_ms: Option<u64>,
        /// Its media type.
        media_type: Option<MediaType>,
    },
    /// A get has found no value.
    NotFound,
    /// The condition of a check holds.
    Checked,
    /// The item has written its key.
    Written {
        /// The version that all writes of the transaction have.
        version: Version,
        /// When the value expires, in milliseconds since the Unix epoch.
        expires_ms: Option<u64>,
        /// The sum, after an add.
        value: Option<Bytes>,
    },
}

/// Why an item has failed its transaction, which has then written nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ItemError {
    /// The condition did not hold.
    #[error("the condition does not hold")]
    ConditionFailed {
        /// The version of the current value; `None` if the key is absent.
        current: Option<Version>,
    },
    /// The action does not apply to the current value.
    #[error(transparent)]
    NotUpdated(UpdateError),
    /// The key was last written with a context, so replicas may hold concurrent values that a lock would hide.
    #[error(
        "the key was written with a context; replace it without one before a transaction uses it"
    )]
    Siblings,
    /// With this item, the values that the transaction reads or writes exceed a limit.
    #[error("the transaction reads or writes more than {limit_bytes} bytes")]
    TooLarge {
        /// The limit.
        limit_bytes: usize,
    },
    /// A get has found a Redis collection of more than 1 MiB, which cannot be read as one value.
    #[error(
        "the key has a Redis collection of more than 1 MiB; read it in parts with a Redis client"
    )]
    LargeCollection,
}

/// Counts of the transactions and locks on a node since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransactionCounters {
    /// Transactions of this node's clients that have succeeded.
    pub committed: u64,
    /// Those that an item has failed, such as by its condition.
    pub item_failed: u64,
    /// Those that have ended in another error.
    pub failed: u64,
    /// Attempts that this node has started. Transactions share attempts.
    pub attempts: u64,
    /// Attempts that found their journal closed by another node. Their transactions ran again.
    pub aborted: u64,
    /// Locks that this node's attempts have given up for an older attempt.
    pub yields: u64,
    /// Locks for which operations have waited on this node.
    pub lock_waits: u64,
    /// Locks that this node has released for an attempt that had ended or did not respond.
    pub resolved_locks: u64,
    /// How often this node has sent a contended transaction to another node.
    pub delegated: u64,
}

/// A lock that a node has been trying to release for a long time. Its key is unavailable until the lock's journal has a majority.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StuckLock {
    /// The locked key.
    pub key: Key,
    /// The node whose transaction has taken the lock.
    pub holder: NodeId,
    /// The key of its journal.
    pub journal: Key,
    /// How long this node has known of the lock.
    pub age: Duration,
}

impl TransactionCommand {
    /// A transaction with the default options.
    #[must_use]
    pub fn new(items: Vec<TransactionItem>) -> Self {
        Self { items, options: RequestOptions::default() }
    }
}

impl TransactionItem {
    /// An item without a condition or an expiry.
    #[must_use]
    pub const fn new(key: Key, action: ItemAction) -> Self {
        Self { key, action, condition: None, expiry: None }
    }

    /// Whether the item needs the permission to write its key.
    #[must_use]
    pub const fn is_write(&self) -> bool {
        !matches!(self.action, ItemAction::Get | ItemAction::Check)
    }
}
