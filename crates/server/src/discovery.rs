//! Finds the cluster for a node that cannot connect to its peers with what it knows.

use std::time::Duration;

use quorate_admin::{Description, JoinError, describe};
use quorate_config::ClusterConfig;
use quorate_node::Node;
use quorate_record::NodeId;
use quorate_runtime::Handle;
use quorate_transport::Link;

const RETRY_AFTER: Duration = Duration::from_millis(500);

pub(crate) struct Discovery {
    pub(crate) handle: Handle,
    pub(crate) id: NodeId,
    pub(crate) config: ClusterConfig,
}

impl Discovery {
    /// Finds out which node is at `member`, so that this node can connect to it and learn the addresses of all others. Retries
    /// as long as some peer is not connected.
    pub(crate) async fn find_member(&self, member: &str) {
        loop {
            match self.describe(member).await {
                Ok(Description { node, peer_addr, .. }) => {
                    return self.handle.suggest_address(node, peer_addr);
                }
                Err(JoinError::Request { .. }) if !self.has_all_peers() => {}
                Err(_) => return,
            }
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }

    /// Completes with the cluster's fingerprint if this node has created its data directory from a configuration that was
    /// updated after a layout change. Peers reject it then, because it has derived its fingerprint from that list and not from the
    /// initial one.
    pub(crate) async fn find_other_fingerprint(&self) -> u64 {
        while self.is_blank() {
            tokio::time::sleep(RETRY_AFTER).await;
            let was_refused = |peer| self.handle.links().get(peer).is_some_and(Link::was_refused);
            for peer in self.config.nodes.iter().filter(|peer| was_refused(peer.id)) {
                let described = self.describe(&peer.dialled().to_string()).await;
                if let Ok(Description { node, fingerprint: Some(found), .. }) = described
                    && node == peer.id
                    && found != self.handle.fingerprint()
                    && self.is_blank()
                {
                    return found;
                }
            }
        }
        std::future::pending().await
    }

    async fn describe(&self, member: &str) -> Result<Description, JoinError> {
        describe(member, self.id, &self.config).await
    }

    /// Whether the node has no data, and has never been part of a cluster.
    fn is_blank(&self) -> bool {
        let is_unattached = |node: &Node| {
            node.epoch() == 0 && node.cluster_id().is_none_or(|id| !id.is_confirmed())
        };
        let store = self.handle.data_dir().store().stats();
        self.handle.inspect(is_unattached) && store.keys + store.tombstones == 0
    }

    fn has_all_peers(&self) -> bool {
        let peers: Vec<NodeId> = self.handle.inspect(|it| it.peers().map(|peer| peer.id).collect());
        let is_connected = |peer| self.handle.links().get(peer).is_some_and(Link::is_connected);
        !peers.is_empty() && peers.into_iter().all(is_connected)
    }
}
