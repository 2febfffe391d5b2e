use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use quorate_client::{
    ClientError,
    internal::{ErrorCode, finish_upgrade},
};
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
        let finished = finish_upgrade(&client, &addr).await;
        let failure = if finished.as_ref().is_err_and(is_refusal) {
            "did not finish the upgrade"
        } else {
            "did not confirm the upgrade, but it may still take effect; do not roll back, and run this command again"
        };
        finished.map_err(|(error, _)| error).with_context(|| format!("{addr} {failure}"))?;
        print("The upgrade is finished: all features of this version are enabled.\n")?;
        Ok(())
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Whether the request was rejected before any node was asked to raise its level.
fn is_refusal((error, code): &(ClientError, Option<ErrorCode>)) -> bool {
    match error {
        ClientError::BadRequest { status: 409, .. } => *code == Some(ErrorCode::UpgradeRejected),
        ClientError::BadRequest { .. } => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_failure_before_any_level_is_raised_is_a_refusal() {
        let refuses = |status, code| {
            is_refusal(&(ClientError::BadRequest { status, detail: String::new() }, code))
        };
        assert!(refuses(403, None) && refuses(409, Some(ErrorCode::UpgradeRejected)));
        assert!(!refuses(409, None) && !refuses(409, Some(ErrorCode::UpgradeUnconfirmed)));
        assert!(!is_refusal(&(
            ClientError::Unavailable { detail: String::new(), acks: None },
            None
        )));
    }
}
