//! Tests of the public API.

#![expect(clippy::unwrap_used, reason = "a test that fails panics")]

#[cfg(feature = "node")]
mod batches;
#[cfg(feature = "node")]
mod clusters;
#[cfg(feature = "node")]
mod health;
#[cfg(feature = "node")]
mod layouts;
#[cfg(feature = "node")]
mod node;
#[cfg(feature = "node")]
mod requests;
#[cfg(feature = "node")]
mod security;
#[cfg(feature = "node")]
mod siblings;
mod store;
#[cfg(feature = "tls")]
mod tls;
#[cfg(feature = "node")]
mod transactions;
#[cfg(feature = "node")]
mod transfers;
#[cfg(feature = "node")]
mod updates;
#[cfg(feature = "node")]
mod watch;
