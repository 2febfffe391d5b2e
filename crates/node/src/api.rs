//! The interface between a node and its driver: what goes in, and what comes out.
//!
//! The driver passes an `Input` with the current time, and then polls for each `Output`. All parts of the node build on these
//! types.
//!
//! | modules | define |
//! |---|---|
//! | `input`, `output` | the events and effects that cross the interface |
//! | `store` | the operations of the local store, and their results |
//! | `config`, `node_options`, `limits` | settings and capacities |
//!
//! The other modules hold the types that these contain. Commands, replies and the messages between nodes come from `quorate-protocol`.
//!
//! # Invariants
//!
//! - A type that is part of an input, an output or a store operation is defined here or in that crate, even if only one part uses it.
//! - This is the lowest part. It must never import from another one.
//!
//! See `docs/design/ring-and-quorums.md`.

mod config;
pub(crate) mod counters;
mod input;
pub(crate) mod limits;
pub(crate) mod memory;
pub(crate) mod node_options;
pub(crate) mod notes;
mod output;
pub(crate) mod oversized;
pub(crate) mod permits;
pub(crate) mod promises;
pub(crate) mod store;

pub use quorate_protocol::{
    BoundedAdd, ChangingOwners, Command, Consistency, Envelope, Expiry, ItemAction, ItemError,
    ItemResult, LargeCollection, ListCommand, MAX_TRANSACTION_BYTES, MAX_TRANSACTION_ITEMS,
    MAX_TRANSACTION_READ_BYTES, PollCommand, ReadCommand, ReadReply, RedisCall, RedisReply,
    RedisTransaction, Rejection, Replicas, Reply, RequestFailure, RequestOptions, Scope, Siblings,
    StuckLock, TransactionCommand, TransactionCounters, TransactionItem, Update, UpdateCommand,
    UpdateError, UpdateReply, WatchCommand, WriteCommand, WriteReply,
};
pub(crate) use quorate_protocol::{
    absent_deletes, cluster_id, command, delegation, facts, history, idempotency, level, lists,
    operation, outcome, peer, pubsub, read_batch, redis_call, reply, roots, siblings, staging,
    step, trace, tree_keys, usage, watch, watch_position,
};

pub(crate) use self::limits::TimesFull;
pub use self::{
    config::{NodeConfig, RequestSettings},
    counters::TreeCounters,
    input::{Input, Now},
    limits::{Capacity, Limits},
    output::Output,
};
