//! Delivers the replies to commands.

use quorate_record::Key;
use quorate_tree::PageAddress;

use super::{Internal, Routing};
use crate::{
    Output, Reply, TraceId,
    api::roots::RootRead,
    context::{
        trees::{Event, Read},
        waiters::StepWaiter,
    },
};

/// How the reply to a command, and the messages that are sent for it, are handled.
#[derive(Debug, Default)]
pub(crate) struct Delivery {
    /// Sent to peers with each request for the command.
    pub(crate) trace: Option<TraceId>,
    /// Set if the command has steps. Their replies go back to the node as [`Internal::Reply`].
    pub(crate) waiter: Option<StepWaiter>,
    /// A read returns its record as it is stored.
    pub(crate) keeps_attributes: bool,
    /// A read of this key returns all of its values.
    pub(crate) siblings_of: Option<Key>,
    /// What a read returns for a large collection.
    pub(crate) of_root: RootRead,
    /// See [`Read::deleted`].
    pub(crate) deleted_pages: Vec<Vec<PageAddress>>,
    /// The command has reservations in the ledger, so the node gets [`Internal::Replied`].
    pub(crate) holds_memory: bool,
    /// The client's connection belongs to another node of the process, whose ledger has its unread replies.
    pub(crate) is_for_neighbor: bool,
}

impl Routing {
    pub(crate) fn delivery(&mut self, request: u64) -> &mut Delivery {
        self.deliveries.entry(request).or_default()
    }

    pub(crate) fn has_deliveries(&self) -> bool {
        !self.deliveries.is_empty()
    }

    /// Whether a command has reserved memory, and has no reply yet.
    pub(crate) fn holds_memory(&self, request: u64) -> bool {
        self.deliveries.get(&request).is_some_and(|it| it.holds_memory)
    }

    pub(crate) fn is_for_neighbor(&self, request: u64) -> bool {
        self.deliveries.get(&request).is_some_and(|it| it.is_for_neighbor)
    }

    pub(crate) fn trace_of(&self, request: u64) -> Option<TraceId> {
        self.deliveries.get(&request)?.trace
    }

    /// Replies to a command, or to one step of it.
    #[inline]
    pub(crate) fn reply(&mut self, request: u64, reply: Reply) {
        if let Some(held) = &mut self.held_results
            && matches!(reply, Reply::Redis(_))
        {
            return held.replies.push((request, reply));
        }
        let reply = Box::new(reply);
        let delivery = if self.has_deliveries() { self.deliveries.get(&request) } else { None };
        match delivery.and_then(|it| it.waiter) {
            Some(waiter) => self.report(Internal::Reply { request, waiter, reply }),
            None => self.final_reply(request, reply),
        }
    }

    /// Ends a command with this reply. A read that has found a root goes to the trees first.
    pub(crate) fn final_reply(&mut self, request: u64, mut reply: Box<Reply>) {
        let Reply::Read(read) = &mut *reply else { return self.deliver(request, reply) };
        let delivery = if self.has_deliveries() { self.deliveries.get(&request) } else { None };
        let key = read.key.take();
        if delivery.is_some_and(|it| it.keeps_attributes) {
            return self.deliver(request, reply);
        }
        if let Some(key) = delivery.and_then(|it| it.siblings_of.as_ref()) {
            read.list_siblings(key);
        }
        read.decode_attributes();
        let wants_root = delivery.is_some_and(|it| it.of_root == RootRead::Stored);
        let Some(key) = key.filter(|_| read.is_root() && !wants_root) else {
            return self.deliver(request, reply);
        };
        let (wanted, deleted) =
            delivery.map(|it| (it.of_root.clone(), it.deleted_pages.clone())).unwrap_or_default();
        let read = Read { request, key, reply: read.clone(), wanted, deleted };
        self.report(Internal::Tree(Event::RootRead(read).into()));
    }

    /// Passes a reply to the driver as it is.
    #[inline]
    pub(crate) fn deliver(&mut self, request: u64, reply: Box<Reply>) {
        let delivery = if self.has_deliveries() { self.deliveries.remove(&request) } else { None };
        if delivery.is_some_and(|it| it.holds_memory) {
            self.report(Internal::Replied { request, reply_bytes: reply.value_bytes() });
        }
        self.output(Output::Reply { request, reply });
    }

    /// Ends a request of the node itself.
    pub(crate) fn forget_delivery(&mut self, request: u64) {
        self.deliveries.remove(&request);
    }
}
