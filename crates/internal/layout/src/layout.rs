//! The layout: the settings that determine key ownership and quorum sizes.

use quorate_record::NodeId;
use quorate_ring::{GroupError, Ring, RingError, RingNode};

/// The maximum length of a node's address, in bytes.
pub const MAX_ADDR_BYTES: usize = 255;

/// The nodes of a cluster, its replication factor (N), and its default read and write quorums (R
/// and W).
#[derive(Clone, Debug, PartialEq)]
pub struct Layout {
    nodes: Vec<LayoutNode>, // in the order of their ids
    vnodes: u32,
    n: usize,
    r: usize,
    w: usize,
    spreads_zones: bool,
}

// Ring validation rejects NaN weights, so equality is reflexive.
impl Eq for Layout {}

/// A node of a [`Layout`].
#[derive(Clone, Debug, PartialEq)]
pub struct LayoutNode {
    /// The node's id, zone and weight.
    pub place: RingNode<NodeId>,
    /// The node's address when the layout was decided. It may have changed since.
    pub addr: Option<String>,
    /// The node's [replica group](Ring::with_groups). Either all nodes of a layout have one, or none has.
    pub group: Option<String>,
}

/// Why a [`Layout`] is invalid.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum LayoutError {
    /// The nodes do not form a valid ring.
    #[error(transparent)]
    Ring(#[from] RingError),
    /// A quorum is larger than the number of owners, or zero.
    #[error("r = {r} and w = {w} must both be between 1 and n = {n}")]
    Quorum {
        /// The read quorum.
        r: usize,
        /// The write quorum.
        w: usize,
        /// The number of owners of each key.
        n: usize,
    },
    /// An address is too long.
    #[error("the address of node {0} is longer than {MAX_ADDR_BYTES} bytes")]
    Address(NodeId),
    /// A node has the id under which nodes store their pending writes.
    #[error("the node id {0} is reserved")]
    ReservedId(NodeId),
    /// The replica groups are invalid.
    #[error(transparent)]
    Groups(#[from] GroupError),
}

impl LayoutNode {
    /// Creates a node with the given id, zone and weight, and no address or group.
    #[must_use]
    pub const fn new(place: RingNode<NodeId>) -> Self {
        Self { place, addr: None, group: None }
    }

    /// Sets the node's address.
    #[must_use]
    pub fn at(self, addr: Option<String>) -> Self {
        Self { addr, ..self }
    }

    /// Sets the node's replica group.
    #[must_use]
    pub fn in_group(self, group: Option<String>) -> Self {
        Self { group, ..self }
    }
}

impl Layout {
    /// Creates a layout from nodes in any order.
    ///
    /// # Errors
    /// [`LayoutError`] if the ring, a group or a quorum is invalid, an address is too long, or an id is reserved.
    pub fn new(
        mut nodes: Vec<LayoutNode>,
        vnodes: u32,
        n: usize,
        r: usize,
        w: usize,
    ) -> Result<Self, LayoutError> {
        nodes.sort_by_key(|node| node.place.id);
        let is_long =
            |node: &&LayoutNode| node.addr.as_ref().is_some_and(|addr| addr.len() > MAX_ADDR_BYTES);
        if let Some(node) = nodes.iter().find(is_long) {
            return Err(LayoutError::Address(node.place.id));
        }
        let reserved = NodeId::of_pending_writes();
        if nodes.iter().any(|node| node.place.id == reserved) {
            return Err(LayoutError::ReservedId(reserved));
        }
        if !(1..=n).contains(&r) || !(1..=n).contains(&w) {
            return Err(LayoutError::Quorum { r, w, n });
        }
        // Validate without building the ring, which allocates memory for every vnode: layouts are
        // also decoded from peer messages.
        let layout = Self { nodes, vnodes, n, r, w, spreads_zones: false };
        Ring::validate(layout.places(), vnodes, n)?;
        Ring::validate_groups(&layout.places(), vnodes, n, |id| layout.group_of(*id))?;
        Ok(layout)
    }

    /// Sets whether the owners of each key are [spread evenly](Ring::with_spread_zones) over the zones.
    #[must_use]
    pub fn with_spread_zones(self, spreads_zones: bool) -> Self {
        Self { spreads_zones, ..self }
    }

    /// Whether the owners of each key are spread evenly over the zones.
    #[must_use]
    pub const fn spreads_zones(&self) -> bool {
        self.spreads_zones
    }

    /// A layout that places keys as `ring` does.
    ///
    /// # Errors
    /// [`LayoutError::Quorum`] if `r` or `w` is zero or exceeds the number of owners.
    pub fn of_ring(ring: &Ring<NodeId>, r: usize, w: usize) -> Result<Self, LayoutError> {
        let node = |place: &RingNode<NodeId>| {
            LayoutNode::new(place.clone()).in_group(ring.group_of(&place.id).map(str::to_owned))
        };
        let nodes = ring.nodes().iter().map(node).collect();
        Ok(Self::new(nodes, ring.vnodes(), ring.owners(), r, w)?
            .with_spread_zones(ring.spreads_zones()))
    }

    /// Builds the ring that maps keys to their owners.
    #[must_use]
    pub fn ring(&self) -> Ring<NodeId> {
        Ring::new(self.places(), self.vnodes, self.n)
            .expect("`Layout::new` validated the ring")
            .with_spread_zones(self.spreads_zones)
            .with_groups(|id| self.group_of(*id))
            .expect("`Layout::new` validated the groups")
    }

    fn places(&self) -> Vec<RingNode<NodeId>> {
        self.nodes.iter().map(|node| node.place.clone()).collect()
    }

    /// Whether the nodes are in [replica groups](Ring::with_groups).
    #[must_use]
    pub fn has_groups(&self) -> bool {
        self.nodes[0].group.is_some()
    }

    pub(crate) fn group_of(&self, id: NodeId) -> Option<String> {
        self.node(id)?.group.clone()
    }

    /// The nodes, in the order of their ids.
    #[must_use]
    pub fn nodes(&self) -> &[LayoutNode] {
        &self.nodes
    }

    /// The ids of the nodes, in order.
    pub fn ids(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().map(|node| node.place.id)
    }

    /// The node with this id.
    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<&LayoutNode> {
        let place = self.nodes.binary_search_by_key(&id, |node| node.place.id).ok()?;
        Some(&self.nodes[place])
    }

    /// Whether the layout contains the node `id`.
    #[must_use]
    pub fn has(&self, id: NodeId) -> bool {
        self.node(id).is_some()
    }

    /// How many vnodes a node of weight 1 has.
    #[must_use]
    pub const fn vnodes(&self) -> u32 {
        self.vnodes
    }

    /// How many nodes own each key.
    #[must_use]
    pub const fn n(&self) -> usize {
        self.n
    }

    /// The default read quorum: how many replicas must respond to a read.
    #[must_use]
    pub const fn r(&self) -> usize {
        self.r
    }

    /// The default write quorum: how many replicas must acknowledge a write.
    #[must_use]
    pub const fn w(&self) -> usize {
        self.w
    }

    /// A copy of this layout in which no node has an address.
    #[must_use]
    pub fn without_addresses(&self) -> Self {
        let nodes = self.nodes.iter().map(|node| node.clone().at(None)).collect();
        Self { nodes, ..*self }
    }

    /// Whether both layouts have the same key placement and quorums. Node addresses are ignored.
    #[must_use]
    pub fn places_like(&self, other: &Self) -> bool {
        self.without_addresses() == other.without_addresses()
    }
}
