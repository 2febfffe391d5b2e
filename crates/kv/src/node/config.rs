//! The configuration of an embedded node.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};

use quorate_record::NodeId;
use quorate_runtime::{Access, ClientToken};
use quorate_server::{
    Address, JoinInfo, ServeConfig, ServeError, Tls, TlsFiles,
    config::{ClusterConfig, ConfigErrors, Overrides, Secret},
};
use serde_json::json;

use super::{StartError, error::Cause};

/// The configuration of an embedded node and its cluster.
///
/// A cluster's initial nodes must all be given the same list of nodes. Every node, including any
/// that joins later, needs the same secret and certificate authority.
///
/// A secret or TLS protects only the requests of peers and operators. A node whose address is not a loopback address therefore starts
/// only with [`without_client_api`](Self::without_client_api), [`with_client_token`](Self::with_client_token) or
/// [`with_anonymous_clients`](Self::with_anonymous_clients).
/// The application's own calls to its [`Node`](crate::Node) never need a token.
#[derive(Clone, Debug)]
pub struct Config {
    id: String,
    cluster: Cluster,
    secret: Option<Secret>,
    tokens: Access,
    tls: Option<TlsFiles>,
    serves_clients: bool,
    allows_anonymous_clients: bool,
    is_plain_by_default: bool,
    is_atomic_by_default: bool,
    pub(super) consistency: Option<quorate_node::Consistency>,
    pub(super) is_new_cluster: bool,
}

#[derive(Clone, Debug)]
enum Cluster {
    Single,
    Nodes(Vec<(String, String)>),
    File(PathBuf),
    Join { addr: String, member: String, settings: Option<PathBuf> },
}

impl Config {
    /// Configures a single-node cluster that listens on a free loopback port, or on none with
    /// [`without_client_api`](Self::without_client_api).
    #[must_use]
    pub fn single() -> Self {
        Self::of("n1", Cluster::Single)
    }

    /// Configures the node `id` as one of a cluster's initial nodes. `nodes` lists the id and
    /// address of every initial node; if nodes have been added or removed since, it may list the
    /// current nodes instead. Each key has up to three replicas.
    #[must_use]
    pub fn new<I: Into<String>, A: Into<String>>(
        id: impl Into<String>,
        nodes: impl IntoIterator<Item = (I, A)>,
    ) -> Self {
        let nodes = nodes.into_iter().map(|(id, addr)| (id.into(), addr.into())).collect();
        Self::of(id, Cluster::Nodes(nodes))
    }

    /// Configures the node `id` from a `nodes.json` file, which describes the cluster. All settings
    /// in the file apply.
    #[must_use]
    pub fn load(id: impl Into<String>, nodes_json: impl Into<PathBuf>) -> Self {
        Self::of(id, Cluster::File(nodes_json.into()))
    }

    /// Configures a new node `id` that joins a running cluster, like `quorate serve --join`. `addr`
    /// is the address at which peers reach the new node. `member` is the peer address of an existing
    /// node to fetch the cluster's configuration from; it only has to be up when the new node first
    /// starts.
    ///
    /// The node serves requests once it has been added with [`Node::change_layout`](crate::Node::change_layout) on a member, or
    /// with `quorate layout change --add ID`.
    #[must_use]
    pub fn join(id: impl Into<String>, addr: impl Into<String>, member: impl Into<String>) -> Self {
        Self::of(id, Cluster::Join { addr: addr.into(), member: member.into(), settings: None })
    }

    /// Reads the settings of a [joining](Self::join) node, such as tokens and certificates, from a `nodes.json` file. The file
    /// does not have to list any nodes. This has no effect on other configurations.
    #[must_use]
    pub fn with_settings(mut self, nodes_json: impl Into<PathBuf>) -> Self {
        if let Cluster::Join { settings, .. } = &mut self.cluster {
            *settings = Some(nodes_json.into());
        }
        self
    }

    /// Sets the shared secret with which the nodes authenticate each other. It must be at least 32
    /// characters long. Without a secret or TLS, nodes can listen only on loopback addresses. During a rotation, pass two
    /// secrets that are separated by a space.
    ///
    /// This has no effect on a configuration created by [`single`](Self::single) or
    /// [`load`](Self::load).
    #[must_use]
    pub fn with_secret(self, text: impl Into<String>) -> Self {
        Self { secret: Some(Secret::new(text)), ..self }
    }

    /// Encrypts all connections, and makes the nodes verify each other's certificates. This needs the Cargo feature `tls`, and replaces
    /// the `tls` setting of a `nodes.json` file.
    ///
    /// The certificate must have the node's id as a DNS name, and allow both server and client authentication. A [joining](Self::join)
    /// node also expects the member's certificate to have the host of its address. `quorate init` issues such certificates. `{id}` in
    /// a path stands for the node's id.
    #[must_use]
    pub fn with_tls(self, files: TlsFiles) -> Self {
        Self { tls: Some(files), ..self }
    }

    /// Turns off the client API, so that only this application can send requests for keys to the node. This overrides all client tokens.
    ///
    /// | Configuration | Ports |
    /// |---|---|
    /// | [`single`](Self::single) | None |
    /// | A `nodes.json` with `peer_addr` | Only `peer_addr`, and `admin_addr` if it is set |
    /// | Any other | The node's address stays open for peers, health checks and operators, and responds to clients with 404 |
    ///
    /// Nodes that join through this one must also turn off their client API, or require client tokens.
    #[must_use]
    pub fn without_client_api(self) -> Self {
        Self { serves_clients: false, ..self }
    }

    /// Requires a token from the clients of the HTTP API, and accepts this one. It can be read-only, or limited to a key prefix.
    /// Each call adds a token to those of earlier calls and of a `nodes.json` file.
    #[must_use]
    pub fn with_client_token(mut self, token: ClientToken) -> Self {
        self.tokens.clients.get_or_insert_default().push(token);
        self
    }

    /// Lets **anyone who can reach the node read and write all keys**, like `"client_auth": "none"` in `nodes.json`. The node does not
    /// start if it also has client tokens.
    #[must_use]
    pub fn with_anonymous_clients(self) -> Self {
        Self { allows_anonymous_clients: true, ..self }
    }

    /// Adds a token for the operator endpoints, so that commands such as `quorate status` and `quorate layout` do not need the
    /// cluster secret. It must be at least 32 characters long.
    #[must_use]
    pub fn with_operator_token(mut self, token: impl Into<String>) -> Self {
        self.tokens.operators.push(token.into());
        self
    }

    /// Adds a token that can read only the metrics and the status. It must be at least 32 characters long. The node also needs
    /// a secret, TLS or an operator token, because those endpoints are open otherwise.
    #[must_use]
    pub fn with_monitoring_token(mut self, token: impl Into<String>) -> Self {
        self.tokens.monitors.push(token.into());
        self
    }

    /// Makes [`Consistency::Atomic`](crate::Consistency::Atomic) the default for the application's own calls. They are
    /// then atomic whatever the cluster's default, R and W are.
    #[must_use]
    pub fn atomic(self) -> Self {
        Self { consistency: Some(quorate_node::Consistency::Atomic), ..self }
    }

    /// Makes requests without a consistency level atomic, like `"consistency": "atomic"` in `nodes.json`. Unlike
    /// [`atomic`](Self::atomic), this also applies to the node's HTTP clients, so set it on all nodes. It replaces
    /// [`local_quorums`](Self::local_quorums). The node does not start if `plain` is configured as its default too.
    #[must_use]
    pub fn atomic_by_default(self) -> Self {
        Self { is_atomic_by_default: true, consistency: None, ..self }
    }

    /// Makes requests wait only for a majority of the replicas in this node's zone, unless they have a consistency level or a quorum. A
    /// read sees the writes that were acknowledged in the same zone. Conditional writes, updates, locks and key listings still
    /// involve all zones. This replaces [`atomic`](Self::atomic).
    #[must_use]
    pub fn local_quorums(self) -> Self {
        Self { consistency: Some(quorate_node::Consistency::Local), ..self }
    }

    /// Makes requests without a consistency level plain, like `"consistency": "plain"` in `nodes.json`. They take one round trip, do
    /// not wait for locks, and are not ordered with atomic requests. This also applies to the node's HTTP clients, so set it on all
    /// nodes. For the application's own calls, it replaces [`atomic`](Self::atomic) and [`local_quorums`](Self::local_quorums).
    #[must_use]
    pub fn plain(self) -> Self {
        Self { is_plain_by_default: true, consistency: None, ..self }
    }

    /// Declares that the cluster has never had data, like `quorate serve --new-cluster`. The
    /// cluster can then serve requests as soon as a majority of its initial nodes is up, without
    /// waiting for the rest to start.
    ///
    /// Use this option only for the cluster's first start. A node that has lost its disk does not
    /// start with it if a peer knows that the node has run before. If no such peer responds, the
    /// node reports stored keys as absent.
    #[must_use]
    pub fn new_cluster(self) -> Self {
        Self { is_new_cluster: true, ..self }
    }

    fn of(id: impl Into<String>, cluster: Cluster) -> Self {
        Self {
            id: id.into(),
            cluster,
            secret: None,
            tokens: Access::default(),
            tls: None,
            serves_clients: true,
            allows_anonymous_clients: false,
            is_plain_by_default: false,
            is_atomic_by_default: false,
            consistency: None,
            is_new_cluster: false,
        }
    }

    /// Validates the configuration and, for a joining node, fetches the rest of it from a member.
    /// Returns a function that builds the options each time the node starts, and the certificates that they share.
    pub(super) async fn resolve(
        &self,
        dir: &Path,
    ) -> Result<(impl Fn() -> ServeConfig + Send + use<>, Option<Tls>), StartError> {
        let id = NodeId::new(&self.id).map_err(invalid)?;
        if self.tls.is_some() && !cfg!(feature = "tls") {
            return Err(invalid("Config::with_tls needs the Cargo feature `tls` of quorate-kv"));
        }
        let mut cluster = self.cluster_config().map_err(invalid)?;
        cluster.add_tokens(&self.tokens).map_err(invalid)?;
        cluster.add_own_token();
        cluster.allows_anonymous_clients |= self.allows_anonymous_clients;
        if cluster.allows_anonymous_clients && cluster.access.clients.is_some() {
            return Err(invalid(
                "a node cannot both have client tokens and allow anonymous clients",
            ));
        }
        cluster.is_plain_by_default |= self.is_plain_by_default;
        cluster.is_atomic_by_default |= self.is_atomic_by_default;
        if cluster.is_plain_by_default && cluster.is_atomic_by_default {
            return Err(invalid("the default consistency cannot be both plain and atomic"));
        }
        cluster.tls = self.tls.clone().or(cluster.tls);
        let tls = cluster.load_tls(id, Path::new("the TLS files")).map_err(ServeError::from)?;
        let mut listen = None;
        let mut join_as = None;
        let mut join = None;
        let mut seed = None;
        match &self.cluster {
            Cluster::Single => listen = Some(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))),
            Cluster::Join { .. } if self.is_new_cluster => {
                return Err(invalid("a node cannot both join a cluster and declare it new"));
            }
            Cluster::Join { addr, member, .. } => {
                let addr: Address = addr.parse().map_err(invalid)?;
                let failed = |source| StartError::Join { member: member.clone(), source };
                join = JoinInfo::for_start(dir, member, id, &cluster)
                    .await
                    .map_err(|it| failed(it.into()))?;
                if let Some(info) = join.as_ref().filter(|_| !dir.join("meta").exists()) {
                    // Without the member's requirements, this node could serve clients that the cluster rejects.
                    if info.required_auth().is_none() {
                        return Err(failed(
                            "the member runs an older release; upgrade it first".into(),
                        ));
                    }
                    let mut founding = cluster.clone();
                    info.complete(&mut founding);
                    if let Some(founder) = founding.node(id).filter(|founder| founder.addr != addr)
                    {
                        let taken = &founder.addr;
                        return Err(invalid(format!("{id} is the id of the node at {taken}")));
                    }
                }
                join_as = Some(addr);
                seed = Some(member.clone());
            }
            Cluster::Nodes(_) | Cluster::File(_) => {}
        }
        let serves_clients = self.serves_clients;
        let is_standalone = matches!(self.cluster, Cluster::Single);
        let addr = join_as.as_ref().or(cluster.node(id).map(|node| &node.addr));
        let is_exposed =
            addr.is_some_and(|addr| cluster.check_client_addr(addr, &cluster.access).is_err());
        if is_exposed && serves_clients {
            return Err(invalid(
                "anyone who can reach this node could read and write all data; call Config::without_client_api or \
                 Config::with_client_token, or allow that with Config::with_anonymous_clients",
            ));
        }
        let dir = dir.to_owned();
        let shared_tls = tls.clone();
        let options = move || {
            let mut options = ServeConfig::new(cluster.clone(), id, &dir);
            options.listen = listen;
            options.join_as = join_as.clone();
            options.join = join.clone();
            options.member = seed.clone();
            options.serves_clients = serves_clients;
            options.is_standalone = is_standalone;
            options.tls.clone_from(&shared_tls);
            options
        };
        Ok((options, tls))
    }

    fn cluster_config(&self) -> Result<ClusterConfig, ConfigErrors> {
        match &self.cluster {
            Cluster::Single => parse(&[(self.id.clone(), "127.0.0.1:1".to_owned())], None, None),
            Cluster::Nodes(nodes) => parse(nodes, self.secret.as_ref(), self.tls.as_ref()),
            Cluster::File(path) => ClusterConfig::load(path),
            Cluster::Join { settings, .. } => {
                let cluster_secret = self.secret.clone();
                let overrides = Overrides { cluster_secret, ..Overrides::default() };
                ClusterConfig::load_to_join(settings.as_deref(), &overrides)
            }
        }
    }
}

fn invalid(error: impl Into<Cause>) -> StartError {
    StartError::Config(error.into())
}

fn parse(
    nodes: &[(String, String)],
    secret: Option<&Secret>,
    tls: Option<&TlsFiles>,
) -> Result<ClusterConfig, ConfigErrors> {
    let nodes: Vec<_> = nodes.iter().map(|(id, addr)| json!({ "id": id, "addr": addr })).collect();
    let mut fields = json!({ "nodes": nodes });
    if let Some(secret) = secret {
        fields["cluster_secret"] = secret.credentials().into();
    }
    if let Some(TlsFiles { cert, key, ca }) = tls {
        let [cert, key, ca] = [cert, key, ca].map(|path| path.to_string_lossy());
        fields["tls"] = json!({ "cert": cert, "key": key, "ca": ca });
    }
    ClusterConfig::parse(&fields.to_string()).map_err(|mut errors| {
        // The application has never seen this text.
        "the Config".clone_into(&mut errors.source);
        errors.problems.iter_mut().for_each(|problem| problem.place = None);
        errors
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_public_address_needs_a_decision_about_clients() {
        let public = || Config::new("n1", [("n1", "192.0.2.1:9001")]).with_secret("s".repeat(32));
        let token = || ClientToken::new("sesame");
        for (config, is_valid) in [
            (public(), false),
            (public().without_client_api(), true),
            (public().with_client_token(token()), true),
            (public().with_anonymous_clients(), true),
            (public().with_anonymous_clients().with_client_token(token()), false),
        ] {
            assert_eq!(config.resolve(Path::new("unused")).await.is_ok(), is_valid, "{config:?}");
        }
    }

    #[tokio::test]
    async fn an_atomic_default_reaches_the_node_and_excludes_a_plain_one() {
        let atomic = || Config::single().atomic_by_default();
        let (options, _) = atomic().resolve(Path::new("unused")).await.unwrap();
        assert!(options().config.is_atomic_by_default);
        assert!(atomic().plain().resolve(Path::new("unused")).await.is_err());
    }

    #[tokio::test]
    async fn plain_sets_the_default_of_the_node() {
        for (config, is_plain) in [(Config::single(), false), (Config::single().plain(), true)] {
            let (options, _) = config.resolve(Path::new("unused")).await.unwrap();
            assert_eq!(options().config.is_plain_by_default, is_plain);
        }
    }
}
