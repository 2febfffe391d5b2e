use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use quorate_client::{
    ClientError,
    internal::{ArchiveView, ErrorCode, Summary, finish_upgrade},
};
use quorate_node::Level;

use crate::{
    args::FinishArgs,
    nodes::{Contact, Finder, Nodes, block_on},
    terminal::{note, print},
};

const EARLIER_FOLLOWER: &str = "\
warning: `quorate backup --follow` of an earlier release is running. Upgrade it now: it cannot save Redis collections that are stored in
pages, so its archive stalls once the cluster has one.
";

const RECORD_BYTES_UNSET: &str = "\
note: redis_collection_record_bytes is not set. In a cluster that was created by 0.1.4 or earlier, each change then rewrites a whole Redis
collection of up to 1 MiB, which slows down job queues. To store collections in pages from 32 KiB on, as a new cluster does, start an
archive, set \"redis_collection_record_bytes\": \"32KiB\" in nodes.json, and restart one node at a time.
";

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
        if has_earlier_follower(&status.summary) {
            note(EARLIER_FOLLOWER);
        }
        let finished = finish_upgrade(&client, &addr).await;
        let failure = if finished.as_ref().is_err_and(is_refusal) {
            "did not finish the upgrade"
        } else {
            "did not confirm the upgrade, but it may still take effect; do not roll back, and run this command again"
        };
        finished.map_err(|(error, _)| error).with_context(|| format!("{addr} {failure}"))?;
        print("The upgrade is finished: all features of this version are enabled.\n")?;
        if status.redis_collection_record_bytes.is_none() {
            note(RECORD_BYTES_UNSET);
        }
        Ok(())
    })?;
    Ok(ExitCode::SUCCESS)
}

/// A follower of release 0.1.4 has only a number instead of a name, and an earlier one has neither.
fn has_earlier_follower(Summary { archive, archives, .. }: &Summary) -> bool {
    let is_running = |it: &Option<ArchiveView>| it.is_none_or(|it| !it.is_stalled);
    let is_number =
        |name: &str| name.strip_prefix("follower-").is_some_and(|it| it.parse::<u64>().is_ok());
    (archives.is_empty() && archive.is_some() && is_running(archive))
        || archives.iter().any(|(name, it)| is_number(name) && is_running(it))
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
