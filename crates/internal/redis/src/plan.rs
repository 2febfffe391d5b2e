//! A request that a session has checked: what the store executes for it, and how the replies form the client's.

use std::sync::Arc;

use quorate_record::Key;

use crate::{
    Command, Operation, Reply, Watch, error,
    multi_operation::{MultiOperation, Scope},
};

/// The maximum size of the reply to `EXEC`, up to which commands without a key are executed.
const MAX_EXEC_REPLY_BYTES: usize = 64 << 20;
/// The part of that size for the commands without a key. Their replies are all built in one step, during which no
/// other client is served. It is enough for the largest transaction of `ECHO`s.
const MAX_KEYLESS_REPLY_BYTES: usize = 16 << 20;

const NO_ROOM: Reply = error::fixed("ERR skipped: the reply to EXEC is too large");

/// A command with keys, a script or a `MULTI`. It takes effect atomically.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    pub(crate) scope: Scope,
    pub(crate) body: Body,
    /// Set for a `MULTI`.
    pub(crate) steps: Option<Steps>,
}

/// The part of a plan that the store executes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Body {
    /// The operation, with its stored key.
    OneKey(Key, Operation),
    Transaction(Arc<MultiOperation>),
    /// It is a `MULTI` that neither uses nor watches a key.
    NoKey,
}

/// The sources of the replies to the commands of a `MULTI`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Steps(Vec<Step>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    /// The command takes the next reply of the store.
    Store,
    /// The caller executes the command.
    External(Command),
    /// The command got its reply when it was queued.
    Done(Reply),
}

impl Plan {
    /// Plans a command with keys or a script. The session has checked its keys.
    pub(crate) fn of_command(scope: Scope, command: Command) -> Self {
        let body = match command.only_key() {
            Some(name) => {
                let mut operation = Operation::empty(name.clone());
                operation.commands.push(command);
                Body::one_key(&scope, operation)
            }
            None => Body::transaction(&scope, vec![command], Vec::new()),
        };
        Self { scope, body, steps: None }
    }

    /// Plans a `MULTI`. An `Err` is a command that has its reply already. With `needs_transaction`, it is a transaction even if it
    /// has only one key.
    pub(crate) fn of_multi(
        scope: Scope,
        queued: Vec<Result<Command, Reply>>,
        watches: Vec<(Key, Watch)>,
        needs_transaction: bool,
    ) -> Self {
        let mut commands = Vec::new();
        let steps = queued.into_iter().map(|command| match command {
            Ok(command) if command.runs_in_store() => {
                commands.push(command);
                Step::Store
            }
            command => command.map_or_else(Step::Done, Step::External),
        });
        let steps = Some(Steps(steps.collect()));
        let body = if commands.is_empty() && watches.is_empty() {
            Body::NoKey
        } else if let Some(mut operation) =
            operation_for(&scope, &commands, &watches).filter(|_| !needs_transaction)
        {
            operation.commands = commands.into();
            Body::one_key(&scope, operation)
        } else {
            Body::transaction(&scope, commands, watches)
        };
        Self { scope, body, steps }
    }

    /// The operation, if the request has one key and needs no transaction.
    #[must_use]
    pub const fn operation(&self) -> Option<&Operation> {
        match &self.body {
            Body::OneKey(_, operation) => Some(operation),
            Body::Transaction(_) | Body::NoKey => None,
        }
    }

    /// The stored key of that operation.
    pub(crate) const fn key(&self) -> Option<&Key> {
        match &self.body {
            Body::OneKey(key, _) => Some(key),
            Body::Transaction(_) | Body::NoKey => None,
        }
    }

    /// The commands that the store executes.
    #[must_use]
    pub fn commands(&self) -> &[Command] {
        match &self.body {
            Body::OneKey(_, operation) => operation.commands(),
            Body::Transaction(operation) => operation.commands(),
            Body::NoKey => &[],
        }
    }

    /// The reply for the client, given one reply for each of the [`commands`](Self::commands).
    ///
    /// `execute` is called, in order, for each command of a `MULTI` that has no key, such as `PING`. Once their replies have 16 MiB, the
    /// remaining ones are skipped and get an error.
    ///
    /// # Panics
    /// If there are too few replies.
    pub fn reply(self, mut replies: Vec<Reply>, execute: impl FnMut(&Command) -> Reply) -> Reply {
        match self.steps {
            Some(steps) => steps.reply(replies, execute),
            None => replies.pop().expect("one reply per command"),
        }
    }

    pub(crate) fn key_count(&self) -> usize {
        match &self.body {
            Body::OneKey(..) => 1,
            Body::Transaction(operation) => operation.keys().len(),
            Body::NoKey => 0,
        }
    }

    pub(crate) fn is_read_only(&self) -> bool {
        !self.scope.rights.may_write || !self.commands().iter().any(|it| it.spec().is_write())
    }

    pub(crate) fn has_script(&self) -> bool {
        self.commands().iter().any(Command::is_script)
    }

    /// Whether a command that needs no key publishes a message.
    pub(crate) fn publishes(&self) -> bool {
        self.steps.as_ref().is_some_and(Steps::publishes)
    }

    /// Whether `next` can be part of the same operation or transaction. A failed `WATCH` would abort both.
    pub(crate) fn may_merge(&self, next: &Self) -> bool {
        self.scope == next.scope && !self.has_watches() && !next.has_watches()
    }

    fn has_watches(&self) -> bool {
        match &self.body {
            Body::OneKey(_, operation) => operation.watch.is_some(),
            Body::Transaction(operation) => !operation.watches().is_empty(),
            Body::NoKey => false,
        }
    }

    /// Turns an operation into a transaction, which can use other keys and has higher limits.
    pub(crate) fn widen(&mut self) {
        if let Body::OneKey(key, operation) = &self.body {
            let watches = Vec::from_iter(operation.watch.map(|watch| (key.clone(), watch)));
            self.body = Body::transaction(&self.scope, operation.commands().to_vec(), watches);
        }
    }

    /// The approximate size in memory.
    pub(crate) fn memory_bytes(&self) -> usize {
        let body_bytes = match &self.body {
            Body::OneKey(_, operation) => operation.size_bytes(),
            Body::Transaction(operation) => operation.memory_bytes(),
            Body::NoKey => 0,
        };
        body_bytes + self.steps.as_ref().map_or(0, Steps::size_bytes)
    }
}

/// An operation without commands, if the commands and watches of a `MULTI` all have the same key.
fn operation_for(
    scope: &Scope,
    commands: &[Command],
    watches: &[(Key, Watch)],
) -> Option<Operation> {
    let name = commands.first()?.only_key()?;
    if commands.iter().any(|it| it.only_key() != Some(name)) {
        return None;
    }
    let mut operation = Operation::empty(name.clone());
    operation.watch = match watches {
        [] => None,
        [(key, watch)] if scope.database.stored_key(name).is_ok_and(|it| it == *key) => {
            Some(*watch)
        }
        _ => return None,
    };
    Some(operation)
}

impl Body {
    fn one_key(scope: &Scope, mut operation: Operation) -> Self {
        let key = scope.database.stored_key(operation.key()).expect("the session has checked it");
        operation.forbids_writes = !scope.rights.may_write;
        Self::OneKey(key, operation)
    }

    fn transaction(scope: &Scope, commands: Vec<Command>, watches: Vec<(Key, Watch)>) -> Self {
        let scope = (scope.database, scope.rights.clone());
        Self::Transaction(MultiOperation::new(scope, commands, watches).into())
    }
}

impl Steps {
    /// The size of the commands and replies that the store does not see.
    pub(crate) fn size_bytes(&self) -> usize {
        let bytes = |step: &Step| match step {
            Step::Store => 0,
            Step::External(command) => command.size_bytes(),
            Step::Done(reply) => reply.size_bytes(),
        };
        self.0.iter().map(bytes).sum()
    }

    pub(crate) fn publishes(&self) -> bool {
        self.0.iter().any(|step| matches!(step, Step::Done(reply) if reply.publishes()))
    }

    /// See [`Plan::reply`].
    pub(crate) fn reply(
        self,
        replies: Vec<Reply>,
        mut execute: impl FnMut(&Command) -> Reply,
    ) -> Reply {
        let used_bytes = self.size_bytes() + replies.iter().map(Reply::size_bytes).sum::<usize>();
        let mut room_bytes =
            MAX_EXEC_REPLY_BYTES.saturating_sub(used_bytes).min(MAX_KEYLESS_REPLY_BYTES);
        let mut replies = replies.into_iter();
        let results = self.0.into_iter().map(|step| match step {
            Step::Store => replies.next().expect("one reply per command"),
            Step::External(_) if room_bytes == 0 => NO_ROOM,
            Step::External(command) => {
                let reply = execute(&command);
                room_bytes = room_bytes.saturating_sub(reply.size_bytes());
                reply
            }
            Step::Done(reply) => reply,
        });
        Reply::Array(results.collect())
    }
}
