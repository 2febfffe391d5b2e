//! Queries about expiring values. Each locks one shard at a time, and nothing else.

use std::{collections::BTreeMap, ops::Bound};

use quorate_record::{Stamp, internal::STRIPPED_EXPIRY_MS};

use super::{Shards, part::Part};
use crate::{
    store::{
        ExpiredValues,
        index::{Entry, Expiry, Position, SHARDS, shard_of},
    },
    sync::MutexGuard,
};

/// The typical size of the frame of a stripped record.
const STRIPPED_FRAME_BYTES: u64 = 128;

/// The earliest expiry of a shard is taken from at least this many values.
const SAMPLE: usize = 256;

impl Shards {
    fn parts_in_use(&self) -> impl Iterator<Item = MutexGuard<'_, Part>> {
        (0..SHARDS).filter(|number| self.is_in_use(*number)).map(|number| self.part(number))
    }

    /// The number of values that have an expiry time.
    pub(crate) fn expiring(&self) -> u64 {
        self.parts_in_use().map(|part| part.index.expiring()).sum()
    }

    /// Whether a snapshot needs blocks with expiry times.
    pub(crate) fn has_expiries(&self) -> bool {
        self.parts_in_use().any(|part| part.index.has_expiries())
    }

    /// The tokens and stamps of the records in which a transaction has left work, in token order.
    pub(crate) fn unfinished(&self) -> Vec<(u64, Stamp)> {
        let mut found = Vec::new();
        for part in self.parts_in_use() {
            found.extend(part.index.unfinished().map(|it| (it.token(), it.stamp(&self.writers))));
        }
        found
    }

    pub(crate) fn is_unfinished(&self, position: Position) -> bool {
        self.part(shard_of(position.token)).index.is_unfinished(position)
    }

    /// Whether any value has expired by `at_ms` (milliseconds since the Unix epoch).
    pub(crate) fn has_expired(&self, at_ms: u64) -> bool {
        self.parts_in_use().any(|mut part| part.index.expired(at_ms).next().is_some())
    }

    /// See [`Store::expired`](crate::Store::expired).
    pub(crate) fn expired(&self, at_ms: u64, mut limit: usize) -> ExpiredValues {
        let mut expired = ExpiredValues::default();
        for mut part in self.parts_in_use() {
            let count = part.index.expired(at_ms).take(limit.max(1)).count();
            expired.count += count as u64;
            limit = limit.saturating_sub(count);
            // Only the few leaves that can lower the minimum are scanned.
            let times =
                part.index.expired(expired.earliest_ms.map_or(at_ms, |ms| ms.saturating_sub(1)));
            let times = times.map(|(entry, ms)| {
                if ms == STRIPPED_EXPIRY_MS { entry.timestamp().wall_ms().min(at_ms) } else { ms }
            });
            expired.earliest_ms = times.take(limit.max(SAMPLE)).chain(expired.earliest_ms).min();
        }
        expired
    }

    /// How many bytes of each segment compaction can free by stripping the values that have expired by `at_ms`.
    pub(crate) fn strippable_bytes(&self, at_ms: u64) -> BTreeMap<u64, u64> {
        let mut segments = BTreeMap::new();
        for mut part in self.parts_in_use() {
            for (entry, ms) in part.index.expired(at_ms) {
                if ms > STRIPPED_EXPIRY_MS && !entry.is_sibling_set(&self.writers) {
                    *segments.entry(entry.place().segment).or_default() +=
                        entry.live_bytes().saturating_sub(STRIPPED_FRAME_BYTES);
                }
            }
        }
        segments
    }

    /// Like [`copy_entries`](Self::copy_entries), and returns the expiry times that those entries had at the same moment.
    pub(crate) fn copy_with_expiries(
        &self,
        shard: usize,
        after: Option<Position>,
        limit: usize,
        batch: &mut Vec<Entry>,
    ) -> Vec<Expiry> {
        batch.clear();
        if !self.is_in_use(shard) {
            return Vec::new();
        }
        let index = &self.part(shard).index;
        batch.extend(
            index
                .range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded))
                .take(limit),
        );
        let expiry = |it: &Entry| {
            Some(Expiry {
                at_ms: index.expiry_of(it.position())?,
                token: it.token(),
                content: it.content(),
            })
        };
        if index.has_expiries() { batch.iter().filter_map(expiry).collect() } else { Vec::new() }
    }
}
