//! One connection to an in-memory map.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_redis::{
    Change, Command, Environment, Operation, Plan, Protocol, Reply, Transaction, Value,
};

use crate::frame::{Frame, words};

#[derive(Clone, Default)]
pub(crate) struct Store {
    pub(crate) values: BTreeMap<Bytes, Value>,
    pub(crate) now_ms: u64,
    pub(crate) seed: u64,
    pub(crate) split_any: bool,
    /// The number of operations that have changed their key.
    pub(crate) writes: usize,
    transaction: Option<Transaction>,
}

impl Store {
    /// Executes a request, and returns the reply in the notation of [`Frame`].
    pub(crate) fn run(&mut self, line: &str) -> String {
        format!("{:?}", Frame::of(&self.execute(words(line)), Protocol::Resp3))
    }

    pub(crate) fn execute(&mut self, request: Vec<Bytes>) -> Reply {
        let command = Command::new(request);
        let name = command.as_ref().map_or("", |command| command.spec().name());
        let plan = match (name, self.transaction.take()) {
            ("multi", None) => {
                self.transaction = Some(Transaction::default());
                return Reply::OK;
            }
            ("discard", Some(_)) => return Reply::OK,
            ("exec", Some(transaction)) => transaction.plan(&[], self.split_any),
            (_, Some(transaction)) => return self.transaction.insert(transaction).queue(command),
            (_, None) => command.and_then(Plan::new),
        };
        let plan = match plan {
            Ok(plan) => plan,
            Err(reply) => return reply,
        };
        let replies: Vec<_> =
            plan.operations().iter().map(|operation| self.apply(operation)).collect();
        plan.reply(replies, |command| {
            assert_eq!(command.spec().name(), "echo");
            Reply::Bulk(command.args()[1].clone())
        })
    }

    /// Applies an operation, and checks the promises that it makes about itself.
    fn apply(&mut self, operation: &Operation) -> Vec<Reply> {
        let key = operation.key().clone();
        let commands = operation.commands().iter().map(|it| Command::new(it.args().to_vec()));
        let received = Operation::new(key.clone(), commands.map(Result::unwrap).collect());
        assert_eq!(received.as_ref(), Ok(operation));

        let environment = Environment::new(self.now_ms, self.seed);
        let outcome = operation.apply(self.values.get(&key).cloned(), &environment).unwrap();
        if operation.is_blind_write() {
            assert_eq!(outcome, operation.apply(None, &environment).unwrap());
        }
        if let Some((value, ttl_ms @ (None | Some(..1_000_000_000)))) =
            operation.as_plain_set(environment.max_value_bytes)
        {
            let value = Value::new(value.clone(), None, ttl_ms.map(|ms| self.now_ms + ms));
            assert_eq!(
                (&outcome.change, &outcome.replies[..]),
                (&Change::Put(value), &vec![Reply::OK; operation.commands().len()][..])
            );
        }
        if !operation.uses_time() {
            let current =
                self.values.get(&key).filter(|it| it.expires_ms.is_none_or(|ms| ms > self.now_ms));
            assert_eq!(
                outcome,
                operation.apply(current.cloned(), &Environment::new(0, self.seed)).unwrap()
            );
        }
        let has_failed = outcome.replies.iter().all(|reply| matches!(reply, Reply::Error(_)));
        if operation.is_read_only() || has_failed {
            assert_eq!(outcome.change, Change::Keep);
        }
        self.writes += usize::from(outcome.change != Change::Keep);
        match outcome.change {
            Change::Put(value) => drop(self.values.insert(key, value)),
            Change::Delete => drop(self.values.remove(&key)),
            Change::Keep => {}
        }
        outcome.replies
    }
}
