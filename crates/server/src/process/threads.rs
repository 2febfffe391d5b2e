//! The threads among which the connections of one protocol are spread.

use std::{
    collections::BTreeMap,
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

/// The threads that take connections, by the position of their node in the process.
pub(super) type Offers<S> = Mutex<BTreeMap<usize, Arc<Thread<S>>>>;

/// One node's view of the threads. `S` is the state that the connections of a node share.
pub(crate) struct Threads<S> {
    member: ProcessMember,
    offers: Arc<Offers<S>>,
}

/// The event loop of a node.
pub(super) struct Thread<S> {
    pub(super) service: Arc<S>,
    pub(super) runtime: runtime::Handle,
    pub(super) slices: TimeSlices,
    /// Each assigned connection holds a receiver. A message makes those of other nodes drain.
    connections: watch::Sender<()>,
}

/// The thread on which a connection continues.
pub(super) struct Assignment<S> {
    /// `None` if it stays where it is.
    pub(super) thread: Option<Arc<Thread<S>>>,
    /// Counts the connection until it is dropped, and changes when the connection must leave `thread`.
    pub(super) dismissal: watch::Receiver<()>,
}

impl<S> Clone for Threads<S> {
    fn clone(&self) -> Self {
        Self::new(&self.member, &self.offers)
    }
}

impl<S> Threads<S> {
    pub(super) fn new(member: &ProcessMember, offers: &Arc<Offers<S>>) -> Self {
        Self { member: member.clone(), offers: Arc::clone(offers) }
    }

    /// Lets connections move to the current thread until `shutdown` completes. They then have the time `drain` to end.
    pub(crate) async fn offer(
        &self,
        service: Arc<S>,
        drain: Duration,
        shutdown: impl Future<Output = ()>,
    ) {
        let (slices, connections) = Default::default();
        let thread =
            Arc::new(Thread { service, runtime: runtime::Handle::current(), slices, connections });
        self.lock().insert(self.member.index(), Arc::clone(&thread));
        tokio::select! {
            () = shutdown => {}
            () = self.dismiss_while_unable(&thread) => {}
        }
        self.lock().remove(&self.member.index());
        thread.connections.send_replace(());
        if timeout(drain, thread.connections.closed()).await.is_err() {
            tracing::warn!("drain timed out; closing the connections that have moved to this node");
        }
    }

    /// No health check covers these connections, because their clients have addressed another node.
    async fn dismiss_while_unable(&self, thread: &Thread<S>) {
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
    pub(super) fn assign(&self) -> Option<Assignment<S>> {
        let (own, offers) = (self.member.index(), self.lock());
        let ready = || offers.iter().filter(|(index, _)| self.member.is_ready(**index));
        ready().find(|(index, _)| **index != own)?;
        let (&index, thread) =
            ready().min_by_key(|(index, it)| (it.connections.receiver_count(), **index != own))?;
        let dismissal = thread.connections.subscribe();
        Some(Assignment { thread: (index != own).then(|| Arc::clone(thread)), dismissal })
    }

    pub(super) fn own_connections(&self) -> usize {
        self.lock().get(&self.member.index()).map_or(0, |it| it.connections.receiver_count())
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<usize, Arc<Thread<S>>>> {
        self.offers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
