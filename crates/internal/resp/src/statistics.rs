//! The figures of `INFO`. Those about keys are for the cluster, and the others for this node.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use quorate_config::{machine_bytes, peak_resident_share, resident_share};
use quorate_redis::{CommandSpec, Reply};
use tokio::time::Instant;

use super::Service;

/// A command that has no reply yet.
#[derive(Clone, Copy)]
pub(super) struct Call {
    /// `None` if the command is unknown or malformed.
    pub(super) spec: Option<&'static CommandSpec>,
    pub(super) began: Instant,
    /// Whether it runs as operations on keys, now or with its transaction.
    pub(super) has_operations: bool,
}

impl Call {
    pub(super) fn is(&self, name: &str) -> bool {
        self.spec.is_some_and(|spec| spec.name() == name)
    }
}

pub(super) struct Statistics {
    /// In the order of the command table.
    commands: Vec<CommandCounts>,
    pub(super) connections: AtomicU64,
    errors: AtomicU64,
    /// The `GET`s that have found no value.
    misses: AtomicU64,
}

#[derive(Default)]
struct CommandCounts {
    calls: AtomicU64,
    failed: AtomicU64,
    total_us: AtomicU64,
}

impl Statistics {
    pub(super) fn new() -> Self {
        let (connections, errors, misses) = Default::default();
        Self {
            commands: CommandSpec::all().iter().map(|_| CommandCounts::default()).collect(),
            connections,
            errors,
            misses,
        }
    }

    pub(super) fn count(&self, call: Call, reply: &Reply, now: Instant) {
        let has_failed = matches!(reply, Reply::Error(_));
        if has_failed {
            self.errors.fetch_add(1, Relaxed);
        }
        let Some(spec) = call.spec else { return };
        let counts = &self.commands[spec.index()];
        counts.calls.fetch_add(1, Relaxed);
        // The wait for another client is not the node's time.
        let took = if spec.is_blocking() { Default::default() } else { now - call.began };
        counts.total_us.fetch_add(took.as_micros().try_into().unwrap_or(0), Relaxed);
        if has_failed {
            counts.failed.fetch_add(1, Relaxed);
        } else if matches!(reply, Reply::Null) && spec.name() == "get" {
            self.misses.fetch_add(1, Relaxed);
        }
    }

    fn fields(&self) -> Vec<(&'static str, String)> {
        let mut fields = Vec::new();
        let mut total = 0;
        let mut gets = 0;
        for (spec, counts) in CommandSpec::all().iter().zip(&self.commands) {
            let [calls @ (1..), failed, us] =
                [&counts.calls, &counts.failed, &counts.total_us].map(|it| it.load(Relaxed))
            else {
                continue;
            };
            let name = spec.name();
            let mean = us as f64 / calls as f64;
            let times = format!("usec={us},usec_per_call={mean:.2}");
            fields.push((
                "Commandstats",
                format!(
                    "cmdstat_{name}:calls={calls},{times},rejected_calls=0,failed_calls={failed}"
                ),
            ));
            total += calls;
            gets += if name == "get" { calls.saturating_sub(failed) } else { 0 };
        }
        let [connections, errors, misses] =
            [&self.connections, &self.errors, &self.misses].map(|it| it.load(Relaxed));
        let totals = [
            ("total_connections_received", connections),
            ("total_commands_processed", total),
            ("total_error_replies", errors),
            ("keyspace_hits", gets.saturating_sub(misses)),
            ("keyspace_misses", misses),
            ("evicted_keys", 0),
        ];
        fields.extend(totals.map(|(name, count)| ("Stats", format!("{name}:{count}"))));
        fields
    }
}

impl Service {
    /// A client that may not see all keys gets no counts of them.
    pub(super) fn info_fields(&self, with_keys: bool) -> Vec<(&'static str, String)> {
        let mut fields = self.statistics.fields();
        let used = resident_share(self.nodes_per_process).unwrap_or(0);
        let limit = self.memory.limit_bytes.unwrap_or(0);
        let human = |bytes| format!("{:.2}M", bytes as f64 / f64::from(1 << 20));
        let sizes = [
            ("used_memory", used),
            ("used_memory_rss", used),
            (
                "used_memory_peak",
                peak_resident_share(self.nodes_per_process).unwrap_or(0).max(used),
            ),
            ("total_system_memory", machine_bytes().unwrap_or(0)),
        ];
        for (name, bytes) in sizes {
            fields.push(("Memory", format!("{name}:{bytes} {name}_human:{}", human(bytes))));
        }
        let rest = format!("maxmemory_human:{} mem_fragmentation_ratio:1.00", human(limit));
        fields.extend([("Memory", rest), ("Server", format!("process_id:{}", std::process::id()))]);
        for (index, it) in
            self.census.latest().iter().enumerate().filter(|(_, it)| with_keys && it.keys > 0)
        {
            fields.push((
                "Keyspace",
                format!(
                    "db{index}:keys={},expires={},avg_ttl={}",
                    it.keys, it.expiring, it.mean_ttl_ms
                ),
            ));
        }
        fields
    }
}
