//! Continues a running future in a task of another runtime.

use std::{
    future::poll_fn,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    task::Poll,
};

use futures_util::{FutureExt, future::BoxFuture, task::AtomicWaker};

struct Shared {
    future: Mutex<Option<BoxFuture<'static, ()>>>,
    has_ended: AtomicBool,
    origin: AtomicWaker,
    moved: AtomicWaker,
}

/// Drops the future before its own `drop` returns. The future has timers in both runtimes, so it must outlive neither.
struct Half(Arc<Shared>);

/// Returns a future for the task that has polled `future` so far, and one that polls it from now on. Both end when `future`
/// does, or when the other is dropped.
pub(super) fn split(
    future: BoxFuture<'static, ()>,
) -> (impl Future<Output = ()> + Send, impl Future<Output = ()> + Send) {
    let (has_ended, origin, moved) = Default::default();
    let shared = Arc::new(Shared { future: Mutex::new(Some(future)), has_ended, origin, moved });
    (Half(Arc::clone(&shared)).wait(), Half(shared).run())
}

impl Half {
    async fn wait(self) {
        poll_fn(|cx| {
            self.0.origin.register(cx.waker());
            // Parts of a connection register their waker only once, and still wake this task.
            self.0.moved.wake();
            if self.0.has_ended.load(SeqCst) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    async fn run(self) {
        poll_fn(|cx| {
            self.0.moved.register(cx.waker());
            self.future().as_mut().map_or(Poll::Ready(()), |it| it.poll_unpin(cx))
        })
        .await;
    }

    fn future(&self) -> MutexGuard<'_, Option<BoxFuture<'static, ()>>> {
        self.0.future.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Half {
    fn drop(&mut self) {
        *self.future() = None;
        self.0.has_ended.store(true, SeqCst);
        self.0.origin.wake();
        self.0.moved.wake();
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn the_waker_of_the_first_task_still_works() {
        let mut waker = Some(poll_fn(|cx| Poll::Ready(cx.waker().clone())).await);
        let future = poll_fn(move |_| {
            let Some(waker) = waker.take() else { return Poll::Ready(()) };
            waker.wake();
            Poll::Pending
        });
        let (origin, moved) = split(future.boxed());
        let moved = tokio::spawn(moved);
        origin.await;
        assert!(moved.await.is_ok());
    }

    #[test]
    fn dropping_either_half_drops_the_future_and_ends_the_other_half() {
        for dropped in 0..2 {
            let (sender, receiver) = oneshot::channel::<()>();
            let (origin, moved) = split(receiver.map(drop).boxed());
            let mut halves = vec![origin.boxed(), moved.boxed()];
            drop(halves.remove(dropped));
            assert!(sender.is_closed());
            assert_eq!(halves.remove(0).now_or_never(), Some(()));
        }
    }
}
