//! Lists.

use std::ops::Range;

use bytes::Bytes;

use super::Collection;
use crate::{
    codec::DecodeError,
    reader::Reader,
    root::{Kind, Root},
    sequence::{End, Sequence, clamp},
};

/// Elements by position.
#[derive(Clone)]
pub struct List {
    sequence: Sequence,
    /// The number of elements that this run has popped.
    popped: usize,
}

impl List {
    /// The element at a position.
    #[must_use]
    pub fn get(&self, position: usize) -> Option<&[u8]> {
        self.range(position..position.saturating_add(1)).next()
    }

    /// All elements.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &[u8]> {
        self.range(0..self.len())
    }

    /// The elements at these positions. The run needs all of their pages.
    pub fn range(&self, positions: Range<usize>) -> impl DoubleEndedIterator<Item = &[u8]> {
        self.sequence.range(positions).map(|element| element.value)
    }

    /// The positions of `target` among the `max_len` elements at one end, nearest first. Pages are read as the iterator advances.
    pub fn positions_of(
        &self,
        target: &[u8],
        from: End,
        max_len: usize,
    ) -> impl Iterator<Item = usize> {
        let positions = from.take(&mut (0..self.len()), max_len);
        self.sequence.positions_of(target, positions, from)
    }

    /// Adds an element at one end, without reading a page.
    pub fn push(&mut self, end: End, element: &[u8]) {
        match end {
            End::Front => self.insert(0, element),
            End::Back => self.sequence.push(&[], element),
        }
    }

    /// Inserts an element before a position, without reading a page.
    pub fn insert(&mut self, position: usize, element: &[u8]) {
        self.sequence.insert_at(position, &[], element);
    }

    /// Replaces an element. Returns whether the position exists.
    pub fn set(&mut self, position: usize, element: &[u8]) -> bool {
        let exists = position < self.len();
        if exists {
            self.sequence.remove_range(position..position + 1);
            self.insert(position, element);
        }
        exists
    }

    /// The elements that [`pop`](Self::pop) would return.
    #[must_use]
    pub fn peek(&self, end: End, count: usize) -> Vec<Bytes> {
        let mut rest = 0..self.len();
        let positions = end.take(&mut rest, count);
        let elements = end.iterate(self.range(positions.clone()));
        let elements = Vec::from_iter(elements.map(Bytes::copy_from_slice));
        if elements.len() < positions.len() {
            // Without reading ahead, a script that pops in a loop would take one run for each leaf.
            drop(self.range(end.take(&mut rest, self.popped)));
        }
        elements
    }

    /// Removes up to `count` elements from one end, and returns them, outermost first.
    pub fn pop(&mut self, end: End, count: usize) -> Vec<Bytes> {
        let elements = self.peek(end, count);
        self.popped += elements.len();
        let positions = end.take(&mut (0..self.len()), count);
        self.sequence.remove_range(positions);
        elements
    }

    /// Removes all elements outside a range. This needs only the pages at its two ends.
    pub fn trim(&mut self, kept: Range<usize>) {
        let kept = if kept.is_empty() { 0..0 } else { clamp(kept, self.len()) };
        self.sequence.remove_range(kept.end..self.len());
        self.sequence.remove_range(0..kept.start);
    }

    /// Removes the `count` occurrences of `target` that are nearest to one end. Returns how many there were.
    pub fn remove(&mut self, target: &[u8], from: End, count: usize) -> usize {
        let mut positions = Vec::from_iter(self.positions_of(target, from, usize::MAX).take(count));
        positions.sort_unstable();
        for adjacent in positions.chunk_by(|a, b| a + 1 == *b).rev() {
            self.sequence.remove_range(adjacent[0]..adjacent[0] + adjacent.len());
        }
        positions.len()
    }
}

impl Default for List {
    fn default() -> Self {
        Self { sequence: Sequence::new(Kind::List), popped: 0 }
    }
}

impl<'a> FromIterator<&'a [u8]> for List {
    fn from_iter<I: IntoIterator<Item = &'a [u8]>>(elements: I) -> Self {
        let mut list = Self::default();
        elements.into_iter().for_each(|element| list.push(End::Back, element));
        list
    }
}

impl Collection for List {
    fn open(root: Root, reader: &Reader) -> Result<Self, DecodeError> {
        Ok(Self { sequence: Sequence::open(Kind::List, root, reader)?, popped: 0 })
    }

    fn len(&self) -> usize {
        self.sequence.len()
    }

    fn data_bytes(&self) -> u64 {
        self.sequence.extent().bytes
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
