//! The states of a single replica that the invariants `held` and `expiry` accept.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoreException {
    /// A new owner accepts records below its horizon, so an older tombstone can follow one that it has purged.
    ///
    /// It must accept them to receive its data.
    OlderTombstone,
    /// A key's only owner has a wrong clock, and no peer to correct it (P3).
    LoneClock,
}

impl StoreException {
    /// The name under which [`Coverage`](crate::Coverage) counts it.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::OlderTombstone => "exception in held: a new owner stores an older tombstone",
            Self::LoneClock => "exception in expiry: the only owner is alone with a wrong clock",
        }
    }
}

/// A record that is older than one that its replica has acknowledged.
#[derive(Debug)]
pub(crate) struct OlderRecord {
    /// Whether the acknowledged record is below the replica's purge horizon.
    pub(crate) is_purged: bool,
    pub(crate) is_tombstone: bool,
    pub(crate) has_layout_change: bool,
}

impl OlderRecord {
    pub(crate) fn exception(&self) -> Option<StoreException> {
        (self.is_purged && self.is_tombstone && self.has_layout_change)
            .then_some(StoreException::OlderTombstone)
    }
}

/// The only owner of a key, while it judges an expiry.
#[derive(Debug)]
pub(crate) struct OnlyOwner {
    pub(crate) has_wrong_clock: bool,
    pub(crate) has_peer: bool,
}

impl OnlyOwner {
    pub(crate) fn exception(&self) -> Option<StoreException> {
        (self.has_wrong_clock && !self.has_peer).then_some(StoreException::LoneClock)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_tombstone_may_follow_a_purged_record_and_only_in_a_layout_change() {
        let exception = |[is_purged, is_tombstone, has_layout_change]: [bool; 3]| {
            OlderRecord { is_purged, is_tombstone, has_layout_change }.exception()
        };
        assert_eq!(exception([true; 3]), Some(StoreException::OlderTombstone));
        assert_eq!(
            [[false, true, true], [true, false, true], [true, true, false]].map(exception),
            [None; 3]
        );
    }

    #[test]
    fn an_owner_with_a_peer_or_a_right_clock_must_expire_values_on_time() {
        let exception =
            |has_wrong_clock, has_peer| OnlyOwner { has_wrong_clock, has_peer }.exception();
        assert_eq!(exception(true, false), Some(StoreException::LoneClock));
        assert_eq!([exception(true, true), exception(false, false)], [None; 2]);
    }
}
