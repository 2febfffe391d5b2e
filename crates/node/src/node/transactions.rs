//! Connects transactions to admission, to the shortages of space and to the local store.

use quorate_record::Key;

use super::Node;
use crate::{
    Feature, Fullness, ItemAction, Level, Now, Rejection, Reply, StuckLock, TransactionCommand,
    TransactionCounters, TransactionItem, Update,
    cluster::space::Fit,
    request::{Action, KeyRequest, WriteExtras},
};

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

    /// Admits, queues or rejects a transaction. Returns whether it has started.
    pub(super) fn submit_transaction(
        &mut self,
        request: u64,
        command: TransactionCommand,
        now: Now,
    ) -> Result<bool, Rejection> {
        let body = self.rules().transaction(command, || self.unix_ms(now))?;
        if !self.has_transactions() {
            return Err(Rejection::NeedsUpgrade(Feature::Transactions));
        }
        let Some(mut body) = body else {
            self.environment.routing.reply(request, Reply::Committed(Vec::new()));
            return Ok(false);
        };
        if !self.shortages.is_empty() {
            self.check_space(&mut body, now)?;
        }
        Ok(self.submit(request, body, now))
    }

    /// Whether the cluster's level and this node's driver support transactions.
    fn has_transactions(&self) -> bool {
        self.environment.stores_results && self.environment.level >= Level::TRANSACTIONS
    }

    /// Applies the rules for a single write to each write of a transaction.
    fn check_space(&mut self, body: &mut KeyRequest, now: Now) -> Result<(), Rejection> {
        let Action::Transaction(program) = &mut body.action else { return Ok(()) };
        for TransactionItem { key, action, condition, .. } in &program.items {
            let action = match action {
                ItemAction::Get | ItemAction::Check => continue,
                ItemAction::Put { value, .. } => Action::Put(value.clone()),
                ItemAction::Delete => Action::Delete,
                ItemAction::Add(by) => Action::Update(Update::Add(*by)),
                ItemAction::Expire => Action::Update(Update::Expire),
            };
            let extras = WriteExtras { condition: condition.clone(), ..WriteExtras::default() };
            let write = KeyRequest { key: key.clone(), action, extras: extras.boxed(), ..*body };
            match self.shortages.fit(&write, Fullness::Full, &*context!(self, now)) {
                Fit::Yes => {}
                Fit::No(error) => return Err(self.no_space(error)),
                Fit::IfKeyExists(error) => _ = program.must_exist.insert(key.clone(), error),
            }
        }
        Ok(())
    }

    /// Starts the sweeps, once records can have locks.
    pub(super) fn run_transactions(&mut self, now: Now) {
        if self.has_transactions() && !self.coordinator.transactions().sweeper.has_started() {
            self.coordinate(now, |it, cx| it.transactions_mut().sweeper.start(cx));
        }
    }

    /// Lets the operations that wait for the lock of a key continue, if this replica may have stored its unlock.
    pub(super) fn note_stored(&mut self, key: &Key, now: Now) {
        if self.coordinator.waits_for_lock(key) {
            self.coordinate(now, |it, cx| it.transactions_mut().resolver.key_changed(key, cx));
        }
    }
}
