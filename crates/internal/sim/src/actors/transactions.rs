//! Clients that mix transactions with requests for single keys, on small groups of keys.
//!
//! Each add has a bit of its own, and each put a number above those bits, so no two writes of a key store the same number. When
//! the history of a group is as long as a [search](search) can take, its clients move on to a new group.

mod history;
mod modes;
pub(crate) mod redis;
mod search;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_node::{
    Command, Condition, Expiry, ItemAction, ItemError, ItemResult, ReadCommand, Reply,
    RequestOptions, TransactionCommand, TransactionItem, UpdateCommand, WriteCommand,
};
use quorate_quorum::Outcome;
use quorate_record::{Key, Version, parse_integer};

use self::{
    history::{ADD_BITS, Call, Expected, Item, KEYS, Op, Seen, Told},
    modes::Mode,
    search::MAX_OPS,
};
use super::{Actor, linearization};
use crate::{
    CommandResult, Coverage, Deadline, Fault, NoReply, Random, Scenario, Settings, World,
    actors::swaps::{MAX_STEPS, Verdict},
    coverage::{SEARCHES, SEARCHES_ABANDONED},
    expiries::{ClockHistory, Expiries},
    name,
    network::micros,
    options,
};

/// Clients start after the nodes have connected.
const START_US: u64 = 300_000;
/// Leaves room for the reads at the end of a run.
const OPS_PER_GROUP: usize = MAX_OPS - 24;

/// The clients of transactions, and their history.
pub(crate) struct Transactions {
    random: Random,
    scenario: Scenario,
    /// How many operations have not been started.
    left: u64,
    mixes_modes: bool,
    has_only_defaults: bool,
    /// The idle clients by the time of their next request.
    due: BTreeSet<(u64, usize)>,
    groups: Vec<Group>,
    /// The groups that are in use.
    active: Vec<usize>,
    /// The client, the group and the index of each operation without a reply, by request.
    waiting: BTreeMap<u64, (Option<usize>, usize, usize)>,
    pub(crate) told: crate::Told,
}

struct Group {
    keys: [Key; KEYS],
    /// How many of the keys are used.
    size: usize,
    /// The chance that a request has one key.
    singles: f64,
    /// The chance that a request only reads.
    reads: f64,
    /// The chance that a transaction comes from a Redis client.
    redis: f64,
    /// Whether values are copied between the keys. A number then no longer identifies a write.
    has_copies: bool,
    /// The chance that a read or an unconditional write of one key is plain.
    plain: f64,
    /// After this many operations, all conditions fail. Nothing then hides the loss of an earlier write.
    writes_until: usize,
    ops: Vec<Op>,
    adds: [u32; KEYS],
    /// The value of each key that a client has seen last.
    last: [Option<(i64, Version)>; KEYS],
    /// Whether a read of all keys has succeeded after the faults have ended.
    has_final_read: bool,
}

impl Actor for Transactions {
    fn next_us(&self) -> Option<u64> {
        self.due.first().filter(|_| self.left > 0).map(|(at_us, _)| *at_us)
    }

    fn act(&mut self, world: &mut World) {
        let Some((_, client)) = self.due.pop_first() else { return };
        self.left -= 1;
        let group = self.pick_group();
        let node = self.random.index(world.nodes());
        let is_single = self.random.chance(self.groups[group].singles);
        let items =
            self.groups[group].draw(is_single, node, &self.scenario, world, &mut self.random);
        self.submit((Some(client), node), group, items, is_single, world);
    }

    fn take_result(&mut self, result: &CommandResult, world: &mut World) -> bool {
        let Some((client, group, index)) = self.waiting.remove(&result.request) else {
            return false;
        };
        world.check_accepted_as_valid(result);
        let group = &mut self.groups[group];
        let op = &mut group.ops[index];
        op.end_us = micros(result.at);
        if op.mode == Mode::Plain
            && let Ok(Reply::Written(written)) = &result.reply
        {
            world.note_if_unprotected(
                op.node,
                &group.keys[op.items[0].key],
                written.receipt.version,
            );
        }
        op.told = told(&result.reply, &op.items).unwrap_or_else(|| {
            world.breaks(format!("[answers] {op} ends in {:?}", result.reply));
            Told::Unknown
        });
        if let Told::Done(results) = &op.told {
            for (item, seen) in
                op.items.iter().zip(results).filter(|(it, _)| it.call != Call::Check)
            {
                group.last[item.key] = item.number_after(seen).zip(seen.version);
            }
        }
        let Some(client) = client else {
            group.has_final_read |= op.is_known();
            return true;
        };
        *if op.is_known() { &mut self.told.succeeded } else { &mut self.told.failed } += 1;
        let think = self.random.span(self.scenario.think);
        self.due.insert((op.end_us + 1 + micros(think), client));
        true
    }

    fn stop(&mut self) {
        self.left = 0;
    }
}

impl Transactions {
    pub(crate) fn new(scenario: &Scenario, settings: Settings) -> Self {
        Self {
            random: Random::stream(scenario.seed, "transactions"),
            left: if settings.has_transactions { scenario.operations } else { 0 },
            mixes_modes: settings.mixes_modes,
            has_only_defaults: settings.has_only_defaults,
            due: (0..scenario.clients).map(|client| (START_US, client)).collect(),
            groups: Vec::new(),
            active: Vec::new(),
            waiting: BTreeMap::new(),
            told: crate::Told::default(),
            scenario: scenario.clone(),
        }
    }

    pub(crate) fn is_over(&self) -> bool {
        self.left == 0 && self.are_answered()
    }

    pub(crate) fn are_answered(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Reads the next group whose final state is not known. Returns `false` if there is none, or if its history is full.
    pub(crate) fn read_final_state(&mut self, world: &mut World) -> bool {
        let Some(group) = self.groups.iter().position(|it| !it.has_final_read) else {
            return false;
        };
        if self.groups[group].ops.len() == MAX_OPS {
            world.breaks("[unblocked] transactions fail after the last fault".to_owned());
            return false;
        }
        let items = (0..KEYS).map(|key| Item { key, call: Call::Get, expected: None }).collect();
        let node = *self.random.pick(&world.members());
        self.submit((None, node), group, items, false, world);
        true
    }

    fn pick_group(&mut self) -> usize {
        self.active.retain(|it| !self.groups[*it].is_used_up());
        while self.active.len() < 2 {
            let number = self.groups.len();
            self.groups.push(Group::new(number, self.mixes_modes, &mut self.random));
            self.active.push(number);
        }
        self.active[if self.random.chance(self.scenario.hot) { 0 } else { self.random.index(2) }]
    }

    fn submit(
        &mut self,
        (client, node): (Option<usize>, usize),
        number: usize,
        items: Vec<Item>,
        is_single: bool,
        world: &mut World,
    ) {
        let group = &mut self.groups[number];
        // A transaction with a short timeout leaves its attempt before the others.
        let is_short = client.is_some() && self.random.chance(0.05);
        let timeout: Duration = self.scenario.timeout / if is_short { 16 } else { 1 };
        let is_redis = items.iter().any(|it| matches!(it.call, Call::Copy { .. }))
            || (redis::can_express(&items) && self.random.chance(group.redis));
        let mut sent = items.iter().map(|item| group.transaction_item(item));
        let mut command = match is_single {
            true => single_request(sent.next().expect("it has an item")),
            false if is_redis => redis::command(&items, &group.keys, &mut self.random),
            false => Command::Transaction(TransactionCommand::new(sent.collect())),
        };
        let has_modes = self.mixes_modes
            && matches!(
                command,
                Command::Read(_) | Command::Write(WriteCommand { condition: None, .. })
            );
        let (mode, options) = match has_modes {
            true if self.has_only_defaults => {
                let options = RequestOptions {
                    timeout: Some(timeout).filter(|it| *it != self.scenario.timeout),
                    ..RequestOptions::default()
                };
                (Mode::Default, options)
            }
            true => Mode::draw(group.plain, timeout, &mut self.random),
            false => (Mode::Atomic, options::atomic(false, timeout, &mut self.random)),
        };
        *command.options_mut().expect("it is a client's") = options;
        let request = world.submit_with_deadline(node, command, Deadline::after(timeout));
        self.waiting.insert(request, (client, number, group.ops.len()));
        for (fault, is_used) in [
            (Fault::Condition, items.iter().any(|it| it.expected.is_some())),
            (Fault::Expiry, items.iter().any(|it| it.call.expires_ms().is_some())),
        ] {
            world.coverage().add(fault.name(), is_used.into());
        }
        let start_us = world.now_us();
        let end_us = u64::MAX;
        let told = Told::Unknown;
        group.ops.push(Op { node: name(node), start_us, end_us, is_single, mode, items, told });
    }

    /// Checks that each group's history is strictly serializable, and loses no write. Returns each violation with that history.
    pub(crate) fn judge(&self, clocks: &ClockHistory, world: &mut World) -> Vec<(String, String)> {
        let mut violations = Vec::new();
        for (number, group) in self.groups.iter().enumerate() {
            let violation = match group.check_order(clocks, world.coverage()) {
                Err(what) => Some(("serializable", what)),
                Ok(()) if self.mixes_modes => {
                    group.check_writes_last(world).err().map(|it| ("lasting", it))
                }
                Ok(()) => None,
            };
            violations.extend(violation.map(|(checker, what)| {
                let lines: Vec<String> = group.ops.iter().map(Op::to_string).collect();
                let table = format!("group{number}\n{}\n", lines.join("\n"));
                (format!("[{checker}] group{number}: {what}"), table)
            }));
        }
        violations
    }
}

impl Group {
    fn new(number: usize, mixes_modes: bool, random: &mut Random) -> Self {
        let key = |key| Key::new(format!("group{number}/{key}")).expect("a short key");
        let group = Self {
            keys: std::array::from_fn(key),
            size: *random.pick(&[2, 3, KEYS]),
            singles: *random.pick(&[0.0, 0.2, 0.5, 0.8]),
            reads: *random.pick(&[0.2, 0.2, 0.5]),
            redis: *random.pick(&[0.0, 0.5, 0.9]),
            has_copies: random.chance(0.25),
            plain: 0.0,
            writes_until: OPS_PER_GROUP,
            ops: Vec::new(),
            adds: [0; KEYS],
            last: [None; KEYS],
            has_final_read: false,
        };
        if !mixes_modes {
            return group;
        }
        // The replies of Redis commands have no versions.
        Self {
            singles: *random.pick(&[0.5, 0.8, 0.9]),
            redis: 0.0,
            has_copies: false,
            plain: *random.pick(&[0.0, 0.1, 0.5, 1.0]),
            writes_until: *random.pick(&[8, 16, 28, OPS_PER_GROUP]),
            ..group
        }
    }

    fn is_used_up(&self) -> bool {
        self.ops.len() >= OPS_PER_GROUP || self.adds.iter().any(|it| it + 4 > ADD_BITS)
    }

    fn draw(
        &mut self,
        is_single: bool,
        node: usize,
        scenario: &Scenario,
        world: &World,
        random: &mut Random,
    ) -> Vec<Item> {
        let count = if is_single { 1 } else { 2 + random.index(3) };
        let only_reads = random.chance(self.reads);
        let first = random.index(self.size);
        let mut items: Vec<Item> = Vec::new();
        for place in 0..count {
            let key = if random.chance(0.8) {
                (first + place) % self.size
            } else {
                random.index(self.size)
            };
            // A value may have expired by the time that a later item reads it.
            if items.iter().any(|it| it.key == key && it.call.expires_ms().is_some()) {
                continue;
            }
            let id = i64::try_from(self.ops.len() * 4 + place + 1).expect("a small number");
            let call = match random.below(10) {
                _ if only_reads => Call::Get,
                0..3 if !is_single => Call::Get,
                3 if !is_single && self.has_copies => {
                    let to = (key + 1 + random.index(self.size - 1)) % self.size;
                    Call::Copy { to, moves: random.chance(0.7) }
                }
                3 if !is_single => Call::Check,
                4..7 => {
                    self.adds[key] += 1;
                    Call::Add { by: 1 << (self.adds[key] - 1) }
                }
                _ if random.chance(2.0 * scenario.deletes) => Call::Delete,
                _ => match Expiries::draw(scenario, random, world, node) {
                    Some(Expiry::AtMs(ms)) => {
                        Call::Put { number: id << ADD_BITS, expires_ms: Some(ms) }
                    }
                    _ => Call::Put { number: id << ADD_BITS, expires_ms: None },
                },
            };
            let is_conditional = call == Call::Check
                || (call != Call::Get
                    && !self.has_copies
                    && random.chance(scenario.of(Fault::Condition) / 2.0));
            let expected = is_conditional.then(|| match self.last[key] {
                _ if random.chance(0.3) => Expected::Present,
                Some((number, version)) => Expected::Value { number, version },
                None => Expected::Absent,
            });
            let must_fail = call.is_write() && self.ops.len() >= self.writes_until;
            let expected = if must_fail { Some(Expected::never()) } else { expected };
            items.push(Item { key, call, expected });
            // The value that is copied may have an expiry.
            if matches!(call, Call::Copy { .. }) {
                break;
            }
        }
        items
    }

    fn check_order(&self, clocks: &ClockHistory, coverage: &mut Coverage) -> Result<(), String> {
        coverage.count(SEARCHES);
        let ops = modes::linearizable_part(&self.ops);
        match linearization::search(&ops, clocks, MAX_STEPS) {
            Verdict::Linearizable if self.has_copies => Ok(()),
            Verdict::Linearizable => {
                history::check_versions(&ops, &modes::repeatable_numbers(&ops))
            }
            Verdict::Broken(what) => Err(what),
            Verdict::Abandoned => {
                coverage.count(SEARCHES_ABANDONED);
                Ok(())
            }
        }
    }

    fn check_writes_last(&self, world: &World) -> Result<(), String> {
        modes::check_versions_rise(&self.ops)?;
        match self.ops.last().map(|it| &it.told) {
            Some(Told::Done(last)) if self.has_final_read => {
                let lost = self.keys.each_ref().map(|key| world.lost_pending_write(key));
                modes::check_real_time(&self.ops, last, lost, world)?;
                modes::check_last_writes(&self.ops, last, lost)
            }
            _ => Ok(()),
        }
    }

    fn transaction_item(&self, item: &Item) -> TransactionItem {
        let action = match item.call {
            Call::Get => ItemAction::Get,
            Call::Check => ItemAction::Check,
            Call::Put { number, .. } => {
                ItemAction::Put { value: number.to_string().into(), media_type: None }
            }
            Call::Delete => ItemAction::Delete,
            Call::Add { by } => ItemAction::Add(by),
            Call::Copy { .. } => unreachable!("only Redis clients copy"),
        };
        let mut sent = TransactionItem::new(self.keys[item.key].clone(), action);
        sent.expiry = item.call.expires_ms().map(Expiry::AtMs);
        sent.condition = item.expected.map(|expected| match expected {
            Expected::Absent => Condition::Absent,
            Expected::Present => Condition::Present,
            Expected::Value { version, .. } => Condition::AnyOf(vec![version]),
        });
        sent
    }
}

/// The request that does the same as one item.
fn single_request(
    TransactionItem { key, action, condition, expiry, .. }: TransactionItem,
) -> Command {
    let value = match action {
        ItemAction::Put { value, .. } => Some(value),
        ItemAction::Delete => None,
        ItemAction::Add(by) => {
            let mut update = UpdateCommand::add(key, by);
            update.condition = condition;
            return Command::Update(update);
        }
        _ => return Command::Read(ReadCommand::new(key)),
    };
    let mut write = WriteCommand::new(key, value);
    write.condition = condition;
    write.expiry = expiry;
    Command::Write(write)
}

/// What a reply tells the client; `None` if no request of these clients can get it.
fn told(reply: &Result<Reply, NoReply>, items: &[Item]) -> Option<Told> {
    let seen = |value: Option<&[u8]>, version| match value.map(parse_integer) {
        Some(None) => None,
        number => Some(Seen { number: number.flatten(), version }),
    };
    let of_item = |result: &ItemResult| match result {
        ItemResult::Found { version, value, .. } => seen(Some(value), Some(*version)),
        ItemResult::Written { version, value, .. } => seen(value.as_deref(), Some(*version)),
        _ => seen(None, None),
    };
    let single = |seen: Option<Seen>| Some(Told::Done(vec![seen?]));
    match reply {
        Ok(Reply::Committed(results)) => {
            results.iter().map(of_item).collect::<Option<_>>().map(Told::Done)
        }
        Ok(Reply::Redis(reply)) => redis::told(reply, items),
        Ok(Reply::Read(read)) => match &read.receipt.found {
            Some(found) if found.value.is_some() => {
                single(seen(found.value.as_deref(), Some(found.version)))
            }
            _ => single(seen(None, None)),
        },
        Ok(Reply::Written(written)) => single(seen(None, Some(written.receipt.version))),
        Ok(Reply::Updated(it)) => {
            single(seen(it.value.as_deref(), Some(it.written.receipt.version)))
        }
        Ok(Reply::ItemFailed { index, error: ItemError::ConditionFailed { .. } }) => {
            Some(Told::ConditionFailed { index: *index })
        }
        Ok(Reply::ConditionFailed { .. }) => Some(Told::ConditionFailed { index: 0 }),
        Ok(Reply::WriteFailed { failure, .. })
            if failure.error.outcome() == Outcome::Indeterminate =>
        {
            Some(Told::Unknown)
        }
        Ok(Reply::WriteFailed { .. } | Reply::ReadFailed(_) | Reply::Rejected(_))
        | Err(NoReply::Unreachable) => Some(Told::Rejected),
        Err(NoReply::Lost) => Some(Told::Unknown),
        Ok(_) => None,
    }
}
