//! The clients of a cluster whose layout changes, and the checks of their replies.

use std::{collections::BTreeMap, time::Duration};

use quorate_node::{
    Command, Operation, ReadCommand, ReadReply, Replicas, Reply, UpdateReply, WriteCommand,
    WriteReply,
};
use quorate_record::{Key, Version};

use super::{ElasticMix, MACHINES, happens};
use crate::{
    CommandResult, Deadline, Fault, Profile, Random, Scenario, World,
    actors::{
        carts::{Carts, Tolerance},
        swaps::Swaps,
        watchers::Watchers,
    },
    value::Values,
};

/// The number of keys for ordinary requests. It is large enough that a missed write is not overwritten before it is
/// noticed.
const KEYS: u64 = 24;
/// The number of keys for atomic and conditional requests.
const SWAPPED_KEYS: u64 = 2;
pub(crate) const TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Clients {
    mix: ElasticMix,
    random: Random,
    acknowledged: BTreeMap<Key, Acknowledged>,
    open: BTreeMap<u64, OpenRequest>,
    pub(crate) swaps: Swaps,
    pub(crate) values: Values,
    pub(crate) watchers: Watchers,
    pub(crate) carts: Carts,
    /// Whether the atomic requests are those of the update workload.
    has_updates: bool,
    succeeded: u64,
    failed: u64,
}

/// The greatest acknowledged versions of a key.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Acknowledged {
    /// The greatest version that a strict quorum acknowledged. Every strict read must return it or a newer one.
    pub(crate) strictly: Option<Version>,
    /// The greatest version that any quorum acknowledged, strict or not. It must not be lost.
    pub(crate) at_all: Option<Version>,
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
}

struct OpenRequest {
    key: Key,
    is_strict: bool,
    /// Whether its coordinator was a member when it began.
    is_at_member: bool,
    /// The greatest version that a strict quorum had acknowledged when the request began.
    least: Option<Version>,
}

impl Clients {
    pub(crate) fn new(seed: u64, mix: ElasticMix, atomic_timeout: Duration) -> Self {
        let profile = Profile::named("swaps").expect("there is one for conditions");
        let mut scenario = Scenario::draw(seed, &profile);
        (scenario.keys, scenario.hot, scenario.deletes) = (SWAPPED_KEYS, 0.3, 0.2);
        scenario.timeout = atomic_timeout;
        let expiring = if mix == ElasticMix::Expiry { 0.5 } else { 0.0 };
        scenario.faults = BTreeMap::from([
            (Fault::Condition, 0.6),
            (Fault::List, 0.1),
            (Fault::Expiry, expiring),
        ]);
        Self {
            mix,
            random: Random::stream(seed, "clients"),
            acknowledged: BTreeMap::new(),
            open: BTreeMap::new(),
            swaps: Swaps::new(&scenario),
            values: Values::default(),
            watchers: Watchers::default(),
            carts: Carts::default(),
            has_updates: false,
            succeeded: 0,
            failed: 0,
        }
    }

    /// Replaces the conditional writes with bursts of requests for keys with updates.
    pub(crate) fn send_updates(&mut self) {
        self.has_updates = true;
        self.swaps.send_only_updates();
    }

    pub(crate) fn acknowledged(&self) -> &BTreeMap<Key, Acknowledged> {
        &self.acknowledged
    }

    /// Stops requiring the acknowledged writes of the keys that `is_kept` does not select.
    pub(crate) fn retain_acknowledged(&mut self, is_kept: impl Fn(&Key) -> bool) {
        let lost = self.acknowledged.iter_mut().filter(|(key, _)| !is_kept(key));
        lost.for_each(|(_, acknowledged)| *acknowledged = Acknowledged::default());
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = Key> {
        self.acknowledged
            .keys()
            .cloned()
            .chain(Self::atomic_keys())
            .chain(self.carts.keys().cloned())
    }

    pub(crate) fn are_answered(&self) -> bool {
        self.open.is_empty() && self.swaps.are_answered() && self.carts.are_answered()
    }

    /// How many requests have succeeded, and how many failed.
    pub(crate) fn counts(&self) -> (u64, u64) {
        (self.succeeded, self.failed)
    }

    pub(crate) fn step(&mut self, world: &mut World) {
        let (ordinary, swaps) = match self.mix {
            ElasticMix::Conditions | ElasticMix::Expiry => (0.0, 25.0),
            ElasticMix::Hints => (20.0, 0.0),
            ElasticMix::Votes => (5.0, 3.0),
            _ => (15.0, 5.0),
        };
        // Requests also go to nodes that are in an old epoch or were removed.
        let node = self.random.index(MACHINES);
        if !world.paused_for(node).is_zero() {
            return;
        }
        if self.has_updates {
            for _ in 0..self.random.below(4) {
                let node = self.random.index(MACHINES);
                if world.paused_for(node).is_zero() {
                    self.swaps.submit_any(0, node, world, &mut self.random, &mut self.values);
                }
            }
        } else if happens(&mut self.random, swaps) {
            self.swaps.submit_any(0, node, world, &mut self.random, &mut self.values);
        }
        if happens(&mut self.random, ordinary) {
            let key = Key::new(format!("plain{}", self.random.below(KEYS))).expect("a short key");
            let deletes = if self.mix == ElasticMix::Horizons { 25 } else { 10 };
            let operation = match self.random.below(100) {
                share if share < deletes => Operation::Delete,
                ..65 => Operation::Put(format!("value{}", self.random.number()).into()),
                _ => Operation::Get,
            };
            let acks = match self.mix == ElasticMix::Hints && operation != Operation::Get {
                true => *self.random.pick(&[Acks::One, Acks::Sloppy]),
                false => Acks::Strict,
            };
            self.submit(world, node, key, operation, acks);
        }
    }

    /// The keys of the atomic workload.
    pub(crate) fn atomic_keys() -> impl Iterator<Item = Key> {
        (0..SWAPPED_KEYS).map(Swaps::key)
    }

    /// Sends a read to a member, or a write on the condition that the key is unchanged since a client last saw it.
    pub(crate) fn use_atomic_key(&mut self, world: &mut World, key: Key, is_write: bool) {
        let node = *self.random.pick(&world.members());
        if is_write {
            let (value, bytes) = self.values.make(&key, 8);
            let mut write = WriteCommand::new(key, Some(bytes));
            write.condition = Some(self.swaps.condition(&write.key));
            self.swaps.submit_write((0, node), value, write, world);
        } else {
            self.swaps.submit_read((0, node), key, world);
        }
    }

    pub(crate) fn submit(
        &mut self,
        world: &mut World,
        node: usize,
        key: Key,
        operation: Operation,
        acks: Acks,
    ) {
        let least = self.acknowledged.entry(key.clone()).or_default().strictly;
        let is_at_member = world.epoch_of_member(node).is_some();
        let is_strict = acks == Acks::Strict;
        let open = OpenRequest { key: key.clone(), is_strict, is_at_member, least };
        let mut command = match operation {
            Operation::Get => Command::Read(ReadCommand::new(key)),
            Operation::Put(value) => Command::Write(WriteCommand::new(key, Some(value))),
            Operation::Delete => Command::Write(WriteCommand::new(key, None)),
        };
        let options = command.options_mut().expect("it is a client's command");
        options.timeout = Some(TIMEOUT);
        options.sloppy = is_strict.then_some(false);
        options.w = (acks == Acks::One).then_some(Replicas::Count(1));
        self.open.insert(world.submit_with_deadline(node, command, Deadline::after(TIMEOUT)), open);
    }

    pub(crate) fn take_results(&mut self, world: &mut World) {
        for result in world.take_results() {
            if self.watchers.take_result(&result, world) {
                continue;
            }
            world.check_accepted_as_valid(&result);
            // A value that expires vanishes without a delete.
            if let Some(key) =
                self.swaps.key_of(result.request).filter(|_| self.mix != ElasticMix::Expiry)
                && let Ok(Reply::Written(written) | Reply::Updated(UpdateReply { written, .. })) =
                    &result.reply
            {
                self.acknowledge(key.clone(), written.receipt.version, true);
            }
            let has_succeeded = match self.swaps.take_result(&result, world, &self.values) {
                Some((_, has_succeeded)) => has_succeeded,
                None => match self.carts.take_result(&result, world) {
                    Some(has_succeeded) => has_succeeded,
                    None => self.check_result(&result, world),
                },
            };
            *(if has_succeeded { &mut self.succeeded } else { &mut self.failed }) += 1;
        }
    }

    fn acknowledge(&mut self, key: Key, version: Version, is_strict: bool) {
        let known = self.acknowledged.entry(key).or_default();
        known.at_all = known.at_all.max(Some(version));
        known.strictly = known.strictly.max(is_strict.then_some(version));
    }

    /// Checks the result of an ordinary request, and returns whether it has succeeded.
    fn check_result(
        &mut self,
        CommandResult { request, reply, .. }: &CommandResult,
        world: &mut World,
    ) -> bool {
        let open = self.open.remove(request).expect("there are no other clients");
        let OpenRequest { key, is_strict, is_at_member, least } = open;
        match reply {
            Ok(Reply::Written(WriteReply { receipt, .. })) => {
                if is_strict && least >= Some(receipt.version) {
                    world.breaks(format!("[order] #{request} writes {key} below {least:?}"));
                }
                self.acknowledge(key, receipt.version, is_strict);
                true
            }
            Ok(Reply::Read(ReadReply { receipt, .. })) => {
                let live = receipt.found.as_ref().filter(|record| !record.is_tombstone());
                let found = live.map(|record| record.version);
                if found.or(world.last_delete(&key)) < least {
                    world.breaks(format!(
                        "[regular] #{request} finds {found:?} of {key}, and {least:?} was acknowledged"
                    ));
                }
                true
            }
            _ => {
                if self.mix == ElasticMix::Calm && is_at_member {
                    world.breaks(format!("[served] #{request} fails without a fault: {reply:?}"));
                }
                false
            }
        }
    }

    /// Checks the histories of atomic and conditional requests, and the results of list requests.
    pub(crate) fn judge(&self, world: &mut World) {
        let (violations, tables) = self.swaps.judge(&world.clock_history(), world.coverage());
        tables.into_iter().for_each(|table| world.remark(|| table));
        violations.into_iter().for_each(|what| world.breaks(what));
        // The final records are meaningful only if the cluster has converged.
        if world.broken().is_empty() {
            let tolerance =
                if self.mix.loses_disks() { Tolerance::Majorities } else { Tolerance::AllWrites };
            self.carts.judge(tolerance, world);
        }
    }
}

/// Whether all requests for a key are atomic or conditional.
pub(crate) fn is_atomic(key: &Key) -> bool {
    !key.as_bytes().starts_with(b"plain")
}
