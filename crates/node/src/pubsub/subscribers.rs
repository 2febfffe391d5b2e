//! The subscriptions of this node's clients.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    sync::Arc,
    time::Instant,
};

use bytes::Bytes;
use quorate_redis::internal::{Message, TopicKind};

use super::topics::Topics;
use crate::{
    Output,
    api::pubsub::{Delivery, RelayEvent},
    context::Context,
};

/// The memory for the subscriptions of one node. Each peer needs at most as much for its copy.
const MAX_BYTES: usize = 32 << 20;
/// The memory of a subscription without its name.
const ENTRY_BYTES: usize = 128;

#[derive(Debug, Default)]
pub(super) struct Subscribers {
    pub(super) topics: Topics<BTreeSet<u64>>,
    by_id: BTreeMap<u64, Subscriber>,
    bytes: usize,
    /// The changes that have not been queued for the peers.
    pub(super) changes: Vec<RelayEvent>,
}

#[derive(Debug, Default)]
struct Subscriber {
    names: [BTreeSet<Bytes>; 3],
    /// When its first and its latest subscription were confirmed.
    confirmed: Option<RangeInclusive<Instant>>,
}

impl Subscribers {
    pub(super) fn contains(&self, id: u64) -> bool {
        self.by_id.contains_key(&id)
    }

    pub(super) fn names(&self, id: u64, kind: TopicKind) -> Vec<Bytes> {
        self.by_id.get(&id).into_iter().flat_map(|it| &it.names[kind as usize]).cloned().collect()
    }

    /// The number in a confirmation. Redis counts channels and patterns together.
    pub(super) fn count(&self, id: u64, kind: TopicKind) -> usize {
        let Some(Subscriber { names: [channels, patterns, sharded], .. }) = self.by_id.get(&id)
        else {
            return 0;
        };
        if kind == TopicKind::ShardChannel {
            sharded.len()
        } else {
            channels.len() + patterns.len()
        }
    }

    pub(super) fn has_room(&self, kind: TopicKind, names: &[Bytes]) -> bool {
        self.bytes + names.iter().map(|name| self.added_bytes(kind, name)).sum::<usize>()
            <= MAX_BYTES
    }

    pub(super) fn add(&mut self, id: u64, kind: TopicKind, name: &Bytes) {
        if self.by_id.entry(id).or_default().names[kind as usize].insert(name.clone()) {
            self.bytes += self.added_bytes(kind, name);
            let ids = self.topics.get_or_insert(kind, name);
            ids.insert(id);
            self.changes.push(RelayEvent::Subscribers {
                kind,
                name: name.clone(),
                count: ids.len(),
            });
        }
    }

    pub(super) fn remove(&mut self, id: u64, kind: TopicKind, name: &Bytes) {
        let Some(subscriber) = self.by_id.get_mut(&id) else { return };
        if !subscriber.names[kind as usize].remove(name) {
            return;
        }
        if subscriber.names.iter().all(BTreeSet::is_empty) {
            self.by_id.remove(&id);
        }
        let ids = self.topics.get_or_insert(kind, name);
        ids.remove(&id);
        self.changes.push(RelayEvent::Subscribers { kind, name: name.clone(), count: ids.len() });
        if ids.is_empty() {
            self.topics.remove(kind, name);
        }
        self.bytes -= self.added_bytes(kind, name);
    }

    pub(super) fn remove_all(&mut self, id: u64) {
        for kind in TopicKind::ALL {
            self.names(id, kind).iter().for_each(|name| self.remove(id, kind, name));
        }
    }

    pub(super) fn first_confirmed(&self) -> Option<Instant> {
        self.by_id.values().filter_map(|it| Some(*it.confirmed.as_ref()?.start())).min()
    }

    pub(super) fn confirm(&mut self, id: u64, now: Instant) {
        if let Some(Subscriber { confirmed, .. }) = self.by_id.get_mut(&id) {
            *confirmed = Some(confirmed.as_ref().map_or(now, |it| *it.start())..=now);
        }
    }

    /// Disconnects the subscribers that `may_have_gap` selects by the times of their confirmations.
    pub(super) fn disconnect(
        &mut self,
        may_have_gap: impl Fn(&RangeInclusive<Instant>) -> bool,
        cx: &mut Context<'_>,
    ) {
        let selected =
            self.by_id.iter().filter(|(_, it)| it.confirmed.as_ref().is_some_and(&may_have_gap));
        let subscribers: Vec<u64> = selected.map(|(id, _)| *id).collect();
        if !subscribers.is_empty() {
            subscribers.iter().for_each(|id| self.remove_all(*id));
            cx.output(Output::Deliver { subscribers, delivery: Delivery::Gap });
        }
    }

    /// Returns the number of subscriptions that match.
    pub(super) fn deliver(&self, message: &Arc<Message>, cx: &mut Context<'_>) -> usize {
        let mut total = 0;
        for (pattern, ids) in self.topics.matching(message) {
            let (message, pattern, receivers) = (Arc::clone(message), pattern.cloned(), ids.len());
            let delivery = Delivery::Message { message, pattern, receivers };
            cx.output(Output::Deliver { subscribers: ids.iter().copied().collect(), delivery });
            total += receivers;
        }
        total
    }

    /// The events with which a stream begins.
    pub(super) fn listing(&self) -> impl Iterator<Item = RelayEvent> {
        let of_kind = move |kind| {
            let topics = self.topics.of(kind).iter();
            topics.map(move |(name, ids)| RelayEvent::Subscribers {
                kind,
                name: name.clone(),
                count: ids.len(),
            })
        };
        TopicKind::ALL.into_iter().flat_map(of_kind).chain([RelayEvent::Listed])
    }

    /// The memory for one more subscription. A compiled pattern has 2 KiB for every 64 bytes.
    fn added_bytes(&self, kind: TopicKind, name: &Bytes) -> usize {
        let is_new_pattern = kind == TopicKind::Pattern && !self.topics.of(kind).contains_key(name);
        ENTRY_BYTES + name.len() + if is_new_pattern { 2048 * (name.len() / 64 + 1) } else { 0 }
    }
}
