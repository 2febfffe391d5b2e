//! The cluster's limit on the size of Redis transactions, and which nodes are running a large one (`docs/design/transactions.md`).
//!
//! The limit applies only to new writes. Recovering, unlocking and flushing what is stored must never depend on it, because it can
//! fall at any time.
//!
//! Operations wait for the lock of a busy node until the attempt ends, the large root reaches this replica, or the lock is
//! resolved as usual. They wait for the flush of a large root until the local record shrinks, a peer goes down, or one timeout per
//! 8 MiB has passed. A round then follows, which replaces a lost flush, or lets the operations pass if the flush lacks a page.
//! Reads, deletes and the steps of the flush never wait. The node that flushes a large root coordinates the seal itself, because
//! the seal returns the root.
//!
//! A write that waits for a flush reserves memory only for the root that will remain. It gets ten timeouts, and so does a
//! transaction that reaches its deadline while its node sees that one of its keys has a large root, or a lock that a busy node has
//! kept for half a timeout. Other transactions keep their timeouts.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use quorate_record::{Key, MAX_VALUE_BYTES, NodeId, internal::MAX_RESULTS_BYTES};
use quorate_redis::{MultiOperation, TransactionLimits};

use super::Context;
use crate::{
    MAX_TRANSACTION_BYTES, MAX_TRANSACTION_READ_BYTES, RequestSettings,
    api::oversized::{OversizedTransaction, OversizedTransactions},
};

/// Only a root, a page or a journal of a large transaction has a larger record.
const MAX_ORDINARY_RECORD_BYTES: usize = MAX_VALUE_BYTES + 2 * MAX_RESULTS_BYTES;

/// What the members have announced about large transactions, and the ones that this node has rejected.
#[derive(Debug, Default)]
pub(crate) struct TransactionSizes {
    /// The setting of each peer that has sent facts. The others do not count, so that a node that is down cannot stop a queue.
    announced: BTreeMap<NodeId, usize>,
    /// Whether the disk of a member is low. Its reserve covers only a commit of the largest value.
    pub(crate) is_disk_low: bool,
    /// Until when each node, which may be this one, expects to work on a large transaction.
    busy_until: BTreeMap<NodeId, Instant>,
    /// The latest of those times.
    any_busy_until: Option<Instant>,
    pub(crate) oversized: OversizedTransactions,
}

impl TransactionSizes {
    /// Notes the setting of a peer. Releases that announce none have a fixed limit.
    pub(crate) fn announce(&mut self, peer: NodeId, bytes: Option<usize>) {
        self.announced.insert(peer, bytes.unwrap_or(TransactionLimits::MIN_BYTES));
    }

    /// Forgets the nodes that have left the cluster.
    pub(crate) fn retain(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.announced.retain(|node, _| is_member(*node));
        self.busy_until.retain(|node, _| is_member(*node));
    }

    /// The limits that apply now.
    pub(crate) fn limits(&self, own: &RequestSettings) -> TransactionLimits {
        let bytes = self.announced.values().copied().fold(own.max_transaction_bytes, usize::min);
        let limits = TransactionLimits::new(bytes);
        if self.is_disk_low {
            return limits.without_large_records();
        }
        limits
    }

    /// Whether the values that an operation only replaces or deletes count as read. Their locks store them again, and must not use up
    /// the reserve of a disk.
    pub(crate) fn counts_replaced_values(&self, operation: &MultiOperation) -> bool {
        self.is_disk_low && !operation.is_read_only()
    }

    /// How much longer a node expects to work on a large transaction.
    pub(crate) fn busy_for(&self, node: NodeId, now: Instant) -> Duration {
        let until = self.busy_until.get(&node);
        until.map_or(Duration::ZERO, |it| it.saturating_duration_since(now))
    }

    /// Never shortens that time, because facts can be reordered.
    pub(crate) fn note_busy(&mut self, node: NodeId, until: Instant) {
        let known = self.busy_until.entry(node).or_insert(until);
        *known = until.max(*known);
        self.any_busy_until = self.any_busy_until.max(Some(until));
    }
}

impl Context<'_> {
    /// The limits of a Redis transaction that runs now.
    pub(crate) fn transaction_limits(&self) -> TransactionLimits {
        self.memory.transactions.limits(self.requests)
    }

    /// Whether a node has announced that it is working on a large transaction.
    pub(crate) fn is_busy(&self, node: NodeId) -> bool {
        !self.memory.transactions.busy_for(node, self.now.instant).is_zero()
    }

    /// Whether any node [is busy](Self::is_busy), including this one.
    pub(crate) fn is_any_node_busy(&self) -> bool {
        self.memory.transactions.any_busy_until.is_some_and(|until| self.now.instant < until)
    }

    /// The size of a key's local record, if that is a root above the largest value.
    pub(crate) fn stored_large_root(&self, key: &Key) -> Option<usize> {
        Some(self.memory.sizes.stored_bytes(key)).filter(|it| *it > MAX_ORDINARY_RECORD_BYTES)
    }

    /// Whether this node stores such a root for a key, or has recently received one.
    pub(crate) fn expects_large_root(&self, key: &Key) -> bool {
        self.large_bytes(key) > MAX_ORDINARY_RECORD_BYTES
    }

    /// The most that a transaction of any protocol may write.
    pub(crate) fn max_write_bytes(&self) -> usize {
        self.transaction_limits().write_bytes().max(MAX_TRANSACTION_BYTES)
    }

    /// The most that a transaction of any protocol may keep in memory.
    pub(crate) fn max_read_bytes(&self) -> usize {
        self.transaction_limits().read_bytes().max(MAX_TRANSACTION_READ_BYTES)
    }

    /// Counts a rejection for size, unless the client does not see it.
    #[cold]
    pub(crate) fn note_oversized(&mut self, operation: &MultiOperation, needs_memory: bool) {
        // The requests of a batch run again in smaller ones.
        if operation.grouping() == quorate_redis::Grouping::Request {
            let request = operation.describe();
            let rejected = OversizedTransaction { at: self.now.instant, request, needs_memory };
            self.memory.transactions.oversized.add(rejected);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Surroundings;

    #[test]
    fn the_lowest_setting_applies_and_large_records_need_level_9_and_disk_space() {
        let mut own = *Surroundings::new(3).context().requests;
        own.max_transaction_bytes = 32 << 20;
        let peer = NodeId::new("peer").unwrap();
        let mut sizes = TransactionSizes::default();
        let mib = |sizes: &TransactionSizes| {
            let limits = sizes.limits(&own);
            (limits.bytes >> 20, limits.stored_bytes >> 20)
        };
        assert_eq!(mib(&sizes), (32, 32));

        sizes.announce(peer, None);
        assert_eq!(mib(&sizes), (8, 8));
        sizes.announce(peer, Some(16 << 20));
        assert_eq!(mib(&sizes), (16, 16));
        sizes.retain(|node| node != peer);
        sizes.is_disk_low = true;
        assert_eq!(mib(&sizes), (32, 8));
    }
}
