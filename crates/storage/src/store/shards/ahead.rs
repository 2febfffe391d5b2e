//! Promises that are made together with a write, for the next round of the same coordinator.

use quorate_record::{Key, Version};

use super::{
    Shards,
    promises::{Promise, PromiseKind},
};
use crate::{
    capacity::StoreCapacity,
    log::queue::{LogError, Ticket},
    store::{
        Applied,
        index::{Entry, shard_of},
    },
};

impl Shards {
    /// Promises `entry` if `record` is the version of the key's newest record, and no later version is promised.
    ///
    /// # Errors
    /// Any error from `submit`.
    pub(crate) fn promise_ahead(
        &self,
        id: u64,
        entry: Entry,
        key: &Key,
        record: &Version,
        submit: impl FnOnce(u64) -> Result<Ticket, LogError>,
    ) -> Result<(), LogError> {
        let part = self.part(shard_of(entry.token()));
        let version = |entry: &Entry| entry.version(&self.writers);
        let promise = part.promises.get(entry.position());
        let is_next = record.timestamp < entry.timestamp()
            && part.greatest(entry.position()).map(version) == Some(*record)
            && promise.is_none_or(|promise| version(&promise.entry) <= *record);
        // These promises stay open for a second, so they must leave room for the ordinary ones.
        let has_room = promise.is_some_and(|promise| promise.kind != PromiseKind::Ordinary)
            || self.promise_count() < self.capacities.get(StoreCapacity::Promises) / 8 * 3;
        if !is_next || !has_room {
            drop(part);
            self.complete(id, Applied::Below(entry.timestamp()));
            return Ok(());
        }
        let kind = PromiseKind::Ahead { record: record.timestamp };
        self.submit_promise(part, id, Promise::new(entry, key.detached(), kind), submit)
    }

    /// Lowers a promise that was made ahead to the version of its record, which fulfills it.
    pub(crate) fn release_promise(&self, entry: &Entry) {
        let mut part = self.part(shard_of(entry.token()));
        let position = entry.position();
        let version = entry.version(&self.writers);
        if let Some(promise) = part.promises.get(position)
            && let PromiseKind::Ahead { record } = promise.kind
            && promise.entry.version(&self.writers) == version
            && let Some(&held) = part.index.get(position)
            && held.version(&self.writers) == (Version { timestamp: record, ..version })
        {
            part.promises.lower_to(held);
        }
    }
}
