//! Locks. The state machine is that of `quorate-client`.

use std::time::Duration;

use quorate_client::{
    Consistency, Content, Expires, GetOptions, LockFailure, LockOptions, LockRequest, LockResponse,
    LockSource, PutOptions,
};

use super::{Change, Conditional, Node, NodeError};

/// The timeout of each request of a lock. An unavailable cluster is retried by the lock itself.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The lock that [`Node::lock`] returns. It has the methods of [`quorate_client::Lock`].
pub type Lock = quorate_client::Lock<NodeError>;

/// Why a [`Lock`] could not be acquired or released.
pub type LockError = quorate_client::LockError<NodeError>;

/// A [`Node`] that does not own the running node.
struct NodeSource(Node);

impl Node {
    /// Acquires the lock `key`, waiting for it if it is taken. The lock renews its lease in a task on the caller's runtime,
    /// and excludes the locks of the Rust and Python clients too. See [`quorate_client::Lock`] for what a lease does not
    /// guarantee.
    ///
    /// Release the lock before you stop the node. Otherwise its lease is lost, and it stays taken until its TTL has passed.
    ///
    /// # Errors
    /// [`TimedOut`](quorate_client::LockError::TimedOut) if the lock is still taken at the timeout.
    /// [`Failed`](quorate_client::LockError::Failed) if the cluster is still unavailable then, or if a request is invalid.
    pub async fn lock(
        &self,
        key: impl AsRef<[u8]>,
        options: &LockOptions,
    ) -> Result<Lock, LockError> {
        let node = Self {
            node: self.node.clone(),
            owned: None,
            consistency: None,
            idempotency: Default::default(),
            tls: None,
            lock_queues: self.lock_queues.clone(),
        };
        self.lock_queues.acquire(NodeSource(node), key.as_ref(), options).await
    }
}

impl NodeSource {
    async fn execute(
        &self,
        key: &[u8],
        request: LockRequest,
        timeout: Duration,
    ) -> Result<LockResponse, NodeError> {
        let Self(node) = self;
        let put = &PutOptions { timeout: Some(timeout), ..PutOptions::default() };
        let written = match request {
            LockRequest::Create { value, ttl } => {
                node.create(key, Content::new(value).with_ttl(ttl), put).await?
            }
            LockRequest::Renew { expected, ttl } => {
                node.expire_if(key, &expected, Expires::After(ttl), put).await?
            }
            LockRequest::Delete { expected } => node.delete_if(key, &expected, put).await?,
            LockRequest::Wait { known } => {
                return Ok(match node.wait_for_change(key, Some(&known), timeout).await? {
                    Change::Found(found) => LockResponse::Found(found.value, found.version),
                    Change::Absent => LockResponse::Absent,
                    Change::None => LockResponse::Waited,
                });
            }
            LockRequest::Read => {
                let consistency = Some(Consistency::Atomic);
                let timeout = Some(timeout);
                let get = GetOptions { consistency, timeout, ..GetOptions::default() };
                return Ok(match node.get_content(key, &get).await? {
                    Some(content) => {
                        LockResponse::Found(content.found.value, content.found.version)
                    }
                    None => LockResponse::Absent,
                });
            }
        };
        Ok(match written {
            Conditional::Written(written) => LockResponse::Written(written.version),
            Conditional::Refused { current } => {
                current.map_or(LockResponse::Absent, LockResponse::Refused)
            }
        })
    }
}

impl LockSource for NodeSource {
    type Error = NodeError;

    fn request_timeout(&self) -> Duration {
        REQUEST_TIMEOUT
    }

    async fn send(
        &self,
        key: &[u8],
        request: LockRequest,
        timeout: Duration,
    ) -> Result<LockResponse, LockFailure<NodeError>> {
        self.execute(key, request, timeout).await.map_err(|error| match error {
            NodeError::Indeterminate(_) => LockFailure::Indeterminate(error),
            NodeError::Unavailable(_) => LockFailure::Transient(error),
            _ => LockFailure::Permanent(error),
        })
    }
}
