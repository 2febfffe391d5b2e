//! The epoch and voting state that a node persists.

use std::{collections::BTreeMap, sync::Arc};

use quorate_record::{NodeId, Writer};

use crate::{Epoch, Vote};

/// The value of [`EpochState::named_from`] until a joining node receives its first epoch from a
/// member.
const UNTOLD: u64 = u64::MAX;

/// A node's latest epoch and its vote on the next one. The node stores this in a dedicated file; if
/// the file is missing, it starts from [`new`](Self::new).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EpochState {
    /// The latest epoch that the node knows.
    pub epoch: Arc<Epoch>,
    /// The lowest epoch number in which this node can be a member. A joining node ignores its
    /// membership in earlier epochs.
    pub named_from: u64,
    /// The last epoch in which the node finished streaming the ranges that it receives.
    pub filled_for: Option<u64>,
    /// Whether the node is missing data in this epoch. If so, it does not count toward quorums
    /// until it is rebuilt.
    pub is_recovering: bool,
    /// The vote of the node on the next epoch.
    pub vote: Vote,
    /// The incarnation for which `vote` is valid. In any other incarnation the node may have lost
    /// its vote, and must recover it from peers.
    pub votes_in: u64,
    /// The latest known incarnation of each node.
    pub known: BTreeMap<NodeId, u64>,
    /// The highest ballot round that the node has used or seen.
    pub round: u64,
}

impl EpochState {
    /// The initial state of a node that knows only `epoch`, normally the one from its
    /// configuration.
    #[must_use]
    pub fn new(epoch: Epoch) -> Self {
        Self {
            epoch: Arc::new(epoch),
            named_from: 0,
            filled_for: None,
            is_recovering: false,
            vote: Vote::default(),
            votes_in: 0,
            known: BTreeMap::new(),
            round: 0,
        }
    }

    /// The initial state of a joining node that has received the current `epoch` from a member. The
    /// node becomes a member only when a later epoch includes it.
    #[must_use]
    pub fn joining(epoch: Epoch) -> Self {
        Self { named_from: epoch.number + 1, ..Self::new(epoch) }
    }

    /// The initial state of a node that has no state file and has received the current `epoch` from
    /// a member. If `node` is a member in that epoch, it has lost its disk and will be rebuilt;
    /// otherwise it waits to join.
    #[must_use]
    pub fn told(node: NodeId, epoch: Epoch) -> Self {
        if epoch.is_member(node) { Self::new(epoch) } else { Self::joining(epoch) }
    }

    /// The initial state of a joining node that knows only the `epoch` from its configuration. The
    /// first newer epoch that it receives determines whether it is a member, as in
    /// [`told`](Self::told). If the cluster has no newer epoch, the node asks to join in this one.
    #[must_use]
    pub fn untold(epoch: Epoch) -> Self {
        Self { named_from: UNTOLD, ..Self::new(epoch) }
    }

    /// The initial state of `node` after a restore from a backup of `source` that has this state.
    ///
    /// It has no vote, because `source` may have voted after the backup. It has no addresses either,
    /// so that a restored copy of a cluster cannot connect to the original.
    #[must_use]
    pub fn restored(&self, source: NodeId, node: NodeId) -> Self {
        let told = Self::told(node, self.epoch.without_addresses());
        let named_from = if node == source { self.named_from } else { told.named_from };
        Self { named_from, known: self.known.clone(), round: self.round, ..told }
    }

    /// Whether the node is a member in this epoch.
    #[must_use]
    pub fn is_member(&self, node: NodeId) -> bool {
        self.epoch.number >= self.named_from && self.epoch.is_member(node)
    }

    /// Whether the node has a vote on the next epoch.
    #[must_use]
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.epoch.number >= self.named_from && self.epoch.is_voter(node)
    }

    /// Notes an epoch received from a member. The first such epoch sets `named_from`.
    pub(crate) fn hear(&mut self, node: NodeId, epoch: &Epoch) {
        if self.named_from == UNTOLD {
            self.named_from = epoch.number + u64::from(!epoch.is_member(node));
        }
    }

    /// Advances to a newer epoch. `lacks_data` is the result of [`lacks_data`](crate::lacks_data).
    pub(crate) fn learn(&mut self, node: Writer, epoch: Arc<Epoch>, lacks_data: bool) {
        // If the epoch already knows this incarnation, no earlier incarnation can have voted in it.
        self.votes_in = if epoch.names(node) { node.incarnation } else { 0 };
        self.is_recovering = lacks_data || (self.is_recovering && epoch.is_member(node.node));
        self.vote = Vote::default();
        for (&node, &incarnation) in &epoch.incarnations {
            let known = self.known.entry(node).or_default();
            *known = incarnation.max(*known);
        }
        self.epoch = epoch;
    }
}
