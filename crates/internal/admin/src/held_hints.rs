//! Separates the hints for other nodes from the pending writes, which are stored as hints for a target that is not a node.

use quorate_node::Node;
use quorate_record::NodeId;

pub(crate) fn is_node(target: NodeId) -> bool {
    target != NodeId::of_pending_writes()
}

/// The number of hints that `node` holds for other nodes.
pub(crate) fn count(node: &Node, wall_ms: u64) -> u64 {
    node.hints().targets(wall_ms).filter(|it| is_node(it.target)).map(|it| it.count).sum()
}
