//! Finds out which keys can fit in one value, with commands whose cost is bounded however large a key is.

use quorate_record::MAX_VALUE_BYTES;
use quorate_redis::MAX_COLLECTION_BYTES;
use quorate_tree::Kind;
use redis::{Cmd, Value};

use super::{Server, collection_kind, command, length_command, number};
use crate::redis::{RemoteKey, error::Result};

/// How many elements `MEMORY USAGE` looks at first. Its default of 5 misses a single large one.
pub(super) const FIRST_SAMPLES: u64 = 1024;
/// The size of an element if the server does not allow `MEMORY USAGE`.
pub(super) const ASSUMED_ELEMENT_BYTES: u64 = 4096;
/// The largest hash table that a collection may have kept from the past, which is one for four million elements.
const MAX_TABLE_BYTES: u64 = 32 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Size {
    Absent,
    /// An estimate of the reply to `DUMP`.
    Bytes(u64),
    /// The server does not allow the commands that would show it.
    Unknown,
    /// A collection that must be read in parts.
    Large,
    /// A small value that must be read in parts, because this release cannot decode its `DUMP`.
    UnknownDump,
    /// The key cannot be copied, for this reason.
    Unfit(String),
}

/// The bounds on the size of a type of collection.
#[derive(Clone, Copy)]
struct Collection {
    /// The least that an element takes on average in a long collection. The members of a set, for example, have a length
    /// field, and too few of them can be shorter than two bytes.
    element_bytes: u64,
    /// The most memory that Redis adds to an element, with its pointers and its share of a hash table.
    overhead_bytes: u64,
    has_table: bool,
}

/// At worst, each element has a quicklist node of its own.
const LIST: Collection = Collection { element_bytes: 4, overhead_bytes: 64, has_table: false };
const SET: Collection = Collection { element_bytes: 6, overhead_bytes: 128, has_table: true };
const HASH: Collection = Collection { element_bytes: 10, overhead_bytes: 192, has_table: true };
const ZSET: Collection = Collection { element_bytes: 14, overhead_bytes: 256, has_table: true };
/// At worst, each entry has a listpack of its own. Its groups count toward the memory too.
const STREAM: Collection = Collection { element_bytes: 33, overhead_bytes: 512, has_table: false };

impl Collection {
    const fn of(kind: Kind) -> Self {
        match kind {
            Kind::List => LIST,
            Kind::Hash => HASH,
            Kind::Set => SET,
            Kind::SortedSet => ZSET,
            Kind::Stream => STREAM,
        }
    }

    /// The most memory that Redis uses for elements that fit, with spare capacity.
    const fn max_usage(self, elements: u64) -> u64 {
        4 * MAX_COLLECTION_BYTES as u64 + self.overhead_bytes * elements
    }

    /// Whether the memory may be mostly an empty hash table, whose size is a power of two. Redis keeps that of a
    /// collection that was once large until enough commands have used the key.
    fn may_have_shrunk(self, length: u64, usage: u64) -> bool {
        let table = (1 << usage.ilog2()).min(MAX_TABLE_BYTES);
        self.has_table
            && usage - table <= MAX_COLLECTION_BYTES as u64 + self.overhead_bytes * length
    }

    /// Whether a collection that takes `usage` bytes in Redis can fit.
    fn may_fit(self, length: u64, usage: u64) -> bool {
        usage <= self.max_usage(length) || self.may_have_shrunk(length, usage)
    }
}

/// A lower bound for the largest element of a collection that takes `usage` bytes in Redis.
pub(super) fn min_largest_element_bytes(kind: Kind, length: u64, usage: u64) -> u64 {
    let collection = Collection::of(kind);
    let elements = match kind {
        // The memory may be that of its groups.
        Kind::Stream => 0,
        _ if collection.has_table => usage.saturating_sub(MAX_TABLE_BYTES),
        _ => usage,
    };
    // The allocator rounds up by as much as a quarter.
    (elements / length.max(1)).saturating_sub(collection.overhead_bytes) / 5 * 4
}

/// Parses a reply to `TYPE`. `None` stands for a string.
pub(super) fn kind_of(reply: &Value) -> std::result::Result<Option<Kind>, Size> {
    let Value::SimpleString(name) = reply else { return Err(Size::Unknown) };
    match (collection_kind(reply), &name[..]) {
        (kind @ Some(_), _) | (kind, "string") => Ok(kind),
        (None, "none") => Err(Size::Absent),
        (None, other) => Err(Size::Unfit(format!("Quorate cannot store the type {other}"))),
    }
}

/// Measures keys of one database.
pub(super) fn measure(server: &mut Server, database: u32, keys: &[RemoteKey]) -> Result<Vec<Size>> {
    let commands: Vec<_> = keys.iter().map(|key| command("TYPE", &[&key.name])).collect();
    let kinds: Vec<_> = server.request(Some(database), &commands)?.iter().map(kind_of).collect();
    let mut commands = Vec::new();
    for (key, kind) in keys.iter().zip(&kinds) {
        let Ok(kind) = kind else { continue };
        commands.push(command(kind.map_or("STRLEN", length_command), &[&key.name]));
        commands.extend(kind.map(|_| memory_usage(key, FIRST_SAMPLES)));
    }
    let mut numbers =
        server.request(Some(database), &commands)?.into_iter().map(|reply| number(&reply));
    let mut next = || numbers.next().flatten();
    let sizes = keys.iter().zip(kinds).map(|(key, kind)| match kind {
        Err(size) => Ok(size),
        Ok(None) => Ok(next().map_or(Size::Unknown, of_string)),
        Ok(Some(kind)) => match (next(), next()) {
            (None, _) => Ok(Size::Unknown),
            (Some(length), _)
                if length.saturating_mul(Collection::of(kind).element_bytes)
                    > MAX_COLLECTION_BYTES as u64 =>
            {
                Ok(Size::Large)
            }
            (Some(length), None) => {
                Ok(Size::Bytes((length * ASSUMED_ELEMENT_BYTES).min(MAX_COLLECTION_BYTES as u64)))
            }
            (Some(length), Some(usage)) => of_collection(server, key, kind, length, usage),
        },
    });
    sizes.collect()
}

pub(super) fn of_string(length: u64) -> Size {
    if length > MAX_VALUE_BYTES as u64 {
        Size::Unfit(format!("its {length} bytes exceed the 8 MiB that a value may have"))
    } else {
        Size::Bytes(length)
    }
}

/// `usage` is extrapolated from a sample, and may be far too high or too low. The sample grows until it is too large by itself, or
/// has all elements. That costs less than the `DUMP` that follows.
fn of_collection(
    server: &mut Server,
    key: &RemoteKey,
    kind: Kind,
    length: u64,
    mut usage: u64,
) -> Result<Size> {
    let collection = Collection::of(kind);
    let mut samples = FIRST_SAMPLES;
    while samples < length {
        if collection.may_fit(length, usage) {
            samples = length;
        } else if usage / length * samples > collection.max_usage(samples) {
            return Ok(Size::Large);
        } else {
            samples *= 4;
        }
        let replies = server.request(Some(key.database), &[memory_usage(key, samples)])?;
        usage = number(&replies[0]).unwrap_or(0);
    }
    Ok(if collection.may_fit(length, usage) { Size::Bytes(usage) } else { Size::Large })
}

pub(super) fn memory_usage(key: &RemoteKey, samples: u64) -> Cmd {
    command("MEMORY", &[b"USAGE", &key.name, b"SAMPLES", samples.to_string().as_bytes()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_of_moderate_size_does_not_count_against_a_collection() {
        assert!(SET.may_fit(100, (8 << 20) + 11_000));
        assert!(!SET.may_fit(100, 12 << 20));
        assert!(!SET.may_fit(100, 256 << 20));
    }

    #[test]
    fn a_list_may_have_a_node_for_each_element_but_no_table() {
        assert!(LIST.may_fit(262_000, 262_000 * 72));
        assert!(!LIST.may_fit(200_000, 200_000 * 255));
        assert!(!LIST.may_fit(100, (8 << 20) + 11_000));
    }
}
