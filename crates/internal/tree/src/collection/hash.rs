//! Hashes.

use std::ops::Range;

use bytes::Bytes;

use super::{
    Collection, Scan, concat,
    hash_order::{self, HASH_BYTES},
};
use crate::{
    codec::{DecodeError, require},
    edits::Element,
    reader::Reader,
    root::{Kind, Root},
    sequence::Sequence,
};

/// The size of an insertion number.
pub(super) const NUMBER_BYTES: usize = size_of::<u64>();

/// Fields with their values. Fields are numbered in the order of insertion, and the root's header has the next number.
#[derive(Clone)]
pub struct Hash {
    sequence: Sequence,
}

pub(super) struct Field<'a> {
    number: u64,
    pub(super) name: &'a [u8],
    pub(super) value: &'a [u8],
}

impl<'a> Field<'a> {
    pub(super) fn parse(Element { key, value }: Element<'a>) -> Option<Self> {
        let (number, value) = value.split_first_chunk()?;
        Some(Self { number: u64::from_be_bytes(*number), name: hash_order::name(key)?, value })
    }
}

impl Hash {
    /// The value of a field.
    #[must_use]
    pub fn get(&self, field: &[u8]) -> Option<&[u8]> {
        self.sequence.well_formed(self.sequence.get(&hash_order::key(field))?.get(NUMBER_BYTES..))
    }

    /// Sets a field, and returns whether it is new.
    pub fn insert(&mut self, field: &[u8], value: &[u8]) -> bool {
        let next = *self.sequence.root.header.first_chunk().expect("the header is a number");
        let is_new = self.sequence.put(&hash_order::key(field), |old| {
            concat(&[old.and_then(<[u8]>::first_chunk).unwrap_or(&next), value])
        });
        self.set_next_number(u64::from_be_bytes(next).wrapping_add(is_new.into()));
        is_new
    }

    /// Returns whether the field existed.
    pub fn remove(&mut self, field: &[u8]) -> bool {
        self.sequence.remove(&hash_order::key(field))
    }

    /// All fields and values, in the order of insertion.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut fields = Vec::from_iter(self.fields(0..self.len()));
        fields.sort_unstable_by_key(|field| field.number);
        fields.into_iter().map(|field| (field.name, field.value))
    }

    /// The field and the value at a position in the order of scans.
    #[must_use]
    pub fn at(&self, position: usize) -> Option<(&[u8], &[u8])> {
        self.range(position..position.saturating_add(1)).next()
    }

    /// The fields and values at these positions in the order of scans.
    pub fn range(&self, positions: Range<usize>) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.fields(positions).map(|field| (field.name, field.value))
    }

    /// About `count` fields and values from a cursor on, which starts at 0.
    #[must_use]
    pub fn scan(&self, cursor: u64, count: usize) -> Scan<(&[u8], &[u8])> {
        let (positions, cursor) = hash_order::step(&self.sequence, self.len(), cursor, count);
        Scan { elements: self.range(positions).collect(), cursor }
    }

    fn fields(&self, positions: Range<usize>) -> impl Iterator<Item = Field<'_>> {
        self.sequence.range(positions).filter_map(|it| self.sequence.well_formed(Field::parse(it)))
    }

    fn set_next_number(&mut self, number: u64) {
        self.sequence.root.header = number.to_be_bytes()[..].into();
    }
}

impl Default for Hash {
    fn default() -> Self {
        Self::from_iter([])
    }
}

/// Of equal fields, the first remains.
impl<'a> FromIterator<(&'a [u8], &'a [u8])> for Hash {
    fn from_iter<I: IntoIterator<Item = (&'a [u8], &'a [u8])>>(fields: I) -> Self {
        let mut sequence = Sequence::new(Kind::Hash);
        let mut numbers = 0_u64..;
        let fields = fields.into_iter().zip(&mut numbers);
        let fields = fields.map(|((name, value), number)| (name, (number.to_be_bytes(), value)));
        for (hash, name, (number, value)) in hash_order::sorted(fields) {
            sequence.push(&hash_order::key_with(hash, name), &concat(&[&number, value]));
        }
        let mut hash = Self { sequence };
        hash.set_next_number(numbers.start);
        hash
    }
}

impl Collection for Hash {
    fn open(root: Root, reader: &Reader) -> Result<Self, DecodeError> {
        let sequence = Sequence::open(Kind::Hash, root, reader)?;
        require(sequence.root.header.len() == NUMBER_BYTES, "the header is not a number")?;
        Ok(Self { sequence })
    }

    fn len(&self) -> usize {
        self.sequence.len()
    }

    fn data_bytes(&self) -> u64 {
        self.sequence.extent().bytes_without(HASH_BYTES + NUMBER_BYTES)
    }

    fn memory_bytes(&self) -> usize {
        self.sequence.root.memory_bytes()
    }

    fn root_bytes(&self) -> usize {
        self.sequence.root.size_bytes()
    }

    fn encode(&self) -> Bytes {
        self.sequence.root.encode()
    }
}
