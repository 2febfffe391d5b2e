//! Tests of the simulator, and of simulated clusters.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[cfg(feature = "planted-bugs")]
mod bugs;
mod contention;
mod coverage;
mod deltas;
mod disasters;
mod elastic;
mod resources;
mod runs;
mod web_clients;
mod worlds;
