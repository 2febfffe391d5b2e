//! Divides a node's memory between its keys and its buffers (decision 53).

mod available;

use std::path::Path;

use quorate_record::MAX_VALUE_BYTES;

use self::available::{Available, available};
use crate::{config::ClusterConfig, size};

/// From this limit on, the buffers have their full sizes, and half of it is set aside for them.
const FULL_BUFFERS_FROM_BYTES: u64 = 2 << 30;

/// The memory that a node may use, in bytes; `None` for no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemoryLimit(Option<u64>);

impl MemoryLimit {
    /// The configured limit, or else that of the process's cgroup, or its share of the machine.
    pub(crate) fn of(config: &ClusterConfig) -> Self {
        Self(
            config
                .max_memory_bytes
                .or_else(|| available_to(config).map(|it| it.bytes))
                .filter(|bytes| *bytes > 0),
        )
    }

    pub(crate) const fn bytes(self) -> Option<u64> {
        self.0
    }

    /// The part for the index. Repair and a restart can add a quarter to it.
    pub(crate) fn for_keys(self) -> Option<u64> {
        self.0.map(|bytes| (bytes - bytes.min(FULL_BUFFERS_FROM_BYTES) / 2).min(bytes / 10 * 7))
    }

    /// The most for the heap of one script. It is only an eighth, because a script's reply and the blocks that the allocator
    /// keeps can each take as much again.
    #[cfg(feature = "scripting")]
    pub(crate) fn for_script_heap(self) -> usize {
        self.buffer(256 << 20, 0).max(4 * MAX_VALUE_BYTES)
    }

    /// Scales a buffer down to this limit. It keeps room for `values` of the largest size.
    pub(crate) fn buffer(self, full_bytes: usize, values: usize) -> usize {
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

/// Logs the node's limit and where it comes from.
pub(crate) fn log_limit(config: &ClusterConfig) {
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

    #[cfg(feature = "scripting")]
    #[test]
    fn scripts_get_an_eighth_of_a_small_limit() {
        let heaps =
            [64, 256, 512, 8_192].map(|mib| MemoryLimit(Some(mib << 20)).for_script_heap() >> 20);
        assert_eq!(heaps, [32, 32, 64, 256]);
    }
}
