//! The keys of the ledger, and how its values are distinguished from those of clients.
//!
//! Clients can write any key under [`PREFIX`], and their values must be backed up and restored like
//! all others. If a client uses the key of a part, that part moves to its alternate location.

use quorate_record::{Key, MAX_EXPIRY_MS, RESERVED_PREFIX};

use super::{
    ENTRY_BYTES, LAST_CHANGE_NAME, LAST_SOURCE_NAME, LEASE_NAME, NO_EXPIRY, Namespace, ONCE_PREFIX,
    PARTS_BITS, PREFIX, Part, STOPPING_PREFIX, is_team_record, number,
};

/// The prefix of the keys in which imports from Redis record what they have written.
pub(crate) const MARKER_PREFIX: &str = "quorate-import/redis/";
/// The prefix of their names within a [`Namespace`].
#[cfg(feature = "redis")]
pub(crate) const MARKERS: &str = "redis/";
/// The beginning of their values. The last byte is the format version.
pub(crate) const MARKER_MAGIC: &[u8] = b"\xffQRM\x01";
const DETAILS_SUFFIX: &str = "-details";
const PROBE: &str = "probe";
/// A timestamp in the year 2248. A part has no later version, and any eight bytes of text are greater.
const MAX_STATE_BITS: u64 = 1 << 59;

/// Where a part of the ledger is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Location {
    Usual,
    /// Also under [`PREFIX`], so that the same tokens have access to it.
    Alternate,
}

impl Location {
    pub(crate) fn probe_key(self, namespace: &Namespace) -> Key {
        self.key(namespace, PROBE)
    }

    /// The keys of a part's records and details.
    pub(super) fn part_keys(self, namespace: &Namespace, part: u64) -> [Key; 2] {
        ["", DETAILS_SUFFIX].map(|suffix| self.key(namespace, &format!("{part:03x}{suffix}")))
    }

    fn key(self, namespace: &Namespace, name: &str) -> Key {
        let infix = if self == Self::Alternate { RESERVED_PREFIX } else { b"" };
        namespace.key([infix, name.as_bytes()].concat())
    }
}

/// The location and the number of the part that has this key.
pub(crate) fn part_of(namespace: &Namespace, key: &Key) -> Option<(Location, u64)> {
    let name = key.as_bytes().strip_prefix(&namespace.prefix()[..])?;
    let (location, name) = match name.strip_prefix(RESERVED_PREFIX) {
        Some(name) => (Location::Alternate, name),
        None => (Location::Usual, name),
    };
    let part = u64::from_str_radix(str::from_utf8(name.get(..3)?).ok()?, 16).ok()?;
    (part < 1 << PARTS_BITS && location.part_keys(namespace, part).contains(key))
        .then_some((location, part))
}

/// Whether imports write and delete this key, unless a client has a value in it.
pub(crate) fn is_used_by_imports(key: &Key) -> bool {
    part_of(&Namespace::default(), key).is_some()
        || key.as_bytes().strip_prefix(PREFIX.as_bytes()) == Some(PROBE.as_bytes())
}

/// Whether a value belongs to the ledger, to a tree, or to another record of this cluster's operations, and not to a client.
pub(crate) fn is_ledger_data(key: &Key, value: &[u8]) -> bool {
    let name = key.as_bytes().strip_prefix(PREFIX.as_bytes());
    match name.and_then(|_| part_of(&Namespace::default(), key)) {
        None if is_team_record(key.as_bytes()) => true,
        None if quorate_protocol::serves_trees(key) => true,
        None if quorate_protocol::is_marker(key) => true,
        None if key.as_bytes() == quorate_protocol::SKIPPED_DELETES_KEY => true,
        None if matches!(name, Some(LEASE_NAME | LAST_CHANGE_NAME | LAST_SOURCE_NAME)) => true,
        None if [ONCE_PREFIX, STOPPING_PREFIX].iter().any(|it| key.as_bytes().starts_with(it)) => {
            true
        }
        None => {
            key.as_bytes().starts_with(MARKER_PREFIX.as_bytes()) && value.starts_with(MARKER_MAGIC)
        }
        Some((Location::Alternate, _)) => true,
        Some(_) if key.as_bytes().ends_with(DETAILS_SUFFIX.as_bytes()) => is_details(value),
        Some((_, part)) => is_records(value, part),
    }
}

fn is_records(value: &[u8], part: u64) -> bool {
    let Some(Part(records)) = Part::from_bytes(value) else { return false };
    !records.is_empty()
        && records.iter().all(|(id, noted)| {
            id.part() == part && id.check != 0 && noted.state.bits() < MAX_STATE_BITS
        })
}

fn is_details(value: &[u8]) -> bool {
    let is_entry = |entry: &[u8]| {
        entry.len() == ENTRY_BYTES
            && !matches!(number(entry, 0), 0 | u64::MAX) // a hash
            && matches!(number(entry, 8), 0..=MAX_EXPIRY_MS | NO_EXPIRY)
    };
    !value.is_empty() && value.chunks(ENTRY_BYTES).all(is_entry)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        entry::WrittenAt,
        ledger::{Id, Noted, State},
    };

    #[test]
    fn only_a_part_under_its_own_key_is_ledger_data() {
        let mut part = Part::default();
        let id = Id::of(&Key::new("cat").unwrap());
        part.note(
            id,
            Noted { expires_ms: Some(u64::MAX - 1), ..Noted::new(WrittenAt::UNKNOWN, State::Left) },
        );
        let [records, details] = Location::Usual.part_keys(&Namespace::default(), id.part());
        assert!(is_ledger_data(&records, &part.to_bytes()));
        assert!(is_ledger_data(&details, &part.details()));
        let [other, _] = Location::Usual.part_keys(&Namespace::default(), id.part() ^ 1);
        assert!(!is_ledger_data(&other, &part.to_bytes()));

        for key in (0..1 << PARTS_BITS)
            .flat_map(|part| Location::Usual.part_keys(&Namespace::default(), part))
        {
            assert!(is_used_by_imports(&key));
            for value in [&b""[..], b"\x02", &[b'a'; 160], &[0; 160], &[0xff; 160]] {
                assert!(!is_ledger_data(&key, value), "{key} {value:?}");
            }
        }
        for name in ["", "job", "400", "0AB", "+01", "0000", "000-detail"] {
            assert!(
                !is_used_by_imports(&Location::Usual.key(&Namespace::default(), name)),
                "{name}"
            );
        }
    }
}
