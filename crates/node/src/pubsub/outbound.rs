//! The events that a peer has not acknowledged yet.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use quorate_planted::planted;

use crate::api::pubsub::{RelayBatch, RelayEvent};

/// The size of a batch, unless it has only one event.
const MAX_BATCH_BYTES: usize = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct Outbound {
    /// The position at which the current stream begins.
    pub(super) start: u64,
    /// The position of the first queued event.
    pub(super) first: u64,
    events: VecDeque<RelayEvent>,
    /// When each queued message was published.
    published: VecDeque<Instant>,
    bytes: usize,
    listing_bytes: usize,
    /// When the newest dropped message was published, until the peer knows of the loss.
    dropped: Option<Instant>,
    /// Since when events have waited without any being acknowledged.
    pub(super) waiting_since: Option<Instant>,
}

impl Outbound {
    pub(super) fn starting_at(position: u64, dropped: Option<Instant>) -> Self {
        Self { start: position, first: position, dropped, ..Self::default() }
    }

    /// When the newest message was published that is still queued, or whose loss the peer does not know of.
    pub(super) fn newest_undelivered(&self) -> Option<Instant> {
        self.published.back().copied().or(self.dropped)
    }

    /// The position after the last event.
    pub(super) fn end(&self) -> u64 {
        self.first + self.events.len() as u64
    }

    pub(super) fn push(&mut self, event: RelayEvent, now: Instant) {
        if matches!(event, RelayEvent::Message(_)) {
            self.published.push_back(now);
        }
        self.bytes += event.size_bytes();
        self.events.push_back(event);
        self.waiting_since.get_or_insert(now);
    }

    /// Drops the queued events, and begins a new stream.
    pub(super) fn restart(&mut self, listing: impl Iterator<Item = RelayEvent>, now: Instant) {
        let mut dropped = self.newest_undelivered();
        planted!(DroppedMessagesUnreported, dropped = None);
        *self =
            Self { waiting_since: self.waiting_since, ..Self::starting_at(self.end(), dropped) };
        listing.for_each(|event| self.push(event, now));
        self.listing_bytes = self.bytes;
    }

    /// Like [`restart`](Self::restart), but moves the messages from `position` on to the new stream.
    pub(super) fn restart_from(
        &mut self,
        position: u64,
        listing: impl Iterator<Item = RelayEvent>,
        now: Instant,
    ) {
        let later = (self.first..)
            .zip(&self.events)
            .filter(|(at, event)| *at >= position && matches!(event, RelayEvent::Message(_)));
        let messages: Vec<_> = later.map(|(_, event)| event.clone()).collect();
        let times = self.published.split_off(self.published.len() - messages.len());
        self.restart(listing, now);
        messages.into_iter().zip(times).for_each(|(message, at)| self.push(message, at));
    }

    /// Whether another event would not fit in the next batch.
    pub(super) const fn is_full(&self) -> bool {
        self.bytes >= MAX_BATCH_BYTES
    }

    pub(super) fn has_only_changes(&self) -> bool {
        self.published.is_empty() && !self.events.is_empty()
    }

    pub(super) fn exceeds_limits(&self, max_bytes: usize, max_age: Duration, now: Instant) -> bool {
        let limit_bytes = self.listing_bytes + max_bytes;
        // On a small node, one message can take most of the limit, or exceed it.
        let oversized_bytes = || {
            let sizes = self.events.iter().map(RelayEvent::size_bytes);
            sizes.filter(|it| *it > MAX_BATCH_BYTES.max(max_bytes / 2)).max().unwrap_or(0)
        };
        (self.bytes > limit_bytes && self.bytes - oversized_bytes() > limit_bytes)
            || self.published.front().is_some_and(|at| now > *at + max_age)
    }

    pub(super) fn batch(&self, process: u64, now: Instant) -> RelayBatch {
        let mut events = Vec::new();
        let mut bytes = 0;
        for event in &self.events {
            bytes += event.size_bytes();
            if !events.is_empty() && bytes > MAX_BATCH_BYTES {
                break;
            }
            events.push(event.clone());
        }
        let dropped_age = self.dropped.map(|at| now - at);
        RelayBatch { process, start: self.start, first: self.first, dropped_age, events }
    }

    /// Removes the events before `next`.
    pub(super) fn acknowledge(&mut self, next: u64, now: Instant) {
        while self.first < next
            && let Some(event) = self.events.pop_front()
        {
            if matches!(event, RelayEvent::Message(_)) {
                self.published.pop_front();
            }
            self.bytes -= event.size_bytes();
            self.first += 1;
            self.dropped = None;
            self.waiting_since = self.events.front().map(|_| now);
        }
    }
}
