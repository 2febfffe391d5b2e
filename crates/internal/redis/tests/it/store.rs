//! One connection to an in-memory map.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_redis::{
    Change, Command, Database, Environment, MultiOperation, Operation, Protocol, Reply, Rights,
    Transaction, Value,
};

use crate::{
    frame::{Frame, words},
    pages::Pages,
};

#[derive(Clone, Default)]
pub(crate) struct Store {
    pub(crate) values: BTreeMap<Bytes, Value>,
    pub(crate) now_ms: u64,
    pub(crate) seed: u64,

    /// The number of operations that have changed their key.
    pub(crate) writes: usize,
    /// Whether it executes even a request on one key as a [`MultiOperation`].
    pub(crate) has_transactions: bool,
    /// Without them, all collections are flat.
    pub(crate) pages: Option<Pages>,

    /// The requests since `MULTI`.
    queued: Option<Vec<Result<Command, Reply>>>,
}

impl Store {
    /// Executes a request, and returns the reply in the notation of [`Frame`].
    pub(crate) fn run(&mut self, line: &str) -> String {
        format!("{:?}", Frame::of(&self.execute(words(line)), Protocol::Resp3))
    }

    pub(crate) fn execute(&mut self, request: Vec<Bytes>) -> Reply {
        let command = Command::new(request);
        let name = command.as_ref().map_or("", |command| command.spec().name());
        match (name, &mut self.queued) {
            ("multi", None) => self.queued = Some(Vec::new()),
            ("discard", Some(_)) => self.queued = None,
            ("multi" | "watch", Some(_)) => return Transaction::default().queue(command),
            ("exec", Some(_)) => {
                let Ok(commands) =
                    self.queued.take().unwrap().into_iter().collect::<Result<Vec<_>, _>>()
                else {
                    return Reply::error(
                        "EXECABORT",
                        "Transaction discarded because of previous errors.",
                    );
                };
                let is_echo = |command: &Command| command.spec().name() == "echo";
                let mut replies = self
                    .apply_all(commands.iter().filter(|it| !is_echo(it)).cloned().collect())
                    .into_iter();
                let reply = |it: &Command| {
                    if is_echo(it) {
                        Reply::Bulk(it.args()[1].clone())
                    } else {
                        replies.next().unwrap()
                    }
                };
                return Reply::Array(commands.iter().map(reply).collect());
            }
            (_, Some(queued)) => {
                queued.push(command.clone());
                return command.map_or_else(|error| error, |_| Reply::Status("QUEUED".into()));
            }
            (_, None) => {
                return command.map_or_else(|error| error, |it| self.apply_all(vec![it]).remove(0));
            }
        }
        Reply::OK
    }

    fn with_pages<T>(&self, now_ms: u64, run: impl Fn(&Environment<'_>) -> T) -> T {
        let environment = Environment::new(now_ms, self.seed);
        match &self.pages {
            Some(pages) => pages.run(&environment, run),
            None => run(&environment),
        }
    }

    /// Applies a request, and checks the promises that it makes about its keys.
    fn apply_all(&mut self, commands: Vec<Command>) -> Vec<Reply> {
        if !self.has_transactions
            && let Some(key) = commands.first().and_then(|it| it.keys().next())
            && let Ok(operation) = Operation::new(key.clone(), commands.clone())
        {
            return self.apply(&operation);
        }
        let scope = (Database::default(), Rights { prefix: Bytes::new(), may_write: true });
        let operation = MultiOperation::new(scope, commands, Vec::new());
        let name = |key: &_| Bytes::copy_from_slice(Database::of_stored(key).unwrap().1);
        let access = |key: &_| operation.keys().iter().find(|it| it.0 == *key).unwrap().1;
        let current = |key: &_| {
            let value = self.values.get(&name(key)).cloned()?;
            Some(if access(key).reads_value {
                value
            } else {
                Value::new(Bytes::new(), None, value.expires_ms)
            })
        };
        let outcome = self.with_pages(self.now_ms, |it| operation.apply(&current, it));
        if outcome.replies.as_ref().is_err_and(exceeds_redis_limit) {
            let one_by_one = operation.commands().iter().map(|it| vec![it.clone()]);
            return one_by_one.flat_map(|it| self.apply_all(it)).collect();
        }
        for (key, change) in outcome.keys {
            self.writes += usize::from(change.is_visible());
            match change {
                Change::Put(mut value) => {
                    self.pages.iter_mut().for_each(|it| it.flush(&mut value));
                    let is_new = self.values.insert(name(&key), value).is_none();
                    assert!(access(&key).expects_write || !is_new, "{operation:?}");
                    let renames =
                        operation.commands().iter().any(|it| it.spec().name() == "rename");
                    assert!(access(&key).may_grow || renames || !is_new, "{operation:?}");
                }
                Change::Delete => drop(self.values.remove(&name(&key))),
                Change::DeleteAgain => {}
                Change::Keep => panic!("only a script finds keys"),
            }
        }
        outcome.replies.unwrap()
    }

    /// Applies an operation, and checks the promises that it makes about itself.
    fn apply(&mut self, operation: &Operation) -> Vec<Reply> {
        let key = operation.key().clone();
        let commands = operation.commands().iter().map(|it| Command::new(it.args().to_vec()));
        let received = Operation::new(key.clone(), commands.map(Result::unwrap).collect());
        assert_eq!(received.as_ref(), Ok(operation));

        let environment = Environment::new(self.now_ms, self.seed);
        let outcome =
            self.with_pages(self.now_ms, |it| operation.apply(self.values.get(&key).cloned(), it));
        if outcome.as_ref().is_err_and(exceeds_redis_limit) {
            let alone = |it: &Command| Operation::new(key.clone(), vec![it.clone()]).unwrap();
            return operation.commands().iter().flat_map(|it| self.apply(&alone(it))).collect();
        }
        let outcome = outcome.unwrap();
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
                self.with_pages(0, |it| operation.apply(current.cloned(), it)).unwrap()
            );
        }
        let has_failed = outcome.replies.iter().all(|reply| matches!(reply, Reply::Error(_)));
        if operation.is_read_only() || has_failed {
            assert_eq!(outcome.change, Change::Keep);
        }
        self.writes += usize::from(outcome.change.is_visible());
        match outcome.change {
            Change::Put(mut value) => {
                self.pages.iter_mut().for_each(|it| it.flush(&mut value));
                self.values.insert(key, value);
            }
            Change::Delete => drop(self.values.remove(&key)),
            Change::Keep | Change::DeleteAgain => {}
        }
        outcome.replies
    }
}

/// Such an error aborts a transaction, although Redis rejects only the command if the offset is beyond its own limit too.
fn exceeds_redis_limit(error: &Reply) -> bool {
    matches!(error, Reply::Error(it) if it.ends_with(b"(proto-max-bulk-len)"))
}
