//! Dividing commands into one operation per key, and combining the replies.

use std::{collections::BTreeMap, mem, sync::Arc};

use bytes::Bytes;
use quorate_record::Key;
use smallvec::SmallVec;

use crate::{
    Command, Operation, Reply, Watch, error,
    multi_operation::{MultiOperation, Scope},
    operation::not_for_one_key,
};

/// The maximum size of the reply to a transaction, or to a command with several keys.
pub(crate) const MAX_TOTAL_REPLY_BYTES: usize = 64 << 20;
/// The part of that size for a transaction's commands without a key. Their replies are all built in one step, during which no
/// other client is served. It is enough for the largest transaction of `ECHO`s.
const MAX_KEYLESS_REPLY_BYTES: usize = 16 << 20;

const NO_ROOM: Reply = error::fixed("ERR skipped: the reply to EXEC is too large");

/// The replies of one operation.
pub(crate) type Replies = SmallVec<Reply, 1>;

/// A command or a transaction, divided into one [`Operation`] per key.
///
/// Each operation is atomic, but the plan as a whole is not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    pub(crate) operations: Vec<Operation>,
    /// One step for each of the client's commands. A single command with one key needs none.
    steps: Vec<Step>,
    /// For each operation, the position of the command at which it takes effect. Stages run in ascending order, and the operations
    /// of one stage run concurrently. Empty for a single command with one key.
    pub(crate) stages: Vec<usize>,
    pub(crate) is_transaction: bool,
    pub(crate) across_keys: Option<AcrossKeys>,
}

/// How a plan uses a store that has transactions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AcrossKeys {
    /// The plan runs as this one transaction, and has no operations of its own.
    Atomic(Arc<MultiOperation>),
    /// The only operation has a script, and becomes a transaction if that uses another key.
    OnDemand(Box<Scope>),
}

/// The effect of a command on its key. A key's stage is its last command with the strongest effect, so `GET lock` does not move
/// `DEL lock` forward, and `EXPIRE data` does not move `SET data` back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Effect {
    Read,
    Expiry,
    Write,
}

impl Effect {
    fn of(command: &Command) -> Self {
        match command.spec().name() {
            "expire" | "pexpire" | "expireat" | "pexpireat" | "persist" | "getex" => Self::Expiry,
            _ if command.spec().is_write() => Self::Write,
            _ => Self::Read,
        }
    }
}

/// The source of the reply to one command.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    /// For each key of the command, the index of its operation. The command takes the next unused
    /// reply of that operation.
    Keys(Vec<usize>),
    /// The caller executes the command.
    External(Command),
    /// The command has its reply without reaching any key.
    Done(Reply),
}

impl Plan {
    /// Plans a command outside a transaction.
    ///
    /// # Errors
    /// The reply for a command that this crate does not execute (see [`Family`](crate::Family)).
    pub fn new(command: Command) -> Result<Self, Reply> {
        if !command.is_for_keys() {
            return Err(not_for_one_key(&command));
        }
        if command.spec().keys_handler.is_some() && command.needs_transaction() {
            return Err(command.not_atomic());
        }
        if let Some(key) = only_key(&command)
            && command.spec().name() != "mset"
        {
            // Most commands have one key, and need no index of the keys.
            let mut operation = Operation::empty(key.clone());
            operation.commands.push(command);
            return Ok(Self {
                operations: vec![operation],
                steps: Vec::new(),
                stages: Vec::new(),
                is_transaction: false,
                across_keys: None,
            });
        }
        Ok(Self { is_transaction: false, ..Self::transaction(vec![Ok(command)], &[]) })
    }

    /// Plans a transaction without checking that it may be divided. Each watched key gets an
    /// operation, even if no command uses it. An `Err` is a command that has its reply already.
    pub(crate) fn transaction(commands: Vec<Result<Command, Reply>>, watched: &[Bytes]) -> Self {
        let mut indexes = BTreeMap::new();
        let mut operations = Vec::new();
        let mut effects = Vec::new();
        let mut add = |key: &Bytes, command: Option<Command>, position: usize| {
            let index = *indexes.entry(key.clone()).or_insert(operations.len());
            if index == operations.len() {
                operations.push(Operation::empty(key.clone()));
                effects.push((Effect::Read, position));
            }
            let effect = command.as_ref().map_or(Effect::Read, Effect::of);
            effects[index] = effects[index].max((effect, position));
            operations[index].commands.extend(command);
            index
        };
        for key in watched {
            add(key, None, 0);
        }
        let steps = commands.into_iter().enumerate().map(|(position, command)| {
            let parts = match command {
                Ok(command) if !command.is_for_keys() => return Step::External(command),
                command => command.and_then(Command::split_by_key),
            };
            let add_part = |part: Command| {
                let key = part.keys().next().cloned().expect("the command has a key");
                add(&key, Some(part), position)
            };
            parts.map_or_else(Step::Done, |it| Step::Keys(it.into_iter().map(add_part).collect()))
        });
        let steps = steps.collect();
        let stages = effects.into_iter().map(|(_, position)| position).collect();
        Self { operations, steps, stages, is_transaction: true, across_keys: None }
    }

    /// Plans one command or a transaction as a single [`MultiOperation`].
    pub(crate) fn atomic(
        scope: Scope,
        commands: Vec<Result<Command, Reply>>,
        is_transaction: bool,
        watches: Vec<(Key, Watch)>,
        may_split: bool,
    ) -> Self {
        let mut applied = Vec::new();
        let steps = commands.into_iter().map(|command| match command {
            Ok(command) if command.spec().has_handler() || command.is_script() => {
                applied.push(command);
                Step::Keys(vec![0])
            }
            command => command.map_or_else(Step::Done, Step::External),
        });
        let steps = steps.collect();
        let mut operation = MultiOperation::new((scope.database, scope.rights), applied, watches);
        operation.may_split = may_split;
        let across_keys = Some(AcrossKeys::Atomic(operation.into()));
        Self { operations: Vec::new(), steps, stages: Vec::new(), is_transaction, across_keys }
    }

    /// Turns an [atomic](Self::atomic) plan into one that runs key by key. `operation` is its aborted transaction.
    pub(crate) fn split(&mut self, operation: &MultiOperation) -> Self {
        let mut applied = operation.commands().iter().cloned();
        let commands = mem::take(&mut self.steps).into_iter().map(|step| match step {
            Step::Keys(_) => Ok(applied.next().expect("one command per step")),
            Step::External(command) => Ok(command),
            Step::Done(reply) => Err(reply),
        });
        let mut plan = Self::transaction(commands.collect(), &[]);
        plan.operations
            .iter_mut()
            .for_each(|it| it.forbids_writes = !operation.scope.rights.may_write);
        Self { is_transaction: self.is_transaction, ..plan }
    }

    /// The size of the commands and replies that belong to no operation.
    pub(crate) fn keyless_bytes(&self) -> usize {
        let bytes = |step: &Step| match step {
            Step::Keys(_) => 0,
            Step::External(command) => command.size_bytes(),
            Step::Done(reply) => reply.size_bytes(),
        };
        self.steps.iter().map(bytes).sum()
    }

    /// Whether the transaction publishes a message apart from its operations.
    pub(crate) fn publishes(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, Step::Done(reply) if reply.publishes()))
    }

    /// The operations, in the order in which their keys are first mentioned. Their keys are distinct.
    ///
    /// A [`Pipeline`](crate::Pipeline) runs those of a transaction in the order of their last write instead.
    #[must_use]
    pub fn operations(&self) -> &[Operation] {
        &self.operations
    }

    /// The reply for the client, given the [replies](crate::Outcome::replies) of each operation.
    ///
    /// `execute` is called, in order, for each command of a transaction that has no key, such as
    /// `PING`. Once their replies have 16 MiB, the remaining ones are skipped and get an error.
    /// If a command with several keys has failed for one of them, that error is its reply.
    ///
    /// # Panics
    /// If there are fewer replies than the operations have commands.
    pub fn reply(
        &self,
        replies: impl IntoIterator<Item = Vec<Reply>>,
        execute: impl FnMut(&Command) -> Reply,
    ) -> Reply {
        self.assemble(replies.into_iter().map(Replies::from_vec), execute)
    }

    /// Implements [`reply`](Self::reply).
    pub(crate) fn assemble(
        &self,
        replies: impl IntoIterator<Item = Replies>,
        mut execute: impl FnMut(&Command) -> Reply,
    ) -> Reply {
        if self.steps.is_empty() && !self.is_transaction {
            let only = replies.into_iter().next().and_then(|it| it.into_iter().next());
            return only.expect("one reply per command");
        }
        let mut replies: Vec<_> = replies.into_iter().map(Replies::into_iter).collect();
        let used_bytes = self.keyless_bytes()
            + replies.iter().flat_map(|it| it.as_slice()).map(Reply::size_bytes).sum::<usize>();
        let mut room_bytes =
            MAX_TOTAL_REPLY_BYTES.saturating_sub(used_bytes).min(MAX_KEYLESS_REPLY_BYTES);
        let mut results = self.steps.iter().map(|step| match step {
            Step::Keys(indexes) => {
                let next = |index: &usize| replies[*index].next().expect("one reply per command");
                indexes.iter().map(next).reduce(combine).expect("the command has a key")
            }
            Step::External(_) if room_bytes == 0 => NO_ROOM,
            Step::External(command) => {
                let reply = execute(command);
                room_bytes = room_bytes.saturating_sub(reply.size_bytes());
                reply
            }
            Step::Done(reply) => reply.clone(),
        });
        if self.is_transaction {
            return Reply::Array(results.collect());
        }
        results.next().expect("the plan has a command")
    }
}

/// The key of a command that does not have several.
fn only_key(command: &Command) -> Option<&Bytes> {
    let mut keys = command.keys();
    let first = keys.next().expect("the command has a key");
    keys.next().is_none().then_some(first)
}

/// Adds the counts of `DEL` and `EXISTS`, joins the arrays of `MGET`, and keeps one `OK` of `MSET`.
pub(crate) fn combine(mut total: Reply, mut next: Reply) -> Reply {
    match (&mut total, &mut next) {
        (Reply::Error(_), _) => {}
        (Reply::Integer(sum), Reply::Integer(count)) => *sum = sum.saturating_add(*count),
        (Reply::Array(values), Reply::Array(more)) => values.append(more),
        _ => mem::swap(&mut total, &mut next),
    }
    total
}
