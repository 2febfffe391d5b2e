//! Sorted set commands.

use bytes::Bytes;
use quorate_tree::Collection as _;

use super::{
    KeyState, elements,
    keys::KeySet,
    keyword,
    range::{By, Order, Query, Range},
    scan,
};
use crate::{
    Command, Reply,
    collection::{End, SortedSet},
    error::{self, CommandError},
    float, integer,
};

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
    fn parse<'a>(&mut self, mut args: &'a [Bytes]) -> Result<Vec<(f64, &'a Bytes)>, CommandError> {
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
        let (pairs, rest) = args.as_chunks();
        if args.is_empty() || !rest.is_empty() {
            return Err(error::SYNTAX.into());
        }
        if self.nx && self.xx {
            return Err(
                error::fixed("ERR XX and NX options at the same time are not compatible").into()
            );
        }
        if (self.nx && (self.gt || self.lt)) || (self.gt && self.lt) {
            let text = "ERR GT, LT, and/or NX options at the same time are not compatible";
            return Err(error::fixed(text).into());
        }
        if self.incr && pairs.len() > 1 {
            return Err(
                error::fixed("ERR INCR option supports a single increment-element pair").into()
            );
        }
        let pairs = pairs.iter().map(|[score, member]| Some((float::parse_score(score)?, member)));
        pairs.collect::<Option<_>>().ok_or(error::NOT_A_FLOAT.into())
    }

    /// The new score of a member, or `None` if the options leave the member alone.
    fn new_score(&self, old: Option<f64>, given: f64) -> Result<Option<f64>, CommandError> {
        let Some(old) = old else { return Ok((!self.xx).then_some(given)) };
        let new = if self.incr { old + given } else { given };
        if new.is_nan() && !self.nx {
            return Err(error::fixed("ERR resulting score is not a number (NaN)").into());
        }
        let is_rejected = self.nx || (self.gt && new <= old) || (self.lt && new >= old);
        Ok((!is_rejected).then_some(new))
    }
}

pub(crate) fn zscore(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    Ok(state.load::<SortedSet>()?.score(&args[0]).map_or(Reply::Null, Reply::Double))
}

pub(crate) fn zcard(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, CommandError> {
    Ok(Reply::count(state.load::<SortedSet>()?.len()))
}

pub(crate) fn zcount(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let range = Range::parse(By::Score, &args[0], &args[1])?;
    Ok(Reply::count(range.count(state.load::<SortedSet>()?)))
}

pub(crate) fn zrank(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    Ok(state.load::<SortedSet>()?.rank(&args[0]).map_or(Reply::Null, Reply::count))
}

pub(crate) fn zrevrank(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let set = state.load::<SortedSet>()?;
    Ok(set.rank(&args[0]).map_or(Reply::Null, |rank| Reply::count(set.len() - 1 - rank)))
}

pub(crate) fn zrange(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    query(state, args, None)
}

pub(crate) fn zrevrange(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    query(state, args, Some(Order { by: By::Rank, is_reversed: true }))
}

pub(crate) fn zrangebyscore(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    query(state, args, Some(Order { by: By::Score, is_reversed: false }))
}

pub(crate) fn zrevrangebyscore(
    state: &mut KeyState,
    args: &[Bytes],
) -> Result<Reply, CommandError> {
    query(state, args, Some(Order { by: By::Score, is_reversed: true }))
}

pub(crate) fn zscan(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    // Only in this command, Redis prints whole numbers up to 2^62 without an exponent.
    let format = |score: f64| {
        if score.fract() == 0.0 && score.abs() <= (1_u64 << 62) as f64 {
            format!("{score:.0}")
        } else {
            float::format_double(score)
        }
    };
    let (set, options) = scan::Options::parse::<SortedSet>(state, args)?;
    let step = options.step.take(|| set.iter(), |cursor, count| set.scan(cursor, count));
    let scores = Vec::from_iter(step.elements.iter().map(|(score, _)| format(*score)));
    let elements = step.elements.iter().zip(&scores);
    options
        .reply(step.cursor, elements.map(|((_, member), score)| (*member, Some(score.as_bytes()))))
}

pub(crate) fn zadd(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    add(state, args, AddOptions::default())
}

pub(crate) fn zincrby(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    add(state, args, AddOptions { incr: true, ..AddOptions::default() })
}

pub(crate) fn zrem(state: &mut KeyState, members: &[Bytes]) -> Result<Reply, CommandError> {
    let set = state.load::<SortedSet>()?;
    let removed = members.iter().filter(|member| set.remove(member)).count();
    Ok(state.commit_count(removed))
}

pub(crate) fn zremrangebyscore(
    state: &mut KeyState,
    args: &[Bytes],
) -> Result<Reply, CommandError> {
    remove_range(state, args, By::Score)
}

pub(crate) fn zremrangebyrank(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    remove_range(state, args, By::Rank)
}

pub(crate) fn zremrangebylex(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    remove_range(state, args, By::Lex)
}

pub(crate) fn zpopmin(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    pop(state, args, End::Front)
}

pub(crate) fn zpopmax(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    pop(state, args, End::Back)
}

pub(crate) fn zmscore(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let set = state.load::<SortedSet>()?;
    Ok(Reply::Array(
        args.iter().map(|member| set.score(member).map_or(Reply::Null, Reply::Double)).collect(),
    ))
}

pub(crate) fn zlexcount(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let range = Range::parse(By::Lex, &args[0], &args[1])?;
    Ok(Reply::count(range.count(state.load::<SortedSet>()?)))
}

pub(crate) fn zrangebylex(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    query(state, args, Some(Order { by: By::Lex, is_reversed: false }))
}

pub(crate) fn zrevrangebylex(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    query(state, args, Some(Order { by: By::Lex, is_reversed: true }))
}

pub(crate) fn zrangestore(keys: &mut dyn KeySet, command: &Command) -> Result<Reply, CommandError> {
    let max_bytes = keys.max_reply_bytes();
    let args = &command.args()[1..];
    if args[4..].iter().any(|option| option.eq_ignore_ascii_case(b"withscores")) {
        return Err(error::SYNTAX.into());
    }
    let result: SortedSet = Query::parse(&args[2..], None)?
        .select(keys.key(&args[1]).load::<SortedSet>()?, max_bytes)?
        .collect();
    keys.key(&args[0]).overwrite(&result)
}

fn query(
    state: &mut KeyState,
    args: &[Bytes],
    implied: Option<Order>,
) -> Result<Reply, CommandError> {
    let max_bytes = state.limits.reply_bytes();
    let query = Query::parse(args, implied)?;
    listed(max_bytes, query.select(state.load::<SortedSet>()?, max_bytes)?, query.with_scores)
}

pub(super) fn listed<'a>(
    max_bytes: usize,
    members: impl Iterator<Item = (f64, &'a [u8])>,
    with_scores: bool,
) -> Result<Reply, CommandError> {
    if with_scores {
        elements::scored(max_bytes, members).map(Reply::Pairs)
    } else {
        elements::array(max_bytes, members.map(|(_, member)| member))
    }
}

fn add(
    state: &mut KeyState,
    args: &[Bytes],
    mut options: AddOptions,
) -> Result<Reply, CommandError> {
    let pairs = options.parse(args)?;
    let set = state.load::<SortedSet>()?;
    let mut added = 0;
    let mut changed = 0;
    let mut last_score = None;
    for (given, member) in pairs {
        let old = set.score(member);
        // Only `INCR` can fail here, and it has one pair.
        last_score = options.new_score(old, given)?;
        if let Some(new) = last_score.filter(|new| old != Some(*new)) {
            set.insert(new, member);
            added += usize::from(old.is_none());
            changed += 1;
        }
    }
    state.commit_count(changed);
    if options.incr {
        return Ok(last_score.map_or(Reply::Null, Reply::Double));
    }
    Ok(Reply::count(if options.ch { changed } else { added }))
}

fn remove_range(state: &mut KeyState, args: &[Bytes], by: By) -> Result<Reply, CommandError> {
    let range = Range::parse(by, &args[0], &args[1])?;
    let max_bytes = state.limits.reply_bytes();
    let removed = range.remove(state.load::<SortedSet>()?, max_bytes)?;
    Ok(state.commit_count(removed))
}

fn pop(state: &mut KeyState, args: &[Bytes], end: End) -> Result<Reply, CommandError> {
    let max_bytes = state.limits.reply_bytes();
    let count = integer::pop_count(args)?;
    let set = state.load::<SortedSet>()?;
    let ranks = end.take(&mut (0..set.len()), count.unwrap_or(1));
    elements::check_count(max_bytes, ranks.len())?;
    let popped = elements::scored(max_bytes, end.iterate(set.range(ranks.clone())))?;
    let removed = set.remove_range(ranks);
    state.commit_count(removed);
    Ok(match count {
        Some(_) => Reply::Pairs(popped),
        None => Reply::Array(popped.into_iter().flat_map(<[_; 2]>::from).collect()),
    })
}
