//! Runs backups and imports with `quorate-transfer`, through a client whose connections stay within the process.

use std::{
    error::Error,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
};

use quorate_client::Client;
use tokio::sync::oneshot;

use super::{
    Node,
    error::Cause,
    execute::{NOT_RUNNING, RETRY_TIME},
};

/// Why a backup or an import has failed. It is safe to run it again.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TransferError {
    /// The backup file or the store cannot be read or written.
    #[error("cannot use {}", path.display())]
    #[non_exhaustive]
    File {
        /// The path of the file or directory.
        path: PathBuf,
        /// The cause.
        source: Box<dyn Error + Send + Sync>,
    },
    /// The file is not a complete backup. Nothing was imported.
    #[error("{}, line {line}: {reason}", path.display())]
    #[non_exhaustive]
    InvalidBackup {
        /// The path of the file.
        path: PathBuf,
        /// The line with the problem, from 1.
        line: u64,
        /// A description of the problem.
        reason: String,
    },
    /// Too few nodes are available, or the cluster has rejected some values.
    #[error("the cluster has not completed the transfer")]
    Cluster(#[source] Box<dyn Error + Send + Sync>),
}

impl TransferError {
    pub(super) fn file(path: &Path, source: impl Into<Cause>) -> Self {
        Self::File { path: path.to_owned(), source: source.into() }
    }

    pub(super) fn cluster(source: impl Into<Cause>) -> Self {
        Self::Cluster(source.into())
    }
}

impl Node {
    /// Runs `work` on a thread of its own, because its file accesses block. Dropping the future cancels the work.
    pub(super) async fn transfer<T: Send + 'static>(
        &self,
        work: impl AsyncFnOnce(Arc<Client>) -> Result<T, TransferError> + Send + 'static,
    ) -> Result<T, TransferError> {
        self.wait_until_ready(RETRY_TIME).await.map_err(TransferError::cluster)?;
        let client = self.node.client().ok_or_else(|| TransferError::cluster(NOT_RUNNING))?;
        let (mut sender, receiver) = oneshot::channel();
        let run = move || {
            let outcome = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => runtime.block_on(async {
                    tokio::select! {
                        outcome = work(Arc::new(client)) => outcome,
                        () = sender.closed() => Err(TransferError::cluster("it was cancelled")),
                    }
                }),
                Err(error) => Err(TransferError::cluster(error)),
            };
            let _ = sender.send(outcome); // the caller may have gone
        };
        let spawned = thread::Builder::new().name("quorate-transfer".into()).spawn(run);
        spawned.map_err(TransferError::cluster)?;
        receiver.await.map_err(|_| TransferError::cluster("its thread has panicked"))?
    }
}
