//! The threads among which the connections of one protocol are spread.

use std::{
    any::{Any, TypeId},
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, Weak,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use quorate_runtime::internal::ProcessMember;
use tokio::{
    runtime,
    sync::watch,
    time::{sleep, timeout},
};

use super::{loads::Loads, placement::Connection};
use crate::time_slices::TimeSlices;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A node drains the connections that cannot move after this many checks in a row at which it could not coordinate
/// while another node was ready. One is not enough, because the nodes notice an outage of the cluster at different times.
const MAX_FAILED_CHECKS: usize = 3;

/// The threads that take connections, by the type of their service and the position of their node in the process.
#[derive(Default)]
pub(super) struct Offers(Mutex<BTreeMap<(TypeId, usize), Arc<Thread>>>);

/// One node's view of the threads.
#[derive(Clone)]
pub struct Threads {
    pub(super) member: ProcessMember,
    pub(super) offers: Arc<Offers>,
    /// The type of the state that the protocol's connections share.
    pub(super) service: TypeId,
}

/// The event loop of a node.
pub(super) struct Thread {
    pub(super) service: Arc<dyn Any + Send + Sync>,
    pub(super) runtime: runtime::Handle,
    pub(super) slices: TimeSlices,
    /// The client connections that run here or have run here, by their address in memory.
    pub(super) connections: watch::Sender<BTreeMap<usize, Weak<Connection>>>,
    /// The number of those that are assigned to this node.
    pub(super) load: AtomicUsize,
}

/// Ends a node's offer, also after a panic.
struct Withdraw<'a>(&'a Threads);

impl Drop for Withdraw<'_> {
    fn drop(&mut self) {
        self.0.offers.lock().remove(&(self.0.service, self.0.member.index()));
    }
}

/// Lets connections move to and from the current thread until `shutdown` completes. They then have the time `drain` to end.
/// Without `threads`, this returns at once.
pub async fn serve_moved<S: Any + Send + Sync>(
    threads: Option<&Threads>,
    service: &Arc<S>,
    drain: Duration,
    shutdown: impl Future<Output = ()>,
) {
    if let Some(threads) = threads {
        threads.offer(Arc::<S>::clone(service), drain, shutdown).await;
    }
}

impl Threads {
    async fn offer(
        &self,
        service: Arc<dyn Any + Send + Sync>,
        drain: Duration,
        shutdown: impl Future<Output = ()>,
    ) {
        let (slices, connections, load) = Default::default();
        let thread = Arc::new(Thread {
            service,
            runtime: runtime::Handle::current(),
            slices,
            connections,
            load,
        });
        let own = self.member.index();
        self.offers.lock().insert((self.service, own), Arc::clone(&thread));
        let offer = Withdraw(self);
        tokio::select! {
            () = shutdown => {}
            () = self.supervise(&thread) => {}
        }
        drop(offer);
        // The node's own listener drains the others.
        thread
            .open_connections()
            .iter()
            .filter(|it| it.addressed() != own)
            .for_each(|it| it.dismiss());
        if timeout(drain, thread.connections.subscribe().wait_for(BTreeMap::is_empty))
            .await
            .is_err()
        {
            tracing::warn!("drain timed out; closing the connections that have moved to this node");
        }
    }

    /// Whether another node of the process can serve the clients of this one.
    pub fn has_ready_neighbor(&self) -> bool {
        let own = self.member.index();
        let offers = self.offers.lock();
        offers.keys().any(|&(service, node)| {
            service == self.service && node != own && self.member.is_ready(node)
        })
    }

    /// Moves the connections of this thread. No other thread does that: if this one is blocked, they may hold its locks.
    async fn supervise(&self, thread: &Thread) {
        let mut failed_checks = 0;
        loop {
            sleep(CHECK_INTERVAL).await;
            let mut connections = thread.open_connections();
            connections.retain(|it| it.thread() == self.member.index());
            self.place(&connections);
            let has_failed = !self.member.can_coordinate() && self.has_ready_neighbor();
            failed_checks = if has_failed { failed_checks + 1 } else { 0 };
            if failed_checks >= MAX_FAILED_CHECKS {
                connections.iter().filter(|it| it.is_pinned()).for_each(|it| it.dismiss());
            }
        }
    }

    /// Chooses the threads of connections that run on the current one.
    pub(super) fn place(&self, connections: &[Arc<Connection>]) {
        // The lock keeps a node from stopping while a connection moves to it.
        let offers = self.offers.lock();
        let thread = |node| offers.get(&(self.service, node));
        let load =
            |node| Some(thread(node).filter(|_| self.member.is_ready(node))?.load.load(Relaxed));
        let mut loads = Loads((0..self.member.ids().len()).map(load).collect());
        for connection in connections {
            connection.place(&mut loads, thread);
        }
    }
}

impl Thread {
    fn open_connections(&self) -> Vec<Arc<Connection>> {
        self.connections.borrow().values().filter_map(Weak::upgrade).collect()
    }
}

impl Offers {
    pub(super) fn connections_of(&self, node: usize) -> usize {
        self.lock()
            .iter()
            .filter(|(key, _)| key.1 == node)
            .map(|(_, it)| it.load.load(Relaxed))
            .sum()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(TypeId, usize), Arc<Thread>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
