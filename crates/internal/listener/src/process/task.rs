//! Runs one future on any of several threads, each of which has a task for it.

use std::{
    future::poll_fn,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    task::Poll,
};

use futures_util::{FutureExt, future::BoxFuture, task::AtomicWaker};

/// Threads are named by the position of their node in the process.
pub(super) struct MovableTask {
    future: Mutex<Option<BoxFuture<'static, ()>>>,
    has_ended: AtomicBool,
    /// The thread of the next poll.
    thread: AtomicUsize,
    /// The thread of the current or the latest poll.
    polled_on: AtomicUsize,
    wakers: Box<[AtomicWaker]>,
}

/// Drops the future before its own `drop` returns. The future has timers in each runtime that has polled it, and must outlive none.
struct EndOnDrop(Arc<MovableTask>);

impl MovableTask {
    pub(super) fn new(thread: usize, threads: usize) -> Arc<Self> {
        let (future, has_ended) = Default::default();
        let wakers = (0..threads).map(|_| AtomicWaker::new()).collect();
        Arc::new(Self {
            future,
            has_ended,
            thread: thread.into(),
            polled_on: thread.into(),
            wakers,
        })
    }

    /// Returns the task of the first thread.
    pub(super) fn start(
        self: &Arc<Self>,
        future: BoxFuture<'static, ()>,
    ) -> impl Future<Output = ()> + Send + use<> {
        *self.future() = Some(future);
        self.task_for(self.thread())
    }

    /// Returns the task of `thread`. It ends when the future does, or when the task of any other thread is dropped.
    pub(super) fn task_for(
        self: &Arc<Self>,
        thread: usize,
    ) -> impl Future<Output = ()> + Send + use<> {
        let guard = EndOnDrop(Arc::clone(self));
        poll_fn(move |cx| {
            let EndOnDrop(this) = &guard;
            this.wakers[thread].register(cx.waker());
            if this.thread() == thread {
                let mut future = this.future();
                this.polled_on.store(thread, SeqCst);
                if future.as_mut().is_some_and(|it| it.poll_unpin(cx).is_pending()) {
                    return Poll::Pending;
                }
                *future = None;
                return Poll::Ready(());
            }
            // Parts of a connection register their waker only once, and still wake this task.
            this.wake();
            if this.has_ended.load(SeqCst) { Poll::Ready(()) } else { Poll::Pending }
        })
    }

    /// Continues on `thread`, which needs a task.
    pub(super) fn move_to(&self, thread: usize) {
        self.thread.store(thread, SeqCst);
        self.wake();
    }

    #[inline]
    pub(super) fn thread(&self) -> usize {
        self.thread.load(SeqCst)
    }

    #[inline]
    pub(super) fn polled_on(&self) -> usize {
        self.polled_on.load(SeqCst)
    }

    fn wake(&self) {
        self.wakers[self.thread()].wake();
    }

    fn future(&self) -> MutexGuard<'_, Option<BoxFuture<'static, ()>>> {
        self.future.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        *self.0.future() = None;
        self.0.has_ended.store(true, SeqCst);
        self.0.wakers.iter().for_each(AtomicWaker::wake);
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn the_waker_of_the_first_task_still_works_after_several_moves() {
        let task = MovableTask::new(0, 3);
        let moved = Arc::clone(&task);
        let mut first_waker = None;
        let mut threads = Vec::new();
        let future = poll_fn(move |cx| {
            let first_waker = first_waker.get_or_insert_with(|| cx.waker().clone());
            threads.push(moved.polled_on());
            match threads[..] {
                [0] | [0, 1, 2] => moved.move_to(1),
                [0, 1] => moved.move_to(2),
                [0, 1, 2, 1] => first_waker.wake_by_ref(),
                [0, 1, 2, 1, 1] => return Poll::Ready(()),
                _ => panic!("{threads:?}"),
            }
            Poll::Pending
        });
        let first = tokio::spawn(task.start(future.boxed()));
        for ended in [first, tokio::spawn(task.task_for(1)), tokio::spawn(task.task_for(2))] {
            ended.await.unwrap();
        }
    }

    #[test]
    fn dropping_any_task_drops_the_future_and_ends_the_others() {
        for dropped in 0..2 {
            let (sender, receiver) = oneshot::channel::<()>();
            let task = MovableTask::new(0, 2);
            let mut tasks =
                vec![task.start(receiver.map(drop).boxed()).boxed(), task.task_for(1).boxed()];
            drop(tasks.remove(dropped));
            assert!(sender.is_closed());
            assert_eq!(tasks.remove(0).now_or_never(), Some(()));
        }
    }
}
