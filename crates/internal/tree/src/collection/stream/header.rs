//! The counters and the groups of a stream. They are in its root, so that adding an entry and waking a reader need no page.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut};

use super::{
    StreamId,
    item::{MAX_STREAM_NAME_BYTES, name_length, take_id, take_name},
};

const FIXED_BYTES: usize = 2 * 8 + 4 * 16;
/// The size of a group besides its name.
const GROUP_BYTES: usize = 2 + 16 + 8;
/// No flush can shrink a header, so it must stay far below the size at which writes wait for one.
const MAX_BYTES: usize = 256 << 10;
const UNKNOWN: u64 = u64::MAX;

/// The state of a stream besides its entries, consumers and pending entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamHeader {
    pub(super) span: Span,
    /// The highest id that was ever added.
    pub last_id: StreamId,
    /// The highest id that `XDEL` has removed.
    pub max_deleted_id: StreamId,
    /// The number of entries that were ever added.
    pub entries_added: u64,
    pub(super) groups: BTreeMap<Vec<u8>, Group>,
}

/// The number of entries, and the ids of the first and the last one. Without entries, all are zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Span {
    /// The number of entries.
    pub len: usize,
    /// The id of the first entry.
    pub first_id: StreamId,
    /// The id of the last entry.
    pub top_id: StreamId,
}

/// The position of a consumer group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Group {
    /// The last id that was delivered.
    pub last_id: StreamId,
    /// The number of entries that were added up to that id, if it is known.
    pub entries_read: Option<u64>,
}

impl Span {
    /// Counts an entry after the last one.
    pub const fn push(&mut self, id: StreamId) {
        if self.len == 0 {
            self.first_id = id;
        }
        self.len += 1;
        self.top_id = id;
    }
}

impl StreamHeader {
    /// The entries that the stream has now.
    #[must_use]
    pub const fn span(&self) -> Span {
        self.span
    }

    /// The header for a stream that has been rebuilt with these entries.
    #[must_use]
    pub fn with_span(self, span: Span) -> Self {
        let entries_added = self.entries_added.max(span.len as u64);
        Self { span, last_id: self.last_id.max(span.top_id), entries_added, ..self }
    }

    /// The groups, in the order of their names.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = (&[u8], Group)> {
        self.groups.iter().map(|(name, group)| (&name[..], *group))
    }

    /// The group with this name.
    #[must_use]
    pub fn group(&self, name: &[u8]) -> Option<Group> {
        self.groups.get(name).copied()
    }

    /// Adds or moves a group. Returns `false`, and changes nothing, if there is no room for its name.
    pub fn set_group(&mut self, name: &[u8], group: Group) -> bool {
        if let Some(old) = self.groups.get_mut(name) {
            *old = group;
            return true;
        }
        let fits = name.len() <= MAX_STREAM_NAME_BYTES
            && self.size_bytes() + GROUP_BYTES + name.len() <= MAX_BYTES;
        fits && self.groups.insert(name.into(), group).is_none()
    }

    /// Moves a group past the next entry. Like all counters of groups, this follows Valkey 9.
    pub fn advance(&self, group: &mut Group, id: StreamId) {
        // Entries that were trimmed or deleted before the group could read them count too.
        let is_next = group.last_id >= self.span.first_id && !self.has_deleted_from(group.last_id);
        group.entries_read = match group.entries_read {
            Some(read) if is_next => Some(read.saturating_add(1)),
            read if self.entries_added == 0 => read,
            _ => self.entries_added_until(id),
        };
        group.last_id = id;
    }

    /// The number of entries that were added after the position of a group, if it is known.
    #[must_use]
    pub fn lag(&self, group: Group) -> Option<i64> {
        let is_exact = self.entries_added > 0 && !self.has_deleted_from(group.last_id);
        let read = group.entries_read.filter(|_| is_exact);
        let read = read.or_else(|| self.entries_added_until(group.last_id))?;
        Some(self.entries_added.wrapping_sub(read).cast_signed())
    }

    /// About how many entries a group has not read. It is 0 exactly if there is none.
    #[must_use]
    pub fn unread(&self, group: Group) -> usize {
        let lag = self.lag(group).and_then(|it| usize::try_from(it).ok());
        if self.span.top_id > group.last_id {
            lag.unwrap_or(1).min(self.span.len).max(1)
        } else {
            0
        }
    }

    /// The number of entries that were added up to an id, if the counters show that.
    #[must_use]
    pub fn entries_added_until(&self, id: StreamId) -> Option<u64> {
        let Span { len, first_id, .. } = self.span;
        let trimmed = self.entries_added.saturating_sub(len as u64);
        if self.entries_added == 0 || (len == 0 && id <= self.last_id) {
            return Some(self.entries_added);
        }
        if id != StreamId::MIN && id < self.max_deleted_id {
            return None;
        }
        if id == self.last_id {
            return Some(self.entries_added);
        }
        let has_no_gaps = self.max_deleted_id == StreamId::MIN || self.max_deleted_id < first_id;
        (id < self.last_id && id <= first_id && has_no_gaps)
            .then(|| trimmed + u64::from(id == first_id))
    }

    fn has_deleted_from(&self, id: StreamId) -> bool {
        self.span.len > 0 && self.max_deleted_id != StreamId::MIN && self.max_deleted_id >= id
    }

    pub(super) fn size_bytes(&self) -> usize {
        FIXED_BYTES + self.groups.keys().map(|name| GROUP_BYTES + name.len()).sum::<usize>()
    }

    /// The bytes for a root or a part.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.size_bytes());
        out.put_u64(self.span.len as u64);
        out.put_u64(self.entries_added);
        for id in [self.span.first_id, self.span.top_id, self.last_id, self.max_deleted_id] {
            out.extend(id.to_bytes());
        }
        for (name, group) in &self.groups {
            out.extend(name_length(name));
            out.extend(name);
            out.extend(group.last_id.to_bytes());
            out.put_u64(group.entries_read.unwrap_or(UNKNOWN));
        }
        out
    }

    /// The inverse of [`encode`](Self::encode); `None` if the bytes are not a valid header.
    #[must_use]
    pub fn decode(mut input: &[u8]) -> Option<Self> {
        let input = Some(&mut input).filter(|it| it.len() <= MAX_BYTES)?;
        let len = input.try_get_u64().ok()?;
        let entries_added = input.try_get_u64().ok()?;
        let first_id = take_id(input)?;
        let top_id = take_id(input)?;
        let span = Span { len: len.try_into().ok()?, first_id, top_id };
        let last_id = take_id(input)?;
        let max_deleted_id = take_id(input)?;
        let mut groups = BTreeMap::new();
        while !input.is_empty() {
            let name = take_name(input)?;
            let last_id = take_id(input)?;
            let entries_read = Some(input.try_get_u64().ok()?).filter(|it| *it != UNKNOWN);
            groups.insert(name.into(), Group { last_id, entries_read });
        }
        (top_id <= last_id).then_some(Self { span, last_id, max_deleted_id, entries_added, groups })
    }
}
