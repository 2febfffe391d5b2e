//! Sets.

use std::ops::Range;

use bytes::Bytes;

use super::{
    Buffer, Collection, Scan,
    hash_order::{self, HASH_BYTES},
};
use crate::{
    codec::DecodeError,
    reader::Reader,
    root::{Kind, Root},
    sequence::Sequence,
};

/// Distinct members.
#[derive(Clone)]
pub struct Set {
    sequence: Sequence,
    /// A set that was built in memory has 0 for every hash. It is thus in the order in which small sets are stored, and a
    /// command on one of those sorts nothing.
    is_hashed: bool,
}

impl Set {
    /// Whether the set has a member.
    #[must_use]
    pub fn contains(&self, member: &[u8]) -> bool {
        self.sequence.get(&self.key(member)).is_some()
    }

    /// Returns whether the member is new.
    pub fn insert(&mut self, member: &[u8]) -> bool {
        self.sequence.put(&self.key(member), |_| [])
    }

    /// Returns whether the member existed.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        self.sequence.remove(&self.key(member))
    }

    /// All members, in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let mut members = Vec::from_iter(self.range(0..self.len()));
        members.sort_unstable();
        members.into_iter()
    }

    /// The member at a position in the stored order.
    #[must_use]
    pub fn at(&self, position: usize) -> Option<&[u8]> {
        self.range(position..position.saturating_add(1)).next()
    }

    /// The members at these positions in the stored order.
    pub fn range(&self, positions: Range<usize>) -> impl Iterator<Item = &[u8]> {
        let names = self.sequence.range(positions).map(|element| hash_order::name(element.key));
        names.filter_map(|name| self.sequence.well_formed(name))
    }

    /// About `count` members from a cursor on, which starts at 0.
    #[must_use]
    pub fn scan(&self, cursor: u64, count: usize) -> Scan<&[u8]> {
        if !self.is_hashed {
            return hash_order::step_unordered(self.range(0..self.len()), cursor, count);
        }
        let (positions, cursor) = hash_order::step(&self.sequence, self.len(), cursor, count);
        Scan { elements: self.range(positions).collect(), cursor }
    }

    fn key(&self, member: &[u8]) -> Buffer {
        if self.is_hashed { hash_order::key(member) } else { hash_order::key_with(0, member) }
    }

    fn to_hashed(&self) -> Sequence {
        let mut sequence = Sequence::new(Kind::Set);
        for (hash, member, ()) in hash_order::sorted(self.range(0..self.len()).map(|it| (it, ()))) {
            sequence.push(&hash_order::key_with(hash, member), &[]);
        }
        sequence
    }
}

impl Default for Set {
    fn default() -> Self {
        Self { sequence: Sequence::new(Kind::Set), is_hashed: false }
    }
}

impl<'a> FromIterator<&'a [u8]> for Set {
    fn from_iter<I: IntoIterator<Item = &'a [u8]>>(members: I) -> Self {
        let mut set = Self::default();
        let mut members = Vec::from_iter(members);
        members.sort_unstable();
        members.dedup();
        members.into_iter().for_each(|member| set.sequence.push(&set.key(member), &[]));
        set
    }
}

impl Collection for Set {
    fn open(root: Root, reader: &Reader) -> Result<Self, DecodeError> {
        Ok(Self { sequence: Sequence::open(Kind::Set, root, reader)?, is_hashed: true })
    }

    fn len(&self) -> usize {
        self.sequence.len()
    }

    fn data_bytes(&self) -> u64 {
        self.sequence.extent().bytes_without(HASH_BYTES)
    }

    fn memory_bytes(&self) -> usize {
        self.sequence.root.memory_bytes()
    }

    fn root_bytes(&self) -> usize {
        self.sequence.root.size_bytes()
    }

    fn encode(&self) -> Bytes {
        if self.is_hashed { self.sequence.root.encode() } else { self.to_hashed().root.encode() }
    }
}
