//! The interface between front ends and a running node.

use std::{
    future::poll_fn,
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll, ready},
};

use quorate_local::DataDir;
use quorate_node::{Activity, Command, Input, Node, Rejection, Reply};
use quorate_record::NodeId;
use quorate_redis::TransactionLimits;
use quorate_storage::{BackupError, BackupInfo, SnapshotError, SnapshotInfo};
use quorate_transport::{Accepting, Address, Introduction, PeerLinks};
use tokio::sync::oneshot;

use crate::{
    NodeAddresses, Principal, ScrubStatus, backups,
    driver::Driver,
    mailbox::{ChannelReply, ReplyGuard, ReplyTo},
};

/// A handle through which front ends use a running node. It is cheap to clone, and can be used from
/// any thread.
///
/// The data directory stays locked until all handles are dropped.
#[derive(Clone)]
pub struct Handle(pub(crate) Arc<Driver>);

/// A [`Handle`] that does not keep the data directory open.
#[derive(Clone)]
pub struct WeakHandle(Weak<Driver>);

/// A future for the reply to a command. Dropping it cancels a long poll, a watch or a read-only transaction, but other commands run to
/// completion. A large reply counts against the node's memory until this is dropped.
#[must_use = "the command runs anyway, but its reply is lost"]
pub struct PendingReply {
    receiver: Receiver,
    /// For such a command that has no reply yet, the driver and the request id that are needed to
    /// cancel it.
    cancel: Option<(Weak<Driver>, u64)>,
    guard: ReplyGuard,
    coordinator: Option<NodeId>,
}

enum Receiver {
    Node(oneshot::Receiver<ChannelReply>),
    Other(oneshot::Receiver<Box<Reply>>),
}

/// The node stopped before it replied. A write may have taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the node is stopping")]
pub struct Stopped;

impl Handle {
    /// Executes a command, or rejects it with [`Rejection::Forbidden`] if `principal` may not send it.
    pub fn execute(&self, principal: &Principal, command: impl Into<Box<Command>>) -> PendingReply {
        // A command is large, and is moved several times before the node gets it.
        let command = command.into();
        if !principal.allows(command.scope()) {
            return Reply::from(Rejection::Forbidden).into();
        }
        let may_cancel =
            matches!(*command, Command::Poll(_) | Command::Watch(_) | Command::Transaction(_));
        let (sender, receiver) = oneshot::channel();
        let request = self.0.submit(principal.sender, command, ReplyTo::Channel(sender));
        let cancel = may_cancel.then(|| (Arc::downgrade(&self.0), request));
        PendingReply { receiver: Receiver::Node(receiver), cancel, guard: None, coordinator: None }
    }

    /// Reads the state of the node. The node is locked meanwhile, so `inspect` must be quick and must not execute commands.
    pub fn inspect<T>(&self, inspect: impl FnOnce(&Node) -> T) -> T {
        self.0.inspect(inspect)
    }

    /// The limits of a Redis transaction, as they were a moment ago. This does not lock the node.
    #[doc(hidden)]
    #[must_use]
    pub fn transaction_limits(&self) -> TransactionLimits {
        self.0.transaction_limits.get()
    }

    /// Counts a request that a front end has rejected because of those limits. `request` describes it briefly.
    #[doc(hidden)]
    pub fn note_oversized_transaction(&self, request: String) {
        self.0.note_oversized_transaction(request);
    }

    /// The node's files, for statistics.
    #[must_use]
    pub fn data_dir(&self) -> &DataDir {
        &self.0.data_dir
    }

    /// The connections that this node opens to its peers.
    #[must_use]
    pub fn links(&self) -> &PeerLinks {
        &self.0.links
    }

    /// The current addresses of a node, if it is configured or has announced them. This may be called inside
    /// [`inspect`](Self::inspect).
    #[must_use]
    pub fn addresses_of(&self, node: NodeId) -> Option<NodeAddresses> {
        self.0.addresses().current(node).cloned()
    }

    /// Adds `addr` to the addresses that are dialed for `node`. The handshake verifies that the node is there.
    pub fn suggest_address(&self, node: NodeId, addr: Address) {
        self.0.suggest_address(node, addr);
    }

    /// The fingerprint of the cluster's initial layout, which identifies the cluster.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        self.0.cluster.fingerprint
    }

    /// The progress of scrubbing.
    #[must_use]
    pub fn scrub_status(&self) -> ScrubStatus {
        self.0.scrub.status()
    }

    /// Sets the statistics that peers receive when they request this node's usage.
    pub fn report_activity(&self, activity: Activity) {
        self.0.report(Input::Activity(activity));
    }

    /// How this process identifies itself in the handshake with a peer.
    #[must_use]
    pub fn introduction(&self) -> Option<Introduction> {
        self.0.own_introduction()
    }

    /// Serves a stream that a peer has opened, until it ends.
    pub fn serve_peer(&self, accepting: Accepting) -> impl Future<Output = ()> + Send + use<> {
        Arc::clone(&self.0).serve_peer(accepting)
    }

    /// Writes a snapshot of the index, so that the next start replays less of the log.
    ///
    /// # Errors
    /// [`SnapshotError`].
    pub async fn snapshot(&self) -> Result<SnapshotInfo, SnapshotError> {
        self.0.blocking(|data_dir| data_dir.store().snapshot()).await
    }

    /// Writes a backup to `backups/NAME` in the data directory. The caller must have checked that `name` is a plain file name.
    ///
    /// # Errors
    /// [`BackupError`].
    pub async fn backup(&self, name: String) -> Result<BackupInfo, BackupError> {
        self.0.blocking(move |data_dir| backups::write(data_dir, &name)).await
    }

    /// Ends all long polls and watches, because the node will stop soon. Other commands are still executed.
    pub fn announce_stop(&self) {
        self.0.stop_accepting();
        self.0.report(Input::Stopping);
    }

    /// Completes when the node must be restarted with a new incarnation number, because its data is
    /// older than its peers remember. Only one task may wait for this.
    pub async fn restart_needed(&self) {
        self.0.renewed.notified().await;
    }

    /// A handle that does not keep the data directory open.
    #[must_use]
    pub fn downgrade(&self) -> WeakHandle {
        WeakHandle(Arc::downgrade(&self.0))
    }
}

impl WeakHandle {
    /// `None` once the node has stopped and all of its handles are dropped.
    #[must_use]
    pub fn upgrade(&self) -> Option<Handle> {
        self.0.upgrade().map(Handle)
    }
}

impl PendingReply {
    /// Has no effect: the application may keep the values of any reply.
    pub fn detached(self) -> Self {
        self
    }

    /// Like awaiting `self`, but leaves the reply on the heap, where it is cheaper to pass on.
    pub fn boxed(&mut self) -> impl Future<Output = Result<Box<Reply>, Stopped>> {
        poll_fn(|cx| self.poll_boxed(cx))
    }

    /// The node that has replied, if the command was handed over to another node of the process.
    #[doc(hidden)]
    #[must_use]
    pub const fn coordinator(&self) -> Option<NodeId> {
        self.coordinator
    }

    fn poll_boxed(&mut self, cx: &mut Context<'_>) -> Poll<Result<Box<Reply>, Stopped>> {
        let received = match &mut self.receiver {
            Receiver::Node(receiver) => ready!(Pin::new(receiver).poll(cx)),
            Receiver::Other(receiver) => {
                ready!(Pin::new(receiver).poll(cx)).map(|it| (it, None, None))
            }
        };
        self.cancel = None;
        let (reply, guard, coordinator) = received.map_err(|_| Stopped)?;
        self.guard = guard;
        self.coordinator = coordinator;
        Poll::Ready(Ok(reply))
    }
}

impl From<oneshot::Receiver<Box<Reply>>> for PendingReply {
    fn from(receiver: oneshot::Receiver<Box<Reply>>) -> Self {
        Self { receiver: Receiver::Other(receiver), cancel: None, guard: None, coordinator: None }
    }
}

impl From<Reply> for PendingReply {
    fn from(reply: Reply) -> Self {
        let (sender, receiver) = oneshot::channel();
        let _ = sender.send(Box::new(reply)); // the receiver exists
        receiver.into()
    }
}

impl Future for PendingReply {
    type Output = Result<Reply, Stopped>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.poll_boxed(cx).map_ok(|reply| *reply)
    }
}

impl Drop for PendingReply {
    fn drop(&mut self) {
        if let Some((driver, request)) = self.cancel.take()
            && let Some(driver) = driver.upgrade()
        {
            driver.cancel(request);
        }
    }
}
