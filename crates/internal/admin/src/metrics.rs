//! The node's metrics for Prometheus.

use std::{sync::atomic::AtomicU64, time::Duration};

use prometheus_client::{
    encoding::{EncodeLabelSet, EncodeMetric, MetricEncoder, NoLabelSet},
    metrics::{
        MetricType,
        counter::Counter,
        family::Family,
        gauge::{ConstGauge, Gauge},
    },
    registry::Registry,
};
use quorate_histogram::Histogram;
use quorate_listener::{Operation, Outcome};
use quorate_membership::PeerState;
use quorate_node::{SiblingCounts, internal::ReadyFor};

use crate::{host::Host, log, pages::View};

/// The limit on expiry times examined per scrape. Each takes an index lookup, during which requests wait.
const MAX_EXPIRIES: usize = 20_000;

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Peer {
    peer: String,
}

/// Collects the current value of every metric. No state is kept between scrapes.
pub(crate) fn collect(view: &View<'_>, host: &Host) -> Registry {
    let mut all = Registry::default();
    process(view, host, all.sub_registry_with_prefix("process"));
    let registry = all.sub_registry_with_prefix("quorate");
    counters(view, registry);
    gauges(view, registry);
    peers(view, registry);
    times(view, registry);
    let help = "Values that a key has after a write with a context";
    registry.register("siblings", help, Siblings(view.node.sibling_counts().clone()));
    disk(host, registry);
    warnings(view, registry);
    view.environment.clients.events.register(registry);
    if let Some(redis) = &view.environment.redis {
        redis.register(registry);
    }
    all
}

fn warnings(view: &View<'_>, registry: &mut Registry) {
    let warnings = view.warnings();
    let active = Family::<[(&str, String); 2], Gauge>::default();
    for warning in &warnings {
        let kind = serde_json::json!(warning.kind).as_str().unwrap_or_default().to_owned();
        active.get_or_create(&[("kind", kind), ("about", warning.node.clone())]).set(1);
    }
    registry.register("warning", "1 for each warning of `quorate status`", active);
    let mut add = |name: &str, help: &str, value: u64| {
        registry.register(name, help, ConstGauge::new(value as f64))
    };
    add(
        "last_backup_timestamp_seconds",
        "When the last cluster backup ended, not counting the archive; 0 if there is none",
        view.last_backup_s(),
    );
    add(
        "archive_complete_timestamp_seconds",
        "The time up to which the archive is complete; 0 without a follower",
        view.archive_complete_s().unwrap_or(0),
    );
    let expires_s = view.environment.tls.as_ref().map_or(0, |tls| tls.expires_s());
    add(
        "certificate_expiry_timestamp_seconds",
        "When the certificate or its CA expires; 0 without TLS",
        expires_s,
    );
}

fn counters(view: &View<'_>, registry: &mut Registry) {
    let mut add = |name: &str, help: &str, value: u64| {
        let counter: Counter = Counter::default();
        counter.inc_by(value);
        registry.register(name, help, counter);
    };
    let done = view.node.counters();
    add("writes", "Client writes started, including deletes", done.writes);
    add("reads", "Client reads started", done.reads);
    add("second_rounds", "Writes retried with a new version", done.second_rounds);
    let rounds = view.node.round_counters();
    add("update_rounds", "Rounds started for updates and conditional writes", rounds.rounds);
    add("update_round_operations", "Operations in those rounds", rounds.operations);
    add(
        "forwarded_operations",
        "Operations sent to the preferred coordinator of their key",
        rounds.forwarded,
    );
    add(
        "handed_over_commands",
        "Commands coordinated for the connections of other nodes in this process",
        view.environment.clients.process.as_ref().map_or(0, |it| it.member.accepted_commands()),
    );
    let trees = view.node.tree_counters();
    for (name, help, value) in [
        ("collection_flushes", "Flushes of large collections into pages", trees.flushes),
        ("collection_flushes_failed", "Flushes that failed or were replaced", trees.failed_flushes),
        ("collection_pages_written", "Pages that flushes have written", trees.pages_written),
        ("collection_pages_used", "Pages that requests have used", trees.pages_used),
        ("collection_pages_fetched", "Pages that were not in the cache", trees.pages_fetched),
        ("collection_pages_deleted", "Unused pages that were deleted", trees.pages_deleted),
        (
            "collection_surveys",
            "Periodic checks of all collections for unused pages",
            trees.surveys,
        ),
        (
            "collection_searches",
            "Searches of all keys before a survey deletes pages",
            trees.searches,
        ),
    ] {
        add(name, help, value);
    }
    let transactions = view.node.transaction_counters();
    for (name, help, value) in [
        ("transactions_committed", "Transactions that have succeeded", transactions.committed),
        (
            "transactions_item_failed",
            "Transactions that an item has failed, such as by its condition",
            transactions.item_failed,
        ),
        ("transactions_failed", "Transactions that ended in another error", transactions.failed),
        (
            "transactions_oversized",
            "Redis requests rejected for exceeding max_transaction_bytes or the memory for it",
            view.node.oversized_transactions().count,
        ),
        ("transaction_attempts", "Attempts, which transactions share", transactions.attempts),
        ("transaction_aborts", "Attempts that another node has ended", transactions.aborted),
        (
            "transactions_delegated",
            "Contended transactions sent to another node",
            transactions.delegated,
        ),
        ("lock_yields", "Locks given up for an older attempt", transactions.yields),
        ("lock_waits", "Locks for which operations have waited", transactions.lock_waits),
        (
            "locks_resolved",
            "Locks released for an attempt that had ended or did not respond",
            transactions.resolved_locks,
        ),
    ] {
        add(name, help, value);
    }
    add("layout_received_bytes", "Bytes received in layout changes", view.node.moved_bytes());
    add("hedges", "Reads hedged to an additional replica", done.hedges);
    add("read_repairs", "Records sent to stale replicas by read repair", done.read_repairs);
    add(
        "skew_refusals",
        "Records rejected for a timestamp too far ahead",
        done.refused_too_far_ahead,
    );
    add(
        "clock_refusals",
        "Client requests rejected because this node's clock is wrong",
        done.refused_clock_ahead,
    );
    add("overload_refusals", "Client requests rejected due to overload", done.refused_overloaded);
    add(
        "sibling_rejections",
        "Writes with a context rejected for too many siblings",
        view.node.sibling_counts().rejected,
    );
    add(
        "peer_overloads",
        "Requests not sent because too many were in flight to the peer",
        done.peer_overloads,
    );
    add(
        "log_dropped_lines",
        "Log lines dropped because output was blocked or failed",
        log::dropped_lines(),
    );
    let hints = view.node.hints().stats(view.now.wall_ms);
    add("hints_delivered", "Hints delivered to their replica", hints.delivered);
    add("hints_dead", "Hints permanently rejected by their replica", hints.dead);
    add("hints_damaged", "Hints found damaged", hints.damaged);
    add("hints_expired", "Best-effort hints dropped because they expired", hints.expired);
    add("hints_evicted", "Best-effort hints evicted to free space", hints.evicted);
    add("hints_refused", "Hints that this node rejected", hints.refused);
    let pending = view.node.pending_writes(view.now);
    add("restored_writes", "Pending writes stored again over an earlier value", pending.restored);
    add(
        "unprotected_writes",
        "Writes acknowledged without a majority that could not be kept as pending writes",
        pending.unprotected,
    );
    let store = view.data_dir.store().stats();
    add("heals", "Damaged records requested from the other owners", done.heals);
    add("healed_records", "Damaged records that were repaired", store.healed);
    if let Some(rounds) = view.node.anti_entropy() {
        add("ae_rounds", "Anti-entropy exchanges with peers", rounds.exchanges);
        add("ae_compared_records", "Records compared by anti-entropy", rounds.total_compared);
        add("ae_pulled_records", "Records pulled by anti-entropy", rounds.total_pulled);
        add("ae_pushed_records", "Records pushed by anti-entropy", rounds.total_pushed);
        add("ae_sent_bytes", "Bytes sent by anti-entropy", rounds.total_bytes_sent);
        add("ae_received_bytes", "Bytes received by anti-entropy", rounds.total_bytes_received);
        add("ae_errors", "Aborted anti-entropy exchanges", rounds.total_errors);
    }
}

fn gauges(view: &View<'_>, registry: &mut Registry) {
    let mut add = |name: &str, help: &str, value: u64| add_known(registry, name, help, Some(value));
    add(
        "spread_connections",
        "Connections that this process has assigned to this node's thread",
        view.environment.clients.process.as_ref().map_or(0, |it| it.spread_connections() as u64),
    );
    let hints = view.node.hints().stats(view.now.wall_ms);
    add(
        "hints",
        "Hints stored for other replicas",
        super::held_hints::count(view.node, view.now.wall_ms),
    );
    let pending = view.node.pending_writes(view.now);
    add("pending_writes", "Acknowledged writes that wait for a majority", pending.count);
    add("hints_bytes", "Size of the stored hints", hints.bytes);
    add(
        "open_requests",
        "Client requests in progress or waiting",
        view.node.open_requests() as u64,
    );
    add(
        "queued_requests",
        "Client requests waiting for admission or memory",
        view.node.queued_requests() as u64,
    );
    add(
        "request_memory_bytes",
        "Memory reserved for requests in flight",
        view.node.reserved_bytes() as u64,
    );
    add(
        "disk_wait_seconds",
        "Age of the oldest unfinished disk operation",
        view.node.disk_wait().as_secs(),
    );
    add(
        "collection_cache_bytes",
        "The size of the cached pages",
        view.node.tree_counters().cache_bytes,
    );
    let stuck_locks = view.node.stuck_locks(view.now).count();
    add("stuck_locks", "Locks that this node cannot release", stuck_locks as u64);
    add("open_watches", "Prefix watches that this node serves", view.node.open_watches() as u64);
    add(
        "admitted_requests",
        "Current limit on concurrent client requests",
        view.node.admitted() as u64,
    );
    let store = view.data_dir.store().stats();
    add("keys", "Keys stored, including tombstones", store.keys);
    add("tombstones", "Tombstones stored", store.tombstones);
    let clock = view.node.clock(view.now);
    let unix_ms = clock.expiry_ms.unwrap_or(clock.wall_ms);
    let expired = view.data_dir.store().expired(unix_ms, MAX_EXPIRIES);
    add("expired_values", "Expired values that have not been purged", expired.count);
    add(
        "expired_values_age_seconds",
        "Time since the oldest expired value that has not been purged expired",
        expired.earliest_ms.map_or(0, |earliest_ms| (unix_ms - earliest_ms) / 1_000),
    );
    add(
        "promises",
        "Promises held for conditional writes",
        view.data_dir.store().promises() as u64,
    );
    add(
        "promises_max",
        "Capacity of the promise table",
        view.data_dir.store().max_promises() as u64,
    );
    let own = view.node.writer().node;
    let usage = view.own_usage();
    let shortage = view.node.shortage(own);
    add("key_memory_bytes", "Memory of the index of keys and hints", usage.key_memory_bytes);
    add(
        "key_memory_max_bytes",
        "Limit on that memory, or 0 for none",
        usage.max_key_memory_bytes.unwrap_or(0),
    );
    add(
        "disk_shortage",
        "1 if the disk is running out, 2 or more if it is full",
        shortage.disk as u64,
    );
    add(
        "memory_shortage",
        "1 if memory is running out, 2 or more if it is full",
        shortage.memory as u64,
    );
    add("purge_stalled_seconds", "Time since purging has stopped", view.purge_stall().as_secs());
    add("suspended_nodes", "Members that are suspended", view.node.suspended().len() as u64);
    add("damaged_records", "Stored records that cannot be read", store.damaged);
    add("live_bytes", "Size of the current records", store.live_bytes);
    add("dead_bytes", "Size of obsolete data in the log and snapshots", store.dead_bytes);
    add("log_bytes", "Size of the log", store.wal_bytes);
    add("log_segments", "Segment files in the log", store.segments);
    add("corrupt_frames", "Damaged frames found at startup", store.corrupt_frames);
    let is_changing = view.node.is_changing_layout();
    add("layout_epoch", "Current layout epoch", view.node.epoch());
    add("layout_changing", "1 while a layout change is in progress", u64::from(is_changing));
    add("layout_left_bytes", "Bytes that a layout change has yet to move", view.left_bytes());
    add(
        "ready",
        "1 if the node is ready to serve requests",
        u64::from(view.ready(ReadyFor::Requests).is_ok()),
    );
}

fn disk(host: &Host, registry: &mut Registry) {
    add_known(registry, "disk_free_bytes", "Free space on the data disk", host.disk_free_bytes);
    add_known(registry, "disk_size_bytes", "Size of the data disk", host.disk_size_bytes);
}

/// The standard `process_*` metrics, named as in the Prometheus client libraries.
fn process(view: &View<'_>, host: &Host, registry: &mut Registry) {
    add_known(registry, "open_fds", "Number of open file descriptors", host.open_files);
    add_known(registry, "max_fds", "Limit of open file descriptors", host.max_open_files);
    add_known(
        registry,
        "resident_memory_bytes",
        "Resident memory size in bytes",
        host.resident_bytes,
    );
    let cpu: Counter<f64, AtomicU64> = Counter::default();
    cpu.inc_by(host.cpu_seconds);
    registry.register("cpu_seconds", "User and system CPU time spent in seconds", cpu);
    let uptime = view.now.instant.saturating_duration_since(view.environment.started);
    let start: Gauge<f64, AtomicU64> = Gauge::default();
    start.set(Duration::from_millis(view.now.wall_ms).saturating_sub(uptime).as_secs_f64());
    registry.register("start_time_seconds", "Start time since the Unix epoch in seconds", start);
}

fn add_known(registry: &mut Registry, name: &str, help: &str, value: Option<u64>) {
    if let Some(value) = value {
        let gauge: Gauge = Gauge::default();
        gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
        registry.register(name, help, gauge);
    }
}

fn peers(view: &View<'_>, registry: &mut Registry) {
    let clock_offset: Family<Peer, Gauge<f64, AtomicU64>> = Family::default();
    let up: Family<Peer, Gauge> = Family::default();
    let in_flight: Family<Peer, Gauge> = Family::default();
    for peer in view.node.peers() {
        let label = Peer { peer: peer.id.to_string() };
        up.get_or_create(&label).set(i64::from(peer.state == PeerState::Up));
        if let Some(offset_ms) = peer.clock_offset_ms {
            let offset = Duration::from_millis(offset_ms.unsigned_abs()).as_secs_f64();
            clock_offset.get_or_create(&label).set(offset.copysign(offset_ms.signum() as f64));
        }
        let waiting = i64::try_from(peer.in_flight).unwrap_or(i64::MAX);
        in_flight.get_or_create(&label).set(waiting);
    }
    let help = "How far the peer's clock is ahead of this node's clock";
    registry.register("peer_clock_offset_seconds", help, clock_offset);
    registry.register("peer_up", "1 if the peer is up", up);
    registry.register("peer_in_flight_requests", "Requests in flight to the peer", in_flight);
}

/// A family of duration histograms, one for each label set.
#[derive(Debug)]
struct Seconds<L>(Vec<(L, Histogram)>);

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Request {
    operation: &'static str,
    outcome: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Log {
    log: &'static str,
}

impl<L: EncodeLabelSet + std::fmt::Debug + Send + Sync + 'static> EncodeMetric for Seconds<L> {
    /// Encodes power-of-two buckets from 128 µs to 17 s, which is precise enough for alerts.
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> Result<(), std::fmt::Error> {
        for (labels, times) in &self.0 {
            let buckets: Vec<_> = times
                .by_doubling(7..=24)
                .map(|(bound, count)| match bound {
                    Duration::MAX => (f64::INFINITY, count),
                    _ => (bound.as_secs_f64(), count),
                })
                .collect();
            let sum = times.sum().as_secs_f64();
            let count = times.count();
            let mut encoder = encoder.encode_family(labels)?;
            encoder.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)?;
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

fn times(view: &View<'_>, registry: &mut Registry) {
    let mut requests = Vec::new();
    for operation in Operation::ALL {
        for outcome in Outcome::ALL {
            let labels = Request { operation: operation.name(), outcome: outcome.name() };
            requests.push((labels, view.observed.times.of(operation, outcome).read()));
        }
    }
    let help = "Latency of client requests, by operation and outcome";
    registry.register("request_seconds", help, Seconds(requests));
    let waits = vec![([("", ""); 0], view.node.queue_waits().clone())];
    let help = "Time that client requests waited for admission";
    registry.register("queue_wait_seconds", help, Seconds(waits));
    let calls = view.node.call_times();
    let calls = calls.map(|(peer, times)| (Peer { peer: peer.to_string() }, times.clone()));
    let help = "Latency of this node's requests to each peer";
    registry.register("peer_call_seconds", help, Seconds(calls.collect()));
    let syncs = [
        ("records", view.data_dir.store().sync_times()),
        ("hints", view.data_dir.hints().sync_times()),
    ];
    let syncs = syncs.map(|(log, times)| (Log { log }, times));
    let help = "Duration of disk syncs, by log";
    registry.register("sync_seconds", help, Seconds(syncs.into()));
}

/// The histogram of the number of values that writes with a context have left.
#[derive(Debug)]
struct Siblings(SiblingCounts);

impl EncodeMetric for Siblings {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> Result<(), std::fmt::Error> {
        let mut buckets = [1.0, 2.0, 4.0, 8.0, 16.0, 32.0, f64::INFINITY].map(|bound| (bound, 0));
        let mut sum = 0.0;
        for (&values, &writes) in &self.0.writes {
            let values = values as f64;
            buckets[buckets.partition_point(|(bound, _)| *bound < values)].1 += writes;
            sum += values * writes as f64;
        }
        encoder.encode_histogram::<NoLabelSet>(sum, self.0.writes.values().sum(), &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scrape_sees_cumulated_buckets_of_seconds() {
        let mut times = Histogram::default();
        times.add(Duration::from_micros(100));
        times.add(Duration::from_millis(3));
        let mut registry = Registry::default();
        registry.register("took_seconds", "How long", Seconds(vec![(Log { log: "hints" }, times)]));
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry)
            .expect("writing into memory cannot fail");
        for (bound, count) in [("0.000128", 1), ("0.002048", 1), ("0.004096", 2), ("+Inf", 2)] {
            let line = format!("took_seconds_bucket{{le=\"{bound}\",log=\"hints\"}} {count}\n");
            assert!(text.contains(&line), "{text}");
        }
        assert!(text.contains("took_seconds_count{log=\"hints\"} 2\n"), "{text}");
    }
}
