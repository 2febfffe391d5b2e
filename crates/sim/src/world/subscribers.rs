//! Records what subscribers receive, and the faults around each disconnect, for the invariant `delivered`.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use quorate_node::{Node, internal::Delivery};

use super::{World, name};

/// How long a fault can hold up a stream after it has ended: a lost batch times out after up to 6 s, and a reconnect takes 2 s.
const RECOVERY_US: u64 = 8_000_000;

#[derive(Debug, Default)]
pub(crate) struct Subscribers {
    /// Whether the run has subscribers. Links are observed only then.
    pub(crate) is_in_use: bool,
    /// The events for each subscriber so far.
    pub(crate) deliveries: BTreeMap<u64, Vec<Delivery>>,
    pub(crate) disconnects: BTreeMap<u64, Disconnect>,
    /// The latest series of faults between two nodes, lower number first. A pause of `RECOVERY_US` ends a series.
    faults_us: BTreeMap<(usize, usize), Range<u64>>,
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
            let (process, since_us) = (self.machines[peer].life, series.start);
            (self.now_us <= series.end + RECOVERY_US).then_some(FaultyLink {
                peer,
                process,
                since_us,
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
