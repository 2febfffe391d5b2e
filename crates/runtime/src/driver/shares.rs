//! Divides the worker threads among tokens, and a token's share among its scripts.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError, Weak},
};

use quorate_redis::internal::{TokenId, Workload};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The number of jobs that run at a time.
const MAX_RUNNING: usize = 4;
/// The number of jobs that one token runs at a time.
const MAX_SHARE: usize = MAX_RUNNING - 1;

/// A job waits in several queues in turn: those of its script, of its token, of all scripts, and of the node. Each admits only a few
/// jobs to the next, so a backlog stays in the queue of whoever caused it.
pub(super) struct Shares {
    queues: Mutex<BTreeMap<Queue, Weak<Semaphore>>>,
    /// The number of scripts whose heaps fit in the node's memory. No token may use all of them.
    max_scripts: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Queue {
    Script(Workload),
    Token(Option<TokenId>),
    AllScripts,
    Node,
}

impl Shares {
    pub(super) fn new(max_scripts: usize) -> Self {
        Self { queues: Mutex::default(), max_scripts: max_scripts.clamp(2, MAX_RUNNING) }
    }

    /// Waits for a worker, which is occupied until the result is dropped.
    pub(super) async fn acquire(&self, workload: Workload) -> Vec<OwnedSemaphorePermit> {
        let own = Queue::Script(workload);
        let queues: &[Queue] = match workload.script {
            Some(_) => &[own, Queue::Token(workload.token), Queue::AllScripts, Queue::Node],
            None => &[own, Queue::Node],
        };
        let mut permits = Vec::new();
        for &queue in queues {
            permits.push(self.semaphore(queue).acquire_owned().await.expect("it is never closed"));
        }
        permits
    }

    fn semaphore(&self, queue: Queue) -> Arc<Semaphore> {
        let mut queues = self.queues.lock().unwrap_or_else(PoisonError::into_inner);
        queues.get(&queue).and_then(Weak::upgrade).unwrap_or_else(|| {
            queues.retain(|_, semaphore| semaphore.strong_count() > 0);
            let permits = match queue {
                Queue::Script(Workload { script: None, .. }) => MAX_SHARE,
                Queue::Script(_) | Queue::Token(_) => self.max_scripts - 1,
                Queue::AllScripts => self.max_scripts,
                Queue::Node => MAX_RUNNING,
            };
            let semaphore = Arc::new(Semaphore::new(permits));
            queues.insert(queue, Arc::downgrade(&semaphore));
            semaphore
        })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn job(token: Option<TokenId>, script: u64) -> Workload {
        Workload { token, script: Some(script) }
    }

    #[test]
    fn the_backlog_of_one_token_leaves_a_worker_to_the_others() {
        let shares = Shares::new(MAX_RUNNING);
        let mut backlog: Vec<_> =
            (0..50).map(|it| shares.acquire(job(Some(1), it)).boxed()).collect();
        let running: Vec<_> = backlog.iter_mut().filter_map(FutureExt::now_or_never).collect();
        assert_eq!(running.len(), MAX_SHARE);
        for other in [job(Some(2), 0), job(None, 0), Workload::default()] {
            let _last_worker = shares.acquire(other).now_or_never().unwrap();
            assert!(shares.acquire(job(Some(3), 0)).now_or_never().is_none());
        }
        drop((backlog, running));
        shares.acquire(job(None, 0)).now_or_never().unwrap();
        assert_eq!(shares.queues.lock().unwrap().len(), 4, "unused queues are dropped");
    }

    #[test]
    fn a_script_overtakes_the_backlog_of_another_one() {
        let shares = Shares::new(MAX_RUNNING);
        let mut backlog: Vec<_> = (0..50).map(|_| shares.acquire(job(None, 1)).boxed()).collect();
        let mut running: Vec<_> = backlog.iter_mut().filter_map(FutureExt::now_or_never).collect();
        let mut other = shares.acquire(job(None, 2)).boxed();
        assert!((&mut other).now_or_never().is_none());
        running.pop();
        assert!(backlog[MAX_SHARE..].iter_mut().all(|it| it.now_or_never().is_none()));
        assert!(other.now_or_never().is_some());
    }

    #[test]
    fn a_token_leaves_one_of_two_heaps_to_the_others_while_other_work_continues() {
        let shares = Shares::new(2);
        let running = shares.acquire(job(Some(1), 0)).now_or_never().unwrap();
        let [mut same, mut third] = [1, 3].map(|it| shares.acquire(job(Some(it), 1)).boxed());
        assert!((&mut same).now_or_never().is_none());
        let _second = shares.acquire(job(Some(2), 0)).now_or_never().unwrap();
        assert!((&mut third).now_or_never().is_none());
        assert!(shares.acquire(Workload::default()).now_or_never().is_some());
        drop(running);
        assert!((&mut same).now_or_never().is_none() && third.now_or_never().is_some());
    }
}
