//! Collects the replies to many commands of one client, without a channel and a future for each.

use std::{
    mem,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, Waker},
    time::Instant,
};

use quorate_node::{Command, Rejection, Reply, RequestOptions, Scope, internal::Sender};
use quorate_record::{Key, NodeId};
use tokio::sync::oneshot;

use crate::{Handle, Principal, Stopped, driver::memory::MemoryGuard};

/// Counts a large reply in the node's ledger. Its receiver drops this once it has reported what it keeps of the reply.
pub(crate) type ReplyGuard = Option<Box<MemoryGuard>>;

/// A reply, its guard, and its coordinator if that is another node of the process.
pub(crate) type ChannelReply = (Box<Reply>, ReplyGuard, Option<NodeId>);

/// A reply with the tag of its command.
pub type TaggedReply = (usize, Result<Box<Reply>, Stopped>);

/// Executes commands like [`Handle::execute`], and returns their replies in the order in which they end. It does not cancel long
/// polls.
pub struct Mailbox {
    handle: Handle,
    principal: Principal,
    inbox: Arc<Inbox>,
    /// The id of the latest transaction, or 0. It is cancelled if it only reads, and outlasts the mailbox.
    transaction: AtomicU64,
}

#[derive(Default)]
pub(crate) struct Inbox(Mutex<Contents>);

#[derive(Default)]
struct Contents {
    replies: Vec<TaggedReply>,
    /// Those of the large ones among `replies`, by tag.
    guards: Vec<(usize, MemoryGuard)>,
    waker: Option<Waker>,
    is_closed: bool,
}

/// The receiver of a command's reply.
pub(crate) enum ReplyTo {
    Channel(oneshot::Sender<ChannelReply>),
    Inbox {
        inbox: Arc<Inbox>,
        tag: usize,
        /// When the client of a write was last known to wait.
        began: Option<Instant>,
    },
}

impl Mailbox {
    /// A mailbox for the commands of `principal`.
    #[must_use]
    pub fn new(handle: Handle, principal: Principal) -> Self {
        Self { handle, principal, inbox: Arc::default(), transaction: AtomicU64::new(0) }
    }

    /// Sets the client for which the following commands wait for memory.
    pub const fn set_sender(&mut self, sender: Sender) {
        self.principal.sender = sender;
    }

    /// Starts a command. If the process hangs before the node gets it, its timeout counts from `began`.
    pub fn execute(&self, tag: usize, command: Box<Command>, began: Instant) {
        if let Some(reply_to) = self.authorize(tag, command.scope(), Some(began)) {
            let is_transaction = matches!(*command, Command::RedisTransaction(_));
            let request = self.handle.0.submit(self.principal.sender, command, reply_to);
            if is_transaction {
                self.transaction.store(request, Ordering::Relaxed);
            }
        }
    }

    /// Keeps the running commands from starting to commit, because their client has given up. Their replies still arrive.
    pub fn abandon(&self) {
        self.handle.0.abandon(&self.inbox);
    }

    /// Starts a read of each key.
    pub fn read_all(&self, reads: impl Iterator<Item = (usize, Key)>, options: &RequestOptions) {
        let reads = reads
            .filter_map(|(tag, key)| Some((self.authorize(tag, Scope::ReadKey(&key), None)?, key)));
        self.handle.0.submit_reads(self.principal.sender, reads, options);
    }

    /// Moves the replies that have arrived to `replies`, which must be empty.
    pub fn poll_replies(&self, cx: &Context<'_>, replies: &mut Vec<TaggedReply>) -> Poll<()> {
        self.poll_with_guards(cx, replies, &mut Vec::new())
    }

    /// Like [`poll_replies`](Self::poll_replies), but the large ones stay in the node's ledger until their `guards` are dropped.
    pub fn poll_with_guards(
        &self,
        cx: &Context<'_>,
        replies: &mut Vec<TaggedReply>,
        guards: &mut Vec<(usize, MemoryGuard)>,
    ) -> Poll<()> {
        let contents = &mut *self.inbox.lock();
        if contents.replies.is_empty() {
            if !contents.waker.as_ref().is_some_and(|it| it.will_wake(cx.waker())) {
                contents.waker = Some(cx.waker().clone());
            }
            return Poll::Pending;
        }
        mem::swap(&mut contents.replies, replies);
        guards.append(&mut contents.guards);
        Poll::Ready(())
    }

    /// Rejects a command that the principal may not send.
    fn authorize(&self, tag: usize, scope: Scope<'_>, began: Option<Instant>) -> Option<ReplyTo> {
        let reply_to = ReplyTo::Inbox { inbox: Arc::clone(&self.inbox), tag, began };
        if self.principal.allows(scope) {
            return Some(reply_to);
        }
        reply_to.send(Ok(Box::new(Rejection::Forbidden.into())), None);
        None
    }
}

impl Drop for Mailbox {
    fn drop(&mut self) {
        *self.inbox.lock() = Contents { is_closed: true, ..Contents::default() };
        if let request @ 1.. = *self.transaction.get_mut() {
            self.handle.0.cancel(request);
        }
    }
}

impl Inbox {
    fn lock(&self) -> MutexGuard<'_, Contents> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ReplyTo {
    pub(crate) const fn began(&self) -> Option<Instant> {
        match self {
            Self::Channel(_) => None,
            Self::Inbox { began, .. } => *began,
        }
    }

    pub(crate) fn is_inbox(&self, other: &Arc<Inbox>) -> bool {
        matches!(self, Self::Inbox { inbox, .. } if Arc::ptr_eq(inbox, other))
    }

    pub(crate) fn send(self, reply: Result<Box<Reply>, Stopped>, guard: ReplyGuard) {
        self.send_from(None, reply, guard);
    }

    /// Like [`send`](Self::send), for a command that `neighbor` has coordinated.
    pub(crate) fn send_from(
        self,
        neighbor: Option<&NodeId>,
        reply: Result<Box<Reply>, Stopped>,
        guard: ReplyGuard,
    ) {
        match (self, reply) {
            (Self::Channel(sender), Ok(reply)) => {
                let _ = sender.send((reply, guard, neighbor.copied())); // the client may have gone
            }
            (Self::Channel(_), Err(Stopped)) => {}
            (Self::Inbox { inbox, tag, .. }, reply) => {
                let contents = &mut *inbox.lock();
                if contents.is_closed {
                    return;
                }
                contents.replies.push((tag, reply));
                if let Some(guard) = guard {
                    contents.guards.push((tag, *guard));
                }
                if let (1, Some(waker)) = (contents.replies.len(), &contents.waker) {
                    waker.wake_by_ref();
                }
            }
        }
    }
}
