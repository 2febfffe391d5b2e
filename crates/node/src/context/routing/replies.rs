//! Delivers the replies to commands.

use quorate_record::Key;

use super::{Internal, Routing};
use crate::{Output, Reply, TraceId, context::StepWaiter};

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
        let reply = Box::new(reply);
        let delivery = if self.has_deliveries() { self.deliveries.get(&request) } else { None };
        match delivery.and_then(|it| it.waiter) {
            Some(waiter) => self.report(Internal::Reply { request, waiter, reply }),
            None => self.final_reply(request, reply),
        }
    }

    /// Passes the reply to a command to the driver.
    pub(crate) fn final_reply(&mut self, request: u64, mut reply: Box<Reply>) {
        let delivery = if self.has_deliveries() { self.deliveries.remove(&request) } else { None };
        if delivery.as_ref().is_some_and(|it| it.holds_memory) {
            let reply_bytes = (!reply.may_lead_to_split()).then(|| reply.value_bytes());
            self.report(Internal::Replied { request, reply_bytes });
        }
        if let Reply::Read(read) = &mut *reply
            && !delivery.as_ref().is_some_and(|it| it.keeps_attributes)
        {
            if let Some(key) = delivery.and_then(|it| it.siblings_of) {
                read.list_siblings(&key);
            }
            read.decode_attributes();
        }
        self.output(Output::Reply { request, reply });
    }
}
