//! The differences between a sequence and its base. Nothing here reads the base.
//!
//! Added elements and gaps are two lists. In one list of elements and kept ranges, each insertion would also split a range.

mod arena;
mod element;
mod gaps;
mod pieces;
mod rope;

use std::ops::Range;

pub use self::element::Element;
pub(crate) use self::element::{is_below, is_in_order};
use self::{element::Added, gaps::Gaps, pieces::Pieces};
use crate::{
    codec::{DecodeError, Decoder, Encoder},
    extent::Extent,
    sizes::Sizes,
};

/// The typical encoded size of a gap, and of an element without its key and value.
pub(crate) const EDIT_BYTES: u64 = 6;
/// Removed elements may stay in an arena until they exceed the others by this much.
const SLACK_BYTES: u64 = 64 << 10;

/// Elements that are added to a base, and gaps where elements of the base are removed.
///
/// ```text
/// base      a b c d e
/// edits     x at anchor 1, a gap from 2 to 4, y at anchor 5
/// result    a x b e y
/// ```
///
/// A *position* counts the elements of the result, and an *index* only the added ones.
#[derive(Clone, Debug, Default)]
pub(crate) struct Edits {
    base: Extent,
    gaps: Gaps,
    added: Pieces,
}

impl Edits {
    /// No edits of a base.
    pub(crate) fn over(base: Extent) -> Self {
        Self { base, ..Self::default() }
    }

    /// The extent of the result.
    pub(crate) fn extent(&self) -> Extent {
        self.base - self.gaps.extent() + self.added.extent()
    }

    pub(crate) const fn base(&self) -> Extent {
        self.base
    }

    pub(crate) const fn gaps(&self) -> &Gaps {
        &self.gaps
    }

    pub(crate) const fn added(&self) -> Extent {
        self.added.extent()
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.size_bytes() == 0
    }

    /// The approximate encoded size.
    pub(crate) const fn size_bytes(&self) -> u64 {
        self.added().bytes + EDIT_BYTES * (self.added.len() + self.gaps.len()) as u64
    }

    /// The memory besides the bytes that the edits were decoded from.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.added.memory_bytes() + self.gaps.memory_bytes()
    }

    /// The approximate size that the removed elements take in the base.
    pub(crate) const fn removed_bytes(&self) -> u64 {
        self.gaps.extent().bytes + EDIT_BYTES * self.gaps.extent().count as u64
    }

    /// Whether the base should be rewritten to free space.
    pub(crate) const fn removes_much(&self, sizes: Sizes) -> bool {
        let Extent { count, bytes } = self.gaps.extent();
        count > self.base.count / 2 || bytes > self.base.bytes / 2 || bytes >= sizes.removed_bytes
    }

    pub(crate) fn element(&self, index: usize) -> Option<Element<'_>> {
        self.elements(index..index + 1).next()
    }

    pub(crate) fn elements(
        &self,
        indexes: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = Element<'_>> {
        self.added.range(indexes).map(|it| it.element)
    }

    /// The added elements before a position.
    pub(crate) fn added_before(&self, position: usize) -> Extent {
        self.search_position(position).0
    }

    /// The added elements before a position, and the next one.
    fn search_position(&self, position: usize) -> (Extent, Option<Added<'_>>) {
        self.added.search(|index, added| index + self.kept_before(added) < position)
    }

    /// The added elements whose keys are below `key`, and the one that has this key.
    pub(crate) fn search_key(&self, key: &[u8]) -> (Extent, Option<Element<'_>>) {
        let (below, next) = self.added.search(|_, it| is_below(it.element.key, key));
        (below, next.map(|it| it.element).filter(|element| element.key == key))
    }

    /// The number of added elements whose anchors are at most `anchor`.
    pub(crate) fn anchored_up_to(&self, anchor: usize) -> usize {
        self.added.search(|_, it| it.anchor <= anchor).0.count
    }

    /// For each of these added elements, the number of kept elements before it.
    pub(crate) fn kept_before_each(&self, indexes: Range<usize>) -> impl Iterator<Item = usize> {
        self.added.range(indexes).map(|it| self.kept_before(it))
    }

    fn kept_before(&self, added: Added<'_>) -> usize {
        self.gaps.kept_before(Extent { count: added.anchor, bytes: 0 }).0.count
    }

    /// Adds an element at the end.
    pub(crate) fn push(&mut self, element: Element<'_>) {
        self.push_at(self.base.count, element);
    }

    fn push_at(&mut self, anchor: usize, element: Element<'_>) {
        self.added.push(Added { anchor, element });
    }

    pub(crate) fn insert(&mut self, position: usize, element: Element<'_>) {
        let (before, next) = self.search_position(position);
        let next_anchor = next.map_or(self.base.count, |next| next.anchor);
        let anchor = self.gaps.base_position(position - before.count).min(next_anchor);
        self.added.insert(before.count, Added { anchor, element });
    }

    /// Removes the elements between two offsets of the result.
    pub(crate) fn remove(&mut self, Range { start, end }: Range<Extent>) {
        let added = self.added_before(start.count)..self.added_before(end.count);
        self.added.remove(added.start.count..added.end.count);
        self.gaps.remove(start - added.start..end - added.end);
        // A script can replace the same element any number of times.
        if self.added.appended_bytes() as u64 > 2 * self.size_bytes() + SLACK_BYTES {
            *self = self.slice(Extent::ZERO..self.base, 0..self.added.len());
        }
    }

    /// Merges edits whose base is the result of these.
    pub(crate) fn apply(&mut self, upper: &Self) {
        upper.gaps.iter().rev().for_each(|gap| self.remove(gap));
        for (index, added) in upper.added.iter().enumerate() {
            self.insert(index + upper.kept_before(added), added.element);
        }
    }

    /// The edits of a window of the base, with the added elements at `indexes`.
    pub(crate) fn slice(&self, window: Range<Extent>, indexes: Range<usize>) -> Self {
        let Range { start, end } = window;
        let mut slice = Self { gaps: self.gaps.within(window), ..Self::over(end - start) };
        for Added { anchor, element } in self.added.range(indexes) {
            slice.push_at(anchor.clamp(start.count, end.count) - start.count, element);
        }
        slice
    }

    /// Appends the edits of a base that follows this one's.
    pub(crate) fn append(&mut self, next: &Self) {
        let shift = self.base;
        self.base = shift + next.base;
        next.gaps.iter().for_each(|gap| self.gaps.push(shift + gap.start..shift + gap.end));
        for added in next.added.iter() {
            self.push_at(shift.count + added.anchor, added.element);
        }
    }

    pub(crate) fn encode(&self, out: &mut Encoder) {
        self.gaps.encode(out);
        self.added.encode(out);
    }

    pub(crate) fn decode(input: &mut Decoder<'_>, base: Extent) -> Result<Self, DecodeError> {
        let gaps = Gaps::decode(input, base)?;
        let added = Pieces::decode(input, base.count)?;
        Ok(Self { base, gaps, added })
    }
}
