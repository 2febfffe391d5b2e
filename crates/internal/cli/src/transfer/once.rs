//! `import --once`: an import that a deployment tool may start any number of times.

use std::{
    os::unix::ffi::OsStrExt,
    path::{self, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, bail};
use quorate_client::ClientError;
use quorate_transfer::{Namespace, OnceMarker, OnceState, Retry, TransferError, is_url};

use crate::{
    args::ImportArgs,
    nodes::{Nodes, block_on},
    terminal::note,
};

/// How long to wait for a cluster that is being deployed together with the import.
const CLUSTER_PATIENCE: Duration = Duration::from_mins(10);
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The remedy for an import that has stopped after it began to write.
pub(super) const REMEDY: &str = "to run it again, give --once another name";

/// The marker of the import `name`, with its files or its archive and time.
pub(super) fn marker(namespace: &Namespace, name: &str, args: &ImportArgs) -> OnceMarker {
    OnceMarker::new(namespace, name, source(args))
}

/// The full paths of an import's input, with the time of an archive; `None` if it has a pipe or a Redis server.
pub(super) fn source(args: &ImportArgs) -> Option<String> {
    let describe = |source: &PathBuf| {
        let is_pipe =
            ["-", "/dev/stdin", "/dev/fd", "/proc"].iter().any(|it| source.starts_with(it));
        // The URL of a server can have a password.
        let is_file = matches!(super::redis_url(source), Ok(None));
        let whole = if is_url(source) { source.clone() } else { path::absolute(source).ok()? };
        (is_file && !is_pipe).then(|| whole.to_string_lossy().trim_end_matches('/').to_owned())
    };
    let sources: Option<Vec<_>> = args.sources.iter().map(describe).collect();
    let time = args.as_of.as_ref().map(|time| format!(" as of {time}")).unwrap_or_default();
    sources.filter(|it| !it.is_empty()).map(|it| it.join(", ") + &time)
}

/// Waits for the cluster, and returns whether it has finished the import `name`.
///
/// # Errors
/// If that import has begun and not finished, or had another source. Repeating it could overwrite what clients have written since.
pub(super) fn is_finished(name: &str, args: &ImportArgs) -> Result<bool> {
    let state = block_on(async {
        let mut is_first = true;
        let retry = Retry::start(CLUSTER_PATIENCE, RETRY_AFTER);
        loop {
            let nodes = Nodes::for_clients(&args.client)?.of_one_cluster(None).await?;
            let state = match Namespace::find(&nodes.client, args.prefix.as_bytes()).await {
                Ok(namespace) => {
                    let marker = marker(&namespace, name, args);
                    marker.state(&nodes.client).await.map(|state| (state, marker))
                }
                Err(TransferError::Client { source, .. }) => Err(source),
                Err(error) => return Err(error.into()),
            };
            match state {
                Err(error) if is_transient(&error) && !retry.is_over() => {
                    if std::mem::take(&mut is_first) {
                        note(&format!("waiting for the cluster: {error}\n"));
                    }
                }
                Ok((OnceState::Finished, marker)) => {
                    match marker.other_source(&nodes.client).await? {
                        Some(source) => bail!(
                            "the import {name:?} has already run from another source, {source}; {REMEDY}"
                        ),
                        None => return Ok(OnceState::Finished),
                    }
                }
                outcome => {
                    return outcome
                        .map(|(state, _)| state)
                        .context("cannot check --once, so nothing was imported");
                }
            }
            retry.pause().await;
        }
    })?;
    if state == OnceState::Unfinished {
        bail!("the import {name:?} is still running, or has stopped halfway; {REMEDY}");
    }
    Ok(state == OnceState::Finished)
}

fn is_transient(error: &ClientError) -> bool {
    !matches!(error, ClientError::BadRequest { .. } | ClientError::BadKey(_))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_import_waits_for_a_starting_cluster_but_not_after_a_bad_request() {
        let bad = |status, detail: &str| ClientError::BadRequest { status, detail: detail.into() };
        assert!(is_transient(&ClientError::TimedOut { after: RETRY_AFTER }));
        assert!(!is_transient(&bad(401, "unknown token")));
    }
}
