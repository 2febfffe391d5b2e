//! The options that make a write safe to retry. They have no variables, because a key that stays set would drop later writes.

use std::time::Duration;

use clap::Args;
use quorate_client::Client;

/// How long a write is retried, unless the command has a `--timeout`.
const RETRY_TIME: Duration = Duration::from_secs(30);

#[derive(Debug, Args)]
pub(crate) struct RetryArgs {
    /// Retry on other nodes even if the outcome is unknown, for 30s or until --timeout. The write takes effect at most once.
    #[arg(long)]
    safe_retries: bool,
    /// Like --safe-retries, with this name for the write. For ten minutes, the same command then only prints the first result.
    #[arg(long, value_name = "NAME")]
    idempotency_key: Option<String>,
}

impl RetryArgs {
    pub(crate) fn apply(&self, client: Client) -> Client {
        match &self.idempotency_key {
            Some(key) => client.with_safe_retries(RETRY_TIME).with_idempotency_key(key),
            None if self.safe_retries => client.with_safe_retries(RETRY_TIME),
            None => client,
        }
    }
}
