//! The possible gaps of links that were removed because one of their nodes left the cluster. That node may return.

use std::{collections::VecDeque, time::Instant};

use quorate_record::NodeId;
use quorate_ring::MAX_NODES;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RemovedLink {
    /// The peer knew all subscriptions that were confirmed before this time.
    pub(super) announced_until: Option<Instant>,
    /// When the newest message was published that the peer has not acknowledged.
    pub(super) dropped: Option<Instant>,
}

/// Keeps as many links as a node can lose at once. Forgetting an older one can disconnect a subscriber, but never hides a gap.
#[derive(Debug, Default)]
pub(super) struct RemovedLinks {
    /// Oldest first.
    recent: VecDeque<(NodeId, RemovedLink)>,
    /// The worst case of the forgotten links, which applies to every other peer.
    forgotten: RemovedLink,
}

impl RemovedLinks {
    pub(super) fn insert(&mut self, peer: NodeId, link: RemovedLink) {
        if self.recent.len() == MAX_NODES
            && let Some((_, oldest)) = self.recent.pop_front()
        {
            self.forgotten.dropped = self.forgotten.dropped.max(oldest.dropped);
        }
        self.recent.push_back((peer, link));
    }

    pub(super) fn take(&mut self, peer: NodeId) -> RemovedLink {
        let index = self.recent.iter().position(|(it, _)| *it == peer);
        index.and_then(|it| self.recent.remove(it)).map_or(self.forgotten, |(_, link)| link)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{id, origin};

    #[test]
    fn the_oldest_link_is_forgotten_but_its_dropped_messages_are_not() {
        let mut links = RemovedLinks::default();
        let now = Some(origin());
        let complete = RemovedLink { announced_until: now, dropped: None };
        links.insert(id("n0"), RemovedLink { dropped: now, ..complete });
        (1..=MAX_NODES).for_each(|number| links.insert(id(&format!("n{number}")), complete));
        assert_eq!(links.recent.len(), MAX_NODES);
        assert_eq!(links.take(id("n0")), RemovedLink { announced_until: None, dropped: now });
        assert_eq!(links.take(id("n1")), complete);
    }
}
