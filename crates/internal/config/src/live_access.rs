use std::{
    fmt,
    sync::{Arc, PoisonError, RwLock},
};

use quorate_runtime::Access;
use quorate_transport::Secrets;
use tokio::sync::{Notify, futures::Notified};

use crate::{ClusterConfig, trusted_proxies::TrustedProxies};

/// The tokens and secrets of a running node, which can be replaced without a restart. Clones share
/// the same state.
#[derive(Clone)]
pub struct LiveAccess(Arc<Inner>);

struct Inner {
    current: RwLock<Arc<Access>>,
    /// The cluster secrets from `current`, in the form that the peer handshake uses.
    peers: Option<Secrets>,
    proxies: RwLock<TrustedProxies>,
    replaced: Notify,
    last_reload: RwLock<ReloadOutcome>,
}

/// The parts of the latest reload that have not taken effect.
#[derive(Clone, Default)]
pub struct ReloadOutcome {
    /// Whether the reload was rejected as a whole.
    pub has_failed: bool,
    /// The changed settings that need a restart.
    pub ignored: Vec<String>,
    /// Whether the file lists other nodes, which the next start will know. `None` until it has been read again.
    pub lists_peers: Option<bool>,
}

/// The error from trying to enable or disable the cluster secret on a running node. That requires a
/// restart of all nodes, because nodes with a secret cannot communicate with nodes without one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "enabling or disabling the cluster secret requires a restart of all nodes; tokens and secrets are \
     unchanged"
)]
pub struct NeedsRestart;

impl LiveAccess {
    /// Creates the shared state with the initial tokens and secrets.
    #[must_use]
    pub fn new(access: Access) -> Self {
        let peers = secrets(&access).map(|(first, second)| Secrets::new(first, second));
        Self(Arc::new(Inner {
            current: RwLock::new(Arc::new(access)),
            peers,
            proxies: RwLock::default(),
            replaced: Notify::new(),
            last_reload: RwLock::default(),
        }))
    }

    /// The tokens and secrets that are currently valid.
    #[must_use]
    pub fn current(&self) -> Arc<Access> {
        Arc::clone(&self.0.current.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Replaces the tokens and secrets. The change applies to new requests, to long polls and
    /// watches in progress, and to new peer connections. A role that needs a token still needs one
    /// afterwards, even if `access` has none for it.
    ///
    /// # Errors
    /// [`NeedsRestart`] if this would enable or disable the cluster secret. Nothing is changed in
    /// that case.
    pub fn replace(&self, mut access: Access) -> Result<(), NeedsRestart> {
        match (&self.0.peers, secrets(&access)) {
            (Some(peers), Some((first, second))) => peers.replace(first, second),
            (None, None) => {}
            _ => return Err(NeedsRestart),
        }
        let mut current = self.0.current.write().unwrap_or_else(PoisonError::into_inner);
        if current.clients.is_some() {
            access.clients.get_or_insert_default();
        }
        if current.requires_operator_token() && access.operators.is_empty() {
            access.revoke_operator_tokens();
        }
        *current = Arc::new(access);
        drop(current);
        self.0.replaced.notify_waiters();
        Ok(())
    }

    /// Applies the `trusted_proxies` of `config` to new connections.
    pub fn replace_proxies(&self, config: &ClusterConfig) {
        *self.0.proxies.write().unwrap_or_else(PoisonError::into_inner) =
            config.trusted_proxies.clone();
    }

    /// The proxies whose headers are trusted now.
    pub fn proxies(&self) -> TrustedProxies {
        self.0.proxies.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Notes for the node's warnings whether a reload has failed, and which changed settings it has ignored.
    pub fn note_reload(&self, has_failed: bool, ignored: Vec<String>) {
        let mut outcome = self.0.last_reload.write().unwrap_or_else(PoisonError::into_inner);
        outcome.has_failed = has_failed;
        outcome.ignored = ignored;
    }

    /// Notes for the node's warnings whether the reloaded configuration lists other nodes.
    pub fn note_listed_peers(&self, has_any: bool) {
        self.0.last_reload.write().unwrap_or_else(PoisonError::into_inner).lists_peers =
            Some(has_any);
    }

    /// How the latest reload has ended.
    pub fn last_reload(&self) -> ReloadOutcome {
        self.0.last_reload.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Completes at the first replacement after this call, even if it is not polled until later.
    pub fn replaced(&self) -> Notified<'_> {
        self.0.replaced.notified()
    }

    /// The secrets for the peer handshake.
    pub fn peer_secrets(&self) -> Option<Secrets> {
        self.0.peers.clone()
    }
}

fn secrets(access: &Access) -> Option<(&[u8], Option<&[u8]>)> {
    let mut secrets = access.cluster_secrets.iter().map(String::as_bytes);
    Some((secrets.next()?, secrets.next()))
}

impl fmt::Debug for LiveAccess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.current().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn access(secrets: &[&str]) -> Access {
        let mut access = Access::default();
        access.cluster_secrets = secrets.iter().map(|&secret| secret.to_owned()).collect();
        access
    }

    #[test]
    fn a_replacement_without_tokens_keeps_the_roles_closed() {
        let mut closed = Access::default();
        closed.clients = Some(vec![quorate_runtime::ClientToken::new("a")]);
        closed.operators = vec!["b".to_owned()];
        let live = LiveAccess::new(closed);
        live.replace(Access::default()).unwrap();
        assert_eq!(live.current().clients, Some(Vec::new()));
        assert!(live.current().requires_operator_token());
    }

    #[test]
    fn secrets_are_replaced_but_not_introduced_while_a_node_runs() {
        let live = LiveAccess::new(access(&["a"]));
        live.replace(access(&["b", "a"])).unwrap();
        assert_eq!(live.current().cluster_secrets, ["b", "a"]);
        assert_eq!(live.replace(access(&[])), Err(NeedsRestart));
        assert_eq!(live.current().cluster_secrets, ["b", "a"], "nothing has changed");
        assert_eq!(LiveAccess::new(access(&[])).replace(access(&["a"])), Err(NeedsRestart));
    }
}
