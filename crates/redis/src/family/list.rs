//! List commands.

use bytes::Bytes;

use super::KeyState;
use crate::{Reply, collection::List, error, integer};

pub(crate) fn llen(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, Reply> {
    Ok(Reply::count(state.load::<List>()?.len()))
}

pub(crate) fn lindex(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    let mut list: List = state.load()?;
    if list.is_empty() {
        return Ok(Reply::Null);
    }
    Ok(Reply::bulk_or_null(element(&mut list, &args[0])?.cloned()))
}

pub(crate) fn lrange(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    load_range(state, args).map(Reply::bulk_array)
}

pub(crate) fn lpush(state: &mut KeyState, elements: &[Bytes]) -> Result<Reply, Reply> {
    push(state, elements, List::push_front)
}

pub(crate) fn rpush(state: &mut KeyState, elements: &[Bytes]) -> Result<Reply, Reply> {
    push(state, elements, List::push_back)
}

pub(crate) fn lpop(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    pop(state, args, List::pop_front)
}

pub(crate) fn rpop(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    pop(state, args, List::pop_back)
}

pub(crate) fn ltrim(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    let kept = load_range(state, args)?;
    if state.value.is_some() {
        state.store(&kept)?;
    }
    Ok(Reply::OK)
}

pub(crate) fn lrem(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    let (count, target) = (integer::argument(&args[0])?, &args[1]);
    let mut list: List = state.load()?;
    let matches = list.iter().filter(|element| *element == target).count();
    let removed = if count == 0 { matches } else { integer::magnitude(count).min(matches) };
    // A negative count removes the last matches.
    let ordinals = if count < 0 { matches - removed..matches } else { 0..removed };
    let mut seen = 0;
    list.retain(|element| {
        seen += usize::from(element == target);
        element != target || !ordinals.contains(&(seen - 1))
    });
    state.store_removal(&list, removed)
}

pub(crate) fn lset(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    let mut list: List = state.load()?;
    if list.is_empty() {
        return Err(error::fixed("ERR no such key"));
    }
    *element(&mut list, &args[0])?.ok_or(error::fixed("ERR index out of range"))? = args[1].clone();
    state.store(&list)?;
    Ok(Reply::OK)
}

fn element<'a>(list: &'a mut List, index: &[u8]) -> Result<Option<&'a mut Bytes>, Reply> {
    let position = integer::position(integer::argument(index)?, list.len());
    Ok(position.and_then(|position| list.get_mut(position)))
}

fn load_range(state: &KeyState, args: &[Bytes]) -> Result<List, Reply> {
    let (first, last) = (integer::argument(&args[0])?, integer::argument(&args[1])?);
    let mut list: List = state.load()?;
    Ok(list.drain(integer::positions(first, last, list.len())).collect())
}

fn push(
    state: &mut KeyState,
    elements: &[Bytes],
    push_one: fn(&mut List, Bytes),
) -> Result<Reply, Reply> {
    let mut list: List = state.load()?;
    elements.iter().for_each(|element| push_one(&mut list, element.clone()));
    state.store(&list)?;
    Ok(Reply::count(list.len()))
}

fn pop(
    state: &mut KeyState,
    args: &[Bytes],
    pop_one: fn(&mut List) -> Option<Bytes>,
) -> Result<Reply, Reply> {
    if args.len() > 1 {
        return Err(error::wrong_arity(state.command_name));
    }
    let count = integer::pop_count(args)?;
    let mut list: List = state.load()?;
    if list.is_empty() {
        return Ok(if count.is_some() { Reply::NullArray } else { Reply::Null });
    }
    let mut popped: Vec<_> = (0..count.unwrap_or(1)).map_while(|_| pop_one(&mut list)).collect();
    if !popped.is_empty() {
        state.store(&list)?;
    }
    Ok(if count.is_some() { Reply::bulk_array(popped) } else { Reply::bulk_or_null(popped.pop()) })
}
