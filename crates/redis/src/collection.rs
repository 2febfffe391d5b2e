//! The encoding of hashes, sets, lists and sorted sets as one value. `docs/format.md` specifies it.

mod ranked_set;
mod sorted_set;

use std::{
    any::Any,
    collections::{BTreeMap, VecDeque},
    ops::Range,
};

use bytes::{Buf, Bytes};

use self::ranked_set::RankedSet;
pub(crate) use self::sorted_set::SortedSet;
use crate::{
    Reply, Value, ValueType,
    error::{self, CommandError},
};

const VERSION: u8 = 1;
/// The version and the number of elements.
const HEADER_BYTES: usize = 1 + 4;
/// The maximum encoded size. Each change rewrites the whole value.
pub const MAX_COLLECTION_BYTES: usize = 1 << 20;

pub(crate) const TOO_LARGE: CommandError = CommandError::SizeLimit(error::fixed(
    "ERR collection would exceed the maximum size of 1 MiB; split it over several keys",
));

/// The number of elements of a collection, without decoding them; 0 for a string.
#[must_use]
pub fn element_count(value: &Value) -> u32 {
    match value.bytes.first_chunk::<HEADER_BYTES>() {
        Some([_, count @ ..]) if value.value_type() != ValueType::String => {
            u32::from_le_bytes(*count)
        }
        _ => 0,
    }
}

/// A decoded collection. An absent key is the empty collection.
pub(crate) trait Collection: Default + Any {
    const TYPE: ValueType;

    fn len(&self) -> usize;

    fn write_elements(&self, out: &mut Writer) -> Result<(), CommandError>;

    /// Returns `None` if the elements are truncated, or violate an invariant of the type.
    fn read_elements(input: &mut Bytes, count: u32) -> Option<Self>;

    fn encode(&self) -> Result<Bytes, CommandError> {
        let mut out = Writer(vec![VERSION]);
        out.write_length(self.len())?;
        self.write_elements(&mut out)?;
        Ok(out.0.into())
    }

    fn decode(mut input: Bytes) -> Result<Self, Reply> {
        let has_valid_size = (HEADER_BYTES..=MAX_COLLECTION_BYTES).contains(&input.len());
        let count = (has_valid_size && input.get_u8() == VERSION).then(|| input.get_u32_le());
        let elements = count.and_then(|count| Self::read_elements(&mut input, count));
        elements.filter(|it| it.len() > 0 && input.is_empty()).ok_or_else(|| {
            error::formatted(format!(
                "ERR the stored {} is damaged or has an unknown encoding; replace or delete the key",
                Self::TYPE.name()
            ))
        })
    }
}

/// An encoded collection that cannot grow beyond the limit.
pub(crate) struct Writer(Vec<u8>);

impl Writer {
    fn write(&mut self, bytes: &[u8]) -> Result<(), CommandError> {
        if bytes.len() > MAX_COLLECTION_BYTES - self.0.len() {
            return Err(TOO_LARGE);
        }
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    fn write_length(&mut self, len: usize) -> Result<(), CommandError> {
        self.write(&u32::try_from(len).map_err(|_| TOO_LARGE)?.to_le_bytes())
    }

    fn write_string(&mut self, string: &[u8]) -> Result<(), CommandError> {
        self.write_length(string.len())?;
        self.write(string)
    }
}

fn read_string(input: &mut Bytes) -> Option<Bytes> {
    let len = usize::try_from(read_array(input).map(u32::from_le_bytes)?).ok()?;
    (len <= input.len()).then(|| input.split_to(len))
}

fn read_array<const N: usize>(input: &mut Bytes) -> Option<[u8; N]> {
    let array = *input.first_chunk()?;
    input.advance(N);
    Some(array)
}

pub(crate) type List = VecDeque<Bytes>;

impl Collection for List {
    const TYPE: ValueType = ValueType::List;

    fn len(&self) -> usize {
        self.len()
    }

    fn write_elements(&self, out: &mut Writer) -> Result<(), CommandError> {
        self.iter().try_for_each(|element| out.write_string(element))
    }

    fn read_elements(input: &mut Bytes, count: u32) -> Option<Self> {
        (0..count).map(|_| read_string(input)).collect()
    }
}

pub(crate) type Set = RankedSet<Bytes>;

impl Collection for Set {
    const TYPE: ValueType = ValueType::Set;

    fn len(&self) -> usize {
        self.len()
    }

    fn write_elements(&self, out: &mut Writer) -> Result<(), CommandError> {
        self.iter().try_for_each(|member| out.write_string(member))
    }

    fn read_elements(input: &mut Bytes, count: u32) -> Option<Self> {
        let members = List::read_elements(input, count)?;
        members.iter().is_sorted_by(|a, b| a < b).then(|| Self::from_sorted(members))
    }
}

/// Fields with their values. It keeps the order of insertion, as small hashes in Redis do.
#[derive(Default)]
pub(crate) struct Hash {
    /// For each field, its rank in the order of insertion and its value.
    fields: BTreeMap<Bytes, (usize, Bytes)>,
    next_rank: usize,
    /// The names of the fields, once one was chosen by position.
    names: Option<RankedSet<Bytes>>,
}

impl Hash {
    pub(crate) fn get(&self, field: &[u8]) -> Option<&Bytes> {
        self.fields.get(field).map(|(_, value)| value)
    }

    /// Returns whether the field is new.
    pub(crate) fn insert(&mut self, field: Bytes, value: Bytes) -> bool {
        let rank = self.fields.get(&field).map_or(self.next_rank, |(rank, _)| *rank);
        self.next_rank += 1;
        if let Some(names) = &mut self.names {
            names.insert(field.clone());
        }
        self.fields.insert(field, (rank, value)).is_none()
    }

    /// Returns whether the field existed.
    pub(crate) fn remove(&mut self, field: &[u8]) -> bool {
        if let Some(names) = &mut self.names {
            names.remove(field);
        }
        self.fields.remove(field).is_some()
    }

    /// The field and the value at this position in the order of the names.
    pub(crate) fn at(&mut self, position: usize) -> (&Bytes, &Bytes) {
        let names =
            self.names.get_or_insert_with(|| RankedSet::from_sorted(self.fields.keys().cloned()));
        let name = names.at(position);
        (name, &self.fields[name].1)
    }

    /// The fields and values, in the order of insertion.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        let mut fields: Vec<_> = self.fields.iter().collect();
        fields.sort_unstable_by_key(|(_, (rank, _))| *rank);
        fields.into_iter().map(|(field, (_, value))| (field, value))
    }
}

impl Collection for Hash {
    const TYPE: ValueType = ValueType::Hash;

    fn len(&self) -> usize {
        self.fields.len()
    }

    fn write_elements(&self, out: &mut Writer) -> Result<(), CommandError> {
        self.iter().flat_map(<[_; 2]>::from).try_for_each(|string| out.write_string(string))
    }

    fn read_elements(input: &mut Bytes, count: u32) -> Option<Self> {
        let count = usize::try_from(count).ok()?;
        let fields =
            (0..count).map(|rank| Some((read_string(input)?, (rank, read_string(input)?))));
        let fields: BTreeMap<_, _> = fields.collect::<Option<_>>()?;
        (fields.len() == count).then_some(Self { fields, next_rank: count, names: None })
    }
}

/// A field of an encoded hash, found without decoding the others.
pub(crate) struct EncodedField<'a> {
    hash: &'a Bytes,
    count: u32,
    name: &'a [u8],
    /// The position of its value, if the field exists.
    value: Option<Range<usize>>,
}

impl<'a> EncodedField<'a> {
    /// Returns `None` if the hash is malformed, or has this field twice.
    pub(crate) fn find(hash: &'a Bytes, name: &'a [u8]) -> Option<Self> {
        let (&[VERSION, ref count @ ..], mut rest) = hash.split_first_chunk::<HEADER_BYTES>()?
        else {
            return None;
        };
        let (count, mut value) = (u32::from_le_bytes(*count), None);
        let split = |bytes: &'a [u8]| {
            let (len, rest) = bytes.split_first_chunk()?;
            rest.split_at_checked(usize::try_from(u32::from_le_bytes(*len)).ok()?)
        };
        for _ in 0..count {
            let (field, after_field) = split(rest)?;
            let (bytes, after_value) = split(after_field)?;
            rest = after_value;
            let end = hash.len() - rest.len();
            // Names often share their start.
            if field.last() == name.last()
                && field == name
                && value.replace(end - bytes.len()..end).is_some()
            {
                return None;
            }
        }
        (count > 0 && rest.is_empty() && hash.len() <= MAX_COLLECTION_BYTES).then_some(Self {
            hash,
            count,
            name,
            value,
        })
    }

    pub(crate) fn value(&self) -> Option<Bytes> {
        self.value.clone().map(|range| self.hash.slice(range))
    }

    /// Encodes the hash with another value for this field.
    pub(crate) fn replaced(&self, value: &[u8]) -> Result<Bytes, CommandError> {
        let mut out =
            Writer(Vec::with_capacity(self.hash.len() + self.name.len() + value.len() + 8));
        if let Some(old) = &self.value {
            out.write(&self.hash[..old.start - size_of::<u32>()])?;
            out.write_string(value)?;
            out.write(&self.hash[old.end..])?;
        } else {
            out.write(self.hash)?;
            out.0[1..HEADER_BYTES].copy_from_slice(&(self.count + 1).to_le_bytes());
            out.write_string(self.name)?;
            out.write_string(value)?;
        }
        Ok(out.0.into())
    }
}
