//! The elements of a stream. A *name* is a string after its `u16` length.
//!
//! | item | key | value |
//! |---|---|---|
//! | entry | `0`, the id | fields and values, each after its `u32` length |
//! | consumer | `1`, the group's name, `0`, the consumer | when it was last seen |
//! | pending entry | `1`, the group's name, `1`, the id | when and how often it was delivered, the consumer |
//! | its index entry | `2`, the group's name, the consumer's name, the id | empty |

use std::iter;

use bytes::{Buf, BufMut};

use super::StreamId;
use crate::{
    collection::{Buffer, concat},
    edits::Element,
};

/// The maximum length of the name of a group or a consumer.
pub const MAX_STREAM_NAME_BYTES: usize = 1_024;

const ENTRIES: u8 = 0;
const GROUPS: u8 = 1;
const INDEX: u8 = 2;
pub(super) const CONSUMERS: u8 = 0;
pub(super) const PENDING: u8 = 1;

/// An element of a stream as a client sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamItem<'a> {
    /// An entry.
    Entry(Entry<'a>),
    /// The name of a group, and one of its consumers.
    Consumer(&'a [u8], Consumer<'a>),
    /// The name of a group, and one of its pending entries.
    Pending(&'a [u8], Pending<'a>),
}

/// An id with fields and values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry<'a> {
    /// The id.
    pub id: StreamId,
    /// The result of [`encode_fields`](Self::encode_fields).
    pub fields: &'a [u8],
}

/// A member of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Consumer<'a> {
    /// The name.
    pub name: &'a [u8],
    /// The Unix time at which it has last read or claimed an entry.
    pub seen_ms: u64,
}

/// An entry that was delivered to a consumer, and has not been acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pending<'a> {
    /// The id of the entry, which may have been deleted.
    pub id: StreamId,
    /// The name of the consumer.
    pub consumer: &'a [u8],
    /// The Unix time of the last delivery.
    pub delivered_ms: u64,
    /// The number of deliveries.
    pub deliveries: u64,
}

impl<'a> Entry<'a> {
    /// Encodes fields that alternate with their values.
    ///
    /// # Panics
    /// If one has 4 GiB.
    pub fn encode_fields(strings: &[impl AsRef<[u8]>]) -> Vec<u8> {
        let mut out = Vec::with_capacity(strings.iter().map(|it| 4 + it.as_ref().len()).sum());
        for string in strings.iter().map(AsRef::as_ref) {
            out.put_u32(u32::try_from(string.len()).expect("requests are far smaller"));
            out.extend(string);
        }
        out
    }

    /// The fields, alternating with their values.
    pub fn strings(self) -> impl Iterator<Item = &'a [u8]> + Clone {
        let mut rest = self.fields;
        iter::from_fn(move || {
            let len = usize::try_from(rest.try_get_u32().ok()?).ok()?;
            rest.split_off(..len)
        })
    }

    pub(super) fn is_valid(self) -> bool {
        let sizes = self.strings().map(|it| 4 + it.len());
        let (count, bytes) = sizes.fold((0, 0), |(count, sum), bytes| (count + 1, sum + bytes));
        self.id > StreamId::MIN && count > 0 && count % 2 == 0 && bytes == self.fields.len()
    }
}

impl<'a> StreamItem<'a> {
    /// The flag is set for an index entry, whose item lacks its time and its count.
    pub(crate) fn parse(Element { mut key, mut value }: Element<'a>) -> Option<(Self, bool)> {
        let section = key.try_get_u8().ok()?;
        let id = |key: &[u8]| key.try_into().ok().map(StreamId::from_bytes);
        if section == ENTRIES {
            return Some((Self::Entry(Entry { id: id(key)?, fields: value }), false));
        }
        let group = take_name(&mut key)?;
        if section == INDEX {
            let consumer = take_name(&mut key)?;
            let pending = Pending { id: id(key)?, consumer, delivered_ms: 0, deliveries: 0 };
            return Some((Self::Pending(group, pending), true));
        }
        let time_ms = value.try_get_u64().ok()?;
        let item = match (section, key.try_get_u8().ok()?) {
            (GROUPS, CONSUMERS) => Self::Consumer(group, Consumer { name: key, seen_ms: time_ms }),
            (GROUPS, PENDING) => {
                let id = id(key)?;
                let deliveries = value.try_get_u64().ok()?;
                let pending = Pending { id, consumer: value, delivered_ms: time_ms, deliveries };
                Self::Pending(group, pending)
            }
            _ => return None,
        };
        Some((item, false))
    }

    /// Whether a client could have made it.
    #[must_use]
    pub fn is_valid(self) -> bool {
        match self {
            Self::Entry(entry) => entry.is_valid(),
            Self::Consumer(group, Consumer { name, .. })
            | Self::Pending(group, Pending { consumer: name, .. }) => {
                group.len().max(name.len()) <= MAX_STREAM_NAME_BYTES
            }
        }
    }

    pub(crate) fn with_element<T>(self, with: impl FnOnce(Element<'_>) -> T) -> T {
        match self {
            Self::Entry(Entry { id, fields }) => {
                with(Element { key: &entry_key(id), value: fields })
            }
            Self::Consumer(group, Consumer { name, seen_ms }) => with(Element {
                key: &group_key(group, CONSUMERS, name),
                value: &seen_ms.to_be_bytes(),
            }),
            Self::Pending(group, Pending { id, consumer, delivered_ms, deliveries }) => {
                let value =
                    concat(&[&delivered_ms.to_be_bytes(), &deliveries.to_be_bytes(), consumer]);
                with(Element { key: &group_key(group, PENDING, &id.to_bytes()), value: &value })
            }
        }
    }

    pub(in crate::collection) fn index_key(self) -> Option<Buffer> {
        let Self::Pending(group, Pending { id, consumer, .. }) = self else { return None };
        Some(concat(&[&index_prefix(group, Some(consumer)), &id.to_bytes()]))
    }

    pub(crate) const fn data_bytes(self) -> usize {
        match self {
            Self::Entry(entry) => size_of::<StreamId>() + entry.fields.len(),
            Self::Consumer(group, it) => size_of::<u64>() + group.len() + it.name.len(),
            Self::Pending(group, it) => size_of::<StreamId>() + group.len() + it.consumer.len(),
        }
    }
}

pub(super) fn entry_key(id: StreamId) -> Buffer {
    concat(&[&[ENTRIES], &id.to_bytes()])
}

pub(super) fn group_key(group: &[u8], section: u8, rest: &[u8]) -> Buffer {
    concat(&[&[GROUPS], &name_length(group), group, &[section], rest])
}

/// The start of the index entries of a group, or of one of its consumers.
pub(super) fn index_prefix(group: &[u8], consumer: Option<&[u8]>) -> Buffer {
    let prefix = concat(&[&[INDEX], &name_length(group), group]);
    consumer.map_or_else(|| prefix.clone(), |name| concat(&[&prefix, &name_length(name), name]))
}

/// A name that is too long to be stored gets a length that matches no key.
pub(super) fn name_length(name: &[u8]) -> [u8; 2] {
    u16::try_from(name.len()).unwrap_or(u16::MAX).to_be_bytes()
}

pub(super) fn take_name<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::from(input.try_get_u16().ok()?);
    input.split_off(..len).filter(|_| len <= MAX_STREAM_NAME_BYTES)
}

pub(super) fn take_id(input: &mut &[u8]) -> Option<StreamId> {
    input.split_off(..size_of::<StreamId>())?.try_into().ok().map(StreamId::from_bytes)
}
