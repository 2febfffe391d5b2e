//! Keeps the tokens and certificates of a follower up to date.

use std::{convert::Infallible, sync::PoisonError};

use anyhow::{Result, ensure};
use quorate_server::internal::ConfigSnapshot;
use tokio::time::sleep;

use super::{ConfigFile, Nodes};
use crate::{
    args::{OperatorArgs, TokenArgs},
    file_watch::{FileWatch, POLL_EVERY, Trigger},
};

/// The sources of the credentials that [`Nodes::for_followers`] loads.
pub(crate) struct Renewal<'a> {
    operator: &'a OperatorArgs,
    token: &'a TokenArgs,
    files: FileWatch,
}

impl<'a> Renewal<'a> {
    /// Call this before loading the credentials, so that no change is missed.
    pub(crate) fn new(operator: &'a OperatorArgs, token: &'a TokenArgs) -> Self {
        let OperatorArgs { node, client_cert, client_key, .. } = operator;
        let named = [&node.authority.ca, client_cert, client_key];
        let mut paths: Vec<_> = named.into_iter().flatten().cloned().collect();
        if let Ok(Some(ConfigFile { path, config })) = ConfigFile::find(node) {
            if path.is_file() {
                paths.extend(
                    ConfigSnapshot::take(&path).iter().flat_map(ConfigSnapshot::token_files),
                );
            }
            paths.push(path);
            if let Some(tls) = &config.tls {
                let of_nodes = config.nodes.iter().map(|node| tls.of(node.id));
                paths.extend(of_nodes.flat_map(|it| [it.cert, it.key]).chain([tls.ca.clone()]));
            }
        }
        paths.sort_unstable();
        paths.dedup();
        Self { operator, token, files: FileWatch::new(paths) }
    }

    /// Replaces the credentials of [`Nodes::client_for`] whenever their files change, and then calls `on_renewed`.
    pub(crate) async fn run(mut self, nodes: &Nodes, on_renewed: impl Fn()) -> Infallible {
        loop {
            sleep(POLL_EVERY).await;
            let Some(trigger) = self.files.poll() else { continue };
            // The configuration may refer to other files now.
            let next = Self::new(self.operator, self.token);
            if let Err(error) = self.renew(nodes) {
                if trigger == Trigger::Change {
                    tracing::error!("still using the old tokens and certificates: {error:#}");
                }
                self.files.has_failed = true;
            } else {
                tracing::info!("reloaded the changed tokens and certificates");
                on_renewed();
                self = next;
            }
        }
    }

    fn renew(&self, nodes: &Nodes) -> Result<()> {
        let old = nodes.options();
        let new = Nodes::for_followers(self.operator, self.token)?.options();
        // Commands skip the files that they cannot read.
        let tokens = [(&old.token, &new.token), (&old.operator_token, &new.operator_token)];
        ensure!(
            tokens.iter().all(|(old, new)| old.is_none() || new.is_some()),
            "a token is missing"
        );
        #[cfg(feature = "tls")]
        ensure!(old.tls.is_some() == new.tls.is_some(), "turning TLS on or off needs a restart");
        *nodes.options.write().unwrap_or_else(PoisonError::into_inner) = new;
        Ok(())
    }
}
