//! The ring and the layout that a configuration describes.

use quorate_layout::{Layout, LayoutError, LayoutNode, MAX_ADDR_BYTES};
use quorate_record::NodeId;
use quorate_ring::{Ring, RingNode};

use super::{ClusterConfig, ClusterNode};

/// The ring entry (id, weight and zone) of a configured node.
fn place(node: &ClusterNode) -> RingNode<NodeId> {
    let place = RingNode::new(node.id).with_weight(node.weight);
    match &node.zone {
        Some(zone) => place.with_zone(zone),
        None => place,
    }
}

/// The cluster's initial layout.
pub fn founding_layout(config: &ClusterConfig) -> Result<Layout, LayoutError> {
    let nodes = config.nodes.iter().map(|node| {
        let addr = Some(node.dialled().to_string()).filter(|addr| addr.len() <= MAX_ADDR_BYTES);
        LayoutNode::new(place(node)).at(addr).in_group(node.group.clone())
    });
    let layout = Layout::new(nodes.collect(), config.vnodes, config.n, config.r, config.w)?;
    Ok(layout.with_spread_zones(config.spread_zones))
}

/// A hash of the ring settings that all nodes of a cluster must agree on. Every data directory
/// stores it.
///
/// # Errors
/// If the configured nodes do not form a valid ring. Invalid replica groups, which a parsed configuration never has, leave keys
/// without owners, and are reported as [`RingError::Owners`](quorate_ring::RingError::Owners).
pub fn fingerprint(config: &ClusterConfig) -> Result<u64, quorate_ring::RingError> {
    let ring = ring_without_groups(config)?
        .with_groups(|id| config.node(*id)?.group.clone())
        .map_err(|_| quorate_ring::RingError::Owners { owners: config.n, nodes: 0 })?;
    Ok(ring.fingerprint())
}

/// The ring of the configured nodes, whatever their replica groups are.
pub fn ring_without_groups(
    config: &ClusterConfig,
) -> Result<Ring<NodeId>, quorate_ring::RingError> {
    let nodes = config.nodes.iter().map(place);
    Ok(Ring::new(nodes.collect(), config.vnodes, config.n)?.with_spread_zones(config.spread_zones))
}
