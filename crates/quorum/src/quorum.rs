//! Quorum sizes.

/// The quorum configuration of a request: the number of replicas of a key (N), and how many of them
/// must respond to a read (R) and to a write (W).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Quorum {
    n: usize,
    r: usize,
    w: usize,
    sloppy: bool,
    is_local: bool,
}

impl Quorum {
    /// Creates a quorum of `r` for reads and `w` for writes among `n` replicas.
    ///
    /// If `sloppy` is set, a fallback counts toward the quorum in place of the replica that it
    /// replaces (Dynamo §4.6). More requests then succeed during failures, but a read may miss an
    /// earlier write.
    ///
    /// # Errors
    /// [`QuorumError`] unless `1 <= r <= n` and `1 <= w <= n`.
    pub fn new(n: usize, r: usize, w: usize, sloppy: bool) -> Result<Self, QuorumError> {
        if n == 0 {
            return Err(QuorumError::NoReplicas);
        }
        if !(1..=n).contains(&r) {
            return Err(QuorumError::ReadOutOfRange { r, n });
        }
        if !(1..=n).contains(&w) {
            return Err(QuorumError::WriteOutOfRange { w, n });
        }
        Ok(Self { n, r, w, sloppy, is_local: false })
    }

    /// Stands for a majority of the owners in the coordinator's zone, out of `n` in all zones. Its size depends on the key, so `r` and
    /// `w` are only lower bounds.
    #[doc(hidden)]
    #[must_use]
    pub const fn local(n: usize) -> Self {
        Self { n, r: 1, w: 1, sloppy: false, is_local: true }
    }

    /// The same sizes, with or without fallbacks that count.
    #[doc(hidden)]
    #[must_use]
    pub const fn with_sloppy(self, sloppy: bool) -> Self {
        Self { sloppy, ..self }
    }

    /// Whether this is a [local](Self::local) quorum.
    #[doc(hidden)]
    #[must_use]
    pub const fn is_local(&self) -> bool {
        self.is_local
    }

    /// The size of the smallest majority of `n` nodes. Any two majorities overlap.
    #[must_use]
    pub const fn majority(n: usize) -> usize {
        n / 2 + 1
    }

    /// The number of replicas of a key.
    #[must_use]
    pub const fn n(&self) -> usize {
        self.n
    }

    /// The number of responses that a read needs, in `1..=n`.
    #[must_use]
    pub const fn r(&self) -> usize {
        self.r
    }

    /// The number of acks that a write needs, in `1..=n`.
    #[must_use]
    pub const fn w(&self) -> usize {
        self.w
    }

    /// Whether a fallback counts toward the quorum in place of the replica that it replaces.
    #[must_use]
    pub const fn sloppy(&self) -> bool {
        self.sloppy
    }

    /// Whether every read quorum overlaps every write quorum: `r + w > n`.
    ///
    /// With [`sloppy`](Self::sloppy) quorums, the overlap is guaranteed only for requests whose
    /// quorum included no fallback node. A request's receipt shows whether it did.
    #[must_use]
    pub const fn is_strict(&self) -> bool {
        self.r + self.w > self.n
    }

    /// Whether any two write quorums overlap: `2w > n`.
    ///
    /// If so, a write that counts no fallbacks gets a newer version than every write that was
    /// acknowledged before it began.
    #[must_use]
    pub const fn orders_writes(&self) -> bool {
        2 * self.w > self.n
    }
}

/// The quorums that a request must reach: normally one, or two (old and new layout) during a
/// membership change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Quorums {
    first: Quorum,
    second: Option<Quorum>,
}

/// One of the layouts in which a request needs a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct InLayout(u8);

/// The layouts in which a node owns a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Layouts(u8);

impl Layouts {
    pub(crate) const FIRST: Self = Self(1);
    pub(crate) const SECOND: Self = Self(2);
    pub(crate) const BOTH: Self = Self(3);
    pub(crate) const NEITHER: Self = Self(0);

    pub(crate) const fn has(self, layout: InLayout) -> bool {
        self.0 & layout.0 != 0
    }
}

impl Quorums {
    pub(crate) const fn one(quorum: Quorum) -> Self {
        Self { first: quorum, second: None }
    }

    pub(crate) const fn two(first: Quorum, second: Quorum) -> Self {
        Self { first, second: Some(second) }
    }

    /// The quorum of the only layout, or of the old layout during a membership change.
    pub(crate) const fn first(&self) -> &Quorum {
        &self.first
    }

    pub(crate) fn with_strict_write_majorities(self) -> Self {
        let strict = |it: Quorum| Quorum { w: Quorum::majority(it.n), sloppy: false, ..it };
        Self { first: strict(self.first), second: self.second.map(strict) }
    }

    pub(crate) const fn sloppy(&self) -> bool {
        self.first.sloppy
    }

    #[inline]
    pub(crate) fn iter(&self) -> impl Iterator<Item = (InLayout, Quorum)> + use<> {
        [(InLayout(1), self.first)].into_iter().chain(self.second.map(|it| (InLayout(2), it)))
    }
}

/// Whether a preference list has no duplicates.
pub(crate) fn are_distinct<I: Ord>(nodes: &[I]) -> bool {
    /// Up to this list length, comparing all pairs is faster than sorting.
    const MAX_PAIRWISE: usize = 16;
    if nodes.len() <= MAX_PAIRWISE {
        return nodes.iter().enumerate().all(|(place, node)| !nodes[..place].contains(node));
    }
    let mut sorted: Vec<&I> = nodes.iter().collect();
    sorted.sort_unstable();
    sorted.windows(2).all(|pair| pair[0] != pair[1])
}

/// Why quorum sizes are invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QuorumError {
    /// `n` is zero.
    #[error("a key needs at least one replica")]
    NoReplicas,
    /// `r` is not in `1..=n`.
    #[error("r = {r} is not between 1 and n = {n}")]
    ReadOutOfRange {
        /// The requested read quorum.
        r: usize,
        /// The number of replicas.
        n: usize,
    },
    /// `w` is not in `1..=n`.
    #[error("w = {w} is not between 1 and n = {n}")]
    WriteOutOfRange {
        /// The requested write quorum.
        w: usize,
        /// The number of replicas.
        n: usize,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_out_of_range_are_refused() {
        assert_eq!(Quorum::new(0, 1, 1, false), Err(QuorumError::NoReplicas));
        assert_eq!(Quorum::new(3, 0, 1, false), Err(QuorumError::ReadOutOfRange { r: 0, n: 3 }));
        assert_eq!(Quorum::new(3, 4, 1, false), Err(QuorumError::ReadOutOfRange { r: 4, n: 3 }));
        assert_eq!(Quorum::new(3, 1, 0, false), Err(QuorumError::WriteOutOfRange { w: 0, n: 3 }));
        assert_eq!(Quorum::new(3, 1, 4, false), Err(QuorumError::WriteOutOfRange { w: 4, n: 3 }));
    }

    #[test]
    fn two_majorities_have_a_common_node() {
        for n in 1..=9 {
            let majority = Quorum::majority(n);
            let quorum = Quorum::new(n, majority, majority, false).unwrap();
            assert!(quorum.is_strict() && quorum.orders_writes());
            assert!(2 * (majority - 1) <= n, "one node fewer would not be enough");
        }
    }

    #[test]
    fn one_of_three_is_not_strict() {
        let quorum = Quorum::new(3, 1, 1, false).unwrap();
        assert!(!quorum.is_strict());
        assert!(!quorum.orders_writes());
        assert!(Quorum::new(3, 3, 1, false).unwrap().is_strict());
    }
}
