//! Exchanges between simple model replicas, through the public API.

mod convergence;
mod ownership;
mod replica;
mod sketches;
mod traffic;
