use std::process::ExitCode;

use anyhow::{Context, Result};

use crate::{
    args::FinishArgs,
    nodes::{Contact, Finder, Nodes, block_on},
    terminal::print,
};

/// Runs `quorate upgrade finish`: enables this version's features on all nodes.
pub(crate) fn finish(args: &FinishArgs) -> Result<ExitCode> {
    let nodes = Nodes::for_operators(&args.operator)?;
    block_on(async {
        let Contact { addr, client, .. } = Finder::new(&nodes).member().await?;
        let finished = client.finish_upgrade(&addr).await;
        finished.with_context(|| format!("{addr} did not finish the upgrade"))?;
        print("The upgrade is finished: all features of this version are enabled.\n")
    })?;
    Ok(ExitCode::SUCCESS)
}
