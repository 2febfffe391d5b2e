//! The parsed configuration of a cluster.

use std::{fmt, net::IpAddr, num::NonZeroU16, path::Path, time::Duration};

use quorate_record::{MAX_VALUE_BYTES, NodeId};
use quorate_runtime::Access;
use quorate_storage::DEFAULT_MAX_PROMISES;
use quorate_transport::{Address, Tls, TlsFiles};

use crate::{
    ClusterNode, ConfigErrors, Overrides, Problem, ValueError, addr_beside, credentials,
    load::{self, Purpose},
    trusted_proxies::TrustedProxies,
    values, zones,
};

/// The maximum size of a configuration file, in bytes.
pub const MAX_CONFIG_BYTES: usize = 64 * 1024;

/// The minimum length of a cluster secret, in characters.
pub const MIN_SECRET_CHARS: usize = 32;

/// The default of `max_connections` on a node with enough memory.
pub const DEFAULT_MAX_CONNECTIONS: usize = 4096;
/// Unlike a timeout that the operator has chosen, this one grows with the distance between the nodes.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_millis(800);

const OPEN_TO_CLIENTS: &str = "anyone who can reach a node can read and write all data under /kv; to prevent that, list \
    client_tokens";

/// The contents of a `nodes.json` configuration file, with defaults applied.
#[derive(Clone, Debug, PartialEq)]
pub struct ClusterConfig {
    /// All nodes of the cluster. Their ids and addresses are unique.
    pub nodes: Vec<ClusterNode>,
    /// The number of virtual nodes on the ring for a node of weight 1.
    pub vnodes: u32,
    /// Whether the replicas of each key are spread evenly over the zones. Otherwise only one per zone is certain.
    pub spread_zones: bool,
    /// The replication factor: how many nodes store each key. From 1 to the number of nodes.
    pub n: usize,
    /// The read quorum: how many replicas must respond to a read. From 1 to `n`.
    pub r: usize,
    /// The write quorum: how many replicas must acknowledge a write. From 1 to `n`.
    pub w: usize,
    /// Whether quorums are sloppy, so that fallback nodes may stand in for unreachable replicas.
    pub sloppy: bool,
    /// Whether requests without a consistency level are plain, instead of atomic.
    pub is_plain_by_default: bool,
    /// Whether requests without a consistency level are rejected if their quorum would make them plain. It overrides
    /// `is_plain_by_default`.
    pub is_atomic_by_default: bool,
    /// Whether a read repairs stale replicas before or after it responds.
    pub read_repair: ReadRepair,
    /// The deadline for client requests that do not specify one.
    pub timeout: Duration,
    /// How long best-effort hints are kept. Zero disables them.
    pub hint_ttl: Duration,
    /// The maximum total size of the hints on a node, in bytes.
    pub hint_max_bytes: u64,
    /// Whether anti-entropy compares and repairs replicas in the background.
    pub anti_entropy: bool,
    /// The interval between anti-entropy exchanges.
    pub anti_entropy_interval: Duration,
    /// The maximum number of records that an anti-entropy exchange transfers at a time.
    pub anti_entropy_max_per_tick: usize,
    /// When writes are synced to disk.
    pub sync: SyncPolicy,
    /// The interval between snapshots. With `None`, snapshots are taken only on request.
    pub snapshot_interval: Option<Duration>,
    /// The interval between the starts of two scrubs, which read all records to detect corruption. `None` disables
    /// scrubbing.
    pub scrub_interval: Option<Duration>,
    /// The maximum size of a value, in bytes.
    pub max_value_bytes: usize,
    /// The maximum number of requests that are processed concurrently.
    pub max_in_flight: usize,
    /// The maximum number of open client connections. A node with little memory lowers the default of 4,096, unless the file
    /// states that number. Any other number applies as it is.
    pub max_connections: usize,
    /// Whether the file has `max_connections`.
    pub(crate) states_max_connections: bool,
    /// The maximum number of Paxos promises that a node stores. A promise is a replica's
    /// commitment, made for a conditional write, to reject older writes of a key.
    pub max_promises: usize,
    /// The memory that a node may use, in bytes. `None` takes the limit of its cgroup or machine, and 0 means no limit.
    pub max_memory_bytes: Option<u64>,
    /// The number of nodes that share the machine's memory, from `quorate serve --nodes-per-host`.
    pub nodes_per_host: NonZeroU16,
    /// The number of nodes that share the memory and the open files of this process.
    pub nodes_per_process: NonZeroU16,
    /// How long a member may be down before the others suspend it; `None` for never.
    pub suspend_after: Option<Duration>,
    /// How far a version's timestamp may be ahead of a node's clock, in milliseconds.
    pub max_clock_skew_ms: u64,
    /// How long a client connection may stay idle.
    pub idle_timeout: Duration,
    /// How long a node keeps serving requests after a stop signal. During this time `/ready` fails, so that load
    /// balancers stop sending traffic.
    pub shutdown_delay: Duration,
    /// The name of the cluster. Nodes with different cluster names reject each other.
    pub cluster: Option<String>,
    /// Additional names to accept in a request's `Host` header, with or without a port.
    pub allowed_hosts: Vec<String>,
    /// The tokens and secrets that authenticate clients, operators and peers.
    pub access: Access,
    /// The paths of the TLS files, relative to the working directory. `{id}` in a path is replaced by the node's id.
    pub tls: Option<TlsFiles>,
    /// Whether clients and peers may also connect without TLS, while the cluster is being moved to it.
    pub tls_optional: bool,
    /// The age of the last cluster backup at which the node warns. `None` disables the warning.
    pub max_backup_age: Option<Duration>,
    /// Whether to allow non-loopback addresses without a secret. Peers and operators are then not authenticated.
    pub insecure: bool,
    /// Whether clients at non-loopback addresses may be served without a token, as with `"client_auth": "none"`. This has
    /// no effect if there are client tokens.
    pub allows_anonymous_clients: bool,
    /// The errors of the credential files whose previous contents a reload has kept.
    pub stale_files: Vec<String>,
    /// Whether Redis clients may delete all keys with `FLUSHALL`, or with `FLUSHDB` in database 0, which is the key
    /// space of the HTTP API.
    pub redis_allow_flush: bool,
    /// Whether the commands of a Redis connection take effect in order. Otherwise commands on different keys run concurrently.
    pub redis_ordered_pipelines: bool,
    /// Whether Redis clients may run Lua scripts.
    pub redis_allow_scripts: bool,
    /// The CPU time that one run of a Lua script may take.
    pub redis_script_time_limit: Duration,
    /// The size above which a collection is stored in pages.
    pub redis_collection_record_bytes: usize,
    /// The size of the writes of one Redis transaction, from 8 to 64 MiB. Its other limits derive from this, and the lowest value in
    /// the cluster applies. `None` selects 1/32 of the memory limit, from 8 to 32 MiB.
    pub max_transaction_bytes: Option<usize>,
    /// How long a write with an idempotency key is remembered.
    pub idempotency_ttl: Duration,
    /// Human-readable warnings about settings that are valid but risky.
    pub warnings: Vec<String>,
    /// The top-level `peer_addr` and `admin_addr`, as written.
    pub(crate) default_addrs: [Option<String>; 2],
    /// The top-level `redis_addr`, as written.
    pub(crate) default_redis_addr: Option<String>,
    pub(crate) trusted_proxies: TrustedProxies,
}

/// When a read repairs the stale replicas that it finds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadRepair {
    /// After responding to the client.
    Async,
    /// Before responding to the client.
    Blocking,
}

/// When writes are synced to disk, which determines the failures that an acknowledged write survives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncPolicy {
    /// Sync each write before acknowledging it. Acknowledged writes survive a power failure.
    Always,
    /// Sync at this interval. A power failure can lose the writes of the last interval.
    Interval(Duration),
    /// Leave syncing to the operating system. Acknowledged writes survive a process crash, but may be lost in a power
    /// failure.
    Os,
}

/// A string that is redacted in `Debug` output.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub(crate) String);

impl Secret {
    /// Wraps `text` as a secret.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Returns the secret text.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// Returns the tokens or secrets in the value of an option, without any comments.
    #[must_use]
    pub fn credentials(&self) -> Vec<&str> {
        credentials::in_option(&self.0)
    }
}

/// Returns the tokens or secrets in the text of a file, without any comments.
///
/// # Errors
/// If a word could be either a credential or a note.
pub fn credentials_in_file(text: &str) -> Result<Vec<&str>, ValueError> {
    credentials::in_file(text).map_err(ValueError::new)
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

impl ClusterConfig {
    /// How long replicas wait for a write, which may reach them as late as twice its timeout. One with a longer
    /// timeout than the configured one may need a new version. A script runs after its version has been chosen.
    pub fn write_grace(&self) -> Duration {
        2 * self.timeout + self.redis_script_time_limit.max(Duration::from_secs(1))
    }

    /// Whether a write without options can succeed on fallbacks, without a majority of its owners.
    pub const fn is_sloppy_by_default(&self) -> bool {
        let is_plain = self.is_plain_by_default || self.w <= self.n / 2;
        self.sloppy && is_plain && !self.is_atomic_by_default
    }

    /// `max_connections`, if the file or the application has set it.
    pub fn explicit_max_connections(&self) -> Option<usize> {
        (self.states_max_connections || self.max_connections != DEFAULT_MAX_CONNECTIONS)
            .then_some(self.max_connections)
    }

    /// Creates a configuration for these nodes, with defaults for all other settings.
    #[must_use]
    pub fn new(nodes: Vec<ClusterNode>) -> Self {
        let n = nodes.len().min(3);
        let majority = n / 2 + 1;
        Self {
            nodes,
            vnodes: 64,
            spread_zones: false,
            n,
            r: majority,
            w: majority,
            sloppy: true,
            is_plain_by_default: false,
            is_atomic_by_default: false,
            read_repair: ReadRepair::Async,
            timeout: DEFAULT_TIMEOUT,
            hint_ttl: Duration::from_hours(3),
            hint_max_bytes: 1 << 30,
            anti_entropy: true,
            anti_entropy_interval: Duration::from_millis(1500),
            anti_entropy_max_per_tick: 200,
            sync: SyncPolicy::Always,
            snapshot_interval: None,
            scrub_interval: Some(Duration::from_hours(7 * 24)),
            max_value_bytes: MAX_VALUE_BYTES,
            max_in_flight: 4096,
            max_connections: DEFAULT_MAX_CONNECTIONS,
            states_max_connections: false,
            max_promises: DEFAULT_MAX_PROMISES,
            max_memory_bytes: None,
            nodes_per_host: NonZeroU16::MIN,
            nodes_per_process: NonZeroU16::MIN,
            suspend_after: None,
            idle_timeout: Duration::from_secs(75),
            shutdown_delay: Duration::ZERO,
            max_clock_skew_ms: 10_000,
            cluster: None,
            allowed_hosts: Vec::new(),
            access: Access::default(),
            tls: None,
            tls_optional: false,
            max_backup_age: None,
            insecure: false,
            allows_anonymous_clients: false,
            stale_files: Vec::new(),
            redis_allow_flush: false,
            redis_ordered_pipelines: true,
            redis_allow_scripts: true,
            redis_script_time_limit: Duration::from_secs(1),
            redis_collection_record_bytes: 32 << 10,
            max_transaction_bytes: None,
            idempotency_ttl: quorate_node::internal::DEFAULT_IDEMPOTENCY_TTL,
            warnings: Vec::new(),
            default_addrs: [None, None],
            default_redis_addr: None,
            trusted_proxies: TrustedProxies::default(),
        }
    }

    /// The entry for a node at `addr` that is not listed, with the top-level `peer_addr` and `admin_addr`.
    pub fn unlisted_node(&self, id: NodeId, addr: &Address) -> ClusterNode {
        let beside = |text: &Option<String>| addr_beside(addr, text.as_ref()?).ok();
        let [peer_addr, admin_addr] = self.default_addrs.each_ref().map(beside);
        ClusterNode { peer_addr, admin_addr, ..ClusterNode::new(id, addr.clone()) }
    }

    /// Returns the top-level `redis_addr` for a node at `addr`.
    pub fn default_redis_addr(&self, addr: &Address) -> Option<Address> {
        addr_beside(addr, self.default_redis_addr.as_ref()?).ok()
    }

    /// Loads a `nodes.json` file.
    ///
    /// # Errors
    /// [`ConfigErrors`] lists every problem in the file.
    pub fn load(path: impl AsRef<Path>) -> Result<Self, ConfigErrors> {
        load::load(path.as_ref(), Purpose::Node)
    }

    /// Loads a `nodes.json` file in order to connect to its nodes rather than run one.
    ///
    /// Secret and token files that cannot be used are skipped, because clients do not need them.
    /// [`warnings`](Self::warnings) then contains only the reasons for skipping them.
    ///
    /// # Errors
    /// [`ConfigErrors`] lists every other problem in the file.
    pub fn load_for_client(path: impl AsRef<Path>) -> Result<Self, ConfigErrors> {
        load::load(path.as_ref(), Purpose::Client)
    }

    /// Like [`load_for_client`](Self::load_for_client), but the file need not list nodes, like that of a node that has joined.
    pub fn load_for_client_with_addresses(path: &Path) -> Result<Self, ConfigErrors> {
        load::load(path, Purpose::ClientWithAddresses)
    }

    /// Returns the fields of a `nodes.json` file as they are written, for tools that rewrite the file. The fields
    /// are not validated, and no file that they refer to is read.
    ///
    /// # Errors
    /// [`ConfigErrors`] if the file cannot be read, or is not a JSON object.
    pub fn fields_of(
        path: impl AsRef<Path>,
    ) -> Result<serde_json::Map<String, serde_json::Value>, ConfigErrors> {
        load::fields(path.as_ref())
    }

    /// Parses the text of a `nodes.json` file. Paths in it are relative to the working directory.
    ///
    /// # Errors
    /// See [`load`](Self::load).
    pub fn parse(text: &str) -> Result<Self, ConfigErrors> {
        load::parse(text, "nodes.json", Path::new(""))
    }

    /// Loads a `nodes.json` file and applies command-line overrides to it.
    ///
    /// # Errors
    /// [`ConfigErrors`] lists every problem in the file or, if the file is valid, in the overrides.
    pub fn load_with(path: impl AsRef<Path>, overrides: &Overrides) -> Result<Self, ConfigErrors> {
        let mut config = load::load(path.as_ref(), Purpose::of_node(overrides))?;
        config.apply(overrides)?;
        if config.allows_anonymous_clients && config.is_open_to_clients(&config.access) {
            config.warnings.push(OPEN_TO_CLIENTS.to_owned());
        }
        Ok(config)
    }

    /// Loads the configuration of a joining node, and applies command-line overrides to it. The
    /// node gets `nodes`, `vnodes`, `n`, `r` and `w` from a member instead of
    /// from the file. If `path` is `None`, all settings start from their defaults.
    ///
    /// # Errors
    /// See [`load_with`](Self::load_with).
    pub fn load_to_join(path: Option<&Path>, overrides: &Overrides) -> Result<Self, ConfigErrors> {
        let loaded = path.map(|path| load::load(path, Purpose::Joining)).transpose()?;
        let mut config = loaded.unwrap_or_else(|| Self::new(Vec::new()));
        config.apply(overrides)?;
        Ok(config)
    }

    /// Loads the configuration of a running node whose credentials are `current`. Unlike at startup, a role may
    /// have no token left: rejecting the file would keep the revoked tokens valid.
    pub fn reload(
        path: &Path,
        overrides: &Overrides,
        is_joining: bool,
        current: &Access,
    ) -> Result<Self, ConfigErrors> {
        let purpose = if is_joining { Purpose::Joining } else { Purpose::of_node(overrides) };
        let mut config = load::load_replacing(path, purpose, Some(current))?;
        config.apply(overrides)?;
        Ok(config)
    }

    /// Sets how many nodes share this process, and so its memory.
    pub fn set_nodes_per_process(&mut self, count: usize) {
        let count = u16::try_from(count).ok().and_then(NonZeroU16::new);
        self.nodes_per_process = count.unwrap_or(NonZeroU16::MAX);
    }

    /// Parses the node list received from a member. Non-loopback addresses are allowed, because the list does not
    /// include the secret.
    pub fn parse_told(text: &str) -> Result<Self, ConfigErrors> {
        load::read(text, "a member", Path::new(""), Purpose::ExposedNode, None)
    }

    /// Whether other machines can read and write all data without a token, even though peers and operators need
    /// credentials.
    pub fn is_open_to_clients(&self, access: &Access) -> bool {
        let has_credentials = self.tls.is_some() || !access.cluster_secrets.is_empty();
        let is_reachable = |node: &ClusterNode| {
            node.redis_addr
                .iter()
                .chain([&node.addr])
                .any(|addr| values::check_local(addr).is_err())
        };
        access.clients.is_none() && has_credentials && self.nodes.iter().any(is_reachable)
    }

    /// Applies command-line overrides to this configuration.
    ///
    /// # Errors
    /// [`ConfigErrors`] lists the options that are out of range. The configuration is then unchanged.
    pub fn apply(&mut self, overrides: &Overrides) -> Result<(), ConfigErrors> {
        overrides.apply_to(self)
    }

    /// Checks that an address is safe to listen on or connect to.
    ///
    /// # Errors
    /// If the address is not a loopback address, there is neither a cluster secret nor TLS, and
    /// [`insecure`](Self::insecure) is not set.
    pub fn check_addr(&self, addr: &Address) -> Result<(), ValueError> {
        if self.insecure || self.required_tls().is_some() || !self.access.cluster_secrets.is_empty()
        {
            return Ok(());
        }
        values::check_local(addr)
    }

    /// Checks that a node with the credentials `access` may serve clients at an address.
    ///
    /// # Errors
    /// If other machines could read and write all data, and the operator has not allowed that.
    pub fn check_client_addr(&self, addr: &Address, access: &Access) -> Result<(), ValueError> {
        let is_allowed = self.allows_anonymous_clients || self.insecure;
        if is_allowed || access.clients.is_some() || values::check_local(addr).is_ok() {
            return Ok(());
        }
        Err(ValueError::new(format!(
            "{addr} is not a loopback address, and anyone who can reach it could read and write all data; list \
             client_tokens in nodes.json, or allow that with \"client_auth\": \"none\" or --insecure"
        )))
    }

    /// Checks a new cluster's configuration for mistakes that cannot be corrected once the cluster
    /// holds data. `source` is the path to show in errors.
    ///
    /// # Errors
    /// [`ConfigErrors`] lists zone names that differ only in letter case, spaces or Unicode form, and zone names with
    /// surrounding spaces or control characters.
    pub fn check_new_cluster(&self, source: &Path) -> Result<(), ConfigErrors> {
        let similar = zones::similar(&self.nodes)
            .into_iter()
            .map(|zones| format!("{zones}. Use the same name for them"));
        let misspelt =
            zones::misspelt(&self.nodes).into_iter().map(|zone| format!("{zone}. Remove them"));
        let problems = similar.chain(misspelt).map(|problem| {
            let what = format!(
                "{problem} now: a zone cannot be renamed once the cluster has data. If it already has data, start \
                 without --new-cluster"
            );
            Problem { field: "nodes".to_owned(), place: None, what }
        });
        let problems: Vec<_> = problems.collect();
        if problems.is_empty() {
            return Ok(());
        }
        Err(ConfigErrors { source: source.display().to_string(), problems })
    }

    /// Loads the certificates of node `id`, or returns `None` if TLS is not configured. `source` is the path to show
    /// in errors.
    ///
    /// # Errors
    /// [`ConfigErrors`] names the file that cannot be used.
    pub fn load_tls(&self, id: NodeId, source: &Path) -> Result<Option<Tls>, ConfigErrors> {
        let loaded = self.tls.as_ref().map(|files| Tls::load(files.of(id), id)).transpose();
        if let Ok(Some(tls)) = &loaded
            && self.tls_optional
        {
            tls.allow_plaintext();
        }
        loaded.map_err(|error| {
            let field = format!("tls.{}", error.file);
            let what = error.to_string();
            let problems = vec![Problem { field, place: None, what }];
            ConfigErrors { source: source.display().to_string(), problems }
        })
    }

    /// The TLS files, unless some nodes may not have TLS yet.
    #[must_use]
    pub fn required_tls(&self) -> Option<&TlsFiles> {
        self.tls.as_ref().filter(|_| !self.tls_optional)
    }

    /// Whether nodes accept the PROXY protocol from any address.
    #[must_use]
    pub fn has_trusted_proxies(&self) -> bool {
        !self.trusted_proxies.is_empty()
    }

    /// Whether nodes accept the PROXY protocol from `ip`.
    #[must_use]
    pub fn trusts_proxy(&self, ip: IpAddr) -> bool {
        self.trusted_proxies.contains(ip)
    }

    /// Returns the node with this id.
    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<&ClusterNode> {
        self.nodes.iter().find(|node| node.id == id)
    }
}
