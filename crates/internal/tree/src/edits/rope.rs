//! A list with running totals, which is quick to change at any index.

use std::{mem, ops::Range};

use crate::extent::Extent;

/// The length of a new chunk. It is split when that has doubled.
const CHUNK_LEN: usize = 64;

pub(super) trait Measured {
    fn extent(&self) -> Extent;
}

/// Items in chunks, so that a change moves only a few of them. A root has at most a few thousand chunks, so one level is enough.
#[derive(Clone, Debug)]
pub(super) struct Rope<T> {
    /// No chunk is empty.
    chunks: Vec<Chunk<T>>,
    total: Prefix,
}

#[derive(Clone, Debug)]
struct Chunk<T> {
    before: Prefix,
    items: Vec<T>,
}

/// The number and the total extent of the first items of a rope.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Prefix {
    pub(super) len: usize,
    pub(super) extent: Extent,
}

impl Prefix {
    fn with(self, item: &impl Measured) -> Self {
        Self { len: self.len + 1, extent: self.extent + item.extent() }
    }
}

impl<T> Default for Rope<T> {
    fn default() -> Self {
        Self { chunks: Vec::new(), total: Prefix::default() }
    }
}

impl<T: Measured> Rope<T> {
    pub(super) const fn len(&self) -> usize {
        self.total.len
    }

    pub(super) const fn extent(&self) -> Extent {
        self.total.extent
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let items: usize = self.chunks.iter().map(|chunk| chunk.items.capacity()).sum();
        items * size_of::<T>() + self.chunks.capacity() * size_of::<Chunk<T>>()
    }

    pub(super) fn get(&self, index: usize) -> Option<&T> {
        let chunk = self.chunks.get(self.chunk_of(index))?;
        chunk.items.get(index - chunk.before.len)
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &T> {
        self.chunks.iter().flat_map(|chunk| &chunk.items)
    }

    pub(super) fn range(&self, indexes: Range<usize>) -> impl DoubleEndedIterator<Item = &T> {
        let chunks = self.chunks.get(self.chunk_of(indexes.start)..=self.chunk_of(indexes.end));
        chunks.unwrap_or_default().iter().flat_map(move |Chunk { before, items }| {
            let within = |index: usize| index.saturating_sub(before.len).min(items.len());
            &items[within(indexes.start)..within(indexes.end)]
        })
    }

    /// The items that meet `is_before`, which must all precede the others. This scans one chunk, so the test should be cheap.
    pub(super) fn prefix_while(&self, is_before: impl Fn(Prefix, &T) -> bool) -> Prefix {
        let Some(chunk) = self.last_chunk_where(&is_before) else { return Prefix::default() };
        let mut prefix = chunk.before;
        for item in &chunk.items {
            if !is_before(prefix, item) {
                break;
            }
            prefix = prefix.with(item);
        }
        prefix
    }

    /// A binary search for the last item that meets `is_before`. Returns it with the items before it.
    pub(super) fn last_where(
        &self,
        is_before: impl Fn(Prefix, &T) -> bool,
    ) -> Option<(Prefix, &T)> {
        let chunk = self.last_chunk_where(&is_before)?;
        let mut before = chunk.before;
        let mut items = &chunk.items[..];
        while items.len() > 1 {
            let (lower, upper) = items.split_at(items.len() / 2);
            let middle = lower.iter().fold(before, Prefix::with);
            (before, items) =
                if is_before(middle, &upper[0]) { (middle, upper) } else { (before, lower) };
        }
        Some((before, &items[0]))
    }

    pub(super) fn push(&mut self, item: T) {
        self.push_first_of(self.len().max(CHUNK_LEN / 8), item);
    }

    /// Adds the first of `expected` items. A new chunk gets room for only that many.
    pub(super) fn push_first_of(&mut self, expected: usize, item: T) {
        let before = self.total;
        self.total = before.with(&item);
        match self.chunks.last_mut() {
            Some(chunk) if chunk.items.len() < CHUNK_LEN => chunk.items.push(item),
            _ => {
                let mut items = Vec::with_capacity(expected.min(CHUNK_LEN));
                items.push(item);
                self.chunks.push(Chunk { before, items });
            }
        }
    }

    pub(super) fn replace(&mut self, index: usize, item: T) {
        let number = self.chunk_of(index);
        let Chunk { before, items } = &mut self.chunks[number];
        let new = item.extent();
        let old = mem::replace(&mut items[index - before.len], item).extent();
        self.update_after(number, |it| Prefix { extent: it.extent + new - old, ..it });
    }

    pub(super) fn insert(&mut self, index: usize, item: T) {
        if index == self.len() {
            return self.push(item);
        }
        let number = self.chunk_of(index);
        self.update_after(number, |prefix| prefix.with(&item));
        let Chunk { before, items } = &mut self.chunks[number];
        items.insert(index - before.len, item);
        if items.len() == 2 * CHUNK_LEN {
            let upper = items.split_off(CHUNK_LEN);
            let before = items.iter().fold(*before, Prefix::with);
            self.chunks.insert(number + 1, Chunk { before, items: upper });
        }
    }

    pub(super) fn remove(&mut self, mut indexes: Range<usize>) {
        while !indexes.is_empty() {
            let number = self.chunk_of(indexes.end - 1);
            let Chunk { before, items } = &mut self.chunks[number];
            let within = indexes.start.saturating_sub(before.len)..indexes.end - before.len;
            let len = within.len();
            let extent = items.drain(within).map(|it| it.extent()).sum();
            self.update_after(number, |it| Prefix {
                len: it.len - len,
                extent: it.extent - extent,
            });
            if self.chunks[number].items.is_empty() {
                self.chunks.remove(number);
            }
            indexes.end -= len;
        }
    }

    fn chunk_of(&self, index: usize) -> usize {
        self.chunks.partition_point(|chunk| chunk.before.len <= index).saturating_sub(1)
    }

    /// The last chunk whose first item meets `is_before`.
    fn last_chunk_where(&self, is_before: impl Fn(Prefix, &T) -> bool) -> Option<&Chunk<T>> {
        let count = self.chunks.partition_point(|chunk| is_before(chunk.before, &chunk.items[0]));
        self.chunks[..count].last()
    }

    /// Updates the totals that include a chunk.
    fn update_after(&mut self, number: usize, update: impl Fn(Prefix) -> Prefix) {
        for chunk in &mut self.chunks[number + 1..] {
            chunk.before = update(chunk.before);
        }
        self.total = update(self.total);
    }
}
