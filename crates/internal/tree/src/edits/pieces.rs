//! The added elements of edits, which stay in their encoded form.
//!
//! Most pages are fetched for a single search, so decoding only checks the elements, and notes where every few of them start. A
//! search bisects these *pieces*, and scans one. As in a piece table, a change splits a piece, and moves no element.

use std::ops::Range;

use super::{
    arena::Arena,
    element::{Added, is_in_order},
    rope::{Measured, Prefix, Rope},
};
use crate::{
    codec::{DecodeError, Decoder, Encoder, require, take_number},
    extent::Extent,
};

/// The most elements in a piece. Longer pieces take less memory, and more time to scan.
const PIECE_LEN: usize = 16;

/// A list of added elements.
#[derive(Clone, Debug, Default)]
pub(super) struct Pieces {
    /// No piece is empty.
    pieces: Rope<Piece>,
    arena: Arena,
}

/// Consecutive elements whose encodings are adjacent in the arena.
#[derive(Clone, Debug)]
struct Piece {
    place: Range<usize>,
    /// The anchor from which the first element's distance counts. After a change, it need not be that of the previous element.
    origin: usize,
    last_anchor: usize,
    extent: Extent,
}

impl Measured for Piece {
    #[inline]
    fn extent(&self) -> Extent {
        self.extent
    }
}

impl Pieces {
    pub(super) const fn len(&self) -> usize {
        self.extent().count
    }

    pub(super) const fn extent(&self) -> Extent {
        self.pieces.extent()
    }

    /// The size of the elements that were added since decoding, including those that were removed again.
    pub(super) const fn appended_bytes(&self) -> usize {
        self.arena.appended_bytes()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.pieces.memory_bytes() + self.appended_bytes()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Added<'_>> {
        self.pieces.iter().flat_map(|piece| self.scan(piece))
    }

    pub(super) fn range(
        &self,
        indexes: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = Added<'_>> {
        let (first, last) =
            if indexes.is_empty() { Default::default() } else { self.ends(&indexes) };
        let numbers = if indexes.is_empty() { 0..0 } else { first.len..last.len + 1 };
        let pieces = numbers.filter_map(|number| Some((number, self.pieces.get(number)?)));
        pieces.flat_map(move |(number, piece)| {
            let mut scan = self.scan(piece);
            if number == last.len {
                scan.len = indexes.end - last.extent.count;
            }
            if number == first.len {
                scan.pass(indexes.start - first.extent.count);
            }
            scan
        })
    }

    /// The extent of the elements that meet `is_before`, which must all precede the others, and the next element. The test also
    /// gets an element's index.
    pub(super) fn search(
        &self,
        is_before: impl Fn(usize, Added<'_>) -> bool,
    ) -> (Extent, Option<Added<'_>>) {
        let first_of = |piece| self.scan(piece).next();
        let found = self.pieces.last_where(|before, piece| {
            self.scan(piece).next().is_some_and(|first| is_before(before.extent.count, first))
        });
        let Some((before, piece)) = found else {
            return (Extent::ZERO, self.pieces.get(0).and_then(first_of));
        };
        let mut passed = before.extent;
        for added in self.scan(piece) {
            if !is_before(passed.count, added) {
                return (passed, Some(added));
            }
            passed = passed + added.element.extent();
        }
        (passed, self.pieces.get(before.len + 1).and_then(first_of))
    }

    /// Adds an element at the end. Its anchor must not be below the last one.
    pub(super) fn push(&mut self, added: Added<'_>) {
        let number = self.pieces.len().saturating_sub(1);
        match self.pieces.get(number) {
            Some(last) if last.extent.count < PIECE_LEN && self.arena.can_extend(&last.place) => {
                let end = self.arena.append(|out| added.encode(last.last_anchor, out)).end;
                let longer = Piece {
                    place: last.place.start..end,
                    origin: last.origin,
                    last_anchor: added.anchor,
                    extent: last.extent + added.element.extent(),
                };
                self.pieces.replace(number, longer);
            }
            _ => {
                let piece = self.new_piece(added);
                self.pieces.push(piece);
            }
        }
    }

    /// Inserts an element. Its anchor must lie between those of its neighbors.
    pub(super) fn insert(&mut self, index: usize, added: Added<'_>) {
        if index == self.len() {
            return self.push(added);
        }
        let number = self.split_at(index);
        let piece = self.new_piece(added);
        self.pieces.insert(number, piece);
    }

    pub(super) fn remove(&mut self, indexes: Range<usize>) {
        if !indexes.is_empty() {
            let first = self.split_at(indexes.start);
            let end = self.split_at(indexes.end);
            self.pieces.remove(first..end);
        }
    }

    /// Writes the number of elements, and each of them.
    pub(super) fn encode(&self, out: &mut Encoder) {
        out.count(self.len());
        let mut previous_anchor = 0;
        for piece in self.pieces.iter() {
            let mut bytes = self.arena.get(&piece.place);
            let distance: usize = take_number(&mut bytes).expect("a piece has a valid element");
            out.count(piece.origin + distance - previous_anchor);
            out.raw(bytes);
            previous_anchor = piece.last_anchor;
        }
    }

    /// Checks all elements, so that no later scan can fail.
    pub(super) fn decode(input: &mut Decoder<'_>, max_anchor: usize) -> Result<Self, DecodeError> {
        let mut remaining: usize = input.number()?;
        let mut pieces = Rope::default();
        let mut anchor = 0;
        let mut previous_key = &[][..];
        while remaining > 0 {
            let origin = anchor;
            let mut rest = input.rest();
            let mut extent = Extent::ZERO;
            for _ in 0..remaining.min(PIECE_LEN) {
                let added = Added::decode(&mut rest, anchor)?;
                require(added.anchor <= max_anchor, "an anchor exceeds its base")?;
                require(is_in_order(previous_key, added.element.key), "the keys do not ascend")?;
                anchor = added.anchor;
                previous_key = added.element.key;
                extent = extent + added.element.extent();
            }
            let place = input.skip(input.rest().len() - rest.len())?;
            let piece = Piece { place, origin, last_anchor: anchor, extent };
            pieces.push_first_of(remaining.div_ceil(PIECE_LEN), piece);
            remaining -= extent.count;
        }
        Ok(Self { pieces, arena: Arena::over(input.input().clone()) })
    }

    #[inline]
    fn scan(&self, piece: &Piece) -> Scan<'_> {
        Scan { bytes: self.arena.get(&piece.place), anchor: piece.origin, len: piece.extent.count }
    }

    /// The pieces before the one that has the element at `index`.
    fn before(&self, index: usize) -> Prefix {
        self.pieces.prefix_while(|before, piece| before.extent.count + piece.extent.count <= index)
    }

    /// The pieces before each end of a range. Most ranges lie in one piece, and need one lookup.
    fn ends(&self, indexes: &Range<usize>) -> (Prefix, Prefix) {
        let first = self.before(indexes.start);
        match self.pieces.get(first.len) {
            Some(piece) if indexes.end <= first.extent.count + piece.extent.count => (first, first),
            _ => (first, self.before(indexes.end)),
        }
    }

    fn new_piece(&mut self, added: Added<'_>) -> Piece {
        Piece {
            place: self.arena.append(|out| added.encode(added.anchor, out)),
            origin: added.anchor,
            last_anchor: added.anchor,
            extent: added.element.extent(),
        }
    }

    /// Makes a piece start at `index`, and returns the number of pieces before it.
    fn split_at(&mut self, index: usize) -> usize {
        let before = self.before(index);
        let head_len = index - before.extent.count;
        let Some(piece) = self.pieces.get(before.len).filter(|_| head_len > 0) else {
            return before.len;
        };
        let mut scan = self.scan(piece);
        let extent = scan.pass(head_len);
        let middle = piece.place.end - scan.bytes.len();
        let head =
            Piece { place: piece.place.start..middle, last_anchor: scan.anchor, extent, ..*piece };
        let tail = Piece {
            place: middle..piece.place.end,
            origin: scan.anchor,
            extent: piece.extent - extent,
            ..*piece
        };
        self.pieces.replace(before.len, head);
        self.pieces.insert(before.len + 1, tail);
        before.len + 1
    }
}

/// An iterator that decodes the next `len` elements of a piece.
#[derive(Clone)]
struct Scan<'a> {
    bytes: &'a [u8],
    /// The anchor from which the next element's distance counts.
    anchor: usize,
    len: usize,
}

impl Scan<'_> {
    /// Skips elements, and returns their extent.
    fn pass(&mut self, count: usize) -> Extent {
        self.take(count).map(|added| added.element.extent()).sum()
    }
}

impl<'a> Iterator for Scan<'a> {
    type Item = Added<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<Added<'a>> {
        self.len = self.len.checked_sub(1)?;
        let added = Added::decode(&mut self.bytes, self.anchor).expect("a piece is valid");
        self.anchor = added.anchor;
        Some(added)
    }
}

impl DoubleEndedIterator for Scan<'_> {
    /// The encoding can only be read forward, but a piece is short.
    fn next_back(&mut self) -> Option<Self::Item> {
        let last = self.clone().nth(self.len.checked_sub(1)?)?;
        self.len -= 1;
        Some(last)
    }
}

#[cfg(test)]
mod tests;
