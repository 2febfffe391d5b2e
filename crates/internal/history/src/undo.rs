//! Decides what an undo does to a key, given its values before the window, after the window, and now.

mod group;
mod later_deletes;
mod links;

use quorate_record::{Key, Sibling, Timestamp, Version};

pub use self::{
    group::{GroupMember, GroupVerdict},
    later_deletes::LaterDeletes,
    links::Links,
};
use crate::catalog::{Catalog, NotRestorable, Plan};

/// What an undo does, or would do, to a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UndoOutcome {
    /// It gets its earlier value.
    Restored,
    /// It is deleted, because it had no value before, or that has expired.
    Deleted,
    /// It already has its earlier state.
    Unchanged,
    /// It is left as it is.
    Conflict(Conflict),
    /// It is left as it is, because this other key of its group has a conflict.
    Blocked(Key, Conflict),
}

/// Why a key is not undone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// It was changed again after the window.
    ChangedAgain,
    /// It has or had siblings, which no condition can compare.
    Siblings,
    /// The cluster no longer accepts a value of its earlier size.
    TooLarge,
    /// It is outside of the prefix or the database that is undone.
    NotSelected,
    /// Its group exceeds the limits of a transaction.
    GroupTooLarge,
    /// The response to the write of its group was lost, and later changes hide whether that write took effect. Or its restore
    /// may have overwritten a delete, which cannot be repeated safely.
    UnknownOutcome,
    /// It has expired after the archive's last second, unless a transaction that is not archived has deleted it first.
    NotArchived,
    /// Its restore had overwritten a delete, which has been repeated. The rest of its group stays undone.
    DeletedMeanwhile,
    /// It had a collection of which the archive lacks a page.
    LostPage,
    /// It is absent, and the cluster has purged the tombstones that would show a delete after the archive's last second.
    Unconfirmed,
    /// It is absent, and a node has not recorded a Redis delete of an absent key after the window.
    SkippedDelete,
}

/// A key with its values before and after the window that is undone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyChange {
    /// The key.
    pub key: Key,
    /// Its values before the window, newest first.
    pub before: Vec<Sibling>,
    /// Its values after the window. Only their versions and expiry times are kept.
    pub after: Vec<Sibling>,
    /// Whether the contents of those values differ.
    pub differs: bool,
    /// Whether a client is known to have written or deleted the key after the window. If the key is absent now, only this
    /// shows that its value has not simply expired.
    pub was_rewritten: bool,
    /// Whether its value after the window expires later than the archive ends, so that `was_rewritten` may miss a delete.
    pub outlives_archive: bool,
    /// Whether `before` is a collection that cannot be restored whole.
    pub lacks_page: bool,
}

impl KeyChange {
    /// `end_ms` is the end of the window. Values that have expired since count too, because a client may have renewed them.
    /// `was_rewritten` is whether the archive has a version of the key after the window.
    #[must_use]
    pub fn new(
        key: Key,
        [before, mut after]: [Vec<Sibling>; 2],
        end_ms: u64,
        was_rewritten: bool,
    ) -> Self {
        let differs = !have_same_contents(&before, &after, end_ms);
        after.iter_mut().for_each(|it| it.value.clear());
        Self {
            key,
            before,
            after,
            differs,
            was_rewritten,
            outlives_archive: false,
            lacks_page: false,
        }
    }

    /// Notes that the archive has every write from the window until `end_ms`, and perhaps no later one.
    #[must_use]
    pub fn archived_until(self, end_ms: u64) -> Self {
        let outlives_archive = self.after.iter().any(|it| it.expires_ms > Some(end_ms));
        Self { outlives_archive, ..self }
    }

    /// The outcome for a key that is undone by itself, and has the values `current`.
    #[must_use]
    pub fn decide(&self, current: &[Sibling], now_ms: u64) -> UndoOutcome {
        match (self.reversal(current, now_ms), self.conflict(current, now_ms)) {
            (UndoOutcome::Unchanged, _) => UndoOutcome::Unchanged,
            (_, Some(conflict)) => UndoOutcome::Conflict(conflict),
            (reversal, None) => reversal,
        }
    }

    /// How the key would get its earlier state, regardless of conflicts.
    fn reversal(&self, current: &[Sibling], now_ms: u64) -> UndoOutcome {
        if have_same_contents(current, &self.before, now_ms) {
            UndoOutcome::Unchanged
        } else if live(&self.before, now_ms).next().is_none() {
            UndoOutcome::Deleted
        } else {
            UndoOutcome::Restored
        }
    }

    /// `None` if the key is as the window has left it.
    fn conflict(&self, current: &[Sibling], now_ms: u64) -> Option<Conflict> {
        let versions = |values: &[Sibling]| -> Vec<Version> {
            live(values, now_ms).map(|it| it.version).collect()
        };
        if [&self.before[..], &self.after, current].iter().any(|values| values.len() > 1) {
            return Some(Conflict::Siblings);
        }
        let is_changed = versions(current) != versions(&self.after)
            || (self.was_rewritten && current.is_empty());
        is_changed
            .then_some(Conflict::ChangedAgain)
            .or(self.lacks_page.then_some(Conflict::LostPage))
    }
}

impl Catalog {
    /// Like [`plan`](Self::plan), for times in milliseconds. The seconds on both sides of each must be restorable.
    ///
    /// # Errors
    /// [`NotRestorable`].
    pub fn plan_ms(&self, times_ms: &[u64]) -> Result<Plan, NotRestorable> {
        let last_s = times_ms.last().map(|ms| ms.div_ceil(1_000));
        let times_s: Vec<u64> = times_ms.iter().map(|ms| ms / 1_000).chain(last_s).collect();
        let plan = self.plan(&times_s)?;
        let cuts = plan.cuts.iter().zip(times_ms);
        let cuts = cuts.map(|(cut, ms)| Timestamp::from_wall_ms(cut.wall_ms() + ms % 1_000));
        Ok(Plan { cuts: cuts.collect(), ..plan })
    }
}

fn live(values: &[Sibling], now_ms: u64) -> impl Iterator<Item = &Sibling> {
    values.iter().filter(move |it| it.expires_ms.is_none_or(|ms| ms > now_ms))
}

/// Compares the values that have not expired, regardless of their versions and their order.
fn have_same_contents(one: &[Sibling], other: &[Sibling], now_ms: u64) -> bool {
    let [one, other] = [one, other].map(|values| {
        let contents = live(values, now_ms)
            .map(|it| (&it.value, it.media_type.as_ref().map(|it| it.as_str()), it.expires_ms));
        let mut contents: Vec<_> = contents.collect();
        contents.sort_unstable();
        contents
    });
    one == other
}

#[cfg(test)]
mod tests {
    use UndoOutcome::{Deleted, Restored, Unchanged};

    use super::*;
    use crate::commit::tests::version;

    pub(super) fn value(time: u64, text: &'static str, expires_ms: Option<u64>) -> Sibling {
        let mut value = Sibling::new(version(time), text.into());
        value.expires_ms = expires_ms;
        value
    }

    #[test]
    fn a_later_delete_of_an_absent_or_expired_key_is_a_conflict() {
        for after in [vec![], vec![value(2, "bad", Some(6))]] {
            let values = [vec![value(1, "good", None)], after];
            let outcome = KeyChange::new(Key::new("k").unwrap(), values, 5, true).decide(&[], 10);
            assert_eq!(outcome, UndoOutcome::Conflict(Conflict::ChangedAgain));
        }
    }

    #[test]
    fn only_a_key_that_still_has_its_later_state_is_undone() {
        let good = || value(1, "good", None);
        let bad = || value(2, "bad", None);
        let changed_again = || UndoOutcome::Conflict(Conflict::ChangedAgain);
        let siblings = UndoOutcome::Conflict(Conflict::Siblings);
        for (before, after, current, expected) in [
            (vec![good()], vec![bad()], vec![bad()], Restored),
            (vec![good()], vec![], vec![], Restored),
            (vec![good()], vec![value(2, "bad", Some(9))], vec![], Restored),
            (vec![], vec![bad()], vec![bad()], Deleted),
            (vec![value(1, "good", Some(9))], vec![bad()], vec![bad()], Deleted),
            (vec![good()], vec![bad()], vec![value(3, "good", None)], Unchanged),
            (vec![], vec![bad()], vec![], Unchanged),
            (vec![good()], vec![bad()], vec![value(3, "bad", None)], changed_again()),
            (vec![good()], vec![bad()], vec![], changed_again()),
            (vec![good()], vec![], vec![value(3, "new", None)], changed_again()),
            (vec![good()], vec![bad(), good()], vec![bad(), good()], siblings),
        ] {
            let change = KeyChange::new(Key::new("k").unwrap(), [before, after], 5, false);
            assert_eq!(change.decide(&current, 10), expected, "{current:?}");
        }
    }
}
