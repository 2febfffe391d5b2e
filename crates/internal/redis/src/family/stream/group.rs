//! `XGROUP`, `XACK` and `XPENDING`.

use bytes::Bytes;
use quorate_tree::{Consumer, Group, MAX_STREAM_NAME_BYTES, Stream, StreamId};

use super::{
    existing, id,
    replies::{self, Room},
};
use crate::{
    Command, Reply,
    collection::End,
    error::{self, CommandError},
    family::{KeyState, keys::KeySet, keyword},
    integer,
};

const NEEDS_KEY: Reply = error::fixed(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to \
     create an empty stream automatically.",
);
pub(crate) const NAMES_TOO_LONG: CommandError = CommandError::SizeLimit(error::fixed(
    "ERR the name of a group or a consumer can have 1 KiB, and all groups of a stream 256 KiB",
));

pub(super) const fn check_name(name: &[u8]) -> Result<(), CommandError> {
    if name.len() > MAX_STREAM_NAME_BYTES { Err(NAMES_TOO_LONG) } else { Ok(()) }
}

/// The stream of a command whose arguments name a group.
pub(super) fn with_group<'a>(
    keys: &'a mut KeyState,
    command: &Command,
) -> Result<&'a mut Stream, CommandError> {
    let key = &command.args()[1];
    let group = &command.args()[2];
    let stream = existing(keys)?.filter(|it| it.header().group(group).is_some());
    stream.ok_or_else(|| replies::no_key_or_group(key, group, ""))
}

pub(crate) fn xgroup(keys: &mut dyn KeySet, command: &Command) -> Result<Reply, CommandError> {
    keys.key(&command.args()[2]).run(command, |state| change_group(state, command))
}

fn change_group(state: &mut KeyState, command: &Command) -> Result<Reply, CommandError> {
    let [_, subcommand, key, name, rest @ ..] = command.args() else {
        unreachable!("each subcommand has this arity")
    };
    let subcommand = keyword(subcommand);
    let now_ms = state.now_ms;
    let (may_create, entries_read) = parse_options(command)?;
    if existing(state)?.is_none() && !may_create {
        return Err(NEEDS_KEY.into());
    }
    let stream = state.load::<Stream>()?;
    let exists = stream.header().group(name).is_some();
    let top_id = stream.header().last_id;
    let (reply, has_changed) = match (&subcommand[..], rest) {
        (b"destroy", _) => (Reply::flag(exists), stream.remove_group(name)),
        (b"create", [text, options @ ..]) if options.len() <= 3 => {
            let last_id = if text == "$" { top_id } else { id::strict(text)? };
            if exists {
                return Err(error::fixed("BUSYGROUP Consumer Group name already exists").into());
            }
            let fits = stream.header_mut().set_group(name, Group { last_id, entries_read });
            (fits.then_some(Reply::OK).ok_or(NAMES_TOO_LONG)?, true)
        }
        (b"setid" | b"createconsumer" | b"delconsumer", _) if !exists => {
            return Err(replies::no_group(key, name));
        }
        (b"setid", [text] | [text, _, _]) => {
            let last_id = if text == "$" { top_id } else { id::bound(text, 0)? };
            (Reply::OK, stream.header_mut().set_group(name, Group { last_id, entries_read }))
        }
        (b"createconsumer", [consumer]) => {
            check_name(consumer)?;
            let is_new = !stream.has_consumer(name, consumer);
            if is_new {
                stream.set_consumer(name, Consumer { name: consumer, seen_ms: now_ms });
            }
            (Reply::flag(is_new), is_new)
        }
        (b"delconsumer", [consumer]) => {
            let exists = stream.has_consumer(name, consumer);
            (Reply::count(stream.remove_consumer(name, consumer)), exists)
        }
        _ => return Err(error::subcommand_syntax("xgroup", &command.args()[1]).into()),
    };
    if has_changed {
        state.commit();
    }
    Ok(reply)
}

/// Returns whether there is a `MKSTREAM`, and the argument of `ENTRIESREAD`.
fn parse_options(command: &Command) -> Result<(bool, Option<u64>), Reply> {
    let is_create = keyword(&command.args()[1]) == b"create";
    let mut may_create = false;
    let mut entries_read = None;
    let mut options = command.args().iter().skip(5);
    while let Some(option) = options.next() {
        match (&keyword(option)[..], options.len()) {
            (b"mkstream", _) if is_create => may_create = true,
            (b"entriesread", 1..) => {
                match integer::argument(options.next().expect("there is one"))? {
                    ..-1 => {
                        return Err(error::fixed(
                            "ERR value for ENTRIESREAD must be positive or -1",
                        ));
                    }
                    number => entries_read = u64::try_from(number).ok(),
                }
            }
            _ => return Err(error::subcommand_syntax("xgroup", &command.args()[1])),
        }
    }
    Ok((may_create, entries_read))
}

pub(crate) fn xack(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let stream = existing(state)?.filter(|it| it.header().group(&args[0]).is_some());
    let Some(stream) = stream else { return Ok(Reply::count(0)) };
    let ids = id::all(&args[1..])?;
    let removed = ids.into_iter().filter(|id| stream.remove_pending(&args[0], *id)).count();
    Ok(state.commit_count(removed))
}

pub(crate) fn xpending(keys: &mut dyn KeySet, command: &Command) -> Result<Reply, CommandError> {
    let max_bytes = keys.max_reply_bytes();
    let state = keys.key(&command.args()[1]);
    let group = &command.args()[2];
    let (min_idle_ms, args) = match &command.args()[3..] {
        [] => return summary(with_group(state, command)?, group, max_bytes),
        args if !(3..=6).contains(&args.len()) => return Err(error::SYNTAX.into()),
        [idle, ms, args @ ..] if keyword(idle) == b"idle" => (integer::argument(ms)?, args),
        args => (0, args),
    };
    let [start, end, count, rest @ ..] = args else { return Err(error::SYNTAX.into()) };
    let count = integer::magnitude(integer::argument(count)?.max(0));
    let ids = id::start(start)?..=id::end(end)?;
    let now_ms = state.now_ms;
    let stream = with_group(state, command)?;
    let mut room = Room::new(max_bytes);
    let owner = (&group[..], rest.first().map(|it| &it[..]));
    let pending = stream.search_pending(owner, ids, End::Front);
    let idle = pending.map(|it| (it, now_ms.saturating_sub(it.delivered_ms)));
    let rows =
        idle.filter(|(_, ms)| ms.cast_signed() >= min_idle_ms).take(count).map(|(it, ms)| {
            let [idle_ms, deliveries] = [ms, it.deliveries].map(replies::number);
            room.add(Reply::Array(vec![
                replies::id(it.id),
                replies::name(it.consumer),
                idle_ms,
                deliveries,
            ]))
        });
    rows.collect::<Result<_, _>>().map(Reply::Array)
}

fn summary(stream: &Stream, group: &[u8], max_bytes: usize) -> Result<Reply, CommandError> {
    let [first, last] = [End::Front, End::Back].map(|from| {
        let mut all = stream.search_pending((group, None), StreamId::MIN..=StreamId::MAX, from);
        all.next().map_or(Reply::Null, |it| replies::id(it.id))
    });
    let total = stream.pending_count(group, None);
    let mut room = Room::new(max_bytes);
    let counts =
        stream.consumers(group).map(|it| (it.name, stream.pending_count(group, Some(it.name))));
    let rows = counts.filter(|(_, count)| *count > 0).map(|(name, count)| {
        room.add(Reply::Array(vec![replies::name(name), Reply::Bulk(count.to_string().into())]))
    });
    let consumers =
        if total == 0 { Reply::NullArray } else { Reply::Array(rows.collect::<Result<_, _>>()?) };
    Ok(Reply::Array(vec![Reply::count(total), first, last, consumers]))
}
