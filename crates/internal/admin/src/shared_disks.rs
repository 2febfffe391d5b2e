//! Groups nodes by their disk, so that its free space counts once.

use std::num::NonZeroU32;

use quorate_node::Usage;
use quorate_record::NodeId;

/// A file system, and the nodes that have their data on it.
pub(crate) struct Disk {
    id: Option<NonZeroU32>,
    pub(crate) nodes: Vec<NodeId>,
    /// The lowest of the nodes' measurements.
    pub(crate) free_bytes: u64,
}

/// The disks of some nodes. A node that does not identify its disk is assumed to have its own.
pub(crate) fn disks(usages: impl Iterator<Item = (NodeId, Usage)>) -> Vec<Disk> {
    let mut disks: Vec<Disk> = Vec::new();
    for (node, Usage { disk_id: id, free_bytes, .. }) in usages {
        match disks.iter_mut().find(|disk| id.is_some() && disk.id == id) {
            Some(disk) => {
                disk.nodes.push(node);
                disk.free_bytes = disk.free_bytes.min(free_bytes);
            }
            None => disks.push(Disk { id, nodes: vec![node], free_bytes }),
        }
    }
    disks
}
