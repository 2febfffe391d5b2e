//! The commits in archived journals, which show the keys that were written together.
//!
//! Versions cannot show that. Unrelated transactions of one node can have the same version. And transactions that share an
//! attempt store only the last write of each key, so an earlier one can lack the very key that it has in common with the next.

use std::{collections::BTreeMap, fmt};

use quorate_protocol::journal_of;
use quorate_record::{Key, Record, Timestamp, Version};
use twox_hash::XxHash3_128;

/// Identifies a [`Commit`] to operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommitId(u128);

/// The writes of one transaction, or of several in one attempt that write overlapping keys. Below level 8, all writes of an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Commit {
    /// Its id.
    pub id: CommitId,
    /// A cut includes the writes if it is above this timestamp.
    pub at: Timestamp,
    /// The keys, with the versions that clients saw.
    pub writes: Vec<(Key, Version)>,
}

impl Commit {
    /// Returns none unless the record is a journal with writes. In rare cases, the attempt was aborted afterward.
    #[must_use]
    pub fn all_in(key: &Key, record: &Record) -> Vec<Self> {
        let Some(journal) = journal_of(record) else { return Vec::new() };
        let name = [key.as_bytes(), &journal.committed.to_le_bytes()].concat();
        let mut groups = BTreeMap::<u8, Vec<_>>::new();
        let is_change = |it: &Record| !is_expiry(it.name()) && it.absent_since().is_none();
        for write in journal.writes.into_iter().filter(|it| is_change(&it.record)) {
            groups.entry(write.group).or_default().push((write.key, write.record.name()));
        }
        let commit = |(group, writes)| Self {
            id: CommitId(XxHash3_128::oneshot(&name) ^ (u128::from(group) << 64)),
            at: journal.greatest,
            writes,
        };
        groups.into_iter().map(commit).collect()
    }
}

impl CommitId {
    /// The id for a write whose journal is not at hand, such as a value of a base. `None` unless a transaction has written it.
    #[must_use]
    pub fn of_version(version: Version) -> Option<Self> {
        let hash = || XxHash3_128::oneshot(version.to_string().as_bytes());
        version.is_of_transaction().then(|| Self(hash()))
    }
}

impl fmt::Display for CommitId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0 >> 64)
    }
}

/// Whether this is the version of a tombstone that replaces an expired value. No client has written it.
#[must_use]
pub fn is_expiry(version: Version) -> bool {
    version.to_expired() == version
}

#[cfg(test)]
pub(crate) mod tests {
    use quorate_protocol::{JournalState, LockedWrite, encode_journal};

    use super::*;

    pub(crate) fn version(time: u64) -> Version {
        format!("{time:016x}-n1.1").parse().unwrap()
    }

    /// The commit of an attempt with these keys and versions, whose greatest timestamp is `at`.
    pub(crate) fn commit(attempt: u64, at: u64, writes: &[(&str, Version)]) -> Option<Commit> {
        commits(attempt, at, writes).pop()
    }

    /// Keys that start with `unrelated` form a second group.
    fn commits(attempt: u64, at: u64, writes: &[(&str, Version)]) -> Vec<Commit> {
        let write = |&(key, written): &(&str, Version)| LockedWrite {
            key: Key::new(key.to_owned()).unwrap(),
            lock: version(1),
            record: Record::tombstone(written),
            group: key.starts_with("unrelated").into(),
        };
        let writes = writes.iter().map(write).collect();
        let greatest = Timestamp::from_bits(at);
        let mut content = Vec::new();
        let closed = attempt;
        let committed = attempt;
        encode_journal(&JournalState { closed, committed, greatest, writes }, &mut content);
        Commit::all_in(&Key::new("journal").unwrap(), &Record::journal(version(2), &content, true))
    }

    #[test]
    fn a_commit_has_the_writes_of_clients_and_an_id_of_its_own() {
        let writes = [("a", version(5)), ("b", version(6)), ("expired", version(3).to_expired())];
        let [one, other] = [1, 2].map(|attempt| commit(attempt, 6, &writes).unwrap());
        assert_eq!(Vec::from_iter(one.writes.iter().map(|it| it.0.as_bytes())), [b"a", b"b"]);
        assert_ne!(one.id.to_string(), other.id.to_string());
        assert_eq!(commit(3, 6, &[]), None);
    }

    #[test]
    fn unrelated_transactions_of_one_attempt_are_separate_commits() {
        let found =
            commits(1, 6, &[("a", version(5)), ("unrelated", version(6)), ("z", version(5))]);
        assert_eq!(Vec::from_iter(found.iter().map(|it| it.writes.len())), [2, 1]);
        assert_ne!(found[0].id.to_string(), found[1].id.to_string());
    }
}
