//! `WATCH` and `EXEC`.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_record::Key;

use super::{Action, Host, Session};
use crate::{Command, ErrorKind, Plan, Reply, Watch, error, multi_operation::Scope};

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

    /// Completes an [`Action::Watch`] with the states of all [unread keys](Self::unread_watches), and returns the reply. After an error,
    /// `EXEC` fails as if a key had changed.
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
                watches.keys.push(Watched { key, state: None });
                watches.is_too_large = watches.keys.len() > limits.keys()
                    || watches.name_bytes > limits.watched_bytes();
            }
        }
        let is_too_large = watches.is_too_large;
        let Watches { keys, settled, .. } = watches;
        if is_too_large {
            *settled = keys.len();
            return Err(TOO_MANY_WATCHES);
        }
        Ok(keys.get(*settled).map_or(Action::Reply(Reply::OK), |it| Action::Watch(it.key.clone())))
    }

    pub(super) fn exec(&mut self, host: &impl Host) -> Result<Action, Reply> {
        let transaction = self.transaction.take().ok_or(error::fixed("ERR EXEC without MULTI"))?;
        let is_too_large = self.watches.is_too_large;
        let Watches { keys: watched, is_incomplete, .. } = std::mem::take(&mut self.watches);
        // The token's rights may have been reduced since the commands were queued.
        transaction.commands().try_for_each(|command| self.check(command, host))?;
        let watches = match watched.into_iter().map(|it| Some((it.key, it.state?))).collect() {
            _ if transaction.is_aborted() => Vec::new(),
            _ if is_too_large && !is_incomplete => return Err(TOO_MANY_WATCHES),
            Some(watches) if !is_incomplete => watches,
            _ => return Err(Reply::NullArray),
        };
        transaction.plan(self.scope(host), watches).map(Action::Run)
    }

    /// Plans a command with keys or a script, outside `MULTI`.
    pub(super) fn plan(&self, command: Command, host: &impl Host) -> Plan {
        Plan::of_command(self.scope(host), command)
    }

    fn scope(&self, host: &impl Host) -> Scope {
        Scope { database: self.database, rights: host.rights() }
    }
}
