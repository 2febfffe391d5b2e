//! The configuration types of the first release. Applications construct and match them exhaustively, so they cannot
//! gain fields. [`ClusterConfig`] replaces them.

#![expect(deprecated, reason = "this module defines the deprecated items")]

use std::{net::SocketAddr, path::Path, time::Duration};

use quorate_record::NodeId;
use quorate_runtime::ClientToken;
use quorate_transport::{Tls, TlsFiles};

use crate::{
    ClusterConfig, ClusterNode, ConfigErrors, Overrides, Problem, ReadRepair, Secret, SyncPolicy,
    ValueError,
};

/// The contents of a `nodes.json` configuration file that uses only IP addresses, with defaults
/// applied.
///
/// Undocumented fields have the same meaning as in [`ClusterConfig`].
#[deprecated = "use `ClusterConfig`, which supports host names, restricted tokens and all newer settings"]
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "the fields are those of `ClusterConfig`")]
pub struct Config {
    pub nodes: Vec<NodeConfig>,
    pub vnodes: u32,
    pub n: usize,
    pub r: usize,
    pub w: usize,
    pub sloppy: bool,
    pub read_repair: ReadRepair,
    pub timeout: Duration,
    pub hint_ttl: Duration,
    pub hint_max_bytes: u64,
    pub anti_entropy: bool,
    pub anti_entropy_interval: Duration,
    pub anti_entropy_max_per_tick: usize,
    pub sync: SyncPolicy,
    pub snapshot_interval: Option<Duration>,
    pub scrub_interval: Option<Duration>,
    pub max_value_bytes: usize,
    pub max_in_flight: usize,
    pub max_connections: usize,
    pub max_clock_skew_ms: u64,
    pub allowed_hosts: Vec<String>,
    /// The accepted client tokens. `None` allows clients without a token.
    pub client_tokens: Option<Vec<Secret>>,
    /// The secrets shared by all nodes: none, one, or two during rotation. A node sends the first and accepts any of
    /// them.
    pub cluster_secrets: Vec<Secret>,
    pub tls: Option<TlsFiles>,
    pub insecure: bool,
    pub warnings: Vec<String>,
}

/// One node of the cluster.
#[deprecated = "use `ClusterNode`, which supports host names"]
#[derive(Clone, Debug, PartialEq)]
pub struct NodeConfig {
    /// The node's id.
    pub id: NodeId,
    /// The address on which the node listens for clients and peers.
    pub addr: SocketAddr,
    /// The node's failure domain, such as a rack.
    pub zone: Option<String>,
    /// The node's share of the keys, relative to the other nodes' weights.
    pub weight: f64,
}

impl Config {
    /// Loads a `nodes.json` file.
    ///
    /// # Errors
    /// [`ConfigErrors`] lists every problem in the file, or the settings that this type cannot represent.
    pub fn load(path: impl AsRef<Path>) -> Result<Self, ConfigErrors> {
        ClusterConfig::load(path)?.try_into()
    }

    /// Parses the text of a `nodes.json` file. Paths in it are relative to the working directory.
    ///
    /// # Errors
    /// See [`load`](Self::load).
    pub fn parse(text: &str) -> Result<Self, ConfigErrors> {
        ClusterConfig::parse(text)?.try_into()
    }

    /// Loads a `nodes.json` file and applies command-line overrides to it.
    ///
    /// # Errors
    /// See [`load`](Self::load). Invalid overrides are reported in the same way.
    pub fn load_with(path: impl AsRef<Path>, overrides: &Overrides) -> Result<Self, ConfigErrors> {
        ClusterConfig::load_with(path, overrides)?.try_into()
    }

    /// Checks that an address is safe to listen on.
    ///
    /// # Errors
    /// See [`ClusterConfig::check_addr`].
    pub fn check_addr(&self, addr: SocketAddr) -> Result<SocketAddr, ValueError> {
        ClusterConfig::from(self.clone()).check_addr(&addr.into()).map(|()| addr)
    }

    /// Loads the certificates of node `id`, or returns `None` if TLS is not configured. `source` is the path to show
    /// in errors.
    ///
    /// # Errors
    /// [`ConfigErrors`] names the file that cannot be used.
    pub fn load_tls(&self, id: NodeId, source: &Path) -> Result<Option<Tls>, ConfigErrors> {
        ClusterConfig::from(self.clone()).load_tls(id, source)
    }

    /// Returns the node with this id.
    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<&NodeConfig> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// Applies command-line overrides to this configuration.
    ///
    /// # Errors
    /// [`ConfigErrors`] lists the options that are out of range. The configuration is then unchanged.
    pub fn apply(&mut self, overrides: &Overrides) -> Result<(), ConfigErrors> {
        let mut config = ClusterConfig::from(self.clone());
        config.apply(overrides)?;
        *self = config.try_into()?;
        Ok(())
    }
}

impl From<Config> for ClusterConfig {
    fn from(config: Config) -> Self {
        let texts =
            |secrets: Vec<Secret>| secrets.into_iter().map(|secret| secret.reveal().to_owned());
        let mut all = Self::new(config.nodes.into_iter().map(ClusterNode::from).collect());
        all.vnodes = config.vnodes;
        all.n = config.n;
        all.r = config.r;
        all.w = config.w;
        all.sloppy = config.sloppy;
        all.read_repair = config.read_repair;
        all.timeout = config.timeout;
        all.hint_ttl = config.hint_ttl;
        all.hint_max_bytes = config.hint_max_bytes;
        all.anti_entropy = config.anti_entropy;
        all.anti_entropy_interval = config.anti_entropy_interval;
        all.anti_entropy_max_per_tick = config.anti_entropy_max_per_tick;
        all.sync = config.sync;
        all.snapshot_interval = config.snapshot_interval;
        all.scrub_interval = config.scrub_interval;
        all.max_value_bytes = config.max_value_bytes;
        all.max_in_flight = config.max_in_flight;
        all.max_connections = config.max_connections;
        all.max_clock_skew_ms = config.max_clock_skew_ms;
        all.allowed_hosts = config.allowed_hosts;
        all.access.clients =
            config.client_tokens.map(|tokens| texts(tokens).map(ClientToken::new).collect());
        all.access.cluster_secrets = texts(config.cluster_secrets).collect();
        all.tls = config.tls;
        all.insecure = config.insecure;
        all.warnings = config.warnings;
        all
    }
}

impl From<NodeConfig> for ClusterNode {
    fn from(NodeConfig { id, addr, zone, weight }: NodeConfig) -> Self {
        Self { zone, weight, ..Self::new(id, addr) }
    }
}

/// Rejects settings that [`Config`] cannot represent instead of dropping them: a token without its restrictions would
/// grant too much access.
impl TryFrom<ClusterConfig> for Config {
    type Error = ConfigErrors;

    fn try_from(all: ClusterConfig) -> Result<Self, ConfigErrors> {
        let mut problems = Vec::new();
        let mut refuse = |field: String| {
            let what = "not supported by this application, which loads its configuration as `Config`; the setting \
                        requires `ClusterConfig`";
            problems.push(Problem { field, place: None, what: what.to_owned() });
        };
        let mut nodes = Vec::new();
        for (i, node) in all.nodes.into_iter().enumerate() {
            let ClusterNode {
                id,
                addr,
                peer_addr,
                admin_addr,
                client_addr,
                redis_addr,
                zone,
                weight,
                group,
            } = node;
            if group.is_some() {
                refuse(format!("nodes[{i}].group"));
            }
            match addr.ip() {
                Some(addr) => nodes.push(NodeConfig { id, addr, zone, weight }),
                None => refuse(format!("nodes[{i}].addr")),
            }
            if [&peer_addr, &admin_addr, &client_addr, &redis_addr]
                .iter()
                .any(|addr| addr.is_some())
            {
                refuse(format!("nodes[{i}]"));
            }
        }
        let plain = |token: &ClientToken| *token == ClientToken::new(token.text());
        if !all.access.clients.iter().flatten().all(plain) {
            refuse("client_tokens".to_owned());
        }
        for (name, tokens) in [
            ("monitoring_tokens", &all.access.monitors),
            ("operator_tokens", &all.access.operators),
        ] {
            if !tokens.is_empty() {
                refuse(name.to_owned());
            }
        }
        if all.is_atomic_by_default {
            refuse("consistency".to_owned());
        }
        if all.spread_zones {
            refuse("spread_zones".to_owned());
        }
        if all.cluster.is_some() {
            refuse("cluster".to_owned());
        }
        if !problems.is_empty() {
            return Err(ConfigErrors { source: "nodes.json".to_owned(), problems });
        }
        let tokens = |tokens: Vec<ClientToken>| {
            tokens.iter().map(|token| Secret::new(token.text())).collect()
        };
        Ok(Self {
            nodes,
            vnodes: all.vnodes,
            n: all.n,
            r: all.r,
            w: all.w,
            sloppy: all.sloppy,
            read_repair: all.read_repair,
            timeout: all.timeout,
            hint_ttl: all.hint_ttl,
            hint_max_bytes: all.hint_max_bytes,
            anti_entropy: all.anti_entropy,
            anti_entropy_interval: all.anti_entropy_interval,
            anti_entropy_max_per_tick: all.anti_entropy_max_per_tick,
            sync: all.sync,
            snapshot_interval: all.snapshot_interval,
            scrub_interval: all.scrub_interval,
            max_value_bytes: all.max_value_bytes,
            max_in_flight: all.max_in_flight,
            max_connections: all.max_connections,
            max_clock_skew_ms: all.max_clock_skew_ms,
            allowed_hosts: all.allowed_hosts,
            client_tokens: all.access.clients.map(tokens),
            cluster_secrets: all.access.cluster_secrets.into_iter().map(Secret::new).collect(),
            tls: all.tls,
            insecure: all.insecure,
            warnings: all.warnings,
        })
    }
}
