//! The random id that tells clusters apart. `cluster/cluster_id.rs` has the rules by which nodes agree on it.

use quorate_planted::planted;

/// The lowest bits of an id, which a restore preserves.
const LINEAGE_MASK: u64 = 0xff_ffff;

/// The highest bits of an id, which show whether a restore has proposed it.
const MARK_MASK: u64 = 0xffff << 48;

/// It is small, so that a restored id wins against the random id of an empty node.
pub const RESTORED_MARK: u64 = 1 << 48;

/// The mark if the backup is of a cluster that was itself restored.
const RESTORED_AGAIN_MARK: u64 = 2 << 48;

/// The random id of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterId {
    number: u64,
    is_confirmed: bool,
}

impl ClusterId {
    /// A provisional id, which is replaced by a smaller or a confirmed one.
    #[must_use]
    pub const fn provisional(number: u64) -> Self {
        Self { number, is_confirmed: false }
    }

    /// A confirmed id: all nodes of the cluster have agreed on it.
    #[must_use]
    pub const fn confirmed(number: u64) -> Self {
        Self { number, is_confirmed: true }
    }

    /// The id that an empty node proposes.
    #[doc(hidden)]
    #[must_use]
    pub const fn from_random(random: u64) -> Self {
        let id = Self::provisional(random);
        if id.is_restored() { Self::provisional(!random) } else { id }
    }

    /// The id that a node proposes if it is restored at `wall_ms` from a backup of the cluster `origin`.
    #[doc(hidden)]
    #[must_use]
    pub const fn after_restore(origin: u64, wall_ms: u64) -> Self {
        let time = (wall_ms << LINEAGE_MASK.count_ones()) & !MARK_MASK;
        let mark =
            if Self::confirmed(origin).has_mark() { RESTORED_AGAIN_MARK } else { RESTORED_MARK };
        Self::provisional(mark | time | (origin & LINEAGE_MASK))
    }

    /// Whether this is a provisional id that [`after_restore`](Self::after_restore) has made.
    #[doc(hidden)]
    #[must_use]
    pub const fn is_restored(self) -> bool {
        !self.is_confirmed && self.has_mark()
    }

    const fn has_mark(self) -> bool {
        matches!(self.number & MARK_MASK, RESTORED_MARK | RESTORED_AGAIN_MARK)
    }

    /// The random number.
    #[must_use]
    pub const fn number(self) -> u64 {
        self.number
    }

    /// Whether all nodes of the cluster have agreed on this id.
    #[must_use]
    pub const fn is_confirmed(self) -> bool {
        self.is_confirmed
    }

    /// Whether two nodes with these ids certainly belong to different clusters.
    #[must_use]
    pub fn excludes(self, other: Self) -> bool {
        planted!(OtherClusterAccepted, return false);
        if self.is_confirmed && other.is_confirmed {
            return self.number != other.number;
        }
        (self.has_lineage() && self.excludes_backup(other))
            || (other.has_lineage() && other.excludes_backup(self))
    }

    /// Whether `other` comes from a backup of another cluster, given that this id stands for an existing one. A provisional id does
    /// so if its node has data and counts toward quorums: a backup names only an id that all members have had.
    #[doc(hidden)]
    #[must_use]
    pub const fn excludes_backup(self, other: Self) -> bool {
        let is_of_a_copy = other.number & MARK_MASK == RESTORED_AGAIN_MARK && !self.has_mark();
        other.is_restored() && (is_of_a_copy || (self.number ^ other.number) & LINEAGE_MASK != 0)
    }

    /// Whether this id stands for an existing cluster, unlike the proposal of an empty node.
    pub const fn has_lineage(self) -> bool {
        self.is_confirmed || self.is_restored()
    }

    /// The id that a node adopts if it has this one and a peer reports `other`.
    pub fn merged_with(self, other: Self) -> Self {
        match (self.is_confirmed, other.is_confirmed) {
            (true, _) => self,
            (false, true) => other,
            (false, false) if other.number < self.number => other,
            (false, false) => self,
        }
    }
}
