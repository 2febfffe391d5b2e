//! Finds out which callers a node authenticates, by sending requests without credentials. This works with every release.

use std::sync::Arc;

use quorate_client::{Client, ClientError};
use quorate_server::RequiredAuth;

/// A node's addresses for clients and for operators.
pub(crate) struct Candidate {
    pub(crate) client_addr: String,
    pub(crate) admin_addr: String,
}

/// The requirements of the first candidate that responds. `anonymous` has no tokens.
pub(crate) async fn first_of(
    anonymous: Client,
    candidates: Vec<Candidate>,
) -> Option<RequiredAuth> {
    let anonymous = Arc::new(anonymous);
    // All at once, so that unreachable nodes delay a start by one timeout only.
    let probes: Vec<_> =
        candidates.into_iter().map(|it| tokio::spawn(probe(Arc::clone(&anonymous), it))).collect();
    for probe in probes {
        if let Ok(Some(required)) = probe.await {
            return Some(required);
        }
    }
    None
}

async fn probe(anonymous: Arc<Client>, node: Candidate) -> Option<RequiredAuth> {
    let mut required = RequiredAuth::default();
    required.clients = requires_client_token(&anonymous, &node.client_addr).await?;
    // An `admin_addr` may be reachable from the node's own machine only.
    let operators = is_rejected(&anonymous, &node.admin_addr, "/admin/layout").await;
    required.operators = operators.unwrap_or(false);
    Some(required)
}

/// Whether the node at `addr` requires a client token, which `client` lacks; `None` if its response does not show that.
pub(crate) async fn requires_client_token(client: &Client, addr: &str) -> Option<bool> {
    is_rejected(client, addr, "/cluster").await
}

async fn is_rejected(client: &Client, addr: &str, path: &str) -> Option<bool> {
    match client.get_text(addr, path).await {
        Ok(_) => Some(false),
        Err(ClientError::BadRequest { status: 401 | 403, .. }) => Some(true),
        Err(_) => None,
    }
}
