//! A small async client for Quorate clusters.
//!
//! A [`Client`] talks to the nodes over HTTP. It pools connections, and retries a failed call on
//! the next node until the call times out. If a write fails with [`ClientError::Indeterminate`], it
//! may or may not have taken effect. Such a write is not retried by default, because the retry
//! could overwrite another client's newer value. After any other error, the outcome is known.
//!
//! A [`Connection`] is a single connection to one node, without retries. Use it for benchmarks, or
//! in applications that need many connections with little overhead.
//!
//! ```no_run
//! use quorate_client::{Client, ClientError, ClientOptions, GetOptions, PutOptions, Replicas};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let nodes = ["127.0.0.1:9001", "127.0.0.1:9002", "127.0.0.1:9003"];
//! let client = Client::new(nodes, ClientOptions::default())?;
//!
//! let everywhere = PutOptions { w: Some(Replicas::All), ..PutOptions::default() };
//! match client.put(b"cat", "meow", &everywhere).await {
//!     Ok(written) => println!("{} by {}", written.version, written.receipt),
//!     Err(ClientError::Indeterminate { detail, .. }) => println!("outcome unknown: {detail}"),
//!     Err(error) => println!("failed: {error}"),
//! }
//! if let Some(found) = client.get(b"cat", &GetOptions::default()).await? {
//!     assert_eq!(&found.value[..], b"meow");
//! }
//! # Ok(())
//! # }
//! ```

mod answer;
mod batch;
mod bounds;
mod client;
mod collections;
mod connection;
mod content;
mod error;
mod held;
mod idempotency;
mod keys;
mod lock;
mod members;
mod node;
mod options;
mod pool;
mod resolver;
mod siblings;
mod socket;
mod stagger;
mod target;
#[cfg(feature = "tls")]
mod tls;
mod transaction;
mod update;
mod wait;
mod watch;

pub use batch::{BatchItem, BatchResult, Match};
pub use bounds::{AddOutcome, Bounds};
pub use client::{Client, Conditional, Found, Written};
pub use connection::Connection;
pub use content::{Content, FoundContent};
pub use error::{Acks, AddressError, ClientError};
pub use held::{HeldKey, HeldKeys};
pub use keys::{KeyPage, KeyStream, ListedKey, PageSource};
pub use lock::{
    LeaseLost, Lock, LockError, LockFailure, LockOptions, LockRequest, LockResponse, LockSource,
};
pub use options::{ClientOptions, Consistency, GetOptions, PutOptions, Quorums, Replicas, Token};
pub use quorate_record::{CausalContext, Sibling};
pub use siblings::Siblings;
#[cfg(feature = "tls")]
pub use tls::{ClientTls, ClientTlsError};
pub use transaction::{ItemResult, Transaction, TransactionError, TransactionItem};
pub use update::{Counter, Expires};
pub use wait::Change;
pub use watch::{
    FeedChange, FeedItem, Position, PositionError, WatchError, WatchEvent, WatchSource, WatchStart,
    WatchStream,
};

#[doc(hidden)]
pub mod internal;

/// Compiles the example in the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
