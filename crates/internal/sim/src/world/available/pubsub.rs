//! The invariant `available` for pub/sub, which needs no quorum.
//!
//! A healthy node accepts every command. When it replies to `PUBLISH`, the subscribers on the nodes that it reaches have the message.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_node::{Reply, internal::Delivery};
use quorate_redis::{Message, PubSubCommand, Reply as RedisReply};

use super::{LEAD_US, World, name};
use crate::exceptions::{CHECKED, Exception, Skip};

#[derive(Debug, Default)]
pub(super) struct Clients {
    open: BTreeMap<u64, Call>,
    /// The confirmed subscriptions, by subscriber.
    subscriptions: BTreeMap<u64, Subscription>,
}

#[derive(Debug)]
struct Call {
    node: usize,
    epoch: u64,
    start_us: u64,
    subscriber: u64,
    command: PubSubCommand,
}

#[derive(Debug)]
struct Subscription {
    node: usize,
    /// Channels, or patterns that match at least themselves.
    names: Vec<Bytes>,
    confirmed_us: u64,
}

impl World {
    pub(super) fn note_pubsub(
        &mut self,
        node: usize,
        epoch: u64,
        id: u64,
        subscriber: u64,
        command: &PubSubCommand,
    ) {
        let clients = &mut self.availability.pubsub;
        if matches!(command, PubSubCommand::Unsubscribe(..) | PubSubCommand::Reset) {
            clients.subscriptions.remove(&subscriber);
        }
        let call =
            Call { node, epoch, start_us: self.now_us, subscriber, command: command.clone() };
        clients.open.insert(id, call);
    }

    /// Checks the end of a command, if it belongs to pub/sub.
    pub(super) fn check_pubsub(&mut self, id: u64, reply: Option<&Reply>) {
        let (Some(call), Some(reply)) = (self.availability.pubsub.open.remove(&id), reply) else {
            return;
        };
        let Call { node, epoch, start_us, subscriber, command } = &call;
        let is_accepted = matches!(reply, Reply::PubSub(it) if !matches!(it, RedisReply::Error(_)));
        if let (PubSubCommand::Subscribe(_, names), true) = (command, is_accepted) {
            let new = Subscription { node: *node, names: names.clone(), confirmed_us: self.now_us };
            self.availability.pubsub.subscriptions.insert(*subscriber, new);
        }
        if !self.is_healthy(*node, start_us.saturating_sub(LEAD_US)) {
            return;
        }
        let missed = match command {
            PubSubCommand::Publish(message) => self.nodes_without(message, &call),
            _ => Vec::new(),
        };
        if self.has_left_since(*node, *epoch) {
            return self.coverage.count(Skip::NotExecuted.name());
        }
        self.coverage.count(CHECKED);
        self.coverage.count("available: pub/sub commands among them");
        if !is_accepted {
            self.excuse_or_break(None, || format!("#{id} fails at {}: {reply:?}", name(*node)));
        } else if !missed.is_empty() {
            self.excuse_or_break(self.delay_of_batches(&call, &missed), || {
                let missed: Vec<_> = missed.into_iter().map(name).collect();
                format!("#{id} is published at {}, and has not reached {missed:?}", name(*node))
            });
        }
    }

    /// Why the messages for these peers may wait behind a batch that has failed.
    fn delay_of_batches(&self, call: &Call, peers: &[usize]) -> Option<Exception> {
        let since_us = call.start_us.saturating_sub(LEAD_US);
        let is_touched = |it| self.availability.has_had(it, |it| it.failed_batch_us, since_us);
        (is_touched(call.node) || peers.iter().all(|it| is_touched(*it)))
            .then_some(Exception::InjectedBatchFailure)
    }

    /// The healthy and connected nodes with a subscriber that lacks a message, and has not been disconnected.
    fn nodes_without(&self, message: &Message, call: &Call) -> Vec<usize> {
        let is_due = |it: &Subscription| {
            it.names.contains(&message.channel)
                && (self.machines[it.node].started_us..call.start_us).contains(&it.confirmed_us)
                && self.are_connected(call.node, it.node, call.start_us.saturating_sub(LEAD_US))
                && !self.has_left_since(it.node, call.epoch)
        };
        let ends_wait = |delivery: &Delivery| match delivery {
            Delivery::Message { message: delivered, .. } => **delivered == *message,
            Delivery::Changed { .. } => false,
            Delivery::Gap => true,
        };
        let due = self.availability.pubsub.subscriptions.iter().filter(|(_, it)| is_due(it));
        due.filter(|(id, _)| {
            !self.subscribers.deliveries.get(id).is_some_and(|it| it.iter().rev().any(ends_wait))
        })
        .map(|(_, it)| it.node)
        .collect()
    }
}
