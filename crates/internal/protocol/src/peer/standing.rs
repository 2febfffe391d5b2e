//! The status that a node reports to its peers.

use quorate_record::{NodeId, Timestamp};

/// The status of a node, as reported to one peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// The latest incarnation of the requesting peer that this node has persisted; zero if none.
    pub noted: u64,
    /// The highest number of log frames that the peer has reported in that incarnation, as far as this node remembers.
    pub remembered: u64,
    /// This node's fence: 1, plus the number of times that it has persisted incarnations of peers since it started.
    pub notes: u32,
    /// The latest persisted incarnation of each node; at most [`MAX_ITEMS`](crate::MAX_ITEMS).
    pub lives: Vec<(NodeId, u64)>,
    /// Whether the node is being rebuilt.
    pub is_recovering: bool,
    /// Its write floor: it accepts no new version below this.
    pub floor: Timestamp,
    /// Its purge horizon: it holds every acknowledged write below this. Zero while it is recovering.
    pub horizon: Timestamp,
}

impl Standing {
    /// A hash of the incarnations of the nodes other than `teller`; never 0. A peer that knows this hash does not need the
    /// list again; see [`Facts::known`](crate::Facts::known).
    #[must_use]
    pub fn digest(&self, teller: NodeId) -> u64 {
        let others = self.lives.iter().filter(|(node, _)| *node != teller);
        incarnations_digest(others.map(|(node, incarnation)| (node, incarnation)))
    }
}

/// See [`Standing::digest`].
pub fn incarnations_digest<'a>(of: impl Iterator<Item = (&'a NodeId, &'a u64)>) -> u64 {
    let mut bytes = Vec::new();
    for (node, incarnation) in of {
        bytes.extend_from_slice(node.as_ref());
        bytes.push(0); // a separator that no node id contains
        bytes.extend_from_slice(&incarnation.to_le_bytes());
    }
    quorate_ring::token(&bytes).max(1)
}
