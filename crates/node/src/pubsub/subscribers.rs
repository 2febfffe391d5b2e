//! The subscriptions of this node's clients.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    sync::Arc,
    time::Instant,
};

use bytes::Bytes;
use quorate_redis::{Message, TopicKind};

use super::{backlogs::Backlogs, topics::Topics};
use crate::{
    Output,
    api::{
        permits::Quota,
        pubsub::{Delivery, RelayEvent},
    },
    context::Context,
};

/// The memory of a subscription without its name.
const ENTRY_BYTES: usize = 128;
/// One connection leaves a quarter of the memory to others, and one token an eighth.
const CONNECTION_PARTS: usize = 4;
const TOKEN_PARTS: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Subscribers {
    pub(super) topics: Topics<BTreeSet<u64>>,
    pub(super) backlogs: Backlogs,
    by_id: BTreeMap<u64, Subscriber>,
    bytes: usize,
    /// The sum of [`Subscriber::bytes`] for each token.
    token_bytes: BTreeMap<Option<u64>, usize>,
    /// The changes that have not been queued for the peers.
    pub(super) changes: Vec<RelayEvent>,
}

#[derive(Debug, Default)]
struct Subscriber {
    names: [BTreeSet<Bytes>; 3],
    /// The token with which it has first subscribed.
    token: Option<u64>,
    /// The memory of its subscriptions, if it shared no pattern with others.
    bytes: usize,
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

    /// If the new names among `names` do not fit, returns who holds too much: the `connection`, the `token` or the whole `node`.
    pub(super) fn check_room(
        &self,
        id: u64,
        token: Option<u64>,
        kind: TopicKind,
        names: &[Bytes],
        max_bytes: usize,
    ) -> Result<(), &'static str> {
        let subscriber = self.by_id.get(&id);
        let is_new =
            |name: &&Bytes| subscriber.is_none_or(|it| !it.names[kind as usize].contains(*name));
        let added: usize =
            names.iter().filter(is_new).map(|name| self.added_bytes(kind, name)).sum();
        let (token, own) = subscriber.map_or((token, 0), |it| (it.token, it.bytes));
        let exceeds = |parts: usize, held| {
            Quota { total: max_bytes, reserve: max_bytes / parts }
                .check(self.bytes + added, held + added)
                .is_err()
        };
        match self.token_bytes.get(&token).copied().unwrap_or(0) {
            _ if added == 0 => Ok(()),
            _ if self.bytes + added > max_bytes => Err("node"),
            _ if exceeds(CONNECTION_PARTS, own) => Err("connection"),
            held if token.is_some() && exceeds(TOKEN_PARTS, held) => Err("token"),
            _ => Ok(()),
        }
    }

    pub(super) fn add(&mut self, id: u64, token: Option<u64>, kind: TopicKind, name: &Bytes) {
        let subscriber =
            self.by_id.entry(id).or_insert_with(|| Subscriber { token, ..Subscriber::default() });
        if subscriber.names[kind as usize].insert(name.clone()) {
            subscriber.bytes += unshared_bytes(kind, name);
            *self.token_bytes.entry(subscriber.token).or_default() += unshared_bytes(kind, name);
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
        subscriber.bytes -= unshared_bytes(kind, name);
        let token_bytes = self.token_bytes.entry(subscriber.token).or_default();
        *token_bytes -= unshared_bytes(kind, name);
        if *token_bytes == 0 {
            self.token_bytes.remove(&subscriber.token);
        }
        if subscriber.names.iter().all(BTreeSet::is_empty) {
            self.by_id.remove(&id);
            self.backlogs.remove(id);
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
    pub(super) fn deliver(&mut self, message: &Arc<Message>, cx: &mut Context<'_>) -> usize {
        let mut total = 0;
        for (pattern, ids) in self.topics.matching(message) {
            ids.iter().for_each(|id| self.backlogs.add(*id, message.size_bytes(), cx));
            let message = Arc::clone(message);
            let pattern = pattern.cloned();
            let receivers = ids.len();
            let delivery = Delivery::Message { message, pattern, receivers };
            cx.output(Output::Deliver { subscribers: ids.iter().copied().collect(), delivery });
            total += receivers;
        }
        total
    }

    /// Whether a receiver of this message is behind.
    pub(super) fn must_wait(&self, message: &Message) -> bool {
        let awaited = &self.backlogs.awaited;
        !awaited.is_empty()
            && self.topics.matching(message).any(|(_, ids)| !ids.is_disjoint(awaited))
    }

    /// Up to `limit` topics of the subscribers that are behind.
    pub(super) fn awaited_topics(&self, limit: usize) -> Vec<(TopicKind, Bytes)> {
        let sets = self
            .backlogs
            .awaited
            .iter()
            .flat_map(|id| TopicKind::ALL.into_iter().zip(&self.by_id[id].names));
        let mut all = sets.flat_map(|(kind, names)| names.iter().map(move |it| (kind, it.clone())));
        let mut topics = BTreeSet::new();
        while topics.len() < limit
            && let Some(topic) = all.next()
        {
            topics.insert(topic);
        }
        topics.into_iter().collect()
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

    /// The memory for one more subscription. The subscribers of a pattern share its compiled form.
    fn added_bytes(&self, kind: TopicKind, name: &Bytes) -> usize {
        if self.topics.of(kind).contains_key(name) {
            ENTRY_BYTES + name.len()
        } else {
            unshared_bytes(kind, name)
        }
    }
}

/// A compiled pattern has 2 KiB for every 64 bytes.
fn unshared_bytes(kind: TopicKind, name: &Bytes) -> usize {
    let compiled = if kind == TopicKind::Pattern { 2048 * (name.len() / 64 + 1) } else { 0 };
    ENTRY_BYTES + name.len() + compiled
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const MAX_BYTES: usize = 32 << 20;

    /// Subscribes to long channels until that fails, and returns their number and the cause.
    fn fill(subscribers: &mut Subscribers, id: u64, token: Option<u64>) -> (usize, &'static str) {
        let subscribe = |count| {
            let names = [Bytes::from(format!("{count:<1000}"))];
            let room = subscribers.check_room(id, token, TopicKind::Channel, &names, MAX_BYTES);
            room.map(|()| subscribers.add(id, token, TopicKind::Channel, &names[0]))
                .err()
                .map(|it| (count, it))
        };
        (0..).find_map(subscribe).unwrap()
    }

    #[test]
    fn the_connection_or_token_that_holds_the_memory_is_rejected_and_others_are_not() {
        let mut subscribers = Subscribers::default();
        for id in [1, 2] {
            assert_matches!(fill(&mut subscribers, id, Some(7)), (1_000.., "connection"));
        }
        assert_eq!(fill(&mut subscribers, 3, Some(7)), (0, "token"));
        assert_matches!(fill(&mut subscribers, 3, Some(8)), (1_000.., "connection"));
        let known = [Bytes::from(format!("{:<1000}", 0))];
        assert_eq!(
            subscribers.check_room(1, Some(7), TopicKind::Channel, &known, MAX_BYTES),
            Ok(())
        );
        (1..=3).for_each(|id| subscribers.remove_all(id));
        assert_eq!((subscribers.bytes, subscribers.token_bytes.len()), (0, 0));
    }
}
