//! The commands between `MULTI` and `EXEC`, and the rules for transactions with several keys.

use bytes::Bytes;
use quorate_record::Key;

use crate::{
    Command, ErrorKind, Family, Plan, Reply, Watch, error, family::string, multi_operation::Scope,
    script_texts::ScriptTexts, transaction_limits::TransactionLimits,
};

const ABORTED: Reply = error::fixed("EXECABORT Transaction discarded because of previous errors.");
const NOT_ATOMIC: Reply = error::fixed(
    "CROSSSLOT this transaction would not be atomic across its keys; set redis_split_transactions to run it key by key",
);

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
    /// The limits at the time of `MULTI`. In a store that has transactions, the text of a cached script counts toward them once.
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
            "rename" => false,
            "multi" => return error::fixed("ERR MULTI calls can not be nested"),
            "watch" => return error::fixed("ERR WATCH inside MULTI is not allowed"),
            "exec" | "discard" | "quit" | "reset" => false,
            // These would change the database or the permissions of commands that are planned together.
            "select" | "auth" | "hello" => false,
            _ if command.spec().keys_handler.is_some() && command.needs_transaction() => {
                return self.abort(command.not_atomic());
            }
            _ => {
                command.is_for_keys()
                    || !matches!(family, Family::Keyspace | Family::Script | Family::PubSub)
            }
        };
        if !is_allowed {
            let text = format!("ERR '{name}' is not allowed inside a transaction");
            return self.abort(error::formatted(text));
        }
        self.push(command.size_bytes(), Ok(command))
    }

    /// Queues a command with keys or a script, for a store that has transactions.
    pub(crate) fn queue_for_any_keys(&mut self, command: Command) -> Reply {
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

    /// Plans the transaction for `EXEC`.
    ///
    /// If `watched` has a key, the plan has exactly one operation. The caller applies it only if the
    /// key is unchanged, and otherwise replies with [`Reply::NullArray`].
    ///
    /// A transaction with several keys is accepted if it has only reads, unconditional `SET`s,
    /// expiry commands and deletes, because that is no weaker than `MSET`. With `split_any`, it is
    /// accepted whatever its commands are.
    ///
    /// # Errors
    /// `EXECABORT` if a request was rejected while queueing. `CROSSSLOT` if the transaction has
    /// several keys and is not accepted, or if it has several keys including the watched ones.
    pub fn plan(self, watched: &[Bytes], split_any: bool) -> Result<Plan, Reply> {
        if let Some(error) = self.error {
            return Err(error);
        }
        if self.is_too_large_to_forward() {
            return Err(TOO_LARGE);
        }
        let may_split = split_any || self.commands().all(is_safe_to_split);
        let plan = Plan::transaction(self.commands, watched);
        match plan.operations().len() {
            2.. if !watched.is_empty() => Err(error::WATCH_OF_ANOTHER_KEY),
            2.. if !may_split => Err(NOT_ATOMIC),
            _ => Ok(plan),
        }
    }

    /// Whether the commands and `watched` use more than one key, or may do so.
    pub(crate) fn spans_keys<'a>(&'a self, watched: impl Iterator<Item = &'a Bytes>) -> bool {
        let mut keys = watched.chain(self.commands().flat_map(Command::keys));
        !self.is_divisible() || keys.next().is_some_and(|first| keys.any(|key| key != first))
    }

    /// Whether each command can be divided by key.
    pub(crate) fn is_divisible(&self) -> bool {
        !self.commands().any(Command::needs_transaction) && !self.is_too_large_to_forward()
    }

    /// An operation on one key can be sent to another node, with a copy of the text for each run of a script.
    fn is_too_large_to_forward(&self) -> bool {
        self.commands().map(Command::size_bytes).sum::<usize>() > MAX_FORWARDED_BYTES
    }

    /// Like [`plan`](Self::plan), for a store that has transactions. It must not be aborted.
    pub(crate) fn plan_atomic(self, scope: Scope, watches: Vec<(Key, Watch)>) -> Plan {
        let may_split =
            watches.is_empty() && self.is_divisible() && self.commands().all(is_safe_to_split);
        Plan::atomic(scope, self.commands, true, watches, may_split)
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

fn is_safe_to_split(command: &Command) -> bool {
    let spec = command.spec();
    match spec.name() {
        "set" => !string::is_conditional_set(&command.args()[2..]),
        "setex" | "psetex" | "mset" | "getex" => true,
        "restore" => false,
        _ => !spec.is_write() || spec.family() == Family::Key,
    }
}
