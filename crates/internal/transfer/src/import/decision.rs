//! Decides what an import does with one entry. No I/O.

use quorate_record::{Timestamp, Version};

use crate::{
    Entry,
    entry::WrittenAt,
    ledger::{Intent, Noted, State, is_wanted},
};

/// A value that is missing at least this long before its expiry time was deleted. Closer to that
/// time, the cluster's clock may merely be ahead of ours.
const CLOCK_MARGIN_MS: u64 = 1_000;

/// The value that the cluster has for an entry's key. If it has several, `version` and `expires_ms`
/// are those of the newest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Current {
    pub(crate) version: Version,
    pub(crate) expires_ms: Option<u64>,
    /// Whether its bytes, content type and expiry equal the entry's.
    pub(crate) equals_entry: bool,
    /// Whether it consists of some of the entry's siblings, but not all of them.
    pub(crate) is_part_of_entry: bool,
    pub(crate) has_siblings: bool,
    /// Whether it is a collection that has lost pages. This is checked only for a partial entry.
    pub(crate) is_damaged: bool,
    pub(crate) digest: u64,
}

/// The counter of [`Imported`](crate::Imported) to which an entry is added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Created,
    Replaced,
    Deletion,
    Kept,
    SkippedAsDeleted,
    Expired,
    Duplicate,
    Rejected,
}

/// What to do with an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Put,
    /// Make sure that the key has no value.
    Delete,
    Skip,
}

/// How entries compete with the values in the cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Policy {
    /// Entries always win.
    Overwrite,
    /// Like `Overwrite`, but an entry that has expired deletes its key.
    Restore,
    /// Newer values and clients' changes win. `started` is the cluster's time at the start of the
    /// import; a dry run that cannot write does not know it.
    Merge { started: Option<Timestamp> },
}

/// Everything that is known about an entry's key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Facts<'a> {
    pub(crate) entry: &'a Entry,
    pub(crate) noted: Option<Noted>,
    pub(crate) current: Option<Current>,
    /// When the key was deleted, if it has a tombstone that has not been purged yet.
    pub(crate) deleted: Option<Timestamp>,
    pub(crate) now_ms: u64,
}

impl Facts<'_> {
    pub(crate) fn decide(&self, policy: Policy) -> (Action, Outcome) {
        let Policy::Merge { started } = policy else { return self.overwrite(policy) };
        if self.is_unfinished() {
            return self.apply();
        }
        let is_from_this_run = |at: Timestamp| started.is_some_and(|started| at > started);
        let held = self.current.map(|current| current.version.timestamp);
        let imported = self.noted.and_then(|noted| match noted.state {
            State::Written(version) => Some(version),
            _ => None,
        });
        // The entry's version may be ahead of the cluster's clock, so comparing the two would not
        // protect a client's concurrent write.
        let changed = held.or(self.deleted_by_client());
        let is_concurrent = changed != imported && changed.is_some_and(is_from_this_run);
        let (action, outcome) = if self.is_wanted(held) && !is_concurrent {
            self.apply()
        } else {
            (Action::Skip, self.reason_to_skip())
        };
        (action, if imported.is_some_and(is_from_this_run) { Outcome::Duplicate } else { outcome })
    }

    /// Whether an import was interrupted after it had written some of this entry's siblings.
    fn is_unfinished(&self) -> bool {
        let intent = self.noted.and_then(|noted| noted.intent);
        intent.is_some_and(|intent| intent.at == self.entry.written())
            && self.current.is_some_and(|current| current.is_part_of_entry)
    }

    /// The time of the key's tombstone, unless an import may have written that, or an atomic read
    /// of an expired value.
    fn deleted_by_client(&self) -> Option<Timestamp> {
        let is_imported = self.noted.is_some_and(|noted| noted.state == State::Deleted);
        self.deleted.filter(|_| !is_imported && !self.has_lapsed())
    }

    /// The ledger's record with the outcome of an interrupted import's intent filled in. The intent
    /// was stored no later than `stored`. It stays in the record if its write is unfinished.
    pub(crate) fn recovered(&self, stored: Timestamp) -> Option<Noted> {
        let Some(intent) = self.noted?.intent.filter(|_| !self.is_unfinished()) else {
            return self.noted;
        };
        let noted = Noted { intent: None, ..self.noted? };
        let at = noted.at.max(intent.at);
        let held = self.current.map(|current| current.version.timestamp);
        Some(match self.current {
            Some(Current { version, expires_ms, digest, .. }) if intent.digest == Some(digest) => {
                Noted { expires_ms, ..Noted::new(at, State::Written(version.timestamp)) }
            }
            None if intent.digest.is_none() => Noted { at, state: State::Deleted, ..noted },
            _ if matches!(noted.state, State::Written(_)) => noted,
            // A client has changed the key since. An imported version that the key does not have
            // shows that to every later import.
            _ if held.or(self.deleted) > Some(stored) => {
                Noted { state: State::Written(stored), ..noted }
            }
            _ => noted,
        })
    }

    /// The ledger's record while the entry is being written.
    pub(crate) fn noted_as_intended(&self) -> Noted {
        let at = self.entry.written();
        let noted = self.noted.unwrap_or(Noted::new(at, State::Begun));
        // After an interruption, the key may have either value, and lose it when that expires.
        let expires_ms = noted.expires_ms.into_iter().chain(self.entry.expires_ms).min();
        let intent = Intent { at, digest: self.entry.digest(self.now_ms) };
        Noted { expires_ms, intent: Some(intent), ..noted }
    }

    fn overwrite(&self, policy: Policy) -> (Action, Outcome) {
        match self.current {
            _ if self.entry.has_expired(self.now_ms) => match policy {
                Policy::Restore => self.apply(),
                _ => (Action::Skip, Outcome::Expired),
            },
            Some(current) if current.equals_entry => (Action::Skip, Outcome::Kept),
            _ => self.apply(),
        }
    }

    fn apply(&self) -> (Action, Outcome) {
        match (&self.entry.value, self.current) {
            (None, _) => (Action::Delete, Outcome::Deletion),
            _ if self.entry.has_expired(self.now_ms) => (Action::Delete, Outcome::Expired),
            (_, None) => (Action::Put, Outcome::Created),
            (_, Some(current)) if self.entry.is_partial && !current.is_damaged => {
                (Action::Skip, Outcome::Kept)
            }
            (_, Some(_)) => (Action::Put, Outcome::Replaced),
        }
    }

    fn is_wanted(&self, held: Option<Timestamp>) -> bool {
        let at = self.entry.written();
        match self.noted {
            // Entries without a version cannot be ordered, so any of them may be the renewal.
            Some(noted) if self.has_lapsed() => at > noted.at || at == WrittenAt::UNKNOWN,
            Some(noted) if noted.covers(at) => false,
            noted => is_wanted(at, noted, held),
        }
    }

    /// Whether the key has no value because the one that an import last saw has expired.
    fn has_lapsed(&self) -> bool {
        let expires_ms = self.noted.and_then(|noted| noted.expires_ms);
        self.current.is_none() && expires_ms.is_some_and(|ms| ms <= self.now_ms)
    }

    /// How to count the entry if it is not written.
    pub(crate) fn reason_to_skip(&self) -> Outcome {
        match self.current {
            _ if self.entry.has_expired(self.now_ms) => Outcome::Expired,
            Some(_) => Outcome::Kept,
            None if self.entry.value.is_none() => Outcome::Kept,
            None if self.has_lapsed() => Outcome::Expired,
            None => Outcome::SkippedAsDeleted,
        }
    }

    /// The ledger's record once the key is in the entry's state.
    pub(crate) fn noted_as(&self, state: State) -> Noted {
        Noted { expires_ms: self.entry.expires_ms, ..Noted::new(self.newest(), state) }
    }

    /// The ledger's record after the entry was skipped; `None` if the ledger stays as it is.
    pub(crate) fn noted_as_skipped(&self, policy: Policy) -> Option<Noted> {
        let is_covered = self.noted.is_some_and(|noted| noted.covers(self.entry.written()));
        let equal = self.current.filter(|current| current.equals_entry);
        let adopted = equal.map(|it| self.noted_as(State::Written(it.version.timestamp)));
        let state = match (policy, self.noted.map(|noted| noted.state)) {
            (Policy::Overwrite | Policy::Restore, _) => return adopted,
            // An interrupted import wrote the entry without an intent, as earlier releases do.
            (_, Some(State::Begun | State::Written(_))) if equal.is_some() && !is_covered => {
                return adopted;
            }
            // Keeping the imported version shows every later import that a client changed the key.
            (_, Some(state @ State::Written(_))) => state,
            (_, Some(state)) if is_covered => state,
            _ => State::Left,
        };
        let expires_ms = match (self.current, self.noted.and_then(|noted| noted.expires_ms)) {
            (Some(current), _) => current.expires_ms,
            (None, Some(ms)) if ms <= self.now_ms + CLOCK_MARGIN_MS => return None,
            (None, _) => None,
        };
        Some(Noted { expires_ms, ..Noted::new(self.newest(), state) })
    }

    fn newest(&self) -> WrittenAt {
        let at = self.entry.written();
        self.noted.map_or(at, |noted| noted.at.max(at))
    }
}

#[cfg(test)]
mod tests {
    use quorate_record::Key;

    use super::*;

    const NOW_MS: u64 = 50_000;
    const MERGE: Policy = Policy::Merge { started: Some(Timestamp::from_wall_ms(40_000)) };
    const IMPORTED: State = State::Written(Timestamp::from_wall_ms(100));

    fn entry(at_ms: u64, expires_ms: Option<u64>) -> Entry {
        let at = Timestamp::from_wall_ms(at_ms);
        Entry { expires_ms, ..Entry::new(Key::new("k").unwrap(), Some("v".into()), at) }
    }

    fn noted(at_ms: u64, state: State, expires_ms: Option<u64>) -> Option<Noted> {
        Some(Noted { at: entry(at_ms, None).written(), state, expires_ms, intent: None })
    }

    fn current(at_ms: u64, equals_entry: bool) -> Option<Current> {
        let version: Version = "0000000000000001-n1.1".parse().unwrap();
        let version = Version { timestamp: Timestamp::from_wall_ms(at_ms), ..version };
        let is_part_of_entry = false;
        let has_siblings = false;
        Some(Current {
            version,
            expires_ms: None,
            equals_entry,
            is_part_of_entry,
            has_siblings,
            is_damaged: false,
            digest: 7,
        })
    }

    fn facts(entry: &Entry, noted: Option<Noted>, current: Option<Current>) -> Facts<'_> {
        Facts { entry, noted, current, deleted: None, now_ms: NOW_MS }
    }

    #[test]
    fn a_renewed_value_is_created_if_its_earlier_copy_expired_and_not_if_it_was_deleted() {
        let created = (Action::Put, Outcome::Created);
        let deleted = (Action::Skip, Outcome::SkippedAsDeleted);
        for (at, noted, expected) in [
            (6, noted(5, IMPORTED, Some(NOW_MS)), created),
            (0, noted(0, IMPORTED, Some(NOW_MS)), created),
            (0, noted(0, State::Deleted, Some(NOW_MS)), created),
            (4, noted(5, IMPORTED, Some(NOW_MS)), (Action::Skip, Outcome::Expired)),
            (6, noted(5, IMPORTED, Some(NOW_MS + 1)), deleted),
            (6, noted(5, IMPORTED, None), deleted),
            (5, noted(5, IMPORTED, None), deleted),
        ] {
            assert_eq!(facts(&entry(at, None), noted, None).decide(MERGE), expected, "{noted:?}");
        }
    }

    #[test]
    fn a_deletion_that_an_import_has_seen_outlasts_later_imports_and_the_expiry() {
        let seen = facts(&entry(6, None), noted(5, IMPORTED, Some(NOW_MS + 5_000)), None)
            .noted_as_skipped(MERGE);
        let newer = entry(7, None);
        let later = Facts { now_ms: NOW_MS + 9_000, ..facts(&newer, seen, None) };
        assert_eq!(later.decide(MERGE), (Action::Skip, Outcome::SkippedAsDeleted));
    }

    #[test]
    fn a_value_that_is_missing_just_before_its_expiry_is_not_recorded_as_deleted() {
        let noted = noted(5, IMPORTED, Some(NOW_MS + 10));
        assert_eq!(facts(&entry(6, None), noted, None).noted_as_skipped(MERGE), None);
    }

    #[test]
    fn a_write_during_the_import_is_kept_even_if_the_entry_looks_newer() {
        let ahead = entry(90_000, None);
        for noted in [None, noted(5, State::Begun, None)] {
            let decide = |held| facts(&ahead, noted, current(held, false)).decide(MERGE);
            assert_eq!(decide(39_000), (Action::Put, Outcome::Replaced));
            assert_eq!(decide(41_000), (Action::Skip, Outcome::Kept));
        }
    }

    #[test]
    fn a_key_that_this_run_has_written_is_a_duplicate_and_the_newer_entry_wins() {
        let noted = noted(5, State::Written(Timestamp::from_wall_ms(41_000)), None);
        let decide = |at| facts(&entry(at, None), noted, current(41_000, false)).decide(MERGE);
        assert_eq!(decide(4), (Action::Skip, Outcome::Duplicate));
        assert_eq!(decide(6), (Action::Put, Outcome::Duplicate));
    }

    #[test]
    fn a_value_from_an_interrupted_import_is_recognized() {
        let entry = entry(5, None);
        let resumed = facts(&entry, noted(5, State::Begun, None), current(100, true));
        assert_eq!(resumed.decide(MERGE), (Action::Skip, Outcome::Kept));
        assert_eq!(resumed.noted_as_skipped(MERGE), noted(5, IMPORTED, None));
    }

    #[test]
    fn a_delete_during_the_import_is_kept_unless_an_import_or_an_expiry_explains_it() {
        let entry = entry(6, None);
        for (deleted_ms, noted, expected) in [
            (39_000, None, Action::Put),
            (41_000, None, Action::Skip),
            (41_000, noted(5, State::Left, None), Action::Skip),
            (41_000, noted(5, State::Deleted, None), Action::Put),
            (41_000, noted(5, IMPORTED, Some(NOW_MS)), Action::Put),
        ] {
            let deleted = Some(Timestamp::from_wall_ms(deleted_ms));
            let facts = Facts { deleted, ..facts(&entry, noted, None) };
            assert_eq!(facts.decide(MERGE).0, expected, "{deleted_ms} {noted:?}");
        }
    }

    #[test]
    fn an_intent_tells_the_write_of_an_interrupted_import_from_that_of_a_client() {
        let stored = Timestamp::from_wall_ms(200);
        let value = entry(6, Some(NOW_MS + 9));
        let deletion = entry(6, Some(1));
        let own = current(300, false).map(|it| Current { digest: value.digest(0).unwrap(), ..it });
        let imported = noted(5, IMPORTED, None);
        for (interrupted, before, current, deleted_ms, next_ms, expected) in [
            (&value, imported, own, None, 7, Action::Put),
            (&value, imported, own, None, 6, Action::Skip),
            (&value, imported, current(100, false), None, 6, Action::Put),
            (&value, imported, current(300, false), None, 400, Action::Skip),
            (&value, imported, None, None, 7, Action::Skip),
            (&deletion, imported, None, Some(300), 7, Action::Put),
            (&value, None, own, None, 7, Action::Put),
            (&value, None, current(300, false), None, 400, Action::Skip),
            (&value, None, None, Some(300), 6, Action::Skip),
            (&value, None, None, Some(150), 6, Action::Put),
        ] {
            let intended = facts(interrupted, before, None).noted_as_intended();
            let next = entry(next_ms, None);
            let deleted = deleted_ms.map(Timestamp::from_wall_ms);
            let found = Facts { deleted, ..facts(&next, Some(intended), current) };
            let recovered = Facts { noted: found.recovered(stored), ..found };
            assert_eq!(recovered.decide(MERGE).0, expected, "{found:?}");
        }
    }

    #[test]
    fn some_of_an_entrys_siblings_are_completed_only_after_an_interruption() {
        let entry = entry(6, None);
        let part = current(300, false).map(|it| Current { is_part_of_entry: true, ..it });
        let intended = facts(&entry, None, None).noted_as_intended();
        for (noted, expected) in
            [(Some(intended), Action::Put), (noted(6, IMPORTED, None), Action::Skip)]
        {
            let found = facts(&entry, noted, part);
            let recovered = Facts { noted: found.recovered(Timestamp::from_wall_ms(200)), ..found };
            assert_eq!(recovered.decide(MERGE).0, expected, "{noted:?}");
        }
    }

    #[test]
    fn a_value_that_expires_after_an_interruption_is_renewed() {
        let interrupted = entry(6, Some(NOW_MS + 9));
        let next = entry(7, None);
        let intended = facts(&interrupted, noted(5, IMPORTED, None), None).noted_as_intended();
        let found = Facts { now_ms: NOW_MS + 9, ..facts(&next, Some(intended), None) };
        let recovered = Facts { noted: found.recovered(Timestamp::from_wall_ms(200)), ..found };
        assert_eq!(recovered.decide(MERGE), (Action::Put, Outcome::Created));
    }

    #[test]
    fn a_restore_deletes_the_key_of_an_entry_that_has_expired_meanwhile() {
        let expired = entry(1, Some(NOW_MS));
        let facts = facts(&expired, None, current(45_000, false));
        assert_eq!(facts.decide(Policy::Restore), (Action::Delete, Outcome::Expired));
    }

    #[test]
    fn overwriting_ignores_the_ledger_and_leaves_the_keys_of_expired_entries_alone() {
        let live = entry(1, None);
        let expired = entry(1, Some(NOW_MS));
        for (entry, current, expected) in [
            (&live, None, (Action::Put, Outcome::Created)),
            (&live, current(45_000, false), (Action::Put, Outcome::Replaced)),
            (&live, current(45_000, true), (Action::Skip, Outcome::Kept)),
            (&expired, current(45_000, false), (Action::Skip, Outcome::Expired)),
        ] {
            let facts = facts(entry, noted(5, IMPORTED, None), current);
            assert_eq!(facts.decide(Policy::Overwrite), expected);
            // Repeating the import of a later backup must not undo the rollback.
            assert_eq!(facts.noted_as(IMPORTED).at, noted(5, IMPORTED, None).unwrap().at);
        }
    }

    #[test]
    fn a_partial_collection_replaces_only_a_damaged_one() {
        let partial = Entry { is_partial: true, ..entry(200, None) };
        let intact = current(100, false);
        let damaged = intact.map(|it| Current { is_damaged: true, ..it });
        for policy in [MERGE, Policy::Overwrite, Policy::Restore] {
            let actions =
                [None, damaged, intact].map(|it| facts(&partial, None, it).decide(policy).0);
            assert_eq!(actions, [Action::Put, Action::Put, Action::Skip]);
        }
    }
}
