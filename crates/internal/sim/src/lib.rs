//! Deterministic simulation of Quorate clusters, with fault injection and consistency checkers.
//!
//! A [`World`] runs real [nodes](quorate_node::Node) over real logs, in one thread. Only files, clocks and the network are
//! simulated, and time is virtual. One seed decides every random choice, so any run can be repeated exactly:
//!
//! ```
//! use std::time::Duration;
//! use quorate_node::{Command, Reply, WriteCommand};
//! use quorate_record::Key;
//! use quorate_simulator::{Loss, World, WorldOptions};
//!
//! let mut world = World::new(WorldOptions { seed: 42, ..WorldOptions::default() });
//! world.run_for(Duration::from_secs(1)); // the nodes connect
//! world.end(2, Loss::Process);
//!
//! let key = Key::new("cat")?;
//! world.submit(0, Command::Write(WriteCommand::new(key.clone(), Some("meow".into()))));
//! world.run_until_answered();
//! assert!(matches!(world.take_results()[0].reply, Ok(Reply::Written(_))));
//!
//! world.start(2)?;
//! world.run_for(Duration::from_secs(5)); // a hint delivers the write
//! assert_eq!(world.record(2, &key), world.record(0, &key));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! A [`Scenario`] describes a cluster, a workload and faults; [`Scenario::draw`] derives one from a seed and a [`Profile`].
//! [`run_with`] runs it, ends all faults, waits until the replicas have converged, and passes the clients' history to the
//! [checkers](check). [`run_liveness_with`] repairs only enough nodes for a quorum, and checks that they serve requests.
//!
//! ```
//! use quorate_simulator::{Profile, Scenario, run_with};
//!
//! let profile = Profile::default();
//! let report = run_with(&Scenario::draw(7, &profile), profile.settings(), false);
//! assert!(report.is_ok(), "{:?}", report.violations);
//! ```

mod actors;
mod bounded;
#[cfg(feature = "planted-bugs")]
pub mod bugs;
pub mod check;
mod clock;
mod cost;
mod coverage;
mod describe;
mod elastic;
mod exceptions;
mod expiries;
mod fault;
mod faults;
mod limits;
mod liveness;
mod machine;
mod network;
mod options;
mod process;
mod profile;
mod run;
mod scenario;
#[cfg(any(test, feature = "planted-bugs"))]
mod scripts;
mod settings;
mod shrink;
mod sites;
mod trace;
mod undelivered;
mod value;
mod world;

pub use self::{
    bounded::run_steady_traffic,
    cost::{RECORDED_COSTS, cost_table, scaling_table},
    exceptions::Tally,
};
pub use actors::workload::Told;
pub use coverage::Coverage;
pub use elastic::{
    ElasticReport, run_elastic, run_elastic_watched, run_elastic_with_late_reads,
    run_elastic_with_siblings, run_elastic_with_updates, run_restore,
};
pub use fault::{Family, Fault};
pub use limits::capacity_names;
pub use liveness::{run_liveness, run_liveness_with};
pub use machine::Loss;
pub use network::NetworkOptions;
pub use process::FileOptions;
pub use profile::{Profile, layouts::ElasticMix};
#[doc(inline)]
pub use quorate_checkers::Random;
pub use quorate_planted::Site;
pub use run::{RunReport, run, run_with};
pub use scenario::Scenario;
pub use settings::{FastPath, Settings};
pub use shrink::shrink;
pub use trace::Trace;
pub use world::{CommandResult, Deadline, NoReply, World, WorldOptions, layouts::layout, name};

/// Compiles the example in the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
