//! Collects the replies to many commands of one client, without a channel and a future for each.

use std::{
    mem,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, Waker},
};

use quorate_node::{Command, Rejection, Reply, RequestOptions, Scope};
use quorate_record::Key;
use tokio::sync::oneshot;

use crate::{Handle, Principal, Stopped};

/// A reply with the tag of its command.
pub type TaggedReply = (usize, Result<Box<Reply>, Stopped>);

/// Executes commands like [`Handle::execute`], and returns their replies in the order in which they end. It does not cancel long
/// polls.
pub struct Mailbox {
    handle: Handle,
    principal: Principal,
    inbox: Arc<Inbox>,
}

#[derive(Default)]
pub(crate) struct Inbox(Mutex<Contents>);

#[derive(Default)]
struct Contents {
    replies: Vec<TaggedReply>,
    waker: Option<Waker>,
    is_closed: bool,
}

/// The receiver of a command's reply.
pub(crate) enum ReplyTo {
    Channel(oneshot::Sender<Box<Reply>>),
    Inbox { inbox: Arc<Inbox>, tag: usize },
}

impl Mailbox {
    /// A mailbox for the commands of `principal`.
    #[must_use]
    pub fn new(handle: Handle, principal: Principal) -> Self {
        Self { handle, principal, inbox: Arc::default() }
    }

    /// Starts a command.
    pub fn execute(&self, tag: usize, command: Box<Command>) {
        if let Some(reply_to) = self.authorize(tag, command.scope()) {
            self.handle.0.submit(command, reply_to);
        }
    }

    /// Starts a read of each key.
    pub fn read_all(&self, reads: impl Iterator<Item = (usize, Key)>, options: &RequestOptions) {
        let reads =
            reads.filter_map(|(tag, key)| Some((self.authorize(tag, Scope::ReadKey(&key))?, key)));
        self.handle.0.submit_reads(reads, options);
    }

    /// Moves the replies that have arrived to `replies`, which must be empty.
    pub fn poll_replies(&self, cx: &Context<'_>, replies: &mut Vec<TaggedReply>) -> Poll<()> {
        let contents = &mut *self.inbox.lock();
        if contents.replies.is_empty() {
            if !contents.waker.as_ref().is_some_and(|it| it.will_wake(cx.waker())) {
                contents.waker = Some(cx.waker().clone());
            }
            return Poll::Pending;
        }
        mem::swap(&mut contents.replies, replies);
        Poll::Ready(())
    }

    /// Rejects a command that the principal may not send.
    fn authorize(&self, tag: usize, scope: Scope<'_>) -> Option<ReplyTo> {
        let reply_to = ReplyTo::Inbox { inbox: Arc::clone(&self.inbox), tag };
        if self.principal.allows(scope) {
            return Some(reply_to);
        }
        reply_to.send(Ok(Box::new(Rejection::Forbidden.into())));
        None
    }
}

impl Drop for Mailbox {
    fn drop(&mut self) {
        *self.inbox.lock() = Contents { is_closed: true, ..Contents::default() };
    }
}

impl Inbox {
    fn lock(&self) -> MutexGuard<'_, Contents> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ReplyTo {
    pub(crate) fn send(self, reply: Result<Box<Reply>, Stopped>) {
        match (self, reply) {
            (Self::Channel(sender), Ok(reply)) => _ = sender.send(reply), // the client may have gone
            (Self::Channel(_), Err(Stopped)) => {}
            (Self::Inbox { inbox, tag }, reply) => {
                let contents = &mut *inbox.lock();
                if contents.is_closed {
                    return;
                }
                contents.replies.push((tag, reply));
                if let (1, Some(waker)) = (contents.replies.len(), &contents.waker) {
                    waker.wake_by_ref();
                }
            }
        }
    }

    /// Whether the client no longer waits for the reply.
    pub(crate) fn is_closed(&self) -> bool {
        match self {
            Self::Channel(sender) => sender.is_closed(),
            Self::Inbox { inbox, .. } => inbox.lock().is_closed,
        }
    }
}
