//! Copies entries into replies of a bounded size.

use bytes::Bytes;
use quorate_tree::{Entry, StreamId};

use crate::{
    Reply,
    error::{self, CommandError},
    family::elements,
};

/// The size at which a reply that may be partial ends.
const PART_BYTES: usize = 2 << 20;

/// The size of a reply so far.
pub(super) struct Room {
    used_bytes: usize,
    pub(super) max_bytes: usize,
}

impl Room {
    pub(super) const fn new(max_bytes: usize) -> Self {
        Self { used_bytes: 0, max_bytes }
    }

    /// Whether a reply that may be partial should end.
    pub(super) const fn has_enough(&self) -> bool {
        self.used_bytes >= PART_BYTES
    }

    /// Whether such a reply must omit further streams. Until then each gets one entry, so that one backlog does not starve the others.
    pub(super) const fn is_full(&self) -> bool {
        self.used_bytes >= 2 * PART_BYTES
    }

    /// Counts what a delivery adds to the stream, which is limited too.
    pub(super) const fn add_delivery(&mut self, group: &[u8], consumer: &[u8]) {
        self.used_bytes += 64 + 2 * (group.len() + consumer.len());
    }

    pub(super) fn add(&mut self, reply: Reply) -> Result<Reply, CommandError> {
        self.used_bytes += reply.size_bytes();
        if self.used_bytes > self.max_bytes { Err(elements::TOO_LARGE) } else { Ok(reply) }
    }

    pub(super) fn entry(&mut self, entry: Entry<'_>) -> Result<Reply, CommandError> {
        let copy = Bytes::copy_from_slice(entry.fields);
        let strings = Entry { fields: &copy, ..entry }.strings().map(|it| copy.slice_ref(it));
        self.add(Reply::Array(vec![id(entry.id), Reply::bulk_array(strings)]))
    }

    pub(super) fn entries<'a>(
        &mut self,
        entries: impl Iterator<Item = Entry<'a>>,
    ) -> Result<Reply, CommandError> {
        entries.map(|it| self.entry(it)).collect::<Result<_, _>>().map(Reply::Array)
    }
}

pub(super) fn id(id: StreamId) -> Reply {
    Reply::Bulk(id.to_string().into())
}

pub(super) fn name(name: &[u8]) -> Reply {
    Reply::Bulk(Bytes::copy_from_slice(name))
}

pub(super) const fn number(number: u64) -> Reply {
    Reply::Integer(number.cast_signed())
}

/// The error of the commands that treat an absent key like an absent group.
pub(super) fn no_key_or_group(key: &[u8], group: &[u8], suffix: &str) -> CommandError {
    let parts = ["NOGROUP No such key '", "' or consumer group '", &format!("'{suffix}")];
    error::quoting_two(parts, key, group).into()
}

pub(super) fn no_group(key: &[u8], group: &[u8]) -> CommandError {
    error::quoting_two(["NOGROUP No such consumer group '", "' for key name '", "'"], group, key)
        .into()
}
