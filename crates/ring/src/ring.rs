//! The ring: an immutable placement of nodes, with lookups by key and by token.

use crate::circle::Circle;
use crate::groups::{self, GroupError, Groups};
use crate::node::{MAX_ID_BYTES, MAX_WEIGHT, MAX_ZONE_BYTES, RingNode};
use crate::preference::Preference;
use crate::{domains, fingerprint, token, vnode_token};
use std::collections::BTreeMap;
use std::fmt;

/// The maximum number of nodes on a ring.
pub const MAX_NODES: usize = 1_024;

/// The maximum number of virtual nodes (vnodes) for a node of weight 1.
pub const MAX_VNODES: u32 = 4_096;

/// The maximum total number of virtual nodes (vnodes) on a ring, after weights are applied.
///
/// Each vnode takes 28 to 32 bytes. A ring at this limit takes 112 MiB, and a ring of ten nodes
/// with 256 vnodes each takes 78 KiB.
pub const MAX_RING_VNODES: u32 = 1 << 22;

/// An immutable consistent-hash ring that maps keys to nodes.
///
/// # Preference order
/// A token's preference list is built by following the vnodes clockwise from that token: toward
/// greater tokens, wrapping around to 0. Each node appears once. A first pass takes one node from
/// each zone, and a second pass takes the remaining nodes. A node without a zone counts as its own
/// zone, so on a ring without zones the order is simply that of the vnodes. The first `owners`
/// nodes are the token's owners. The order does not depend on the number of owners.
///
/// A vnode's arc ends at its token, inclusive: a key with the same token as a vnode belongs to that
/// vnode. If two vnodes have the same token, the node with the smaller id comes first.
///
/// With [replica groups](Self::with_groups), only the fallbacks are in this order.
///
/// # Node ids
/// Ids are compared by their bytes, not by the `Ord` implementation of `I`, so that all
/// applications compute the same ring. Methods that take an id return an empty result, not an
/// error, if the id is not on the ring.
#[derive(Clone)]
pub struct Ring<I> {
    pub(crate) nodes: Vec<RingNode<I>>, // sorted by the bytes of their ids
    pub(crate) circle: Circle,
    vnodes: u32,
    owners: usize,
    fingerprint: u64,
    spreads_zones: bool,
    /// The group of each node; empty without groups.
    groups: Vec<String>,
    /// See [`domains::shared`].
    pub(crate) shares_domain: Vec<bool>,
}

/// The reason why [`Ring::new`] rejected its input.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum RingError {
    /// The list of nodes is empty.
    #[error("a ring needs at least one node")]
    NoNodes,
    /// There are more than [`MAX_NODES`] nodes.
    #[error("too many nodes: {nodes}, the maximum is {MAX_NODES}")]
    TooManyNodes {
        /// The number of nodes given.
        nodes: usize,
    },
    /// An id is empty or longer than [`MAX_ID_BYTES`].
    #[error("a node id must be 1 to {MAX_ID_BYTES} bytes long, got {len_bytes}")]
    IdLength {
        /// The id's length.
        len_bytes: usize,
    },
    /// Two nodes have the same id.
    #[error("duplicate node id {id:?}")]
    DuplicateId {
        /// The duplicate id. Invalid UTF-8 is replaced with U+FFFD.
        id: String,
    },
    /// A zone's name is empty or longer than [`MAX_ZONE_BYTES`].
    #[error(
        "the zone name of node {id:?} must be 1 to {MAX_ZONE_BYTES} bytes long, got {len_bytes}"
    )]
    ZoneLength {
        /// The id of the node in that zone.
        id: String,
        /// The name's length.
        len_bytes: usize,
    },
    /// A weight is NaN, zero, negative, or greater than [`MAX_WEIGHT`].
    #[error("the weight of node {id:?} must be above 0 and at most {MAX_WEIGHT}, got {weight}")]
    Weight {
        /// The id of the node with that weight.
        id: String,
        /// The invalid weight.
        weight: f64,
    },
    /// The number of vnodes per node is 0 or greater than [`MAX_VNODES`].
    #[error("vnodes per node must be between 1 and {MAX_VNODES}, got {vnodes}")]
    Vnodes {
        /// The requested number of vnodes per node.
        vnodes: u32,
    },
    /// After weights are applied, the ring would have more than [`MAX_RING_VNODES`] vnodes.
    #[error("too many vnodes after applying weights: {vnodes}, the maximum is {MAX_RING_VNODES}")]
    TooManyVnodes {
        /// The total number of vnodes that the ring would have.
        vnodes: u32,
    },
    /// The number of owners per key is 0 or greater than the number of nodes.
    #[error("owners per key must be between 1 and the number of nodes ({nodes}), got {owners}")]
    Owners {
        /// The requested number of owners per key.
        owners: usize,
        /// The number of nodes given.
        nodes: usize,
    },
}

// Lookups that return an iterator are always inlined. Otherwise the iterator's state is passed
// through memory, which costs more than the lookup itself.
impl<I: AsRef<[u8]>> Ring<I> {
    /// Builds a ring from `nodes`, which may be in any order.
    ///
    /// `vnodes` is the number of vnodes for a node of weight 1, from 1 to [`MAX_VNODES`]. Each node
    /// gets `vnodes` times its weight, rounded, and at least one. `owners` is the number of owners
    /// per key, from 1 to the number of nodes. Building takes about 0.1 µs per vnode.
    ///
    /// # Errors
    /// Returns a [`RingError`] for the first problem found in the input.
    pub fn new(mut nodes: Vec<RingNode<I>>, vnodes: u32, owners: usize) -> Result<Self, RingError> {
        nodes.sort_by(|a, b| a.id.as_ref().cmp(b.id.as_ref()));
        check(&nodes, vnodes, owners)?;
        let (zone_of, zones) = number_zones(&nodes);
        let mut tokens = Vec::new();
        for (number, node) in (0_u16..).zip(&nodes) {
            let id = node.id.as_ref();
            tokens.extend((0..node.vnodes(vnodes)).map(|index| (vnode_token(id, index), number)));
        }
        let circle = Circle::new(tokens, &zone_of, zones);
        let fingerprint = fingerprint::of(&nodes, &[], vnodes, owners);
        Ok(Self {
            nodes,
            circle,
            vnodes,
            owners,
            fingerprint,
            spreads_zones: false,
            groups: Vec::new(),
            shares_domain: Vec::new(),
        })
    }

    /// With `true`, deals the owners of each key evenly over the zones. Otherwise every zone gets one, and the rest follow the
    /// ring whatever their zone. This changes the [fingerprint](Self::fingerprint), whose bits are inverted.
    #[must_use]
    pub fn with_spread_zones(self, spreads_zones: bool) -> Self {
        let groups = self.groups.clone();
        self.arranged(spreads_zones, groups).expect("the groups have been checked")
    }

    /// Divides the nodes into *replica groups*, so that all owners of a key are in one group. `group_of` returns the name of a
    /// node's group. If it returns `None` for all nodes, the ring has no groups.
    ///
    /// The top ten bits of a token are its *partition*, and each group gets partitions in proportion to what its members can hold.
    /// The owners of a partition are those of its last token on a ring of the group alone, and take turns at being first. All
    /// other nodes are its fallbacks. This placement never changes between releases.
    ///
    /// ```
    /// # use quorate_ring::{Ring, RingNode};
    /// let nodes = ["a1", "a2", "b1", "b2"].map(RingNode::new).to_vec();
    /// let ring = Ring::new(nodes, 64, 2)?.with_groups(|id| Some(id[..1].to_owned()))?;
    /// assert!(ring.co_owned(&"a1", &"b1").is_empty());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Returns a [`GroupError`] for the first problem found in the groups.
    pub fn with_groups(self, group_of: impl Fn(&I) -> Option<String>) -> Result<Self, GroupError> {
        let spreads_zones = self.spreads_zones;
        let groups = groups::names(&self.nodes, group_of)?;
        self.arranged(spreads_zones, groups)
    }

    /// The ring of the same nodes with these placement options.
    fn arranged(mut self, spreads_zones: bool, groups: Vec<String>) -> Result<Self, GroupError> {
        if (self.spreads_zones, &self.groups) == (spreads_zones, &groups) {
            return Ok(self);
        }
        if self.spreads_zones || self.has_groups() {
            self = Self::new(self.nodes, self.vnodes, self.owners).expect("it is a ring already");
        }
        if !groups.is_empty() {
            let checked = Groups::new(&self.nodes, &groups, self.vnodes, self.owners)?;
            self.circle =
                self.circle.into_grouped(&checked.into_arcs(spreads_zones), self.nodes.len());
        } else if spreads_zones {
            self.circle.spread_zones(&number_zones(&self.nodes).0, self.owners);
        }
        let hash = fingerprint::of(&self.nodes, &groups, self.vnodes, self.owners);
        Ok(Self {
            fingerprint: if spreads_zones { !hash } else { hash },
            shares_domain: domains::shared(&self.nodes, &groups, self.owners),
            spreads_zones,
            groups,
            ..self
        })
    }

    /// Whether the ring has [replica groups](Self::with_groups).
    pub fn has_groups(&self) -> bool {
        !self.groups.is_empty()
    }

    /// The name of the node's [replica group](Self::with_groups), if it has one.
    pub fn group_of(&self, id: &I) -> Option<&str> {
        self.groups.get(usize::from(self.number_of(id)?)).map(String::as_str)
    }

    /// Whether the owners are [spread evenly](Self::with_spread_zones) over the zones.
    pub const fn spreads_zones(&self) -> bool {
        self.spreads_zones
    }

    /// Checks whether [`new`](Self::new) accepts these arguments, without building the ring. The
    /// cost does not depend on the number of vnodes.
    ///
    /// # Errors
    /// Returns the [`RingError`] that `new` would return.
    pub fn validate(
        mut nodes: Vec<RingNode<I>>,
        vnodes: u32,
        owners: usize,
    ) -> Result<(), RingError> {
        nodes.sort_by(|a, b| a.id.as_ref().cmp(b.id.as_ref()));
        check(&nodes, vnodes, owners)
    }

    /// Checks whether [`with_groups`](Self::with_groups) would succeed, without building the ring. The other arguments must have
    /// passed [`validate`](Self::validate).
    #[doc(hidden)]
    pub fn validate_groups(
        nodes: &[RingNode<I>],
        vnodes: u32,
        owners: usize,
        group_of: impl Fn(&I) -> Option<String>,
    ) -> Result<(), GroupError> {
        Groups::new(nodes, &groups::names(nodes, group_of)?, vnodes, owners).map(drop)
    }

    /// The first node in the preference list of `token`.
    #[inline]
    pub fn primary(&self, token: u64) -> &I {
        let vnode = self.circle.find(token);
        &self.nodes[usize::from(vnode.near[0])].id
    }

    /// The first node in the preference list of `key`.
    #[inline]
    pub fn primary_of_key(&self, key: &[u8]) -> &I {
        self.primary(token(key))
    }

    /// Returns the owners of `token`, in preference order. The first four owners are precomputed,
    /// so finding them takes a single lookup.
    #[inline(always)]
    pub fn owners_of(&self, token: u64) -> Preference<'_, I> {
        Preference::new(self, self.circle.find(token), self.owners)
    }

    /// The owners of the key, in preference order.
    #[inline(always)]
    pub fn owners_of_key(&self, key: &[u8]) -> Preference<'_, I> {
        self.owners_of(token(key))
    }

    /// All nodes in the preference order of `token`: its owners, then the fallbacks.
    ///
    /// The first four nodes are precomputed and take a single lookup. Later nodes are found by
    /// walking the ring.
    #[inline(always)]
    pub fn preference(&self, token: u64) -> Preference<'_, I> {
        Preference::new(self, self.circle.find(token), self.nodes.len())
    }

    /// All nodes in the preference order of the key: its owners, then the fallbacks.
    #[inline(always)]
    pub fn preference_of_key(&self, key: &[u8]) -> Preference<'_, I> {
        self.preference(token(key))
    }

    /// Whether the node is one of the owners of `token`.
    pub fn owns(&self, id: &I, token: u64) -> bool {
        self.owners_of(token).any(|owner| owner.as_ref() == id.as_ref())
    }

    /// The number of vnodes that the node has after its weight is applied, or 0 if it is not on the
    /// ring.
    pub fn vnodes_of(&self, id: &I) -> u32 {
        self.number_of(id).map_or(0, |number| self.nodes[usize::from(number)].vnodes(self.vnodes))
    }

    /// A node's index in [`nodes`](Self::nodes).
    pub(crate) fn number_of(&self, id: &I) -> Option<u16> {
        let place = self.nodes.binary_search_by(|node| node.id.as_ref().cmp(id.as_ref())).ok()?;
        Some(u16::try_from(place).expect("a ring has at most 1,024 nodes"))
    }
}

impl<I> Ring<I> {
    /// The nodes, sorted by the bytes of their ids.
    pub fn nodes(&self) -> &[RingNode<I>] {
        &self.nodes
    }

    /// The number of virtual nodes (vnodes) for a node of weight 1.
    pub fn vnodes(&self) -> u32 {
        self.vnodes
    }

    /// The number of owners per key.
    pub fn owners(&self) -> usize {
        self.owners
    }

    /// A hash of all inputs that determine placement. Compare fingerprints to check that two rings
    /// place every key on the same nodes.
    ///
    /// The fingerprint is the 64-bit XXH3 hash, seeded with
    /// [`FINGERPRINT_SEED`](crate::FINGERPRINT_SEED), of the fields below. Numbers are
    /// little-endian. The format never changes between releases.
    ///
    /// 1. The placement method number, which is 1, or 2 with groups (4 bytes).
    /// 2. [`KEY_SEED`](crate::KEY_SEED) and [`VNODE_SEED`](crate::VNODE_SEED) (8 bytes each).
    /// 3. The number of vnodes for a node of weight 1, the number of owners, and the number of
    ///    nodes (4 bytes each).
    /// 4. For each node, in id order: the id's length (4 bytes) and the id; a 0 byte if there is no
    ///    zone, or else a 1 byte, the zone's length (4 bytes) and the zone; and the weight as an
    ///    IEEE 754 double (8 bytes).
    /// 5. With groups, for each node in id order: the length of its group's name (4 bytes) and the name.
    pub fn fingerprint(&self) -> u64 {
        self.fingerprint
    }
}

/// Prints the inputs that determine the ring and omits its thousands of vnodes.
impl<I: fmt::Debug> fmt::Debug for Ring<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ring")
            .field("nodes", &self.nodes)
            .field("groups", &self.groups)
            .field("vnodes", &self.vnodes)
            .field("owners", &self.owners)
            .field("fingerprint", &format_args!("{:#018x}", self.fingerprint))
            .finish_non_exhaustive()
    }
}

/// Validates the arguments of [`Ring::new`]. `nodes` must be sorted by id.
fn check<I: AsRef<[u8]>>(
    nodes: &[RingNode<I>],
    vnodes: u32,
    owners: usize,
) -> Result<(), RingError> {
    let name = |node: &RingNode<I>| String::from_utf8_lossy(node.id.as_ref()).into_owned();
    if nodes.is_empty() {
        return Err(RingError::NoNodes);
    }
    if nodes.len() > MAX_NODES {
        return Err(RingError::TooManyNodes { nodes: nodes.len() });
    }
    if !(1..=MAX_VNODES).contains(&vnodes) {
        return Err(RingError::Vnodes { vnodes });
    }
    if !(1..=nodes.len()).contains(&owners) {
        return Err(RingError::Owners { owners, nodes: nodes.len() });
    }
    for node in nodes {
        let len_bytes = node.id.as_ref().len();
        if !(1..=MAX_ID_BYTES).contains(&len_bytes) {
            return Err(RingError::IdLength { len_bytes });
        }
        let zone_bytes = node.zone.as_ref().map_or(1, String::len);
        if !(1..=MAX_ZONE_BYTES).contains(&zone_bytes) {
            return Err(RingError::ZoneLength { id: name(node), len_bytes: zone_bytes });
        }
        // Every comparison with NaN is false, so this also rejects NaN.
        if !(node.weight > 0.0 && node.weight <= MAX_WEIGHT) {
            return Err(RingError::Weight { id: name(node), weight: node.weight });
        }
    }
    if let Some(pair) = nodes.windows(2).find(|pair| pair[0].id.as_ref() == pair[1].id.as_ref()) {
        return Err(RingError::DuplicateId { id: name(&pair[0]) });
    }
    // The sum cannot overflow: there are at most 1,024 nodes with at most 409,600 vnodes each.
    let all = nodes.iter().map(|node| node.vnodes(vnodes)).sum();
    if all > MAX_RING_VNODES {
        return Err(RingError::TooManyVnodes { vnodes: all });
    }
    Ok(())
}

/// Numbers the zones. Returns the zone number of each node, and the number of zones.
pub(crate) fn number_zones<I>(nodes: &[RingNode<I>]) -> (Vec<u16>, usize) {
    let mut known = BTreeMap::new();
    let mut zones = 0;
    let mut fresh = || {
        zones += 1;
        zones - 1
    };
    let zone_of = nodes
        .iter()
        .map(|node| match &node.zone {
            Some(zone) => *known.entry(zone.as_str()).or_insert_with(&mut fresh),
            None => fresh(),
        })
        .collect();
    (zone_of, usize::from(zones))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn nodes(ids: &[&'static str]) -> Vec<RingNode<&'static str>> {
        ids.iter().map(|&id| RingNode::new(id)).collect()
    }

    #[test]
    fn each_kind_of_bad_input_has_its_error() {
        let refused = |nodes, vnodes, owners| Ring::new(nodes, vnodes, owners).unwrap_err();
        let many = (0..1_025).map(|i| RingNode::new(i.to_string())).collect();
        assert_eq!(Ring::new(many, 1, 1).unwrap_err(), RingError::TooManyNodes { nodes: 1_025 });
        assert_eq!(refused(vec![], 1, 1), RingError::NoNodes);
        assert_eq!(refused(nodes(&["a"]), 0, 1), RingError::Vnodes { vnodes: 0 });
        assert_eq!(refused(nodes(&["a"]), 4_097, 1), RingError::Vnodes { vnodes: 4_097 });
        assert_eq!(refused(nodes(&["a"]), 1, 0), RingError::Owners { owners: 0, nodes: 1 });
        assert_eq!(refused(nodes(&["a"]), 1, 2), RingError::Owners { owners: 2, nodes: 1 });
        assert_eq!(refused(nodes(&["a", ""]), 1, 1), RingError::IdLength { len_bytes: 0 });
        let long = Ring::new(vec![RingNode::new("x".repeat(256))], 1, 1).unwrap_err();
        assert_eq!(long, RingError::IdLength { len_bytes: 256 });
        let twice = RingError::DuplicateId { id: "b".into() };
        assert_eq!(refused(nodes(&["b", "a", "b"]), 1, 1), twice);
        let zone = refused(vec![RingNode::new("a").with_zone("")], 1, 1);
        assert_eq!(zone, RingError::ZoneLength { id: "a".into(), len_bytes: 0 });
        for weight in [0.0, -1.0, 100.1, f64::INFINITY, f64::NAN] {
            let found = refused(vec![RingNode::new("a").with_weight(weight)], 1, 1);
            assert_matches!(found, RingError::Weight { .. }, "{weight}: {found:?}");
        }
        let heavy = (0..11).map(|i| RingNode::new(i.to_string()).with_weight(100.0)).collect();
        let found = Ring::new(heavy, 4_096, 1).unwrap_err();
        assert_eq!(found, RingError::TooManyVnodes { vnodes: 11 * 409_600 });
    }

    #[test]
    fn validate_agrees_with_new() {
        for ids in [&["b", "a"][..], &["b", "a", "b"], &["a"], &[]] {
            for vnodes in [0, 8] {
                let built = Ring::new(nodes(ids), vnodes, 2).map(drop);
                assert_eq!(Ring::validate(nodes(ids), vnodes, 2), built, "{ids:?}, {vnodes}");
            }
        }
    }

    #[test]
    fn a_weight_gives_that_many_vnodes_rounded_and_at_least_one() {
        let weights = [("a", 1.0), ("b", 0.001), ("c", 2.5), ("d", 0.05)];
        let nodes = weights.map(|(id, weight)| RingNode::new(id).with_weight(weight)).to_vec();
        let ring = Ring::new(nodes, 10, 1).unwrap();
        assert_eq!(weights.map(|(id, _)| ring.vnodes_of(&id)), [10, 1, 25, 1]);
        assert_eq!(ring.vnodes_of(&"e"), 0);
        assert_eq!(ring.circle.len(), 37);
    }

    #[test]
    fn the_order_of_the_input_does_not_matter() {
        let ring = Ring::new(nodes(&["a", "b", "c"]), 16, 2).unwrap();
        let same = Ring::new(nodes(&["c", "a", "b"]), 16, 2).unwrap();
        assert_eq!(ring.fingerprint(), same.fingerprint());
        assert_eq!(ring.nodes(), same.nodes());
        assert!(ring.moved_to(&same).is_empty());
    }

    #[test]
    fn one_node_owns_everything() {
        let ring = Ring::new(nodes(&["a"]), 1, 1).unwrap();
        assert_eq!(ring.primary(0), &"a");
        assert_eq!(ring.preference(u64::MAX).collect::<Vec<_>>(), [&"a"]);
        assert_eq!(ring.owned_by(&"a"), [0..=u64::MAX]);
    }

    #[test]
    fn placement_is_frozen() {
        let ring = Ring::new(nodes(&["n1", "n2", "n3", "n4", "n5", "n6"]), 64, 3).unwrap();
        let orders = ["", "cat", "dog", "user:1"]
            .map(|key| ring.preference_of_key(key.as_bytes()).copied().collect::<String>());
        let frozen = ["n1n4n5n6n2n3", "n1n3n6n4n2n5", "n6n2n1n4n5n3", "n2n1n5n3n4n6"];
        assert_eq!(orders, frozen);
    }
}
