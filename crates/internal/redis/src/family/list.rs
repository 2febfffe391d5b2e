//! List commands.

use std::ops::Range;

use bytes::Bytes;
use quorate_tree::Collection as _;

use super::{KeyState, either, elements, keyword};
use crate::{
    Reply,
    collection::{End, List},
    error::{self, CommandError},
    integer,
};

pub(crate) fn llen(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, CommandError> {
    Ok(Reply::count(state.load::<List>()?.len()))
}

pub(crate) fn lindex(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let list = state.load::<List>()?;
    if list.is_empty() {
        return Ok(Reply::Null);
    }
    Ok(elements::optional(position(list, &args[0])?.and_then(|it| list.get(it))))
}

pub(crate) fn lrange(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let max_bytes = state.limits.reply_bytes();
    let (list, range) = load_range(state, args)?;
    if elements::check_count(max_bytes, range.len())? == list.len() {
        elements::check_all(max_bytes, list)?;
    }
    elements::array(max_bytes, list.range(range))
}

pub(crate) fn lpush(state: &mut KeyState, elements: &[Bytes]) -> Result<Reply, CommandError> {
    push(state, elements, End::Front)
}

pub(crate) fn rpush(state: &mut KeyState, elements: &[Bytes]) -> Result<Reply, CommandError> {
    push(state, elements, End::Back)
}

pub(crate) fn lpop(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    pop(state, args, End::Front)
}

pub(crate) fn rpop(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    pop(state, args, End::Back)
}

pub(crate) fn ltrim(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let (list, kept) = load_range(state, args)?;
    list.trim(kept);
    if state.value.is_some() {
        state.commit();
    }
    Ok(Reply::OK)
}

pub(crate) fn lrem(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let count = integer::argument(&args[0])?;
    let target = &args[1];
    let from = if count < 0 { End::Back } else { End::Front };
    let removed = state.load::<List>()?.remove(target, from, or_all(integer::magnitude(count)));
    Ok(state.commit_count(removed))
}

pub(crate) fn lset(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let list = state.load::<List>()?;
    if list.is_empty() {
        return Err(error::fixed("ERR no such key").into());
    }
    if !position(list, &args[0])?.is_some_and(|it| list.set(it, &args[1])) {
        return Err(error::fixed("ERR index out of range").into());
    }
    state.commit();
    Ok(Reply::OK)
}

pub(crate) fn lpushx(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    if state.value.is_some() { lpush(state, args) } else { Ok(Reply::count(0)) }
}

pub(crate) fn rpushx(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    if state.value.is_some() { rpush(state, args) } else { Ok(Reply::count(0)) }
}

pub(crate) fn linsert(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let is_after = either(&args[0], ["before", "after"])?;
    let list = state.load::<List>()?;
    let Some(pivot) = list.positions_of(&args[1], End::Front, usize::MAX).next() else {
        return Ok(Reply::Integer(if list.is_empty() { 0 } else { -1 }));
    };
    list.insert(pivot + usize::from(is_after), &args[2]);
    let len = list.len();
    Ok(state.commit_count(len))
}

pub(crate) fn lpos(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let max_bytes = state.limits.reply_bytes();
    const ZERO_RANK: Reply = error::fixed(
        "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from the end of the list",
    );
    let mut rank = 1;
    let mut count = None;
    let mut max_len = 0;
    for option in args[1..].chunks(2) {
        match (&keyword(&option[0])[..], option.get(1)) {
            (b"rank", Some(text)) => {
                rank = Some(integer::argument(text)?).filter(|it| *it != 0).ok_or(ZERO_RANK)?
            }
            (b"count", Some(text)) => {
                count = Some(integer::at_least(0, text, "ERR COUNT can't be negative")?)
            }
            (b"maxlen", Some(text)) => {
                max_len = integer::at_least(0, text, "ERR MAXLEN can't be negative")?
            }
            _ => return Err(error::SYNTAX.into()),
        }
    }
    let from = if rank < 0 { End::Back } else { End::Front };
    let positions = state.load::<List>()?.positions_of(&args[0], from, or_all(max_len));
    let mut matches = positions.skip(integer::magnitude(rank) - 1);
    let Some(count) = count else { return Ok(matches.next().map_or(Reply::Null, Reply::count)) };
    let matches = Vec::from_iter(matches.take(or_all(count)));
    elements::check_count(max_bytes, matches.len())?;
    Ok(Reply::Array(matches.into_iter().map(Reply::count).collect()))
}

/// In these commands, a limit of 0 means none.
const fn or_all(count: usize) -> usize {
    if count == 0 { usize::MAX } else { count }
}

fn position(list: &List, index: &[u8]) -> Result<Option<usize>, CommandError> {
    Ok(integer::position(integer::argument(index)?, list.len()))
}

fn load_range<'a>(
    state: &'a mut KeyState,
    args: &[Bytes],
) -> Result<(&'a mut List, Range<usize>), CommandError> {
    let first = integer::argument(&args[0])?;
    let last = integer::argument(&args[1])?;
    let list = state.load::<List>()?;
    let range = integer::positions(first, last, list.len());
    Ok((list, range))
}

fn push(state: &mut KeyState, elements: &[Bytes], end: End) -> Result<Reply, CommandError> {
    let list = state.load::<List>()?;
    elements.iter().for_each(|element| list.push(end, element));
    let len = list.len();
    Ok(state.commit_count(len))
}

fn pop(state: &mut KeyState, args: &[Bytes], end: End) -> Result<Reply, CommandError> {
    let max_bytes = state.limits.reply_bytes();
    if args.len() > 1 {
        return Err(error::wrong_arity(state.command_name).into());
    }
    let count = integer::pop_count(args)?;
    let list = state.load::<List>()?;
    if list.is_empty() {
        return Ok(if count.is_some() { Reply::NullArray } else { Reply::Null });
    }
    let mut popped =
        list.pop(end, elements::check_count(max_bytes, count.unwrap_or(1).min(list.len()))?);
    if !popped.is_empty() {
        state.commit();
    }
    Ok(if count.is_some() { Reply::bulk_array(popped) } else { Reply::bulk_or_null(popped.pop()) })
}
