//! Keeps a node from migrating its data directory while a member still runs release 0.1.
//!
//! The two generations cannot talk to each other, so a rolling restart would take the cluster down half way, with no way back.

use std::{path::Path, time::Duration};

use futures_util::future::join_all;
use quorate_config::ClusterConfig;
use quorate_record::NodeId;
use quorate_runtime::NodeAddresses;
use quorate_storage::Meta;
use quorate_transport::{
    Address, DialError, Identity, Protocol, Resolver, StreamOptions, Trust, dial,
};
use tokio::time::timeout;

/// A member that takes longer counts as stopped.
const RESPONDS_WITHIN: Duration = Duration::from_secs(2);
/// Every release of 0.1 has these words in its rejection of our handshake. It checks the node's id and cluster first.
const OTHER_PROTOCOL: &str = "speaks protocols";

/// Returns the members that still run 0.1, among those in the configuration and those that the directory `dir` knows.
pub(crate) async fn find(
    meta: Meta,
    dir: &Path,
    config: &ClusterConfig,
    trust: &Trust,
    resolver: &dyn Resolver,
) -> Vec<NodeId> {
    let identity = Identity {
        node: meta.node,
        incarnation: meta.incarnation,
        fingerprint: meta.cluster,
        newest: Protocol::NEWEST,
    };
    let configured = config.nodes.iter().map(|node| (node.id, NodeAddresses::from(node)));
    let peers = configured.chain(NodeAddresses::all_saved(dir)).filter(|(id, _)| *id != meta.node);
    let checks = peers.map(async |(peer, addresses)| {
        let check = is_old(peer, addresses.for_peers(), &identity, trust, resolver);
        (timeout(RESPONDS_WITHIN, check).await == Ok(true)).then_some(peer)
    });
    let mut old = Vec::from_iter(join_all(checks).await.into_iter().flatten());
    old.sort_unstable();
    old.dedup();
    old
}

async fn is_old(
    peer: NodeId,
    address: &Address,
    identity: &Identity,
    trust: &Trust,
    resolver: &dyn Resolver,
) -> bool {
    let addrs = address.resolve(resolver).await.unwrap_or_default();
    for addr in addrs {
        let dialed = dial(addr, peer, identity, trust, StreamOptions::default()).await;
        if matches!(dialed, Err(DialError::Refused { detail, .. }) if detail.contains(OTHER_PROTOCOL))
        {
            return true;
        }
    }
    false
}
