//! Routes the messages of Redis clients to the subscribers on all nodes.
//!
//! A node sends each peer one ordered stream, with the changes of its subscriptions and the messages for that peer's
//! subscribers. No stream exists until a client uses pub/sub.
//!
//! | modules | job |
//! |---|---|
//! | `subscribers`, `topics` | the subscriptions of this node's clients |
//! | `link`, `outbound` | the streams to and from one peer, and the events that it has not acknowledged |
//! | `backlogs`, `backpressure` | hold messages back while a subscriber is behind |
//! | `removed_links` | the possible gaps in the streams of nodes that have left |
//!
//! # Invariants
//!
//! - A subscriber gets each message once and in order, or is disconnected. It must never stay connected across a gap.
//! - Messages are not stored.
//!
//! See `docs/design/redis.md`.

mod backlogs;
mod backpressure;
mod link;
mod outbound;
mod removed_links;
mod subscribers;
#[cfg(test)]
mod tests;
mod topics;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Instant,
};

use bytes::Bytes;
use quorate_record::NodeId;
use quorate_redis::{Glob, Message, PubSubCommand, Reply as RedisReply, TopicKind};

use self::{
    backpressure::HeldPublisher, link::Link, removed_links::RemovedLinks, subscribers::Subscribers,
};
use crate::{
    Output, PeerResponse, Refusal, Rejection, Reply,
    api::pubsub::{Delivery, RelayBatch},
    context::{Context, ids::IdMap, routing::Origin},
};

#[derive(Debug, Default)]
pub(crate) struct PubSub {
    process: u64,
    is_in_use: bool,
    subscribers: Subscribers,
    links: BTreeMap<NodeId, Link>,
    removed_links: RemovedLinks,
    /// The position at which a new link starts. It is above those of removed links, in case their peer returns.
    first_position: u64,
    published: Option<Instant>,
    /// The open commands by request id, each with the number of peers that it waits for.
    pending: IdMap<(Pending, usize)>,
    /// In the order of their turns.
    held: Vec<HeldPublisher>,
    renew_pause_at: Option<Instant>,
    next_wake: Option<Instant>,
}

#[derive(Debug)]
enum Pending {
    Reply(RedisReply),
    Subscribe {
        subscriber: u64,
        reply: RedisReply,
    },
    /// `uncounted` are the peers whose subscriptions were unknown at the start.
    Publish {
        message: Arc<Message>,
        receivers: usize,
        uncounted: Vec<NodeId>,
    },
    Channels(TopicKind, Option<Bytes>),
    CountSubscribers(TopicKind, Vec<Bytes>),
    CountPatterns,
}

impl PubSub {
    /// `process` must differ between the starts of a node.
    pub(crate) fn new(process: u64) -> Self {
        Self { process, ..Self::default() }
    }

    pub(crate) const fn next_wake(&self) -> Option<Instant> {
        self.next_wake
    }

    pub(crate) fn command(
        &mut self,
        request: u64,
        subscriber: u64,
        token: Option<u64>,
        command: PubSubCommand,
        cx: &mut Context<'_>,
    ) {
        self.add_links(cx);
        let is_change = command.changes_subscriptions();
        if !matches!(command, PubSubCommand::Publish(_) | PubSubCommand::Progress(_)) {
            self.flush_messages(subscriber, cx);
        }
        let pending = match command {
            PubSubCommand::Publish(message) => {
                return self.publish_or_hold(request, subscriber, Arc::new(message), cx);
            }
            PubSubCommand::Progress(bytes) => {
                self.subscribers.backlogs.note_progress(subscriber, bytes, cx.now.instant);
                return cx.reply(request, Reply::PubSub(RedisReply::OK));
            }
            PubSubCommand::Unsubscribe(kind, names) => self.unsubscribe(subscriber, kind, names),
            PubSubCommand::Reset => {
                self.subscribers.remove_all(subscriber);
                Pending::Reply(RedisReply::Status("RESET".into()))
            }
            _ if !cx.epoch.is_member => Pending::Reply(not_a_member()),
            PubSubCommand::Subscribe(kind, names) => {
                self.subscribe(subscriber, token, kind, names, cx)
            }
            PubSubCommand::Channels(kind, pattern) => Pending::Channels(kind, pattern),
            PubSubCommand::CountSubscribers(kind, names) => Pending::CountSubscribers(kind, names),
            PubSubCommand::CountPatterns => Pending::CountPatterns,
        };
        if is_change {
            let delivery =
                Delivery::Changed { is_subscribed: self.subscribers.contains(subscriber) };
            cx.output(Output::Deliver { subscribers: vec![subscriber], delivery });
            self.announce(cx.now.instant);
        }
        let awaited = self.links.values_mut().filter(|link| is_change || !link.knows_topics());
        let peers = awaited.map(|link| link.hold(request)).count();
        self.wait_or_reply(request, pending, peers, cx);
    }

    pub(crate) fn serve(&mut self, origin: Origin, batch: RelayBatch, cx: &mut Context<'_>) {
        self.add_links(cx);
        let link = match origin {
            Origin::Peer { node, .. } => self.links.get_mut(&node),
            _ => None,
        };
        let ack =
            link.and_then(|link| link.receive(batch, self.process, &mut self.subscribers, cx));
        // The acknowledgement lets the peer publish more, so a pause must be sent first.
        if !self.subscribers.backlogs.awaited.is_empty() {
            self.run(cx);
        }
        cx.respond(
            origin,
            ack.map_or(PeerResponse::Refused(Refusal::NotOwner), PeerResponse::Relayed),
        );
    }

    pub(crate) fn responded(
        &mut self,
        peer: NodeId,
        response: Option<PeerResponse>,
        cx: &mut Context<'_>,
    ) {
        if let Some(link) = self.links.get_mut(&peer) {
            link.responded(response, &mut self.subscribers, cx);
        }
    }

    pub(crate) fn connected(&mut self, peer: NodeId, now: Instant) {
        if let Some(link) = self.links.get_mut(&peer) {
            link.connected(&self.subscribers, now);
        }
    }

    pub(crate) fn disconnected(&mut self, peer: NodeId) {
        self.links.entry(peer).and_modify(Link::disconnected);
    }

    /// Replies to the commands that need not wait any longer, and sends the batches that are due.
    pub(crate) fn run(&mut self, cx: &mut Context<'_>) {
        if !self.is_in_use {
            return;
        }
        self.add_links(cx);
        // In this order, peers learn of the end of a pause even if this node's publishers cause the next one at once.
        self.review_backlogs(cx);
        self.release_messages(cx);
        self.release_commands(cx);
        if !cx.epoch.is_member {
            self.subscribers.disconnect(|_| true, cx);
        }
        self.announce(cx.now.instant);
        self.links.retain(|peer, link| {
            self.first_position = self.first_position.max(link.outbound.end());
            let is_kept = link.is_between_members(cx);
            if !is_kept {
                self.removed_links.insert(*peer, link.close(cx));
            }
            is_kept
        });
        self.links.values_mut().for_each(|link| link.send(self.process, &self.subscribers, cx));
        let of_links = self.links.values().filter_map(|link| link.next_wake(cx));
        self.next_wake =
            of_links.chain(self.subscribers.backlogs.next_wake()).chain(self.renew_pause_at).min();
    }

    fn add_links(&mut self, cx: &Context<'_>) {
        self.is_in_use = true;
        for (peer, _) in cx.peers.iter().filter(|_| cx.epoch.is_member) {
            let new = || {
                Link::new(
                    peer,
                    self.first_position,
                    self.published,
                    self.removed_links.take(peer),
                    &self.subscribers,
                    cx.now.instant,
                )
            };
            self.links.entry(peer).or_insert_with(new);
        }
    }

    fn announce(&mut self, now: Instant) {
        for event in std::mem::take(&mut self.subscribers.changes) {
            self.links.values_mut().for_each(|link| link.outbound.push(event.clone(), now));
        }
    }

    fn subscribe(
        &mut self,
        subscriber: u64,
        token: Option<u64>,
        kind: TopicKind,
        names: Vec<Bytes>,
        cx: &Context<'_>,
    ) -> Pending {
        let max_bytes = cx.memory.plan.subscription_bytes;
        if let Err(holder) = self.subscribers.check_room(subscriber, token, kind, &names, max_bytes)
        {
            let text =
                format!("the subscriptions of this {holder} would exceed its memory for them");
            return Pending::Reply(RedisReply::error("ERR", text));
        }
        let pushes = names.into_iter().map(|name| {
            self.subscribers.add(subscriber, token, kind, &name);
            kind.confirmation(true, Some(name), self.subscribers.count(subscriber, kind))
        });
        Pending::Subscribe { subscriber, reply: RedisReply::Pushes(pushes.collect()) }
    }

    fn unsubscribe(&mut self, subscriber: u64, kind: TopicKind, names: Vec<Bytes>) -> Pending {
        let mut pushes = Vec::new();
        for name in if names.is_empty() { self.subscribers.names(subscriber, kind) } else { names }
        {
            self.subscribers.remove(subscriber, kind, &name);
            pushes.push(kind.confirmation(
                false,
                Some(name),
                self.subscribers.count(subscriber, kind),
            ));
        }
        if pushes.is_empty() {
            pushes.push(kind.confirmation(false, None, self.subscribers.count(subscriber, kind)));
        }
        Pending::Reply(RedisReply::Pushes(pushes))
    }

    fn publish(&mut self, request: u64, message: Arc<Message>, cx: &mut Context<'_>) {
        if !cx.epoch.is_member {
            return cx.reply(request, Reply::PubSub(not_a_member()));
        }
        self.published = Some(cx.now.instant);
        let mut receivers = self.subscribers.deliver(&message, cx);
        let mut uncounted = Vec::new();
        let mut peers = 0;
        for (&peer, link) in &mut self.links {
            if link.offer(&message, cx.now.instant) && !cx.is_marked_down(peer) {
                if link.knows_topics() {
                    receivers += link.receivers(&message)
                } else {
                    uncounted.push(peer)
                }
                link.hold(request);
                peers += 1;
            }
        }
        self.wait_or_reply(request, Pending::Publish { message, receivers, uncounted }, peers, cx);
    }

    fn release_commands(&mut self, cx: &mut Context<'_>) {
        let mut released = Vec::new();
        for link in self.links.values_mut() {
            while let Some((request, is_acknowledged)) = link.release(cx) {
                if !is_acknowledged
                    && matches!(self.pending.get(&request), Some((Pending::Subscribe { .. }, _)))
                {
                    link.note_unannounced(cx.now.instant);
                }
                released.push(request);
            }
        }
        for request in released {
            let (pending, peers) = self.pending.remove(&request).expect("it waits for this peer");
            self.wait_or_reply(request, pending, peers - 1, cx);
        }
    }

    fn wait_or_reply(
        &mut self,
        request: u64,
        pending: Pending,
        peers: usize,
        cx: &mut Context<'_>,
    ) {
        if peers > 0 {
            self.pending.insert(request, (pending, peers));
            return;
        }
        let reply = match pending {
            Pending::Reply(reply) => reply,
            Pending::Subscribe { subscriber, reply } => {
                self.subscribers.confirm(subscriber, cx.now.instant);
                reply
            }
            Pending::Publish { message, receivers, uncounted } => {
                let links = uncounted.iter().filter_map(|peer| self.links.get(peer));
                RedisReply::count(receivers + links.map(|it| it.receivers(&message)).sum::<usize>())
            }
            Pending::Channels(kind, pattern) => {
                match pattern.map(|it| Glob::new(&it)).transpose() {
                    Ok(glob) => {
                        // In Redis, no pattern matches the empty name.
                        let matches = |name: &&Bytes| {
                            glob.as_ref().is_none_or(|it| !name.is_empty() && it.matches(name))
                        };
                        let names: BTreeSet<_> = self.names(kind, cx).filter(matches).collect();
                        RedisReply::bulk_array(names.into_iter().cloned())
                    }
                    Err(error) => error,
                }
            }
            Pending::CountSubscribers(kind, names) => {
                let entry = |name: Bytes| {
                    let own = self.subscribers.topics.of(kind).get(&name).map_or(0, BTreeSet::len);
                    let others: usize =
                        self.peer_topics(kind, cx).filter_map(|it| it.get(&name)).sum();
                    [RedisReply::Bulk(name), RedisReply::count(own + others)]
                };
                RedisReply::Array(names.into_iter().flat_map(entry).collect())
            }
            Pending::CountPatterns => {
                RedisReply::count(self.names(TopicKind::Pattern, cx).collect::<BTreeSet<_>>().len())
            }
        };
        cx.reply(request, Reply::PubSub(reply));
    }

    /// The names that have subscribers, once for each node.
    fn names(&self, kind: TopicKind, cx: &Context<'_>) -> impl Iterator<Item = &Bytes> {
        self.subscribers
            .topics
            .of(kind)
            .keys()
            .chain(self.peer_topics(kind, cx).flat_map(BTreeMap::keys))
    }

    fn peer_topics(
        &self,
        kind: TopicKind,
        cx: &Context<'_>,
    ) -> impl Iterator<Item = &BTreeMap<Bytes, usize>> {
        self.links
            .iter()
            .filter(|(peer, _)| !cx.is_marked_down(**peer))
            .map(move |(_, link)| link.topics.of(kind))
    }
}

fn not_a_member() -> RedisReply {
    RedisReply::error("CLUSTERDOWN", Rejection::NotAMember)
}
