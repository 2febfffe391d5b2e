//! A few keys with collections of one type, their history, and the random commands that clients send for them.

use quorate_node::Expiry;
use quorate_record::{Key, Version};
use quorate_redis::Database;

use super::{
    PREFIX,
    history::{Form, Op, Told},
    model::{Call, KEYS, Kind, MOVED, Word},
};
use crate::{
    Random, World,
    actors::{
        linearization::{self, MAX_OPS, Operation, Role},
        swaps::{MAX_STEPS, Verdict},
    },
    expiries::ClockHistory,
    name,
};

/// Leaves room for the reads at the end of a run.
const OPS_PER_GROUP: usize = MAX_OPS - 24;
/// Each operation with an unknown outcome can double the time of the search.
const MAX_UNKNOWN: usize = 5;
/// An element of a list that may occur several times.
const REPEATED: &str = "again";

pub(super) struct Group {
    pub(super) keys: [Key; KEYS],
    pub(super) kind: Kind,
    pub(super) ops: Vec<Op>,
    /// Whether collections move between the keys.
    pub(super) has_moves: bool,
    pub(super) has_final_read: bool,
    /// The chance that a request has several commands or keys.
    transactions: f64,
    /// The chance that a request replaces or deletes a collection.
    overwrites: f64,
    /// The forms of those requests.
    overwrite_forms: &'static [Form],
    /// The number of different members, or of the elements that indexes can reach.
    size: u64,
    /// The number of elements that were pushed.
    pushed: u64,
    /// Whether each key may have a string, with which most commands fail.
    has_string: [bool; KEYS],
    /// The version that the latest read of each key has found.
    versions: [Option<Version>; KEYS],
    /// The cursor of each key's scan; `None` while a step is open.
    cursors: [Option<Word>; KEYS],
}

impl Group {
    /// The type depends only on `number`, so that the clients after a restore can continue with the same keys.
    pub(super) fn new(number: usize, random: &mut Random) -> Self {
        let key = |place: usize| {
            let database =
                Database::all().nth(usize::from(place == MOVED)).expect("there are more");
            let name = format!("{PREFIX}{number}/{}", place % MOVED);
            database.stored_key(&name.into()).expect("a short key")
        };
        let forms: [&[Form]; 4] = [
            &[Form::Redis],
            &[Form::Redis, Form::Http],
            &[Form::Redis, Form::Http, Form::Plain],
            &[Form::Redis, Form::Plain, Form::Sibling, Form::Sibling],
        ];
        Self {
            keys: std::array::from_fn(key),
            kind: [Kind::List, Kind::Hash, Kind::SortedSet, Kind::List, Kind::Set][number % 5],
            ops: Vec::new(),
            has_moves: random.chance(0.6),
            has_final_read: false,
            transactions: *random.pick(&[0.05, 0.2, 0.6]),
            overwrites: *random.pick(&[0.0, 0.02, 0.08]),
            overwrite_forms: forms[random.index(forms.len())],
            size: *random.pick(&[12, 40, 150]),
            pushed: 0,
            has_string: [false; KEYS],
            versions: [None; KEYS],
            cursors: std::array::from_fn(|_| Some("0".into())),
        }
    }

    pub(super) fn is_used_up(&self) -> bool {
        let is_unknown = |op: &&Op| {
            op.end_us < u64::MAX && matches!(op.role(), Role::Unknown | Role::Repeatable)
        };
        self.ops.len() >= OPS_PER_GROUP || self.ops.iter().filter(is_unknown).count() >= MAX_UNKNOWN
    }

    /// Adds an operation that starts now. Returns its index.
    pub(super) fn begin(
        &mut self,
        node: usize,
        form: Form,
        calls: Vec<Call>,
        world: &World,
    ) -> usize {
        let node = name(node);
        let start_us = world.now_us();
        let end_us = u64::MAX;
        let has_tiny_limits = !world.config.transaction_bytes.is_empty();
        self.ops.push(Op {
            node,
            start_us,
            end_us,
            calls,
            form,
            watch: None,
            told: Told::Unknown,
            has_tiny_limits,
        });
        self.ops.len() - 1
    }

    /// Notes the outcome of an operation.
    pub(super) fn end(&mut self, index: usize, told: Told, end_us: u64) {
        let op = &mut self.ops[index];
        for (place, call) in op.calls.iter().enumerate() {
            let seen = if let Told::Done(results) = &told { Some(&results[place]) } else { None };
            let key = call.keys[0];
            if call.is_scan() {
                let next = seen.and_then(|it| it.words.as_ref()?.first());
                let next = next.filter(|it| it.parse::<u64>().is_ok());
                self.cursors[key] = Some(next.unwrap_or(&call.args[0]).clone());
            } else if !call.is_write() {
                self.versions[key] = seen.and_then(|it| it.version).or(self.versions[key]);
            }
        }
        op.told = told;
        op.end_us = end_us;
    }

    /// Searches for a linearization. Sibling sets have none, so the history ends when a write with a context may have made one.
    pub(super) fn check(&self, clocks: &ClockHistory) -> Verdict {
        let siblings =
            self.ops.iter().find(|it| it.form == Form::Sibling && it.told != Told::Rejected);
        let end_us = siblings.map_or(u64::MAX, |it| it.start_us);
        let cut = |op: &Op| match op.told {
            Told::Done(_) | Told::WatchFailed if op.end_us >= end_us => {
                Op { told: Told::Unknown, ..op.clone() }
            }
            _ => op.clone(),
        };
        let ops = Vec::from_iter(self.ops.iter().filter(|it| it.start_us < end_us).map(cut));
        linearization::search(&ops, clocks, MAX_STEPS)
    }
}

/// Random requests.
impl Group {
    /// Begins a request, which may set `expiry`.
    pub(super) fn draw(
        &mut self,
        node: usize,
        expiry: Option<Expiry>,
        world: &World,
        random: &mut Random,
    ) -> usize {
        let key = self.pick_key(random);
        let (form, calls) = match (expiry, random.index(100)) {
            _ if self.has_string[key] || random.chance(self.overwrites) => {
                self.overwrite(key, random)
            }
            (Some(Expiry::AtMs(ms)), _) => {
                (Form::Redis, vec![Call::new("PEXPIREAT", &[key], &ms.to_string())])
            }
            (_, 0..6) => (Form::Http, vec![Call::new("GET", &[key], "")]),
            (_, 6..9) => (Form::Http, Self::read_all()),
            (_, 9..18) => (Form::Redis, vec![Call::new("WATCH", &[key], "")]),
            (_, 18..30) if self.kind != Kind::List && self.cursors[key].is_some() => {
                (Form::Redis, vec![self.scan(key, random)])
            }
            _ => self.commands(key, random),
        };
        let may_watch = matches!(form, Form::Redis | Form::Script(_))
            && calls.iter().all(|it| it.name != "WATCH" && !it.is_scan());
        let index = self.begin(node, form, calls, world);
        let watched = if random.chance(self.transactions) { self.pick_key(random) } else { key };
        if may_watch && random.chance(0.4) {
            self.ops[index].watch = self.versions[watched].take().map(|it| (watched, it));
        }
        index
    }

    fn read_all() -> Vec<Call> {
        (0..KEYS).map(|key| Call::new("GET", &[key], "")).collect()
    }

    /// A key of the first database.
    pub(super) fn pick_key(&self, random: &mut Random) -> usize {
        *random.pick(&[0, 0, 0, 0, 1, 1, 2])
    }

    fn overwrite(&mut self, key: usize, random: &mut Random) -> (Form, Vec<Call>) {
        let form = *random.pick(self.overwrite_forms);
        self.has_string[key] = !self.has_string[key] && random.chance(0.5);
        let call = if self.has_string[key] {
            Call::new("SET", &[key], &format!("text{}", self.ops.len()))
        } else {
            Call::new("DEL", &[key], "")
        };
        (form, vec![call])
    }

    fn commands(&mut self, key: usize, random: &mut Random) -> (Form, Vec<Call>) {
        let form = if random.chance(0.25) { Form::Script(random.index(3)) } else { Form::Redis };
        if !random.chance(self.transactions) {
            return (form, vec![self.command(key, random)]);
        }
        if self.has_moves && random.chance(0.15) {
            let keys = if random.chance(0.5) { [0, MOVED] } else { [MOVED, 0] };
            return (
                Form::Redis,
                vec![Call::new("MOVE", &keys, if keys[0] == 0 { "1" } else { "0" })],
            );
        }
        let count = 1 + random.index(3);
        let call = |_| match (self.pick_key(random), random.chance(0.4)) {
            (key, true) => self.command_of_two_keys(key, random),
            (key, false) => self.command(key, random),
        };
        (form, (0..count).map(call).collect())
    }

    fn command_of_two_keys(&mut self, key: usize, random: &mut Random) -> Call {
        let keys = [key, (key + 1 + random.index(MOVED - 1)) % MOVED];
        match (self.kind, random.index(4)) {
            (_, 0 | 1) if self.has_moves => Call::new("RENAME", &keys, ""),
            (Kind::List, 0..3) => Call::new("LMOVE", &keys, "LEFT RIGHT"),
            (Kind::Set, 0 | 2) => Call::new("SMOVE", &keys, &self.member(random)),
            (Kind::Set, 1) => Call::new("SUNIONSTORE", &[keys[1], key, keys[1]], ""),
            _ => Call::new("COPY", &keys, "REPLACE"),
        }
    }

    /// A command on one key. Most add elements.
    fn command(&mut self, key: usize, random: &mut Random) -> Call {
        let size = self.size.cast_signed();
        let count = *random.pick(&[1, 1, 3, 8, 24]);
        let index = random.below(2 * self.size).cast_signed() - size;
        let score = random.below(100);
        let width = *random.pick(&[2, 10, 50]);
        let indexes = format!("{index} {}", index + count);
        let scores = format!("{score} {}", score + width);
        let (name, args) = match (self.kind, random.index(20)) {
            (Kind::List, 0..7) => ("RPUSH", self.elements(count, random)),
            (Kind::List, 7..9) => ("LPUSH", self.elements(count, random)),
            (Kind::List, 9 | 10) => ("LPOP", count.to_string()),
            (Kind::List, 11) => ("RPOP", count.to_string()),
            (Kind::List, 12) => ("LTRIM", format!("{count} {}", -1 - index.abs() / 8)),
            (Kind::List, 13) => ("LSET", format!("{index} {}", self.element(random))),
            (Kind::List, 14) => ("LINSERT", format!("BEFORE {REPEATED} {}", self.element(random))),
            (Kind::List, 15) => ("LREM", format!("0 {REPEATED}")),
            (Kind::List, 16) => ("LLEN", String::new()),
            (Kind::List, 17) => ("LINDEX", index.to_string()),
            (Kind::List, _) => ("LRANGE", indexes),
            (Kind::Hash, 0..9) => ("HSET", self.elements(count, random)),
            (Kind::Hash, 9..13) => ("HDEL", self.members(count, random)),
            (Kind::Hash, 13..15) => ("HINCRBY", format!("{} {score}", self.member(random))),
            (Kind::Hash, 15) => ("HLEN", String::new()),
            (Kind::Hash, 16) => ("HGETALL", String::new()),
            (Kind::Hash, _) => ("HMGET", self.members(count, random)),
            (Kind::Set, 0..10) => ("SADD", self.members(count, random)),
            (Kind::Set, 10..15) => ("SREM", self.members(count, random)),
            (Kind::Set, 15) => ("SCARD", String::new()),
            (Kind::Set, 16) => ("SMEMBERS", String::new()),
            (Kind::Set, _) => ("SMISMEMBER", self.members(count, random)),
            (_, 0..9) => ("ZADD", self.elements(count, random)),
            (_, 9) => ("ZREM", self.members(count, random)),
            (_, 10) => ("ZINCRBY", format!("{width} {}", self.member(random))),
            (_, 11) => ("ZPOPMIN", count.to_string()),
            (_, 12) => ("ZREMRANGEBYSCORE", scores),
            (_, 13) => ("ZREMRANGEBYRANK", indexes),
            (_, 14) => ("ZCARD", String::new()),
            (_, 15) => ("ZCOUNT", scores),
            (_, 16 | 17) => ("ZRANK", self.member(random)),
            (_, _) => ("ZRANGE", format!("{indexes} WITHSCORES")),
        };
        Call::new(name, &[key], &args)
    }

    fn scan(&mut self, key: usize, random: &mut Random) -> Call {
        let name = match self.kind {
            Kind::Hash => "HSCAN",
            Kind::Set => "SSCAN",
            _ => "ZSCAN",
        };
        let cursor = self.cursors[key].take().expect("no step is open");
        Call::new(name, &[key], &format!("{cursor} COUNT {}", random.pick(&[3, 10, 30])))
    }

    fn elements(&mut self, count: i64, random: &mut Random) -> String {
        Vec::from_iter((0..count).map(|_| self.element(random))).join(" ")
    }

    /// The arguments that add one element.
    fn element(&mut self, random: &mut Random) -> String {
        self.pushed += 1;
        match self.kind {
            Kind::Hash => format!("{} {}", self.member(random), self.pushed),
            Kind::SortedSet => format!("{} {}", random.below(100), self.member(random)),
            _ if random.chance(0.1) => REPEATED.to_owned(),
            _ => element_name(self.pushed),
        }
    }

    fn members(&self, count: i64, random: &mut Random) -> String {
        Vec::from_iter((0..count).map(|_| self.member(random))).join(" ")
    }

    fn member(&self, random: &mut Random) -> String {
        element_name(random.below(self.size))
    }
}

/// Some names are longer than a leaf.
fn element_name(number: u64) -> String {
    format!("e{number:0width$}", width = if number % 37 == 36 { 70 } else { 0 })
}
