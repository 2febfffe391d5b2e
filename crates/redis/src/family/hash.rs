//! Hash commands.

use bytes::Bytes;

use super::{KeyState, scan::scan};
use crate::{
    Reply, ValueType,
    collection::{Collection, EncodedField, Hash},
    error::{self, CommandError},
    float::Extended,
    integer,
};

/// Decoding a hash costs about as much as this many searches in its bytes.
const MAX_FIELD_SEARCHES: usize = 16;

pub(crate) fn hget(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    Ok(Reply::bulk_or_null(field(state, &args[0])?))
}

pub(crate) fn hmget(state: &mut KeyState, fields: &[Bytes]) -> Result<Reply, CommandError> {
    let hash = state.load::<Hash>()?;
    let values = fields.iter().map(|field| Reply::bulk_or_null(hash.get(field).cloned()));
    Ok(Reply::Array(values.collect()))
}

pub(crate) fn hgetall(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, CommandError> {
    let hash = state.load::<Hash>()?;
    let bulk = |bytes: &Bytes| Reply::Bulk(bytes.clone());
    Ok(Reply::Map(hash.iter().map(|(field, value)| (bulk(field), bulk(value))).collect()))
}

pub(crate) fn hexists(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    Ok(Reply::flag(field(state, &args[0])?.is_some()))
}

pub(crate) fn hlen(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, CommandError> {
    Ok(Reply::count(state.load::<Hash>()?.len()))
}

pub(crate) fn hkeys(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, CommandError> {
    Ok(Reply::bulk_array(state.load::<Hash>()?.iter().map(|(field, _)| field.clone())))
}

pub(crate) fn hvals(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, CommandError> {
    Ok(Reply::bulk_array(state.load::<Hash>()?.iter().map(|(_, value)| value.clone())))
}

pub(crate) fn hstrlen(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    Ok(Reply::count(field(state, &args[0])?.map_or(0, |value| value.len())))
}

pub(crate) fn hscan(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    scan(state, args, |hash: &Hash| {
        hash.iter().map(|(field, value)| (field.clone(), Some(value.clone()))).collect()
    })
}

pub(crate) fn hset(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let pairs = args.chunks_exact(2);
    if !pairs.remainder().is_empty() {
        return Err(error::wrong_arity(state.command_name).into());
    }
    if let [name, value] = args {
        return set_field(state, name, value.clone()).map(Reply::flag);
    }
    let hash = state.load::<Hash>()?;
    let added = pairs.filter(|pair| hash.insert(pair[0].clone(), pair[1].clone())).count();
    state.commit();
    Ok(Reply::count(added))
}

pub(crate) fn hmset(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    hset(state, args).map(|_| Reply::OK)
}

pub(crate) fn hsetnx(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    Ok(Reply::flag(
        field(state, &args[0])?.is_none() && set_field(state, &args[0], args[1].clone())?,
    ))
}

pub(crate) fn hdel(state: &mut KeyState, fields: &[Bytes]) -> Result<Reply, CommandError> {
    let hash = state.load::<Hash>()?;
    let removed = fields.iter().filter(|field| hash.remove(field)).count();
    Ok(state.commit_count(removed))
}

pub(crate) fn hincrby(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let increment = integer::argument(&args[1])?;
    update_field(state, &args[0], |text| {
        let current = text.map_or(Some(0), |text| integer::parse(&text));
        let current = current.ok_or(error::fixed("ERR hash value is not an integer"))?;
        let sum = current.checked_add(increment).ok_or(error::OVERFLOW)?;
        Ok((sum.to_string().into(), Reply::Integer(sum)))
    })
}

pub(crate) fn hincrbyfloat(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let increment = Extended::parse(&args[1]).ok_or(error::NOT_A_FLOAT)?;
    if !increment.is_finite() {
        return Err(error::fixed("ERR value is NaN or Infinity").into());
    }
    update_field(state, &args[0], |text| {
        let current = text.map_or(Some(Extended::ZERO), |text| Extended::parse(&text));
        let current = current.ok_or(error::fixed("ERR hash value is not a float"))?;
        let sum = current.format_sum(increment)?;
        Ok((sum.clone(), Reply::Bulk(sum)))
    })
}

/// The bytes of the hash, unless it is decoded or worth decoding.
fn searchable(state: &mut KeyState) -> Result<Option<Bytes>, CommandError> {
    state.field_searches += 1;
    Ok(state
        .bytes(ValueType::Hash)?
        .filter(|_| state.decoded.is_none() && state.field_searches <= MAX_FIELD_SEARCHES))
}

fn field(state: &mut KeyState, name: &[u8]) -> Result<Option<Bytes>, CommandError> {
    Ok(match searchable(state)?.as_ref().and_then(|hash| EncodedField::find(hash, name)) {
        Some(field) => field.value(),
        None => state.load::<Hash>()?.get(name).cloned(),
    })
}

/// Returns whether the field is new.
fn set_field(state: &mut KeyState, name: &Bytes, value: Bytes) -> Result<bool, CommandError> {
    update_field(state, name, |old| Ok((value, old.is_none())))
}

/// Replaces the value of a field. `update` gets the old value, and returns the new one and the result.
fn update_field<T>(
    state: &mut KeyState,
    name: &Bytes,
    update: impl FnOnce(Option<Bytes>) -> Result<(Bytes, T), CommandError>,
) -> Result<T, CommandError> {
    if let Some(field) = searchable(state)?.as_ref().and_then(|hash| EncodedField::find(hash, name))
    {
        let (value, result) = update(field.value())?;
        super::string::edit(state, field.replaced(&value)?);
        return Ok(result);
    }
    let hash = state.load::<Hash>()?;
    let (value, result) = update(hash.get(name).cloned())?;
    hash.insert(name.clone(), value);
    state.commit();
    Ok(result)
}
