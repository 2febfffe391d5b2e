//! Publishers and subscribers, and the invariant `delivered`: a subscriber gets each later message once and in order, or is
//! disconnected for one of the [reasons](crate::exceptions::streams) that the manual states.
//!
//! A message may be missing if the process that published it has ended or left the cluster. A subscriber may be
//! disconnected only if its node has left, or within 8 s of a fault between that node and a publisher.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::{Buf, Bytes};
use quorate_node::{Command, Reply, internal::Delivery};
use quorate_redis::{Message, PubSubCommand, Reply as RedisReply, TopicKind};

use super::Actor;
use crate::{
    CommandResult, Random, Settings, World,
    exceptions::streams::{DisconnectedSubscriber, FaultyPublisher},
    name,
    world::subscribers::FaultyLink,
};

/// Enough for most channels to have no subscriber on a given node.
const CHANNELS: u64 = 30;
const MAX_COMMANDS: usize = 2_000;
/// How long after the last fault a message or a disconnect may take.
const CATCH_UP: Duration = Duration::from_secs(8);

pub(crate) struct PubSubClients {
    random: Random,
    next_us: Option<u64>,
    /// The index is the subscriber's id, or the content of the message.
    calls: Vec<Call>,
    open: BTreeMap<u64, usize>,
}

/// A `PUBLISH`, or the only `SUBSCRIBE` of a connection.
struct Call {
    is_subscription: bool,
    channel: u64,
    node: usize,
    epoch: u64,
    process: u64,
    began: Duration,
    confirmed: Option<Duration>,
    has_left: bool,
}

impl Actor for PubSubClients {
    fn next_us(&self) -> Option<u64> {
        self.next_us.filter(|_| self.calls.len() < MAX_COMMANDS)
    }

    fn act(&mut self, world: &mut World) {
        self.next_us = Some(world.now_us() + self.random.within(1..=20_000));
        let node = self.random.index(world.nodes());
        let channel = self.random.below(CHANNELS);
        let epoch = world.node(node).map_or(0, quorate_node::Node::epoch);
        let Some(process) =
            world.member_process(node, epoch).filter(|_| world.paused_for(node).is_zero())
        else {
            return;
        };
        let index = self.calls.len();
        let name = Bytes::from(channel.to_string());
        let command = match self.random.below(40) {
            0 | 1 => PubSubCommand::Subscribe(TopicKind::Channel, vec![name]),
            2 => PubSubCommand::Subscribe(TopicKind::Pattern, vec![name]),
            3..=12 if index > 0 => return self.leave(world),
            _ => {
                let mut payload = (index as u64).to_be_bytes().to_vec();
                // Two large messages need separate batches.
                payload.resize(if self.random.chance(0.005) { 600_000 } else { 8 }, 0);
                PubSubCommand::Publish(Message {
                    is_sharded: false,
                    channel: name,
                    payload: payload.into(),
                })
            }
        };
        let is_subscription = command.changes_subscriptions();
        let began = world.now();
        self.calls.push(Call {
            is_subscription,
            channel,
            node,
            epoch,
            process,
            began,
            confirmed: None,
            has_left: false,
        });
        self.submit(index, command, world);
    }

    fn take_result(&mut self, result: &CommandResult, _: &mut World) -> bool {
        let Some(index) = self.open.remove(&result.request) else { return false };
        if let Ok(Reply::PubSub(RedisReply::Integer(_) | RedisReply::Pushes(_))) = result.reply {
            self.calls[index].confirmed = Some(result.at);
        }
        true
    }

    fn stop(&mut self) {
        self.next_us = None;
    }
}

impl PubSubClients {
    pub(crate) fn new(seed: u64, settings: Settings, world: &mut World) -> Self {
        world.subscribers.is_in_use = settings.has_pubsub;
        let random = Random::stream(seed, "pubsub");
        let next_us = settings.has_pubsub.then_some(0);
        Self { random, next_us, calls: Vec::new(), open: BTreeMap::new() }
    }

    pub(crate) fn has_acted(&self) -> bool {
        !self.calls.is_empty()
    }

    /// Checks all subscribers, once the faults have ended.
    pub(crate) fn check(&self, world: &mut World) {
        let until = world.now() + CATCH_UP;
        for (id, subscriber) in (0..).zip(&self.calls).filter(|(_, it)| it.is_subscription) {
            while let Some(violation) =
                self.violation(id, subscriber, world).filter(|_| world.broken().is_empty())
            {
                if world.now() >= until {
                    return world.breaks(format!(
                        "[delivered] subscriber {id} on {} {violation}",
                        name(subscriber.node)
                    ));
                }
                world.run_for(Duration::from_millis(100));
            }
        }
        self.check_disconnects(world);
    }

    /// Checks that a fault explains each disconnect since the last call.
    fn check_disconnects(&self, world: &mut World) {
        let mut disconnects = std::mem::take(&mut world.subscribers.disconnects);
        for (id, subscriber) in (0..).zip(&self.calls) {
            let Some(disconnect) = disconnects.remove(&id) else { continue };
            let age = |then| Duration::from_micros(disconnect.at_us).saturating_sub(then);
            let publisher = |link: &FaultyLink| {
                let first = self.calls.iter().find(|it| {
                    !it.is_subscription && (it.node, it.process) == (link.peer, link.process)
                })?;
                let [faulty_for, unannounced_for, undelivered_for] =
                    [link.since_us, link.announced_us, link.delivered_us]
                        .map(|us| age(Duration::from_micros(us)));
                let publishing_for = age(first.began);
                Some(FaultyPublisher {
                    faulty_for,
                    publishing_for,
                    unannounced_for,
                    undelivered_for,
                })
                .filter(|it| !it.publishing_for.is_zero())
            };
            let circumstances = DisconnectedSubscriber {
                is_at_member: disconnect.is_at_member,
                confirmed_for: subscriber.confirmed.map_or(Duration::ZERO, age),
                retention: world.message_retention(),
                publishers: disconnect.faulty_links.iter().filter_map(publisher).collect(),
            };
            let Some(exception) = circumstances.exception() else {
                let node = name(subscriber.node);
                return world.breaks(format!(
                    "[delivered] subscriber {id} on {node} is disconnected without a cause: {circumstances:?}"
                ));
            };
            world.coverage().count(exception.name());
        }
    }

    fn violation(&self, id: u64, subscriber: &Call, world: &World) -> Option<String> {
        let mut received = BTreeSet::new();
        let mut latest = BTreeMap::new();
        for delivery in world.subscribers.deliveries.get(&id)? {
            let index = match delivery {
                Delivery::Message { message, .. } => {
                    usize::try_from(message.payload.clone().get_u64()).expect("it is an index")
                }
                Delivery::Changed { .. } => continue,
                Delivery::Gap => return None,
            };
            let Call { node, process, channel, .. } = self.calls[index];
            if latest.insert((node, process), index) >= Some(index) || channel != subscriber.channel
            {
                return Some(format!(
                    "gets message {index} twice, out of order or of another channel"
                ));
            }
            received.insert(index);
        }
        let still_runs = |it: &Call| world.member_process(it.node, it.epoch) == Some(it.process);
        let since =
            subscriber.confirmed.filter(|_| !subscriber.has_left && still_runs(subscriber))?;
        let is_due = |it: &Call| {
            !it.is_subscription
                && it.channel == subscriber.channel
                && it.began > since
                && it.confirmed.is_some()
                && still_runs(it)
        };
        let (index, missed) = self
            .calls
            .iter()
            .enumerate()
            .find(|(index, it)| is_due(it) && !received.contains(index))?;
        Some(format!("stays connected without message {index} from {}", name(missed.node)))
    }

    fn leave(&mut self, world: &mut World) {
        let index = self.random.index(self.calls.len());
        let call = &mut self.calls[index];
        if call.is_subscription && call.confirmed.is_some() && !call.has_left {
            call.has_left = true;
            self.submit(index, PubSubCommand::Reset, world);
        }
    }

    fn submit(&mut self, index: usize, command: PubSubCommand, world: &mut World) {
        let command = Command::PubSub { subscriber: index as u64, token: None, command };
        // The wait for a peer starts again after a pause of the node.
        let deadline =
            Some(crate::Deadline::after(Duration::from_secs(2)).with_wait(Duration::from_secs(1)));
        self.open.insert(
            world.submit_after(Duration::ZERO, self.calls[index].node, command, deadline),
            index,
        );
    }
}
