//! Recognizes the deletes that clients have made after the window of an undo.

use quorate_protocol::{Feature, Level};
use quorate_record::{Timestamp, Version};

use crate::commit::is_expiry;

/// Tells a client's delete after the window from other tombstones.
#[derive(Clone, Copy, Debug)]
pub struct LaterDeletes {
    window_end: Timestamp,
}

impl LaterDeletes {
    /// `None` below level 7, where a tombstone also gets a new version without a delete.
    #[must_use]
    pub fn new(window_end: Timestamp, level: u32) -> Option<Self> {
        (Level::new(level) >= Level::PENDING_WRITES).then_some(Self { window_end })
    }

    /// The version for the condition that a key has been absent from `known_until` on. `None` if the level lacks that condition.
    #[must_use]
    pub fn condition(known_until: Timestamp, level: u32) -> Option<Version> {
        (Level::new(level) >= Feature::AbsentSince.level()).then(|| Version::buried(known_until))
    }

    /// Whether this version is later than the window.
    #[must_use]
    pub fn follows_window(self, version: Version) -> bool {
        version.timestamp >= self.window_end
    }

    /// Whether the tombstone with this client-visible version is such a delete.
    #[must_use]
    pub fn contains(self, tombstone: Version) -> bool {
        self.follows_window(tombstone) && !tombstone.is_buried() && !is_expiry(tombstone)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commit::tests::version;

    #[test]
    fn only_a_clients_tombstone_after_the_window_counts_and_only_from_level_7_on() {
        let (end, later) = (version(5), version(6));
        let deletes = LaterDeletes::new(end.timestamp, 7).unwrap();
        let tombstones = [version(4), end, later.to_expired(), Version::buried(later.timestamp)];
        assert_eq!(tombstones.map(|it| deletes.contains(it)), [false, true, false, false]);
        assert!(LaterDeletes::new(end.timestamp, 6).is_none());
    }
}
