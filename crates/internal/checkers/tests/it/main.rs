//! Tests of the checkers with example histories, and against exhaustive searches.

#![expect(clippy::unwrap_used, reason = "a test that fails panics")]

mod agreement;
mod atomic;
mod durable;
mod ghosts;
mod honest;
mod notation;
mod order;
mod regular;
mod replicas;
mod resurrection;
mod search;
