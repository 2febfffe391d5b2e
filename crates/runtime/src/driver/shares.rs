//! Divides the worker threads among tokens, and a token's share among its scripts.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};

use quorate_redis::{TokenId, Workload};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The number of scripts that run at a time.
const MAX_SCRIPTS: usize = 4;
/// The number of jobs that run at a time. Commands on large collections have no time to wait for a script.
pub(super) const MAX_RUNNING: usize = MAX_SCRIPTS + 1;
/// The number of jobs without a script that run at a time. Each can build a reply of tens of MiB, so a small node runs fewer.
const MAX_SHARE: usize = 3;
/// A script counts as slow unless its latest run has ended within this time.
const QUICK_RUN: Duration = Duration::from_millis(100);
/// The number of quick scripts that are remembered. Some applications generate a script for each call.
const MAX_QUICK_SCRIPTS: usize = 8_192;

/// A job waits in several queues in turn: those of its script, of its token, of all scripts, and of the node. Each admits only a few
/// jobs to the next, so a backlog stays in the queue of whoever caused it.
///
/// Slow scripts pass two more queues, which leave one worker of the token, and one of the node, to quick scripts.
pub(super) struct Shares {
    queues: Mutex<BTreeMap<Queue, Weak<Semaphore>>>,
    quick_scripts: Mutex<BTreeSet<Workload>>,
    /// The number of scripts whose heaps fit in the node's memory. No token may use all of them.
    max_scripts: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Queue {
    Script(Workload),
    SlowOfToken(Option<TokenId>),
    AllSlow,
    Token(Option<TokenId>),
    AllScripts,
    Node,
}

impl Shares {
    pub(super) fn new(max_scripts: usize) -> Self {
        Self {
            queues: Mutex::default(),
            quick_scripts: Mutex::default(),
            max_scripts: max_scripts.clamp(2, MAX_SCRIPTS),
        }
    }

    /// Waits for a worker, which is occupied until the result is dropped.
    pub(super) async fn acquire(&self, workload: Workload) -> Vec<OwnedSemaphorePermit> {
        let mut permits = vec![self.enter(Queue::Script(workload)).await];
        if workload.script.is_some() {
            // Checked only now, because the runs ahead of this one may have been slow.
            if self.is_slow(workload) {
                permits.push(self.enter(Queue::SlowOfToken(workload.token)).await);
                permits.push(self.enter(Queue::AllSlow).await);
            }
            permits.push(self.enter(Queue::Token(workload.token)).await);
            permits.push(self.enter(Queue::AllScripts).await);
        }
        permits.push(self.enter(Queue::Node).await);
        permits
    }

    /// Whether a job runs a script that is not known to be quick.
    pub(super) fn is_slow(&self, workload: Workload) -> bool {
        workload.script.is_some() && !self.quick_scripts().contains(&workload)
    }

    /// Records how long a job has occupied its worker.
    pub(super) fn note_run(&self, workload: Workload, took: Duration) {
        let mut quick = self.quick_scripts();
        if took > QUICK_RUN {
            quick.remove(&workload);
        } else if quick.insert(workload) && quick.len() > MAX_QUICK_SCRIPTS {
            quick.clear();
        }
    }

    fn quick_scripts(&self) -> MutexGuard<'_, BTreeSet<Workload>> {
        self.quick_scripts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn enter(&self, queue: Queue) -> OwnedSemaphorePermit {
        self.semaphore(queue).acquire_owned().await.expect("it is never closed")
    }

    fn semaphore(&self, queue: Queue) -> Arc<Semaphore> {
        let mut queues = self.queues.lock().unwrap_or_else(PoisonError::into_inner);
        queues.get(&queue).and_then(Weak::upgrade).unwrap_or_else(|| {
            queues.retain(|_, semaphore| semaphore.strong_count() > 0);
            let permits = match queue {
                Queue::Script(Workload { script: None, .. }) => MAX_SHARE.min(self.max_scripts),
                Queue::Script(_) | Queue::Token(_) => self.max_scripts - 1,
                Queue::SlowOfToken(_) => (self.max_scripts - 2).max(1),
                // One token never takes all of these.
                Queue::AllSlow => (self.max_scripts - 1).max(2),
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

    fn with_quick_scripts(max_scripts: usize) -> Shares {
        let shares = Shares::new(max_scripts);
        for token in [None, Some(1), Some(2), Some(3)] {
            (0..50).for_each(|script| shares.note_run(job(token, script), Duration::ZERO));
        }
        shares
    }

    #[test]
    fn slow_and_new_scripts_leave_workers_to_quick_scripts_and_to_commands() {
        let shares = with_quick_scripts(MAX_SCRIPTS);
        shares.note_run(job(Some(1), 1), 2 * QUICK_RUN);
        let start = |job| shares.acquire(job).now_or_never();
        let slow: Vec<_> = (0..9).filter_map(|_| start(job(Some(1), 1))).collect();
        let new: Vec<_> = (90..99).filter_map(|it| start(job(Some(2), it))).collect();
        assert_eq!((slow.len(), new.len()), (2, 1));
        for token in 1..=3 {
            let _last_script = start(job(Some(token), 0)).unwrap();
            assert!(start(Workload::default()).is_some());
        }
    }

    #[test]
    fn the_backlog_of_one_token_leaves_a_worker_to_the_others() {
        let shares = with_quick_scripts(MAX_SCRIPTS);
        let mut backlog: Vec<_> =
            (0..50).map(|it| shares.acquire(job(Some(1), it)).boxed()).collect();
        let running: Vec<_> = backlog.iter_mut().filter_map(FutureExt::now_or_never).collect();
        assert_eq!(running.len(), MAX_SHARE);
        for other in [job(Some(2), 0), job(None, 0)] {
            let _last_worker = shares.acquire(other).now_or_never().unwrap();
            assert!(shares.acquire(job(Some(3), 0)).now_or_never().is_none());
        }
        drop((backlog, running));
        shares.acquire(job(None, 0)).now_or_never().unwrap();
        assert_eq!(shares.queues.lock().unwrap().len(), 4, "unused queues are dropped");
    }

    #[test]
    fn a_script_overtakes_the_backlog_of_another_one() {
        let shares = with_quick_scripts(MAX_SCRIPTS);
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
        let shares = with_quick_scripts(2);
        let running = shares.acquire(job(Some(1), 0)).now_or_never().unwrap();
        let [mut same, mut third] = [1, 3].map(|it| shares.acquire(job(Some(it), 1)).boxed());
        assert!((&mut same).now_or_never().is_none());
        let _second = shares.acquire(job(Some(2), 0)).now_or_never().unwrap();
        assert!((&mut third).now_or_never().is_none());
        let commands = [(); 3].map(|()| shares.acquire(Workload::default()).now_or_never());
        assert_eq!(commands.iter().flatten().count(), 2);
        drop(running);
        assert!((&mut same).now_or_never().is_none() && third.now_or_never().is_some());
    }
}
