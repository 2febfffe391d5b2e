//! Moves a connection between threads, and tells it where it runs.

use std::{
    any::Any,
    future::{pending, poll_fn},
    ptr, slice,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use futures_util::{FutureExt, future::BoxFuture};
use quorate_runtime::internal::KeyCounts;
use tokio::sync::watch;

use super::{
    loads::{Loads, Position},
    task::MovableTask,
    threads::{Thread, Threads},
};

/// A key of another node outweighs this many of the addressed node. With two nodes, half of the keys are foreign.
const FOREIGN_WEIGHT: usize = 3;
/// A connection is spread at this score. A short one, or a routing client with a few stray requests, does not reach it.
const SCORE_TO_SPREAD: usize = 8 * FOREIGN_WEIGHT;

/// The thread of one connection. It is empty, and costs nothing, if the connection cannot move.
#[derive(Clone, Default)]
pub struct Placement(Option<Arc<Connection>>);

/// Only the connection's future keeps this alive, because it keeps the files of the visited nodes open.
pub(super) struct Connection {
    /// The view of the addressed node.
    threads: Threads,
    task: Arc<MovableTask>,
    /// The threads that have served it as a client, by the position of their node.
    visited: Box<[OnceLock<Arc<Thread>>]>,
    is_spread: AtomicBool,
    /// Whether it counts in the load of its thread.
    is_assigned: AtomicBool,
    is_pinned: AtomicBool,
    is_dismissed: watch::Sender<bool>,
}

impl Placement {
    pub(crate) fn new(threads: Option<&Threads>) -> Self {
        Self(threads.cloned().map(|threads| {
            let (is_spread, is_assigned, is_pinned, is_dismissed) = Default::default();
            let task = MovableTask::new(threads.member.index(), threads.member.ids().len());
            let visited = threads.member.ids().map(|_| OnceLock::new()).collect();
            Arc::new(Connection {
                threads,
                task,
                visited,
                is_spread,
                is_assigned,
                is_pinned,
                is_dismissed,
            })
        }))
    }

    /// The service of the node that serves this client now; `None` stands for the addressed node. A connection can move only
    /// after the first call, so peers and probes never do.
    #[inline]
    pub fn service<S: Any>(&self) -> Option<&S> {
        let connection = self.0.as_ref()?;
        if connection.current().is_none() {
            connection.threads.place(slice::from_ref(connection));
        }
        connection.current()?.service.downcast_ref()
    }

    /// Keeps the connection on its current thread.
    pub fn pin(&self) {
        if let Some(connection) = &self.0 {
            connection.is_pinned.store(true, Relaxed);
        }
    }

    /// Whether the connection must drain, because a node that it has moved to is stopping, or because it is pinned to one that
    /// cannot coordinate.
    pub fn is_dismissed(&self) -> bool {
        self.0.as_ref().is_some_and(|it| *it.is_dismissed.borrow())
    }

    /// Completes when the connection [is dismissed](Self::is_dismissed). The future keeps no node alive.
    pub fn dismissed(&self) -> impl Future<Output = ()> + use<> {
        let receiver = self.0.as_ref().map(|it| it.is_dismissed.subscribe());
        async move {
            let Some(mut receiver) = receiver else { return pending().await };
            if receiver.wait_for(|it| *it).await.is_err() {
                pending().await
            }
        }
    }

    pub(super) fn task(&self) -> Option<Arc<MovableTask>> {
        self.0.as_ref().map(|it| Arc::clone(&it.task))
    }

    /// Runs a connection to its end, on whichever threads. Dropping the future closes it.
    pub(crate) fn run(
        self,
        future: impl Future<Output = ()> + Send + 'static,
    ) -> impl Future<Output = ()> + Send {
        match self.0 {
            None => future.left_future(),
            Some(it) => {
                it.task.start(Arc::clone(&it).scored(future.boxed()).boxed()).right_future()
            }
        }
    }
}

impl Connection {
    /// Runs the connection, and finds out from its keys whether to spread it.
    fn scored(
        self: Arc<Self>,
        mut future: BoxFuture<'static, ()>,
    ) -> impl Future<Output = ()> + Send {
        let mut score: usize = 0;
        poll_fn(move |cx| {
            let (poll, keys) = KeyCounts::during(|| future.poll_unpin(cx));
            if score < SCORE_TO_SPREAD && poll.is_pending() && self.thread() == self.addressed() {
                score = (FOREIGN_WEIGHT * keys.foreign + score).saturating_sub(keys.own);
                if score >= SCORE_TO_SPREAD {
                    self.is_spread.store(true, Relaxed);
                    self.threads.place(slice::from_ref(&self));
                }
            }
            poll
        })
    }

    /// Moves to the node that `loads` chooses. `offered` returns the thread of a node that runs.
    pub(super) fn place<'a>(
        self: &Arc<Self>,
        loads: &mut Loads,
        offered: impl Fn(usize) -> Option<&'a Arc<Thread>>,
    ) {
        // A dismissed connection may have visited an earlier incarnation of a node.
        if self.is_pinned() || *self.is_dismissed.borrow() {
            return;
        }
        let addressed = self.addressed();
        let is_spread = self.is_spread.load(Relaxed);
        let assigned = self.is_assigned.load(Relaxed).then(|| self.thread());
        let chosen = loads.assign(Position { addressed, assigned, is_spread });
        let node = chosen.unwrap_or(addressed);
        let Some(thread) = offered(node) else { return };
        self.visited[node].get_or_init(|| {
            thread.connections.send_modify(|it| _ = it.insert(self.id(), Arc::downgrade(self)));
            if node != addressed {
                thread.runtime.spawn(thread.slices.run(self.task.task_for(node)));
            }
            Arc::clone(thread)
        });
        if chosen != assigned {
            self.set_assigned(false);
            self.task.move_to(node);
            self.set_assigned(chosen.is_some());
        }
    }

    pub(super) fn dismiss(&self) {
        self.is_dismissed.send_replace(true);
    }

    pub(super) const fn addressed(&self) -> usize {
        self.threads.member.index()
    }

    pub(super) fn thread(&self) -> usize {
        self.task.thread()
    }

    pub(super) fn is_pinned(&self) -> bool {
        self.is_pinned.load(Relaxed)
    }

    #[inline]
    fn current(&self) -> Option<&Arc<Thread>> {
        self.visited[self.task.thread()].get()
    }

    fn set_assigned(&self, is_assigned: bool) {
        match (self.current(), self.is_assigned.swap(is_assigned, Relaxed), is_assigned) {
            (Some(thread), false, true) => _ = thread.load.fetch_add(1, Relaxed),
            (Some(thread), true, false) => _ = thread.load.fetch_sub(1, Relaxed),
            _ => {}
        }
    }

    fn id(&self) -> usize {
        ptr::from_ref(self).addr()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.set_assigned(false);
        for thread in self.visited.iter().filter_map(OnceLock::get) {
            thread.connections.send_modify(|it| _ = it.remove(&self.id()));
        }
    }
}
