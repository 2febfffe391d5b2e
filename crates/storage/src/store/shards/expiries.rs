//! The expiry times of the values in one shard, so that expired values can be purged without a scan.

use std::collections::BTreeSet;

use quorate_record::Timestamp;

use crate::store::index::{Entry, Position, Shard};

/// The expiry time of one value. The content hash covers the expiry time, so this cannot match a value that expires
/// at another time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Expiry {
    /// The expiry time, in milliseconds since the Unix epoch.
    pub(crate) at_ms: u64,
    /// The token of the value's key.
    pub(crate) token: u64,
    /// The content hash of the record.
    pub(crate) content: u64,
}

/// The expiry times of one shard, earliest first. Those of replaced values are removed lazily.
#[derive(Default)]
pub(crate) struct Expiries {
    all: BTreeSet<Expiry>,
    /// The number of entries after the last cleanup.
    tidy_len: usize,
}

impl Expiries {
    /// A set this small is never cleaned up.
    const FEW: usize = 64;

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Expiry> {
        self.all.iter()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Whether any value may have expired by `at_ms`.
    pub(crate) fn has_due(&self, at_ms: u64) -> bool {
        self.all.first().is_some_and(|first| first.at_ms <= at_ms)
    }

    /// Records an expiry time. The record does not have to be in the index.
    pub(crate) fn add(&mut self, expiry: Expiry) {
        self.all.insert(expiry);
    }

    /// Removes the entries of values that are no longer in the index, if the set has doubled since the last cleanup.
    /// The amortized cost is that of one insertion.
    pub(crate) fn tidy(&mut self, index: &Shard) {
        if self.all.len() > 2 * self.tidy_len.max(Self::FEW) {
            self.all.retain(|expiry| entries(index, expiry).next().is_some());
            self.tidy_len = self.all.len();
        }
    }

    /// Iterates over the expiry times of the values in the index that have expired by `at_ms`, earliest first. An item
    /// is `None` for a value that has been replaced, so that the caller can bound its work.
    pub(crate) fn due(&mut self, at_ms: u64, index: &Shard) -> impl Iterator<Item = Option<u64>> {
        let is_stored = |expiry: &Expiry| entries(index, expiry).next().is_some();
        // Drop leading entries of replaced values, so that the first item is the earliest expiry.
        while self.all.first().is_some_and(|first| first.at_ms <= at_ms && !is_stored(first)) {
            self.all.pop_first();
        }
        let due = self.all.iter().take_while(move |expiry| expiry.at_ms <= at_ms);
        due.map(move |expiry| is_stored(expiry).then_some(expiry.at_ms))
    }

    /// Returns the positions of about `limit` records that are older than `horizon` and expired by both `horizon` and
    /// `at_ms`. The caller must remove them from the index.
    pub(crate) fn take_due(
        &mut self,
        horizon: Timestamp,
        at_ms: u64,
        limit: usize,
        index: &Shard,
    ) -> Vec<Position> {
        let (mut due, mut done) = (Vec::new(), Vec::new());
        let at_ms = at_ms.min(horizon.wall_ms());
        for expiry in self.all.iter().take_while(|expiry| expiry.at_ms <= at_ms) {
            if due.len() >= limit {
                break;
            }
            // One expiry can match several entries: clients can construct keys with the same token and give them
            // equal values.
            if entries(index, expiry).all(|entry| entry.timestamp() < horizon) {
                due.extend(entries(index, expiry).map(Entry::position));
                done.push(*expiry);
            }
        }
        done.iter().for_each(|expiry| _ = self.all.remove(expiry));
        due
    }
}

/// Returns the index entries that match an expiry. There are none if the value has been replaced.
fn entries<'a>(index: &'a Shard, expiry: &Expiry) -> impl Iterator<Item = &'a Entry> {
    let (token, content) = (expiry.token, expiry.content);
    let entries = index.range(Position::first_of(token)..=Position::last_of(token));
    entries.filter(move |entry| entry.content() == content)
}
