//! Reads a large collection in parts, so that the server is never blocked for long and needs no memory for a copy.
//!
//! That is not atomic. A scan still returns every item that exists throughout, but the positions in a list shift when its front changes.

mod stream;

use quorate_redis::ValueType;
use quorate_tree::internal::{Item, Kind, MAX_ELEMENT_BYTES};
use redis::{Cmd, Value, cmd};

use super::{ABSENT, Reading, RemoteValue, Source, expiry};
use crate::{
    TransferError,
    collection::{Assembled, Assembler, AssemblyError, sorter::ItemSorter},
    redis::{
        RemoteKey,
        clock::ClusterClock,
        error::{MigrationError, Result},
        server::{
            collection_kind, command, error_code, error_text, is_unavailable, length_command,
            number,
            size::{ASSUMED_ELEMENT_BYTES, FIRST_SAMPLES, memory_usage},
        },
    },
};

/// The number of items in one reply.
const MAX_STEP_ITEMS: u64 = 4_096;
/// A list of up to this size that keeps changing is read with one command.
const MAX_WHOLE_BYTES: u64 = 32 << 20;

/// Why a collection has not been read.
enum Failure {
    /// Only this key is affected.
    Key(String),
    /// The positions of the list may have shifted.
    Shifted,
    Migration(MigrationError),
}

type Step<T> = std::result::Result<T, Failure>;

#[derive(Clone, Copy)]
enum Pace {
    InParts,
    /// With one command, which needs a list of up to [`MAX_WHOLE_BYTES`].
    AtOnce,
}

/// One attempt to read a collection.
struct Reader<'a> {
    source: &'a mut Source,
    key: &'a RemoteKey,
    kind: Kind,
    items: ItemSorter,
    /// Whether the server may have fields that expire.
    has_field_expiry: bool,
}

impl From<MigrationError> for Failure {
    fn from(error: MigrationError) -> Self {
        Self::Migration(error)
    }
}

impl From<AssemblyError> for Failure {
    fn from(error: AssemblyError) -> Self {
        match error {
            AssemblyError::Scratch(error) => Self::Migration(TransferError::Spool(error).into()),
            AssemblyError::Invalid(_) => Self::Key(error.to_string()),
        }
    }
}

impl Source {
    pub(super) fn read_large(&mut self, key: &RemoteKey, clock: ClusterClock) -> Result<Reading> {
        // Without `WATCH`, only the positions of a list are checked.
        self.server.request(Some(key.database), &[command("WATCH", &[&key.name])])?;
        let reconnects = self.server.reconnects;
        let mut elements = self.read_elements(key, Pace::InParts);
        let replies = self.server.request(Some(key.database), &[cmd("MULTI"), cmd("EXEC")])?;
        // A `WATCH` ends with its connection.
        let mut has_changed =
            replies.last() == Some(&Value::Nil) || self.server.reconnects != reconnects;
        // Equal elements can hide a shift.
        if let (Err(Failure::Shifted), _) | (Ok(Some((Kind::List, _))), true) =
            (&elements, has_changed)
        {
            (elements, has_changed) = (self.read_elements(key, Pace::AtOnce), false);
        }

        let mut commands = self.commands(key);
        commands.pop(); // `DUMP`
        let sent_ms = clock.now_ms();
        let replies = self.server.request(Some(key.database), &commands)?;
        let (time, ttl) = (&replies[0], &replies[1]);
        match elements {
            Err(Failure::Migration(error)) => Err(error),
            _ if *ttl == ABSENT => Ok(Ok(None)),
            Ok(Some((kind, Assembled { value, large }))) => Ok(Ok(Some(RemoteValue {
                value: quorate_redis::Value::new(
                    value,
                    ValueType::of_kind(kind).media_type(),
                    None,
                ),
                large,
                has_changed,
                expiry: expiry(time, ttl, [sent_ms, clock.now_ms()]),
            }))),
            Err(Failure::Key(cause)) => Ok(Err(cause)),
            Ok(None) | Err(Failure::Shifted) => {
                Ok(Err("it is large, and has changed while it was read; stop its writers".into()))
            }
        }
    }

    /// `None` if the key no longer has a collection.
    fn read_elements(&mut self, key: &RemoteKey, pace: Pace) -> Step<Option<(Kind, Assembled)>> {
        let Some(kind) = collection_kind(&self.ask(key, command("TYPE", &[&key.name]))?) else {
            return Ok(None);
        };
        let len = number(&self.ask(key, command(length_command(kind), &[&key.name]))?).unwrap_or(0);
        let usage = self.server.request(Some(key.database), &[memory_usage(key, FIRST_SAMPLES)])?;
        let bytes = number(&usage[0]).unwrap_or(len * ASSUMED_ELEMENT_BYTES);
        let step =
            (self.health.pipeline_bytes() / (bytes / len.max(1)).max(1)).clamp(1, MAX_STEP_ITEMS);
        let fits_whole = bytes <= MAX_WHOLE_BYTES && !self.health.would_evict(bytes);

        // The error for an unknown command repeats its arguments, and cannot be parsed unless those are UTF-8.
        let probe = (kind == Kind::Hash).then(|| self.server.call("HPTTL", &[])).transpose()?;
        let has_field_expiry =
            probe.is_some_and(|it| error_code(&it) == Some("NOPERM") || !is_unavailable(&it));

        let list_step = match pace {
            Pace::InParts => Some(step),
            Pace::AtOnce if kind == Kind::List && fits_whole => None,
            Pace::AtOnce => return Err(Failure::Shifted),
        };

        let mut assembler = std::mem::take(&mut self.assembler);
        assembler.discard();
        let items = ItemSorter::new(kind);
        let mut reader = Reader { source: self, key, kind, items, has_field_expiry };
        let read = match kind {
            Kind::List => reader.read_list(len, list_step, &mut assembler),
            Kind::Stream => reader.read_stream(step, &mut assembler),
            _ => reader.scan(step, &mut assembler),
        };
        let items = reader.items;
        let elements = read.and_then(|()| Ok(items.finish(&mut assembler)?.map(|it| (kind, it))));
        self.assembler = assembler;
        elements
    }

    fn ask(&mut self, key: &RemoteKey, command: Cmd) -> Step<Value> {
        self.health.check_if_due(&mut self.server)?;
        match self.server.request(Some(key.database), &[command])?.remove(0) {
            error @ Value::ServerError(_) => Err(Failure::Key(error_text(&error))),
            reply => Ok(reply),
        }
    }
}

impl Reader<'_> {
    /// Reads the first `len` elements, or without `step` all at once. Each step begins with the last element of the previous one.
    fn read_list(&mut self, len: u64, step: Option<u64>, assembler: &mut Assembler) -> Step<()> {
        let (mut start, mut last) = (0, None);
        loop {
            let mut range = command("LRANGE", &[&self.key.name]);
            let end = step.map(|step| (start + step).min(len.saturating_sub(1)));
            range.arg(start).arg(end.map_or(-1, u64::cast_signed));
            let mut elements = strings(self.source.ask(self.key, range)?)?;
            let is_whole = end.is_none_or(|end| elements.len() as u64 == end - start + 1);
            if !is_whole || (last.is_some() && last.as_ref() != elements.first()) {
                return Err(Failure::Shifted);
            }
            for element in &elements[usize::from(last.is_some())..] {
                self.add(Item::Element(element), assembler)?;
            }
            match end.filter(|end| end + 1 < len) {
                Some(end) => (start, last) = (end, elements.pop()),
                None => return Ok(()),
            }
        }
    }

    fn scan(&mut self, step: u64, assembler: &mut Assembler) -> Step<()> {
        let name = match self.kind {
            Kind::Hash => "HSCAN",
            Kind::SortedSet => "ZSCAN",
            _ => "SSCAN",
        };
        let mut cursor = 0;
        loop {
            let mut scan = command(name, &[&self.key.name]);
            scan.arg(cursor).arg("COUNT").arg(step);
            let Value::Array(reply) = self.source.ask(self.key, scan)? else {
                return Err(unexpected());
            };
            let [next, found] = <[Value; 2]>::try_from(reply).map_err(|_| unexpected())?;
            let found = strings(found)?;
            self.check_fields(&found)?;
            for item in found.chunks(if self.kind == Kind::Set { 1 } else { 2 }) {
                let item = match (self.kind, item) {
                    (Kind::Set, [member]) => Item::Member(member),
                    (Kind::Hash, [field, value]) => Item::Field(field, value),
                    (_, [member, score]) => {
                        Item::Scored(parse_score(score).ok_or_else(unexpected)?, member)
                    }
                    _ => return Err(unexpected()),
                };
                self.add(item, assembler)?;
            }
            cursor = number(&next).ok_or_else(unexpected)?;
            if cursor == 0 {
                return Ok(());
            }
        }
    }

    /// Fails if one of these fields expires, which Redis allows from 7.4 on. They alternate with their values.
    fn check_fields(&mut self, found: &[Vec<u8>]) -> Step<()> {
        if !self.has_field_expiry || found.is_empty() {
            return Ok(());
        }
        let mut ttls = command("HPTTL", &[&self.key.name, b"FIELDS"]);
        ttls.arg(found.len() / 2);
        found.iter().step_by(2).for_each(|field| _ = ttls.arg(&field[..]));
        let reply = self.source.server.request(Some(self.key.database), &[ttls])?.remove(0);
        if error_code(&reply) == Some("NOPERM") {
            return Err(Failure::Key(
                "a large hash may have fields that expire; allow HPTTL".into(),
            ));
        }
        match reply.as_sequence().is_some_and(|ttls| ttls.iter().any(|it| number(it).is_some())) {
            true => Err(Failure::Key("Quorate cannot store a hash with expiring fields".into())),
            false => Ok(()),
        }
    }

    fn add(&mut self, item: Item<'_>, assembler: &mut Assembler) -> Step<()> {
        if item.data_bytes() > MAX_ELEMENT_BYTES {
            let cause =
                "an element of a collection, or a field with its value, can have at most 1 MiB";
            return Err(Failure::Key(cause.into()));
        }
        Ok(self.items.push(item, assembler)?)
    }
}

fn strings(reply: Value) -> Step<Vec<Vec<u8>>> {
    let Value::Array(values) = reply else { return Err(unexpected()) };
    let string = |value| if let Value::BulkString(it) = value { Ok(it) } else { Err(unexpected()) };
    values.into_iter().map(string).collect()
}

fn parse_score(text: &[u8]) -> Option<f64> {
    str::from_utf8(text).ok()?.parse().ok().filter(|it: &f64| !it.is_nan())
}

fn unexpected() -> Failure {
    Failure::Key("Redis has sent an unexpected reply".into())
}
