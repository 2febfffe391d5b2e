//! Waits for a key to change, and continues at another node when one stops.

use std::time::Duration;

use quorate_client::{Client, ClientError, FoundContent};
use quorate_record::Version;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use super::{ALIVE_WITHIN, Nodes, new_client};
use crate::tls;

/// The delay before another attempt when no node could serve the request.
const RETRY_AFTER: Duration = Duration::from_millis(250);

impl Nodes {
    /// Like [`Client::wait_for_content`], but once a node has responded, it uses all members and retries until the
    /// wait is over.
    pub(crate) async fn wait_for_content(
        &self,
        key: &[u8],
        known: Option<&Version>,
        wait: Duration,
    ) -> Result<Option<FoundContent>, ClientError> {
        let started = Instant::now();
        let remaining = || wait.saturating_sub(started.elapsed());
        // A client discovers members only after a completed request, which is too late for a long poll.
        let Ok(Some(client)) = timeout(wait, self.client_for_all_members()).await else {
            return self.client.wait_for_content(key, known, remaining()).await;
        };
        loop {
            match client.wait_for_content(key, known, remaining()).await {
                Err(ClientError::Unavailable { .. } | ClientError::TimedOut { .. })
                    if remaining() > RETRY_AFTER =>
                {
                    sleep(RETRY_AFTER).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Creates a client for the given addresses and for the members that the first responding node lists.
    async fn client_for_all_members(&self) -> Option<Client> {
        for (at, addr) in self.addrs.iter().enumerate() {
            let page = timeout(ALIVE_WITHIN, self.client.get_text(addr, "/cluster")).await;
            let Ok(Ok(page)) = page else { continue };
            let page: Value = serde_json::from_str(&page).ok()?;
            let (mut addrs, mut options) = (self.addrs.clone(), self.options.clone());
            addrs.rotate_left(at);
            for node in page["nodes"].as_array()? {
                if let Some((id, addr)) = node["id"].as_str().zip(node["addr"].as_str())
                    && !addrs.iter().any(|known| known == addr)
                {
                    options = tls::expecting(options, addr, id);
                    addrs.push(addr.to_owned());
                }
            }
            return Some(new_client(&addrs, options).ok()?.with_quorums(self.client.quorums()));
        }
        None
    }
}
