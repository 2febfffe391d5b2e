use std::time::Duration;

use quorate_membership::MembershipOptions;
use quorate_quorum::Repair;
use quorate_record::MAX_VALUE_BYTES;

const MAX_PEER_BYTES: usize = 32 << 20;
const _: () = assert!(MAX_PEER_BYTES >= 4 * MAX_VALUE_BYTES, "clients write side by side");

/// The timeouts, intervals and limits of a node.
#[derive(Clone, Debug)]
pub struct NodeOptions {
    /// The maximum clock skew, in milliseconds. Versions that are further ahead are rejected.
    pub max_clock_skew_ms: u64,
    /// The default write quorum (W). It determines with how many peers a recovering node must
    /// complete anti-entropy before it counts toward quorums.
    pub write_quorum: usize,
    /// How long a write may be in transit. The write floor (the minimum timestamp of new writes)
    /// trails the clock by this duration plus twice the maximum clock skew. If this is zero, late
    /// writes are sent again with a new version.
    pub write_grace: Duration,
    /// Whether a read replies before or after it has repaired stale replicas.
    pub read_repair: Repair,
    /// The maximum age of a best-effort hint. Zero disables best-effort hints.
    pub hint_ttl: Duration,
    /// The maximum total size of all hints.
    pub hint_max_bytes: u64,
    /// The interval between anti-entropy exchanges; `None` disables them.
    pub anti_entropy_interval: Option<Duration>,
    /// The maximum number of records in one batch of an anti-entropy exchange. An exchange
    /// continues until the replicas agree, and pauses between batches while clients are active.
    ///
    /// A rebuild uses batches five times as large, as long as that does not delay the clients of this node.
    pub anti_entropy_max_per_tick: usize,
    /// The maximum number of open client requests, including those that are still finishing after their reply.
    pub max_requests: usize,
    /// The maximum number of client requests that wait for their reply, running or queued.
    pub max_in_flight: usize,
    /// The latency target of admission control. If successful requests take longer than this on
    /// average, the node runs fewer of them concurrently. Set it to a quarter of the typical
    /// request timeout. No request is queued for longer than three times this duration.
    pub target_latency: Duration,
    /// The maximum number of pending requests to one peer, which bounds the queue of a slow
    /// replica. Further requests fail as if the peer had rejected them, and hints are stored for
    /// the writes that it misses.
    pub max_peer_requests: usize,
    /// The maximum size of the values in the pending requests to one peer. A single larger value is allowed.
    pub max_peer_bytes: usize,
    /// The settings of the failure detector.
    pub membership: MembershipOptions,
}

impl Default for NodeOptions {
    fn default() -> Self {
        Self {
            max_clock_skew_ms: 10_000,
            write_quorum: 2,
            write_grace: Duration::from_millis(2_600),
            read_repair: Repair::Async,
            hint_ttl: Duration::from_hours(3),
            hint_max_bytes: 1 << 30,
            anti_entropy_interval: Some(Duration::from_millis(1_500)),
            anti_entropy_max_per_tick: 200,
            max_requests: 4 * 4_096,
            max_in_flight: 4_096,
            target_latency: Duration::from_millis(200),
            max_peer_requests: 4_096,
            max_peer_bytes: MAX_PEER_BYTES,
            membership: MembershipOptions::default(),
        }
    }
}
