//! The parts of a base that edits have removed.

use std::{iter, ops::Range};

use super::rope::{Measured, Prefix, Rope};
use crate::{
    codec::{DecodeError, Decoder, Encoder, require},
    extent::Extent,
};

/// The offsets in the base at which removed elements start and end.
type Gap = Range<Extent>;

impl Measured for Gap {
    #[inline]
    fn extent(&self) -> Extent {
        self.end - self.start
    }
}

/// Gaps in ascending order, which do not touch each other. The other elements of the base are *kept*. A parameter with that name
/// counts only those.
#[derive(Clone, Debug, Default)]
pub(crate) struct Gaps(Rope<Gap>);

impl Gaps {
    pub(super) const fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) const fn extent(&self) -> Extent {
        self.0.extent()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.0.memory_bytes()
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = Gap> {
        self.0.iter().cloned()
    }

    /// The parts of the gaps that lie in a window of the base, relative to its start.
    pub(super) fn within(&self, Range { start, end }: Range<Extent>) -> Self {
        let first = self.0.prefix_while(|_, gap| gap.end.count <= start.count).len;
        let mut within = Self::default();
        for gap in self.0.range(first..self.len()).take_while(|gap| gap.start.count < end.count) {
            within.push(gap.start.max(start) - start..gap.end.min(end) - start);
        }
        within
    }

    /// The kept elements before an offset of the base, and whether the element at that offset is kept.
    pub(crate) fn kept_before(&self, offset: Extent) -> (Extent, bool) {
        let passed = self.0.prefix_while(|_, gap| gap.end.count <= offset.count);
        match self.0.get(passed.len) {
            Some(gap) if gap.start.count <= offset.count => (gap.start - passed.extent, false),
            _ => (offset - passed.extent, true),
        }
    }

    /// The position in the base of a kept element.
    pub(super) fn base_position(&self, kept: usize) -> usize {
        kept + self.before(kept).extent.count
    }

    /// The positions in the base of several kept elements.
    pub(crate) fn base_ranges(&self, mut kept: Range<usize>) -> impl Iterator<Item = Range<usize>> {
        iter::from_fn(move || {
            let passed = (!kept.is_empty()).then(|| self.before(kept.start))?;
            let start = kept.start + passed.extent.count;
            let next_gap = self.0.get(passed.len).map_or(usize::MAX, |gap| gap.start.count);
            let end = next_gap.min(start + kept.len());
            kept.start += end - start;
            Some(start..end)
        })
    }

    /// The extent of the first kept elements. Next to a gap, that is known without `base_offset`.
    pub(crate) fn kept_offset(
        &self,
        kept: usize,
        base_offset: impl FnOnce(usize) -> Option<Extent>,
    ) -> Option<Extent> {
        let passed = self.before(kept);
        let position = kept + passed.extent.count;
        let offset = match passed.len.checked_sub(1).and_then(|last| self.0.get(last)) {
            Some(gap) if gap.end.count == position => gap.end,
            _ => base_offset(position)?,
        };
        Some(offset - passed.extent)
    }

    /// Removes kept elements. The new gap absorbs those that it touches.
    pub(super) fn remove(&mut self, kept: Range<Extent>) {
        if kept.start.count < kept.end.count {
            let previous = kept.start.count.checked_sub(1);
            let first = previous.map_or_else(Prefix::default, |kept| self.before(kept));
            let last = self.before(kept.end.count);
            self.0.remove(first.len..last.len);
            self.0.insert(first.len, kept.start + first.extent..kept.end + last.extent);
        }
    }

    /// Adds a gap after all others.
    pub(super) fn push(&mut self, mut gap: Gap) {
        let last = self.len().saturating_sub(1);
        if let Some(touched) = self.0.get(last).filter(|it| it.end.count == gap.start.count) {
            gap.start = touched.start;
            self.0.remove(last..last + 1);
        }
        self.0.push(gap);
    }

    /// The gaps before a kept element.
    fn before(&self, kept: usize) -> Prefix {
        self.0.prefix_while(|passed, gap| gap.start.count - passed.extent.count <= kept)
    }

    /// Writes the number of gaps, and for each its distance from the previous one and its extent.
    pub(super) fn encode(&self, out: &mut Encoder) {
        out.count(self.len());
        let mut end = Extent::ZERO;
        for gap in self.iter() {
            out.extent(gap.start - end);
            out.extent(gap.extent());
            end = gap.end;
        }
    }

    pub(super) fn decode(input: &mut Decoder<'_>, base: Extent) -> Result<Self, DecodeError> {
        let mut gaps = Rope::default();
        let mut end = Extent::ZERO;
        for index in 0..input.number::<usize>()? {
            let start = end + input.extent()?;
            require(index == 0 || start.count > end.count, "two gaps touch")?;
            end = start + input.extent()?;
            require(start.count < end.count, "a gap is empty")?;
            require(end.count <= base.count && end.bytes <= base.bytes, "a gap exceeds its base")?;
            gaps.push(start..end);
        }
        Ok(Self(gaps))
    }
}
