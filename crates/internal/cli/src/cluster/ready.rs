use std::time::Duration;

use anyhow::Result;
use quorate_client::{Client, ClientError, ClientOptions};
use quorate_server::config::ClusterConfig;
use quorate_transfer::Retry;
use tokio::time::sleep;

use super::members::Member;
use crate::tls::Speaking;

const ASK_EVERY: Duration = Duration::from_millis(100);
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// Creates a client for readiness checks.
pub(super) fn client(config: &ClusterConfig, members: &[Member]) -> Result<Client> {
    let options = Speaking { node: "", ca: None, own: None }.options(Some(config))?;
    let addrs = members.iter().map(|member| &member.addr);
    Ok(Client::new(addrs, ClientOptions { timeout: ASK_TIMEOUT, ..options })?)
}

/// Polls `/ready` until every member is ready.
pub(super) async fn wait_for_all(config: &ClusterConfig, members: &[Member]) -> Result<()> {
    let client = client(config, members)?;
    for Member { addr, .. } in members {
        while client.get_text(addr, "/ready?strict=true").await.is_err() {
            sleep(ASK_EVERY).await;
        }
    }
    Ok(())
}

/// Waits until the node at `addr` responds, and then for up to `limit` until it is ready.
///
/// # Errors
/// The node's reason for not being ready.
pub(super) async fn wait_for_one(
    client: &Client,
    addr: &str,
    limit: Duration,
) -> Result<(), String> {
    while client.get_text(addr, "/health").await.is_err() {
        sleep(ASK_EVERY).await;
    }
    let retry = Retry::start(limit, ASK_EVERY);
    loop {
        match client.get_text(addr, "/ready").await {
            Ok(_) => return Ok(()),
            Err(_) if !retry.is_over() => retry.pause().await,
            Err(ClientError::Unavailable { detail, .. }) => return Err(detail),
            Err(error) => return Err(error.to_string()),
        }
    }
}
