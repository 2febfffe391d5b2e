//! The meaning of the elements of each type, for tools that handle a collection as a whole (`docs/design/archives.md`).

use std::hash::Hasher;

use bytes::Bytes;
use siphasher::{sip::SipHasher13, sip128, sip128::Hasher128};

use super::{
    concat,
    hash::{Field, NUMBER_BYTES},
    hash_order,
    sorted_set::{Score, parse_by_hash, parse_by_score},
    stream::{Span, StreamHeader, StreamItem},
};
use crate::{
    codec::{DecodeError, require},
    edits::{Element, is_in_order},
    part::Part,
    root::Kind,
};

/// An element as a client sees it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Item<'a> {
    /// An element of a list.
    Element(&'a [u8]),
    /// A member of a set.
    Member(&'a [u8]),
    /// A field of a hash, and its value.
    Field(&'a [u8], &'a [u8]),
    /// A member of a sorted set, with a score that is not NaN.
    Scored(f64, &'a [u8]),
    /// An entry of a stream, or a part of one of its groups.
    Stream(StreamItem<'a>),
}

impl<'a> Item<'a> {
    /// Interprets an element of a sequence. The flag is set for the [index entry](Self::index_key) of an item.
    #[must_use]
    pub fn parse(kind: Kind, element: Element<'a>) -> Option<(Self, bool)> {
        let scored = |(score, member), is_index| (Self::Scored(score, member), is_index);
        match kind {
            Kind::List => Some((Self::Element(element.value), false)),
            Kind::Stream => {
                StreamItem::parse(element).map(|(it, is_index)| (Self::Stream(it), is_index))
            }
            Kind::Set => Some((Self::Member(hash_order::name(element.key)?), false)),
            Kind::Hash => Field::parse(element).map(|it| (Self::Field(it.name, it.value), false)),
            Kind::SortedSet => parse_by_score(element)
                .map(|it| scored(it, true))
                .or_else(|| parse_by_hash(element).map(|it| scored(it, false))),
        }
    }

    /// Calls `with` with the element of the item, if it is the collection's insertion with this number.
    pub fn with_element<T>(self, number: u64, with: impl FnOnce(Element<'_>) -> T) -> T {
        match self {
            Self::Element(value) => with(Element { key: &[], value }),
            Self::Stream(item) => item.with_element(with),
            Self::Member(name) => with(Element { key: &hash_order::key(name), value: &[] }),
            Self::Field(name, value) => {
                let value = concat(&[&number.to_be_bytes(), value]);
                with(Element { key: &hash_order::key(name), value: &value })
            }
            Self::Scored(score, name) => {
                with(Element { key: &hash_order::key(name), value: &Score::new(score).to_bytes() })
            }
        }
    }

    /// The key of the second element of an item, if its type has two orders. It has no value, and follows all first elements.
    #[must_use]
    pub fn index_key(self) -> Option<impl AsRef<[u8]>> {
        match self {
            Self::Scored(score, member) => Some(Score::new(score).key(member)),
            Self::Stream(item) => item.index_key(),
            _ => None,
        }
    }

    /// The size of its strings.
    #[must_use]
    pub const fn data_bytes(self) -> usize {
        match self {
            Self::Element(it) | Self::Member(it) | Self::Scored(_, it) => it.len(),
            Self::Field(name, value) => name.len() + value.len(),
            Self::Stream(item) => item.data_bytes(),
        }
    }
}

impl Kind {
    /// The header of a collection after this many insertions.
    #[must_use]
    pub fn header_after(self, insertions: u64) -> Vec<u8> {
        if self == Self::Hash { insertions.to_be_bytes().into() } else { Vec::new() }
    }

    /// Whether items can have an [index entry](Item::index_key). Such a sequence must be rebuilt after it has lost elements.
    #[must_use]
    pub const fn has_index(self) -> bool {
        matches!(self, Self::SortedSet | Self::Stream)
    }
}

/// The size and the contents of a collection, regardless of its tree and of the order in which it was filled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint {
    /// The number of items. Of a stream, only the entries count.
    pub items: usize,
    /// The total [size](Item::data_bytes) of those.
    pub data_bytes: u64,
    /// A hash of them.
    pub digest: u128,
}

/// Checks that parts form a valid collection, and computes its [`Fingerprint`].
#[derive(Clone, Debug)]
pub struct Checker {
    kind: Kind,
    last_key: Bytes,
    items: usize,
    data_bytes: u64,
    digest: sip128::SipHasher13,
    /// The hashes of the index entries that the items need, less those that have appeared.
    unindexed: u64,
    /// The header of the latest part of a stream, and its entries so far.
    stream: (StreamHeader, Span),
}

impl Checker {
    /// Starts before the first part.
    #[must_use]
    pub fn new(kind: Kind) -> Self {
        let (last_key, digest, stream) = Default::default();
        Self { kind, last_key, items: 0, data_bytes: 0, digest, unindexed: 0, stream }
    }

    /// Adds the next part.
    ///
    /// # Errors
    /// [`DecodeError`] if no collection can continue with it.
    pub fn add(&mut self, part: &Part) -> Result<(), DecodeError> {
        require(part.kind() == self.kind, "the parts have different types")?;
        let is_valid = match self.kind {
            Kind::Stream => {
                StreamHeader::decode(part.header()).map(|it| self.stream.0 = it).is_some()
            }
            kind => part.header().len() == kind.header_after(0).len(),
        };
        require(is_valid, "the header is invalid")?;
        let (Some(first), Some(last)) = (part.elements().next(), part.elements().next_back())
        else {
            return Ok(());
        };
        require(is_in_order(&self.last_key, first.key), "the keys do not ascend")?;
        self.last_key = Bytes::copy_from_slice(last.key);
        part.elements().try_for_each(|element| self.add_element(element))
    }

    fn add_element(&mut self, element: Element<'_>) -> Result<(), DecodeError> {
        const MALFORMED: &str = "an element is malformed";
        let (item, is_index) = Item::parse(self.kind, element).ok_or(DecodeError(MALFORMED))?;
        let hash = |key: &[u8]| SipHasher13::new().hash(key);
        if is_index {
            self.unindexed = self.unindexed.wrapping_sub(hash(element.key));
            return require(element.value.is_empty(), MALFORMED);
        }
        let numbered = if self.kind == Kind::Hash { NUMBER_BYTES } else { 0 };
        let value = &element.value[numbered..];
        let is_expected = |it: Element<'_>| it.key == element.key && it.value[numbered..] == *value;
        require(item.with_element(0, is_expected), MALFORMED)?;

        let index_hash = item.index_key().map_or(0, |it| hash(it.as_ref()));
        self.unindexed = self.unindexed.wrapping_add(index_hash);
        self.data_bytes += item.data_bytes() as u64;
        let mut compared = value;
        if let Item::Stream(item) = item {
            require(item.is_valid(), MALFORMED)?;
            match item {
                StreamItem::Entry(entry) => self.stream.1.push(entry.id),
                // Redis reports the times in a group only relative to its clock.
                _ => compared = &value[size_of::<u64>()..],
            }
        }
        self.items += 1;
        for string in [element.key, compared] {
            self.digest.write(&(string.len() as u64).to_le_bytes());
            self.digest.write(string);
        }
        Ok(())
    }

    /// Ends the collection.
    ///
    /// # Errors
    /// [`DecodeError`] if it is incomplete.
    pub fn finish(mut self) -> Result<Fingerprint, DecodeError> {
        require(self.items > 0 || self.kind == Kind::Stream, "the collection is empty")?;
        if let (Kind::Stream, (header, span)) = (self.kind, self.stream) {
            require(header.span() == span, "the stream has other entries than its header")?;
            self.digest.write(&header.encode());
            self.items = span.len;
        }
        require(self.unindexed == 0, "the two orders of the collection differ")?;
        let digest = self.digest.finish128().as_u128();
        Ok(Fingerprint { items: self.items, data_bytes: self.data_bytes, digest })
    }
}
