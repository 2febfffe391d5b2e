//! The options of `quorate cluster`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use quorate_record::NodeId;

use super::{OperatorArgs, TrustArgs};

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct ClusterArgs {
    #[command(subcommand)]
    pub(crate) command: Option<ClusterCommand>,
    /// The number of nodes. Default: 3, or the nodes in --config. Six or more form replica groups.
    #[arg(long, env = "QUORATE_NODES", value_parser = clap::value_parser!(u16).range(1..=64))]
    pub(crate) nodes: Option<u16>,
    /// The parent of the nodes' data directories.
    #[arg(long, env = "QUORATE_DATA_DIR", default_value = "data", value_name = "DIR")]
    pub(crate) data_dir: PathBuf,
    /// The first node's port; the others use the following ports. Default: 9001, or the ports in --config.
    #[arg(long, env = "QUORATE_BASE_PORT", value_parser = clap::value_parser!(u16).range(1..), value_name = "PORT")]
    pub(crate) base_port: Option<u16>,
    /// Also serve the Redis protocol, on consecutive ports from this one. Without a port, they begin at 6379.
    ///
    /// This overrides redis_addr in the configuration. Pass it at each start.
    #[arg(long, env = "QUORATE_CLUSTER_REDIS", num_args = 0..=1, default_missing_value = "6379",
          value_parser = clap::value_parser!(u16).range(1..), value_name = "PORT")]
    pub(crate) redis: Option<u16>,
    /// The cluster's nodes.json.
    ///
    /// By default, ./nodes.json or the one in the data directory is used if it matches the other options. Otherwise a
    /// new one is written to the data directory.
    #[arg(long, env = "QUORATE_CONFIG", value_name = "FILE", conflicts_with_all = ["nodes", "base_port"])]
    pub(crate) config: Option<PathBuf>,
    /// Print the nodes' logs instead of writing them to quorate.log in their data directories.
    ///
    /// At 8 MiB, that file becomes quorate.log.old.
    #[arg(long, env = "QUORATE_SHOW_LOGS", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) show_logs: bool,
    #[command(flatten)]
    pub(crate) trust: TrustArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Add a node to the running local cluster, and wait until it has received its data.
    Add(ClusterAddArgs),
    /// Remove a node from the running local cluster, and wait until its data has moved.
    Remove(ClusterRemoveArgs),
    /// Kill a node of the running local cluster with SIGKILL, as in a crash. Its data stays.
    Kill(ClusterNodeArgs),
    /// Restart a node of the running local cluster, and wait until it is ready.
    Start(ClusterNodeArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ClusterNodeArgs {
    /// The id of the node.
    pub(crate) id: NodeId,
    /// The cluster's data directory.
    #[arg(long, env = "QUORATE_DATA_DIR", default_value = "data", value_name = "DIR")]
    pub(crate) data_dir: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct ClusterAddArgs {
    /// The cluster's data directory.
    #[arg(long, env = "QUORATE_DATA_DIR", default_value = "data", value_name = "DIR")]
    pub(crate) data_dir: PathBuf,
    #[command(flatten)]
    pub(crate) operator: OperatorArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ClusterRemoveArgs {
    /// The id of the node to remove.
    pub(crate) id: NodeId,
    /// The cluster's data directory.
    #[arg(long, env = "QUORATE_DATA_DIR", default_value = "data", value_name = "DIR")]
    pub(crate) data_dir: PathBuf,
    #[command(flatten)]
    pub(crate) operator: OperatorArgs,
}
