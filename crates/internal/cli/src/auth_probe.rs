//! Finds out which callers a node authenticates, by sending requests without credentials. This works with every release.

use std::{sync::Arc, time::Duration};

use quorate_client::{Client, ClientError};
use quorate_server::RequiredAuth;
use tokio::task::JoinSet;

/// A node that takes longer to respond counts as unreachable.
const TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// A member to probe.
#[derive(Clone)]
pub struct Candidate {
    /// The address for clients.
    pub client_addr: String,
    /// The address for operators.
    pub admin_addr: String,
}

/// Probes the members of a cluster.
pub struct Probe {
    /// A client without tokens.
    pub anonymous: Arc<Client>,
    /// The members to probe.
    pub candidates: Vec<Candidate>,
    /// The value of `operators` for a member whose `admin_addr` is unreachable from here.
    pub operators_if_unknown: bool,
}

impl Probe {
    /// Probes all members once, and returns the union of their authentication requirements, or `None` if none
    /// responds.
    pub async fn run(&self) -> Option<RequiredAuth> {
        // Probe concurrently, so that unreachable nodes delay startup by at most one timeout.
        let mut probes = JoinSet::new();
        for node in self.candidates.iter().cloned() {
            let client = Arc::clone(&self.anonymous);
            let fallback = self.operators_if_unknown;
            probes.spawn(async move {
                let mut required = RequiredAuth {
                    clients: requires_client_token(&client, &node.client_addr).await?,
                    ..RequiredAuth::default()
                };
                let operators = is_rejected(&client, &node.admin_addr, "/admin/layout").await;
                required.operators = operators.unwrap_or(fallback);
                Some(required)
            });
        }
        probes.join_all().await.into_iter().flatten().reduce(stricter)
    }

    /// Repeats [`Self::run`] until a member responds.
    pub async fn until_response(&self) -> RequiredAuth {
        loop {
            if let Some(required) = self.run().await {
                return required;
            }
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }
}

/// Returns the union of two sets of authentication requirements.
pub fn stricter(mut one: RequiredAuth, other: RequiredAuth) -> RequiredAuth {
    one.clients |= other.clients;
    one.operators |= other.operators;
    one
}

/// Whether the node at `addr` requires a client token, which `client` lacks; `None` if its response does not show that.
pub(crate) async fn requires_client_token(client: &Client, addr: &str) -> Option<bool> {
    is_rejected(client, addr, "/cluster").await
}

async fn is_rejected(client: &Client, addr: &str, path: &str) -> Option<bool> {
    match tokio::time::timeout(TIMEOUT, client.get_text(addr, path)).await.ok()? {
        Ok(_) => Some(false),
        Err(ClientError::BadRequest { status: 401 | 403, .. }) => Some(true),
        Err(_) => None,
    }
}
