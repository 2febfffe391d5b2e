//! Reads a key without `DUMP`: a large collection, so that the server is never blocked for long and needs no memory for a copy, and any
//! value whose `DUMP` has an unknown format.
//!
//! That is not atomic. A scan still returns every item that exists throughout, but the positions in a list shift when its front changes.

mod list;
mod scan;
mod stream;
mod stride;

use quorate_redis::{ENVELOPE_BYTES, ValueType};
use quorate_tree::{Item, Kind, MAX_ELEMENT_BYTES, MAX_LARGE_ELEMENT_BYTES};
use redis::{Cmd, Value, cmd};

use self::{
    scan::ItemExpiry,
    stride::{Room, Stride, reply_bytes},
};
use super::{ABSENT, Reading, RemoteValue, Source, WOULD_EVICT, expiry};
use crate::{
    TransferError,
    collection::{Assembled, Assembler, AssemblyError, sorter::ItemSorter},
    redis::{
        RemoteKey,
        clock::ClusterClock,
        error::{MigrationError, Result},
        server::{
            command, error_code, error_text, is_unavailable, length_command, number,
            size::{
                ASSUMED_ELEMENT_BYTES, FIRST_SAMPLES, Size, kind_of, memory_usage,
                min_largest_element_bytes, of_string,
            },
        },
    },
};

/// Why a collection has not been read.
enum Failure {
    /// Only this key is affected.
    Key(String),
    /// The positions of the list may have shifted.
    Shifted,
    /// A group of the stream has been destroyed.
    NoGroup,
    Migration(MigrationError),
}

type Step<T> = std::result::Result<T, Failure>;

#[derive(Clone, Copy)]
enum Pace {
    InParts,
    /// With one command, which needs a list of moderate size.
    AtOnce,
}

/// The contents of a key.
struct Contents {
    value_type: ValueType,
    assembled: Assembled,
    has_producer_state: bool,
}

/// One attempt to read a collection.
struct Reader<'a> {
    source: &'a mut Source,
    key: &'a RemoteKey,
    kind: Kind,
    /// The number of items at the start.
    len: u64,
    /// The memory that the collection takes in the server, if that allows `MEMORY USAGE`.
    usage: Option<u64>,
    items: ItemSorter,
    /// How to find the items that expire, if the server may have such items.
    item_expiry: Option<ItemExpiry>,
    has_producer_state: bool,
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
    pub(super) fn read_in_parts(
        &mut self,
        key: &RemoteKey,
        clock: ClusterClock,
    ) -> Result<Reading> {
        // Without `WATCH`, only the positions of a list are checked.
        self.server.request(Some(key.database), &[command("WATCH", &[&key.name])])?;
        let reconnects = self.server.reconnects;
        let mut elements = self.read_elements(key, Pace::InParts);
        let replies = self.server.request(Some(key.database), &[cmd("MULTI"), cmd("EXEC")])?;
        // A `WATCH` ends with its connection.
        let mut has_changed =
            replies.last() == Some(&Value::Nil) || self.server.reconnects != reconnects;
        // Equal elements can hide a shift.
        if let (Err(Failure::Shifted), _)
        | (Ok(Some(Contents { value_type: ValueType::List, .. })), true) =
            (&elements, has_changed)
        {
            elements = self.read_elements(key, Pace::AtOnce);
            has_changed = false;
        }

        let mut commands = self.commands(key);
        commands.pop(); // `DUMP`
        let sent_ms = clock.now_ms();
        let replies = self.server.request(Some(key.database), &commands)?;
        let time = &replies[0];
        let ttl = &replies[1];
        match elements {
            Err(Failure::Migration(error)) => Err(error),
            _ if *ttl == ABSENT => Ok(Ok(None)),
            Ok(Some(Contents {
                value_type,
                assembled: Assembled { value, large },
                has_producer_state,
            })) => Ok(Ok(Some(RemoteValue {
                value: quorate_redis::Value::new(value, value_type.media_type(), None),
                large,
                has_changed: has_changed && value_type != ValueType::String,
                has_producer_state,
                has_exact_times: false,
                expiry: expiry(time, ttl, [sent_ms, clock.now_ms()]),
            }))),
            Err(Failure::Key(cause)) => Ok(Err(cause)),
            Ok(None) | Err(Failure::Shifted | Failure::NoGroup) => {
                Ok(Err("it has changed while it was read in parts; stop its writers".into()))
            }
        }
    }

    /// `None` if the key no longer has a value.
    fn read_elements(&mut self, key: &RemoteKey, pace: Pace) -> Step<Option<Contents>> {
        let kind = match kind_of(&self.ask(key, command("TYPE", &[&key.name]))?) {
            Ok(Some(kind)) => kind,
            Ok(None) => {
                let contents = |assembled| Contents {
                    value_type: ValueType::String,
                    assembled,
                    has_producer_state: false,
                };
                return Ok(self.read_string(key)?.map(contents));
            }
            Err(Size::Unfit(cause)) => return Err(Failure::Key(cause)),
            Err(_) => return Ok(None),
        };
        let len = number(&self.ask(key, command(length_command(kind), &[&key.name]))?).unwrap_or(0);
        let usage = self.server.request(Some(key.database), &[memory_usage(key, FIRST_SAMPLES)])?;
        let usage = number(&usage[0]);
        if let Some(usage) = usage {
            // No part is smaller than an element. Elements beyond the limit show that the largest may be most of the collection.
            let largest = min_largest_element_bytes(kind, len, usage);
            self.require_room(if largest > MAX_ELEMENT_BYTES as u64 { usage } else { largest })?;
        }

        // The error for an unknown command repeats its arguments, and cannot be parsed unless those are UTF-8.
        let probe = ItemExpiry::of(kind).map(|it| self.server.call(it.command, &[])).transpose()?;
        let has_command =
            probe.is_some_and(|it| error_code(&it) == Some("NOPERM") || !is_unavailable(&it));
        let item_expiry = ItemExpiry::of(kind).filter(|_| has_command);

        let mut assembler = std::mem::take(&mut self.assembler);
        assembler.discard();
        let items = ItemSorter::new(kind);
        let mut reader = Reader {
            source: self,
            key,
            kind,
            len,
            usage,
            items,
            item_expiry,
            has_producer_state: false,
        };
        let read = match (kind, pace) {
            (Kind::List, Pace::InParts) => reader.read_list(&mut assembler),
            (Kind::List, Pace::AtOnce) => reader.read_whole_list(&mut assembler),
            (_, Pace::AtOnce) => Err(Failure::Shifted),
            (Kind::Stream, _) => reader.read_stream(&mut assembler),
            _ => reader.scan(&mut assembler),
        };
        let Reader { items, has_producer_state, .. } = reader;
        let elements = read.and_then(|()| Ok(items.finish(&mut assembler)?));
        self.assembler = assembler;
        let value_type = ValueType::of_kind(kind);
        Ok(elements?.map(|assembled| Contents { value_type, assembled, has_producer_state }))
    }

    fn read_string(&mut self, key: &RemoteKey) -> Step<Option<Assembled>> {
        let len =
            number(&self.ask(key, command("STRLEN", &[&key.name]))?).ok_or_else(unexpected)?;
        if let Size::Unfit(cause) = of_string(len) {
            return Err(Failure::Key(cause));
        }
        self.require_room(len)?;
        match self.ask(key, command("GET", &[&key.name]))? {
            Value::BulkString(value) => Ok(Some(Assembled { value: value.into(), large: None })),
            Value::Nil => Ok(None),
            _ => Err(unexpected()),
        }
    }

    fn require_room(&self, reply_bytes: u64) -> Step<()> {
        if self.health.would_evict(reply_bytes) {
            Err(Failure::Key(WOULD_EVICT.into()))
        } else {
            Ok(())
        }
    }

    fn ask(&mut self, key: &RemoteKey, command: Cmd) -> Step<Value> {
        if self.is_cancelled() {
            return Err(MigrationError::Interrupted("the read was cancelled".into()).into());
        }
        self.health.check_if_due(&mut self.server)?;
        match self.server.request(Some(key.database), &[command])?.remove(0) {
            error if error_code(&error) == Some("NOGROUP") => Err(Failure::NoGroup),
            error @ Value::ServerError(_) => Err(Failure::Key(error_text(&error))),
            reply => Ok(reply),
        }
    }
}

impl Reader<'_> {
    fn estimated_usage(&self) -> u64 {
        self.usage.unwrap_or(self.len * ASSUMED_ELEMENT_BYTES)
    }

    fn room(&self) -> Room {
        let health = &self.source.health;
        Room { usual_bytes: health.pipeline_bytes(), max_bytes: health.max_reply_bytes() }
    }

    fn first_stride(&self) -> Stride {
        Stride::first(self.len, self.estimated_usage(), self.room())
    }

    /// Sends a command that asks for the items of `stride`, and adapts that to the reply.
    fn ask_part(&mut self, command: Cmd, stride: &mut Stride) -> Step<Value> {
        self.source.require_room(stride.expected_bytes())?;
        let reply = self.source.ask(self.key, command)?;
        stride.adapt(reply_bytes(&reply), stride.items(), self.room());
        Ok(reply)
    }

    fn add(&mut self, item: Item<'_>, assembler: &mut Assembler) -> Step<()> {
        let (max_bytes, cause) = match item {
            Item::Field(..) | Item::Stream(_) => (
                MAX_LARGE_ELEMENT_BYTES,
                "a stream entry, or a field with its value, can have at most 8 MiB",
            ),
            Item::Scored(..) => {
                (MAX_ELEMENT_BYTES + ENVELOPE_BYTES, "a member can have at most 1 MiB")
            }
            Item::Element(_) | Item::Member(_) => {
                (MAX_ELEMENT_BYTES, "an element of a list or a set can have at most 1 MiB")
            }
        };
        if item.data_bytes() > max_bytes {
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

fn unexpected() -> Failure {
    Failure::Key("Redis has sent an unexpected reply".into())
}
