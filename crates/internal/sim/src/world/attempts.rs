//! The invariants of the records that transactions write.

use std::collections::BTreeMap;

use quorate_record::{Key, Record, Timestamp, internal::JournalId};

use super::World;

/// The age of each attempt whose lock was on its way to a store, by its journal and its number.
#[derive(Debug, Default)]
pub(super) struct Attempts(BTreeMap<(JournalId, u64), Timestamp>);

impl World {
    /// Checks a record on its way to a store.
    pub(super) fn check_attempt(&mut self, key: &Key, record: &Record) {
        let version = record.version;
        let name = record.name();
        // The order of the versions that clients see relies on this.
        if !record.is_sibling_set() && name > version {
            self.breaks_about(key, format!("[names] {key} {version} shows clients {name}"));
        }
        let Some(holder) = record.lock().map(|it| it.holder) else { return };
        // A late commit of one would otherwise decide the other. A journal that has gone back in time does repeat numbers, but its
        // writes name the versions of their locks, so none reaches the lock of an earlier attempt.
        let age = self.attempts.0.insert((holder.journal, holder.attempt), holder.age);
        if age.is_some_and(|it| it != holder.age) && !self.may_have_lost_writes() {
            self.breaks_about(key, format!("[attempts] {holder:?} has the number of another"));
        }
    }
}
