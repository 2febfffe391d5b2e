//! Executes a command on the keys that it names.
//!
//! A command with several keys uses one [`KeyState`] at a time, so the same code serves an [operation](crate::Operation), in which all
//! names are one key, and a [transaction](crate::MultiOperation).

use std::mem;

use bytes::Bytes;

use super::KeyState;
use crate::{Command, Database, Reply, error::CommandError};

/// Executes a command that cannot be divided by key. A handler that returns an error has changed no key.
pub(crate) type KeysHandler = fn(&mut dyn KeySet, &Command) -> Result<Reply, CommandError>;

/// The keys that a command can use.
pub(crate) trait KeySet {
    /// A key that the command names.
    fn key(&mut self, name: &Bytes) -> &mut KeyState;

    /// A key of the database that `MOVE` or `COPY` names.
    fn key_in(&mut self, database: Database, name: &Bytes) -> Result<&mut KeyState, CommandError>;

    /// The client's database, if it is known.
    fn database(&self) -> Option<Database>;

    /// The memory in which a command must build its result.
    fn room_bytes(&self) -> usize;

    /// The maximum size of a reply.
    fn max_reply_bytes(&self) -> usize;
}

impl KeySet for KeyState {
    fn key(&mut self, _: &Bytes) -> &mut KeyState {
        self
    }

    fn key_in(&mut self, _: Database, _: &Bytes) -> Result<&mut KeyState, CommandError> {
        unreachable!("an operation has no command that names a database")
    }

    fn database(&self) -> Option<Database> {
        None
    }

    fn room_bytes(&self) -> usize {
        if self.is_root() { self.max_built_bytes } else { usize::MAX }
    }

    fn max_reply_bytes(&self) -> usize {
        self.limits.reply_bytes()
    }
}

/// Executes any command that has a handler.
pub(crate) fn execute(keys: &mut dyn KeySet, command: &Command) -> Result<Reply, CommandError> {
    let spec = command.spec();
    let mut names = command.keys();
    match spec.keys_handler {
        Some(handler) => handler(keys, command),
        None if !command.is_divisible() => {
            keys.key(names.next().expect("the command has a key")).execute(command)
        }
        // These handlers ignore their arguments.
        None if !spec.is_write() => combined(names.map(|it| keys.key(it).execute(command))),
        None => write_each(keys, command),
    }
}

/// `DEL`, `UNLINK` and `MSET`.
fn write_each(keys: &mut dyn KeySet, command: &Command) -> Result<Reply, CommandError> {
    let parts = command.clone().split_by_key()?;
    if command.spec().name() == "mset" {
        check_strings(keys, &command.args()[1..])?;
    }
    combined(parts.iter().map(|part| keys.key(&part.args()[1]).execute(part)))
}

/// Checks that each key can be set to the string after it.
pub(super) fn check_strings(keys: &mut dyn KeySet, pairs: &[Bytes]) -> Result<(), CommandError> {
    pairs.as_chunks().0.iter().try_for_each(|[name, value]| {
        let state = keys.key(name);
        state.check_growth(state.stored_bytes(), super::string::check_length(value.len())?)
    })
}

fn combined(
    replies: impl Iterator<Item = Result<Reply, CommandError>>,
) -> Result<Reply, CommandError> {
    replies.reduce(|total, next| Ok(combine(total?, next?))).expect("the command has a key")
}

/// Adds the counts of `DEL` and `EXISTS`, joins the arrays of `MGET`, and keeps one `OK` of `MSET`.
fn combine(mut total: Reply, mut next: Reply) -> Reply {
    match (&mut total, &mut next) {
        (Reply::Error(_), _) => {}
        (Reply::Integer(sum), Reply::Integer(count)) => *sum = sum.saturating_add(*count),
        (Reply::Array(values), Reply::Array(more)) => values.append(more),
        _ => mem::swap(&mut total, &mut next),
    }
    total
}
