//! Sorted set commands.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{
    KeyState, keyword,
    range::{By, Order, Query, Range},
    scan::scan,
};
use crate::{Reply, collection::SortedSet, error, float, integer};

/// The options of `ZADD`, by their names.
#[derive(Default)]
struct AddOptions {
    nx: bool,
    xx: bool,
    gt: bool,
    lt: bool,
    ch: bool,
    incr: bool,
}

impl AddOptions {
    /// Reads the leading options, and returns the scores and members that follow them.
    fn parse<'a>(&mut self, mut args: &'a [Bytes]) -> Result<Vec<(f64, &'a Bytes)>, Reply> {
        while let Some((option, rest)) = args.split_first() {
            match &keyword(option)[..] {
                b"nx" => self.nx = true,
                b"xx" => self.xx = true,
                b"gt" => self.gt = true,
                b"lt" => self.lt = true,
                b"ch" => self.ch = true,
                b"incr" => self.incr = true,
                _ => break,
            }
            args = rest;
        }
        let pairs = args.chunks_exact(2);
        if args.is_empty() || !pairs.remainder().is_empty() {
            return Err(error::SYNTAX);
        }
        if self.nx && self.xx {
            return Err(error::fixed("ERR XX and NX options at the same time are not compatible"));
        }
        if (self.nx && (self.gt || self.lt)) || (self.gt && self.lt) {
            let text = "ERR GT, LT, and/or NX options at the same time are not compatible";
            return Err(error::fixed(text));
        }
        if self.incr && pairs.len() > 1 {
            return Err(error::fixed("ERR INCR option supports a single increment-element pair"));
        }
        let pairs = pairs.map(|pair| Some((float::parse_score(&pair[0])?, &pair[1])));
        pairs.collect::<Option<_>>().ok_or(error::NOT_A_FLOAT)
    }

    /// The new score of a member, or `None` if the options leave the member alone.
    fn new_score(&self, old: Option<f64>, given: f64) -> Result<Option<f64>, Reply> {
        let Some(old) = old else { return Ok((!self.xx).then_some(given)) };
        let new = if self.incr { old + given } else { given };
        if new.is_nan() && !self.nx {
            return Err(error::fixed("ERR resulting score is not a number (NaN)"));
        }
        let is_rejected = self.nx || (self.gt && new <= old) || (self.lt && new >= old);
        Ok((!is_rejected).then_some(new))
    }
}

pub(crate) fn zscore(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    let element = state.load::<SortedSet>()?.into_iter().find(|(_, member)| *member == args[0]);
    Ok(element.map_or(Reply::Null, |(score, _)| Reply::Double(score)))
}

pub(crate) fn zcard(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, Reply> {
    Ok(Reply::count(state.load::<SortedSet>()?.len()))
}

pub(crate) fn zcount(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    let range = Range::parse(By::Score, &args[0], &args[1])?;
    Ok(Reply::count(range.partition(state.load()?).0.len()))
}

pub(crate) fn zrank(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    Ok(rank(state.load::<SortedSet>()?.iter(), &args[0]))
}

pub(crate) fn zrevrank(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    Ok(rank(state.load::<SortedSet>()?.iter().rev(), &args[0]))
}

pub(crate) fn zrange(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    query(state, args, None)
}

pub(crate) fn zrevrange(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    query(state, args, Some(Order { by: By::Rank, is_reversed: true }))
}

pub(crate) fn zrangebyscore(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    query(state, args, Some(Order { by: By::Score, is_reversed: false }))
}

pub(crate) fn zrevrangebyscore(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    query(state, args, Some(Order { by: By::Score, is_reversed: true }))
}

pub(crate) fn zscan(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    // Only in this command, Redis prints whole numbers up to 2^62 without an exponent.
    let format = |score: f64| match score.fract() == 0.0 && score.abs() <= (1_u64 << 62) as f64 {
        true => format!("{score:.0}"),
        false => float::format_double(score),
    };
    scan(state, args, |elements: SortedSet| {
        elements.into_iter().map(|(score, member)| (member, Some(format(score).into()))).collect()
    })
}

pub(crate) fn zadd(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    add(state, args, AddOptions::default())
}

pub(crate) fn zincrby(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    add(state, args, AddOptions { incr: true, ..AddOptions::default() })
}

pub(crate) fn zrem(state: &mut KeyState, members: &[Bytes]) -> Result<Reply, Reply> {
    let members = BTreeSet::from_iter(members);
    let elements = state.load::<SortedSet>()?.into_iter();
    let (removed, rest): (SortedSet, _) = elements.partition(|(_, it)| members.contains(it));
    state.store_removal(&rest, removed.len())
}

pub(crate) fn zremrangebyscore(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    remove_range(state, args, By::Score)
}

pub(crate) fn zremrangebyrank(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    remove_range(state, args, By::Rank)
}

pub(crate) fn zpopmin(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    pop(state, args, |elements, count| elements.drain(..count).collect())
}

pub(crate) fn zpopmax(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    pop(state, args, |elements, count| elements.drain(elements.len() - count..).rev().collect())
}

fn rank<'a>(mut elements: impl Iterator<Item = &'a (f64, Bytes)>, member: &Bytes) -> Reply {
    elements.position(|(_, other)| other == member).map_or(Reply::Null, Reply::count)
}

fn query(state: &KeyState, args: &[Bytes], implied: Option<Order>) -> Result<Reply, Reply> {
    let query = Query::parse(args, implied)?;
    let elements = query.select(state.load()?);
    if query.with_scores {
        return Ok(Reply::Pairs(elements.map(member_and_score).collect()));
    }
    Ok(Reply::bulk_array(elements.map(|(_, member)| member)))
}

fn add(state: &mut KeyState, args: &[Bytes], mut options: AddOptions) -> Result<Reply, Reply> {
    let pairs = options.parse(args)?;
    let elements = state.load::<SortedSet>()?.into_iter();
    let mut scores: BTreeMap<_, _> = elements.map(|(score, member)| (member, score)).collect();
    let (mut added, mut changed, mut last_score) = (0, 0, None);
    for (given, member) in pairs {
        let old = scores.get(member).copied();
        last_score = options.new_score(old, given)?;
        if let Some(new) = last_score.filter(|new| old != Some(*new)) {
            scores.insert(member.clone(), new + 0.0); // turns -0 into 0
            added += usize::from(old.is_none());
            changed += 1;
        }
    }
    if changed > 0 {
        let mut elements: SortedSet = scores.into_iter().map(|(it, score)| (score, it)).collect();
        // The sort is stable, so equal scores stay in the order of their members.
        elements.sort_by(|(a, _), (b, _)| a.total_cmp(b));
        state.store(&elements)?;
    }
    if options.incr {
        return Ok(last_score.map_or(Reply::Null, Reply::Double));
    }
    Ok(Reply::count(if options.ch { changed } else { added }))
}

fn remove_range(state: &mut KeyState, args: &[Bytes], by: By) -> Result<Reply, Reply> {
    let (removed, rest) = Range::parse(by, &args[0], &args[1])?.partition(state.load()?);
    state.store_removal(&rest, removed.len())
}

fn pop(
    state: &mut KeyState,
    args: &[Bytes],
    take: fn(&mut SortedSet, usize) -> SortedSet,
) -> Result<Reply, Reply> {
    let count = integer::pop_count(args)?;
    let mut elements: SortedSet = state.load()?;
    let available = count.unwrap_or(1).min(elements.len());
    let popped = take(&mut elements, available).into_iter().map(member_and_score);
    if available > 0 {
        state.store(&elements)?;
    }
    Ok(match count {
        Some(_) => Reply::Pairs(popped.collect()),
        None => Reply::Array(popped.flat_map(<[_; 2]>::from).collect()),
    })
}

fn member_and_score((score, member): (f64, Bytes)) -> (Reply, Reply) {
    (Reply::Bulk(member), Reply::Double(score))
}
