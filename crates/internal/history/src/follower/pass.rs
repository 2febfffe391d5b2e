//! The logs that one pass has read to their ends, and the bounds that follow from their statuses.

use std::collections::BTreeMap;

use quorate_planted::planted;
use quorate_protocol::LogStatus;
use quorate_record::{NodeId, Timestamp};

use crate::chain::Chain;

/// The status of each node whose log has been read to its end.
#[derive(Debug, Default)]
pub(super) struct Pass(BTreeMap<NodeId, LogStatus>);

impl Pass {
    /// Notes that a log was read to its end after its node had this status.
    pub(super) fn add(&mut self, node: NodeId, status: LogStatus) {
        self.0.insert(node, status);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn has_read(&self, node: NodeId) -> bool {
        self.0.contains_key(&node)
    }

    pub(super) fn unread(&self, chain: &Chain) -> impl Iterator<Item = NodeId> {
        chain.logs.keys().copied().filter(|node| !self.has_read(*node))
    }

    /// The lower median of the nodes' offsets between version time and Unix time.
    pub(super) fn ahead_ms(&self) -> i64 {
        let mut offsets: Vec<i64> = self.0.values().map(|status| status.ahead_ms).collect();
        offsets.sort_unstable();
        offsets.get(offsets.len().saturating_sub(1) / 2).copied().unwrap_or(0)
    }

    /// The bound of each node: the lowest of its write floor, its oldest lock, and the oldest hint that any node holds
    /// for it. A member that was not read has the bound zero.
    ///
    /// A bound is valid only once the next pass has read the node's log again. A hint can be delivered after its target
    /// was read, and before its holder reports its status, so that this pass sees it in neither place.
    pub(super) fn bounds(&self, chain: &Chain) -> BTreeMap<NodeId, Timestamp> {
        let own = |status: &LogStatus| {
            planted!(FollowerIgnoresLocks, return status.floor);
            status.oldest_lock.map_or(status.floor, |lock| lock.min(status.floor))
        };
        let of = |node: &NodeId| (*node, self.0.get(node).map_or(Timestamp::ZERO, own));
        let mut bounds: BTreeMap<_, _> = chain.logs.keys().map(of).collect();
        planted!(FollowerIgnoresHints, return bounds);
        for &(target, oldest) in self.0.values().flat_map(|status| &status.oldest_hints) {
            // A hint for a former member still counts as a copy.
            let bound = bounds.entry(target).or_insert(oldest);
            *bound = oldest.min(*bound);
        }
        bounds
    }
}
