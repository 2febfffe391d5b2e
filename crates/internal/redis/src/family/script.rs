//! `EVAL`, and the commands that a script calls.

use bytes::Bytes;

use super::{KeyState, journal::ScriptStart, keys};
use crate::{
    Command, Environment, ErrorKind, Family, Glob, Reply, Script,
    command::Invalid,
    error::{self, CommandError},
    integer,
    operation::abort_for_size,
    pubsub::{Deferred, MAX_CHANNEL_BYTES, MAX_MESSAGE_BYTES, Message},
    session::connection,
};

const SEVERAL_KEYS: Reply = error::fixed("CROSSSLOT a script can have only one key here");
pub(crate) const UNDECLARED_KEY: Reply = error::fixed(
    "CROSSSLOT a script can access only the key that it was given in KEYS; nothing was written",
);
/// Aborts a script on one key, so that its connection runs it as a transaction.
pub const NEEDS_TRANSACTION: Reply =
    error::fixed("OOM a full node runs a script on a large collection only in a transaction");
const UNKNOWN: Reply =
    error::typed(ErrorKind::UnknownCommand, "ERR Unknown Redis command called from script");
const NOT_ALLOWED: Reply = error::fixed("ERR This Redis command is not allowed from script");
const NEEDS_PREFIX: Reply = error::fixed(
    "ERR This Redis command is not allowed from script unless its pattern begins with a fixed prefix",
);
const READ_ONLY: Reply = error::fixed("ERR Write commands are not allowed from read-only scripts.");
const TOO_MANY_MESSAGES: Reply =
    error::of_store("ERR message exceeds the 8 MiB that a script can publish in all");
const TOO_DEEP: Reply =
    error::fixed("ERR the script's result is nested too deeply; nothing was written");

/// The size of all messages of a script: the largest message with its channel.
const MAX_PUBLISHED_BYTES: usize = MAX_MESSAGE_BYTES + 2 * MAX_CHANNEL_BYTES;

/// A script that lacks a page will run again. It first continues for this many calls, to find further pages that it needs. Its
/// changes may be skipped meanwhile, so a loop that waits for one would never end.
const MAX_CALLS_WITHOUT_PAGES: usize = 1_024;

/// The keys that a script can use.
pub(crate) trait ScriptKeys {
    /// Notes the state to which [`undo_script`](Self::undo_script) returns. The result is a random seed.
    fn begin_script(&mut self) -> u64;

    /// Checks that the script may call a command.
    fn check(&mut self, command: &Command) -> Result<(), CommandError>;

    fn execute(&mut self, command: &Command) -> Result<Reply, CommandError>;

    /// Executes `KEYS`.
    fn matching_keys(&mut self, pattern: &Glob) -> Result<Reply, CommandError>;

    fn undo_script(&mut self);
}

/// The key of an operation, while it runs a script.
pub(crate) struct OneKey<'a> {
    /// `None` if the script has no key.
    name: Option<&'a Bytes>,
    state: &'a mut KeyState,
    forbids_writes: bool,
    start: Option<ScriptStart>,
    /// Set once a command has exceeded a limit that may be higher in a transaction, even if the script has handled the error.
    pub(crate) abort: Option<Reply>,
}

impl<'a> OneKey<'a> {
    pub(crate) fn new(script: &'a Command, state: &'a mut KeyState, forbids_writes: bool) -> Self {
        Self { name: script.keys().next(), state, forbids_writes, start: None, abort: None }
    }
}

impl ScriptKeys for OneKey<'_> {
    fn begin_script(&mut self) -> u64 {
        let seed = self.state.random();
        self.start = Some(self.state.begin_script());
        seed
    }

    fn check(&mut self, command: &Command) -> Result<(), CommandError> {
        if command.needs_transaction() || command.keys().any(|key| Some(key) != self.name) {
            return Err(CommandError::OtherKey(UNDECLARED_KEY));
        }
        if command.spec().is_write() && self.forbids_writes {
            Err(error::no_permission(command.spec().name()).into())
        } else {
            Ok(())
        }
    }

    fn execute(&mut self, command: &Command) -> Result<Reply, CommandError> {
        keys::execute(self.state, command).inspect_err(|error| {
            self.abort = self.abort.take().or_else(|| abort_for_size(error));
        })
    }

    fn matching_keys(&mut self, _: &Glob) -> Result<Reply, CommandError> {
        Err(CommandError::OtherKey(UNDECLARED_KEY))
    }

    fn undo_script(&mut self) {
        self.state.undo_script(self.start.take().expect("a script has begun"));
    }
}

/// Checks the number of keys of an `EVAL` or an `EVALSHA`.
pub(crate) fn check_key_count(command: &Command) -> Result<(), Reply> {
    let count = integer::argument(&command.args()[2])?;
    if count < 0 {
        return Err(error::fixed("ERR Number of keys can't be negative"));
    }
    if integer::magnitude(count) > command.args().len() - 3 {
        return Err(error::fixed("ERR Number of keys can't be greater than number of args"));
    }
    Ok(())
}

/// The only key of an `EVAL` or an `EVALSHA`, which may be given several times.
pub(crate) fn key_of(command: &Command) -> Result<Option<&Bytes>, Reply> {
    check_key_count(command)?;
    let key = command.keys().next();
    if command.keys().all(|other| Some(other) == key) { Ok(key) } else { Err(SEVERAL_KEYS) }
}

/// Whether a command is a script with the string literal `time`, in any case.
pub(crate) fn calls_time(command: &Command) -> bool {
    let parts = || command.args()[1].split(|byte| b"'\"[]".contains(byte));
    command.spec().family() == Family::Script && parts().any(|it| it.eq_ignore_ascii_case(b"time"))
}

/// Runs a script. Its writes are undone if it accesses a key that it cannot have, or if it stops where Redis would
/// continue: at a limit, or at something that Quorate leaves out. Only those cases are an `Err`; any other error of the script is its reply.
pub(crate) fn eval(
    state: &mut impl ScriptKeys,
    command: &Command,
    time_factor: u32,
    environment: &Environment<'_>,
) -> Result<Reply, CommandError> {
    let Some(engine) = environment.scripts else { return Err(error::NO_SCRIPTING.into()) };
    let (keys, args) = command.args()[3..].split_at(command.keys().count());
    let seed = state.begin_script();
    let max_heap_bytes = environment.max_heap_bytes;
    let script = Script { body: &command.args()[1], keys, args, seed, max_heap_bytes, time_factor };
    let mut has_other_key = false;
    let mut messages = Vec::new();
    let mut message_bytes = 0;
    let mut calls_without_pages = 0;
    let mut call = |args: Vec<Bytes>| {
        calls_without_pages +=
            usize::from(environment.paging.is_some_and(|it| !it.reader.is_valid()));
        if calls_without_pages > MAX_CALLS_WITHOUT_PAGES {
            return Err(error::fixed("ERR the script will run again with its pages").into());
        }
        let called = parse(args)?;
        let spec = called.spec();
        if spec.family() == Family::PubSub && spec.has_effect() {
            let message = Message::parse(&called).map_err(CommandError::SizeLimit)?;
            message_bytes += message.size_bytes();
            check_publishing(command, message_bytes, environment)?;
            messages.push(message);
            return Ok(Reply::Integer(0)); // the subscribers are counted only when it is sent
        }
        if spec.name() == "keys" {
            let pattern = Glob::new(&called.args()[1])?;
            return match pattern.literal_prefix() {
                [] => Err(CommandError::Unavailable(NEEDS_PREFIX)),
                _ => state.matching_keys(&pattern),
            };
        }
        if !spec.has_handler() {
            return connection::stateless(&called, environment.time_us())
                .ok_or(CommandError::Unavailable(NOT_ALLOWED));
        }
        state.check(&called)?;
        if spec.is_write() && !command.spec().is_write() {
            return Err(READ_ONLY.into());
        }
        state.execute(&called)
    };
    // A script that goes on to another command has handled the error.
    let mut last_error = None;
    let result = engine.run(script, &mut |args| {
        let result = call(args);
        last_error = result.as_ref().err().cloned();
        has_other_key |= matches!(last_error, Some(CommandError::OtherKey(_)));
        result.unwrap_or_else(CommandError::into_reply)
    });
    // Lua passes on only the text of the error at which a script has stopped.
    let result = match last_error.clone().and_then(|it| it.into_reply().error_kind()) {
        Some(kind) => result.map(|reply| reply.with_kind(kind)),
        None => result,
    };
    let result = match (result, last_error) {
        _ if has_other_key => Err(CommandError::OtherKey(UNDECLARED_KEY)),
        (Ok(error @ Reply::Error(_)), Some(CommandError::SizeLimit(_))) => {
            Err(CommandError::SizeLimit(error))
        }
        (Ok(error @ Reply::Error(_)), Some(CommandError::Unavailable(_))) => {
            Err(CommandError::Unavailable(error))
        }
        (Ok(reply), _) if reply.depth() + usize::from(!messages.is_empty()) > Reply::MAX_DEPTH => {
            Err(TOO_DEEP.into())
        }
        (Ok(reply), _) if !messages.is_empty() => {
            Ok(Reply::Deferred(Box::new(Deferred::Script(messages, reply))))
        }
        (result, _) => result.map_err(CommandError::Other),
    };
    result.inspect_err(|_| state.undo_script())
}

fn check_publishing(
    script: &Command,
    total_bytes: usize,
    environment: &Environment<'_>,
) -> Result<(), CommandError> {
    if !environment.has_pubsub {
        return Err(CommandError::Unavailable(UNKNOWN));
    }
    if !script.spec().is_write() {
        return Err(READ_ONLY.into());
    }
    if total_bytes > MAX_PUBLISHED_BYTES {
        return Err(CommandError::SizeLimit(TOO_MANY_MESSAGES));
    }
    Ok(())
}

fn parse(args: Vec<Bytes>) -> Result<Command, CommandError> {
    Command::parse(args).map_err(|(why, reply)| match why {
        Invalid::Name => CommandError::Unavailable(UNKNOWN),
        Invalid::Arity | Invalid::ExecArity => {
            error::fixed("ERR Wrong number of args calling Redis command from script").into()
        }
        Invalid::RepeatedKeys => CommandError::SizeLimit(reply),
    })
}
