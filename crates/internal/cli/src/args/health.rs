//! The options of the commands that check nodes and their files.

use std::{path::PathBuf, time::Duration};

use clap::{Args, ValueEnum};
use quorate_record::NodeId;
use quorate_server::config::parse_duration;

use super::{AuthorityArgs, OperatorArgs};

#[derive(Debug, Args)]
pub(crate) struct ProbeArgs {
    /// The check to run.
    #[arg(value_enum, default_value_t = Probe::Ready)]
    pub(crate) probe: Probe,
    /// Require a quorum for every key, and not only for half of them.
    ///
    /// Use this after a restore.
    #[arg(long, env = "QUORATE_PROBE_STRICT", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) strict: bool,
    /// The node to check.
    ///
    /// With several addresses, separated by commas, the check passes if one node passes it.
    #[arg(
        long,
        env = "QUORATE_NODE",
        default_value = "127.0.0.1:9001",
        value_delimiter = ',',
        value_name = "ADDRS"
    )]
    pub(crate) node: Vec<String>,
    /// The nodes.json with the cluster's certificates.
    #[arg(long, env = "QUORATE_CONFIG", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) authority: AuthorityArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Probe {
    /// Check that the node is ready to serve requests.
    Ready,
    /// Check that the node's process responds.
    Health,
}

#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    /// Print the full status as JSON.
    #[arg(long, env = "QUORATE_JSON", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) json: bool,
    /// Exit with 1 if the cluster is unhealthy, with the reason on stderr.
    ///
    /// The cluster is unhealthy if some keys cannot be read or written, no node is ready, a node has been down for more
    /// than a minute, the nodes have accepted different tokens for 30 s, a node is rejected because it belongs to
    /// another cluster, or an archive has stalled, has a gap or cannot take its full export. A node that only lags does
    /// not make it unhealthy. Between the restarts of nodes, use `quorate ok-to-stop` instead.
    #[arg(long, env = "QUORATE_CHECK", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) check: bool,
    #[command(flatten)]
    pub(crate) operator: OperatorArgs,
}

#[derive(Debug, Args)]
pub(crate) struct OkToStopArgs {
    /// The nodes that will be stopped at the same time, separated by spaces or commas. Nodes that share a process with them
    /// are checked too. The id of a host from `quorate init`, such as n1, stands for its nodes n1-1, n1-2 and so on.
    #[arg(required_unless_present_any = ["host", "pre_stop"], value_delimiter = ',', value_name = "ID")]
    pub(crate) ids: Vec<NodeId>,
    /// Also check all nodes on these hosts, which are written as in the nodes' addresses.
    #[arg(long, env = "QUORATE_OK_TO_STOP_HOST", value_delimiter = ',', value_name = "HOSTS")]
    pub(crate) host: Vec<String>,
    /// Repeat the check until it passes, also while no node responds.
    #[arg(long, env = "QUORATE_OK_TO_STOP_WAIT", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) wait: bool,
    /// For the stop hook of one node: take turns with other hooks, and end --wait if waiting cannot help. ID defaults
    /// to $POD_NAME.
    ///
    /// Nodes whose hooks started earlier count as stopped, on a best-effort basis. Hooks announce themselves in keys, so
    /// if clients need a token, the operator token must also be a client token. --wait gives up after 5 s if the node is
    /// not ready or can never be spared, if no node responds, or if all other nodes are down or running their hooks.
    #[arg(long, env = "QUORATE_OK_TO_STOP_PRE_STOP", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) pre_stop: bool,
    /// How long to wait, such as 2h.
    #[arg(long, env = "QUORATE_OK_TO_STOP_TIMEOUT", default_value = "5m", value_parser = parse_duration, value_name = "TIME")]
    pub(crate) timeout: Duration,
    #[command(flatten)]
    pub(crate) operator: OperatorArgs,
}

#[derive(Debug, Args)]
pub(crate) struct TopArgs {
    /// Print the view once, with ten rows per list instead of five.
    #[arg(long, env = "QUORATE_TOP_ONCE", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) once: bool,
    /// Print it once as JSON.
    #[arg(long, env = "QUORATE_TOP_JSON", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) operator: OperatorArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ConvergeArgs {
    /// Wait until all nodes respond, all hints and pending writes are delivered, and a new comparison finds no
    /// differences.
    #[arg(long, env = "QUORATE_WAIT", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) wait: bool,
    /// How long to wait, such as 60s.
    #[arg(long, env = "QUORATE_TIMEOUT", default_value = "60s", value_parser = parse_duration, value_name = "TIME")]
    pub(crate) timeout: Duration,
    #[command(flatten)]
    pub(crate) operator: OperatorArgs,
}

#[derive(Debug, Args)]
pub(crate) struct DoctorArgs {
    /// The data directory of a stopped node. It is not modified.
    pub(crate) data_dir: PathBuf,
    /// Copy all readable data to this new directory. Default: DATA_DIR.repaired.
    #[arg(long, env = "QUORATE_REPAIR", value_name = "NEW_DIR")]
    pub(crate) repair: Option<Option<PathBuf>>,
    /// Print the findings as JSON.
    #[arg(long, env = "QUORATE_JSON", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) json: bool,
}
