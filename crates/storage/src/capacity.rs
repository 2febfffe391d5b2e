//! The limits of a store or a hint log that can change while it is open.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use crate::DEFAULT_MAX_PROMISES;

/// Identifies one of the size limits of a [`Store`](crate::Store) or [`HintLog`](crate::HintLog),
/// such as that of a table or a batch.
///
/// The defaults suit production. The simulator lowers the limits in order to test what happens when
/// they are reached. A limit can be as low as 0 unless its variant states a minimum.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum StoreCapacity {
    /// The [maximum number](crate::Store::set_max_promises) of Paxos promises that the store keeps.
    /// A promise is a commitment, made for a conditional write, to reject older records of a key.
    Promises,
    /// The number of records that a node [purges](crate::Store::purge) in one batch. The default is
    /// 1,024, and the minimum is 1.
    PurgeBatch,
    /// The total size in bytes of new keys that are waiting to be added to the key listing index.
    /// If it is exceeded, that index is rebuilt. The default is 16 MiB.
    NewKeyBytes,
    /// The total size in bytes of the keys that the key listing index buffers in memory before it
    /// writes them to a file. The default is 768 KiB.
    /// A list call that waits for the initial scan of a large store may use more.
    ListMemoryBytes,
    /// The merge factor of the key listing index: this many files of one size tier are merged into
    /// one file of the next tier. The default is 8, and the minimum is 2.
    ListFiles,
    /// The number of removed keys that one page of a key listing may skip over. If it is exceeded,
    /// the listing index is rewritten without them. The default is 20,000.
    ListRemovedKeys,
    /// The total size in bytes of the hints (writes kept for a replica that is down) that one
    /// [maintenance step](crate::HintLog::maintain) rewrites. At least one hint is rewritten, even
    /// if it exceeds the limit. The default is 1 MiB.
    HintMoveBytes,
    /// The total size in bytes of the hints that one read returns if the caller sets no limit. At
    /// least one hint is returned, even if it exceeds the limit. The default is 4 MiB.
    HintReadBytes,
}

impl StoreCapacity {
    /// All variants of this enum.
    pub const ALL: &'static [Self] = &[
        Self::Promises,
        Self::PurgeBatch,
        Self::NewKeyBytes,
        Self::ListMemoryBytes,
        Self::ListFiles,
        Self::ListRemovedKeys,
        Self::HintMoveBytes,
        Self::HintReadBytes,
    ];

    /// Returns the lowest value that this limit can be set to. With a lower one, the store could
    /// not make progress.
    #[must_use]
    pub const fn minimum(self) -> usize {
        match self {
            Self::PurgeBatch => 1,
            Self::ListFiles => 2,
            _ => 0,
        }
    }

    const fn default_limit(self) -> usize {
        match self {
            Self::Promises => DEFAULT_MAX_PROMISES,
            Self::PurgeBatch => 1_024,
            Self::NewKeyBytes => 16 << 20,
            Self::ListMemoryBytes => 768 << 10,
            Self::ListFiles => 8,
            Self::ListRemovedKeys => 20_000,
            Self::HintMoveBytes => 1 << 20,
            Self::HintReadBytes => 4 << 20,
        }
    }
}

/// The size limits of one store or hint log, and how often each limit has been reached. A store
/// ignores the limits that apply to hint logs, and vice versa.
#[derive(Debug)]
pub struct Capacities {
    limits: [AtomicUsize; StoreCapacity::ALL.len()],
    times_full: [AtomicU64; StoreCapacity::ALL.len()],
}

impl Capacities {
    pub(crate) fn new() -> Self {
        let limits = std::array::from_fn(|index| StoreCapacity::ALL[index].default_limit().into());
        Self { limits, times_full: Default::default() }
    }

    /// Returns the current limit for `capacity`.
    #[must_use]
    pub fn get(&self, capacity: StoreCapacity) -> usize {
        self.limits[capacity as usize].load(Ordering::Relaxed)
    }

    /// Sets the limit for `capacity`. A value below the [minimum](StoreCapacity::minimum) is raised
    /// to the minimum.
    pub fn set(&self, capacity: StoreCapacity, limit: usize) {
        self.limits[capacity as usize].store(limit.max(capacity.minimum()), Ordering::Relaxed);
    }

    /// Returns how many times the limit for `capacity` has been reached since the store or hint log
    /// was opened.
    #[must_use]
    pub fn times_full(&self, capacity: StoreCapacity) -> u64 {
        self.times_full[capacity as usize].load(Ordering::Relaxed)
    }

    /// Whether `used` has reached the limit for `capacity`. If so, this also increments the count
    /// of how often that limit was reached.
    pub(crate) fn is_full(&self, capacity: StoreCapacity, used: usize) -> bool {
        let is_full = used >= self.get(capacity);
        if is_full {
            self.note_full(capacity);
        }
        is_full
    }

    pub(crate) fn note_full(&self, capacity: StoreCapacity) {
        self.times_full[capacity as usize].fetch_add(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_capacity_has_its_own_default_and_minimum() {
        let capacities = Capacities::new();
        for &capacity in StoreCapacity::ALL {
            assert_eq!(capacities.get(capacity), capacity.default_limit());
            capacities.set(capacity, 0);
            assert_eq!(capacities.get(capacity), capacity.minimum());
        }
    }
}
