//! The commands between `MULTI` and `EXEC`.

use quorate_record::Key;

use crate::{
    Command, ErrorKind, Family, Plan, Reply, Watch, error, multi_operation::Scope,
    script_texts::ScriptTexts, transaction_limits::TransactionLimits,
};

const ABORTED: Reply = error::fixed("EXECABORT Transaction discarded because of previous errors.");

const TOO_LARGE: Reply = error::typed(
    ErrorKind::TransactionLimit,
    "ERR the transaction has more commands than max_transaction_bytes allows",
);
const QUEUED: Reply = Reply::status("QUEUED");

/// The maximum [size](Command::size_bytes) of the commands of an operation on one key.
const MAX_FORWARDED_BYTES: usize = 16 << 20;

/// The commands that a connection has queued since `MULTI`. Create it with `default`.
#[derive(Clone, Debug, Default)]
pub struct Transaction {
    /// An `Err` is the reply to a command that was executed when it was queued.
    commands: Vec<Result<Command, Reply>>,
    bytes: usize,
    texts: ScriptTexts,
    /// The limits at the time of `MULTI`. The text of a cached script counts toward them once.
    limits: TransactionLimits,
    /// The reply to `EXEC`, once the transaction is aborted.
    error: Option<Reply>,
}

impl Transaction {
    pub(crate) fn with_limits(limits: TransactionLimits) -> Self {
        Self { limits, ..Self::default() }
    }

    /// Queues a command, and returns `QUEUED` or an error. The caller handles `EXEC`, `DISCARD`,
    /// `QUIT` and `RESET` itself.
    ///
    /// An `Err` is the reply to a request that was rejected, by [`Command::new`] or by the caller. It
    /// makes `EXEC` fail. So does a command that cannot be part of a transaction: one of
    /// [`Family::Keyspace`], one that uses the script cache, `SELECT`, `AUTH` or `HELLO`.
    pub fn queue(&mut self, command: Result<Command, Reply>) -> Reply {
        let command = match command {
            Ok(command) => command,
            Err(reply) => return self.abort(reply),
        };
        let name = command.spec().name();
        let family = command.spec().family();
        let is_allowed = match name {
            "multi" => return error::fixed("ERR MULTI calls can not be nested"),
            "watch" => return error::fixed("ERR WATCH inside MULTI is not allowed"),
            "exec" | "discard" | "quit" | "reset" => false,
            // These would change the database or the permissions of commands that are planned together.
            "select" | "auth" | "hello" => false,
            _ => {
                command.runs_in_store()
                    || !matches!(family, Family::Keyspace | Family::Script | Family::PubSub)
            }
        };
        if !is_allowed {
            let text = format!("ERR '{name}' is not allowed inside a transaction");
            return self.abort(error::formatted(text));
        }
        // An aborted transaction keeps no command.
        let bytes =
            if self.is_aborted() { command.size_bytes() } else { self.texts.added_bytes(&command) };
        self.push(bytes, Ok(command))
    }

    /// Queues the reply to a command that needs no key, and that the caller has executed already.
    pub fn queue_reply(&mut self, reply: Reply) -> Reply {
        self.push(size_of::<Reply>() + reply.size_bytes(), Err(reply))
    }

    /// The approximate size of the queued commands.
    #[must_use]
    pub const fn size_bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn commands(&self) -> impl Iterator<Item = &Command> {
        self.commands.iter().flatten()
    }

    pub(crate) fn has_writes(&self) -> bool {
        self.commands
            .iter()
            .any(|it| it.as_ref().map_or_else(Reply::publishes, |it| it.spec().is_write()))
    }

    fn push(&mut self, bytes: usize, command: Result<Command, Reply>) -> Reply {
        if self.bytes + bytes > self.limits.command_bytes() {
            return self.abort(TOO_LARGE);
        }
        if !self.is_aborted() {
            self.bytes += bytes;
            self.commands.push(command);
        }
        QUEUED
    }

    /// Plans the transaction for `EXEC`. The store applies it only if the keys of `watches` are still in these states.
    ///
    /// # Errors
    /// `EXECABORT` if a request was rejected while queueing.
    pub(crate) fn plan(self, scope: Scope, watches: Vec<(Key, Watch)>) -> Result<Plan, Reply> {
        // An operation on one key can be sent to another node, with a copy of the text for each run of a script.
        let is_too_large_to_forward =
            self.commands().map(Command::size_bytes).sum::<usize>() > MAX_FORWARDED_BYTES;
        match self.error {
            Some(error) => Err(error),
            None => Ok(Plan::of_multi(scope, self.commands, watches, is_too_large_to_forward)),
        }
    }

    pub(crate) const fn is_aborted(&self) -> bool {
        self.error.is_some()
    }

    fn abort(&mut self, reply: Reply) -> Reply {
        if !self.is_aborted() {
            self.fail_with(ABORTED);
        }
        reply
    }

    /// Drops the queued commands, and makes `EXEC` reply with `error`.
    pub(crate) fn fail_with(&mut self, error: Reply) {
        *self = Self { error: Some(error), ..Self::with_limits(self.limits) };
    }
}
