//! Writes with an idempotency key, which can be retried on any node after an unknown outcome.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use hyper::{Method, header::HeaderValue};
use tokio::time::{Instant, sleep};

use crate::{
    Client, ClientError,
    answer::CallKind,
    client::{BACKOFF, instant_after},
    internal::{ClusterView, unique_id},
    pool::{HttpAnswer, HttpCall},
    target::TRANSACTION_PATH,
};

/// How long a write with a key of the caller is retried, if no other time is set.
const DEFAULT_RETRY_TIME: Duration = Duration::from_secs(10);
const MAX_KEY_BYTES: usize = 255;

/// Which writes of a client have an idempotency key.
#[derive(Clone, Debug, Default)]
pub(crate) struct Idempotency {
    /// Set if the client makes a key for each write that can have one.
    retry_time: Option<Duration>,
    /// The caller's key, for every write.
    key: Option<Bytes>,
    /// How long the cluster remembers a write, once a node has reported that.
    ttl: Arc<OnceLock<Duration>>,
}

impl Idempotency {
    /// The default timeout of a write; `None` if writes have no key.
    pub(crate) fn retry_time(&self) -> Option<Duration> {
        self.retry_time.or(self.key.as_ref().map(|_| DEFAULT_RETRY_TIME))
    }

    pub(crate) const fn has_own_key(&self) -> bool {
        self.key.is_some()
    }
}

impl Client {
    /// Makes writes safe to retry. Each gets a random idempotency key, and is retried on other nodes for up to `time`, even after an
    /// unknown outcome. It takes effect at most once, and costs several times the CPU on the nodes.
    ///
    /// ```
    /// use std::time::Duration;
    /// use quorate_client::{Client, ClientOptions};
    ///
    /// let nodes = ["10.0.0.1:9001", "10.0.0.2:9001", "10.0.0.3:9001"];
    /// let client = Client::new(nodes, ClientOptions::default())?.with_safe_retries(Duration::from_secs(30));
    /// # Ok::<(), quorate_client::AddressError>(())
    /// ```
    ///
    /// The timeout of a call replaces `time`, and half of the cluster's `idempotency_ttl_s` limits both. The next node is tried if one
    /// has not responded within half of [`ClientOptions::timeout`](crate::ClientOptions::timeout).
    ///
    /// This applies to transactions, and to writes of one key that are atomic or have the default options. Batches, locks and other
    /// writes are sent without a key.
    #[must_use]
    pub fn with_safe_retries(mut self, time: Duration) -> Self {
        self.idempotency.retry_time = Some(time);
        self
    }

    /// Returns a client for one write with this idempotency key, of 1 to 255 bytes. It shares this client's connections.
    ///
    /// The write is retried as with [`with_safe_retries`](Self::with_safe_retries), by default for ten seconds. Any process with the
    /// same token can repeat it for ten minutes, and gets the first result.
    ///
    /// ```no_run
    /// use quorate_client::{Client, ClientError, Expires, PutOptions};
    ///
    /// async fn count(client: &Client, order: &str) -> Result<i64, ClientError> {
    ///     let once = client.with_idempotency_key(order);
    ///     Ok(once.add(b"orders", 1, Expires::Never, &PutOptions::default()).await?.value)
    /// }
    /// ```
    ///
    /// A different write with the same key fails with [`ClientError::BadRequest`] and status 422. That error also reports a write that
    /// cannot have a key, such as a batch or [`transact`](Self::transact).
    #[must_use]
    pub fn with_idempotency_key(&self, key: impl AsRef<[u8]>) -> Self {
        let mut client = self.share().with_quorums(self.quorums());
        let key = Some(Bytes::copy_from_slice(key.as_ref()));
        client.idempotency = Idempotency { key, ..self.idempotency.clone() };
        client
    }

    /// Sends a write with an idempotency key. Returns `None`, and sends nothing, if it is to be sent without one.
    pub(crate) async fn call_idempotent(
        &self,
        call: &HttpCall,
        timeout: Duration,
    ) -> Result<Option<HttpAnswer>, ClientError> {
        let key = match &self.idempotency.key {
            Some(key) => header(key)?,
            None if can_have_key(call) => header(unique_id().as_bytes())?,
            None => return Ok(None),
        };
        let deadline = instant_after(timeout);
        let ttl = self.idempotency_ttl(deadline).await?;
        // A retry must arrive while the cluster still remembers the first attempt.
        let time_left = deadline.saturating_duration_since(Instant::now()).min(ttl / 2);
        let call = HttpCall { idempotency_key: Some(key), ..call.clone() };
        self.call_with_retries(&call, CallKind::Write, time_left).await.map(Some)
    }

    /// How long the cluster remembers a write. It is an error if the cluster does not say, because it would then ignore the key.
    async fn idempotency_ttl(&self, deadline: Instant) -> Result<Duration, ClientError> {
        if let Some(ttl) = self.idempotency.ttl.get() {
            return Ok(*ttl);
        }
        let call = self.client_call(Method::GET, "/cluster".to_owned(), Bytes::new());
        let mut backoff = BACKOFF;
        let view: Option<ClusterView> = loop {
            // A read waits up to half of its timeout for one node. With the write's timeout, an unresponsive node would use up half of that.
            let time = deadline.saturating_duration_since(Instant::now()).min(self.timeout());
            let error = match self.call_with_retries(&call, CallKind::Read, time).await {
                Ok(answer) => break serde_json::from_slice(&answer.body).ok(),
                Err(error @ (ClientError::Unavailable { .. } | ClientError::TimedOut { .. })) => {
                    error
                }
                Err(error) => return Err(error),
            };
            let pause = backoff.next_jittered();
            if instant_after(pause) >= deadline {
                return Err(error);
            }
            sleep(pause).await;
        };
        let Some(ttl_ms) = view.and_then(|it| it.idempotency_ttl_ms) else {
            let detail = "the cluster does not support idempotency keys; upgrade it".to_owned();
            return Err(ClientError::BadRequest { status: 501, detail });
        };
        Ok(*self.idempotency.ttl.get_or_init(|| Duration::from_millis(ttl_ms)))
    }
}

/// Whether a node accepts an idempotency key for this write: it must be atomic, or able to become so.
///
/// This is a subset of the rule in `quorate-node` (`check_idempotent`), as is `_can_have_key` in the Python client. Leaving the decision
/// to the node would add a rejected request to every write that cannot have a key.
fn can_have_key(call: &HttpCall) -> bool {
    let (path, query) = call.target.split_once('?').unwrap_or((call.target.as_str(), ""));
    let is_atomic = |parameter: &str| match parameter.split_once('=') {
        Some(("r" | "w", count)) => count == "quorum",
        Some(("consistency", level)) => matches!(level, "atomic" | "quorum"),
        Some(("sloppy", flag)) => flag == "false",
        Some(("wait", _)) => false,
        _ => true,
    };
    (path.starts_with("/kv/") || path == TRANSACTION_PATH)
        && call.context.is_none()
        && query.split('&').all(is_atomic)
}

/// Converts a key to its header. Spaces around a key are rejected, because HTTP would drop them, and so make different keys equal.
fn header(key: &[u8]) -> Result<HeaderValue, ClientError> {
    let is_valid = (1..=MAX_KEY_BYTES).contains(&key.len()) && key.trim_ascii() == key;
    HeaderValue::from_bytes(key).ok().filter(|_| is_valid).ok_or_else(|| {
        let detail = "an idempotency key must have 1 to 255 bytes, without control characters \
                      and without spaces around it";
        ClientError::BadRequest { status: 400, detail: detail.to_owned() }
    })
}
