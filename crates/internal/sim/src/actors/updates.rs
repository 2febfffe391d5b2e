//! Clients that mix updates, conditional writes and atomic requests on hot keys.
//!
//! Each add has a bit of its own, and each put a number above those bits. A value therefore shows which writes it rests on, which
//! keeps the [search](search) for a linearization short. When a key has no bit left, its clients move on to a new key.

mod history;
pub(crate) mod redis;
mod search;

use std::collections::{BTreeMap, BTreeSet};

use quorate_node::{
    Command, Condition, Expiry, ReadCommand, RedisCall, Reply, RequestOptions, UpdateCommand,
    UpdateError, WriteCommand, WriteReply,
};
use quorate_quorum::Outcome;
use quorate_record::{Key, MAX_VALUE_BYTES, Version};

pub(crate) use self::redis::Scripts;
use self::{
    history::{ADD_BITS, Call, Op, Told, Value},
    search::{MAX_OPS, Search},
};
use crate::{
    CommandResult, Coverage, Deadline, Fault, NoReply, Random, Scenario, World,
    actors::swaps::{MAX_STEPS, Verdict},
    coverage::{SEARCHES, SEARCHES_ABANDONED},
    expiries::{ClockHistory, Expiries},
    name,
    network::micros,
    options,
};

/// The number of keys that are in use at a time.
const HOT_KEYS: usize = 2;

/// The clients of updates, and their history.
#[derive(Default)]
pub(crate) struct Updates {
    hot: [Option<HotKey>; HOT_KEYS],
    ops: BTreeMap<Key, Vec<Op>>,
    /// The client, the key and the index of each operation without a reply, by request.
    waiting: BTreeMap<u64, (usize, Key, usize)>,
    /// Those among them that are Redis operations.
    redis: BTreeMap<u64, RedisCall>,
    /// The version of each key that a client has seen last; `None` if it was absent.
    last: BTreeMap<Key, Option<Version>>,
}

struct HotKey {
    key: Key,
    adds: u32,
    /// The chance that a request is an atomic read or write. If it is high, the key is contended only now and then.
    plain: f64,
}

impl Updates {
    /// The key of a request that has no reply yet.
    pub(crate) fn key_of(&self, request: u64) -> Option<&Key> {
        self.waiting.get(&request).map(|(_, key, _)| key)
    }

    pub(crate) fn are_answered(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Sends a random request of a client to a node.
    pub(crate) fn submit_any(
        &mut self,
        (client, node): (usize, usize),
        scenario: &Scenario,
        world: &mut World,
        random: &mut Random,
    ) {
        let slot = if random.chance(scenario.hot) { 0 } else { random.index(HOT_KEYS) };
        let is_used_up =
            |it: &mut HotKey| it.adds == ADD_BITS || self.ops[&it.key].len() == MAX_OPS;
        self.hot[slot].take_if(is_used_up);
        let hot = self.hot[slot].get_or_insert_with(|| HotKey {
            key: Key::new(format!("hot{}", self.ops.len())).expect("a short key"),
            adds: 0,
            plain: *random.pick(&[0.3, 0.3, 0.6, 0.98]),
        });
        let ops = self.ops.entry(hot.key.clone()).or_default();

        let expires_ms = match Expiries::draw(scenario, random, world, node) {
            Some(Expiry::AtMs(ms)) => Some(ms),
            _ => None,
        };
        let id = i64::try_from(ops.len()).expect("a small number") + 1;
        let number = if random.chance(0.1) { -id } else { id << ADD_BITS };
        let is_plain = random.chance(hot.plain);
        let call = match (is_plain, random.below(10)) {
            (true, ..5) => Call::Read,
            (false, ..5) => Call::Add { by: 1 << hot.adds, expires_ms },
            (false, 5 | 6) => Call::Expire { expires_ms },
            _ if random.chance(scenario.deletes) => Call::Delete,
            _ => Call::Put { number, expires_ms },
        };
        hot.adds += u32::from(matches!(call, Call::Add { .. }));
        let is_write = matches!(call, Call::Put { .. } | Call::Delete);
        let is_conditional =
            !is_plain && (is_write || random.chance(scenario.of(Fault::Condition)));
        let mut condition =
            is_conditional.then(|| match self.last.get(&hot.key).copied().flatten() {
                Some(version) if random.chance(0.8) => Condition::AnyOf(vec![version]),
                _ => Condition::Absent,
            });

        let is_redis = scenario.of(Fault::Redis) > 0.0 && random.chance(scenario.of(Fault::Redis));
        let redis =
            is_redis.then(|| redis::call_of(&hot.key, call, &mut condition, random)).flatten();
        // A request with a short timeout leaves its round before the others.
        let mut timeout = scenario.timeout / if random.chance(0.05) { 16 } else { 1 };
        let mut options = options::atomic(!is_plain, timeout, random);
        // As on a Redis connection, an update with the default timeout may use its command's deadline to learn its outcome.
        if let Some(running) = world.node(node)
            && redis.is_some()
            && !is_plain
            && timeout == scenario.timeout
        {
            options.timeout = None;
            timeout = running.redis_deadline(timeout, true).total();
        }
        let command = match &redis {
            Some(redis) => redis.command(options, MAX_VALUE_BYTES),
            None => command(hot.key.clone(), call, condition.clone(), options),
        };
        let request = world.submit_with_deadline(node, command, Deadline::after(timeout));
        self.waiting.insert(request, (client, hot.key.clone(), ops.len()));

        let faults = [
            (Fault::Update, true),
            (Fault::Redis, redis.is_some()),
            (Fault::Condition, is_conditional),
            (Fault::Expiry, expires_ms.is_some()),
        ];
        faults
            .iter()
            .filter(|(_, is_used)| *is_used)
            .for_each(|(it, _)| world.coverage().count(it.name()));
        self.redis.extend(redis.map(|redis| (request, redis)));
        let start_us = world.now_us();
        let end_us = u64::MAX;
        let told = Told::Unknown { version: None };
        ops.push(Op { coordinator: name(node), start_us, end_us, call, condition, told });
    }

    /// Processes the result of a command. Returns its client and whether it succeeded; `None` if these clients did not send it.
    pub(crate) fn take_result(
        &mut self,
        result: &CommandResult,
        world: &mut World,
    ) -> Option<(usize, bool)> {
        let (client, key, place) = self.waiting.remove(&result.request)?;
        let op = &mut self.ops.get_mut(&key).expect("it was submitted")[place];
        op.end_us = micros(result.at);
        let told = match (self.redis.remove(&result.request), &result.reply) {
            (Some(redis), Ok(reply)) => redis::told(&redis, reply, op.call),
            _ => told(&result.reply, op.call),
        };
        op.told = told.unwrap_or_else(|| {
            world.breaks(format!("[answers] {:?} ends in {:?}", op.call, result.reply));
            Told::Unknown { version: None }
        });
        if op.is_known() {
            self.last.insert(key, op.version().filter(|_| op.call != Call::Delete));
        }
        Some((client, op.is_known()))
    }

    /// Checks all keys. Returns each violation with the history of its key.
    pub(crate) fn judge(
        &self,
        clocks: &ClockHistory,
        outbid_writes: &BTreeSet<Version>,
        coverage: &mut Coverage,
    ) -> Vec<(String, String)> {
        let mut violations = Vec::new();
        for (key, ops) in &self.ops {
            coverage.count(SEARCHES);
            match Search::new(ops, clocks).with_outbid_writes(outbid_writes).run(MAX_STEPS) {
                Verdict::Linearizable => {}
                Verdict::Abandoned => coverage.count(SEARCHES_ABANDONED),
                Verdict::Broken(what) => {
                    let lines: Vec<String> = ops.iter().map(Op::to_string).collect();
                    violations.push((
                        format!("[updates] key {key}: {what}"),
                        format!("{key}\n{}\n", lines.join("\n")),
                    ));
                }
            }
        }
        violations
    }
}

fn command(
    key: Key,
    call: Call,
    condition: Option<Condition<Version>>,
    options: RequestOptions,
) -> Command {
    let write = |value, expires_ms: Option<u64>| {
        let mut write = WriteCommand::new(key.clone(), value);
        write.expiry = expires_ms.map(Expiry::AtMs);
        write.condition = condition.clone();
        Command::Write(write)
    };
    let update = |mut update: UpdateCommand, expires_ms: Option<u64>| {
        update.expiry = expires_ms.map(Expiry::AtMs);
        update.condition = condition.clone();
        Command::Update(update)
    };
    let mut command = match call {
        Call::Read => Command::Read(ReadCommand::new(key)),
        Call::Put { number: number @ ..0, expires_ms } => {
            write(Some(format!("text{number}").into()), expires_ms)
        }
        Call::Put { number, expires_ms } => write(Some(number.to_string().into()), expires_ms),
        Call::Delete => write(None, None),
        Call::Add { by, expires_ms } => update(UpdateCommand::add(key.clone(), by), expires_ms),
        Call::Expire { expires_ms } => update(UpdateCommand::expire(key.clone(), None), expires_ms),
    };
    *command.options_mut().expect("it is a client's") = options;
    command
}

fn number(value: &[u8]) -> Option<i64> {
    str::from_utf8(value).ok()?.trim_start_matches("text").parse().ok()
}

/// What a reply tells the client; `None` if it is no reply to `call`.
fn told(reply: &Result<Reply, NoReply>, call: Call) -> Option<Told> {
    let written = |reply: &WriteReply, number| Told::Written {
        version: reply.receipt.version,
        expires_ms: reply.expires_ms,
        number,
    };
    Some(match (reply, call) {
        (Ok(Reply::Read(read)), Call::Read) => Told::Read(match &read.receipt.found {
            Some(record) if !record.is_tombstone() => {
                let version = Some(record.version);
                let expires_ms = record.expires_ms;
                Some(Value { number: number(record.value.as_ref()?)?, version, expires_ms })
            }
            _ => None,
        }),
        (Ok(Reply::Written(reply)), Call::Put { number, .. }) => written(reply, Some(number)),
        (Ok(Reply::Written(reply)), Call::Delete) => written(reply, None),
        (Ok(Reply::Updated(reply)), Call::Add { .. }) => {
            written(&reply.written, Some(number(reply.value.as_ref()?)?))
        }
        (Ok(Reply::Updated(reply)), Call::Expire { .. }) => written(&reply.written, None),
        (Ok(Reply::NotUpdated(UpdateError::NotFound)), Call::Expire { .. }) => Told::NotFound,
        (Ok(Reply::NotUpdated(UpdateError::NotAnInteger)), Call::Add { .. }) => Told::NotAnInteger,
        (&Ok(Reply::ConditionFailed { current }), _) => Told::ConditionFailed { current },
        (Ok(Reply::WriteFailed { failure, version, .. }), _) => match failure.error.outcome() {
            Outcome::Rejected => Told::Rejected,
            Outcome::Indeterminate => Told::Unknown { version: *version },
        },
        (Ok(Reply::Rejected(_)) | Err(NoReply::Unreachable), _)
        | (Ok(Reply::ReadFailed(_)) | Err(NoReply::Lost), Call::Read) => Told::Rejected,
        (Err(NoReply::Lost), _) => Told::Unknown { version: None },
        _ => return None,
    })
}
