//! Set commands.

use bytes::Bytes;
use quorate_tree::Collection as _;

use super::{KeyState, elements, random, scan};
use crate::{Reply, collection::Set, error::CommandError, integer};

pub(crate) fn smembers(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, CommandError> {
    let max_bytes = state.limits.reply_bytes();
    elements::set(max_bytes, elements::check_all(max_bytes, state.load::<Set>()?)?.iter())
}

pub(crate) fn sismember(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    Ok(Reply::flag(state.load::<Set>()?.contains(&args[0])))
}

pub(crate) fn smismember(state: &mut KeyState, members: &[Bytes]) -> Result<Reply, CommandError> {
    let set = state.load::<Set>()?;
    Ok(Reply::Array(members.iter().map(|member| Reply::flag(set.contains(member))).collect()))
}

pub(crate) fn scard(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, CommandError> {
    Ok(Reply::count(state.load::<Set>()?.len()))
}

pub(crate) fn sscan(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let (set, options) = scan::Options::parse::<Set>(state, args)?;
    let step = options.step.take(|| set.iter(), |cursor, count| set.scan(cursor, count));
    options.reply(step.cursor, step.elements.into_iter().map(|member| (member, None)))
}

pub(crate) fn sadd(state: &mut KeyState, members: &[Bytes]) -> Result<Reply, CommandError> {
    let set = state.load::<Set>()?;
    let added = members.iter().filter(|&member| set.insert(member)).count();
    Ok(state.commit_count(added))
}

pub(crate) fn srem(state: &mut KeyState, members: &[Bytes]) -> Result<Reply, CommandError> {
    let set = state.load::<Set>()?;
    let removed = members.iter().filter(|&member| set.remove(member)).count();
    Ok(state.commit_count(removed))
}

pub(crate) fn spop(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let max_bytes = state.limits.reply_bytes();
    let count = integer::pop_count(args)?;
    let len = state.load::<Set>()?.len();
    let positions = random::distinct(state, count.unwrap_or(1), len)?;
    let set = state.load::<Set>()?;
    let mut popped: Vec<_> =
        elements::copy(max_bytes, positions.into_iter().filter_map(|it| set.at(it)))?.collect();
    let removed = popped.iter().filter(|member| set.remove(member)).count();
    state.commit_count(removed);
    Ok(match count {
        Some(_) => Reply::Set(popped.into_iter().map(Reply::Bulk).collect()),
        None => Reply::bulk_or_null(popped.pop()),
    })
}
