//! Applies the invariant to requests that can meet locks: transactions, and atomic requests for their keys.
//!
//! Such a request depends on the journal of any lock that it meets, and on the other keys of that lock's attempt.

use std::collections::BTreeSet;

use quorate_node::{
    Command, ItemAction, RedisTransaction, Refusal, Reply, TransactionCommand, TransactionItem,
    internal::TreeKey,
};
use quorate_record::{Key, internal::JournalId};

use super::{Availability, Request, World, quorums::Reached};
use crate::{
    actors::transactions::redis::keys_of,
    exceptions::{Cause, Exception, FailedRequest},
};

/// A transaction that needs the same keys and clocks as a write with an idempotency key.
pub(super) fn with_same_needs(write: &quorate_node::internal::IdempotentCommand) -> Command {
    let mut items = match write.command.scope() {
        quorate_node::Scope::Items(items) => items.to_vec(),
        quorate_node::Scope::WriteKey(key) => {
            vec![TransactionItem::new(key.clone(), ItemAction::Delete)]
        }
        _ => Vec::new(),
    };
    items.push(TransactionItem::new(write.key.marker().clone(), ItemAction::Expire));
    let mut transaction = TransactionCommand::new(items);
    transaction.options = write.command.options().copied().unwrap_or_default();
    Command::Transaction(transaction)
}

impl Availability {
    pub(super) fn has_transactions(&self, key: &Key) -> bool {
        self.keys.get(key).is_some_and(|it| it.has_transactions)
    }

    /// Notes the keys of a new request if it is a transaction, and relates it to the open ones.
    pub(super) fn note_transaction(&mut self, id: u64, command: &Command) {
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
            Command::List(_) => return,
            _ => Vec::new(),
        };
        for (key, uses_time) in &keys {
            let activity = self.key_mut(key);
            activity.has_transactions = true;
            activity.needs_unix_time |= uses_time;
        }
        for request in self.open.values_mut().filter(|it| it.is_atomic) {
            request.meets_locks |= keys.iter().any(|(key, _)| request.is_for(key));
        }
        let new = &self.open[&id];
        let node = new.node;
        let is_transaction = !keys.is_empty();
        if !is_transaction && !new.related_keys.iter().any(|it| self.has_transactions(it)) {
            return;
        }
        let own: BTreeSet<Key> = keys.into_iter().map(|it| it.0).chain(new.key.clone()).collect();
        let is_related = |it: &&mut Request| {
            (is_transaction && it.key.is_none() && it.meets_locks && it.node == node)
                || !it.related_keys.is_disjoint(&own)
        };
        let related: Vec<&mut Request> = self.open.values_mut().filter(is_related).collect();
        let all: BTreeSet<Key> =
            related.iter().flat_map(|it| &it.related_keys).chain(&own).cloned().collect();
        related.into_iter().for_each(|it| it.related_keys.clone_from(&all));
    }
}

impl Request {
    pub(super) fn with_key(&self, key: Option<Key>) -> Self {
        Self { key, ..self.clone() }
    }
}

impl World {
    /// Whether every journal that a request can depend on has had a healthy majority.
    pub(super) fn reaches_journals(&self, request: &Request) -> bool {
        !request.meets_locks || self.healthy_quorum(&request.with_key(None), &|_| false).is_some()
    }

    /// The circumstances of a failed request for each of its related keys, and for the journals and pages that were in use meanwhile.
    pub(super) fn failures_behind(&self, request: &Request, reply: &Reply) -> Vec<FailedRequest> {
        let activities = &self.availability.keys;
        let of_locks =
            request.related_keys.iter().filter_map(|it| activities.get(it)?.journal.as_ref());
        let in_use = activities.iter().filter(|(key, it)| {
            let is_shared = JournalId::is_key(key) || TreeKey::parse(key).is_some();
            request.meets_locks && is_shared && it.served_us >= Some(request.start_us)
        });
        let keys = request.related_keys.iter().chain(of_locks).chain(in_use.map(|it| it.0));
        let keys = keys.cloned().map(Some).chain([request.key.clone()]);
        keys.filter_map(|key| self.failure(&request.with_key(key), Reached::Owners, reply))
            .collect()
    }

    /// The exception for a key or a journal that a failed request may have needed.
    pub(super) fn exception_behind_locks(
        &self,
        request: &Request,
        reply: &Reply,
    ) -> Option<Exception> {
        let failures = request.meets_locks.then(|| self.failures_behind(request, reply))?;
        failures.into_iter().find_map(|mut failure| {
            // Steps are repeated, so races do not make them fail.
            failure = FailedRequest { races: Default::default(), ..failure };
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
