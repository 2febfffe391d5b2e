use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use quorate_client::ClientError;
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
        let failure = if finished.as_ref().is_err_and(is_refusal) {
            "did not finish the upgrade"
        } else {
            "did not confirm the upgrade, but it may still take effect; do not roll back, and run this command again"
        };
        finished.with_context(|| format!("{addr} {failure}"))?;
        print("The upgrade is finished: all features of this version are enabled.\n")
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Whether the request was rejected before any node was asked to raise its level.
fn is_refusal(error: &ClientError) -> bool {
    match error {
        // Every `UpgradeError` has this status, so only the text tells them apart.
        ClientError::BadRequest { status: 409, detail } => {
            ["not up: start", "still run an earlier version", "does not support it"]
                .into_iter()
                .any(|text| detail.contains(text))
        }
        ClientError::BadRequest { .. } => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use quorate_node::UpgradeError;

    use super::*;

    #[test]
    fn only_a_failure_before_any_level_is_raised_is_a_refusal() {
        let refuses = |status, detail| is_refusal(&ClientError::BadRequest { status, detail });
        assert!(refuses(403, String::new()));
        assert!(refuses(409, UpgradeError::NotUp(Vec::new()).to_string()));
        assert!(refuses(409, UpgradeError::Older(Vec::new()).to_string()));
        assert!(refuses(409, UpgradeError::Unsupported.to_string()));
        assert!(!refuses(409, UpgradeError::Unconfirmed(Vec::new()).to_string()));
        assert!(!refuses(409, "the new level could not be persisted".to_owned()));
        assert!(!is_refusal(&ClientError::Unavailable { detail: String::new(), acks: None }));
    }
}
