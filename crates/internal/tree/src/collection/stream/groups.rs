//! The consumers and the pending entries of a stream's groups.

use std::ops::{Range, RangeInclusive};

use super::{
    Consumer, Pending, Stream, StreamId, StreamItem,
    item::{CONSUMERS, PENDING, group_key, index_prefix},
};
use crate::{collection::concat, edits::Element, sequence::End};

const ALL_IDS: RangeInclusive<StreamId> = StreamId::MIN..=StreamId::MAX;

impl Stream {
    /// Removes a group with its consumers and pending entries. Returns whether it existed.
    pub fn remove_group(&mut self, group: &[u8]) -> bool {
        let [start, end] = [CONSUMERS, PENDING + 1].map(|it| group_key(group, it, &[]));
        let exists = self.header.groups.remove(group).is_some();
        if exists {
            self.sequence.remove_range(self.sequence.ranks(&start[..]..&end[..]));
            // No consumer's name has a length that begins with this byte.
            let prefix = index_prefix(group, None);
            let end = concat(&[&prefix, &[u8::MAX]]);
            self.sequence.remove_range(self.sequence.ranks(&prefix[..]..&end[..]));
        }
        exists
    }

    /// Whether a group has this consumer.
    #[must_use]
    pub fn has_consumer(&self, group: &[u8], name: &[u8]) -> bool {
        self.sequence.get(&group_key(group, CONSUMERS, name)).is_some()
    }

    /// The number of consumers of a group.
    #[must_use]
    pub fn consumer_count(&self, group: &[u8]) -> usize {
        self.consumer_positions(group).len()
    }

    /// The consumers of a group, in the order of their names.
    pub fn consumers(&self, group: &[u8]) -> impl Iterator<Item = Consumer<'_>> + use<'_> {
        self.sequence.range(self.consumer_positions(group)).filter_map(|element| {
            let item = self.item(element)?;
            if let StreamItem::Consumer(_, consumer) = item { Some(consumer) } else { None }
        })
    }

    /// Adds or updates a consumer, whose name must not be [too long](super::MAX_STREAM_NAME_BYTES).
    pub fn set_consumer(&mut self, group: &[u8], consumer: Consumer<'_>) {
        self.put(StreamItem::Consumer(group, consumer));
    }

    /// Removes a consumer and its pending entries. Returns the number of those.
    pub fn remove_consumer(&mut self, group: &[u8], name: &[u8]) -> usize {
        let positions = self.pending_positions(group, Some(name), ALL_IDS);
        let pending = self.sequence.range(positions.clone()).filter_map(|it| self.as_pending(it));
        let ids = Vec::from_iter(pending.map(|it| it.id));
        self.sequence.remove_range(positions);
        for id in &ids {
            self.sequence.remove(&group_key(group, PENDING, &id.to_bytes()));
        }
        self.sequence.remove(&group_key(group, CONSUMERS, name));
        ids.len()
    }

    /// A pending entry of a group.
    #[must_use]
    pub fn pending(&self, group: &[u8], id: StreamId) -> Option<Pending<'_>> {
        self.as_pending(self.sequence.element(&group_key(group, PENDING, &id.to_bytes()))?)
    }

    /// The number of pending entries of a group, or of one of its consumers.
    #[must_use]
    pub fn pending_count(&self, group: &[u8], consumer: Option<&[u8]>) -> usize {
        self.pending_positions(group, consumer, ALL_IDS).len()
    }

    /// The pending entries of a group, or of one of its consumers. Pages are read as the iterator advances.
    pub fn search_pending<'a>(
        &'a self,
        (group, consumer): (&'a [u8], Option<&'a [u8]>),
        ids: RangeInclusive<StreamId>,
        from: End,
    ) -> impl Iterator<Item = Pending<'a>> {
        let elements = self.sequence.search(self.pending_positions(group, consumer, ids), from);
        let found = elements.filter_map(|element| self.as_pending(element));
        found.filter_map(move |it| consumer.map_or(Some(it), |_| self.pending(group, it.id)))
    }

    /// Adds or replaces a pending entry, whose consumer must exist.
    pub fn set_pending(&mut self, group: &[u8], pending: Pending<'_>) {
        let index_key = |it| StreamItem::Pending(group, it).index_key();
        let old_key = self.pending(group, pending.id).and_then(index_key);
        let new_key = index_key(pending);
        if old_key != new_key {
            old_key.into_iter().for_each(|key| _ = self.sequence.remove(&key));
            new_key.into_iter().for_each(|key| _ = self.sequence.put(&key, |_| []));
        }
        self.put(StreamItem::Pending(group, pending));
    }

    /// Returns whether the entry was pending.
    pub fn remove_pending(&mut self, group: &[u8], id: StreamId) -> bool {
        let old = self.pending(group, id).map(|it| StreamItem::Pending(group, it));
        let Some(index_key) = old.and_then(StreamItem::index_key) else { return false };
        self.sequence.remove(&index_key);
        self.sequence.remove(&group_key(group, PENDING, &id.to_bytes()))
    }

    fn put(&mut self, item: StreamItem<'_>) {
        item.with_element(|Element { key, value }| self.sequence.put(key, |_| value));
    }

    fn as_pending<'a>(&self, element: Element<'a>) -> Option<Pending<'a>> {
        if let StreamItem::Pending(_, pending) = self.item(element)? { Some(pending) } else { None }
    }

    fn consumer_positions(&self, group: &[u8]) -> Range<usize> {
        let [start, end] = [CONSUMERS, PENDING].map(|it| group_key(group, it, &[]));
        self.sequence.ranks(&start[..]..&end[..])
    }

    fn pending_positions(
        &self,
        group: &[u8],
        consumer: Option<&[u8]>,
        ids: RangeInclusive<StreamId>,
    ) -> Range<usize> {
        let prefix = match consumer {
            Some(_) => index_prefix(group, consumer),
            None => group_key(group, PENDING, &[]),
        };
        let start = concat(&[&prefix, &ids.start().to_bytes()]);
        self.sequence.ranks(&start[..]..&concat(&[&prefix, &ids.end().to_bytes(), &[0]])[..])
    }
}
