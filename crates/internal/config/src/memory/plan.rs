//! The capacities that follow from a memory limit (`docs/design/memory.md`).
//!
//! The plan sets no memory aside for `max_transaction_bytes`, because transactions reserve theirs in the ledger. A higher setting
//! raises only the heap that a script may borrow. Queues keep their sizes, and accept one record that is larger.
//!
//! A connection cannot wait for its basic buffers, so the plan limits the number of connections. Their memory includes the socket
//! buffers, which count against a cgroup's limit.

use std::ops::RangeInclusive;

use quorate_node::{Limits, internal::NodeMemory};
use quorate_record::{MAX_VALUE_BYTES, internal::MAX_LARGE_VALUE_BYTES};

use crate::cluster::DEFAULT_MAX_CONNECTIONS;

const MIB: usize = 1 << 20;
/// Below this limit, keys get half of it, and the memory for requests and sockets shrinks with it.
pub(super) const SMALL_BELOW_BYTES: usize = 2 << 30;
/// The largest value with its key and headers.
const RECORD_BYTES: usize = MAX_VALUE_BYTES + (128 << 10);
/// The code, stacks and tables of an idle node.
const PROCESS_BYTES: usize = 16 * MIB;
/// Enough to receive, store and send one value of the largest size.
const MIN_LEDGER_BYTES: usize = 3 * RECORD_BYTES;
/// The task, buffers and socket of a connection whose client keeps up. The ledger counts any other.
const CONNECTION_BYTES: usize = 32 << 10;
/// By default, a listener has at most one connection for this much of the limit.
const LIMIT_BYTES_PER_CONNECTION: usize = 384 << 10;
/// Even the smallest node must serve ordinary connection pools.
const MIN_CONNECTIONS: usize = 256;
/// A planned command of a Redis pipeline, however short it is.
const COMMAND_BYTES: usize = 700;
/// The freed memory that the allocator keeps for a thread. It is part of the reserve.
const THREAD_BYTES: usize = MIB;
/// The heap of a script on a node with enough memory, unless large transactions need more.
const MAX_HEAP_BYTES: usize = 64 * MIB;
/// The values that `max_transaction_bytes` can have.
pub(crate) const TRANSACTION_BYTES: RangeInclusive<usize> = MAX_VALUE_BYTES..=64 * MIB;
const _: () = assert!(*TRANSACTION_BYTES.end() < MAX_LARGE_VALUE_BYTES);
/// A larger transaction may not end before its client sends it again.
const MAX_DEFAULT_TRANSACTION_BYTES: usize = 32 * MIB;
/// The memory limit divided by this is the default of `max_transaction_bytes`. With three replicas, a transaction reserves 12 times
/// the size of its writes in the ledger, so the largest one takes 3/8 of the limit.
const LIMIT_PER_TRANSACTION: usize = 32;
/// A script may read twice `max_transaction_bytes`, and its garbage can be as large again.
const HEAP_PER_TRANSACTION: usize = 4;

/// The facts about a node that its [`MemoryPlan`] depends on.
#[derive(Clone, Copy, Debug, Default)]
pub struct PlanInput {
    /// `None` for no limit.
    pub limit_bytes: Option<u64>,
    /// The number of listeners for clients.
    pub listeners: usize,
    /// The number of other nodes.
    pub peers: usize,
    /// The connections of each listener, if the configuration sets them.
    pub max_connections: Option<usize>,
    /// The setting `max_transaction_bytes`, if the configuration has it.
    pub max_transaction_bytes: Option<usize>,
}

/// All capacities of a node that depend on its memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemoryPlan {
    /// `None` for no limit.
    pub limit_bytes: Option<u64>,
    /// For the index. The ledger borrows what that does not use.
    pub key_bytes: Option<u64>,
    /// The most for requests in flight, including what the ledger borrows.
    pub max_request_bytes: usize,
    /// The value of `max_transaction_bytes`. It has no part of its own, because transactions reserve their memory in the ledger.
    pub max_transaction_bytes: usize,
    /// The ledger's own memory, and the sizes of the node's tables.
    pub node: NodeMemory,
    /// For each listener.
    pub connections: usize,
    /// The receive buffer of a client's socket; `None` leaves it to the kernel.
    pub socket_bytes: Option<usize>,
    /// The number of scripts that run at a time.
    pub scripts: usize,
    /// The heap that a script always gets, and the one up to which it borrows from the ledger.
    pub script_heap_bytes: RangeInclusive<usize>,
    /// For the texts of recent scripts.
    pub script_copy_bytes: usize,
    /// For the keys that Redis clients watch.
    pub watched_key_bytes: usize,
    /// The planned commands that all Redis pipelines share.
    pub pipeline_commands: usize,
    /// The running operations that they share. Those start only while the ledger has room for replies.
    pub pipeline_operations: usize,
    /// The number of threads that may read from the disk. The runtime starts no more than a disk can serve.
    pub disk_reads: usize,
    /// For the store's cache of small records (`docs/design/log.md`).
    pub cache_bytes: usize,
    /// The most that the cache of the pages of collections borrows from the ledger.
    pub page_cache_bytes: usize,
    /// For the records that deltas apply to.
    pub delta_base_bytes: usize,
    /// For the write queue of the store's log. A write in progress can hold as much again.
    pub log_queue_bytes: usize,
    /// For the write queue of the hint log, which counts twice too.
    pub hint_queue_bytes: usize,
    /// For the values that are outstanding at one peer.
    pub peer_bytes: usize,
    /// For the requests of peers that wait during a layout change.
    pub deferred_bytes: usize,
    pubsub_bytes: usize,
    listeners: usize,
    /// For the process itself, and for the freed memory that the allocator keeps.
    reserve_bytes: usize,
}

impl MemoryPlan {
    /// Divides the limit. If it is too small for the minimums, the [total](Self::total_bytes) exceeds it.
    #[must_use]
    pub fn new(input: PlanInput) -> Self {
        let PlanInput { limit_bytes, listeners, peers, max_connections, .. } = input;
        let limit = limit_bytes.map_or(usize::MAX, saturating);
        let scale = limit.min(SMALL_BELOW_BYTES);
        // Data directories depend on this size, so it must never shrink.
        let key_bytes = (limit - scale / 2).min(limit / 10 * 7);
        let rest = limit - key_bytes;
        let part = |divisor: usize, min, max| (rest / divisor).clamp(min, max);

        // With only one script at a time, a slow one would hold up those of all tokens.
        let max_heap_bytes = (limit / 8).clamp(4 * MAX_VALUE_BYTES, MAX_HEAP_BYTES);
        let scripts = if max_heap_bytes < MAX_HEAP_BYTES { 2 } else { 4 };
        let max_transaction_bytes =
            input.max_transaction_bytes.unwrap_or(default_transaction_bytes(limit));
        // Only the heap that a script borrows from the ledger grows with the setting, so the other parts keep their sizes.
        let borrowed_heap_bytes = max_transaction_bytes
            .saturating_mul(HEAP_PER_TRANSACTION)
            .min(limit / 4)
            .max(max_heap_bytes);
        // Any peer must take the largest value, but the ledger lets few of those be written at a time.
        let all_peers_bytes = part(16, peers.min(2) * RECORD_BYTES, peers.saturating_mul(32 * MIB));
        let peer_bytes = (all_peers_bytes / peers.max(1)).max(RECORD_BYTES);
        // A node has a copy of the subscriptions of each peer.
        let nodes = 1 + peers;
        let full = NodeMemory::FULL;
        let subscription_bytes =
            (rest / 256 * nodes.clamp(8, 32) / nodes).min(full.subscription_bytes);
        let limits = Limits::default();
        let mut plan = Self {
            limit_bytes,
            key_bytes: limit_bytes.map(|_| key_bytes as u64),
            max_request_bytes: (scale / 2).max(16 * RECORD_BYTES),
            max_transaction_bytes,
            node: NodeMemory {
                ledger_bytes: None,
                send_queue_bytes: limit_bytes.map(|_| all_peers_bytes),
                subscription_bytes,
                relay_bytes: peer_bytes,
                held_promise_bytes: part(128, 0, full.held_promise_bytes),
                remote_script_bytes: part(256, 0, full.remote_script_bytes),
            },
            connections: 0,
            socket_bytes: (limit < SMALL_BELOW_BYTES).then(|| (limit / 1_024).max(256 << 10)),
            scripts,
            script_heap_bytes: part(32 * scripts, 2 * MIB, max_heap_bytes)..=borrowed_heap_bytes,
            script_copy_bytes: part(128, MIB, 16 * MIB),
            watched_key_bytes: part(32, 4 * MIB, 128 * MIB),
            pipeline_commands: part(64 * COMMAND_BYTES, 1_024, 65_536),
            pipeline_operations: part(128 << 10, 1_024, 4_096),
            disk_reads: part(16 * THREAD_BYTES, 8, usize::MAX),
            cache_bytes: part(32, 0, 64 * MIB),
            page_cache_bytes: (limit / 16).min(1 << 30),
            delta_base_bytes: part(128, 0, limits.delta_base_bytes),
            // If the disk cannot keep up with four of the largest values, a longer queue would not help.
            log_queue_bytes: part(32, RECORD_BYTES, 32 * MIB),
            hint_queue_bytes: part(256, MIB / 2, 32 * MIB),
            peer_bytes,
            deferred_bytes: part(32, RECORD_BYTES, limits.deferred_bytes),
            pubsub_bytes: nodes * subscription_bytes,
            listeners,
            reserve_bytes: PROCESS_BYTES + rest / 16,
        };

        // Connections leave at least a sixth of the rest to the ledger, which gets all that remains.
        let free = |plan: &Self| {
            rest.saturating_sub(plan.total_bytes() - plan.key_bytes.map_or(0, saturating))
        };
        let affordable = free(&plan).saturating_sub(part(6, MIN_LEDGER_BYTES, usize::MAX))
            / CONNECTION_BYTES
            / listeners.max(1);
        let default = affordable.min(limit / LIMIT_BYTES_PER_CONNECTION);
        plan.connections =
            max_connections.unwrap_or(default.clamp(MIN_CONNECTIONS, DEFAULT_MAX_CONNECTIONS));
        let min_ledger_bytes = part(4, 4 * MIB, MIN_LEDGER_BYTES);
        plan.node.ledger_bytes = limit_bytes.map(|_| free(&plan).max(min_ledger_bytes));
        plan
    }

    /// For the blocking commands of Redis clients. It is a part of the memory for connections, because a blocked one has no replies.
    #[must_use]
    pub fn waiter_bytes(&self) -> usize {
        self.connections.saturating_mul(CONNECTION_BYTES / 4).max(4 * MIB)
    }

    /// The name and the size in bytes of each part.
    #[must_use]
    pub fn parts(&self) -> [(&'static str, usize); 11] {
        let script_text_bytes = self.script_copy_bytes + self.node.remote_script_bytes;
        [
            ("keys", self.key_bytes.map_or(0, saturating)),
            ("requests", self.node.ledger_bytes.unwrap_or(0)),
            ("connections", self.connections.saturating_mul(self.listeners * CONNECTION_BYTES)),
            ("scripts", self.scripts * self.script_heap_bytes.start() + script_text_bytes),
            ("watched keys", self.watched_key_bytes),
            ("pipelines", self.pipeline_commands * COMMAND_BYTES),
            ("subscriptions", self.pubsub_bytes),
            ("caches", self.cache_bytes + self.delta_base_bytes + self.node.held_promise_bytes),
            ("logs", 2 * (self.log_queue_bytes + self.hint_queue_bytes)),
            ("peers", self.node.send_queue_bytes.unwrap_or(0) + self.deferred_bytes),
            ("reserve", self.reserve_bytes),
        ]
    }

    /// The sum of the [parts](Self::parts).
    #[must_use]
    pub fn total_bytes(&self) -> usize {
        self.parts().iter().fold(0, |sum, (_, bytes)| sum.saturating_add(*bytes))
    }

    /// Whether the limit has room for all parts.
    #[must_use]
    pub fn fits(&self) -> bool {
        self.limit_bytes.is_none_or(|limit| self.total_bytes() as u64 <= limit)
    }
}

/// Whole MiB, so that machines of nearly the same size agree.
fn default_transaction_bytes(limit_bytes: usize) -> usize {
    (limit_bytes / LIMIT_PER_TRANSACTION / MIB * MIB)
        .clamp(*TRANSACTION_BYTES.start(), MAX_DEFAULT_TRANSACTION_BYTES)
}

fn saturating(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn plan(limit_bytes: u64, listeners: usize, peers: usize) -> MemoryPlan {
        let limit_bytes = Some(limit_bytes);
        MemoryPlan::new(PlanInput { limit_bytes, listeners, peers, ..PlanInput::default() })
    }

    /// Limits of every magnitude from `min_mib` on.
    fn limits(min_mib: u64) -> impl Strategy<Value = u64> {
        (0..14_u32).prop_flat_map(move |shift| min_mib << 20..=(min_mib + (1 << (2 * shift))) << 20)
    }

    proptest! {
        #[test]
        fn the_parts_and_the_reserve_fit_in_the_limit(
            (limit, peers) in prop_oneof![(limits(256), 0..8_usize), (limits(320), 0..1_000_usize)],
            listeners in 0..=2_usize,
        ) {
            let plan = plan(limit, listeners, peers);
            prop_assert!(plan.fits(), "{:?}", plan.parts());
            prop_assert!(plan.node.ledger_bytes >= Some(MIN_LEDGER_BYTES));
        }

        #[test]
        fn any_limit_holds_as_many_keys_as_in_release_0_1_4(limit in limits(0), peers in 0..100_usize) {
            let earlier = (limit - limit.min(2 << 30) / 2).min(limit / 10 * 7);
            prop_assert_eq!(plan(limit, 2, peers).key_bytes, Some(earlier));
        }
    }

    #[test]
    fn a_limit_below_the_minimums_has_a_plan_that_does_not_fit() {
        let plan = plan(32 << 20, 2, 2);
        assert_eq!((plan.fits(), plan.node.ledger_bytes), (false, Some(4 * MIB)));
    }

    #[test]
    fn the_listeners_share_the_memory_for_connections() {
        let counts = |listeners| {
            [96, 256, 512, 1_024, 2_048].map(|mib| plan(mib << 20, listeners, 2).connections)
        };
        assert_eq!(
            [1, 2].map(counts),
            [[256, 528, 1_365, 2_730, 4_096], [256, 264, 1_365, 2_730, 4_096]]
        );
    }

    #[test]
    fn a_small_node_has_as_many_disk_threads_as_its_reserve_covers() {
        let threads = [96, 256, 512, 1_024, 8_192].map(|mib| plan(mib << 20, 2, 2).disk_reads);
        assert_eq!(threads, [8, 8, 16, 32, 153]);
    }

    #[test]
    fn transactions_and_the_heaps_of_scripts_grow_with_the_limit() {
        let sizes_mib = [96, 256, 500, 512, 2_048, 65_536].map(|mib| {
            let plan = plan(mib << 20, 2, 2);
            (plan.max_transaction_bytes / MIB, plan.script_heap_bytes.end() / MIB)
        });
        assert_eq!(sizes_mib, [(8, 32), (8, 32), (15, 62), (16, 64), (32, 128), (32, 128)]);
    }

    #[test]
    fn a_raised_transaction_size_raises_only_the_heap_and_only_as_far_as_the_limit_allows() {
        for (mib, heap_mib) in [(96, 32), (512, 128), (2_048, 256)] {
            let raised = MemoryPlan::new(PlanInput {
                limit_bytes: Some(mib << 20),
                listeners: 2,
                peers: 2,
                max_connections: None,
                max_transaction_bytes: Some(64 * MIB),
            });
            assert_eq!(*raised.script_heap_bytes.end(), heap_mib * MIB);
            assert_eq!(raised.parts(), plan(mib << 20, 2, 2).parts());
        }
    }

    #[test]
    fn the_ledger_has_room_for_a_transaction_of_the_default_size_while_keys_use_two_fifths() {
        for mib in [512, 1_024, 2_048] {
            let plan = plan(mib << 20, 2, 2);
            let pool_bytes =
                plan.node.ledger_bytes.unwrap() + saturating(plan.key_bytes.unwrap()) / 5 * 3;
            assert!(
                pool_bytes.min(plan.max_request_bytes) > 12 * plan.max_transaction_bytes,
                "{mib}"
            );
        }
    }

    #[test]
    fn without_a_limit_all_parts_have_their_full_sizes() {
        let plan = MemoryPlan::new(PlanInput { peers: 2, ..PlanInput::default() });
        assert_eq!((plan.node, plan.key_bytes), (NodeMemory::FULL, None));
        assert_eq!(plan.max_request_bytes, Limits::default().request_bytes);
    }
}
