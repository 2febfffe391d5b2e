//! Tests of the tree through the items that other crates use.

#![expect(clippy::unwrap_used, reason = "the helpers of tests may panic too")]

mod costs;
mod encodings;
mod flushes;
mod laws;
mod models;
mod parts;
mod runs;
mod store;
