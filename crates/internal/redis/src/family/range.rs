//! Ranges of a sorted set, and the options of the `ZRANGE` commands.

use std::ops::{
    self,
    Bound::{self, Excluded, Included, Unbounded},
    RangeBounds,
};

use bytes::Bytes;
use quorate_tree::Collection as _;

use super::{elements, keyword};
use crate::{
    Reply,
    collection::{End, SortedSet},
    error::{self, CommandError},
    float, integer,
};

/// A score and its member.
type Element<'a> = (f64, &'a [u8]);

/// The property of an element that a range refers to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum By {
    Rank,
    Score,
    Lex,
}

/// A range of a sorted set.
pub(super) enum Range<'a> {
    Rank { first: i64, last: i64 },
    Score((Bound<f64>, Bound<f64>)),
    Lex((Bound<LexPoint<'a>>, Bound<LexPoint<'a>>)),
}

/// A member, or one of the infinities `-` and `+`.
#[derive(PartialEq, PartialOrd)]
pub(super) enum LexPoint<'a> {
    Min,
    Member(&'a [u8]),
    Max,
}

impl<'a> Range<'a> {
    pub(super) fn parse(by: By, min: &'a [u8], max: &'a [u8]) -> Result<Self, Reply> {
        match by {
            By::Rank => {
                Ok(Self::Rank { first: integer::argument(min)?, last: integer::argument(max)? })
            }
            By::Score => (score_bound(min).zip(score_bound(max)).map(Self::Score))
                .ok_or(error::fixed("ERR min or max is not a float")),
            By::Lex => (lex_bound(min).zip(lex_bound(max)).map(Self::Lex))
                .ok_or(error::fixed("ERR min or max not valid string range item")),
        }
    }

    pub(super) fn count(&self, set: &SortedSet) -> usize {
        self.ranks(set, End::Front)
            .map_or_else(|| self.search(set, End::Front).count(), |it| it.len())
    }

    /// Removes the elements in the range, and returns their number.
    pub(super) fn remove(
        &self,
        set: &mut SortedSet,
        max_bytes: usize,
    ) -> Result<usize, CommandError> {
        if let Some(ranks) = self.ranks(set, End::Front) {
            return Ok(set.remove_range(ranks));
        }
        let members =
            Vec::from_iter(elements::copy(max_bytes, self.search(set, End::Front).map(|it| it.1))?);
        Ok(members.iter().filter(|member| set.remove(member)).count())
    }

    /// The elements of a range that has no [ranks](Self::ranks).
    fn search<'s>(&'s self, set: &'s SortedSet, from: End) -> impl Iterator<Item = Element<'s>> {
        set.search(from).filter(move |(_, member)| match self {
            Self::Lex(bounds) => bounds.contains(&LexPoint::Member(member)),
            _ => false,
        })
    }

    /// The positions of the elements in ascending order. The ranks of the command count `from` that end. `None` for a range of
    /// members whose scores differ, which need not be consecutive.
    fn ranks(&self, set: &SortedSet, from: End) -> Option<ops::Range<usize>> {
        match self {
            Self::Rank { first, last } => {
                let ranks = integer::positions(*first, *last, set.len());
                let len = set.len();
                Some(if from == End::Back { len - ranks.end..len - ranks.start } else { ranks })
            }
            Self::Score((min, max)) => Some(set.ranks_by_score(*min, *max)),
            Self::Lex((Excluded(LexPoint::Max), _) | (_, Excluded(LexPoint::Min))) => Some(0..0),
            Self::Lex((min, max)) => set.ranks_by_member(member_bound(min), member_bound(max)),
        }
    }
}

fn member_bound<'a>(bound: &Bound<LexPoint<'a>>) -> Bound<&'a [u8]> {
    match bound {
        Included(LexPoint::Member(member)) => Included(member),
        Excluded(LexPoint::Member(member)) => Excluded(member),
        _ => Unbounded,
    }
}

fn score_bound(text: &[u8]) -> Option<Bound<f64>> {
    match text {
        [b'(', score @ ..] => float::parse_score_bound(score).map(Bound::Excluded),
        score => float::parse_score_bound(score).map(Bound::Included),
    }
}

fn lex_bound(text: &[u8]) -> Option<Bound<LexPoint<'_>>> {
    match text {
        b"-" => Some(Bound::Excluded(LexPoint::Min)),
        b"+" => Some(Bound::Excluded(LexPoint::Max)),
        [b'(', member @ ..] => Some(Bound::Excluded(LexPoint::Member(member))),
        [b'[', member @ ..] => Some(Bound::Included(LexPoint::Member(member))),
        _ => None,
    }
}

/// The kind of range and the direction of a query.
#[derive(Clone, Copy)]
pub(super) struct Order {
    pub(super) by: By,
    pub(super) is_reversed: bool,
}

/// The arguments of `ZRANGE` or one of its older forms.
pub(super) struct Query<'a> {
    range: Range<'a>,
    is_reversed: bool,
    skip: usize,
    take: usize,
    pub(super) with_scores: bool,
}

impl<'a> Query<'a> {
    /// `implied` is the order that the command's name gives. `ZRANGE` has none, and takes options.
    pub(super) fn parse(args: &'a [Bytes], implied: Option<Order>) -> Result<Self, Reply> {
        let Order { mut by, mut is_reversed } =
            implied.unwrap_or(Order { by: By::Rank, is_reversed: false });
        let mut with_scores = false;
        let mut offset = 0;
        let mut count = -1;
        let mut options = &args[2..];
        while let Some(option) = options.split_off_first() {
            match &keyword(option)[..] {
                b"withscores" => with_scores = true,
                b"limit" if options.len() >= 2 => {
                    offset = integer::argument(&options[0])?;
                    count = integer::argument(&options[1])?;
                    options = &options[2..];
                }
                b"rev" if implied.is_none() && !is_reversed => is_reversed = true,
                b"byscore" if implied.is_none() && by == By::Rank => by = By::Score,
                b"bylex" if implied.is_none() && by == By::Rank => by = By::Lex,
                _ => return Err(error::SYNTAX),
            }
        }
        if by == By::Rank && count != -1 {
            return Err(error::fixed(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if by == By::Lex && with_scores {
            let text = "ERR syntax error, WITHSCORES not supported in combination with BYLEX";
            return Err(error::fixed(text));
        }
        let (min, max) = if is_reversed && by != By::Rank { (1, 0) } else { (0, 1) };
        let range = Range::parse(by, &args[min], &args[max])?;
        // A negative offset skips everything, and a negative count takes everything.
        let [skip, take] = [if by == By::Rank { 0 } else { offset }, count]
            .map(|number| usize::try_from(number).unwrap_or(usize::MAX));
        Ok(Self { range, is_reversed, skip, take, with_scores })
    }

    pub(super) fn select<'s>(
        &'s self,
        set: &'s SortedSet,
        max_bytes: usize,
    ) -> Result<Box<dyn Iterator<Item = Element<'s>> + 's>, CommandError> {
        let from = if self.is_reversed { End::Back } else { End::Front };
        let Some(mut ranks) = self.range.ranks(set, from) else {
            return Ok(Box::new(self.range.search(set, from).skip(self.skip).take(self.take)));
        };
        from.take(&mut ranks, self.skip);
        let ranks = from.take(&mut ranks, self.take);
        if elements::check_count(max_bytes, ranks.len())? == set.len() {
            elements::check_all(max_bytes, set)?;
        }
        Ok(Box::new(from.iterate(set.range(ranks))))
    }
}
