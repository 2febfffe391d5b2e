//! Connects transactions to admission, to the shortages of space and to the local store.

use quorate_record::Key;
use quorate_redis::{MultiOperation, TransactionLimits};

use super::Node;
use crate::{
    Fullness, Now, RedisTransaction, Rejection, Reply, StuckLock, TransactionCommand,
    TransactionCounters,
    admission::space::Effect,
    api::{
        delegation::Body,
        oversized::{OversizedTransaction, OversizedTransactions},
    },
    request::{Action, KeyRequest, restriction::Restriction},
    transactions::program::redis,
};

/// More than the log adds to the key and the value of a record.
const RECORD_OVERHEAD_BYTES: usize = 256;

impl Node {
    /// The counts of transactions and locks since the start.
    #[must_use]
    pub fn transaction_counters(&self) -> TransactionCounters {
        self.coordinator.transactions().counters()
    }

    /// The keys of the latest few hundred [lock waits](TransactionCounters::lock_waits), newest first.
    pub fn recent_lock_waits(&self) -> impl Iterator<Item = &Key> {
        self.coordinator.transactions().resolver.recent_waits()
    }

    /// The locks that this node has been unable to release for several seconds.
    pub fn stuck_locks(&self, now: Now) -> impl Iterator<Item = StuckLock> {
        self.coordinator.transactions().resolver.stuck(now.instant)
    }

    /// The limits of a Redis transaction that starts now.
    #[doc(hidden)]
    #[must_use]
    pub fn transaction_limits(&self) -> TransactionLimits {
        let environment = &self.environment;
        environment.memory.transactions.limits(&environment.requests)
    }

    /// The transactions that this node has rejected for their size.
    #[doc(hidden)]
    #[must_use]
    pub const fn oversized_transactions(&self) -> &OversizedTransactions {
        &self.environment.memory.transactions.oversized
    }

    /// Counts a transaction that a front end has rejected for its size.
    #[doc(hidden)]
    pub fn note_oversized_transaction(&mut self, request: String) {
        let rejected = OversizedTransaction { at: self.now.instant, request, needs_memory: false };
        self.environment.memory.transactions.oversized.add(rejected);
    }

    /// Updates the limits after the members, their settings or their disks may have changed.
    pub(super) fn review_transaction_limits(&mut self) {
        let id = self.environment.id;
        let peers = &self.environment.peers;
        let is_member = |node| node == id || peers.state(node).is_some();
        let is_low = |node| is_member(node) && self.shortages.of(node).disk >= Fullness::Low;
        let sizes = &mut self.environment.memory.transactions;
        sizes.retain(is_member);
        sizes.is_disk_low = self.shortages.nodes().any(is_low);
    }

    /// Admits, queues or rejects a transaction. Returns whether it has started.
    pub(super) fn submit_transaction(
        &mut self,
        request: u64,
        command: TransactionCommand,
        now: Now,
    ) -> Result<bool, Rejection> {
        let body = self.rules().transaction(command, || self.unix_ms(now))?;
        let Some(body) = body else {
            self.environment.routing.reply(request, Reply::Committed(Vec::new()));
            return Ok(false);
        };
        Ok(self.submit_program(request, body, now))
    }

    /// Like [`submit_transaction`](Self::submit_transaction).
    pub(super) fn submit_redis_transaction(
        &mut self,
        request: u64,
        command: RedisTransaction,
        now: Now,
    ) -> Result<bool, Rejection> {
        let operation = &command.operation;
        let limits = self.transaction_limits();
        let writes_too_much = redis::write_bytes(operation) > limits.write_bytes();
        if writes_too_much
            || operation.keys().len() > limits.keys()
            || self.reads_too_much(operation)
        {
            context!(self, now).note_oversized(operation, false);
            let mut reply = RedisTransaction::too_large();
            if writes_too_much {
                redis::explain_write_limit(&mut reply, limits);
            }
            self.environment.routing.reply(request, reply);
            return Ok(false);
        }
        Ok(self.submit_program(request, self.rules().redis_transaction(command)?, now))
    }

    /// Whether the local records alone exceed the limit on reads, so that reading them would be in vain. An attempt can move collections
    /// into pages instead, so this leaves out the commands that use those.
    fn reads_too_much(&self, operation: &MultiOperation) -> bool {
        let sizes = &self.environment.memory.sizes;
        let value_bytes = |(key, _): &(Key, _)| {
            sizes.stored_bytes(key).saturating_sub(key.as_bytes().len() + RECORD_OVERHEAD_BYTES)
        };
        let counts_all = self.environment.memory.transactions.counts_replaced_values(operation);
        let counted = operation.keys().iter().filter(|it| it.1.reads_value || counts_all);
        sizes.has_large_values()
            && operation.passes_over_values() == Some(0)
            && counted.map(value_bytes).sum::<usize>() > self.transaction_limits().read_bytes()
    }

    pub(super) fn submit_program(&mut self, request: u64, mut body: KeyRequest, now: Now) -> bool {
        if !self.shortages.is_empty() {
            self.restrict_writes(&mut body, now);
        }
        self.submit(request, body, now)
    }

    /// Applies the rules for a single write to each write of a transaction.
    fn restrict_writes(&mut self, body: &mut KeyRequest, now: Now) {
        let (Action::Transaction(program), cx) = (&mut body.action, &*context!(self, now)) else {
            return;
        };
        let effects: Vec<(&Key, Effect)> = match &program.body {
            Body::Items(items) => Effect::of_items(items),
            Body::Redis(operation) => {
                let other = if operation.has_script() { Effect::Script } else { Effect::Edits };
                program.may_use_reserves = self.shortages.has_reserves(body.quorum, cx);
                let error = self.shortages.of_any_key(body.quorum, cx);
                program.other_restriction = error.map(|error| Restriction {
                    may_grow: error.is_memory || program.may_use_reserves,
                    error,
                });
                let keys = operation.keys().iter();
                keys.map(|(key, it)| (key, if it.may_grow { Effect::Creates } else { other }))
                    .collect()
            }
        };
        for (key, effect) in effects {
            let known = program.restrictions.entry(key.clone()).or_default();
            let effect = (effect, body.quorum);
            if let Some(mut new) =
                self.shortages.restriction_of_effect(key, effect, Fullness::Full, cx)
                && known.as_ref().is_none_or(|known| known.may_grow)
            {
                // Owners lock existing keys even on a full disk, so the coordinator must stop a script that keeps growing one.
                new.may_grow &= new.error.is_memory || program.may_use_reserves;
                *known = Some(new);
            }
        }
    }

    /// Starts the sweeps for abandoned locks.
    pub(super) fn run_transactions(&mut self, now: Now) {
        if !self.coordinator.transactions().sweeper.has_started() {
            self.coordinate(now, |it, cx| it.start_sweeps(cx));
        }
    }

    /// Lets the operations that wait for the lock of a key continue, if this replica may have stored its unlock.
    pub(super) fn note_stored(&mut self, key: &Key, now: Now) {
        if self.coordinator.waits_for_lock(key) {
            self.coordinate(now, |it, cx| it.locked_key_changed(key, cx));
        }
    }
}
