//! Streams. The entries come first in the sequence, so their positions are their ranks.

mod groups;
mod header;
mod id;
mod item;

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;

use self::item::entry_key;
pub use self::{
    header::{Group, Span, StreamHeader},
    id::StreamId,
    item::{Consumer, Entry, MAX_STREAM_NAME_BYTES, Pending, StreamItem},
};
use super::Collection;
use crate::{
    codec::DecodeError,
    edits::Element,
    reader::Reader,
    root::{Kind, Root},
    sequence::{End, Sequence, clamp},
};

/// Entries with ascending ids, and the consumer groups that read them. Unlike other collections, it exists without entries.
#[derive(Clone)]
pub struct Stream {
    /// Its root has an empty header.
    sequence: Sequence,
    header: StreamHeader,
}

impl Stream {
    /// The inverse of [`StreamHeader::encode`] and [`elements`](Self::elements); `None` if they are not those of a stream.
    pub fn from_elements<'a>(
        header: &[u8],
        elements: impl IntoIterator<Item = Element<'a>>,
    ) -> Option<Self> {
        let mut sequence = Sequence::new(Kind::Stream);
        let header = StreamHeader::decode(header)?;
        let mut span = Span::default();
        let mut last_key = &[][..];
        for element in elements {
            let (item, _) = StreamItem::parse(element).filter(|it| it.0.is_valid())?;
            last_key = Some(element.key).filter(|key| last_key < *key)?;
            if let StreamItem::Entry(entry) = item {
                span.push(entry.id);
            }
            sequence.push(element.key, element.value);
        }
        (span == header.span).then_some(Self { sequence, header })
    }

    /// All elements, including those of groups.
    pub fn elements(&self) -> impl Iterator<Item = Element<'_>> {
        self.sequence.range(0..self.sequence.len())
    }

    /// The number of [elements](Self::elements), and the size of the encoded header.
    #[must_use]
    pub fn overhead(&self) -> (usize, usize) {
        (self.sequence.len(), self.header.size_bytes())
    }

    /// The counters and the groups.
    #[must_use]
    pub const fn header(&self) -> &StreamHeader {
        &self.header
    }

    /// For changes of the counters and the groups. The last id must not go below that of an entry.
    pub const fn header_mut(&mut self) -> &mut StreamHeader {
        &mut self.header
    }

    /// The entry with this id.
    #[must_use]
    pub fn get(&self, id: StreamId) -> Option<Entry<'_>> {
        let Span { first_id, top_id, .. } = self.header.span;
        let fields =
            (first_id..=top_id).contains(&id).then(|| self.sequence.get(&entry_key(id)))??;
        Some(Entry { id, fields })
    }

    /// The positions of the entries with these ids.
    #[must_use]
    pub fn positions(&self, ids: RangeInclusive<StreamId>) -> Range<usize> {
        let Span { len, first_id, top_id } = self.header.span;
        let rank = |id: Option<StreamId>| match id.filter(|id| *id <= top_id) {
            None => Some(len),
            Some(id) if id <= first_id => Some(0),
            Some(id) => self.sequence.rank(&entry_key(id)),
        };
        let ranks = rank(Some(*ids.start())).zip(rank(ids.end().next()));
        ranks.map_or(0..0, |(start, end)| start..end.max(start))
    }

    /// The entries at these positions. The run needs all of their pages.
    pub fn range(&self, positions: Range<usize>) -> impl DoubleEndedIterator<Item = Entry<'_>> {
        self.sequence.range(clamp(positions, self.len())).filter_map(|it| self.as_entry(it))
    }

    /// Like [`range`](Self::range), but pages are read as the iterator advances.
    pub fn search(&self, positions: Range<usize>) -> impl Iterator<Item = Entry<'_>> {
        let elements = self.sequence.search(clamp(positions, self.len()), End::Front);
        elements.filter_map(|it| self.as_entry(it))
    }

    /// Adds an entry, without reading a page.
    ///
    /// # Panics
    /// If its id is not above the last one.
    pub fn push(&mut self, entry: Entry<'_>) {
        assert!(entry.id > self.header.last_id, "the ids of a stream ascend");
        self.sequence.insert_at(self.len(), &entry_key(entry.id), entry.fields);
        self.header.span.push(entry.id);
        self.header.last_id = entry.id;
        self.header.entries_added = self.header.entries_added.saturating_add(1);
    }

    /// Returns whether the entry existed.
    pub fn remove(&mut self, id: StreamId) -> bool {
        let positions = self.positions(id..=id);
        let exists = !positions.is_empty();
        if exists {
            self.remove_range(positions);
            self.header.max_deleted_id = self.header.max_deleted_id.max(id);
        }
        exists
    }

    /// Removes the first `count` entries. This needs only the pages at the cut.
    pub fn trim(&mut self, count: usize) {
        self.remove_range(0..count.min(self.len()));
    }

    fn remove_range(&mut self, positions: Range<usize>) {
        let old = self.header.span;
        let old_len = self.sequence.len();
        self.sequence.remove_range(positions.clone());
        let len = old.len.saturating_sub(old_len - self.sequence.len());
        let id_at = |position: usize| self.range(position..position + 1).next().map(|it| it.id);
        let first_id = (positions.start == 0 && len < old.len).then(|| id_at(0)).flatten();
        let top_id = (positions.end == old.len).then(|| id_at(len.checked_sub(1)?)).flatten();
        self.header.span = match len {
            0 => Span::default(),
            _ => Span {
                len,
                first_id: first_id.unwrap_or(old.first_id),
                top_id: top_id.unwrap_or(old.top_id),
            },
        };
    }

    fn item<'a>(&self, element: Element<'a>) -> Option<StreamItem<'a>> {
        self.sequence.well_formed(StreamItem::parse(element)).map(|(item, _)| item)
    }

    fn as_entry<'a>(&self, element: Element<'a>) -> Option<Entry<'a>> {
        if let StreamItem::Entry(entry) = self.item(element)? { Some(entry) } else { None }
    }
}

impl Default for Stream {
    fn default() -> Self {
        Self { sequence: Sequence::new(Kind::Stream), header: StreamHeader::default() }
    }
}

impl Collection for Stream {
    fn open(root: Root, reader: &Reader) -> Result<Self, DecodeError> {
        let mut sequence = Sequence::open(Kind::Stream, root, reader)?;
        let header = StreamHeader::decode(&std::mem::take(&mut sequence.root.header));
        let header = header.filter(|it| it.span.len <= sequence.len());
        Ok(Self { sequence, header: header.ok_or(DecodeError("the header is invalid"))? })
    }

    fn len(&self) -> usize {
        self.header.span.len
    }

    fn data_bytes(&self) -> u64 {
        self.sequence.extent().bytes
    }

    fn memory_bytes(&self) -> usize {
        self.sequence.root.memory_bytes() + self.header.size_bytes()
    }

    fn root_bytes(&self) -> usize {
        self.sequence.root.size_bytes() + self.header.size_bytes()
    }

    fn encode(&self) -> Bytes {
        self.sequence.root.encode_with(&self.header.encode())
    }
}
