//! Limits how often a large key is read. Each change makes Redis serialize all of it.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use bytes::Bytes;

/// Smaller values are read after each change.
const MIN_BYTES: usize = 16 << 10;
/// The pause for each byte, which gives 2 MB per second and key.
const PAUSE_PER_BYTE: Duration = Duration::from_nanos(500);
/// Keeps the follower less than a second behind, unless a large collection changes.
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Pacer {
    /// When each name may be read again.
    paused_until: BTreeMap<Bytes, Instant>,
    /// The changed names that wait, each with the time up to which its changes are applied.
    waiting: BTreeMap<Bytes, Option<Instant>>,
    /// The time up to which all changes have been passed to [`due`](Self::due).
    reported_until: Option<Instant>,
    /// The names that are being copied in the background, each with the time up to which its changes are applied.
    held: BTreeMap<Bytes, Option<Instant>>,
    /// The names that the last [`due`](Self::due) has taken from `waiting`, each with the time up to which its changes are applied.
    resumed: BTreeMap<Bytes, Option<Instant>>,
    /// The time up to which the changes are applied for the other names that the last [`due`](Self::due) has returned.
    previously_until: Option<Instant>,
}

impl Pacer {
    pub(super) fn note_read(&mut self, name: &Bytes, bytes: usize, now: Instant) {
        if bytes >= MIN_BYTES {
            self.paused_until.insert(name.clone(), now + pause_for(bytes).min(LONGEST_PAUSE));
        }
    }

    /// Pauses a large collection once it has been written, which can take longer than the pause itself.
    pub(super) fn note_large_copied(&mut self, name: Bytes, bytes: usize, now: Instant) {
        self.paused_until.insert(name, now + pause_for(bytes));
    }

    /// Pauses a key that cannot be copied, for at least as long as the attempt took. Its size is unknown, and Redis may have serialized all of it.
    pub(super) fn note_rejected(&mut self, name: &Bytes, began: Instant, now: Instant) {
        self.paused_until.insert(name.clone(), now + LONGEST_PAUSE.max(now - began));
    }

    /// Makes the further changes of a name wait until its [`release`](Self::release). It counts as behind meanwhile.
    pub(super) fn hold(&mut self, name: &Bytes) {
        let until = self.resumed.get(name).copied().unwrap_or(self.previously_until);
        self.held.entry(name.clone()).or_insert(until);
    }

    pub(super) fn release(&mut self, name: &Bytes) {
        self.held.remove(name);
    }

    pub(super) fn end_pauses(&mut self) {
        self.paused_until.clear();
    }

    /// Takes the names that have changed up to `until`, and returns those that must be read now.
    pub(super) fn due(
        &mut self,
        names: BTreeSet<Bytes>,
        until: Option<Instant>,
        now: Instant,
    ) -> Vec<Bytes> {
        self.paused_until.retain(|_, until| now < *until);
        let must_wait =
            |name: &Bytes| self.paused_until.contains_key(name) || self.held.contains_key(name);
        let (paused, mut names): (BTreeSet<_>, _) = names.into_iter().partition(must_wait);
        for name in paused {
            self.waiting.entry(name).or_insert(self.reported_until);
        }
        (self.waiting, self.resumed) =
            std::mem::take(&mut self.waiting).into_iter().partition(|(name, _)| must_wait(name));
        names.extend(self.resumed.keys().cloned());
        self.previously_until = self.reported_until;
        self.reported_until = self.reported_until.max(until);
        names.into_iter().collect()
    }

    /// Whether all changes up to `time` have been passed to [`due`](Self::due).
    pub(super) fn has_reports_until(&self, time: Instant) -> bool {
        self.reported_until >= Some(time)
    }

    /// The time up to which [`due`](Self::due) has returned all changes, and none of them is held.
    pub(super) fn complete_until(&self) -> Option<Instant> {
        self.waiting
            .values()
            .chain(self.held.values())
            .copied()
            .fold(self.reported_until, Option::min)
    }
}

fn pause_for(bytes: usize) -> Duration {
    PAUSE_PER_BYTE * bytes.try_into().unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redis::clock::now;

    #[test]
    fn a_large_key_waits_and_counts_as_behind_meanwhile() {
        let mut pacer = Pacer::default();
        let start = now();
        let at = |ms| start + Duration::from_millis(ms);
        let both = || BTreeSet::from(["large".into(), "small".into()]);
        assert_eq!(pacer.due(both(), Some(at(0)), at(0)), ["large", "small"]);
        pacer.note_read(&"large".into(), 600_000, at(0));
        pacer.note_read(&"small".into(), 600, at(0));
        for ms in [100, 200] {
            assert_eq!(pacer.due(both(), Some(at(ms)), at(ms)), ["small"]);
            assert_eq!(pacer.complete_until(), Some(at(0)));
        }
        assert_eq!(pacer.due(BTreeSet::new(), Some(at(300)), at(300)), ["large"]);
        assert_eq!(pacer.complete_until(), Some(at(300)));
    }

    #[test]
    fn a_held_name_is_behind_since_its_first_change_that_is_not_applied() {
        let mut pacer = Pacer::default();
        let start = now();
        let at = |ms| start + Duration::from_millis(ms);
        let large = || BTreeSet::from(["large".into()]);
        pacer.due(BTreeSet::new(), Some(at(0)), at(0));
        assert_eq!(pacer.due(large(), Some(at(10)), at(10)), ["large"]);
        pacer.hold(&"large".into());
        pacer.end_pauses();
        assert!(pacer.due(large(), Some(at(20)), at(20)).is_empty());
        assert_eq!(pacer.complete_until(), Some(at(0)));
        pacer.release(&"large".into());
        assert_eq!(pacer.due(BTreeSet::new(), Some(at(30)), at(30)), ["large"]);
        pacer.hold(&"large".into());
        assert_eq!(pacer.complete_until(), Some(at(10)));
        pacer.release(&"large".into());
        assert_eq!(pacer.complete_until(), Some(at(30)));
    }

    #[test]
    fn a_rejected_key_gets_the_longest_pause() {
        let mut pacer = Pacer::default();
        let start = now();
        pacer.note_rejected(&"queue".into(), start, start);
        assert!(pacer.due(["queue".into()].into(), None, start + LONGEST_PAUSE / 2).is_empty());
        assert_eq!(pacer.due(BTreeSet::new(), None, start + LONGEST_PAUSE), ["queue"]);
    }

    #[test]
    fn a_large_collection_and_a_slow_rejection_get_longer_pauses() {
        let mut pacer = Pacer::default();
        let start = now();
        let at = |s| start + Duration::from_secs(s);
        pacer.note_large_copied("a".into(), 6_000_000, at(3));
        pacer.note_rejected(&"b".into(), start, at(3));
        assert!(pacer.due(["a".into(), "b".into()].into(), None, at(5)).is_empty());
        assert_eq!(pacer.due(BTreeSet::new(), None, at(6)), ["a", "b"]);
    }
}
