//! The operations that all collections are made of. They read through all layers, and change only the open edits.

use std::{iter, ops::Range};

use crate::{
    codec::{DecodeError, require},
    edits::Element,
    extent::Extent,
    layer::{self, Layer, Place, Span},
    reader::Reader,
    root::{Kind, Root},
    source::PageError,
};

/// One end of a list or a sorted set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The left end, or the lowest score.
    Front,
    /// The right end, or the highest score.
    Back,
}

impl End {
    /// Removes up to `count` positions from this end of a range, and returns them.
    pub fn take(self, positions: &mut Range<usize>, count: usize) -> Range<usize> {
        let count = count.min(positions.len());
        match self {
            Self::Front => {
                positions.start += count;
                positions.start - count..positions.start
            }
            Self::Back => {
                positions.end -= count;
                positions.end..positions.end + count
            }
        }
    }

    /// Iterates from this end.
    pub fn iterate<I: DoubleEndedIterator>(self, mut items: I) -> impl Iterator<Item = I::Item> {
        iter::from_fn(move || if self == Self::Front { items.next() } else { items.next_back() })
    }
}

/// The positions of a range that are below `len`.
pub(crate) fn clamp(positions: Range<usize>, len: usize) -> Range<usize> {
    let end = positions.end.min(len);
    positions.start.min(end)..end
}

/// A root during a run. Positions past the end are ignored.
#[derive(Clone)]
pub(crate) struct Sequence {
    pub(crate) root: Root,
    /// `None` if the sequence was built in memory.
    reader: Option<Reader>,
}

impl Sequence {
    pub(crate) fn new(kind: Kind) -> Self {
        Self { root: Root::new(kind), reader: None }
    }

    pub(crate) fn open(kind: Kind, root: Root, reader: &Reader) -> Result<Self, DecodeError> {
        require(root.kind() == kind, "the root has another type")?;
        Ok(Self { root, reader: Some(reader.clone()) })
    }

    pub(crate) fn extent(&self) -> Extent {
        self.root.open.extent()
    }

    pub(crate) fn len(&self) -> usize {
        self.extent().count
    }

    /// Passes on the result of parsing an element, and fails the run if there is none.
    pub(crate) fn well_formed<T>(&self, parsed: Option<T>) -> Option<T> {
        if let (None, Some(reader)) = (&parsed, &self.reader) {
            reader.fail(PageError::Inconsistent);
        }
        parsed
    }

    /// The elements at these positions. The run needs all of their pages, however far the iterator is advanced.
    pub(crate) fn range(
        &self,
        positions: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = Element<'_>> {
        self.spans(positions).into_iter().flat_map(Span::elements)
    }

    /// The elements at these positions, for a caller that may stop early.
    pub(crate) fn search(
        &self,
        positions: Range<usize>,
        from: End,
    ) -> impl Iterator<Item = Element<'_>> {
        self.batches(positions, from)
            .flat_map(move |(_, spans)| from.iterate(spans.into_iter().flat_map(Span::elements)))
    }

    /// The positions in a range whose elements have this value, for a caller that may stop early.
    pub(crate) fn positions_of(
        &self,
        value: &[u8],
        positions: Range<usize>,
        from: End,
    ) -> impl Iterator<Item = usize> {
        self.batches(positions, from).flat_map(move |(first, spans)| {
            let mut found = Vec::new();
            // A `for` loop would call `next` through all adapters for each element. `for_each` runs one loop per piece.
            spans.into_iter().flat_map(Span::elements).enumerate().for_each(|(index, element)| {
                if element.value == value {
                    found.push(first + index);
                }
            });
            from.iterate(found.into_iter())
        })
    }

    /// Reads a range from one end, and returns each batch with its first position. Each is twice as long as the previous one, so a
    /// search takes few runs, and reads at most twice the elements that it uses. It ends at the first incomplete batch.
    fn batches(
        &self,
        positions: Range<usize>,
        from: End,
    ) -> impl Iterator<Item = (usize, Vec<Span<'_>>)> {
        let mut rest = clamp(positions, self.len());
        let mut batch_len = 1;
        iter::from_fn(move || {
            let batch = from.take(&mut rest, batch_len);
            batch_len *= 2;
            let spans = self.spans(batch.clone());
            let is_complete = batch.len() == spans.iter().map(Span::len).sum();
            (is_complete && !batch.is_empty()).then_some((batch.start, spans))
        })
    }

    /// The value of a key.
    pub(crate) fn get(&self, key: &[u8]) -> Option<&[u8]> {
        Some(self.element(key)?.value)
    }

    pub(crate) fn element(&self, key: &[u8]) -> Option<Element<'_>> {
        self.layers().find(key)?.element
    }

    /// The number of elements below a key, or `None` if a page is unavailable.
    pub(crate) fn rank(&self, key: &[u8]) -> Option<usize> {
        Some(self.layers().find(key)?.offset.count)
    }

    /// The positions of a range of keys. They are empty if a page is unavailable, so that the run requests no unrelated pages.
    pub(crate) fn ranks(&self, keys: Range<&[u8]>) -> Range<usize> {
        let ranks = self.rank(keys.start).zip(self.rank(keys.end));
        ranks.map_or(0..0, |(start, end)| start..end.max(start))
    }

    /// Adds an element at the end. Its key must be in order.
    pub(crate) fn push(&mut self, key: &[u8], value: &[u8]) {
        self.root.open.push(Element { key, value });
    }

    /// Inserts an element without reading a page. Its key must be in order.
    pub(crate) fn insert_at(&mut self, position: usize, key: &[u8], value: &[u8]) {
        self.root.open.insert(position.min(self.len()), Element { key, value });
    }

    /// Sets a key to the value that `update` makes of its current one. Returns whether the key is new.
    pub(crate) fn put<V: AsRef<[u8]>>(
        &mut self,
        key: &[u8],
        update: impl FnOnce(Option<&[u8]>) -> V,
    ) -> bool {
        let Some(Place { offset, element }) = self.layers().find(key) else { return false };
        let (old, old_extent) = element.map(|it| (it.value, it.extent())).unzip();
        let new = update(old);
        if old != Some(new.as_ref()) {
            if let Some(extent) = old_extent {
                self.root.open.remove(offset..offset + extent);
            }
            self.root.open.insert(offset.count, Element { key, value: new.as_ref() });
        }
        old_extent.is_none()
    }

    /// Returns whether the key existed.
    pub(crate) fn remove(&mut self, key: &[u8]) -> bool {
        let place = self.layers().find(key);
        let Some(Place { offset, element: Some(element) }) = place else { return false };
        let end = offset + element.extent();
        self.root.open.remove(offset..end);
        true
    }

    /// Removes any number of elements. This needs only the pages at both ends of the range.
    pub(crate) fn remove_range(&mut self, positions: Range<usize>) {
        let positions = clamp(positions, self.len());
        if !positions.is_empty()
            && let Some(offsets) = self.offsets(&positions)
        {
            self.root.open.remove(offsets);
        }
    }

    fn layers(&self) -> impl Layer<'_> {
        layer::of_root(&self.root, self.reader.as_ref())
    }

    fn offsets(&self, positions: &Range<usize>) -> Option<Range<Extent>> {
        let [start, end] = [positions.start, positions.end].map(|it| self.layers().offset(it));
        Some(start?..end?)
    }

    fn spans(&self, positions: Range<usize>) -> Vec<Span<'_>> {
        let positions = clamp(positions, self.len());
        let mut spans = Vec::new();
        if !positions.is_empty() && self.may_read(&positions) {
            self.layers().read(positions, &mut spans);
        }
        spans
    }

    /// Measures a range that seems too large for the run, so that the run fails before those pages are fetched.
    fn may_read(&self, positions: &Range<usize>) -> bool {
        let Some(reader) = &self.reader else { return true };
        let max_bytes = reader.max_bytes().saturating_add(self.root.size_bytes() as u64);
        let mean_bytes = self.extent().bytes / self.len() as u64;
        if mean_bytes * positions.len() as u64 <= max_bytes {
            return true;
        }
        let Some(Range { start, end }) = self.offsets(positions) else { return false };
        let fits = (end - start).bytes <= max_bytes;
        if !fits {
            reader.exceed_limit();
        }
        fits
    }
}
