//! Runs scripts, and Redis commands on large collections, off the event loop.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use quorate_node::{EvaluationJob, Input};
use quorate_redis::ScriptEngine;
use tokio::{
    sync::{Semaphore, mpsc},
    task::{JoinSet, spawn_blocking},
    time::timeout_at,
};

use super::{Driver, blocking::joined};
use crate::clock::now;

/// The number of jobs that run at a time. It bounds the memory of scripts.
const MAX_RUNNING: usize = 4;

pub(crate) struct Workers {
    pub(crate) scripts: Option<Arc<dyn ScriptEngine>>,
    permits: Arc<Semaphore>,
    /// Unbounded, because each job belongs to a running round, and is dropped when that times out.
    jobs: mpsc::UnboundedSender<Box<EvaluationJob>>,
}

pub(super) type Jobs = mpsc::UnboundedReceiver<Box<EvaluationJob>>;

impl Workers {
    /// Also returns the receiver for [`Driver::evaluate`].
    pub(super) fn new(scripts: Option<Arc<dyn ScriptEngine>>) -> (Self, Jobs) {
        let (jobs, queued) = mpsc::unbounded_channel();
        (Self { scripts, permits: Arc::new(Semaphore::new(MAX_RUNNING)), jobs }, queued)
    }

    pub(super) fn queue(&self, job: Box<EvaluationJob>) {
        let _ = self.jobs.send(job); // the node may be stopping
    }

    /// Runs `work` with the interpreter and a stopwatch. Returns `None` if no worker was free before `deadline`.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        deadline: Instant,
        work: impl FnOnce(Option<&dyn ScriptEngine>, &dyn Fn() -> Duration) -> T + Send + 'static,
    ) -> Option<T> {
        let permit = Arc::clone(&self.permits).acquire_owned();
        let permit = timeout_at(deadline.into(), permit).await.ok()?;
        let scripts = self.scripts.clone();
        let thread = spawn_blocking(move || {
            let (_permit, started) = (permit, now().instant);
            work(scripts.as_deref(), &|| now().instant - started)
        });
        Some(joined(thread.await).await)
    }
}

impl Driver {
    /// Runs the jobs that the node outputs.
    pub(super) async fn evaluate(self: Arc<Self>, mut jobs: Jobs) {
        let mut running = JoinSet::new();
        loop {
            tokio::select! {
                Some(job) = jobs.recv() => {
                    let driver = Arc::clone(&self);
                    running.spawn(async move {
                        driver.workers.run(job.deadline(), |scripts, elapsed| job.run(scripts, elapsed)).await
                    });
                }
                Some(ended) = running.join_next() => {
                    if let Some(evaluated) = joined(ended).await {
                        self.report(Input::Evaluated(Box::new(evaluated)));
                    }
                }
                else => return,
            }
        }
    }
}
