//! Keeps a command that reads all keys to one cluster. A listed address can belong to another one, if it was reused or its node
//! was started as a new cluster.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use futures_util::future::{join, join_all};
use quorate_client::internal::{ClusterView, get_json};
use tokio::time::timeout;

use super::{Nodes, health_timeout};

/// What a listed address has reported.
struct Surveyed {
    addr: String,
    cluster_id: Option<String>,
    is_ready: bool,
}

impl Nodes {
    /// Drops the addresses of other clusters than `wanted`, or than the one that most addresses have. Ready nodes come first, because
    /// one that is cut off from its peers lists only its own keys.
    pub(crate) async fn of_one_cluster(self, wanted: Option<&str>) -> Result<Self> {
        let mut nodes = join_all(self.addrs.iter().map(|addr| self.survey(addr))).await;
        let ids = nodes.iter().filter_map(|it| it.cluster_id.as_deref());
        let Some(id) = wanted.or(most_common(ids)).map(str::to_owned) else { return Ok(self) };
        nodes.retain(|node| {
            let is_foreign = node.cluster_id.as_ref().is_some_and(|it| *it != id);
            if is_foreign {
                tracing::warn!("ignoring {}, which belongs to another cluster", node.addr);
            }
            !is_foreign
        });
        ensure!(!nodes.is_empty(), "no listed address belongs to the cluster {id}");
        nodes.sort_by_key(|it| (!it.is_ready, it.cluster_id.is_none()));
        Self::new(nodes.into_iter().map(|it| it.addr).collect(), self.options)
    }

    async fn survey(&self, addr: &str) -> Surveyed {
        let within = health_timeout(false);
        let view = timeout(within, get_json::<ClusterView>(&self.client, addr, "/cluster"));
        let (view, ready) = join(view, timeout(within, self.client.get_text(addr, "/ready"))).await;
        let cluster_id = view.ok().and_then(|it| it.ok()?.cluster_id);
        Surveyed { addr: addr.to_owned(), cluster_id, is_ready: matches!(ready, Ok(Ok(_))) }
    }
}

/// The id that occurs most often, and among several such ids the one that occurs first.
pub(super) fn most_common<'a>(ids: impl Iterator<Item = &'a str> + Clone) -> Option<&'a str> {
    let mut counts = BTreeMap::<&str, usize>::new();
    ids.clone().for_each(|id| *counts.entry(id).or_default() += 1);
    ids.min_by_key(|id| std::cmp::Reverse(counts[id]))
}
