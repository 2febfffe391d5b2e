//! The threads among which the connections of one protocol are spread.

use std::{
    any::{Any, TypeId},
    collections::BTreeMap,
    marker::PhantomData,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use quorate_runtime::internal::ProcessMember;
use tokio::{
    runtime,
    sync::watch,
    time::{sleep, timeout},
};

use crate::time_slices::TimeSlices;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A node drains the connections that have moved to it after this many checks in a row at which it could not coordinate
/// while another node was ready. One is not enough, because the nodes notice an outage of the cluster at different times.
const MAX_FAILED_CHECKS: usize = 3;

/// The threads that take connections, by the type of their service and the position of their node in the process.
#[derive(Default)]
pub(super) struct Offers(Mutex<BTreeMap<(TypeId, usize), Arc<Thread>>>);

/// One node's view of the threads. `S` is the state that the connections of a node share.
pub struct Threads<S> {
    member: ProcessMember,
    offers: Arc<Offers>,
    service: PhantomData<fn() -> S>,
}

/// The event loop of a node.
pub(super) struct Thread {
    pub(super) service: Arc<dyn Any + Send + Sync>,
    pub(super) runtime: runtime::Handle,
    pub(super) slices: TimeSlices,
    /// Each assigned connection holds a receiver. A message makes those of other nodes drain.
    connections: watch::Sender<()>,
}

/// The thread on which a connection continues.
pub(super) struct Assignment {
    /// `None` if it stays where it is.
    pub(super) thread: Option<Arc<Thread>>,
    /// Counts the connection until it is dropped, and changes when the connection must leave `thread`.
    pub(super) dismissal: watch::Receiver<()>,
}

impl<S> Clone for Threads<S> {
    fn clone(&self) -> Self {
        Self::new(&self.member, &self.offers)
    }
}

impl<S> Threads<S> {
    pub(super) fn new(member: &ProcessMember, offers: &Arc<Offers>) -> Self {
        Self { member: member.clone(), offers: Arc::clone(offers), service: PhantomData }
    }
}

impl<S: Any + Send + Sync> Threads<S> {
    /// Lets connections move to the current thread until `shutdown` completes. They then have the time `drain` to end.
    pub async fn offer(
        &self,
        service: Arc<S>,
        drain: Duration,
        shutdown: impl Future<Output = ()>,
    ) {
        let (slices, connections) = Default::default();
        let thread =
            Arc::new(Thread { service, runtime: runtime::Handle::current(), slices, connections });
        let key = (TypeId::of::<S>(), self.member.index());
        self.offers.lock().insert(key, Arc::clone(&thread));
        tokio::select! {
            () = shutdown => {}
            () = self.dismiss_while_unable(&thread) => {}
        }
        self.offers.lock().remove(&key);
        thread.connections.send_replace(());
        if timeout(drain, thread.connections.closed()).await.is_err() {
            tracing::warn!("drain timed out; closing the connections that have moved to this node");
        }
    }

    /// No health check covers these connections, because their clients have addressed another node.
    async fn dismiss_while_unable(&self, thread: &Thread) {
        let (member, mut failed_checks) = (&self.member, 0);
        loop {
            sleep(CHECK_INTERVAL).await;
            let has_failed =
                !member.can_coordinate() && (0..member.ids().len()).any(|it| member.is_ready(it));
            failed_checks = if has_failed { failed_checks + 1 } else { 0 };
            if failed_checks >= MAX_FAILED_CHECKS {
                thread.connections.send_replace(());
            }
        }
    }

    /// Chooses the ready node with the fewest assigned connections; `None` if no other node is ready.
    pub(super) fn assign(&self) -> Option<Assignment> {
        let (own, offers) = (self.member.index(), self.offers.lock());
        let ready = || {
            offers
                .iter()
                .filter_map(|((service, index), it)| {
                    (*service == TypeId::of::<S>()).then_some((index, it))
                })
                .filter(|(index, _)| self.member.is_ready(**index))
        };
        ready().find(|(index, _)| **index != own)?;
        let (&index, thread) =
            ready().min_by_key(|(index, it)| (it.connections.receiver_count(), **index != own))?;
        let dismissal = thread.connections.subscribe();
        Some(Assignment { thread: (index != own).then(|| Arc::clone(thread)), dismissal })
    }
}

impl Offers {
    pub(super) fn connections_of(&self, node: usize) -> usize {
        self.lock()
            .iter()
            .filter(|(key, _)| key.1 == node)
            .map(|(_, it)| it.connections.receiver_count())
            .sum()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(TypeId, usize), Arc<Thread>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
