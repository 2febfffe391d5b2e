//! Divides the process's limit of open files between connections, peers and the logs.
//!
//! If clients could use all file descriptors, the node could not accept a probe, dial a peer or open a segment.

use quorate_config::ClusterConfig;
use quorate_http::HttpLimits;
use quorate_storage::LogOptions;
use rustix::process::{Resource, getrlimit};

/// Descriptors reserved for the standard streams, the runtime, listeners, the lock file, active
/// segments, a snapshot and a backup.
const FIXED_FILES: usize = 48;
/// The file descriptors reserved for each peer: one stream in each direction, and a second of each
/// during a reconnect.
const FILES_PER_PEER: usize = 4;
/// The number of logs that a node has: the record log and the hint log.
const LOGS: usize = 2;
/// Each log may use up to `1 / SHARE` of the open file limit for reading segments. The same number
/// is reserved for joining nodes and handshakes.
const SHARE: usize = 16;
/// The minimum number of connections per listener. With fewer, it could not serve a long poll, a
/// request and a probe at once.
const MIN_SOCKETS: usize = 4;

/// The number of files that each part of a node may have open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileBudget {
    /// The effective `max_connections` of each listener.
    pub(crate) connections: usize,
    /// Extra connections per listener, for probes, peers and rejections.
    pub(crate) spare_connections: usize,
    /// Segments that each log keeps open for reading.
    pub(crate) segments: usize,
}

impl FileBudget {
    /// Divides a node's share of the process's limit, given its `count` listeners. Logs a warning if
    /// it is too low for `max_connections`.
    pub(crate) fn of_process(config: &ClusterConfig, max_connections: usize, count: usize) -> Self {
        let limit = getrlimit(Resource::Nofile).current;
        let limit = limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
        let wanted = Self::wanted(max_connections);
        let shares = usize::from(config.nodes_per_process.get());
        let budget = wanted.within(limit / shares, config.nodes.len(), count);
        if budget.connections < wanted.connections {
            tracing::warn!(
                "the limit of {limit} open files allows {} connections, not {} (max_connections); raise it to {} with \
                 `ulimit -n` or `LimitNOFILE=`",
                budget.connections,
                wanted.connections,
                wanted.needed_limit(config.nodes.len(), count).saturating_mul(shares),
            );
        }
        budget
    }

    fn wanted(max_connections: usize) -> Self {
        Self {
            connections: max_connections,
            spare_connections: HttpLimits::default().max_refusals,
            segments: LogOptions::default().max_open_files,
        }
    }

    fn sockets(self) -> usize {
        self.connections.saturating_add(self.spare_connections)
    }

    /// The open file limit at which the whole budget fits.
    fn needed_limit(self, nodes: usize, listeners: usize) -> usize {
        let needed = self.sockets().saturating_mul(listeners);
        needed.saturating_add(other_files(nodes, self.segments)).max(SHARE * self.segments)
    }

    /// Reduces the budget to what fits into `limit` open files.
    fn within(self, limit: usize, nodes: usize, listeners: usize) -> Self {
        let segments = self.segments.min(limit / SHARE);
        let sockets = limit.saturating_sub(other_files(nodes, segments)) / listeners;
        let sockets = sockets.max(MIN_SOCKETS);
        if sockets >= self.sockets() {
            return Self { segments, ..self };
        }
        let spare_connections = self.spare_connections.min(sockets / 4);
        let connections = self.connections.min(sockets - spare_connections);
        Self { connections, spare_connections, segments }
    }
}

/// The number of descriptors needed for everything but HTTP connections.
fn other_files(nodes: usize, segments: usize) -> usize {
    FIXED_FILES + FILES_PER_PEER * nodes + (LOGS + 1) * segments
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_reduced_at_the_needed_limit() {
        for (max_connections, nodes, listeners) in [(1, 1, 1), (4096, 3, 1), (50_000, 100, 3)] {
            let wanted = FileBudget::wanted(max_connections);
            let limit = wanted.needed_limit(nodes, listeners);
            assert_eq!(wanted.within(limit, nodes, listeners), wanted);
            assert_eq!(wanted.within(usize::MAX, nodes, listeners), wanted);
        }
    }

    #[test]
    fn all_parts_together_fit_into_a_low_limit() {
        for limit in 128..6000 {
            for listeners in 1..=3 {
                let budget = FileBudget::wanted(4096).within(limit, 3, listeners);
                assert!(listeners * budget.sockets() + other_files(3, budget.segments) <= limit);
                assert!(budget.connections >= 2 && budget.spare_connections >= 1, "{budget:?}");
            }
        }
    }
}
