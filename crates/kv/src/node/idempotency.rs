//! Writes with an idempotency key, which can be retried after an unknown outcome.

use std::{ops::Deref, time::Duration};

use bytes::Bytes;
use quorate_client::internal::unique_id;
use quorate_node::{Command, Rejection};
use quorate_runtime::Principal;

use super::{Node, NodeError, execute::RETRY_TIME};

/// Which writes of a node have an idempotency key.
#[derive(Clone, Debug, Default)]
pub(super) struct Idempotency {
    /// Set if each write that can have a key gets a random one.
    retry_time: Option<Duration>,
    /// The application's key, for every write.
    key: Option<Bytes>,
}

/// A [`Node`] whose write has an idempotency key. See [`Node::with_idempotency_key`].
pub struct IdempotentNode(Node);

impl Deref for IdempotentNode {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.0
    }
}

impl Node {
    /// Makes writes safe to retry. Each gets a random idempotency key, and is retried for up to `time`, even after an unknown outcome.
    /// It takes effect at most once, and costs several times the CPU.
    ///
    /// The timeout of a request replaces `time`, and half of the cluster's `idempotency_ttl_s` limits both. This applies to
    /// transactions, and to writes of one key that are atomic or have the default options, once the upgrade to 0.1.6 is finished.
    #[must_use]
    pub const fn with_safe_retries(mut self, time: Duration) -> Self {
        self.idempotency.retry_time = Some(time);
        self
    }

    /// Returns this node for one write with this idempotency key, of 1 to 255 bytes.
    ///
    /// The write is retried as with [`with_safe_retries`](Self::with_safe_retries), by default for ten seconds. The application can
    /// repeat it on any node for ten minutes, even after a crash, and gets the first result.
    ///
    /// ```
    /// use quorate_kv::{Config, Expires, Node, PutOptions};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = Node::start(dir.path(), Config::single().without_client_api()).await?;
    /// for _ in 0..2 {
    ///     let once = node.with_idempotency_key("order-42");
    ///     assert_eq!(once.add("orders", 1, Expires::Never, &PutOptions::default()).await?.value, 1);
    /// }
    /// # node.stop().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// A different write with the same key fails with [`NodeError::BadRequest`]. So does one that cannot have a key, such as a batch
    /// or [`transact`](Self::transact).
    #[must_use]
    pub fn with_idempotency_key(&self, key: impl AsRef<[u8]>) -> IdempotentNode {
        let key = Some(Bytes::copy_from_slice(key.as_ref()));
        IdempotentNode(Self {
            node: self.node.clone(),
            owned: None,
            consistency: self.consistency,
            idempotency: Idempotency { key, retry_time: self.idempotency.retry_time },
            lock_queues: self.lock_queues.clone(),
            tls: self.tls.clone(),
        })
    }

    /// Adds the key to a command that is to have one, and returns how long the command may be retried.
    pub(super) fn prepare_retries(
        &self,
        command: Command,
    ) -> Result<(Command, Duration), NodeError> {
        let timeout = command.options().and_then(|options| options.timeout);
        let usual_time = timeout.unwrap_or(RETRY_TIME);
        let Idempotency { retry_time, key } = &self.idempotency;
        let name = match (key, retry_time) {
            (Some(key), _) => key.clone(),
            (None, Some(_)) => unique_id().into(),
            (None, None) => return Ok((command, usual_time)),
        };
        let idempotency_key = Principal::client().idempotency_key(&name);
        let idempotency_key =
            idempotency_key.map_err(|it| NodeError::BadRequest(it.to_string()))?;
        let keyed = command.clone().with_idempotency_key(idempotency_key);
        let (Command::Idempotent(_), Some(rules)) = (&keyed, self.node.rules()) else {
            return Ok((keyed, usual_time));
        };
        // The time matters only for an expiry, which the node checks again.
        let is_unsuitable = || {
            let rejection = rules.check(&keyed, || u64::MAX);
            matches!(rejection, Err(Rejection::Invalid { .. }))
        };
        if key.is_none() && is_unsuitable() {
            return Ok((command, usual_time));
        }
        let time = timeout.or(*retry_time).unwrap_or(RETRY_TIME);
        Ok((keyed, time.min(rules.settings().idempotency_ttl / 2)))
    }

    /// Whether the application has chosen the key, so that a write must not run without it.
    pub(super) const fn has_own_idempotency_key(&self) -> bool {
        self.idempotency.key.is_some()
    }
}
