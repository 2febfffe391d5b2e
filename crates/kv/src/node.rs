use std::error::Error;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate_node::{ClientReply, ClientRequest, Operation};
use quorate_quorum::{Outcome, Quorum};
use quorate_record::{Key, KeyError, Version};
use quorate_server::{EmbeddedNode, ServeError};
use tokio::time::{Instant, sleep};

use crate::Config;

/// The time for retries while too few nodes are reachable, for example because a new cluster is still starting.
const RETRY_TIME: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// An embedded node of a cluster. It stores its share of the keys, and coordinates the requests of the program.
///
/// ```
/// use quorate_kv::{Config, Node};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// let node = Node::start(dir.path(), Config::single()).await?;
/// node.put(b"cat", b"meow").await?;
/// assert_eq!(node.get(b"cat").await?.as_deref(), Some(&b"meow"[..]));
/// node.stop().await?;
/// # Ok(())
/// # }
/// ```
pub struct Node {
    node: EmbeddedNode,
    quorum: Quorum,
    is_atomic: bool,
    timeout: Duration,
    max_value_bytes: usize,
    /// Whether enough replicas have been up at some time since the start.
    had_quorum: AtomicBool,
}

/// Why a node did not start, or stopped with an error.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The configuration is invalid.
    #[error("the configuration of the node is invalid")]
    Config(#[source] Box<dyn Error + Send + Sync>),
    /// The data folder or the address cannot be used, or another error of the node.
    #[error(transparent)]
    Node(#[from] ServeError),
}

/// Why a read or a write failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// Keys have 1 to 1,024 bytes.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The value exceeds the limit of the cluster.
    #[error("the value has {bytes} bytes, and the limit is {limit_bytes}")]
    ValueTooLong {
        /// The length of the value.
        bytes: usize,
        /// The greatest allowed length.
        limit_bytes: usize,
    },
    /// Too few replicas were available for ten seconds. Nothing was written.
    #[error("too few replicas are available")]
    Unavailable(#[source] Box<dyn Error + Send + Sync>),
    /// Too few replicas acknowledged the write. Some may have it, and other programs may read it now, later or never.
    /// A retry is safe unless another program writes this key.
    #[error("the write may have happened")]
    Indeterminate(#[source] Box<dyn Error + Send + Sync>),
}

/// The failure of an attempt.
enum AttemptError {
    /// Nothing was written, and a retry may succeed.
    Retriable(Box<dyn Error + Send + Sync>),
    Indeterminate(Box<dyn Error + Send + Sync>),
}

impl Node {
    /// Starts a node with its data in the folder `dir`, which is created if it does not exist, and waits until the node
    /// listens for its peers.
    ///
    /// # Errors
    /// [`StartError`].
    pub async fn start(dir: impl AsRef<Path>, config: Config) -> Result<Self, StartError> {
        let (id, cluster, listen) = config.check()?;
        let (quorum, is_atomic) = (quorum(&cluster, config.is_atomic()), config.is_atomic());
        let (timeout, max_value_bytes) = (cluster.timeout, cluster.max_value_bytes);
        let node = EmbeddedNode::start(cluster, id, dir.as_ref().to_path_buf(), listen).await?;
        let had_quorum = AtomicBool::new(false);
        Ok(Self { node, quorum, is_atomic, timeout, max_value_bytes, had_quorum })
    }

    /// Writes a value, and returns its version.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn put(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Version, NodeError> {
        let (bytes, limit_bytes) = (value.as_ref().len(), self.max_value_bytes);
        if bytes > limit_bytes {
            return Err(NodeError::ValueTooLong { bytes, limit_bytes });
        }
        self.write(key.as_ref(), Operation::Put(Bytes::copy_from_slice(value.as_ref()))).await
    }

    /// Deletes a key, whether or not it exists, and returns the version of the delete.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<Version, NodeError> {
        self.write(key.as_ref(), Operation::Delete).await
    }

    /// Reads the value of a key; `None` if enough replicas report that the key is absent.
    ///
    /// # Errors
    /// [`NodeError`], but never [`NodeError::Indeterminate`].
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, NodeError> {
        let reply = self.ask(key.as_ref(), Operation::Get).await?;
        let ClientReply::Read(Ok(receipt)) = reply else {
            unreachable!("the reply to a read is a read reply")
        };
        Ok(receipt.found.and_then(|record| record.value))
    }

    /// Waits for the end of open requests, and stops the node. Dropping it does the same in the background.
    ///
    /// # Errors
    /// [`StartError::Node`] with the reason if the node had ended before.
    pub async fn stop(self) -> Result<(), StartError> {
        Ok(self.node.stop().await?)
    }

    async fn write(&self, key: &[u8], operation: Operation) -> Result<Version, NodeError> {
        let reply = self.ask(key, operation).await?;
        let ClientReply::Written(Ok(receipt)) = reply else {
            unreachable!("the reply to a write is a write reply")
        };
        Ok(receipt.version)
    }

    /// Repeats a request until it succeeds, becomes indeterminate or runs out of time.
    async fn ask(&self, key: &[u8], operation: Operation) -> Result<ClientReply, NodeError> {
        let key = Key::new(Bytes::copy_from_slice(key))?;
        let deadline = Instant::now() + RETRY_TIME;
        loop {
            let request = ClientRequest {
                key: key.clone(),
                operation: operation.clone(),
                quorum: self.quorum,
                atomic: self.is_atomic,
                wait_for_owners: false,
                timeout: self.timeout,
            };
            match self.attempt(request).await {
                Ok(reply) => return Ok(reply),
                Err(AttemptError::Indeterminate(why)) => return Err(NodeError::Indeterminate(why)),
                Err(AttemptError::Retriable(why)) if Instant::now() + RETRY_INTERVAL > deadline => {
                    return Err(NodeError::Unavailable(why));
                }
                Err(AttemptError::Retriable(_)) => sleep(RETRY_INTERVAL).await,
            }
        }
    }

    async fn attempt(&self, request: ClientRequest) -> Result<ClientReply, AttemptError> {
        let is_read = request.operation == Operation::Get;
        if !self.had_quorum.load(Ordering::Relaxed) {
            // The nodes of a new cluster accept writes before they vote, and such a write would be indeterminate.
            let needed = self.quorum.r().max(self.quorum.w());
            if !self.node.has_replicas(needed) {
                let why = format!("fewer than {needed} replicas of some keys are up and voting");
                return Err(AttemptError::Retriable(why.into()));
            }
            self.had_quorum.store(true, Ordering::Relaxed);
        }
        let Some(reply) = self.node.request(request) else {
            return Err(AttemptError::Retriable("the node is not running".into()));
        };
        match reply.await {
            Ok(ClientReply::Written(Err(failure))) => {
                let why = failure.to_string().into();
                match failure.error.outcome() {
                    Outcome::Rejected => Err(AttemptError::Retriable(why)),
                    Outcome::Indeterminate => Err(AttemptError::Indeterminate(why)),
                }
            }
            Ok(ClientReply::Read(Err(failure))) => {
                Err(AttemptError::Retriable(failure.to_string().into()))
            }
            Ok(ClientReply::Refused(refusal)) => Err(AttemptError::Retriable(refusal.into())),
            Ok(reply) => Ok(reply),
            Err(_) if is_read => Err(AttemptError::Retriable("the node has stopped".into())),
            Err(_) => Err(AttemptError::Indeterminate("the node has stopped".into())),
        }
    }
}

/// The quorum of all requests.
fn quorum(cluster: &quorate_server::config::ClusterConfig, is_atomic: bool) -> Quorum {
    let majority = Quorum::majority(cluster.n);
    let quorum = if is_atomic {
        Quorum::new(cluster.n, majority, majority, false)
    } else {
        Quorum::new(cluster.n, cluster.r, cluster.w, cluster.sloppy)
    };
    quorum.expect("the configuration is valid")
}
