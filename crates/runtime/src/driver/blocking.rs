//! Executes the store operations that may block, off the event loop.

use std::{panic::resume_unwind, sync::Arc};

use quorate_local::{DataDir, Lane};
use quorate_node::{Input, StoreOp};
use tokio::{
    sync::mpsc,
    task::{JoinError, spawn_blocking},
};

use super::Driver;

/// The queues of blocking operations. They are unbounded, because the node limits how many
/// operations it issues.
pub(super) struct Lanes {
    files: mpsc::UnboundedSender<(u64, StoreOp)>,
    scans: mpsc::UnboundedSender<(u64, StoreOp)>,
}

pub(super) type Queue = mpsc::UnboundedReceiver<(u64, StoreOp)>;

impl Lanes {
    /// Also returns the receivers for [`Driver::write_files`] and [`Driver::scan`].
    pub(super) fn new() -> (Self, Queue, Queue) {
        let (files, queued_files) = mpsc::unbounded_channel();
        let (scans, queued_scans) = mpsc::unbounded_channel();
        (Self { files, scans }, queued_files, queued_scans)
    }

    pub(super) fn queue(&self, id: u64, op: StoreOp) {
        let lane = if Lane::of(&op) == Lane::Scan { &self.scans } else { &self.files };
        let _ = lane.send((id, op)); // the node may be stopping
    }
}

impl Driver {
    /// Runs `work` on a thread that may block.
    pub(crate) async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&DataDir) -> T + Send + 'static,
    ) -> T {
        let driver = Arc::clone(self);
        joined(spawn_blocking(move || work(&driver.data_dir)).await).await
    }

    /// Executes [`Lane::Files`] operations in order. A [`Lane::Bulk`] operation starts in the same
    /// order, but then runs in the background.
    pub(super) async fn write_files(self: Arc<Self>, mut queue: Queue) {
        while let Some((id, op)) = queue.recv().await {
            let lane = Lane::of(&op);
            let driver = Arc::clone(&self);
            let executed = async move {
                if let Some(result) = driver.blocking(move |it| it.execute(id, op)).await {
                    driver.report(Input::Stored { id, result });
                }
            };
            if lane == Lane::Bulk { drop(tokio::spawn(executed)) } else { executed.await }
        }
    }

    /// Executes the operations of [`Lane::Scan`].
    pub(super) async fn scan(self: Arc<Self>, mut queue: Queue) {
        // Use a single thread, because the allocator retains megabytes for every thread that has
        // built a page of keys.
        let (sender, receiver) = std::sync::mpsc::channel();
        let thread = spawn_blocking(move || {
            for (id, op) in receiver {
                if let Some(result) = self.data_dir.execute(id, op) {
                    self.report(Input::Stored { id, result });
                }
            }
        });
        // The thread ends when this task is dropped, and the sender with it.
        let forward = async move {
            while let Some(queued) = queue.recv().await {
                let _ = sender.send(queued); // if the thread has panicked, the other branch reports that
            }
        };
        tokio::select! {
            () = forward => {}
            ended = thread => joined(ended).await,
        }
    }
}

/// Unwraps the result of a blocking task, propagating a panic. Never completes if tokio cancelled
/// the task during shutdown.
pub(super) async fn joined<T>(ended: Result<T, JoinError>) -> T {
    match ended.map_err(JoinError::try_into_panic) {
        Ok(outcome) => outcome,
        Err(Ok(panic)) => resume_unwind(panic),
        Err(Err(_)) => std::future::pending().await,
    }
}
