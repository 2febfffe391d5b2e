//! The commands that move or copy a value or an element, and those that pop from the first key that has elements.

use bytes::Bytes;
use quorate_tree::Collection as _;

use super::{KeyState, either, keys::KeySet, keyword};
use crate::{
    Command, Database, Reply, Value,
    collection::{End, List, Set, SortedSet},
    error::{self, CommandError},
    integer,
};

const SAME_OBJECT: Reply = error::fixed("ERR source and destination objects are the same");

/// The options of `COPY`.
#[derive(Default)]
struct CopyOptions {
    database: Option<Database>,
    replaces: bool,
}

impl CopyOptions {
    fn parse(mut args: &[Bytes]) -> Result<Self, CommandError> {
        let mut options = Self::default();
        while let Some(option) = args.split_off_first() {
            match &keyword(option)[..] {
                b"replace" => options.replaces = true,
                b"db" => {
                    let index = args.split_off_first().ok_or(error::SYNTAX)?;
                    options.database = Some(Database::parse(index)?);
                }
                _ => return Err(error::SYNTAX.into()),
            }
        }
        Ok(options)
    }
}

/// The destination of a valid `MOVE`, or of a `COPY` with the option `DB`.
pub(crate) fn key_in_database(command: &Command) -> Option<(Database, &Bytes)> {
    let args = command.args();
    match command.spec().name() {
        "move" => Some((Database::parse(&args[2]).ok()?, &args[1])),
        "copy" => Some((CopyOptions::parse(&args[3..]).ok()?.database?, &args[2])),
        _ => None,
    }
}

/// `RENAME` and `RENAMENX`.
pub(crate) fn rename(keys: &mut dyn KeySet, command: &Command) -> Result<Reply, CommandError> {
    let from = &command.args()[1];
    let to = &command.args()[2];
    let replaces = command.spec().name() == "rename";
    let value = keys.key(from).encoded().cloned().ok_or(error::fixed("ERR no such key"))?;
    let has_moved = from != to && put(keys.key(to), value, replaces)?;
    if has_moved {
        keys.key(from).store(None)?;
    }
    Ok(if replaces { Reply::OK } else { Reply::flag(has_moved) })
}

pub(crate) fn copy(keys: &mut dyn KeySet, command: &Command) -> Result<Reply, CommandError> {
    let from = &command.args()[1];
    let to = &command.args()[2];
    let CopyOptions { database, replaces } = CopyOptions::parse(&command.args()[3..])?;
    if from == to && (database.is_none() || database == keys.database()) {
        return Err(SAME_OBJECT.into());
    }
    let Some(value) = keys.key(from).encoded().cloned() else { return Ok(Reply::flag(false)) };
    let destination = match database {
        Some(database) => keys.key_in(database, to)?,
        None => keys.key(to),
    };
    if !replaces && destination.value.is_some() {
        return Ok(Reply::flag(false));
    }
    destination.store(Some(value.copied(destination.reader(), destination.form())?))?;
    Ok(Reply::flag(true))
}

pub(crate) fn move_key(keys: &mut dyn KeySet, command: &Command) -> Result<Reply, CommandError> {
    let name = &command.args()[1];
    let database = Database::parse(&command.args()[2])?;
    if Some(database) == keys.database() {
        return Err(SAME_OBJECT.into());
    }
    let Some(value) = keys.key(name).encoded().cloned() else { return Ok(Reply::flag(false)) };
    let has_moved = put(keys.key_in(database, name)?, value, false)?;
    if has_moved {
        keys.key(name).store(None)?;
    }
    Ok(Reply::flag(has_moved))
}

/// Returns whether the value was stored.
fn put(destination: &mut KeyState, value: Value, replaces: bool) -> Result<bool, CommandError> {
    let may_store = replaces || destination.value.is_none();
    if may_store {
        destination.store(Some(value))?;
    }
    Ok(may_store)
}

pub(crate) fn smove(keys: &mut dyn KeySet, command: &Command) -> Result<Reply, CommandError> {
    let [_, from, to, member] = command.args() else { unreachable!("it has this arity") };
    if keys.key(from).value.is_none() {
        return Ok(Reply::flag(false));
    }
    let is_member = keys.key(from).load::<Set>()?.contains(member);
    keys.key(to).load::<Set>()?;
    if is_member && from != to {
        keys.key(to).call("sadd", [to, member])?;
        keys.key(from).call("srem", [from, member])?;
    }
    Ok(Reply::flag(is_member))
}

/// `LMOVE` and `RPOPLPUSH`.
pub(crate) fn lmove(keys: &mut dyn KeySet, command: &Command) -> Result<Reply, CommandError> {
    let from = &command.args()[1];
    let to = &command.args()[2];
    let (from_right, to_right) = match &command.args()[3..] {
        [one, other] => (either(one, ["left", "right"])?, either(other, ["left", "right"])?),
        _ => (true, false),
    };
    let source = keys.key(from);
    let list = source.load::<List>()?;
    let end = |is_right| if is_right { End::Back } else { End::Front };
    let Some(element) = list.peek(end(from_right), 1).pop() else {
        return Ok(Reply::Null);
    };
    if from == to {
        // A push would fail on a full list, and a pop could drop the expiry.
        list.pop(end(from_right), 1);
        list.push(end(to_right), &element);
        source.record_write(command);
        source.commit();
        return Ok(Reply::Bulk(element));
    }
    keys.key(to).call(if to_right { "rpush" } else { "lpush" }, [to, &element])?;
    keys.key(from).call(if from_right { "rpop" } else { "lpop" }, [from])
}

pub(crate) fn lmpop(keys: &mut dyn KeySet, command: &Command) -> Result<Reply, CommandError> {
    let is_empty = |state: &mut KeyState| Ok(state.load::<List>()?.is_empty());
    pop_from_first(keys, command, ["left", "right"], ["lpop", "rpop"], is_empty)
}

pub(crate) fn zmpop(keys: &mut dyn KeySet, command: &Command) -> Result<Reply, CommandError> {
    let is_empty = |state: &mut KeyState| Ok(state.load::<SortedSet>()?.is_empty());
    pop_from_first(keys, command, ["min", "max"], ["zpopmin", "zpopmax"], is_empty)
}

/// `ends` are the options for the two ends of a collection, and `pops` the commands that pop there.
fn pop_from_first(
    keys: &mut dyn KeySet,
    command: &Command,
    ends: [&str; 2],
    pops: [&str; 2],
    is_empty: fn(&mut KeyState) -> Result<bool, CommandError>,
) -> Result<Reply, CommandError> {
    let count = integer::at_least(1, &command.args()[1], super::combine::NO_KEYS)?;
    let Some((names, [end, options @ ..])) = command.args()[2..].split_at_checked(count) else {
        return Err(error::SYNTAX.into());
    };
    let pop = pops[usize::from(either(end, ends)?)];
    let count = match options {
        [] => &Bytes::from_static(b"1"),
        [name, count] if keyword(name) == b"count" => {
            integer::at_least(1, count, "ERR count should be greater than 0").map(|_| count)?
        }
        _ => return Err(error::SYNTAX.into()),
    };
    for name in names {
        if !is_empty(keys.key(name))? {
            let mut popped = keys.key(name).call(pop, [name, count])?;
            if let Reply::Pairs(pairs) = &mut popped {
                popped =
                    Reply::Array(pairs.drain(..).map(|(a, b)| Reply::Array(vec![a, b])).collect());
            }
            return Ok(Reply::Array(vec![Reply::Bulk(name.clone()), popped]));
        }
    }
    Ok(Reply::NullArray)
}
