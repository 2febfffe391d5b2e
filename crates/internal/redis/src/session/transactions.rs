//! `WATCH` and `EXEC`, and the choice between a transaction and one operation per key.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_record::Key;

use super::{Action, Host, Session};
use crate::{
    Command, Database, ErrorKind, Plan, Reply, Watch, error, multi_operation::Scope,
    plan::AcrossKeys,
};

/// `MGET` and `EXISTS` read more keys than this one by one.
const MAX_ATOMIC_READ_KEYS: usize = 10_240;
const TOO_MANY_WATCHES: Reply = error::typed(
    ErrorKind::TransactionLimit,
    "ERR the transaction watches more keys than max_transaction_bytes allows; nothing was written",
);
/// The approximate memory for a watched key apart from its name, including spare capacity and the list of its read.
const WATCH_STATE_BYTES: usize = 400;

/// The keys that `WATCH` has named.
#[derive(Debug, Default)]
pub(super) struct Watches {
    /// Holds up to one key more than the limits allow.
    keys: Vec<Watched>,
    /// The same keys, to find duplicates.
    index: BTreeSet<Key>,
    name_bytes: usize,
    /// The number of leading keys that need no further read: they have been read, or `EXEC` will fail anyway.
    settled: usize,
    /// Whether keys are missing, because there was no memory for them.
    is_incomplete: bool,
    /// Whether a limit was exceeded. Keys may then be missing, so `EXEC` must fail even if the limit has risen since.
    is_too_large: bool,
}

#[derive(Debug)]
struct Watched {
    database: Database,
    name: Bytes,
    key: Key,
    /// `None` if the key could not be read.
    state: Option<Watch>,
}

impl Session {
    /// The keys that an [`Action::Watch`] must read, of which it names only the first.
    #[must_use]
    pub fn unread_watches(&self) -> Vec<Key> {
        self.watches.keys[self.watches.settled..].iter().map(|it| it.key.clone()).collect()
    }

    /// The approximate memory of the watched keys.
    #[must_use]
    pub const fn watched_bytes(&self) -> usize {
        // Outside database 0, the stored key is a second copy of the name.
        2 * self.watches.name_bytes + self.watches.keys.len() * WATCH_STATE_BYTES
    }

    /// Drops the watched keys, because a `WATCH` has got no memory. `EXEC` then fails as if a key had changed.
    pub fn fail_watches(&mut self) {
        self.watches = Watches { is_incomplete: true, ..Watches::default() };
    }

    /// Completes an [`Action::Watch`], and returns the reply. After an error, `EXEC` fails as if the
    /// key had changed.
    pub fn watch(&mut self, state: Result<Watch, Reply>) -> Reply {
        self.watch_all(state.map(|it| vec![it]))
    }

    /// Like [`watch`](Self::watch), with the states of all [unread keys](Self::unread_watches).
    pub fn watch_all(&mut self, states: Result<Vec<Watch>, Reply>) -> Reply {
        let Watches { keys, settled, .. } = &mut self.watches;
        let first = std::mem::replace(settled, keys.len());
        let unread = keys[first..].iter_mut().zip(states.iter().flatten());
        unread.for_each(|(watched, state)| watched.state = Some(*state));
        states.map_or_else(|error| error, |_| Reply::OK)
    }

    pub(super) fn start_watch(
        &mut self,
        command: &Command,
        host: &impl Host,
    ) -> Result<Action, Reply> {
        let database = self.database;
        let watches = &mut self.watches;
        let limits = host.transaction_limits();
        for name in command.keys() {
            if watches.is_too_large {
                break;
            }
            // A copy, so that the buffer of the request is freed.
            let name = Bytes::copy_from_slice(name);
            let key = database.stored_key(&name)?;
            if watches.index.insert(key.clone()) {
                watches.name_bytes += name.len();
                watches.keys.push(Watched { database, name, key, state: None });
                watches.is_too_large = watches.keys.len() > limits.keys()
                    || watches.name_bytes > limits.watched_bytes();
            }
        }
        let is_too_large = watches.is_too_large;
        let Watches { keys, settled, .. } = watches;
        let has_transactions = keys.len() > 1 && host.transaction_rights().is_some();
        if has_transactions && is_too_large {
            *settled = keys.len();
            return Err(TOO_MANY_WATCHES);
        }
        // Without transactions, `EXEC` will fail anyway.
        if *settled > 0 && !has_transactions {
            *settled = keys.len();
        }
        Ok(keys.get(*settled).map_or(Action::Reply(Reply::OK), |it| Action::Watch(it.key.clone())))
    }

    pub(super) fn exec(&mut self, host: &impl Host) -> Result<Action, Reply> {
        let scope = self.scope_of_exec(host);
        let transaction = self.transaction.take().ok_or(error::fixed("ERR EXEC without MULTI"))?;
        let is_too_large = self.watches.is_too_large;
        let Watches { keys: watched, is_incomplete, .. } = std::mem::take(&mut self.watches);
        // The token's rights may have been reduced since the commands were queued.
        transaction.commands().try_for_each(|command| self.check(command, host))?;
        if is_incomplete && !transaction.is_aborted() {
            return Err(Reply::NullArray);
        }
        if let Some(scope) = scope {
            if is_too_large {
                return Err(TOO_MANY_WATCHES);
            }
            let watches = watched.into_iter().map(|it| Some((it.key, it.state?)));
            let watches = watches.collect::<Option<_>>().ok_or(Reply::NullArray)?;
            return Ok(Action::Run(self.database, transaction.plan_atomic(scope, watches)));
        }
        let Some((first, others)) = watched.split_first() else {
            let plan = transaction.plan(&[], host.splits_transactions())?;
            return Ok(self.run(self.database, plan, host));
        };
        let mut plan = transaction.plan(std::slice::from_ref(&first.name), false)?;
        let has_commands = !plan.operations[0].commands.is_empty();
        if !others.is_empty() || (has_commands && first.database != self.database) {
            return Err(error::WATCH_OF_ANOTHER_KEY);
        }
        plan.operations[0].watch = Some(first.state.ok_or(Reply::NullArray)?);
        Ok(self.run(first.database, plan, host))
    }

    /// Returns `None` unless `EXEC` would now run a transaction of the store.
    pub(super) fn scope_of_exec(&self, host: &impl Host) -> Option<Scope> {
        let transaction = self.transaction.as_ref()?;
        let watched = &self.watches.keys;
        let spans_keys = transaction.spans_keys(watched.iter().map(|it| &it.name))
            || watched.iter().any(|it| it.database != self.database);
        let is_split =
            || host.splits_transactions() && watched.is_empty() && transaction.is_divisible();
        (spans_keys && !transaction.is_aborted() && !is_split()).then(|| self.scope(host))?
    }

    /// Plans a command with keys or a script, outside `MULTI`.
    pub(super) fn run_command(&self, command: Command, host: &impl Host) -> Result<Action, Reply> {
        let is_divisible = command.is_divisible();
        let spans_keys = if is_divisible {
            command.has_different_keys() && !host.splits_transactions()
        } else {
            command.needs_transaction()
        };
        match spans_keys.then(|| self.scope(host)).flatten() {
            Some(scope) => {
                let plan = Plan::atomic(scope, vec![Ok(command)], false, Vec::new(), is_divisible);
                Ok(Action::Run(self.database, plan))
            }
            None => Ok(self.run(self.database, Plan::new(command)?, host)),
        }
    }

    /// Whether a read of several keys is cheapest key by key, and may run so.
    pub(super) fn reads_key_by_key(command: &Command, host: &impl Host) -> bool {
        !command.has_different_keys()
            || host.splits_transactions()
            || host.transaction_rights().is_none()
            || command.has_more_keys_than(MAX_ATOMIC_READ_KEYS)
    }

    fn run(&self, database: Database, mut plan: Plan, host: &impl Host) -> Action {
        for operation in &mut plan.operations {
            operation.forbids_writes = !host.allows(operation.key(), true);
        }
        if matches!(&plan.operations[..], [only] if only.has_script()) {
            plan.across_keys = self.scope(host).map(|scope| AcrossKeys::OnDemand(Box::new(scope)));
        }
        Action::Run(database, plan)
    }

    /// `None` if the store has no transactions.
    fn scope(&self, host: &impl Host) -> Option<Scope> {
        host.transaction_rights().map(|rights| Scope { database: self.database, rights })
    }
}
