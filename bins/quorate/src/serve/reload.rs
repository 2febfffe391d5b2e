//! Reloads certificates, tokens and secrets when their files change, and `nodes.json` on SIGHUP.

use std::{
    sync::mpsc::{self, Receiver, RecvTimeoutError},
    thread,
};

use anyhow::{Result, ensure};
use quorate_cli::{FileWatch, POLL_EVERY, Trigger};
use quorate_record::NodeId;
use quorate_server::{
    LiveAccess, RequiredAuth, Tls, config::ClusterConfig, http::Access, internal::ConfigSnapshot,
};

use super::ConfigSource;
use crate::signals::Signals;

/// Completes when the node should stop. Until then, keeps its certificates, tokens and secrets up to date.
pub(super) async fn stop_asked(signals: Signals, reload: Reload) {
    let (request, requests) = mpsc::sync_channel(1);
    // Use a detached thread: a file on an unreachable network mount must not block shutdown.
    let name = format!("reload-{}", reload.id); // the log lines of several nodes show it
    let run = move || reload.run(&requests);
    if let Err(error) = thread::Builder::new().name(name).spawn(run) {
        tracing::error!(%error, "cannot start the reload thread; new credentials need a restart");
    }
    loop {
        tokio::select! {
            // If the channel is full, a reload is pending already.
            () = signals.hung_up() => request.try_send(()).unwrap_or_default(),
            () = signals.stopped() => return,
        }
    }
}

/// The settings that a running node reloads: certificates, tokens, secrets and trusted proxies. All others require a restart.
pub(super) struct Reload {
    pub(super) id: NodeId,
    /// The configuration with which the node has started.
    pub(super) running: ClusterConfig,
    pub(super) source: ConfigSource,
    pub(super) tls: Option<Tls>,
    pub(super) access: LiveAccess,
    /// The authentication that the cluster requires. A reload that would require less is rejected.
    pub(super) required_auth: RequiredAuth,
    pub(super) certificates: FileWatch,
    pub(super) tokens: TokenFiles,
}

/// The files with tokens and secrets, according to the `nodes.json` that is in effect. An edit of that file may be meant for the
/// next restart, or for a later release, so only SIGHUP applies it.
pub(super) struct TokenFiles {
    config: Option<ConfigSnapshot>,
    watch: FileWatch,
}

/// The changes of `nodes.json` that the last SIGHUP has not applied.
#[derive(Default)]
struct UnappliedChanges {
    is_rejected: bool,
    needing_restart: Vec<String>,
}

impl TokenFiles {
    /// Call this before loading the configuration, so that no change is missed.
    pub(super) fn watch(source: &ConfigSource) -> Self {
        let config = source.file.as_deref().and_then(ConfigSnapshot::take);
        let watch = FileWatch::new(config.iter().flat_map(ConfigSnapshot::token_files).collect());
        Self { config, watch }
    }
}

/// Watches the certificate, the key and the CA of node `id`.
pub(super) fn watch_certificates(config: &ClusterConfig, id: NodeId) -> FileWatch {
    let files = config.tls.iter().map(|files| files.of(id));
    FileWatch::new(files.flat_map(|it| [it.cert, it.key, it.ca]).collect())
}

impl Reload {
    /// Runs until the sender of `hangups` is dropped.
    fn run(mut self, hangups: &Receiver<()>) {
        let mut unapplied = UnappliedChanges::default();
        // A new incarnation may have started with the previous contents of a file.
        self.tokens.watch.has_failed = !self.running.stale_files.is_empty();
        loop {
            match hangups.recv_timeout(POLL_EVERY) {
                Ok(()) => {
                    self.certificates = watch_certificates(&self.running, self.id);
                    self.reload_certificates(Trigger::Change);
                    unapplied = self.reload_config();
                }
                Err(RecvTimeoutError::Timeout) => {
                    if let Some(trigger) = self.certificates.poll() {
                        self.reload_certificates(trigger);
                    }
                    if let Some(trigger) = self.tokens.watch.poll() {
                        self.reload_tokens(trigger);
                    }
                }
                Err(RecvTimeoutError::Disconnected) => return,
            }
            let has_failed = unapplied.is_rejected
                || self.certificates.has_failed
                || self.tokens.watch.has_failed;
            self.access.note_reload(has_failed, unapplied.needing_restart.clone());
        }
    }

    fn reload_certificates(&mut self, trigger: Trigger) {
        let Some(outcome) = self.tls.as_ref().map(Tls::reload) else { return };
        self.certificates.has_failed = outcome.is_err();
        match outcome {
            Ok(()) => tracing::info!("reloaded the certificates"),
            Err(_) if trigger == Trigger::Retry => {}
            Err(error) => tracing::error!(%error, "still using the old certificates"),
        }
    }

    fn reload_tokens(&mut self, trigger: Trigger) {
        let Some(snapshot) = &self.tokens.config else { return };
        let ConfigSource { overrides, is_to_join, .. } = &self.source;
        let config = snapshot.load(overrides, *is_to_join, &self.access.current());
        let outcome = config.map_err(Into::into).and_then(|config| {
            self.replace_access(&config, trigger)?;
            check_all_files_read(&config)
        });
        self.tokens.watch.has_failed = outcome.is_err();
        match outcome {
            Ok(()) => tracing::info!("reloaded the changed tokens and secrets"),
            Err(_) if trigger == Trigger::Retry => {}
            Err(error) => tracing::error!("still using the old tokens and secrets: {error:#}"),
        }
    }

    fn reload_config(&mut self) -> UnappliedChanges {
        let mut tokens = TokenFiles::watch(&self.source);
        let config = self.source.reload(&self.access.current());
        let mut needing_restart = Vec::new();
        if let Ok(config) = &config {
            needing_restart = self.running.changes_needing_restart(config, self.id);
            self.access.note_listed_peers(config.nodes.iter().any(|node| node.id != self.id));
            self.access.replace_proxies(config);
        }
        if !needing_restart.is_empty() {
            tracing::warn!("these changes need a restart: {}", needing_restart.join(", "));
        }
        let replaced =
            config.and_then(|config| Ok((self.replace_access(&config, Trigger::Change)?, config)));
        // If `nodes.json` is unchanged, the error is in a watched file, and ends when that is corrected.
        let is_rejected = replaced.is_err() && tokens.config != self.tokens.config;
        let replaced =
            replaced.and_then(|(has_any, config)| check_all_files_read(&config).map(|()| has_any));
        if !is_rejected {
            tokens.watch.has_failed = replaced.is_err();
            self.tokens = tokens;
        }
        match replaced {
            Ok(true) => tracing::info!("read the tokens and secrets again"),
            Ok(false) if self.tls.is_some() => {}
            Ok(false) => {
                tracing::info!(
                    "SIGHUP: without TLS, tokens or secrets there is nothing to read again"
                );
            }
            Err(error) => tracing::error!("still using the old tokens and secrets: {error:#}"),
        }
        UnappliedChanges { is_rejected, needing_restart }
    }

    /// Reloads the tokens and secrets. Returns whether any were configured before or after the reload.
    fn replace_access(&self, config: &ClusterConfig, trigger: Trigger) -> Result<bool> {
        if trigger == Trigger::Change {
            self.source.log_warnings(config);
        }
        let access = config.access.clone();
        self.required_auth.check(&access, self.tls.is_some())?;
        let none = Access::default();
        let has_any = access != none || *self.access.current() != none;
        self.access.replace(access)?;
        Ok(has_any)
    }
}

/// Fails if a reload has kept the previous contents of some files. It has still applied the others.
fn check_all_files_read(config: &ClusterConfig) -> Result<()> {
    let errors = config.stale_files.join("; ");
    ensure!(errors.is_empty(), "{errors} (the other files have been reloaded)");
    Ok(())
}
