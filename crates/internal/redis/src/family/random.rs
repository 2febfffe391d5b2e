//! The commands that choose elements at random.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{KeyState, elements};
use crate::{
    MAX_REPLY_BYTES, Reply,
    collection::{Collection, Hash, Set, SortedSet},
    error::{self, CommandError},
    integer,
};

/// More repeated elements would not fit in a reply.
const MAX_REPETITIONS: usize = MAX_REPLY_BYTES / 16;

pub(crate) fn srandmember(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    if args.len() > 1 {
        return Err(error::SYNTAX.into());
    }
    choose(state, args, "", |set: &Set, at| Some((set.at(at)?, Second::None)))
}

pub(crate) fn hrandfield(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    choose(state, args, "withvalues", |hash: &Hash, at| {
        hash.at(at).map(|(field, value)| (field, Second::Value(value)))
    })
}

pub(crate) fn zrandmember(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    choose(state, args, "withscores", |set: &SortedSet, at| {
        set.at(at).map(|(score, member)| (member, Second::Score(score)))
    })
}

/// The part of an element that only the option for whole pairs returns.
#[derive(Clone, Copy)]
enum Second<'a> {
    None,
    Value(&'a [u8]),
    Score(f64),
}

/// Chooses up to `count` different positions below `len`.
pub(super) fn distinct(
    state: &mut KeyState,
    count: usize,
    len: usize,
) -> Result<Vec<usize>, CommandError> {
    let max_bytes = state.limits.reply_bytes();
    let count = elements::check_count(max_bytes, count.min(len))?;
    // A Fisher-Yates shuffle that stores only the positions that have moved.
    let mut moved = BTreeMap::new();
    let choose_one = |last: usize| {
        let at = state.random_below(last + 1);
        let replacement = moved.remove(&last).unwrap_or(last);
        if at == last { replacement } else { moved.insert(at, replacement).unwrap_or(at) }
    };
    Ok((0..len).rev().take(count).map(choose_one).collect())
}

/// The arguments are a count, which is negative if elements may repeat, and the option that asks for whole pairs.
fn choose<C: Collection>(
    state: &mut KeyState,
    args: &[Bytes],
    pairs_option: &str,
    pair_at: impl for<'a> Fn(&'a C, usize) -> Option<(&'a [u8], Second<'a>)>,
) -> Result<Reply, CommandError> {
    let max_bytes = state.limits.reply_bytes();
    let count = args.first().map_or(Ok(1), |text| integer::symmetric(text))?;
    if args.len() > 2
        || args.get(1).is_some_and(|it| !it.eq_ignore_ascii_case(pairs_option.as_bytes()))
    {
        return Err(error::SYNTAX.into());
    }
    let len = state.load::<C>()?.len();
    let positions = match integer::magnitude(count) {
        wanted if count >= 0 || len == 0 => distinct(state, wanted, len)?,
        wanted @ ..=MAX_REPETITIONS => (0..wanted).map(|_| state.random_below(len)).collect(),
        _ => return Err(error::fixed("ERR value is out of range").into()),
    };
    let collection = state.load::<C>()?;
    let chosen = Vec::from_iter(positions.into_iter().filter_map(|at| pair_at(collection, at)));
    let mut names =
        elements::copy_once(max_bytes, chosen.iter().map(|(name, _)| *name))?.map(Reply::Bulk);
    if args.len() < 2 {
        let one = args.is_empty().then(|| names.next().unwrap_or(Reply::Null));
        return Ok(one.unwrap_or_else(|| Reply::Array(names.collect())));
    }
    let mut values = elements::copy_once(
        max_bytes,
        chosen.iter().filter_map(|(_, second)| match second {
            Second::Value(value) => Some(*value),
            _ => None,
        }),
    )?;
    let seconds = chosen.iter().map(|(_, second)| match second {
        Second::Score(score) => Reply::Double(*score),
        _ => Reply::bulk_or_null(values.next()),
    });
    Ok(Reply::Pairs(names.zip(seconds).collect()))
}
