//! Clients that write with contexts, among plain, conditional and expiring writes of the same keys.

mod check;

use std::{collections::BTreeMap, time::Duration};

use quorate_node::{
    Command, Condition, Consistency, Expiry, ListCommand, ReadCommand, Rejection, Replicas, Reply,
    RequestOptions, Siblings, WriteCommand,
};
use quorate_quorum::Outcome;
use quorate_record::{
    Key, MAX_SIBLINGS, MediaType, Record, SiblingSet, internal::STRIPPED_EXPIRY_MS,
};

pub(crate) use self::check::Tolerance;
use self::check::{Ending, History, Read, Write};
use super::Actor;
use crate::{
    CommandResult, Deadline, NoReply, Random, World, expiries::ClockHistory, network::micros,
};

const PREFIX: &str = "cart";
const CLIENTS: usize = 4;
const TIMEOUT: Duration = Duration::from_secs(2);

/// The clients of a run. The default has none, and sends only the requests of a script.
#[derive(Default)]
pub(crate) struct Carts {
    clients: Vec<Client>,
    mix: Mix,
    open: BTreeMap<u64, Open>,
    histories: BTreeMap<Key, History>,
    /// The results of all reads of each key, oldest first.
    seen: BTreeMap<Key, Vec<Siblings>>,
    values: u64,
}

struct Client {
    random: Random,
    next_us: Option<u64>,
}

/// The shares of requests, which each seed draws.
#[derive(Clone, Copy, Debug, Default)]
struct Mix {
    keys: u64,
    think_us: u64,
    /// Writes without a context.
    plain: f64,
    /// Writes whose context has seen nothing.
    blind: f64,
    deletes: f64,
    /// Requests that need one replica or accept fallbacks.
    weak: f64,
}

struct Open {
    client: Option<usize>,
    start_us: u64,
    /// Whether the request needs a majority of the owners.
    is_strict: bool,
    request: Request,
}

enum Request {
    Read {
        key: Key,
    },
    /// A write, with its index in the key's history.
    Write {
        key: Key,
        index: usize,
    },
    List,
}

/// Whether these clients use a key.
pub(crate) fn is_cart(key: &Key) -> bool {
    key.as_bytes().starts_with(PREFIX.as_bytes())
}

impl Actor for Carts {
    fn next_us(&self) -> Option<u64> {
        self.clients.iter().filter_map(|client| client.next_us).min()
    }

    fn act(&mut self, world: &mut World) {
        for number in 0..self.clients.len() {
            let client = &mut self.clients[number];
            if client.next_us.take_if(|at_us| *at_us <= world.now_us()).is_some() {
                let mut random = Random::stream(client.random.number(), "request");
                let node = random.index(world.nodes());
                let command = self.draw(&mut random);
                self.submit(Some(number), node, command, world);
            }
        }
    }

    fn take_result(&mut self, result: &CommandResult, world: &mut World) -> bool {
        let Some(Open { client, start_us, is_strict, request }) = self.open.remove(&result.request)
        else {
            return false;
        };
        world.check_accepted_as_valid(result);
        if let Some(client) = client.and_then(|number| self.clients.get_mut(number)) {
            // A long pause lets a deleted key be purged.
            let think_us = if client.random.chance(0.02) { 3_000_000 } else { self.mix.think_us };
            client.next_us = Some(world.now_us() + client.random.below(think_us));
        }
        let during_us = start_us..micros(result.at);
        match (request, &result.reply) {
            (Request::Write { key, index }, reply) => {
                let history = self.histories.get_mut(&key).expect("it was submitted");
                let write = &mut history.writes[index];
                write.ending = ending(reply, is_strict, during_us.end, world);
                if let Ok(Reply::Written(written)) = reply {
                    write.expires_ms = written.expires_ms;
                }
            }
            (Request::Read { key }, Ok(Reply::Read(reply))) => {
                let siblings = *reply.siblings.clone().expect("the read has asked for them");
                match siblings.values.len() {
                    0 | 1 => {}
                    2..=MAX_SIBLINGS => world.coverage().count("state: siblings read"),
                    _ => world.coverage().count("state: siblings merged beyond their limit"),
                }
                let values = siblings.values.iter().map(|it| (it.value.clone(), it.version));
                let read = Read { during_us, is_strict, values: values.collect() };
                self.histories.entry(key.clone()).or_default().reads.push(read);
                self.seen.entry(key).or_default().push(siblings);
            }
            (Request::List, Ok(Reply::Listed(list))) if list.is_complete => {
                for (key, history) in &mut self.histories {
                    let is_listed = list.keys.iter().any(|(listed, _)| listed == key);
                    history.lists.push((during_us.clone(), is_listed));
                }
            }
            _ => {}
        }
        true
    }

    fn stop(&mut self) {
        self.clients.clear();
    }
}

impl Carts {
    pub(crate) fn new(seed: u64, world: &World) -> Self {
        let mut random = Random::stream(seed, "carts");
        let mix = Mix {
            keys: *random.pick(&[1, 2, 5]),
            think_us: *random.pick(&[40_000, 150_000, 600_000]),
            plain: *random.pick(&[0.0, 0.05, 0.3]),
            blind: *random.pick(&[0.05, 0.05, 0.3, 0.98]),
            deletes: *random.pick(&[0.05, 0.3, 0.6]),
            weak: *random.pick(&[0.0, 0.3, 0.9]),
        };
        let client = |number| {
            let random = Random::stream(seed, &format!("cart client {number}"));
            Client { random, next_us: Some(world.now_us()) }
        };
        Self { clients: (0..CLIENTS).map(client).collect(), mix, ..Self::default() }
    }

    pub(crate) fn key(number: u64) -> Key {
        Key::new(format!("{PREFIX}{number}")).expect("a short key")
    }

    pub(crate) fn are_answered(&self) -> bool {
        self.open.is_empty()
    }

    fn draw(&mut self, random: &mut Random) -> Command {
        let key = Self::key(random.below(self.mix.keys));
        let is_weak = random.chance(self.mix.weak);
        let mut command = match random.below(100) {
            0..3 => return Command::List(list()),
            3..40 => Command::Read(read(key)),
            _ => Command::Write(self.draw_write(key, random)),
        };
        let has_condition = matches!(&command, Command::Write(it) if it.condition.is_some());
        let is_write = matches!(command, Command::Write(_));
        let options = command.options_mut().expect("it is a client's command");
        if has_condition || random.chance(self.mix.plain / 2.0) {
            options.consistency = Some(Consistency::Atomic);
        } else if is_weak && (is_write || random.chance(0.3)) {
            options.consistency = None;
            options.sloppy = Some(true);
            let one = random.chance(0.4).then_some(Replicas::Count(1));
            options.r = one;
            options.w = one;
        }
        command
    }

    fn draw_write(&mut self, key: Key, random: &mut Random) -> WriteCommand {
        let reads = self.seen.get(&key).map_or(&[][..], Vec::as_slice);
        let age = *random.pick(&[0, 0, 0, 1, 2, 20]);
        let read = reads.iter().rev().nth(age).cloned().unwrap_or_default();
        let mut write = self.write(key, random.chance(self.mix.deletes));
        write.media_type = MediaType::new("text/plain").filter(|_| random.chance(0.2));
        if !random.chance(self.mix.plain) {
            let context = (!random.chance(self.mix.blind)).then_some(read.context);
            write.context = Some(context.unwrap_or_default());
            return write;
        }
        if random.chance(0.4) {
            let known = read.values.first().map(|it| Condition::AnyOf(vec![it.version]));
            write.condition = Some(known.unwrap_or(Condition::Absent));
        }
        if write.value.is_some() && random.chance(0.4) {
            write.expiry = Some(Expiry::AfterMs(random.within(10..=1_500)));
        }
        write
    }

    /// A delete, or the write of a new value, with a strict majority and without a context.
    pub(crate) fn write(&mut self, key: Key, is_delete: bool) -> WriteCommand {
        self.values += 1;
        let value = (!is_delete).then(|| format!("item {}", self.values).into());
        let mut write = WriteCommand::new(key, value);
        write.options = strict();
        write
    }

    /// The result of the last read of a key.
    #[cfg(any(test, feature = "planted-bugs"))]
    pub(crate) fn last_read(&self, key: &Key) -> Siblings {
        self.seen.get(key).and_then(|reads| reads.last()).cloned().unwrap_or_default()
    }

    pub(crate) fn submit(
        &mut self,
        client: Option<usize>,
        node: usize,
        command: Command,
        world: &mut World,
    ) {
        let start_us = world.now_us();
        let request = match &command {
            Command::Read(read) => Request::Read { key: read.key.clone() },
            Command::Write(write) => {
                let saw = write.context.as_ref().map(|context| {
                    let reads = self.seen.get(&write.key).into_iter().flatten();
                    // Reads with the same context differ only in values that have been replaced or have expired.
                    let reads = reads.filter(|read| read.context == *context);
                    reads.flat_map(|read| &read.values).map(|it| it.value.clone()).collect()
                });
                let value = write.value.clone();
                let ending = Ending::Unknown;
                let writes = &mut self.histories.entry(write.key.clone()).or_default().writes;
                writes.push(Write { value, saw, expires_ms: None, start_us, ending });
                Request::Write { key: write.key.clone(), index: writes.len() - 1 }
            }
            _ => Request::List,
        };
        let options = *command.options().expect("it is a client's command");
        let timeout = options.timeout.unwrap_or(TIMEOUT);
        let is_strict = options.consistency.is_some();
        let id = world.submit_with_deadline(node, command, Deadline::after(timeout));
        self.open.insert(id, Open { client, start_us, is_strict, request });
    }

    /// Checks the invariant `siblings` for every read, and for the records that the owners have converged to.
    pub(crate) fn judge(&self, tolerance: Tolerance, clocks: &ClockHistory, world: &mut World) {
        for (key, history) in &self.histories {
            let records = world.owners_of(key).into_iter().filter_map(|it| world.record(it, key));
            let last = records.reduce(Record::merge).as_ref().map(SiblingSet::from);
            let last = last.iter().flat_map(SiblingSet::siblings);
            // An expired value that compaction has stripped has only a hash left, which no client can read.
            let last = last
                .filter(|it| it.expires_ms != Some(STRIPPED_EXPIRY_MS))
                .map(|it| (it.value, it.version));
            let last =
                Read { during_us: u64::MAX..u64::MAX, is_strict: true, values: last.collect() };
            if let Some(what) = history.violation(&last, world.plain_writes(key), tolerance, clocks)
            {
                world.remark(|| format!("{key}: {history:#?}"));
                world.breaks_about(key, format!("[siblings] {key}: {what}"));
            }
        }
    }
}

fn ending(
    reply: &Result<Reply, NoReply>,
    is_strict: bool,
    at_us: u64,
    world: &mut World,
) -> Ending {
    match reply {
        Ok(Reply::Written(written)) => {
            Ending::Acknowledged { at_us, version: written.receipt.version, is_strict }
        }
        Ok(Reply::WriteFailed { failure, .. })
            if failure.error.outcome() == Outcome::Indeterminate =>
        {
            Ending::Unknown
        }
        Err(NoReply::Lost) => Ending::Unknown,
        Ok(Reply::ConditionFailed { .. }) => Ending::ConditionFailed { at_us },
        Ok(Reply::Rejected(Rejection::TooManySiblings(_))) => {
            world.coverage().count("state: too many siblings");
            Ending::Rejected
        }
        _ => Ending::Rejected,
    }
}

fn strict() -> RequestOptions {
    RequestOptions {
        consistency: Some(Consistency::Quorum),
        timeout: Some(TIMEOUT),
        ..RequestOptions::default()
    }
}

/// A read of all values of a key, from a strict majority.
pub(crate) fn read(key: Key) -> ReadCommand {
    let mut read = ReadCommand::new(key);
    read.siblings = true;
    read.options = strict();
    read
}

fn list() -> ListCommand {
    let mut list = ListCommand::new(PREFIX.into());
    list.options = strict();
    list
}
