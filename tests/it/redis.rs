//! The Redis protocol listener. Each test makes several checks on one cluster, because starting a cluster takes most of the time.

mod access;
mod availability;
mod backup;
mod blocking;
mod built_replies;
mod collection_pages;
mod collections;
mod commands;
mod connections;
mod databases;
mod departures;
mod differential;
pub(crate) mod large;
mod limits;
mod memory;
mod migration;
mod pipelines;
mod pubsub;
mod random;
mod scripts;
mod streams;
pub(crate) mod top;
mod transaction_sizes;
mod transactions;

use quorate_tests::{Builder, Cluster, Node};

/// A cluster with Redis listeners that does not wait for the disk.
pub(crate) fn cluster_of(nodes: usize) -> Builder {
    Cluster::of(nodes).redis().field("sync", "os")
}

/// The value of the metric with this name and these labels.
#[track_caller]
pub(crate) fn metric(node: &Node, series: &str) -> u64 {
    let page = node.request("GET", "/metrics", "").expect_status(200).text();
    let value = page.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    value.unwrap_or_else(|| panic!("no {series} in {page}")).parse().unwrap()
}

#[track_caller]
fn commands(node: &Node, family: &str, outcome: &str) -> u64 {
    metric(
        node,
        &format!(r#"quorate_redis_commands_total{{family="{family}",outcome="{outcome}"}}"#),
    )
}
