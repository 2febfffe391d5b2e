//! Asks the peers of a node with an empty data directory whether it has run before.

use std::time::Duration;

use anyhow::Result;
use futures_util::future::join_all;
use quorate_client::{ClientOptions, Token, internal::NodeStatus};
use quorate_record::NodeId;
use quorate_server::config::{ClusterConfig, ClusterNode};
use tokio::time::timeout;

use super::{Nodes, Target, block_on};
use crate::tls::Speaking;

/// Peers that take longer are passed over, because a new cluster must start with some of its machines missing.
const RESPONDS_WITHIN: Duration = Duration::from_secs(1);

/// Returns a configured peer that knows an earlier run of node `id`, if one responds.
pub fn witness_of_earlier_run(id: NodeId, config: &ClusterConfig) -> Result<Option<NodeId>> {
    let Some(own) = config.nodes.iter().find(|node| node.id == id) else { return Ok(None) };
    let peers = config.nodes.iter().filter(|node| node.id != id);
    let requests = peers.map(|peer| async move {
        let status = status_of(peer, id, config).await?;
        knows_earlier_run(&status, own).then_some(peer.id)
    });
    block_on(async { Ok(join_all(requests).await.into_iter().flatten().next()) })
}

/// Requests the status of `peer` with the credentials of node `own`. The node reports invalid ones when it starts.
async fn status_of(peer: &ClusterNode, own: NodeId, config: &ClusterConfig) -> Option<NodeStatus> {
    let addr = peer.operated_at().to_string();
    let files = config.tls.as_ref().map(|files| files.of(own));
    let certificate = files.as_ref().map(|files| (files.cert.as_path(), files.key.as_path()));
    let speaking = Speaking { node: &addr, ca: None, own: Some(certificate) };
    let credential = config.access.cluster_secrets.first().or(config.access.operators.first());
    let options = ClientOptions {
        operator_token: credential.and_then(|it| Token::new(it)),
        ..speaking.options(Some(config)).ok()?
    };
    let nodes = Nodes::new(vec![addr.clone()], options).ok()?;
    let contact = nodes.contact(&Target { id: Some(peer.id.to_string()), addr });
    Some(timeout(RESPONDS_WITHIN, contact).await.ok()?.ok()?.status)
}

fn knows_earlier_run(status: &NodeStatus, own: &ClusterNode) -> bool {
    let Some(view) = status.peers.get(own.id.as_str()) else { return false };
    // A listed address may belong to another cluster, whose nodes have the same ids.
    let addrs = [&own.addr, own.dialled()].map(|addr| Some(addr.to_string()));
    // A restarted peer has forgotten the incarnation, but an id is confirmed only after all members have run.
    let has_run = view.incarnation.is_some() || status.cluster_id_confirmed == Some(true);
    addrs.contains(&view.addr) && has_run
}
