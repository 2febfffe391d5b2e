//! Applies the invariant to requests that can meet locks: transactions, and atomic requests for their keys.
//!
//! Such a request depends on the journal of any lock that it meets, and on the other keys of that lock's attempt.

use quorate_node::{
    Command, ItemAction, RedisTransaction, Refusal, Reply, TransactionCommand, TransactionItem,
};
use quorate_record::{Key, internal::JournalId};

use super::{Availability, Request, World, quorums::Reached};
use crate::{
    actors::transactions::redis::keys_of,
    exceptions::{Cause, Exception, FailedRequest},
};

impl Availability {
    pub(super) fn has_transactions(&self, key: &Key) -> bool {
        self.keys.get(key).is_some_and(|it| it.has_transactions)
    }

    /// Does nothing unless the command is a transaction.
    pub(super) fn note_transaction(&mut self, command: &Command) {
        let keys: Vec<(Key, bool)> = match command {
            Command::Transaction(TransactionCommand { items, .. }) => {
                let uses_time =
                    |it: &TransactionItem| it.expiry.is_some() || it.action == ItemAction::Expire;
                items.iter().map(|it| (it.key.clone(), uses_time(it))).collect()
            }
            Command::RedisTransaction(RedisTransaction { operation, .. }) => {
                // A value takes its expiry along to another key.
                let keys = keys_of(operation);
                let mut activities = keys.iter().filter_map(|key| self.keys.get(key));
                let uses_time = operation.uses_time() || activities.any(|it| it.needs_unix_time);
                keys.into_iter().map(|key| (key, uses_time)).collect()
            }
            _ => return,
        };
        for (key, uses_time) in &keys {
            let activity = self.key_mut(key);
            activity.has_transactions = true;
            activity.needs_unix_time |= uses_time;
        }
        for request in self.open.values_mut().filter(|it| it.is_atomic) {
            request.meets_locks |= keys.iter().any(|(key, _)| request.is_for(key));
        }
    }
}

impl Request {
    fn with_key(&self, key: Option<Key>) -> Self {
        Self { key, ..self.clone() }
    }
}

impl World {
    /// Whether every journal that a request can depend on has had a healthy majority.
    pub(super) fn reaches_journals(&self, request: &Request) -> bool {
        !request.meets_locks || self.healthy_quorum(&request.with_key(None), &|_| false).is_some()
    }

    /// The exception for a key or a journal that a failed request may have needed.
    pub(super) fn exception_behind_locks(
        &self,
        request: &Request,
        reply: &Reply,
    ) -> Option<Exception> {
        let keys = self.availability.keys.iter().filter(|_| request.meets_locks);
        let mut keys = keys.filter(|(key, it)| it.has_transactions || JournalId::is_key(key));
        keys.find_map(|(key, _)| {
            let mut failure =
                self.failure(&request.with_key(Some(key.clone())), Reached::Owners, reply)?;
            // Steps are repeated, so neither races nor the rules of level 4 make them fail.
            failure =
                FailedRequest { races: Default::default(), is_below_level_5: false, ..failure };
            // A request that has waited until its deadline does not learn why the lock's attempt was delayed.
            let unknown = [
                Cause::Refused(Refusal::ClockAhead),
                Cause::Refused(Refusal::Overloaded),
                Cause::Contended,
            ];
            let causes = unknown.into_iter().filter(|_| failure.has_timed_out);
            let causes: Vec<Cause> = [failure.cause.clone()].into_iter().chain(causes).collect();
            causes.into_iter().find_map(|cause| {
                failure.cause = cause;
                failure.exception()
            })
        })
    }
}
