//! The payloads of `DUMP` and `RESTORE`: a type, a value as in an RDB file, the RDB version and a checksum.
//!
//! Values are written in the plain encodings, which Redis 5 and later accept, and streams in that of Redis 7.0. The compact ones are only read.

mod packed;
mod reader;
mod stream;

use bytes::Bytes;
use crc::{CRC_64_REDIS, Crc};
use quorate_tree::{self as tree, Collection as _};

use self::reader::Reader;
use crate::{
    Reply, Value, ValueType,
    collection::{Collection, Form, Hash, List, Set, SortedSet, Stream},
    error::{self, CommandError},
    float,
};

const RDB_VERSION: u16 = 9;
static CHECKSUM: Crc<u64> = Crc::<u64>::new(&CRC_64_REDIS);

const BAD_CHECKSUM: CommandError =
    CommandError::Other(error::fixed("ERR DUMP payload version or checksum are wrong"));
const MALFORMED: CommandError = CommandError::Other(error::fixed("ERR Bad data format"));
const UNSUPPORTED: CommandError = CommandError::Other(error::fixed(
    "ERR Quorate cannot store this type: a module's value, or a hash with expiring fields",
));

/// The first byte of a payload.
mod kind {
    pub(super) const STRING: u8 = 0;
    pub(super) const LIST: u8 = 1;
    pub(super) const SET: u8 = 2;
    pub(super) const HASH: u8 = 4;
    pub(super) const ZSET: u8 = 5;
    pub(super) const LIST_ZIPLIST: u8 = 10;
    pub(super) const SET_INTSET: u8 = 11;
    pub(super) const ZSET_ZIPLIST: u8 = 12;
    pub(super) const HASH_ZIPLIST: u8 = 13;
    pub(super) const LIST_ZIPLISTS: u8 = 14;
    pub(super) const STREAM: u8 = 15;
    pub(super) const HASH_LISTPACK: u8 = 16;
    pub(super) const ZSET_LISTPACK: u8 = 17;
    pub(super) const LIST_LISTPACKS: u8 = 18;
    pub(super) const STREAM_WITH_COUNTERS: u8 = 19;
    pub(super) const SET_LISTPACK: u8 = 20;
    pub(super) const STREAM_WITH_ACTIVE_TIMES: u8 = 21;
    /// Valkey 9: each value is followed by its expiry time.
    pub(super) const HASH_WITH_TIMES: u8 = 22;
    /// Redis 7.4: the earliest expiry time, followed by the fields, each preceded by its own expiry time.
    pub(super) const HASH_WITH_TTLS: u8 = 24;
    /// Redis 7.4: the earliest expiry time, and a listpack of fields, values and expiry times.
    pub(super) const HASH_LISTPACK_WITH_TTLS: u8 = 25;
}

/// Serializes a value, without its expiry and a string's media type.
///
/// # Errors
/// The reply for a damaged collection.
pub fn serialize(value: &Value) -> Result<Bytes, Reply> {
    write(value, None).map_err(CommandError::into_reply)
}

/// Like [`serialize`], also for a root.
pub(crate) fn write(value: &Value, pages: Option<&tree::Reader>) -> Result<Bytes, CommandError> {
    let bytes = value.bytes.clone();
    let mut out = Vec::with_capacity(value.bytes.len() + 16);
    let mut start = |kind, len| {
        out.push(kind);
        write_length(len, &mut out);
    };
    match value.value_type() {
        ValueType::String => {
            start(kind::STRING, bytes.len());
            out.extend(&bytes);
        }
        ValueType::List => {
            let list = List::decode(&bytes, pages)?;
            start(kind::LIST, list.check_whole()?.len());
            list.iter().for_each(|it| write_string(it, &mut out));
        }
        ValueType::Set => {
            let set = Set::decode(&bytes, pages)?;
            start(kind::SET, set.check_whole()?.len());
            set.iter().for_each(|it| write_string(it, &mut out));
        }
        ValueType::Hash => {
            let hash = Hash::decode(&bytes, pages)?;
            start(kind::HASH, hash.check_whole()?.len());
            hash.iter().flat_map(<[_; 2]>::from).for_each(|it| write_string(it, &mut out));
        }
        ValueType::Stream => stream::write(Stream::decode(&bytes, pages)?.check_whole()?, &mut out),
        ValueType::SortedSet => {
            let set = SortedSet::decode(&bytes, pages)?;
            start(kind::ZSET, set.check_whole()?.len());
            for (score, member) in set.iter().rev() {
                write_string(member, &mut out);
                out.extend(score.to_le_bytes());
            }
        }
    }
    Ok(sealed(out))
}

/// Appends the version and the checksum to a type and its value.
#[must_use]
pub fn sealed(mut body: Vec<u8>) -> Bytes {
    body.extend(RDB_VERSION.to_le_bytes());
    body.extend(CHECKSUM.checksum(&body).to_le_bytes());
    body.into()
}

/// Parses a payload of any RDB version, because a type keeps its encoding.
///
/// # Errors
/// The reply for a payload that is malformed, too large, or of a type that Quorate lacks.
pub fn deserialize(payload: &Bytes) -> Result<Value, Reply> {
    parse(payload, Form::FLAT).map_err(CommandError::into_reply)
}

/// The contents of a payload from another server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Dumped {
    /// A string, or a collection in its flat form.
    Flat(Value),
    /// A collection that exceeds a size limit.
    Large,
    /// A type or an encoding that this release does not know. Other commands may still be able to read the key.
    Unknown,
}

/// Like [`deserialize`], for a caller that has other ways to read a key.
///
/// # Errors
/// The reply for a value that Quorate cannot store, however it is read.
pub fn deserialize_if_flat(payload: &Bytes) -> Result<Dumped, Reply> {
    let kind = payload.first().copied();
    let has_field_expiry = matches!(
        kind,
        Some(kind::HASH_WITH_TIMES | kind::HASH_WITH_TTLS | kind::HASH_LISTPACK_WITH_TTLS)
    );
    match parse(payload, Form::FLAT) {
        Ok(value) => Ok(Dumped::Flat(value)),
        Err(CommandError::SizeLimit(_)) if kind != Some(kind::STRING) => Ok(Dumped::Large),
        Err(error @ CommandError::SizeLimit(_)) => Err(error.into_reply()),
        Err(error) if has_field_expiry && error == UNSUPPORTED => Err(error.into_reply()),
        Err(_) => Ok(Dumped::Unknown),
    }
}

/// Like [`deserialize`], with a typed error.
pub(crate) fn parse(payload: &Bytes, form: Form) -> Result<Value, CommandError> {
    let checked = payload
        .split_last_chunk()
        .filter(|(rest, sum)| CHECKSUM.checksum(rest) == u64::from_le_bytes(**sum));
    let Some(([kind, body @ .., _, _], _)) = checked else { return Err(BAD_CHECKSUM) };
    let mut input = Reader::new(payload.slice_ref(body));
    let value = match *kind {
        kind::STRING => Value::new(input.string()?, None, None),
        kind::LIST | kind::LIST_ZIPLIST | kind::LIST_ZIPLISTS | kind::LIST_LISTPACKS => {
            let elements = input.elements(*kind)?;
            stored(&elements, 1, &List::from_iter(elements.iter().map(|it| &it[..])), form)?
        }
        kind::SET | kind::SET_INTSET | kind::SET_LISTPACK => {
            let members = input.elements(*kind)?;
            stored(&members, 1, &Set::from_iter(members.iter().map(|it| &it[..])), form)?
        }
        kind::HASH | kind::HASH_ZIPLIST | kind::HASH_LISTPACK => {
            stored_hash(&input.elements(*kind)?, form)?
        }
        kind::HASH_WITH_TIMES | kind::HASH_WITH_TTLS | kind::HASH_LISTPACK_WITH_TTLS => {
            stored_hash(&input.persistent_fields(*kind)?, form)?
        }
        kind::ZSET | kind::ZSET_ZIPLIST | kind::ZSET_LISTPACK => {
            let score = |bytes: &[u8]| match *kind {
                kind::ZSET => {
                    bytes.try_into().ok().map(f64::from_le_bytes).filter(|it| !it.is_nan())
                }
                _ => float::parse_score_bound(bytes),
            };
            let strings = input.elements(*kind)?;
            let set: Option<SortedSet> = strings
                .as_chunks()
                .0
                .iter()
                .map(|[member, it]| Some((score(it)?, &member[..])))
                .collect();
            stored(&strings, 2, &set.ok_or(MALFORMED)?, form)?
        }
        kind::STREAM | kind::STREAM_WITH_COUNTERS | kind::STREAM_WITH_ACTIVE_TIMES => {
            stream::read(&mut input, *kind, form)?.to_value(form)?
        }
        _ => return Err(UNSUPPORTED),
    };
    input.finish().map(|()| value)
}

/// Encodes fields that alternate with their values.
fn stored_hash(strings: &[Bytes], form: Form) -> Result<Value, CommandError> {
    let fields = strings.as_chunks().0.iter().map(|[field, value]| (&field[..], &value[..]));
    stored(strings, 2, &Hash::from_iter(fields), form)
}

/// Encodes a collection that was built from `strings`, unless it is empty or had duplicates.
fn stored<C: Collection>(
    strings: &[Bytes],
    strings_per_element: usize,
    collection: &C,
    form: Form,
) -> Result<Value, CommandError> {
    let mut elements = strings.chunks(strings_per_element);
    if strings.is_empty() || elements.len() != collection.len() {
        return Err(MALFORMED);
    }
    elements.try_for_each(|it| form.check_element(C::TYPE, it.iter().map(Bytes::len).sum()))?;
    collection.to_value(form)
}

fn write_length(len: usize, out: &mut Vec<u8>) {
    write_number(len as u64, out);
}

fn write_number(number: u64, out: &mut Vec<u8>) {
    match number.to_be_bytes() {
        [0, 0, 0, 0, 0, 0, 0, low @ ..64] => out.push(low),
        [0, 0, 0, 0, 0, 0, high @ ..64, low] => out.extend([0x40 | high, low]),
        [0, 0, 0, 0, bytes @ ..] => out.extend([0x80].into_iter().chain(bytes)),
        bytes => out.extend([0x81].into_iter().chain(bytes)),
    }
}

fn write_string(string: &[u8], out: &mut Vec<u8>) {
    write_length(string.len(), out);
    out.extend(string);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_in_an_encoding_for_expiring_fields_is_read_unless_a_field_expires() {
        let read = |parts: &[&[u8]]| deserialize(&sealed(parts.concat()));
        let plain = read(&[b"\x04\x01\x01f\x01v"]);
        assert!(plain.is_ok());
        for (start, never, later, end) in [
            (&b"\x16\x01\x01f\x01v"[..], &[0xff; 8][..], &[1; 8][..], &b""[..]),
            (b"\x18earliest\x01", &[0], &[1], b"\x01f\x01v"),
            (b"\x19earliest\x0f\x0f\0\0\0\x03\0\x81f\x02\x81v\x02", &[0], &[1], b"\x01\xff"),
        ] {
            assert_eq!(read(&[start, never, end]), plain);
            assert_eq!(read(&[start, later, end]), Err(UNSUPPORTED.into_reply()));
            assert!(deserialize_if_flat(&sealed([start, later, end].concat())).is_err());
        }
    }

    #[test]
    fn a_new_type_and_a_known_one_with_further_fields_are_unknown() {
        for body in [&b"\x63\x01\x01a"[..], b"\x01\x01\x01amore"] {
            assert_eq!(deserialize_if_flat(&sealed(body.to_vec())), Ok(Dumped::Unknown));
        }
    }
}
