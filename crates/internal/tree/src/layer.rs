//! The descent from a root through its pages. Two kinds of layers alternate: edits over a base, and a concatenation of children.

use std::ops::Range;

use crate::{
    address::TreeId,
    edits::{Edits, Element, is_below},
    extent::Extent,
    page::Child,
    reader::Reader,
    root::Root,
};

/// A sequence that may need pages. `None` means that one was unavailable, which the [`Reader`] has recorded.
pub(crate) trait Layer<'a> {
    /// The place of a key.
    fn find(&self, key: &[u8]) -> Option<Place<'a>>;

    /// The extent of the elements before a position.
    fn offset(&self, position: usize) -> Option<Extent>;

    /// Appends the elements at these positions, except those of unavailable pages.
    fn read(&self, positions: Range<usize>, out: &mut Vec<Span<'a>>);
}

/// The place where a key is, or would be inserted.
#[derive(Default)]
pub(crate) struct Place<'a> {
    /// The extent of the elements with lower keys.
    pub(crate) offset: Extent,
    pub(crate) element: Option<Element<'a>>,
}

/// Consecutive elements that one layer has added.
pub(crate) struct Span<'a> {
    edits: &'a Edits,
    indexes: Range<usize>,
}

impl<'a> Span<'a> {
    pub(crate) fn len(&self) -> usize {
        self.indexes.len()
    }

    pub(crate) fn elements(self) -> impl DoubleEndedIterator<Item = Element<'a>> {
        self.edits.elements(self.indexes)
    }
}

/// The whole sequence of a root. It needs a reader if it has pages.
pub(crate) fn of_root<'a>(root: &'a Root, reader: Option<&'a Reader>) -> impl Layer<'a> {
    let top = Children { children: root.top.as_slice(), pages: reader.zip(root.tree()) };
    Edited { edits: &root.open, base: Edited { edits: &root.sealed, base: top } }
}

struct Edited<'a, B> {
    edits: &'a Edits,
    base: B,
}

impl<'a, B: Layer<'a>> Layer<'a> for Edited<'a, B> {
    fn find(&self, key: &[u8]) -> Option<Place<'a>> {
        let below = self.base.find(key)?;
        let (kept, is_kept) = self.edits.gaps().kept_before(below.offset);
        let (added, own) = self.edits.search_key(key);
        Some(Place { offset: kept + added, element: own.or(below.element.filter(|_| is_kept)) })
    }

    fn offset(&self, position: usize) -> Option<Extent> {
        let added = self.edits.added_before(position);
        let kept = self.edits.gaps().kept_offset(position - added.count, |it| self.base.offset(it));
        Some(kept? + added)
    }

    fn read(&self, Range { start, end }: Range<usize>, out: &mut Vec<Span<'a>>) {
        let edits = self.edits;
        // In a leaf, positions are indexes. It is read once between every two edits above it, so the searches would add up.
        if edits.base().count == 0 {
            return out.push(Span { edits, indexes: start..end });
        }
        let mut added = edits.added_before(start).count..edits.added_before(end).count;
        let mut kept = start - added.start..end - added.end;
        let mut stops = edits.kept_before_each(added.clone());
        while !kept.is_empty() {
            let stop = stops.next().unwrap_or(kept.end);
            edits.gaps().base_ranges(kept.start..stop).for_each(|it| self.base.read(it, out));
            kept.start = stop;
            out.extend(added.next().map(|index| Span { edits, indexes: index..index + 1 }));
        }
        if !added.is_empty() {
            out.push(Span { edits, indexes: added });
        }
    }
}

struct Children<'a> {
    children: &'a [Child],
    pages: Option<(&'a Reader, TreeId)>,
}

impl<'a> Children<'a> {
    fn load(&self, child: &Child) -> Option<Edited<'a, Self>> {
        let (reader, tree) = self.pages.expect("a root with pages has a reader and a tree id");
        let page = reader.load(tree, child)?;
        Some(Edited { edits: &page.edits, base: Self { children: &page.children, ..*self } })
    }
}

impl<'a> Layer<'a> for Children<'a> {
    fn find(&self, key: &[u8]) -> Option<Place<'a>> {
        let Some(later) = self.children.get(1..) else { return Some(Place::default()) };
        let index = later.partition_point(|child| !is_below(key, &child.bound));
        let place = self.load(&self.children[index])?.find(key)?;
        Some(Place { offset: Child::total(&self.children[..index]) + place.offset, ..place })
    }

    fn offset(&self, position: usize) -> Option<Extent> {
        match Child::windows(self.children).find(|(_, window)| position < window.end.count) {
            None => Some(Child::total(self.children)),
            Some((_, Range { start, .. })) if position == start.count => Some(start),
            Some((child, Range { start, .. })) => {
                Some(start + self.load(child)?.offset(position - start.count)?)
            }
        }
    }

    fn read(&self, positions: Range<usize>, out: &mut Vec<Span<'a>>) {
        for (child, Range { start, end }) in Child::windows(self.children) {
            let within = |position: usize| position.clamp(start.count, end.count) - start.count;
            let positions = within(positions.start)..within(positions.end);
            if !positions.is_empty()
                && let Some(page) = self.load(child)
            {
                page.read(positions, out);
            }
        }
    }
}
