//! A test harness that runs clusters of real `quorate` processes. Tests can start, kill and pause
//! nodes, and send them HTTP requests and Redis commands.
//!
//! ```no_run
//! use quorate_tests::Cluster;
//!
//! let mut cluster = Cluster::of(3).start();
//! cluster.node("n1").put("cat", "meow").expect_status(204);
//! cluster.kill("n2");
//! assert_eq!(cluster.node("n3").get("cat").body, b"meow");
//! ```
//!
//! Tests never sleep for a fixed time. Instead, [`eventually`] polls a condition until it holds,
//! and fails the test on timeout.

mod browser;
mod cluster;
mod cores;
mod fifo;
mod folder;
mod http;
mod log;
mod minio;
mod node;
mod ports;
mod program;
mod relay;
pub mod resp;
mod s3_server;
mod separate;
mod skip;
mod wait;

pub use browser::Browser;
pub use cluster::{Builder, Cluster};
pub use cores::ReservedCore;
pub use fifo::make_fifo;
pub use folder::{copy_folder, remove_folder};
pub use http::{Reply, exchange, request, request_with, talk};
pub use log::{captured_output, show_last_lines};
pub use minio::Minio;
pub use node::Node;
pub use ports::free_ports;
pub use program::{Finished, can_mount, program, root, run, run_in};
pub use relay::Relay;
pub use s3_server::S3Server;
pub use separate::rerun_with_separate_addrs;
pub use skip::{earlier_release, skip};
pub use wait::{PATIENCE, eventually, eventually_some, now, signal};

/// Compiles the examples in the page on counters and locks.
#[cfg(doctest)]
#[doc = include_str!("../../docs/counters-and-locks.md")]
pub struct CountersPage;

/// Compiles the example in the page on transactions.
#[cfg(doctest)]
#[doc = include_str!("../../docs/transactions.md")]
pub struct TransactionsPage;

/// Compiles the examples in the page on embedding.
#[cfg(doctest)]
#[doc = include_str!("../../docs/embedding.md")]
pub struct EmbeddingPage;

/// Runs the examples in the README as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
pub struct Readme;

/// Compiles the example in the page on siblings.
#[cfg(doctest)]
#[doc = include_str!("../../docs/siblings.md")]
pub struct SiblingsPage;
