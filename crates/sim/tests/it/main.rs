//! Tests of the simulator, and of simulated clusters.

#[cfg(feature = "planted-bugs")]
mod bugs;
mod compat;
mod contention;
mod coverage;
mod deltas;
mod disasters;
mod elastic;
mod resources;
mod runs;
mod web_clients;
mod worlds;
