//! Sorted sets.

use std::{collections::BTreeMap, ops::Range};

use bytes::Bytes;

use super::{Collection, RankedSet, Writer, read_array, read_string};
use crate::{ValueType, error::CommandError};

/// Distinct members, sorted by score and then by member. No score is NaN or negative zero.
#[derive(Default)]
pub(crate) struct SortedSet {
    scores: BTreeMap<Bytes, f64>,
    /// The members, after the [sortable bits](sortable) of their scores.
    order: RankedSet<(i64, Bytes)>,
}

/// Converts the bits of a score to an integer with the same order, and back, as `f64::total_cmp` does.
const fn sortable(bits: i64) -> i64 {
    if bits < 0 { bits ^ i64::MAX } else { bits }
}

fn entry(score: f64, member: &Bytes) -> (i64, Bytes) {
    (sortable(score.to_bits().cast_signed()), member.clone())
}

fn element((bits, member): &(i64, Bytes)) -> (f64, &Bytes) {
    (f64::from_bits(sortable(*bits).cast_unsigned()), member)
}

impl SortedSet {
    pub(crate) fn score(&self, member: &[u8]) -> Option<f64> {
        self.scores.get(member).copied()
    }

    pub(crate) fn insert(&mut self, score: f64, member: &Bytes) {
        let score = score + 0.0; // turns -0 into 0
        if let Some(old) = self.scores.insert(member.clone(), score) {
            self.order.remove(&entry(old, member));
        }
        self.order.insert(entry(score, member));
    }

    /// Returns whether the member existed.
    pub(crate) fn remove(&mut self, member: &Bytes) -> bool {
        self.scores.remove(member).is_some_and(|score| self.order.remove(&entry(score, member)))
    }

    /// The position of a member in ascending order.
    pub(crate) fn rank(&self, member: &Bytes) -> Option<usize> {
        let wanted = entry(self.score(member)?, member);
        Some(self.order.partition_point(|it| *it < wanted))
    }

    /// The number of elements that meet `is_before`, which must all precede the others.
    pub(crate) fn partition_point(&self, is_before: impl Fn((f64, &Bytes)) -> bool) -> usize {
        self.order.partition_point(|it| is_before(element(it)))
    }

    /// The score and the member at this position in ascending order.
    pub(crate) fn at(&self, rank: usize) -> (f64, &Bytes) {
        element(self.order.at(rank))
    }

    pub(crate) fn has_equal_scores(&self) -> bool {
        self.len() == 0 || self.order.at(0).0 == self.order.at(self.len() - 1).0
    }

    /// The scores and members, in ascending or descending order.
    pub(crate) fn iter(&self, is_reversed: bool) -> impl Iterator<Item = (f64, &Bytes)> {
        self.range(0..self.len(), is_reversed)
    }

    /// The scores and members at these positions of the ascending order. With `is_reversed`, the last comes first.
    pub(crate) fn range(
        &self,
        ranks: Range<usize>,
        is_reversed: bool,
    ) -> impl Iterator<Item = (f64, &Bytes)> {
        let mut entries = self.order.range(ranks).map(element);
        std::iter::from_fn(move || if is_reversed { entries.next_back() } else { entries.next() })
    }
}

impl<'a> FromIterator<(f64, &'a Bytes)> for SortedSet {
    fn from_iter<I: IntoIterator<Item = (f64, &'a Bytes)>>(elements: I) -> Self {
        let mut set = Self::default();
        elements.into_iter().for_each(|(score, member)| set.insert(score, member));
        set
    }
}

impl Collection for SortedSet {
    const TYPE: ValueType = ValueType::SortedSet;

    fn len(&self) -> usize {
        self.scores.len()
    }

    fn write_elements(&self, out: &mut Writer) -> Result<(), CommandError> {
        self.iter(false).try_for_each(|(score, member)| {
            out.write(&score.to_le_bytes())?;
            out.write_string(member)
        })
    }

    fn read_elements(input: &mut Bytes, count: u32) -> Option<Self> {
        let is_score = |score: &f64| !score.is_nan() && score.to_bits() != (-0.0_f64).to_bits();
        let elements = (0..count).map(|_| {
            let score = read_array(input).map(f64::from_le_bytes).filter(is_score)?;
            Some((score, read_string(input)?))
        });
        let elements = elements.collect::<Option<Vec<_>>>().filter(|it| it.is_sorted())?;
        let (len, order) = (
            elements.len(),
            RankedSet::from_sorted(elements.iter().map(|(score, member)| entry(*score, member))),
        );
        let scores: BTreeMap<_, _> =
            elements.into_iter().map(|(score, member)| (member, score)).collect();
        (scores.len() == len).then_some(Self { scores, order })
    }
}
