//! Decides whether a connection moves to another thread, and tells the connection where it runs.

use std::{
    future::{pending, poll_fn},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::Poll,
};

use futures_util::{FutureExt, future::BoxFuture};
use quorate_runtime::internal::KeyCounts;
use tokio::sync::watch;

use super::{
    task,
    threads::{Assignment, Threads},
};

/// A key of another node outweighs this many of the addressed node. With two nodes, half of the keys are foreign.
const FOREIGN_WEIGHT: usize = 3;
/// A connection moves at this score. A short one, or a routing client with a few stray requests, does not reach it.
const SCORE_TO_MOVE: usize = 8 * FOREIGN_WEIGHT;

/// The thread of one connection. It is empty, and costs nothing, if the connection cannot move.
pub struct Placement<S>(Option<Arc<State<S>>>);

struct State<S> {
    threads: Threads<S>,
    moved_to: OnceLock<Arc<S>>,
    is_pinned: AtomicBool,
    is_dismissed: watch::Sender<bool>,
}

impl<S> Clone for Placement<S> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<S> Placement<S> {
    pub fn new(threads: Option<&Threads<S>>) -> Self {
        Self(threads.cloned().map(|threads| {
            let (moved_to, is_pinned, is_dismissed) = Default::default();
            Arc::new(State { threads, moved_to, is_pinned, is_dismissed })
        }))
    }

    /// The service of the node to whose thread the connection has moved.
    pub fn moved_to(&self) -> Option<&S> {
        self.0.as_ref()?.moved_to.get().map(|it| &**it)
    }

    /// Keeps the connection on its current thread.
    pub fn pin(&self) {
        if let Some(state) = &self.0 {
            state.is_pinned.store(true, Relaxed);
        }
    }

    /// Whether the connection must drain, because the node that it has moved to is stopping or cannot coordinate.
    pub fn is_dismissed(&self) -> bool {
        self.0.as_ref().is_some_and(|it| *it.is_dismissed.borrow())
    }

    /// Completes when the connection [is dismissed](Self::is_dismissed). The future keeps no node alive.
    pub fn dismissed(&self) -> impl Future<Output = ()> + use<S> {
        let receiver = self.0.as_ref().map(|it| it.is_dismissed.subscribe());
        async move {
            let Some(mut receiver) = receiver else { return pending().await };
            if receiver.wait_for(|it| *it).await.is_err() {
                pending().await
            }
        }
    }
}

impl<S: Send + Sync + 'static> Placement<S> {
    /// Runs a connection to its end, on whichever thread. Dropping the future closes it.
    pub fn run<F>(self, connection: F) -> impl Future<Output = ()> + Send
    where
        F: Future<Output = ()> + Send + 'static,
    {
        match self.0 {
            None => connection.left_future(),
            Some(state) => state.run(connection.boxed()).right_future(),
        }
    }
}

impl<S: Send + Sync + 'static> State<S> {
    async fn run(self: Arc<Self>, mut connection: BoxFuture<'static, ()>) {
        let assignment = self.run_until_assigned(&mut connection).await;
        let Some(Assignment { thread, mut dismissal }) = assignment else { return };
        let Some(thread) = thread else { return connection.await };
        self.moved_to.get_or_init(|| {
            Arc::clone(&thread.service).downcast().expect("offers are sorted by type")
        });
        let is_dismissed = self.is_dismissed.clone();
        let (origin, moved) = task::split(connection);
        thread.runtime.spawn(thread.slices.run(moved));
        // Only the connection may keep the other node's files open, because that node can drop it when it stops.
        drop((self, thread));
        let dismiss = async {
            let _ = dismissal.changed().await; // an error means that the node is gone
            is_dismissed.send_replace(true);
            pending::<()>().await;
        };
        tokio::select! {
            () = origin => {}
            () = dismiss => {}
        }
    }

    /// Returns `None` if the connection has ended.
    async fn run_until_assigned(
        &self,
        connection: &mut BoxFuture<'static, ()>,
    ) -> Option<Assignment> {
        let mut score: usize = 0;
        poll_fn(|cx| {
            let (poll, keys) = KeyCounts::during(|| connection.poll_unpin(cx));
            if poll.is_ready() {
                return Poll::Ready(None);
            }
            score = (FOREIGN_WEIGHT * keys.foreign + score).saturating_sub(keys.own);
            if score < SCORE_TO_MOVE {
                return Poll::Pending;
            }
            score = 0;
            let assignment =
                if self.is_pinned.load(Relaxed) { None } else { self.threads.assign() };
            assignment.map_or(Poll::Pending, |it| Poll::Ready(Some(it)))
        })
        .await
    }
}
