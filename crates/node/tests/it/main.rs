//! Whole clusters of nodes in one thread.

mod batched_reads;
mod clocks;
mod cluster;
mod disk;
mod fast_path;
mod incarnations;
mod many_peers;
mod new_cluster;
mod order;
mod owners;
mod queue;
mod repair;
mod world;
