//! Clients of conditional writes, and the check that their history is linearizable.
//!
//! Each key must behave as a register on which reads, writes, deletes and conditional writes take effect one at a time.
//! The checker searches for such an order (Wing and Gong, "Testing and Verifying Concurrent Objects", 1993).

use std::collections::{BTreeMap, BTreeSet, HashMap};

use quorate_node::{
    Command, Condition, Consistency, ListCommand, ReadCommand, Reply, UpdateReply, WriteCommand,
};
use quorate_quorum::Outcome;
use quorate_record::{Key, Version};

use crate::{
    CommandResult, Coverage, Deadline, Fault, NoReply, Random, Scenario, World,
    actors::{
        lists::{self, Listing},
        polls::KeyWrite,
        updates::Updates,
    },
    coverage::{SEARCHES, SEARCHES_ABANDONED},
    expiries::{ClockHistory, Expiries},
    name,
    network::micros,
    options,
    value::Values,
};

/// After this many steps a search is abandoned. [`Coverage::check_searches`] limits how often that may happen.
pub(crate) const MAX_STEPS: u32 = 300_000;

/// The value id that stands for an absent key.
pub(crate) const ABSENT: u64 = 0;

/// The clients of atomic and conditional requests, and their history.
pub(crate) struct Swaps {
    scenario: Scenario,
    random: Random,
    waiting: BTreeMap<u64, (usize, Key, usize)>,
    ops: BTreeMap<Key, Vec<Op>>,
    /// The value id of each version that a client has learned.
    known: BTreeMap<Version, u64>,
    /// The version of each key that a client has seen last.
    last: BTreeMap<Key, Option<Version>>,
    expiries: Expiries,
    listing: BTreeMap<u64, (usize, ListCommand, u64)>,
    lists: Vec<Listing>,
    /// The clients of updates, which have keys of their own.
    updates: Updates,
}

#[derive(Clone, Debug)]
pub(crate) struct Op {
    coordinator: String,
    pub(crate) start_us: u64,
    pub(crate) end_us: u64,
    call: Call,
    outcome: Told,
}

impl Op {
    /// Whether the operation is known to have taken effect.
    pub(crate) fn is_done(&self) -> bool {
        matches!(self.outcome, Told::Done { .. })
    }

    /// The value that a non-atomic read starting at `from_us` or later may see because of this operation. A conditional
    /// write that fails still counts until it returns, because a replica may hold one of its attempts until then.
    pub(crate) fn may_write(&self, from_us: u64) -> Option<u64> {
        match (&self.call, self.outcome) {
            (_, Told::Refused { .. }) if self.end_us < from_us => None,
            (_, Told::Rejected) | (Call::Read, _) => None,
            (Call::Write { value } | Call::Swap { value, .. }, _) => Some(*value),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Call {
    Read,
    Write {
        value: u64,
    },
    /// Writes `value` if the key currently holds `expects`.
    Swap {
        expects: u64,
        value: u64,
    },
}

/// The outcome of an operation, as its client knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Told {
    /// The operation took effect, and read or wrote `value`.
    Done {
        value: u64,
    },
    /// The condition failed, because the key was in the state `found`.
    Refused {
        found: Found,
    },
    /// The operation had no effect, and never will.
    Rejected,
    Unknown,
}

/// The current state that a failed condition reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Found {
    Value(u64),
    /// A version whose value no client has learned yet.
    Version(Version),
}

impl Swaps {
    pub(crate) fn new(scenario: &Scenario) -> Self {
        Self {
            scenario: scenario.clone(),
            random: Random::stream(scenario.seed, "atomic options"),
            waiting: BTreeMap::new(),
            ops: BTreeMap::new(),
            known: BTreeMap::new(),
            last: BTreeMap::new(),
            expiries: Expiries::default(),
            listing: BTreeMap::new(),
            lists: Vec::new(),
            updates: Updates::default(),
        }
    }

    /// The key of a request that has no reply yet.
    fn key_of(&self, request: u64) -> Option<&Key> {
        self.waiting.get(&request).map(|(_, key, _)| key).or(self.updates.key_of(request))
    }

    pub(crate) fn has_sent(&self, request: u64) -> bool {
        self.key_of(request).is_some() || self.listing.contains_key(&request)
    }

    pub(crate) fn are_answered(&self) -> bool {
        self.waiting.is_empty() && self.listing.is_empty() && self.updates.are_answered()
    }

    pub(crate) fn key(number: u64) -> Key {
        Key::new(format!("key{number}")).expect("a short key")
    }

    /// Sends a random request of a client to a node.
    pub(crate) fn submit_any(
        &mut self,
        client: usize,
        node: usize,
        world: &mut World,
        random: &mut Random,
        values: &mut Values,
    ) {
        let scenario = &self.scenario;
        if scenario.of(Fault::Update) > 0.0 && random.chance(scenario.of(Fault::Update)) {
            return self.updates.submit_any((client, node), scenario, world, random);
        }
        if scenario.of(Fault::List) > 0.0 && random.chance(scenario.of(Fault::List)) {
            world.coverage().count(Fault::List.name());
            let mut list = ListCommand::new((*random.pick(&["", "key", "key1"])).into());
            list.limit = *random.pick(&[1, 2, 1_000]);
            list.options.consistency = Some(Consistency::Quorum);
            list.options.timeout = Some(scenario.timeout);
            let command = Command::List(list.clone());
            let deadline = Deadline::after(scenario.timeout);
            let request = world.submit_with_deadline(node, command, deadline);
            self.listing.insert(request, (client, list, world.now_us()));
            return;
        }
        let number = if random.chance(scenario.hot) { 0 } else { random.below(scenario.keys) };
        let key = Self::key(number);
        let is_conditional = random.chance(scenario.of(Fault::Condition));
        if !is_conditional && random.chance(0.7) {
            return self.submit_read((client, node), key, world);
        }
        let (value, mut write) = if random.chance(scenario.deletes / 2.0) {
            (ABSENT, WriteCommand::new(key, None))
        } else {
            let (value, bytes) = values.make(&key, 8 + random.index(60));
            let mut write = WriteCommand::new(key, Some(bytes));
            write.expiry = Expiries::draw(scenario, random, world, node);
            (value, write)
        };
        write.condition = is_conditional.then(|| self.condition(&write.key));
        self.submit_write((client, node), value, write, world);
    }

    /// The condition that a key is unchanged since a client last saw it.
    pub(crate) fn condition(&self, key: &Key) -> Condition<Version> {
        let last = self.last.get(key).copied().flatten().filter(|it| self.known.contains_key(it));
        last.map_or(Condition::Absent, |version| Condition::AnyOf(vec![version]))
    }

    /// Sends an atomic read of a client to a node.
    pub(crate) fn submit_read(
        &mut self,
        (client, node): (usize, usize),
        key: Key,
        world: &mut World,
    ) {
        let mut read = ReadCommand::new(key.clone());
        let timeout = self.scenario.timeout;
        read.options = options::atomic(false, timeout, &mut self.random);
        let request =
            world.submit_with_deadline(node, Command::Read(read), Deadline::after(timeout));
        self.add_read(request, (client, node), key, world);
    }

    /// Adds an atomic read that was just submitted to the history.
    pub(crate) fn add_read(
        &mut self,
        request: u64,
        sender: (usize, usize),
        key: Key,
        world: &World,
    ) {
        self.add(request, sender, (key, Call::Read), world);
    }

    /// Sends a client's atomic write to a node. `value` is the id of the value that it writes.
    pub(crate) fn submit_write(
        &mut self,
        (client, node): (usize, usize),
        value: u64,
        mut write: WriteCommand,
        world: &mut World,
    ) {
        let call = match &write.condition {
            Some(Condition::AnyOf(versions)) => {
                Call::Swap { expects: self.known[&versions[0]], value }
            }
            Some(_) => Call::Swap { expects: ABSENT, value },
            None => Call::Write { value },
        };
        let key = write.key.clone();
        let timeout = self.scenario.timeout;
        if write.condition.is_some() {
            world.coverage().count(Fault::Condition.name());
        }
        if let Some(expiry) = write.expiry {
            self.expiries.add((&key, value), expiry, &self.scenario, world.now_us());
            world.coverage().count(Fault::Expiry.name());
        }
        write.options = options::atomic(write.condition.is_some(), timeout, &mut self.random);
        let request =
            world.submit_with_deadline(node, Command::Write(write), Deadline::after(timeout));
        self.add(request, (client, node), (key, call), world);
    }

    fn add(
        &mut self,
        request: u64,
        (client, node): (usize, usize),
        (key, call): (Key, Call),
        world: &World,
    ) {
        let coordinator = name(node).to_string();
        let start_us = world.now_us();
        let ops = self.ops.entry(key.clone()).or_default();
        ops.push(Op { coordinator, start_us, end_us: u64::MAX, call, outcome: Told::Unknown });
        self.waiting.insert(request, (client, key, ops.len() - 1));
    }

    /// The writes of a key that may have taken effect.
    pub(crate) fn writes_of(&self, key: &Key) -> impl Iterator<Item = KeyWrite> {
        self.ops.get(key).into_iter().flatten().filter_map(move |op| {
            let value = op.may_write(u64::MAX)?;
            Some(KeyWrite {
                start_us: op.start_us,
                acked_us: if op.is_done() { op.end_us } else { u64::MAX },
                version: None,
                is_lasting: value != ABSENT && !self.expiries.has(key, value),
            })
        })
    }

    /// Processes the result of a command. Returns its client and whether it succeeded; `None` if these clients did not
    /// send it.
    pub(crate) fn take_result(
        &mut self,
        result: &CommandResult,
        world: &mut World,
        values: &Values,
    ) -> Option<(usize, bool)> {
        // A value that expires vanishes without a delete.
        if let Some(key) = self.key_of(result.request)
            && self.scenario.of(Fault::Expiry) == 0.0
            && let Ok(Reply::Written(written) | Reply::Updated(UpdateReply { written, .. })) =
                &result.reply
        {
            world.require(key.clone(), written.receipt.version, true);
        }
        if let Some(ended) = self.updates.take_result(result, world) {
            return Some(ended);
        }
        if let Some((client, command, start_us)) = self.listing.remove(&result.request) {
            let Ok(Reply::Listed(list)) = &result.reply else { return Some((client, false)) };
            let end_us = micros(result.at);
            self.lists.push(Listing { command, start_us, end_us, list: list.clone() });
            return Some((client, list.is_complete));
        }
        let (client, key, place) = self.waiting.remove(&result.request)?;
        let op = &mut self.ops.get_mut(&key).expect("it was submitted")[place];
        op.end_us = micros(result.at);
        let written = match op.call {
            Call::Read => ABSENT,
            Call::Write { value } | Call::Swap { value, .. } => value,
        };
        let by_outcome = |outcome| match outcome {
            Outcome::Rejected => Told::Rejected,
            Outcome::Indeterminate => Told::Unknown,
        };
        let mut version = None;
        op.outcome = match &result.reply {
            &Ok(Reply::ConditionFailed { current }) => {
                world.coverage().count("state: condition failed");
                version = Some(current);
                let found = current.map_or(Found::Value(ABSENT), Found::Version);
                Told::Refused { found }
            }
            Ok(Reply::WriteFailed { failure, version, .. }) => {
                if let Some(version) = *version {
                    self.known.insert(version, written);
                }
                by_outcome(failure.error.outcome())
            }
            Ok(Reply::Written(reply)) => {
                if matches!(op.call, Call::Swap { .. }) {
                    world.coverage().count("state: conditional write succeeded");
                }
                version = Some((written != ABSENT).then_some(reply.receipt.version));
                Told::Done { value: written }
            }
            Ok(Reply::Read(read)) => {
                let found = read.receipt.found.as_ref().filter(|record| !record.is_tombstone());
                version = Some(found.map(|record| record.version));
                let value = found.and_then(|record| record.value.as_ref());
                let value = value.map(|value| values.number_of(&key, value).unwrap_or(u64::MAX));
                Told::Done { value: value.unwrap_or(ABSENT) }
            }
            Err(NoReply::Unreachable) | Ok(Reply::Rejected(_) | Reply::ReadFailed(_)) => {
                Told::Rejected
            }
            Err(NoReply::Lost) if op.call == Call::Read => Told::Rejected,
            Err(NoReply::Lost) => Told::Unknown,
            Ok(other) => {
                world.breaks(format!("[answers] {:?} ends in {other:?}", op.call));
                Told::Unknown
            }
        };
        if let (Some(Some(version)), Told::Done { value }) = (version, op.outcome) {
            self.known.insert(version, value);
        }
        let has_succeeded = matches!(op.outcome, Told::Done { .. } | Told::Refused { .. });
        if let Some(version) = version {
            self.last.insert(key, version);
        }
        Some((client, has_succeeded))
    }

    /// Checks all keys. Returns the violations, and the histories of their keys.
    pub(crate) fn judge(
        &self,
        clocks: &ClockHistory,
        outbid_writes: &BTreeSet<Version>,
        coverage: &mut Coverage,
    ) -> (Vec<String>, Vec<String>) {
        let (mut violations, mut tables): (Vec<_>, Vec<_>) =
            self.updates.judge(clocks, outbid_writes, coverage).into_iter().unzip();
        let expires = |key: &Key, value| self.expiries.has(key, value);
        for (key, what) in lists::judge(&self.lists, &self.ops, expires) {
            violations.push(what);
            tables.push(table(&key, &self.ops[&key]));
        }
        for (key, ops) in &self.ops {
            let mut ops = ops.clone();
            for op in &mut ops {
                if let Told::Refused { found: Found::Version(version) } = op.outcome
                    && let Some(&value) = self.known.get(&version)
                {
                    op.outcome = Told::Refused { found: Found::Value(value) };
                }
            }
            let mut broken = Vec::new();
            for (value, span) in self.expiries.of(key, clocks) {
                let is_late = |op: &Op| {
                    let is_read = op.call == Call::Read && op.outcome == Told::Done { value };
                    is_read
                        && op.start_us > span.to_us
                        && clocks.first_outage_us(op.start_us..op.end_us).is_none()
                };
                if ops.iter().any(is_late) {
                    broken.push(format!("[ends] key {key}: {value} is read after its expiry"));
                }
                let call = Call::Swap { expects: value, value: ABSENT };
                let coordinator = "its expiry".to_owned();
                let outcome = Told::Unknown;
                let start_us = span.from_us;
                let end_us = u64::MAX;
                ops.push(Op { coordinator, start_us, end_us, call, outcome });
            }
            coverage.count(SEARCHES);
            match Search::new(&ops).run(MAX_STEPS) {
                Verdict::Linearizable => {}
                Verdict::Broken(what) => broken.push(format!("[cas] key {key}: {what}")),
                Verdict::Abandoned => coverage.count(SEARCHES_ABANDONED),
            }
            if !broken.is_empty() {
                violations.append(&mut broken);
                tables.push(table(key, &ops));
            }
        }
        (violations, tables)
    }
}

fn table(key: &Key, ops: &[Op]) -> String {
    let mut text = format!("{key}\n");
    for Op { coordinator, start_us, end_us, call, outcome } in ops {
        text += &format!("{start_us:>10} {end_us:>20} {coordinator} {call:?} {outcome:?}\n");
    }
    text
}

/// A search for an order of the operations of one key.
struct Search<'a> {
    /// The operations with a known outcome, sorted by start time.
    known: Vec<&'a Op>,
    /// The writes that may or may not have taken effect.
    unknown: Vec<&'a Op>,
    /// For each value that only one operation writes, the known operations that require the key to hold it. Such a
    /// value cannot reappear once it is overwritten.
    required_by: BTreeMap<u64, Vec<usize>>,
    /// The sets of unknown operations with which each state was reached.
    seen: HashMap<State, Vec<BTreeSet<usize>>>,
    steps: u32,
}

/// The result of a search for a linearization.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Linearizable,
    /// No valid order exists. The text names the operation at which the longest valid prefix ends.
    Broken(String),
    /// The search reached its limit, so nothing is known.
    Abandoned,
}

/// A search state: which known operations have been placed in the order, and the key's value after them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    /// All known operations before this index have been placed.
    next: usize,
    /// The indexes above `next` that have also been placed.
    ahead: BTreeSet<usize>,
    value: u64,
    /// Whether the last placed operation is one with an unknown outcome.
    is_after_unknown: bool,
}

impl<'a> Search<'a> {
    fn new(ops: &'a [Op]) -> Self {
        let mut observed = BTreeSet::from([ABSENT]);
        let mut is_any_observed = false;
        for op in ops {
            match (&op.call, op.outcome) {
                (Call::Read, Told::Done { value }) => drop(observed.insert(value)),
                (_, Told::Refused { found: Found::Value(value) }) => drop(observed.insert(value)),
                (_, Told::Refused { found: Found::Version(_) }) => is_any_observed = true,
                // A value that may have expired matters even if no client has seen it.
                (Call::Swap { expects, .. }, Told::Done { .. } | Told::Unknown) => {
                    observed.insert(*expects);
                }
                _ => {}
            }
        }
        let value_of = |op: &Op| match op.call {
            Call::Read => ABSENT,
            Call::Write { value } | Call::Swap { value, .. } => value,
        };
        let mut known: Vec<&Op> = ops
            .iter()
            .filter(|op| matches!(op.outcome, Told::Done { .. } | Told::Refused { .. }))
            .collect();
        known.sort_by_key(|op| op.start_us);
        // An unknown write whose value no client observed can be assumed not to have happened.
        let may_matter = |op: &&Op| {
            let is_observed = is_any_observed || observed.contains(&value_of(op));
            op.outcome == Told::Unknown && op.call != Call::Read && is_observed
        };
        let unknown = ops.iter().filter(may_matter).collect();
        let mut writers: BTreeMap<u64, usize> = BTreeMap::new();
        ops.iter().for_each(|op| *writers.entry(value_of(op)).or_default() += 1);
        let unique = writers.into_iter().filter(|&(value, count)| value != ABSENT && count == 1);
        let mut required_by: BTreeMap<_, _> =
            unique.map(|(value, _)| (value, Vec::new())).collect();
        for (at, op) in known.iter().enumerate() {
            let value = match (&op.call, op.outcome) {
                (Call::Read, Told::Done { value })
                | (_, Told::Refused { found: Found::Value(value) }) => value,
                (Call::Swap { expects, .. }, Told::Done { .. }) => *expects,
                _ => continue,
            };
            required_by.entry(value).and_modify(|ops| ops.push(at));
        }
        Self { known, unknown, required_by, seen: HashMap::new(), steps: 0 }
    }

    fn run(mut self, max_steps: u32) -> Verdict {
        let start =
            State { next: 0, ahead: BTreeSet::new(), value: ABSENT, is_after_unknown: false };
        let mut open = vec![(start, BTreeSet::new())];
        let mut furthest = 0;
        while let Some((state, used)) = open.pop() {
            if state.next == self.known.len() {
                return Verdict::Linearizable;
            }
            furthest = furthest.max(state.next);
            self.steps += 1;
            if self.steps > max_steps {
                return Verdict::Abandoned;
            }
            // Unknown operations are optional, so having used more of them never helps.
            let seen = self.seen.entry(state.clone()).or_default();
            if !seen.iter().any(|fewer| fewer.is_subset(&used)) {
                seen.retain(|more| !used.is_subset(more));
                seen.push(used.clone());
                self.expand(&state, &used, &mut open);
            }
        }
        let Op { start_us, call, outcome, .. } = self.known[furthest];
        Verdict::Broken(format!(
            "no order of the operations explains what clients were told up to {start_us}: {call:?} {outcome:?}"
        ))
    }

    /// Pushes the states that may follow, each with the unknown operations that it has used. The last one is tried first.
    fn expand(
        &self,
        state: &State,
        used: &BTreeSet<usize>,
        open: &mut Vec<(State, BTreeSet<usize>)>,
    ) {
        let undone = || (state.next..self.known.len()).filter(|at| !state.ahead.contains(at));
        let bound = undone().map(|at| self.known[at].end_us).min().unwrap_or(u64::MAX);
        let ready = || undone().take_while(|at| self.known[*at].start_us <= bound);
        // An operation that matches the current value and does not change it can always be placed next.
        let same = ready().find(|&at| {
            let op = self.known[at];
            match (&op.call, op.outcome) {
                (Call::Read, Told::Done { value }) => value == state.value,
                (Call::Swap { expects, .. }, Told::Refused { found }) => {
                    let is_there = |found| found == Found::Value(state.value);
                    let is_unknown = matches!(found, Found::Version(_));
                    *expects != state.value && (is_unknown || is_there(found))
                }
                _ => false,
            }
        });
        if let Some(at) = same {
            return open.push((state.after(at, state.value), used.clone()));
        }
        // Every other step replaces the value.
        let required_by = self.required_by.get(&state.value);
        let is_required_after = |step: Option<usize>| {
            let is_undone = |at: &usize| *at >= state.next && !state.ahead.contains(at);
            required_by.is_some_and(|ops| ops.iter().any(|at| is_undone(at) && Some(*at) != step))
        };
        // An unknown operation that is overwritten at once could have been left out.
        let may_overwrite = !state.is_after_unknown;
        let mut tried: Vec<&Call> = Vec::new();
        let unknown = if is_required_after(None) { &[] } else { &self.unknown[..] };
        for (at, op) in unknown.iter().enumerate() {
            let (value, is_repeatable) = match op.call {
                Call::Write { value } if may_overwrite => (value, true),
                Call::Swap { expects, value } if expects == state.value => {
                    (value, required_by.is_none())
                }
                _ => continue,
            };
            // Equal calls that have begun are interchangeable.
            if op.start_us > bound || used.contains(&at) || tried.contains(&&op.call) {
                continue;
            }
            tried.push(&op.call);
            let mut used = used.clone();
            used.extend(is_repeatable.then_some(at));
            open.push((State { value, is_after_unknown: true, ..state.clone() }, used));
        }
        for at in ready().filter(|at| !is_required_after(Some(*at))) {
            let op = self.known[at];
            let value = match (&op.call, op.outcome) {
                (Call::Write { .. }, Told::Done { value }) if may_overwrite => value,
                (Call::Swap { expects, .. }, Told::Done { value }) if *expects == state.value => {
                    value
                }
                _ => continue,
            };
            open.push((state.after(at, value), used.clone()));
        }
    }
}

impl State {
    /// The state after placing the known operation at index `at`, which leaves the key at `value`.
    fn after(&self, at: usize, value: u64) -> Self {
        let mut after = Self { value, is_after_unknown: false, ..self.clone() };
        after.ahead.insert(at);
        while after.ahead.remove(&after.next) {
            after.next += 1;
        }
        after
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn op(start_us: u64, end_us: u64, call: Call, outcome: Told) -> Op {
        Op { coordinator: "n1".into(), start_us, end_us, call, outcome }
    }

    fn verdict(ops: &[Op]) -> Verdict {
        Search::new(ops).run(MAX_STEPS)
    }

    #[test]
    fn a_search_that_reaches_its_limit_does_not_pass() {
        let write = |value| op(0, 9, Call::Write { value }, Told::Done { value });
        let mut ops: Vec<Op> = (1..=6).map(write).collect();
        ops.push(op(10, 11, Call::Read, Told::Done { value: 7 }));
        assert_eq!(Search::new(&ops).run(20), Verdict::Abandoned);
        assert_matches!(verdict(&ops), Verdict::Broken(_));
    }

    /// Tries every order, without the shortcuts of [`Search`].
    fn has_order(ops: &[&Op], current: u64) -> bool {
        let known = || ops.iter().filter(|op| op.outcome != Told::Unknown);
        let Some(bound) = known().map(|op| op.end_us).min() else { return true };
        ops.iter().enumerate().filter(|(_, op)| op.start_us <= bound).any(|(at, op)| {
            let next = match (&op.call, op.outcome) {
                (Call::Read, outcome) => {
                    (outcome == Told::Done { value: current }).then_some(current)
                }
                (Call::Write { value }, _) => Some(*value),
                (Call::Swap { expects, .. }, Told::Refused { found }) => {
                    let fits = found == Found::Value(current) || matches!(found, Found::Version(_));
                    (*expects != current && fits).then_some(current)
                }
                (Call::Swap { expects, value }, _) => (*expects == current).then_some(*value),
            };
            next.is_some_and(|next| has_order(&[&ops[..at], &ops[at + 1..]].concat(), next))
        })
    }

    #[test]
    fn the_search_agrees_with_trying_every_order() {
        let mut random = Random::stream(1, "histories");
        let version = Found::Version("0191f3c2a4b70003-n1.5f0c21aa".parse().unwrap());
        let mut verdicts = [0; 2];
        for _ in 0..20_000 {
            let mut draw = |number: u64| {
                let earlier = random.below(number);
                let value = *random.pick(&[number, number, number, ABSENT, earlier]);
                let seen = *random.pick(&[number - 1, earlier]);
                let (call, outcome) = match random.below(9) {
                    0 | 1 => (Call::Read, Told::Done { value: seen }),
                    2 => (Call::Write { value }, Told::Done { value }),
                    3 | 4 => (Call::Write { value }, Told::Unknown),
                    5 => (swap(seen, value), Told::Done { value }),
                    6 | 7 => (swap(seen, value), Told::Unknown),
                    _ => {
                        let found = *random.pick(&[Found::Value(seen), version]);
                        (swap(earlier, value), Told::Refused { found })
                    }
                };
                op(2 * number, 2 * number + random.below(6), call, outcome)
            };
            let ops: Vec<Op> = (1..=7).map(&mut draw).collect();
            let expected = has_order(&ops.iter().collect::<Vec<_>>(), ABSENT);
            assert_eq!(verdict(&ops) == Verdict::Linearizable, expected, "{ops:#?}");
            verdicts[usize::from(expected)] += 1;
        }
        assert!(verdicts.iter().all(|count| *count > 2_000), "{verdicts:?}");
    }

    const fn swap(expects: u64, value: u64) -> Call {
        Call::Swap { expects, value }
    }

    #[test]
    fn two_writes_cannot_replace_the_same_value() {
        let done = |value| Told::Done { value };
        let first = op(0, 5, swap(ABSENT, 1), done(1));
        let second = op(3, 9, swap(ABSENT, 2), done(2));
        assert_matches!(verdict(&[first.clone(), second.clone()]), Verdict::Broken(_));
        let delete = op(2, 7, Call::Write { value: ABSENT }, Told::Unknown);
        assert_eq!(verdict(&[first.clone(), second, delete]), Verdict::Linearizable);
        let refused = op(6, 9, swap(ABSENT, 2), Told::Refused { found: Found::Value(1) });
        assert_eq!(verdict(&[first.clone(), refused]), Verdict::Linearizable);
        let wrong = op(6, 9, swap(ABSENT, 2), Told::Refused { found: Found::Value(ABSENT) });
        assert_matches!(verdict(&[first, wrong]), Verdict::Broken(_));
    }

    #[test]
    fn a_read_may_find_what_is_not_known_to_have_happened_but_not_lose_it_again() {
        let read = |start_us, value| op(start_us, start_us + 1, Call::Read, Told::Done { value });
        let write = op(0, u64::MAX, Call::Write { value: 1 }, Told::Unknown);
        let mut ops = vec![write, read(5, ABSENT), read(7, 1)];
        assert_eq!(verdict(&ops), Verdict::Linearizable);
        ops.push(read(9, ABSENT));
        assert_matches!(verdict(&ops), Verdict::Broken(_));
    }
}
