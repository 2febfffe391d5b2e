//! Hash commands.

use bytes::Bytes;

use super::{KeyState, scan::scan};
use crate::{
    Reply,
    collection::{Collection, Hash},
    error,
    float::Extended,
    integer,
};

pub(crate) fn hget(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    Ok(Reply::bulk_or_null(state.load::<Hash>()?.get(&args[0]).cloned()))
}

pub(crate) fn hmget(state: &mut KeyState, fields: &[Bytes]) -> Result<Reply, Reply> {
    let hash: Hash = state.load()?;
    let values = fields.iter().map(|field| Reply::bulk_or_null(hash.get(field).cloned()));
    Ok(Reply::Array(values.collect()))
}

pub(crate) fn hgetall(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, Reply> {
    let hash: Hash = state.load()?;
    let bulk = |bytes: &Bytes| Reply::Bulk(bytes.clone());
    Ok(Reply::Map(hash.iter().map(|(field, value)| (bulk(field), bulk(value))).collect()))
}

pub(crate) fn hexists(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    Ok(Reply::flag(state.load::<Hash>()?.get(&args[0]).is_some()))
}

pub(crate) fn hlen(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, Reply> {
    Ok(Reply::count(state.load::<Hash>()?.len()))
}

pub(crate) fn hkeys(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, Reply> {
    Ok(Reply::bulk_array(state.load::<Hash>()?.iter().map(|(field, _)| field.clone())))
}

pub(crate) fn hvals(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, Reply> {
    Ok(Reply::bulk_array(state.load::<Hash>()?.iter().map(|(_, value)| value.clone())))
}

pub(crate) fn hstrlen(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    Ok(Reply::count(state.load::<Hash>()?.get(&args[0]).map_or(0, Bytes::len)))
}

pub(crate) fn hscan(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    scan(state, args, |hash: Hash| {
        hash.iter().map(|(field, value)| (field.clone(), Some(value.clone()))).collect()
    })
}

pub(crate) fn hset(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    let pairs = args.chunks_exact(2);
    if !pairs.remainder().is_empty() {
        return Err(error::wrong_arity(state.command_name));
    }
    let mut hash: Hash = state.load()?;
    let added = pairs.filter(|pair| hash.insert(pair[0].clone(), pair[1].clone())).count();
    state.store(&hash)?;
    Ok(Reply::count(added))
}

pub(crate) fn hmset(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    hset(state, args).map(|_| Reply::OK)
}

pub(crate) fn hsetnx(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    let mut hash: Hash = state.load()?;
    let is_new = hash.insert(args[0].clone(), args[1].clone());
    if is_new {
        state.store(&hash)?;
    }
    Ok(Reply::flag(is_new))
}

pub(crate) fn hdel(state: &mut KeyState, fields: &[Bytes]) -> Result<Reply, Reply> {
    let mut hash: Hash = state.load()?;
    let removed = fields.iter().filter(|field| hash.remove(field)).count();
    state.store_removal(&hash, removed)
}

pub(crate) fn hincrby(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    let increment = integer::argument(&args[1])?;
    let mut hash: Hash = state.load()?;
    let current = hash.get(&args[0]).map_or(Some(0), |text| integer::parse(text));
    let current = current.ok_or(error::fixed("ERR hash value is not an integer"))?;
    let sum = current.checked_add(increment).ok_or(error::OVERFLOW)?;
    hash.insert(args[0].clone(), sum.to_string().into());
    state.store(&hash)?;
    Ok(Reply::Integer(sum))
}

pub(crate) fn hincrbyfloat(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    let increment = Extended::parse(&args[1]).ok_or(error::NOT_A_FLOAT)?;
    if !increment.is_finite() {
        return Err(error::fixed("ERR value is NaN or Infinity"));
    }
    let mut hash: Hash = state.load()?;
    let current = hash.get(&args[0]).map_or(Some(Extended::ZERO), |text| Extended::parse(text));
    let current = current.ok_or(error::fixed("ERR hash value is not a float"))?;
    let sum = current.format_sum(increment)?;
    hash.insert(args[0].clone(), sum.clone());
    state.store(&hash)?;
    Ok(Reply::Bulk(sum))
}
