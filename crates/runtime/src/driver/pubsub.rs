//! Connects the clients of pub/sub to the node.

use std::task::{Context, Poll};

use quorate_node::{Command, internal::Delivery};
use quorate_redis::PubSubCommand;
use tokio::sync::mpsc;

use super::State;
use crate::{Handle, PendingReply, Principal};

/// A client of pub/sub. Dropping it ends its subscriptions, and publishes its held messages.
#[doc(hidden)]
pub struct PubSubClient {
    handle: Handle,
    id: u64,
    deliveries: mpsc::UnboundedReceiver<Delivery>,
    /// Identifies the client's token if there are several, which then share the memory for subscriptions.
    pub token: Option<u64>,
}

#[doc(hidden)]
impl PubSubClient {
    #[must_use]
    pub fn new(handle: Handle) -> Self {
        let (sender, deliveries) = mpsc::unbounded_channel();
        let mut state = handle.0.lock();
        let id = state.fresh_id();
        state.subscribers.insert(id, sender);
        drop(state);
        Self { handle, id, deliveries, token: None }
    }

    /// Commands take effect in the order of the calls. The caller checks the client's rights.
    pub fn execute(&mut self, command: PubSubCommand) -> PendingReply {
        let command = Command::PubSub { subscriber: self.id, token: self.token, command };
        self.handle.execute(&Principal::operator(), command)
    }

    /// The queue has no limit, so the caller must keep polling, report its progress, and limit its own backlog.
    pub fn poll_delivery(&mut self, cx: &mut Context<'_>) -> Poll<Delivery> {
        self.deliveries.poll_recv(cx).map(|it| it.unwrap_or(Delivery::Gap))
    }

    pub fn try_delivery(&mut self) -> Option<Delivery> {
        self.deliveries.try_recv().ok()
    }
}

impl Drop for PubSubClient {
    fn drop(&mut self) {
        self.handle.0.lock().subscribers.remove(&self.id);
        drop(self.execute(PubSubCommand::Reset));
    }
}

impl State {
    pub(super) fn deliver(&self, subscribers: &[u64], delivery: &Delivery) {
        for sender in subscribers.iter().filter_map(|id| self.subscribers.get(id)) {
            let _ = sender.send(delivery.clone()); // the receiver outlives its entry
        }
    }
}
