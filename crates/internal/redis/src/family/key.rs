//! Commands for a value of any type: existence, deletion, expiry and serialization.

use bytes::Bytes;

use super::{KeyState, keyword};
use crate::{
    Reply, dump,
    error::{self, CommandError},
    integer,
};

/// The unit and the origin of an expiry time, named after the options of `SET`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TimeFormat {
    Ex,
    Px,
    ExAt,
    PxAt,
}

impl TimeFormat {
    pub(super) const fn unit_ms(self) -> u32 {
        if matches!(self, Self::Ex | Self::ExAt) { 1000 } else { 1 }
    }

    const fn origin_ms(self, state: &KeyState) -> u64 {
        if matches!(self, Self::Ex | Self::Px) { state.now_ms } else { 0 }
    }

    /// Converts a time to milliseconds since the Unix epoch.
    pub(super) fn to_unix_ms(self, time: i64, state: &KeyState) -> Result<i64, CommandError> {
        time.checked_mul(self.unit_ms().into())
            .and_then(|ms| ms.checked_add_unsigned(self.origin_ms(state)))
            .ok_or_else(|| error::invalid_expiry(state.command_name).into())
    }
}

pub(crate) fn exists(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, CommandError> {
    Ok(Reply::flag(state.value.is_some()))
}

pub(crate) fn type_name(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, CommandError> {
    Ok(Reply::status(state.value.as_ref().map_or("none", |value| value.value_type().name())))
}

/// The size of the key and its stored value, with all pages. The arguments begin with the key.
pub(crate) fn memory_usage(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    match &args[1..] {
        [] => {}
        [option, count] if &keyword(option)[..] == b"samples" => {
            integer::argument(count)?;
        }
        _ => return Err(error::SYNTAX.into()),
    }
    let Some(value) = state.encoded() else { return Ok(Reply::Null) };
    let page_bytes = value.root().map_or(0, |it| usize::try_from(it.tree_bytes()).unwrap_or(0));
    Ok(Reply::count(args[0].len() + value.bytes.len() + page_bytes))
}

pub(crate) fn del(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, CommandError> {
    Ok(Reply::flag(state.delete()))
}

pub(crate) fn persist(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, CommandError> {
    Ok(Reply::flag(state.persist()))
}

pub(crate) fn ttl(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, CommandError> {
    Ok(get_expiry(state, TimeFormat::Ex))
}

pub(crate) fn pttl(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, CommandError> {
    Ok(get_expiry(state, TimeFormat::Px))
}

pub(crate) fn expiretime(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, CommandError> {
    Ok(get_expiry(state, TimeFormat::ExAt))
}

pub(crate) fn pexpiretime(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, CommandError> {
    Ok(get_expiry(state, TimeFormat::PxAt))
}

pub(crate) fn expire(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    set_expiry(state, args, TimeFormat::Ex)
}

pub(crate) fn pexpire(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    set_expiry(state, args, TimeFormat::Px)
}

pub(crate) fn expireat(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    set_expiry(state, args, TimeFormat::ExAt)
}

pub(crate) fn pexpireat(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    set_expiry(state, args, TimeFormat::PxAt)
}

pub(crate) fn dump(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, CommandError> {
    let Some(value) = state.encoded().cloned() else { return Ok(Reply::Null) };
    dump::write(&value, state.reader()).map(Reply::Bulk)
}

pub(crate) fn restore(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let mut replaces = false;
    let mut format = TimeFormat::Px;
    let mut options = args[2..].iter();
    while let Some(option) = options.next() {
        match &keyword(option)[..] {
            b"replace" => replaces = true,
            b"absttl" => format = TimeFormat::PxAt,
            // These only guide eviction.
            b"idletime" | b"freq" => _ = integer::argument(options.next().ok_or(error::SYNTAX)?)?,
            _ => return Err(error::SYNTAX.into()),
        }
    }
    if state.value.is_some() && !replaces {
        return Err(error::fixed("BUSYKEY Target key name already exists.").into());
    }
    let expires_ms = match integer::argument(&args[0])? {
        ..0 => return Err(error::fixed("ERR Invalid TTL value, must be >= 0").into()),
        0 => None,
        time => Some(format.to_unix_ms(time, state)?),
    };
    let value = dump::parse(&args[1], state.form())?;
    state.replace(Some(value));
    if let Some(at_ms) = expires_ms {
        state.expire_at(at_ms);
    }
    Ok(Reply::OK)
}

fn get_expiry(state: &KeyState, format: TimeFormat) -> Reply {
    let Some(value) = &state.value else { return Reply::Integer(-2) };
    let Some(expires_ms) = value.expires_ms else { return Reply::Integer(-1) };
    let unit_ms = u64::from(format.unit_ms());
    let rounded = (expires_ms - format.origin_ms(state)).saturating_add(unit_ms / 2) / unit_ms;
    Reply::Integer(i64::try_from(rounded).unwrap_or(i64::MAX))
}

fn set_expiry(
    state: &mut KeyState,
    args: &[Bytes],
    format: TimeFormat,
) -> Result<Reply, CommandError> {
    let [mut nx, mut xx, mut gt, mut lt] = [false; 4];
    for option in &args[1..] {
        match &keyword(option)[..] {
            b"nx" => nx = true,
            b"xx" => xx = true,
            b"gt" => gt = true,
            b"lt" => lt = true,
            _ => return Err(error::unsupported_option(option).into()),
        }
    }
    if nx && (xx || gt || lt) {
        let text = "ERR NX and XX, GT or LT options at the same time are not compatible";
        return Err(error::fixed(text).into());
    }
    if gt && lt {
        return Err(
            error::fixed("ERR GT and LT options at the same time are not compatible").into()
        );
    }
    let at_ms = format.to_unix_ms(integer::argument(&args[0])?, state)?;
    let is_rejected = match state.expires_ms().map(i128::from) {
        // No expiry counts as an infinite one.
        None => state.value.is_none() || xx || gt,
        Some(old_ms) => nx || (gt && old_ms >= at_ms.into()) || (lt && old_ms <= at_ms.into()),
    };
    if !is_rejected {
        state.expire_at(at_ms);
    }
    Ok(Reply::flag(!is_rejected))
}
