//! Waits for a key to change, and continues at another node when one stops.

use std::time::Duration;

use quorate_client::{ClientError, FoundContent};
use quorate_record::Version;
use quorate_transfer::Retry;
use tokio::time::timeout;

use super::Nodes;

/// The delay before another attempt when no node could serve the request.
const RETRY_AFTER: Duration = Duration::from_millis(250);

impl Nodes {
    /// Like [`quorate_client::Client::wait_for_content`], but once a node has responded, it discovers the members and
    /// retries until the wait is over.
    pub(crate) async fn wait_for_content(
        &self,
        key: &[u8],
        known: Option<&Version>,
        wait: Duration,
    ) -> Result<Option<FoundContent>, ClientError> {
        let retry = Retry::start(wait, RETRY_AFTER);
        let Ok(Ok(addr)) = timeout(wait, self.first_alive()).await else {
            return self.client.wait_for_content(key, known, retry.time_left()).await;
        };
        _ = timeout(retry.time_left(), self.client.discover(addr)).await;
        loop {
            match self.client.wait_for_content(key, known, retry.time_left()).await {
                Err(ClientError::Unavailable { .. } | ClientError::TimedOut { .. })
                    if retry.has_time_for_pauses(1) =>
                {
                    retry.pause().await;
                }
                outcome => return outcome,
            }
        }
    }
}
