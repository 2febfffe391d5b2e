//! The operator's view of a running node: status pages, the overview, metrics and layout plans.

mod addresses;
mod host;
pub(crate) mod layouts;
mod metrics;
mod moves;
mod overview;
mod pages;
mod redis_status;
mod served_node;
mod warnings;

#[cfg(feature = "redis")]
pub(crate) use host::resident_bytes;
#[cfg(feature = "redis")]
pub(crate) use overview::{Operation, Outcome, RequestTimes};
#[cfg(feature = "redis")]
pub(crate) use redis_status::CommandLabels;
pub(crate) use redis_status::RedisStatus;
pub(crate) use served_node::{Environment, ServedNode};
