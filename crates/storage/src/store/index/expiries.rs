//! The expiry times of the values in a leaf.

/// The expiry time of one value, as snapshots store it. The content hash covers the expiry time, so this cannot match a value that
/// expires at another time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Expiry {
    /// In milliseconds since the Unix epoch.
    pub(crate) at_ms: u64,
    /// The token of the value's key.
    pub(crate) token: u64,
    /// The content hash of the record.
    pub(crate) content: u64,
}

const NEVER: u64 = u64::MAX;

/// Stands in for the expiry time of a record in which a transaction has left work. Such a record has no expiry, so snapshots and
/// recovery carry this mark in its place.
pub(crate) const UNFINISHED: u64 = NEVER - 1;

/// The time that the index keeps for a record.
pub(crate) fn indexed_expiry(expiry_ms: Option<u64>, is_unfinished: bool) -> Option<u64> {
    if is_unfinished { Some(UNFINISHED) } else { expiry_ms }
}

/// The array grows by this many times at once. Doubling would waste a third of it.
const GROWTH: usize = 16;

/// One time for each entry of a leaf, in the same order. A leaf in which nothing expires allocates nothing.
pub(super) struct Expiries {
    times: Vec<u64>,
    /// A lower bound on `times`.
    earliest: u64,
}

impl Default for Expiries {
    fn default() -> Self {
        Self { times: Vec::new(), earliest: NEVER }
    }
}

impl Expiries {
    pub(super) fn get(&self, at: usize) -> Option<u64> {
        self.times.get(at).copied().filter(|ms| *ms != NEVER)
    }

    /// Sets the time of an entry in a leaf with `len` entries.
    pub(super) fn set(&mut self, at: usize, ms: Option<u64>, len: usize) {
        if self.times.is_empty() && ms.is_some() {
            self.times.reserve_exact(len.next_multiple_of(GROWTH));
            self.times.resize(len, NEVER);
        }
        if let Some(time) = self.times.get_mut(at) {
            *time = ms.unwrap_or(NEVER);
            self.earliest = self.earliest.min(*time);
        }
    }

    /// Makes room for an entry that does not expire.
    pub(super) fn insert(&mut self, at: usize) {
        if !self.times.is_empty() {
            if self.times.len() == self.times.capacity() {
                self.times.reserve_exact(GROWTH);
            }
            self.times.insert(at, NEVER);
        }
    }

    pub(super) fn remove(&mut self, at: usize) {
        if !self.times.is_empty() {
            self.times.remove(at);
        }
    }

    /// The index and the time of each entry that has expired by `at_ms`.
    pub(super) fn due(&self, at_ms: u64) -> impl Iterator<Item = (usize, u64)> {
        let times = if self.earliest <= at_ms { &self.times[..] } else { &[] };
        times.iter().copied().enumerate().filter(move |(_, ms)| *ms <= at_ms && *ms != NEVER)
    }

    /// Corrects the lower bound if it has passed, so that later searches can skip the leaf.
    pub(super) fn refresh(&mut self, at_ms: u64) {
        if self.earliest <= at_ms {
            self.earliest = self.times.iter().copied().min().unwrap_or(NEVER);
            if self.earliest == NEVER {
                self.times = Vec::new();
            }
        }
    }
}
