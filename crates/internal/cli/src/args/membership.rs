//! The options of the commands that change the members of a cluster or its level.

use std::time::Duration;

use clap::{Args, Subcommand};
use quorate_record::NodeId;
use quorate_server::config::parse_duration;

use super::OperatorArgs;
use crate::doubt::AcceptArgs;

#[derive(Debug, Args)]
pub(crate) struct GoneArgs {
    /// The id of the permanently lost node.
    pub(crate) gone: NodeId,
    #[command(flatten)]
    pub(crate) operator: OperatorArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Enable this version's features on all nodes. You cannot downgrade afterwards. Fails if a node is down or runs
    /// an older version.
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
    /// Print a nodes.json with the current members and the other settings of your configuration file.
    #[arg(long, env = "QUORATE_LAYOUT_PRINT_CONFIG", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) print_config: bool,
    #[command(flatten)]
    pub(crate) operator: OperatorArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum LayoutCommand {
    /// Change the membership. Shows which data will move, and asks for confirmation.
    Change(Box<ChangeArgs>),
    /// Change the membership after permanently losing a majority of the nodes, or of some keys' owners. Data that
    /// only the lost nodes had is lost.
    Force(Box<ChangeArgs>),
    /// Wait until no change is in progress.
    Wait(WaitArgs),
    /// Abort the change in progress, and return to the previous membership.
    Abort(AbortArgs),
    /// Suspend a member that is down, so that the others purge deleted and expired keys without it.
    ///
    /// It is rebuilt from empty when it returns. A write that only this member holds (w=1) is lost.
    Suspend(SuspendArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ChangeArgs {
    /// Nodes to add, separated by commas. They must already be running with `quorate serve --join`.
    #[arg(long, env = "QUORATE_ADD", value_delimiter = ',', value_name = "IDS")]
    pub(crate) add: Vec<NodeId>,
    /// Nodes to remove. Keep them running until `quorate layout` reports that they can be stopped.
    #[arg(long, env = "QUORATE_REMOVE", value_delimiter = ',', value_name = "IDS")]
    pub(crate) remove: Vec<NodeId>,
    /// Nodes to remove whose data is permanently lost. Fails if one of them still responds.
    #[arg(long, env = "QUORATE_LOST", value_delimiter = ',', value_name = "IDS")]
    pub(crate) lost: Vec<NodeId>,
    /// New weights, such as n1=2,n4=0.5.
    #[arg(long, env = "QUORATE_WEIGHT", value_delimiter = ',', value_name = "ID=WEIGHT")]
    pub(crate) weight: Vec<String>,
    /// New zones, such as n1=a,n4=b.
    #[arg(long, env = "QUORATE_ZONE", value_delimiter = ',', value_name = "ID=ZONE")]
    pub(crate) zone: Vec<String>,
    /// Spread the replicas of each key evenly over the zones.
    ///
    /// This matters if there are more replicas than zones.
    #[arg(long, env = "QUORATE_LAYOUT_SPREAD_ZONES", num_args = 0..=1, default_missing_value = "true", value_name = "BOOL")]
    pub(crate) spread_zones: Option<bool>,
    /// Divide the nodes into replica groups, each of which holds all replicas of its keys.
    #[arg(long, env = "QUORATE_LAYOUT_GROUPS", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) groups: bool,
    /// Return to a layout without replica groups.
    #[arg(long, env = "QUORATE_LAYOUT_NO_GROUPS", value_parser = clap::builder::FalseyValueParser::new(), conflicts_with_all = ["groups", "group"])]
    pub(crate) no_groups: bool,
    /// The replica groups of some nodes, such as n1=g1,n4=g2. Implies --groups.
    #[arg(long, env = "QUORATE_LAYOUT_GROUP", value_delimiter = ',', value_name = "ID=NAME")]
    pub(crate) group: Vec<String>,
    /// The new replication factor. R and W become majorities of it unless they are also given.
    ///
    /// Default: unchanged. If every node has all keys, it rises with the number of nodes, up to 3.
    #[arg(long, env = "QUORATE_N", value_name = "COUNT")]
    pub(crate) n: Option<u16>,
    /// The new read quorum.
    #[arg(long, env = "QUORATE_R", value_name = "COUNT")]
    pub(crate) r: Option<u16>,
    /// The new write quorum.
    #[arg(long, env = "QUORATE_W", value_name = "COUNT")]
    pub(crate) w: Option<u16>,
    /// Do not ask for confirmation.
    #[arg(long, env = "QUORATE_YES", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) yes: bool,
    /// Fail if the cluster is at a different epoch.
    ///
    /// Each change advances the epoch by two.
    #[arg(long, env = "QUORATE_ON_EPOCH", value_name = "NUMBER")]
    pub(crate) on_epoch: Option<u64>,
    #[command(flatten)]
    pub(crate) accept: AcceptArgs,
    #[command(flatten)]
    pub(crate) operator: OperatorArgs,
}

impl ChangeArgs {
    /// Whether the new layout is to have replica groups; `None` without `--groups` and `--no-groups`.
    pub(crate) fn has_groups(&self) -> Option<bool> {
        (self.groups || self.no_groups).then_some(self.groups)
    }
}

#[derive(Debug, Args)]
pub(crate) struct WaitArgs {
    /// How long to wait, such as 10m.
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
pub(crate) struct SuspendArgs {
    /// The member to suspend. With replica groups, the other absent nodes of its host or zone are suspended too.
    #[arg(value_name = "ID")]
    pub(crate) id: NodeId,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
}
