//! Sorted sets.

use std::ops::{
    Bound::{self, Excluded, Included, Unbounded},
    Range,
};

use bytes::Bytes;

use super::{
    Buffer, Collection, Scan, concat,
    hash_order::{self, HASH_BYTES},
};
use crate::{
    codec::{DecodeError, require},
    edits::Element,
    reader::Reader,
    root::{Kind, Root},
    sequence::{End, Sequence, clamp},
};

/// The prefix of the keys in the order of scores. It is above all hashes.
const BY_SCORE: &[u8] = &[0x20];
/// The size of the two elements of an empty member.
const OVERHEAD_BYTES: usize = HASH_BYTES + BY_SCORE.len() + 2 * size_of::<Score>();
const _: () = assert!(OVERHEAD_BYTES.is_multiple_of(2));

/// Distinct members, ranked by score and then by member. Each is stored twice: by its hash, and by its score.
///
/// Negative zero counts as zero. All methods panic if they are given a NaN.
#[derive(Clone)]
pub struct SortedSet {
    sequence: Sequence,
}

/// A score as an integer with the same order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Score(u64);

impl Score {
    const SIGN: u64 = 1 << 63;

    pub(super) fn new(score: f64) -> Self {
        assert!(!score.is_nan(), "a score is not a number");
        let bits = (score + 0.0).to_bits(); // turns -0 into 0
        Self(if bits & Self::SIGN == 0 { bits | Self::SIGN } else { !bits })
    }

    fn parse(bytes: &[u8]) -> Option<f64> {
        let bits = u64::from_be_bytes(bytes.try_into().ok()?);
        let score = f64::from_bits(if bits & Self::SIGN == 0 { !bits } else { bits ^ Self::SIGN });
        (!score.is_nan()).then_some(score)
    }

    pub(super) const fn to_bytes(self) -> [u8; 8] {
        self.0.to_be_bytes()
    }

    pub(super) fn key(self, member: &[u8]) -> Buffer {
        concat(&[BY_SCORE, &self.to_bytes(), member])
    }

    /// The lowest key above that of a member.
    fn key_after(self, member: &[u8]) -> Buffer {
        concat(&[&self.key(member), &[0]])
    }

    /// The lowest key with this score.
    fn start(self) -> Buffer {
        self.key(&[])
    }

    /// The lowest key above all with this score.
    fn end(self) -> Buffer {
        Self(self.0 + 1).start()
    }
}

impl SortedSet {
    /// The score of a member.
    #[must_use]
    pub fn score(&self, member: &[u8]) -> Option<f64> {
        self.sequence.well_formed(Score::parse(self.sequence.get(&hash_order::key(member))?))
    }

    /// The position of a member in ascending order.
    #[must_use]
    pub fn rank(&self, member: &[u8]) -> Option<usize> {
        let position = self.sequence.rank(&Score::new(self.score(member)?).key(member))?;
        let rank = position.checked_sub(self.len()).filter(|rank| *rank < self.len());
        self.sequence.well_formed(rank)
    }

    /// The ranks of the members with scores in a range.
    #[must_use]
    pub fn ranks_by_score(&self, min: Bound<f64>, max: Bound<f64>) -> Range<usize> {
        let start = match min.map(Score::new) {
            Included(score) => score.start(),
            Excluded(score) => score.end(),
            Unbounded => Score::new(f64::NEG_INFINITY).start(),
        };
        let end = match max.map(Score::new) {
            Included(score) => score.end(),
            Excluded(score) => score.start(),
            Unbounded => Score::new(f64::INFINITY).end(),
        };
        self.ranks(&start..&end)
    }

    /// The ranks of a range of members. `None` if the scores of the set differ, because those members need not be consecutive.
    #[must_use]
    pub fn ranks_by_member(&self, min: Bound<&[u8]>, max: Bound<&[u8]>) -> Option<Range<usize>> {
        let ends = self.at(0).zip(self.at(self.len().saturating_sub(1)));
        let Some(((lowest, _), (highest, _))) = ends else { return Some(0..0) };
        let score = (lowest == highest).then(|| Score::new(lowest))?;
        let start = match min {
            Included(member) => score.key(member),
            Excluded(member) => score.key_after(member),
            Unbounded => score.start(),
        };
        let end = match max {
            Included(member) => score.key_after(member),
            Excluded(member) => score.key(member),
            Unbounded => score.end(),
        };
        Some(self.ranks(&start..&end))
    }

    /// The score and the member with a rank.
    #[must_use]
    pub fn at(&self, rank: usize) -> Option<(f64, &[u8])> {
        self.range(rank..rank.saturating_add(1)).next()
    }

    /// All scores and members, in ascending order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (f64, &[u8])> {
        self.range(0..self.len())
    }

    /// The scores and members with these ranks. The run needs all of their pages, so apply any limit to the ranks.
    pub fn range(&self, ranks: Range<usize>) -> impl DoubleEndedIterator<Item = (f64, &[u8])> {
        let elements = self.sequence.range(self.positions(ranks));
        elements.filter_map(|it| self.sequence.well_formed(parse_by_score(it)))
    }

    /// All scores and members from one end. Pages are read as the iterator advances.
    pub fn search(&self, from: End) -> impl Iterator<Item = (f64, &[u8])> {
        let elements = self.sequence.search(self.positions(0..self.len()), from);
        elements.filter_map(|it| self.sequence.well_formed(parse_by_score(it)))
    }

    /// About `count` scores and members from a cursor on, which starts at 0.
    #[must_use]
    pub fn scan(&self, cursor: u64, count: usize) -> Scan<(f64, &[u8])> {
        let (positions, cursor) = hash_order::step(&self.sequence, self.len(), cursor, count);
        let elements = self.sequence.range(positions).map(parse_by_hash);
        Scan { elements: elements.filter_map(|it| self.sequence.well_formed(it)).collect(), cursor }
    }

    /// Sets the score of a member, and returns whether the member is new.
    pub fn insert(&mut self, score: f64, member: &[u8]) -> bool {
        let new = Score::new(score);
        let mut replaced = None;
        let is_new = self.sequence.put(&hash_order::key(member), |old| {
            replaced = old.map(Score::parse);
            new.to_bytes()
        });
        let old = replaced.and_then(|it| self.sequence.well_formed(it)).map(Score::new);
        if old != Some(new) {
            if let Some(old) = old {
                self.sequence.remove(&old.key(member));
            }
            self.sequence.put(&new.key(member), |_| []);
        }
        is_new
    }

    /// Returns whether the member existed.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        self.score(member).is_some_and(|score| {
            self.sequence.remove(&Score::new(score).key(member))
                && self.sequence.remove(&hash_order::key(member))
        })
    }

    /// Removes the members with these ranks, and returns their number.
    ///
    /// They are scattered in the order of hashes, so each can need a page. If fewer members remain, only those are looked up.
    pub fn remove_range(&mut self, ranks: Range<usize>) -> usize {
        let len = self.len();
        let ranks = clamp(ranks, len);
        let scattered = if ranks.len() <= len / 2 {
            self.positions_by_hash(self.range(ranks.clone()))
        } else {
            let kept = self.range(0..ranks.start).chain(self.range(ranks.end..len));
            complement(&self.positions_by_hash(kept), len)
        };
        // The numbers differ if a page was unavailable.
        let is_whole = ranks.len() == scattered.iter().map(Range::len).sum();
        if let Some(scattered) = self.sequence.well_formed(is_whole.then_some(scattered)) {
            self.sequence.remove_range(self.positions(ranks.clone()));
            scattered.into_iter().rev().for_each(|it| self.sequence.remove_range(it));
        }
        ranks.len()
    }

    /// The positions of members in the first half of the sequence, as ascending ranges.
    fn positions_by_hash<'a>(
        &self,
        members: impl Iterator<Item = (f64, &'a [u8])>,
    ) -> Vec<Range<usize>> {
        let positions = members.filter_map(|(_, it)| self.sequence.rank(&hash_order::key(it)));
        let mut positions = Vec::from_iter(positions.filter(|it| *it < self.len()));
        positions.sort_unstable();
        positions.chunk_by(|a, b| a + 1 >= *b).map(|it| it[0]..it[it.len() - 1] + 1).collect()
    }

    /// The positions of ranks in the second half of the sequence.
    fn positions(&self, ranks: Range<usize>) -> Range<usize> {
        let Range { start, end } = clamp(ranks, self.len());
        self.len() + start..self.len() + end
    }

    fn ranks(&self, keys: Range<&[u8]>) -> Range<usize> {
        let Range { start, end } = self.sequence.ranks(keys);
        let len = self.len();
        clamp(start.saturating_sub(len)..end.saturating_sub(len), len)
    }
}

pub(super) fn parse_by_hash(element: Element<'_>) -> Option<(f64, &[u8])> {
    Score::parse(element.value).zip(hash_order::name(element.key))
}

pub(super) fn parse_by_score(element: Element<'_>) -> Option<(f64, &[u8])> {
    let (score, member) =
        element.key.strip_prefix(BY_SCORE)?.split_at_checked(size_of::<Score>())?;
    Some((Score::parse(score)?, member))
}

/// The positions below `len` that are in none of these ascending ranges.
fn complement(ranges: &[Range<usize>], len: usize) -> Vec<Range<usize>> {
    let starts = [0].into_iter().chain(ranges.iter().map(|it| it.end));
    let ends = ranges.iter().map(|it| it.start).chain([len]);
    starts.zip(ends).map(|(start, end)| start..end).collect()
}

impl Default for SortedSet {
    fn default() -> Self {
        Self { sequence: Sequence::new(Kind::SortedSet) }
    }
}

/// Of equal members, the first remains.
impl<'a> FromIterator<(f64, &'a [u8])> for SortedSet {
    fn from_iter<I: IntoIterator<Item = (f64, &'a [u8])>>(members: I) -> Self {
        let members = members.into_iter().map(|(score, member)| (Score::new(score), member));
        let mut by_score = Vec::from_iter(members);
        let by_hash = hash_order::sorted(by_score.iter().map(|&(score, member)| (member, score)));
        // The given order is usually sorted already, so it is worth keeping.
        if by_hash.len() < by_score.len() {
            by_score = by_hash.iter().map(|&(_, member, score)| (score, member)).collect();
        }
        by_score.sort_unstable();
        let mut sequence = Sequence::new(Kind::SortedSet);
        for (hash, member, score) in by_hash {
            sequence.push(&hash_order::key_with(hash, member), &score.to_bytes());
        }
        by_score.into_iter().for_each(|(score, member)| sequence.push(&score.key(member), &[]));
        Self { sequence }
    }
}

impl Collection for SortedSet {
    fn open(root: Root, reader: &Reader) -> Result<Self, DecodeError> {
        let sequence = Sequence::open(Kind::SortedSet, root, reader)?;
        require(sequence.len().is_multiple_of(2), "a member is stored only once")?;
        Ok(Self { sequence })
    }

    fn len(&self) -> usize {
        self.sequence.len() / 2
    }

    fn data_bytes(&self) -> u64 {
        self.sequence.extent().bytes_without(OVERHEAD_BYTES / 2) / 2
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
