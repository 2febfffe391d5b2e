//! List commands.

use std::ops::Range;

use bytes::Bytes;

use super::{KeyState, either, keyword};
use crate::{
    Reply,
    collection::List,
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
    Ok(Reply::bulk_or_null(element(list, &args[0])?.cloned()))
}

pub(crate) fn lrange(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let (list, range) = load_range(state, args)?;
    Ok(Reply::bulk_array(list.range(range).cloned()))
}

pub(crate) fn lpush(state: &mut KeyState, elements: &[Bytes]) -> Result<Reply, CommandError> {
    push(state, elements, List::push_front)
}

pub(crate) fn rpush(state: &mut KeyState, elements: &[Bytes]) -> Result<Reply, CommandError> {
    push(state, elements, List::push_back)
}

pub(crate) fn lpop(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    pop(state, args, List::pop_front)
}

pub(crate) fn rpop(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    pop(state, args, List::pop_back)
}

pub(crate) fn ltrim(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let (list, kept) = load_range(state, args)?;
    list.truncate(kept.end);
    list.drain(..kept.start);
    if state.value.is_some() {
        state.commit();
    }
    Ok(Reply::OK)
}

pub(crate) fn lrem(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let (count, target) = (integer::argument(&args[0])?, &args[1]);
    let list = state.load::<List>()?;
    let matches = list.iter().filter(|element| *element == target).count();
    let removed = if count == 0 { matches } else { integer::magnitude(count).min(matches) };
    // A negative count removes the last matches.
    let ordinals = if count < 0 { matches - removed..matches } else { 0..removed };
    let mut seen = 0;
    list.retain(|element| {
        seen += usize::from(element == target);
        element != target || !ordinals.contains(&(seen - 1))
    });
    Ok(state.commit_count(removed))
}

pub(crate) fn lset(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let list = state.load::<List>()?;
    if list.is_empty() {
        return Err(error::fixed("ERR no such key").into());
    }
    *element(list, &args[0])?.ok_or(error::fixed("ERR index out of range"))? = args[1].clone();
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
    let Some(pivot) = list.iter().position(|element| *element == args[1]) else {
        return Ok(Reply::Integer(if list.is_empty() { 0 } else { -1 }));
    };
    list.insert(pivot + usize::from(is_after), args[2].clone());
    let len = list.len();
    Ok(state.commit_count(len))
}

pub(crate) fn lpos(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    const ZERO_RANK: Reply = error::fixed(
        "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from the end of the list",
    );
    let (mut rank, mut count, mut max_len) = (1, None, 0);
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
    let (list, limit) =
        (state.load::<List>()?, |count| if count == 0 { usize::MAX } else { count });
    let positions = (0..list.len())
        .take(limit(max_len))
        .map(|it| if rank < 0 { list.len() - 1 - it } else { it });
    let mut matches = positions
        .filter(|it| list[*it] == args[0])
        .skip(integer::magnitude(rank) - 1)
        .map(Reply::count);
    Ok(match count {
        Some(count) => Reply::Array(matches.take(limit(count)).collect()),
        None => matches.next().unwrap_or(Reply::Null),
    })
}

fn element<'a>(list: &'a mut List, index: &[u8]) -> Result<Option<&'a mut Bytes>, CommandError> {
    let position = integer::position(integer::argument(index)?, list.len());
    Ok(position.and_then(|position| list.get_mut(position)))
}

fn load_range<'a>(
    state: &'a mut KeyState,
    args: &[Bytes],
) -> Result<(&'a mut List, Range<usize>), CommandError> {
    let (first, last) = (integer::argument(&args[0])?, integer::argument(&args[1])?);
    let list = state.load::<List>()?;
    let range = integer::positions(first, last, list.len());
    Ok((list, range))
}

fn push(
    state: &mut KeyState,
    elements: &[Bytes],
    push_one: fn(&mut List, Bytes),
) -> Result<Reply, CommandError> {
    let list = state.load::<List>()?;
    elements.iter().for_each(|element| push_one(list, element.clone()));
    let len = list.len();
    Ok(state.commit_count(len))
}

fn pop(
    state: &mut KeyState,
    args: &[Bytes],
    pop_one: fn(&mut List) -> Option<Bytes>,
) -> Result<Reply, CommandError> {
    if args.len() > 1 {
        return Err(error::wrong_arity(state.command_name).into());
    }
    let count = integer::pop_count(args)?;
    let list = state.load::<List>()?;
    if list.is_empty() {
        return Ok(if count.is_some() { Reply::NullArray } else { Reply::Null });
    }
    let mut popped: Vec<_> = (0..count.unwrap_or(1)).map_while(|_| pop_one(list)).collect();
    if !popped.is_empty() {
        state.commit();
    }
    Ok(if count.is_some() { Reply::bulk_array(popped) } else { Reply::bulk_or_null(popped.pop()) })
}
