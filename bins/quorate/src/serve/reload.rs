//! Reloads certificates, tokens and secrets on SIGHUP.

use std::{sync::Arc, thread};

use anyhow::Result;
use quorate_record::NodeId;
use quorate_server::{LiveAccess, RequiredAuth, Tls, config::ClusterConfig, http::Access};
use tokio::sync::oneshot;

use super::ConfigSource;
use crate::signals::Signals;

/// Completes when the node should stop. Until then, reloads certificates, tokens and secrets on each SIGHUP.
pub(super) async fn stop_asked(signals: Signals, reload: Reload) {
    let reload = Arc::new(reload);
    let reloads = async {
        loop {
            signals.hung_up().await;
            let (done, is_done) = oneshot::channel();
            let reload = Arc::clone(&reload);
            // Use a detached thread: a file on an unreachable network mount must not block shutdown.
            let read = move || {
                reload.run();
                let _ = done.send(()); // the node may have stopped
            };
            if let Err(error) = thread::Builder::new().name("reload".into()).spawn(read) {
                tracing::error!(%error, "SIGHUP: cannot start the reload thread; nothing was reloaded");
            }
            let _ = is_done.await; // fails if the thread could not be started
        }
    };
    tokio::select! {
        () = reloads => {}
        () = signals.stopped() => {}
    }
}

/// The settings that SIGHUP reloads: certificates, tokens, secrets and trusted proxies. All other settings require a restart.
pub(super) struct Reload {
    pub(super) id: NodeId,
    /// The configuration with which the node has started.
    pub(super) running: ClusterConfig,
    pub(super) source: ConfigSource,
    pub(super) tls: Option<Tls>,
    pub(super) access: LiveAccess,
    /// The authentication that the cluster requires. A reload that would require less is rejected.
    pub(super) required_auth: RequiredAuth,
}

impl Reload {
    fn run(&self) {
        let (certificates, config) =
            (self.tls.as_ref().map(Tls::reload), self.source.reload(&self.access.current()));
        let ignored = config
            .as_ref()
            .map(|new| self.running.changes_needing_restart(new, self.id))
            .unwrap_or_default();
        if !ignored.is_empty() {
            tracing::warn!("these changes need a restart: {}", ignored.join(", "));
        }
        if let Ok(config) = &config {
            self.access.note_listed_peers(config.nodes.iter().any(|node| node.id != self.id));
            self.access.replace_proxies(config);
        }
        let replaced = config.and_then(|config| self.replace_access(config));
        self.access.note_reload(replaced.is_err() || matches!(certificates, Some(Err(_))), ignored);
        match certificates {
            Some(Ok(())) => tracing::info!("reloaded the certificates"),
            Some(Err(error)) => tracing::error!(%error, "still using the old certificates"),
            None => {}
        }
        match replaced {
            Ok(true) => tracing::info!("read the tokens and secrets again"),
            Ok(false) if self.tls.is_some() => {}
            Ok(false) => {
                tracing::info!(
                    "SIGHUP: without TLS, tokens or secrets there is nothing to read again"
                );
            }
            Err(error) => {
                tracing::error!("still using the old tokens and secrets: {error:#}");
            }
        }
    }

    /// Reloads the tokens and secrets. Returns whether any were configured before or after the reload.
    fn replace_access(&self, config: ClusterConfig) -> Result<bool> {
        self.source.log_warnings(&config);
        let access = config.access;
        self.required_auth.check(&access, self.tls.is_some())?;
        let none = Access::default();
        let has_any = access != none || *self.access.current() != none;
        self.access.replace(access)?;
        Ok(has_any)
    }
}
