//! The commands that choose elements at random.

use bytes::Bytes;

use super::{KeyState, zset::member_and_score};
use crate::{
    MAX_REPLY_BYTES, Reply,
    collection::{Hash, Set, SortedSet},
    error, integer,
};

/// More repeated elements would not fit in a reply.
const MAX_REPETITIONS: usize = MAX_REPLY_BYTES / 16;

pub(crate) fn srandmember(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    if args.len() > 1 {
        return Err(error::SYNTAX);
    }
    choose(state, args, "", |state| {
        Ok(state.load::<Set>()?.iter().map(|it| (Reply::Bulk(it.clone()), Reply::Null)).collect())
    })
}

pub(crate) fn hrandfield(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    let pair =
        |(field, value): (&Bytes, &Bytes)| (Reply::Bulk(field.clone()), Reply::Bulk(value.clone()));
    choose(state, args, "withvalues", |state| Ok(state.load::<Hash>()?.iter().map(pair).collect()))
}

pub(crate) fn zrandmember(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    choose(state, args, "withscores", |state| {
        Ok(state.load::<SortedSet>()?.iter(false).map(member_and_score).collect())
    })
}

/// Chooses up to `count` different positions below `len`.
pub(super) fn distinct(state: &mut KeyState, count: usize, len: usize) -> Vec<usize> {
    let mut left = Vec::from_iter(0..len);
    (0..count.min(len)).map(|_| left.swap_remove(state.random_below(left.len()))).collect()
}

/// The arguments are a count, which is negative if elements may repeat, and the option that asks for whole pairs.
fn choose(
    state: &mut KeyState,
    args: &[Bytes],
    pairs_option: &str,
    load: impl FnOnce(&mut KeyState) -> Result<Vec<(Reply, Reply)>, Reply>,
) -> Result<Reply, Reply> {
    let count = args.first().map_or(Ok(1), |text| integer::symmetric(text))?;
    if args.len() > 2
        || args.get(1).is_some_and(|it| !it.eq_ignore_ascii_case(pairs_option.as_bytes()))
    {
        return Err(error::SYNTAX);
    }
    let pairs = load(state)?;
    let positions = match integer::magnitude(count) {
        wanted if count >= 0 || pairs.is_empty() => distinct(state, wanted, pairs.len()),
        wanted @ ..=MAX_REPETITIONS => {
            (0..wanted).map(|_| state.random_below(pairs.len())).collect()
        }
        _ => return Err(error::fixed("ERR value is out of range")),
    };
    let mut chosen = positions.into_iter().map(|it| pairs[it].clone());
    Ok(match args.len() {
        0 => chosen.next().map_or(Reply::Null, |it| it.0),
        1 => Reply::Array(chosen.map(|it| it.0).collect()),
        _ => Reply::Pairs(chosen.collect()),
    })
}
