//! Finds the current members of a cluster, and chooses how to enumerate their keys.
//!
//! Reading each node's own keys at its peer address works at every feature level, and yields the order that is fastest
//! to import. It needs a settled layout and access to those addresses. Otherwise, the keys come from key listings.
//! So do the remaining keys if W nodes fail meanwhile, because a listing counts failures per key instead of per cluster.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

use anyhow::{Context, Result, anyhow, ensure};
use quorate_client::{
    Client, ClientError, GetOptions,
    internal::{ClusterView, LayoutView, MemberState, MemberView, Quorum, get_json},
};
use quorate_record::Key;
use quorate_server::config::ClusterConfig;
use quorate_transfer::{
    Export, Exported, LEDGER_PREFIX, TransferError, spare_for_listings, wait_for_transactions,
};
use tokio::task::JoinSet;

use crate::{
    args::{OperatorArgs, TokenArgs},
    database::Database,
    nodes::Nodes,
};

const INCOMPLETE: &str = "the export is incomplete";

/// A cluster that is ready to be exported.
pub(crate) struct Cluster {
    client: Arc<Client>,
    members: Members,
    /// The peer addresses that respond.
    peers: Vec<String>,
    /// Why the other members cannot be read directly.
    problems: Vec<String>,
}

/// The cluster's layout, from `GET /cluster`.
struct Members {
    /// The address of the node that reported it.
    source: String,
    cluster_id: Option<String>,
    nodes: Vec<Member>,
    quorum: Quorum,
    is_changing: bool,
    /// Identifies the placement of keys.
    fingerprint: Option<String>,
}

struct Member {
    id: String,
    client_addr: String,
    /// Whether the node is being rebuilt, and so may lack any key.
    is_recovering: bool,
}

impl Cluster {
    /// Finds the cluster with this `id`, or else the one that most listed addresses belong to.
    pub(crate) async fn find(
        operator: &OperatorArgs,
        token: &TokenArgs,
        id: Option<&str>,
    ) -> Result<Self> {
        let (nodes, config) = Nodes::for_peers(operator, token)?;
        let nodes = nodes.of_one_cluster(id).await?;
        let first = nodes.first_alive().await?.to_owned();
        let client = Arc::new(nodes.client);
        let members = match (Members::fetch(&client, &first).await, &config) {
            // Releases without `/cluster` have no layout changes either.
            (Err(ClientError::BadRequest { status: 404, .. }), Some(config)) => {
                Members::configured(config)
            }
            (members, _) => members.map_err(|error| members_error(&first, error))?,
        };
        ensure!(
            id.is_none() || members.cluster_id.as_deref() == id,
            "{} belongs to another cluster",
            members.source
        );
        let layout = fetch_layout(operator, &members.source, config.as_ref()).await?;
        let addrs = members.peer_addrs(layout.as_ref(), config.as_ref());
        let (peers, errors) = probe(&client, addrs.unwrap_or_default()).await;
        let problems = errors.iter().map(|(addr, error)| format!("{addr}: {error}")).collect();
        Ok(Self { client, members, peers, problems })
    }

    pub(crate) async fn wait_for_transactions(&self) {
        if !wait_for_transactions(&self.client, &self.members.source).await {
            tracing::warn!(
                "transactions are running or unfinished, so the output may contain only a part of their writes"
            );
        }
    }

    /// Also returns the keys of the collections that have lost pages.
    pub(crate) async fn export(
        &self,
        db: Option<Database>,
        prefix: &[u8],
        sink: impl FnMut(&[u8], Exported) -> io::Result<()>,
    ) -> Result<(Exported, Vec<Key>)> {
        let mut export = Export::new(&self.client, prefix, sink);
        db.into_iter().for_each(|db| export.select_database(db.0));
        Ok((self.read_keys(&mut export).await?, export.partial_keys().to_vec()))
    }

    /// Exports the base of an archive or a snapshot.
    pub(crate) async fn export_base(
        &self,
        prefix: &[u8],
        sink: impl FnMut(&[u8], Exported) -> io::Result<()>,
    ) -> Result<Exported> {
        let mut export = Export::new(&self.client, prefix, sink);
        let nodes = self.members.nodes.len();
        let spare = spare_for_listings(nodes, &self.members.quorum);
        let done = export.read_base(nodes, spare, async |it| self.read_keys(it).await).await?;
        // The other keys must still get a base.
        if let Err(error) = TransferError::check_lost_pages(export.partial_keys()) {
            tracing::warn!("{error}");
        }
        Ok(done)
    }

    async fn read_keys(
        &self,
        export: &mut Export<'_, impl FnMut(&[u8], Exported) -> io::Result<()>>,
    ) -> Result<Exported> {
        let Self { client, members, peers, .. } = self;
        let mut problems = self.problems.clone();
        let nodes = members.nodes.len();
        let spare = members.quorum.w - 1;
        if let Some(spare) = spare.checked_sub(nodes - peers.len()).filter(|_| !peers.is_empty()) {
            let done = match export.read_nodes(peers, spare).await {
                Err(TransferError::Incomplete { silent, .. }) => {
                    problems.extend(silent);
                    None
                }
                done => Some(done.context(INCOMPLETE)?),
            };
            members.ensure_same_layout(client).await?;
            if let Some(done) = done {
                return Ok(done);
            }
            tracing::warn!("the export continues with key listings ({})", problems.join("; "));
        }
        let spare = spare_for_listings(nodes, &members.quorum);
        let context = if problems.is_empty() {
            INCOMPLETE.to_owned()
        } else {
            format!("{INCOMPLETE} ({})", problems.join("; "))
        };
        export.read_listings(nodes, spare).await.context(context)
    }
}

impl Members {
    /// Fails if a layout change has ended, because nodes then drop the keys that they no longer own.
    async fn ensure_same_layout(&self, client: &Client) -> Result<()> {
        if self.fingerprint.is_some() {
            let now = Self::fetch(client, &self.source).await.context(INCOMPLETE)?;
            ensure!(
                now.fingerprint == self.fingerprint,
                "the layout changed during the export, so keys may be missing; run it again"
            );
        }
        Ok(())
    }

    /// Asks the node at `first`, and then any other that the client knows or can discover.
    async fn fetch(client: &Client, first: &str) -> Result<Self, ClientError> {
        let error = match Self::fetch_from(client, first).await {
            Err(error) if !matches!(error, ClientError::BadRequest { .. }) => error,
            outcome => return outcome,
        };
        // A node that has left the cluster rejects a read with the members' addresses, which the client remembers.
        drop(client.get(LEDGER_PREFIX.as_bytes(), &GetOptions::default()).await);
        for addr in client.nodes() {
            if let Ok(members) = Self::fetch_from(client, &addr).await {
                return Ok(members);
            }
        }
        Err(error)
    }

    async fn fetch_from(client: &Client, addr: &str) -> Result<Self, ClientError> {
        let page = get_json(client, addr, "/cluster").await?;
        Self::parse(addr, page).ok_or_else(|| ClientError::BadAnswer {
            detail: "expected the members and quorums of the node's cluster".into(),
        })
    }

    /// Returns `None` if the page is malformed, or comes from a node that is not a member and so may be outdated.
    fn parse(source: &str, page: ClusterView) -> Option<Self> {
        let Quorum { n, r, w } = page.quorum;
        if [n, r, w].contains(&0) || !page.nodes.iter().any(|node| node.id == page.node) {
            return None;
        }
        let member = |node: MemberView| {
            Some(Member {
                id: node.id,
                client_addr: node.addr?,
                is_recovering: node.state == MemberState::Recovering,
            })
        };
        // Nodes without a weight own no keys.
        let nodes = page.nodes.into_iter().filter(|node| node.weight.is_some()).map(member);
        Some(Self {
            source: source.to_owned(),
            cluster_id: page.cluster_id,
            nodes: nodes.collect::<Option<_>>()?,
            quorum: page.quorum,
            is_changing: page.changing,
            fingerprint: page.fingerprint,
        })
    }

    fn configured(config: &ClusterConfig) -> Self {
        let nodes = config.nodes.iter().map(|node| Member {
            id: node.id.to_string(),
            client_addr: node.addr.to_string(),
            is_recovering: false,
        });
        Self {
            source: config.nodes.first().map(|node| node.addr.to_string()).unwrap_or_default(),
            cluster_id: None,
            nodes: nodes.collect(),
            quorum: Quorum { n: config.n, r: config.r, w: config.w },
            is_changing: false,
            fingerprint: None,
        }
    }

    /// The peer addresses of the members that have all of their keys. `None` if reading them could miss keys: during a
    /// layout change, or if two members seem to share an address, such as that of a load balancer.
    fn peer_addrs(
        &self,
        layout: Option<&LayoutView>,
        config: Option<&ClusterConfig>,
    ) -> Option<BTreeMap<String, String>> {
        let addr = |Member { id, client_addr, .. }: &Member| {
            let current = || layout?.addresses.get(id)?.peer_addr.clone();
            let configured = || {
                let node = config?.nodes.iter().find(|node| node.id.as_str() == id)?;
                Some(node.dialled().to_string())
            };
            let recorded = || layout?.nodes.iter().find(|node| node.id == *id)?.addr.clone();
            current().or_else(configured).or_else(recorded).unwrap_or_else(|| client_addr.clone())
        };
        let distinct: BTreeSet<_> = self.nodes.iter().map(addr).collect();
        let usable = self
            .nodes
            .iter()
            .filter(|node| !node.is_recovering)
            .map(|node| (addr(node), node.id.clone()));
        (!self.is_changing && distinct.len() == self.nodes.len()).then(|| usable.collect())
    }
}

/// Requests `/admin/layout` from `member`, and then from the configured operator addresses.
async fn fetch_layout(
    args: &OperatorArgs,
    member: &str,
    config: Option<&ClusterConfig>,
) -> Result<Option<LayoutView>> {
    let nodes = Nodes::for_operators(args)?;
    let configured = config.iter().flat_map(|config| &config.nodes);
    let configured = configured.map(|node| node.operated_at().to_string());
    for addr in [member.to_owned()].into_iter().chain(configured) {
        if let Ok(layout) = get_json::<LayoutView>(&nodes.client, &addr, "/admin/layout").await
            && layout.member
        {
            return Ok(Some(layout));
        }
    }
    Ok(None)
}

/// Requests a page of keys from each address. Returns those that responded, and the errors of the others.
async fn probe(
    client: &Arc<Client>,
    addrs: BTreeMap<String, String>,
) -> (Vec<String>, Vec<(String, ClientError)>) {
    let mut probes = JoinSet::new();
    for (addr, id) in addrs {
        let client = Arc::clone(client);
        probes.spawn(async move { (probe_node(&client, &addr, &id).await.err(), addr) });
    }
    let mut peers = Vec::new();
    let mut errors = Vec::new();
    for (error, addr) in probes.join_all().await {
        match error {
            None => peers.push(addr),
            Some(error) => errors.push((addr, error)),
        }
    }
    (peers, errors)
}

/// Checks that node `id` lists its keys at `addr`. If two addresses led to one node, the keys of the other would be missing.
async fn probe_node(client: &Client, addr: &str, id: &str) -> Result<(), ClientError> {
    client.held_keys(addr, None).await?;
    let description: serde_json::Value = get_json(client, addr, "/internal/node").await?;
    if description["node"] != id {
        let detail = format!("this is not the address of node {id}");
        return Err(ClientError::Unavailable { detail, acks: None });
    }
    Ok(())
}

const fn is_denied(error: &ClientError) -> bool {
    matches!(error, ClientError::BadRequest { status: 401 | 403, .. })
}

/// Explains a failed request for `/cluster`. That endpoint requires a client token: the cluster secret is not enough.
fn members_error(addr: &str, error: ClientError) -> anyhow::Error {
    let context = if is_denied(&error) {
        format!("{addr} requires a client token; pass a valid one with --token or QUORATE_TOKEN")
    } else {
        format!("cannot get the list of nodes from {addr}")
    };
    anyhow!(error).context(context)
}

#[cfg(test)]
mod tests {
    use quorate_client::internal::from_json;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_missing_client_token_is_named_as_the_cause() {
        let message = |status| {
            let error = ClientError::BadRequest { status, detail: String::new() };
            members_error("db1:9001", error).to_string()
        };
        for status in [401, 403] {
            assert!(message(status).contains("requires a client token"), "{status}");
        }
        assert_eq!(message(421), "cannot get the list of nodes from db1:9001");
    }

    fn page() -> Value {
        json!({"node": "n1", "n": 2, "r": 1, "w": 2, "changing": false, "nodes": [
            {"id": "n1", "addr": "a:1", "weight": 1.0, "state": "up"},
            {"id": "n4", "addr": "d:1", "weight": 1.0, "state": "up"},
            {"id": "n5", "addr": "e:1", "weight": null, "state": "up"},
        ]})
    }

    fn addrs(page: &Value, layout: Option<&Value>, config: Option<&ClusterConfig>) -> String {
        let layout = layout.map(|layout| from_json(layout).unwrap());
        let addrs = Members::parse("a:1", from_json(page).unwrap())
            .unwrap()
            .peer_addrs(layout.as_ref(), config);
        Vec::from_iter(addrs.unwrap_or_default().into_keys()).join(" ")
    }

    #[test]
    fn peer_addresses_come_from_the_most_current_source() {
        let config = r#"{"n": 1, "cluster_secret": "0123456789abcdef0123456789abcdef",
            "nodes": [{"id": "n1", "addr": "a:1", "peer_addr": "a:2"}, {"id": "n2", "addr": "b:1"}]}"#;
        let config = ClusterConfig::parse(config).unwrap();
        let mut layout =
            json!({"nodes": [{"id": "n1", "addr": "a:3"}, {"id": "n4", "addr": "d:3"}]});
        assert_eq!(addrs(&page(), None, None), "a:1 d:1");
        assert_eq!(addrs(&page(), Some(&layout), Some(&config)), "a:2 d:3");
        layout["addresses"] = json!({"n1": {"peer_addr": "a:4"}, "n4": {"peer_addr": "d:4"}});
        assert_eq!(addrs(&page(), Some(&layout), Some(&config)), "a:4 d:4");
    }

    #[test]
    fn nodes_are_not_read_directly_if_that_could_miss_keys() {
        let with = |pointer: &str, value: Value| {
            let mut page = page();
            *page.pointer_mut(pointer).unwrap() = value;
            page
        };
        assert_eq!(addrs(&with("/changing", true.into()), None, None), "");
        assert_eq!(addrs(&with("/nodes/1/addr", "a:1".into()), None, None), "");
        assert_eq!(addrs(&with("/nodes/1/state", "recovering".into()), None, None), "a:1");
        assert!(Members::parse("b:1", from_json(&with("/node", "n2".into())).unwrap()).is_none());
    }
}
