//! The operator's view of a running node: status pages, the overview, metrics and layout plans.

mod addresses;
mod host;
pub(crate) mod layouts;
mod metrics;
mod moves;
mod overview;
mod pages;
mod served_node;
mod warnings;

pub(crate) use served_node::{Environment, ServedNode};
