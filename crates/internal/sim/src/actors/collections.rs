//! Clients of lists, hashes, sets and sorted sets, which are stored as roots over tiny pages.
//!
//! They use a few *groups* of keys. When the history of a group is as long as a [search](super::linearization) can take, they move on
//! to a new one. The world checks the [pages](crate::world::pages) meanwhile.

pub(crate) mod commands;
mod group;
mod history;
mod holds;
mod model;
mod requests;

use std::collections::{BTreeMap, BTreeSet};

use quorate_node::{RedisCall, Reply, internal::TREE_PREFIX};
use quorate_record::Key;
use quorate_redis::Database;

use self::{
    group::Group,
    history::{Form, Op, Told},
    holds::Holder,
    model::{Call, KEYS},
    requests::Fault as ReplyFault,
};
use super::{Actor, linearization::MAX_OPS, swaps::Verdict};
use crate::{
    CommandResult, Deadline, Fault, Random, Scenario, Settings, World,
    coverage::{SEARCHES, SEARCHES_ABANDONED},
    expiries::{ClockHistory, Expiries},
    network::micros,
};

pub(crate) const PREFIX: &str = "collection";

const CLIENTS: u64 = 4;
const OPERATIONS: u64 = 300;
/// Clients start after the nodes have connected.
const START_US: u64 = 300_000;
/// How often the replicas are searched for the pages that roots reach.
const AUDIT_US: u64 = 250_000;
/// A read of a root may start again four times, and each time has one timeout for the root and one for its pages.
const READ_TIMEOUTS: u32 = 10;

pub(crate) struct Collections {
    random: Random,
    scenario: Scenario,
    settings: Settings,
    /// How many operations have not been started.
    left: u64,
    /// The times at which the idle clients send their next requests.
    due: BTreeSet<u64>,
    audit_us: Option<u64>,
    groups: Vec<Group>,
    /// The groups that are in use.
    active: Vec<usize>,
    waiting: BTreeMap<u64, Sent>,
    holder: Holder,
}

/// An operation without a reply.
struct Sent {
    group: usize,
    index: usize,
    call: Option<RedisCall>,
}

/// Whether these clients write a key, or their commands make the nodes write it.
pub(crate) fn is_key(key: &Key) -> bool {
    key.as_bytes().starts_with(TREE_PREFIX)
        || Database::of_stored(key).is_some_and(|(_, name)| name.starts_with(PREFIX.as_bytes()))
}

impl Actor for Collections {
    fn next_us(&self) -> Option<u64> {
        self.due.first().copied().filter(|_| self.left > 0).into_iter().chain(self.audit_us).min()
    }

    fn act(&mut self, world: &mut World) {
        if self.audit_us.is_some_and(|it| it <= world.now_us()) {
            world.audit_pages();
            self.audit_us = world.broken().is_empty().then(|| world.now_us() + AUDIT_US);
            return;
        }
        self.due.pop_first();
        self.left -= 1;
        let number = self.pick_group();
        let node = *self.random.pick(&world.members());
        let group = &mut self.groups[number];
        let random = &mut self.random;
        if self.holder.is_idle()
            && !self.scenario.loses_unsynced_writes(self.settings)
            && random.chance(0.03)
        {
            let key = group.keys[group.pick_key(random)].clone();
            self.holder.start(key, self.scenario.timeout, world, random);
        }
        let expiry = Expiries::draw(&self.scenario, random, world, node);
        let index = group.draw(node, expiry, world, random);
        self.submit(node, number, index, world);
    }

    fn take_result(&mut self, result: &CommandResult, world: &mut World) -> bool {
        let Some(Sent { group, index, call }) = self.waiting.remove(&result.request) else {
            return self.holder.take_result(result, self.scenario.timeout, world, &mut self.random);
        };
        world.check_accepted_as_valid(result);
        if matches!(&result.reply, Ok(Reply::Redis(it)) if it.completion.exceeds_transaction_limits())
        {
            world.coverage().count("collections: transaction too large");
        }
        let Group { ops, kind, .. } = &self.groups[group];
        let told = requests::told(&ops[index], *kind, call.as_ref(), &result.reply);
        self.end(group, index, told.map_err(|it| (it, format!("{:?}", result.reply))), world);
        self.think(world);
        true
    }

    fn stop(&mut self) {
        self.left = 0;
    }
}

impl Collections {
    pub(crate) fn new(scenario: &Scenario, settings: Settings, world: &World) -> Self {
        let mut random = Random::stream(scenario.seed, "collections");
        let start_us = world.now_us() + START_US;
        Self {
            left: if settings.has_collections { OPERATIONS } else { 0 },
            due: (start_us..start_us + random.within(2..=CLIENTS)).collect(),
            audit_us: settings.has_collections.then_some(start_us),
            groups: Vec::new(),
            active: Vec::new(),
            waiting: BTreeMap::new(),
            holder: Holder::default(),
            scenario: scenario.clone(),
            settings,
            random,
        }
    }

    pub(crate) fn is_over(&self) -> bool {
        self.left == 0 && self.are_answered()
    }

    pub(crate) fn are_answered(&self) -> bool {
        self.waiting.is_empty() && self.holder.is_idle()
    }

    /// Whether the collections must outlast these clients, because the cluster is restored afterward.
    pub(crate) const fn keeps_keys(&self) -> bool {
        self.settings.restores_cluster
    }

    /// Reads each key of the next group whose final state is not known. Returns `false` if there is none.
    pub(crate) fn read_final_state(&mut self, world: &mut World) -> bool {
        let Some(number) = self.groups.iter().position(|it| !it.has_final_read) else {
            return false;
        };
        self.groups[number].has_final_read = true;
        for key in 0..KEYS {
            let node = *self.random.pick(&world.members());
            let calls = vec![Call::new("GET", &[key], "")];
            let index = self.groups[number].begin(node, Form::Http, calls, world);
            self.submit(node, number, index, world);
        }
        true
    }

    /// Checks that each group's history is linearizable. Returns each violation with that history.
    pub(crate) fn judge(&self, clocks: &ClockHistory, world: &mut World) -> Vec<(String, String)> {
        let is_checked = !self.scenario.loses_unsynced_writes(self.settings);
        let mut violations = Vec::new();
        for (number, group) in self.groups.iter().enumerate().filter(|_| is_checked) {
            world.coverage().count(SEARCHES);
            match group.check(clocks) {
                Verdict::Linearizable => {}
                Verdict::Abandoned => world.coverage().count(SEARCHES_ABANDONED),
                Verdict::Broken(what) => {
                    let lines: Vec<String> = group.ops.iter().map(Op::to_string).collect();
                    let table = format!("{PREFIX}{number}\n{}\n", lines.join("\n"));
                    violations.push((format!("[collections] {PREFIX}{number}: {what}"), table));
                }
            }
        }
        violations
    }

    fn pick_group(&mut self) -> usize {
        self.active.retain(|it| !self.groups[*it].is_used_up());
        while self.active.len() < 2 {
            self.active.push(self.groups.len());
            self.groups.push(Group::new(self.groups.len(), &mut self.random));
        }
        self.active[if self.random.chance(self.scenario.hot) { 0 } else { self.random.index(2) }]
    }

    fn submit(&mut self, node: usize, group: usize, index: usize, world: &mut World) {
        let Group { ops, keys, .. } = &self.groups[group];
        let timeout = self.scenario.timeout;
        assert!(ops.len() <= MAX_OPS, "a group leaves room for its last operations");
        let (command, call) = requests::command(&ops[index], keys, timeout, &mut self.random);
        let timeouts =
            if matches!(command, quorate_node::Command::Read(_)) { READ_TIMEOUTS } else { 1 };
        let request =
            world.submit_with_deadline(node, command, Deadline::after(timeout * timeouts));
        self.waiting.insert(request, Sent { group, index, call });
        let expires = ops[index].calls[0].name == "PEXPIREAT";
        world.coverage().add(Fault::Expiry.name(), expires.into());
    }

    fn end(
        &mut self,
        group: usize,
        index: usize,
        told: Result<Told, (ReplyFault, String)>,
        world: &mut World,
    ) {
        let group = &mut self.groups[group];
        let told = told.unwrap_or_else(|(fault, reply)| {
            let is_lost = fault == ReplyFault::LostPage;
            if is_lost && world.may_have_lost_pages(group.has_moves) {
                world.coverage().count("state: request fails for a page that a disaster has lost")
            } else {
                let checker = if is_lost { "pages" } else { "answers" };
                world.breaks(format!("[{checker}] {} ends in {reply}", group.ops[index]));
            }
            Told::Rejected
        });
        world.coverage().count(match told {
            Told::Done(_) => "collections: request succeeds",
            Told::WatchFailed => "collections: watch fails",
            Told::Rejected => "collections: request rejected",
            Told::Unknown => "collections: outcome unknown",
        });
        group.end(index, told, world.now_us());
    }

    /// Schedules the next request of a client.
    fn think(&mut self, world: &World) {
        let mut due_us = world.now_us() + 1 + micros(self.random.span(self.scenario.think));
        while !self.due.insert(due_us) {
            due_us += 1;
        }
    }
}
