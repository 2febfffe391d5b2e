//! String commands. Those that replace a value drop its media type, and those that edit it keep it.

use bytes::{Bytes, BytesMut};
use quorate_record::MAX_VALUE_BYTES;

use super::{
    KeyState,
    key::TimeFormat,
    keys::{KeySet, check_strings},
    keyword,
};
use crate::{
    Command, Reply, Value, ValueType,
    error::{self, CommandError},
    float::Extended,
    integer,
};

/// The options of `SET` and `GETEX`.
#[derive(Default)]
struct Options<'a> {
    /// `Some(true)` for `XX`, and `Some(false)` for `NX`.
    must_exist: Option<bool>,
    get: bool,
    keep_ttl: bool,
    persist: bool,
    expiry: Option<(TimeFormat, &'a [u8])>,
}

impl<'a> Options<'a> {
    /// An option may be repeated, but options that contradict each other are a syntax error.
    fn parse(args: &'a [Bytes], is_set: bool) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let mut args = args.iter();
        while let Some(option) = args.next() {
            match &keyword(option)[..] {
                b"nx" if is_set && options.must_exist != Some(true) => {
                    options.must_exist = Some(false);
                }
                b"xx" if is_set && options.must_exist != Some(false) => {
                    options.must_exist = Some(true);
                }
                b"get" if is_set => options.get = true,
                b"keepttl" if is_set => options.keep_ttl = true,
                b"persist" if !is_set => options.persist = true,
                b"ex" => options.set_expiry(TimeFormat::Ex, args.next())?,
                b"px" => options.set_expiry(TimeFormat::Px, args.next())?,
                b"exat" => options.set_expiry(TimeFormat::ExAt, args.next())?,
                b"pxat" => options.set_expiry(TimeFormat::PxAt, args.next())?,
                _ => return Err(error::SYNTAX.into()),
            }
        }
        if options.expiry.is_some() && (options.keep_ttl || options.persist) {
            return Err(error::SYNTAX.into());
        }
        Ok(options)
    }

    fn set_expiry(
        &mut self,
        format: TimeFormat,
        time: Option<&'a Bytes>,
    ) -> Result<(), CommandError> {
        let earlier = self.expiry.replace((format, time.ok_or(error::SYNTAX)?));
        if earlier.is_some_and(|(other, _)| other != format) {
            Err(error::SYNTAX.into())
        } else {
            Ok(())
        }
    }

    fn expires_ms(&self, state: &KeyState) -> Result<Option<i64>, CommandError> {
        let Some((format, time)) = self.expiry else { return Ok(None) };
        match integer::argument(time)? {
            ..=0 => Err(error::invalid_expiry(state.command_name).into()),
            time => format.to_unix_ms(time, state).map(Some),
        }
    }
}

/// Whether a `SET` with these arguments after the key does not depend on the current value.
pub(crate) fn is_blind_set(args: &[Bytes]) -> bool {
    Options::parse(&args[1..], true)
        .is_ok_and(|options| options.must_exist.is_none() && !options.get && !options.keep_ttl)
}

/// Whether a `SET` with these arguments after the key has `GET`.
pub(crate) fn returns_old_value(args: &[Bytes]) -> bool {
    Options::parse(&args[1..], true).is_ok_and(|options| options.get)
}

/// Whether a `SET` with these arguments after the key sets an expiry.
pub(crate) fn has_expiry(args: &[Bytes]) -> bool {
    Options::parse(&args[1..], true).is_ok_and(|options| options.expiry.is_some())
}

/// The value and the time to live in milliseconds of a valid command that only stores them.
pub(crate) fn as_plain_set(command: &Command) -> Option<(&Bytes, Option<u64>)> {
    let args = &command.args()[2..];
    let (value, expiry) = match command.spec().name() {
        "set" | "mset" if is_blind_set(args) => {
            (&args[0], Options::parse(&args[1..], true).ok()?.expiry)
        }
        "setex" => (&args[1], Some((TimeFormat::Ex, &args[0][..]))),
        "psetex" => (&args[1], Some((TimeFormat::Px, &args[0][..]))),
        _ => return None,
    };
    let Some((format, time)) = expiry else { return Some((value, None)) };
    let time = u64::try_from(integer::parse(time)?).ok().filter(|time| *time > 0)?;
    let is_relative = matches!(format, TimeFormat::Ex | TimeFormat::Px);
    is_relative.then_some((value, Some(time.checked_mul(format.unit_ms().into())?)))
}

/// Whether a `SET` with these arguments after the key has `XX`.
pub(crate) fn needs_existing_key(args: &[Bytes]) -> bool {
    Options::parse(&args[1..], true).is_ok_and(|options| options.must_exist == Some(true))
}

pub(crate) fn get(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, CommandError> {
    load(state).map(Reply::bulk_or_null)
}

pub(crate) fn mget(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, CommandError> {
    Ok(Reply::Array(vec![Reply::bulk_or_null(load(state).unwrap_or(None))]))
}

pub(crate) fn strlen(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, CommandError> {
    length(state).map(Reply::count)
}

pub(crate) fn getrange(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let first = integer::argument(&args[0])?;
    let last = integer::argument(&args[1])?;
    let string = load(state)?.unwrap_or_default();
    // Unlike in `LRANGE`, an end before the start of the string selects the first byte.
    let is_clamped = first <= last || first >= 0;
    let last = if is_clamped && integer::position(last, string.len()).is_none() { 0 } else { last };
    Ok(Reply::Bulk(string.slice(integer::positions(first, last, string.len()))))
}

pub(crate) fn set(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    set_with(state, &args[0], &Options::parse(&args[1..], true)?)
}

pub(crate) fn setnx(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let options = Options { must_exist: Some(false), ..Options::default() };
    Ok(Reply::flag(set_with(state, &args[0], &options)? == Reply::OK))
}

pub(crate) fn msetnx(keys: &mut dyn KeySet, command: &Command) -> Result<Reply, CommandError> {
    let args = &command.args()[1..];
    if !args.len().is_multiple_of(2) {
        return Err(error::wrong_arity("msetnx").into());
    }
    if args.iter().step_by(2).any(|name| keys.key(name).value.is_some()) {
        return Ok(Reply::flag(false));
    }
    check_strings(keys, args)?;
    for [name, value] in args.as_chunks().0 {
        keys.key(name).store(Some(Value::new(value.clone(), None, None)))?;
    }
    Ok(Reply::flag(true))
}

pub(crate) fn setex(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let expiry = Some((TimeFormat::Ex, &args[0][..]));
    set_with(state, &args[1], &Options { expiry, ..Options::default() })
}

pub(crate) fn psetex(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let expiry = Some((TimeFormat::Px, &args[0][..]));
    set_with(state, &args[1], &Options { expiry, ..Options::default() })
}

pub(crate) fn getset(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    set_with(state, &args[0], &Options { get: true, ..Options::default() })
}

pub(crate) fn getdel(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, CommandError> {
    let string = load(state)?;
    state.delete();
    Ok(string.map_or(Reply::Null, Reply::Bulk))
}

pub(crate) fn getex(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let options = Options::parse(args, false)?;
    let Some(string) = load(state)? else { return Ok(Reply::Null) };
    if let Some(at_ms) = options.expires_ms(state)? {
        state.expire_at(at_ms);
    } else if options.persist {
        state.persist();
    }
    Ok(Reply::Bulk(string))
}

pub(crate) fn incr(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, CommandError> {
    add(state, 1)
}

pub(crate) fn decr(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, CommandError> {
    add(state, -1)
}

pub(crate) fn incrby(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    add(state, integer::argument(&args[0])?)
}

pub(crate) fn decrby(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let increment = integer::argument(&args[0])?.checked_neg();
    add(state, increment.ok_or(error::fixed("ERR decrement would overflow"))?)
}

pub(crate) fn incrbyfloat(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let parse = |text: &[u8]| Extended::parse(text).ok_or(error::NOT_A_FLOAT);
    let current = load(state)?.map_or(Ok(Extended::ZERO), |text| parse(&text))?;
    let sum = current.format_sum(parse(&args[0])?)?;
    edit(state, sum.clone());
    Ok(Reply::Bulk(sum))
}

pub(crate) fn append(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let start = length(state)?;
    patch(state, start, &args[0])
}

pub(crate) fn setrange(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let offset = integer::argument(&args[0])?;
    if offset < 0 {
        return Err(error::fixed("ERR offset is out of range").into());
    }
    if args[1].is_empty() {
        return length(state).map(Reply::count);
    }
    patch(state, integer::magnitude(offset), &args[1])
}

/// Writes `bytes` at `start`, and replies with the length of the string.
fn patch(state: &mut KeyState, start: usize, bytes: &[u8]) -> Result<Reply, CommandError> {
    let end = start.saturating_add(bytes.len());
    let len = edit_in_place(state, end, |string| {
        string[start..end].copy_from_slice(bytes);
        string.len()
    })?;
    state.is_changed = true;
    Ok(Reply::count(len))
}

fn set_with(
    state: &mut KeyState,
    string: &Bytes,
    options: &Options,
) -> Result<Reply, CommandError> {
    let expires_ms = options.expires_ms(state)?;
    check_length(string.len())?;
    let old = options.get.then(|| load(state).map(Reply::bulk_or_null)).transpose()?;
    if options.must_exist.is_some_and(|must_exist| must_exist != state.value.is_some()) {
        return Ok(old.unwrap_or(Reply::Null));
    }
    let kept_expiry = state.expires_ms().filter(|_| options.keep_ttl);
    state.replace(Some(Value::new(string.clone(), None, kept_expiry)));
    if let Some(at_ms) = expires_ms {
        state.expire_at(at_ms);
    }
    Ok(old.unwrap_or(Reply::OK))
}

fn add(state: &mut KeyState, increment: i64) -> Result<Reply, CommandError> {
    let current = load(state)?.map_or(Ok(0), |text| integer::argument(&text))?;
    let sum = current.checked_add(increment).ok_or(error::OVERFLOW)?;
    edit(state, sum.to_string().into());
    Ok(Reply::Integer(sum))
}

pub(super) fn load(state: &mut KeyState) -> Result<Option<Bytes>, CommandError> {
    state.bytes(ValueType::String)?;
    // A HyperLogLog may have changes that are not encoded yet.
    Ok(state.encoded().map(|value| value.bytes.clone()))
}

pub(super) fn length(state: &mut KeyState) -> Result<usize, CommandError> {
    Ok(load(state)?.map_or(0, |string| string.len()))
}

/// Pads the string with zeros to at least `min_len`, and lets `change` edit it. Only the first such edit of an operation copies it.
///
/// Returns the result of `change`. The key counts as changed only if it is new or longer, unless the caller marks it so.
pub(super) fn edit_in_place<T>(
    state: &mut KeyState,
    min_len: usize,
    change: impl FnOnce(&mut [u8]) -> T,
) -> Result<T, CommandError> {
    let old_len = length(state)?;
    let len = check_length(min_len.max(old_len))?;
    state.check_growth(old_len, len)?;
    state.is_changed |= len > old_len || state.value.is_none();
    state.decoded = None;
    let value = state.value.get_or_insert_with(|| Value::new(Bytes::new(), None, None));
    let mut string = BytesMut::from(std::mem::take(&mut value.bytes));
    string.resize(len, 0);
    let result = change(&mut string);
    value.bytes = string.freeze();
    Ok(result)
}

/// Changes the bytes, and keeps the expiry and the media type.
pub(super) fn edit(state: &mut KeyState, bytes: Bytes) {
    let media_type = state.value.as_mut().and_then(|value| value.media_type.take());
    state.replace(Some(Value::new(bytes, media_type, state.expires_ms())));
}

pub(super) fn check_length(len: usize) -> Result<usize, CommandError> {
    let too_long = error::of_store("ERR string exceeds maximum allowed size (proto-max-bulk-len)");
    if len <= MAX_VALUE_BYTES { Ok(len) } else { Err(CommandError::SizeLimit(too_long)) }
}
