//! Finds a node's memory limit, and logs the plan that divides it (`docs/design/memory.md`).

mod available;
pub(crate) mod plan;
pub(crate) mod resident;

use std::{num::NonZeroU16, path::Path};

use self::{
    available::{Available, available},
    plan::{MemoryPlan, PlanInput, SMALL_BELOW_BYTES},
};
use crate::{ClusterConfig, cluster::DEFAULT_MAX_CONNECTIONS, size};

/// The configured limit, or else that of the process's cgroup, or its share of the machine; `None` for no limit.
fn limit_bytes(config: &ClusterConfig) -> Option<u64> {
    let bytes = config.max_memory_bytes.or_else(|| available_to(config).map(|it| it.bytes));
    bytes.filter(|bytes| *bytes > 0)
}

fn available_to(config: &ClusterConfig) -> Option<Available> {
    let in_process = config.nodes_per_process;
    available(Path::new("/"), config.nodes_per_host.max(in_process), in_process)
}

/// The limit that nodes with this configuration will have, if it is too small for full buffers.
#[must_use]
pub fn small_memory_limit(
    config: &ClusterConfig,
    nodes_per_host: NonZeroU16,
    nodes_per_process: usize,
) -> Option<u64> {
    let mut config = config.clone();
    config.nodes_per_host = nodes_per_host;
    config.set_nodes_per_process(nodes_per_process);
    limit_bytes(&config).filter(|bytes| *bytes < SMALL_BELOW_BYTES as u64)
}

/// Makes and logs the plan of a node that has this many listeners for clients.
pub fn plan_memory(config: &ClusterConfig, listeners: usize) -> MemoryPlan {
    log_limit(config);
    let limit_bytes = limit_bytes(config);
    let max_connections = config.explicit_max_connections();
    let peers = config.nodes.len().saturating_sub(1);
    let max_transaction_bytes = config.max_transaction_bytes;
    let plan = MemoryPlan::new(PlanInput {
        limit_bytes,
        listeners,
        peers,
        max_connections,
        max_transaction_bytes,
    });
    if limit_bytes.is_some() {
        let parts = plan.parts().map(|(name, bytes)| format!("{name} {}", size(bytes as u64)));
        tracing::info!("memory plan: {}", parts.join(", "));
    }
    if !plan.fits() {
        let alternative = max_connections.map_or("", |_| ", or lower max_connections");
        tracing::warn!(
            "the memory limit is too small: a full, busy node can need {}, and rejects requests that cannot fit; add memory{alternative}",
            size(plan.total_bytes() as u64)
        );
    }
    if listeners > 0 && max_connections.is_none() && plan.connections < DEFAULT_MAX_CONNECTIONS {
        tracing::info!(
            "the memory limit allows {} connections per address; for more, add memory or set max_connections",
            plan.connections
        );
    }
    plan
}

/// Logs the node's limit and where it comes from.
fn log_limit(config: &ClusterConfig) {
    match (config.max_memory_bytes, available_to(config)) {
        (Some(0), _) => tracing::info!("memory limit: none, from max_memory_bytes"),
        (Some(bytes), Some(available)) if bytes > available.bytes => tracing::warn!(
            "memory limit: {}, from max_memory_bytes, although {available} allows only {}",
            size(bytes),
            size(available.bytes)
        ),
        (Some(bytes), _) => tracing::info!("memory limit: {}, from max_memory_bytes", size(bytes)),
        (None, Some(available)) => {
            tracing::info!("memory limit: {}, from {available}", size(available.bytes));
        }
        (None, None) => tracing::warn!(
            "memory limit: none, because the machine's memory is unknown; set max_memory_bytes"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_default_of_max_connections_follows_the_limit() {
        let config = |mib: u64, fields: &str| {
            let nodes = r#""nodes": [{"id": "n1", "addr": "127.0.0.1:9001"}]"#;
            let text = format!(r#"{{{nodes}, "max_memory_bytes": {}{fields}}}"#, mib << 20);
            ClusterConfig::parse(&text).unwrap()
        };
        let max_connections = |config: &ClusterConfig| plan_memory(config, 1).connections;
        let defaults =
            [32, 256, 512, 1_536, 65_536, 0].map(|mib| max_connections(&config(mib, "")));
        assert_eq!(defaults, [256, 682, 1_365, 4_096, 4_096, 4_096]);
        for count in [8, 4_096, 10_000] {
            let stated = config(256, &format!(r#", "max_connections": {count}"#));
            assert_eq!(max_connections(&stated), count);
        }
        let assigned = ClusterConfig { max_connections: 2_000, ..config(256, "") };
        assert_eq!(max_connections(&assigned), 2_000);
    }
}
