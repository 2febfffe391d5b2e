//! An ordered set that also finds its elements by position.

use std::{borrow::Borrow, ops::Range};

/// A chunk is split when it exceeds this length.
const MAX_CHUNK: usize = 512;

/// A sorted sequence of distinct elements, kept in chunks so that an insertion moves only a few of them. A collection has at most a
/// few hundred chunks, so counting through them is as fast as a tree of counts.
#[derive(Clone)]
pub(crate) struct RankedSet<T> {
    /// No chunk is empty.
    chunks: Vec<Vec<T>>,
    len: usize,
}

impl<T> Default for RankedSet<T> {
    fn default() -> Self {
        Self { chunks: Vec::new(), len: 0 }
    }
}

impl<T: Ord> RankedSet<T> {
    /// The elements must be strictly ascending.
    pub(crate) fn from_sorted(elements: impl IntoIterator<Item = T>) -> Self {
        let mut elements = elements.into_iter().peekable();
        let mut chunks: Vec<Vec<T>> = Vec::new();
        while elements.peek().is_some() {
            chunks.push(elements.by_ref().take(MAX_CHUNK / 2).collect());
        }
        Self { len: chunks.iter().map(Vec::len).sum(), chunks }
    }

    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn contains<Q: Ord + ?Sized>(&self, element: &Q) -> bool
    where
        T: Borrow<Q>,
    {
        self.search(element).1.is_ok()
    }

    /// Returns whether the element is new.
    pub(crate) fn insert(&mut self, element: T) -> bool {
        let (number, Err(at)) = self.search(&element) else { return false };
        if self.chunks.is_empty() {
            self.chunks.push(Vec::new());
        }
        let chunk = &mut self.chunks[number];
        chunk.insert(at, element);
        if chunk.len() > MAX_CHUNK {
            let upper = chunk.split_off(MAX_CHUNK / 2);
            self.chunks.insert(number + 1, upper);
        }
        self.len += 1;
        true
    }

    /// Returns whether the element existed.
    pub(crate) fn remove<Q: Ord + ?Sized>(&mut self, element: &Q) -> bool
    where
        T: Borrow<Q>,
    {
        let (number, Ok(at)) = self.search(element) else { return false };
        self.chunks[number].remove(at);
        if self.chunks[number].is_empty() {
            self.chunks.remove(number);
        }
        self.len -= 1;
        true
    }

    /// The number of elements that meet `is_before`, which must all precede the others.
    pub(crate) fn partition_point(&self, is_before: impl Fn(&T) -> bool) -> usize {
        let number = self.chunks.partition_point(|chunk| chunk.last().is_some_and(&is_before));
        let within = self.chunks.get(number).map_or(0, |chunk| chunk.partition_point(is_before));
        self.chunks[..number].iter().map(Vec::len).sum::<usize>() + within
    }

    /// # Panics
    /// If there is no element with this rank.
    pub(crate) fn at(&self, rank: usize) -> &T {
        let (number, at) = self.locate(rank);
        &self.chunks[number][at]
    }

    /// The elements with these ranks.
    pub(crate) fn range(&self, ranks: Range<usize>) -> impl DoubleEndedIterator<Item = &T> {
        let ((first, start), (last, end)) =
            (self.locate(ranks.start), self.locate(ranks.end.max(ranks.start)));
        let chunks = self.chunks.iter().enumerate().take(last + 1).skip(first);
        chunks.flat_map(move |(number, chunk)| {
            let end = if number == last { end } else { chunk.len() };
            &chunk[if number == first { start } else { 0 }..end]
        })
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.chunks.iter().flatten()
    }

    /// The chunk with this rank and the position in it, or the number of chunks if the rank is past the end.
    fn locate(&self, mut rank: usize) -> (usize, usize) {
        for (number, chunk) in self.chunks.iter().enumerate() {
            if rank < chunk.len() {
                return (number, rank);
            }
            rank -= chunk.len();
        }
        (self.chunks.len(), 0)
    }

    /// The chunk that has or would get an element, and the result of searching it.
    fn search<Q: Ord + ?Sized>(&self, element: &Q) -> (usize, Result<usize, usize>)
    where
        T: Borrow<Q>,
    {
        let Some((_, earlier)) = self.chunks.split_last() else { return (0, Err(0)) };
        let number =
            earlier.partition_point(|it| it.last().is_some_and(|it| it.borrow() < element));
        (number, self.chunks[number].binary_search_by(|it| it.borrow().cmp(element)))
    }
}

impl<T: Ord> FromIterator<T> for RankedSet<T> {
    fn from_iter<I: IntoIterator<Item = T>>(elements: I) -> Self {
        let mut elements = Vec::from_iter(elements);
        elements.sort_unstable();
        elements.dedup();
        Self::from_sorted(elements)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::{collection::vec, prelude::*};

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn it_agrees_with_a_sorted_list(
            initial in vec(0..4_000_u16, 0..1_000),
            runs in vec((any::<bool>(), 0..4_000_u16, 0..900_u16), 1..8),
            (start, end) in (0..3_000_usize, 0..3_000_usize),
        ) {
            let mut set = RankedSet::from_iter(initial.clone());
            let mut model = BTreeSet::from_iter(initial);
            for (inserts, first, len) in runs {
                for element in first..first + len {
                    prop_assert_eq!(set.contains(&element), model.contains(&element));
                    match inserts {
                        true => prop_assert_eq!(set.insert(element), model.insert(element)),
                        false => prop_assert_eq!(set.remove(&element), model.remove(&element)),
                    }
                }
                prop_assert!(set.len() == model.len() && set.iter().eq(&model));
                prop_assert_eq!(set.partition_point(|it| *it < first), model.range(..first).count());
                let expected = Vec::from_iter(model.iter().take(end).skip(start));
                prop_assert!(set.range(start..end).rev().eq(expected.iter().copied().rev()));
                prop_assert!(expected.first().is_none_or(|it| *it == set.at(start)));
            }
        }
    }
}
