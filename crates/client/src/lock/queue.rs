//! Lets the tasks of one client compete for a lock one at a time.

use std::{
    collections::HashMap,
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use tokio::{
    sync::Semaphore,
    time::{Instant, timeout_at},
};

use super::{Lock, LockError, LockOptions, LockSource};
use crate::client::instant_after;

/// The waiters of one client, by key. Only the first waiter of a key sends requests. Clones share the queues.
///
/// A waiter leaves its queue when it acquires the lock, not when it releases it. The next one thus learns of the
/// release from the cluster, and has no advantage over other clients.
#[derive(Clone, Debug, Default)]
pub struct LockQueues(Arc<Mutex<HashMap<Vec<u8>, Queue>>>);

#[derive(Debug)]
struct Queue {
    waiters: usize,
    turn: Arc<Semaphore>,
}

/// A member of a queue. The last one removes the queue when it is dropped.
struct Waiter<'a> {
    queues: &'a LockQueues,
    key: &'a [u8],
    turn: Arc<Semaphore>,
}

impl LockQueues {
    /// Acquires the lock `key` through `source`, after the earlier waiters.
    pub async fn acquire<E: fmt::Display + Send + 'static>(
        &self,
        source: impl LockSource<Error = E>,
        key: &[u8],
        options: &LockOptions,
    ) -> Result<Lock<E>, LockError<E>> {
        options.check()?;
        let waiter = self.join(key);
        let until = instant_after(options.timeout);
        // A waiter that times out in the queue still makes one attempt, which determines its error.
        let _turn = timeout_at(until, waiter.turn.acquire()).await;
        let remaining = until.saturating_duration_since(Instant::now());
        Lock::acquire(source, key, &options.with_timeout(remaining)).await
    }

    fn join<'a>(&'a self, key: &'a [u8]) -> Waiter<'a> {
        let mut queues = self.by_key();
        let empty = || Queue { waiters: 0, turn: Arc::new(Semaphore::new(1)) };
        let queue = queues.entry(key.to_vec()).or_insert_with(empty);
        queue.waiters += 1;
        Waiter { queues: self, key, turn: Arc::clone(&queue.turn) }
    }

    fn by_key(&self) -> MutexGuard<'_, HashMap<Vec<u8>, Queue>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut queues = self.queues.by_key();
        let queue = queues.get_mut(self.key).expect("a queue outlives its waiters");
        queue.waiters -= 1;
        if queue.waiters == 0 {
            queues.remove(self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::atomic::{AtomicU64, Ordering},
        time::Duration,
    };

    use bytes::Bytes;
    use quorate_record::Version;
    use tokio::{sync::watch, task::JoinSet, time};

    use super::*;
    use crate::{LockFailure, LockRequest, LockResponse};

    /// One key in memory, and the number of requests for it.
    #[derive(Default)]
    struct Store {
        version: watch::Sender<Option<Version>>,
        requests: AtomicU64,
    }

    impl LockSource for Arc<Store> {
        type Error = String;

        fn request_timeout(&self) -> Duration {
            Duration::from_secs(2)
        }

        async fn send(
            &self,
            _: &[u8],
            request: LockRequest,
            timeout: Duration,
        ) -> Result<LockResponse, LockFailure<String>> {
            time::sleep(Duration::from_millis(1)).await;
            let number = self.requests.fetch_add(1, Ordering::Relaxed);
            let next: Version = format!("{number:016x}-n1.1").parse().unwrap();
            let current = *self.version.borrow();
            Ok(match (request, current) {
                (LockRequest::Create { .. }, Some(current)) => LockResponse::Refused(current),
                (LockRequest::Wait { known }, _) => {
                    let mut changes = self.version.subscribe();
                    let _ = time::timeout(timeout, changes.wait_for(|it| *it != Some(known))).await;
                    let found = |version| LockResponse::Found(Bytes::new(), version);
                    self.version.borrow().map_or(LockResponse::Absent, found)
                }
                (request, _) => {
                    let is_delete = matches!(request, LockRequest::Delete { .. });
                    self.version.send_replace((!is_delete).then_some(next));
                    LockResponse::Written(next)
                }
            })
        }
    }

    /// Lets 100 tasks hold a lock in turn, and returns the number of requests per task.
    async fn requests_per_task(queues_of_task: impl Fn() -> LockQueues) -> u64 {
        let store = Arc::<Store>::default();
        let mut tasks = JoinSet::new();
        for _ in 0..100 {
            let store = Arc::clone(&store);
            let queues = queues_of_task();
            tasks.spawn(async move {
                let lock = queues.acquire(store, b"job", &LockOptions::default()).await.unwrap();
                time::sleep(Duration::from_millis(50)).await;
                lock.release().await.unwrap();
            });
        }
        tasks.join_all().await;
        store.requests.load(Ordering::Relaxed) / 100
    }

    #[tokio::test(start_paused = true)]
    async fn a_release_wakes_one_waiter_of_a_client() {
        let queues = LockQueues::default();
        assert!(requests_per_task(|| queues.clone()).await <= 4);
        assert!(queues.by_key().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn separate_clients_do_not_all_compete_at_every_release() {
        // That would take about 100 requests per task.
        let requests = requests_per_task(LockQueues::default).await;
        assert!(requests <= 35, "{requests}");
    }

    #[tokio::test(start_paused = true)]
    async fn waiters_that_time_out_or_are_canceled_leave_the_queue() {
        let store = Arc::<Store>::default();
        let queues = LockQueues::default();
        let acquire = async |seconds| {
            let options = LockOptions::default().with_timeout(Duration::from_secs(seconds));
            queues.acquire(Arc::clone(&store), b"job", &options).await
        };
        let holder = acquire(0).await.unwrap();
        let canceled = async {
            time::timeout(Duration::from_secs(2), acquire(60)).await.unwrap_err();
            holder.release().await.unwrap();
        };
        let ((), impatient, patient) = tokio::join!(canceled, acquire(1), acquire(60));
        assert!(matches!(impatient, Err(LockError::TimedOut)) && patient.is_ok());
        assert!(queues.by_key().is_empty());
    }
}
