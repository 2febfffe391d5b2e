//! Set commands.

use bytes::Bytes;

use super::{KeyState, scan::scan};
use crate::{Reply, collection::Set, integer};

pub(crate) fn smembers(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, Reply> {
    Ok(Reply::Set(state.load::<Set>()?.into_iter().map(Reply::Bulk).collect()))
}

pub(crate) fn sismember(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    Ok(Reply::flag(state.load::<Set>()?.contains(&args[0])))
}

pub(crate) fn smismember(state: &mut KeyState, members: &[Bytes]) -> Result<Reply, Reply> {
    let set: Set = state.load()?;
    Ok(Reply::Array(members.iter().map(|member| Reply::flag(set.contains(member))).collect()))
}

pub(crate) fn scard(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, Reply> {
    Ok(Reply::count(state.load::<Set>()?.len()))
}

pub(crate) fn sscan(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    scan(state, args, |set: Set| set.into_iter().map(|member| (member, None)).collect())
}

pub(crate) fn sadd(state: &mut KeyState, members: &[Bytes]) -> Result<Reply, Reply> {
    let mut set: Set = state.load()?;
    let added = members.iter().filter(|&member| set.insert(member.clone())).count();
    if added > 0 {
        state.store(&set)?;
    }
    Ok(Reply::count(added))
}

pub(crate) fn srem(state: &mut KeyState, members: &[Bytes]) -> Result<Reply, Reply> {
    let mut set: Set = state.load()?;
    let removed = members.iter().filter(|&member| set.remove(member)).count();
    state.store_removal(&set, removed)
}

pub(crate) fn spop(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    let count = integer::pop_count(args)?;
    let mut members = Vec::from_iter(state.load::<Set>()?);
    let mut popped: Vec<_> = (0..count.unwrap_or(1).min(members.len()))
        .map(|_| members.swap_remove(state.random_below(members.len())))
        .collect();
    if !popped.is_empty() {
        state.store(&Set::from_iter(members))?;
    }
    Ok(match count {
        Some(_) => Reply::Set(popped.into_iter().map(Reply::Bulk).collect()),
        None => Reply::bulk_or_null(popped.pop()),
    })
}
