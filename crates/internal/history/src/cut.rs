//! Turns the archived records of a key into the values that it had at one time.

use std::collections::BTreeMap;

use quorate_planted::planted;
use quorate_protocol::{JournalState, journal_of};
use quorate_record::{
    Key, Record, Sibling, SiblingSet, Timestamp, Version,
    internal::{Lock, STRIPPED_EXPIRY_MS},
};

/// The archived data of one key below a cut.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyState {
    /// Its values in the base.
    pub base: Vec<Sibling>,
    /// The [`merge`] of its records from the base's `since` up to the cut.
    pub record: Option<Record>,
}

/// Merges two records of a key like a replica, but prefers a value to the copy that was stripped of its contents after
/// it expired. A restore of an earlier time needs those contents.
#[must_use]
pub fn merge(one: Record, other: Record) -> Record {
    let is_stripped = |it: &Record| it.expiry_ms() == Some(STRIPPED_EXPIRY_MS);
    match one.version == other.version {
        true if is_stripped(&one) => other,
        true if is_stripped(&other) => one,
        _ => one.merge(other),
    }
}

impl KeyState {
    /// Merges a record into the state. The order of records does not matter.
    pub fn add(&mut self, record: Record) {
        self.record = Some(self.record.take().into_iter().fold(record, merge));
    }

    /// The lock that the key had at the cut. If there is one, call [`OpenLocks::resolve`] before [`values`](Self::values).
    #[must_use]
    pub fn lock(&self) -> Option<Lock> {
        self.record.as_ref()?.lock()
    }

    /// The values, newest first, including those that have expired.
    #[must_use]
    pub fn values(self) -> Vec<Sibling> {
        let Self { mut base, record } = self;
        // The base can be newer than all records: the export may have read an unacknowledged write that was not archived.
        let record = record.filter(|record| {
            base.iter().all(|it| it.version.timestamp <= record.version.timestamp)
        });
        if let Some(set) = record.as_ref().map(SiblingSet::from) {
            let is_concurrent = |version: Version| {
                let has_it = |set: &SiblingSet| set.siblings().any(|it| it.version == version);
                !has_it(&set) && has_it(&set.clone().merge((&Record::live(version, "")).into()))
            };
            base.retain(|it| {
                record.as_ref().is_some_and(Record::is_sibling_set) && is_concurrent(it.version)
            });
            base.extend(set.siblings());
        }
        base.sort_by_key(|it| std::cmp::Reverse(it.version));
        // A race can put a root among siblings. Unless it is the newest, it counts as overwritten.
        let newest = base.first().map(|it| it.version);
        base.retain(|it| Some(it.version) == newest || quorate_protocol::root_of(it).is_none());
        base
    }
}

/// The transaction locks that were held at a cut. It finds out from their journals which of them had a committed write.
#[derive(Debug)]
pub struct OpenLocks {
    cut: Timestamp,
    /// The attempts that hold the locks, by the key of their journal and then by their number.
    attempts: BTreeMap<Key, BTreeMap<u64, Attempt>>,
}

#[derive(Debug, Default)]
struct Attempt {
    /// The version of the newest journal record that decides the attempt, and whether that record says it has committed.
    decision: Option<(Version, bool)>,
    /// The journal state with the attempt's writes. It does not prove a commit: only a minority may have stored it, and
    /// a newer record may have aborted the attempt.
    commit: Option<JournalState>,
}

impl OpenLocks {
    /// Creates an empty set of locks for the state below `cut`.
    #[must_use]
    pub const fn new(cut: Timestamp) -> Self {
        Self { cut, attempts: BTreeMap::new() }
    }

    /// Whether no lock was added.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.attempts.is_empty()
    }

    /// Adds a lock. All must be added before the journals.
    pub fn add_lock(&mut self, lock: &Lock) {
        let attempts = self.attempts.entry(lock.holder.journal.key()).or_default();
        attempts.entry(lock.holder.attempt).or_default();
    }

    /// Adds a record of a journal, in any order. Records above the cut are needed too, because an attempt is decided
    /// after it has taken its locks.
    pub fn add_journal(&mut self, key: &Key, record: &Record) {
        let Some(attempts) = self.attempts.get_mut(key) else { return };
        let Some(journal) = journal_of(record).filter(|it| it.committed <= it.closed) else {
            return;
        };
        for (number, attempt) in attempts.range_mut(journal.committed..=journal.closed) {
            let has_committed = *number == journal.committed;
            attempt.decision = attempt.decision.max(Some((record.version, has_committed)));
            if has_committed && !journal.writes.is_empty() {
                attempt.commit = Some(journal.clone());
            }
        }
    }

    /// Replaces a locked record with the write that the lock's attempt has committed below the cut, if there is one.
    pub fn resolve(&self, key: &Key, state: &mut KeyState) {
        planted!(CutIgnoresJournals, return);
        if let Some(write) = state.lock().and_then(|lock| self.write(key, &lock)) {
            *state = KeyState { base: Vec::new(), record: Some(write.clone()) };
        }
    }

    fn write(&self, key: &Key, lock: &Lock) -> Option<&Record> {
        let attempt = self.attempts.get(&lock.holder.journal.key())?.get(&lock.holder.attempt)?;
        let (_, mut has_committed) = attempt.decision?;
        planted!(CutTrustsAnyCommit, has_committed = true);
        let commit = attempt.commit.as_ref().filter(|_| has_committed)?;
        let write = commit.writes.iter().find(|it| it.key == *key && it.lock == lock.version)?;
        // One record can combine the writes of several transactions of an attempt. The whole attempt is therefore dated
        // by its greatest version, so that the cut includes all of its writes or none.
        let mut version = commit.greatest;
        planted!(CutDatesWritesSingly, version = write.record.version.timestamp);
        (version < self.cut).then_some(&write.record)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quorate_protocol::{LockedWrite, encode_journal};
    use quorate_record::{
        CausalContext,
        internal::{JournalId, LockHolder},
    };

    use super::*;

    fn version(time: u64, node: &str) -> Version {
        format!("{time:016x}-{node}.1").parse().unwrap()
    }

    fn texts(state: KeyState) -> Vec<String> {
        state.values().iter().map(|it| String::from_utf8_lossy(&it.value).into_owned()).collect()
    }

    fn with_base(base: Version, record: Record) -> KeyState {
        KeyState { base: vec![Sibling::new(base, "base".into())], record: Some(record) }
    }

    #[test]
    fn a_value_of_the_base_stays_unless_a_record_has_seen_it() {
        let base = version(5, "a");
        assert_eq!(texts(with_base(base, Record::live(version(6, "b"), "new"))), ["new"]);
        assert!(texts(with_base(base, Record::tombstone(version(6, "b")))).is_empty());
        assert_eq!(texts(with_base(base, Record::live(base, "base"))), ["base"]);

        let mut set = SiblingSet::default();
        set.write(&CausalContext::default(), Record::live(version(6, "b"), "new"));
        assert_eq!(texts(with_base(base.to_dot(), set.to_record())), ["new", "base"]);
    }

    #[test]
    fn an_expired_value_is_preferred_to_its_stripped_form() {
        let full = Record { expires_ms: Some(9), ..Record::live(version(5, "a"), "x") };
        let mut stripped = full.clone();
        stripped.strip_if_expired(10);
        assert_eq!(merge(full.clone(), stripped.clone()), full);
        assert_eq!(merge(stripped, full.clone()), full);
    }

    /// The value below `cut` of a key that attempt 3 has locked, given the version, `closed` and `committed` of each journal.
    fn resolved(cut: u64, journals: &[(u64, u64, u64)]) -> Vec<String> {
        let key = Key::new("k").unwrap();
        let granted = version(10, "a");
        let journal = JournalId { node: granted.writer.node, number: 0 };
        let holder = LockHolder { age: Timestamp::ZERO, journal, attempt: 3 };
        let lock = Lock { version: granted, holder };
        let mut state = KeyState::default();
        state.add(Record::live(version(1, "a"), "old").rewritten(granted, Some(&lock)));
        let mut locks = OpenLocks::new(Timestamp::from_bits(cut));
        locks.add_lock(&lock);
        for &(time, closed, committed) in journals {
            let record = Record::live(version(11, "a"), "new");
            let write = LockedWrite { key: key.clone(), lock: granted, record, group: 0 };
            let writes = Vec::from_iter((committed == 3).then_some(write));
            let mut content = Vec::new();
            let greatest = Timestamp::from_bits(12);
            encode_journal(&JournalState { closed, committed, greatest, writes }, &mut content);
            locks.add_journal(&journal.key(), &Record::journal(version(time, "a"), &content, true));
        }
        locks.resolve(&key, &mut state);
        texts(state)
    }

    #[test]
    fn a_committed_write_counts_from_the_greatest_version_of_its_attempt() {
        assert_eq!(resolved(12, &[(20, 3, 3)]), ["old"]);
        assert_eq!(resolved(13, &[(20, 3, 3)]), ["new"]);
        assert_eq!(resolved(13, &[]), ["old"]);
    }

    proptest! {
        #[test]
        fn the_newest_record_that_decides_an_attempt_counts_in_any_order(
            order in Just([0, 1, 2, 3]).prop_shuffle(),
            is_aborted: bool,
        ) {
            let decided = (30, 3, if is_aborted { 2 } else { 3 });
            let journals = [(5, 2, 2), (20, 3, 3), decided, (40, 4, 4)];
            let expected = if is_aborted { "old" } else { "new" };
            prop_assert_eq!(resolved(13, &order.map(|it: usize| journals[it])), [expected]);
        }
    }
}
