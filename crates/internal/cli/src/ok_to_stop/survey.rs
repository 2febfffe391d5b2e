//! Requests the layout, and the state of every member.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use futures_util::future::join_all;
use quorate_client::{
    ClientError,
    internal::{ClusterView, LayoutView, NodeStatus, PeerView, get_json},
};

use super::selection::Selection;
use crate::{
    nodes::{Nodes, Target},
    status::{self, Entry},
};

/// The state of a cluster.
pub(super) struct Survey {
    /// The latest layout that a member knows.
    pub(super) layout: LayoutView,
    pub(super) members: BTreeMap<String, Member>,
    pub(super) outsiders: BTreeMap<String, Outsider>,
}

/// A node that is to be stopped, responds, and is not a member.
#[derive(Default)]
pub(super) struct Outsider {
    pub(super) addr: String,
    /// The layout according to this node.
    pub(super) layout: LayoutView,
}

pub(super) struct Member {
    /// `None` if the node has not sent it, for example because its `admin_addr` is a loopback address.
    pub(super) status: Option<NodeStatus>,
    /// The members according to a ready node that has not sent its status. `None` if the token does not allow `/cluster`.
    pub(super) cluster: Option<ClusterView>,
    /// The result of `/ready`, or else a clause such as `is down`. Only that page shows that a node is stopping.
    pub(super) readiness: Result<(), String>,
}

impl Survey {
    /// What the members report about one of their peers.
    pub(super) fn views_of(&self, id: &str) -> impl Iterator<Item = &PeerView> {
        self.members.values().filter_map(move |member| member.status.as_ref()?.peers.get(id))
    }

    /// Requests the pages.
    pub(super) async fn take(nodes: &Nodes, stopping: &Selection) -> Result<Self> {
        let entries = status::collect(nodes).await?;
        let responding = entries.values().filter(|entry| entry.responds());
        let latest = responding.max_by_key(|it| (it.status.epoch, it.status.member));
        let layout = layout_of(nodes, latest.context("no node responds")?).await?;

        let (members, others): (Vec<_>, Vec<_>) =
            entries.iter().partition(|(_, entry)| entry.status.member);
        let mut outsiders = BTreeMap::new();
        for (id, entry) in
            others.into_iter().filter(|(id, it)| stopping.includes(id, &it.status.addr))
        {
            let addr = entry.status.addr.clone();
            let layout = layout_of(nodes, entry).await?;
            outsiders.insert(id.clone(), Outsider { addr, layout });
        }
        let members = members.into_iter().map(|(id, entry)| async move {
            let status = entry.responds().then(|| entry.status.clone());
            let main = || Target { id: Some(id.clone()), addr: entry.status.addr.clone() };
            let target = entry.target.clone().unwrap_or_else(main);
            let readiness = readiness(nodes, &target, entry).await;
            let cluster = match (&status, &readiness) {
                (None, Ok(())) => cluster_of(nodes, &target).await,
                _ => None,
            };
            (id.clone(), Member { status, cluster, readiness })
        });
        Ok(Self { layout, members: join_all(members).await.into_iter().collect(), outsiders })
    }
}

async fn layout_of(nodes: &Nodes, entry: &Entry) -> Result<LayoutView> {
    let target = entry.target.as_ref().context("the node does not respond")?;
    let layout = get_json(&nodes.client_for(target)?, &target.addr, "/admin/layout").await;
    layout.with_context(|| format!("cannot get the layout from {}", target.addr))
}

async fn cluster_of(nodes: &Nodes, target: &Target) -> Option<ClusterView> {
    get_json(&nodes.client_for(target).ok()?, &target.addr, "/cluster").await.ok()
}

async fn readiness(nodes: &Nodes, target: &Target, entry: &Entry) -> Result<(), String> {
    if entry.is_down {
        return Err("is down".to_owned());
    }
    let ready = async { nodes.client_for(target)?.get_text(&target.addr, "/ready").await };
    ready.await.map(drop).map_err(|error| match error {
        ClientError::Unavailable { detail, .. } if entry.responds() => {
            format!("is not ready: {detail}")
        }
        error => format!("fails the check of {}/ready: {error}", target.addr),
    })
}
