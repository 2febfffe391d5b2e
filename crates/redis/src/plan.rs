//! Dividing commands into one operation per key, and combining the replies.

use std::{collections::BTreeMap, mem};

use bytes::Bytes;

use crate::{Command, Operation, Reply, operation::not_for_one_key};

/// A command or a transaction, divided into one [`Operation`] per key.
///
/// Each operation is atomic, but the plan as a whole is not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    pub(crate) operations: Vec<Operation>,
    /// One step for each of the client's commands. A single command with one key needs none.
    steps: Vec<Step>,
    pub(crate) is_transaction: bool,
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
        if command.keys().nth(1).is_none() && command.spec().name() != "mset" {
            // Most commands have one key, and need no index of the keys.
            let mut operation =
                Operation::empty(command.keys().next().expect("it has one").clone());
            operation.commands.push(command);
            return Ok(Self {
                operations: vec![operation],
                steps: Vec::new(),
                is_transaction: false,
            });
        }
        Ok(Self { is_transaction: false, ..Self::transaction(vec![Ok(command)], &[]) })
    }

    /// Plans a transaction without checking that it may be divided. Each watched key gets an
    /// operation, even if no command uses it. An `Err` is a command that has its reply already.
    pub(crate) fn transaction(commands: Vec<Result<Command, Reply>>, watched: &[Bytes]) -> Self {
        let mut indexes = BTreeMap::new();
        let mut operations = Vec::new();
        let mut add = |key: &Bytes, command: Option<Command>| {
            let index = *indexes.entry(key.clone()).or_insert(operations.len());
            if index == operations.len() {
                operations.push(Operation::empty(key.clone()));
            }
            operations[index].commands.extend(command);
            index
        };
        for key in watched {
            add(key, None);
        }
        let steps = commands.into_iter().map(|command| {
            let parts = match command {
                Ok(command) if !command.is_for_keys() => return Step::External(command),
                command => command.and_then(Command::split_by_key),
            };
            let add_part = |part: Command| {
                let key = part.keys().next().cloned().expect("the command has a key");
                add(&key, Some(part))
            };
            parts.map_or_else(Step::Done, |it| Step::Keys(it.into_iter().map(add_part).collect()))
        });
        let steps = steps.collect();
        Self { operations, steps, is_transaction: true }
    }

    /// The operations, in the order in which their keys are first mentioned. Their keys are distinct.
    #[must_use]
    pub fn operations(&self) -> &[Operation] {
        &self.operations
    }

    /// The reply for the client, given the [replies](crate::Outcome::replies) of each operation.
    ///
    /// `execute` is called, in order, for each command of a transaction that has no key, such as
    /// `PING`. If a command with several keys has failed for one of them, that error is its reply.
    ///
    /// # Panics
    /// If there are fewer replies than the operations have commands.
    pub fn reply(
        &self,
        replies: impl IntoIterator<Item = Vec<Reply>>,
        mut execute: impl FnMut(&Command) -> Reply,
    ) -> Reply {
        if self.steps.is_empty() && !self.is_transaction {
            return replies.into_iter().flatten().next().expect("one reply per command");
        }
        let mut replies: Vec<_> = replies.into_iter().map(Vec::into_iter).collect();
        let mut results = self.steps.iter().map(|step| match step {
            Step::Keys(indexes) => {
                let next = |index: &usize| replies[*index].next().expect("one reply per command");
                indexes.iter().map(next).reduce(combine).expect("the command has a key")
            }
            Step::External(command) => execute(command),
            Step::Done(reply) => reply.clone(),
        });
        if self.is_transaction {
            return Reply::Array(results.collect());
        }
        results.next().expect("the plan has a command")
    }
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
