//! The queues between the nodes of one process (`docs/design/hosts.md`). They outlive the restart of a node.

use std::{
    mem,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use quorate_node::{Command, Reply, RequestOptions, internal::Sender};
use quorate_record::{Key, NodeId};
use tokio::sync::Notify;

use crate::{
    Stopped,
    clock::now,
    mailbox::{Inbox, ReplyGuard, ReplyTo},
};

/// How long a node counts as ready after it has reported that. A blocked thread cannot report anything else.
const READY_FOR: Duration = Duration::from_secs(1);

/// One node's access to the queues of its process. The other nodes there are its *neighbors*.
#[derive(Clone)]
pub struct ProcessMember {
    queues: Arc<[Queue]>,
    index: usize,
}

/// Aligned, so that the queues of two nodes share no cache line.
#[repr(align(128))]
struct Queue {
    node: NodeId,
    contents: Mutex<Contents>,
    filled: Notify,
    accepted_commands: AtomicU64,
}

#[derive(Default)]
struct Contents {
    /// `None` while the node does not run.
    parcels: Option<Vec<(Origin, Parcel)>>,
    ready_until: Option<Instant>,
    can_coordinate: bool,
}

/// The node that has sent a parcel.
#[derive(Clone, Copy)]
pub(crate) struct Origin {
    pub(crate) index: usize,
}

/// Everything that a node sends to a neighbor in one turn of its event loop.
#[derive(Default)]
pub(crate) struct Parcel {
    pub(crate) requests: Vec<Request>,
    /// Requests of the neighbor that have not been started, and that it must run itself.
    pub(crate) declined: Vec<Request>,
    /// The sizes of the large values that those requests read. The neighbor does not store them.
    pub(crate) sizes: Vec<(Key, usize)>,
    pub(crate) replies: Vec<(ReplyTo, Box<Reply>, ReplyGuard)>,
    /// The inboxes of the clients that have given up.
    pub(crate) abandoned: Vec<Arc<Inbox>>,
}

/// An authorized command that no node has started. It cannot be cloned, so at most one node does.
pub(crate) struct Request {
    pub(crate) sender: Sender,
    pub(crate) work: Work,
    pub(crate) reply_to: ReplyTo,
}

pub(crate) enum Work {
    Command(Box<Command>),
    /// The most frequent command, without an allocation.
    Read(Key, RequestOptions),
}

impl ProcessMember {
    /// Creates the queues for these nodes, and returns a member for each.
    #[must_use]
    pub fn for_nodes(ids: &[NodeId]) -> Vec<Self> {
        let queue = |&node| {
            let (contents, filled, accepted_commands) = Default::default();
            Queue { node, contents, filled, accepted_commands }
        };
        let queues: Arc<[Queue]> = ids.iter().map(queue).collect();
        (0..ids.len()).map(|index| Self { queues: Arc::clone(&queues), index }).collect()
    }

    /// All nodes of the process.
    pub fn ids(&self) -> impl ExactSizeIterator<Item = NodeId> {
        self.queues.iter().map(|it| it.node)
    }

    /// The position of this node in [`ids`](Self::ids).
    #[must_use]
    pub const fn index(&self) -> usize {
        self.index
    }

    /// Whether the node at this position takes work from its neighbors.
    #[must_use]
    pub fn is_ready(&self, index: usize) -> bool {
        self.lock(index).ready_until.is_some_and(|until| now().instant < until)
    }

    /// Whether this node is ready, or lacks only a working disk, so that it can serve its connections through its peers.
    #[must_use]
    pub fn can_coordinate(&self) -> bool {
        self.lock(self.index).can_coordinate
    }

    pub(crate) fn report_can_coordinate(&self, can_coordinate: bool) {
        self.lock(self.index).can_coordinate = can_coordinate;
    }

    /// The number of commands that this node has accepted from its neighbors.
    #[must_use]
    pub fn accepted_commands(&self) -> u64 {
        self.queues[self.index].accepted_commands.load(Relaxed)
    }

    pub(crate) fn count_accepted(&self, commands: u64) {
        self.queues[self.index].accepted_commands.fetch_add(commands, Relaxed);
    }

    pub(crate) fn id_of(&self, index: usize) -> NodeId {
        self.queues[index].node
    }

    pub(crate) fn report_ready(&self, is_ready: bool, now: Instant) {
        self.lock(self.index).ready_until = is_ready.then(|| now + READY_FOR);
    }

    pub(crate) fn open(&self) {
        self.lock(self.index).parcels = Some(Vec::new());
    }

    /// Closes this node's queue, and returns what is left in it.
    pub(crate) fn close(&self) -> Vec<(Origin, Parcel)> {
        mem::take(&mut *self.lock(self.index)).parcels.unwrap_or_default()
    }

    /// Returns the parcel if the neighbor does not run.
    pub(crate) fn send(&self, to: usize, parcel: Parcel) -> Result<(), Parcel> {
        let mut contents = self.lock(to);
        let Some(parcels) = &mut contents.parcels else { return Err(parcel) };
        parcels.push((Origin { index: self.index }, parcel));
        let is_first = parcels.len() == 1;
        drop(contents);
        if is_first {
            self.queues[to].filled.notify_one();
        }
        Ok(())
    }

    /// Waits for parcels, and moves them to `received`, which must be empty.
    pub(crate) async fn receive(&self, received: &mut Vec<(Origin, Parcel)>) {
        self.queues[self.index].filled.notified().await;
        if let Some(parcels) = &mut self.lock(self.index).parcels {
            mem::swap(parcels, received);
        }
    }

    /// Removes this node's requests from the queue of a neighbor.
    pub(crate) fn take_back(&self, from: usize) -> Vec<Request> {
        let mut contents = self.lock(from);
        let own = contents.parcels.iter_mut().flatten().filter(|it| it.0.index == self.index);
        own.flat_map(|(_, parcel)| mem::take(&mut parcel.requests)).collect()
    }

    fn lock(&self, index: usize) -> MutexGuard<'_, Contents> {
        self.queues[index].contents.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Parcel {
    pub(crate) const fn is_empty(&self) -> bool {
        self.requests.is_empty()
            && self.declined.is_empty()
            && self.replies.is_empty()
            && self.abandoned.is_empty()
    }

    /// Passes the replies to their clients. `from` has sent the parcel.
    pub(crate) fn deliver_replies(&mut self, from: NodeId) {
        for (reply_to, reply, guard) in self.replies.drain(..) {
            reply_to.send_from(Some(&from), Ok(reply), guard);
        }
    }

    /// Ends the commands of a receiver that has stopped, and returns the requests of the sender `from`.
    pub(crate) fn undeliverable(mut self, from: NodeId) -> Vec<Request> {
        self.deliver_replies(from);
        self.declined.into_iter().for_each(|it| it.reply_to.send(Err(Stopped), None));
        self.requests
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::sync::oneshot;

    use super::*;

    fn members() -> Vec<ProcessMember> {
        ProcessMember::for_nodes(&["a", "b", "c"].map(|it| NodeId::new(it).unwrap()))
    }

    fn send_read(from: &ProcessMember, to: usize) -> bool {
        let work = Work::Read(Key::new("cat").unwrap(), RequestOptions::default());
        let reply_to = ReplyTo::Channel(oneshot::channel().0);
        let requests = vec![Request { sender: Sender::ANONYMOUS, work, reply_to }];
        from.send(to, Parcel { requests, ..Parcel::default() }).is_ok()
    }

    #[test]
    fn a_request_is_either_received_or_taken_back() {
        let members = members();
        let mut received = Vec::new();
        members[2].open();
        assert!(send_read(&members[0], 2) && send_read(&members[1], 2));
        assert_eq!(members[0].take_back(2).len(), 1);
        members[2].receive(&mut received).now_or_never().unwrap();
        let counts: Vec<_> = received.iter().map(|it| (it.0.index, it.1.requests.len())).collect();
        assert_eq!(counts, [(0, 0), (1, 1)]);
        assert!(members[1].take_back(2).is_empty());
        assert!(members[2].receive(&mut Vec::new()).now_or_never().is_none());
    }

    #[test]
    fn only_a_running_node_gets_parcels() {
        let members = members();
        assert!(!send_read(&members[0], 1));
        members[1].open();
        assert!(send_read(&members[0], 1));
        assert_eq!(members[1].close().len(), 1);
        assert!(!send_read(&members[0], 1));
    }

    #[test]
    fn a_node_that_stops_reporting_is_not_ready() {
        let members = members();
        members[1].report_ready(true, now().instant + 3_600 * READY_FOR);
        members[2].report_ready(true, now().instant - READY_FOR);
        assert_eq!([0, 1, 2].map(|it| members[0].is_ready(it)), [false, true, false]);
    }
}
