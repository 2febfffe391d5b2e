//! The record of a delete that has found its key absent.
//!
//! It is a tombstone with a new version, so that an undo keeps the key deleted. To clients the key has not changed, so the record
//! also has the version since which the key has been absent. Code that drops that version only makes the delete look like a change.

use crate::{
    Attributes, Record, RecordView, Version, lock::LOCKED_ABSENT,
    results::is_tombstone_with_results,
};

#[doc(hidden)]
impl Record {
    /// The record of a delete at `version`, of a key that has been absent since `absent_since`.
    #[must_use]
    pub fn repeated_delete(version: Version, absent_since: Version) -> Self {
        let attributes = Attributes { absent_since: Some(absent_since), ..Attributes::default() };
        Self::tombstone(version).with_results(&attributes, &[])
    }

    /// The version since which the key has been absent, if this is a [repeated delete](Self::repeated_delete) or a rewrite of one.
    #[must_use]
    pub fn absent_since(&self) -> Option<Version> {
        attributes_of_absent(self.value.as_deref(), self.expires_ms)?.absent_since
    }

    /// The client-visible version of the last write that has changed the key.
    #[must_use]
    pub fn last_change(&self) -> Version {
        self.absent_since().unwrap_or_else(|| self.name())
    }

    /// The record of an absent key without its lock and results, under its client-visible version.
    #[must_use]
    pub fn to_bare_tombstone(&self) -> Self {
        match self.absent_since() {
            Some(since) => Self::repeated_delete(self.name(), since),
            None => Self::tombstone(self.name()),
        }
    }
}

#[doc(hidden)]
impl RecordView<'_> {
    /// Whether this is the lock of a key that has neither a value nor a stored delete.
    #[must_use]
    pub fn is_lock_of_new_key(&self) -> bool {
        self.absence(|it| it.name).is_some_and(|it| it.is_buried())
            && self.expires_ms == Some(LOCKED_ABSENT)
    }

    /// The version since which the key has been absent, if this is a repeated delete or the lock of an absent key.
    #[must_use]
    pub fn earlier_delete(&self) -> Option<Version> {
        let is_locked = self.expires_ms == Some(LOCKED_ABSENT);
        self.absence(|it| it.absent_since.or(it.name.filter(|_| is_locked)))
    }

    fn absence(&self, select: impl FnOnce(Attributes) -> Option<Version>) -> Option<Version> {
        attributes_of_absent(self.value, self.expires_ms).and_then(select)
    }
}

fn attributes_of_absent(value: Option<&[u8]>, expires_ms: Option<u64>) -> Option<Attributes> {
    if !is_tombstone_with_results(expires_ms) && expires_ms != Some(LOCKED_ABSENT) {
        return None;
    }
    Attributes::decode(value?).map(|(attributes, _)| attributes)
}

#[cfg(test)]
mod tests {
    use crate::{
        Key, Record, Timestamp, Version, decode_record_view, encode_record,
        lock::{JournalId, Lock, LockHolder},
    };

    fn version(time: u64) -> Version {
        format!("{time:016x}-n1.1").parse().unwrap()
    }

    fn earlier_delete(record: &Record) -> Option<Version> {
        let mut bytes = Vec::new();
        encode_record(&Key::new("k").unwrap(), record, &mut bytes);
        decode_record_view(&bytes).unwrap().earlier_delete()
    }

    #[test]
    fn a_repeated_delete_keeps_both_versions_through_a_lock_and_an_unlock() {
        let journal = JournalId { node: version(1).writer.node, number: 0 };
        let holder = LockHolder { age: Timestamp::ZERO, journal, attempt: 1 };
        let lock = Lock { version: version(3), holder };
        let repeated = Record::repeated_delete(version(2), version(1));
        let locked = repeated.rewritten(version(3), Some(&lock));
        let unlocked = locked.rewritten(version(4), None);
        for record in [&repeated, &locked, &unlocked] {
            assert!(record.is_absent());
            assert_eq!((record.name(), record.last_change()), (version(2), version(1)));
            assert_eq!(earlier_delete(record), Some(version(1)));
            assert_eq!(record.to_bare_tombstone(), repeated);
        }

        let first = Record::tombstone(version(2));
        assert_eq!(earlier_delete(&first.rewritten(version(3), Some(&lock))), Some(version(2)));
        assert_eq!(earlier_delete(&first.rewritten(version(4), None)), None);
    }
}
