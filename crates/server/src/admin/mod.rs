//! The operator's view of a running node: status pages, the overview, metrics and layout plans.

mod addresses;
mod empty_start;
mod events;
mod held_hints;
mod host;
mod last_backup;
pub(crate) mod layouts;
mod metrics;
mod moves;
mod overview;
mod pages;
mod redis_status;
mod reports;
mod served_node;
pub(crate) mod traffic;
mod warnings;

pub(crate) use empty_start::EmptyStart;
pub(crate) use events::Events;
#[cfg(feature = "redis")]
pub(crate) use host::resident_share;
pub(crate) use last_backup::LastBackup;
#[cfg(feature = "redis")]
pub(crate) use overview::RequestTimes;
pub use overview::{Operation, Outcome};
#[cfg(feature = "redis")]
pub(crate) use redis_status::CommandLabels;
pub(crate) use redis_status::RedisStatus;
#[cfg(feature = "redis")]
pub(crate) use reports::Report;
pub(crate) use served_node::{Environment, ServedNode};
