//! All commands and options. They share groups of options, and tests compare them with the reference, so they are in one file.

use std::{ffi::OsString, net::SocketAddr, ops::RangeInclusive, path::PathBuf, time::Duration};

use clap::{ArgAction, Args, Parser, Subcommand, ValueEnum};
use quorate_client::{Consistency, Replicas};
use quorate_load::{Arrivals, Distribution, Mix};
use quorate_record::{NodeId, Version};
use quorate_server::Address;
use quorate_server::config::{Overrides, Secret, SyncPolicy, parse_duration, parse_listen_addr};
use tracing_subscriber::filter::LevelFilter;

/// Quorate, a leaderless replicated key-value store.
///
/// Every option can be given as an environment variable too: --data-dir as QUORATE_DATA_DIR, or for
/// `quorate serve` alone as QUORATE_SERVE_DATA_DIR, and so on. Exits with 0 when done, 1 when something failed, 2 on
/// bad usage.
#[derive(Debug, Parser)]
#[command(name = "quorate", version)]
pub(crate) struct Cli {
    /// What to log to stderr: off, error, warn, info, debug or trace.
    #[arg(long, global = true, env = "QUORATE_LOG", default_value = "info", value_name = "LEVEL")]
    pub(crate) log: LevelFilter,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a whole local cluster until Ctrl-C.
    Cluster(ClusterArgs),
    /// Run one node; SIGTERM and SIGINT stop it cleanly.
    Serve(Box<ServeArgs>),
    /// Store a value.
    Put(PutArgs),
    /// Print a value as it is; exits with 1 and prints nothing if there is none.
    Get(KeyArgs),
    /// Delete a value, or all whose keys begin with a prefix.
    Delete(DeleteArgs),
    /// Print the keys that begin with a prefix, in the order of their bytes.
    ///
    /// Exits with 1 if too few nodes have answered to know of all keys.
    List(ListArgs),
    /// Show the state of all nodes.
    Status(StatusArgs),
    /// Ask one node whether it is ready; exits with 1 if not. For containers and supervisors.
    Probe(ProbeArgs),
    /// Say whether all replicas hold the same, or wait until they do.
    ///
    /// Exits with 0 if they do, and with 1 if not, naming what differs, or is not known.
    Converge(ConvergeArgs),
    /// Have a node write a backup of what it stores, among its own files, while it goes on.
    Backup(BackupArgs),
    /// Check a backup, and make the data folder of a node from it.
    Restore(RestoreArgs),
    /// Tell a node that is being filled that another one is gone for good, and its data with it.
    Gone(GoneArgs),
    /// Finish the upgrade of a cluster to this version.
    ///
    /// Until then its nodes can go back to the version before, and what that one does not know is refused.
    #[command(subcommand)]
    Upgrade(UpgradeCommand),
    /// Show which nodes the cluster has, and what changes; add, remove and replace nodes.
    Layout(LayoutArgs),
    /// Write all values of a cluster as lines of JSON.
    Export(ExportArgs),
    /// Bring the lines of an export into a cluster, or the folders of another store.
    ///
    /// It can be repeated: what was written or deleted since stays as it is.
    Import(ImportArgs),
    /// Check every file of a stopped node, explain what is wrong, and salvage what can be read.
    ///
    /// Exits with 0 if all is well, 1 if there are problems, 2 if it could not look or not salvage.
    Doctor(DoctorArgs),
    /// Measure a cluster under load: throughput, latencies, failures.
    ///
    /// Writes to the keys that begin with --key-prefix, and leaves them there. Ctrl-C ends it early. Exits with 1 if no node
    /// can be reached or nothing ended well.
    Bench(Box<BenchArgs>),
    /// Print what completes commands and options in a shell.
    ///
    /// For bash: quorate completions bash > ~/.local/share/bash-completion/completions/quorate
    Completions(CompletionsArgs),
    /// Write the man pages into a folder.
    #[command(hide = true)]
    Man(ManArgs),
}

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct ClusterArgs {
    #[command(subcommand)]
    pub(crate) command: Option<ClusterCommand>,
    /// How many nodes; 3 unless a --config says otherwise.
    #[arg(long, env = "QUORATE_NODES", value_parser = clap::value_parser!(u16).range(1..=64))]
    pub(crate) nodes: Option<u16>,
    /// Where the nodes keep their data, each in a folder of its own.
    #[arg(long, env = "QUORATE_DATA_DIR", default_value = "data", value_name = "DIR")]
    pub(crate) data_dir: PathBuf,
    /// Port of the first node; the others follow. 9001 unless a --config says otherwise.
    #[arg(long, env = "QUORATE_BASE_PORT", value_parser = clap::value_parser!(u16).range(1..), value_name = "PORT")]
    pub(crate) base_port: Option<u16>,
    /// The cluster's nodes.json. Without it ./nodes.json or the one in the data folder is used if it
    /// fits the other options, and else one is written to the data folder.
    #[arg(long, env = "QUORATE_CONFIG", value_name = "FILE", conflicts_with_all = ["nodes", "base_port"])]
    pub(crate) config: Option<PathBuf>,
    /// Show the nodes' logs here instead of writing them into their folders.
    #[arg(long, env = "QUORATE_SHOW_LOGS", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) show_logs: bool,
    #[command(flatten)]
    pub(crate) trust: TrustArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Add a node to the local cluster that runs, and wait until it has its data.
    Add(ClusterAddArgs),
    /// Have a node leave the local cluster that runs, and stop it.
    Remove(ClusterRemoveArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ClusterAddArgs {
    /// The data folder of the cluster.
    #[arg(long, env = "QUORATE_DATA_DIR", default_value = "data", value_name = "DIR")]
    pub(crate) data_dir: PathBuf,
    #[command(flatten)]
    pub(crate) operator: OperatorArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ClusterRemoveArgs {
    /// The node.
    pub(crate) id: NodeId,
    /// The data folder of the cluster.
    #[arg(long, env = "QUORATE_DATA_DIR", default_value = "data", value_name = "DIR")]
    pub(crate) data_dir: PathBuf,
    #[command(flatten)]
    pub(crate) operator: OperatorArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ServeArgs {
    /// Which of the nodes in the configuration this is.
    #[arg(long, env = "QUORATE_ID")]
    pub(crate) id: NodeId,
    /// The cluster's nodes.json; ./nodes.json or else data/nodes.json if not given.
    #[arg(long, env = "QUORATE_CONFIG", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Where the node keeps its data; a folder of its own below `data` if not given.
    #[arg(long, env = "QUORATE_DATA_DIR", value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// The cluster is new: begin with as many nodes as a quorum needs, without waiting for all. Only a node whose data
    /// folder is empty obeys it. Leave it out once the cluster has begun.
    #[arg(long, env = "QUORATE_NEW_CLUSTER", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) new_cluster: bool,
    /// Listen here instead of at the node's address in the configuration; port 0 is any free one.
    #[arg(long, env = "QUORATE_LISTEN", value_parser = parse_listen_addr, value_name = "ADDR")]
    pub(crate) listen: Option<SocketAddr>,
    /// Join the cluster of the node at this address. The configuration needs no `nodes` then.
    #[arg(long, env = "QUORATE_JOIN", value_name = "ADDR", conflicts_with = "new_cluster")]
    pub(crate) join: Option<String>,
    /// Where the other nodes reach this one, which joins the cluster. With --join the default is --listen.
    #[arg(long, env = "QUORATE_JOIN_AS", value_name = "ADDR")]
    pub(crate) join_as: Option<Address>,
    /// Threads that serve requests.
    #[arg(long, env = "QUORATE_THREADS", default_value_t = 1, value_parser = threads)]
    pub(crate) threads: usize,
    #[command(flatten)]
    pub(crate) overrides: OverrideArgs,
    /// Stop when stdin is closed, so that a node does not outlive the program that started it.
    #[arg(long, hide = true)]
    pub(crate) exit_with_stdin: bool,
    /// How many milliseconds the wall clock is to be wrong, ahead if above zero.
    #[cfg(feature = "test-clock")]
    #[arg(long, hide = true, default_value_t = 0, allow_negative_numbers = true)]
    pub(crate) test_clock_offset_ms: i64,
}

/// What overrides `nodes.json`. Spans of time are written 1500ms, 3s, 5m or 2h; a bare number is
/// seconds.
#[derive(Clone, Debug, Args)]
pub(crate) struct OverrideArgs {
    /// Time between snapshots, like 30s; 0 for none.
    #[arg(long, env = "QUORATE_SNAPSHOT_INTERVAL", value_parser = parse_duration, value_name = "TIME")]
    snapshot_interval: Option<Duration>,
    /// Whether replicas are compared in the background.
    #[arg(long, env = "QUORATE_ANTI_ENTROPY", action = ArgAction::Set, num_args = 0..=1,
          default_missing_value = "true", value_name = "BOOL")]
    anti_entropy: Option<bool>,
    /// Time between two comparisons, like 1500ms.
    #[arg(long, env = "QUORATE_ANTI_ENTROPY_INTERVAL", value_parser = parse_duration, value_name = "TIME")]
    anti_entropy_interval: Option<Duration>,
    /// Most records that one comparison moves.
    #[arg(long, env = "QUORATE_ANTI_ENTROPY_MAX", value_name = "COUNT")]
    anti_entropy_max: Option<usize>,
    /// What an ack means: always (synced), os (written), or synced at least every 50ms, say.
    #[arg(long, env = "QUORATE_SYNC")]
    sync: Option<SyncPolicy>,
    /// How long hints are kept that no quorum counted on, like 3h; 0 for none.
    #[arg(long, env = "QUORATE_HINT_TTL", value_parser = parse_duration, value_name = "TIME")]
    hint_ttl: Option<Duration>,
    /// Deadline of requests that name none, like 800ms.
    #[arg(long, env = "QUORATE_TIMEOUT", value_parser = parse_duration, value_name = "TIME")]
    timeout: Option<Duration>,
    /// Further names that a request's Host may have, separated by commas.
    #[arg(long, env = "QUORATE_ALLOWED_HOSTS", value_delimiter = ',', value_name = "HOSTS")]
    allowed_hosts: Vec<String>,
    #[command(flatten)]
    trust: TrustArgs,
}

/// What keeps strangers out.
#[derive(Clone, Debug, Args)]
pub(crate) struct TrustArgs {
    #[command(flatten)]
    pub(crate) secret: SecretArgs,
    /// Use addresses that others can reach although there is no secret to keep them out.
    #[arg(long, env = "QUORATE_INSECURE", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) insecure: bool,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct SecretArgs {
    /// The secret shared by all nodes, or two of them and a space between; better given as
    /// QUORATE_CLUSTER_SECRET, since others can see options.
    #[arg(long, env = "QUORATE_CLUSTER_SECRET", hide_env_values = true, value_parser = secret, value_name = "SECRET")]
    pub(crate) cluster_secret: Option<Secret>,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct NodeArgs {
    /// The node to ask. If not given, those of the configuration are asked one after the other until
    /// one answers, or 127.0.0.1:9001 to 9003 if there is none.
    #[arg(long, env = "QUORATE_NODE", value_name = "ADDR")]
    pub(crate) node: Option<String>,
    /// The cluster's nodes.json, for its addresses, its secret and its certificates; ./nodes.json or
    /// data/nodes.json if there is one.
    #[arg(long, env = "QUORATE_CONFIG", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) authority: AuthorityArgs,
}

/// What clients show.
#[derive(Clone, Debug, Args)]
pub(crate) struct TokenArgs {
    /// What the nodes ask clients for; better given as QUORATE_TOKEN.
    #[arg(long, env = "QUORATE_TOKEN", hide_env_values = true, value_parser = secret, value_name = "TOKEN")]
    pub(crate) token: Option<Secret>,
}

/// A node to ask for values.
#[derive(Debug, Args)]
pub(crate) struct ClientArgs {
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    #[command(flatten)]
    pub(crate) token: TokenArgs,
}

/// How nodes prove who they are.
#[derive(Clone, Debug, Args)]
pub(crate) struct AuthorityArgs {
    /// Speak TLS with nodes whose certificates this authority has signed; `tls.ca` of the
    /// configuration if not given.
    #[arg(long, env = "QUORATE_CA", value_name = "FILE")]
    pub(crate) ca: Option<PathBuf>,
}

/// A node to ask for what only operators may see.
#[derive(Clone, Debug, Args)]
pub(crate) struct OperatorArgs {
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    /// Show this certificate, where there is no secret to show; that of the configuration if not
    /// given.
    #[arg(long, env = "QUORATE_CLIENT_CERT", value_name = "FILE", requires = "client_key")]
    pub(crate) client_cert: Option<PathBuf>,
    /// The key of that certificate.
    #[arg(long, env = "QUORATE_CLIENT_KEY", value_name = "FILE", requires = "client_cert")]
    pub(crate) client_key: Option<PathBuf>,
    /// What the nodes ask operators for, instead of the cluster's secret; better given as
    /// QUORATE_OPERATOR_TOKEN.
    #[arg(long, env = "QUORATE_OPERATOR_TOKEN", hide_env_values = true, value_parser = secret, value_name = "TOKEN")]
    pub(crate) operator_token: Option<Secret>,
    #[command(flatten)]
    pub(crate) secret: SecretArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ProbeArgs {
    /// What to ask for.
    #[arg(value_enum, default_value_t = Probe::Ready)]
    pub(crate) probe: Probe,
    /// The node to ask.
    #[arg(long, env = "QUORATE_NODE", default_value = "127.0.0.1:9001", value_name = "ADDR")]
    pub(crate) node: String,
    /// The cluster's nodes.json, for its certificates.
    #[arg(long, env = "QUORATE_CONFIG", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) authority: AuthorityArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Probe {
    /// Whether requests should be sent to the node.
    Ready,
    /// Whether its process answers.
    Health,
}

#[derive(Debug, Args)]
pub(crate) struct PutArgs {
    /// The key: 1 to 1024 bytes of any kind.
    pub(crate) key: OsString,
    /// The value; - or nothing to read it from stdin.
    #[arg(allow_hyphen_values = true)]
    pub(crate) value: Option<OsString>,
    /// Store it only if the key has no value; otherwise exits with 1 and names the version that is there.
    #[arg(long, env = "QUORATE_IF_ABSENT", value_parser = clap::builder::FalseyValueParser::new(), conflicts_with_all = ["if_match", "wait_owners"])]
    pub(crate) if_absent: bool,
    /// Store it only if the present value has this version, as -v shows it; otherwise exits with 1.
    #[arg(long, env = "QUORATE_IF_MATCH", value_name = "VERSION", conflicts_with = "wait_owners")]
    pub(crate) if_match: Option<Version>,
    /// Have the value expire after this time, like 60s.
    #[arg(long, env = "QUORATE_TTL", value_parser = parse_duration, value_name = "TIME")]
    pub(crate) ttl: Option<Duration>,
    /// What the value is, like text/plain; browsers and other readers get it as Content-Type.
    #[arg(long = "type", env = "QUORATE_TYPE", value_name = "TYPE")]
    pub(crate) media_type: Option<String>,
    /// Wait until all owners of the key hold the value or a newer one; exits with 1 and names those
    /// that do not when the time is over, although the value is stored.
    #[arg(long, env = "QUORATE_WAIT_OWNERS", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) wait_owners: bool,
    /// How long it may take, like 10s; 2 s if not given.
    #[arg(long, env = "QUORATE_TIMEOUT", value_parser = parse_duration, value_name = "TIME")]
    pub(crate) timeout: Option<Duration>,
    /// Show on stderr what the quorum did, and the version of the value.
    #[arg(short, long, env = "QUORATE_VERBOSE", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) verbose: bool,
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    /// The key.
    #[arg(required_unless_present = "prefix")]
    pub(crate) key: Option<OsString>,
    /// Delete all keys that begin with this, once it is known how many these are.
    #[arg(long, env = "QUORATE_PREFIX", value_name = "TEXT", conflicts_with_all = ["key", "if_match"])]
    pub(crate) prefix: Option<OsString>,
    /// Do not ask before deleting many keys.
    #[arg(long, env = "QUORATE_YES", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) yes: bool,
    /// Show on stderr what the quorum did, and the version of the value.
    #[arg(short, long, env = "QUORATE_VERBOSE", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) verbose: bool,
    #[command(flatten)]
    pub(crate) client: ClientArgs,
    /// Delete it only if the value has this version, as -v shows it; otherwise exits with 1.
    #[arg(long, env = "QUORATE_IF_MATCH", value_name = "VERSION")]
    pub(crate) if_match: Option<Version>,
}

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// What the keys begin with; all keys if it is missing.
    pub(crate) prefix: Option<OsString>,
    /// Print the version of each value, too, behind a tab.
    #[arg(long, env = "QUORATE_VERSIONS", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) versions: bool,
    /// End each line with a zero byte, for keys with line breaks.
    #[arg(short = '0', long, env = "QUORATE_NULL", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) null: bool,
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

#[derive(Debug, Args)]
pub(crate) struct KeyArgs {
    /// The key.
    pub(crate) key: OsString,
    /// Wait until the key has a value, for a minute or as long as said here, like --wait=10s.
    #[arg(long, env = "QUORATE_WAIT", value_parser = parse_duration, value_name = "TIME", num_args = 0..=1, require_equals = true, default_missing_value = "60s")]
    pub(crate) wait: Option<Duration>,
    /// With --wait, wait until the value has another version than this, as -v shows it.
    #[arg(long, env = "QUORATE_IF_NONE_MATCH", value_name = "VERSION", requires = "wait")]
    pub(crate) if_none_match: Option<Version>,
    /// Show on stderr what the quorum did, and the version of the value.
    #[arg(short, long, env = "QUORATE_VERBOSE", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) verbose: bool,
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    /// Print the answer as JSON.
    #[arg(long, env = "QUORATE_JSON", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) json: bool,
    /// Exit with 1 if keys cannot be read or written, or a node is down for longer than a minute.
    #[arg(long, env = "QUORATE_CHECK", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) check: bool,
    #[command(flatten)]
    pub(crate) operator: OperatorArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ConvergeArgs {
    /// Wait until all nodes answer, have no hints left, and were found equal by comparisons that
    /// began after this command.
    #[arg(long, env = "QUORATE_WAIT", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) wait: bool,
    /// How long to wait, like 60s.
    #[arg(long, env = "QUORATE_TIMEOUT", default_value = "60s", value_parser = parse_duration, value_name = "TIME")]
    pub(crate) timeout: Duration,
    #[command(flatten)]
    pub(crate) operator: OperatorArgs,
}

#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// What to call it: a folder below `backups` in the node's data folder. With --all, the file to write.
    pub(crate) name: PathBuf,
    /// Write the values of the whole cluster into a file here. `quorate import` brings them into a cluster of any size.
    #[arg(long, env = "QUORATE_ALL", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) all: bool,
    #[command(flatten)]
    pub(crate) operator: OperatorArgs,
    #[command(flatten)]
    pub(crate) token: TokenArgs,
}

#[derive(Debug, Args)]
pub(crate) struct GoneArgs {
    /// The id of the node that will never come back.
    pub(crate) gone: NodeId,
    #[command(flatten)]
    pub(crate) operator: OperatorArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Have all nodes use what this version can. It cannot be taken back, and is refused while a node is down or older.
    Finish(FinishArgs),
}

#[derive(Debug, Args)]
pub(crate) struct FinishArgs {
    #[command(flatten)]
    pub(crate) operator: OperatorArgs,
}

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct LayoutArgs {
    #[command(subcommand)]
    pub(crate) command: Option<LayoutCommand>,
    #[command(flatten)]
    pub(crate) operator: OperatorArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum LayoutCommand {
    /// Change the nodes. Says what moves where, and asks.
    Change(Box<ChangeArgs>),
    /// Change the nodes although a majority of them, or of the owners of some keys, is permanently lost. What only these had is lost, too.
    Force(Box<ChangeArgs>),
    /// Wait until no change is in progress.
    Wait(WaitArgs),
    /// Abort the change in progress, and go back to the nodes before it.
    Abort(AbortArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ChangeArgs {
    /// Nodes to add, separated by commas. Each runs already, with `quorate serve --join`.
    #[arg(long, env = "QUORATE_ADD", value_delimiter = ',', value_name = "IDS")]
    pub(crate) add: Vec<NodeId>,
    /// Nodes to remove. Keep them running until `quorate layout` says that they may stop.
    #[arg(long, env = "QUORATE_REMOVE", value_delimiter = ',', value_name = "IDS")]
    pub(crate) remove: Vec<NodeId>,
    /// Nodes to remove whose data is permanently lost.
    #[arg(long, env = "QUORATE_LOST", value_delimiter = ',', value_name = "IDS")]
    pub(crate) lost: Vec<NodeId>,
    /// New weights, like n1=2,n4=0.5.
    #[arg(long, env = "QUORATE_WEIGHT", value_delimiter = ',', value_name = "ID=WEIGHT")]
    pub(crate) weight: Vec<String>,
    /// New zones, like n1=a,n4=b.
    #[arg(long, env = "QUORATE_ZONE", value_delimiter = ',', value_name = "ID=ZONE")]
    pub(crate) zone: Vec<String>,
    /// How many nodes own each key; R and W become majorities if they are not named.
    #[arg(long, env = "QUORATE_N", value_name = "COUNT")]
    pub(crate) n: Option<u16>,
    /// How many of them a read needs.
    #[arg(long, env = "QUORATE_R", value_name = "COUNT")]
    pub(crate) r: Option<u16>,
    /// How many of them a write needs.
    #[arg(long, env = "QUORATE_W", value_name = "COUNT")]
    pub(crate) w: Option<u16>,
    /// Do not ask.
    #[arg(long, env = "QUORATE_YES", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) yes: bool,
    /// Refuse the change if the cluster is in another epoch than this one.
    #[arg(long, env = "QUORATE_ON_EPOCH", value_name = "NUMBER")]
    pub(crate) on_epoch: Option<u64>,
    #[command(flatten)]
    pub(crate) operator: OperatorArgs,
}

#[derive(Debug, Args)]
pub(crate) struct WaitArgs {
    /// How long to wait, like 10m.
    #[arg(long, env = "QUORATE_TIMEOUT", default_value = "1h", value_parser = parse_duration, value_name = "TIME")]
    pub(crate) timeout: Duration,
    #[command(flatten)]
    pub(crate) operator: OperatorArgs,
}

#[derive(Debug, Args)]
pub(crate) struct AbortArgs {
    #[command(flatten)]
    pub(crate) operator: OperatorArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// The folder of the backup; nothing in it is changed.
    pub(crate) backup_dir: PathBuf,
    /// The data folder to make, new or empty.
    pub(crate) data_dir: PathBuf,
    /// The node that is to run on it; the one that the backup is of if not given.
    #[arg(long, env = "QUORATE_ID")]
    pub(crate) id: Option<NodeId>,
}

#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    /// Only keys that begin with this.
    #[arg(
        long,
        env = "QUORATE_PREFIX",
        default_value = "",
        hide_default_value = true,
        value_name = "TEXT"
    )]
    pub(crate) prefix: OsString,
    /// Where to write; - for stdout.
    #[arg(long, env = "QUORATE_OUTPUT", default_value = "-", value_name = "FILE")]
    pub(crate) output: PathBuf,
    /// Compress the lines with gzip.
    #[arg(long, env = "QUORATE_COMPACT", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) compact: bool,
    #[command(flatten)]
    pub(crate) operator: OperatorArgs,
    #[command(flatten)]
    pub(crate) token: TokenArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// Files of an export; - or none for stdin.
    #[arg(value_name = "FILE")]
    pub(crate) sources: Vec<PathBuf>,
    /// The sources are folders of the Go store, with kv_ID.wal, kv_ID.snap.json and hints_ID.wal.
    #[arg(long, env = "QUORATE_FROM_REFERENCE", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) from_reference: bool,
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

#[derive(Debug, Args)]
pub(crate) struct DoctorArgs {
    /// The data folder of a node that does not run; nothing in it is changed.
    pub(crate) data_dir: PathBuf,
    /// Bring all that can be read into this new folder; DATA_DIR.repaired if none is named.
    #[arg(long, env = "QUORATE_REPAIR", value_name = "NEW_DIR")]
    pub(crate) repair: Option<Option<PathBuf>>,
    /// Print what was found as JSON.
    #[arg(long, env = "QUORATE_JSON", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct BenchArgs {
    /// What to do: YCSB's a, b, c, d or f, or one operation alone: get, put, insert or delete.
    #[arg(long, env = "QUORATE_MIX", default_value_t = Mix::A)]
    pub(crate) mix: Mix,
    /// Let inserts and read-modify-writes take effect only if the value has not changed since it was read.
    #[arg(long, env = "QUORATE_CONDITIONS", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) conditions: bool,
    /// Which keys: uniform, zipfian or latest. YCSB's for its mixes, else uniform.
    #[arg(long, env = "QUORATE_DISTRIBUTION", value_name = "NAME")]
    pub(crate) distribution: Option<Distribution>,
    /// How many keys there are.
    #[arg(long, env = "QUORATE_KEYS", default_value_t = 100_000, value_name = "COUNT")]
    pub(crate) keys: u64,
    /// What all keys begin with; a number follows.
    #[arg(long, env = "QUORATE_KEY_PREFIX", default_value = "bench-", value_name = "TEXT")]
    pub(crate) key_prefix: String,
    /// How long values are, or from where to where, like 100-1000.
    #[arg(long, env = "QUORATE_VALUE_BYTES", default_value = "100", value_parser = lengths, value_name = "BYTES")]
    pub(crate) value_bytes: RangeInclusive<usize>,
    /// The same seed draws the same operations.
    #[arg(long, env = "QUORATE_SEED", default_value_t = 1)]
    pub(crate) seed: u64,
    /// Write all keys first.
    #[arg(long, env = "QUORATE_LOAD", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) load: bool,
    /// Connections, each for one operation at a time, spread over the nodes.
    #[arg(long, env = "QUORATE_CONNECTIONS", default_value_t = 64, value_name = "COUNT")]
    pub(crate) connections: usize,
    /// Open loop: begin so many operations a second, however long they take, and count latency from
    /// when each was due. Without it each connection begins the next when the last has ended.
    #[arg(long, env = "QUORATE_RATE", value_name = "OPS")]
    pub(crate) rate: Option<f64>,
    /// How the operations of an open loop lie in time: constant or poisson.
    #[arg(long, env = "QUORATE_ARRIVALS", default_value_t = Arrivals::Constant, value_name = "NAME")]
    pub(crate) arrivals: Arrivals,
    /// Most operations of an open loop that are due or under way; more are shed, and counted.
    #[arg(long, env = "QUORATE_MAX_OUTSTANDING", default_value_t = 65_536, value_name = "COUNT")]
    pub(crate) max_outstanding: usize,
    /// How long to measure.
    #[arg(long, env = "QUORATE_SECS", default_value = "10", value_parser = parse_duration, value_name = "TIME")]
    pub(crate) secs: Duration,
    /// How long to go on before measuring.
    #[arg(long, env = "QUORATE_WARM_UP", default_value = "2", value_parser = parse_duration, value_name = "TIME")]
    pub(crate) warm_up: Duration,
    /// The nodes, separated by commas; those of the configuration if not given.
    #[arg(long, env = "QUORATE_NODES", value_delimiter = ',', value_name = "ADDRS")]
    pub(crate) nodes: Vec<String>,
    /// The cluster's nodes.json; ./nodes.json if it is there, else 127.0.0.1:9001 to 9003.
    #[arg(long, env = "QUORATE_CONFIG", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) authority: AuthorityArgs,
    /// Replicas that must answer a read: a number, one, quorum or all.
    #[arg(long, env = "QUORATE_R", value_parser = replicas, value_name = "COUNT")]
    pub(crate) r: Option<Replicas>,
    /// Replicas that must have a write: a number, one, quorum or all.
    #[arg(long, env = "QUORATE_W", value_parser = replicas, value_name = "COUNT")]
    pub(crate) w: Option<Replicas>,
    /// What requests promise: eventual, quorum or atomic.
    #[arg(long, env = "QUORATE_CONSISTENCY", value_parser = consistency, value_name = "LEVEL")]
    pub(crate) consistency: Option<Consistency>,
    /// Deadline of requests, like 800ms; if not given, the nodes' own, and 2 s here.
    #[arg(long, env = "QUORATE_TIMEOUT", value_parser = parse_duration, value_name = "TIME")]
    pub(crate) timeout: Option<Duration>,
    #[command(flatten)]
    pub(crate) token: TokenArgs,
    /// Write the whole report to a file as JSON; without a name, or to -, to stdout.
    #[arg(long, env = "QUORATE_JSON", num_args = 0..=1, default_missing_value = "-", value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
    /// Write the whole report to a file as a page with plots.
    #[arg(long, env = "QUORATE_HTML", value_name = "FILE")]
    pub(crate) html: Option<PathBuf>,
    /// Show no progress.
    #[arg(long, env = "QUORATE_QUIET", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) quiet: bool,
    /// Show progress even if stderr is no terminal.
    #[arg(long, env = "QUORATE_PROGRESS", conflicts_with = "quiet",
          value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) progress: bool,
}

#[derive(Debug, Args)]
pub(crate) struct CompletionsArgs {
    pub(crate) shell: clap_complete::Shell,
}

#[derive(Debug, Args)]
pub(crate) struct ManArgs {
    /// An existing folder.
    pub(crate) dir: PathBuf,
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

fn secret(text: &str) -> Result<Secret, String> {
    Ok(Secret::new(text))
}

/// A length, or the shortest and the longest.
fn lengths(text: &str) -> Result<RangeInclusive<usize>, String> {
    let (least, most) = text.split_once('-').unwrap_or((text, text));
    let lengths = least.parse().ok().zip(most.parse().ok()).map(|(least, most)| least..=most);
    let lengths = lengths.filter(|lengths| !lengths.is_empty());
    lengths.ok_or_else(|| "write a number of bytes like 100, or a range like 100-1000".to_owned())
}

fn replicas(text: &str) -> Result<Replicas, String> {
    match text {
        "one" => Ok(Replicas::One),
        "quorum" => Ok(Replicas::Quorum),
        "all" => Ok(Replicas::All),
        number => number
            .parse()
            .map(Replicas::Count)
            .map_err(|_| "write a number of replicas, one, quorum or all".to_owned()),
    }
}

fn consistency(text: &str) -> Result<Consistency, String> {
    let levels = [Consistency::Eventual, Consistency::Quorum, Consistency::Atomic];
    let level = levels.into_iter().find(|level| level.to_string() == text);
    level.ok_or_else(|| "write eventual, quorum or atomic".to_owned())
}

fn threads(text: &str) -> Result<usize, String> {
    let threads = text.parse().ok().filter(|threads| (1..=1024).contains(threads));
    threads.ok_or_else(|| "1 to 1024".to_owned())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use clap::CommandFactory;

    use super::*;

    fn overrides(options: &[&str]) -> Overrides {
        let args = ["quorate", "serve", "--id", "n1"].iter().chain(options);
        match Cli::try_parse_from(args).unwrap().command {
            Command::Serve(serve) => serve.overrides.into(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_arguments_are_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_option_can_come_from_the_environment() {
        for command in Cli::command().get_subcommands() {
            for arg in command.get_arguments().filter(|arg| !arg.is_hide_set()) {
                let Some(long) = arg.get_long().filter(|&long| long != "help") else { continue };
                let expected = format!("QUORATE_{}", long.replace('-', "_").to_uppercase());
                assert_eq!(
                    arg.get_env(),
                    Some(expected.as_ref()),
                    "{} --{long}",
                    command.get_name()
                );
            }
        }
    }

    #[test]
    fn the_reference_names_every_option_with_its_variable() {
        let read = |name| {
            let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference");
            std::fs::read_to_string(folder.join(name)).unwrap()
        };
        let reference = [read("commands.md"), read("configuration.md")].join("\n");
        for command in Cli::command().get_subcommands().filter(|command| !command.is_hide_set()) {
            let sections = reference.split("\n## ").filter(|section| {
                let title = section.lines().next().unwrap_or_default();
                title == "Which node is asked"
                    || title.contains(command.get_name())
                    || (title == "Options" && command.get_name() == "serve")
            });
            let rows: Vec<_> = sections.flat_map(str::lines).collect();
            for arg in command.get_arguments().filter(|arg| !arg.is_hide_set()) {
                let Some((long, variable)) = arg.get_long().zip(arg.get_env()) else { continue };
                let names = [format!("`--{long}`"), format!("`--{long} ")];
                let variable = format!("`{}`", variable.to_str().unwrap());
                let is_named = rows.iter().any(|row| {
                    names.iter().any(|name| row.contains(name)) && row.contains(&variable)
                });
                assert!(is_named, "{} --{long} {variable}", command.get_name());
            }
        }
    }

    #[test]
    fn overrides_are_typed() {
        let expected = Overrides {
            snapshot_interval: Some(Duration::from_secs(3)),
            anti_entropy: Some(false),
            anti_entropy_interval: Some(Duration::from_millis(1500)),
            anti_entropy_max_per_tick: Some(200),
            sync: Some(SyncPolicy::Os),
            hint_ttl: Some(Duration::ZERO),
            allowed_hosts: vec!["a.test".to_owned(), "b.test".to_owned()],
            ..Overrides::default()
        };
        let options = "--snapshot-interval 3 --anti-entropy false --anti-entropy-interval 1500ms \
            --anti-entropy-max 200 --sync os --hint-ttl 0 --allowed-hosts a.test,b.test";
        assert_eq!(overrides(&options.split_whitespace().collect::<Vec<_>>()), expected);
    }

    #[test]
    fn a_switch_without_a_value_is_on() {
        assert_eq!(overrides(&["--anti-entropy"]).anti_entropy, Some(true));
        assert_eq!(overrides(&["--anti-entropy=false"]).anti_entropy, Some(false));
        assert_eq!(overrides(&[]).anti_entropy, None);
    }

    fn bench(options: &[&str]) -> Result<BenchArgs, String> {
        let args = ["quorate", "bench"].iter().chain(options);
        match Cli::try_parse_from(args).map_err(|error| error.to_string())?.command {
            Command::Bench(bench) => Ok(*bench),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn what_to_measure_is_typed() {
        let options = "--mix D --rate 1e4 --value-bytes 10-20 --secs 500ms --r all --w 2 \
            --consistency atomic --json --nodes a:1,b:2";
        let args = bench(&options.split_whitespace().collect::<Vec<_>>()).unwrap();
        assert_eq!((args.mix, args.rate, args.value_bytes), (Mix::D, Some(1e4), 10..=20));
        assert_eq!((args.r, args.w), (Some(Replicas::All), Some(Replicas::Count(2))));
        assert_eq!(args.consistency, Some(Consistency::Atomic));
        assert_eq!((args.secs, args.json), (Duration::from_millis(500), Some("-".into())));
        assert_eq!(args.nodes, ["a:1", "b:2"]);
        assert_eq!(bench(&["--json", "x.json"]).unwrap().json, Some("x.json".into()));
    }

    #[test]
    fn what_cannot_be_measured_is_refused_with_what_to_write() {
        for (option, value, says) in [
            ("--mix", "e", "is none of a, b, c, d, f, get, put, insert, delete"),
            ("--distribution", "normal", "is none of uniform, zipfian, latest"),
            ("--arrivals", "late", "is none of constant, poisson"),
            ("--value-bytes", "9-1", "a range like 100-1000"),
            ("--r", "some", "one, quorum or all"),
            ("--consistency", "strong", "eventual, quorum or atomic"),
        ] {
            let error = bench(&[option, value]).unwrap_err();
            assert!(error.contains(says), "{error}");
        }
    }

    #[test]
    fn values_may_begin_with_a_dash_and_options_may_follow() {
        let cli = Cli::try_parse_from(["quorate", "put", "k", "-5", "--node", "x:1"]).unwrap();
        let Command::Put(put) = cli.command else { panic!("{cli:?}") };
        assert_eq!(put.value.unwrap(), "-5");
        assert_eq!(put.client.node.node.unwrap(), "x:1");
    }
}
