//! Tests that use only the public API.

#![expect(clippy::unwrap_used, reason = "a test that fails panics")]

mod codec;
mod collections;
#[cfg(unix)]
mod differential;
mod frame;
mod operations;
mod pages;
mod pipelines;
mod plain_reads;
mod plans;
mod scripts;
mod sessions;
mod shared_work;
mod store;
mod transactions;
mod waiting;
