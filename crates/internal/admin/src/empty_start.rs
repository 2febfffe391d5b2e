//! Warns if a node would take its cluster for a new one after it has lost its disk.
//!
//! By then the node has nothing left from which it could tell, so the operator must correct its options in advance.

use quorate_record::NodeId;

/// The options that decide what a node does if it starts with an empty data directory.
#[derive(Clone, Copy, Debug)]
pub struct EmptyStart {
    /// Whether the node joins through a member, whatever its configuration lists.
    pub joins: bool,
    /// Whether the configuration lists other nodes.
    pub lists_peers: bool,
    /// `--new-cluster` was passed again after the first start, so it is probably in a unit file.
    pub keeps_new_cluster: bool,
}

impl EmptyStart {
    /// The warning for the node `own` of a cluster with other members. `lists_peers` is from the latest reload, if there was one.
    pub(super) fn warning(self, own: NodeId, lists_peers: Option<bool>) -> Option<String> {
        if !self.joins && !lists_peers.unwrap_or(self.lists_peers) {
            return Some(format!(
                "The configuration of {own} lists no other member, so it could found a second cluster if it lost its disk. Update its \
                 nodes.json with `quorate layout --print-config` and reload it, and remove --new-cluster if it still has that option."
            ));
        }
        self.keeps_new_cluster.then(|| {
            format!(
                "{own} still runs with --new-cluster, so it could take the cluster for a new one if it lost its disk. Remove the option, \
                 and restart it after `quorate ok-to-stop {own}`."
            )
        })
    }
}
