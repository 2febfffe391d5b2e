//! Asks the peers of a node with an empty data directory whether it has run before.

use std::{path::Path, time::Duration};

use futures_util::future::join_all;
use quorate_client::internal::{NodeStatus, from_json};
use quorate_config::{ClusterConfig, ClusterNode};
use quorate_record::NodeId;
use tokio::time::timeout;

use super::member::{client, credential};

/// Peers that take longer are passed over, because a new cluster must start with some of its machines missing.
const RESPONDS_WITHIN: Duration = Duration::from_secs(1);

/// A node without data was to declare its cluster new, but has probably lost its disk.
#[derive(Debug, thiserror::Error)]
#[error("the cluster is not new: {witness} knows an earlier run of {node}")]
pub struct EarlierRun {
    node: NodeId,
    witness: NodeId,
}

/// Checks that node `id`, whose data directory is `dir`, may declare its cluster new.
///
/// Call this before the declaration, which is durable. A directory with data ignores the declaration, and needs no check.
///
/// # Errors
/// [`EarlierRun`] if a configured peer responds, and knows that the node has run before.
pub async fn check_first_run(
    id: NodeId,
    config: &ClusterConfig,
    dir: &Path,
) -> Result<(), EarlierRun> {
    let Some(own) = config.node(id).filter(|_| !dir.join("meta").exists()) else { return Ok(()) };
    let peers = config.nodes.iter().filter(|node| node.id != id);
    let requests = peers.map(|peer| async move {
        let status = status_of(peer, id, config).await?;
        knows_earlier_run(&status, own).then_some(peer.id)
    });
    let witness = join_all(requests).await.into_iter().flatten().next();
    witness.map_or(Ok(()), |witness| Err(EarlierRun { node: id, witness }))
}

/// Requests the status of `peer` with the credentials of node `own`. The node reports invalid ones when it starts.
async fn status_of(peer: &ClusterNode, own: NodeId, config: &ClusterConfig) -> Option<NodeStatus> {
    let addr = peer.operated_at().to_string();
    let client = client(&addr, own, config, credential(config)).ok()?;
    let json = timeout(RESPONDS_WITHIN, client.status(&addr)).await.ok()?.ok()?;
    // A loopback address reaches the node on this machine, which may be a different one.
    from_json::<NodeStatus>(&json).ok().filter(|status| status.node == peer.id.as_str())
}

fn knows_earlier_run(status: &NodeStatus, own: &ClusterNode) -> bool {
    let Some(view) = status.peers.get(own.id.as_str()) else { return false };
    // A listed address may belong to another cluster, whose nodes have the same ids.
    let addrs = [&own.addr, own.dialled()].map(|addr| Some(addr.to_string()));
    // A restarted peer has forgotten the incarnation, but an id is confirmed only after all members have run.
    let has_run = view.incarnation.is_some() || status.cluster_id_confirmed == Some(true);
    addrs.contains(&view.addr) && has_run
}
