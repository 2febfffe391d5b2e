//! Stream commands. Those for consumer groups are in the submodules (`docs/design/collections.md`).
//!
//! A generated id is the current time, or the last id plus one if that is higher. Trimming with `~` removes whole blocks, as in Redis,
//! so most `XADD`s with `MAXLEN` read no page.
//!
//! The stored elements identify groups and consumers by name, not by number. Equal streams therefore have equal elements, and tools
//! can compare them by a digest.

pub(crate) mod claim;
pub(crate) mod group;
mod id;
pub(crate) mod info;
pub(crate) mod read;
mod replies;
mod trim;

use bytes::Bytes;
use quorate_tree::{Collection as _, Entry, Stream, StreamId};

use self::{replies::Room, trim::Trim};
use super::{KeyState, elements, keyword};
use crate::{
    Reply, ValueType,
    collection::End,
    error::{self, CommandError},
    integer,
};

const NO_SUCH_KEY: Reply = error::fixed("ERR no such key");

pub(crate) fn xlen(state: &mut KeyState, _: &[Bytes]) -> Result<Reply, CommandError> {
    Ok(Reply::count(state.load::<Stream>()?.len()))
}

pub(crate) fn xadd(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let mut trim = Trim::default();
    let mut may_create = true;
    let mut rest = args;
    let mut wanted = None;
    while wanted.is_none() && !rest.is_empty() {
        if trim.parse_option(&mut rest)? {
            continue;
        }
        match rest.split_off_first().expect("it is not empty") {
            arg if keyword(arg) == b"nomkstream" => may_create = false,
            arg => wanted = Some(id::Wanted::parse(arg)?),
        }
    }
    trim.check()?;
    let wanted = wanted.filter(|_| !rest.is_empty() && rest.len().is_multiple_of(2));
    let wanted = wanted.ok_or_else(|| error::wrong_arity("xadd"))?;
    wanted.check()?;
    if existing(state)?.is_none() && !may_create {
        return Ok(Reply::Null);
    }
    let fields = Entry::encode_fields(rest);
    let now_ms = state.now_ms;
    state.form().check_element(ValueType::Stream, fields.len())?;
    let stream = state.load::<Stream>()?;
    let id = wanted.after(stream.header().last_id, now_ms)?;
    stream.push(Entry { id, fields: &fields });
    trim.apply(stream);
    state.commit();
    Ok(replies::id(id))
}

pub(crate) fn xtrim(state: &mut KeyState, mut args: &[Bytes]) -> Result<Reply, CommandError> {
    let mut trim = Trim::default();
    while !args.is_empty() {
        if !trim.parse_option(&mut args)? {
            return Err(error::SYNTAX.into());
        }
    }
    trim.require_threshold()?;
    let removed = trim.apply(state.load::<Stream>()?);
    Ok(state.commit_count(removed))
}

pub(crate) fn xdel(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let Some(stream) = existing(state)? else { return Ok(Reply::count(0)) };
    let removed = id::all(args)?.into_iter().filter(|id| stream.remove(*id)).count();
    Ok(state.commit_count(removed))
}

pub(crate) fn xrange(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    range(state, [&args[0], &args[1]], &args[2..], End::Front)
}

pub(crate) fn xrevrange(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    range(state, [&args[1], &args[0]], &args[2..], End::Back)
}

pub(crate) fn xsetid(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let smaller = |what| error::formatted(format!("ERR The {what}")).into();
    let last_id = id::strict(&args[0])?;
    let mut added = None;
    let mut deleted_id = StreamId::MIN;
    for option in args[1..].chunks(2) {
        match (&keyword(&option[0])[..], option.get(1)) {
            (b"entriesadded", Some(text)) => {
                let number = u64::try_from(integer::argument(text)?);
                added = Some(number.or(Err(error::fixed("ERR entries_added must be positive")))?);
            }
            (b"maxdeletedid", Some(text)) => deleted_id = id::strict(text)?,
            _ => return Err(error::SYNTAX.into()),
        }
        if last_id < deleted_id {
            return Err(smaller(
                "ID specified in XSETID is smaller than the provided max_deleted_entry_id",
            ));
        }
    }
    let header = existing(state)?.ok_or(NO_SUCH_KEY)?.header_mut();
    if last_id < header.span().top_id {
        return Err(smaller("ID specified in XSETID is smaller than the target stream top item"));
    }
    if added.is_some_and(|it| it < header.span().len as u64) {
        return Err(smaller(
            "entries_added specified in XSETID is smaller than the target stream length",
        ));
    }
    header.last_id = last_id;
    header.entries_added = added.unwrap_or(header.entries_added);
    if deleted_id != StreamId::MIN {
        header.max_deleted_id = deleted_id;
    }
    state.commit();
    Ok(Reply::OK)
}

fn range(
    state: &mut KeyState,
    [start, end]: [&Bytes; 2],
    options: &[Bytes],
    from: End,
) -> Result<Reply, CommandError> {
    let max_bytes = state.limits.reply_bytes();
    let ids = id::start(start)?..=id::end(end)?;
    let mut count = usize::MAX;
    for option in options.chunks(2) {
        match (&keyword(&option[0])[..], option.get(1)) {
            (b"count", Some(text)) => count = integer::magnitude(integer::argument(text)?.max(0)),
            _ => return Err(error::SYNTAX.into()),
        }
    }
    let Some(stream) = existing(state)? else { return Ok(Reply::Array(Vec::new())) };
    if count == 0 {
        return Ok(Reply::NullArray);
    }
    let positions = from.take(&mut stream.positions(ids), count);
    elements::check_count(max_bytes, positions.len())?;
    Room::new(max_bytes).entries(from.iterate(stream.range(positions)))
}

/// The stream, unless the key is absent.
fn existing(state: &mut KeyState) -> Result<Option<&mut Stream>, CommandError> {
    state.value.is_some().then(|| state.load::<Stream>()).transpose()
}
