//! The store's interface for promises. A promise is a commitment to reject records of a key that are older than a
//! given version; conditional writes rely on it.

use quorate_record::{Key, Timestamp, Version};

#[cfg(doc)]
use super::Applied;
use super::{Store, too_many_writers};
use crate::{
    ReadError,
    capacity::StoreCapacity,
    log::queue::LogError,
    store::index::{SHARDS, Shard, shard_of},
};

/// The default [limit](Store::set_max_promises) on the number of Paxos promises that a store keeps.
/// A promise is a commitment, made for a conditional write, to reject older records of a key.
pub const DEFAULT_MAX_PROMISES: usize = 1 << 16;

/// All promises that a store has made to conditional writes, grouped by whether they are fulfilled.
///
/// A promise is a commitment to reject records of a key that are older than a given version. It is
/// fulfilled once the key has a record with at least that version.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PromiseSurvey {
    /// The timestamps of the fulfilled promises: those whose key has a record with at least the
    /// promised version.
    pub fulfilled: Vec<Timestamp>,
    /// The unfulfilled promises: those whose key has no record with at least the promised version.
    pub open: Vec<UnfulfilledPromise>,
}

/// A promise (a commitment to reject records of a key that are older than a given version) for
/// which no record with at least that version has been stored yet.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnfulfilledPromise {
    /// The key.
    pub key: Key,
    /// The promised version.
    pub version: Version,
    /// The size in bytes of the key's current record, or 0 if it has none.
    pub held_bytes: u64,
}

/// The result of [`Store::review_promises`].
#[derive(Debug)]
pub struct PromiseReview {
    /// The promises that are left.
    pub survey: PromiseSurvey,
    /// The promises that have rejected a record from another replica since the last review.
    pub in_the_way: Vec<(Key, Version)>,
    /// The token to continue at; `None` after the last promise.
    pub next: Option<u64>,
}

/// The version of a key, and the traces that conditional writes have left on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyStatus {
    /// The version of its durable record.
    pub version: Option<Version>,
    /// Whether it has a promise, which may be fulfilled.
    pub has_promise: bool,
    /// Whether its record is among the [unfinished](Store::unfinished) ones.
    pub is_unfinished: bool,
}

impl Store {
    /// Like [`intact_version`](Self::intact_version), with the key's promise and lock.
    #[doc(hidden)]
    pub fn key_status(&self, key: &Key) -> Result<KeyStatus, ReadError> {
        let shards = &self.core.shards;
        let position = self.core.position(key.as_bytes());
        let part = shards.part(shard_of(position.token));
        match part.index.get(position) {
            Some(entry) if entry.is_damaged() => Err(ReadError::Damaged),
            entry => Ok(KeyStatus {
                version: entry.map(|it| it.version(&shards.writers)),
                has_promise: part.promises.get(position).is_some(),
                is_unfinished: part.index.is_unfinished(position),
            }),
        }
    }

    /// Promises to reject every record of `key` that is older than `version`, whatever its source.
    /// This is the Paxos prepare step of a conditional write. Call [`Self::expect_promises`] first.
    ///
    /// Completes with [`Applied::Stored`] once the promise is durable; all earlier writes are then readable.
    /// Completes with [`Applied::Below`] if the key already has a record or promise with at least this version, or if
    /// the version is older than `floor`.
    ///
    /// # Errors
    /// See [`Self::apply`]. [`LogError::Busy`] if the key has no promise yet and the store has [too
    /// many](Self::set_max_promises).
    pub fn promise(
        &self,
        id: u64,
        key: &Key,
        version: &Version,
        floor: Timestamp,
    ) -> Result<(), LogError> {
        let entry = self.core.entry_of_promise(key, version).map_err(too_many_writers)?;
        let submit = |tag| self.core.submit_promise(key, version, tag);
        self.core.shards.promise(id, entry, key, floor, submit)
    }

    /// Promises the timestamp `next` to the writer of `record`, which has just been submitted. Completes with
    /// [`Applied::Below`] unless that is the key's newest record and no later version is promised.
    ///
    /// # Errors
    /// See [`Self::apply`].
    #[doc(hidden)]
    pub fn promise_ahead(
        &self,
        id: u64,
        key: &Key,
        record: &Version,
        next: Timestamp,
    ) -> Result<(), LogError> {
        let version = Version { timestamp: next, ..*record };
        let entry = self.core.entry_of_promise(key, &version).map_err(too_many_writers)?;
        let submit = |tag| self.core.submit_promise(key, &version, tag);
        self.core.shards.promise_ahead(id, entry, key, record, submit)
    }

    /// Lets a promise that was [made ahead](Self::promise_ahead) count as fulfilled. No write may have been sent under it.
    #[doc(hidden)]
    pub fn release_promise(&self, key: &Key, version: &Version) {
        if let Ok(entry) = self.core.entry_of_promise(key, version) {
            self.core.shards.release_promise(&entry);
        }
    }

    /// Stores a copy of another replica's Paxos promise to reject records of `key` that are older
    /// than `version`. This ignores the key's current record and the limit on the number of
    /// promises.
    ///
    /// # Errors
    /// See [`Self::apply`].
    pub fn adopt_promise(&self, id: u64, key: &Key, version: &Version) -> Result<(), LogError> {
        let entry = self.core.entry_of_promise(key, version).map_err(too_many_writers)?;
        let submit = |tag| self.core.submit_promise(key, version, tag);
        self.core.shards.adopt_promise(id, entry, key, submit)
    }

    /// Prepares the store for conditional writes. After this call, a record that is older than its
    /// key's Paxos [promise](Self::promise), or than the write floor (the minimum accepted
    /// timestamp), is [rejected](Applied::Below) even if the key has a newer record. Without this
    /// call, such a record is reported as superseded, which counts as a successful write.
    pub fn expect_promises(&self) {
        self.core.shards.put_floors_first();
    }

    /// Returns the number of Paxos promises that the store holds. A promise is a commitment, made
    /// for a conditional write, to reject older records of a key.
    #[must_use]
    pub fn promises(&self) -> usize {
        self.core.shards.promise_count()
    }

    /// Sets the maximum number of Paxos promises that the store keeps for conditional writes. At
    /// the limit, [`Self::promise`] fails for keys that have no promise yet. The default is
    /// [`DEFAULT_MAX_PROMISES`].
    pub fn set_max_promises(&self, limit: usize) {
        self.capacities().set(StoreCapacity::Promises, limit);
    }

    /// Returns the [maximum number](Self::set_max_promises) of Paxos promises that the store keeps
    /// for conditional writes.
    #[must_use]
    pub fn max_promises(&self) -> usize {
        self.capacities().get(StoreCapacity::Promises)
    }

    /// Lists the Paxos promises that the store holds for conditional writes, grouped by whether
    /// they are fulfilled. A promise is fulfilled once its key has a record with at least the
    /// promised version.
    #[must_use]
    pub fn survey_promises(&self) -> PromiseSurvey {
        self.core.shards.survey_promises(0..SHARDS)
    }

    /// Returns about `limit` of the Paxos promises that the store has persisted for conditional
    /// writes, each as its token (key hash), key and promised version. The list is sorted by token,
    /// and starts after `after`, or at the beginning if that is `None`.
    #[must_use]
    pub fn list_promises(&self, after: Option<u64>, limit: usize) -> Vec<(u64, Key, Version)> {
        let mut promises = Vec::new();
        for number in shard_of(after.unwrap_or(0))..SHARDS {
            let of_part = self.core.shards.durable_promises_in(number).into_iter();
            promises.extend(of_part.filter(|(token, ..)| after.is_none_or(|after| *token > after)));
            if promises.len() >= limit.max(1) {
                break;
            }
        }
        promises.sort_unstable_by_key(|(token, ..)| *token);
        // Never split the promises of one token across calls.
        if let Some(&(last, ..)) = promises.get(limit.saturating_sub(1)) {
            promises.truncate(promises.partition_point(|(token, ..)| *token <= last));
        }
        promises
    }

    /// Returns the key and version of each Paxos [promise](Self::promise) that has blocked
    /// replication since the previous call. A promise blocks replication when it makes the store
    /// reject an older record from another replica.
    #[must_use]
    pub fn promises_in_the_way(&self) -> Vec<(Key, Version)> {
        self.core.shards.take_in_the_way(0..SHARDS)
    }

    /// Removes the Paxos [promises](Self::promise) that conditional writes no longer need. A
    /// promise is removed if it is older than the [purge horizon](Self::horizon), or if it is older
    /// than `floor` and its key has a record with at least the promised version.
    pub fn forget_promises(&self, floor: Timestamp) {
        self.core.shards.forget_promises(0..SHARDS, floor);
    }

    /// Does the work of [`Self::forget_promises`], [`Self::survey_promises`] and [`Self::promises_in_the_way`] for about `count`
    /// promises from the token `from` on.
    #[doc(hidden)]
    #[must_use]
    pub fn review_promises(&self, floor: Timestamp, from: u64, count: usize) -> PromiseReview {
        let shards = &self.core.shards;
        let part = shards.with_promises(shard_of(from), count);
        shards.forget_promises(part.clone(), floor);
        PromiseReview {
            next: (part.end < SHARDS).then(|| Shard::first_token_of(part.end)),
            survey: shards.survey_promises(part.clone()),
            in_the_way: shards.take_in_the_way(part),
        }
    }
}
