//! Decides about a group: keys that must be undone in one transaction, or not at all.

use quorate_protocol::{MAX_TRANSACTION_BYTES, MAX_TRANSACTION_ITEMS};
use quorate_record::{Key, Sibling, Version};
use quorate_redis::Value;

use super::{Conflict, KeyChange, UndoOutcome};

/// Each write counts toward [`MAX_TRANSACTION_BYTES`] with this overhead.
const WRITE_OVERHEAD_BYTES: usize = 128;
/// The estimated size of a staged collection in a transaction. The cluster checks the real size.
const STAGED_ROOT_BYTES: usize = 8 << 10;

/// The current state of a key of a group, without any values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupMember {
    /// The key.
    pub key: Key,
    /// The version of its current value, which is the condition of the transaction.
    pub version: Option<Version>,
    /// What the transaction does to it. This is never a conflict.
    pub reversal: UndoOutcome,
    conflict: Option<Conflict>,
    /// See [`KeyChange::differs`].
    differs: bool,
    /// The size of the value that is restored.
    value_bytes: usize,
    /// The size of its write in the transaction.
    write_bytes: usize,
    /// The part of `write_bytes` that leaves the transaction if the value is staged.
    pageable_bytes: usize,
}

/// What an undo does with a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupVerdict {
    /// All keys already have their earlier state.
    Unchanged,
    /// One transaction reverses all keys.
    Undo,
    /// All keys are left as they are, because of this one.
    Blocked(Key, Conflict),
    /// All keys are left as they are, and no single one is the cause.
    Conflict(Conflict),
}

impl GroupMember {
    /// Compares a key that has the values `current` with its change.
    #[must_use]
    pub fn new(change: &KeyChange, current: &[Sibling], now_ms: u64) -> Self {
        let reversal = change.reversal(current, now_ms);
        let version = current.first().map(|it| it.version);
        let is_unchanged = reversal == UndoOutcome::Unchanged;
        let conflict = match change.conflict(current, now_ms) {
            // A transaction cannot use a key that was last written with a context.
            _ if version.is_some_and(|it| it.is_dot()) => Some(Conflict::Siblings),
            // Earlier contents excuse a later write only if the window has left them too. A later transfer that happens to
            // return one balance to its earlier value has moved the difference to a key outside of the group.
            Some(Conflict::ChangedAgain) if is_unchanged && !change.differs => None,
            None if current.is_empty() && change.outlives_archive && change.differs => {
                Some(Conflict::NotArchived)
            }
            conflict => conflict,
        };
        let restored = change.before.first().filter(|_| reversal == UndoOutcome::Restored);
        let value_bytes = restored.map_or(0, |it| it.value.len());
        let type_bytes =
            restored.and_then(|it| it.media_type.as_ref()).map_or(0, |it| 2 + it.as_str().len());
        let bytes = change.key.as_bytes().len() + value_bytes + type_bytes + WRITE_OVERHEAD_BYTES;
        let is_collection = |it: &Sibling| {
            Value::new(it.value.clone(), it.media_type.clone(), None).collection_size().is_some()
        };
        let pageable_bytes = match value_bytes.checked_sub(STAGED_ROOT_BYTES) {
            Some(bytes) if restored.is_some_and(is_collection) => bytes,
            _ => 0,
        };
        Self {
            key: change.key.detached(),
            version,
            reversal,
            conflict,
            differs: change.differs,
            value_bytes,
            write_bytes: if is_unchanged { 0 } else { bytes },
            pageable_bytes,
        }
    }

    /// Whether the writes of `members` exceed the size of a transaction unless their collections are staged.
    #[must_use]
    pub fn need_staging(members: &[Self]) -> bool {
        members.iter().map(|it| it.write_bytes).sum::<usize>() > MAX_TRANSACTION_BYTES
    }

    const fn is_unchanged(&self) -> bool {
        matches!(self.reversal, UndoOutcome::Unchanged)
    }

    /// The outcome for this key. `None` if the window has not changed it, so that there is nothing to undo.
    #[must_use]
    pub fn outcome(&self, verdict: &GroupVerdict) -> Option<UndoOutcome> {
        self.differs.then(|| match (verdict, self.conflict) {
            (GroupVerdict::Unchanged | GroupVerdict::Undo, _) => self.reversal.clone(),
            (GroupVerdict::Conflict(conflict), _) => UndoOutcome::Conflict(*conflict),
            (GroupVerdict::Blocked(key, conflict), _) if *key == self.key => {
                UndoOutcome::Conflict(*conflict)
            }
            (GroupVerdict::Blocked(..), Some(own)) => UndoOutcome::Conflict(own),
            (GroupVerdict::Blocked(key, conflict), None) => {
                UndoOutcome::Blocked(key.clone(), *conflict)
            }
        })
    }
}

impl GroupVerdict {
    /// Decides about the selected keys of a group. `unselected` is one of its other keys, if it has any.
    #[must_use]
    pub fn new(members: &[GroupMember], unselected: Option<&Key>) -> Self {
        if members.iter().all(|it| it.is_unchanged() || !it.differs) {
            Self::Unchanged
        } else if let Some(key) = unselected {
            Self::Blocked(key.clone(), Conflict::NotSelected)
        } else if let Some((key, conflict)) =
            members.iter().find_map(|it| Some((&it.key, it.conflict?)))
        {
            Self::Blocked(key.clone(), conflict)
        } else if members.len() > MAX_TRANSACTION_ITEMS
            || members.iter().map(|it| it.write_bytes - it.pageable_bytes).sum::<usize>()
                > MAX_TRANSACTION_BYTES
        {
            Self::Conflict(Conflict::GroupTooLarge)
        } else {
            Self::Undo
        }
    }

    /// The verdict after the cluster has rejected the transaction for exceeding `limit_bytes`.
    #[must_use]
    pub fn too_large(members: &[GroupMember], limit_bytes: Option<u64>) -> Self {
        let exceeds =
            |it: &&GroupMember| limit_bytes.is_some_and(|max| it.value_bytes as u64 > max);
        members.iter().find(exceeds).map_or(Self::Conflict(Conflict::GroupTooLarge), |it| {
            Self::Blocked(it.key.clone(), Conflict::TooLarge)
        })
    }

    /// The verdict for the keys as they were `before` a transaction with an unknown outcome, given their state `after` it. `None`
    /// if the transaction has certainly had no effect.
    #[must_use]
    pub fn after_lost_response(before: &[GroupMember], after: &[GroupMember]) -> Option<Self> {
        let is_untouched = |(old, new): (&GroupMember, &GroupMember)| {
            !old.is_unchanged() && old.version.is_some() && old.version == new.version
        };
        match Self::new(after, None) {
            Self::Unchanged => Some(Self::Undo),
            Self::Undo => None,
            _ if before.iter().zip(after).any(is_untouched) => None,
            _ => Some(Self::Conflict(Conflict::UnknownOutcome)),
        }
    }

    /// Whether reads that do not wait for locks may have seen a part of an earlier undo of the group, and so a false conflict.
    #[must_use]
    pub fn may_be_torn(&self, members: &[GroupMember]) -> bool {
        matches!(self, Self::Blocked(_, Conflict::ChangedAgain))
            && members.iter().all(|it| match it.conflict {
                Some(conflict) => conflict == Conflict::ChangedAgain && it.is_unchanged(),
                None => true,
            })
    }
}

#[cfg(test)]
mod tests {
    use Conflict::{ChangedAgain, GroupTooLarge, NotSelected, TooLarge, UnknownOutcome};
    use UndoOutcome::{Blocked, Deleted, Restored, Unchanged};

    use super::{super::tests::value, *};

    fn key(name: &'static str) -> Key {
        Key::new(name).unwrap()
    }

    /// A key with its values before and after the window, and perhaps a later one. An empty value is an absent key.
    fn member(
        name: &'static str,
        [before, after]: [&'static str; 2],
        later: Option<&'static str>,
    ) -> GroupMember {
        let values = |time, text: &'static str| {
            Vec::from_iter((!text.is_empty()).then(|| value(time, text, None)))
        };
        let change = KeyChange::new(key(name), [values(1, before), values(2, after)], 5, false);
        GroupMember::new(&change, &later.map_or(values(2, after), |it| values(3, it)), 10)
    }

    /// A transfer of 30 from a to b.
    fn transfer(a: Option<&'static str>, b: Option<&'static str>) -> [GroupMember; 2] {
        [member("a", ["100", "70"], a), member("b", ["100", "130"], b)]
    }

    fn outcomes(members: &[GroupMember], unselected: Option<&Key>) -> Vec<UndoOutcome> {
        let verdict = GroupVerdict::new(members, unselected);
        members.iter().filter_map(|it| it.outcome(&verdict)).collect()
    }

    #[test]
    fn a_group_is_undone_only_if_no_key_has_changed_again() {
        assert_eq!(outcomes(&transfer(None, None), None), [Restored, Restored]);
        assert_eq!(outcomes(&transfer(Some("100"), Some("100")), None), [Unchanged, Unchanged]);
        let renamed = [member("a", ["x", ""], None), member("b", ["", "x"], None)];
        assert_eq!(outcomes(&renamed, None), [Restored, Deleted]);
        for later in ["129", "130", "100", ""] {
            let expected = [Blocked(key("b"), ChangedAgain), UndoOutcome::Conflict(ChangedAgain)];
            assert_eq!(outcomes(&transfer(None, Some(later)), None), expected, "{later}");
        }
    }

    #[test]
    fn a_key_that_ends_the_window_as_it_began_blocks_its_group_only_with_other_contents() {
        let chain = |later| [member("a", ["1", "2"], None), member("b", ["5", "5"], later)];
        assert_eq!(outcomes(&chain(None), None), [Restored]);
        assert_eq!(outcomes(&chain(Some("5")), None), [Restored]);
        assert_eq!(outcomes(&chain(Some("6")), None), [Blocked(key("b"), ChangedAgain)]);
    }

    #[test]
    fn an_absent_key_counts_as_expired_only_if_the_archive_has_reached_its_expiry() {
        let outcomes_at = |archived_ms| {
            let values = [Vec::new(), vec![value(2, "10", Some(9))]];
            let hold = KeyChange::new(key("hold"), values, 5, false).archived_until(archived_ms);
            outcomes(&[member("a", ["100", "90"], None), GroupMember::new(&hold, &[], 10)], None)
        };
        assert_eq!(outcomes_at(9), [Restored, Unchanged]);
        assert_eq!(outcomes_at(8)[0], Blocked(key("hold"), Conflict::NotArchived));
    }

    #[test]
    fn a_group_is_left_if_it_exceeds_the_selection_or_a_transaction() {
        let one = [member("a", ["100", "70"], None)];
        let other = key("other");
        assert_eq!(outcomes(&one, Some(&other)), [Blocked(other.clone(), NotSelected)]);

        let too_large = GroupVerdict::Conflict(GroupTooLarge);
        let many = |count| GroupVerdict::new(&vec![one[0].clone(); count], None);
        assert_eq!(many(MAX_TRANSACTION_ITEMS), GroupVerdict::Undo);
        assert_eq!(many(MAX_TRANSACTION_ITEMS + 1), too_large);
        let large = member("a", ["0".repeat(1 << 20).leak(), ""], None);
        assert_eq!(GroupVerdict::new(&vec![large; 9], None), too_large);
        let rejected = |limit_bytes| GroupVerdict::too_large(&one, Some(limit_bytes));
        assert_eq!([2, 3].map(rejected), [GroupVerdict::Blocked(key("a"), TooLarge), too_large]);
    }

    #[test]
    fn a_lost_response_is_decided_by_the_keys_unless_they_have_changed_since() {
        let after =
            |a, b| GroupVerdict::after_lost_response(&transfer(None, None), &transfer(a, b));
        assert_eq!(after(Some("100"), Some("100")), Some(GroupVerdict::Undo));
        assert_eq!(after(None, Some("129")), None);
        assert_eq!(after(Some("100"), Some("99")), Some(GroupVerdict::Conflict(UnknownOutcome)));
    }

    #[test]
    fn only_a_mix_of_both_states_may_be_a_torn_read() {
        let may_be_torn = |b| {
            let members = transfer(None, b);
            GroupVerdict::new(&members, None).may_be_torn(&members)
        };
        assert_eq!([Some("100"), Some("129"), None].map(may_be_torn), [true, false, false]);
    }
}
