//! Clients of plain requests in runs whose layout changes.
//!
//! The [history checkers](crate::check) assume fixed quorum sizes, so these clients compare versions instead.

use std::{collections::BTreeMap, time::Duration};

use quorate_node::{
    Command, Consistency, Operation, ReadCommand, ReadReply, Replicas, Reply, RequestOptions,
    WriteCommand, WriteReply,
};
use quorate_record::{Key, Version};

use super::Actor;
use crate::{
    CommandResult, Deadline, ElasticMix, Random, Scenario, Settings, Told, World, network::micros,
};

/// Enough keys that a missed write is not overwritten before it is noticed.
const KEYS: u64 = 24;
/// Enough that two nodes that are briefly cut off together acknowledge some writes.
const SUSPENSION_REQUESTS_PER_S: u32 = 40;
const TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct PlainClients {
    mix: Option<ElasticMix>,
    random: Random,
    /// Whether files are corrupted, so that reads may miss a write until it is repaired.
    rots: bool,
    /// Whether members are suspended, which loses the writes that have only one ack.
    suspends: bool,
    has_local_quorums: bool,
    next_us: Option<u64>,
    open: BTreeMap<u64, OpenRequest>,
    pub(crate) told: Told,
}

/// The quorum of a request, relative to the layout of its coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Acks {
    /// R and W of the layout, without fallbacks.
    Strict,
    /// R and W of the layout, with fallbacks: the defaults of a server.
    Sloppy,
    /// One owner or fallback acknowledges a write.
    One,
    /// A majority of the owners in the coordinator's zone.
    Local,
}

struct OpenRequest {
    key: Key,
    is_strict: bool,
    /// Whether its coordinator was a member when it began.
    is_at_member: bool,
    /// The greatest version that a strict quorum had acknowledged when the request began.
    least: Option<Version>,
    /// For a local quorum, the coordinator and its epoch. `least` is then that of its zone.
    local_at: Option<(usize, u64)>,
}

impl Actor for PlainClients {
    fn next_us(&self) -> Option<u64> {
        self.next_us
    }

    fn act(&mut self, world: &mut World) {
        let Some(mix) = self.mix else { return };
        let per_s =
            if self.suspends { SUSPENSION_REQUESTS_PER_S } else { mix.plain_requests_per_s() };
        let pause = self.random.span(Duration::from_secs(1) / per_s);
        self.next_us = Some(world.now_us() + micros(pause));
        let key = self.draw_key();
        let deletes = if mix == ElasticMix::Horizons { 25 } else { 10 };
        let operation = match self.random.below(100) {
            share if share < deletes => Operation::Delete,
            ..65 => Operation::Put(format!("value{}", self.random.number()).into()),
            _ => Operation::Get,
        };
        let acks = match mix == ElasticMix::Hints && operation != Operation::Get {
            true if self.suspends => Acks::Sloppy,
            true => *self.random.pick(&[Acks::One, Acks::Sloppy]),
            false if self.has_local_quorums => Acks::Local,
            false => Acks::Strict,
        };
        // Requests also go to nodes that are in an old epoch or were removed.
        let node = self.random.index(world.nodes());
        if operation == Operation::Get && self.random.chance(0.2) {
            self.submit_batch(world, node, key, acks);
        } else {
            self.submit(world, node, key, operation, acks);
        }
    }

    fn take_result(&mut self, result: &CommandResult, world: &mut World) -> bool {
        let CommandResult { request, reply, .. } = result;
        let Some(OpenRequest { key, is_strict, is_at_member, least, local_at }) =
            self.open.remove(request)
        else {
            return false;
        };
        world.check_accepted_as_valid(result);
        let zone = local_at.and_then(|(node, epoch)| world.zone_since(node, epoch));
        let least = least.filter(|_| local_at.is_none() || zone.is_some());
        match reply {
            Ok(Reply::Written(WriteReply { receipt, .. })) => {
                if (is_strict || zone.is_some()) && least >= Some(receipt.version) {
                    world.breaks(format!("[order] #{request} writes {key} below {least:?}"));
                }
                if let Some(zone) = zone {
                    world.coverage().count("state: write with a local quorum");
                    let greatest = world
                        .required_in_zones
                        .entry((zone, key.clone()))
                        .or_insert(receipt.version);
                    *greatest = receipt.version.max(*greatest);
                }
                world.require(key, receipt.version, is_strict);
                self.told.succeeded += 1;
            }
            Ok(Reply::Read(ReadReply { receipt, .. })) => {
                let live = receipt.found.as_ref().filter(|record| !record.is_tombstone());
                let found = live.map(|record| record.version);
                if found.or(world.last_delete(&key)) < least {
                    world.breaks(format!(
                        "[regular] #{request} finds {found:?} of {key}, and {least:?} was acknowledged"
                    ));
                }
                self.told.succeeded += 1;
            }
            _ => {
                if self.mix == Some(ElasticMix::Calm) && is_at_member {
                    world.breaks(format!("[served] #{request} fails without a fault: {reply:?}"));
                }
                self.told.failed += 1;
            }
        }
        true
    }

    fn stop(&mut self) {
        self.next_us = None;
    }
}

impl PlainClients {
    pub(crate) fn new(scenario: &Scenario, settings: Settings) -> Self {
        Self {
            mix: settings.layout_changes,
            random: Random::stream(scenario.seed, "clients"),
            rots: scenario.rots(),
            suspends: settings.suspends,
            has_local_quorums: settings.has_local_quorums,
            next_us: settings.layout_changes.map(|_| 0),
            open: BTreeMap::new(),
            told: Told::default(),
        }
    }

    pub(crate) fn are_answered(&self) -> bool {
        self.open.is_empty()
    }

    pub(crate) fn submit(
        &mut self,
        world: &mut World,
        node: usize,
        key: Key,
        operation: Operation,
        acks: Acks,
    ) {
        let open = self.open_request(world, node, key.clone(), acks);
        let mut command = match operation {
            Operation::Get => Command::Read(ReadCommand::new(key)),
            Operation::Put(value) => Command::Write(WriteCommand::new(key, Some(value))),
            Operation::Delete => Command::Write(WriteCommand::new(key, None)),
        };
        *command.options_mut().expect("it is a client's command") = acks.options();
        self.open.insert(world.submit_with_deadline(node, command, Deadline::after(TIMEOUT)), open);
    }

    /// Reads `first` and a few other keys as one batch.
    fn submit_batch(&mut self, world: &mut World, node: usize, first: Key, acks: Acks) {
        let others: Vec<Key> = (0..=self.random.index(4)).map(|_| self.draw_key()).collect();
        let mut read = ReadCommand::new(first.clone());
        read.options = acks.options();
        let ids = world.submit_reads(node, read, &others, Deadline::after(TIMEOUT));
        for (id, key) in ids.into_iter().zip([first].into_iter().chain(others)) {
            self.open.insert(id, self.open_request(world, node, key, acks));
        }
    }

    fn draw_key(&mut self) -> Key {
        Key::new(format!("plain{}", self.random.below(KEYS))).expect("a short key")
    }

    fn open_request(&self, world: &World, node: usize, key: Key, acks: Acks) -> OpenRequest {
        let local_at =
            (acks == Acks::Local).then(|| (node, world.node(node).map_or(0, |it| it.epoch())));
        let least = match local_at {
            Some((_, epoch)) => world
                .zone_since(node, epoch)
                .and_then(|zone| world.required_in_zones.get(&(zone, key.clone())).copied()),
            None => world.required.get(&key).and_then(|it| it.strictly).filter(|_| !self.rots),
        };
        let is_at_member = world.epoch_of_member(node).is_some();
        let is_strict = acks == Acks::Strict;
        OpenRequest { key, is_strict, is_at_member, least, local_at }
    }
}

impl Acks {
    fn options(self) -> RequestOptions {
        RequestOptions {
            timeout: Some(TIMEOUT),
            consistency: (self == Self::Local).then_some(Consistency::Local),
            sloppy: (self == Self::Strict).then_some(false),
            w: (self == Self::One).then_some(Replicas::Count(1)),
            ..RequestOptions::default()
        }
    }
}

/// Whether these clients use a key. The requests for other audited keys are atomic.
pub(super) fn is_plain(key: &Key) -> bool {
    key.as_bytes().starts_with(b"plain")
}
