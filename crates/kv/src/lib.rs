#![doc = include_str!("../README.md")]

#[cfg(feature = "node")]
mod node;
mod store;

pub use bytes::Bytes;
#[cfg(feature = "node")]
pub use node::{
    Change, Conditional, Config, Found, FoundContent, KeyStream, Node, NodeError, Siblings,
    StartError, WatchStream, Written,
};
#[cfg(feature = "node")]
pub use quorate_client::{
    Consistency, Content, GetOptions, ListedKey, Position, PutOptions, Replicas, WatchError,
    WatchEvent,
};
pub use quorate_record::{CausalContext, Key, KeyError, MediaType, NodeId, Sibling, Version};
pub use store::{Iter, OpenError, Store, StoreError};
