//! Decides what to do with one key, given its state in both stores. No I/O.

use quorate_record::{Sibling, Timestamp, Version};

use super::{
    content::{content_digest, timeless_digest},
    marker::{Claim, DELETE, Marker},
};
use crate::{Entry, entry::digest, redis::clock::MARGIN_MS};

/// How many writes with an unknown outcome a marker remembers.
const MAX_PENDING: usize = 4;

/// Whose values a migration may replace. Imported ones always qualify.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::redis) enum Policy {
    Imported,
    /// Also values from before `started` in keys that no import has reached.
    Older {
        started: Timestamp,
    },
    All,
}

/// The value that a key has in Redis.
#[derive(Clone, Debug)]
pub(in crate::redis) struct Wanted {
    pub(in crate::redis) entry: Entry,
    /// The digest of the bytes and the type.
    content: u64,
    /// For a stream whose groups have no exact times, a digest without those times. A match with it also counts as equal.
    timeless: Option<u128>,
    /// By how much the expiry time may differ in an equal value.
    tolerance_ms: u64,
}

/// The value that a key has in the cluster, or the newest of several.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::redis) struct Current {
    pub(super) version: Version,
    content: u64,
    timeless: Option<u128>,
    pub(in crate::redis) expires_ms: Option<u64>,
    pub(super) has_siblings: bool,
    /// Whether it is a large collection whose pages have not been read, so that it equals nothing.
    pub(super) is_root: bool,
}

/// What happens to a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::redis) enum Verdict {
    Created,
    Replaced,
    /// The key is replaced, and its value was imported from another address or database.
    ReplacedForeign,
    Deleted,
    /// The key has the wanted value. `imported` is its version, if an import wrote it.
    Equal {
        imported: Option<Timestamp>,
    },
    /// Redis lacks the key, and the cluster has no imported value for it.
    Absent,
    /// Redis lacks the key, which has a value and no marker.
    Unmarked,
    /// Redis lacks the key, which was imported from somewhere else.
    Foreign,
    WrittenByClient,
    DeletedByClient,
    Rejected(String),
}

/// What to do with the marker of a key that is not written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum MarkerChange {
    None,
    Store(Marker),
    Remove,
}

/// Everything that is known about a key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Facts<'a> {
    pub(super) wanted: Option<&'a Wanted>,
    pub(super) current: Option<Current>,
    /// The version of a delete, until it is purged.
    pub(super) tombstone: Option<Timestamp>,
    pub(super) marker: Option<&'a Marker>,
    pub(super) source: u64,
    pub(super) now_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Owner {
    Import,
    Client,
    /// The key has a value, and no import has reached it.
    Unknown,
}

impl Policy {
    /// Protects the values that were written since the first import. Markers expire with the imported values, so a key
    /// without one may have been imported, and then written by a client.
    pub(super) fn since(self, first_start: Option<Timestamp>) -> Self {
        match (self, first_start) {
            (Self::Older { started }, Some(first)) => Self::Older { started: started.min(first) },
            _ => self,
        }
    }
}

impl Wanted {
    pub(in crate::redis) fn new(entry: Entry, tolerance_ms: u64) -> Self {
        let content =
            content_digest(entry.value.as_deref().unwrap_or_default(), entry.media_type.as_ref());
        Self { entry, content, timeless: None, tolerance_ms }
    }

    /// Makes comparisons ignore the times in the groups of a stream.
    pub(in crate::redis) fn ignore_times(&mut self) {
        let Entry { value, media_type, .. } = &self.entry;
        self.timeless = value.as_ref().and_then(|it| timeless_digest(it, media_type.as_ref()));
    }

    /// How the newest value of a key differs from this one; `None` if it does not.
    pub(in crate::redis) fn difference(&self, current: Current) -> Option<&'static str> {
        let is_equal = current.content == self.content
            || (self.timeless.is_some() && current.timeless == self.timeless);
        match (self.entry.expires_ms, current.expires_ms) {
            _ if !is_equal => Some("the values differ"),
            (None, None) => None,
            (Some(a), Some(b)) if a.abs_diff(b) <= self.tolerance_ms => None,
            _ => Some("the expiry times differ"),
        }
    }
}

impl Current {
    /// Describes the values of a key, newest first.
    pub(super) fn of(values: &[Sibling]) -> Option<Self> {
        let Sibling { version, value, media_type, expires_ms, .. } = values.first()?;
        let content = content_digest(value, media_type.as_ref());
        Some(Self {
            version: *version,
            content,
            timeless: timeless_digest(value, media_type.as_ref()),
            expires_ms: *expires_ms,
            has_siblings: values.len() > 1,
            is_root: quorate_protocol::root_of(&values[0]).is_some(),
        })
    }
}

impl Verdict {
    pub(super) const fn is_write(&self) -> bool {
        matches!(self, Self::Created | Self::Replaced | Self::ReplacedForeign | Self::Deleted)
    }
}

impl Facts<'_> {
    pub(super) fn decide(&self, policy: Policy) -> (Verdict, MarkerChange) {
        let owner = self.owner();
        let may_write = match (owner, policy) {
            (Owner::Import, _) | (_, Policy::All) => true,
            (Owner::Unknown, Policy::Older { started }) => {
                self.current.is_some_and(|it| it.version.timestamp < started)
            }
            _ => false,
        };
        let is_ours = self.marker.is_some_and(|marker| marker.source == self.source);
        let is_foreign =
            owner == Owner::Import && !is_ours && self.marker.is_some_and(|it| it.source != 0);
        // An expiring marker would let a later import undo the client's change.
        let yielded = match (owner, policy) {
            (Owner::Unknown, Policy::Imported) => {
                self.store(Marker::new(self.source, Claim::Unclaimed, None))
            }
            _ => self.store(Marker::new(self.source, Claim::Yielded, None)),
        };
        match (self.wanted, self.current) {
            (Some(wanted), Some(current))
                if !current.has_siblings && wanted.difference(current).is_none() =>
            {
                // Only the times in the groups of a stream differ. They decide when a pending entry can be claimed.
                if may_write && wanted.content != current.content {
                    return (Verdict::Replaced, MarkerChange::None);
                }
                let imported = (owner == Owner::Import).then_some(current.version.timestamp);
                (
                    Verdict::Equal { imported },
                    if may_write { self.store(self.claim()) } else { yielded },
                )
            }
            (Some(_), Some(_)) if is_foreign => (Verdict::ReplacedForeign, MarkerChange::None),
            (Some(_), Some(_)) if may_write => (Verdict::Replaced, MarkerChange::None),
            (Some(_), None) if may_write => (Verdict::Created, MarkerChange::None),
            (Some(_), Some(_)) => (Verdict::WrittenByClient, yielded),
            (Some(_), None) => (Verdict::DeletedByClient, yielded),
            (None, Some(_)) => match (owner, is_ours) {
                (Owner::Import, true) => (Verdict::Deleted, MarkerChange::None),
                (Owner::Import, false) => (Verdict::Foreign, MarkerChange::None),
                (_, true) => (Verdict::WrittenByClient, yielded),
                _ if self.marker.is_none() => (Verdict::Unmarked, MarkerChange::None),
                (_, false) => (Verdict::Absent, MarkerChange::None),
            },
            (None, None) => {
                let expires_too =
                    self.has_lapsed() && self.marker.is_some_and(|it| it.pending.is_empty());
                (
                    Verdict::Absent,
                    if is_ours && !expires_too { MarkerChange::Remove } else { MarkerChange::None },
                )
            }
        }
    }

    /// The marker that must be stored before the key is written. After a crash, it shows that both the old and the new
    /// state are the import's.
    pub(super) fn intent(&self) -> Marker {
        let expires_ms = self.wanted.and_then(|wanted| wanted.entry.expires_ms);
        let write = self.wanted.map_or(DELETE, |wanted| write_digest(wanted.content, expires_ms));
        let mut marker = self.claim();
        // An earlier write may still take effect, as long as the key has not changed since.
        if let Some(earlier) = self.marker.filter(|it| it.claim == marker.claim) {
            marker
                .pending
                .extend(earlier.pending.iter().filter(|it| **it != write).take(MAX_PENDING - 1));
            marker.expires_ms = earlier.expires_ms;
        }
        marker.pending.insert(0, write);
        marker.expires_ms = marker.expires_ms.into_iter().chain(expires_ms).min();
        marker
    }

    /// The marker that makes the key's current state the import's.
    fn claim(&self) -> Marker {
        let claim =
            self.current.map_or(Claim::Absent, |current| Claim::Value(current.version.timestamp));
        Marker::new(self.source, claim, self.current.and_then(|current| current.expires_ms))
    }

    fn store(&self, marker: Marker) -> MarkerChange {
        if self.marker == Some(&marker) { MarkerChange::None } else { MarkerChange::Store(marker) }
    }

    fn owner(&self) -> Owner {
        let Some(marker) = self.marker.filter(|it| it.claim != Claim::Unclaimed) else {
            return if self.current.is_some() { Owner::Unknown } else { Owner::Import };
        };
        let is_imported = match self.current {
            Some(current) if current.has_siblings => false,
            Some(current) => {
                marker.claim == Claim::Value(current.version.timestamp)
                    || marker.pending.contains(&write_digest(current.content, current.expires_ms))
            }
            None => {
                marker.claim == Claim::Absent
                    || marker.pending.contains(&DELETE)
                    || self.has_lapsed() && !self.was_deleted_before_expiry(marker)
            }
        };
        if is_imported { Owner::Import } else { Owner::Client }
    }

    /// Expiry can leave a tombstone too, but with the value's own version, or one from after that time.
    fn was_deleted_before_expiry(&self, marker: &Marker) -> bool {
        let (Claim::Value(version), Some(tombstone), Some(expires_ms)) =
            (marker.claim, self.tombstone, marker.expires_ms)
        else {
            return false;
        };
        marker.pending.is_empty()
            && tombstone > version
            && tombstone.wall_ms() + MARGIN_MS < expires_ms
    }

    fn has_lapsed(&self) -> bool {
        self.marker
            .and_then(|marker| marker.expires_ms)
            .is_some_and(|ms| ms <= self.now_ms + MARGIN_MS)
    }
}

fn write_digest(content: u64, expires_ms: Option<u64>) -> u64 {
    digest(&content.to_be_bytes(), None, expires_ms)
}

#[cfg(test)]
mod tests {
    use quorate_record::Key;

    use super::*;

    const SOURCE: u64 = 7;
    const NOW_MS: u64 = 50_000;
    const OLDER: Policy = Policy::Older { started: Timestamp::from_wall_ms(200) };

    fn wanted(value: &'static str, expires_ms: Option<u64>) -> Wanted {
        Wanted::new(
            Entry {
                expires_ms,
                ..Entry::new(Key::new("k").unwrap(), Some(value.into()), Timestamp::ZERO)
            },
            0,
        )
    }

    fn current(value: &'static str, at_ms: u64) -> Option<Current> {
        let version: Version = "0000000000000001-n1.1".parse().unwrap();
        Current::of(&[Sibling::new(
            Version { timestamp: Timestamp::from_wall_ms(at_ms), ..version },
            value.into(),
        )])
    }

    fn imported(source: u64, expires_ms: Option<u64>) -> Marker {
        Marker::new(source, Claim::Value(Timestamp::from_wall_ms(100)), expires_ms)
    }

    fn facts<'a>(
        wanted: Option<&'a Wanted>,
        current: Option<Current>,
        marker: Option<&'a Marker>,
    ) -> Facts<'a> {
        Facts { wanted, current, tombstone: None, marker, source: SOURCE, now_ms: NOW_MS }
    }

    #[test]
    fn only_imported_values_are_replaced_and_only_those_of_this_server_are_deleted() {
        let new = wanted("new", None);
        let ours = imported(SOURCE, None);
        let foreign = imported(8, None);
        for (wanted, current, marker, expected) in [
            (Some(&new), None, None, Verdict::Created),
            (Some(&new), current("old", 100), Some(&ours), Verdict::Replaced),
            (Some(&new), current("old", 100), Some(&foreign), Verdict::ReplacedForeign),
            (Some(&new), current("old", 100), Some(&imported(0, None)), Verdict::Replaced),
            (Some(&new), current("old", 300), Some(&ours), Verdict::WrittenByClient),
            (Some(&new), current("old", 100), None, Verdict::WrittenByClient),
            (Some(&new), None, Some(&ours), Verdict::DeletedByClient),
            (None, current("old", 100), Some(&ours), Verdict::Deleted),
            (None, current("old", 100), Some(&foreign), Verdict::Foreign),
            (None, current("old", 300), Some(&ours), Verdict::WrittenByClient),
            (None, current("old", 100), None, Verdict::Unmarked),
            (None, current("old", 300), Some(&foreign), Verdict::Absent),
        ] {
            assert_eq!(
                facts(wanted, current, marker).decide(Policy::Imported).0,
                expected,
                "{current:?} {marker:?}"
            );
        }
    }

    #[test]
    fn a_plain_import_replaces_an_unmarked_value_unless_it_was_written_meanwhile() {
        let new = wanted("new", None);
        let decide =
            |at_ms, policy| facts(Some(&new), current("old", at_ms), None).decide(policy).0;
        assert_eq!(decide(100, OLDER), Verdict::Replaced);
        assert_eq!(decide(300, OLDER), Verdict::WrittenByClient);
        assert_eq!(decide(300, Policy::All), Verdict::Replaced);
    }

    #[test]
    fn an_equal_value_is_not_written_and_a_follower_does_not_claim_a_clients() {
        let same = wanted("v", None);
        let ours = imported(SOURCE, None);
        let change =
            |marker, policy| facts(Some(&same), current("v", 100), marker).decide(policy).1;
        assert_eq!(change(Some(&ours), Policy::Imported), MarkerChange::None);
        let unclaimed = Marker::new(SOURCE, Claim::Unclaimed, None);
        assert_eq!(change(None, Policy::Imported), MarkerChange::Store(unclaimed.clone()));
        let after_delete =
            facts(None, current("v", 100), Some(&unclaimed)).decide(Policy::Imported);
        assert_eq!(after_delete, (Verdict::WrittenByClient, MarkerChange::None));
        assert_eq!(change(Some(&unclaimed), OLDER), MarkerChange::Store(ours.clone()));
        assert_eq!(change(None, OLDER), MarkerChange::Store(ours.clone()));
    }

    #[test]
    fn after_a_crash_the_old_and_the_new_state_are_the_imports_and_any_other_is_a_clients() {
        let first = wanted("a", None);
        let second = wanted("b", None);
        let next = wanted("next", None);
        let old = current("old", 100);
        let ours = imported(SOURCE, None);
        let once = facts(Some(&first), old, Some(&ours)).intent();
        let twice = facts(Some(&second), old, Some(&once)).intent();
        let deleting = facts(None, old, Some(&ours)).intent();
        let creating = facts(Some(&first), None, None).intent();
        for (marker, current, expected) in [
            (&twice, old, Verdict::Replaced),
            (&twice, current("a", 300), Verdict::Replaced),
            (&twice, current("b", 300), Verdict::Replaced),
            (&twice, current("other", 300), Verdict::WrittenByClient),
            (&twice, None, Verdict::DeletedByClient),
            (&deleting, None, Verdict::Created),
            (&creating, None, Verdict::Created),
            (&creating, current("a", 300), Verdict::Replaced),
            (&creating, current("other", 300), Verdict::WrittenByClient),
        ] {
            assert_eq!(
                facts(Some(&next), current, Some(marker)).decide(Policy::Imported).0,
                expected,
                "{marker:?}"
            );
        }
    }

    #[test]
    fn a_tombstone_from_before_the_expiry_is_a_clients() {
        let renewed = wanted("v", None);
        let lapsed = imported(SOURCE, Some(NOW_MS));
        for (at_ms, expected) in
            [(100, Verdict::Created), (300, Verdict::DeletedByClient), (NOW_MS, Verdict::Created)]
        {
            let tombstone = Some(Timestamp::from_wall_ms(at_ms));
            let facts = Facts { tombstone, ..facts(Some(&renewed), None, Some(&lapsed)) };
            assert_eq!(facts.decide(Policy::Imported).0, expected);
        }
    }

    #[test]
    fn an_expired_value_is_renewed_and_a_deleted_one_stays_deleted_beyond_its_expiry() {
        let renewed = wanted("v", Some(NOW_MS + 60_000));
        let lapsed = imported(SOURCE, Some(NOW_MS));
        let live = imported(SOURCE, Some(NOW_MS + 5_000));
        assert_eq!(facts(Some(&renewed), None, Some(&lapsed)).decide(OLDER).0, Verdict::Created);
        let (_, MarkerChange::Store(seen)) = facts(Some(&renewed), None, Some(&live)).decide(OLDER)
        else {
            panic!()
        };
        let later = Facts { now_ms: NOW_MS + 9_000, ..facts(Some(&renewed), None, Some(&seen)) };
        assert_eq!(later.decide(OLDER).0, Verdict::DeletedByClient);
    }
}
