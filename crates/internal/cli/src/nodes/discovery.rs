//! Finds a running member for operator requests, starting from the addresses that a command was given.

use std::time::Duration;

use anyhow::{Error, Result, anyhow, bail};
use futures_util::{StreamExt, future::join_all, stream};
use quorate_client::{
    Client, ClientError,
    internal::{NodeStatus, PeerView, from_json},
};
use quorate_node::Level;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::{
    Nodes, health_timeout, is_loopback, no_node_responds,
    one_cluster::{Outdated, SPLIT, Vote},
    unless_dead,
};
use crate::tls;

/// How long to wait for all nodes to save a new epoch.
const SYNCED_WITHIN: Duration = Duration::from_secs(3);
const CHECK_SYNCED_EVERY: Duration = Duration::from_millis(20);
const MAX_CONCURRENT_CHECKS: usize = 32;

/// An address for operator requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    /// The node expected there, if another node reported the address.
    pub(crate) id: Option<String>,
    pub(crate) addr: String,
}

impl AsRef<str> for Target {
    fn as_ref(&self) -> &str {
        &self.addr
    }
}

/// A node that has just responded, and a client for further requests to it.
pub(crate) struct Contact {
    pub(crate) addr: String,
    pub(crate) client: Client,
    /// The node's `/admin/status`.
    pub(crate) status: NodeStatus,
    /// The status as it was sent, with any fields that this version does not know.
    pub(crate) json: Value,
}

/// Tracks the members of a cluster, so that a command can continue at another node when one stops.
pub(crate) struct Finder<'a> {
    nodes: &'a Nodes,
    /// The addresses to try, starting with the member that responded last.
    targets: Vec<Target>,
    /// The highest epoch that a node has saved, or `None` if no node has responded yet.
    saved_epoch: Option<u64>,
    /// The highest epoch that a node has learned. It may not be durable anywhere yet.
    learned_epoch: u64,
    /// If set, the nodes of other clusters are passed over.
    cluster_id: Option<String>,
    /// Whether most listed addresses have had that id.
    is_cluster_certain: bool,
}

/// Returns the id and the operator address of each peer in a node's status.
pub(crate) fn peers_of(status: &NodeStatus) -> impl Iterator<Item = (String, Target)> {
    status.peers.iter().map(|(id, peer)| {
        let addr = peer.admin_addr.as_deref().or(peer.addr.as_deref()).unwrap_or_default();
        (id.clone(), Target { id: Some(id.clone()), addr: addr.to_owned() })
    })
}

/// Whether a peer on another machine serves operators only on a loopback address.
pub(crate) fn has_local_admin_addr(peer: &PeerView) -> bool {
    let is_local = |addr: &Option<String>| addr.as_deref().is_some_and(is_loopback);
    is_local(&peer.admin_addr) && !is_local(&peer.addr)
}

impl Nodes {
    /// Creates a client for one address. With TLS, the certificate there must have the expected node id.
    pub(crate) fn client_for(&self, target: &Target) -> Result<Client, ClientError> {
        let options = match &target.id {
            Some(id) => tls::expecting(self.options(), &target.addr, id),
            None => self.options(),
        };
        let client = Client::fixed([&target.addr], options);
        client.map_err(|error| ClientError::Unavailable { detail: error.to_string(), acks: None })
    }

    /// Requests the status of one node. The future does not borrow `self`, so it can be spawned.
    pub(crate) fn contact(
        &self,
        target: &Target,
    ) -> impl Future<Output = Result<Contact, ClientError>> + use<> {
        let client = self.client_for(target);
        let Target { id, addr } = target.clone();
        async move {
            let client = client?;
            let json = client.status(&addr).await?;
            let status: NodeStatus = from_json(&json)?;
            if status.node.is_empty() {
                let detail = "the response is not the status of a node".to_owned();
                return Err(ClientError::BadAnswer { detail });
            }
            // A loopback address reaches the node on this machine, which may be a different one.
            if id.is_some_and(|id| status.node != id) {
                let detail = format!("{addr} is the address of node {:?}", status.node);
                return Err(ClientError::Unavailable { detail, acks: None });
            }
            Ok(Contact { addr, client, status, json })
        }
    }
}

impl<'a> Finder<'a> {
    pub(crate) fn new(nodes: &'a Nodes) -> Self {
        let targets = nodes.addrs.iter().map(|addr| Target { id: None, addr: addr.clone() });
        Self {
            nodes,
            targets: targets.collect(),
            saved_epoch: None,
            learned_epoch: 0,
            cluster_id: None,
            is_cluster_certain: false,
        }
    }

    /// The highest epoch that a node has reported, or `None` if no node has responded yet.
    pub(crate) fn epoch(&self) -> Option<u64> {
        self.saved_epoch.map(|saved| saved.max(self.learned_epoch))
    }

    /// Notes an epoch from `/admin/layout`. A node's `/admin/status` reports an epoch only once it is durable.
    pub(crate) fn note_epoch(&mut self, epoch: u64) {
        self.learned_epoch = self.learned_epoch.max(epoch);
    }

    /// Waits briefly until the nodes that respond have saved the latest known epoch. Until then, a node's backups and responses
    /// belong to the previous epoch.
    pub(crate) async fn until_all_have_synced(&self) {
        let synced = |target| async move {
            while let Ok(Ok(node)) =
                timeout(health_timeout(false), self.nodes.contact(target)).await
                && Some(node.status.epoch) < self.epoch()
            {
                sleep(CHECK_SYNCED_EVERY).await;
            }
        };
        let all = stream::iter(&self.targets).for_each_concurrent(MAX_CONCURRENT_CHECKS, synced);
        let _ = timeout(SYNCED_WITHIN, all).await; // a slow or unreachable node catches up later
    }

    /// Returns a member in the latest known epoch, which may be one that another node has reported. If no such
    /// member responds, returns the responding node with the highest epoch.
    pub(crate) async fn member(&mut self) -> Result<Contact> {
        self.search(true).await
    }

    /// Like [`Self::member`], but stays with the cluster to which most listed addresses belong. It moves on only if no node of that
    /// responds, and most listed addresses belong to another one.
    pub(crate) async fn member_of_one_cluster(&mut self) -> Result<Contact> {
        if self.is_cluster_certain
            && let Ok(member) = self.member().await
        {
            return Ok(member);
        }
        let contact = |addr: &String| {
            timeout(
                health_timeout(false),
                self.nodes.contact(&Target { id: None, addr: addr.clone() }),
            )
        };
        let contacts = join_all(self.nodes.addrs.iter().map(contact)).await;
        let ids =
            contacts.iter().flatten().flatten().filter_map(|it| it.status.cluster_id.as_deref());
        match (Vote::of(ids, contacts.len()), &self.cluster_id) {
            (Vote::Majority(id), _) => self.choose_cluster(id, true),
            (Vote::Unopposed(id), _) if !self.is_cluster_certain => self.choose_cluster(id, false),
            (Vote::Split, None) => bail!("{SPLIT}"),
            _ => {}
        }
        self.member().await
    }

    fn choose_cluster(&mut self, id: &str, is_certain: bool) {
        if self.cluster_id.as_deref() != Some(id) {
            self.cluster_id = Some(id.to_owned());
            self.saved_epoch = None;
        }
        self.is_cluster_certain = is_certain;
    }

    /// Like [`Self::member`], but tries only the addresses that the command was given.
    pub(crate) async fn listed(mut self) -> Result<Contact> {
        self.search(false).await
    }

    async fn search(&mut self, follows_peers: bool) -> Result<Contact> {
        let mut fallback = None::<Contact>;
        let mut outdated = None;
        let mut failures = Vec::new();
        let mut tried = 0;
        while let Some(target) = self.targets.get(tried).cloned() {
            tried += 1;
            let after = health_timeout(tried == self.targets.len());
            let contact = unless_dead(&mut self.targets[tried - 1..], self.nodes.contact(&target));
            let outcome = timeout(after, contact).await;
            let contact = match outcome.unwrap_or(Err(ClientError::TimedOut { after })) {
                Ok(contact)
                    if self.cluster_id.is_some()
                        && contact.status.cluster_id != self.cluster_id =>
                {
                    let detail = "it belongs to another cluster".to_owned();
                    failures.push((target.addr, ClientError::Unavailable { detail, acks: None }));
                    continue;
                }
                Ok(contact) if contact.status.level < Level::OLDEST.number() => {
                    outdated.get_or_insert(Outdated(target.addr));
                    continue;
                }
                Ok(contact) => contact,
                Err(error) => {
                    failures.push((target.addr, error));
                    continue;
                }
            };
            if follows_peers {
                peers_of(&contact.status).for_each(|(_, peer)| self.learn(peer));
            }
            self.saved_epoch = self.saved_epoch.max(Some(contact.status.epoch));
            if contact.status.member && Some(contact.status.epoch) == self.saved_epoch {
                self.targets[..tried].rotate_right(1);
                return Ok(contact);
            }
            if fallback.as_ref().is_none_or(|other| other.status.epoch < contact.status.epoch) {
                fallback = Some(contact);
            }
        }
        fallback.ok_or_else(|| outdated.map_or_else(|| explained(&failures), Error::from))
    }

    fn learn(&mut self, peer: Target) {
        match self.targets.iter_mut().find(|known| known.id == peer.id) {
            Some(known) => *known = peer,
            None => self.targets.push(peer),
        }
    }
}

/// Builds the error for a search in which no node returned its status. A rejection is more useful than the failures
/// of nodes that are down.
pub(crate) fn explained(failures: &[(String, ClientError)]) -> Error {
    let rejections = failures.iter().filter(|(_, error)| {
        matches!(error, ClientError::BadRequest { .. } | ClientError::BadAnswer { .. })
    });
    match rejections.min_by_key(|(_, error)| is_wrong_listener(error)) {
        Some((addr, error)) if is_wrong_listener(error) => anyhow!(
            "{addr} does not serve operator requests; pass the node's admin_addr to --node, or its nodes.json to --config"
        ),
        Some((addr, error)) => {
            Error::from(error.clone()).context(format!("cannot get the status of {addr}"))
        }
        None => no_node_responds(failures),
    }
}

/// Whether an operator request failed because it was sent to a node's client or peer address.
pub(crate) const fn is_wrong_listener(error: &ClientError) -> bool {
    matches!(error, ClientError::BadRequest { status: 404, .. })
}
