//! The segments that recovery still needs, although the index no longer points to them.
//!
//! Purging or forgetting a record removes it from the index without writing to the log. A snapshot that began earlier
//! may have that record, or an older one that only its frame hides. Its segment is therefore *pinned* until a snapshot
//! that began after the removal is durable.

use std::collections::BTreeMap;

use crate::race::Race;

/// The number of snapshots that have begun since the store was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Generation(u64);

/// The segments that compaction must not release before the next snapshot.
#[derive(Debug, Default)]
pub(crate) struct Pins {
    current: Generation,
    /// The generation of the latest removal from each pinned segment.
    segments: BTreeMap<u64, Generation>,
}

impl Pins {
    pub(crate) fn pin(&mut self, segment: u64) {
        if Race::RenewedPinCleared.is_planted() && self.is_pinned(segment) {
            return;
        }
        self.segments.insert(segment, self.current);
    }

    pub(crate) fn is_pinned(&self, segment: u64) -> bool {
        self.segments.contains_key(&segment)
    }

    /// Starts a generation. Call this before a snapshot reads the index or its sequence number.
    pub(crate) fn begin_snapshot(&mut self) -> Generation {
        self.current.0 += 1;
        self.current
    }

    /// Unpins the segments without a removal since `generation` began. Its snapshot must be durable.
    pub(crate) fn finish_snapshot(&mut self, generation: Generation) {
        assert_eq!(generation, self.current, "snapshots are written one at a time");
        self.segments.retain(|_, pinned| *pinned >= generation);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_unpins_only_segments_that_were_last_pinned_before_it_began() {
        let mut pins = Pins::default();
        pins.pin(1);
        pins.pin(2);
        let generation = pins.begin_snapshot();
        pins.pin(2);
        pins.pin(3);
        pins.finish_snapshot(generation);
        assert_eq!([1, 2, 3].map(|segment| pins.is_pinned(segment)), [false, true, true]);

        let _failed = pins.begin_snapshot();
        assert!(pins.is_pinned(2));
        let generation = pins.begin_snapshot();
        pins.finish_snapshot(generation);
        assert!(pins.segments.is_empty());
    }
}
