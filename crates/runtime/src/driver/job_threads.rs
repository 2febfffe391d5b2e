//! The threads that run scripts and commands on large collections.
//!
//! The allocator keeps the memory of a large reply with the thread that has built it. Disk reads add dozens of threads to tokio's
//! blocking pool, and if jobs took turns on those, each would keep megabytes.

use tokio::{
    runtime::{Builder, Runtime},
    task::JoinHandle,
};

/// A blocking pool of its own. Its threads start on demand, and end when they are idle.
pub(super) struct JobThreads(Option<Runtime>);

impl JobThreads {
    pub(super) fn new(max_threads: usize) -> Self {
        let mut builder = Builder::new_current_thread();
        let runtime = builder.max_blocking_threads(max_threads).thread_name("quorate-job").build();
        Self(Some(runtime.expect("a runtime without I/O needs no resources")))
    }

    pub(super) fn spawn<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> JoinHandle<T> {
        self.0.as_ref().expect("only a drop takes it").spawn_blocking(job)
    }
}

impl Drop for JobThreads {
    /// Dropping a runtime would block, which an async task must not do.
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::HashSet, thread};

    use super::*;

    #[tokio::test]
    async fn jobs_share_a_few_threads_that_an_async_task_can_drop() {
        let threads = JobThreads::new(2);
        let mut used = HashSet::new();
        for job in [(); 50].map(|()| threads.spawn(|| thread::current().id())) {
            used.insert(job.await.unwrap());
        }
        assert!(used.len() <= 2, "{used:?}");
    }
}
