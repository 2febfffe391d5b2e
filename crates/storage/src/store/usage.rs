//! The live bytes and damaged frames of each segment, according to the index.

use std::collections::BTreeMap;

use crate::store::index::Entry;

/// Totals over the frames of one segment that the index points to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Named {
    /// The total size of the frames that are not known to be damaged.
    pub(crate) live_bytes: u64,
    /// The number of damaged frames.
    pub(crate) damaged: u64,
}

/// Totals over the frames that the index points to, by segment.
#[derive(Clone, Debug, Default)]
pub(crate) struct Usage {
    segments: BTreeMap<u64, Named>,
    live_bytes: u64,
    largest_bytes: u64,
}

impl Usage {
    /// Counts an entry that was added to the index.
    pub(crate) fn add(&mut self, entry: &Entry) {
        let named = self.segments.entry(entry.place().segment).or_default();
        named.live_bytes += entry.live_bytes();
        named.damaged += u64::from(entry.is_damaged());
        self.live_bytes += entry.live_bytes();
        self.largest_bytes = self.largest_bytes.max(entry.live_bytes());
    }

    /// Subtracts an entry that was removed from the index.
    pub(crate) fn remove(&mut self, entry: &Entry) {
        if let Some(named) = self.segments.get_mut(&entry.place().segment) {
            named.live_bytes -= entry.live_bytes();
            named.damaged -= u64::from(entry.is_damaged());
            self.live_bytes -= entry.live_bytes();
        }
    }

    /// Returns the totals for one segment.
    pub(crate) fn of(&self, segment: u64) -> Named {
        self.segments.get(&segment).copied().unwrap_or_default()
    }

    /// Iterates over the numbers of the segments that have live bytes.
    pub(crate) fn live_segments(&self) -> impl Iterator<Item = u64> {
        self.segments.iter().filter(|(_, named)| named.live_bytes > 0).map(|(number, _)| *number)
    }

    /// Returns the live bytes of all segments.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.live_bytes
    }

    /// Returns the size of the largest frame that was ever added.
    pub(crate) fn largest_bytes(&self) -> u64 {
        self.largest_bytes
    }

    /// Drops the totals of a released segment.
    pub(crate) fn give_up(&mut self, segment: u64) {
        self.live_bytes -= self.segments.remove(&segment).unwrap_or_default().live_bytes;
    }
}
