//! Tracks when each node and each link was last affected by a fault.

use std::collections::BTreeMap;

use super::World;
use crate::network::{Passage, micros};

/// A timeout is meant to allow this many messages and syncs in sequence. One that takes longer than its share is a fault.
const STEPS_PER_TIMEOUT: u32 = 16;

/// A longer delay is a fault whatever the timeout is, because it can make the failure detector mark a peer down.
const MAX_DELAY_US: u64 = 500_000;

/// The times until which faults have lasted, or will last.
#[derive(Debug, Default)]
pub(super) struct Health {
    nodes_us: BTreeMap<usize, u64>,
    /// By the pair of nodes, lower number first.
    links_us: BTreeMap<(usize, usize), u64>,
}

impl World {
    pub(super) fn note_node_fault(&mut self, node: usize, until_us: u64) {
        let known_us = self.health.nodes_us.entry(node).or_default();
        *known_us = until_us.max(*known_us);
    }

    pub(super) fn note_link_fault(&mut self, one: usize, other: usize, until_us: u64) {
        let known_us = self.health.links_us.entry((one.min(other), one.max(other))).or_default();
        *known_us = until_us.max(*known_us);
    }

    /// Whether a message or a sync that begins now and ends at `at_us` is too slow for the default timeout.
    pub(super) fn is_late(&self, at_us: u64) -> bool {
        at_us
            > self.now_us
                + micros(self.config.requests.timeout / STEPS_PER_TIMEOUT).min(MAX_DELAY_US)
    }

    /// Notes a fault if a message on this connection is lost, corrupted or late.
    pub(super) fn note_passage(&mut self, connection: u64, passage: Option<Passage>) {
        if passage.is_none_or(|it| it.flipped_bit.is_some() || self.is_late(it.arrives_us))
            && let Some(connection) = self.network.connection(connection)
        {
            let until_us = passage.map_or(self.now_us, |it| it.arrives_us);
            self.note_link_fault(connection.dialer, connection.acceptor, until_us);
        }
    }

    /// Notes the faults of a node that are states rather than events. Call it before each input.
    pub(super) fn observe_health(&mut self, node: usize) {
        let machine = &self.machines[node];
        if machine.slowness > 1
            || machine.damaged
            || node >= self.nodes()
            || self.has_extra_of(node)
            || machine.is_stopping
            || self.is_suspended(node)
            || !self.counts(node)
            || self.epoch_of_member(node).is_none()
        {
            self.note_node_fault(node, self.now_us);
        }
    }

    /// Whether a node has been a working member since `since_us`.
    pub(super) fn is_healthy(&self, node: usize, since_us: u64) -> bool {
        // A node is taken out of its machine while it handles an input, so `is_running` cannot be used.
        self.machines[node].started_us < since_us
            && self.health.nodes_us.get(&node).is_none_or(|until_us| *until_us < since_us)
    }

    /// Whether a node has been connected since `since_us` to so many members that all keys have had a healthy majority.
    pub(crate) fn has_reached_all_keys(&self, node: usize, since_us: u64) -> bool {
        let members = self.members();
        let may_lose_one = self.present_ring().owners() >= 3
            && self.node(node).is_some_and(|it| !it.is_changing_layout());
        let failed = members.iter().filter(|_| may_lose_one).map(Some).chain([None]);
        failed.into_iter().any(|failed| {
            let others = || members.iter().copied().filter(move |it| Some(it) != failed);
            others().any(|it| it == node)
                && others().all(|a| others().all(|b| self.are_connected(a, b, since_us)))
        })
    }

    /// Whether two nodes have been healthy and connected in both directions since `since_us`.
    pub(super) fn are_connected(&self, one: usize, other: usize, since_us: u64) -> bool {
        let has_link =
            |(from, to)| self.network.is_open(from, to) && self.network.dialled(from, to).is_some();
        let fault_us = self.health.links_us.get(&(one.min(other), one.max(other)));
        let is_linked = [(one, other), (other, one)].into_iter().all(has_link)
            && fault_us.is_none_or(|until_us| *until_us < since_us);
        self.is_healthy(one, since_us)
            && self.is_healthy(other, since_us)
            && (one == other || is_linked)
    }
}
