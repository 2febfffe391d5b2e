//! Lets the owner of a store free space that compaction would otherwise leave.

use std::{collections::BTreeMap, sync::PoisonError};

use quorate_planted::planted;
use quorate_record::Timestamp;

use super::{Core, Store, index::SHARDS};
use crate::sync::MutexGuard;

/// Counting the strippable bytes scans the expired values, so it is repeated after one millisecond for this many keys.
const KEYS_PER_MS: u64 = 100;

/// How urgently compaction must free disk space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskPressure {
    /// It copies as little as the options allow.
    #[default]
    None,
    /// It starts earlier, and does not pause.
    Low,
    /// It takes any segment that has a little dead data.
    Full,
}

#[derive(Debug, Default)]
pub(super) struct Reclaim {
    pub(super) pressure: DiskPressure,
    /// Compaction strips the values that have expired by this time.
    pub(super) expired_ms: u64,
    /// The last frame that `expired_ms` applies to. Later ones may have been written after fast clocks were corrected.
    pub(super) expired_seq: u64,
    /// The bytes that stripping would free in each segment, as of `counted_ms`.
    pub(super) strippable: BTreeMap<u64, u64>,
    counted_ms: u64,
    /// Without pressure, compaction spares the frames after this one.
    spared_after: Option<u64>,
    /// Under pressure, it spares only those after this one.
    always_spared_after: Option<u64>,
}

impl Reclaim {
    /// Whether any frame before `end_seq` must be kept.
    pub(super) fn spares_before(&self, end_seq: u64) -> bool {
        planted!(CompactionIgnoresFollowers, return false);
        let spared_after = match self.pressure {
            DiskPressure::None => self.spared_after,
            DiskPressure::Low | DiskPressure::Full => self.always_spared_after,
        };
        spared_after.is_some_and(|seq| end_seq > seq.saturating_add(1))
    }
}

impl Store {
    /// Sets how urgently compaction frees space. Under pressure, the files of removed segments are not kept for reuse.
    #[doc(hidden)]
    pub fn set_disk_pressure(&self, pressure: DiskPressure) {
        self.core.reclaim().pressure = pressure;
        self.core.log.space.set_recycling(pressure == DiskPressure::None);
    }

    /// Keeps compaction from removing the frames after `seq`, or after `under_pressure` if space is short; `None` ends that.
    #[doc(hidden)]
    pub fn spare_log_after(&self, seq: Option<u64>, under_pressure: Option<u64>) {
        let mut reclaim = self.core.reclaim();
        reclaim.spared_after = seq;
        reclaim.always_spared_after = under_pressure;
    }

    /// Lets compaction remove the contents of the values stored so far that have expired by `at_ms`; 0 stops that.
    #[doc(hidden)]
    pub fn strip_expired(&self, at_ms: u64) {
        let seq = self.last_seq();
        let mut reclaim = self.core.reclaim();
        if at_ms < reclaim.counted_ms {
            reclaim.strippable = BTreeMap::new();
            reclaim.counted_ms = 0;
        }
        reclaim.expired_ms = at_ms;
        reclaim.expired_seq = seq;
    }

    /// The time that was last passed to [`strip_expired`](Self::strip_expired).
    #[doc(hidden)]
    #[must_use]
    pub fn expired_ms(&self) -> u64 {
        self.core.reclaim().expired_ms
    }

    /// Repeats a complete [purge](Self::purge) from before the store was opened, when it had the purge horizon `horizon`.
    #[doc(hidden)]
    pub fn repeat_purge(&self, horizon: Timestamp, at_ms: u64) {
        for number in 0..SHARDS {
            self.core.shards.purge(number, usize::MAX, horizon.min(self.horizon()), at_ms);
        }
    }
}

impl Core {
    pub(super) fn reclaim(&self) -> MutexGuard<'_, Reclaim> {
        self.reclaim.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Updates the count of strippable bytes if it is outdated.
    pub(super) fn count_strippable(&self) {
        let Reclaim { expired_ms, counted_ms, .. } = *self.reclaim();
        if expired_ms > counted_ms && expired_ms - counted_ms > self.shards.expiring() / KEYS_PER_MS
        {
            let strippable = self.shards.strippable_bytes(expired_ms);
            let mut reclaim = self.reclaim();
            reclaim.strippable = strippable;
            reclaim.counted_ms = expired_ms;
        }
    }
}
