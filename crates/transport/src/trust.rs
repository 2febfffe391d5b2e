use std::{
    fmt,
    net::SocketAddr,
    sync::{Arc, PoisonError, RwLock},
};

use crate::{NotLoopback, Tls, check_loopback, proof::Secret};

/// How a node authenticates its peers.
#[derive(Clone, Debug, Default)]
pub enum Trust {
    /// No authentication. For safety, only loopback addresses are dialed.
    #[default]
    Loopback,
    /// No authentication, on any network. Anyone who can reach a node can read and modify all data.
    Anyone,
    /// Peers prove to each other that they know a shared secret. Traffic is authenticated but not
    /// encrypted.
    Secrets(Secrets),
    /// Peers authenticate each other with TLS certificates, and traffic is encrypted.
    Tls {
        /// The local node's TLS configuration.
        tls: Tls,
        /// Shared secrets, if peers must also prove that they know one in addition to presenting a
        /// certificate.
        secrets: Option<Secrets>,
    },
}

/// The secret that all nodes of a cluster share, or two secrets during a rotation.
///
/// In the handshake, the node that accepts the connection proves that it knows its own first
/// secret. The node that dialed checks this proof against both of its own secrets, and then proves
/// that it knows the one that matched.
///
/// Clones share their state, so [`replace`](Self::replace) affects all of them.
#[derive(Clone)]
pub struct Secrets(Arc<RwLock<Arc<[Secret]>>>);

impl Trust {
    /// Checks that `addr` may be dialed under this trust policy.
    pub(crate) fn check_addr(&self, addr: SocketAddr) -> Result<(), NotLoopback> {
        match self {
            Self::Loopback => check_loopback(addr),
            Self::Anyone | Self::Secrets(_) | Self::Tls { .. } => Ok(()),
        }
    }

    pub(crate) fn secrets(&self) -> Option<&Secrets> {
        match self {
            Self::Secrets(secrets) => Some(secrets),
            Self::Tls { secrets, .. } => secrets.as_ref(),
            Self::Loopback | Self::Anyone => None,
        }
    }

    pub(crate) fn tls(&self) -> Option<&Tls> {
        match self {
            Self::Tls { tls, .. } => Some(tls),
            Self::Loopback | Self::Anyone | Self::Secrets(_) => None,
        }
    }
}

impl Secrets {
    /// Creates a set of one or two cluster secrets. `first` is the primary secret. `second` is used
    /// during a rotation, and is also accepted from peers that this node dials.
    ///
    /// Secrets should be long and random, because anyone who observes a handshake can test guesses
    /// against it offline.
    #[must_use]
    pub fn new(first: &[u8], second: Option<&[u8]>) -> Self {
        Self(Arc::new(RwLock::new(hashed(first, second))))
    }

    /// Replaces the secrets. New connections use the new ones, and existing connections are
    /// unaffected.
    pub fn replace(&self, first: &[u8], second: Option<&[u8]>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = hashed(first, second);
    }

    /// A snapshot of the secrets for use in one handshake. Never empty.
    pub(crate) fn current(&self) -> Arc<[Secret]> {
        Arc::clone(&self.0.read().unwrap_or_else(PoisonError::into_inner))
    }
}

fn hashed(first: &[u8], second: Option<&[u8]>) -> Arc<[Secret]> {
    [first].into_iter().chain(second).map(Secret::new).collect()
}

/// Prints only the number of secrets.
impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "({} secret)", self.current().len())
    }
}
