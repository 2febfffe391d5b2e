//! Versions for the later locks of a transaction, which keep the promises of its earlier locks usable.
//!
//! The write of a lock asks for the promise of its unlock. That unlock needs a version above the transaction, and so above all of
//! its locks. A key that the transaction locks later, with a new version, would make all the earlier promises too low. So the
//! first lock sets versions aside below its promise, and later locks prepare with those.
//!
//! To the owners, such a request is only one that was delayed. If they reject it, the round continues with a new version.

use std::{collections::BTreeMap, time::Instant};

use quorate_record::{
    Key, Timestamp, Version,
    internal::{JournalId, LockHolder},
};

use crate::context::{Context, recent_rounds::hold_time};

/// The number of versions that the promise of a locked record leaves free below those of the next round.
pub(super) const VERSIONS_PER_LOCK: usize = 1_024;
/// How many of them are for later locks. The others are for the transactions of the attempt.
const SPARE_VERSIONS: u64 = VERSIONS_PER_LOCK as u64 / 2;

/// The spare versions of the latest attempt of each journal.
#[derive(Debug, Default)]
pub(super) struct SpareVersions(BTreeMap<JournalId, Spare>);

#[derive(Debug)]
struct Spare {
    attempt: u64,
    first: Version,
    used: u64,
    until: Instant,
}

impl SpareVersions {
    /// Notes that a lock of `holder` has reserved [`VERSIONS_PER_LOCK`] versions from `first` on. Only the first lock of an
    /// attempt counts, because it has the lowest promise.
    pub(super) fn insert(&mut self, holder: LockHolder, first: Version, cx: &Context<'_>) {
        let LockHolder { journal, attempt, .. } = holder;
        if self.0.get(&journal).is_none_or(|it| it.attempt < attempt) {
            let until = cx.now.instant + hold_time(cx);
            self.0.insert(journal, Spare { attempt, first, used: 0, until });
        }
    }

    /// Takes a version of at least `from` for a lock of `key`; `None` if there is none that the owners are likely to promise.
    pub(super) fn take(
        &mut self,
        holder: LockHolder,
        key: &Key,
        from: Timestamp,
        cx: &Context<'_>,
    ) -> Option<Version> {
        let now = cx.now.instant;
        let spare = self.0.get_mut(&holder.journal)?;
        if spare.attempt != holder.attempt || spare.used == SPARE_VERSIONS || now >= spare.until {
            return None;
        }
        let timestamp = Timestamp::from_bits(spare.first.timestamp.bits() + spare.used);
        let promised = cx.recent_rounds.active_promise(key, now).map(|it| it.timestamp);
        let newest = promised.unwrap_or_default().max(cx.recent_rounds.latest_write(key));
        if timestamp < from || timestamp <= newest {
            return None;
        }
        spare.used += 1;
        Some(Version { timestamp, ..spare.first })
    }

    pub(super) fn remove_expired(&mut self, now: Instant) {
        self.0.retain(|_, spare| now < spare.until);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Surroundings, id, key, version};

    const ANY: Timestamp = Timestamp::ZERO;

    fn holder(attempt: u64) -> LockHolder {
        LockHolder { age: ANY, journal: JournalId { node: id("n1"), number: 0 }, attempt }
    }

    #[test]
    fn each_version_below_the_first_promise_of_an_attempt_is_used_once() {
        let mut node = Surroundings::new(3);
        let cx = &node.context();
        let mut spare = SpareVersions::default();
        spare.insert(holder(1), version(5), cx);
        spare.insert(holder(1), version(6), cx);
        let taken = std::iter::from_fn(|| spare.take(holder(1), &key("cat"), ANY, cx));
        let first = version(5).timestamp.bits();
        assert!(taken.map(|it| it.timestamp.bits()).eq(first..first + SPARE_VERSIONS));
    }

    #[test]
    fn only_the_latest_attempt_of_a_journal_has_versions_and_only_while_its_promise_is_held() {
        let mut node = Surroundings::new(3);
        let cx = &mut node.context();
        let mut spare = SpareVersions::default();
        for (attempt, ms) in [(1, 5), (2, 6), (1, 7)] {
            spare.insert(holder(attempt), version(ms), cx);
        }
        let taken = [1, 2, 3].map(|it| spare.take(holder(it), &key("cat"), ANY, cx));
        assert_eq!(taken, [None, Some(version(6)), None]);

        cx.now.instant += hold_time(cx);
        assert_eq!(spare.take(holder(2), &key("cat"), ANY, cx), None);
        spare.remove_expired(cx.now.instant);
        assert!(spare.0.is_empty());
    }

    #[test]
    fn a_key_with_a_later_promise_write_or_bound_gets_no_version() {
        let mut node = Surroundings::new(3);
        let cx = &mut node.context();
        let mut spare = SpareVersions::default();
        spare.insert(holder(1), version(5), cx);
        cx.note_promise(&key("promised"), version(5));
        cx.recent_rounds.note_write(&key("written"), version(5).timestamp);
        cx.note_promise(&key("older"), version(4));
        let mut take = |name, from| spare.take(holder(1), &key(name), from, cx);
        assert_eq!(take("promised", ANY), None);
        assert_eq!(take("written", ANY), None);
        assert_eq!(take("older", version(6).timestamp), None);
        assert_eq!(take("older", version(5).timestamp), Some(version(5)));
    }
}
