//! When the values of one part of the token space expire, so that they are purged without a look at the others.

use std::collections::BTreeSet;

use quorate_record::Timestamp;

use crate::index::{Entry, Position, Shard};

/// When a value expires. The content hash covers the time, so the index has no other value that this could be about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Expiry {
    /// In milliseconds since the Unix epoch.
    pub(crate) at_ms: u64,
    /// The token of its key.
    pub(crate) token: u64,
    /// The content hash of the record.
    pub(crate) content: u64,
}

/// The expiries of one part, in their order. Those of values that were replaced are left in for a while.
#[derive(Default)]
pub(crate) struct Expiries {
    all: BTreeSet<Expiry>,
    /// How many there were after those of replaced values were removed last.
    tidy_len: usize,
}

impl Expiries {
    /// So few are never tidied up.
    const FEW: usize = 64;

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Expiry> {
        self.all.iter()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Whether any value may have expired at this time.
    pub(crate) fn has_due(&self, at_ms: u64) -> bool {
        self.all.first().is_some_and(|first| first.at_ms <= at_ms)
    }

    /// Notes when a value expires. Its record may be in the index or not.
    pub(crate) fn add(&mut self, expiry: Expiry) {
        self.all.insert(expiry);
    }

    /// Removes what is no longer in the index if that may be half of all. On average this costs as much as one addition.
    pub(crate) fn tidy(&mut self, index: &Shard) {
        if self.all.len() > 2 * self.tidy_len.max(Self::FEW) {
            self.all.retain(|expiry| entries(index, expiry).next().is_some());
            self.tidy_len = self.all.len();
        }
    }

    /// The positions of about `limit` records that are below the horizon, and that have expired both there and at `at_ms`. They
    /// are to be removed from the index.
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
            // Keys can be made up to share a token, and may have equal values.
            if entries(index, expiry).all(|entry| entry.timestamp() < horizon) {
                due.extend(entries(index, expiry).map(Entry::position));
                done.push(*expiry);
            }
        }
        done.iter().for_each(|expiry| _ = self.all.remove(expiry));
        due
    }
}

/// The entry of the value that expires then; none if it was replaced.
fn entries<'a>(index: &'a Shard, expiry: &Expiry) -> impl Iterator<Item = &'a Entry> {
    let (token, content) = (expiry.token, expiry.content);
    let entries = index.range(Position::first_of(token)..=Position::last_of(token));
    entries.filter(move |entry| entry.content() == content)
}
