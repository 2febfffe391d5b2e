//! Asks for confirmation before an import deletes keys.

use std::io::{self, IsTerminal};

use anyhow::{Result, ensure};
use quorate_client::{
    Client,
    internal::{ClusterView, get_json},
};
use quorate_transfer::ImportRun;

use crate::{
    args::ImportArgs,
    terminal::{note, reads_yes},
};

/// The cluster that the question names. `None` if the import does not ask.
pub(super) struct Confirmation(Option<String>);

impl Confirmation {
    /// Prepares the question for the cluster of the node at `addr`.
    pub(super) async fn new(args: &ImportArgs, client: &Client, addr: &str) -> Self {
        if !args.overwrite || args.dry_run || args.yes || !io::stdin().is_terminal() {
            return Self(None);
        }
        let view = get_json::<ClusterView>(client, addr, "/cluster").await;
        Self(Some(match view.ok().and_then(|it| it.cluster_id) {
            Some(id) => format!("the cluster {id} at {addr}"),
            None => format!("the cluster at {addr}"),
        }))
    }

    /// Fails if the operator declines.
    pub(super) fn ask(&self, run: &mut ImportRun<'_>) -> Result<()> {
        let deletes = run.deletes;
        if let Some(cluster) = self.0.as_ref().filter(|_| deletes > 0) {
            // The input has been read, and an open question must not block other commands.
            run.lease().release();
            note(&format!(
                "\ndelete {deletes} keys of {cluster}, and overwrite the other selected keys? [y/N] "
            ));
            ensure!(reads_yes()?, "the deletes were not confirmed; --yes skips the question");
        }
        Ok(())
    }
}
