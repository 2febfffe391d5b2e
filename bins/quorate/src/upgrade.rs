use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use quorate_node::Level;

use crate::{
    args::FinishArgs,
    nodes::{Contact, Finder, Nodes, block_on},
    terminal::print,
};

/// Runs `quorate upgrade finish`: enables this version's features on all nodes.
pub(crate) fn finish(args: &FinishArgs) -> Result<ExitCode> {
    let nodes = Nodes::for_operators(&args.operator)?;
    block_on(async {
        let Contact { addr, client, status, .. } = Finder::new(&nodes).member().await?;
        // Such a node would report success for its own level.
        ensure!(
            status.newest_level >= Level::NEWEST.number(),
            "{addr} still runs an earlier release than this command; upgrade it first"
        );
        let finished = client.finish_upgrade(&addr).await;
        finished.with_context(|| format!("{addr} did not finish the upgrade"))?;
        print("The upgrade is finished: all features of this version are enabled.\n")
    })?;
    Ok(ExitCode::SUCCESS)
}
