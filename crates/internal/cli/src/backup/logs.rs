//! Reaches the logs of a cluster's members, for `backup --follow`, `backup --all` and `export`.
//!
//! A request goes to its member's operator address. If that fails, another member relays it.

use std::{cell::RefCell, collections::BTreeMap, io, rc::Rc, time::Duration};

use anyhow::Result;
use bytes::Bytes;
use quorate_client::{Client, ClientError, internal::read_log};

use quorate_record::NodeId;
use quorate_transfer::{BackupSource, Exported, Selection, Source, SourceError};
use tokio::{sync::Mutex, time::Instant};

use crate::{
    args::{OperatorArgs, TokenArgs},
    database::Database,
    nodes::{Finder, Nodes, Target, has_local_admin_addr, peers_of},
    transfer::Cluster,
};

/// The addresses are renewed after this long. That also retries those that have failed.
const ROUTES_LAST: Duration = Duration::from_secs(30);
/// They are renewed after this long for a node that has joined since.
const ROUTES_LAST_FOR_NEW_NODE: Duration = Duration::from_secs(1);

pub(crate) struct ClusterLogs<'a> {
    operator: &'a OperatorArgs,
    token: &'a TokenArgs,
    db: Option<Database>,
    prefix: &'a [u8],
    nodes: &'a Nodes,
    /// Locked during a search, so that concurrent requests share it.
    search: Mutex<Search<'a>>,
    routes: RefCell<Option<Routes>>,
}

struct Search<'a> {
    finder: Finder<'a>,
    /// When the last search has failed, and why.
    failure: Option<(Instant, SourceError)>,
}

struct Routes {
    found_at: Instant,
    /// The ids of the members at that time.
    members: Vec<String>,
    relay: Rc<Route>,
    /// By the id of the member.
    direct: BTreeMap<String, Rc<Route>>,
}

/// An operator address.
pub(super) struct Route {
    pub(super) addr: String,
    pub(super) client: Client,
}

impl<'a> ClusterLogs<'a> {
    /// `nodes` must come from [`Nodes::for_followers`].
    pub(crate) fn new(operator: &'a OperatorArgs, token: &'a TokenArgs, nodes: &'a Nodes) -> Self {
        let search = Mutex::new(Search { finder: Finder::new(nodes), failure: None });
        Self { operator, token, db: None, prefix: b"", nodes, search, routes: RefCell::default() }
    }

    /// Exports only the keys of `db` with this stored prefix.
    pub(crate) fn selecting(self, db: Option<Database>, prefix: &'a [u8]) -> Self {
        Self { db, prefix, ..self }
    }

    /// Fails unless a member serves operator requests with these credentials.
    pub(crate) async fn connect(&self) -> Result<(), SourceError> {
        self.route(None).await.map(drop)
    }

    /// The addresses that have not failed recently.
    pub(super) fn routes(&self) -> Vec<Rc<Route>> {
        self.routes.borrow().iter().flat_map(|routes| routes.direct.values().cloned()).collect()
    }

    /// Makes the next request use new connections, with the current credentials.
    pub(super) fn reconnect(&self) {
        self.routes.take();
    }

    fn known_route(&self, node: Option<NodeId>) -> Option<Rc<Route>> {
        let routes = self.routes.borrow();
        let routes = routes.as_ref()?;
        let is_new = node.is_some_and(|node| routes.members.iter().all(|it| it != node.as_str()));
        let lasts = if is_new { ROUTES_LAST_FOR_NEW_NODE } else { ROUTES_LAST };
        let route = node.and_then(|it| routes.direct.get(it.as_str())).unwrap_or(&routes.relay);
        (routes.found_at.elapsed() < lasts).then(|| Rc::clone(route))
    }

    async fn route(&self, node: Option<NodeId>) -> Result<Rc<Route>, SourceError> {
        let began = Instant::now();
        loop {
            if let Some(route) = self.known_route(node) {
                return Ok(route);
            }
            let mut search = self.search.lock().await;
            if let Some((_, error)) = search.failure.as_ref().filter(|(at, _)| *at >= began) {
                return Err(error.clone());
            }
            if self.known_route(node).is_none() {
                let routes = self.find_routes(&mut search.finder).await;
                let routes = routes
                    .inspect_err(|error| search.failure = Some((Instant::now(), error.clone())));
                self.routes.replace(Some(routes?));
            }
        }
    }

    async fn find_routes(&self, finder: &mut Finder<'_>) -> Result<Routes, SourceError> {
        let member = finder.member_of_one_cluster().await.map_err(|error| SourceError {
            is_permanent: error.chain().filter_map(|it| it.downcast_ref()).any(is_permanent),
            reason: format!("{error:#}"),
        })?;
        let route = |(id, target): (String, Target)| {
            let is_usable = !has_local_admin_addr(&member.status.peers[&id]);
            let client = self.nodes.client_for(&target).ok().filter(|_| is_usable)?;
            Some((id, Rc::new(Route { addr: target.addr, client })))
        };
        let mut direct: BTreeMap<_, _> = peers_of(&member.status).filter_map(route).collect();
        let members = member.status.peers.keys().chain([&member.status.node]).cloned().collect();
        let relay = Rc::new(Route { addr: member.addr, client: member.client });
        direct.insert(member.status.node, Rc::clone(&relay));
        Ok(Routes { found_at: Instant::now(), members, relay, direct })
    }

    /// Stops using an address. Without the relay, the next request looks for another one.
    fn forget(&self, failed: &Rc<Route>) {
        let mut routes = self.routes.borrow_mut();
        routes.take_if(|routes| Rc::ptr_eq(&routes.relay, failed));
        routes.iter_mut().for_each(|routes| routes.direct.retain(|_, it| !Rc::ptr_eq(it, failed)));
    }
}

impl Source for ClusterLogs<'_> {
    async fn read_log(&self, node: Option<NodeId>, request: &[u8]) -> Result<Bytes, SourceError> {
        // The response of "any member" decides which cluster is followed, and a known address may belong to another one by now.
        if node.is_none() {
            self.routes.take();
        }
        let route = self.route(node).await?;
        read_log(&route.client, &route.addr, node, request).await.map_err(|error| {
            // 424 means that the address works, and that the member does not.
            if matches!(error, ClientError::BadRequest { status: 424, .. }) {
                return SourceError { reason: error.to_string(), is_permanent: false };
            }
            self.forget(&route);
            let reason = match &error {
                ClientError::BadRequest { status: 404, .. } => {
                    "its release has no point-in-time backups".to_owned()
                }
                error => error.to_string(),
            };
            SourceError {
                reason: format!("{}: {reason}", route.addr),
                is_permanent: is_permanent(&error),
            }
        })
    }

    async fn export(
        &self,
        cluster: u64,
        sink: impl FnMut(&[u8], Exported) -> io::Result<()>,
    ) -> Result<Exported, SourceError> {
        // The configured addresses may all be those of former members, or even of another cluster.
        let mut operator = self.operator.clone();
        let relay = self.route(None).await?;
        operator.node.node = Some(vec![relay.addr.clone()]);
        let id = format!("{cluster:016x}");
        let export = async {
            let id = Some(&*id);
            let configured = Cluster::find(self.operator, self.token, id).await;
            let cluster = match configured {
                Ok(cluster) => cluster,
                Err(error) => Cluster::find(&operator, self.token, id).await.or(Err(error))?,
            };
            cluster.export_base(self.prefix, sink).await
        };
        export.await.map_err(transient)
    }
}

impl BackupSource for ClusterLogs<'_> {
    async fn export_quickly(
        &self,
        sink: impl FnMut(&[u8], Exported) -> io::Result<()>,
    ) -> Result<(Exported, Vec<quorate_record::Key>), SourceError> {
        let cluster = Cluster::find(self.operator, self.token, None).await.map_err(transient)?;
        cluster.wait_for_transactions().await;
        cluster.export(self.db, self.prefix, sink).await.map_err(transient)
    }

    fn selection(&self) -> Selection {
        Selection {
            prefix: self.prefix.to_vec(),
            database: self.db.map(|it| it.0),
            is_exact: false,
        }
    }
}

fn transient(error: anyhow::Error) -> SourceError {
    SourceError { reason: format!("{error:#}"), is_permanent: false }
}

fn is_permanent(error: &ClientError) -> bool {
    matches!(error, ClientError::BadRequest { status: 401 | 403 | 404, .. })
}
