//! Divides a node's memory between its keys, its buffers and its connections (decisions 53 and 63).

mod available;
pub(crate) mod resident;

use std::{num::NonZeroU16, path::Path};

use quorate_record::MAX_VALUE_BYTES;

use self::available::{Available, available};
use crate::{ClusterConfig, cluster::DEFAULT_MAX_CONNECTIONS, size, snapshot::ConfigSnapshot};

/// From this limit on, the buffers have their full sizes, and half of it is set aside for them.
const FULL_BUFFERS_FROM_BYTES: u64 = 2 << 30;

/// The memory that a busy connection holds outside the ledger: its task, its buffers, and 64 KiB of requests or replies.
const CONNECTION_BYTES: u64 = 128 << 10;
/// By default, the connections of a listener may take one of this many parts of the limit.
const CONNECTION_PARTS: u64 = 3;
/// Even the smallest node must serve ordinary connection pools.
const MIN_CONNECTIONS: usize = 256;

/// The memory that a node may use, in bytes; `None` for no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryLimit(Option<u64>);

impl MemoryLimit {
    /// The configured limit, or else that of the process's cgroup, or its share of the machine.
    pub fn of(config: &ClusterConfig) -> Self {
        Self(
            config
                .max_memory_bytes
                .or_else(|| available_to(config).map(|it| it.bytes))
                .filter(|bytes| *bytes > 0),
        )
    }

    /// `None` if there is no limit.
    pub const fn bytes(self) -> Option<u64> {
        self.0
    }

    /// The part for the index. Repair and a restart can add a quarter to it.
    pub fn for_keys(self) -> Option<u64> {
        self.0.map(|bytes| (bytes - bytes.min(FULL_BUFFERS_FROM_BYTES) / 2).min(bytes / 10 * 7))
    }

    /// The most for the heap of one script. It is only an eighth, because a script's reply and the blocks that the allocator
    /// keeps can each take as much again.
    pub fn for_script_heap(self) -> usize {
        self.buffer(256 << 20, 0).max(4 * MAX_VALUE_BYTES)
    }

    /// The default of `max_connections`.
    fn connections(self) -> usize {
        let count = self.0.unwrap_or(u64::MAX) / CONNECTION_PARTS / CONNECTION_BYTES;
        usize::try_from(count).unwrap_or(usize::MAX).clamp(MIN_CONNECTIONS, DEFAULT_MAX_CONNECTIONS)
    }

    /// Scales a buffer down to this limit. It keeps room for `values` of the largest size.
    pub fn buffer(self, full_bytes: usize, values: usize) -> usize {
        let bytes = self.0.unwrap_or(u64::MAX).min(FULL_BUFFERS_FROM_BYTES);
        let scaled = usize::try_from(full_bytes as u64 * bytes / FULL_BUFFERS_FROM_BYTES)
            .unwrap_or(full_bytes);
        scaled.max(values * (MAX_VALUE_BYTES + (128 << 10))).min(full_bytes)
    }
}

fn available_to(config: &ClusterConfig) -> Option<Available> {
    let in_process = config.nodes_per_process;
    available(Path::new("/"), config.nodes_per_host.max(in_process), in_process)
}

/// Whether nodes with this configuration file will have too little memory for full buffers. This reads no pipe, so the
/// configuration and its secrets can still be loaded afterward.
#[must_use]
pub fn has_small_memory_limit(
    file: Option<&Path>,
    nodes_per_host: NonZeroU16,
    nodes_per_process: usize,
) -> bool {
    let mut config = ClusterConfig::new(Vec::new());
    config.max_memory_bytes =
        file.and_then(ConfigSnapshot::take).and_then(|it| it.max_memory_bytes());
    config.nodes_per_host = nodes_per_host;
    config.set_nodes_per_process(nodes_per_process);
    MemoryLimit::of(&config).bytes().is_some_and(|bytes| bytes < FULL_BUFFERS_FROM_BYTES)
}

/// The configured `max_connections`, or else as many as the node's memory allows. Logs a lowered default.
pub fn max_connections(config: &ClusterConfig) -> usize {
    config.explicit_max_connections().unwrap_or_else(|| {
        let count = MemoryLimit::of(config).connections();
        if count < DEFAULT_MAX_CONNECTIONS {
            tracing::info!(
                "the memory limit allows {count} connections per address; for more, add memory or set max_connections"
            );
        }
        count
    })
}

/// Logs the node's limit and where it comes from.
pub fn log_limit(config: &ClusterConfig) {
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
    fn a_small_limit_shrinks_the_buffers() {
        let [small, large] = [256 << 20, 10 << 30].map(|bytes| MemoryLimit(Some(bytes)));
        assert_eq!((small.for_keys(), small.buffer(256 << 20, 1)), (Some(128 << 20), 32 << 20));
        assert_eq!((large.for_keys(), large.buffer(256 << 20, 1)), (Some(7 << 30), 256 << 20));
        assert!(small.buffer(64 << 20, 2) > 2 * MAX_VALUE_BYTES);
    }

    #[test]
    fn only_the_default_of_max_connections_follows_the_limit() {
        let config = |mib: u64, fields: &str| {
            let nodes = r#""nodes": [{"id": "n1", "addr": "127.0.0.1:9001"}]"#;
            let text = format!(r#"{{{nodes}, "max_memory_bytes": {}{fields}}}"#, mib << 20);
            ClusterConfig::parse(&text).unwrap()
        };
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

    #[test]
    fn scripts_get_an_eighth_of_a_small_limit() {
        let heaps =
            [64, 256, 512, 8_192].map(|mib| MemoryLimit(Some(mib << 20)).for_script_heap() >> 20);
        assert_eq!(heaps, [32, 32, 64, 256]);
    }
}
