//! A load generator for Quorate clusters.
//!
//! A [`Plan`] specifies the mix of operations and the key distribution, as in YCSB (Cooper et al.,
//! "Benchmarking cloud serving systems with YCSB", SoCC 2010), and the [`Pace`]. In a closed loop,
//! each connection starts an operation when its previous one finishes. In an open loop, operations
//! start at a given rate and latency is measured from each one's scheduled time, which avoids
//! coordinated omission.
//!
//! [`run`] executes the plan over any number of connections on one thread. The resulting
//! [`LoadReport`] can be rendered as a table, as JSON, or as an HTML page with charts. Only running
//! a plan performs I/O; the rest of the crate is pure.
//!
//! ```no_run
//! use std::{future::pending, time::Duration};
//! use quorate_load::{Mix, Pace, Plan, Requests, Workload, run};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let plan = Plan {
//!     nodes: vec!["127.0.0.1:9001".to_owned(), "127.0.0.1:9002".to_owned()],
//!     workload: Workload { mix: Mix::B, keys: 10_000, ..Workload::default() },
//!     pace: Pace::Closed,
//!     connections: 16,
//!     load: true,
//!     warm_up: Duration::from_secs(1),
//!     duration: Duration::from_secs(10),
//!     requests: Requests::default(),
//! };
//! let report = run(&plan, pending(), |progress| eprintln!("{}", progress.line())).await?;
//! print!("{}", report.to_table());
//! # Ok(())
//! # }
//! ```

mod chart;
mod counters;
mod driver;
mod html;
mod keys;
mod latency;
mod mix;
mod pace;
mod plan;
mod preload;
mod progress;
mod random;
mod report;
mod session;
mod table;
mod tally;
mod workload;
mod zipf;

pub use counters::SumCheck;
pub use driver::{LoadError, RunOptions, Writes, run, run_adds, run_with, run_with_conditions};
pub use keys::Distribution;
pub use latency::{LatencySummary, Percentile};
pub use mix::{LoadOperation, Mix, UnknownName};
pub use pace::{Arrivals, Pace};
pub use plan::{
    MAX_CONNECTIONS, MAX_OUTSTANDING, MAX_PREFIX_BYTES, MAX_RATE, MAX_RUN, MIN_RATE, Plan,
    PlanError, Requests,
};
pub use progress::{LoadProgress, Phase};
pub use report::{LoadReport, OperationReport, Setup};
pub use tally::{Errors, Second};
pub use workload::Workload;

/// Compiles the example in the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
