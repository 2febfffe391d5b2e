//! The blocking commands, and the non-blocking forms as which they run (`docs/design/redis.md`).

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use quorate_tree::StreamId;

use crate::{
    Command, Database, Environment, Family, Operation, Reply, ValueType,
    demand::{Demand, WaitedKey},
    error::{self, CommandError},
    family::{
        keys::{self, KeySet},
        stream::read::{Position, Read},
    },
    float::{self, Extended},
    integer,
};

/// The maximum number of keys that one command waits for.
const MAX_KEYS: usize = 1_024;

/// A blocking command with valid arguments.
#[derive(Debug)]
pub struct Blocking {
    pub(crate) command: Command,
    pub(crate) database: Database,
    /// `None` if it waits forever.
    pub(crate) timeout: Option<Duration>,
    non_blocking: Command,
}

impl Blocking {
    /// The session has checked the keys.
    pub(crate) fn new(command: Command, database: Database) -> Result<Self, Reply> {
        let (non_blocking, timeout) = parse(&command)?;
        if command.has_more_keys_than(MAX_KEYS) {
            let limit = format!("a command can wait for at most {MAX_KEYS} keys");
            return Err(Reply::store_error(limit));
        }
        Ok(Self { command, database, timeout, non_blocking })
    }

    /// The keys that can end the wait, without repetitions.
    pub(crate) fn waited_keys(&self) -> Vec<WaitedKey> {
        let read = self.stream_read();
        let demand = |name: &Bytes| match (&read, self.non_blocking.spec().name()) {
            (Some(read), _) => stream_demand(read, name),
            (_, "lmpop") => Demand::elements(ValueType::List, self.pop_count()),
            (_, "zmpop") => Demand::elements(ValueType::SortedSet, self.pop_count()),
            _ => Demand::elements(ValueType::List, 1),
        };
        let stored = |name| self.database.stored_key(name).expect("the session has checked it");
        let is_transaction = self.command.needs_transaction();
        let waited =
            |name| WaitedKey::new(stored(name), demand(name).with_transaction(is_transaction));
        let mut keys = Vec::from_iter(self.waited_names().map(waited));
        keys.shrink_to_fit();
        keys
    }

    /// The command to run, given the current state of the [waited keys](Self::waited_keys).
    pub(crate) fn attempt(&self, keys: &[WaitedKey]) -> Command {
        if let Some(read) = self.stream_read() {
            return self.stream_attempt(&read, keys);
        }
        let names = self.waited_names().zip(keys).filter(|(_, it)| !it.demand.is_ignored());
        let names: Vec<_> = names.map(|(name, _)| name.clone()).collect();
        if names.is_empty() || names.len() == keys.len() {
            return self.non_blocking.clone();
        }
        let name = self.non_blocking.args()[0].clone();
        multi_pop(name, &names, self.pop_options()).expect("it has the original's arguments")
    }

    /// The reply for the client, given that to an [attempt](Self::attempt); `None` if that has found nothing.
    pub(crate) fn reply(&self, reply: Reply, keys: &[WaitedKey]) -> Option<Reply> {
        if matches!(reply, Reply::Error(_)) {
            return keys.iter().find_map(|it| it.demand.loss()).or(Some(reply));
        }
        (!matches!(reply, Reply::Null | Reply::NullArray)).then(|| convert(&self.command, reply))
    }

    fn stream_read(&self) -> Option<Read<'_>> {
        (self.command.spec().family() == Family::Stream).then(|| Read::parse(&self.command).ok())?
    }

    /// Replaces each `$` with the id at which the wait has begun, and leaves out the keys that have got another type.
    fn stream_attempt(&self, read: &Read<'_>, keys: &[WaitedKey]) -> Command {
        let demands =
            BTreeMap::from_iter(self.waited_names().zip(keys.iter().map(|it| &it.demand)));
        let streams =
            read.keys.iter().zip(read.ids).filter(|(name, _)| !demands[name].is_ignored());
        let (names, ids): (Vec<_>, Vec<_>) = streams
            .map(|(name, id)| {
                let end = demands[name].end().filter(|_| id == "$");
                (name.clone(), end.map_or_else(|| id.clone(), |it| it.to_string().into()))
            })
            .unzip();
        if names.is_empty() {
            return self.command.clone();
        }
        let options = &self.command.args()[..self.command.args().len() - 2 * read.keys.len()];
        Command::new([options, &names, &ids].concat()).expect("it has the original's options")
    }

    fn waited_names(&self) -> impl Iterator<Item = &Bytes> {
        let is_move = matches!(self.non_blocking.spec().name(), "lmove" | "rpoplpush");
        let mut seen = BTreeSet::new();
        let names = self.command.keys().take(if is_move { 1 } else { usize::MAX });
        names.filter(move |name| seen.insert(*name))
    }

    /// The arguments after the keys of `LMPOP` or `ZMPOP`.
    fn pop_options(&self) -> &[Bytes] {
        let args = self.non_blocking.args();
        &args[2 + integer::parse(&args[1]).map_or(0, integer::magnitude)..]
    }

    fn pop_count(&self) -> usize {
        self.pop_options().get(2).and_then(|it| integer::parse(it)).map_or(1, integer::magnitude)
    }
}

/// A stream may be named several times, each with its own id.
fn stream_demand(read: &Read<'_>, name: &Bytes) -> Demand {
    let ids = read.keys.iter().zip(read.ids).filter(|(key, _)| *key == name).map(|(_, id)| id);
    if let Some((group, _)) = read.group {
        return Demand::undelivered(group.clone(), read.count.saturating_mul(ids.count()));
    }
    let mut lowest_id = StreamId::MAX;
    let mut needs_end = false;
    for id in ids {
        match read.position(id) {
            Ok(Position::After(id)) => lowest_id = lowest_id.min(id),
            _ => needs_end = true,
        }
    }
    Demand::entries_after(lowest_id, needs_end)
}

/// Executes a blocking command in a transaction or a script, where it does not wait.
pub(crate) fn execute(keys: &mut dyn KeySet, command: &Command) -> Result<Reply, CommandError> {
    let (non_blocking, _) = parse(command)?;
    keys::execute(keys, &non_blocking).map(|reply| convert(command, reply))
}

/// Checks the arguments, and returns the non-blocking form and the timeout.
fn parse(command: &Command) -> Result<(Command, Option<Duration>), Reply> {
    if command.spec().family() == Family::Stream {
        // Its handler ignores the option `BLOCK`.
        return Ok((command.clone(), Read::parse(command)?.block.filter(|it| !it.is_zero())));
    }
    let name = command.spec().name();
    let args = &command.args()[1..];
    let (last, leading) = args.split_last().expect("it has a timeout");
    let pop =
        |name: &'static str, end: &'static str| multi_pop(name.into(), leading, &[end.into()]);
    let without_b = |args: &[Bytes]| Command::new([&[name[1..].into()], args].concat());
    let (non_blocking, timeout) = match name {
        "blpop" => (pop("lmpop", "left")?, last),
        "brpop" => (pop("lmpop", "right")?, last),
        "bzpopmin" => (pop("zmpop", "min")?, last),
        "bzpopmax" => (pop("zmpop", "max")?, last),
        "blmpop" | "bzmpop" => (without_b(&args[1..])?, &args[0]),
        _ => (without_b(leading)?, last),
    };
    check_arguments(&non_blocking)?;
    Ok((non_blocking, parse_timeout(timeout)?))
}

fn multi_pop(name: Bytes, keys: &[Bytes], options: &[Bytes]) -> Result<Command, Reply> {
    Command::new([&[name, keys.len().to_string().into()], keys, options].concat())
}

/// A pop whose keys are all absent fails only if an argument is invalid.
fn check_arguments(pop: &Command) -> Result<(), Reply> {
    let mut operation = Operation::empty(Bytes::new());
    operation.commands.push(pop.clone());
    match operation.apply(None, &Environment::new(0, 0))?.replies.pop() {
        Some(error @ Reply::Error(_)) => Err(error),
        _ => Ok(()),
    }
}

/// Parses seconds. Like Redis, it rounds up to milliseconds, and takes a number that overflows for negative.
fn parse_timeout(text: &[u8]) -> Result<Option<Duration>, Reply> {
    let seconds = Extended::parse(text).and_then(|_| float::parse_score_bound(text));
    let seconds = seconds.ok_or(error::fixed("ERR timeout is not a float or out of range"))?;
    let ms = (seconds * 1e3).ceil();
    if ms < 0.0 || ms > i64::MAX as f64 {
        return Err(error::fixed("ERR timeout is negative"));
    }
    Ok((ms > 0.0).then(|| Duration::from_secs_f64(ms / 1e3)))
}

/// Converts the reply to the non-blocking form. The commands that pop one element have a flat array.
fn convert(command: &Command, mut reply: Reply) -> Reply {
    if matches!(command.spec().name(), "blpop" | "brpop" | "bzpopmin" | "bzpopmax")
        && let Reply::Array(items) = &mut reply
    {
        while let Some(Reply::Array(nested)) = items.last_mut() {
            let nested = std::mem::take(nested);
            items.pop();
            items.extend(nested);
        }
    }
    reply
}
