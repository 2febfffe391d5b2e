#![doc = include_str!("../README.md")]

#[cfg(feature = "node")]
mod node;
mod store;

pub use bytes::Bytes;
#[cfg(feature = "node")]
pub use node::{
    Change, Conditional, Config, Counter, Found, FoundContent, KeyStream, Lock, LockError, Node,
    NodeError, Siblings, StartError, Transaction, TransactionError, WatchStream, Written,
};
#[cfg(feature = "node")]
pub use quorate_client::{
    Consistency, Content, Expires, GetOptions, ItemResult, LeaseLost, ListedKey, LockOptions,
    Position, PutOptions, Replicas, TransactionItem, WatchError, WatchEvent,
};
#[cfg(feature = "node")]
pub use quorate_node::UpdateError;
pub use quorate_record::{CausalContext, Key, KeyError, MediaType, NodeId, Sibling, Version};
pub use store::{Iter, OpenError, Store, StoreError};
