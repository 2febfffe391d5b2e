//! An embedded node of a cluster. Each method builds a command and converts its reply; the node makes all decisions.

mod backup;
mod batch;
mod config;
mod error;
mod execute;
mod health;
mod idempotency;
mod import;
mod keys;
mod layout;
mod lock;
mod reads;
mod siblings;
mod transactions;
mod transfer;
mod updates;
mod watch;
mod writes;

use std::{net::SocketAddr, path::Path};

pub use backup::{Backup, BackupOptions};
pub use batch::BatchOutcome;
pub use config::Config;
pub use error::{NodeError, StartError};
pub use health::NotReady;
use idempotency::Idempotency;
pub use idempotency::IdempotentNode;
pub use keys::KeyStream;
pub use layout::{Layout, LayoutChange, LayoutError, LayoutNode};
pub use lock::{Lock, LockError};
use quorate_client::internal::LockQueues;
use quorate_node::{Command, Reply};
use quorate_server::{
    EmbeddedHandle, EmbeddedNode, ServeConfig, ServeError, Tls, internal::check_first_run,
    local::Local,
};
use quorate_storage::RealFs;
pub use reads::{Change, Found, FoundContent};
pub use siblings::Siblings;
pub use transactions::{Transaction, TransactionError};
pub use transfer::TransferError;
pub use updates::Counter;
pub use watch::WatchStream;
pub use writes::{Conditional, Written};

const STORE_DATA: &str = "it has data but no `meta` file. If it belongs to a Store, start the node in another directory and call \
    Node::import_store. If it belongs to a node, restore that file, or rebuild the node in an empty directory";

/// An embedded node of a cluster. It stores its share of the keys, and coordinates the application's requests.
///
/// All methods take `&self`, so tasks can share a node through an `Arc`.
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
    node: EmbeddedHandle,
    /// Keeps the node running. It is `None` only in the copies for a lock and for an idempotency key.
    owned: Option<EmbeddedNode>,
    /// The level of requests that have none.
    consistency: Option<quorate_node::Consistency>,
    idempotency: Idempotency,
    lock_queues: LockQueues,
    tls: Option<Tls>,
}

impl Node {
    /// Starts a node, and waits until it listens for its peers. The data directory `dir` is created if it does not exist.
    ///
    /// # Errors
    /// [`StartError`] if the node cannot start.
    pub async fn start(dir: impl AsRef<Path>, config: Config) -> Result<Self, StartError> {
        let dir = dir.as_ref();
        if crate::store::is_store(dir) {
            return Err(ServeError::Data { dir: dir.to_owned(), source: STORE_DATA.into() }.into());
        }
        let (options, tls) = config.resolve(dir).await?;
        if config.is_new_cluster {
            let ServeConfig { id, config, .. } = options();
            let checked = check_first_run(id, &config, dir).await;
            checked.map_err(|error| StartError::Config(error.into()))?;
            declare_new_cluster(dir)?;
        }
        let node = EmbeddedNode::start_with(options).await?;
        Ok(Self {
            node: node.handle(),
            owned: Some(node),
            consistency: config.consistency,
            idempotency: Idempotency::default(),
            lock_queues: LockQueues::default(),
            tls,
        })
    }

    /// Returns the address at which peers, HTTP clients and the `quorate` command reach this node,
    /// or `None` if the node is not running or [has not opened that port](Config::without_client_api).
    #[must_use]
    pub fn addr(&self) -> Option<SocketAddr> {
        self.owned.as_ref()?.addr()
    }

    /// Reads the [TLS files](Config::with_tls) again, after they have been renewed. New connections use the new certificate. Without
    /// TLS, this does nothing.
    ///
    /// # Errors
    /// [`StartError::Config`] if a file is invalid. The node then keeps its old certificate.
    pub fn reload_tls(&self) -> Result<(), StartError> {
        self.tls.as_ref().map_or(Ok(()), Tls::reload).map_err(|it| StartError::Config(it.into()))
    }

    /// Enables the features of a new release, like `quorate upgrade finish`. Call it once all nodes run that release. They cannot go
    /// back to an earlier one afterward. It is safe to repeat.
    ///
    /// # Errors
    /// [`NodeError::Unavailable`] if a node is down, runs an earlier release, or has not confirmed the upgrade.
    pub async fn finish_upgrade(&self) -> Result<(), NodeError> {
        match self.operate(Command::FinishUpgrade).await {
            Some(Reply::Upgrade(outcome)) => outcome.map(drop).map_err(execute::unavailable),
            _ => Err(execute::unavailable(execute::NOT_RUNNING)),
        }
    }

    /// Waits for requests in progress to finish, and stops the node. Dropping the node does the
    /// same in the background.
    ///
    /// # Errors
    /// [`StartError::Node`] if the node had already failed.
    pub async fn stop(self) -> Result<(), StartError> {
        Ok(self.owned.expect("the application owns its node").stop().await?)
    }
}

fn declare_new_cluster(dir: &Path) -> Result<(), ServeError> {
    let failed = |source| ServeError::Data { dir: dir.to_owned(), source };
    if !Local::declare_new_cluster(&RealFs, dir).map_err(|error| failed(error.into()))? {
        tracing::warn!(
            "Config::new_cluster is ignored, because {} has data. Remove the call: a node that loses its disk must not \
             assume that its cluster is new",
            dir.display()
        );
    }
    Ok(())
}
