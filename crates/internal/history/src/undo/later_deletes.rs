//! Recognizes the deletes that clients have made after the window of an undo.

use quorate_protocol::SKIPPED_DELETES_MARGIN;
use quorate_record::{Timestamp, Version};

use crate::commit::is_expiry;

/// Tells a client's delete after the window from other tombstones.
#[derive(Clone, Copy, Debug)]
pub struct LaterDeletes {
    window_end: Timestamp,
}

impl LaterDeletes {
    /// For the window that ends at this timestamp.
    #[must_use]
    pub const fn new(window_end: Timestamp) -> Self {
        Self { window_end }
    }

    /// Whether this version is later than the window.
    #[must_use]
    pub fn follows_window(self, version: Version) -> bool {
        version.timestamp >= self.window_end
    }

    /// Whether a report of skipped deletes with this version may stand for such a delete.
    #[must_use]
    pub const fn may_be_skipped(self, report: Version) -> bool {
        let covered_until_ms =
            report.timestamp.wall_ms() + 1_000 * SKIPPED_DELETES_MARGIN.as_secs();
        covered_until_ms >= self.window_end.wall_ms()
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
    fn only_a_clients_tombstone_after_the_window_counts() {
        let end = version(5);
        let later = version(6);
        let deletes = LaterDeletes::new(end.timestamp);
        let tombstones = [version(4), end, later.to_expired(), Version::buried(later.timestamp)];
        assert_eq!(tombstones.map(|it| deletes.contains(it)), [false, true, false, false]);
    }
}
