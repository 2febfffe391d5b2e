//! The options of `quorate restore`.

use std::path::PathBuf;

use clap::Args;
use quorate_record::NodeId;

use crate::doubt::AcceptArgs;

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// The backup directory. It is not modified.
    pub(crate) backup_dir: PathBuf,
    /// The data directory to create. It must be new or empty.
    pub(crate) data_dir: PathBuf,
    /// The node that will use the directory. Default: the node that was backed up.
    #[arg(long, env = "QUORATE_ID")]
    pub(crate) id: Option<NodeId>,
    /// Fail unless the backup is of the cluster with this id.
    ///
    /// `unknown` accepts any backup. A backup that names no cluster needs that value, or --accept unknown-cluster.
    #[arg(long, env = "QUORATE_RESTORE_CLUSTER", value_name = "ID")]
    pub(crate) cluster: Option<String>,
    #[command(flatten)]
    pub(crate) accept: AcceptArgs,
}
