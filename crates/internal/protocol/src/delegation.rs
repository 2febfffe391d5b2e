//! The messages with which one node runs the contended transactions of others (`docs/design/transactions.md`).

use std::{sync::Arc, time::Duration};

use quorate_record::{Key, Timestamp, Version, internal::LockHolder};
use quorate_redis::{Completion, MultiOperation};

use crate::{ItemError, ItemResult, RedisReply, Reply, TransactionItem};

/// The maximum size of a delegated transaction, and of its result. They need no reservation in the ledger.
pub const MAX_DELEGATED_BYTES: usize = 16 << 10;
/// The text of its scripts has a limit of its own: a client that calls a script by its digest cannot make that smaller.
pub const MAX_DELEGATED_SCRIPT_BYTES: usize = 1 << 20;
/// The maximum number of its keys.
pub const MAX_DELEGATED_KEYS: usize = 64;

/// A transaction on its way to the delegate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delegation {
    /// Unique among all processes of the sender.
    pub id: u64,
    /// The number of its client's token.
    pub token: u32,
    /// The time that the delegate has for it. Zero withdraws an earlier request with this id.
    pub timeout: Duration,
    /// Its priority for locks, which it keeps when it moves.
    pub age: Timestamp,
    /// Its items or commands.
    pub body: Body,
}

/// The delegate's request for permission to commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitProposal {
    /// The id of the [`Delegation`].
    pub id: u64,
    /// The attempt that would commit it.
    pub holder: LockHolder,
    /// The keys that it has used.
    pub keys: Vec<Key>,
    /// Its result if that attempt commits.
    pub result: TransactionResult,
}

/// The response to a [`Delegation`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DelegationEnd {
    /// How it has ended.
    pub outcome: DelegationOutcome,
    /// The ring tokens of its keys that transactions of other nodes were using at the same time.
    pub shared: Vec<u64>,
}

/// How a delegated transaction has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DelegationOutcome {
    /// It has written nothing, and so needed no proposal.
    Unchanged(TransactionResult),
    /// The proposed attempt has committed.
    Committed(LockHolder),
    /// The proposed attempt never commits.
    Aborted(LockHolder),
}

/// The result of a transaction that has run on the values of its keys.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "each variant is that of `Reply`")]
pub enum TransactionResult {
    Committed(Vec<ItemResult>),
    ItemFailed { index: usize, error: ItemError },
    Redis { completion: Completion, written: Option<Version> },
    Replayed(Box<TransactionResult>),
}

impl TransactionResult {
    /// Returns `None` if the reply is large or a failure. The sender then runs the transaction itself.
    pub fn of(reply: &Reply) -> Option<Self> {
        Some(match reply {
            _ if reply.value_bytes() > MAX_DELEGATED_BYTES => return None,
            Reply::Committed(results) => Self::Committed(results.clone()),
            &Reply::ItemFailed { index, error } => Self::ItemFailed { index, error },
            Reply::Redis(RedisReply { completion, written }) => {
                Self::Redis { completion: completion.clone(), written: *written }
            }
            // Otherwise each retry would compete with the delegate for the locks of its keys.
            Reply::Replayed(first) => Self::Replayed(Box::new(Self::of(first)?)),
            _ => return None,
        })
    }
}

impl From<TransactionResult> for Reply {
    fn from(result: TransactionResult) -> Self {
        match result {
            TransactionResult::Committed(results) => Self::Committed(results),
            TransactionResult::Replayed(first) => Self::Replayed(Box::new((*first).into())),
            TransactionResult::ItemFailed { index, error } => Self::ItemFailed { index, error },
            TransactionResult::Redis { completion, written } => {
                Self::Redis(RedisReply { completion, written })
            }
        }
    }
}

/// What a transaction does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// The items of a [`TransactionCommand`](crate::TransactionCommand).
    Items(Vec<TransactionItem>),
    /// The commands of a Redis client.
    Redis(Arc<MultiOperation>),
}

impl Body {
    /// The size of the text of its scripts.
    pub fn script_bytes(&self) -> usize {
        match self {
            Self::Items(_) => 0,
            Self::Redis(operation) => operation.script_bytes(),
        }
    }
}
