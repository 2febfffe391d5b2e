//! Records what subscribers receive, and the faults around each disconnect, for the invariant `delivered`.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use quorate_node::{
    Node,
    internal::{Delivery, RelayBatch, RelayEvent},
};

use super::{World, name};

/// How long a fault can hold up a stream after it has ended: a reconnect takes 2 s, and so can the detection of a lost batch.
const RECOVERY_US: u64 = 4_000_000;

/// A batch with only messages of up to this size is never full.
const SMALL_BYTES: usize = 100;

#[derive(Debug, Default)]
pub(crate) struct Subscribers {
    /// Whether the run has subscribers. Links are observed only then.
    pub(crate) is_in_use: bool,
    /// The events for each subscriber so far.
    pub(crate) deliveries: BTreeMap<u64, Vec<Delivery>>,
    pub(crate) disconnects: BTreeMap<u64, Disconnect>,
    /// The latest series of faults between two nodes, lower number first. A pause of `RECOVERY_US` ends a series.
    faults_us: BTreeMap<(usize, usize), Range<u64>>,
    /// By sender and receiver.
    streams: BTreeMap<(usize, usize), Stream>,
}

/// The progress of a stream of published messages, as its batches show it.
#[derive(Debug, Default)]
struct Stream {
    /// The process and the start that identify it.
    id: (u64, u64),
    /// The end and the time of the latest batch that had all queued events.
    complete: Option<(u64, u64)>,
    /// The receiver has acknowledged all events that were queued before this time.
    acknowledged_us: u64,
    /// Whether that was in the current stream. A new one must announce all subscriptions again.
    is_acknowledged: bool,
}

impl Subscribers {
    pub(super) fn note_batch(&mut self, link: (usize, usize), batch: &RelayBatch, now_us: u64) {
        let stream = self.streams.entry(link).or_default();
        let id = (batch.process, batch.start);
        let earlier = stream.complete.filter(|(end, _)| stream.id == id && *end <= batch.first);
        stream.acknowledged_us = earlier.map_or(stream.acknowledged_us, |(_, sent_us)| sent_us);
        stream.is_acknowledged = earlier.is_some() || (stream.is_acknowledged && stream.id == id);
        let is_large = |it: &RelayEvent| matches!(it, RelayEvent::Message(it) if it.payload.len() > SMALL_BYTES);
        let end = batch.first + batch.events.len() as u64;
        stream.complete = (!batch.events.iter().any(is_large)).then_some((end, now_us));
        stream.id = id;
    }

    fn announced_us(&self, from: usize, to: usize) -> u64 {
        let stream = self.streams.get(&(from, to)).filter(|it| it.is_acknowledged);
        stream.map_or(0, |it| it.acknowledged_us)
    }

    fn acknowledged_us(&self, from: usize, to: usize) -> u64 {
        self.streams.get(&(from, to)).map_or(0, |it| it.acknowledged_us)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Disconnect {
    pub(crate) at_us: u64,
    pub(crate) is_at_member: bool,
    pub(crate) faulty_links: Vec<FaultyLink>,
}

/// A link from the subscriber's node that has not recovered from its faults yet.
#[derive(Clone, Debug)]
pub(crate) struct FaultyLink {
    pub(crate) peer: usize,
    /// The peer's current process.
    pub(crate) process: u64,
    pub(crate) since_us: u64,
    /// The peer has acknowledged the subscriptions from before this time.
    pub(crate) announced_us: u64,
    /// The subscriber's node has acknowledged the peer's messages from before this time.
    pub(crate) delivered_us: u64,
}

impl World {
    /// Notes which links of a node have a fault now.
    pub(super) fn observe_links(&mut self, node: usize) {
        if !self.subscribers.is_in_use {
            return;
        }
        let now_us = self.now_us;
        for peer in (0..self.nodes()).filter(|it| *it != node) {
            if !self.are_connected(node, peer, now_us) {
                let pair = (node.min(peer), node.max(peer));
                let series = self.subscribers.faults_us.entry(pair).or_insert(now_us..now_us);
                if series.end + RECOVERY_US < now_us {
                    series.start = now_us;
                }
                series.end = now_us;
            }
        }
    }

    pub(super) fn deliver(&mut self, number: usize, node: &Node, ids: &[u64], event: &Delivery) {
        for id in ids {
            self.subscribers.deliveries.entry(*id).or_default().push(event.clone());
        }
        if !matches!(event, Delivery::Gap) {
            return;
        }
        self.remark(|| format!("{} disconnects the subscribers {ids:?}", name(number)));
        self.observe_links(number);
        let faulty_link = |peer: usize| {
            let series = self.subscribers.faults_us.get(&(number.min(peer), number.max(peer)))?;
            let process = self.machines[peer].life;
            let since_us = series.start;
            (self.now_us <= series.end + RECOVERY_US).then_some(FaultyLink {
                peer,
                process,
                since_us,
                announced_us: self.subscribers.announced_us(number, peer),
                delivered_us: self.subscribers.acknowledged_us(peer, number),
            })
        };
        let disconnect = Disconnect {
            at_us: self.now_us,
            is_at_member: node.layout().is_none_or(|it| it.is_member),
            faulty_links: (0..self.nodes()).filter_map(faulty_link).collect(),
        };
        self.subscribers.disconnects.extend(ids.iter().map(|id| (*id, disconnect.clone())));
    }

    /// How long nodes keep messages for an unresponsive peer.
    pub(crate) fn message_retention(&self) -> Duration {
        2 * self.options.node.write_grace
    }
}
