//! Keeps a command that reads or replaces all keys to one cluster. A listed address can belong to another one, if it was reused or its node
//! was started as a new cluster.

use std::collections::BTreeMap;

use anyhow::{Result, bail, ensure};
use futures_util::future::{join, join_all};
use quorate_client::internal::{ClusterView, get_json};
use quorate_node::Level;
use tokio::time::timeout;

use super::{Nodes, health_timeout};

pub(super) const SPLIT: &str = "the listed addresses belong to different clusters, of which none has most of them; \
    correct the list, or name a node with --node";

/// The node at this address runs release 0.1, which the commands do not support.
#[derive(Debug, thiserror::Error)]
#[error(
    "{0} runs Quorate 0.1; use the binary of that release, or upgrade the cluster (docs/upgrade.md)"
)]
pub(crate) struct Outdated(pub(super) String);

/// The cluster ids that the listed addresses have reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Vote<'a> {
    /// More than half of the addresses have this id.
    Majority(&'a str),
    /// Fewer have responded, and all with this id.
    Unopposed(&'a str),
    Split,
    Empty,
}

/// What a listed address has reported.
struct Surveyed {
    addr: String,
    cluster_id: Option<String>,
    is_ready: bool,
    /// Whether the configuration lists another node or another cluster's name for it.
    is_misplaced: bool,
    /// Whether it runs a release whose interface the commands no longer support.
    is_outdated: bool,
}

impl Nodes {
    /// Drops the addresses of other clusters than `wanted`, or than the one that most addresses have. Ready nodes come first, because
    /// one that is cut off from its peers lists only its own keys.
    pub(crate) async fn of_one_cluster(self, wanted: Option<&str>) -> Result<Self> {
        let mut nodes = join_all(self.addrs.iter().map(|addr| self.survey(addr))).await;
        // Otherwise such a node would win the vote while the listed cluster is down.
        for node in nodes.extract_if(.., |node| node.is_misplaced) {
            tracing::warn!(
                "ignoring {}, which is not the node that the configuration lists",
                node.addr
            );
        }
        ensure!(!nodes.is_empty(), "no listed address belongs to the configured cluster");
        let ids = nodes.iter().filter_map(|it| it.cluster_id.as_deref());
        let id = match (wanted, Vote::of(ids, nodes.len())) {
            (Some(id), _) | (None, Vote::Majority(id) | Vote::Unopposed(id)) => id.to_owned(),
            (None, Vote::Split) => bail!("{SPLIT}"),
            (None, Vote::Empty) => String::new(),
        };
        nodes.retain(|node| {
            let is_foreign = node.cluster_id.as_ref().is_some_and(|it| *it != id);
            if is_foreign {
                tracing::warn!("ignoring {}, which belongs to another cluster", node.addr);
            }
            !is_foreign
        });
        ensure!(!nodes.is_empty(), "no listed address belongs to the cluster {id}");
        // Skip a node that was missed in the upgrade, as long as an upgraded one responds.
        let outdated = Vec::from_iter(nodes.extract_if(.., |node| node.is_outdated));
        let has_upgraded_node = nodes.iter().any(|node| node.cluster_id.is_some());
        if !has_upgraded_node && let Some(node) = outdated.first() {
            bail!(Outdated(node.addr.clone()));
        }
        for node in outdated {
            tracing::warn!("ignoring {}, which still runs Quorate 0.1", node.addr);
        }
        nodes.sort_by_key(|it| (!it.is_ready, it.cluster_id.is_none()));
        Self::new(nodes.into_iter().map(|it| it.addr).collect(), self.options())
    }

    async fn survey(&self, addr: &str) -> Surveyed {
        let within = health_timeout(false);
        let view = timeout(within, get_json::<ClusterView>(&self.client, addr, "/cluster"));
        let (view, ready) = join(view, timeout(within, self.client.get_text(addr, "/ready"))).await;
        let view = view.ok().and_then(Result::ok);
        Surveyed {
            addr: addr.to_owned(),
            is_misplaced: view.as_ref().is_some_and(|it| self.contradicts_config(addr, it)),
            is_outdated: view.as_ref().is_some_and(|it| it.level < Level::OLDEST.number()),
            cluster_id: view.and_then(|it| it.cluster_id),
            is_ready: matches!(ready, Ok(Ok(_))),
        }
    }

    fn contradicts_config(&self, addr: &str, view: &ClusterView) -> bool {
        let Some(config) = &self.listed_in else { return false };
        let has_other_name =
            config.cluster.as_ref().zip(view.name.as_ref()).is_some_and(|it| it.0 != it.1);
        // An address can be that of a proxy or of a process with several nodes, so any member may respond at it.
        let mut listed = config.nodes.iter().filter(|node| node.addr.to_string() == addr);
        let is_stranger = listed.any(|node| view.nodes.iter().all(|it| it.id != node.id.as_str()));
        has_other_name || is_stranger
    }
}

impl<'a> Vote<'a> {
    pub(super) fn of(ids: impl Iterator<Item = &'a str>, addrs: usize) -> Self {
        let mut counts = BTreeMap::<&str, usize>::new();
        ids.for_each(|id| *counts.entry(id).or_default() += 1);
        match counts.iter().max_by_key(|(_, count)| **count) {
            Some((id, count)) if 2 * count > addrs => Self::Majority(id),
            Some((id, _)) if counts.len() == 1 => Self::Unopposed(id),
            Some(_) => Self::Split,
            None => Self::Empty,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn differing_ids_need_a_majority_of_the_listed_addresses() {
        let vote = |ids: &'static str| Vote::of(ids.split_whitespace(), 3);
        let expected = [Vote::Majority("b"), Vote::Unopposed("a"), Vote::Split, Vote::Empty];
        assert_eq!(["a b b", "a", "a b", ""].map(vote), expected);
    }
}
