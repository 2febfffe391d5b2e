//! The options of `quorate serve`.

use std::{net::SocketAddr, num::NonZeroU16, path::PathBuf, time::Duration};

use clap::{ArgAction, Args};
use quorate_record::NodeId;
use quorate_server::{
    Address,
    config::{Overrides, SyncPolicy, parse_duration, parse_listen_addr},
};

use super::SecretArgs;

/// The options of `quorate serve`.
#[derive(Debug, Args)]
pub struct ServeArgs {
    /// This node's id, or several ids separated by commas.
    ///
    /// Several ids run in one process with a thread each. The options for a node's own addresses then take one value
    /// per id.
    #[arg(long, env = "QUORATE_ID", required = true, value_delimiter = ',')]
    pub id: Vec<NodeId>,
    /// The cluster's nodes.json. Default: ./nodes.json, then data/nodes.json.
    #[arg(long, env = "QUORATE_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// The node's data directory, in which {id} stands for its id. Default: data/ID.
    #[arg(long, env = "QUORATE_DATA_DIR", value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Start a new cluster as soon as a quorum of nodes is up, without waiting for all of them. Takes effect only if
    /// the data directory is empty. Remove this option after the first start.
    ///
    /// With an empty data directory, the node exits if a peer knows that it has run before.
    #[arg(long, env = "QUORATE_NEW_CLUSTER", value_parser = clap::builder::FalseyValueParser::new())]
    pub new_cluster: bool,
    /// Listen on this address instead of the configured one.
    ///
    /// With port 0, the node picks a free port and prints it.
    #[arg(long, env = "QUORATE_LISTEN", value_parser = parse_listen_addr, value_delimiter = ',', value_name = "ADDR")]
    pub listen: Vec<SocketAddr>,
    /// Join a cluster through the member with this address (its peer_addr or admin_addr, if it has one).
    ///
    /// The configuration then needs no `nodes`. If that member is down, the configured nodes are tried.
    #[arg(long, env = "QUORATE_JOIN", value_name = "ADDR", conflicts_with = "new_cluster")]
    pub join: Option<String>,
    /// The address that this node advertises to the cluster that it joins. Default with --join: the value of --listen.
    ///
    /// Without --join, the node joins the cluster in its configuration. If the node already has data, this option
    /// overrides its addr in the configuration.
    #[arg(long, env = "QUORATE_JOIN_AS", value_delimiter = ',', value_name = "ADDR")]
    pub join_as: Vec<Address>,
    /// Serve peers at this address, such as :9101 for the node's own host. Overrides peer_addr.
    #[arg(long, env = "QUORATE_SERVE_PEER_ADDR", value_delimiter = ',', value_name = "ADDR")]
    pub peer_addr: Vec<String>,
    /// Serve operators at this address. Overrides admin_addr.
    #[arg(long, env = "QUORATE_SERVE_ADMIN_ADDR", value_delimiter = ',', value_name = "ADDR")]
    pub admin_addr: Vec<String>,
    /// Advertise this address to clients. Overrides client_addr.
    #[arg(long, env = "QUORATE_SERVE_CLIENT_ADDR", value_delimiter = ',', value_name = "ADDR")]
    pub client_addr: Vec<String>,
    /// Serve the Redis protocol at this address, such as :6379. Overrides redis_addr.
    #[arg(long, env = "QUORATE_SERVE_REDIS_ADDR", value_delimiter = ',', value_name = "ADDR")]
    pub redis_addr: Vec<String>,
    /// The number of threads that serve requests.
    #[arg(long, env = "QUORATE_THREADS", default_value_t = 1, value_parser = threads)]
    pub threads: usize,
    /// The number of nodes that share this machine's memory.
    ///
    /// Ignored if the configuration has max_memory_bytes.
    #[arg(long, env = "QUORATE_SERVE_NODES_PER_HOST", default_value = "1", value_name = "COUNT")]
    pub nodes_per_host: NonZeroU16,
    /// The options that override fields of the configuration.
    #[command(flatten)]
    pub overrides: OverrideArgs,
    /// Stop when stdin is closed, so that the node does not outlive its parent process.
    #[arg(long, hide = true)]
    pub exit_with_stdin: bool,
    /// Shift the wall clock by this many milliseconds. A positive value moves it forward.
    #[cfg(feature = "test-clock")]
    #[arg(long, hide = true, default_value_t = 0, allow_negative_numbers = true)]
    pub test_clock_offset_ms: i64,
}

/// Options that override fields of `nodes.json`. Durations are written as 1500ms, 3s, 5m or 2h. A number without a
/// unit means seconds.
#[derive(Clone, Debug, Args)]
pub struct OverrideArgs {
    /// The interval between snapshots, or 0 for no periodic ones. Overrides snapshot_interval_s.
    #[arg(long, env = "QUORATE_SNAPSHOT_INTERVAL", value_parser = parse_duration, value_name = "TIME")]
    snapshot_interval: Option<Duration>,
    /// Compare and repair replicas in the background. Overrides anti_entropy.
    #[arg(long, env = "QUORATE_ANTI_ENTROPY", action = ArgAction::Set, num_args = 0..=1,
          default_missing_value = "true", value_name = "BOOL")]
    anti_entropy: Option<bool>,
    /// The interval between anti-entropy exchanges. Overrides anti_entropy_interval_ms.
    #[arg(long, env = "QUORATE_ANTI_ENTROPY_INTERVAL", value_parser = parse_duration, value_name = "TIME")]
    anti_entropy_interval: Option<Duration>,
    /// How many records an exchange transfers at a time. Overrides anti_entropy_max_per_tick.
    #[arg(long, env = "QUORATE_ANTI_ENTROPY_MAX", value_name = "COUNT")]
    anti_entropy_max: Option<usize>,
    /// When to sync writes to disk: always (before acknowledging them), os (when the operating system decides), or at
    /// an interval such as 50ms. Overrides sync.
    #[arg(long, env = "QUORATE_SYNC")]
    sync: Option<SyncPolicy>,
    /// How long to keep hints that did not count toward a quorum. 0 disables them. Overrides hint_ttl_s.
    #[arg(long, env = "QUORATE_HINT_TTL", value_parser = parse_duration, value_name = "TIME")]
    hint_ttl: Option<Duration>,
    /// The default request deadline, such as 800ms. Overrides timeout_ms.
    #[arg(long, env = "QUORATE_TIMEOUT", value_parser = parse_duration, value_name = "TIME")]
    timeout: Option<Duration>,
    /// Host names to accept in the Host header besides allowed_hosts, separated by commas.
    #[arg(long, env = "QUORATE_ALLOWED_HOSTS", value_delimiter = ',', value_name = "HOSTS")]
    allowed_hosts: Vec<String>,
    #[command(flatten)]
    trust: TrustArgs,
}

/// Options that control who can connect to a node.
#[derive(Clone, Debug, Args)]
pub(crate) struct TrustArgs {
    #[command(flatten)]
    pub(crate) secret: SecretArgs,
    /// Allow addresses that other machines can reach, even without a cluster secret, TLS or client tokens. Anyone who
    /// can reach the node can then read and change all data.
    #[arg(long, env = "QUORATE_INSECURE", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) insecure: bool,
}

impl From<OverrideArgs> for Overrides {
    fn from(args: OverrideArgs) -> Self {
        Self {
            snapshot_interval: args.snapshot_interval,
            anti_entropy: args.anti_entropy,
            anti_entropy_interval: args.anti_entropy_interval,
            anti_entropy_max_per_tick: args.anti_entropy_max,
            sync: args.sync,
            hint_ttl: args.hint_ttl,
            timeout: args.timeout,
            allowed_hosts: args.allowed_hosts,
            cluster_secret: args.trust.secret.cluster_secret,
            insecure: args.trust.insecure,
        }
    }
}

fn threads(text: &str) -> Result<usize, String> {
    let threads = text.parse().ok().filter(|threads| (1..=1024).contains(threads));
    threads.ok_or_else(|| "expected a number from 1 to 1024".to_owned())
}
