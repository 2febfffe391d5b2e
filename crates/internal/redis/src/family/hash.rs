//! Hash commands.

use bytes::Bytes;
use quorate_tree::Collection as _;

use super::{KeyState, elements, scan};
use crate::{
    Reply, ValueType,
    collection::{EncodedField, Hash, MAX_COLLECTION_BYTES},
    error::{self, CommandError},
    float::Extended,
    integer,
};

/// Decoding a hash costs about as much as this many searches in its bytes.
const MAX_FIELD_SEARCHES: usize = 16;

pub(crate) fn hget(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    field(state, &args[0], elements::optional)
}

pub(crate) fn hmget(state: &mut KeyState, fields: &[Bytes]) -> Result<Reply, CommandError> {
    let max_bytes = state.limits.reply_bytes();
    let hash = state.load::<Hash>()?;
    let values = Vec::from_iter(fields.iter().map(|field| hash.get(field)));
    let mut copies = elements::copy_once(max_bytes, values.iter().flatten().copied())?;
    let replies = values.iter().map(|value| Reply::bulk_or_null(value.and_then(|_| copies.next())));
    Ok(Reply::Array(replies.collect()))
}

pub(crate) fn hgetall(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, CommandError> {
    let max_bytes = state.limits.reply_bytes();
    Ok(Reply::Map(elements::fields(
        max_bytes,
        elements::check_all(max_bytes, state.load::<Hash>()?)?.iter(),
    )?))
}

pub(crate) fn hexists(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    field(state, &args[0], |value| Reply::flag(value.is_some()))
}

pub(crate) fn hlen(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, CommandError> {
    Ok(Reply::count(state.load::<Hash>()?.len()))
}

pub(crate) fn hkeys(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, CommandError> {
    let max_bytes = state.limits.reply_bytes();
    let hash = state.load::<Hash>()?;
    elements::check_count(max_bytes, hash.len())?;
    elements::array(max_bytes, hash.iter().map(|(field, _)| field))
}

pub(crate) fn hvals(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, CommandError> {
    let max_bytes = state.limits.reply_bytes();
    elements::array(
        max_bytes,
        elements::check_all(max_bytes, state.load::<Hash>()?)?.iter().map(|(_, value)| value),
    )
}

pub(crate) fn hstrlen(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    field(state, &args[0], |value| Reply::count(value.map_or(0, <[u8]>::len)))
}

pub(crate) fn hscan(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let (hash, options) = scan::Options::parse::<Hash>(state, args)?;
    let step = options.step.take(|| hash.iter(), |cursor, count| hash.scan(cursor, count));
    options.reply(step.cursor, step.elements.into_iter().map(|(field, value)| (field, Some(value))))
}

pub(crate) fn hset(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let (pairs, []) = args.as_chunks() else {
        return Err(error::wrong_arity(state.command_name).into());
    };
    if let [name, value] = args {
        return set_field(state, name, value.clone()).map(Reply::flag);
    }
    let hash = state.load::<Hash>()?;
    let added = pairs.iter().filter(|[name, value]| hash.insert(name, value)).count();
    state.commit();
    Ok(Reply::count(added))
}

pub(crate) fn hmset(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    hset(state, args).map(|_| Reply::OK)
}

pub(crate) fn hsetnx(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    Ok(Reply::flag(
        field(state, &args[0], |it| it.is_none())? && set_field(state, &args[0], args[1].clone())?,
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
        let current = text.map_or(Some(0), integer::parse);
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
        let current = text.map_or(Some(Extended::ZERO), Extended::parse);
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

/// Passes the value of a field to `read`.
fn field<T>(
    state: &mut KeyState,
    name: &[u8],
    read: impl FnOnce(Option<&[u8]>) -> T,
) -> Result<T, CommandError> {
    Ok(match searchable(state)?.as_ref().and_then(|hash| EncodedField::find(hash, name)) {
        Some(field) => read(field.value()),
        None => read(state.load::<Hash>()?.get(name)),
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
    update: impl FnOnce(Option<&[u8]>) -> Result<(Bytes, T), CommandError>,
) -> Result<T, CommandError> {
    let encoded = searchable(state)?;
    let field = encoded.as_ref().and_then(|hash| EncodedField::find(hash, name));
    let (value, result) = match &field {
        Some(field) => update(field.value())?,
        None => update(state.load::<Hash>()?.get(name))?,
    };
    let stays_flat =
        |bytes| bytes <= MAX_COLLECTION_BYTES && !state.form().needs_root(bytes, usize::MAX);
    match field.filter(|it| stays_flat(it.replaced_bytes(&value))) {
        Some(field) => super::string::edit(state, field.replaced(&value)),
        None => {
            state.load::<Hash>()?.insert(name, &value);
            state.commit();
        }
    }
    Ok(result)
}
